//! Asks the other nodes what they remember of this node's disk (docs/decisions/0004-storage-instances.md): before it
//! serves, and absent ones as soon as they are back.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use rondo_host::spawn_blocking;
use rondo_ring::{NodeId, Token};
use rondo_simulation::reached;
use rondo_storage::engine::Durability;
use rondo_storage::store::{DiskRecord, DiskReport, Store};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout, timeout_at};

use crate::background::merge::{self, Sender};
use crate::control::PeerControl;
use crate::control::messages::DiskRecordMessage;
use crate::membership::Membership;

/// How long a starting node waits for the answers of all other members, and for the first answer.
const WAIT_FOR_ALL: Duration = Duration::from_secs(2);
const WAIT_FOR_ANY: Duration = Duration::from_secs(5);
/// Pause before a silent node is asked again. It may be starting too.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// How long this node fetches writes that it may lack, before it serves without them.
const FETCH_MAX: Duration = Duration::from_secs(5);
/// How often it checks whether an absent member is back.
const ABSENT_INTERVAL: Duration = Duration::from_secs(1);

/// Asks the other nodes, and fetches the writes that this disk lacks.
#[derive(Clone)]
pub(crate) struct DiskRecords {
    store: Arc<Store>,
    peers: Arc<PeerControl>,
    membership: Membership,
}

impl DiskRecords {
    pub(crate) fn new(store: &Arc<Store>, peers: &Arc<PeerControl>, membership: &Membership) -> Self {
        Self { store: store.clone(), peers: peers.clone(), membership: membership.clone() }
    }

    /// Asks every other member for its first page. Does not wait long for the last ones.
    pub(crate) async fn ask(&self) -> BTreeMap<NodeId, DiskRecord> {
        let (began, mut answers) = (Instant::now(), BTreeMap::new());
        loop {
            let silent = self.others(|node| !answers.contains_key(&node));
            let mut asked: JoinSet<_> =
                silent.into_iter().map(|node| rondo_host::task(self.clone().ask_one(node))).collect();
            while let Ok(Some(answer)) = timeout_at(began + patience(&answers), asked.join_next()).await {
                answers.extend(answer.ok().flatten());
            }
            let has_all = self.others(|node| !answers.contains_key(&node)).is_empty();
            if has_all || began.elapsed() >= patience(&answers) {
                return answers;
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    async fn ask_one(self, node: NodeId) -> Option<(NodeId, DiskRecord)> {
        Some((node, self.peers.send::<DiskRecordMessage>(node, &Token(0)).await?))
    }

    /// Merges the writes that this disk may lack according to these answers.
    pub(crate) async fn merge_missing(&self, remembered: BTreeMap<NodeId, DiskRecord>) {
        let taking = remembered.into_iter().map(|(node, first)| self.clone().fetch_all(node, first));
        let all = taking.map(rondo_host::task).collect::<JoinSet<_>>().join_all();
        if timeout(FETCH_MAX, all).await.is_err() {
            tracing::warn!("some of the last writes before this start have not been fetched from the other nodes yet");
        }
    }

    /// Fetches and merges the pages of one node. If that fails, [`ask_absent_members`](Self::ask_absent_members) asks
    /// again.
    async fn fetch_all(self, node: NodeId, first: DiskRecord) -> Option<()> {
        let mut page = first;
        loop {
            page.rows.iter().for_each(|_| reached("last writes fetched again"));
            merge::merge_rows(&self.store, page.rows, Sender::Any, Durability::Fsync).await?;
            match page.next {
                Some(next) => page = self.peers.send::<DiskRecordMessage>(node, &next).await?,
                None => break,
            }
        }
        // Lost votes are noted first. Once the directory admits that it was an old copy, the next start trusts it.
        if self.store.directory().is_some_and(|directory| directory.starts() != self.store.peer_disks().starts()) {
            self.membership.distrust_disk().await.ok()?;
        }
        let noted = spawn_blocking(move || self.store.peer_disks().note_all_reported(node)).await.ok()?;
        noted.inspect_err(|error| tracing::warn!(%error, %node, "could not store a peer's record of this disk")).ok()
    }

    /// Asks members that come back and new members, for as long as the process lives.
    pub(crate) async fn ask_absent_members(self) {
        loop {
            tokio::time::sleep(ABSENT_INTERVAL).await;
            for node in
                self.others(|node| self.membership.now().is_up(node) && !self.store.peer_disks().has_reported_all(node))
            {
                if let Some((_, remembered)) = self.clone().ask_one(node).await {
                    self.store
                        .peer_disks()
                        .on_report(node, &DiskReport { sender: None, receiver: remembered.reported });
                    self.clone().fetch_all(node, remembered).await;
                }
            }
        }
    }

    fn others(&self, wanted: impl Fn(NodeId) -> bool) -> Vec<NodeId> {
        let (members, this) = (self.membership.now().members.clone(), self.peers.network.identity().node());
        let others = members.iter().filter(|member| member.id != this && wanted(member.id));
        others.map(|member| member.id).collect()
    }
}

fn patience(answers: &BTreeMap<NodeId, DiskRecord>) -> Duration {
    if answers.is_empty() { WAIT_FOR_ANY } else { WAIT_FOR_ALL }
}
