//! What an operator can ask of the cluster: changes of its members, and what they move.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rondo_antientropy::transfer::Progress;
use rondo_gossip::decisions::{RecoverRefused, RequestedChange, survivors};
use rondo_ring::topology::{Change, NodePlan, Plan, Recovery};
use rondo_ring::{Liveness, NodeId, View};

use crate::catalogue::buckets::Buckets;
use crate::control::PeerControl;
use crate::control::messages::TransfersMessage;
use crate::membership::refusals::{ChangeError, check_liveness};
use crate::membership::transfer_table::TransferTable;
use crate::membership::{Membership, UpgradeCommand, UpgradeError};
use crate::observe::forecast::{Count, Forecaster, Growth, Proposal, SpaceCheck};
use crate::problem::DoesNotFit;

/// What a change would move.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MovePlan {
    /// The numbers of partitions that each member would receive, give up and own, sorted by id.
    pub nodes: Vec<NodePlan>,
    /// What that would do to their disks. A member may be missing if nothing would move to or from it.
    pub growth: BTreeMap<NodeId, Growth>,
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
    pub(crate) forecaster: Arc<Forecaster>,
}

impl Admin {
    /// Requests a change of the members. The cluster carries it out in the background. `by` names who asked, for the
    /// event history.
    pub async fn request_change(&self, change: Change, by: String, space: SpaceCheck) -> Result<(), ChangeError> {
        // `stay` is the way out of a leave that has stalled, and the member held that data a moment ago.
        if space == SpaceCheck::Enforce
            && !matches!(change, Change::Stay(_))
            && let Err(does_not_fit) = self.check_space(Proposal::of_members(vec![change.clone()])).await
        {
            // Any other reason comes first, because more space would not help then.
            let view = self.membership.now().view.clone().ok_or(ChangeError::NotServing)?;
            self.allowed_plan(&view, &[change])?;
            return Err(does_not_fit.into());
        }
        self.membership.request(RequestedChange { change, by }).await
    }

    /// Computes what these changes would move. Changes nothing.
    pub async fn plan(&self, changes: &[Change]) -> Result<MovePlan, ChangeError> {
        let view = self.membership.now().view.clone().ok_or(ChangeError::NotServing)?;
        let Plan { nodes } = self.allowed_plan(&view, changes)?;
        let forecast = self.forecaster.forecast(&view, Proposal::of_members(changes.into()), Count::Fresh).await;
        Ok(MovePlan { nodes, growth: forecast.members })
    }

    fn allowed_plan(&self, view: &View, changes: &[Change]) -> Result<Plan, ChangeError> {
        let factors = self.buckets.in_force();
        let plan = view.topology().plan(changes, &factors)?;
        changes.iter().try_for_each(|change| check_liveness(view, change))?;
        changes.iter().try_for_each(|change| view.topology().check_majorities(changes, change, &factors))?;
        Ok(plan)
    }

    /// Refuses a proposal whose data would not fit on the disks. Changes nothing.
    pub async fn check_space(&self, proposal: Proposal) -> Result<(), DoesNotFit> {
        self.check_space_by(proposal, Count::Fresh).await
    }

    /// Like [`check_space`](Self::check_space), for these members to leave. It is cheap enough to repeat every few seconds.
    pub async fn check_space_without(&self, leaving: Vec<NodeId>) -> Result<(), DoesNotFit> {
        let leaves = leaving.into_iter().map(Change::Leave).collect();
        self.check_space_by(Proposal::of_members(leaves), Count::Recent).await
    }

    async fn check_space_by(&self, proposal: Proposal, count: Count) -> Result<(), DoesNotFit> {
        // A node that does not serve refuses the change itself.
        let Some(view) = self.membership.now().view.clone() else { return Ok(()) };
        self.forecaster.check(&view, proposal, count).await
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
            peers.send::<TransfersMessage>(node, &()).await.map(|progress| MemberTransfers { node, progress })
        });
        let answers = asked.join_all().await;
        let mut all: Vec<_> = answers.into_iter().flatten().chain([this]).collect();
        all.sort_by_key(|member| member.node);
        all
    }
}
