//! `rondo watch`: shows the writes of a bucket as they happen.

use std::collections::BTreeMap;
use std::io::{IsTerminal, stdout};
use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use serde_json::value::RawValue;
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use super::arguments::Target;
use super::client::{Endpoint, Lines, Request, encoded, open};
use super::failure::Failure;
use super::output::{Output, print, say};
use crate::object::name::ObjectName;
use crate::run::keys::{Entry, Keys};
use crate::run::{follow, hook};

/// Pause before the next attempt to reach a node.
const PAUSE: Duration = Duration::from_secs(1);
/// An event can have all siblings of a key, with their values.
const EVENT_BYTES_MAX: usize = 256 << 20;
/// Time for a node to begin its response, even if it is busy.
const OPEN_WITHIN: Duration = Duration::from_secs(8);
/// A node sends a comment every 15 s. It is left after two missing ones.
const SILENCE: Duration = Duration::from_secs(35);

/// `rondo watch`.
#[derive(Clone, Debug, Args)]
pub(super) struct WatchArgs {
    /// The bucket
    bucket: String,
    /// Show only keys that begin with this text
    #[arg(long, default_value = "", hide_default_value = true)]
    prefix: String,
    /// Begin after the event with this id, instead of now
    #[arg(long, value_name = "ID")]
    after: Option<u64>,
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

/// An event as it arrives, line by line.
#[derive(Debug, Default)]
pub(crate) struct Event {
    id: Option<String>,
    kind: String,
    data: Value,
    /// The same as it has arrived, with every digit of its numbers.
    text: String,
}

impl Event {
    pub(crate) fn key(&self) -> Option<&str> {
        self.data["key"].as_str()
    }
}

/// The events of a bucket. If a node ends or falls silent, they go on at the next one.
#[derive(Debug)]
pub(crate) struct Events {
    endpoints: Vec<Endpoint>,
    path: String,
    after: Option<String>,
    lines: Option<Lines>,
    has_begun: bool,
}

impl Events {
    pub(crate) fn new(endpoints: &[Endpoint], bucket: &str, prefix: &str) -> Self {
        let query = if prefix.is_empty() { String::new() } else { format!("?prefix={}", encoded(prefix)) };
        let path = format!("/v1/watch/{}{query}", encoded(bucket));
        Self { endpoints: endpoints.into(), path, after: None, lines: None, has_begun: false }
    }

    /// The first event has no data, and says that the watch has begun. From then on, it outlasts any outage.
    pub(crate) async fn next(&mut self) -> Result<Event, Failure> {
        loop {
            let Some(lines) = &mut self.lines else {
                self.lines = Some(self.open().await?.with_limit(EVENT_BYTES_MAX));
                continue;
            };
            // An error means that the connection broke.
            let Ok(Ok(Some(event))) = timeout(SILENCE, next(lines)).await else {
                say("the node has ended the stream; going on with another one");
                self.lines = None;
                self.endpoints.rotate_left(1);
                sleep(PAUSE).await;
                continue;
            };
            self.after = event.id.clone().or(self.after.take());
            if !std::mem::replace(&mut self.has_begun, true) || !event.data.is_null() {
                return Ok(event);
            }
        }
    }

    async fn open(&mut self) -> Result<Lines, Failure> {
        let request = Request::get(&self.path).optional("Last-Event-ID", self.after.as_deref());
        let mut untried = self.endpoints.len();
        loop {
            let silent = |_| Err(Failure::Unreachable(format!("{}: no response", self.endpoints[0])));
            let opened = timeout(OPEN_WITHIN, open(&self.endpoints[..1], &request)).await.unwrap_or_else(silent);
            untried = untried.saturating_sub(1);
            match opened {
                Err(Failure::Unreachable(_) | Failure::Unavailable(_)) if self.has_begun || untried > 0 => {}
                opened => return opened,
            }
            self.endpoints.rotate_left(1);
            if untried == 0 {
                sleep(PAUSE).await;
            }
        }
    }
}

/// Shows events, or runs the command for them, until the limit.
pub(super) async fn run(args: &WatchArgs) -> Result<(), Failure> {
    let mut events = Events::new(&args.target.endpoint, &args.bucket, &args.prefix);
    if args.values && args.target.output != Output::Json {
        return Err(Failure::Usage("--values needs --output json".into()));
    }
    for (flag, _) in [("values", args.values), ("expiry", args.expiry)].into_iter().filter(|(_, is_set)| *is_set) {
        events.path += &format!("{}{flag}=true", if events.path.contains('?') { '&' } else { '?' });
    }
    events.after = args.after.map(|id| id.to_string());
    let (keys, mut left, mut failed) = (Keys::new(&args.target.endpoint), args.limit.unwrap_or(u64::MAX), 0_u64);
    while left > 0 {
        let event = events.next().await?;
        match &args.exec {
            _ if event.data.is_null() => continue,
            Some(line) => failed += u64::from(!execute(line, &keys, &args.bucket, &event).await?),
            None => show(&event, args.target.output)?,
        }
        left -= 1;
    }
    if failed == 0 { Ok(()) } else { Err(Failure::Failed(format!("the command has failed for {failed} events"))) }
}

/// Returns false if the command fails. It never runs for a `put` without the value.
async fn execute(line: &str, keys: &Keys<'_>, bucket: &str, event: &Event) -> Result<bool, Failure> {
    let (key, mut value) = (event.key().unwrap_or_default(), Bytes::new());
    if event.kind == "put" {
        let Entry::One(read) = follow::read(keys, ObjectName { bucket, key }, "the command waits").await? else {
            return Ok(true);
        };
        value = read.body;
    }
    let id = event.id.as_deref().unwrap_or_default();
    let variables =
        [("RONDO_EVENT", &*event.kind), ("RONDO_EVENT_ID", id), ("RONDO_BUCKET", bucket), ("RONDO_KEY", key)];
    Ok(hook::run(line, &variables, &value).await)
}

/// Reads up to the next blank line. A comment has an id, but no data.
async fn next(lines: &mut Lines) -> Result<Option<Event>, Failure> {
    let mut event = Event::default();
    while let Some(line) = lines.next().await? {
        let line = String::from_utf8_lossy(&line);
        match line.split_once(": ") {
            Some(("id", id)) => event.id = Some(id.into()),
            Some(("event", kind)) => event.kind = kind.into(),
            Some(("data", data)) => {
                let members = serde_json::from_str::<BTreeMap<String, &RawValue>>(data).ok();
                let is_small = |(name, _): &(String, _)| !["value", "siblings"].contains(&name.as_str());
                let parsed = |(name, raw): (String, &RawValue)| (name, raw.get().parse::<Value>().unwrap_or_default());
                event.data = members.map_or(Value::Null, |all| all.into_iter().filter(is_small).map(parsed).collect());
                event.text = data.into();
            }
            _ if line.is_empty() => return Ok(Some(event)),
            _ => {}
        }
    }
    Ok(None)
}

fn show(event: &Event, output: Output) -> Result<(), Failure> {
    let Event { id, kind, data, text } = event;
    if output == Output::Json {
        let members = text.strip_prefix('{').filter(|rest| *rest != "}").map_or("}".into(), |rest| format!(",{rest}"));
        return print(&format!(r#"{{"id":{},"event":{}{members}"#, json!(id), json!(kind)));
    }
    if kind == "gap" {
        say("gap: earlier writes may be missing");
        return Ok(());
    }
    let text = |name: &str| data[name].as_str().unwrap_or("-").escape_debug().to_string();
    match stdout().is_terminal() {
        true => print(&format!("{}  {kind:8}  {}", text("modified"), text("key"))),
        false => print(&format!("{kind}\t{}", text("key"))),
    }
}
