//! `rondo watch`: prints the writes to a bucket as they happen, or runs a command for each.
//!
//! The client library keeps the stream open across node failures, and saves the watch's position in the `--state` file.
//! It saves an event's position when the next event is asked for, so an event whose command has failed is not lost.

use std::io::{IsTerminal, stdout};
use std::num::ParseIntError;
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use jiff::Timestamp;
use rondo_client::{Client, Event, EventKind, Version, Watching, encoded};
use rondo_text::{counted, printable};
use serde::Deserialize;
use serde_json::json;

use crate::arguments::Target;
use crate::connection::client::for_keys;
use crate::run::{follow, hook};
use crate::terminal::age::age;
use crate::terminal::failure::Failure;
use crate::terminal::output::{Output, print, print_json, say};

/// How long to look for a node that starts the watch. Once started, a watch outlasts any outage.
const BEGIN_RETRY_FOR: Duration = Duration::from_secs(5);

/// The time for a node to start its response, even if it is busy.
const OPEN_TIMEOUT: Duration = Duration::from_secs(8);

/// Event IDs in a bucket with a change feed have this many digits. In other buckets, they have fewer.
const FEED_ID_DIGITS: usize = 19;

/// `rondo watch`.
#[derive(Clone, Debug, Args)]
pub(crate) struct WatchArgs {
    /// Bucket name
    bucket: String,

    /// Show only keys with this prefix
    #[arg(long, default_value = "", hide_default_value = true)]
    prefix: String,

    /// Start after the event with this id [default: start now]
    #[arg(long, value_name = "ID", value_parser = parse_position)]
    after: Option<String>,

    /// Save the position in this file, and resume from it. The watch stops if the --exec command fails
    #[arg(long, value_name = "FILE", conflicts_with = "limit")]
    state: Option<PathBuf>,

    /// Show the age of the position in --state or --after, and exit
    #[arg(long, conflicts_with_all = ["exec", "once", "limit", "values", "expiry"])]
    age: bool,

    /// Exit once the watch has caught up
    #[arg(long)]
    once: bool,

    /// Exit after this many events
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u64).range(1..))]
    limit: Option<u64>,

    /// Include the values. Requires --output json
    #[arg(long, conflicts_with = "exec")]
    values: bool,

    /// With --values, print multi-line JSON values as single-line JSON instead of as exact strings
    #[arg(long, requires = "values")]
    readable: bool,

    /// Show an event when a value expires
    #[arg(long)]
    expiry: bool,

    /// Run this shell command for each event, with RONDO_EVENT and RONDO_KEY set and the value on stdin
    #[arg(long, value_name = "LINE")]
    exec: Option<String>,

    /// Percent-encode RONDO_KEY. Otherwise --exec skips keys that contain a zero byte
    #[arg(long, requires = "exec")]
    encode_keys: bool,

    #[command(flatten)]
    target: Target,
}

/// The outcome of `--exec` for one event.
enum ExecOutcome {
    /// The command has succeeded, or did not need to run.
    Done,

    Failed,

    /// The key cannot be passed to a command, so a retry would not help.
    Skipped,
}

/// Parses `--after`, which consists of numbers separated by dashes.
///
/// It is an event's `id`, or its `resume`. Events have the latter while a replica is down, and a watch that starts
/// there repeats fewer events than one that starts at the `id`.
fn parse_position(text: &str) -> Result<String, ParseIntError> {
    let mut numbers = Vec::new();
    for part in text.split('-') {
        numbers.push(part.parse::<u64>()?.to_string());
    }

    Ok(numbers.join("-"))
}

/// Prepares a watch that tells the user when it moves to another node, and when it finds none.
pub(crate) fn begin(client: &Client, bucket: &str, prefix: &str) -> Watching {
    client
        .retrying_for(BEGIN_RETRY_FOR)
        .with_attempt_timeout(OPEN_TIMEOUT)
        .watch(bucket, prefix)
        .on_failover(|_| say("the node closed the stream; continuing with another node"))
        .on_outage(|why| say(&format!("rondo: {why}; no changes will arrive until a node responds")))
}

pub(crate) async fn run(args: &WatchArgs) -> Result<(), Failure> {
    if args.values && args.target.output != Output::Json {
        return Err(Failure::Usage("--values needs --output json".into()));
    }
    if let Some((bucket, key)) = args.bucket.split_once('/') {
        let command = format!("rondo watch {bucket} --prefix {key:?}");
        return Err(Failure::Failed(format!("a watch takes a bucket; `{command}` shows the keys with this prefix")));
    }

    let client = for_keys(&args.target.endpoint)?;
    let mut watch = begin(&client, &args.bucket, &args.prefix);
    if let Some(position) = &args.after {
        watch = watch.after(position);
    }
    if let Some(file) = &args.state {
        watch = watch.state(file);
    }

    if args.age {
        return print_age(&watch, args);
    }

    if args.once {
        watch = watch.once();
    }
    if args.values {
        watch = if args.readable { watch.readable_values() } else { watch.values() };
    }
    if args.expiry {
        watch = watch.expiry();
    }

    handle_events(watch, &client, args).await
}

/// Prints events, or runs the command for them, until the watch ends or reaches `--limit`.
async fn handle_events(watch: Watching, client: &Client, args: &WatchArgs) -> Result<(), Failure> {
    let mut events = watch.await?;
    let mut failed = 0_u64;
    let mut skipped = 0_u64;

    for _ in 0..args.limit.unwrap_or(u64::MAX) {
        let Some(event) = events.next().await? else { break };

        let Some(line) = &args.exec else {
            print_event(&event, args.target.output)?;
            continue;
        };

        match run_command(line, client, args, &event).await? {
            ExecOutcome::Done => {}
            // Asking for the next event would save the position after this one, and no later watch would retry it.
            ExecOutcome::Failed if args.state.is_some() => return Err(stopped_at(&event)),
            ExecOutcome::Failed => failed += 1,
            ExecOutcome::Skipped => skipped += 1,
        }
    }

    if failed > 0 {
        let unhandled = counted(failed + skipped, "event", "events");
        return Err(Failure::Failed(format!("the command failed for {}", unhandled)));
    }
    if skipped > 0 {
        let skipped = counted(skipped, "event", "events");
        return Err(Failure::Failed(format!("the watch skipped {skipped} and handled all others")));
    }

    Ok(())
}

fn stopped_at(event: &Event) -> Failure {
    let key = event.key.as_ref().map(|key| format!(" of the key {key:?}")).unwrap_or_default();
    Failure::Failed(format!(
        "the command failed; the next watch with this state file will receive the event again: {}{key}",
        event.kind.name()
    ))
}

/// Runs the `--exec` command for an event. For a `put`, it first reads the key's value for the command's stdin.
async fn run_command(line: &str, client: &Client, args: &WatchArgs, event: &Event) -> Result<ExecOutcome, Failure> {
    let bucket = args.bucket.as_str();
    let key = event.key.as_deref().unwrap_or_default();
    let kind = event.kind.name();
    let id = event.id.as_deref().unwrap_or_default();

    let key_variable = if args.encode_keys { encoded(key) } else { key.into() };
    if key_variable.contains('\0') {
        say(&format!(
            "rondo: skipping the {kind} of the key {key:?}, because an environment variable cannot contain a zero \
             byte; use --encode-keys to pass every key"
        ));
        return Ok(ExecOutcome::Skipped);
    }

    let mut value = Bytes::new();
    if event.kind == EventKind::Put {
        // The read may reach replicas that lack this write. The command would then get the old value, and no later
        // event would correct that. So `not_before` makes the read fail unless it finds at least the event's version.
        //
        // That is required only with a change feed, whose writes are sure to be on most replicas. `Version::default()`
        // requires nothing.
        let is_from_change_feed = id.len() >= FEED_ID_DIGITS;
        let oldest_version = if is_from_change_feed { event.version.clone() } else { Version::default() };

        let read = || client.get(bucket, key).not_before(&oldest_version);
        let entry = follow::retry_during_outage(read, "waiting to run the command").await?;

        // Skip the command if the key has no single value to pass: it has been deleted since, or has siblings.
        let [only] = &entry.values[..] else { return Ok(ExecOutcome::Done) };
        value = only.data.clone();
    }

    let variables =
        [("RONDO_EVENT", kind), ("RONDO_EVENT_ID", id), ("RONDO_BUCKET", bucket), ("RONDO_KEY", &key_variable)];
    let has_succeeded = hook::run(line, &variables, &value).await;

    Ok(if has_succeeded { ExecOutcome::Done } else { ExecOutcome::Failed })
}

/// Prints how far the position in `--state` or `--after` is behind the present.
fn print_age(watch: &Watching, args: &WatchArgs) -> Result<(), Failure> {
    let Some(time) = watch.place_time()? else {
        return Err(match &args.state {
            Some(file) => Failure::NotFound(format!("the state file {} has no position yet", file.display())),
            None => Failure::Usage("--age needs --state or --after".into()),
        });
    };

    let now = Timestamp::now();
    match args.target.output {
        Output::Json => {
            let age_seconds = now.duration_since(time).as_secs().max(0);
            print_json(&json!({"time": time.to_string(), "age_seconds": age_seconds}))
        }
        Output::Table => print(&format!("{} behind, at {time:.0}", age(time, now))),
    }
}

fn print_event(event: &Event, output: Output) -> Result<(), Failure> {
    #[derive(Deserialize)]
    struct EventData {
        modified: String,
    }

    if output == Output::Json {
        return print(&json_line(event));
    }
    if event.kind == EventKind::Gap {
        say("gap: earlier writes may be missing");
        return Ok(());
    }

    let kind = event.kind.name();
    let key = printable(event.key.as_deref().unwrap_or("-"));
    if !stdout().is_terminal() {
        return print(&format!("{kind}\t{key}"));
    }

    let modified = match serde_json::from_str::<EventData>(&event.json) {
        Ok(data) => data.modified,
        Err(_) => "-".into(),
    };
    print(&format!("{}  {kind:8}  {key}", modified.escape_debug()))
}

/// Returns the event's JSON object, with `id`, `resume` and `event` inserted at its start. The parts are joined as
/// text, so that the numbers in values stay as they were written.
fn json_line(event: &Event) -> String {
    // The event's own members, and the closing brace.
    let members = match event.json.strip_prefix('{') {
        None | Some("}") => "}".into(),
        Some(rest) => format!(",{rest}"),
    };

    let resume = match &event.resume {
        Some(position) => format!(r#","resume":{}"#, json!(position)),
        None => String::new(),
    };

    format!(r#"{{"id":{}{resume},"event":{}{members}"#, json!(event.id), json!(event.kind.name()))
}
