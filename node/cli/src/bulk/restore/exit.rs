//! Chooses the error message and the exit code with which a restore or a dry run ends.
//!
//! A *problem* is something that has failed, and gives exit code 1. A *conflict* is something that the restore has left
//! for the operator to decide, and gives exit code 6 if there is no problem.

use rondo_text::counted;

use super::compare::Comparison;
use super::plan::Plan;
use crate::bulk::backup::arguments::RestoreArgs;
use crate::terminal::failure::Failure;

/// Fails unless everything is restored. Besides the given problems and conflicts, it reports what the plan records:
/// data that is missing from a damaged backup, and buckets that are left out.
pub(super) fn check_complete(plan: &Plan, problems: Vec<String>, conflicts: Vec<String>) -> Result<(), Failure> {
    let mut lines = problems;
    lines.extend(plan.loss_messages());
    let has_failed = !lines.is_empty() || plan.has_failed_bucket();

    for bucket in plan.buckets.values() {
        if let Some(why) = bucket.why_left_out() {
            lines.push(format!("bucket {} is left out: {why}", bucket.name));
        }
    }
    lines.extend(conflicts);

    let message = lines.join("\n");
    if has_failed {
        return Err(Failure::Failed(message));
    }
    if !message.is_empty() {
        return Err(Failure::Conflict(message));
    }
    Ok(())
}

/// Fails if the one key that `--key` asks for has expired. `expired` counts the selected keys that have.
pub(super) fn require_live_key(args: &RestoreArgs, plan: &Plan, expired: u64) -> Result<(), Failure> {
    if let Some(key) = &args.key
        && expired > 0
    {
        return Err(Failure::NotFound(format!(
            "the value of {key:?} in {} has expired; --ttl restores it with another TTL",
            plan.origin
        )));
    }

    Ok(())
}

/// The conflicts for keys that `--undo-from` or `--disks` has skipped, although they may need to be restored.
///
/// `skipped` counts the keys by reason. The *window* is the time from `--undo-from` to `--undo-until`.
pub(super) fn undecided_keys(args: &RestoreArgs, skipped: Comparison) -> Vec<String> {
    let left_out = |keys: u64, why: &str| format!("{} left out, because {why}", counted(keys, "key is", "keys are"));
    let mut conflicts = Vec::new();

    // The cluster has neither a value nor a tombstone for these keys. They may have been deleted on purpose, and their
    // tombstones reaped since, so they are restored only with `--missing`.
    if skipped.withheld > 0 {
        let why = if args.undo_from.is_some() {
            "the cluster no longer knows when they were deleted. --missing restores such keys even if they were \
             deleted outside the window; use --bucket and --prefix to narrow the selection"
        } else {
            "the cluster has no trace of them: they were either lost or deleted later. --missing restores both \
             kinds; use --bucket, --prefix and --written-after to narrow the selection"
        };
        conflicts.push(left_out(skipped.withheld, why));
    }

    // The saved values of these keys are too recent. Each may be the very write that is to be undone.
    if skipped.too_late > 0 {
        let why = "the values in the backup do not predate the window; choose an earlier backup";
        conflicts.push(left_out(skipped.too_late, why));
    }

    conflicts
}

/// The conflicts for buckets that are still closed after the restore. `rondo recover` closes a linearizable bucket that
/// has lost keys, and the bucket then rejects its clients.
pub(super) fn buckets_still_lost(plan: &Plan) -> Vec<String> {
    let mut conflicts = Vec::new();

    for bucket in plan.buckets.values().filter(|bucket| bucket.is_lost) {
        let name = &bucket.name;
        // `saved.keys` is the number of the bucket's keys in the backup. If it has some, they may lack the last writes.
        let message = if bucket.saved.keys == 0 {
            format!(
                "bucket {name} still rejects requests, and none of its keys was found: use --at to choose a backup \
                 from before the loss, or run `rondo bucket accept-loss {name}`"
            )
        } else {
            format!(
                "bucket {name} still rejects requests, because its counters may be behind their latest values. Raise \
                 them using the header `Rondo-Restoring: true`, then run `rondo bucket accept-loss {name}`"
            )
        };
        conflicts.push(message);
    }

    conflicts
}
