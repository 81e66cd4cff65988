//! `rondo watch`: shows the writes of a bucket as they happen.

use std::io::{IsTerminal, stdout};
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use rondo_client::{Client, Event, EventKind, Watching};
use serde::Deserialize;
use serde_json::json;

use crate::arguments::Target;
use crate::connection::client::for_keys;
use crate::keys::object::name::ObjectName;
use crate::run::{follow, hook};
use crate::terminal::failure::Failure;
use crate::terminal::output::{Output, print, say};

/// How long to look for a node that begins the watch. After that, it outlasts any outage.
const BEGIN_FOR: Duration = Duration::from_secs(5);
/// Time for a node to begin its response, even if it is busy.
const OPEN_WITHIN: Duration = Duration::from_secs(8);

/// `rondo watch`.
#[derive(Clone, Debug, Args)]
pub(crate) struct WatchArgs {
    /// The bucket
    bucket: String,
    /// Show only keys that begin with this text
    #[arg(long, default_value = "", hide_default_value = true)]
    prefix: String,
    /// Begin after the event with this id, instead of now
    #[arg(long, value_name = "ID")]
    after: Option<u64>,
    /// Keep the place in this file, and go on from there. A line of --exec that fails ends the watch
    #[arg(long, value_name = "FILE", conflicts_with = "limit")]
    state: Option<PathBuf>,
    /// End once the watch has caught up
    #[arg(long)]
    once: bool,
    /// End after this number of events
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u64).range(1..))]
    limit: Option<u64>,
    /// Show the values too, with --output json
    #[arg(long, conflicts_with = "exec")]
    values: bool,
    /// Show an event when a value expires
    #[arg(long)]
    expiry: bool,
    /// Run this line in the shell for each event, with RONDO_EVENT and RONDO_KEY, and the value on its stdin
    #[arg(long, value_name = "LINE")]
    exec: Option<String>,
    #[command(flatten)]
    target: Target,
}

/// A watch that says when it leaves a node.
pub(crate) fn begin(client: &Client, bucket: &str, prefix: &str) -> Watching {
    let watch = client.retrying_for(BEGIN_FOR).with_attempt_timeout(OPEN_WITHIN).watch(bucket, prefix);
    watch.on_failover(|_| say("the node has ended the stream; going on with another one"))
}

/// Shows events, or runs the command for them, until the limit.
pub(crate) async fn run(args: &WatchArgs) -> Result<(), Failure> {
    if args.values && args.target.output != Output::Json {
        return Err(Failure::Usage("--values needs --output json".into()));
    }
    let client = for_keys(&args.target.endpoint)?;
    let watch = args.after.into_iter().fold(begin(&client, &args.bucket, &args.prefix), Watching::after);
    let watch = args.state.iter().fold(watch, Watching::state);
    let watch = if args.once { watch.once() } else { watch };
    let watch = if args.values { watch.values() } else { watch };
    let (mut events, mut failed) = (if args.expiry { watch.expiry() } else { watch }.await?, 0_u64);
    for _ in 0..args.limit.unwrap_or(u64::MAX) {
        let Some(event) = events.next().await? else { break };
        match &args.exec {
            Some(line) => failed += u64::from(!execute(line, &client, &args.bucket, &event).await?),
            None => show(&event, args.target.output)?,
        }
        // Asking for the next event would save the place of this one.
        if failed > 0 && args.state.is_some() {
            return Err(Failure::Failed(
                "the command has failed; the next watch with this state gets the event again".into(),
            ));
        }
    }
    if failed == 0 { Ok(()) } else { Err(Failure::Failed(format!("the command has failed for {failed} events"))) }
}

/// Returns false if the command fails. It never runs for a `put` without the value.
async fn execute(line: &str, client: &Client, bucket: &str, event: &Event) -> Result<bool, Failure> {
    let (key, mut value) = (event.key.as_deref().unwrap_or_default(), Bytes::new());
    if event.kind == EventKind::Put {
        let entry = follow::read(client, ObjectName { bucket, key }, "the command waits").await?;
        let [only] = &entry.values[..] else { return Ok(true) };
        value = only.data.clone();
    }
    let id = event.id.as_deref().unwrap_or_default();
    let variables =
        [("RONDO_EVENT", event.kind.name()), ("RONDO_EVENT_ID", id), ("RONDO_BUCKET", bucket), ("RONDO_KEY", key)];
    Ok(hook::run(line, &variables, &value).await)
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
        return print(&format!(r#"{{"id":{},"event":{}{members}"#, json!(event.id), json!(kind)));
    }
    if event.kind == EventKind::Gap {
        say("gap: earlier writes may be missing");
        return Ok(());
    }
    let key = event.key.as_deref().unwrap_or("-").escape_debug();
    if !stdout().is_terminal() {
        return print(&format!("{kind}\t{key}"));
    }
    let modified = serde_json::from_str(&event.json).map_or("-".into(), |written: Written| written.modified);
    print(&format!("{}  {kind:8}  {key}", modified.escape_debug()))
}
