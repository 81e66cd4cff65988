//! Compares the keys of a backup with what the cluster has under them.

use std::collections::BTreeMap;
use std::pin::pin;

use futures_util::{TryStreamExt, stream};
use jiff::Timestamp;
use rondo_coordinator::ConsistencyLevel;
use rondo_text::counted;
use serde::Serialize;

use super::diff;
use super::plan::{BucketPlan, Plan, Writing};
use super::policy::Fate;
use super::present::Present;
use super::selection::{Entry, Selection};
use crate::bulk::backup::arguments::RestoreArgs;
use crate::bulk::nodes::Nodes;
use crate::terminal::failure::Failure;
use crate::terminal::output::say;
use crate::terminal::progress::Progress;

/// Numbers of keys by their [`Fate`], without those that have expired.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(super) struct Comparison {
    pub(super) new: u64,
    pub(super) replaced: u64,
    pub(super) equal: u64,
    #[serde(skip_serializing_if = "is_zero")]
    pub(super) diverged: u64,
    #[serde(skip_serializing_if = "is_zero")]
    pub(super) withheld: u64,
    #[serde(skip_serializing_if = "is_zero")]
    pub(super) too_late: u64,
}

/// The buckets to read, by their names in the backup: the name of each in the cluster, and its R unless it is linearizable.
type Reads = BTreeMap<String, (String, Option<ConsistencyLevel>)>;

fn is_zero(count: &u64) -> bool {
    *count == 0
}

impl Comparison {
    pub(super) fn count(&mut self, fate: Fate) {
        *match fate {
            Fate::Added => &mut self.new,
            Fate::Replaces => &mut self.replaced,
            Fate::Known => &mut self.equal,
            Fate::Diverged => &mut self.diverged,
            Fate::Withheld => &mut self.withheld,
            Fate::TooLate => &mut self.too_late,
        } += 1;
    }

    pub(super) fn plus(self, other: Self) -> Self {
        Self {
            new: self.new + other.new,
            replaced: self.replaced + other.replaced,
            equal: self.equal + other.equal,
            diverged: self.diverged + other.diverged,
            withheld: self.withheld + other.withheld,
            too_late: self.too_late + other.too_late,
        }
    }

    /// The keys that a conditional restore does not write.
    pub(super) fn spared(self) -> u64 {
        self.equal + self.diverged + self.withheld + self.too_late
    }
}

/// Gives the wanted buckets their comparison, or a failure. With `--diff`, it prints the keys that differ.
pub(super) async fn all(
    args: &RestoreArgs,
    selection: &Selection,
    buckets: &mut BTreeMap<String, BucketPlan>,
    nodes: &Nodes<'_>,
    is_wanted: impl Fn(&BucketPlan) -> bool,
) -> Result<(), Failure> {
    let mut reads = Reads::new();
    for (name, bucket) in buckets.iter_mut().filter(|(_, bucket)| bucket.failure.is_none() && is_wanted(bucket)) {
        // A deleted key matters too, unless all are overwritten.
        let is_read = bucket.holds_keys || bucket.policy.is_conditional() || args.diff;
        let new = if is_read { 0 } else { bucket.content.keys - bucket.content.expired };
        bucket.comparison = Some(Comparison { new, ..Comparison::default() });
        reads.extend(is_read.then(|| (name.clone(), (bucket.name.clone(), bucket.properties.before_r()))));
    }
    read_each(selection, &reads, nodes, |entry, present| {
        let bucket = buckets.get_mut(entry.key.bucket()).expect("invariant: the bucket is selected");
        match present.and_then(|present| Ok((bucket.policy.fate(entry, &present)?, present))) {
            Ok((fate, present)) => {
                bucket.comparison.get_or_insert_default().count(fate);
                if args.diff && bucket.obstacle().is_none() {
                    diff::print_saved(args.target.output, &bucket.name, entry, &present, fate)?;
                }
            }
            Err(why) => bucket.failure = Some(format!("its keys cannot be read: {why}")),
        }
        Ok(())
    })
    .await
}

/// Says how many values a plain restore is about to replace. The restore does not depend on that: its token may not allow reads.
pub(super) async fn announce_overwrites(selection: &Selection, plan: &mut Plan, nodes: &Nodes<'_>) {
    let is_overwritten = |it: &BucketPlan| it.holds_keys && it.obstacle().is_none() && !it.policy.is_conditional();
    let uncompared = plan.buckets.iter().filter(|(_, bucket)| is_overwritten(bucket) && bucket.comparison.is_none());
    // The reads must not need more replicas than the writes.
    let r = |bucket: &BucketPlan| match bucket.writing {
        Writing::Eventual(ConsistencyLevel::EachQuorum | ConsistencyLevel::All) => Some(ConsistencyLevel::Quorum),
        Writing::Eventual(w) => Some(w),
        Writing::Needless | Writing::NewRegisters | Writing::OverRegisters => None,
    };
    let reads = Reads::from_iter(uncompared.map(|(name, bucket)| (name.clone(), (bucket.name.clone(), r(bucket)))));
    let compared = read_each(selection, &reads, nodes, |entry, present| {
        let bucket = plan.buckets.get_mut(entry.key.bucket()).expect("invariant: the bucket is selected");
        let fate = present.and_then(|present| bucket.policy.fate(entry, &present)).map_err(Failure::Failed)?;
        bucket.comparison.get_or_insert_default().count(fate);
        Ok(())
    });
    if let Err(failure) = compared.await {
        plan.buckets.iter_mut().filter(|(name, _)| reads.contains_key(*name)).for_each(|(_, it)| it.comparison = None);
        say(&format!("warning: this restore may replace newer values, which cannot be counted: {}", failure.message()));
    }
    overwrites(plan).for_each(|warning| say(&warning));
}

/// A warning for each bucket in which a plain restore replaces values.
pub(super) fn overwrites(plan: &Plan) -> impl Iterator<Item = String> {
    let plain = plan.buckets.values().filter(|bucket| bucket.obstacle().is_none() && !bucket.policy.is_conditional());
    plain.filter_map(|bucket| {
        let replaced = bucket.comparison.map(|keys| keys.replaced).filter(|replaced| *replaced > 0)?;
        // In the bucket that was saved, whatever differs has been written since.
        let values = match bucket.is_original {
            true => counted(replaced, "newer value", "newer values"),
            false => counted(replaced, "different value", "different values"),
        };
        let name = &bucket.name;
        Some(format!(
            "warning: this restore replaces {values} in bucket {name}; --missing or --undo-from would keep them"
        ))
    })
}

/// Reads the present state of each saved key that has not expired, several at a time.
async fn read_each(
    selection: &Selection,
    reads: &Reads,
    nodes: &Nodes<'_>,
    mut visit: impl FnMut(&Entry, Result<Present, String>) -> Result<(), Failure>,
) -> Result<(), Failure> {
    if reads.is_empty() {
        return Ok(());
    }
    let now = Timestamp::now();
    let requests = stream::try_unfold(selection.entries()?, |mut entries| async move {
        while let Some(entry) = entries.next().await? {
            let Some((name, r)) = reads.get(entry.key.bucket()).filter(|_| entry.is_live(now)) else { continue };
            let read = async move {
                let present = Present::read(nodes, (name, entry.key.key()), *r).await?;
                Ok::<_, Failure>((entry, present))
            };
            return Ok(Some((read, entries)));
        }
        Ok(None)
    });
    let mut answers = pin!(requests.try_buffer_unordered(nodes.options.concurrency.into()));
    let (mut progress, mut keys) = (Progress::new(None, "keys compared"), 0);
    while let Some((entry, present)) = answers.try_next().await? {
        visit(&entry, present)?;
        keys += 1;
        progress.set(keys, None);
    }
    Ok(())
}
