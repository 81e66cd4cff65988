//! An operator's requests about the cluster: membership changes, recovery from lost members, upgrades, and the
//! progress of partition transfers.
//!
//! [`Admin`] checks what it can locally, such as whether the data would fit on the disks, and passes the request on to
//! the membership task. The `plan` methods compute the effects of a request without making it.
//!
//! A *transfer* copies a partition to a new replica. The *view* is this node's topology together with the liveness of
//! the members. It is `None` until the node serves requests.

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
use crate::observe::forecast::{CountFreshness, Forecaster, Growth, ProposedMove, SpaceCheck};
use crate::problem::DoesNotFit;

/// The data that a membership change would move.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MovePlan {
    /// The numbers of partitions that each member would receive, give up and then store, sorted by id.
    pub nodes: Vec<NodePlan>,
    /// How each member's disk usage would change. A member may be missing if nothing would move to or from it.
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
    /// event history. With `SpaceCheck::Ignore`, the change begins even if its data would not fit, and its transfers
    /// wait for room.
    pub async fn request_change(&self, change: Change, by: String, space: SpaceCheck) -> Result<(), ChangeError> {
        // `stay` cancels a leave, so it is the way out of one that has stalled. It needs no check of the disk space,
        // because the member only gets back the data that it held before the leave.
        let is_stay = matches!(change, Change::Stay(_));
        let checks_space = space == SpaceCheck::Enforce && !is_stay;

        if checks_space
            && let Err(does_not_fit) = self.check_space(ProposedMove::of_members(vec![change.clone()])).await
        {
            // If `allowed_plan` refuses the change too, report that reason instead, because more space would not help.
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

        // The forecast estimates how much each member's disk would grow. `Fresh` has the stored data counted anew.
        let proposal = ProposedMove::of_members(changes.into());
        let forecast = self.forecaster.forecast(&view, proposal, CountFreshness::Fresh).await;
        Ok(MovePlan { nodes, growth: forecast.members })
    }

    /// Computes the partitions that these changes would move, or the reason why the cluster would refuse them.
    fn allowed_plan(&self, view: &View, changes: &[Change]) -> Result<Plan, ChangeError> {
        // `factors` has the N of every bucket.
        let factors = self.buckets.in_force();
        let plan = view.topology().plan(changes, &factors)?;

        for change in changes {
            // A change must neither abandon the data of a member that is up, nor wait for the data of one that is down.
            check_liveness(view, change)?;
        }
        for change in changes {
            // The member that `change` gives up, together with those that the other `changes` give up, must not be a
            // majority of any partition's replicas. Acknowledged writes could be lost then.
            view.topology().check_majorities(changes, change, &factors)?;
        }

        Ok(plan)
    }

    /// Refuses a proposal whose data would not fit on the disks. Changes nothing.
    pub async fn check_space(&self, proposal: ProposedMove) -> Result<(), DoesNotFit> {
        self.check_space_by(proposal, CountFreshness::Fresh).await
    }

    /// Checks that the data would fit if these members left. Unlike [`check_space`](Self::check_space), it reuses
    /// recent counts of the data, so it is cheap enough to call every few seconds.
    pub async fn check_space_without(&self, leaving: Vec<NodeId>) -> Result<(), DoesNotFit> {
        let leaves = leaving.into_iter().map(Change::Leave).collect();
        self.check_space_by(ProposedMove::of_members(leaves), CountFreshness::Recent).await
    }

    async fn check_space_by(&self, proposal: ProposedMove, count: CountFreshness) -> Result<(), DoesNotFit> {
        // Without a view there is nothing to check, and the request for the change will be refused anyway.
        let Some(view) = self.membership.now().view.clone() else { return Ok(()) };
        self.forecaster.check(&view, proposal, count).await
    }

    /// Computes what would be lost if the cluster went on without these members. Changes nothing.
    pub fn plan_recovery(&self, lost: &BTreeSet<NodeId>) -> Result<Recovery, RecoverRefused> {
        // `Interrupted` also stands for a node that does not serve yet.
        let view = self.membership.now().view.clone().ok_or(RecoverRefused::Interrupted)?;
        let is_down = |node| view.liveness(node) == Liveness::Down;
        // The remaining members. This fails if one of `lost` is not down, or is no member.
        let survivors = survivors(view.topology(), lost, is_down)?;
        // The 0 stands in for the random id of a real recovery.
        Ok(view.topology().recover(&survivors, 0)?)
    }

    /// Lets the cluster continue without members that are lost for good, and gives up their data. Returns once every
    /// surviving member has agreed (G16).
    pub async fn recover(&self, lost: BTreeSet<NodeId>, by: String) -> Result<Recovery, RecoverRefused> {
        tracing::warn!(?lost, by, "recovery requested: the cluster will continue without these members");
        self.membership.recover(lost, by).await
    }

    /// Passes on an operator's command to keep the cluster version from rising, or to finish the upgrade. The command
    /// is durable when this returns.
    pub async fn command_upgrade(&self, command: UpgradeCommand, by: &str) -> Result<(), UpgradeError> {
        tracing::info!(?command, by, "an operator sent an upgrade command");
        self.membership.command_upgrade(command).await
    }

    /// The transfers of this node.
    pub fn own_transfers(&self) -> Progress {
        self.transfers.progress()
    }

    /// The transfers of all members that respond within a second, sorted by id.
    pub async fn transfers(&self) -> Vec<MemberTransfers> {
        let own = MemberTransfers { node: self.node, progress: self.own_transfers() };

        let members = self.membership.now().members.clone();
        let others = members.iter().map(|member| member.id).filter(|&node| node != own.node);
        let requests = self.peers.ask_each(others, |peers, node| async move {
            let progress = peers.send::<TransfersMessage>(node, &()).await?;
            Some(MemberTransfers { node, progress })
        });
        let responses = requests.join_all().await;

        let mut all: Vec<_> = responses.into_iter().flatten().collect();
        all.push(own);
        all.sort_by_key(|member| member.node);
        all
    }
}
