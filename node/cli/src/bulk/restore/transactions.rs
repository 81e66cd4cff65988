//! Warns if a restore may bring back half of a transaction.
//!
//! Suppose that a transaction moves 10 from the key `a` to the key `b`. A *consistent* backup has both changes or
//! neither. But a restore of only `a` still splits the transaction, because `b` keeps its present value. So the result
//! is `Transactions::Whole` only if the saved data is consistent and all of it is restored. Otherwise it is
//! `MaybeSplit`, or `None` if transactions play no part.
//!
//! `predict_consistency` runs before any key is written, and `recheck_consistency_and_warn` at the end. Only linearizable buckets,
//! whose keys are called *registers*, take part in transactions. The saved keys come from a backup or from the disks of
//! removed members (`Origin`), and the `Selection` is the part of them that the flags ask for.

use rondo_api::backup::Transactions;
use rondo_backup::BackupBucket;

use super::plan::{BucketPlan, Plan};
use super::selection::{Origin, Selection};
use crate::bulk::backup::arguments::RestoreArgs;
use crate::bulk::backup::has_seen_transactions;
use crate::terminal::output::say;

/// Returns whether the restored keys will be consistent, and prints a warning if the restore may split a transaction.
///
/// Returns `None` if no registers are restored, or if neither the saved data nor the cluster has seen a transaction. A
/// backup that is itself inconsistent causes no warning here, because one was printed when it was opened.
pub(super) async fn predict_consistency(
    args: &RestoreArgs,
    selection: &Selection,
    plan: &Plan,
) -> Option<Transactions> {
    if !plan.included_buckets().any(restores_registers) {
        return None;
    }

    // This is `None` if the cluster from which the data was saved had never run a transaction.
    let saved_consistency = match &selection.origin {
        Origin::Backup(backup) => backup.manifest().transactions,
        Origin::Disks(disks) if disks.have_seen_transactions() => Some(Transactions::MaybeSplit),
        Origin::Disks(_) => None,
    };

    // Even without transactions in the saved data, the restore can undo half of one that the cluster has run since. So
    // ask the cluster whether it has seen any. If that fails, as for a token without the scope `admin`, assume that it
    // has not.
    if saved_consistency.is_none() {
        let cluster_has_transactions = has_seen_transactions(&args.target.endpoint).await.unwrap_or_default();
        if !cluster_has_transactions {
            return None;
        }
    }

    if let Some(cause) = cause_of_split(selection, plan) {
        warn(&cause);
        return Some(Transactions::MaybeSplit);
    }

    Some(saved_consistency.unwrap_or(Transactions::Whole))
}

/// Returns the first reason why this restore may split a transaction that the backup has in full.
fn cause_of_split(selection: &Selection, plan: &Plan) -> Option<String> {
    let backup = match &selection.origin {
        Origin::Backup(backup) => backup,
        Origin::Disks(_) => return Some("the old disks are not from a single point in time".to_owned()),
    };

    if !selection.has_whole_buckets() {
        return Some("it restores only some keys".to_owned());
    }

    if plan.has_damage() {
        return Some("the backup is damaged".to_owned());
    }

    for (name, saved) in &backup.manifest().buckets {
        let is_restored = plan.buckets.get(name).is_some_and(BucketPlan::is_included);
        if was_linearizable(saved) && !is_restored {
            return Some(format!("it leaves out the linearizable bucket {name}"));
        }
    }

    // A restore never deletes. So if a later transaction has changed one key and created another, only the change is
    // rolled back. That is possible in any bucket that has keys in the cluster (`holds_keys`).
    for bucket in plan.included_buckets() {
        if restores_registers(bucket) && bucket.holds_keys {
            return Some(format!("bucket {} keeps the keys that were created after the backup", bucket.name));
        }
    }

    None
}

/// Returns the consistency at the end of a restore. If `Whole` was predicted but some keys could not be written, this
/// prints a warning and returns `MaybeSplit`.
pub(super) fn recheck_consistency_and_warn(predicted: Option<Transactions>, lacks_keys: bool) -> Option<Transactions> {
    if predicted == Some(Transactions::Whole) && lacks_keys {
        warn("not all keys were written");
        return Some(Transactions::MaybeSplit);
    }

    predicted
}

fn was_linearizable(saved: &BackupBucket) -> bool {
    saved.properties.get("mode").is_some_and(|mode| mode == "linearizable")
}

/// Whether the backup has keys for this bucket, and the bucket is linearizable after the restore.
fn restores_registers(bucket: &BucketPlan) -> bool {
    bucket.saved.keys > 0 && bucket.properties.after.is_linearizable()
}

fn warn(cause: &str) {
    say(&format!("warning: this restore may bring back half of a transaction, because {cause}"));
}
