//! Turns the replicas' reports of a write into one event for watchers, which is sent once reads show the write.
//!
//! Each replica *reports* the state of a key after every write that it stores. An event at the first report would be
//! too soon: a client that then reads the key could still get the old value. So the write *waits*, and collects
//! *holders*, the nodes that have it. With N = 3 and R = 2:
//!
//! 1. A reports write x. A read from B and C would miss it (`Visibility::Partial`), so it waits.
//! 2. B reports x, or a state that *dominates* it, which means that it contains or replaces all its writes. No read can
//!    miss x (`Everywhere`), so its event is *due*.
//! 3. C reports x. It has had its event, so the report is ignored.
//!
//! A write does not wait for replicas that are down: its event is also due once all that are up have it
//! (`AmongThoseUp`), or after five seconds. Such an event is *early*, because a read can still miss the write. It is
//! repeated for each further replica that reports, until the write is `Everywhere`. So a client that reads the key
//! after each event always ends up with the last value.
//!
//! The caller passes reports (`Change`s) to `add`, and takes the due events from `events`. A write moves from `waiting`
//! to `sent`, and a copy of its event lies in `due` until it is taken. The live watchers of a bucket share one
//! `KeyStates`, and a client that catches up on missed events has its own.
//!
//! Reports come from each node's *log* of recent writes, where each has a *stamp*, a time in µs. An event's *id* is a
//! stamp from which a client can resume.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::Arc;

use rondo_coordinator::Visibility;
use rondo_ring::NodeId;
use rondo_storage::versions::Object;

use super::WatchEvent;
use super::expiries::ReportedExpiries;
use super::log::Change;

/// How long an event waits for further replicas, in µs. By then a write with the default timeout has its response.
const PATIENCE_US: u64 = 5_000_000;
/// Maximum number of waiting writes of one key. Each report is compared with all of them.
const WAITING_OF_KEY_MAX: usize = 1_024;

/// Tells whether reads show a write of a key, given the nodes that have the write. The results are ordered:
/// `Partial < AmongThoseUp < Everywhere`.
pub(super) type VisibilityCheck<'a> = &'a dyn Fn(&str, &[NodeId]) -> Visibility;

/// When a report arrives.
#[derive(Clone, Copy, Debug)]
pub(super) struct Arrival {
    /// The time in µs, by the clock that [`KeyStates::events`] gets.
    pub(super) at_us: u64,
    /// A stamp before the report's own. A client that resumes from this id gets the write.
    pub(super) id: u64,
}

/// What is known of the most recently written keys. If a replica is so late that the key has been forgotten, watchers
/// get the write again.
#[derive(Default)]
pub struct KeyStates {
    /// Maximum length of `order` and of `arrivals`.
    changes_max: usize,
    /// The last event of each key.
    sent: HashMap<String, LastEvent>,
    /// The number and the key of each event, oldest first. It decides which keys `sent` forgets.
    order: VecDeque<(u64, String)>,
    /// For each key, the writes that reads can still miss, oldest first.
    waiting: HashMap<String, Vec<WaitingWrite>>,
    /// The key and the first report of each waiting write, by the write's number. It has exactly the writes in
    /// `waiting`, so its first entry is the first write in that key's list.
    arrivals: BTreeMap<u64, (String, Arrival)>,
    /// The last sequence number that was given to an event or to a waiting write. These numbers only record their
    /// order.
    last_number: u64,
    /// The keys and states that the next call of [`Self::events`] returns.
    due: Vec<(String, Object)>,
    /// The latest expiries of values that have had an event. The caller adds them, because `add` handles only writes.
    pub(super) expiries: ReportedExpiries,
}

/// The last event of a key.
#[derive(Default)]
struct LastEvent {
    number: u64,
    /// The merge of all writes that have had an event.
    object: Object,
    /// Set while the event is *early*, that is, while a read can still miss one of its writes. It lists the nodes that
    /// are known to have all of `object`.
    early_holders: Option<Vec<NodeId>>,
}

impl LastEvent {
    fn is_early(&self) -> bool {
        self.early_holders.is_some()
    }

    /// Whether the event is early, and this node is not known to have all of its writes.
    fn awaits(&self, node: NodeId) -> bool {
        self.early_holders.as_ref().is_some_and(|holders| !holders.contains(&node))
    }
}

/// A write that has had no event yet, because reads can still miss it.
struct WaitingWrite {
    number: u64,
    object: Object,
    /// The nodes that have reported it, or a later state.
    holders: Vec<NodeId>,
}

impl KeyStates {
    /// Remembers up to this many changes.
    pub(super) fn new(changes_max: usize) -> Self {
        Self { changes_max, ..Self::default() }
    }

    pub(super) fn set_max(&mut self, changes_max: usize) {
        self.changes_max = changes_max;
    }

    /// The number of remembered writes or of remembered expiries, whichever is higher.
    pub(super) fn remembered(&self) -> usize {
        self.order.len().max(self.expiries.count())
    }

    /// Forgets all but the latest events, and frees their memory. Call it only while no write is waiting.
    pub(super) fn keep_last(&mut self, count: usize) {
        self.set_max(count);
        self.forget_oldest();
        self.expiries.keep_last(count);

        self.sent.shrink_to_fit();
        self.order.shrink_to_fit();
        self.waiting.shrink_to_fit();
    }

    /// Whether a write of this key has had no event yet, because reads can still miss it.
    pub(super) fn is_waiting(&self, key: &str) -> bool {
        self.waiting.contains_key(key)
    }

    /// Adds a node's report of a write. Expiries are ignored.
    pub(super) fn add(&mut self, node: NodeId, change: &Change, arrival: Arrival, visibility_of: VisibilityCheck<'_>) {
        if change.expired_us.is_some() {
            return;
        }
        let key = &change.key;
        let Ok(object) = Object::decode(&change.object) else { return };

        let has_had_event = self.sent.get(key).is_some_and(|sent| sent.object.dominates(&object));
        if has_had_event {
            return self.add_late(node, key, &object, visibility_of);
        }

        let mut writes = self.waiting.remove(key).unwrap_or_default();
        // Comparing the contexts first is a quick way to rule out most of the waiting writes.
        let is_known = writes.iter().any(|write| write.object.context == object.context && write.object == object);
        if !is_known {
            self.last_number += 1;
            self.arrivals.insert(self.last_number, (key.clone(), arrival));

            // Say B has reported y, which replaces x, and only now does A report x. Then B counts as a holder of x too.
            // The reporting node itself is added below.
            let holders = match writes.iter().find(|write| write.object.dominates(&object)) {
                Some(later) => later.holders.iter().copied().filter(|holder| *holder != node).collect(),
                None => Vec::new(),
            };
            writes.push(WaitingWrite { number: self.last_number, holders, object: object.clone() });
        }

        // The node becomes a holder of every waiting write that its report dominates (contains or replaces). A write is
        // due once reads show it, or all replicas that are up have it.
        let mut must_make_room = writes.len() > WAITING_OF_KEY_MAX;
        writes.retain_mut(|write| {
            let mut visibility = Visibility::Partial;
            if !write.holders.contains(&node) && object.dominates(&write.object) {
                write.holders.push(node);
                visibility = visibility_of(key, &write.holders);
            }

            // Rare: if too many are waiting, the first, which is the oldest, is due in any case.
            let is_due = must_make_room || visibility > Visibility::Partial;
            must_make_room = false;
            if is_due {
                self.make_due(key, write, visibility);
            }
            !is_due
        });

        self.keep_waiting(key, writes);
    }

    /// Adds a report of writes that have already had their event. If that was early, and the node is not one of its
    /// holders yet, the event is repeated, because a read may show more than it did before.
    fn add_late(&mut self, node: NodeId, key: &str, object: &Object, visibility_of: VisibilityCheck<'_>) {
        let Some(sent) = self.sent.get_mut(key) else { return };
        let Some(holders) = &mut sent.early_holders else { return };
        if holders.contains(&node) {
            return;
        }

        // The event may merge several writes. A node that reports only some of them does not become a holder, but still
        // causes a repetition.
        if object.dominates(&sent.object) {
            holders.push(node);
        }
        if visibility_of(key, holders) == Visibility::Everywhere {
            sent.early_holders = None;
        }

        self.due.push((key.to_owned(), sent.object.clone()));
    }

    /// Handles a gap in a node's log. The node may have stored writes without reporting them, so the early events that
    /// were waiting for its report are repeated.
    pub(super) fn note_gap(&mut self, node: NodeId) {
        for (key, sent) in &self.sent {
            if sent.awaits(node) {
                self.due.push((key.clone(), sent.object.clone()));
            }
        }
    }

    /// Takes out the events that are due at this time, as keys with their states.
    pub(super) fn events(&mut self, now_us: u64) -> Vec<(String, Object)> {
        // The oldest waiting write gets an early event if it has waited too long, or if too many are waiting.
        while let Some((_, (key, arrival))) = self.arrivals.first_key_value() {
            let has_waited_too_long = arrival.at_us.saturating_add(PATIENCE_US) <= now_us;
            let are_too_many = self.arrivals.len() > self.changes_max;
            if !has_waited_too_long && !are_too_many {
                break;
            }

            let (key, mut writes) = self.waiting.remove_entry(key).expect("invariant: each arrival has its write");
            let oldest = writes.remove(0);
            self.make_due(&key, &oldest, Visibility::Partial);
            self.keep_waiting(&key, writes);
        }

        std::mem::take(&mut self.due)
    }

    /// The id for the next events, if the logs have been read up to this stamp.
    ///
    /// It stays before the oldest waiting write. Say the logs are read up to 100, and a write from 90 still waits. A
    /// client that resumed from 100 would never get its event, so the id is below 90.
    pub(super) fn id(&self, read_upto: u64) -> u64 {
        match self.arrivals.values().next() {
            Some((_, oldest)) => oldest.id.min(read_upto),
            None => read_upto,
        }
    }

    /// Adapts a live event for a client that has just caught up. `self` has the events that the client got while it did
    /// so. Returns `None` if the live event tells it nothing new, and otherwise merges the two states, so that the
    /// client never goes back to an older one.
    pub fn adapt_live_event(&self, event: Arc<WatchEvent>) -> Option<Arc<WatchEvent>> {
        // An event without a key tells the client that events may be missing. It is passed on, and so is an expiry that
        // the client has not had.
        let is_gap = event.key.is_empty();
        if is_gap || event.expired_us.is_some() {
            return if self.expiries.has(&event) { None } else { Some(event) };
        }

        let object = self.merge_if_new(&event.key, event.object.clone())?;
        let merged = WatchEvent::new(event.id, event.key.clone(), object);
        Some(Arc::new(WatchEvent { is_from_feed: event.is_from_feed, ..merged }))
    }

    /// Whether the last event of a key may have come before reads show its write. True if the key is not remembered.
    pub(super) fn is_early(&self, key: &str) -> bool {
        self.sent.get(key).is_none_or(LastEvent::is_early)
    }

    /// Whether a node's report of this state would add nothing. That is so if the node already counts as a holder of
    /// such a waiting write, or if the state has had its event and that event does not await this node.
    pub(super) fn is_report_redundant(&self, node: NodeId, key: &str, object: &Object) -> bool {
        if let Some(writes) = self.waiting.get(key)
            && writes.iter().any(|write| write.holders.contains(&node) && write.object.dominates(object))
        {
            return true;
        }

        self.sent.get(key).is_some_and(|sent| !sent.awaits(node) && sent.object.dominates(object))
    }

    /// Merges the state of a live event with the key's last event. Returns `None` if the live event adds nothing. After
    /// an early event, even the same state is passed on, because a read may show more by now.
    fn merge_if_new(&self, key: &str, mut object: Object) -> Option<Object> {
        let Some(sent) = self.sent.get(key) else { return Some(object) };
        if !sent.is_early() && sent.object.dominates(&object) {
            return None;
        }

        object.merge(sent.object.clone());
        Some(object)
    }

    /// Puts a key's writes back into `waiting`, except those that an event has covered.
    fn keep_waiting(&mut self, key: &str, mut writes: Vec<WaitingWrite>) {
        if let Some(sent) = self.sent.get(key) {
            for covered in writes.extract_if(.., |write| sent.object.dominates(&write.object)) {
                self.arrivals.remove(&covered.number);
            }
        }

        if !writes.is_empty() {
            self.waiting.insert(key.to_owned(), writes);
        }
    }

    /// Ends the wait of a write, and gives it an event unless watchers already have it.
    fn make_due(&mut self, key: &str, write: &WaitingWrite, visibility: Visibility) {
        self.arrivals.remove(&write.number);

        let sent = self.sent.entry(key.to_owned()).or_default();
        let was_early = sent.is_early();
        if !was_early && sent.object.dominates(&write.object) {
            return;
        }

        // Rare: a register's new leader writes the present value again, under a new dot. What clients can see of it
        // (`appearance`) stays the same, so it gets no event, unless the last one was early.
        let is_restated = sent.object.register().is_some() && sent.object.appearance() == write.object.appearance();
        if !was_early && is_restated {
            sent.object.merge(write.object.clone());
            return;
        }

        // The event has the merge of this write and the key's earlier ones, so it is early if a read can miss any of
        // them.
        //
        // - If this write dominates the earlier ones, its holders have the whole event.
        // - Otherwise no node is known to have all of it. Say x had an early event, and this is a concurrent y. The
        //   event has both, so it is early even if y is `Everywhere`, and starts with no holders.
        let dominates_earlier = write.object.dominates(&sent.object);
        let can_miss_earlier = was_early && !dominates_earlier;
        let is_early = visibility < Visibility::Everywhere || can_miss_earlier;
        sent.early_holders = if !is_early {
            None
        } else if dominates_earlier {
            Some(write.holders.clone())
        } else {
            Some(Vec::new())
        };

        sent.object.merge(write.object.clone());
        self.due.push((key.to_owned(), sent.object.clone()));

        self.last_number += 1;
        sent.number = self.last_number;
        self.order.push_back((self.last_number, key.to_owned()));
        self.forget_oldest();
    }

    /// Forgets the events beyond the limit, and each key whose last event is among them.
    fn forget_oldest(&mut self) {
        let excess = self.order.len().saturating_sub(self.changes_max);
        for (number, key) in self.order.drain(..excess) {
            if self.sent.get(&key).is_some_and(|sent| sent.number == number) {
                self.sent.remove(&key);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rondo_ring::Random;
    use rondo_storage::versions::{ActorId, Dot, Metadata, PastWrite, Round, Sibling};

    fn written(held: &Object, actor: u64, counter: u64) -> Object {
        let mut object = held.clone();
        let dot = Dot { actor: ActorId(actor), counter };
        object.update(&held.context, Sibling { dot, value: Some("v".into()), metadata: Metadata::default() });
        object
    }

    /// Reports a state of a key with three replicas and R = 2. Returns the states of the events.
    fn report(keys: &mut KeyStates, node: usize, key: &str, object: &Object, at_us: u64) -> Vec<Object> {
        let change = Change { stamp: at_us, key: key.into(), object: object.encode(), expired_us: None };
        let evaluate =
            |_: &str, has: &[NodeId]| if has.len() > 1 { Visibility::Everywhere } else { Visibility::Partial };
        keys.add(NodeId(node as u128), &change, Arrival { at_us, id: at_us }, &evaluate);
        keys.events(at_us).into_iter().map(|(_, object)| object).collect()
    }

    #[test]
    fn each_write_is_reported_once_and_never_after_what_replaced_it() {
        let (keys, nothing) = (&mut KeyStates::new(3), Object::default());
        let first = written(&nothing, 1, 1);
        let (second, concurrent) = (written(&first, 1, 2), written(&nothing, 2, 1));
        assert_eq!((report(keys, 1, "k", &first, 5), report(keys, 1, "k", &second, 6)), (vec![], vec![]));
        assert_eq!(keys.id(9), 5);
        assert_eq!(report(keys, 2, "k", &second, 7), [first.clone(), second]);
        assert_eq!((report(keys, 3, "k", &first, 8), keys.id(9)), (vec![], 9), "an owner that is late");
        report(keys, 2, "k", &concurrent, 9);
        assert_eq!(report(keys, 3, "k", &concurrent, 9)[0].siblings.len(), 2);
        (1..=9).for_each(|number| drop(report(keys, 1, &number.to_string(), &first, 9)));
        assert_eq!([keys.sent.len(), keys.order.len(), keys.waiting.len(), keys.arrivals.len()], [3; 4]);
    }

    #[test]
    fn an_early_event_is_repeated_until_reads_show_the_write() {
        let (keys, write) = (&mut KeyStates::new(3), written(&Object::default(), 1, 1));
        report(keys, 1, "k", &write, 0);
        assert_eq!((keys.events(PATIENCE_US - 1).len(), keys.events(PATIENCE_US).len()), (0, 1));
        assert!(keys.merge_if_new("k", write.clone()).is_some());
        keys.note_gap(NodeId(2));
        assert_eq!(keys.events(PATIENCE_US).len(), 1);
        assert_eq!([1, 2, 3].map(|node| report(keys, node, "k", &write, PATIENCE_US).len()), [0, 1, 0]);
        assert_eq!(keys.merge_if_new("k", write), None);
    }

    #[test]
    fn a_write_that_a_new_leader_completes_has_one_event() {
        let (keys, mut first) = (&mut KeyStates::new(3), written(&Object::default(), ActorId::REGISTER.0, 1));
        first.siblings[0].metadata.past_writes = vec![PastWrite { id: 5, counter: 1, sum: None, at_ms: 7 }];
        let mut again = first.clone();
        again.update(&first.context, Sibling { dot: Round(2).dot(1), ..first.siblings[0].clone() });
        let events = [(1, &first), (2, &again), (3, &again)].map(|(node, it)| report(keys, node, "k", it, 0).len());
        assert_eq!((events, keys.events(PATIENCE_US).len()), ([0, 1, 0], 0));
    }

    /// Replicas write and exchange their states in any order, with pauses of any length. The client reads the worst two.
    #[test]
    fn a_client_that_reads_after_each_event_ends_with_every_write() {
        for seed in 0..500 {
            let (mut random, mut keys) = (Random::new(seed), KeyStates::new(100));
            let (mut replicas, mut reads): ([Object; 3], [Object; 3]) = Default::default();
            let mut steps: Vec<_> = (0..12).map(|_| (random.index(3), random.index(3))).collect();
            steps.extend([(0, 0), (1, 0), (2, 0), (0, 1), (0, 2)]);
            let mut now_us = 0;
            for (counter, (from, to)) in (1..).zip(steps) {
                let sent =
                    if from == to { written(&replicas[to], to as u64 + 1, counter) } else { replicas[from].clone() };
                if replicas[to].dominates(&sent) {
                    continue;
                }
                replicas[to].merge(sent);
                now_us += seed % 2 * random.below(PATIENCE_US);
                for event in report(&mut keys, to, "k", &replicas[to], now_us) {
                    reads = replicas.clone();
                    (0..3).for_each(|node| reads[node].merge(replicas[(node + 1) % 3].clone()));
                    assert!(now_us > 0 || reads.iter().all(|read| read.dominates(&event)), "seed {seed}: early");
                }
            }
            assert_eq!((reads, keys.arrivals.len()), (replicas, 0), "seed {seed}");
        }
    }
}
