//! The intents of transactions in the store: what clients, watches, the reaper and a full disk make of them.

use rondo_storage::versions::intent::{
    Action, IntentAnswer, IntentId, IntentSerial, IntentStep, Prepare, PreparePurpose, Role,
};
use rondo_storage::versions::{Conflict, Generation, Object};

use super::*;
use crate::store_space::open;
use crate::store_support::object;

const REQUEST: u64 = 7;
const LAY: PreparePurpose = PreparePurpose::Lay { blocks_reads: true };

fn evaluated(store: &Store, key: &Key, operation: Operation) -> LeaderResponse {
    decide(store, &proposal(key, operation), 1, None)
}

fn leader(clock: &Arc<TestClock>, key: &Key) -> Store {
    let store = store_held_at(ClusterVersion::HIGHEST, &Arc::default(), clock);
    lead(&store, key, 1);
    store
}

fn primary() -> IntentId {
    IntentId { key: key("apple"), serial: IntentSerial { generation: Generation(3), counter: 5 } }
}

fn prepare(change: Change, primary: Option<IntentId>) -> Operation {
    Operation::Prepare(Box::new(Prepare {
        line: Operation::Write(named(REQUEST, change)),
        attempt: 1,
        primary,
        purpose: LAY,
    }))
}

fn laid(proposed: &LeaderResponse) -> IntentSerial {
    let RegisterOutcome::Intent(IntentAnswer::Laid(serial)) = proposed.outcome else { panic!("{proposed:?}") };
    serial
}

fn step(serial: IntentSerial, action: Action) -> Operation {
    Operation::Resolve(Box::new(IntentStep { serial, request: REQUEST, action }))
}

fn locked_keys(store: &Store) -> Vec<Key> {
    store.registers().intents(None, 10).unwrap().into_iter().map(|(key, _)| key).collect()
}

#[test]
fn clients_and_watches_see_nothing_of_an_intent_until_it_is_applied() {
    let (pear, reports) = (key("pear"), Arc::new(Reports::default()));
    let store = leader(&TestClock::at(NOW_US), &pear);
    evaluated(&store, &pear, write("old"));
    store.observe(reports.clone());
    let etag = || object(&store, &pear).etag(NOW_US, Conflict::Siblings);
    let first = etag();

    let removed = laid(&evaluated(&store, &pear, prepare(put("never"), Some(primary()))));
    evaluated(&store, &pear, step(removed, Action::Remove));
    let serial = laid(&evaluated(&store, &pear, prepare(put("new"), Some(primary()))));
    assert_eq!(laid(&evaluated(&store, &pear, prepare(put("new"), Some(primary())))), serial, "a repeated prepare");
    assert_eq!(
        evaluated(&store, &pear, step(removed, Action::Apply)).outcome,
        RegisterOutcome::Intent(IntentAnswer::Gone)
    );
    let refused = evaluated(&store, &pear, Operation::Write(named(8, delete()))).outcome;
    assert!(matches!(refused, RegisterOutcome::Locked(lock) if lock.role == Role::Secondary(primary())));
    assert_eq!((values(&store, &pear), etag(), reports.0.load(Ordering::Relaxed)), (vec!["old".into()], first, 0));
    assert_eq!(locked_keys(&store), [key("pear")]);

    let seen = object(&store, &pear).context;
    let applied = evaluated(&store, &pear, step(serial, Action::Apply)).outcome;
    assert_eq!(evaluated(&store, &pear, step(serial, Action::Apply)).outcome, applied, "from its receipt");
    assert_eq!((values(&store, &pear), reports.0.load(Ordering::Relaxed)), (vec!["new".into()], 1));
    assert_eq!(locked_keys(&store), []);
    let stale =
        evaluated(&store, &pear, Operation::Write(named(9, Change { context: Some(seen), ..put("lost update") })));
    assert!(matches!(stale.outcome, RegisterOutcome::Refused { .. }), "the context of the old value: {stale:?}");
}

#[test]
fn an_envelope_has_one_encoding_with_any_intent_and_a_summary_has_no_value_of_it() {
    let pear = key("pear");
    let store = leader(&TestClock::at(NOW_US), &pear);
    let pending = evaluated(&store, &pear, prepare(put(&"x".repeat(1_000)), None));
    let committed = evaluated(&store, &pear, step(laid(&pending), Action::Commit(vec![primary()])));
    evaluated(&store, &pear, step(laid(&pending), Action::Remove));
    let check =
        Prepare { line: Operation::Check(named(8, delete())), attempt: 2, primary: Some(primary()), purpose: LAY };
    let checked = evaluated(&store, &pear, Operation::Prepare(Box::new(check)));
    for envelope in [pending, committed, checked].map(|proposed| proposed.object.unwrap()) {
        let object = Object::decode(&envelope).unwrap();
        assert_eq!(object.encode(), envelope);
        assert_eq!(object.clone().without_intent().intent(), None);
        let summary = Object::decode(&object.summary().encode()).unwrap();
        assert!(summary.intent().is_some() && summary.encode().len() < 200, "{summary:?}");
    }
}

/// The sweeper does not want the intents of partitions that have moved away.
#[test]
fn unwanted_intents_do_not_hide_later_ones() {
    let mut keys = [key("pear"), key("plum")];
    keys.sort();
    let [first, last] = keys;

    let store = leader(&TestClock::at(NOW_US), &first);
    laid(&evaluated(&store, &first, prepare(put("new"), None)));
    lead(&store, &last, 2);
    laid(&decide(&store, &proposal(&last, prepare(put("new"), None)), 2, None));

    let page = store.registers().intents_where(None, 1, |key| *key != first).unwrap();
    assert_eq!(Vec::from_iter(page.into_iter().map(|(key, _)| key)), [last]);
}

#[test]
fn a_row_is_not_reaped_while_it_has_an_intent() {
    let (clock, pear, later_us) = (TestClock::at(NOW_US), key("pear"), NOW_US + 100_000_000);
    let store = leader(&clock, &pear);
    let serial = laid(&evaluated(&store, &pear, prepare(put("new"), None)));
    clock.set(later_us);
    settle(&store, &pear, later_us, &[]);
    seconds(&store, 3);
    assert_eq!(locked_keys(&store), [key("pear")]);

    evaluated(&store, &pear, step(serial, Action::Abort));
    settle(&store, &pear, later_us + 1, &[]);
    seconds(&store, 3);
    assert_eq!((store.stored(&pear), locked_keys(&store)), (StoredKey::Missing, vec![]));
    let commit = proposal(&pear, step(serial, Action::Commit(Vec::new())));
    assert_eq!(decide(&store, &commit, 1, None).outcome, RegisterOutcome::Intent(IntentAnswer::Gone));
    let consulted = MajorityRead { round: Round(1), greatest: None, agree_with: None };
    let repeated = propose(&store, &LeaderRequest { attempted_after: Some(0), ..commit }, Some(&consulted));
    assert_eq!(repeated.unwrap_err(), StoreError::OutcomeForgotten, "its receipt could have gone with the row");
}

#[test]
fn conditions_are_judged_and_ttls_begin_at_the_prepare() {
    let (clock, pear) = (TestClock::at(NOW_US), key("pear"));
    let (store, ttl) = (leader(&clock, &pear), |seconds| Ttl::new(seconds).ok().map(Into::into));
    evaluated(&store, &pear, Operation::Write(named(1, Change { ttl: ttl(1), ..put("lock") })));
    let etag = object(&store, &pear).etag(NOW_US, Conflict::Siblings);
    let renewal = Change { condition: etag.clone().map(Condition::Renewing), ttl: ttl(1_000), ..put("") };
    let serial = laid(&evaluated(&store, &pear, prepare(renewal, Some(primary()))));

    let later_us = NOW_US + 500_000_000;
    clock.set(later_us);
    settle(&store, &pear, later_us, &[]);
    seconds(&store, 120);
    assert!(!object(&store, &pear).has_value(), "the expired value is dropped");
    assert!(
        matches!(evaluated(&store, &pear, create(2)).outcome, RegisterOutcome::Locked(_)),
        "no client takes the lock meanwhile"
    );
    evaluated(&store, &pear, step(serial, Action::Apply));
    let renewed = object(&store, &pear);
    assert_eq!((values(&store, &pear), renewed.etag(later_us, Conflict::Siblings)), (vec!["lock".into()], etag));
    assert_eq!(Vec::from_iter(renewed.expiries_us()), [NOW_US + 1_000_000_000]);
}

#[test]
fn a_step_of_another_generation_leaves_an_intent_alone() {
    let pear = key("pear");
    let store = leader(&TestClock::at(NOW_US), &pear);
    let serial = laid(&evaluated(&store, &pear, prepare(put("new"), None)));
    let other = IntentSerial { generation: serial.generation.next(), ..serial };
    for action in [Action::Commit(Vec::new()), Action::Abort] {
        assert_eq!(evaluated(&store, &pear, step(other, action)).outcome, RegisterOutcome::Intent(IntentAnswer::Gone));
    }
    assert_eq!(locked_keys(&store), [pear]);
}

#[test]
fn a_nearly_full_replica_lays_no_intent_but_ends_those_that_it_has() {
    let (dir, engine, pear) = (tempfile::tempdir().unwrap(), Arc::new(MemoryEngine::new()), key("pear"));
    let (store, leading) = (open(dir.path(), &engine, 0).unwrap(), leader(&TestClock::at(NOW_US), &pear));
    let pending = evaluated(&leading, &pear, prepare(put("new"), None));
    let learn = |store: &Store, proposed: &LeaderResponse| {
        let done = || Some(WriteResults::default().done());
        store.merge_decided(&pear, proposed.object.as_ref().unwrap(), ANY, IoMode::Blocking, done).map(drop)
    };
    learn(&store, &pending).unwrap();
    let available = store.status().disk_available_bytes;
    drop(store);

    // Less than the reserve is available, but more than half of it.
    let store = open(dir.path(), &engine, available / 2 * 3).unwrap();
    for action in [Action::Commit(Vec::new()), Action::Remove] {
        learn(&store, &evaluated(&leading, &pear, step(laid(&pending), action))).unwrap();
    }
    assert_eq!((values(&store, &pear), locked_keys(&store)), (vec!["new".into()], vec![]));
    let next = Prepare { line: Operation::Write(named(8, delete())), attempt: 2, primary: None, purpose: LAY };
    let next = proposal(&pear, Operation::Prepare(Box::new(next)));
    assert_eq!(learn(&store, &decide(&leading, &next, 1, None)), Err(StoreError::LowDisk));
    assert_eq!(propose(&store, &next, None).unwrap_err(), StoreError::LowDisk);
}
