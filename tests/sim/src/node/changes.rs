//! Changes of the members: requests reach the voter that drives the moves, and it proposes what follows from them. The
//! steps are those of `node/server/src/membership/changes.rs`.

use std::collections::BTreeSet;
use std::time::Duration;

use rondo_gossip::bootstrap::Admission;
use rondo_gossip::decisions::{Report, RequestedChange};
use rondo_gossip::upgrade::refuse_join;
use rondo_gossip::{Message, NodeInfo};
use rondo_ring::topology::{Change, Copied, Facts, Role};
use rondo_ring::{ClusterVersion, Liveness, NodeId, PartitionId, Phase, Replication, Topology};

use crate::mutant::Mutant;
use crate::setup::BUCKET;
use crate::world::World;

/// Interval at which a node checks whether it has something to report or to propose (`STEP`).
const STEP: Duration = Duration::from_millis(100);

impl World {
    /// Requests a change at a node, as an operator does. Returns false if the node refuses it.
    pub(crate) fn request_at(&mut self, node: usize, change: &Change) -> bool {
        let Some(view) = self.nodes[node].running().view.clone() else { return false };
        let is_due = match change {
            Change::Remove(id) | Change::Replace { lost: id, .. } => view.liveness(*id) == Liveness::Down,
            _ => true,
        };
        let is_accepted = is_due && view.topology().check(change).is_ok();
        if is_accepted {
            self.request_change(node, change.clone());
        }
        is_accepted
    }

    /// Notes a change that was requested at this node. The next report takes it to the driver.
    pub(crate) fn request_change(&mut self, node: usize, change: Change) {
        let now = self.clock(node);
        if let Some(chain) = self.chain(node) {
            chain.reports.request(RequestedChange { change, by: "the simulator".into() }, now);
            chain.next_step = now;
        }
    }

    /// Passes on the request of an empty node, until the topology names it as a member.
    pub(crate) fn answer_join(
        &mut self,
        node: usize,
        from: NodeId,
        info: &NodeInfo,
        highest: ClusterVersion,
    ) -> Message {
        let now = self.clock(node);
        let membership = &self.nodes[node].running().membership;
        let (Some(chain), Some(founding), Some(gossip)) = (&membership.chain, &membership.founding, &membership.gossip)
        else {
            return Message::Declined("not a member of a formed cluster".into());
        };
        if !membership.is_serving {
            return Message::Declined("starting".into());
        }
        let topology = &chain.in_force;
        if let Some(why) = refuse_join(topology, highest) {
            return Message::Declined(why);
        }
        if topology.member(from).is_some_and(|member| member.role != Role::Lost) {
            let members = gossip.members().infos();
            let (founding, topology) = (founding.clone(), Topology::clone(topology));
            return Message::Admitted(Box::new(Admission { founding, topology, members }));
        }
        let topology = topology.clone();
        let is_down = |id| self.liveness_seen_by(node, id) == Liveness::Down;
        match topology.admission(info.topology_member(), is_down) {
            Ok(change) => {
                if let Some(chain) = self.chain(node) {
                    chain.reports.request(RequestedChange { change, by: info.name.clone() }, now);
                }
                Message::Declined("the voters have not decided yet".into())
            }
            Err(refused) => Message::Declined(refused.to_string()),
        }
    }

    /// Takes what another member reports, in case this node drives the moves.
    pub(crate) fn take_report(&mut self, node: usize, from: NodeId, report: Report) -> Message {
        let now = self.clock(node);
        let Some(chain) = self.chain(node) else {
            return Message::Declined("not a member of a formed cluster".into());
        };
        chain.reports.take(from, report, now);
        Message::Ok
    }

    /// Reports to the driver, or proposes what is due if this node is the driver.
    pub(crate) fn tick_changes(&mut self, node: usize) {
        let (now, this) = (self.clock(node), self.nodes[node].id);
        let Some(topology) = self.chain(node).filter(|chain| chain.is_due(now)).map(|chain| chain.in_force.clone())
        else {
            return;
        };
        let members = || topology.members().iter().map(|member| member.id);
        let down: BTreeSet<NodeId> =
            members().filter(|&id| self.liveness_seen_by(node, id) == Liveness::Down).collect();
        let complete = self.copied(node, &topology);
        let is_reached = self.out_of_reach(node).iter().all(|id| down.contains(id));
        let process = self.nodes[node].running();
        let reported = members().filter(|&id| process.store.has_reported_all(id)).collect();
        let (starts, shed) = (process.store.starts(), process.transfers.machine.shed());
        let (before, wanted) = (self.setup.replication(), self.setup.members.wanted_n(self.now));
        let replication = self.setup.replication_max();
        let Some(chain) = self.chain(node) else { return };
        chain.next_step = now + STEP;
        chain.note_down(&down, now);
        chain.note_reached(is_reached, now);
        if replication > topology.n() {
            let change = Change::Owners(replication);
            chain.reports.request(RequestedChange { change, by: "a bucket".into() }, now);
        }
        let installed = chain.installation.installed;
        let (mut report, late) = chain.reports.report(&topology, installed, complete, now);
        (report.abstains, report.shed) = (!chain.decisions.votes(), shed);
        let driver = chain.decisions.driver(&down);
        let mut facts = Facts { down, ..Facts::default() };
        if driver == Some(this) {
            if chain.reports_to_driver {
                chain.reports.take(this, report, now);
            }
            facts = chain.reports.facts(chain.decisions.known(), facts.down, now);
            facts.factors.extend(wanted.map(|after| (BUCKET.into(), Replication { before, after })));
        } else if let Some(driver) = driver
            && chain.reports_to_driver
            && (topology.is_changing() || !report.requested.is_empty() || report.abstains)
            && chain.reports.is_due(driver, &report, now)
        {
            self.call_member(node, driver, Message::Report(Box::new(report)));
        }
        late.iter().for_each(|_| self.history.count("requests dropped"));
        if self.mutant == Mutant::WaitsForEverybody {
            wait_for_everybody(&topology, &mut facts);
        }
        if let Some(chain) = self.chain(node) {
            chain.step(starts, reported, &facts, now);
        }
    }

    /// The copies that this node reports as complete.
    fn copied(&mut self, node: usize, topology: &Topology) -> Vec<Copied> {
        let this = self.nodes[node].id;
        if self.mutant != Mutant::CompletesTooEarly {
            let process = self.nodes[node].running();
            return process.transfers.machine.copied(&process.store);
        }
        let partitions = (0..topology.current().partitions().get()).map(PartitionId);
        let receives = |partition: &PartitionId| {
            let is_filling = topology.placement(*partition, topology.n()).phase == Phase::Filling;
            is_filling && topology.handovers(*partition).iter().any(|handover| handover.receiver == this)
        };
        let copied = |partition| {
            let since = topology.placement(partition, topology.n()).since;
            Copied { receiver: this, partition, since }
        };
        partitions.filter(receives).map(copied).collect()
    }
}

/// Ends no phase before all members have installed the present topology, for [`Mutant::WaitsForEverybody`].
fn wait_for_everybody(topology: &Topology, facts: &mut Facts) {
    let has_installed = |id: &NodeId| facts.installed.get(id).is_some_and(|installed| *installed >= topology.epoch());
    if !topology.members().iter().all(|member| has_installed(&member.id)) {
        facts.complete.clear();
        facts.installed.clear();
    }
}
