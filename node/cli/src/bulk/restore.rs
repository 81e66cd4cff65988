//! `rondo restore`: writes keys back into a cluster, from a backup or from the disks of removed members.
//!
//! 1. `selection.rs` opens the backup or the disks, and selects the keys that the flags ask for.
//! 2. `plan.rs` decides what to do with each bucket, without changing anything. A dry run ends here.
//! 3. The buckets get their properties. Limits that would hinder the restore, such as rate limits, are *lifted* until
//!    step 5. So each bucket's plan has three sets of properties (`properties.rs`): `before` is what the cluster has,
//!    `after` is what it should end up with, and `during` is `after` without those limits.
//! 4. `write.rs` writes the keys, with the same batch requests as any client.
//! 5. The limits are put back, and the access tokens are restored.
//! 6. `report.rs` prints the result.
//!
//! A bucket is *lost* (`is_lost`) if it is linearizable and a recovery has given up most replicas of some of its keys.
//! It rejects its clients until it is *reopened*, which a restore may do in step 5.
//!
//! A *plain* restore overwrites every key. With `--missing`, `--undo-from` or `--disks`, a restore is *conditional*: it
//! reads each key first, and `policy.rs` decides whether to write it.

mod batch;
mod compare;
mod conditional;
mod current;
mod diff;
mod earlier;
mod exit;
mod open;
mod plan;
mod planner;
mod policy;
mod properties;
mod report;
mod selection;
mod tokens;
mod transactions;
mod unsaved;
mod warnings;
mod write;

use std::time::Instant;

use rondo_api::backup::Finding;
use rondo_client::Endpoint;

use self::plan::Plan;
use self::report::RestoreResult;
use self::selection::Selection;
use crate::bulk::backup::arguments::RestoreArgs;
use crate::bulk::backup::report_finding;
use crate::bulk::nodes::BulkClient;
use crate::catalogue::bucket::accept_loss;
use crate::catalogue::buckets::Buckets;
use crate::terminal::failure::Failure;
use crate::terminal::output::say;

pub(crate) async fn run(args: &RestoreArgs) -> Result<(), Failure> {
    let began = Instant::now();
    let mut nodes = BulkClient::new(&args.target.endpoint, &args.write)?;

    if let (Some(from), Some(until)) = (args.undo_from, args.undo_until)
        && from >= until
    {
        return Err(Failure::Usage("--undo-from must be before --undo-until".into()));
    }

    let selection = Selection::open(args).await?;

    // If no node is reachable, this fails before the whole backup has been read.
    let cluster_buckets = Buckets::read(&args.target.endpoint).await?;

    // Mark all requests as part of a restore, because a lost bucket accepts no others.
    nodes.client = nodes.client.restoring();

    let mut plan = Plan::make(args, &selection, cluster_buckets, &nodes).await?;
    warnings::about_plan(&plan);
    // Two facts for the report: whether each transaction will be restored in full, and how many keys `--undo-from`
    // cannot undo because the backup lacks them.
    plan.transactions = transactions::predict_consistency(args, &selection, &plan).await;
    plan.unsaved_keys = unsaved::count(args, &selection, &plan, &nodes).await?;

    if args.dry_run {
        warnings::about_overwrites(&plan);
        return report::dry_run(args, &plan);
    }

    execute(args, &selection, &mut plan, &nodes, began).await
}

/// Carries out the plan, and prints the result.
async fn execute(
    args: &RestoreArgs,
    selection: &Selection,
    plan: &mut Plan,
    nodes: &BulkClient<'_>,
    began: Instant,
) -> Result<(), Failure> {
    let endpoints = &args.target.endpoint;
    prepare_buckets(plan, nodes).await;

    // This reads every key, so it comes after the rate limits have been lifted.
    compare::count_overwrites(selection, plan, nodes).await;
    warnings::about_overwrites(plan);

    // The limits are put back even if the writes have failed.
    let written = write::write_keys(selection, plan, nodes).await;
    let mut problems = put_back_limits(plan, nodes, endpoints).await;
    let written = match written {
        Ok(written) => written,
        Err(failure) => {
            for problem in &problems {
                say(problem);
            }
            return Err(Failure::Failed(format!("{}\nthe restore is incomplete; run it again", failure.message())));
        }
    };

    // A backup lacks the latest writes, so clients of a reopened bucket could see a counter go backwards. A lost bucket
    // is therefore reopened only if the operator accepts that (`--overwrite-registers`), or if the keys come from the
    // disks of the removed members instead of a backup.
    let may_reopen = args.overwrite_registers || !args.disks.is_empty();
    let has_all_keys = selection.has_whole_buckets() && written.is_complete() && !plan.has_damage();
    if may_reopen && has_all_keys {
        problems.extend(reopen_lost_buckets(plan, endpoints).await);
    }

    let tokens = plan.tokens.restore(nodes, &mut problems).await;
    // If all of another cluster's backup was restored, tell this cluster, so that `rondo status` shows it.
    if plan.replaces_other_cluster {
        report_finding(endpoints, Finding::Restored).await;
    }

    let result = RestoreResult { written, tokens, problems, retries: nodes.retries(), took: began.elapsed() };
    report::result(args, plan, result)
}

/// Gives the buckets the properties with which their keys are written. A bucket that rejects them is left out.
async fn prepare_buckets(plan: &mut Plan, nodes: &BulkClient<'_>) {
    for bucket in plan.buckets.values_mut() {
        // Planning has left this bucket out, because restoring it would be unsafe.
        if bucket.conflict.is_some() {
            continue;
        }

        let properties = &mut bucket.properties;
        match properties::change(nodes, &bucket.name, &properties.before, &properties.during).await {
            Ok(()) => {}

            // `before` equals `after`, so the rejected change would only have lifted limits. A token without the scope
            // `admin` cannot do that. The restore goes on within the limits, and plans no change of this bucket.
            Err(Failure::Failed(_)) if properties.before == properties.after => properties.keep_unchanged(),

            Err(failure) => bucket.failure = Some(format!("its properties cannot be set: {}", failure.message())),
        }
    }
}

/// Puts back the limits that were lifted. Returns a message for each bucket in which that has failed.
async fn put_back_limits(plan: &Plan, nodes: &BulkClient<'_>, endpoints: &[Endpoint]) -> Vec<String> {
    let mut problems = Vec::new();

    for bucket in plan.included_buckets() {
        let name = &bucket.name;
        let properties = &bucket.properties;
        if properties.during == properties.after {
            continue;
        }

        let final_properties = match properties::read_current(endpoints, name).await {
            // This is `after`, except for limits that an operator has changed during the restore.
            Ok(current) => properties.at_the_end(&current),
            // An operator's changes during the restore are unknown, but the planned limits are better than none.
            Err(_) => properties.after.clone(),
        };

        if let Err(failure) = properties::change(nodes, name, &properties.during, &final_properties).await {
            problems.push(format!(
                "the limits of bucket {name} are not set until you run the restore again: {}",
                failure.message()
            ));
        }
    }

    problems
}

/// Reopens each restored bucket that had lost keys, so that clients can use it. Returns a message for each failure.
async fn reopen_lost_buckets(plan: &mut Plan, endpoints: &[Endpoint]) -> Vec<String> {
    let mut problems = Vec::new();

    for bucket in plan.buckets.values_mut() {
        // `saved.keys` is the number of the bucket's keys in the backup or on the disks.
        let was_restored = bucket.is_included() && bucket.saved.keys > 0;
        if !bucket.is_lost || !was_restored {
            continue;
        }

        match accept_loss::send(endpoints, &bucket.name).await {
            Ok(_) => {
                bucket.is_lost = false;
                say(&format!("bucket {} accepts requests again", bucket.name));
            }
            Err(failure) => problems.push(format!("bucket {} was not reopened: {}", bucket.name, failure.message())),
        }
    }

    problems
}
