//! The options and the events of a watch, which streams the writes to a bucket as they happen.
//!
//! `watch/stream.rs` reads the events, and moves the watch to another node after a failure. The *position* of a watch
//! says where it would resume: it is the `resume` of the last event, or else its `id`.

mod stream;

use std::fmt::Display;
use std::path::PathBuf;
use std::time::Duration;

use futures_util::future::BoxFuture;
use jiff::Timestamp;

use super::watch_state::{WatchState, time_of_position};
use crate::{Client, Error, Items, Request, Result, Value, Version, encoded};

/// A node sends a comment every 15 s. The watch gives up on it after two missing ones.
const DEFAULT_READ_TIMEOUT: Duration = Duration::from_secs(35);

/// A watch that has not begun. Its methods set options. Once it is awaited, no later write is missed.
#[must_use = "a watch does nothing until it is awaited"]
pub struct Watching {
    client: Client,
    request: Request,

    /// Where the watch begins or resumes. `None` means now.
    position: Option<String>,

    /// How long a node may send nothing.
    read_timeout: Duration,

    has_values: bool,
    is_once: bool,
    reports_end: bool,

    /// `BUCKET/PREFIX`, percent-encoded. A state file is valid only for the same bucket and prefix.
    watched: String,

    state: Option<WatchState>,
    on_failover: Box<dyn Fn(&Error) + Send>,
    on_outage: Box<dyn Fn(&Error) + Send>,
}

/// The kind of an [`Event`].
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

    /// The watch has caught up. Only a watch with [`report_end`](Watching::report_end) has this event.
    End,

    /// A kind that a later release has added, with its name.
    Other(String),
}

impl EventKind {
    /// Returns the name of this kind in the HTTP API.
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

    fn from_name(name: &str) -> Self {
        let known = [Self::Put, Self::Delete, Self::Conflict, Self::Expire, Self::Gap, Self::End];
        known.into_iter().find(|kind| kind.name() == name).unwrap_or_else(|| Self::Other(name.into()))
    }
}

/// An event of a watch. The same event can be delivered twice.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Event {
    /// The kind of the event.
    pub kind: EventKind,

    /// The key that has changed. `None` for [`EventKind::Gap`] and [`EventKind::End`].
    pub key: Option<String>,

    /// The event's id. Pass it to [`Watching::after`] to resume after this event.
    pub id: Option<String>,

    /// A better position to resume from than `id`, because fewer events are repeated. Events have it while a replica is
    /// down.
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
        let mut request = Request::get(format!("/v1/watch/{}", encoded(bucket)));
        if !prefix.is_empty() {
            request = request.query("prefix", Some(prefix));
        }

        Watching {
            client: self.clone(),
            request,
            position: None,
            read_timeout: DEFAULT_READ_TIMEOUT,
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
        Self { position: Some(id.to_string()), ..self }
    }

    /// Saves the position of the watch in a file, and resumes from there. [`after`](Self::after) counts only while the
    /// file is missing or empty.
    ///
    /// The position of an event is saved when you ask for the next one. So if your program fails while it handles an
    /// event, it gets that event again.
    pub fn state(self, file: impl Into<PathBuf>) -> Self {
        let state = WatchState::new(file.into(), self.watched.clone());
        Self { state: Some(state), ..self }
    }

    /// Returns the time from which the watch would report changes, by the clocks of the nodes. This tells how far
    /// behind a [saved](Self::state) position is. Returns `None` if the watch would begin now. No request is sent.
    pub fn place_time(&self) -> Result<Option<Timestamp>> {
        let Some(position) = self.initial_position()? else { return Ok(None) };

        match time_of_position(&position) {
            Some(time) => Ok(Some(time)),
            None => Err(Error::invalid(format!("{position:?} is not an event id"))),
        }
    }

    /// The position in the state file, or else the one from [`after`](Self::after).
    fn initial_position(&self) -> Result<Option<String>> {
        if let Some(state) = &self.state
            && let Some(saved) = state.load()?
        {
            return Ok(Some(saved));
        }

        Ok(self.position.clone())
    }

    /// Ends the watch once it has caught up. Like any other call, such a watch fails if the cluster stays unavailable.
    pub fn once(self) -> Self {
        Self { request: self.request.flag("once", true), is_once: true, ..self }
    }

    /// With [`once`](Self::once), adds a last event of the kind [`EventKind::End`]. Its id advances even if no
    /// key has changed, so a position that the caller saves does not grow too old.
    pub fn report_end(self) -> Self {
        Self { reports_end: true, ..self }
    }

    /// Includes the values of the key in each event, byte for byte.
    pub fn values(self) -> Self {
        let request = self.request.flag("values", true).header("Prefer", "exact");
        Self { request, has_values: true, ..self }
    }

    /// Like [`values`](Self::values), but JSON values lose their line breaks, so that [`Event::json`] can contain them
    /// as JSON.
    pub fn readable_values(self) -> Self {
        let request = self.request.flag("values", true).header("Prefer", "readable");
        Self { request, has_values: true, ..self }
    }

    /// Adds an event for each value that expires.
    pub fn expiry(self) -> Self {
        Self { request: self.request.flag("expiry", true), ..self }
    }

    /// Sets how long a node may send nothing before the watch moves to another. The default is 35 s.
    pub fn silence(self, silence: Duration) -> Self {
        Self { read_timeout: silence, ..self }
    }

    /// Sets a function that is called with the error each time the watch loses its node.
    pub fn on_failover(self, tell: impl Fn(&Error) + Send + 'static) -> Self {
        Self { on_failover: Box::new(tell), ..self }
    }

    /// Sets a function that is called with the latest error while no node continues the watch: after 5 s, and then
    /// every 30 s. Events are delayed meanwhile.
    pub fn on_outage(self, tell: impl Fn(&Error) + Send + 'static) -> Self {
        Self { on_outage: Box::new(tell), ..self }
    }
}

impl IntoFuture for Watching {
    type Output = Result<Items<Event>>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(stream::start(self))
    }
}
