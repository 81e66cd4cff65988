//! Writes the selected keys to the cluster, several batches at a time, and counts the outcomes.
//!
//! A plain restore overwrites each key, which is done here. A *conditional* restore (`--missing`, `--undo-from`,
//! `--disks`) must read each key first, so its keys are passed on to `conditional.rs`.
//!
//! `in_batches` spreads the keys over *lanes*, each of which sends one batch at a time. A batch has one *line* per
//! write. The *saved* versions of a key are those in the backup.
//!
//! A key with siblings takes extra writes. To replace `x` by the saved siblings `a` and `b`:
//!
//! ```text
//! write                                  the key then holds
//! a, replacing everything                a
//! a, with the first write's context      a (written again)
//! b, with the same context               a, b
//! ```

use std::cmp::Reverse;
use std::collections::BTreeMap;

use bytes::Bytes;
use jiff::Timestamp;
use parking_lot::Mutex;
use rondo_client::Version;
use rondo_storage::versions::Sibling;

use super::batch::{self, Outcome, Replacing};
use super::compare::Comparison;
use super::conditional;
use super::plan::{BucketPlan, Plan, WriteMode};
use super::policy::{Decision, Policy};
use super::selection::{SavedKey, SavedKeys, Selection};
use crate::bulk::nodes::BulkClient;
use crate::bulk::sender::{Lane, Queue, in_batches};
use crate::terminal::failure::Failure;
use crate::terminal::progress::Progress;

/// Maximum number of refused keys, and of skipped keys, that get a message. Further ones are only counted.
const MESSAGES_MAX: usize = 20;

/// The outcomes of all keys.
#[derive(Debug, Default)]
pub(super) struct WriteTotals {
    /// The number of keys that were stored.
    pub(super) keys: u64,

    /// The size of their values.
    pub(super) bytes: u64,

    pub(super) expired: u64,
    pub(super) refused: u64,

    /// The first refused keys, each with the reason.
    pub(super) refused_messages: Vec<String>,

    /// The keys that a conditional restore has left as they are in the cluster.
    pub(super) skipped: Comparison,

    /// The first skipped keys whose saved value the cluster lacks, each with the reason.
    pub(super) skipped_messages: Vec<String>,

    /// The buckets that were unavailable for too long, each with its last error. Their remaining keys are not sent.
    pub(super) abandoned_buckets: BTreeMap<String, String>,
}

impl WriteTotals {
    /// Whether no key has failed.
    pub(super) fn is_complete(&self) -> bool {
        self.refused == 0 && self.abandoned_buckets.is_empty()
    }

    fn count(&mut self, bucket: &BucketPlan, saved: &SavedKey, outcome: Outcome) {
        match outcome {
            Outcome::Stored(_) => {
                self.keys += 1;
                self.bytes += saved.bytes();
            }
            Outcome::Expired => self.expired += 1,

            // A conditional restore is meant to lose against a client's write, so this is no failure.
            Outcome::ConditionFailed(_) if bucket.policy.is_conditional() => {
                self.count_skipped(bucket, saved, Decision::Diverged);
            }

            Outcome::ConditionFailed(why) | Outcome::Refused(why) => {
                self.refused += 1;
                if self.refused_messages.len() < MESSAGES_MAX {
                    self.refused_messages.push(format!("key {:?} in bucket {}: {why}", saved.key.key(), bucket.name));
                }
            }
            Outcome::Unavailable(why) => {
                self.abandoned_buckets.insert(bucket.name.clone(), why);
            }
            Outcome::Skipped(decision) => self.count_skipped(bucket, saved, decision),
        }
    }

    fn count_skipped(&mut self, bucket: &BucketPlan, saved: &SavedKey, decision: Decision) {
        self.skipped.count(decision);

        // An operator who asks for the missing keys expects the others to stay, and needs no message about them.
        if bucket.policy == Policy::Missing {
            return;
        }

        // `Known` means that the cluster has the saved value. `Add` and `Replace` are never skipped.
        let why = match decision {
            Decision::Known | Decision::Add | Decision::Replace => return,
            Decision::Diverged => "has changed",
            // The key has no value, but the operator has not asked for such keys with `--missing`.
            Decision::Withheld => "is missing",
            // The saved value is not from before `--undo-from`, so it may be the very write to undo.
            Decision::TooLate => "was saved too late",
        };
        if self.skipped_messages.len() < MESSAGES_MAX {
            self.skipped_messages.push(format!("key {:?} in bucket {} {why}", saved.key.key(), bucket.name));
        }
    }
}

/// The state that the concurrent batches share.
struct Writer<'a> {
    plan: &'a Plan,
    nodes: &'a BulkClient<'a>,
    totals: Mutex<WriteTotals>,
    progress: Mutex<Progress>,
}

pub(super) async fn write_keys(
    selection: &Selection,
    plan: &Plan,
    nodes: &BulkClient<'_>,
) -> Result<WriteTotals, Failure> {
    let progress = Progress::new(Some(plan.keys()), "keys");
    let writer = &Writer { plan, nodes, totals: Mutex::default(), progress: Mutex::new(progress) };

    let mut keys = selection.keys()?;
    let feed = async |queue| writer.feed(&mut keys, queue).await;
    in_batches(nodes, feed, async |lane, batch| writer.write_batch(lane, batch).await).await?;

    // Planning has read the same files. The operator has accepted only the damage that was found then.
    for file in keys.into_damage().files {
        if !plan.damage.files.contains(&file) {
            return Err(Failure::Failed(format!("the backup has changed since it was checked: {file}")));
        }
    }

    Ok(std::mem::take(&mut writer.totals.lock()))
}

impl Writer<'_> {
    /// Queues the keys that need a write.
    async fn feed(&self, keys: &mut SavedKeys<'_>, queue: Queue<SavedKey>) -> Result<(), Failure> {
        while let Some(saved) = keys.next().await? {
            let bucket = self.plan.bucket_of(&saved);
            if !bucket.is_included() || self.is_abandoned(bucket) {
                continue;
            }

            // Planning has found that the cluster has all saved keys of this bucket, so the key counts as restored.
            if bucket.write_mode == WriteMode::NothingToWrite {
                let is_live = saved.is_live(Timestamp::now());
                let outcome = if is_live { Outcome::Stored(Version::default()) } else { Outcome::Expired };
                self.record(&saved, outcome);
                continue;
            }

            let siblings_max = bucket.properties.during.max_siblings;
            if saved.versions.len() > siblings_max.into() {
                self.record(&saved, Outcome::Refused(format!("it has more versions than max_siblings={siblings_max}")));
                continue;
            }

            let key = saved.key.clone();
            queue.push(key.key(), saved.bytes(), saved).await;
        }

        Ok(())
    }

    fn is_abandoned(&self, bucket: &BucketPlan) -> bool {
        self.totals.lock().abandoned_buckets.contains_key(&bucket.name)
    }

    async fn write_batch(&self, lane: &Lane, mut keys: Vec<SavedKey>) -> Result<(), Failure> {
        // The largest version goes first. If it is refused for its size, the key stays as it was.
        for saved in &mut keys {
            saved.versions.sort_by_key(|version| Reverse(version.value.as_ref().map(Bytes::len)));
        }

        let is_conditional = |saved: &SavedKey| self.plan.bucket_of(saved).policy.is_conditional();
        let (conditional_keys, plain_keys): (Vec<_>, Vec<_>) = keys.into_iter().partition(is_conditional);

        for chunk in conditional_keys.chunks(conditional::KEYS_MAX) {
            let outcomes = conditional::write(self.plan, self.nodes, lane, chunk).await?;
            for (saved, outcome) in chunk.iter().zip(outcomes) {
                self.record(saved, outcome);
            }
        }

        if !plain_keys.is_empty() {
            self.overwrite(lane, &plain_keys).await?;
        }
        Ok(())
    }

    /// Writes the first version of every key in one batch, and then the siblings of the keys that have some.
    async fn overwrite(&self, lane: &Lane, keys: &[SavedKey]) -> Result<(), Failure> {
        let lines: Vec<_> =
            keys.iter().map(|saved| self.line(saved, &saved.versions[0], Replacing::Everything)).collect();
        let outcomes = batch::send(lane, &lines).await?;

        for (saved, mut outcome) in keys.iter().zip(outcomes) {
            if saved.versions.len() > 1 {
                outcome = self.write_siblings(lane, saved, outcome).await?;
            }
            self.record(saved, outcome);
        }

        Ok(())
    }

    /// Restores a key with siblings. `first_write` is the outcome of overwriting the key with its first version.
    ///
    /// The versions are written one by one, because together they can be larger than a batch.
    async fn write_siblings(
        &self,
        lane: &Lane,
        saved: &SavedKey,
        mut first_write: Outcome,
    ) -> Result<Outcome, Failure> {
        // First, one version must replace whatever the key holds in the cluster. A node does not store an expired
        // version, so the next one is then tried.
        for version in &saved.versions[1..] {
            if !matches!(first_write, Outcome::Expired) {
                break;
            }

            let line = self.line(saved, version, Replacing::Everything);
            first_write = batch::send_one(lane, line).await?;
        }

        let Outcome::Stored(Version { context: Some(context), .. }) = &first_write else { return Ok(first_write) };

        // Then all versions are written with the context of that first write, so they become siblings of each other.
        // They also replace the first write, which is why its version is written again.
        for version in &saved.versions {
            let line = self.line(saved, version, Replacing::Context(context));
            match batch::send_one(lane, line).await? {
                Outcome::Stored(_) | Outcome::Expired => {}
                failed => return Ok(failed),
            }
        }

        Ok(first_write)
    }

    fn line(&self, saved: &SavedKey, version: &Sibling, replacing: Replacing<'_>) -> Bytes {
        batch::line(self.plan.bucket_of(saved), saved.key.key(), version, replacing)
    }

    /// Counts the outcome of a key, and updates the progress bar.
    fn record(&self, saved: &SavedKey, outcome: Outcome) {
        let bucket = self.plan.bucket_of(saved);
        let mut totals = self.totals.lock();
        totals.count(bucket, saved, outcome);

        let done = totals.keys + totals.expired + totals.refused + totals.skipped.unwritten();
        self.progress.lock().set(done, Some(totals.bytes));
    }
}
