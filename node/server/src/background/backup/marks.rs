//! Collects what the members have seen of transactions. From that, a backup concludes whether it may have half of one (B8).

use std::collections::BTreeMap;
use std::sync::Arc;

use rondo_api::backup::{Hold, Marks, MarksRequest};
use rondo_host::spawn_blocking;
use rondo_ring::{ClusterVersion, NodeId, View};
use rondo_storage::store::{Store, StoreError};
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::source::is_owned;
use super::{ANSWER_LIMIT, BackupError, Backups, Question, others};
use crate::catalogue::buckets::Buckets;

/// Maximum number of intents that are looked at. A disk with more does not count as quiet.
const INTENTS_MAX: usize = 1_000;

/// The part of one member in the [`Marks`].
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct OwnMark {
    mark: Option<u64>,
    is_quiet: bool,
}

impl Backups {
    /// Changes the hold on all members that answer, and returns their marks. `None` if the cluster version has no transactions.
    pub async fn marks(self: &Arc<Self>, request: MarksRequest) -> Result<Option<Marks>, BackupError> {
        let marks = self.control.spawn(rondo_host::task(self.clone().collect_marks(request)));
        // Without a result, this node is stopping.
        marks.await.map_err(|_| BackupError::NotServing)?
    }

    async fn collect_marks(self: Arc<Self>, request: MarksRequest) -> Result<Option<Marks>, BackupError> {
        let (view, MarksRequest { hold, among }) = (self.view()?, request);
        if view.cluster_version() < ClusterVersion::TRANSACTIONS {
            return Ok(None);
        }
        let mut asked = JoinSet::new();
        for node in others(&view) {
            let backups = self.clone();
            asked.spawn(rondo_host::task(async move {
                Some((node, backups.ask::<Option<OwnMark>>(node, &Question::Mark(hold), ANSWER_LIMIT).await??))
            }));
        }
        let own = timeout(ANSWER_LIMIT, self.own_mark(hold)).await.ok().flatten().map(|mark| (view.this(), mark));
        let answers: BTreeMap<_, _> = asked.join_all().await.into_iter().flatten().chain(own).collect();
        let counts = |node: NodeId| answers.contains_key(&node) && among.as_ref().is_none_or(|it| it.contains(&node.0));
        Ok(Some(Marks {
            epoch: view.topology().epoch().0,
            of_members: answers.iter().map(|(node, own)| (node.0, own.mark)).collect(),
            is_complete: view.topology().members().iter().all(|member| answers.contains_key(&member.id)),
            meets_majorities: self.meet_majorities(&view, counts),
            is_quiet: answers.values().all(|own| own.is_quiet),
        }))
    }

    /// Whether the replicas that do not count are too few to accept the write of any register.
    pub(super) fn meet_majorities(&self, view: &View, counts: impl Fn(NodeId) -> bool) -> bool {
        let mut registers = self.parts.buckets.by_quorums(view).into_keys().filter(|quorums| quorums.is_linearizable);
        registers.all(|quorums| {
            let is_met = |partition| meets_every_majority(quorums.placement(view, partition).read_set(), &counts);
            view.partitions().all().all(is_met)
        })
    }

    /// `None` if the store cannot be read.
    pub(super) async fn own_mark(&self, hold: Hold) -> Option<OwnMark> {
        let (is_running, view) = (self.holds.change(hold), self.view().ok()?);
        let (store, buckets) = (self.parts.store.clone(), self.parts.buckets.clone());
        let reading = spawn_blocking(move || {
            // The mark comes first. Otherwise it could be that of a commit which the second look has missed.
            let mark = store.registers().mark().ok()?;
            Some(OwnMark { mark, is_quiet: !is_running && is_quiet(&store, &buckets, &view).ok()? })
        });
        reading.await.ok()?
    }
}

/// Whether every majority of these replicas has one that counts.
pub(super) fn meets_every_majority(replicas: &[NodeId], counts: impl Fn(NodeId) -> bool) -> bool {
    2 * replicas.iter().filter(|replica| !counts(**replica)).count() <= replicas.len()
}

/// Whether no key of this node has an intent that changes keys. The rows of a partition that has moved away stay for a while.
pub(super) fn is_quiet(store: &Store, buckets: &Buckets, view: &View) -> Result<bool, StoreError> {
    let intents = store.registers().intents(None, INTENTS_MAX)?;
    for (key, _) in intents.iter().filter(|(key, _)| is_owned(buckets, view, key.row())) {
        if store.registers().has_changing_intent(key)? {
            return Ok(false);
        }
    }
    Ok(intents.len() < INTENTS_MAX)
}
