//! `rondo bucket convert`: checks the keys, asks, and follows the conversion. The nodes do the work.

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
use crate::terminal::confirmation::agrees;
use crate::terminal::failure::Failure;
use crate::terminal::output::{Output, bytes, print, print_json, say};
use crate::terminal::progress::Progress;

/// Time limit for a response. A node may have to count the buckets, or to wait for replicas.
const PATIENCE: Duration = Duration::from_secs(30);
/// Pause between two questions for the progress.
const POLL_PAUSE: Duration = Duration::from_millis(200);
/// How long the command follows a conversion that is held up, or that no node reports on.
const STANDSTILL_MAX: Duration = Duration::from_secs(60);
const STANDSTILL_ADVICE: &str = "the nodes continue when they can; see `rondo status`, or run the command again";
/// The most keys that are named.
const NAMED_KEYS_MAX: usize = 20;
/// What a conversion can change.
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

pub(super) async fn run(args: &ConvertArgs) -> Result<(), Failure> {
    if args.cancel {
        return cancel(args).await;
    }
    if let Some(word) = args.properties.iter().find(|word| !word.contains('=')) {
        return Err(Failure::Usage(format!("{word:?} is not PROPERTY=VALUE; use {PROPERTIES}")));
    }
    let fields = super::parse(&args.properties)?;

    // An earlier command may have begun this conversion. The plan then finds nothing left to do.
    let earlier = status(args).await?;
    if earlier.running.is_some() && !args.plan {
        say(&format!("{} is already being converted; waiting for the end", args.bucket));
        follow(args, earlier).await?;
    }

    let plan = check(args, &fields).await?;
    if !plan.needed {
        if !args.plan {
            await_replicas(args).await?;
        }
        return show(args, &plan, false, &format!("bucket {} already has {}", args.bucket, plan.to));
    }
    if plan.refused_keys > 0 {
        if args.target.output == Output::Json {
            print_json(&result(args, &plan, false))?;
        }
        return Err(Failure::Conflict(refusals(&args.bucket, &plan)));
    }
    if args.plan {
        return show(args, &plan, false, &consequences(&args.bucket, &plan));
    }

    say(&consequences(&args.bucket, &plan));
    if !args.yes && !agrees("Type \"yes\" to continue:")? {
        return Err(Failure::Failed("nothing has changed; --yes converts the bucket".into()));
    }

    let begun = send(args, post(args, &fields)).await?.json()?;
    let ended = follow(args, begun).await?;
    if ended.kind != plan.to {
        let why = ended.failure.unwrap_or_else(|| "it was cancelled, or a node stopped (see the nodes' logs)".into());
        let advice = "the bucket is unchanged, and accepts requests; run the command again";
        return Err(Failure::Unavailable(format!("the conversion was undone: {why}\n{advice}")));
    }

    await_replicas(args).await?;
    show(args, &plan, true, &format!("bucket {} is converted to {}", args.bucket, plan.to))
}

/// Lets a node check all keys, in as many requests as that takes.
async fn check(args: &ConvertArgs, fields: &Value) -> Result<ConversionPlan, Failure> {
    let request = |after: Option<&str>| post(args, fields).flag("plan", true).query("after", after);
    let mut plan: ConversionPlan = send(args, request(None)).await?.json()?;

    let mut progress = Progress::new(None, "keys checked");
    while let Some(after) = plan.next.take() {
        progress.set(plan.keys, Some(plan.bytes));
        let part: ConversionPlan =
            send(args, request(Some(&after))).await.inspect_err(|_| progress.finish())?.json()?;
        plan.keys += part.keys;
        plan.bytes += part.bytes;
        plan.refused_keys += part.refused_keys;
        plan.refused.extend(part.refused);
        plan.refused.truncate(NAMED_KEYS_MAX);
        plan.next = part.next;
    }
    progress.finish();
    Ok(plan)
}

/// Shows the progress until the conversion has ended.
async fn follow(args: &ConvertArgs, mut known: ConversionStatus) -> Result<ConversionStatus, Failure> {
    let mut display = Display::default();
    let mut moved_at = Instant::now();
    while let Some(running) = &known.running {
        // The bucket is open, and the copy can be deleted later.
        if running.step == "cleaning" && running.waits_for.is_some() {
            break;
        }
        display.show(running);

        tokio::time::sleep(POLL_PAUSE).await;
        let standstill = match status(args).await {
            Ok(newer) => {
                known = newer;
                known.running.as_ref().and_then(|it| it.waits_for.as_ref()).map(|what| format!("it waits for {what}"))
            }
            Err(failure) => Some(failure.message().to_owned()),
        };

        match standstill {
            None => moved_at = Instant::now(),
            Some(why) if moved_at.elapsed() > STANDSTILL_MAX => {
                return Err(Failure::Unavailable(format!("the conversion has not ended: {why}\n{STANDSTILL_ADVICE}")));
            }
            Some(_) => {}
        }
    }

    // The bucket has its new kind, so this would otherwise look like a success.
    if let Some(lost_keys) = known.lost_keys {
        return Err(Failure::Conflict(loss(&args.bucket, lost_keys)));
    }
    Ok(known)
}

/// Waits until a bucket with a higher N has its new replicas. Until then, it would not survive the failures that this N is for.
async fn await_replicas(args: &ConvertArgs) -> Result<(), Failure> {
    let mut pending = status(args).await?.pending_partitions;
    if pending == 0 {
        return Ok(());
    }
    say(&format!("{} accepts requests; waiting for its new replicas (see `rondo transfers`)", args.bucket));

    let total = pending as u64;
    let mut progress = Progress::new(Some(total), "partitions copied");
    let mut moved_at = Instant::now();
    while pending > 0 {
        if moved_at.elapsed() > STANDSTILL_MAX {
            progress.finish();
            let partitions = counted(pending as u64, "partition", "partitions");
            return Err(Failure::Unavailable(format!(
                "{} is converted, but still lacks replicas in {partitions}\n{STANDSTILL_ADVICE}",
                args.bucket
            )));
        }
        tokio::time::sleep(POLL_PAUSE).await;

        if let Ok(newer) = status(args).await
            && newer.pending_partitions != pending
        {
            pending = newer.pending_partitions;
            moved_at = Instant::now();
        }
        progress.set(total.saturating_sub(pending as u64), None);
    }

    progress.finish();
    Ok(())
}

fn loss(bucket: &str, lost_keys: u64) -> String {
    let keys = counted(lost_keys, "key", "keys");
    format!(
        "the conversion was cancelled, and {bucket} has lost up to {keys}; `rondo restore` brings them back from a backup"
    )
}

/// The progress of the present step.
#[derive(Default)]
struct Display {
    step: String,
    progress: Option<Progress>,
    waits_for: Option<String>,
}

impl Display {
    fn show(&mut self, running: &RunningConversion) {
        if self.step != running.step {
            self.progress.take().inspect(Progress::finish);
            self.step.clone_from(&running.step);
            self.progress = match running.step.as_str() {
                "copying" => Some(Progress::new(None, "keys copied")),
                "filling" => Some(Progress::new(Some(running.copied), "keys written")),
                _ => None,
            };
        }
        if let Some(progress) = &mut self.progress {
            progress.set(if running.step == "copying" { running.copied } else { running.written }, None);
        }

        if self.waits_for != running.waits_for {
            self.waits_for.clone_from(&running.waits_for);
            if let Some(what) = &self.waits_for {
                say(&format!("the conversion waits for {what}"));
            }
        }
    }
}

impl Drop for Display {
    fn drop(&mut self) {
        self.progress.take().inspect(Progress::finish);
    }
}

async fn cancel(args: &ConvertArgs) -> Result<(), Failure> {
    // Before `filling`, a cancellation loses nothing. If that step begins meanwhile, the node refuses.
    let filling = status(args).await?.running.filter(|running| args.accept_loss && running.step == "filling");
    if let Some(running) = &filling {
        say(&risk(&args.bucket, running));
        if !args.yes && !agrees("Type \"yes\" to continue:")? {
            return Err(Failure::Failed("nothing has changed; --yes accepts the loss".into()));
        }
    }

    let answer = send(args, request(args, Method::DELETE).flag("accept_loss", filling.is_some())).await?;
    let ConversionStatus { kind, lost_keys, .. } = answer.json()?;
    if let Some(lost_keys) = lost_keys.filter(|_| filling.is_some()) {
        say(&loss(&args.bucket, lost_keys));
    }

    match args.target.output {
        Output::Json => print_json(&answer.json()?),
        Output::Table => print(&format!("bucket {} has {kind}, and accepts requests", args.bucket)),
    }
}

fn risk(bucket: &str, running: &RunningConversion) -> String {
    let unwritten = running.copied.saturating_sub(running.written);
    let keys = counted(running.copied, "key", "keys");
    let alternative = match &running.waits_for {
        Some(what) => format!("The conversion waits for {what}. If it can finish, no key is lost."),
        None => "If the conversion finishes, no key is lost.".into(),
    };
    format!("Cancelling permanently loses up to {unwritten} of the {keys} of {bucket}.\n{alternative}")
}

fn consequences(bucket: &str, plan: &ConversionPlan) -> String {
    let keys = counted(plan.keys, "key", "keys");
    let mut lines = vec![
        format!("Converting {bucket} from {} to {} rewrites {keys} ({}).", plan.from, plan.to, bytes(plan.bytes)),
        "- The bucket rejects all requests with a retryable 503 until the conversion has ended.".into(),
        "- Values, metadata, expiry times and indexes stay.".into(),
        "- Every key gets a new ETag and modification time. Lock holders lose their locks, and watchers get a gap."
            .into(),
    ];
    lines.push(placement(plan));

    if plan.to.starts_with("conflict=merge") {
        lines.push("- Values become JSON documents, with sorted fields and the type application/json.".into());
    }
    if !plan.dropped.is_empty() {
        lines.push(format!(
            "- These properties do not apply to the new kind, and are reset: {}.",
            plan.dropped.join(", ")
        ));
    }
    lines.join("\n")
}

fn placement(plan: &ConversionPlan) -> String {
    let mut line = format!("- Each key will have {}", counted(plan.replicas as u64, "replica", "replicas"));
    if !plan.regions.is_empty() {
        line += &format!(", in {}", plan.regions.join(", "));
    }

    let reaches_n = plan.to.ends_with(&format!(" n={}", plan.replicas));
    if reaches_n {
        return line + ".";
    }

    let remedy = if plan.regions.is_empty() { "members" } else { "members or slots (see `rondo regions`)" };
    format!("{line}: the cluster has no room for more. `rondo status` will report that until you add {remedy}.")
}

fn refusals(bucket: &str, plan: &ConversionPlan) -> String {
    let keys = counted(plan.refused_keys, "key", "keys");
    let mut lines = vec![format!("{keys} of {bucket} cannot be converted to {}:", plan.to)];
    lines.extend(plan.refused.iter().map(|refused| format!("  {:?}: {}", refused.key, refused.reason)));

    let unnamed = plan.refused_keys.saturating_sub(plan.refused.len() as u64);
    if unnamed > 0 {
        lines.push(format!("  and {unnamed} more"));
    }
    lines.push("nothing has changed; overwrite or delete these keys, and run the command again".into());
    lines.join("\n")
}

fn show(args: &ConvertArgs, plan: &ConversionPlan, is_converted: bool, text: &str) -> Result<(), Failure> {
    match args.target.output {
        Output::Json => print_json(&result(args, plan, is_converted)),
        Output::Table => print(text),
    }
}

fn result(args: &ConvertArgs, plan: &ConversionPlan, is_converted: bool) -> Value {
    json!({"bucket": args.bucket, "converted": is_converted, "plan": plan})
}

async fn status(args: &ConvertArgs) -> Result<ConversionStatus, Failure> {
    Ok(send(args, request(args, Method::GET)).await?.json()?)
}

async fn send(args: &ConvertArgs, request: Request) -> Result<Answer, Failure> {
    Ok(call(&args.target.endpoint, request, PATIENCE).await?.successful()?)
}

fn post(args: &ConvertArgs, fields: &Value) -> Request {
    let request = request(args, Method::POST).header("Content-Type", "application/json").body(fields.to_string());
    args.space.applied_to(request)
}

fn request(args: &ConvertArgs, method: Method) -> Request {
    Request::new(method, format!("/v1/buckets/{}/conversion", encoded(&args.bucket)))
}
