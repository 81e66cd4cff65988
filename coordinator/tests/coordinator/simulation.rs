//! Checks C1 to C7 over hundreds of seeded runs with message loss, delay, reordering, broken connections, kill -9,
//! SIGSTOP, failing disks and damaged rows. Each run ends with a healing phase.

#![allow(clippy::unwrap_used, reason = "test helpers")]

mod moving;

use std::time::Duration;

use crate::sim::Sim;
use bytes::Bytes;
use rondo_coordinator::{ConsistencyLevel, Failure, Outcome, QuorumKind, ReadRequest, WriteRequest};
use rondo_ring::ReplicationFactor;
use rondo_storage::Key;
use rondo_storage::engine::Durability;
use rondo_storage::store::{BlindPut, Change, Condition};
use rondo_storage::versions::{CausalContext, Conflict, Metadata, Object};

const N: u8 = 3;

fn n() -> ReplicationFactor {
    ReplicationFactor::new(N).unwrap()
}

fn keys() -> Vec<Key> {
    ["a", "b", "c"].map(|key| Key::new("fruit", key).unwrap()).to_vec()
}

fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

/// Prints the seed if the run fails.
struct Seed(u64);

impl Drop for Seed {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("seed {}", self.0);
        }
    }
}

fn a_context(sim: &mut Sim, key: &Key) -> Option<CausalContext> {
    let known: Vec<_> = sim.checks.seen.iter().filter(|(k, _)| k == key).map(|(_, c)| c.clone()).collect();
    let pick = sim.random.below(known.len().max(1) as u64) as usize;
    known.get(pick).cloned()
}

fn a_condition(sim: &mut Sim) -> Option<Condition> {
    match sim.random.below(12) {
        0 => Some(Condition::Absent),
        1 => Some(Condition::Present),
        _ => None,
    }
}

fn count(sim: &mut Sim) -> (ConsistencyLevel, u8) {
    match sim.random.below(5) {
        0 => (ConsistencyLevel::One, 1),
        1 => (ConsistencyLevel::All, N),
        2 => (ConsistencyLevel::Count(2), 2),
        _ => (ConsistencyLevel::Quorum, 2),
    }
}

fn write(sim: &mut Sim, node: usize, key: &Key, w: (ConsistencyLevel, u8), timeout: Duration) {
    write_if(sim, node, key, None, w, timeout);
}

fn write_if(
    sim: &mut Sim,
    node: usize,
    key: &Key,
    condition: Option<Condition>,
    (w, required): (ConsistencyLevel, u8),
    timeout: Duration,
) {
    let label = Bytes::from(format!("write {}", sim.serial()));
    let context = if sim.random.chance(500) { a_context(sim, key) } else { None };
    let blind = if sim.random.chance(300) { BlindPut::Sibling } else { BlindPut::Overwrite };
    let value = (!sim.random.chance(150)).then(|| label.clone());
    let metadata = Metadata { content_type: label.clone(), ..Metadata::default() };
    let change = Change {
        context,
        blind,
        conflict: Conflict::Siblings,
        condition,
        value,
        metadata,
        ttl: None,
        siblings_max: 6,
        edit: None,
        durability: Durability::Fsync,
    };
    let (deadline, origin) = (sim.now + timeout, sim.write_id());
    let request = WriteRequest { key: key.clone(), change, n: n(), w, quorum: QuorumKind::Strict, deadline, origin };
    let (now, id) = (sim.now, sim.next_id());
    sim.checks.write_begins(id, key, &label, required, (now, deadline));
    sim.write(node, request);
}

fn read(sim: &mut Sim, node: usize, key: &Key, r: (ConsistencyLevel, u8), timeout: Duration) {
    let at_least = if sim.random.chance(300) { a_context(sim, key) } else { None };
    read_at_least(sim, node, key, at_least, r, timeout);
}

fn read_at_least(
    sim: &mut Sim,
    node: usize,
    key: &Key,
    at_least: Option<CausalContext>,
    (r, required): (ConsistencyLevel, u8),
    timeout: Duration,
) {
    let deadline = sim.now + timeout;
    let (quorum, at_least_of) = (QuorumKind::Strict, at_least.clone());
    let request = ReadRequest { key: key.clone(), n: n(), r, quorum, at_least: at_least_of, deadline };
    let (now, id) = (sim.now, sim.next_id());
    sim.checks.read_begins(id, key, (required, N), at_least, (now, deadline));
    sim.read(node, request);
}

/// Kills, stops, restarts or damages a node. At most two nodes are away at a time, and at most one is damaged.
fn inject_fault(sim: &mut Sim) {
    let node = sim.random.below(sim.nodes.len() as u64) as usize;
    let away = (0..sim.nodes.len()).filter(|&node| !sim.serves(node)).count();
    match sim.random.below(8) {
        0 if away < 2 && sim.serves(node) => sim.kill(node),
        1 if away < 2 && sim.serves(node) => {
            let until = sim.now + ms(sim.random.below(3_000));
            sim.hang(node, until);
        }
        2 | 3 => sim.nodes[node].dead_since = None,
        4 if sim.random.chance(100) => {
            let key = keys()[sim.random.below(3) as usize].clone();
            sim.nodes[0].store.damage(&key);
            sim.checks.damaged_nodes = 1;
        }
        5 if sim.random.chance(200) => sim.faults.busy_until = sim.now + ms(sim.random.below(600)),
        _ => {}
    }
}

fn one_run(seed: u64) -> Sim {
    let (nodes, zones) = [(3, 1), (3, 3), (5, 1), (5, 3), (4, 2)][seed as usize % 5];
    let mut sim = Sim::new(seed, nodes, zones);
    for _ in 0..60 {
        inject_fault(&mut sim);
        for _ in 0..sim.random.below(4) {
            let key = keys()[sim.random.below(3) as usize].clone();
            let node = sim.random.below(nodes) as usize;
            let timeout = ms(300 + sim.random.below(1_500));
            let level = count(&mut sim);
            match sim.random.below(2) {
                _ if !sim.serves(node) => {}
                0 => {
                    let condition = a_condition(&mut sim);
                    write_if(&mut sim, node, &key, condition, level, timeout);
                }
                _ => read(&mut sim, node, &key, level, timeout),
            }
        }
        let until = sim.now + ms(sim.random.below(120));
        sim.run_until(until);
    }
    sim
}

fn heals(sim: &mut Sim) {
    sim.heal();
    sim.run_until(sim.now + Duration::from_secs(30));
    assert!(sim.is_idle(), "a state machine never finishes");
    sim.checks.no_client_waits();
    for key in keys() {
        let all = sim.nodes.iter().filter_map(|node| node.store.durable.get(&key));
        let merged = all.cloned().fold(Object::default(), |mut merged, object| {
            merged.merge(object);
            merged
        });
        sim.checks.nothing_lost(&key, &merged);
        let owners = sim.view(0).owners(key.token(), n()).to_vec();
        let node = owners[0].0 as usize - 1;
        read(sim, node, &key, (ConsistencyLevel::All, N), ms(5_000));
        sim.run_until(sim.now + Duration::from_secs(30));
        for owner in owners {
            let held = sim.nodes[owner.0 as usize - 1].store.durable.get(&key).cloned().unwrap_or_default();
            assert_eq!(held, merged, "C7: {owner} was behind and a read did not repair it");
        }
    }
}

#[test]
fn the_invariants_hold_in_every_run() {
    let (mut repairs, mut fetches, mut forwards, mut siblings, mut covered) = (0, 0, 0, 0, 0);
    let (mut succeeded, mut timed_out, mut unavailable, mut not_applied, mut failed_conditions) = (0, 0, 0, 0, 0);
    for seed in 0..600 {
        let named = Seed(seed);
        let mut sim = one_run(seed);
        heals(&mut sim);
        let checks = &sim.checks;
        (repairs, fetches) = (repairs + checks.repairs, fetches + checks.fetches);
        (forwards, siblings) = (forwards + checks.forwards, siblings + checks.siblings);
        covered += checks.covered;
        for (_, result) in &checks.answers {
            match result {
                Ok(()) => succeeded += 1,
                Err(Failure::TimedOut { .. }) => timed_out += 1,
                Err(Failure::ConditionFailed { .. }) => failed_conditions += 1,
                Err(Failure::Unavailable { outcome: Outcome::NotApplied, .. }) => not_applied += 1,
                Err(_) => unavailable += 1,
            }
        }
        drop(named);
    }
    let happened =
        [repairs, fetches, forwards, siblings, succeeded, timed_out, unavailable, not_applied, failed_conditions];
    assert!(
        happened.iter().all(|&times| times > 50) && covered > 50,
        "the simulation covers too little: {happened:?} {covered}"
    );
}

/// A cluster without other faults, whose nodes expect each other to answer within 5 ms.
fn fast(seed: u64) -> Sim {
    let mut sim = Sim::new(seed, 3, 1);
    sim.heal();
    sim.faults.slow = 0;
    let ids: Vec<_> = sim.nodes.iter().map(|node| node.id).collect();
    for node in &mut sim.nodes {
        node.read_p95 = ids.iter().map(|&id| (id, ms(5))).collect();
    }
    sim
}

/// Sends reads one after the other to the given nodes. Returns the longest latency in ms.
fn longest_of(sim: &mut Sim, reads: usize, at: &[usize]) -> u64 {
    for turn in 0..reads {
        let key = keys()[sim.random.below(3) as usize].clone();
        read(sim, at[turn % at.len()], &key, (ConsistencyLevel::Quorum, 2), ms(5_000));
        let pause = ms(200) + Duration::from_micros(sim.random.below(1_000));
        sim.run_until(sim.now + pause);
    }
    assert!(sim.checks.answers.iter().all(|(_, result)| result.is_ok()));
    sim.checks.answers.iter().map(|(took_ms, _)| *took_ms).max().unwrap_or(0)
}

/// C9: with one slow owner a read takes as long as the other owners need, not the maximum delay of 100 ms.
#[test]
fn a_slow_owner_costs_what_the_others_take() {
    let mut tries = 0;
    for seed in 0..20 {
        let named = Seed(seed);
        let mut sim = fast(seed);
        sim.nodes[2].slow_by = ms(90);
        // The slow owner is not known yet. The first reads that ask it send a hedge early.
        let longest = longest_of(&mut sim, 20, &[0, 1]);
        assert!(sim.checks.hedges > 0 && longest < 20, "{longest} ms");
        // Once it is known, it is asked last, except by a few reads that check whether it has recovered.
        for node in 0..2 {
            let id = sim.nodes[2].id;
            sim.nodes[node].read_p95.insert(id, ms(95));
        }
        let before = sim.checks.hedges;
        let longest = longest_of(&mut sim, 400, &[0, 1]);
        let hedges = sim.checks.hedges - before;
        tries += hedges;
        assert!(hedges <= 20 + 20 && longest < 20, "{hedges} hedges, {longest} ms");
        drop(named);
    }
    assert!(tries > 20, "only {tries} hedges: a recovery would not be noticed");
}

/// C9: if all owners are slow, hedges stay within their budget and the reads wait for the answers.
#[test]
fn hedges_stay_within_their_budget_when_every_owner_is_slow() {
    for seed in 0..20 {
        let named = Seed(seed);
        let mut sim = fast(seed);
        sim.nodes.iter_mut().for_each(|node| node.slow_by = ms(150));
        let longest = longest_of(&mut sim, 600, &[0, 1, 2]);
        assert!((30..=600 / 20 + 3 * 10).contains(&sim.checks.hedges), "{} of 600", sim.checks.hedges);
        assert!(longest < 400, "{longest} ms");
        drop(named);
    }
}

/// With one node dead or hung, no quorum request at another node fails, and none takes a second.
#[test]
fn one_node_away_causes_no_failure_and_no_delay() {
    let mut forwards = 0;
    for seed in 0..300 {
        let named = Seed(seed);
        let (nodes, zones) = [(3, 1), (3, 3), (5, 1), (5, 3), (7, 3)][seed as usize % 5];
        let mut sim = Sim::new(seed, nodes, zones);
        sim.heal();
        let away = sim.random.below(nodes) as usize;
        for round in 0..20 {
            if round == 3 {
                let until = sim.now + Duration::from_secs(60);
                if seed.is_multiple_of(2) { sim.kill(away) } else { sim.hang(away, until) }
            }
            let key = keys()[sim.random.below(3) as usize].clone();
            let node = sim.random.below(nodes) as usize;
            if node != away {
                write(&mut sim, node, &key, (ConsistencyLevel::Quorum, 2), ms(5_000));
                read(&mut sim, node, &key, (ConsistencyLevel::Quorum, 2), ms(5_000));
            }
            let until = sim.now + ms(sim.random.below(150));
            sim.run_until(until);
        }
        sim.run_until(sim.now + Duration::from_secs(100));
        forwards += sim.checks.forwards;
        for (took_ms, result) in &sim.checks.answers {
            let conflict = matches!(result, Err(Failure::TooManySiblings { .. } | Failure::ContextNotReached));
            assert!(result.is_ok() || conflict, "{result:?}");
            assert!(*took_ms < 1_000, "{took_ms} ms");
        }
        drop(named);
    }
    assert!(forwards > 100, "{forwards}");
}

/// All disks are too slow for a while. Requests wait for that, at owners and at other nodes.
#[test]
fn disks_that_all_pause_cause_no_failure() {
    for seed in 0..200 {
        let named = Seed(seed);
        let (nodes, zones) = [(3, 1), (5, 1), (5, 3)][seed as usize % 3];
        let mut sim = Sim::new(seed, nodes, zones);
        sim.heal();
        for round in 0..9 {
            let (key, node) = (&keys()[round % 3], sim.random.below(nodes) as usize);
            let pause = sim.random.below(1_500);
            sim.faults.busy_until = sim.now + ms(pause);
            let (condition, level) = ((round > 5).then_some(Condition::Present), count(&mut sim));
            let before = sim.checks.answers.len();
            write_if(&mut sim, node, key, condition, level, ms(5_000));
            read_at_least(&mut sim, node, key, None, level, ms(5_000));
            sim.run_until(sim.now + Duration::from_secs(10));
            assert_eq!(sim.checks.answers.len(), before + 2);
            for (took_ms, result) in &sim.checks.answers[before..] {
                // If a condition fails while an owner that was asked before is silent, that one may have written.
                let is_judged = matches!(
                    result,
                    Err(Failure::ConditionFailed { .. } | Failure::Unavailable { outcome: Outcome::Unknown, .. })
                );
                assert!(result.is_ok() || (is_judged && round > 5), "{result:?}");
                // A conditional write may pause twice: in its read, and before it begins again.
                assert!(*took_ms < pause + 250, "{took_ms} ms for a pause of {pause} ms");
            }
        }
        drop(named);
    }
}

/// One client sends blind writes one after the other through any node, on a slow network. Every quorum then holds the
/// last value, and no other value if every node is an owner.
#[test]
fn a_blind_write_replaces_every_write_that_was_acknowledged_before() {
    let mut covered = 0;
    for seed in 0..300 {
        let named = Seed(seed);
        let (nodes, zones) = [(3, 1), (3, 3), (5, 3)][seed as usize % 3];
        let mut sim = Sim::new(seed, nodes, zones);
        sim.heal();
        sim.faults.slow = 400;
        let key = keys()[0].clone();
        let owners = sim.view(0).owners(key.token(), n()).to_vec();
        for _ in 0..20 {
            let node = sim.random.below(nodes) as usize;
            let label = Bytes::from(format!("write {}", sim.serial()));
            let value = (!sim.random.chance(300)).then(|| label.clone());
            let change = Change { value: value.clone(), ..change(label.clone()) };
            let (deadline, origin, w) = (sim.now + ms(20_000), sim.write_id(), ConsistencyLevel::Quorum);
            let (quorum, key_of) = (QuorumKind::Strict, key.clone());
            let request = WriteRequest { key: key_of, change, n: n(), w, quorum, deadline, origin };
            let (now, id, answers) = (sim.now, sim.next_id(), sim.checks.answers.len());
            sim.checks.write_begins(id, &key, &label, 2, (now, deadline));
            sim.write(node, request);
            while sim.checks.answers.len() == answers {
                assert!(sim.step(deadline), "the write was not answered");
            }
            let result = &sim.checks.answers[answers].1;
            if nodes > 3 && value.is_none() && matches!(result, Err(Failure::Unavailable { .. })) {
                // The value may come back, so the delete reports an unknown outcome.
                continue;
            }
            assert_eq!(*result, Ok(()));
            for (one, other) in [(0, 1), (0, 2), (1, 2)] {
                let held = |owner: usize| sim.nodes[owners[owner].0 as usize - 1].store.durable.get(&key).cloned();
                let mut read = held(one).unwrap_or_default();
                read.merge(held(other).unwrap_or_default());
                let values: Vec<_> = read.live(0).filter_map(|sibling| sibling.value.clone()).collect();
                // A write that two owners may be carrying out covers less. It never covers a later write.
                let is_right = nodes > 3 || values.len() == usize::from(value.is_some());
                let has_last = value.as_ref().is_none_or(|value| values.contains(value));
                assert!(is_right && has_last, "owners {one} and {other} have {values:?}, not {value:?}");
            }
        }
        covered += sim.checks.covered;
        drop(named);
    }
    assert!(covered > 100, "{covered}");
}

fn change(label: Bytes) -> Change {
    Change {
        context: None,
        blind: BlindPut::Overwrite,
        conflict: Conflict::Siblings,
        condition: None,
        value: None,
        metadata: Metadata { content_type: label, ..Metadata::default() },
        ttl: None,
        siblings_max: 6,
        edit: None,
        durability: Durability::Fsync,
    }
}
