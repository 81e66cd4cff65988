//! This node's event history, which `rondo events` shows. It records which members joined, left, went down or came
//! back, which key ranges were deleted, when that happened, and who requested it.
//!
//! The latest events are kept in memory, so that neither adding nor reading them waits for the disk. A thread appends
//! them to a file of JSON lines in the data directory. Each event has a number, which orders the history.
//!
//! `events/changes.rs` derives events from a change of the topology.
//!
//! A new member inherits the older events of another member (`add_older`).

mod changes;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::ops::{Bound, Range};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use rondo_storage::store::{WallClock, replace_with_room};
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;

use crate::time::SystemClock;
pub(crate) use changes::{changes_between, resizes_between};

/// The number of events that are kept.
pub(crate) const EVENTS_MAX: usize = 10_000;
/// How many of them may be about deletes, which any client can cause.
const DELETES_MAX: usize = 1_000;
/// A file with this many lines is replaced by one with the events that are kept.
const LINES_MAX: usize = 2 * EVENTS_MAX;
/// Maximum length of each text in an event. A longer one is truncated.
const TEXT_CHARS_MAX: usize = 1_000;
/// In the event about late writes, this text follows the name of the bucket. A late write was acknowledged by a node
/// that had missed a change of its bucket's mode.
pub(crate) const LATE_WRITES: &str = " from before its mode changed";
const FILE: &str = "events.jsonl";

/// What has happened.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum EventKind {
    /// A node became a member.
    Joined,
    /// A node is no longer a member.
    Left,
    /// A member was declared lost, with its data.
    Removed,
    /// A member begins to hand over its data, and will then leave.
    Leaving,
    /// A member that was leaving stays.
    Staying,
    /// A member has a new weight or zone, or the regions have new replica slots.
    Moved,
    /// A member does not answer.
    Down,
    /// A member answers again.
    Up,
    /// A member has all data again that it should have.
    Repaired,
    /// A requested change was not carried out.
    Refused,
    /// An operator let the cluster continue without its lost members.
    Recovered,
    /// A backup of the cluster is complete.
    Backup,
    /// A member tells clients to go elsewhere.
    Drained,
    /// A member that was drained takes clients again.
    Resumed,
    /// A bucket with data begins to get another N.
    Resizing,
    /// A bucket has its new N.
    Resized,
    /// The cluster version has risen.
    Upgraded,
    /// A request has deleted many keys. Only from cluster version 10 on.
    Deleted,
}

impl fmt::Display for EventKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

/// An entry of the event history.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// Later events of the same node have higher numbers, also after a restart. There are gaps between them.
    pub number: u64,
    /// The wall clock of the node, in µs since 1970.
    pub at_us: u64,
    /// The name of the node that noted the event.
    pub node: String,
    /// What has happened.
    pub kind: EventKind,
    /// The name of the member that it happened to. Empty if it happened to the whole cluster.
    pub subject: String,
    /// More about it, for people. Can be empty.
    pub detail: String,
    /// Who requested it. Empty if it happened by itself.
    pub by: String,
}

impl Event {
    /// The byte range of a bucket's name in `detail`, so that it can be hidden from access tokens for other buckets.
    ///
    /// The name has to be found in the sentence, because no release stores it separately.
    pub fn bucket_in_detail(&self) -> Option<Range<usize>> {
        // For example, `bucket carts, n=5`, or `… keys of carts from before its mode changed`.
        let (text, before_name) = match self.kind {
            EventKind::Resizing | EventKind::Resized | EventKind::Deleted => (&self.detail[..], "bucket "),
            EventKind::Refused => (self.detail.split_once(LATE_WRITES)?.0, " keys of "),
            _ => return None,
        };

        let start = text.find(before_name)? + before_name.len();
        let end = text.find(',').unwrap_or(text.len());
        Some(start..end.max(start))
    }

    /// Where the key range of a delete begins in `detail`. The range can contain the names of keys, which not every
    /// access token may see.
    pub fn range_in_detail(&self) -> Option<usize> {
        if self.kind != EventKind::Deleted {
            return None;
        }
        self.detail.find(": ")
    }
}

/// The events that are kept, by their numbers.
type History = BTreeMap<u64, Arc<Event>>;

/// The event history of this node.
#[derive(Clone)]
pub struct EventLog {
    node: String,
    history: Arc<Mutex<History>>,
    /// Whether events were added that are older than those in the file. They cannot be appended, so the file must be
    /// replaced.
    has_older: Arc<AtomicBool>,
    /// Wakes the thread that writes the file.
    wake: mpsc::Sender<()>,
}

impl EventLog {
    /// Reads the history in a data directory, and starts the thread that appends to it. Lines that cannot be read are
    /// left out. The thread ends after the log is dropped and the last events are written.
    pub(crate) fn open(directory: &Path, node_name: &str) -> Self {
        let history = Arc::new(Mutex::new(read_history(&directory.join(FILE))));
        let has_older = Arc::new(AtomicBool::new(false));
        let (wake, woken) = mpsc::channel(1);

        let writer = Writer { directory: directory.into(), history: history.clone(), open: None };
        let writing = writer.run(woken, has_older.clone());
        if let Err(error) = rondo_host::Thread::new().and_then(|thread| thread.run("events", writing)) {
            tracing::error!(%error, "the event history will be lost when this process exits");
        }

        Self { node: node_name.into(), history, has_older, wake }
    }

    /// The name of this node.
    pub(crate) fn node(&self) -> &str {
        &self.node
    }

    /// Adds an event about this node.
    pub(crate) fn note_own(&self, kind: EventKind, detail: &str) {
        self.note(kind, &self.node, detail, "");
    }

    /// Adds an event. Never waits for the disk.
    pub(crate) fn note(&self, kind: EventKind, subject: &str, detail: &str, by: &str) {
        self.add(&self.node, kind, subject, detail, by);
    }

    /// Adds an event about deletes that a member has carried out.
    pub(crate) fn note_deletes(&self, node: &str, detail: &str, by: &str) {
        self.add(node, EventKind::Deleted, "", detail, by);
    }

    fn add(&self, node: &str, kind: EventKind, subject: &str, detail: &str, by: &str) {
        let subject = truncated(subject);
        let detail = truncated(detail);
        let by = truncated(by);
        let at_us = SystemClock.now_us();

        // Numbers follow the wall clock, so they keep increasing even if the last lines, or the whole file, were lost.
        let mut history = self.history.lock();
        let number = match history.last_key_value() {
            Some((last, _)) => at_us.max(last.saturating_add(1)),
            None => at_us,
        };

        let event = Event { number, at_us, node: node.into(), kind, subject, detail, by };
        history.insert(number, Arc::new(event));
        keep_last(&mut history);
        drop(history);

        self.wake_writer();
    }

    fn wake_writer(&self) {
        // If the channel is full, the writer has yet to begin its next write, which will include the new events.
        let _ = self.wake.try_send(());
    }

    /// The time of the oldest event, in µs since 1970.
    pub(crate) fn oldest_us(&self) -> Option<u64> {
        self.history.lock().values().next().map(|event| event.at_us)
    }

    /// The last events with a number below `before`, newest first, at most `count`.
    pub fn newest(&self, before: Option<u64>, count: usize) -> Vec<Event> {
        let end = before.map_or(Bound::Unbounded, Bound::Excluded);
        let range = (Bound::Unbounded, end);
        let events: Vec<_> =
            self.history.lock().range(range).rev().take(count).map(|(_, event)| event.clone()).collect();
        events.into_iter().map(Arc::unwrap_or_clone).collect()
    }

    /// The number of the oldest event that is kept.
    pub(crate) fn oldest_number(&self) -> Option<u64> {
        self.history.lock().first_key_value().map(|(number, _)| *number)
    }

    /// Adds the events that a new member inherits from another one, newest first.
    pub(crate) fn add_older(&self, mut older: Vec<Event>) {
        let mut history = self.history.lock();

        // Both nodes may have recorded that this node has joined. Keep the other node's event, which says who asked.
        let is_own_join = |event: &Event| event.kind == EventKind::Joined && event.subject == self.node;
        let recorded_here = history.values().find(|event| is_own_join(event) && event.node == self.node);
        if let Some(number) = recorded_here.map(|event| event.number)
            && older.iter().any(is_own_join)
        {
            history.remove(&number);
        }

        older.retain(|event| !history.contains_key(&event.number));
        self.has_older.fetch_or(!older.is_empty(), Ordering::AcqRel);
        history.extend(older.into_iter().map(|event| (event.number, Arc::new(event))));
        keep_last(&mut history);
        drop(history);

        self.wake_writer();
    }
}

fn truncated(text: &str) -> String {
    text.chars().take(TEXT_CHARS_MAX).collect()
}

/// Removes old events until the history is within its limits.
fn keep_last(history: &mut History) {
    if history.len() > DELETES_MAX {
        thin_out_deletes(history);
    }
    while history.len() > EVENTS_MAX {
        history.pop_first();
    }
}

/// Reduces the delete events to [`DELETES_MAX`]. Each step removes the oldest event of the requester that has the most,
/// so that a busy client pushes out only its own.
fn thin_out_deletes(history: &mut History) {
    let mut by_requester: BTreeMap<&str, Vec<u64>> = BTreeMap::new();
    for event in history.values().rev().filter(|event| event.kind == EventKind::Deleted) {
        by_requester.entry(&event.by).or_default().push(event.number);
    }

    // There is one list of event numbers for each requester, with the oldest event at its end.
    let mut lists = Vec::from_iter(by_requester.into_values());
    let total: usize = lists.iter().map(Vec::len).sum();
    let excess = total.saturating_sub(DELETES_MAX);

    for _ in 0..excess {
        // Among lists of the same length, the one with the oldest event is chosen.
        let longest = lists.iter_mut().max_by_key(|numbers| (numbers.len(), Reverse(numbers.last().copied())));
        if let Some(oldest) = longest.and_then(Vec::pop) {
            history.remove(&oldest);
        }
    }
}

/// Reads the history from a file, and skips damaged lines.
fn read_history(path: &Path) -> History {
    let text = fs::read(path).unwrap_or_else(|error| {
        if error.kind() != ErrorKind::NotFound {
            tracing::error!(path = %path.display(), %error, "the event history cannot be read; starting a new one");
        }
        Vec::new()
    });

    let lines = || text.split(|&byte| byte == b'\n').filter(|line| !line.is_empty());
    let events = lines().filter_map(|line| serde_json::from_slice::<Event>(line).ok());
    let mut history: History = events.map(|event| (event.number, Arc::new(event))).collect();

    let damaged = lines().count() - history.len();
    if damaged > 0 {
        tracing::warn!(path = %path.display(), damaged, "skipped damaged lines in the event history");
    }

    keep_last(&mut history);
    history
}

/// Writes the file, on a thread of its own.
struct Writer {
    directory: PathBuf,
    history: Arc<Mutex<History>>,
    /// `None` at the start and after an error. The next write then replaces the file, and thereby repairs it.
    open: Option<OpenFile>,
}

/// A file that ends with a complete line.
struct OpenFile {
    file: File,
    lines: usize,
    /// The number of its last event.
    last: u64,
}

impl Writer {
    /// Writes the new events each time it is woken, until the log is dropped.
    async fn run(mut self, mut woken: mpsc::Receiver<()>, has_older: Arc<AtomicBool>) {
        while woken.recv().await.is_some() {
            // Older events cannot be appended. Without an open file, the next write replaces the whole file.
            if self.open.is_some() && has_older.swap(false, Ordering::AcqRel) {
                self.open = None;
            }
            self.write();
        }
    }

    /// Writes the events that are not on disk yet. After an error, the next call tries again.
    fn write(&mut self) {
        // A file that has grown too long is replaced.
        let open = self.open.take().filter(|open| open.lines < LINES_MAX);
        match self.write_after(open) {
            Ok(open) => self.open = Some(open),
            Err(error) => tracing::warn!(%error, "the event history cannot be written; it is kept in memory"),
        }
    }

    /// Appends the events that the open file lacks. Without an open file, replaces the file with the whole history.
    fn write_after(&self, open: Option<OpenFile>) -> io::Result<OpenFile> {
        let written = open.as_ref().map_or(Bound::Unbounded, |open| Bound::Excluded(open.last));
        let range = (written, Bound::Unbounded);
        let events: Vec<_> = self.history.lock().range(range).map(|(_, event)| event.clone()).collect();

        let mut text = Vec::new();
        for event in &events {
            serde_json::to_writer(&mut text, &**event)?;
            text.push(b'\n');
        }

        let mut open = match open {
            Some(mut open) => {
                open.file.write_all(&text)?;
                open.file.sync_data()?;
                open
            }
            None => OpenFile { file: self.replace(&text)?, lines: 0, last: 0 },
        };

        open.lines += events.len();
        if let Some(last) = events.last() {
            open.last = last.number;
        }
        Ok(open)
    }

    /// Replaces the file. After a crash it has the old or the new content.
    fn replace(&self, text: &[u8]) -> io::Result<File> {
        let path = self.directory.join(FILE);
        replace_with_room(&path, text).map_err(io::Error::other)?;
        File::options().append(true).open(path)
    }
}
