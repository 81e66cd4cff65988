//! Finds members that run on the same machine as this node, and have replicas of the same keys. The failure of that one
//! machine would take several replicas at once, so the status of the cluster reports it.
//!
//! Each node is told the name of its machine when it starts. A background task asks the other members of its region
//! for theirs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::OnceLock;
use std::time::Duration;

use parking_lot::Mutex;
use rondo_api::reports::ReportRequest;
use rondo_ring::{ClusterVersion, NodeId, Topology, View};

use super::Overview;
use crate::observe::health::is_serving;
use crate::problem::Problem;

/// How often a node looks for members that have restarted.
const INTERVAL: Duration = Duration::from_secs(2);

/// The machines on which this node and the other members of its region run.
#[derive(Default)]
pub(super) struct Machines {
    own: OnceLock<String>,
    /// The machine of each member, by the member's ID and incarnation. `None` if the member does not know its machine.
    /// A process never changes its machine, so each incarnation is asked only once.
    others: Mutex<BTreeMap<(NodeId, u64), Option<String>>>,
}

impl Machines {
    pub(super) fn own(&self) -> Option<&String> {
        self.own.get()
    }

    /// Reports the members on this node's machine that have replicas of the same keys.
    pub(super) fn problem(&self, view: &View) -> Option<Problem> {
        let own_machine = self.own()?;
        let others = self.others.lock();

        let mut nodes_here = BTreeSet::from([view.this()]);
        for ((node, _incarnation), machine) in others.iter() {
            if machine.as_ref() == Some(own_machine) {
                nodes_here.insert(*node);
            }
        }

        let names = with_common_keys(view.topology(), &nodes_here);
        if names.is_empty() {
            return None;
        }

        let members = names.into_iter().map(String::from).collect();
        Some(Problem::SharedMachine { machine: own_machine.clone(), members })
    }
}

/// The sorted names of those `nodes` that are replicas of a partition together with another of the `nodes`.
fn with_common_keys<'a>(topology: &'a Topology, nodes: &BTreeSet<NodeId>) -> Vec<&'a str> {
    // The layout that is in force once all partitions have finished moving.
    let layout = topology.goal();

    let mut names = BTreeSet::new();
    for partition in layout.partitions().all() {
        let replicas = layout.replicas(partition).iter().filter(|replica| nodes.contains(replica));
        if replicas.clone().count() > 1 {
            let members = replicas.filter_map(|replica| topology.member(*replica));
            names.extend(members.map(|member| member.name.as_str()));
        }
    }

    names.into_iter().collect()
}

impl Overview<'_> {
    /// Names the machine of this node. Must be called before the node serves requests, because the other members ask
    /// only once.
    pub fn set_machine(&self, name: String) {
        self.reporter.machines.own.get_or_init(|| name);
    }

    /// Keeps track of the machines of the other members. Never returns.
    pub async fn watch_machines(&self) {
        loop {
            // Members answer this question from the cluster version `MACHINES` on, which came with release 0.5.0.
            if let Some(view) = self.reporter.view()
                && view.cluster_version() >= ClusterVersion::MACHINES
            {
                self.ask_for_machines(&view).await;
            }
            tokio::time::sleep(INTERVAL).await;
        }
    }

    async fn ask_for_machines(&self, view: &View) {
        let incarnations = self.incarnations_in_region(view);
        let known = &self.reporter.machines.others;

        // A member that has stopped or restarted is forgotten.
        known.lock().retain(|(node, incarnation), _| incarnations.get(node) == Some(incarnation));

        let mut unknown = Vec::new();
        for (&node, &incarnation) in &incarnations {
            if !known.lock().contains_key(&(node, incarnation)) {
                unknown.push(node);
            }
        }

        let responses = self.ask(view, unknown.into_iter(), &ReportRequest::Machine).await;
        let machines = responses.into_iter().map(|(node, machine)| ((node, incarnations[&node]), machine));
        known.lock().extend(machines);
    }

    /// The incarnation of each other member that serves in this node's region. Other regions are ignored, because each
    /// may be a Kubernetes cluster of its own, with the same names for its machines.
    fn incarnations_in_region(&self, view: &View) -> BTreeMap<NodeId, u64> {
        let membership = self.reporter.parts.membership.now();
        let own_region = view.region(view.this());

        let mut incarnations = BTreeMap::new();
        for info in membership.members.iter() {
            let is_neighbour = info.id != view.this() && view.region(info.id) == own_region;
            // `serves` means that the member has finished starting, and `is_serving` that it is neither down nor
            // declared lost.
            if is_neighbour && info.serves() && is_serving(view, info.id) {
                incarnations.insert(info.id, info.incarnation);
            }
        }
        incarnations
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::observe::health::tests::topology;

    #[test]
    fn members_without_common_keys_may_share_a_machine() {
        let topology = topology("a b c a", 3);
        assert_eq!(with_common_keys(&topology, &[1, 4].map(NodeId).into()), [""; 0]);
        assert_eq!(with_common_keys(&topology, &[2, 4].map(NodeId).into()), ["n2", "n4"]);
    }
}
