//! The end of a membership. A node that was asked to leave gives back what it has, and then ends. A node that was removed
//! while it was away begins again as a new one. So does one that left across a restart, once it has delivered its hints.
//! A node that voters with old disks have forgotten also hands over its rows first, because no one has copied them (G26).

use std::sync::Arc;
use std::time::Duration;

use rondo_ring::Topology;
use rondo_ring::topology::{Change, Role};
use rondo_simulation::mutant;

use super::ProcessEnd;
use super::durable::{HasDurableState, RETRY_PAUSE};
use super::member::Member;

/// Whether this node is on its way out.
#[derive(Default)]
pub(super) struct Departure {
    /// This process was asked to leave.
    is_asked: bool,
    /// The last topology in which this process has seen its node. `None` if an earlier process has seen the membership end.
    last_named_in: Option<Arc<Topology>>,
    /// The mark in the data directory is being written.
    is_marking: bool,
    next_attempt: Duration,
}

impl Member {
    /// Notes what a new topology means for this node.
    pub(super) fn note_own_role(&mut self, before: &Topology) {
        let role = |topology: &Topology| topology.member(self.task.this.id).map(|member| member.role);
        match role(self.topology()) {
            Some(Role::Leaving) if self.serving && role(before) == Some(Role::Normal) => {
                tracing::info!("leaving the cluster: the other members are taking over this node's partitions");
                self.departure.is_asked = true;
            }
            Some(Role::Normal) => self.departure.is_asked = false,
            _ => {}
        }
    }

    /// Whether the cluster has given this node up with its data.
    pub(super) fn is_given_up(&self) -> bool {
        let member = self.topology().member(self.task.this.id);
        !self.departure.is_asked && member.is_none_or(|member| member.role == Role::Lost) && !self.is_forgotten()
    }

    /// Whether the cluster continues a history in which this node has never joined.
    pub(super) fn is_forgotten(&self) -> bool {
        let has_forgotten = |earlier| self.topology().has_forgotten(self.task.this.id, earlier);
        self.departure.last_named_in.as_deref().is_some_and(has_forgotten) && !mutant("gives up forgotten members")
    }

    /// Whether the voters must not let this leaving member go yet. Once no read asks it, it takes no further hint, so the
    /// answer does not change back under the same topology.
    pub(super) fn stays_for_hints(&self) -> bool {
        let is_done = || self.close_hints() && self.has_no_hints();
        self.is_leaving() && !is_done() && !mutant("releases leavers with hints")
    }

    fn is_leaving(&self) -> bool {
        self.topology().member(self.task.this.id).is_some_and(|member| member.role == Role::Leaving)
    }

    /// Lets the store refuse hints if this node is about to leave or stop, and take them otherwise. Returns whether it
    /// refuses them for good.
    fn close_hints(&self) -> bool {
        let (topology, this) = (self.topology(), self.task.this.id);
        let has_handed_over = self.is_leaving() && topology.places_of(this).all(|(_, place)| place.is_none());
        let is_closed = has_handed_over || self.departure.is_asked && topology.member(this).is_none();
        self.task.store.hints().set_closed(is_closed || self.task.drain.is_drained());
        is_closed
    }

    fn has_no_hints(&self) -> bool {
        self.task.store.hints().targets().is_some_and(|targets| targets.is_empty())
    }

    /// Whether this node's hints are given up with it. Those of a node that was leaving are not, even if an earlier process
    /// was asked to leave: they can be the only copies of acknowledged writes.
    pub(super) fn are_hints_given_up(&self) -> bool {
        let mut topologies = [self.topology()].into_iter().chain(&self.departure.last_named_in);
        let member = topologies.find_map(|topology| topology.member(self.task.this.id));
        let has_left = member.is_none_or(|member| member.role == Role::Leaving);
        self.is_given_up() && !has_left
    }

    /// Ends this process once it is no member any more and has nothing that others need. Must be called often.
    pub(super) fn tick_departure(&mut self, now: Duration) {
        let this = self.task.this.id;
        let topology = &self.chain.in_force;
        let role = topology.member(this).map(|member| member.role);
        if role.is_some() {
            self.departure.last_named_in = Some(topology.clone());
        }
        self.close_hints();
        if !self.chain.is_informed(this, now) {
            return;
        }
        if role == Some(Role::Leaving) && !self.departure.is_asked {
            // A node that was started again while it was leaving stays.
            return self.request_once(Change::Stay(this), "its restart".into());
        }
        let is_member = role.is_some_and(|role| role != Role::Lost);
        let is_busy = self.departure.is_marking || now < self.departure.next_attempt || self.end.is_some();
        if is_member || is_busy || !self.has_given_everything(topology) {
            return;
        }
        self.departure.is_marking = true;
        let others = self.gossip.members().infos().into_iter();
        let others: Vec<String> =
            others.filter(|info| info.id != self.task.this.id).map(|info| info.peer_addr).collect();
        let is_given_up = self.is_given_up();
        self.write(
            move |files| {
                if !is_given_up {
                    files.note_handed_over()?;
                }
                files.leave(&others)
            },
            move |member, marked| match marked {
                Ok(()) => {
                    let end = if member.departure.is_asked { ProcessEnd::Left } else { ProcessEnd::Removed };
                    member.end = Some(end);
                    member.publish();
                }
                Err(error) => {
                    tracing::error!(%error, "this node is no longer a member, but cannot record that");
                    (member.departure.is_marking, member.departure.next_attempt) = (false, member.now() + RETRY_PAUSE);
                }
            },
        );
    }

    fn has_given_everything(&self, topology: &Topology) -> bool {
        (self.is_given_up() || self.task.transfers.has_left(topology.epoch()))
            && (self.are_hints_given_up() || self.has_no_hints())
    }
}
