//! What goes wrong in a simulated cluster.

use std::collections::BTreeSet;

use rondo_coordinator::Now;

use super::Sim;

/// Fault rates of one run, drawn from its seed, in events per thousand.
pub struct Faults {
    pub loss: u64,
    pub slow: u64,
    pub broken: u64,
    pub disk_errors: u64,
    /// Until this time all disks are too slow, so all stores refuse.
    pub busy_until: Now,
}

impl Sim {
    /// Simulates kill -9: the node loses its memory and the requests in progress.
    pub fn kill(&mut self, node: usize) {
        self.nodes[node].dead_since = Some(self.now);
        self.nodes[node].store.forget_pending();
        let gone: BTreeSet<u64> = self.machines.iter().filter(|(_, m)| m.node == node).map(|(id, _)| *id).collect();
        self.machines.retain(|id, _| !gone.contains(id));
        self.checks.clients_lost(&gone);
    }

    /// Simulates SIGSTOP until the given time. The node's clients may be answered late.
    pub fn hang(&mut self, node: usize, until: Now) {
        (self.nodes[node].hung_since, self.nodes[node].hung_until) = (self.now, until);
        let stopped = self.machines.iter().filter(|(_, m)| m.node == node).map(|(id, _)| *id).collect();
        self.checks.clients_stalled(&stopped);
    }

    pub fn heal(&mut self) {
        self.faults = Faults { loss: 0, slow: 0, broken: 0, disk_errors: 0, busy_until: Now::ZERO };
        for node in &mut self.nodes {
            node.dead_since = None;
        }
    }
}
