//! Compares the *saved* keys of a restore (from a backup or old disks) with the cluster's, and counts what the restore
//! would do with them. It writes nothing.
//!
//! Each bucket's `policy` makes a `Decision` for each key. A *plain* restore overwrites every key. A *conditional* one
//! (`--missing`, `--undo-from`, `--disks`) leaves some keys as they are. There are two callers:
//!
//! - Planning calls `compare_buckets` for a dry run, and before it would overwrite linearizable keys that are in use.
//! - A plain restore calls `count_overwrites` just before it writes, in order to say how many values it replaces.

use std::collections::BTreeMap;
use std::pin::pin;

use futures_util::{TryStreamExt, stream};
use jiff::Timestamp;
use rondo_coordinator::ConsistencyLevel;
use serde::Serialize;

use super::current::{CurrentKey, ReadResult};
use super::diff;
use super::plan::{BucketPlan, Plan, WriteMode};
use super::policy::Decision;
use super::selection::{SavedKey, Selection};
use crate::bulk::backup::arguments::RestoreArgs;
use crate::bulk::nodes::BulkClient;
use crate::terminal::failure::Failure;
use crate::terminal::output::say;
use crate::terminal::progress::Progress;

/// The number of keys with each [`Decision`]. Expired keys are not counted.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(super) struct Comparison {
    /// Keys that have no value in the cluster, and get the saved one.
    pub(super) new: u64,

    /// Keys whose value in the cluster is replaced.
    pub(super) replaced: u64,

    /// Keys whose saved value the cluster already has.
    pub(super) equal: u64,

    /// Keys that have another value in the cluster, or were deleted there, and that the policy leaves alone.
    #[serde(skip_serializing_if = "is_zero")]
    pub(super) diverged: u64,

    /// Keys of which the cluster has no trace, and that stay missing because the operator has not asked for such keys.
    #[serde(skip_serializing_if = "is_zero")]
    pub(super) withheld: u64,

    /// Keys whose saved value is too recent for `--undo-from`: it may be the very write that is to be undone.
    #[serde(skip_serializing_if = "is_zero")]
    pub(super) too_late: u64,
}

/// How the keys of a bucket are read from the cluster.
struct BucketRead {
    /// The bucket's name in the cluster.
    name: String,

    /// The read quorum. `None` for a linearizable bucket.
    r: Option<ConsistencyLevel>,
}

/// The buckets to read, by their names in the backup.
type BucketReads = BTreeMap<String, BucketRead>;

fn is_zero(count: &u64) -> bool {
    *count == 0
}

impl Comparison {
    pub(super) fn count(&mut self, decision: Decision) {
        match decision {
            Decision::Add => self.new += 1,
            Decision::Replace => self.replaced += 1,
            Decision::Known => self.equal += 1,
            Decision::Diverged => self.diverged += 1,
            Decision::Withheld => self.withheld += 1,
            Decision::TooLate => self.too_late += 1,
        }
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

    /// The number of keys that a conditional restore does not write.
    pub(super) fn unwritten(self) -> u64 {
        self.equal + self.diverged + self.withheld + self.too_late
    }
}

/// Sets the `comparison` of each bucket for which `is_wanted` returns true. With `--diff`, it also prints the keys that
/// differ.
///
/// If a key cannot be read, this sets the bucket's `failure`, which leaves that bucket out of the restore.
pub(super) async fn compare_buckets(
    args: &RestoreArgs,
    selection: &Selection,
    plan: &mut Plan,
    nodes: &BulkClient<'_>,
    is_wanted: impl Fn(&BucketPlan) -> bool,
) -> Result<(), Failure> {
    let mut reads = BucketReads::new();
    for (saved_name, bucket) in &mut plan.buckets {
        if bucket.failure.is_some() || !is_wanted(bucket) {
            continue;
        }

        // If the bucket is empty in the cluster (`holds_keys` is false), all saved keys are new, and need not be read.
        // The exceptions are a conditional policy, which also looks at deleted keys, and `--diff`.
        let needs_reads = bucket.holds_keys || bucket.policy.is_conditional() || args.diff;
        if needs_reads {
            bucket.comparison = Some(Comparison::default());
            // `r_before` is `quorum`, or `None` if the bucket is linearizable before the restore.
            reads.insert(saved_name.clone(), BucketRead { name: bucket.name.clone(), r: bucket.properties.r_before() });
        } else {
            let live_keys = bucket.saved.keys - bucket.saved.expired;
            bucket.comparison = Some(Comparison { new: live_keys, ..Comparison::default() });
        }
    }

    read_each(selection, &reads, nodes, |saved, read| compare_key(args, plan.bucket_of_mut(saved), saved, read)).await
}

/// Counts the decision for one key, and prints the key for `--diff` unless its bucket is left out of the restore.
///
/// `read` is the key's state in the cluster, or the message with which a node has rejected the GET.
fn compare_key(args: &RestoreArgs, bucket: &mut BucketPlan, saved: &SavedKey, read: ReadResult) -> Result<(), Failure> {
    let decided = read.and_then(|current| {
        let decision = bucket.policy.decide(saved, &current)?;
        Ok((current, decision))
    });

    match decided {
        Ok((current, decision)) => {
            bucket.comparison.get_or_insert_default().count(decision);

            if args.diff && bucket.is_included() {
                diff::print_saved(args.target.output, &bucket.name, saved, &current, decision)?;
            }
        }
        Err(why) => bucket.failure = Some(format!("its keys cannot be read: {why}")),
    }

    Ok(())
}

/// Sets the `comparison` of the buckets that a plain restore is about to overwrite, unless planning has done so.
///
/// A failure causes only a warning, because the restore's token may not allow reads.
pub(super) async fn count_overwrites(selection: &Selection, plan: &mut Plan, nodes: &BulkClient<'_>) {
    let mut reads = BucketReads::new();
    for (saved_name, bucket) in &plan.buckets {
        let is_overwritten = bucket.holds_keys && bucket.is_included() && !bucket.policy.is_conditional();
        if is_overwritten && bucket.comparison.is_none() {
            reads.insert(saved_name.clone(), BucketRead { name: bucket.name.clone(), r: r_within(bucket.write_mode) });
        }
    }

    let compared = read_each(selection, &reads, nodes, |saved, read| {
        let bucket = plan.bucket_of_mut(saved);
        let current = read.map_err(Failure::Failed)?;
        let decision = bucket.policy.decide(saved, &current).map_err(Failure::Failed)?;

        bucket.comparison.get_or_insert_default().count(decision);
        Ok(())
    })
    .await;

    if let Err(failure) = compared {
        // The counts so far are incomplete.
        for (saved_name, bucket) in &mut plan.buckets {
            if reads.contains_key(saved_name) {
                bucket.comparison = None;
            }
        }

        say(&format!("warning: this restore may replace newer values, which cannot be counted: {}", failure.message()));
    }
}

/// Returns an R that needs no more replicas than the restore's W, so that the reads work whenever the writes do.
///
/// `WriteMode::Eventual` holds that W. The other modes are for linearizable buckets, whose reads take no R.
fn r_within(write_mode: WriteMode) -> Option<ConsistencyLevel> {
    match write_mode {
        WriteMode::Eventual(ConsistencyLevel::EachQuorum | ConsistencyLevel::All) => Some(ConsistencyLevel::Quorum),
        WriteMode::Eventual(w) => Some(w),
        WriteMode::NothingToWrite | WriteMode::CreateRegisters | WriteMode::OverwriteRegisters => None,
    }
}

/// Reads the current state of each saved key in these buckets that has not expired, several keys at a time. Calls
/// `visit` in the order in which the responses arrive.
async fn read_each(
    selection: &Selection,
    reads: &BucketReads,
    nodes: &BulkClient<'_>,
    mut visit: impl FnMut(&SavedKey, ReadResult) -> Result<(), Failure>,
) -> Result<(), Failure> {
    if reads.is_empty() {
        return Ok(());
    }

    // `selection` yields the saved keys that the flags select. Each item of this stream is the future of one read,
    // which starts only when `try_buffer_unordered` has room for it.
    let now = Timestamp::now();
    let requests = stream::try_unfold(selection.keys()?, |mut keys| async move {
        while let Some(saved) = keys.next().await? {
            if let Some(bucket) = reads.get(saved.key.bucket())
                && saved.is_live(now)
            {
                return Ok(Some((read_key(nodes, bucket, saved), keys)));
            }
        }
        Ok(None)
    });
    let mut responses = pin!(requests.try_buffer_unordered(nodes.options.concurrency.into()));

    let mut progress = Progress::new(None, "keys compared");
    let mut compared = 0;
    while let Some((saved, read)) = responses.try_next().await? {
        visit(&saved, read)?;

        compared += 1;
        progress.set(compared, None);
    }

    Ok(())
}

async fn read_key(
    nodes: &BulkClient<'_>,
    bucket: &BucketRead,
    saved: SavedKey,
) -> Result<(SavedKey, ReadResult), Failure> {
    let read = CurrentKey::read(nodes, &bucket.name, saved.key.key(), bucket.r).await?;
    Ok((saved, read))
}
