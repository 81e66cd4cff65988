//! Checks G12 and G13 against everything that the nodes have written and learnt.

use std::collections::{BTreeMap, BTreeSet};

use rondo_gossip::decisions::{AcceptorState, Ballot};
use rondo_ring::NodeId;

use crate::decisions::topology::Topology;

#[derive(Default)]
pub(crate) struct Ledger {
    /// The decided values by epoch.
    chain: BTreeMap<u64, Topology>,
    /// The nodes that ever had an acceptance on their disk, by the epoch that names the voters and the ballot.
    acceptances: BTreeMap<(u64, Ballot), BTreeSet<NodeId>>,
    /// The first violation.
    pub(crate) violation: Option<String>,
}

impl Ledger {
    /// The number of decisions.
    pub(crate) fn decisions(&self) -> usize {
        self.chain.len()
    }

    /// Records an acceptance that became durable. With a majority the value is decided, even if no node knows it yet.
    pub(crate) fn note_write(&mut self, node: NodeId, state: &AcceptorState<Topology>) {
        let Some((ballot, value)) = &state.accepted else { return };
        let nodes = self.acceptances.entry((state.known.epoch, *ballot)).or_default();
        let voters = &state.known.voters;
        if nodes.insert(node) && 2 * voters.iter().filter(|voter| nodes.contains(voter)).count() > voters.len() {
            self.note_decision(value);
        }
    }

    /// Records a value that is decided, or that a node takes for decided.
    pub(crate) fn note_decision(&mut self, value: &Topology) {
        let first = self.chain.entry(value.epoch).or_insert_with(|| value.clone()).change;
        if first != value.change {
            self.violate(format!("epoch {} is change {first} and change {}", value.epoch, value.change));
        }
        let before = self.chain.get(&(value.epoch - 1)).map_or(value.previous, |before| before.change);
        if before != value.previous {
            self.violate(format!("epoch {} follows change {}, not the decided {before}", value.epoch, value.previous));
        }
    }

    pub(crate) fn violate(&mut self, what: String) {
        self.violation.get_or_insert(what);
    }
}
