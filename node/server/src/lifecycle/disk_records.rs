//! Asks the other members what they remember of this node's disk, and fetches the writes that the disk may lack.
//!
//! Nothing in a data directory shows that it is an old copy, so only other nodes can tell
//! (docs/internals/versions.md#detecting-an-old-disk). Each keeps a [`DiskRecord`] of this node: the last state that this node
//! reported of its disk, and the writes that it has sent to that member without having reported them as durable here.
//!
//! The state names a *start*, one run of this node, and the last durable write in it. For example, if a member
//! remembers start 7 while the directory's history ends at start 5, the directory was restored from an old copy. Its
//! reads and its votes must then not count until it has caught up.
//!
//! A starting node (`join.rs`) takes these steps:
//!
//! 1. `ask_all_members` fetches the first page of each record. From these, the caller judges the disk.
//! 2. `merge_missing_writes` fetches the further pages, and stores the writes. Then the node serves.
//! 3. `ask_absent_members` runs in the background, and does both for the members that were missed.
//!
//! A member has *reported all* once every page of its record is merged here. Only then does this node send it reports
//! again, because a report overwrites what the member remembers. The store's `peer_disks()` keeps that state.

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

use crate::background::merge::{self, SenderRole};
use crate::control::PeerControl;
use crate::control::messages::DiskRecordMessage;
use crate::membership::Membership;

/// How long a starting node waits for all other members, if at least one has responded.
const WAIT_FOR_ALL: Duration = Duration::from_secs(2);
/// How long it waits if no member has responded.
const WAIT_FOR_ANY: Duration = Duration::from_secs(5);
/// Pause before a silent node is asked again. It may be starting too.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// How long this node fetches writes that it may lack, before it serves without them.
const FETCH_MAX: Duration = Duration::from_secs(5);
/// How often it checks whether an absent member is back.
const ABSENT_INTERVAL: Duration = Duration::from_secs(1);

/// The token at which the first page of a record begins.
const FIRST_PAGE: Token = Token(0);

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

    /// Asks every other member for the first page of its record, and returns the pages that arrive in time. The wait is
    /// short, because a dead member must not keep this node from starting.
    pub(crate) async fn ask_all_members(&self) -> BTreeMap<NodeId, DiskRecord> {
        let began = Instant::now();
        let mut records = BTreeMap::new();
        loop {
            let mut requests = JoinSet::new();
            for node in self.other_members(|node| !records.contains_key(&node)) {
                requests.spawn(rondo_host::task(self.clone().ask_member(node)));
            }

            // This ends when all requests have ended, or the time is up.
            while let Ok(Some(response)) = timeout_at(began + wait_max(&records), requests.join_next()).await {
                if let Ok(Some((node, record))) = response {
                    records.insert(node, record);
                }
            }

            let have_all_responded = self.other_members(|node| !records.contains_key(&node)).is_empty();
            if have_all_responded || began.elapsed() >= wait_max(&records) {
                return records;
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    /// Returns the member with the first page of its record, or `None` if it does not respond.
    async fn ask_member(self, node: NodeId) -> Option<(NodeId, DiskRecord)> {
        let first_page = self.peers.send::<DiskRecordMessage>(node, &FIRST_PAGE).await?;
        Some((node, first_page))
    }

    /// Merges the writes that this disk may lack, given the first page of each member's record.
    pub(crate) async fn merge_missing_writes(&self, first_pages: BTreeMap<NodeId, DiskRecord>) {
        let mut merges = JoinSet::new();
        for (node, first_page) in first_pages {
            merges.spawn(rondo_host::task(self.clone().merge_all_pages(node, first_page)));
        }

        if timeout(FETCH_MAX, merges.join_all()).await.is_err() {
            tracing::warn!("some of the last writes before this start have not been fetched from the other nodes yet");
        }
    }

    /// Fetches and merges all pages of one member's record, and notes that this member has reported everything.
    ///
    /// Returns `None` if a step fails. [`ask_absent_members`](Self::ask_absent_members) then asks the member again.
    async fn merge_all_pages(self, node: NodeId, first_page: DiskRecord) -> Option<()> {
        let mut page = first_page;
        loop {
            for _ in &page.rows {
                reached("last writes fetched again");
            }
            // `SenderRole::Any` selects the rules of an ordinary repair.
            merge::merge_rows(&self.store, page.rows, SenderRole::Any, Durability::Fsync).await?;

            let Some(next) = page.next else { break };
            page = self.peers.send::<DiskRecordMessage>(node, &next).await?;
        }

        // `directory.starts()` is the history of starts on disk, and `peer_disks().starts()` is the one in memory. They
        // differ if a member has revealed that the disk is an old copy.
        //
        // The node may then have forgotten votes. It must record that before `note_all_reported` stores the corrected
        // history. Otherwise, after a crash in between, the next start would trust the disk.
        let is_old_copy =
            self.store.directory().is_some_and(|directory| directory.starts() != self.store.peer_disks().starts());
        if is_old_copy {
            // This durably marks the node's votes on the topology and the catalogue as possibly lost.
            self.membership.distrust_disk().await.ok()?;
        }

        let noted = spawn_blocking(move || self.store.peer_disks().note_all_reported(node)).await.ok()?;
        if let Err(error) = noted {
            tracing::warn!(%error, %node, "could not store a peer's record of this disk");
            return None;
        }
        Some(())
    }

    /// Asks members that come back and new members, for as long as the process lives.
    pub(crate) async fn ask_absent_members(self) {
        loop {
            tokio::time::sleep(ABSENT_INTERVAL).await;

            for node in self.other_members(|node| self.is_up_and_has_not_reported(node)) {
                let Some((_, first_page)) = self.clone().ask_member(node).await else { continue };

                // `receiver` is what the member remembers of this disk, and `on_report` compares that with what the
                // disk has. If the disk lacks writes that it once had, this node's responses stop counting towards read
                // quorums.
                let report = DiskReport { sender: None, receiver: first_page.reported };
                self.store.peer_disks().on_report(node, &report);
                self.clone().merge_all_pages(node, first_page).await;
            }
        }
    }

    fn is_up_and_has_not_reported(&self, node: NodeId) -> bool {
        self.membership.now().is_up(node) && !self.store.peer_disks().has_reported_all(node)
    }

    /// The other members for which `is_wanted` holds.
    fn other_members(&self, is_wanted: impl Fn(NodeId) -> bool) -> Vec<NodeId> {
        let members = self.membership.now().members.clone();
        let this = self.peers.network.identity().node();
        members.iter().map(|member| member.id).filter(|&id| id != this && is_wanted(id)).collect()
    }
}

/// How long a starting node waits in total, given the records that it has so far.
fn wait_max(records: &BTreeMap<NodeId, DiskRecord>) -> Duration {
    if records.is_empty() { WAIT_FOR_ANY } else { WAIT_FOR_ALL }
}
