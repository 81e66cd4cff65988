//! The probes of the monitor. They have their own connections, so they wait behind no other work.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use rondo_coordinator::register::RegisterMessage;
use rondo_coordinator::{Now, Refusal, ReplicaReply, ReplicaRequest, Replicas};
use rondo_ring::{ClusterVersion, Epoch, NodeId};
use rondo_storage::Key;

use crate::TrafficClass;
use crate::client::{Network, PROBE_TIMEOUT, Peers};
use crate::times::pace::Work;

/// The last probe of each peer, for each kind of work.
pub(super) struct Probes {
    network: Arc<Network>,
    peers: Arc<Peers>,
    last: BTreeMap<(NodeId, TrafficClass), Probe>,
    /// The peers that have answered their last probe with a full disk.
    full: Arc<Mutex<BTreeSet<NodeId>>>,
}

struct Probe {
    sent_at: Now,
    /// Set when the probe has ended: its time, or `None` after an error.
    took: Arc<OnceLock<Option<Duration>>>,
}

impl Probes {
    pub(super) fn new(network: &Arc<Network>) -> Self {
        Self { network: network.clone(), peers: Peers::new(network), last: BTreeMap::new(), full: Arc::default() }
    }

    pub(super) fn forget_old(&mut self, now: Now) {
        let probed = BTreeSet::from_iter(self.last.keys().map(|(node, _)| *node));
        self.last.retain(|_, probe| now < probe.sent_at + PROBE_TIMEOUT);
        self.full.lock().retain(|node| probed.contains(node));
    }

    /// When the probe was sent that is still on its way.
    pub(super) fn unanswered_since(&self, node: NodeId, work: Work) -> Option<Now> {
        self.last.get(&(node, work.class())).filter(|probe| probe.took.get().is_none()).map(|probe| probe.sent_at)
    }

    /// Returns the time of a probe that was sent at or after `since`, once it is answered. Sends one if there is none.
    pub(super) fn measure(&mut self, node: NodeId, work: Work, since: Now) -> Option<Duration> {
        match self.last.get(&(node, work.class())) {
            Some(probe) if probe.sent_at >= since => return probe.took.get().copied().flatten(),
            Some(probe) if probe.took.get().is_none() => {}
            _ => self.send(node, work),
        }
        None
    }

    /// Whether the disk of a peer was full at its last probe. Sends the next one if that is old.
    pub(super) fn is_full(&mut self, node: NodeId) -> bool {
        self.measure(node, Work::Sync, Now::ZERO);
        self.full.lock().contains(&node)
    }

    /// Returns false if the peer would not understand the request.
    pub(super) fn ask_to_step_down(&self, node: NodeId) -> bool {
        if self.network.identity().cluster_version() < ClusterVersion::STEPPING_DOWN {
            return false;
        }
        let request = ReplicaRequest::Register(Box::new(RegisterMessage::StepDown));
        self.peers.send(node, request, Epoch::ANY, None, self.network.now() + PROBE_TIMEOUT, Box::new(drop));
        true
    }

    pub(super) fn send(&mut self, node: NodeId, work: Work) {
        let sent_at = self.network.now();
        let took = Arc::new(OnceLock::new());
        self.last.insert((node, work.class()), Probe { sent_at, took: took.clone() });
        let stats = self.network.health().entry(node);
        let full = self.full.clone();
        let reply = Box::new(move |result: Result<_, _>| {
            match result {
                Ok(ReplicaReply::Refused(Refusal::LowDisk)) => _ = full.lock().insert(node),
                Ok(ReplicaReply::Merged) => _ = full.lock().remove(&node),
                _ => {}
            }
            // The first probe also waits for its connection, which the pace leaves out.
            took.get_or_init(|| result.ok().and_then(|_| stats.latest_time(work)));
        });
        let key = Key::new("probe", "probe").expect("invariant: this is a valid key");
        self.peers.send_probe(node, work, &key, reply);
    }
}
