//! What an operator can ask of the cluster: changes of its members, and what they move.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rondo_antientropy::transfer::Progress;
use rondo_gossip::decisions::{RecoverRefused, RequestedChange, survivors};
use rondo_ring::topology::{Change, NodePlan, Plan, Recovery};
use rondo_ring::{Liveness, NodeId, ReplicationFactor, View};

use crate::background::usage::UsageCounter;
use crate::catalogue::buckets::Buckets;
use crate::control::PeerControl;
use crate::membership::refusals::{ChangeError, check_liveness};
use crate::membership::transfer_table::TransferTable;
use crate::membership::{Membership, UpgradeCommand, UpgradeError};

/// About what a key takes beside its value.
const KEY_BYTES: u64 = 64;
/// The size of a partition of which nothing is counted. It is above 0, so that such partitions share the disks evenly.
const EMPTY_BYTES: f64 = 1e-6;

/// What a change would move.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MovePlan {
    /// The numbers of partitions that each member would receive, give up and own, sorted by id.
    pub nodes: Vec<NodePlan>,
    /// The estimated number of bytes that would move between nodes.
    pub bytes: u64,
}

/// The transfers of one member.
#[derive(Clone, Debug, PartialEq)]
pub struct MemberTransfers {
    /// The member.
    pub node: NodeId,
    /// What it copies and removes.
    pub progress: Progress,
}

/// Changes the members and the version of the cluster.
pub struct Admin {
    pub(crate) node: NodeId,
    pub(crate) membership: Membership,
    pub(crate) buckets: Arc<Buckets>,
    pub(crate) transfers: Arc<TransferTable>,
    pub(crate) peers: Arc<PeerControl>,
    pub(crate) usage: Arc<UsageCounter>,
}

impl Admin {
    /// Requests a change of the members. The cluster carries it out in the background. `by` names who asked, for the
    /// event history.
    pub async fn request_change(&self, change: Change, by: String) -> Result<(), ChangeError> {
        self.membership.request(RequestedChange { change, by }).await
    }

    /// Computes what these changes would move. Changes nothing.
    pub async fn plan(&self, changes: &[Change]) -> Result<MovePlan, ChangeError> {
        let view = self.membership.now().view.clone().ok_or(ChangeError::NotServing)?;
        let factors = self.buckets.in_force();
        let Plan { nodes, copies } = view.topology().plan(changes, &factors)?;
        changes.iter().try_for_each(|change| check_liveness(&view, change))?;
        changes.iter().try_for_each(|change| view.topology().check_majorities(changes, change, &factors))?;
        let sizes = self.copy_bytes(&view, factors).await;
        Ok(MovePlan { nodes, bytes: copies.iter().map(|(n, copies)| sizes[n] * *copies as f64).sum::<f64>() as u64 })
    }

    /// For each N, the average size of one copy of a partition. What the members' disks use is divided by what the buckets hold.
    async fn copy_bytes(&self, view: &View, factors: BTreeSet<ReplicationFactor>) -> BTreeMap<ReplicationFactor, f64> {
        let usage = if factors.len() > 1 { self.usage.of_cluster().await } else { None };
        let mut sizes = BTreeMap::from_iter(factors.into_iter().map(|n| (n, EMPTY_BYTES)));
        for (name, held) in usage.into_iter().flat_map(|usage| usage.buckets) {
            let size = (held.bytes + held.keys * KEY_BYTES) as f64 / f64::from(view.partitions().get());
            *sizes.entry(self.buckets.quorums(view, &name).n.before).or_default() += size;
        }
        let copies = |n| view.partitions().all().map(|it| view.placement_of(it, n).read_set().len()).sum::<usize>();
        let counted: f64 = sizes.iter().map(|(n, size)| size * copies(*n) as f64).sum();
        let used: u64 = self.membership.now().members.iter().map(|member| member.disk_used_bytes).sum();
        // The members tell the use of their disks with a delay.
        sizes.values_mut().for_each(|size| *size *= (used as f64 / counted).max(1.0));
        sizes
    }

    /// Computes what would be lost if the cluster went on without these members. Changes nothing.
    pub fn plan_recovery(&self, lost: &BTreeSet<NodeId>) -> Result<Recovery, RecoverRefused> {
        let view = self.membership.now().view.clone().ok_or(RecoverRefused::Interrupted)?;
        let survivors = survivors(view.topology(), lost, |node| view.liveness(node) == Liveness::Down)?;
        Ok(view.topology().recover(&survivors, 0)?)
    }

    /// Continues without members that are lost for good, with their data (G16). Returns once every survivor has agreed.
    pub async fn recover(&self, lost: BTreeSet<NodeId>, by: String) -> Result<Recovery, RecoverRefused> {
        tracing::warn!(?lost, by, "recovery requested: the cluster will continue without these members");
        self.membership.recover(lost, by).await
    }

    /// Holds or finishes an upgrade. That is durable when this returns.
    pub async fn command_upgrade(&self, command: UpgradeCommand, by: &str) -> Result<(), UpgradeError> {
        tracing::info!(?command, by, "an operator sent an upgrade command");
        self.membership.command_upgrade(command).await
    }

    /// The transfers of this node.
    pub fn own_transfers(&self) -> Progress {
        self.transfers.progress()
    }

    /// The transfers of all members that answer within a second.
    pub async fn transfers(&self) -> Vec<MemberTransfers> {
        let this = MemberTransfers { node: self.node, progress: self.own_transfers() };
        let members = self.membership.now().members.clone();
        let others = members.iter().map(|member| member.id).filter(|&node| node != this.node);
        let asked = self.peers.ask_each(others, |peers, node| async move {
            peers.transfers(node).await.map(|progress| MemberTransfers { node, progress })
        });
        let answers = asked.join_all().await;
        let mut all: Vec<_> = answers.into_iter().flatten().chain([this]).collect();
        all.sort_by_key(|member| member.node);
        all
    }
}
