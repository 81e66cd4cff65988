//! Turns what the replicas report of each key into events. A write gets one event, once reads show it.
//!
//! A replica can die before it reports a write, so an event does not wait for ever. One that is sent early is repeated for
//! each further replica, until reads show the write. So the last event of a key never comes before its value.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::Arc;

use rondo_coordinator::Visibility;
use rondo_ring::NodeId;
use rondo_storage::versions::Object;

use super::WatchEvent;
use super::expiries::Reported;
use super::log::Change;

/// How long an event waits for further replicas, in µs. By then a write with the default timeout has its answer.
const PATIENCE_US: u64 = 5_000_000;
/// Maximum number of waiting writes of one key. Each report is compared with all of them.
const WAITING_OF_KEY_MAX: usize = 1_024;

/// Judges a write of a key by the nodes that have it.
pub(super) type VisibilityCheck<'a> = &'a dyn Fn(&str, &[NodeId]) -> Visibility;

/// When a report arrives.
#[derive(Clone, Copy, Debug)]
pub(super) struct Arrival {
    /// The time in µs, by the clock that [`KeyStates::events`] gets.
    pub(super) at_us: u64,
    /// A stamp before that of the report. A client that goes on from it gets the write.
    pub(super) id: u64,
}

/// The keys that were written last. If a replica reports a write of an older one late, watchers get it again.
#[derive(Default)]
pub struct KeyStates {
    /// Maximum length of `order` and of `arrivals`.
    changes_max: usize,
    sent: HashMap<String, Sent>,
    /// The number and the key of each event, oldest first.
    order: VecDeque<(u64, String)>,
    /// The writes that reads can still miss, oldest first.
    waiting: HashMap<String, Vec<Waiting>>,
    /// The same by their numbers.
    arrivals: BTreeMap<u64, (String, Arrival)>,
    /// The last number of an event or of a waiting write.
    number: u64,
    due: Vec<(String, Object)>,
    pub(super) expiries: Reported,
}

/// The last event of a key.
#[derive(Default)]
struct Sent {
    number: u64,
    /// The merge of all writes that had an event.
    object: Object,
    /// The nodes that have all of it, as long as reads can miss it.
    early: Option<Vec<NodeId>>,
}

struct Waiting {
    number: u64,
    object: Object,
    /// The nodes that have reported it, or a later state.
    holders: Vec<NodeId>,
}

impl KeyStates {
    /// Remembers this many changes.
    pub(super) fn new(changes_max: usize) -> Self {
        Self { changes_max, ..Self::default() }
    }

    pub(super) fn set_max(&mut self, changes_max: usize) {
        self.changes_max = changes_max;
    }

    /// The number of remembered writes or that of expiries, whichever is higher.
    pub(super) fn remembered(&self) -> usize {
        self.order.len().max(self.expiries.count())
    }

    /// Forgets all but the latest events, and gives back their memory. No write may wait.
    pub(super) fn keep_last(&mut self, count: usize) {
        self.set_max(count);
        self.forget_oldest();
        self.expiries.keep_last(count);
        self.sent.shrink_to_fit();
        self.order.shrink_to_fit();
        self.waiting.shrink_to_fit();
    }

    /// Whether reads can still miss a write of this key that has had no event.
    pub(super) fn is_waiting(&self, key: &str) -> bool {
        self.waiting.contains_key(key)
    }

    /// Adds what a node has of a key after a write.
    pub(super) fn add(&mut self, node: NodeId, change: &Change, arrival: Arrival, evaluate: VisibilityCheck<'_>) {
        let (key, None, Ok(object)) = (&change.key, change.expired_us, Object::decode(&change.object)) else { return };
        if self.sent.get(key).is_some_and(|sent| sent.object.dominates(&object)) {
            return self.add_late(node, key, &object, evaluate);
        }
        let mut writes = self.waiting.remove(key).unwrap_or_default();
        if !writes.iter().any(|write| write.object.context == object.context && write.object == object) {
            self.number += 1;
            self.arrivals.insert(self.number, (key.clone(), arrival));
            let later = writes.iter().find(|write| write.object.dominates(&object));
            let holders = later.iter().flat_map(|later| &later.holders).copied().filter(|other| *other != node);
            writes.push(Waiting { number: self.number, holders: holders.collect(), object: object.clone() });
        }
        let mut is_crowded = writes.len() > WAITING_OF_KEY_MAX;
        writes.retain_mut(|write| {
            let mut visibility = Visibility::Partial;
            if !write.holders.contains(&node) && object.dominates(&write.object) {
                write.holders.push(node);
                visibility = evaluate(key, &write.holders);
            }
            let is_due = std::mem::take(&mut is_crowded) || visibility > Visibility::Partial;
            if is_due {
                self.send(key, write, visibility);
            }
            !is_due
        });
        self.keep_waiting(key, writes);
    }

    /// Adds a report of writes that had their event. Repeats the event if it was early.
    fn add_late(&mut self, node: NodeId, key: &str, object: &Object, evaluate: VisibilityCheck<'_>) {
        let Some(sent) = self.sent.get_mut(key) else { return };
        let Some(holders) = sent.early.as_mut().filter(|holders| !holders.contains(&node)) else { return };
        if object.dominates(&sent.object) {
            holders.push(node);
        }
        sent.early.take_if(|holders| evaluate(key, holders) == Visibility::Everywhere);
        self.due.push((key.to_owned(), sent.object.clone()));
    }

    /// Repeats the early events of writes that a node may have got without a report, because its log has a gap.
    pub(super) fn note_gap(&mut self, node: NodeId) {
        let lacks = |sent: &Sent| sent.early.as_ref().is_some_and(|holders| !holders.contains(&node));
        let early = self.sent.iter().filter(|(_, sent)| lacks(sent));
        self.due.extend(early.map(|(key, sent)| (key.clone(), sent.object.clone())));
    }

    /// Takes out the events that are due at this time: keys and their states.
    pub(super) fn events(&mut self, now_us: u64) -> Vec<(String, Object)> {
        while let Some((_, (key, arrival))) = self.arrivals.first_key_value()
            && (arrival.at_us.saturating_add(PATIENCE_US) <= now_us || self.arrivals.len() > self.changes_max)
        {
            let (key, mut writes) = self.waiting.remove_entry(key).expect("invariant: each arrival has its write");
            self.send(&key, &writes.remove(0), Visibility::Partial);
            self.keep_waiting(&key, writes);
        }
        std::mem::take(&mut self.due)
    }

    /// The id of the next events, if the logs were read up to this stamp. It passes no write that waits.
    pub(super) fn id(&self, read_upto: u64) -> u64 {
        self.arrivals.first_key_value().map_or(read_upto, |(_, (_, arrival))| arrival.id.min(read_upto))
    }

    /// A live event, for a client that has got the events here. `None` if it tells the client nothing.
    pub fn after_these(&self, event: Arc<WatchEvent>) -> Option<Arc<WatchEvent>> {
        if event.key.is_empty() || event.expired_us.is_some() {
            return Some(event).filter(|event| !self.expiries.has(event));
        }
        let object = self.news(&event.key, event.object.clone())?;
        Some(Arc::new(WatchEvent {
            is_from_feed: event.is_from_feed,
            ..WatchEvent::new(event.id, event.key.clone(), object)
        }))
    }

    /// Whether the last event of a key may have come before reads show its write.
    pub(super) fn is_early(&self, key: &str) -> bool {
        self.sent.get(key).is_none_or(|sent| sent.early.is_some())
    }

    /// Whether this state of a key on a node has had its events, or is waiting for them.
    pub(super) fn knows(&self, node: NodeId, key: &str, object: &Object) -> bool {
        let has_node = |sent: &&Sent| sent.early.as_ref().is_none_or(|holders| holders.contains(&node));
        let waiting = self.waiting.get(key).into_iter().flatten().filter(|write| write.holders.contains(&node));
        let sent = self.sent.get(key).filter(has_node).map(|sent| &sent.object);
        waiting.map(|write| &write.object).chain(sent).any(|known| known.dominates(object))
    }

    /// The state for a live event, after the client has got the events here. `None` if it tells the client nothing.
    fn news(&self, key: &str, mut object: Object) -> Option<Object> {
        match self.sent.get(key) {
            Some(sent) if sent.early.is_none() && sent.object.dominates(&object) => return None,
            Some(sent) => object.merge(sent.object.clone()),
            None => {}
        }
        Some(object)
    }

    /// Puts back the writes that no event has covered.
    fn keep_waiting(&mut self, key: &str, mut writes: Vec<Waiting>) {
        if let Some(sent) = self.sent.get(key) {
            for covered in writes.extract_if(.., |write| sent.object.dominates(&write.object)) {
                self.arrivals.remove(&covered.number);
            }
        }
        if !writes.is_empty() {
            self.waiting.insert(key.to_owned(), writes);
        }
    }

    fn send(&mut self, key: &str, write: &Waiting, visibility: Visibility) {
        self.arrivals.remove(&write.number);
        let sent = self.sent.entry(key.to_owned()).or_default();
        if sent.early.is_none() && sent.object.dominates(&write.object) {
            return;
        }
        // A new leader has written again what its predecessor had got only to some replicas.
        let is_restated = sent.object.register().is_some() && sent.object.appearance() == write.object.appearance();
        if sent.early.is_none() && is_restated {
            return sent.object.merge(write.object.clone());
        }
        let has_all = write.object.dominates(&sent.object);
        let is_early = visibility < Visibility::Everywhere || sent.early.is_some() && !has_all;
        sent.early = is_early.then(|| if has_all { write.holders.clone() } else { Vec::new() });
        sent.object.merge(write.object.clone());
        self.due.push((key.to_owned(), sent.object.clone()));
        self.number += 1;
        sent.number = self.number;
        self.order.push_back((self.number, key.to_owned()));
        self.forget_oldest();
    }

    fn forget_oldest(&mut self) {
        for (number, key) in self.order.drain(..self.order.len().saturating_sub(self.changes_max)) {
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
        assert!(keys.news("k", write.clone()).is_some());
        keys.note_gap(NodeId(2));
        assert_eq!(keys.events(PATIENCE_US).len(), 1);
        assert_eq!([1, 2, 3].map(|node| report(keys, node, "k", &write, PATIENCE_US).len()), [0, 1, 0]);
        assert_eq!(keys.news("k", write), None);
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
