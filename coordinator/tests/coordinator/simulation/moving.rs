//! Runs in which partitions change hands under load.

use rondo_ring::topology::Change as Requested;
use rondo_ring::{NodeId, TopologyMember};

use super::*;

/// A node that leaves, joins again or gets another weight. Some requests fail to change anything.
fn a_topology_change(sim: &mut Sim) -> Requested {
    let number = sim.random.below(sim.nodes.len() as u64) as u128 + 1;
    let (id, weight) = (NodeId(number), 1 + sim.random.below(3) as u32);
    match sim.random.below(4) {
        0 => Requested::Leave(id),
        1 => Requested::Weight(id, weight),
        _ => {
            let role = rondo_ring::topology::Role::Normal;
            Requested::Join(TopologyMember { id, name: number.to_string(), zone: "z0".into(), weight, role })
        }
    }
}

/// Requests at all nodes, while partitions move all the time. With `faults`, messages are lost, disks fail, and nodes are
/// killed and stopped.
fn moving_run(seed: u64, faults: bool) -> Sim {
    let nodes = 5 + seed % 3;
    let mut sim = Sim::new(seed, nodes, 1);
    if !faults {
        sim.heal();
    }
    for _ in 0..60 {
        let away = (0..sim.nodes.len()).find(|&node| !sim.serves(node));
        match (sim.random.below(8), away) {
            (0, Some(node)) => sim.nodes[node].dead_since = None,
            (1, None) if faults => {
                let node = sim.random.below(nodes) as usize;
                let until = sim.now + ms(sim.random.below(1_000));
                if seed.is_multiple_of(2) { sim.kill(node) } else { sim.hang(node, until) }
            }
            _ => {}
        }
        let changes = if sim.random.chance(200) { vec![a_topology_change(&mut sim)] } else { Vec::new() };
        sim.govern(changes);
        for _ in 0..sim.random.below(4) {
            let key = keys()[sim.random.below(3) as usize].clone();
            let node = sim.random.below(nodes) as usize;
            let level = count(&mut sim);
            match sim.random.below(2) {
                _ if !sim.serves(node) => {}
                0 => write(&mut sim, node, &key, level, ms(5_000)),
                _ => read_at_least(&mut sim, node, &key, None, level, ms(5_000)),
            }
        }
        let until = sim.now + ms(sim.random.below(20));
        sim.run_until(until);
    }
    sim
}

/// Lets all moves and all requests end, and checks that the last owners have every acknowledged write.
fn settles(sim: &mut Sim) {
    sim.heal();
    for _ in 0..200 {
        sim.govern(Vec::new());
        sim.run_until(sim.now + ms(100));
    }
    assert!(sim.is_idle() && sim.topology.next().is_none(), "a request or a move never ends");
    sim.checks.no_client_waits();
    for key in keys() {
        let owners = sim.view(0).owners(key.token(), n()).to_vec();
        let held = owners.iter().filter_map(|owner| sim.nodes[owner.0 as usize - 1].store.durable.get(&key));
        let merged = held.cloned().fold(Object::default(), |mut merged, object| {
            merged.merge(object);
            merged
        });
        sim.checks.nothing_lost(&key, &merged);
    }
}

/// C14, C15: while partitions move, no request fails, and every read finds what was acknowledged before.
#[test]
fn partitions_that_move_fail_no_request() {
    let mut refused = 0;
    for seed in 0..300 {
        let named = Seed(seed);
        let mut sim = moving_run(seed, false);
        settles(&mut sim);
        for (_, result) in &sim.checks.answers {
            assert!(matches!(result, Ok(()) | Err(Failure::TooManySiblings { .. })), "{result:?}");
        }
        refused += sim.checks.refused;
        drop(named);
    }
    assert!(refused > 1_000, "only {refused} operations were refused");
}

/// C2 to C4 and C14: the same with faults. Requests can fail, but no acknowledged write is lost or missed by a read.
#[test]
fn partitions_that_move_lose_nothing_when_nodes_fail() {
    let mut succeeded = 0;
    for seed in 0..300 {
        let named = Seed(seed);
        let mut sim = moving_run(seed, true);
        settles(&mut sim);
        succeeded += sim.checks.answers.iter().filter(|(_, result)| result.is_ok()).count();
        drop(named);
    }
    assert!(succeeded > 10_000, "only {succeeded} requests succeeded");
}
