//! Takes the steps of one conversion, on the node that the catalogue names as its *runner*.
//!
//! A conversion gives a bucket with data another mode or N. It copies the keys aside, drops the old rows, and writes
//! the keys back. Each step begins with an edit of the bucket's entry in the catalogue:
//!
//! ```text
//! edit     step      what happens
//!          Draining  The bucket is closed to clients. The members finish their writes.
//! freeze   Copying   The stores refuse writes to the bucket. The keys are copied to a temporary staging bucket.
//! switch   Filling   The bucket has its new properties and has lost its old rows. The keys are written back.
//! open     Cleaning  The bucket is open again. The staging bucket is emptied.
//! end
//! ```
//!
//! The first two steps need the operator's [`Order`], which only the first runner has. Any failure *undoes* them: the
//! conversion jumps to `Cleaning`, with the bucket unchanged. After `switch` it can only go forward, so the last two
//! steps are retried until they succeed, and another node can resume them.
//!
//! In the code, `prepare` takes the first two steps, and `fill_and_clean` the last two.
//!
//! At any time, an operator can cancel the conversion, or another node can take it over. So the runner keeps checking
//! the catalogue. It also reports its progress there, which shows the other nodes that it is alive.
//!
//! The staging bucket's values are numbered *pages*, each a list of `Item`s. An item is one key with its value and its
//! receipts.

use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;
use rondo_api::conversions::RefusedKey;
use rondo_coordinator::{Bucket, Conversion, ListItem, StagingExtent, WaitReason};
use rondo_gossip::catalogue::Writes;
use rondo_simulation::reached;
use rondo_storage::store::ConversionStep;
use rondo_storage::versions::Round;
use tokio::time::sleep;

use super::Order;
use super::deleted::DeletedKeysWalk;
use super::item::Item;
use super::members::{self, StepRequest};
use super::retry::KEYS_AT_ONCE;
use super::rules::{self, BucketEntry, CompletedCopy, Progress};
use super::source::{self, KeyContent, SourceBucket};
use super::staging::Staging;
use crate::catalogue::error::BucketError;
use crate::observe::forecast::SpaceCheck;
use crate::request::drive::Driver;
use crate::service::SharedServices;

/// Interval at which the progress goes to the catalogue.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// The longer interval that applies if there is no progress.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(5);
/// How long the members have to finish their writes, transactions and hints, in each of the first two steps.
const MEMBERS_PATIENCE: Duration = Duration::from_secs(15);
/// The pause before the members are asked again.
const MEMBERS_PAUSE: Duration = Duration::from_millis(100);
/// Pause before something that has failed is tried again.
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// Why a runner stops if the catalogue has moved on without it.
const INTERRUPTED: &str = "it was cancelled, or its node was out of reach";

/// The state of one conversion on its runner.
pub(super) struct Runner {
    shared: Arc<SharedServices>,
    driver: Arc<Driver>,
    /// The name of the bucket.
    name: String,
    /// The id of the conversion.
    id: u64,
    staging: Staging,
    progress: Mutex<Progress>,
}

impl Runner {
    pub(super) fn new(shared: Arc<SharedServices>, driver: Arc<Driver>, name: String, id: u64) -> Self {
        let staging = Staging::new(driver.clone(), id);
        Self { shared, driver, name, id, staging, progress: Mutex::default() }
    }

    /// Runs until the conversion ends, or another node takes it over. Only the conversion's first runner has an
    /// `order`.
    pub(super) async fn run(self, order: Option<Order>) {
        tokio::select! {
            biased;
            () = self.take_steps(order) => {}
            () = self.report() => {}
        }
    }

    /// Takes the conversion from its present step to the end. The paths are:
    ///
    /// | situation | `prepare` | after `undo_if_early` | `fill_and_clean` |
    /// |---|---|---|---|
    /// | the usual case | succeeds | `Filling` | fills and cleans |
    /// | a failure before `switch` | fails | `Cleaning` | cleans |
    /// | taken over before `switch` | not run | `Cleaning` | cleans |
    /// | taken over after `switch` | not run | unchanged | does what is left |
    async fn take_steps(&self, order: Option<Order>) {
        let is_early = self.is_in(ConversionStep::Draining) || self.is_in(ConversionStep::Copying);
        // A runner that has taken over has no order, so it cannot continue the first two steps.
        let prepared = match &order {
            Some(order) => self.prepare(order).await,
            None if is_early => Err("the node that ran it has stopped".into()),
            None => Ok(()),
        };

        let failure = match prepared {
            Ok(()) => None,
            Err(why) => Some(self.with_full_disk(why).await),
        };

        // `prepare` can report a failure although its last edit was made, for example after a timeout. So only the
        // catalogue can say what comes next. This edit undoes a conversion that is still in its first two steps, leaves
        // any other alone, and returns the state that results.
        let conversion = self.undo_if_early().await;
        // If the conversion is in `Filling` despite the failure, `switch` was made after all, and there is nothing to
        // report.
        if let Some(why) = failure
            && is_over(conversion)
        {
            reached("conversions undone");
            tracing::warn!(bucket = self.name, "the conversion has stopped: {why}");
            self.shared.conversions.note_failure(&self.name, why);
        }

        self.fill_and_clean(conversion).await;

        // A rare case: this node stalls while it copies, another node takes over and cleans up, and then a late page of
        // this node arrives. So the first runner clears the staging bucket once more at the end.
        //
        // `undo_if_early` changes nothing by now. It serves as a read of the voters' latest decision, which this node
        // may not have heard. The staging bucket must stay if another runner is still filling from it.
        if order.is_some() && is_over(self.undo_if_early().await) {
            let _ = self.staging.clear().await;
        }
    }

    /// Takes the last two steps, and retries them for as long as this node is the runner.
    async fn fill_and_clean(&self, mut latest: Option<Conversion>) {
        while let Some(conversion) = latest
            && conversion.runner == self.shared.node
        {
            let result = match conversion.step {
                ConversionStep::Filling => self.fill(&conversion).await,
                _ => self.clean().await,
            };

            let obstacle = match result {
                Ok(()) => None,
                // A member with a full disk only seems not to respond.
                Err(WaitReason::Replicas) if self.full_member().await.is_some() => Some(WaitReason::Space),
                Err(holdup) => Some(holdup),
            };
            self.progress.lock().obstacle = obstacle;

            if result.is_err() {
                sleep(RETRY_PAUSE).await;
            }
            latest = self.in_force();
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

    /// Takes the steps `Draining` and `Copying`, and ends with the edit `switch`. Until that edit, the bucket keeps all
    /// its rows, so a failure can be undone.
    async fn prepare(&self, order: &Order) -> Result<(), String> {
        let id = self.id;
        let node = self.shared.node;

        tracing::info!(bucket = self.name, "a conversion has closed the bucket");
        self.await_members(ConversionStep::Draining).await?;
        // No client's write begins after this time. The age of receipts is measured at it, because clients cannot retry
        // while the bucket is closed.
        let closed_us = self.now_us();

        self.advance(move |entry, writes| Ok(entry.freeze(id, node, writes))).await?;
        // The ETag of a linearizable key includes the round (term number) of its leader. This is the highest round so
        // far. The converted keys must begin above it, or their ETags could go back.
        let round = self.await_members(ConversionStep::Copying).await?;

        // The bucket's properties before and after the conversion. `order.fields` has those that the operator changes.
        let before = self.shared.buckets.get(&self.name);
        let wanted = rules::converted(&before, &order.fields, &self.shared.buckets.current_defaults());
        let wanted = wanted.map_err(|error| error.to_string())?;
        let source = SourceBucket { driver: self.driver.clone(), name: self.name.clone(), before, wanted, closed_us };

        // The deleted keys come second. An expired value may be dropped at any time, and its key then moves from the
        // listing to the deleted keys. In the other order, such a key could be missed.
        let bytes = self.copy_values(&source).await?;
        self.copy_deleted_keys(&source).await?;

        // This is the last chance to check the space. After the next edit, a full disk would keep the bucket closed.
        let view = (self.driver.newest_view)().ok_or(INTERRUPTED)?;
        if order.space == SpaceCheck::Enforce {
            let check = self.shared.admin.forecaster.check_writes(&view, bytes, source.wanted.n);
            check.await.map_err(|error| error.to_string())?;
        }

        let copied = CompletedCopy { extent: self.progress.lock().copied, round, closed_us, now_us: self.now_us() };
        let fields = order.fields.clone();
        let topology = view.topology().clone();
        self.advance(move |entry, writes| entry.switch(id, node, &fields, &copied, &topology, writes)).await
    }

    /// Waits until every member has put this step into force and has finished its earlier work on the bucket. Returns
    /// the highest round that any member has promised to a leader of registers.
    async fn await_members(&self, step: ConversionStep) -> Result<Round, String> {
        let request = StepRequest { bucket: self.name.clone(), id: self.id, step };
        let until = self.shared.clock.now() + MEMBERS_PATIENCE;

        while self.is_in(step) {
            let readiness = members::are_ready(&self.driver, &self.shared.admin.peers, &request).await;
            if readiness.is_ok() || self.shared.clock.now() >= until {
                return readiness;
            }
            sleep(MEMBERS_PAUSE).await;
        }

        Err(INTERRUPTED.into())
    }

    /// Copies all values to the staging bucket. Returns an estimate of the bytes that one copy of them takes on disk.
    async fn copy_values(&self, source: &SourceBucket) -> Result<u64, String> {
        /// The estimated size of a row without its key and its value.
        const ROW_OVERHEAD_BYTES: u64 = 100;

        let mut bytes = 0;
        let mut after = None;
        loop {
            // This is a page of the listing, which can become several pages of the staging bucket.
            let page = source.list(after).await?;
            if let Some(key) = page.locked {
                return Err(format!("the key {key:?} has an unfinished transaction"));
            }

            // A group here is just a batch of keys that are read together.
            for group in source::groups(&page.items) {
                self.copy_group(source, group).await?;
            }
            for item in &page.items {
                bytes += item.bytes + item.key.len() as u64 + ROW_OVERHEAD_BYTES;
            }

            after = page.next;
            if after.is_none() {
                return Ok(bytes);
            }
        }
    }

    /// Reads a group of listed keys, and stores them as one page.
    async fn copy_group(&self, source: &SourceBucket, group: &[ListItem]) -> Result<(), String> {
        let mut items = Vec::new();
        for content in source.read_all(group).await? {
            match content {
                KeyContent::Nothing => {}
                KeyContent::Value(item) | KeyContent::Deleted(item) => items.push(item),
                KeyContent::Refused(RefusedKey { key, reason }) => {
                    return Err(format!("the key {key:?} cannot be converted: {reason}"));
                }
            }
        }

        self.stage(&items).await
    }

    /// Copies the deleted keys that still have receipts, so that the converted bucket recognises retries for them too.
    async fn copy_deleted_keys(&self, source: &SourceBucket) -> Result<(), String> {
        let mut walk = DeletedKeysWalk::new(&self.name, source.closed_us);
        while let Some(keys) = walk.next_keys(&self.driver, &self.shared.admin.peers).await? {
            let items = source.read_deleted(&keys).await?;
            if !items.is_empty() {
                self.stage(&items).await?;
            }
        }
        Ok(())
    }

    /// Writes the next page of the staging bucket, and counts it in the progress. Pages are numbered from 0, so the
    /// count so far is the new page's number.
    async fn stage(&self, items: &[Item]) -> Result<(), String> {
        if !self.is_in(ConversionStep::Copying) {
            return Err(INTERRUPTED.into());
        }

        let StagingExtent { pages, keys } = self.progress.lock().copied;
        let written = self.staging.write(pages, items).await;
        written.map_err(|holdup| format!("the copy of the bucket would have to wait for {}", holdup.in_words()))?;

        self.progress.lock().copied = StagingExtent { pages: pages + 1, keys: keys + values_in(items) };
        Ok(())
    }

    /// Writes the values back, and opens the bucket. Returns early if the conversion was cancelled or taken over. An
    /// error says what the runner has to wait for.
    async fn fill(&self, conversion: &Conversion) -> Result<(), WaitReason> {
        let bucket = self.shared.buckets.get(&self.name);
        if !self.has_its_n(&bucket) {
            return Err(WaitReason::Resize);
        }

        // Resume from whichever is further: this runner's last attempt, or the progress in the catalogue.
        let own = self.progress.lock().filled;
        let mut filled = if own.pages > conversion.filled.pages { own } else { conversion.filled };

        while filled.pages < conversion.copied.pages {
            if !self.is_in(ConversionStep::Filling) {
                return Ok(());
            }

            let items = self.staging.read(filled.pages).await?;
            let writes = Vec::from_iter(items.iter().map(|item| item.write(&self.driver, &self.name, &bucket)));
            stream::iter(writes).buffer_unordered(KEYS_AT_ONCE).try_collect::<()>().await?;

            filled = StagingExtent { pages: filled.pages + 1, keys: filled.keys + values_in(&items) };
            *self.progress.lock() = Progress { copied: conversion.copied, filled, obstacle: None };
        }

        let id = self.id;
        let node = self.shared.node;
        let now_us = self.now_us();
        let opening = self.edit(move |entry, writes| Ok(entry.open(id, node, now_us, writes)));
        let has_opened = opening.await.map_err(|_| WaitReason::Replicas)?;

        if has_opened {
            reached("conversions finished");
            tracing::info!(bucket = self.name, keys = filled.keys, "the bucket is converted, and open again");
        }
        Ok(())
    }

    /// Whether the bucket can be written with its new N.
    ///
    /// `bucket.n` is what the operator has asked for. The N in force comes from the topology (`view.replication`), and
    /// lags behind until a change of N (a *resize*) is complete. A linearizable bucket cannot be written until the two
    /// are equal. Other buckets need not wait.
    fn has_its_n(&self, bucket: &Bucket) -> bool {
        let Some(view) = (self.driver.newest_view)() else { return false };
        !bucket.is_linearizable() || view.replication(&self.name, bucket.first_n()) == bucket.n.into()
    }

    /// Deletes the copy, and removes the conversion from the catalogue.
    async fn clean(&self) -> Result<(), WaitReason> {
        self.staging.clear().await?;

        let id = self.id;
        let node = self.shared.node;
        let ending = self.edit(move |entry, writes| Ok(entry.end(id, node, writes)));
        ending.await.map(drop).map_err(|_| WaitReason::Replicas)
    }

    /// Publishes the progress. Never returns.
    async fn report(&self) {
        let mut reported = Progress::default();
        let mut reported_at = self.shared.clock.now();

        loop {
            sleep(REPORT_INTERVAL).await;
            let progress = *self.progress.lock();
            let now = self.shared.clock.now();

            let is_due = progress != reported || now >= reported_at + HEARTBEAT_INTERVAL;
            let Some(conversion) = self.in_force() else { continue };
            if !is_due || conversion.runner != self.shared.node {
                continue;
            }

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

    /// Undoes the conversion if it is in one of its first two steps, and returns its decided state. Retries until the
    /// voters have decided.
    async fn undo_if_early(&self) -> Option<Conversion> {
        let id = self.id;
        loop {
            match self.edit(move |entry, writes| Ok(entry.undo_if_early(id, writes))).await {
                Ok(conversion) => return conversion,
                Err(_) => sleep(RETRY_PAUSE).await,
            }
        }
    }

    /// Makes an edit that begins the next step. Fails if the conversion was cancelled or taken over.
    async fn advance(
        &self,
        edit: impl Fn(BucketEntry<'_>, &mut Writes) -> Result<bool, BucketError> + Send + 'static,
    ) -> Result<(), String> {
        let has_advanced = self.edit(edit).await.map_err(|error| error.to_string())?;
        if has_advanced { Ok(()) } else { Err(INTERRUPTED.into()) }
    }

    /// Edits the bucket's entry in the catalogue. `edit` may be called several times, and this returns the result of
    /// the call whose writes the voters have decided on.
    async fn edit<T: Send + 'static>(
        &self,
        edit: impl Fn(BucketEntry<'_>, &mut Writes) -> Result<T, BucketError> + Send + 'static,
    ) -> Result<T, BucketError> {
        let name = self.name.clone();
        let defaults = self.shared.buckets.current_defaults();
        let editing = self
            .shared
            .membership
            .edit(move |entries, writes| edit(BucketEntry::read(&name, &defaults, entries), writes));

        let (result, _) = editing.await?;
        Ok(result)
    }

    /// The conversion in this node's copy of the catalogue, which may lag behind the voters. `None` once it has ended.
    fn in_force(&self) -> Option<Conversion> {
        self.shared.buckets.get(&self.name).state.conversion.filter(|conversion| conversion.id == self.id)
    }

    /// Whether this node is still the runner and the conversion is in this step, as far as this node knows.
    fn is_in(&self, step: ConversionStep) -> bool {
        self.in_force().is_some_and(|conversion| conversion.runner == self.shared.node && conversion.step == step)
    }

    fn now_us(&self) -> u64 {
        self.driver.local.store().clock().now_us()
    }
}

/// Whether a conversion has ended, or only has its copy left to delete.
fn is_over(conversion: Option<Conversion>) -> bool {
    conversion.is_none_or(|conversion| conversion.step == ConversionStep::Cleaning)
}

/// The number of items with a value. The progress counts only these, because a client does not see deleted keys.
fn values_in(items: &[Item]) -> u64 {
    items.iter().filter(|item| item.has_value()).count() as u64
}
