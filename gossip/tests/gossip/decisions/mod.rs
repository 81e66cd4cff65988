//! Tests of the chain of decisions: G12 to G15 in random runs, G16 and real topologies step by step. `RONDO_GOSSIP_SEEDS` is the number of
//! random runs.

#![allow(clippy::unwrap_used, reason = "a test")]

mod cluster;
mod ledger;
mod members;
mod recovery;
mod reports;
mod topology;
mod world;

use std::time::Duration;

use rondo_gossip::decisions::{Ballot, Decided, DecisionRequest, DecisionResponse, Outcome, driver};
use rondo_ring::NodeId;

use crate::decisions::topology::{Topology, all_nodes};
use crate::decisions::world::{Mutant, OldDisks, World};

const FAULTS: Duration = Duration::from_secs(12);
/// How often a proposer may send requests until its proposal has ended (G15): for two phases of up to five ballots, for
/// voters that have to learn something first, and to tell the result.
const ROUNDS_MAX: u64 = 16;

fn old_disks(seed: u64) -> OldDisks {
    [OldDisks::Never, OldDisks::One, OldDisks::Any][(seed % 3) as usize]
}

/// Proposes until the node's own change is decided. The first proposal may end with one that was under way. Returns how
/// often the node has sent requests for one of them.
fn decide(world: &mut World, seed: u64) -> u64 {
    let node = world.best_informed();
    let mut rounds_max = 0;
    for _ in 0..2 {
        let change = world.propose(node, false);
        let (outcome, rounds) = world.outcome(node);
        let Outcome::Chosen(value) = outcome else { panic!("seed {seed}: {outcome:?}") };
        rounds_max = rounds.max(rounds_max);
        if value.change == change {
            return rounds_max;
        }
    }
    panic!("seed {seed}: two proposals have failed");
}

/// Runs until all nodes know the last value and vote. Those that had an old disk need a renewal or two.
fn converge(world: &mut World, seed: u64) {
    for _ in 0..20 {
        world.run(Duration::from_secs(1));
        let best = world.best_informed();
        let last = world.decisions(best).known().clone();
        match all_nodes().find(|&node| !world.decisions(node).votes()) {
            Some(node) => {
                world.propose(node, true);
                world.outcome(node);
            }
            None if all_nodes().all(|node| *world.decisions(node).known() == last) => return,
            None => {}
        }
    }
    panic!("seed {seed}: the nodes do not agree");
}

#[test]
fn a_value_has_one_successor_and_a_calm_network_decides() {
    let (mut decisions, mut restored, mut rounds_max) = (0, 0, 0);
    let seeds = std::env::var("RONDO_GOSSIP_SEEDS").map_or(3_000, |seeds| seeds.parse().unwrap());
    let first = crate::simulation::first_seed();
    for seed in first..first + seeds {
        let mut world = World::new(seed, old_disks(seed), None);
        world.run(FAULTS);
        if old_disks(seed) != OldDisks::Any {
            world.calm_down();
            rounds_max = rounds_max.max(decide(&mut world, seed));
            converge(&mut world, seed);
        }
        assert_eq!(world.ledger.violation, None, "seed {seed}");
        decisions += world.ledger.decisions();
        restored += world.restored;
    }
    println!("{decisions} decisions, {restored} old disks, at most {rounds_max} rounds");
    assert!(rounds_max <= ROUNDS_MAX, "{rounds_max}");
    assert!(decisions > 3 * seeds as usize && restored > seeds, "vacuous");
}

/// The first seed with a violation.
fn found_by(mutant: Mutant) -> Option<u64> {
    (0..20_000).find(|&seed| {
        let mut world = World::new(seed, OldDisks::Any, Some(mutant));
        world.run(FAULTS);
        world.ledger.violation.is_some()
    })
}

#[test]
fn broken_rules_are_found() {
    let all = [
        Mutant::SmallMajority,
        Mutant::ForgottenPromise,
        Mutant::ForgottenAcceptance,
        Mutant::UnnoticedOldDisk,
        Mutant::ForgottenDistrust,
        Mutant::AnyValueRestoresTrust,
        Mutant::IgnoredAcceptance,
        Mutant::AnswerBeforeDurable,
    ];
    let found = all.map(|mutant| (mutant, found_by(mutant)));
    println!("{found:?}");
    assert!(found.iter().all(|(_, seed)| seed.is_some()), "{found:?}");
}

#[test]
fn messages_come_back() {
    let value = Topology::bootstrapped(vec![NodeId(1), NodeId(u128::MAX)]);
    let (after, ballot) = (value.position(), Ballot { round: 7, node: NodeId(1) });
    let request = DecisionRequest::Accept { after, ballot, value: value.clone() };
    assert_eq!(postcard::from_bytes(&postcard::to_vec(&request).unwrap()), Ok(request));
    let answer = DecisionResponse::Promised(Some((ballot, value)));
    assert_eq!(postcard::from_bytes(&postcard::to_vec(&answer).unwrap()), Ok(answer));
}

#[test]
fn the_driver_is_the_live_voter_with_the_smallest_id() {
    let voters = [5, 2, 7].map(NodeId);
    assert_eq!(driver(&voters, |_| true), Some(NodeId(2)));
    assert_eq!(driver(&voters, |node| node != NodeId(2)), Some(NodeId(5)));
    assert_eq!(driver(&voters, |_| false), None);
}
