//! `rondo bucket convert`: changes the mode, conflict resolution or N (together, the *kind*) of a bucket that has keys.
//!
//! The command lets a node check all keys, asks the user, starts the conversion, and polls its status. The nodes do the
//! work, and continue if the command is interrupted. A conversion has four steps:
//!
//! 1. `draining`: the bucket stops accepting requests.
//! 2. `copying`: its keys are copied aside.
//! 3. `filling`: the bucket has its new kind, and the keys are written back.
//! 4. `cleaning`: the bucket accepts requests again, and the copy is deleted.

mod messages;

use std::time::{Duration, Instant};

use clap::Args;
use http::Method;
use rondo_api::conversions::{ConversionPlan, ConversionStatus, RunningConversion};
use rondo_client::{Answer, Request, encoded};
use rondo_text::counted;
use serde_json::{Value, json};

use crate::arguments::Target;
use crate::connection::client::call;
use crate::operate::members::arguments::SpaceOption;
use crate::terminal::confirmation::confirm;
use crate::terminal::failure::Failure;
use crate::terminal::output::{Output, print, print_json, say};
use crate::terminal::progress::Progress;

/// The time limit for a response. A node may have to count the buckets, or to wait for replicas.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// The pause between two requests for the status.
const POLL_PAUSE: Duration = Duration::from_millis(200);

/// How long the command follows a conversion that is stalled, or whose status no node reports.
const STANDSTILL_MAX: Duration = Duration::from_secs(60);

const STANDSTILL_ADVICE: &str = "the nodes continue when they can; see `rondo status`, or run the command again";

/// The maximum number of unconvertible keys that are listed by name.
const NAMED_KEYS_MAX: usize = 20;

/// Examples of the properties that a conversion can change, for an error message.
const PROPERTIES: &str = "conflict=merge, conflict=lww, conflict=siblings, mode=linearizable or n=5";

/// `rondo bucket convert`.
#[derive(Clone, Debug, Args)]
pub(crate) struct ConvertArgs {
    /// Bucket name
    bucket: String,

    /// Any of conflict=siblings|lww|merge, mode=linearizable|eventual and n=…
    #[arg(required_unless_present = "cancel", value_name = "PROPERTY=VALUE")]
    properties: Vec<String>,

    /// Only check the keys, and show what would happen
    #[arg(long)]
    plan: bool,

    /// Do not ask for confirmation. Required without a terminal
    #[arg(long)]
    yes: bool,

    /// Stop the running conversion, and reopen the bucket as it was
    #[arg(long, conflicts_with_all = ["properties", "plan"])]
    cancel: bool,

    /// Cancel even if the bucket already has its new kind. The keys that are not written back yet are lost
    #[arg(long, requires = "cancel", conflicts_with = "properties")]
    accept_loss: bool,

    #[command(flatten)]
    space: SpaceOption,

    #[command(flatten)]
    target: Target,
}

/// Whether this run of the command has converted the bucket.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Converted,
    NotConverted,
}

pub(super) async fn run(args: &ConvertArgs) -> Result<(), Failure> {
    if args.cancel {
        return cancel(args).await;
    }

    if let Some(word) = args.properties.iter().find(|word| !word.contains('=')) {
        return Err(Failure::Usage(format!("{word:?} is not PROPERTY=VALUE; use {PROPERTIES}")));
    }
    let properties = super::parse_properties(&args.properties)?;

    // An earlier command may have begun this same conversion. Wait for it: the plan below then finds nothing to do.
    let earlier = fetch_status(args).await?;
    if earlier.running.is_some() && !args.plan {
        say(&format!("{} is already being converted; waiting for the end", args.bucket));
        await_end(args, earlier).await?;
    }

    let plan = fetch_plan(args, &properties).await?;

    if !plan.needed {
        if !args.plan {
            await_replicas(args).await?;
        }
        let text = format!("bucket {} already has {}", args.bucket, plan.to);
        return print_result(args, &plan, Outcome::NotConverted, &text);
    }

    if plan.refused_keys > 0 {
        if args.target.output == Output::Json {
            print_json(&result_as_json(args, &plan, Outcome::NotConverted))?;
        }
        return Err(Failure::Conflict(messages::refused_keys(&args.bucket, &plan)));
    }

    let consequences = messages::consequences(&args.bucket, &plan);
    if args.plan {
        return print_result(args, &plan, Outcome::NotConverted, &consequences);
    }

    say(&consequences);
    if !args.yes && !confirm("Type \"yes\" to continue:")? {
        return Err(Failure::Failed("nothing has changed; --yes converts the bucket".into()));
    }

    convert(args, &properties, &plan).await
}

/// Starts the conversion, and waits until it is complete.
async fn convert(args: &ConvertArgs, properties: &Value, plan: &ConversionPlan) -> Result<(), Failure> {
    let started = send(args, post_request(args, properties)).await?.json()?;
    let ended = await_end(args, started).await?;

    if ended.kind != plan.to {
        let why = ended.failure.unwrap_or_else(|| "it was cancelled, or a node stopped (see the nodes' logs)".into());
        let advice = "the bucket is unchanged, and accepts requests; run the command again";
        return Err(Failure::Unavailable(format!("the conversion was undone: {why}\n{advice}")));
    }

    await_replicas(args).await?;

    let text = format!("bucket {} is converted to {}", args.bucket, plan.to);
    print_result(args, plan, Outcome::Converted, &text)
}

/// Lets a node check all keys page by page, and returns the sum of its findings. This changes nothing.
async fn fetch_plan(args: &ConvertArgs, properties: &Value) -> Result<ConversionPlan, Failure> {
    let page_request = |after: Option<&str>| post_request(args, properties).flag("plan", true).query("after", after);
    let mut plan: ConversionPlan = send(args, page_request(None)).await?.json()?;

    let mut progress = Progress::new(None, "keys checked");
    while let Some(after) = plan.next.take() {
        progress.set(plan.keys, Some(plan.bytes));

        let page: ConversionPlan = match send(args, page_request(Some(&after))).await {
            Ok(response) => response.json()?,
            Err(failure) => {
                progress.finish();
                return Err(failure);
            }
        };

        plan.keys += page.keys;
        plan.bytes += page.bytes;
        plan.refused_keys += page.refused_keys;
        plan.refused.extend(page.refused);
        plan.refused.truncate(NAMED_KEYS_MAX);
        plan.next = page.next;
    }

    progress.finish();
    Ok(plan)
}

/// Shows the progress until the conversion has ended, and returns the last status.
async fn await_end(args: &ConvertArgs, mut status: ConversionStatus) -> Result<ConversionStatus, Failure> {
    let mut progress = StepProgress::default();
    let mut progressed_at = Instant::now();

    while let Some(running) = &status.running {
        // A stalled cleanup is not worth waiting for. The bucket is open, and the copy can be deleted later.
        if running.step == "cleaning" && running.waits_for.is_some() {
            break;
        }
        progress.show(running);

        tokio::time::sleep(POLL_PAUSE).await;
        let standstill_reason = match fetch_status(args).await {
            Ok(newer) => {
                status = newer;
                let waits_for = status.running.as_ref().and_then(|running| running.waits_for.as_ref());
                waits_for.map(|what| format!("it waits for {what}"))
            }
            Err(failure) => Some(failure.message().to_owned()),
        };

        match standstill_reason {
            None => progressed_at = Instant::now(),
            Some(why) if progressed_at.elapsed() > STANDSTILL_MAX => {
                return Err(Failure::Unavailable(format!("the conversion has not ended: {why}\n{STANDSTILL_ADVICE}")));
            }
            Some(_) => {}
        }
    }

    // Another command has cancelled the conversion with `--accept-loss`. The bucket then has its new kind but lacks
    // keys, so the caller's check of the kind would mistake this for a success.
    if let Some(lost_keys) = status.lost_keys {
        return Err(Failure::Conflict(messages::lost_keys(&args.bucket, lost_keys)));
    }

    Ok(status)
}

/// Waits until a bucket with a higher N has its new replicas. Until then, it tolerates fewer failures than N suggests.
async fn await_replicas(args: &ConvertArgs) -> Result<(), Failure> {
    let mut pending = fetch_status(args).await?.pending_partitions;
    if pending == 0 {
        return Ok(());
    }
    say(&format!("{} accepts requests; waiting for its new replicas (see `rondo transfers`)", args.bucket));

    let total = pending as u64;
    let mut progress = Progress::new(Some(total), "partitions copied");
    let mut progressed_at = Instant::now();

    while pending > 0 {
        if progressed_at.elapsed() > STANDSTILL_MAX {
            progress.finish();
            let partitions = counted(pending as u64, "partition", "partitions");
            return Err(Failure::Unavailable(format!(
                "{} is converted, but still lacks replicas in {partitions}\n{STANDSTILL_ADVICE}",
                args.bucket
            )));
        }

        tokio::time::sleep(POLL_PAUSE).await;
        if let Ok(status) = fetch_status(args).await
            && status.pending_partitions != pending
        {
            pending = status.pending_partitions;
            progressed_at = Instant::now();
        }

        progress.set(total.saturating_sub(pending as u64), None);
    }

    progress.finish();
    Ok(())
}

/// Shows the progress of a conversion, with a new bar for each step that counts keys.
#[derive(Default)]
struct StepProgress {
    step: String,
    bar: Option<Progress>,

    /// What the conversion waited for in the last status. Each change of it is printed once.
    waits_for: Option<String>,
}

impl StepProgress {
    fn show(&mut self, running: &RunningConversion) {
        if self.step != running.step {
            self.finish_bar();
            self.step.clone_from(&running.step);
            self.bar = match running.step.as_str() {
                "copying" => Some(Progress::new(None, "keys copied")),
                "filling" => Some(Progress::new(Some(running.copied), "keys written")),
                _ => None,
            };
        }

        if let Some(bar) = &mut self.bar {
            let count = if running.step == "copying" { running.copied } else { running.written };
            bar.set(count, None);
        }

        if self.waits_for != running.waits_for {
            self.waits_for.clone_from(&running.waits_for);
            if let Some(what) = &self.waits_for {
                say(&format!("the conversion waits for {what}"));
            }
        }
    }

    fn finish_bar(&mut self) {
        if let Some(bar) = self.bar.take() {
            bar.finish();
        }
    }
}

impl Drop for StepProgress {
    fn drop(&mut self) {
        self.finish_bar();
    }
}

async fn cancel(args: &ConvertArgs) -> Result<(), Failure> {
    // Only a cancellation during `filling` loses keys. If that step begins after this check, the request lacks
    // `accept_loss`, and the node refuses it.
    let running = fetch_status(args).await?.running;
    let mut accepts_loss = false;
    if args.accept_loss
        && let Some(running) = &running
        && running.step == "filling"
    {
        say(&messages::risk_of_cancelling(&args.bucket, running));
        if !args.yes && !confirm("Type \"yes\" to continue:")? {
            return Err(Failure::Failed("nothing has changed; --yes accepts the loss".into()));
        }
        accepts_loss = true;
    }

    let request = request(args, Method::DELETE).flag("accept_loss", accepts_loss);
    let response = send(args, request).await?;

    let ConversionStatus { kind, lost_keys, .. } = response.json()?;
    if accepts_loss && let Some(lost_keys) = lost_keys {
        say(&messages::lost_keys(&args.bucket, lost_keys));
    }

    match args.target.output {
        Output::Json => print_json(&response.json()?),
        Output::Table => print(&format!("bucket {} has {kind}, and accepts requests", args.bucket)),
    }
}

/// Prints `text`, or with `--output json` the plan and the outcome.
fn print_result(args: &ConvertArgs, plan: &ConversionPlan, outcome: Outcome, text: &str) -> Result<(), Failure> {
    match args.target.output {
        Output::Json => print_json(&result_as_json(args, plan, outcome)),
        Output::Table => print(text),
    }
}

fn result_as_json(args: &ConvertArgs, plan: &ConversionPlan, outcome: Outcome) -> Value {
    json!({"bucket": args.bucket, "converted": outcome == Outcome::Converted, "plan": plan})
}

async fn fetch_status(args: &ConvertArgs) -> Result<ConversionStatus, Failure> {
    let response = send(args, request(args, Method::GET)).await?;
    Ok(response.json()?)
}

async fn send(args: &ConvertArgs, request: Request) -> Result<Answer, Failure> {
    let response = call(&args.target.endpoint, request, RESPONSE_TIMEOUT).await?;
    Ok(response.successful()?)
}

/// Returns the request that starts the conversion. With `plan=true`, it only checks the keys.
fn post_request(args: &ConvertArgs, properties: &Value) -> Request {
    let request = request(args, Method::POST).header("Content-Type", "application/json").body(properties.to_string());
    args.space.applied_to(request)
}

fn request(args: &ConvertArgs, method: Method) -> Request {
    Request::new(method, format!("/v1/buckets/{}/conversion", encoded(&args.bucket)))
}
