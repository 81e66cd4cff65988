//! `rondo watch`: shows the writes of a bucket as they happen.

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

/// How long to look for a node that begins the watch. After that, it outlasts any outage.
const BEGIN_FOR: Duration = Duration::from_secs(5);
/// Time for a node to begin its response, even if it is busy.
const OPEN_WITHIN: Duration = Duration::from_secs(8);
/// The ids of kept changes have this many digits. Those of other buckets have fewer.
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
    #[arg(long, value_name = "ID", value_parser = place)]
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

/// What has become of an event for `--exec`.
enum Handled {
    Done,
    Failed,
    /// No command can get it, so a retry would not help.
    SteppedOver,
}

/// Reads an id, or the `resume` of an event.
fn place(text: &str) -> Result<String, ParseIntError> {
    let numbers = text.split('-').map(|part| part.parse::<u64>().map(|number| number.to_string()));
    Ok(numbers.collect::<Result<Vec<_>, _>>()?.join("-"))
}

/// A watch that says when it leaves a node, and while it finds no other.
pub(crate) fn begin(client: &Client, bucket: &str, prefix: &str) -> Watching {
    let watch = client.retrying_for(BEGIN_FOR).with_attempt_timeout(OPEN_WITHIN).watch(bucket, prefix);
    let watch = watch.on_failover(|_| say("the node closed the stream; continuing with another node"));
    watch.on_outage(|why| say(&format!("rondo: {why}; no changes will arrive until a node responds")))
}

/// Shows events, or runs the command for them, until the limit.
pub(crate) async fn run(args: &WatchArgs) -> Result<(), Failure> {
    if args.values && args.target.output != Output::Json {
        return Err(Failure::Usage("--values needs --output json".into()));
    }
    if let Some((bucket, key)) = args.bucket.split_once('/') {
        let command = format!("rondo watch {bucket} --prefix {key:?}");
        return Err(Failure::Failed(format!("a watch takes a bucket; `{command}` shows the keys with this prefix")));
    }

    let client = for_keys(&args.target.endpoint)?;
    let watch = args.after.iter().fold(begin(&client, &args.bucket, &args.prefix), Watching::after);
    let watch = args.state.iter().fold(watch, Watching::state);
    if args.age {
        return show_age(&watch, args);
    }
    let watch = if args.once { watch.once() } else { watch };
    let watch = match (args.values, args.readable) {
        (false, _) => watch,
        (true, false) => watch.values(),
        (true, true) => watch.readable_values(),
    };
    let mut events = if args.expiry { watch.expiry() } else { watch }.await?;
    let (mut failed, mut stepped_over) = (0_u64, 0_u64);
    for _ in 0..args.limit.unwrap_or(u64::MAX) {
        let Some(event) = events.next().await? else { break };
        let Some(line) = &args.exec else {
            show(&event, args.target.output)?;
            continue;
        };
        match execute(line, &client, args, &event).await? {
            Handled::Done => {}
            // Asking for the next event would save the place of this one.
            Handled::Failed if args.state.is_some() => return Err(stopped_at(&event)),
            Handled::Failed => failed += 1,
            Handled::SteppedOver => stepped_over += 1,
        }
    }
    match (failed, stepped_over) {
        (0, 0) => Ok(()),
        (0, _) => Err(Failure::Failed(format!(
            "the watch skipped {stepped_over} and handled all others",
            stepped_over = counted(stepped_over, "event", "events")
        ))),
        _ => Err(Failure::Failed(format!(
            "the command failed for {}",
            counted(failed + stepped_over, "event", "events")
        ))),
    }
}

fn stopped_at(event: &Event) -> Failure {
    let key = event.key.as_ref().map(|key| format!(" of the key {key:?}")).unwrap_or_default();
    Failure::Failed(format!(
        "the command failed; the next watch with this state file will receive the event again: {}{key}",
        event.kind.name()
    ))
}

/// The command never runs for a `put` without the value.
async fn execute(line: &str, client: &Client, args: &WatchArgs, event: &Event) -> Result<Handled, Failure> {
    let (bucket, key, kind) = (&*args.bucket, event.key.as_deref().unwrap_or_default(), event.kind.name());
    let (passed, mut value) = (if args.encode_keys { encoded(key) } else { key.into() }, Bytes::new());
    if passed.contains('\0') {
        say(&format!(
            "rondo: skipping the {kind} of the key {key:?}, because an environment variable cannot contain a zero \
             byte; use --encode-keys to pass every key"
        ));
        return Ok(Handled::SteppedOver);
    }
    let id = event.id.as_deref().unwrap_or_default();
    if event.kind == EventKind::Put {
        // A sloppy read may miss the write, and no further event would correct that. Only a kept change is sure to be
        // on most replicas, so another one is not worth waiting for.
        let seen = if id.len() >= FEED_ID_DIGITS { event.version.clone() } else { Version::default() };
        let entry =
            follow::persistently(|| client.get(bucket, key).not_before(&seen), "waiting to run the command").await?;
        let [only] = &entry.values[..] else { return Ok(Handled::Done) };
        value = only.data.clone();
    }
    let variables = [("RONDO_EVENT", kind), ("RONDO_EVENT_ID", id), ("RONDO_BUCKET", bucket), ("RONDO_KEY", &passed)];
    Ok(if hook::run(line, &variables, &value).await { Handled::Done } else { Handled::Failed })
}

fn show_age(watch: &Watching, args: &WatchArgs) -> Result<(), Failure> {
    let time = watch.place_time()?.ok_or_else(|| match &args.state {
        Some(file) => Failure::NotFound(format!("the state file {} has no position yet", file.display())),
        None => Failure::Usage("--age needs --state or --after".into()),
    })?;
    let now = Timestamp::now();
    match args.target.output {
        Output::Json => {
            print_json(&json!({"time": time.to_string(), "age_seconds": now.duration_since(time).as_secs().max(0)}))
        }
        Output::Table => print(&format!("{} behind, at {time:.0}", age(time, now))),
    }
}

fn show(event: &Event, output: Output) -> Result<(), Failure> {
    #[derive(Deserialize)]
    struct Written {
        modified: String,
    }

    let kind = event.kind.name();
    if output == Output::Json {
        let rest = event.json.strip_prefix('{').filter(|rest| *rest != "}");
        let members = rest.map_or("}".into(), |rest| format!(",{rest}"));
        let resume = event.resume.as_ref().map(|place| format!(r#","resume":{}"#, json!(place))).unwrap_or_default();
        return print(&format!(r#"{{"id":{}{resume},"event":{}{members}"#, json!(event.id), json!(kind)));
    }
    if event.kind == EventKind::Gap {
        say("gap: earlier writes may be missing");
        return Ok(());
    }
    let key = printable(event.key.as_deref().unwrap_or("-"));
    if !stdout().is_terminal() {
        return print(&format!("{kind}\t{key}"));
    }
    let modified = serde_json::from_str(&event.json).map_or("-".into(), |written: Written| written.modified);
    print(&format!("{}  {kind:8}  {key}", modified.escape_debug()))
}
