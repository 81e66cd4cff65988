//! Converts a bucket that has data to another kind, or a linearizable bucket to another N
//! (docs/internals/catalogue.md#converting-a-bucket).
//!
//! A bucket's *kind* is what it stores: plain values, documents or registers. These are stored differently, so every
//! key has to be written anew. One node, the *runner*, does that in four steps. The bucket is *closed* during the first
//! three: the nodes refuse its clients' requests.
//!
//! 1. *Draining*: the members finish the writes and transactions that are under way.
//! 2. *Copying*: the replicas refuse writes too, and the keys are copied to a temporary *staging bucket*.
//! 3. *Filling*: the bucket begins its next generation, which drops the old rows, and the keys are written back.
//! 4. *Cleaning*: the bucket is open again, and the staging bucket is deleted.
//!
//! The step is recorded in the bucket's entry in the catalogue, so another node can take over if the runner fails. In
//! the first two steps, the bucket still has its old kind and rows, so the new runner undoes the conversion. In the
//! last two, the bucket has its new kind, so the new runner resumes.
//!
//! This file has the operator's entry points: planning, beginning and cancelling a conversion, and its status.
//!
//! - `rules.rs` computes the edits of the catalogue, without I/O.
//! - `runner.rs` takes the steps, and `worker.rs` is the *worker*, a background task on each node that starts the
//!   runners.
//! - `members.rs` makes sure that every member has stopped writing.
//! - `source.rs` reads and checks the old values, and `deleted.rs` finds the deleted keys.
//! - `staging.rs` keeps the copy, and `item.rs` writes a key back. `retry.rs` retries all these requests.
//! - `replicas.rs` says where the converted bucket is stored.

mod deleted;
mod item;
pub(crate) mod members;
mod replicas;
mod retry;
mod rules;
mod runner;
mod source;
mod staging;
pub(crate) mod worker;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rondo_api::conversions::{ConversionPlan, ConversionStatus, RunningConversion};
use rondo_coordinator::{Bucket, Conversion};
use rondo_ring::topology::Role;
use rondo_ring::{ClusterVersion, View};
use rondo_storage::store::ConversionStep;
use serde_json::{Map, Value};

use crate::background::backup::name_of;
use crate::catalogue::error::BucketError;
use crate::observe::forecast::SpaceCheck;
use crate::observe::health::is_serving;
use crate::service::Service;
use crate::service::deletes::RangeDelete;
use rules::BucketEntry;
use source::SourceBucket;

/// After this time, a request for a plan is answered with the keys that it has checked so far.
const PLAN_TIME: Duration = Duration::from_secs(1);
/// The most keys that a plan names.
const NAMED_KEYS_MAX: usize = 20;
/// The most buckets whose last failure a node remembers.
const FAILURES_MAX: usize = 100;
/// The extra space that a conversion needs, in multiples of the bucket's size.
///
/// A disk holds the staging bucket and the new rows before it has freed the old ones.
const COPIES_ON_DISK: u64 = 2;

/// What an operator has asked for, on its way from `begin_conversion` to the worker.
///
/// An order is kept only in the memory of the node that received the request. That is enough, because only the first
/// two steps need it, and they are undone if this node stops.
#[derive(Clone, Debug)]
struct Order {
    /// The properties to change.
    fields: Map<String, Value>,
    space: SpaceCheck,
}

/// What this node knows of conversions that is not in the catalogue.
#[derive(Debug, Default)]
pub(crate) struct Conversions {
    /// The orders that the worker has yet to take, by the id of their conversion.
    orders: Mutex<BTreeMap<u64, Order>>,
    /// Why this node has undone the last conversion of each bucket.
    failures: Mutex<BTreeMap<String, String>>,
}

impl Conversions {
    fn note_failure(&self, bucket: &str, why: String) {
        let mut failures = self.failures.lock();
        if failures.len() >= FAILURES_MAX {
            failures.pop_first();
        }
        failures.insert(bucket.into(), why);
    }
}

/// Whether cancelling a conversion may lose keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cancellation {
    /// The cancellation is refused once the bucket has its new kind.
    Harmless,
    /// If the bucket has its new kind, it is opened without the keys that have not been written back yet.
    AcceptingLoss,
}

impl Service {
    /// Whether a conversion keeps clients out of this bucket: it is closed, or it is a staging bucket.
    pub fn is_converting(&self, name: &str) -> bool {
        // Ask the store, whose own copy of the bucket's state (its *rule*) decides whether requests are admitted.
        let step = self.driver.local.store().buckets().rule_of(name).conversion;
        let is_closed = step.is_some_and(|step| step != ConversionStep::Cleaning);
        is_closed || Conversion::is_staging_bucket(name)
    }

    /// Says what a conversion would do, and checks that the new kind can hold the keys that follow `after`. Changes
    /// nothing.
    ///
    /// `fields` has the properties to change. One call checks keys for about a second. If keys remain, the caller calls
    /// again with the plan's `next` as `after`.
    pub async fn plan_conversion(
        &self,
        name: &str,
        fields: &Map<String, Value>,
        after: Option<String>,
        space: SpaceCheck,
    ) -> Result<ConversionPlan, BucketError> {
        let before = self.bucket(name);
        let wanted = rules::validated_properties(name, &before, fields, &self.buckets().current_defaults())?;
        let view = self.view().ok_or(BucketError::NotServing)?;

        let mut plan = ConversionPlan {
            needed: rules::is_needed(&before, &wanted),
            from: described(&before),
            to: described(&wanted),
            replicas: replicas::count(view.topology(), wanted.n),
            regions: replicas::regions(view.topology(), wanted.n),
            dropped: before.lost_by_conversion(&wanted).into_iter().map(String::from).collect(),
            ..ConversionPlan::default()
        };
        if !plan.needed {
            return Ok(plan);
        }

        // The space is checked only in the first request of a plan.
        let space = if after.is_none() { space } else { SpaceCheck::Ignore };
        self.check_cluster(name, &wanted, space).await?;

        // Check the keys as if the bucket had been closed just now.
        let closed_us = self.driver.local.store().clock().now_us();
        let source = SourceBucket { driver: self.driver.clone(), name: name.into(), before, wanted, closed_us };
        let until = self.now() + PLAN_TIME;

        plan.next = after;
        loop {
            let checked = source.check_page(plan.next.take()).await;
            let checked =
                checked.map_err(|why| BucketError::ConversionImpeded(format!("{why}; nothing was changed")))?;

            plan.keys += checked.keys;
            plan.bytes += checked.bytes;
            plan.refused_keys += checked.refused.len() as u64;
            plan.refused.extend(checked.refused);
            plan.refused.truncate(NAMED_KEYS_MAX);
            plan.next = checked.next;

            if plan.next.is_none() || self.now() >= until {
                return Ok(plan);
            }
        }
    }

    /// Begins a conversion, unless the bucket already has the wanted kind and N. It continues in the background.
    pub async fn begin_conversion(
        &self,
        name: &str,
        fields: Map<String, Value>,
        space: SpaceCheck,
    ) -> Result<(), BucketError> {
        let before = self.bucket(name);
        let defaults = self.buckets().current_defaults();
        let wanted = rules::validated_properties(name, &before, &fields, &defaults)?;
        if !rules::is_needed(&before, &wanted) {
            return Ok(());
        }
        self.check_cluster(name, &wanted, space).await?;

        let conversion = Conversion::new(rondo_host::random(), self.shared.node);
        let shared = self.shared.clone();
        let name = name.to_owned();
        shared.conversions.failures.lock().remove(&name);

        // The order must be there before the edit, because the worker looks for it as soon as it sees the conversion.
        shared.conversions.orders.lock().insert(conversion.id, Order { fields: fields.clone(), space });

        // The edit runs in a task of its own, so that a client that disconnects leaves no unused order behind.
        let beginning = rondo_host::spawn(async move {
            let editing = shared.membership.edit(move |entries, writes| {
                BucketEntry::read(&name, &defaults, entries).begin(conversion, &fields, writes)
            });
            let result = editing.await;

            // `begin` returns false if the bucket has meanwhile got the wanted kind and N. `edit` pairs that result
            // with the members that have applied the edit.
            let has_begun = matches!(result, Ok((true, _)));
            if !has_begun {
                shared.conversions.orders.lock().remove(&conversion.id);
            }
            result.map(drop)
        });
        beginning.await.map_err(|_| BucketError::Storage("shutting down".into()))?
    }

    /// Ends the conversion of a bucket, if it has one. `by` says who has cancelled it, for the event history.
    pub async fn cancel_conversion(
        &self,
        name: &str,
        cancellation: Cancellation,
        by: String,
    ) -> Result<(), BucketError> {
        let bucket = name.to_owned();
        let defaults = self.buckets().current_defaults();
        let now_us = self.wall_us();
        let editing = self.shared.membership.edit(move |entries, writes| {
            BucketEntry::read(&bucket, &defaults, entries).cancel(cancellation, now_us, writes)
        });

        let (cancelled_step, _) = editing.await?;
        let Some(step) = cancelled_step else { return Ok(()) };

        let lost_keys = self.bucket(name).state.lost_keys;
        tracing::warn!(bucket = name, ?step, lost_keys, "an operator has cancelled the conversion");
        self.shared.conversions.note_failure(name, "an operator has cancelled it".into());

        // `lost_keys` is set if the cancellation has dropped keys that were not written back yet. They appear in the
        // event history like a delete of many keys.
        if let Some(keys) = lost_keys {
            let range = "at most that many were lost when its conversion was cancelled".into();
            self.note_range_delete(RangeDelete { bucket: name.into(), range, keys, is_complete: true, by });
        }
        Ok(())
    }

    /// How far the conversion of a bucket has come.
    pub fn conversion_status(&self, name: &str) -> ConversionStatus {
        let bucket = self.bucket(name);
        let running = bucket.state.conversion.zip(self.view()).map(|(conversion, view)| RunningConversion {
            step: step_name(conversion.step).into(),
            node: name_of(&view, conversion.runner),
            copied: conversion.copied.keys,
            written: conversion.filled.keys,
            waits_for: conversion.obstacle.map(|obstacle| obstacle.in_words().into()),
        });
        let failure = self.shared.conversions.failures.lock().get(name).cloned();

        // The partitions in which the bucket still has fewer replicas than it will get.
        let pending_partitions = match self.view() {
            Some(view) => replicas::pending_partitions(&view, self.buckets().quorums(&view, name), bucket.n),
            None => 0,
        };

        let lost_keys = bucket.state.lost_keys;
        ConversionStatus { kind: described(&bucket), pending_partitions, running, failure, lost_keys }
    }

    /// Refuses a conversion that could not finish at present.
    async fn check_cluster(&self, name: &str, wanted: &Bucket, space: SpaceCheck) -> Result<(), BucketError> {
        let view = self.view().ok_or(BucketError::NotServing)?;
        if view.cluster_version() < ClusterVersion::CONVERSIONS {
            let why = "a conversion needs cluster version 11: finish the upgrade first (see `rondo upgrade`)";
            return Err(BucketError::NotConvertible(why.into()));
        }
        // Rare: most replicas of some keys of this linearizable bucket are gone for good. The bucket then refuses
        // requests until an operator restores it or accepts the loss.
        if self.is_lost(name) {
            let why = format!("{name} has lost keys: first run `rondo restore` or `rondo bucket accept-loss {name}`");
            return Err(BucketError::NotConvertible(why));
        }

        let absent = absent_members(&view);
        if !absent.is_empty() {
            let why =
                format!("a conversion needs every member: start or remove {}; nothing was changed", absent.join(", "));
            return Err(BucketError::ConversionImpeded(why));
        }

        if space == SpaceCheck::Enforce {
            // The forecaster estimates whether further data would fit on the members' disks.
            let forecaster = &self.admin().forecaster;
            let bytes = forecaster.bytes_of(name).await.saturating_mul(COPIES_ON_DISK);
            forecaster.check_writes(&view, bytes, wanted.n).await.map_err(BucketError::NoSpace)?;
        }
        Ok(())
    }
}

/// The names of the members that do not serve requests, except those that an operator has declared gone for good.
fn absent_members(view: &Arc<View>) -> Vec<String> {
    let members = view.topology().members().iter().filter(|member| member.role != Role::Lost);
    members.filter(|member| !is_serving(view, member.id)).map(|member| member.name.clone()).collect()
}

/// The properties that a conversion can change, as the command line takes them.
fn described(bucket: &Bucket) -> String {
    format!("{} n={}", super::bucket_change::rules::kind_of(bucket), bucket.n.get())
}

fn step_name(step: ConversionStep) -> &'static str {
    match step {
        ConversionStep::Draining => "draining",
        ConversionStep::Copying => "copying",
        ConversionStep::Filling => "filling",
        ConversionStep::Cleaning => "cleaning",
    }
}
