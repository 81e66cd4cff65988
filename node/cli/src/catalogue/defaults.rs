//! `rondo bucket defaults` and `rondo spread`. Both say what they will do, and ask.

use std::time::Duration;

use clap::Args;
use rondo_api::Cluster;
use rondo_api::defaults::{AffectedBucket, Copies, DefaultsChange, RegionCopies};
use rondo_client::Answer;
use serde_json::Value;

use crate::arguments::Target;
use crate::connection::client::call;
use crate::operate::cluster::show;
use crate::operate::members::admin;
use crate::operate::members::arguments::SpaceOption;
use crate::operate::transfers::wait::{Goal, until};
use crate::terminal::confirmation::agrees;
use crate::terminal::failure::Failure;
use crate::terminal::output::{Output, bytes, table};

/// Time limit for a request. The node counts the buckets, and waits for two decisions of the voters.
const PATIENCE: Duration = Duration::from_secs(40);

/// The options of a change of the defaults.
#[derive(Clone, Debug, Args)]
pub(crate) struct DefaultsOptions {
    /// Do not ask for confirmation. By default, the command first shows what it would do
    #[arg(long)]
    yes: bool,
    /// Show progress and wait until all replicas have been created
    #[arg(long)]
    wait: bool,
    #[command(flatten)]
    space: SpaceOption,
    #[command(flatten)]
    pub(crate) target: Target,
}

/// `rondo spread`.
pub(crate) async fn spread(options: &DefaultsOptions) -> Result<(), Failure> {
    change("spread", &serde_json::json!({}), options).await
}

/// Shows the plan of `/v1/admin/{command}`. Carries it out after `--yes`, or if the user agrees.
pub(super) async fn change(command: &str, body: &Value, options: &DefaultsOptions) -> Result<(), Failure> {
    let DefaultsOptions { yes, wait, space, target } = options;
    let send = async |request| -> Result<Answer, Failure> {
        Ok(call(&target.endpoint, request, PATIENCE).await?.successful()?)
    };
    let plan = send(admin(&format!("{command}?plan=true"), body).only_reading()).await?;
    let (planned, is_text) = (plan.json::<DefaultsChange>()?, target.output == Output::Table);
    if is_text || !yes {
        show(target, &plan, || in_words(&planned))?;
    }
    if !(*yes || is_text && agrees("Type \"yes\" to continue:")?) {
        return Err(Failure::Failed("nothing has changed; --yes makes this change".into()));
    }
    let answer = send(space.applied_to(admin(command, body))).await?;
    if !wait {
        return show(target, &answer, || {
            "\nthe defaults have changed: `rondo transfers --wait` shows the progress".into()
        });
    }
    let DefaultsChange { places, .. } = answer.json()?;
    let has_places = |cluster: &Cluster| {
        places
            .iter()
            .all(|wanted| cluster.regions.iter().any(|it| it.name == wanted.name && it.places == wanted.copies))
    };
    until(&target.endpoint, Goal::Cluster(&has_places)).await?;
    show(target, &answer, || "\nthe defaults have changed, and every key is fully replicated".into())
}

fn in_words(DefaultsChange { before, after, places, buckets, warnings, .. }: &DefaultsChange) -> String {
    let defaults = |it: &Copies| format!("n={} r={} w={}, replicas: {}", it.n, it.r, it.w, copies(it));
    let mut parts = vec![format!("current defaults: {}\nnew defaults:     {}", defaults(before), defaults(after))];
    parts.extend((!places.is_empty()).then(|| format!("Replicas per region will be {}.", by_region(places))));
    let row = |AffectedBucket { name, before, after, bytes_copied, .. }: &AffectedBucket| {
        vec![name.clone(), copies(before), copies(after), format!("{} {}", after.r, after.w), bytes(*bytes_copied)]
    };
    let rows = Vec::from_iter(buckets.iter().map(row));
    parts.extend(
        (!rows.is_empty()).then(|| table(&["bucket", "replicas now", "after", "r and w after", "to copy"], &rows)),
    );
    let notes = buckets.iter().filter_map(|bucket| Some(format!("- Bucket {} {}", bucket.name, bucket.note.as_ref()?)));
    let copied = format!("About {} will be copied.", bytes(buckets.iter().map(|bucket| bucket.bytes_copied).sum()));
    let lines = [copied].into_iter().chain(notes).chain(warnings.iter().map(|warning| format!("- {warning}")));
    parts.push(Vec::from_iter(lines).join("\n"));
    parts.join("\n\n")
}

fn copies(copies: &Copies) -> String {
    if copies.regions.is_empty() { copies.n.to_string() } else { by_region(&copies.regions) }
}

fn by_region(regions: &[RegionCopies]) -> String {
    Vec::from_iter(regions.iter().map(|region| format!("{}={}", region.name, region.copies))).join(" ")
}
