//! `rondo restore`: reads a backup and plans what to do with each bucket. Only then it writes.

mod batch;
mod compare;
mod plan;
mod properties;
mod report;
mod selection;
mod tokens;
mod write;

use std::time::Instant;

use rondo_api::backup::Finding;

use self::plan::Plan;
use self::selection::Selection;
use crate::bulk::backup::arguments::RestoreArgs;
use crate::bulk::nodes::Nodes;
use crate::terminal::failure::Failure;
use crate::terminal::output::say;

pub(crate) async fn run(args: &RestoreArgs) -> Result<(), Failure> {
    let (began, nodes) = (Instant::now(), Nodes::new(&args.target.endpoint, &args.write)?);
    let selection = Selection::open(args).await?;
    let mut plan = Plan::make(args, &selection, &nodes).await?;
    report::warnings(&plan).for_each(|warning| say(&warning));
    if args.dry_run {
        return report::planned(args, &plan);
    }
    prepare_buckets(&mut plan, &nodes).await;
    let written = write::all(&selection, &plan, &nodes).await;
    let mut problems = finish_buckets(&plan, &nodes).await;
    let written = written.map_err(|failure| {
        problems.iter().for_each(|problem| say(problem));
        Failure::Failed(format!("{}\nthe restore is incomplete; run it again", failure.message()))
    })?;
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
async fn finish_buckets(plan: &Plan, nodes: &Nodes<'_>) -> Vec<String> {
    let mut problems = Vec::new();
    for bucket in plan.buckets.values().filter(|bucket| bucket.obstacle().is_none()) {
        let (name, properties) = (&bucket.name, &bucket.properties);
        if let Err(failure) = properties::change(nodes, name, &properties.during, &properties.after).await {
            problems
                .push(format!("bucket {name} lacks its limits until the restore is run again: {}", failure.message()));
        }
    }
    problems
}
