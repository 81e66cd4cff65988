//! Prints what the operator should know about a restore, although it does not make the restore fail.
//!
//! A restore writes *saved* keys, from a backup or from the disks of removed members (`--disks`). Its `Plan` says what
//! it will do with each bucket, and the *included* buckets are those that it can restore. `say` prints to stderr.
//!
//! A *plain* restore overwrites every key. A *conditional* one (`--missing`, `--undo-from`, `--disks`) reads each key
//! first, and skips some. The *window* is the time whose writes `--undo-from` undoes.

use rondo_text::counted;

use super::compare::Comparison;
use super::plan::{BucketPlan, Plan, WriteMode};
use super::policy::Policy;
use super::properties::{Properties, difference_text};
use crate::bulk::backup::arguments::RestoreArgs;
use crate::terminal::output::say;

/// How many keys a restore writes, or would write in a dry run, and how many it does not.
#[derive(Clone, Copy)]
pub(super) struct KeyCounts {
    /// The keys that it tries to write, including those that the nodes refuse.
    pub(super) attempted: u64,

    pub(super) expired: u64,

    /// The keys that a conditional restore leaves as they are in the cluster, counted by reason.
    pub(super) skipped: Comparison,
}

/// Prints the warnings that follow from the plan, before anything is written.
pub(super) fn about_plan(plan: &Plan) {
    // There is one message for each damaged file of the backup.
    for message in &plan.damage.files {
        say(message);
    }

    for bucket in plan.included_buckets() {
        about_bucket(plan, bucket);
    }

    for name in &plan.tokens.conflicting {
        say(&format!("token {name} is skipped: the cluster has another token with the same name or text"));
    }

    if !plan.tokens.left_out.is_empty() {
        say(&format!(
            "without --tokens, these access tokens are not restored, so their clients will get a 401: {}",
            plan.tokens.left_out.join(", ")
        ));
    }

    // `rondo backup` refuses a location whose last backup is from another cluster, unless it has `--take-over`.
    if plan.replaces_other_cluster {
        say(
            "the backup is from another cluster; to continue backing up to the same location, run `rondo backup` once \
             with --take-over",
        );
    }
}

fn about_bucket(plan: &Plan, bucket: &BucketPlan) {
    let name = &bucket.name;

    // The bucket's properties in the backup, and in the cluster after the restore. They differ if the operator has
    // configured the bucket in this cluster. `difference_text` shows the differing properties with the values of its
    // second argument, as in `bucket carts keeps n=5; the backup has n=3`.
    let Properties { saved, after, .. } = &bucket.properties;
    if saved != after {
        let in_cluster = difference_text(saved, after);
        let in_backup = difference_text(after, saved);
        say(&format!("bucket {name} keeps {in_cluster}; the backup has {in_backup}"));
    }

    // A backup sets registers (linearizable keys) back: a lock may be saved with the fencing number 7 after which
    // clients got 8 and 9, and would then issue those again. `plan.backup` is `None` with `--disks`.
    let writes_registers = matches!(bucket.write_mode, WriteMode::CreateRegisters | WriteMode::OverwriteRegisters);
    if writes_registers && bucket.saved.keys > 0 && plan.backup.is_some() {
        say(&format!("bucket {name} gets its locks and counters from the backup: raise its fencing numbers"));
    }
}

/// Prints a warning for each bucket in which a plain restore, which overwrites every key, replaces values.
pub(super) fn about_overwrites(plan: &Plan) {
    for bucket in plan.included_buckets() {
        let replaced = bucket.comparison.map_or(0, |comparison| comparison.replaced);
        if bucket.policy.is_conditional() || replaced == 0 {
            continue;
        }

        // In the very bucket that was backed up (the same name in the same cluster), a value that differs must have
        // been written since the backup.
        let values = if bucket.is_original {
            counted(replaced, "newer value", "newer values")
        } else {
            counted(replaced, "different value", "different values")
        };

        let name = &bucket.name;
        say(&format!(
            "warning: this restore replaces {values} in bucket {name}; --missing or --undo-from would keep them"
        ));
    }
}

/// Says which keys stay as they are, although the restore has done what it was asked to.
pub(super) fn about_unchanged_keys(args: &RestoreArgs, plan: &Plan, counts: KeyCounts) {
    let hint = if args.diff { "" } else { "; --dry-run --diff lists such keys" };

    // The cluster has another value or a delete for these keys, which the restore was not asked to replace.
    if counts.skipped.diverged > 0 {
        let keys = counted(
            counts.skipped.diverged,
            "key keeps a different value or stays deleted",
            "keys keep a different value or stay deleted",
        );
        let why = if args.undo_from.is_some() { ", because of a write outside the window" } else { "" };
        say(&format!("{keys}{why}{hint}"));
    }

    // `--undo-from` has no earlier value for these keys, and a restore never deletes.
    if plan.unsaved_keys > 0 {
        let keys = counted(plan.unsaved_keys, "key is kept that was", "keys are kept that were");
        say(&format!("{keys} written in the window but not found in the backup{hint}"));
    }

    // With `--key`, an expired value is an error instead.
    if counts.expired > 0 && args.key.is_none() {
        say("expired values are left out; use --bucket with --ttl to restore them with another TTL, or with none");
    }

    // If `--missing` has skipped every key, the keys that the operator is looking for were probably deleted before this
    // backup. `--at` selects an earlier one.
    let none_was_missing = counts.attempted == 0 && counts.skipped.unwritten() > 0;
    if Policy::requested(args) == Some(Policy::Missing) && none_was_missing {
        say(&format!("no key from {} is missing; for keys that were deleted earlier, add --at", plan.origin));
    }
}
