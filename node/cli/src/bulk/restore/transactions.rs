//! Warns if a restore may bring back half of a transaction.
//!
//! That can happen even with a consistent backup, which contains each transaction in full or not at all: the restore
//! may write only some keys of a transaction. Only linearizable buckets, whose keys are called *registers*,
//! take part in transactions.

use rondo_api::backup::Transactions;
use rondo_backup::BackupBucket;

use super::plan::{BucketPlan, Plan};
use super::selection::{Origin, Selection};
use crate::bulk::backup::arguments::RestoreArgs;
use crate::bulk::backup::has_seen_transactions;
use crate::terminal::output::say;

/// Returns whether the restored keys will be consistent, or `None` if transactions do not concern them. Prints a
/// warning if the restore itself may split a transaction. `open.rs` warns about a backup that is itself inconsistent.
pub(super) async fn predict_consistency(
    args: &RestoreArgs,
    selection: &Selection,
    plan: &Plan,
) -> Option<Transactions> {
    if !plan.included_buckets().any(restores_registers) {
        return None;
    }

    let saved_consistency = match &selection.origin {
        Origin::Backup(backup) => backup.manifest().transactions,
        Origin::Disks(disks) if disks.have_seen_transactions() => Some(Transactions::MaybeSplit),
        Origin::Disks(_) => None,
    };

    // The saved data shows no sign of transactions, so they matter only if the cluster has seen one. A token without
    // the scope `admin` cannot find that out, and the cluster is then assumed to have seen none.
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
    // rolled back.
    for bucket in plan.included_buckets() {
        if restores_registers(bucket) && bucket.holds_keys {
            return Some(format!("bucket {} keeps the keys that were created after the backup", bucket.name));
        }
    }

    None
}

/// Corrects the prediction at the end of a restore, which may have failed to write some keys.
pub(super) fn final_consistency(predicted: Option<Transactions>, lacks_keys: bool) -> Option<Transactions> {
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
