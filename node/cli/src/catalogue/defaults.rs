//! `rondo bucket defaults` and `rondo spread`, which change the default N, R and W of the cluster's buckets.
//!
//! `rondo bucket defaults` sets given values. `rondo spread` lets the node choose them, so that buckets get replicas in
//! all regions. Such a change can copy much data, so both commands first show a plan and ask for confirmation.

use std::time::Duration;

use clap::Args;
use rondo_api::Cluster;
use rondo_api::defaults::{AffectedBucket, Copies, DefaultsChange, RegionCopies};
use rondo_client::{Answer, Request};
use serde_json::Value;

use crate::arguments::Target;
use crate::connection::client::call;
use crate::operate::cluster::show;
use crate::operate::members::admin_request;
use crate::operate::members::arguments::SpaceOption;
use crate::operate::transfers::wait::{Goal, until};
use crate::terminal::confirmation::confirm;
use crate::terminal::failure::Failure;
use crate::terminal::output::{Output, bytes, table};

/// The time limit for a response. The node counts the buckets, and waits for two decisions of the voters.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(40);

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

/// Shows the plan of `/v1/admin/{command}`, and carries it out with `--yes` or if the user agrees.
pub(super) async fn change(command: &str, body: &Value, options: &DefaultsOptions) -> Result<(), Failure> {
    let DefaultsOptions { wait, space, target, .. } = options;

    let plan_request = admin_request(&format!("{command}?plan=true"), body).only_reading();
    let plan_response = send(target, plan_request).await?;
    if !confirm_plan(&plan_response, options)? {
        return Err(Failure::Failed("nothing has changed; --yes makes this change".into()));
    }

    let request = space.applied_to(admin_request(command, body));
    let response = send(target, request).await?;
    if !wait {
        return show(target, &response, || {
            "\nthe defaults have changed: `rondo transfers --wait` shows the progress".into()
        });
    }

    // Wait until no partitions are moving, and every region has its new number of replica slots.
    let DefaultsChange { places: replica_slots, .. } = response.json()?;
    let has_all_slots = |cluster: &Cluster| replica_slots.iter().all(|wanted| has_replica_slots(cluster, wanted));
    until(&target.endpoint, Goal::Cluster(&has_all_slots)).await?;

    show(target, &response, || "\nthe defaults have changed, and every key is fully replicated".into())
}

/// Shows the plan, and returns whether to carry it out.
fn confirm_plan(plan_response: &Answer, options: &DefaultsOptions) -> Result<bool, Failure> {
    let plan: DefaultsChange = plan_response.json()?;
    let show_plan = || show(&options.target, plan_response, || describe_plan(&plan));

    match options.target.output {
        // The output is a single JSON value: the result with `--yes`, and otherwise the plan.
        Output::Json if options.yes => Ok(true),
        Output::Json => {
            show_plan()?;
            Ok(false)
        }
        Output::Table => {
            show_plan()?;
            Ok(options.yes || confirm("Type \"yes\" to continue:")?)
        }
    }
}

async fn send(target: &Target, request: Request) -> Result<Answer, Failure> {
    let response = call(&target.endpoint, request, RESPONSE_TIMEOUT).await?;
    Ok(response.successful()?)
}

/// Returns whether a region has the wanted number of replica slots, which the API calls *places*.
fn has_replica_slots(cluster: &Cluster, wanted: &RegionCopies) -> bool {
    cluster.regions.iter().any(|region| region.name == wanted.name && region.places == wanted.copies)
}

fn describe_plan(plan: &DefaultsChange) -> String {
    let DefaultsChange { before, after, places, buckets, warnings, .. } = plan;

    let mut paragraphs =
        vec![format!("current defaults: {}\nnew defaults:     {}", format_defaults(before), format_defaults(after))];

    if !places.is_empty() {
        paragraphs.push(format!("Replicas per region will be {}.", format_regions(places)));
    }

    if !buckets.is_empty() {
        let rows: Vec<_> = buckets.iter().map(bucket_row).collect();
        paragraphs.push(table(&["bucket", "replicas now", "after", "r and w after", "to copy"], &rows));
    }

    let bytes_copied = buckets.iter().map(|bucket| bucket.bytes_copied).sum();
    let mut notes = vec![format!("About {} will be copied.", bytes(bytes_copied))];
    for bucket in buckets {
        if let Some(note) = &bucket.note {
            notes.push(format!("- Bucket {} {}", bucket.name, note));
        }
    }
    for warning in warnings {
        notes.push(format!("- {warning}"));
    }
    paragraphs.push(notes.join("\n"));

    paragraphs.join("\n\n")
}

fn bucket_row(bucket: &AffectedBucket) -> Vec<String> {
    let AffectedBucket { name, before, after, bytes_copied, .. } = bucket;
    let quorums = format!("{} {}", after.r, after.w);

    vec![name.clone(), format_replicas(before), format_replicas(after), quorums, bytes(*bytes_copied)]
}

fn format_defaults(defaults: &Copies) -> String {
    format!("n={} r={} w={}, replicas: {}", defaults.n, defaults.r, defaults.w, format_replicas(defaults))
}

/// Formats the number of replicas, by region if the cluster has regions.
fn format_replicas(copies: &Copies) -> String {
    if copies.regions.is_empty() { copies.n.to_string() } else { format_regions(&copies.regions) }
}

fn format_regions(regions: &[RegionCopies]) -> String {
    let counts: Vec<_> = regions.iter().map(|region| format!("{}={}", region.name, region.copies)).collect();
    counts.join(" ")
}
