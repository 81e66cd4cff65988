//! Takes the steps of one conversion.

use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;
use rondo_api::conversions::RefusedKey;
use rondo_coordinator::{Bucket, Conversion, Extent, Holdup, ListItem};
use rondo_gossip::catalogue::Writes;
use rondo_simulation::reached;
use rondo_storage::store::ConversionStep;
use rondo_storage::versions::Round;
use tokio::time::sleep;

use super::Order;
use super::deleted::DeletedKeysWalk;
use super::item::Item;
use super::members::{self, StepQuestion};
use super::retry::KEYS_AT_ONCE;
use super::rules::{self, Copied, Entry, Progress};
use super::source::{self, Found, Source};
use super::staging::Staging;
use crate::catalogue::error::BucketError;
use crate::observe::forecast::SpaceCheck;
use crate::request::drive::Driver;
use crate::service::SharedServices;

/// Interval at which the progress goes to the catalogue.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// The same if nothing has changed.
const BEAT_INTERVAL: Duration = Duration::from_secs(5);
/// How long the members have to finish their writes, transactions and hints, in each of the first two steps.
const MEMBERS_PATIENCE: Duration = Duration::from_secs(15);
const MEMBERS_PAUSE: Duration = Duration::from_millis(100);
/// Pause before something that has failed is tried again.
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// Why a runner stops if the catalogue has moved on without it.
const INTERRUPTED: &str = "it was cancelled, or its node was out of reach";

pub(super) struct Runner {
    shared: Arc<SharedServices>,
    driver: Arc<Driver>,
    name: String,
    id: u64,
    staging: Staging,
    progress: Mutex<Progress>,
}

impl Runner {
    pub(super) fn new(shared: Arc<SharedServices>, driver: Arc<Driver>, name: String, id: u64) -> Self {
        let staging = Staging::new(driver.clone(), id);
        Self { shared, driver, name, id, staging, progress: Mutex::default() }
    }

    /// Ends when the conversion does, or when another node has taken it over. There is an order only for its first runner.
    pub(super) async fn run(self, order: Option<Order>) {
        tokio::select! {
            biased;
            () = self.take_steps(order) => {}
            () = self.report() => {}
        }
    }

    async fn take_steps(&self, order: Option<Order>) {
        let is_early = self.is_in(ConversionStep::Draining) || self.is_in(ConversionStep::Copying);
        let prepared = match &order {
            Some(order) => self.prepare(order).await,
            None if is_early => Err("the node that ran it has stopped".into()),
            None => Ok(()),
        };

        let prepared = match prepared {
            Ok(()) => Ok(()),
            Err(why) => Err(self.with_full_disk(why).await),
        };

        // The catalogue decides what comes next, because an edit that seems to have failed may have been made.
        let mut conversion = self.undo_if_early().await;
        if let Err(why) = prepared
            && conversion.is_none_or(|conversion| conversion.step == ConversionStep::Cleaning)
        {
            reached("conversions undone");
            tracing::warn!(bucket = self.name, "the conversion has stopped: {why}");
            self.shared.conversions.note_failure(&self.name, why);
        }

        while let Some(own) = conversion.filter(|conversion| conversion.runner == self.shared.node) {
            let result = match own.step {
                ConversionStep::Filling => self.fill(&own).await,
                _ => self.clean().await,
            };
            let obstacle = match result.err() {
                Some(Holdup::Replicas) if self.full_member().await.is_some() => Some(Holdup::Space),
                obstacle => obstacle,
            };
            self.progress.lock().obstacle = obstacle;
            if result.is_err() {
                sleep(RETRY_PAUSE).await;
            }
            conversion = self.in_force();
        }

        // This node may have written a page after another one had taken over and cleaned up.
        if order.is_some() && self.undo_if_early().await.is_none_or(|it| it.step == ConversionStep::Cleaning) {
            let _ = self.staging.clear().await;
        }
    }

    /// Adds a full disk to the reason for a failure, because it is the likely cause.
    async fn with_full_disk(&self, why: String) -> String {
        match self.full_member().await {
            Some(member) => format!("the disk of {member} is full, and {why}"),
            None => why,
        }
    }

    async fn full_member(&self) -> Option<String> {
        members::full_member(&self.driver, &self.shared.admin.peers).await
    }

    /// The steps up to the next generation. After an error, the bucket has all that it had.
    async fn prepare(&self, order: &Order) -> Result<(), String> {
        let (id, node) = (self.id, self.shared.node);
        tracing::info!(bucket = self.name, "a conversion has closed the bucket");
        self.await_members(ConversionStep::Draining).await?;
        let closed_us = self.now_us();

        self.advance(move |entry, writes| Ok(entry.freeze(id, node, writes))).await?;
        let round = self.await_members(ConversionStep::Copying).await?;

        let before = self.shared.buckets.get(&self.name);
        let wanted = rules::converted(&before, &order.fields, &self.shared.buckets.chosen());
        let wanted = wanted.map_err(|error| error.to_string())?;
        let source = Source { driver: self.driver.clone(), name: self.name.clone(), before, wanted, closed_us };
        let bytes = self.copy_values(&source).await?;
        // This comes second, because a key whose expired value is dropped leaves the listing and joins the deleted keys.
        self.copy_deleted_keys(&source).await?;

        // From the next edit on, a full disk would keep the bucket closed.
        let view = (self.driver.newest_view)().ok_or(INTERRUPTED)?;
        if order.space == SpaceCheck::Enforce {
            let check = self.shared.admin.forecaster.check_writes(&view, bytes, source.wanted.n);
            check.await.map_err(|error| error.to_string())?;
        }

        let copied = Copied { extent: self.progress.lock().copied, round, closed_us, now_us: self.now_us() };
        let (fields, topology) = (order.fields.clone(), view.topology().clone());
        self.advance(move |entry, writes| entry.switch(id, node, &fields, &copied, &topology, writes)).await
    }

    /// Waits until every member has finished the step before this one. Returns the highest round that any has promised.
    async fn await_members(&self, step: ConversionStep) -> Result<Round, String> {
        let question = StepQuestion { bucket: self.name.clone(), id: self.id, step };
        let until = self.shared.clock.now() + MEMBERS_PATIENCE;
        while self.is_in(step) {
            let answer = members::are_ready(&self.driver, &self.shared.admin.peers, &question).await;
            if answer.is_ok() || self.shared.clock.now() >= until {
                return answer;
            }
            sleep(MEMBERS_PAUSE).await;
        }
        Err(INTERRUPTED.into())
    }

    /// Copies all values to the staging bucket. Returns about what they take on a replica.
    async fn copy_values(&self, source: &Source) -> Result<u64, String> {
        const KEY_BYTES: u64 = 100;

        let mut bytes = 0;
        let mut after = None;
        loop {
            let page = source.list(after).await?;
            if let Some(key) = page.locked {
                return Err(format!("the key {key:?} has an unfinished transaction"));
            }
            for group in source::groups(&page.items) {
                self.copy_group(source, group).await?;
            }

            bytes += page.items.iter().map(|item| item.bytes + item.key.len() as u64 + KEY_BYTES).sum::<u64>();
            after = page.next;
            if after.is_none() {
                return Ok(bytes);
            }
        }
    }

    async fn copy_group(&self, source: &Source, group: &[ListItem]) -> Result<(), String> {
        let mut items = Vec::new();
        for found in source.read_all(group).await? {
            match found {
                Found::Nothing => {}
                Found::Value(item) | Found::Deleted(item) => items.push(item),
                Found::Refused(RefusedKey { key, reason }) => {
                    return Err(format!("the key {key:?} cannot be converted: {reason}"));
                }
            }
        }
        self.stage(&items).await
    }

    async fn copy_deleted_keys(&self, source: &Source) -> Result<(), String> {
        let mut walk = DeletedKeysWalk::new(&self.name, source.closed_us);
        while let Some(keys) = walk.next_keys(&self.driver, &self.shared.admin.peers).await? {
            let items = source.read_deleted(&keys).await?;
            if !items.is_empty() {
                self.stage(&items).await?;
            }
        }
        Ok(())
    }

    /// Writes the next page of the staging bucket.
    async fn stage(&self, items: &[Item]) -> Result<(), String> {
        if !self.is_in(ConversionStep::Copying) {
            return Err(INTERRUPTED.into());
        }

        let Extent { pages, keys } = self.progress.lock().copied;
        let written = self.staging.write(pages, items).await;
        written.map_err(|holdup| format!("the copy of the bucket would have to wait for {}", holdup.in_words()))?;
        self.progress.lock().copied = Extent { pages: pages + 1, keys: keys + values_in(items) };
        Ok(())
    }

    /// Writes the values back, and opens the bucket. Returns early if the catalogue has moved on.
    async fn fill(&self, conversion: &Conversion) -> Result<(), Holdup> {
        let bucket = self.shared.buckets.get(&self.name);
        if !self.has_its_n(&bucket) {
            return Err(Holdup::Resize);
        }

        let own = self.progress.lock().filled;
        let mut filled = if own.pages > conversion.filled.pages { own } else { conversion.filled };
        while filled.pages < conversion.copied.pages {
            if !self.is_in(ConversionStep::Filling) {
                return Ok(());
            }

            let items = self.staging.read(filled.pages).await?;
            let writes = Vec::from_iter(items.iter().map(|item| item.write(&self.driver, &self.name, &bucket)));
            stream::iter(writes).buffer_unordered(KEYS_AT_ONCE).try_collect::<()>().await?;

            filled = Extent { pages: filled.pages + 1, keys: filled.keys + values_in(&items) };
            *self.progress.lock() = Progress { copied: conversion.copied, filled, obstacle: None };
        }

        let (id, node, now_us) = (self.id, self.shared.node, self.now_us());
        let opening = self.edit(move |entry, writes| Ok(entry.open(id, node, now_us, writes)));
        if opening.await.map_err(|_| Holdup::Replicas)? {
            reached("conversions finished");
            tracing::info!(bucket = self.name, keys = filled.keys, "the bucket is converted, and open again");
        }
        Ok(())
    }

    /// A bucket that was ever resized gets its N from the topology. Registers cannot be written while that changes.
    fn has_its_n(&self, bucket: &Bucket) -> bool {
        let Some(view) = (self.driver.newest_view)() else { return false };
        !bucket.is_linearizable() || view.replication(&self.name, bucket.first_n()) == bucket.n.into()
    }

    async fn clean(&self) -> Result<(), Holdup> {
        self.staging.clear().await?;

        let (id, node) = (self.id, self.shared.node);
        let ending = self.edit(move |entry, writes| Ok(entry.end(id, node, writes)));
        ending.await.map(drop).map_err(|_| Holdup::Replicas)
    }

    /// Publishes the progress. Never returns.
    async fn report(&self) {
        let mut reported = Progress::default();
        let mut reported_at = self.shared.clock.now();
        loop {
            sleep(REPORT_INTERVAL).await;
            let (progress, now) = (*self.progress.lock(), self.shared.clock.now());
            let is_due = progress != reported || now >= reported_at + BEAT_INTERVAL;
            let Some(conversion) = self.in_force().filter(|it| is_due && it.runner == self.shared.node) else {
                continue;
            };

            let reporting = self.edit(move |entry, writes| {
                entry.report(&conversion, progress, writes);
                Ok(())
            });
            if reporting.await.is_ok() {
                reported = progress;
                reported_at = now;
            }
        }
    }

    /// See [`Entry::undo_if_early`]. Waits for as long as the voters decide nothing.
    async fn undo_if_early(&self) -> Option<Conversion> {
        let id = self.id;
        loop {
            match self.edit(move |entry, writes| Ok(entry.undo_if_early(id, writes))).await {
                Ok(conversion) => return conversion,
                Err(_) => sleep(RETRY_PAUSE).await,
            }
        }
    }

    /// Makes the edit that begins one of the first steps.
    async fn advance(
        &self,
        edit: impl Fn(Entry<'_>, &mut Writes) -> Result<bool, BucketError> + Send + 'static,
    ) -> Result<(), String> {
        let has_advanced = self.edit(edit).await.map_err(|error| error.to_string())?;
        if has_advanced { Ok(()) } else { Err(INTERRUPTED.into()) }
    }

    async fn edit<T: Send + 'static>(
        &self,
        edit: impl Fn(Entry<'_>, &mut Writes) -> Result<T, BucketError> + Send + 'static,
    ) -> Result<T, BucketError> {
        let (name, defaults) = (self.name.clone(), self.shared.buckets.chosen());
        let editing =
            self.shared.membership.edit(move |entries, writes| edit(Entry::read(&name, &defaults, entries), writes));
        Ok(editing.await?.0)
    }

    /// The conversion as this node knows it.
    fn in_force(&self) -> Option<Conversion> {
        self.shared.buckets.get(&self.name).state.conversion.filter(|conversion| conversion.id == self.id)
    }

    fn is_in(&self, step: ConversionStep) -> bool {
        self.in_force().is_some_and(|conversion| conversion.runner == self.shared.node && conversion.step == step)
    }

    fn now_us(&self) -> u64 {
        self.driver.local.store().clock().now_us()
    }
}

/// The progress counts only the keys that a client would see.
fn values_in(items: &[Item]) -> u64 {
    items.iter().filter(|item| item.has_value()).count() as u64
}
