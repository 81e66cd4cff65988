//! Polls the regions, to know which of them this node can reach, and which buckets have data in each. Health checks,
//! the status and backups read the results.
//!
//! Gossip tells neither. It does not say which buckets have data, and it considers a member up even if only a third
//! region can reach it. So once a second, this node asks members of each region, its own too, for their *holdings*: the
//! names of the buckets on their disks. Usually it asks one member per region, in turns.
//!
//! A cluster without regions does not poll.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rondo_api::backup::decode;
use rondo_api::reports::{Holdings, ReportRequest};
use rondo_host::spawn_blocking;
use rondo_ring::{Liveness, NodeId, View};
use rondo_storage::store::Store;

use crate::base::workers::Worker;
use crate::catalogue::quorums::Quorums;
use crate::control::PeerControl;
use crate::control::messages::OverviewMessage;
use crate::membership::Membership;

/// The pause between two polls.
const INTERVAL: Duration = Duration::from_secs(1);
/// A region is silent once it has missed this many polls in a row.
const SILENT_AFTER_POLLS: u32 = 4;
/// Maximum number of buckets that a member names.
const BUCKETS_MAX: usize = 256;

/// Polls the regions. Each node has one.
pub(crate) struct RegionWatch {
    store: Arc<Store>,
    membership: Membership,
    peers: Arc<PeerControl>,
    data: Mutex<KnownData>,
    /// For each other region, the number of polls since its last response.
    missed_polls: Mutex<BTreeMap<String, u32>>,
}

/// The buckets that each member last reported. A member's entry stays while it is down.
#[derive(Clone, Debug, Default)]
pub(crate) struct KnownData(BTreeMap<NodeId, Holdings>);

impl KnownData {
    /// The buckets that are known to have data.
    pub(crate) fn buckets(&self) -> BTreeSet<&str> {
        self.0.values().flat_map(|holdings| &holdings.buckets).map(String::as_str).collect()
    }

    /// Whether [`buckets`](Self::buckets) is sure to name every bucket that has data. The answer applies to the buckets
    /// whose replicas are placed as `quorums` says.
    ///
    /// At least half of each partition's replicas must have reported a complete list. With the replicas A, B and C, the
    /// lists of A and B suffice: a write is on a majority, so one of those two names its bucket.
    pub(crate) fn covers(&self, view: &View, quorums: Quorums) -> bool {
        view.partitions().all().all(|partition| {
            // These are the partition's replicas. During a move, they are the set that reads ask.
            let replicas = quorums.placement(view, partition).read_set();
            let complete_lists = replicas.iter().filter(|replica| self.has_complete_list(**replica)).count();
            2 * complete_lists >= replicas.len()
        })
    }

    fn has_complete_list(&self, node: NodeId) -> bool {
        self.0.get(&node).is_some_and(|holdings| !holdings.has_more)
    }
}

impl RegionWatch {
    pub(crate) fn new(store: Arc<Store>, membership: Membership, peers: Arc<PeerControl>) -> Arc<Self> {
        Arc::new(Self { store, membership, peers, data: Mutex::default(), missed_polls: Mutex::default() })
    }

    /// The buckets that have data, as far as this node has heard. Only a cluster with regions keeps track of them.
    pub(crate) fn data(&self) -> KnownData {
        self.data.lock().clone()
    }

    /// What a member last reported.
    pub(crate) fn holdings(&self, node: NodeId) -> Option<Holdings> {
        self.data.lock().0.get(&node).cloned()
    }

    /// The other regions that have not responded for some seconds.
    pub(crate) fn silent(&self) -> Vec<String> {
        let missed_polls = self.missed_polls.lock();
        let silent = missed_polls.iter().filter(|(_, missed)| **missed >= SILENT_AFTER_POLLS);
        silent.map(|(region, _)| region.clone()).collect()
    }

    /// Polls for as long as the process lives.
    pub(crate) async fn run(self: Arc<Self>, worker: Worker) {
        for poll_number in 0..usize::MAX {
            let view = self.membership.now().view.clone();

            // Only a cluster with regions has replica slots, which the topology calls places.
            if let Some(view) = view.filter(|view| !view.topology().places().is_empty()) {
                self.data.lock().0.retain(|node, _| view.topology().member(*node).is_some());

                let polling = async { tokio::join!(self.read_own_holdings(&view), self.poll(&view, poll_number)) };
                worker.work(polling).await;
            }

            tokio::time::sleep(INTERVAL).await;
        }
    }

    async fn read_own_holdings(&self, view: &View) {
        let store = self.store.clone();
        let names = spawn_blocking(move || store.buckets().names(None, BUCKETS_MAX)).await;

        // `has_more` marks the list as incomplete: it was cut off, or could not be read.
        let holdings = match names {
            Ok(Ok(buckets)) => Holdings { has_more: buckets.len() == BUCKETS_MAX, buckets },
            _ => Holdings { has_more: true, buckets: Vec::new() },
        };
        self.data.lock().0.insert(view.this(), holdings);
    }

    /// Asks some members of every region for their holdings, and counts the regions from which none responds.
    async fn poll(&self, view: &View, poll_number: usize) {
        let regions = view.topology().regions();
        let members = Vec::from_iter(regions.iter().flat_map(|region| self.members_to_poll(view, region, poll_number)));

        let requests = self.peers.ask_each(members.iter().copied(), |peers, node| async move {
            let response = peers.send::<OverviewMessage>(node, &ReportRequest::Holdings).await?;
            Some((node, response))
        });
        let responses = BTreeMap::from_iter(requests.join_all().await.into_iter().flatten());

        // A response has no holdings if the member has not read its own yet, or runs an earlier release. It still shows
        // that the region is reachable.
        let reported = responses.iter().filter_map(|(node, response)| {
            let holdings = decode::<Option<Holdings>>(response).flatten()?;
            Some((*node, holdings))
        });
        self.data.lock().0.extend(reported);

        // The map is built anew, so that it forgets the regions that no longer exist.
        let mut missed_polls = self.missed_polls.lock();
        let missed_before = std::mem::take(&mut *missed_polls);

        for region in regions {
            if view.region(view.this()) == Some(region) {
                continue;
            }

            let has_responded = responses.keys().any(|node| view.region(*node) == Some(region));
            let missed_so_far = missed_before.get(region).copied().unwrap_or(0);
            let missed = if has_responded { 0 } else { missed_so_far.saturating_add(1) };
            missed_polls.insert(region.into(), missed);
        }
    }

    /// Chooses the members of a region to ask in this poll.
    fn members_to_poll(&self, view: &View, region: &str, poll_number: usize) -> Vec<NodeId> {
        let is_candidate = |node: &NodeId| *node != view.this() && view.liveness(*node) != Liveness::Down;
        let members = view.topology().members_in(region).map(|member| member.id);
        let candidates = Vec::from_iter(members.filter(is_candidate));

        // After a poll without a response, all members are asked.
        let missed_last_poll = self.missed_polls.lock().get(region).is_some_and(|missed| *missed > 0);
        if missed_last_poll {
            return candidates;
        }

        // Otherwise the members take turns, but one that has never reported is asked every time.
        let mut chosen = Vec::new();
        for (index, &node) in candidates.iter().enumerate() {
            let has_turn = index == poll_number % candidates.len();
            if has_turn || self.holdings(node).is_none() {
                chosen.push(node);
            }
        }

        chosen
    }
}
