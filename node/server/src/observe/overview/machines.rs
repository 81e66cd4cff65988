//! Finds members that run on this node's machine and have replicas of the same keys.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::OnceLock;
use std::time::Duration;

use parking_lot::Mutex;
use rondo_api::reports::Question;
use rondo_ring::{ClusterVersion, NodeId, Topology, View};

use super::Overview;
use crate::observe::health::is_serving;
use crate::problem::Problem;

/// How often a node looks for members that have restarted.
const INTERVAL: Duration = Duration::from_secs(2);

/// Where this node and the other members of its region run.
#[derive(Default)]
pub(super) struct Machines {
    own: OnceLock<String>,
    /// The answer of each member, by its id and incarnation. A process does not change its machine, so it is asked once.
    others: Mutex<BTreeMap<(NodeId, u64), Option<String>>>,
}

impl Machines {
    pub(super) fn own(&self) -> Option<&String> {
        self.own.get()
    }

    pub(super) fn problem(&self, view: &View) -> Option<Problem> {
        let own = self.own()?;
        let others = self.others.lock();
        let here = others.iter().filter(|(_, machine)| machine.as_ref() == Some(own)).map(|((node, _), _)| *node);
        let names = with_common_keys(view.topology(), &here.chain([view.this()]).collect());
        let members = Vec::from_iter(names.into_iter().map(String::from));
        (!members.is_empty()).then(|| Problem::SharedMachine { machine: own.clone(), members })
    }
}

/// The sorted names of those nodes that own a partition together with another one of them.
fn with_common_keys<'a>(topology: &'a Topology, nodes: &BTreeSet<NodeId>) -> Vec<&'a str> {
    let layout = topology.goal();
    let mut names = BTreeSet::new();
    for partition in layout.partitions().all() {
        let replicas = layout.replicas(partition).iter().filter(|replica| nodes.contains(replica));
        if replicas.clone().count() > 1 {
            names.extend(replicas.filter_map(|replica| topology.member(*replica)).map(|member| member.name.as_str()));
        }
    }
    names.into_iter().collect()
}

impl Overview<'_> {
    /// Names the machine of this node. Must be called before it serves requests, because the members ask only once.
    pub fn set_machine(&self, name: String) {
        self.reporter.machines.own.get_or_init(|| name);
    }

    /// Keeps track of the machines of the other members. Never returns.
    pub async fn watch_machines(&self) {
        loop {
            if let Some(view) = self.reporter.view().filter(|view| view.cluster_version() >= ClusterVersion::MACHINES) {
                self.ask_for_machines(&view).await;
            }
            tokio::time::sleep(INTERVAL).await;
        }
    }

    async fn ask_for_machines(&self, view: &View) {
        // Each region may be a Kubernetes cluster of its own, with the same names for its machines.
        let is_near = |node| node != view.this() && view.region(node) == view.region(view.this());
        let running: BTreeMap<NodeId, u64> = {
            let now = self.reporter.parts.membership.now();
            let infos = now.members.iter().filter(|it| it.serves() && is_near(it.id) && is_serving(view, it.id));
            infos.map(|info| (info.id, info.incarnation)).collect()
        };
        let known = &self.reporter.machines.others;
        known.lock().retain(|(node, incarnation), _| running.get(node) == Some(incarnation));
        let unknown =
            Vec::from_iter(running.keys().copied().filter(|it| !known.lock().contains_key(&(*it, running[it]))));
        let answers = self.ask(view, unknown.into_iter(), &Question::Machine).await;
        known.lock().extend(answers.into_iter().map(|(node, machine)| ((node, running[&node]), machine)));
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
