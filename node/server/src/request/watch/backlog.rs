//! Turns the changes that a client has missed into events, so that each event is progress.
//!
//! A write is due once enough replicas have reported it. But its event takes the turn of its first report. The client can then
//! go on after that report, and never waits for an event that is behind the one at which it broke off.

use std::collections::{BTreeSet, HashMap, VecDeque};

use rondo_ring::NodeId;
use rondo_storage::versions::Object;

use super::keys::{Arrival, VisibilityCheck};
use super::log::Change;
use super::place::Point;
use super::{KeyStates, WatchEvent};

/// The memory for the changes that are remembered while one client catches up, in bytes.
pub const CATCH_UP_BYTES: usize = 4 << 20;
/// Size of a remembered change without its key and its object.
const CHANGE_BYTES: usize = 1_200;

/// Which writes of a key get an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reporting {
    EachWrite,
    /// The key is read for its event, so one is enough for all writes that are due.
    LatestState,
}

pub(super) struct Backlog {
    reporting: Reporting,
    /// Where the client goes on.
    start: Point,
    keys: KeyStates,
    changes_max: usize,
    /// The changes that have not had their turn, each with the point before it, in order.
    queue: VecDeque<(Point, Change)>,
    /// The states that are due and wait for their turn, oldest first.
    due: HashMap<String, Vec<Object>>,
}

impl Backlog {
    pub(super) fn new(reporting: Reporting, start: Point) -> Self {
        let changes_max = CATCH_UP_BYTES / CHANGE_BYTES;
        let (keys, queue, due) = (KeyStates::new(changes_max), VecDeque::new(), HashMap::new());
        Self { reporting, start, keys, changes_max, queue, due }
    }

    /// Adds changes that are sorted by their stamps.
    pub(super) fn add(&mut self, changes: &[(NodeId, Change)], evaluate: VisibilityCheck<'_>) {
        self.fit_to(changes);
        for tie in changes.chunk_by(|(_, one), (_, next)| one.stamp == next.stamp) {
            let subjects = BTreeSet::from_iter(tie.iter().map(|(_, change)| (&change.key, change.expired_us)));
            for (node, change) in tie {
                let index = subjects.range(..(&change.key, change.expired_us)).count();
                if !self.start.skips(change.stamp, index, subjects.len()) {
                    self.keys.add(*node, change, Arrival { at_us: change.stamp, id: 0 }, evaluate);
                    self.queue.push_back((Point::before(change.stamp, index, subjects.len()), change.clone()));
                }
            }
        }
        // A member that is back brings earlier changes.
        self.queue.make_contiguous().sort_by_key(|(before, _)| *before);
    }

    /// Remembers fewer changes if they are large.
    fn fit_to(&mut self, changes: &[(NodeId, Change)]) {
        let sizes = changes.iter().map(|(_, change)| CHANGE_BYTES + 5 * change.key.len() + 4 * change.object.len());
        if let Some(bytes) = sizes.sum::<usize>().checked_div(changes.len()) {
            self.changes_max = (CATCH_UP_BYTES / bytes).max(1);
            self.keys.set_max(self.changes_max);
            self.keys.expiries.keep_last(self.changes_max);
        }
    }

    /// Takes out the events that are due at this time, each with the point from which a client goes on after it. No point is
    /// beyond `read_upto`. The events have no id yet.
    pub(super) fn events(&mut self, now_us: u64, read_upto: u64) -> Vec<(WatchEvent, Point)> {
        // A write that reads do not show yet holds up all that follow, but only as many as can be remembered.
        let now_us = if self.queue.len() > 2 * self.changes_max { u64::MAX } else { now_us };
        for (key, object) in self.keys.events(now_us) {
            self.due.entry(key).or_default().push(object);
        }
        let mut events: Vec<(WatchEvent, Point)> = Vec::new();
        while let Some((before, change)) = self.queue.pop_front() {
            // No id lies between two writes of a key with the same stamp, so they get one event, once both are due.
            let mut tied = self.queue.iter().take_while(|(next, _)| *next == before);
            let has_duplicate = tied.any(|(_, other)| other.key == change.key && other.object != change.object);
            let reporting = if has_duplicate { Reporting::LatestState } else { self.reporting };
            let is_held = has_duplicate && change.expired_us.is_none() && self.keys.is_waiting(&change.key);
            match if is_held { None } else { self.event_for(&change, reporting) } {
                Some(event) => {
                    self.drop_same_reports(before, &change);
                    events.push((event, before));
                }
                None if change.expired_us.is_none() && self.keys.is_waiting(&change.key) => {
                    self.queue.push_front((before, change));
                    break;
                }
                // An earlier event has covered it.
                None => {}
            }
            if let Some((_, point)) = events.last_mut() {
                *point = self.point(read_upto);
            }
        }
        events
    }

    /// Drops what other replicas have reported of this key at the same point. A client that has the event could not get past that
    /// point while one of these reports stands for a later write.
    fn drop_same_reports(&mut self, before: Point, change: &Change) {
        let is_same = |(next, other): &(Point, Change)| {
            *next == before && other.key == change.key && other.expired_us == change.expired_us
        };
        while self.queue.front().is_some_and(is_same) {
            self.queue.pop_front();
        }
    }

    fn event_for(&mut self, change: &Change, reporting: Reporting) -> Option<WatchEvent> {
        if change.expired_us.is_some() {
            return self.keys.expiries.event(0, change);
        }
        let (due, reported) = (self.due.get_mut(&change.key)?, Object::decode(&change.object).ok()?);
        let first = due.iter().position(|state| state.dominates(&reported))?;
        let count = if reporting == Reporting::EachWrite { first + 1 } else { due.len() };
        let mut object = Object::default();
        due.drain(..count).for_each(|state| object.merge(state));
        if due.is_empty() {
            self.due.remove(&change.key);
        }
        Some(WatchEvent::new(0, change.key.clone(), object))
    }

    /// The point from which a client goes on that has all events so far.
    pub(super) fn point(&self, read_upto: u64) -> Point {
        let read = Point::after(read_upto);
        self.queue.front().map_or(read, |(before, _)| read.min(*before))
    }

    /// What the client has got last.
    pub(super) fn into_sent(self) -> Sent {
        Sent { bytes_each: CATCH_UP_BYTES / self.changes_max, keys: self.keys }
    }
}

/// The last events of a client that has caught up. Live events may repeat them.
pub struct Sent {
    /// Their keys and states.
    pub keys: KeyStates,
    bytes_each: usize,
}

impl Sent {
    /// About the memory that this takes.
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
    fn read(all: &[(NodeId, Change)], reporting: Reporting, start: Point) -> Vec<(WatchEvent, Point)> {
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
            let (mut point, mut told) = (Point::default(), HashMap::<String, Object>::new());
            while let Some((event, next)) = read(&all, reporting, point).into_iter().next() {
                assert!(next > point, "seed {seed}: stuck at {point:?}");
                told.entry(event.key).or_default().merge(event.object);
                point = Point::of_id(next.id(999), 999).unwrap();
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
        let keys = read(&all, Reporting::LatestState, Point::default()).into_iter().map(|(event, _)| event.key);
        assert_eq!(Vec::from_iter(keys), Vec::from_iter((1..=30).map(|key| key.to_string())));
    }

    #[test]
    fn the_changes_of_a_stamp_come_again_if_one_has_gone() {
        let all = [(1, "a"), (2, "b"), (3, "c")].map(|(node, key)| (NodeId(node), change(5, key, 1)));
        let keys = |all, start| Vec::from_iter(read(all, Reporting::LatestState, start).into_iter().map(|it| it.0.key));
        assert_eq!(keys(&all, Point::before(5, 1, 3)), ["b", "c"]);
        assert_eq!(keys(&all[1..], Point::before(5, 1, 3)), ["b", "c"]);
    }
}
