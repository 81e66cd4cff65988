//! The event history of this node: who joined, left, went down or came back, which ranges were deleted, when, and who requested it.
//!
//! The last events are in memory, so that neither writing nor reading them waits for the disk. A thread appends them to
//! a file of JSON lines in the data directory.

#[cfg(test)]
mod tests;

use parking_lot::Mutex;
use rondo_ring::topology::{Role, TopologyMember};
use rondo_ring::{Replication, Topology};
use rondo_storage::store::{WallClock, replace_with_room};
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::ops::{Bound, Range};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::mpsc;

use crate::time::SystemClock;

/// The number of events that are kept.
pub(crate) const EVENTS_MAX: usize = 10_000;
/// How many of them may be about deletes, which any client can cause.
const DELETES_MAX: usize = 1_000;
/// A file with this many lines is replaced by one with the events that are kept.
const LINES_MAX: usize = 2 * EVENTS_MAX;
/// The rest of a longer text is left out.
const TEXT_CHARS_MAX: usize = 1_000;
/// Follows the bucket in the event about late writes.
pub(crate) const LATE_WRITES: &str = " from before its mode changed";
const FILE: &str = "events.jsonl";

/// What has happened.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum EventKind {
    /// A node became a member.
    Joined,
    /// A node is no member any more.
    Left,
    /// A member was declared lost, with its data.
    Removed,
    /// A member begins to hand over its data, and will then leave.
    Leaving,
    /// A member that was leaving stays.
    Staying,
    /// A member has another weight, or is in another zone. Or the regions have other places.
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
    /// Where `detail` has the name of a bucket. Histories of all releases have only the sentence.
    pub fn bucket_in_detail(&self) -> Option<Range<usize>> {
        let (before, rest) = match self.kind {
            EventKind::Resizing | EventKind::Resized | EventKind::Deleted => ("bucket ", &self.detail[..]),
            EventKind::Refused => (" keys of ", self.detail.split_once(LATE_WRITES)?.0),
            _ => return None,
        };
        let start = rest.find(before)? + before.len();
        Some(start..rest.find(',').unwrap_or(rest.len()).max(start))
    }

    /// Where the range of a delete begins in `detail`. It can have the names of keys.
    pub fn range_in_detail(&self) -> Option<usize> {
        self.detail.find(": ").filter(|_| self.kind == EventKind::Deleted)
    }
}

/// The events that are kept, by their numbers.
type History = BTreeMap<u64, Arc<Event>>;

/// The event history of this node.
#[derive(Clone)]
pub struct EventLog {
    node: String,
    history: Arc<Mutex<History>>,
    /// Whether events were added that are older than those in the file.
    has_older: Arc<AtomicBool>,
    /// Wakes the thread that writes the file.
    wake: mpsc::Sender<()>,
}

impl EventLog {
    /// Reads the history in a data directory, and starts the thread that continues it. What cannot be read is left out.
    /// The thread ends after the log is dropped and the last events are written.
    pub(crate) fn open(directory: &Path, node_name: &str) -> Self {
        let history = Arc::new(Mutex::new(read(&directory.join(FILE))));
        let mut writer = Writer { directory: directory.into(), history: history.clone(), open: None };
        let ((wake, mut woken), has_older) = (mpsc::channel(1), Arc::new(AtomicBool::new(false)));
        let is_outdated = has_older.clone();
        let write = async move {
            while woken.recv().await.is_some() {
                writer.open.take_if(|_| is_outdated.swap(false, Ordering::AcqRel));
                writer.write();
            }
        };
        if let Err(error) = rondo_host::Thread::new().and_then(|thread| thread.run("events", write)) {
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
        self.add(&self.node, kind, [subject, detail, by]);
    }

    /// Adds an event about deletes that a member has carried out.
    pub(crate) fn note_deletes(&self, node: &str, detail: &str, by: &str) {
        self.add(node, EventKind::Deleted, ["", detail, by]);
    }

    fn add(&self, node: &str, kind: EventKind, texts: [&str; 3]) {
        let [subject, detail, by] = texts.map(|text| text.chars().take(TEXT_CHARS_MAX).collect());
        let at_us = SystemClock.now_us();
        let mut history = self.history.lock();
        // Near the clock, like the counter of a dot. So numbers increase even if the last lines, or the file, were lost.
        let number = history.last_key_value().map_or(at_us, |(last, _)| at_us.max(last.saturating_add(1)));
        let event = Event { number, at_us, node: node.into(), kind, subject, detail, by };
        history.insert(number, Arc::new(event));
        keep_last(&mut history);
        drop(history);
        // If the channel is full, the thread has yet to begin, and will find this event too.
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

    /// Adds events of another member, newest first.
    pub(crate) fn add_older(&self, mut older: Vec<Event>) {
        let mut history = self.history.lock();
        // Both nodes have noted that this one has joined. The other one knows who asked for it.
        let has_joined = |event: &Event| event.kind == EventKind::Joined && event.subject == self.node;
        let own = history.values().find(|event| has_joined(event) && event.node == self.node).map(|event| event.number);
        if let (Some(own), true) = (own, older.iter().any(has_joined)) {
            history.remove(&own);
        }
        older.retain(|event| !history.contains_key(&event.number));
        self.has_older.fetch_or(!older.is_empty(), Ordering::AcqRel);
        history.extend(older.into_iter().map(|event| (event.number, Arc::new(event))));
        keep_last(&mut history);
        drop(history);
        let _ = self.wake.try_send(());
    }
}

fn keep_last(history: &mut History) {
    if history.len() > DELETES_MAX {
        thin_out_deletes(history);
    }
    while history.len() > EVENTS_MAX {
        history.pop_first();
    }
}

/// Removes the oldest deletes of the senders that have the most, so that a busy one pushes out only its own.
fn thin_out_deletes(history: &mut History) {
    let mut by_sender: BTreeMap<&str, Vec<u64>> = BTreeMap::new();
    for event in history.values().rev().filter(|event| event.kind == EventKind::Deleted) {
        by_sender.entry(&event.by).or_default().push(event.number);
    }
    let mut newest_first = Vec::from_iter(by_sender.into_values());
    for _ in DELETES_MAX..newest_first.iter().map(Vec::len).sum() {
        let busiest = newest_first.iter_mut().max_by_key(|numbers| (numbers.len(), Reverse(numbers.last().copied())));
        if let Some(oldest) = busiest.and_then(Vec::pop) {
            history.remove(&oldest);
        }
    }
}

/// Reads a file, without damaged lines.
fn read(path: &Path) -> History {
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
    /// Writes the events that are not on disk yet. After an error, the next call tries again.
    fn write(&mut self) {
        let open = self.open.take().filter(|open| open.lines < LINES_MAX);
        match self.write_after(open) {
            Ok(open) => self.open = Some(open),
            Err(error) => tracing::warn!(%error, "the event history cannot be written; it is kept in memory"),
        }
    }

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
        open.last = events.last().map_or(open.last, |event| event.number);
        Ok(open)
    }

    /// Replaces the file. After a crash it has the old or the new content.
    fn replace(&self, text: &[u8]) -> io::Result<File> {
        let path = self.directory.join(FILE);
        replace_with_room(&path, text).map_err(io::Error::other)?;
        File::options().append(true).open(path)
    }
}

/// What happened to a member: kind, name and detail of an event.
type MemberChange = (EventKind, String, String);

/// Finds what has changed about the members, in the order of their names.
///
/// A member that is gone counts as left. If it owned nothing, or if decisions lie between the two topologies, it may
/// also have been declared lost.
pub(crate) fn changes_between(old: &Topology, new: &Topology) -> Vec<MemberChange> {
    let mut changes = Vec::new();
    for before in old.members() {
        match new.member(before.id) {
            Some(after) => {
                changes.extend(role_change(before.role, after));
                changes.extend(move_between(before, after));
            }
            // It was reported when it was declared lost.
            None if before.role == Role::Lost => {}
            None => changes.push((EventKind::Left, before.name.clone(), String::new())),
        }
    }
    for joined in new.members().iter().filter(|member| old.member(member.id).is_none()) {
        let detail = format!("zone {}, weight {}", joined.zone, joined.weight);
        changes.push((EventKind::Joined, joined.name.clone(), detail));
        changes.extend(role_change(Role::Normal, joined));
    }
    if old.places() != new.places() {
        changes.push((EventKind::Moved, String::new(), format!("regions {}", new.places())));
    }
    let recovery = new.epoch().recovery();
    if recovery > old.epoch().recovery() {
        changes.push((EventKind::Recovered, String::new(), format!("recovery {recovery} of the cluster")));
    }
    // The sort is stable: a lost member comes before the node that replaces it under the same name.
    changes.sort_by(|(_, left, _), (_, right, _)| left.cmp(right));
    changes
}

/// Finds the resizes that have begun or ended, with a text for each.
pub(crate) fn resizes_between(old: &Topology, new: &Topology) -> impl Iterator<Item = (EventKind, String)> {
    // A bucket that parts from the default is named without a resize.
    let has_parted = |name, n: Replication| {
        !n.changes() && old.resized(name).is_none() && new.resized(Topology::DEFAULTS).is_some() && !name.is_empty()
    };
    let changed = new.resized_buckets().filter(move |(name, n)| old.resized(name) != Some(*n) && !has_parted(name, *n));
    changed.map(|(name, n)| {
        let (before, after) = (n.before.get(), n.after.get());
        let what = if name == Topology::DEFAULTS { "the default".into() } else { format!("bucket {name}") };
        match n.changes() {
            true => (EventKind::Resizing, format!("{what}, from n={before} to n={after}")),
            false => (EventKind::Resized, format!("{what}, n={after}")),
        }
    })
}

fn role_change(before: Role, after: &TopologyMember) -> Option<MemberChange> {
    let kind = match after.role {
        Role::Normal => EventKind::Staying,
        Role::Leaving => EventKind::Leaving,
        Role::Lost => EventKind::Removed,
    };
    (before != after.role).then(|| (kind, after.name.clone(), String::new()))
}

fn move_between(before: &TopologyMember, after: &TopologyMember) -> Option<MemberChange> {
    let mut details = Vec::new();
    if before.zone != after.zone {
        details.push(format!("from zone {} to {}", before.zone, after.zone));
    }
    if before.weight != after.weight {
        details.push(format!("from weight {} to {}", before.weight, after.weight));
    }
    (!details.is_empty()).then(|| (EventKind::Moved, after.name.clone(), details.join(", ")))
}
