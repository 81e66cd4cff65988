//! Says whether a restore may bring back half of a transaction. It can even if its backup has each one whole.

use rondo_api::backup::Transactions;
use rondo_backup::Damage;

use super::plan::{BucketPlan, Plan};
use super::selection::{Origin, Selection};
use crate::bulk::backup::arguments::RestoreArgs;
use crate::bulk::backup::has_seen_transactions;
use crate::terminal::output::say;

/// Warns of each cause beside the backup itself. Returns what the restored keys will have of transactions, or `None` if that
/// does not concern them.
pub(super) async fn announce(args: &RestoreArgs, selection: &Selection, plan: &Plan) -> Option<Transactions> {
    let written = || plan.buckets.values().filter(|bucket| has_registers(bucket) && bucket.obstacle().is_none());
    written().next()?;
    let saved = match &selection.origin {
        Origin::Backup(backup) => backup.manifest().transactions,
        Origin::Disks(disks) => disks.have_seen_transactions().then_some(Transactions::MaybeSplit),
    };
    // A token without the scope `admin` cannot ask, and then only the backup can tell.
    if saved.is_none() && !has_seen_transactions(&args.target.endpoint).await.unwrap_or_default() {
        return None;
    }
    let cause = match &selection.origin {
        Origin::Disks(_) => Some("the old disks are not from a single point in time".to_owned()),
        Origin::Backup(_) if !selection.has_whole_buckets() => Some("it restores only some keys".to_owned()),
        Origin::Backup(_) if plan.damage != Damage::default() => Some("the backup is damaged".to_owned()),
        Origin::Backup(backup) => {
            let is_restored = |name: &String| plan.buckets.get(name).is_some_and(|bucket| bucket.obstacle().is_none());
            let all = backup.manifest().buckets.iter();
            let mut registers =
                all.filter(|(_, it)| it.properties.get("mode").is_some_and(|mode| mode == "linearizable"));
            let left_out = registers.find(|(name, _)| !is_restored(name));
            let in_use = written().find(|bucket| bucket.holds_keys);
            left_out.map(|(name, _)| format!("it leaves out the linearizable bucket {name}")).or_else(|| {
                in_use.map(|bucket| format!("bucket {} keeps the keys that were created after the backup", bucket.name))
            })
        }
    };
    let Some(cause) = cause else { return saved.or(Some(Transactions::Whole)) };
    warn(&cause);
    Some(Transactions::MaybeSplit)
}

/// What the restored keys have of transactions at the end of a restore, which may lack keys.
pub(super) fn after(announced: Option<Transactions>, lacks_keys: bool) -> Option<Transactions> {
    if announced == Some(Transactions::Whole) && lacks_keys {
        warn("not all keys were written");
        return Some(Transactions::MaybeSplit);
    }
    announced
}

fn has_registers(bucket: &BucketPlan) -> bool {
    bucket.content.keys > 0 && bucket.properties.after.is_linearizable()
}

fn warn(cause: &str) {
    say(&format!("warning: this restore may bring back half of a transaction, because {cause}"));
}
