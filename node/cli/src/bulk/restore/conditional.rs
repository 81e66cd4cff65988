//! Writes the keys of a conditional restore (`--missing`, `--undo-from`, `--disks`), while clients may be writing too.
//!
//! Each key is read first, and its bucket's *policy*, which follows from these flags, decides whether to write it. With
//! `--missing`, for example, it is written only if it has no value. The write has the condition that the key is still
//! as it was read, so it fails if a client has written the key in between.
//!
//! The *saved* versions of a key are those in the backup or on the old disks. Keys with one saved version are written
//! together in one batch request, one line each. A key with siblings needs a request for each sibling.

use jiff::Timestamp;
use rondo_storage::versions::{ActorId, Dot, ETag};

use super::batch::{self, Outcome, Replacing};
use super::current::CurrentKey;
use super::plan::{BucketPlan, Plan};
use super::policy::Decision;
use super::selection::SavedKey;
use crate::bulk::nodes::BulkClient;
use crate::bulk::sender::Lane;
use crate::terminal::failure::Failure;

/// Maximum number of keys that are read one after the other, and then written in one batch. With more, the first reads
/// would be stale by then.
pub(super) const KEYS_MAX: usize = 16;

/// What follows the read of a key.
enum NextStep {
    /// Write the saved versions over this state.
    Replace(CurrentKey),

    /// Write nothing, and report this outcome.
    Report(Outcome),
}

/// The outcome of a key, before the batch is sent.
enum PendingOutcome {
    Known(Outcome),

    /// The key has a line in the batch.
    InBatch,
}

/// Reads each key, and writes it if its bucket's policy says so. Returns the outcomes in the order of the keys.
///
/// `nodes` and `lane` are both clients of the cluster: the first is for the reads, and the second for the writes.
pub(super) async fn write(
    plan: &Plan,
    nodes: &BulkClient<'_>,
    lane: &Lane,
    keys: &[SavedKey],
) -> Result<Vec<Outcome>, Failure> {
    let mut pending = Vec::new();
    let mut lines = Vec::new();

    for saved in keys {
        let bucket = plan.bucket_of(saved);
        let current = match read_and_decide(nodes, bucket, saved).await? {
            NextStep::Replace(current) => current,
            NextStep::Report(outcome) => {
                pending.push(PendingOutcome::Known(outcome));
                continue;
            }
        };

        if let [version] = &saved.versions[..] {
            let replacing = Replacing::IfUnchanged { context: &current.context, etag: current.etag.as_deref() };
            lines.push(batch::line(bucket, saved.key.key(), version, replacing));
            pending.push(PendingOutcome::InBatch);
        } else {
            let outcome = write_siblings(lane, bucket, saved, current).await?;
            pending.push(PendingOutcome::Known(outcome));
        }
    }

    let mut batch_outcomes = batch::send(lane, &lines).await?.into_iter();
    let outcomes = pending.into_iter().filter_map(|pending| match pending {
        PendingOutcome::Known(outcome) => Some(outcome),
        PendingOutcome::InBatch => batch_outcomes.next(),
    });
    Ok(outcomes.collect())
}

async fn read_and_decide(nodes: &BulkClient<'_>, bucket: &BucketPlan, saved: &SavedKey) -> Result<NextStep, Failure> {
    if !saved.is_live(Timestamp::now()) {
        return Ok(NextStep::Report(Outcome::Expired));
    }

    // R is a majority, or `None` for a linearizable bucket, whose reads take no R.
    let r = bucket.properties.r_during();
    // The outer error ends the restore. The inner one refuses only this key.
    let current = match CurrentKey::read(nodes, &bucket.name, saved.key.key(), r).await? {
        Ok(current) => current,
        Err(why) => return Ok(NextStep::Report(Outcome::Refused(why))),
    };

    let step = match bucket.policy.decide(saved, &current) {
        Ok(Decision::Add | Decision::Replace) => NextStep::Replace(current),
        Ok(decision) => NextStep::Report(Outcome::Skipped(decision)),
        Err(why) => NextStep::Report(Outcome::Refused(why)),
    };
    Ok(step)
}

/// Writes the siblings of a key one by one.
///
/// All writes have the context of the read, so none replaces another. Each has the condition that the key holds exactly
/// the siblings written so far, so none appears beside a value that a client has written in between. For example, to
/// restore the siblings `a` and `b` over `x`:
///
/// 1. Write `a` if the ETag is that of `x`. The context covers `x`, so the key then holds `a`.
/// 2. Write `b` if the ETag is that of `a`. The context does not cover `a`, so the key then holds `a` and `b`.
async fn write_siblings(
    lane: &Lane,
    bucket: &BucketPlan,
    saved: &SavedKey,
    current: CurrentKey,
) -> Result<Outcome, Failure> {
    let mut expected_etag = current.etag;
    let mut stored_dots = Vec::new();

    // The key counts as expired unless one of its versions is stored.
    let mut outcome = Outcome::Expired;

    for version in &saved.versions {
        let replacing = Replacing::IfUnchanged { context: &current.context, etag: expected_etag.as_deref() };
        let line = batch::line(bucket, saved.key.key(), version, replacing);

        match batch::send_one(lane, line).await? {
            Outcome::Stored(written) => {
                if let Some(dot) = written.etag.as_deref().and_then(dot_of_etag) {
                    stored_dots.push(dot);
                }

                // A key's ETag is computed from the dots of its versions, so the next one is known without a read.
                expected_etag = ETag::of(stored_dots.iter().copied()).map(|etag| etag.to_string());
                outcome = Outcome::Stored(written);
            }
            // This sibling has expired and was not stored, so the key's ETag is unchanged.
            Outcome::Expired => {}
            failed => return Ok(failed),
        }
    }

    Ok(outcome)
}

/// Parses the ETag of a single version, which is its dot as `ACTOR-COUNTER` in hexadecimal.
fn dot_of_etag(etag: &str) -> Option<Dot> {
    let (actor, counter) = etag.split_once('-')?;
    let actor = u64::from_str_radix(actor, 16).ok()?;
    let counter = u64::from_str_radix(counter, 16).ok()?;

    Some(Dot { actor: ActorId(actor), counter })
}
