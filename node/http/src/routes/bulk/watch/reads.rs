//! Reads the keys of a watch's events, where the event alone is not enough.
//!
//! An event carries only a *summary* of its object (the versions without their values), as one replica has reported it.
//! The key must be read:
//!
//! - for every event, if the client asks for values;
//! - for an expiry or an entry of the change feed, because the replica that reports it may have missed a later write.
//!
//! A read can find later writes than its event, and so get *ahead* of the events:
//!
//! 1. A key is written twice, which queues the events 1 and 2.
//! 2. The read for event 1 finds the second value already. The client gets that, and `sent_ahead` records its context.
//! 3. That context covers event 2, so the event is skipped, and the record is removed.
//!
//! The watch's task calls `read_first_keys` on its queued events, `text` for those whose key was read, and
//! `note_passed` when it is done with them. A *gap* event has no key, and only says that events may be missing.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rondo_lines::JsonSpelling;
use rondo_server::panics::contained;
use rondo_server::{WatchEvent, aside};
use rondo_storage::Key;
use rondo_storage::versions::document::LARGE_JSON_BYTES;
use rondo_storage::versions::{CausalContext, Conflict, Object, Sibling};
use tokio::task::JoinSet;

use super::text::{self, ExtraFields};
use crate::admission::siblings::ExpectedSiblings;
use crate::admission::{Class, Permit, budget};
use crate::auth::access::Client;
use crate::problem::Problem;
use crate::request::params::RequestOptions;
use crate::request::path;
use crate::request::retry::retried;
use crate::routes::bulk::dump::{self, CONCURRENT_MAX};
use crate::state::HttpState;

/// The maximum number of keys in [`KeyReader::sent_ahead`]. Beyond it, the client may get the same state twice.
const AHEAD_MAX: usize = 1_024;

/// The result of reading each key: its object, and the permit for the memory that the object takes.
pub(super) type ReadResults = BTreeMap<String, Result<(Object, Permit), Problem>>;

/// The expected size of a key's values.
#[derive(Clone, Copy)]
enum ReadSize {
    Bytes(usize),
    /// Siblings that are so large together that their read must reserve memory in the node's budget first.
    LargeSiblings(ExpectedSiblings),
}

impl ReadSize {
    fn of(summary: &Object) -> Self {
        let bytes = summary.siblings.iter().map(Sibling::summarized_bytes).sum::<u64>() as usize;
        match ExpectedSiblings::of_versions(summary.siblings.len(), bytes) {
            Some(siblings) => Self::LargeSiblings(siblings),
            None => Self::Bytes(bytes),
        }
    }

    /// How much the read takes of `window`, the number of bytes that one request may work on at a time. Keys are read
    /// together only while they fit into it.
    fn part_of(self, window: usize) -> usize {
        match self {
            Self::Bytes(bytes) => bytes,
            // Such a read waits for memory from the node's budget. A request must not wait for that while it holds
            // other memory from it, so the read fills the window, and runs alone.
            Self::LargeSiblings(_) => window,
        }
    }

    /// Obtains the memory for the read, or returns a 429.
    async fn admit(self, state: &HttpState, client: &Client, wait_max: Duration) -> Result<Permit, Problem> {
        match self {
            Self::Bytes(bytes) => state.admit(Class::Response(bytes), client),
            Self::LargeSiblings(siblings) => {
                let memory = state.reservation(client);
                budget::reserve(&memory, siblings.memory_bytes(), wait_max).await?;
                Ok(Permit::Reserved(memory.into()))
            }
        }
    }
}

/// Reads the keys for one watcher.
pub(super) struct KeyReader {
    pub(super) state: Arc<HttpState>,
    pub(super) client: Client,
    pub(super) bucket: String,
    pub(super) options: RequestOptions,
    pub(super) request_id: String,
    /// Set if the events have values. It says whether they are written byte for byte, for easy reading, or both.
    pub(super) values: Option<JsonSpelling>,
    /// For each key whose state the client has got ahead of its events, the writes that this state includes.
    pub(super) sent_ahead: HashMap<String, CausalContext>,
    /// Whether the watch is limited to one group.
    pub(super) is_of_group: bool,
    /// Rare: the bucket has a change feed, but the watch of a group does without it for now, because the majority of
    /// the group's replicas is down. Its events may then report writes that no majority has, and its reads are those of
    /// a watch without a feed.
    pub(super) is_provisional: bool,
}

impl KeyReader {
    /// Whether the key of this event must be read.
    pub(super) fn needs_read(&self, event: &WatchEvent) -> bool {
        let is_gap = event.key.is_empty();
        let may_be_outdated = event.is_from_feed || event.expired_us.is_some();
        !is_gap && (self.values.is_some() || may_be_outdated)
    }

    /// Reads the keys of the first events concurrently, as many as a dump would read at a time. Returns how many events
    /// that covers, and the results.
    pub(super) async fn read_first_keys(&self, events: &[Arc<WatchEvent>]) -> (usize, ReadResults) {
        let (count, sizes) = self.choose_keys(events);
        let options = self.current_options();
        let mut reads = JoinSet::new();

        for (name, size) in sizes {
            // In two cases the read is told which writes the events report, and includes them unless no replica that
            // responds has them:
            // - The watch follows the change feed, for which `current_options` sets `waits_for_repairs`. It gets each
            //   entry only once, so a stale read would never be corrected.
            // - The watch is on a group. Its read may make do with less than a majority, which could miss the writes.
            let must_find_reported = options.waits_for_repairs || self.is_of_group;
            let reported = if must_find_reported { Some(reported_writes(name, &events[..count])) } else { None };

            let key = Key::new(&self.bucket, name).map_err(path::refused);
            let name = name.to_owned();
            let state = self.state.clone();
            let client = self.client.clone();

            let read = async move {
                let memory = retried(|| size.admit(&state, &client, options.timeout)).await?;
                let object = dump::read(&state, &client, &key?, options, reported.as_ref(), None).await?;
                Ok((object, memory))
            };
            reads.spawn(rondo_host::task(async {
                // `contained` turns a panic into an error for this key.
                let result = contained("a watch", read).await.unwrap_or_else(|panicked| Err(panicked.into()));
                (name, result)
            }));
        }

        let results = reads.join_all().await.into_iter().collect();
        (count, results)
    }

    /// Takes events from the front for as long as their keys can be read together. Returns the number of those events,
    /// and the keys to read.
    fn choose_keys<'e>(&self, events: &'e [Arc<WatchEvent>]) -> (usize, BTreeMap<&'e str, ReadSize>) {
        let window = self.state.shared.budget.window();
        let mut sizes = BTreeMap::<&str, ReadSize>::new();

        for (index, event) in events.iter().enumerate() {
            if !self.needs_read(event) || self.was_sent(event) {
                continue;
            }

            let size = ReadSize::of(&event.object);
            let chosen_bytes: usize = sizes.values().map(|size| size.part_of(window)).sum();
            let fits = sizes.len() < CONCURRENT_MAX && chosen_bytes + size.part_of(window) <= window;

            // The first key is read however large it is.
            if !fits && !sizes.is_empty() {
                return (index, sizes);
            }
            sizes.insert(&event.key, size);
        }
        (events.len(), sizes)
    }

    /// The options for the next reads. They are derived anew each time, because a watch can outlast any change of the
    /// bucket's properties.
    fn current_options(&self) -> RequestOptions {
        let bucket = self.state.service().bucket(&self.bucket);
        let options = RequestOptions { r: bucket.r, quorum: bucket.quorum, ..self.options };

        if bucket.keep_changes.is_some() && !self.is_provisional {
            // No later event would correct a stale read for a client that follows the change feed. So the read needs a
            // majority (`follower_quorum`). `for_follower` also rules out fallbacks, and makes the read wait for its
            // read repairs, so that a majority has what the client gets.
            RequestOptions { r: bucket.follower_quorum(), ..options }.for_follower(&bucket)
        } else if self.is_of_group {
            // The watch of a group must be as available as a GET. So the read tries a majority first, and falls back to
            // the bucket's R.
            options.preferring_a_majority(&bucket)
        } else {
            options.with_a_majority(&bucket)
        }
    }

    /// The text of an event whose key was read, or `None` if it would tell the client nothing new. Records the state as
    /// sent. If the read has failed, the text has the event's own summary and the error.
    pub(super) async fn text(&mut self, event: &Arc<WatchEvent>, reads: &ReadResults) -> Option<Bytes> {
        if self.was_sent(event) {
            return None;
        }

        let read = reads.get(&event.key)?;
        let object = match read {
            Ok((object, _)) => object,
            Err(_) => &event.object,
        };

        // An expiry is dropped if the read shows that the value had been replaced, deleted or renewed.
        let conflict = self.state.service().bucket(&self.bucket).conflict;
        if let Some(at_us) = event.expired_us
            && !has_expired(&event.object, object, at_us, conflict)
        {
            return None;
        }
        self.note_sent(event, object);

        let extra = match (read, self.values) {
            (Err(problem), _) => ExtraFields::Error { problem, request_id: &self.request_id },
            (Ok(_), None) => ExtraFields::Nothing,
            (Ok((_, memory)), Some(spelling)) if object.values_bytes() > LARGE_JSON_BYTES => {
                return Some(self.large_text(event, object, memory, spelling).await);
            }
            (Ok(_), Some(spelling)) => ExtraFields::Values(spelling),
        };
        Some(text::change(&self.state, &self.bucket, event, object, &extra))
    }

    /// Renders an event with large values on another thread.
    async fn large_text(
        &self,
        event: &Arc<WatchEvent>,
        object: &Object,
        memory: &Permit,
        spelling: JsonSpelling,
    ) -> Bytes {
        let state = self.state.clone();
        let bucket = self.bucket.clone();
        let event = event.clone();
        let object = object.clone();

        let bytes = object.values_bytes();
        let render = move || text::change(&state, &bucket, &event, &object, &ExtraFields::Values(spelling));
        let text = aside(bytes, render).await;

        // The memory of large siblings stays reserved until the text is sent. Otherwise each slow watcher would keep an
        // uncounted copy of them.
        match memory {
            Permit::Reserved(reservation) => Permit::Reserved(reservation.clone()).attach(text),
            _ => text,
        }
    }

    /// Notes that the client gets `object` for this event, and remembers it if it has later writes than the event.
    fn note_sent(&mut self, event: &WatchEvent, object: &Object) {
        self.sent_ahead.remove(&event.key);

        let is_ahead = event.expired_us.is_none() && !event.object.context.covers(&object.context);
        if is_ahead && self.sent_ahead.len() < AHEAD_MAX {
            self.sent_ahead.insert(event.key.clone(), object.context.clone());
        }
    }

    /// Forgets each key whose events have now caught up with the state that was sent ahead.
    pub(super) fn note_passed(&mut self, events: &[Arc<WatchEvent>]) {
        for event in events {
            if self.sent_ahead.get(&event.key).is_some_and(|sent| event.object.context.covers(sent)) {
                self.sent_ahead.remove(&event.key);
            }
        }
    }

    /// Whether the client has already got the write of this event, with an earlier event.
    pub(super) fn was_sent(&self, event: &WatchEvent) -> bool {
        // An expiry is not a write, so no context covers it.
        if event.expired_us.is_some() {
            return false;
        }
        self.sent_ahead.get(&event.key).is_some_and(|sent| sent.covers(&event.object.context))
    }
}

/// All writes to `key` that these events report.
fn reported_writes(key: &str, events: &[Arc<WatchEvent>]) -> CausalContext {
    let mut writes = CausalContext::default();
    for event in events {
        if event.key == key {
            writes.join(&event.object.context);
        }
    }
    writes
}

/// Whether readers really lose a value at `at_us`. `reported` is the object of the replica that reports the expiry, and
/// `read` is what a read of the key has found since.
///
/// Say a replica reports that `v` expires at 10:00, but has missed a renewal until 11:00. The read finds no version
/// that expires at 10:00, so the event is dropped.
fn has_expired(reported: &Object, read: &Object, at_us: u64, conflict: Conflict) -> bool {
    // The ETag must change at that time. It does not if readers never got the version, such as one that lost to a later
    // writer.
    let was_shown = reported.etag(at_us.saturating_sub(1), conflict) != reported.etag(at_us, conflict);

    // The version must not have been replaced. Usually the read still finds it. If it does not, the context tells why:
    // a write that has replaced the version covers it, whereas reaping removes the key with its context, and leaves no
    // value.
    let is_still_there = read.siblings.iter().any(|sibling| sibling.metadata.expires_us == at_us);
    let was_reaped = !read.context.covers(&reported.context) && read.shown(at_us, conflict).next().is_none();
    was_shown && (is_still_there || was_reaped)
}

#[cfg(test)]
mod tests {
    use rondo_storage::versions::{ActorId, Dot, Metadata};

    use super::*;

    fn written(
        mut object: Object,
        seen: &CausalContext,
        counter: u64,
        value: Option<&'static str>,
        expires_us: u64,
    ) -> Object {
        let (dot, metadata) =
            (Dot { actor: ActorId(counter), counter }, Metadata { expires_us, ..Metadata::default() });
        object.update(seen, Sibling { dot, value: value.map(Bytes::from), metadata });
        object
    }

    #[test]
    fn a_replica_that_has_missed_a_write_reports_no_expiry() {
        let nothing = CausalContext::default();
        let old = written(Object::default(), &nothing, 1, Some("old"), 10);
        let later = |value, expires_us| written(old.clone(), &old.context, 2, value, expires_us);
        let beside = written(old.clone(), &nothing, 2, Some("sibling"), 0);
        let reads = [old.clone(), Object::default(), beside.clone(), later(Some("new"), 20), later(None, 0)];
        assert_eq!(
            reads.map(|read| has_expired(&old, &read, 10, Conflict::Siblings)),
            [true, true, true, false, false]
        );
        assert!(!has_expired(&beside, &beside, 10, Conflict::Lww), "no reader got the value");
    }
}
