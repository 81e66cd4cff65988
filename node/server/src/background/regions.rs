//! What a node must know of the regions before one goes away: which buckets have data there, and whether this node reaches it.
//!
//! Gossip tells neither. It takes a member for up as long as a third region reaches it. So once a second, a node asks one member of
//! each region which buckets it has. A cluster without regions does nothing of this.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rondo_api::backup::decode;
use rondo_api::reports::{Holdings, Question};
use rondo_host::spawn_blocking;
use rondo_ring::{Liveness, NodeId, View};
use rondo_storage::store::Store;

use crate::base::workers::Worker;
use crate::catalogue::quorums::Quorums;
use crate::control::PeerControl;
use crate::control::messages::OverviewMessage;
use crate::membership::Membership;

/// Pause between two turns of questions.
const INTERVAL: Duration = Duration::from_secs(1);
/// A region is silent after this many turns without an answer.
const SILENT_TURNS: u32 = 4;
/// Maximum number of buckets that a member names.
const BUCKETS_MAX: usize = 256;

/// Asks the regions. Each node has one.
pub(crate) struct RegionWatch {
    store: Arc<Store>,
    membership: Membership,
    peers: Arc<PeerControl>,
    data: Mutex<KnownData>,
    /// For each other region, the number of turns since its last answer.
    unanswered: Mutex<BTreeMap<String, u32>>,
}

/// The buckets that each member had when it last told this node, also if it is away by now.
#[derive(Clone, Debug, Default)]
pub(crate) struct KnownData(BTreeMap<NodeId, Holdings>);

impl KnownData {
    /// The buckets that are known to have data.
    pub(crate) fn buckets(&self) -> BTreeSet<&str> {
        self.0.values().flat_map(|holdings| &holdings.buckets).map(String::as_str).collect()
    }

    /// Whether these are all the buckets with data, among those with such replicas. Half of each partition's replicas must have told.
    pub(crate) fn covers(&self, view: &View, quorums: Quorums) -> bool {
        view.partitions().all().all(|partition| {
            let replicas = quorums.placement(view, partition).read_set();
            let told = replicas.iter().filter(|replica| self.0.get(replica).is_some_and(|holdings| !holdings.has_more));
            2 * told.count() >= replicas.len()
        })
    }
}

impl RegionWatch {
    pub(crate) fn new(store: Arc<Store>, membership: Membership, peers: Arc<PeerControl>) -> Arc<Self> {
        Arc::new(Self { store, membership, peers, data: Mutex::default(), unanswered: Mutex::default() })
    }

    /// The buckets that have data, as far as this node has heard. Only a cluster with regions keeps track of that.
    pub(crate) fn data(&self) -> KnownData {
        self.data.lock().clone()
    }

    /// What a member has told last.
    pub(crate) fn holdings(&self, node: NodeId) -> Option<Holdings> {
        self.data.lock().0.get(&node).cloned()
    }

    /// The other regions that have not answered for some seconds.
    pub(crate) fn silent(&self) -> Vec<String> {
        self.unanswered
            .lock()
            .iter()
            .filter(|(_, turns)| **turns >= SILENT_TURNS)
            .map(|(name, _)| name.clone())
            .collect()
    }

    /// Asks for as long as the process lives.
    pub(crate) async fn run(self: Arc<Self>, worker: Worker) {
        for turn in 0..usize::MAX {
            let view = self.membership.now().view.clone();
            if let Some(view) = view.filter(|view| !view.topology().places().is_empty()) {
                self.data.lock().0.retain(|node, _| view.topology().member(*node).is_some());
                worker.work(async { tokio::join!(self.read_own(&view), self.ask_others(&view, turn)) }).await;
            }
            tokio::time::sleep(INTERVAL).await;
        }
    }

    async fn read_own(&self, view: &View) {
        let store = self.store.clone();
        let read = spawn_blocking(move || store.buckets().names(None, BUCKETS_MAX)).await;
        let buckets = read.ok().and_then(Result::ok);
        let has_more = buckets.as_ref().is_none_or(|buckets| buckets.len() == BUCKETS_MAX);
        self.data.lock().0.insert(view.this(), Holdings { buckets: buckets.unwrap_or_default(), has_more });
    }

    async fn ask_others(&self, view: &View, turn: usize) {
        let regions = view.topology().regions();
        let asked = Vec::from_iter(regions.iter().flat_map(|region| self.due(view, region, turn)));
        let asking = self.peers.ask_each(asked.iter().copied(), |peers, node| async move {
            Some((node, peers.send::<OverviewMessage>(node, &Question::Holdings).await?))
        });
        let answers = BTreeMap::from_iter(asking.join_all().await.into_iter().flatten());
        // The answer of an earlier release is empty.
        let told = answers.iter().filter_map(|(node, answer)| Some((*node, decode::<Option<Holdings>>(answer)??)));
        self.data.lock().0.extend(told);
        let mut unanswered = self.unanswered.lock();
        let turns = |region: &str| match answers.keys().any(|node| view.region(*node) == Some(region)) {
            true => 0,
            false => unanswered.get(region).map_or(1, |turns| turns.saturating_add(1)),
        };
        let others = regions.into_iter().filter(|region| view.region(view.this()) != Some(region));
        *unanswered = others.map(|region| (region.into(), turns(region))).collect();
    }

    /// The members of a region to ask: the one whose turn it is, those that have told nothing yet, and all after a turn
    /// without an answer.
    fn due(&self, view: &View, region: &str, turn: usize) -> Vec<NodeId> {
        let members = view.topology().members_in(region).map(|member| member.id);
        let members =
            Vec::from_iter(members.filter(|&node| node != view.this() && view.liveness(node) != Liveness::Down));
        let (is_in_doubt, count) = (self.unanswered.lock().get(region).is_some_and(|turns| *turns > 0), members.len());
        let is_due =
            |(at, node): &(usize, NodeId)| is_in_doubt || *at == turn % count || self.holdings(*node).is_none();
        members.into_iter().enumerate().filter(is_due).map(|(_, node)| node).collect()
    }
}
