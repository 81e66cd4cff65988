//! The writes of a bucket as they happen. If a node ends or falls silent, they go on at the next one.

use std::fmt::Display;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use futures_util::stream;
use jiff::Timestamp;

use super::stored::Stored;
use super::watch_state::{WatchState, time_of};
use crate::attempts::Limit;
use crate::error::Reach;
use crate::{Attempts, Client, Entry, Error, Items, Lines, Request, Result, Value, Version, encoded};

/// A node sends a comment every 15 s. It is left after two missing ones.
const SILENCE: Duration = Duration::from_secs(35);
/// A stream that ends sooner counts as a failed attempt, so that the pauses grow.
const STEADY_AFTER: Duration = Duration::from_secs(5);
/// An outage is reported once it has lasted this long, and then at this interval.
const OUTAGE_AFTER: Duration = Duration::from_secs(5);
const OUTAGE_INTERVAL: Duration = Duration::from_secs(30);

/// A watch that has not begun. Its methods set options. Once it is awaited, no later write is missed.
#[must_use = "a watch does nothing until it is awaited"]
pub struct Watching {
    client: Client,
    request: Request,
    /// An id, or the `resume` of an event.
    id: Option<String>,
    silence: Duration,
    has_values: bool,
    is_once: bool,
    reports_end: bool,
    /// What a state file must be good for.
    watched: String,
    state: Option<WatchState>,
    on_failover: Box<dyn Fn(&Error) + Send>,
    on_outage: Box<dyn Fn(&Error) + Send>,
}

/// What has happened.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum EventKind {
    /// The key has a new value.
    Put,
    /// The key has no value any more.
    Delete,
    /// The key has several values.
    Conflict,
    /// A value has expired.
    Expire,
    /// Earlier writes may be missing. List the bucket to find out what has changed.
    Gap,
    /// The watch has caught up. Only one with [`report_end`](Watching::report_end) has this event.
    End,
    /// An event of a later release.
    Other(String),
}

impl EventKind {
    /// The name that it has in the API.
    pub fn name(&self) -> &str {
        match self {
            Self::Put => "put",
            Self::Delete => "delete",
            Self::Conflict => "conflict",
            Self::Expire => "expire",
            Self::Gap => "gap",
            Self::End => "end",
            Self::Other(name) => name,
        }
    }

    fn named(name: &str) -> Self {
        let known = [Self::Put, Self::Delete, Self::Conflict, Self::Expire, Self::Gap, Self::End];
        known.into_iter().find(|kind| kind.name() == name).unwrap_or_else(|| Self::Other(name.into()))
    }
}

/// An event of a watch. It can come twice.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Event {
    /// What has happened.
    pub kind: EventKind,
    /// The key. A gap and the end have none.
    pub key: Option<String>,
    /// The id after which another watch can go on.
    pub id: Option<String>,
    /// If the event has this, a watch after it repeats fewer events than one after the id. That is so while a replica is away.
    pub resume: Option<String>,
    /// The version of the key.
    pub version: Version,
    /// The values of the key, if the watch asks for them and the node could read them.
    pub values: Option<Vec<Value>>,
    /// All fields of the event, as the node has sent them.
    pub json: String,
}

impl Client {
    /// Watches the keys of a bucket that begin with `prefix`. After it has begun, the watch outlasts any outage.
    pub fn watch(&self, bucket: &str, prefix: &str) -> Watching {
        let request = Request::get(format!("/v1/watch/{}", encoded(bucket)));
        let request = request.query("prefix", Some(prefix).filter(|prefix| !prefix.is_empty()));
        Watching {
            client: self.clone(),
            request,
            id: None,
            silence: SILENCE,
            has_values: false,
            is_once: false,
            reports_end: false,
            watched: format!("{}/{}", encoded(bucket), encoded(prefix)),
            state: None,
            on_failover: Box::new(|_| ()),
            on_outage: Box::new(|_| ()),
        }
    }
}

impl Watching {
    /// Begins after the id or the `resume` of an event, or the `watch_id` of a listing, instead of now.
    pub fn after(self, id: impl Display) -> Self {
        Self { id: Some(id.to_string()), ..self }
    }

    /// Keeps the place of the watch in a file, and goes on from there. [`after`](Self::after) counts only while the file is
    /// missing or empty. The place of an event is saved when the next one is asked for, so an event whose work has failed
    /// comes again.
    pub fn state(self, file: impl Into<PathBuf>) -> Self {
        Self { state: Some(WatchState::new(file.into(), self.watched.clone())), ..self }
    }

    /// The time up to which the watch would leave out the changes, by the clocks of the nodes. So this tells how far a
    /// [saved](Self::state) place is behind. `None` if the watch would begin now. No node is asked.
    pub fn place_time(&self) -> Result<Option<Timestamp>> {
        let time =
            |place: String| time_of(&place).ok_or_else(|| Error::invalid(format!("{place:?} is not an event id")));
        self.place()?.map(time).transpose()
    }

    fn place(&self) -> Result<Option<String>> {
        Ok(self.state.as_ref().map(WatchState::load).transpose()?.flatten().or_else(|| self.id.clone()))
    }

    /// Ends the watch once it has caught up. It then fails like any other call if the cluster stays unavailable.
    pub fn once(self) -> Self {
        Self { request: self.request.flag("once", true), is_once: true, ..self }
    }

    /// With [`once`](Self::once), adds a last event of the kind [`EventKind::End`]. Its id advances even if no key has changed, so a
    /// position that the caller saves does not grow too old.
    pub fn report_end(self) -> Self {
        Self { reports_end: true, ..self }
    }

    /// Gives the events their values, byte for byte.
    pub fn values(self) -> Self {
        Self { request: self.request.flag("values", true).header("Prefer", "exact"), has_values: true, ..self }
    }

    /// Like [`values`](Self::values), but JSON loses its line ends, so that the text of an event has it as JSON.
    pub fn readable_values(self) -> Self {
        Self { request: self.request.flag("values", true).header("Prefer", "readable"), has_values: true, ..self }
    }

    /// Adds an event for each value that expires.
    pub fn expiry(self) -> Self {
        Self { request: self.request.flag("expiry", true), ..self }
    }

    /// Sets the time after which a node that sends nothing is left. The default is 35 s.
    pub fn silence(self, silence: Duration) -> Self {
        Self { silence, ..self }
    }

    /// Sets a function that learns why the watch leaves a node.
    pub fn on_failover(self, tell: impl Fn(&Error) + Send + 'static) -> Self {
        Self { on_failover: Box::new(tell), ..self }
    }

    /// Sets a function that learns why no node continues the watch: after 5 s, and then every 30 s. Events are late meanwhile.
    pub fn on_outage(self, tell: impl Fn(&Error) + Send + 'static) -> Self {
        Self { on_outage: Box::new(tell), ..self }
    }
}

impl IntoFuture for Watching {
    type Output = Result<Items<Event>>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(mut self) -> Self::IntoFuture {
        Box::pin(async move {
            self.id = self.place()?;
            let attempts = Attempts::new(&self.client, &self.request);
            let mut watch = Watch { options: self, attempts, stream: None, report_at: None, has_ended: false };
            // The first block is a comment, with the id from which another node would go on.
            let first = watch.block().await?;
            if first.is_none() {
                watch.save().await?;
            }
            if !watch.options.is_once {
                (watch.attempts.patience.limit, watch.attempts.patience.fails_fast) =
                    (Limit::RetryFor(Duration::MAX), false);
            }
            Ok(Items::new(stream::try_unfold((watch, first), |(mut watch, mut event)| async move {
                while event.is_none() {
                    watch.save().await?;
                    if watch.has_ended {
                        break;
                    }
                    event = watch.block().await?;
                }
                Ok(event.map(|event| (event, (watch, None))))
            })))
        })
    }
}

struct Watch {
    options: Watching,
    attempts: Attempts,
    /// The present response, and when it began.
    stream: Option<(Lines, Instant)>,
    /// When to report that the stream is still lost. `None` until that has first happened.
    report_at: Option<Instant>,
    /// Whether a node has said that the watch has caught up.
    has_ended: bool,
}

impl Watch {
    async fn save(&mut self) -> Result<()> {
        let Some(state) = &mut self.options.state else { return Ok(()) };
        state.save(self.options.id.as_deref()).await
    }

    /// Returns the next event, or `None` for a comment.
    async fn block(&mut self) -> Result<Option<Event>> {
        loop {
            let Some((lines, began)) = &mut self.stream else {
                self.stream = Some((self.open().await?, Instant::now()));
                continue;
            };
            let error = match read(lines).await {
                Ok(block) => {
                    // Only a node that has begun may be silent for long.
                    lines.silence = self.options.silence;
                    return self.event(block);
                }
                Err(error) => error,
            };
            if began.elapsed() > STEADY_AFTER && !self.options.is_once {
                self.attempts.progress();
            }
            (self.stream, self.report_at) = (None, Some(Instant::now() + OUTAGE_AFTER));
            (self.options.on_failover)(&error);
            self.attempts.failed(error).await?;
        }
    }

    async fn open(&mut self) -> Result<Lines> {
        let request = self.options.request.clone().optional("Last-Event-ID", self.options.id.as_deref());
        let (report_at, tell) = (&mut self.report_at, &mut self.options.on_outage);
        let report = move |error: &Error| {
            if report_at.is_some_and(|time| time <= Instant::now()) {
                *report_at = Some(Instant::now() + OUTAGE_INTERVAL);
                tell(error);
            }
        };
        self.attempts.open_reporting(&request, report).await
    }

    fn event(&mut self, Block { id, resume, kind, data }: Block) -> Result<Option<Event>> {
        let place = resume.clone().or_else(|| id.clone());
        if self.options.is_once && place.is_some() && place != self.options.id {
            self.attempts.progress();
        }
        self.options.id = place.or(self.options.id.take());
        self.has_ended = kind == "end";
        let is_reported = !self.has_ended || self.options.reports_end;
        let Some(json) = data.filter(|_| is_reported) else { return Ok(None) };
        let mut stored: Stored = serde_json::from_str(&json).map_err(Error::not_rondo)?;
        let key = stored.key.take();
        let has_values = self.options.has_values && key.is_some() && stored.error.is_none();
        let Entry { version, values } = stored.entry()?;
        Ok(Some(Event {
            kind: EventKind::named(&kind),
            key,
            id,
            resume,
            version,
            values: has_values.then_some(values),
            json,
        }))
    }
}

/// The fields of a server-sent event.
#[derive(Default)]
struct Block {
    id: Option<String>,
    resume: Option<String>,
    kind: String,
    data: Option<String>,
}

/// Reads up to the next blank line.
async fn read(lines: &mut Lines) -> Result<Block> {
    let mut block = Block::default();
    while let Some(line) = lines.next().await? {
        let line = String::from_utf8_lossy(&line);
        match line.split_once(": ") {
            Some(("id", id)) => block.id = Some(id.into()),
            Some(("resume", place)) => block.resume = Some(place.into()),
            Some(("event", kind)) => block.kind = kind.into(),
            Some(("data", data)) => block.data = Some(data.into()),
            _ if line.is_empty() => return Ok(block),
            _ => {}
        }
    }
    Err(Error::unanswered(Reach::Sent, "the node closed the stream"))
}
