//! Collects what the members have seen of transactions, so that a backup can say whether it may contain half of one
//! (B8).
//!
//! A transaction first stores an *intent* in each of its keys, and resolves the intents after its commit. Each member
//! reports two facts about its intents, ignoring those of transactions that only read or check keys:
//!
//! - Its *mark* is a number that changes whenever the member stores an intent.
//! - It is *quiet* if it has no intent now.
//!
//! The program that writes a backup requests the marks before and after its copy. If every member was quiet and no mark
//! has changed, no transaction has run in between.
//!
//! Not all members have to respond. An intent needs a majority of its key's replicas. So with the replicas A, B and C,
//! the marks of A and B suffice: any intent changes one of them. The mark of A alone does not, because B and C can
//! store an intent without A. `meet_majorities` checks this for all keys.
//!
//! The same request can renew or end a *hold*, which makes new transactions wait. Only the backups of release 0.4.0
//! request holds. Later ones send `Hold::Unchanged`.

use std::collections::BTreeMap;
use std::sync::Arc;

use rondo_api::backup::{Hold, Marks, MarksRequest};
use rondo_host::spawn_blocking;
use rondo_ring::{ClusterVersion, NodeId, View};
use rondo_storage::store::{Store, StoreError};
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::source::is_replica_of_row;
use super::{BackupError, BackupRequest, Backups, RESPONSE_LIMIT, others};
use crate::catalogue::buckets::Buckets;

/// Maximum number of intents that are looked at. A disk with more does not count as quiet.
const INTENTS_MAX: usize = 1_000;

/// One member's report. [`Marks`] combines the reports of all members.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct OwnMark {
    /// `None` if the member has never stored an intent that changes keys.
    mark: Option<u64>,
    /// Whether it has no such intent, and coordinates no transaction that writes.
    is_quiet: bool,
}

impl Backups {
    /// Returns the marks of all members that respond, after each has renewed or ended the request's hold, if any.
    /// `None` if the cluster version has no transactions.
    pub async fn marks(self: &Arc<Self>, request: MarksRequest) -> Result<Option<Marks>, BackupError> {
        // The work runs on the control thread, which has the connections to the other members.
        let marks = self.control.spawn(rondo_host::task(self.clone().collect_marks(request)));
        // Without a result, this node is stopping.
        marks.await.map_err(|_| BackupError::NotServing)?
    }

    async fn collect_marks(self: Arc<Self>, request: MarksRequest) -> Result<Option<Marks>, BackupError> {
        let view = self.view()?;
        let MarksRequest { hold, among } = request;
        if view.cluster_version() < ClusterVersion::TRANSACTIONS {
            return Ok(None);
        }

        let mut requests = JoinSet::new();
        for node in others(&view) {
            let backups = self.clone();
            requests.spawn(rondo_host::task(async move {
                // A member is left out if it does not respond (the first `?`), or cannot read its store (the second).
                let mark = backups.ask::<Option<OwnMark>>(node, &BackupRequest::Mark(hold), RESPONSE_LIMIT).await??;
                Some((node, mark))
            }));
        }

        let own = timeout(RESPONSE_LIMIT, self.own_mark(hold)).await;
        let mut marks: BTreeMap<NodeId, OwnMark> = requests.join_all().await.into_iter().flatten().collect();
        if let Ok(Some(own)) = own {
            marks.insert(view.this(), own);
        }

        // A member counts if it has responded. A backup's second request lists in `among` the members that responded to
        // its first. Only those count then, because only their marks can be compared.
        let is_listed = |node: NodeId| among.as_ref().is_none_or(|listed| listed.contains(&node.0));
        let counts = |node: NodeId| marks.contains_key(&node) && is_listed(node);

        Ok(Some(Marks {
            epoch: view.topology().epoch().0,
            of_members: marks.iter().map(|(node, reported)| (node.0, reported.mark)).collect(),
            is_complete: view.topology().members().iter().all(|member| marks.contains_key(&member.id)),
            meets_majorities: self.meet_majorities(&view, counts),
            is_quiet: marks.values().all(|reported| reported.is_quiet),
        }))
    }

    /// Whether every majority of every register's replicas includes a member that `counts`. No register can then be
    /// written without one of those members.
    pub(super) fn meet_majorities(&self, view: &View, counts: impl Fn(NodeId) -> bool) -> bool {
        // `by_quorums` groups the buckets by their N and quorums, so each group is checked once. `read_set` has the
        // replicas that serve a partition.
        let mut registers = self.parts.buckets.by_quorums(view).into_keys().filter(|quorums| quorums.is_linearizable);
        registers.all(|quorums| {
            let is_met = |partition| meets_every_majority(quorums.placement(view, partition).read_set(), &counts);
            view.partitions().all().all(is_met)
        })
    }

    /// Changes a hold on this member, and returns its mark. `None` if the store cannot be read.
    pub(super) async fn own_mark(&self, hold: Hold) -> Option<OwnMark> {
        // This renews or ends the hold as requested, and also tells whether a transaction is still running here.
        let runs_transaction = self.holds.change(hold);
        let view = self.view().ok()?;
        let store = self.parts.store.clone();
        let buckets = self.parts.buckets.clone();

        let reading = spawn_blocking(move || {
            // Read the mark first. In the other order, an intent stored between the two reads would go unnoticed:
            // `is_quiet` would miss it, and the mark would already include it, and so be the same after the backup's
            // copy.
            let mark = store.registers().mark().ok()?;
            if runs_transaction {
                return Some(OwnMark { mark, is_quiet: false });
            }

            let is_quiet = is_quiet(&store, &buckets, &view).ok()?;
            Some(OwnMark { mark, is_quiet })
        });
        reading.await.ok()?
    }
}

/// Whether every majority of these replicas includes one that `counts`.
pub(super) fn meets_every_majority(replicas: &[NodeId], counts: impl Fn(NodeId) -> bool) -> bool {
    // A majority can avoid all replicas that count only if more than half do not count. So 2 of 3 must count, or 2 of
    // 4.
    let not_counting = replicas.iter().filter(|replica| !counts(**replica)).count();
    2 * not_counting <= replicas.len()
}

/// Whether no key of this node has an intent that changes keys.
pub(super) fn is_quiet(store: &Store, buckets: &Buckets, view: &View) -> Result<bool, StoreError> {
    let intents = store.registers().intents(None, INTENTS_MAX)?;

    for (key, _) in &intents {
        // The rows of a partition that has moved away stay on disk for a while, and do not count.
        if is_replica_of_row(buckets, view, key.row()) && store.registers().has_changing_intent(key)? {
            return Ok(false);
        }
    }

    let has_seen_all = intents.len() < INTENTS_MAX;
    Ok(has_seen_all)
}
