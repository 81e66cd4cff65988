//! `rondo restore`: reads a backup or old disks, and plans what to do with each bucket. Only then it writes.

mod batch;
mod compare;
mod conditional;
mod diff;
mod earlier;
mod plan;
mod policy;
mod present;
mod properties;
mod report;
mod selection;
mod tokens;
mod transactions;
mod unsaved;
mod write;

use std::time::Instant;

use rondo_api::backup::Finding;
use rondo_backup::Damage;
use rondo_client::Endpoint;

use self::plan::{BucketPlan, Plan};
use self::selection::Selection;
use crate::bulk::backup::arguments::RestoreArgs;
use crate::bulk::nodes::Nodes;
use crate::catalogue::bucket::accept_loss;
use crate::catalogue::buckets::Buckets;
use crate::terminal::failure::Failure;
use crate::terminal::output::say;

pub(crate) async fn run(args: &RestoreArgs) -> Result<(), Failure> {
    let (began, mut nodes) = (Instant::now(), Nodes::new(&args.target.endpoint, &args.write)?);
    if args.undo_from.zip(args.undo_until).is_some_and(|(from, until)| from >= until) {
        return Err(Failure::Usage("--undo-from must be before --undo-until".into()));
    }
    let selection = Selection::open(args).await?;
    // This fails before the backup is read if no node is reachable.
    let listed = Buckets::read(&args.target.endpoint).await?;
    nodes.client = nodes.client.restoring();
    let mut plan = Plan::make(args, &selection, listed, &nodes).await?;
    report::warnings(&plan).for_each(|warning| say(&warning));
    plan.transactions = transactions::announce(args, &selection, &plan).await;
    plan.unsaved = unsaved::count(args, &selection, &plan, &nodes).await?;
    if args.dry_run {
        compare::overwrites(&plan).for_each(|warning| say(&warning));
        return report::planned(args, &plan);
    }
    prepare_buckets(&mut plan, &nodes).await;
    // Only now are the limits lifted that would slow down the reads.
    compare::announce_overwrites(&selection, &mut plan, &nodes).await;
    let written = write::all(&selection, &plan, &nodes).await;
    let mut problems = finish_buckets(&plan, &nodes, &args.target.endpoint).await;
    let written = written.map_err(|failure| {
        problems.iter().for_each(|problem| say(problem));
        Failure::Failed(format!("{}\nthe restore is incomplete; run it again", failure.message()))
    })?;
    // A backup lacks the last numbers of the counters, so only the operator can say that clients may come back.
    let may_reopen = selection.has_whole_buckets() && (args.overwrite_registers || !args.disks.is_empty());
    if may_reopen && written.is_complete() && plan.damage == Damage::default() {
        problems.extend(reopen_buckets(&mut plan, &args.target.endpoint).await);
    }
    let tokens = plan.tokens.restore(&nodes, &mut problems).await;
    if plan.is_succession {
        super::backup::report(&args.target.endpoint, Finding::Restored).await;
    }
    report::done(
        args,
        &plan,
        report::Done { written, tokens, problems, retries: nodes.retries(), took: began.elapsed() },
    )
}

/// Gives the buckets the properties with which their keys are written. A bucket that refuses them is left out.
async fn prepare_buckets(plan: &mut Plan, nodes: &Nodes<'_>) {
    for bucket in plan.buckets.values_mut().filter(|bucket| bucket.conflict.is_none()) {
        let properties = &mut bucket.properties;
        match properties::change(nodes, &bucket.name, &properties.before, &properties.during).await {
            Ok(()) => {}
            // A token without the scope `admin` can still restore within the limits.
            Err(Failure::Failed(_)) if properties.before == properties.after => properties.keep(),
            Err(failure) => bucket.failure = Some(format!("its properties cannot be set: {}", failure.message())),
        }
    }
}

/// Puts back the limits that were lifted. Returns what has failed.
async fn finish_buckets(plan: &Plan, nodes: &Nodes<'_>, endpoints: &[Endpoint]) -> Vec<String> {
    let mut problems = Vec::new();
    let is_lifted =
        |bucket: &&BucketPlan| bucket.obstacle().is_none() && bucket.properties.during != bucket.properties.after;
    for bucket in plan.buckets.values().filter(is_lifted) {
        let (name, properties) = (&bucket.name, &bucket.properties);
        // If the current limits cannot be read, the saved ones are better than none.
        let current = properties::current(endpoints, name).await;
        let after = current.map_or_else(|_| properties.after.clone(), |current| properties.at_the_end(&current));
        if let Err(failure) = properties::change(nodes, name, &properties.during, &after).await {
            problems.push(format!(
                "the limits of bucket {name} are not set until you run the restore again: {}",
                failure.message()
            ));
        }
    }
    problems
}

/// Lets the lost buckets that have got keys take requests again. Returns what has failed.
async fn reopen_buckets(plan: &mut Plan, endpoints: &[Endpoint]) -> Vec<String> {
    let mut problems = Vec::new();
    let is_restored =
        |bucket: &&mut BucketPlan| bucket.is_lost && bucket.obstacle().is_none() && bucket.content.keys > 0;
    for bucket in plan.buckets.values_mut().filter(is_restored) {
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
