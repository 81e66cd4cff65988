//! Turns the changes that a resuming client has missed into events, each with a position from which to resume again.
//!
//! The caller reads the changes from the replicas, adds them to a `Backlog`, and takes out the events. A change is a
//! write, or the expiry of a value. Each replica *reports* a write separately, under its own *stamp* (a time in µs).
//!
//! A write's event is *due* once so many replicas have reported it that reads show it, or once it has waited five
//! seconds. But events are sent in the order of their first reports, so that a client has every event before its
//! position. An event that is not due therefore holds up all later ones. For example, if reads need two holders:
//!
//! ```text
//! stamp   report      result
//! 10      n1: key x   x waits for a second report
//! 11      n1: key y   y waits too
//! 12      n2: key y   y is due, but is held up by x
//! 14      n2: key x   x is sent (resume after 10), and then y (resume after 14)
//! ```
//!
//! After x, the client cannot resume after 14, or it would miss y. Its position, or *point*, is always just before the
//! first report that is still queued.
//!
//! Rarely, changes have the same stamp, because they are from different disks. They are *tied*, and are ordered by
//! their keys. A point (`ChangePosition`) can lie between them. If keys a, b and c all change at stamp 8, the point
//! before b is "after all of stamp 7, and after 1 of the 3 changes of stamp 8".

use std::collections::{BTreeSet, HashMap, VecDeque};

use rondo_ring::NodeId;
use rondo_storage::versions::Object;

use super::keys::{Arrival, VisibilityCheck};
use super::log::Change;
use super::position::ChangePosition;
use super::{KeyStates, WatchEvent};

/// The memory for the changes that are remembered while one client catches up, in bytes.
pub const CATCH_UP_BYTES: usize = 4 << 20;
/// Size of a remembered change without its key and its object.
const CHANGE_BYTES: usize = 1_200;
/// The memory that a remembered change is assumed to take for each byte of its key, and of its encoded object.
const BYTES_PER_KEY_BYTE: usize = 5;
const BYTES_PER_OBJECT_BYTE: usize = 4;

/// Whether the client gets an event for each write of a key. Despite the name, this is unrelated to the replicas'
/// reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reporting {
    /// Every write gets its own event. This is used for the members' in-memory logs of recent writes.
    EachWrite,
    /// All writes that are due share one event, because the key is read afresh when the event is sent. This is used for
    /// a change feed.
    LatestState,
}

/// The changes that have been read for one client, but have not become events yet.
///
/// Each report goes into both `keys` and `queue`. When `keys` finds that a write is due, its object moves to `due`.
/// When a report of that write reaches the front of `queue`, the object leaves `due` as an event.
pub(super) struct Backlog {
    reporting: Reporting,
    /// Where the client resumes.
    start: ChangePosition,
    /// Counts the reports of each write, and decides when its event is due. It also remembers the latest events, so
    /// that a late report does not cause a second one.
    keys: KeyStates,
    /// How many changes fit into `CATCH_UP_BYTES`.
    changes_max: usize,
    /// One item for each report that has not been handled, in order, each with the point before it. It decides the
    /// order of the events, while `due` supplies their contents.
    queue: VecDeque<(ChangePosition, Change)>,
    /// For each key, the *states* (the object after a write) whose events are due but wait for earlier changes in
    /// `queue`, oldest first.
    due: HashMap<String, Vec<Object>>,
}

impl Backlog {
    pub(super) fn new(reporting: Reporting, start: ChangePosition) -> Self {
        let changes_max = CATCH_UP_BYTES / CHANGE_BYTES;
        Self {
            reporting,
            start,
            keys: KeyStates::new(changes_max),
            changes_max,
            queue: VecDeque::new(),
            due: HashMap::new(),
        }
    }

    /// Adds changes that are sorted by their stamps, each with the node that has reported it. `visibility_of` tells
    /// whether reads show a write, given the nodes that have it.
    pub(super) fn add(&mut self, changes: &[(NodeId, Change)], visibility_of: VisibilityCheck<'_>) {
        self.fit_limit_to(changes);

        for tied in changes.chunk_by(|(_, one), (_, next)| one.stamp == next.stamp) {
            // Usually `tied` has one change, whose index is 0. Otherwise the `subjects` are the distinct keys, with a
            // key's write and its expiry counted separately. If n1 reports a and b, and n2 reports b, then a has index
            // 0, and both reports of b have index 1.
            let subjects = BTreeSet::from_iter(tied.iter().map(|(_, change)| (&change.key, change.expired_us)));

            for (node, change) in tied {
                let index = subjects.range(..(&change.key, change.expired_us)).count();
                // The client already has the changes before its starting point.
                if self.start.skips(change.stamp, index, subjects.len()) {
                    continue;
                }

                // Count the report. The five seconds of waiting for further ones begin at its stamp. `id` is unused,
                // because the positions come from `queue`. `keys.add` ignores expiries, which are due at once.
                self.keys.add(*node, change, Arrival { at_us: change.stamp, id: 0 }, visibility_of);
                let before = ChangePosition::before(change.stamp, index, subjects.len());
                self.queue.push_back((before, change.clone()));
            }
        }

        // A member that was unreachable can bring changes that are earlier than those in the queue.
        self.queue.make_contiguous().sort_by_key(|(before, _)| *before);
    }

    /// Sets the number of remembered changes so that changes of this size fit into [`CATCH_UP_BYTES`].
    fn fit_limit_to(&mut self, changes: &[(NodeId, Change)]) {
        if changes.is_empty() {
            return;
        }

        let total_bytes: usize = changes.iter().map(|(_, change)| remembered_bytes(change)).sum();
        let mean_bytes = total_bytes / changes.len();

        self.changes_max = (CATCH_UP_BYTES / mean_bytes).max(1);
        self.keys.set_max(self.changes_max);
        self.keys.expiries.keep_last(self.changes_max);
    }

    /// Takes out the events that can be sent, each with the point from which a client resumes after it. Their ids are
    /// 0, because the caller assigns them.
    ///
    /// `now_us` is compared with the stamps, to end the wait of a write that too few replicas have reported. No point
    /// is beyond `read_upto`, the stamp up to which all replicas have been read.
    pub(super) fn events(&mut self, now_us: u64, read_upto: u64) -> Vec<(WatchEvent, ChangePosition)> {
        // A waiting write makes the queue grow behind it. If the queue is too long, the time is set to infinity, which
        // makes every waiting write due.
        let is_overfull = self.queue.len() > 2 * self.changes_max;
        let now_us = if is_overfull { u64::MAX } else { now_us };
        // Collect the writes that have become due, in any order. The loop below sends them in the order of `queue`.
        for (key, object) in self.keys.events(now_us) {
            self.due.entry(key).or_default().push(object);
        }

        let mut events: Vec<(WatchEvent, ChangePosition)> = Vec::new();
        while let Some((before, change)) = self.queue.pop_front() {
            // Usually the change gets its own event, if it is due. Rarely, its key has two different writes at one
            // stamp. A client cannot resume between those, so they wait until no write of the key awaits reports, and
            // then share one event.
            let event = if !self.has_tied_write(before, &change) {
                self.event_for(&change, self.reporting)
            } else if self.awaits_reports(&change) {
                None
            } else {
                self.event_for(&change, Reporting::LatestState)
            };

            match event {
                Some(event) => {
                    self.drop_same_reports(before, &change);
                    // `before` is only a placeholder, which the end of this iteration replaces.
                    events.push((event, before));
                }
                // The write is not due yet, and holds up all later changes.
                None if self.awaits_reports(&change) => {
                    self.queue.push_front((before, change));
                    break;
                }
                // An earlier event has covered this change.
                None => {}
            }

            // After the latest event, the client can resume behind everything that has left the queue so far.
            if let Some((_, point)) = events.last_mut() {
                *point = self.point(read_upto);
            }
        }

        events
    }

    /// Whether the change is a write, and some write of its key, not necessarily this one, is not due yet.
    fn awaits_reports(&self, change: &Change) -> bool {
        change.expired_us.is_none() && self.keys.is_waiting(&change.key)
    }

    /// Whether a replica has reported a different state of the same key at the same point. `change` has just been taken
    /// from the front of the queue.
    fn has_tied_write(&self, before: ChangePosition, change: &Change) -> bool {
        let mut tied = self.queue.iter().take_while(|(point, _)| *point == before);
        tied.any(|(_, other)| other.key == change.key && other.object != change.object)
    }

    /// Drops what other replicas have reported of this key at the same point, because the event that was just made
    /// covers it.
    ///
    /// Say n1 and n2 both report a write of x at stamp 8, and a later write of x is not due yet. If n2's report stayed
    /// in the queue, `awaits_reports` would make it wait for that later write. The client's position would then stay
    /// before stamp 8, although the client has that event.
    fn drop_same_reports(&mut self, before: ChangePosition, change: &Change) {
        while let Some((point, other)) = self.queue.front() {
            let is_same = *point == before && other.key == change.key && other.expired_us == change.expired_us;
            if !is_same {
                break;
            }
            self.queue.pop_front();
        }
    }

    /// Builds the event for a change, and removes the states that it covers from `due`. `None` if the change is not due
    /// yet, or an earlier event has covered it.
    fn event_for(&mut self, change: &Change, reporting: Reporting) -> Option<WatchEvent> {
        if change.expired_us.is_some() {
            // This returns an event for the first report of an expiry, and `None` for further ones.
            return self.keys.expiries.event(0, change);
        }

        let due = self.due.get_mut(&change.key)?;
        let reported = Object::decode(&change.object).ok()?;
        // Find the oldest due state that includes the reported write, or replaces it (`dominates`).
        let first_covering = due.iter().position(|state| state.dominates(&reported))?;

        let count = match reporting {
            Reporting::EachWrite => first_covering + 1,
            Reporting::LatestState => due.len(),
        };
        let mut object = Object::default();
        for state in due.drain(..count) {
            object.merge(state);
        }

        if due.is_empty() {
            self.due.remove(&change.key);
        }
        Some(WatchEvent::new(0, change.key.clone(), object))
    }

    /// The point from which a client resumes if it has all events so far.
    pub(super) fn point(&self, read_upto: u64) -> ChangePosition {
        let end_of_read = ChangePosition::after(read_upto);
        match self.queue.front() {
            Some((before_next, _)) => end_of_read.min(*before_next),
            None => end_of_read,
        }
    }

    /// Ends the backlog, and keeps only the memory of the client's last events.
    pub(super) fn into_sent(self) -> SentEvents {
        SentEvents { bytes_each: CATCH_UP_BYTES / self.changes_max, keys: self.keys }
    }
}

/// Estimates the memory that a change takes while it is remembered.
fn remembered_bytes(change: &Change) -> usize {
    CHANGE_BYTES + BYTES_PER_KEY_BYTE * change.key.len() + BYTES_PER_OBJECT_BYTE * change.object.len()
}

/// The last events of a client that has caught up. They are kept to filter out the live events that repeat them.
pub struct SentEvents {
    /// Their keys and states.
    pub keys: KeyStates,
    bytes_each: usize,
}

impl SentEvents {
    /// An estimate of the memory that this takes.
    pub fn bytes(&self) -> usize {
        self.keys.remembered() * self.bytes_each
    }

    /// Forgets the earlier half.
    pub fn halve(&mut self) {
        self.keys.keep_last(self.keys.remembered() / 2);
    }
}

#[cfg(test)]
mod tests {
    use rondo_coordinator::Visibility;
    use rondo_ring::Random;
    use rondo_storage::versions::{ActorId, Dot, Metadata, Sibling};

    use super::*;

    fn change(stamp: u64, key: &str, counter: u64) -> Change {
        let mut object = Object::default();
        for counter in 1..=counter {
            let (dot, seen) = (Dot { actor: ActorId(1), counter }, object.context.clone());
            object.update(&seen, Sibling { dot, value: Some("v".into()), metadata: Metadata::default() });
        }
        Change { stamp, key: key.into(), object: object.encode(), expired_us: None }
    }

    /// Reads the changes after a point in pages of ten stamps, with three replicas and R = 2.
    fn read(
        all: &[(NodeId, Change)],
        reporting: Reporting,
        start: ChangePosition,
    ) -> Vec<(WatchEvent, ChangePosition)> {
        let evaluate =
            |_: &str, has: &[NodeId]| if has.len() > 1 { Visibility::Everywhere } else { Visibility::Partial };
        let (mut backlog, mut events) = (Backlog::new(reporting, start), Vec::new());
        let last = all.last().unwrap().1.stamp;
        for after in (start.stamp..last).step_by(10) {
            let page = all.iter().filter(|(_, change)| (after + 1..=after + 10).contains(&change.stamp));
            backlog.add(&Vec::from_iter(page.cloned()), &evaluate);
            events.extend(backlog.events(if after + 10 < last { after } else { u64::MAX }, after + 10));
        }
        assert!(backlog.queue.is_empty() && backlog.due.is_empty());
        events
    }

    /// Each replica stores the writes in its own order, with the same stamps as the others. The third one misses some.
    #[test]
    fn a_client_that_breaks_off_after_each_event_gets_every_write() {
        for (seed, reporting) in (0..40).zip([Reporting::EachWrite, Reporting::LatestState].into_iter().cycle()) {
            let (mut random, mut all) = (Random::new(seed), Vec::new());
            for node in 0..3 {
                let mut counters = [0; 12];
                for stamp in 1 + random.below(15)..100 {
                    let key = random.index(counters.len());
                    counters[key] += 1;
                    if counters[key] <= 2 && (node < 2 || random.below(2) == 0) {
                        all.push((NodeId(node), change(stamp, &key.to_string(), counters[key])));
                    }
                }
            }
            all.sort_by_key(|(_, change)| change.stamp);
            let (mut point, mut told) = (ChangePosition::default(), HashMap::<String, Object>::new());
            while let Some((event, next)) = read(&all, reporting, point).into_iter().next() {
                assert!(next > point, "seed {seed}: stuck at {point:?}");
                told.entry(event.key).or_default().merge(event.object);
                point = ChangePosition::of_id(next.id(999), 999).unwrap();
            }
            let is_told = |change: &Change| told[&change.key].dominates(&Object::decode(&change.object).unwrap());
            assert!(all.iter().all(|(_, change)| is_told(change)), "seed {seed}");
        }
    }

    #[test]
    fn a_write_has_one_event_although_its_replicas_are_pages_apart() {
        let reports =
            |node: u64| (1..=30).map(move |key| (NodeId(node.into()), change(25 * node + key, &key.to_string(), 1)));
        let mut all = Vec::from_iter((0..3).flat_map(reports));
        all.sort_by_key(|(_, change)| change.stamp);
        let keys =
            read(&all, Reporting::LatestState, ChangePosition::default()).into_iter().map(|(event, _)| event.key);
        assert_eq!(Vec::from_iter(keys), Vec::from_iter((1..=30).map(|key| key.to_string())));
    }

    #[test]
    fn the_changes_of_a_stamp_come_again_if_one_has_gone() {
        let all = [(1, "a"), (2, "b"), (3, "c")].map(|(node, key)| (NodeId(node), change(5, key, 1)));
        let keys = |all, start| Vec::from_iter(read(all, Reporting::LatestState, start).into_iter().map(|it| it.0.key));
        assert_eq!(keys(&all, ChangePosition::before(5, 1, 3)), ["b", "c"]);
        assert_eq!(keys(&all[1..], ChangePosition::before(5, 1, 3)), ["b", "c"]);
    }
}
