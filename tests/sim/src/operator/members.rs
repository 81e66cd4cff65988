//! The operator: changes the members of the cluster as the plan says, and repeats a request until it is carried out.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use rondo_ring::NodeId;
use rondo_ring::topology::{Change, ChangeRefused, Role};
use rondo_storage::Key;
use rondo_storage::engine::memory::CrashLoss;
use rondo_storage::store::Store;
use rondo_storage::versions::Dot;

use crate::exclusions::{self, Extent, Loss};
use crate::plan::members::MemberChange;
use crate::world::World;
use crate::world::process::Presence;

/// Most nodes that run at a time.
const NODES_MAX: usize = 9;
/// Pause before a change that is not possible now, and before a request is repeated.
const RETRY_AFTER: Duration = Duration::from_millis(500);
/// Time in which the voters usually decide on a request.
const DECIDED_WITHIN: Duration = Duration::from_secs(4);
/// Most attempts at a request. A member that is lost counts as down only after some seconds.
const ATTEMPTS_MAX: u32 = 400;
/// How long a node remembers a request that is not carried out (`gossip/src/consensus/decisions/reports.rs`).
const REQUEST_AGE_MAX: Duration = Duration::from_secs(61);

impl World {
    pub(crate) fn change_members(&mut self, change: MemberChange) {
        if self.is_healed() {
            return;
        }
        if self.begin_change(change) {
            self.history.count(change.name());
        } else {
            self.after(RETRY_AFTER, move |world| world.change_members(change));
        }
    }

    fn begin_change(&mut self, change: MemberChange) -> bool {
        let members = self.members_with(Role::Normal);
        let Some(&member) = self.random.pick(&members) else { return false };
        let node = self.index_of(member);
        match change {
            MemberChange::Join => self.join(),
            MemberChange::Leave => self.begin_request(Change::Leave(member)),
            MemberChange::Stay => {
                let leaving = self.members_with(Role::Leaving);
                let chosen = self.random.pick(&leaving).copied();
                chosen.is_some_and(|member| self.begin_request(Change::Stay(member)))
            }
            MemberChange::Weight => {
                let weight = 1 + self.random.below(4) as u32;
                self.begin_request(Change::Weight(member, weight))
            }
            MemberChange::Zone => {
                let zone = self.random.index(3);
                self.begin_request(Change::Zone(member, format!("z{zone}")))
            }
            MemberChange::Absence => {
                let is_first = self.nodes.iter().all(|node| node.presence != Presence::Away);
                let may_go = is_first && self.has_spare_member() && self.may_lose_votes_of(node);
                may_go && self.stop_for_good(node, Presence::Away)
            }
            MemberChange::Restore => self.restore_all(),
            MemberChange::TwoDamages => self.damage_twice_without(node),
            _ if !self.may_lose_a_member(node) => false,
            MemberChange::Recover => self.lose_and_recover(member),
            // The cluster must refuse to give up the only replica of a key. So nothing is lost.
            _ if self.setup.buckets.iter().any(|bucket| bucket.n == 1) => self.remove_while_away(node, member),
            MemberChange::DoubleLoss => {
                let Some(other) = self.any_answering().filter(|&other| other != node) else { return false };
                self.note_double_loss();
                self.replace(node) && self.lose_disk(other)
            }
            MemberChange::Replace => self.replace(node),
            _ if !self.has_spare_member() || self.topology().check(&Change::Remove(member)).is_err() => false,
            MemberChange::Remove => {
                self.stop_for_good(node, Presence::Gone) && self.begin_request(Change::Remove(member))
            }
            MemberChange::Return => {
                let has_begun = self.remove_while_away(node, member);
                self.history.losses.push(Loss::of_any_key(self.now, self.nodes[node].removable_until));
                has_begun
            }
        }
    }

    fn remove_while_away(&mut self, node: usize, member: NodeId) -> bool {
        self.crash(node, CrashLoss::Process);
        let away = self.random.duration(Duration::from_secs(6), Duration::from_secs(20));
        self.start_later(node, away);
        self.nodes[node].removable_until = self.now + away + REQUEST_AGE_MAX;
        let only_here = self.history.keys.iter().filter(|(key, _)| self.replicas(key) == [node]);
        let writes = only_here.flat_map(|(_, of_key)| &of_key.acknowledged);
        self.nodes[node].only_copies = writes.map(|it| (it.write.key.clone(), it.dot)).collect();
        self.begin_request(Change::Remove(member))
    }

    /// Counts the writes that only an absent member had, and those of them that any disk has in the end.
    pub(crate) fn count_only_copies(&mut self) {
        let is_stored = |(key, dot): &&(Key, Dot)| {
            let mut objects = self.running().filter_map(|(_, process)| Store::decode(&process.store.stored(key)));
            objects.any(|object| object.context.contains(*dot))
        };
        let only_copies = self.nodes.iter().flat_map(|node| &node.only_copies);
        let (absent, back) = (only_copies.clone().count(), only_copies.filter(is_stored).count());
        self.history.add("only copies on absent members", absent);
        self.history.add("only copies that came back", back);
    }

    pub(crate) fn members_with(&self, role: Role) -> Vec<NodeId> {
        self.topology().members().iter().filter(|member| member.role == role).map(|member| member.id).collect()
    }

    /// Whether the cluster has more members than the table has replicas of a partition.
    fn has_spare_member(&self) -> bool {
        self.members_with(Role::Normal).len() > usize::from(self.setup.n_max())
    }

    pub(crate) fn join(&mut self) -> bool {
        let running = self.nodes.iter().filter(|node| node.presence != Presence::Gone).count();
        if running >= self.setup.members.nodes_max.unwrap_or(NODES_MAX) {
            return false;
        }
        let new = self.add_node();
        self.start(new);
        true
    }

    pub(super) fn replace(&mut self, node: usize) -> bool {
        if !self.stop_for_good(node, Presence::Gone) {
            return false;
        }
        let after = self.random.duration(Duration::from_millis(100), Duration::from_secs(3));
        self.start_namesake(node, after);
        true
    }

    /// Starts an empty node with the name of one that is gone.
    pub(crate) fn start_namesake(&mut self, gone: usize, after: Duration) {
        let new = self.add_node();
        self.nodes[new].name = self.nodes[gone].name.clone();
        self.nodes[new].site = self.nodes[gone].site;
        self.start_later(new, after);
    }

    fn stop_for_good(&mut self, node: usize, presence: Presence) -> bool {
        if !self.may_go_away(node) {
            return false;
        }
        // Also if the node only stays away, a write that no other one has is as good as lost.
        self.note_loss(node, Extent::OneDisk);
        self.crash(node, CrashLoss::Process);
        self.nodes[node].presence = presence;
        true
    }

    /// Whether the data of a member may be lost. Losses happen one at a time, and each is repaired before the next.
    pub(super) fn may_lose_a_member(&mut self, node: usize) -> bool {
        self.may_go_away(node)
            && !exclusions::SECOND_LOSS.applies_if(
                !(self.may_lose_votes_of(node) && self.all_disks_are_whole() && self.topology().next().is_none()),
            )
    }

    pub(crate) fn are_all_members_here(&self) -> bool {
        self.topology().members().iter().all(|member| self.nodes[self.index_of(member.id)].presence == Presence::Here)
    }

    /// Whether there is another voter, and all other members can vote. If two could not, the next decision might make them
    /// two of three voters. With one of them lost, only an operator could continue the cluster.
    pub(crate) fn may_lose_votes_of(&self, node: usize) -> bool {
        let can_vote = |other: usize| {
            let voter = &self.nodes[other];
            let lacks_votes = voter.has_loss || voter.disk.votes.as_ref().is_some_and(|state| state.lacks_votes);
            voter.presence == Presence::Here && !lacks_votes
        };
        let members = self.topology().members().iter().map(|member| self.index_of(member.id));
        let is_only_voter = self.topology().voters().iter().all(|&voter| self.index_of(voter) == node);
        !is_only_voter && members.filter(|&other| other != node).all(can_vote)
    }

    /// Whether the others have copied all that lost members had, and no request to remove a member is left. The topology
    /// names a lost member until then.
    pub(crate) fn no_member_is_lost(&self) -> bool {
        let is_whole = |id: NodeId| {
            let node = &self.nodes[self.index_of(id)];
            node.presence != Presence::Gone && node.removable_until <= self.now
        };
        self.topology().members().iter().all(|member| member.role != Role::Lost && is_whole(member.id))
    }

    fn begin_request(&mut self, change: Change) -> bool {
        let is_allowed = self.topology().check(&change).is_ok();
        if is_allowed {
            self.request(change, 0);
        }
        is_allowed
    }

    /// Requests a change at any node until one accepts it. A lost member is to be removed in any case, so that request is
    /// repeated until the topology shows it: a node that dies forgets what was requested there.
    pub(crate) fn request(&mut self, change: Change, attempts: u32) {
        let has_returned = match &change {
            Change::Remove(id) => self.nodes[self.index_of(*id)].process.is_some(),
            _ => false,
        };
        if self.topology().is_carried_out(&change) || has_returned || attempts == ATTEMPTS_MAX {
            return;
        }
        if let (Change::Remove(lost), Err(ChangeRefused::TooFewMembers { .. })) =
            (&change, self.topology().check(&change))
            && self.nodes[self.index_of(*lost)].presence == Presence::Gone
        {
            // Another member has left since the removal was requested. So the lost one is replaced.
            return self.start_namesake(self.index_of(*lost), Duration::ZERO);
        }
        self.requested_until = self.now + DECIDED_WITHIN;
        let is_accepted = Arc::new(AtomicBool::new(false));
        if let Some(node) = self.any_answering() {
            let (asked, change, is_accepted) = (change.clone(), change.clone(), is_accepted.clone());
            self.ask(
                node,
                |service| async move {
                    service.admin().request_change(asked, "operator".into(), rondo_server::SpaceCheck::Enforce).await
                },
                move |world, answer| {
                    world
                        .trace
                        .event(world.now, node, "requested", attempts.into(), || format!("{change:?}: {answer:?}"));
                    is_accepted.store(answer.is_ok(), Ordering::Relaxed);
                },
            );
        }
        self.after(RETRY_AFTER, move |world| {
            if matches!(change, Change::Remove(_)) || !(is_accepted.load(Ordering::Relaxed) || world.is_healed()) {
                world.request(change, attempts + 1);
            }
        });
    }
}
