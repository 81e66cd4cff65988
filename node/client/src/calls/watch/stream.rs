//! Reads the events of a running watch, and resumes it at the next node if its node fails or falls silent.
//!
//! A node sends server-sent events: *blocks* of lines, each ended by a blank line. A block is an event, or a comment
//! that shows that the node is alive. Both kinds can have a *position*, from which any node can resume the watch.

use std::time::{Duration, Instant};

use futures_util::stream;

use super::{Event, EventKind, Watching};
use crate::attempts::TimeLimit;
use crate::calls::stored::Stored;
use crate::error::Delivery;
use crate::{Attempts, Entry, Error, Items, Lines, Result};

/// A response that ends sooner counts as a failed attempt, so that the pauses between attempts grow.
const STEADY_AFTER: Duration = Duration::from_secs(5);

// An outage is reported once it has lasted `OUTAGE_AFTER`, and then at each `OUTAGE_INTERVAL`.
const OUTAGE_AFTER: Duration = Duration::from_secs(5);
const OUTAGE_INTERVAL: Duration = Duration::from_secs(30);

/// Begins a watch, and returns its events once a node has sent the first block.
pub(super) async fn start(mut options: Watching) -> Result<Items<Event>> {
    options.position = options.initial_position()?;

    let attempts = Attempts::new(&options.client, &options.request);
    let mut watch =
        RunningWatch { options, attempts, response: None, first_event: None, report_outage_at: None, has_ended: false };

    // The first block is usually a comment, with the position from which another node would resume.
    watch.first_event = watch.next_block().await?;
    if watch.first_event.is_none() {
        watch.save_position().await?;
    }

    // Now that it has begun, an endless watch outlasts any outage.
    if !watch.options.is_once {
        watch.attempts.settings.time_limit = TimeLimit::RetryFor(Duration::MAX);
        watch.attempts.settings.fails_fast = false;
    }

    let events = stream::try_unfold(watch, |mut watch| async move {
        let event = watch.next_event().await?;
        Ok(event.map(|event| (event, watch)))
    });
    Ok(Items::new(events))
}

struct RunningWatch {
    /// The caller's options. Their `position` advances with each block. `is_once` means that the watch ends when it has
    /// caught up, and `state` is the file in which the position is saved, if there is one.
    options: Watching,

    /// Chooses the next node after a failure, pauses before it, or gives up when the time limit is used up.
    attempts: Attempts,

    /// The current node's response. `None` while the watch has no node.
    response: Option<OpenResponse>,

    /// An event that arrived while the watch was starting, until the caller asks for it.
    first_event: Option<Event>,

    /// When to report that the watch still has no node. `None` until it first loses one.
    report_outage_at: Option<Instant>,

    /// Whether a node has said that the watch has caught up.
    has_ended: bool,
}

struct OpenResponse {
    lines: Lines,
    began: Instant,
}

impl RunningWatch {
    /// Returns the next event, or `None` at the end of the watch.
    async fn next_event(&mut self) -> Result<Option<Event>> {
        if let Some(event) = self.first_event.take() {
            return Ok(Some(event));
        }

        loop {
            // The caller asks for more, so it has finished with the previous event.
            self.save_position().await?;

            if self.has_ended {
                return Ok(None);
            }

            if let Some(event) = self.next_block().await? {
                return Ok(Some(event));
            }
        }
    }

    async fn save_position(&mut self) -> Result<()> {
        let Some(state) = &mut self.options.state else { return Ok(()) };
        state.save(self.options.position.as_deref()).await
    }

    /// Reads one block, from another node if necessary. Returns `None` if it has no event for the caller.
    async fn next_block(&mut self) -> Result<Option<Event>> {
        loop {
            let Some(response) = &mut self.response else {
                let lines = self.open().await?;
                self.response = Some(OpenResponse { lines, began: Instant::now() });
                continue;
            };

            let error = match read_block(&mut response.lines).await {
                Ok(block) => {
                    // The first block had to arrive within the attempt timeout. Later ones may take longer.
                    response.lines.read_timeout = self.options.read_timeout;
                    return self.handle_block(block);
                }
                Err(error) => error,
            };

            // For an endless watch, a response that has lasted counts as progress, which resets the pauses between
            // attempts. A watch that ends makes progress only by a new position (`handle_block`).
            if response.began.elapsed() > STEADY_AFTER && !self.options.is_once {
                self.attempts.record_progress();
            }

            self.response = None;
            self.report_outage_at = Some(Instant::now() + OUTAGE_AFTER);
            (self.options.on_failover)(&error);
            self.attempts.failed(error).await?;
        }
    }

    /// Finds a node that continues the watch from its current position.
    async fn open(&mut self) -> Result<Lines> {
        let request = self.options.request.clone().optional("Last-Event-ID", self.options.position.as_deref());

        let report_at = &mut self.report_outage_at;
        let on_outage = &mut self.options.on_outage;
        let report_if_due = move |error: &Error| {
            if report_at.is_some_and(|time| time <= Instant::now()) {
                *report_at = Some(Instant::now() + OUTAGE_INTERVAL);
                on_outage(error);
            }
        };

        self.attempts.open_reporting(&request, report_if_due).await
    }

    /// Advances the position, and returns the block's event if it has one for the caller.
    fn handle_block(&mut self, block: Block) -> Result<Option<Event>> {
        let Block { id, resume, kind, data } = block;

        if let Some(position) = resume.as_ref().or(id.as_ref()) {
            if self.options.is_once && self.options.position.as_ref() != Some(position) {
                self.attempts.record_progress();
            }
            self.options.position = Some(position.clone());
        }

        self.has_ended = kind == "end";
        if self.has_ended && !self.options.reports_end {
            return Ok(None);
        }

        // A comment has no data.
        let Some(json) = data else { return Ok(None) };

        let mut stored: Stored = serde_json::from_str(&json).map_err(Error::not_rondo)?;
        let key = stored.key.take();
        let has_values = self.options.has_values && key.is_some() && stored.error.is_none();
        let Entry { version, values } = stored.into_entry()?;

        Ok(Some(Event {
            kind: EventKind::from_name(&kind),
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

    /// A more exact position than `id`. It is sent while a replica is down, because `id` then does not advance.
    resume: Option<String>,

    kind: String,
    data: Option<String>,
}

/// Reads up to the next blank line.
async fn read_block(lines: &mut Lines) -> Result<Block> {
    let mut block = Block::default();

    while let Some(line) = lines.next().await? {
        let line = String::from_utf8_lossy(&line);
        if line.is_empty() {
            return Ok(block);
        }

        match line.split_once(": ") {
            Some(("id", id)) => block.id = Some(id.into()),
            Some(("resume", position)) => block.resume = Some(position.into()),
            Some(("event", kind)) => block.kind = kind.into(),
            Some(("data", data)) => block.data = Some(data.into()),
            _ => {}
        }
    }

    Err(Error::no_response(Delivery::Sent, "the node closed the stream"))
}
