//! Ends the process once its node is no longer a member of the cluster.
//!
//! The membership task calls [`Member::tick_departure`] on every tick. A membership can end in four ways:
//!
//! | what has happened | `is_given_up` | passes on | then |
//! |---|---|---|---|
//! | It was asked to leave (the usual case). | no | rows and hints | exits |
//! | It was removed while it was away. | yes | nothing | restarts as a new node |
//! | It was leaving, and was released while it restarted. | yes | hints | restarts as a new node |
//! | It was *forgotten*. | no | rows and hints | restarts as a new node |
//!
//! To *release* a leaving node is to decide on a topology without it. A node is *given up* if the cluster carries on
//! without its rows. It is forgotten if the voters were restored from disks that are older than its join, so that their
//! topology lacks it. No member has then copied its rows (G26).
//!
//! A member's `Role` in the topology is `Normal`, `Leaving` while it hands over its partitions, or `Lost` once it has
//! been given up. A node that restarts while it is still `Leaving` asks the voters to let it stay.
//!
//! A topology that lacks this node does not say why. So the process remembers whether it was asked to leave, and the
//! last topology that had it. An ordinary departure goes like this:
//!
//! 1. The role becomes `Leaving`, and the other members copy the node's partitions.
//! 2. Once it serves no reads, the node refuses new hints, and delivers those that it has.
//! 3. The voters decide on a topology without it.
//! 4. The node passes on any rows that it still has, records its departure on disk, and the process exits.

use std::sync::Arc;
use std::time::Duration;

use rondo_ring::Topology;
use rondo_ring::topology::{Change, Role};
use rondo_simulation::mutant;
use rondo_storage::store::DirectoryError;

use super::ProcessEnd;
use super::durable::{HasDurableState, RETRY_PAUSE};
use super::member::Member;

/// How far this node has come in leaving its cluster.
#[derive(Default)]
pub(super) struct Departure {
    /// Whether the node was asked to leave while this process was serving.
    is_asked_to_leave: bool,
    /// The last topology in which this process has seen its node as a member. `None` if the membership ended before
    /// this process started.
    last_named_in: Option<Arc<Topology>>,
    /// Whether the departure is being recorded in the data directory.
    is_recording: bool,
    /// When to try again after recording the departure has failed.
    next_attempt: Duration,
}

impl Member {
    /// Notes whether the topology that has just replaced `before` asks this node to leave, or to stay after all.
    pub(super) fn note_own_role(&mut self, before: &Topology) {
        match self.own_role_in(self.topology()) {
            Some(Role::Leaving) if self.serving && self.own_role_in(before) == Some(Role::Normal) => {
                tracing::info!("leaving the cluster: the other members are taking over this node's partitions");
                self.departure.is_asked_to_leave = true;
            }
            Some(Role::Normal) => self.departure.is_asked_to_leave = false,
            _ => {}
        }
    }

    /// `None` if this node is not a member in that topology.
    fn own_role_in(&self, topology: &Topology) -> Option<Role> {
        topology.member(self.task.this.id).map(|member| member.role)
    }

    fn is_leaving(&self) -> bool {
        self.own_role_in(self.topology()) == Some(Role::Leaving)
    }

    /// Whether the cluster has removed this node and carries on without its data.
    ///
    /// A topology does not say why it lacks a node. So this is assumed unless this very process was asked to leave, or
    /// was forgotten. A node that was released while it restarted therefore counts as given up too.
    pub(super) fn is_given_up(&self) -> bool {
        let is_removed = matches!(self.own_role_in(self.topology()), None | Some(Role::Lost));
        is_removed && !self.departure.is_asked_to_leave && !self.is_forgotten()
    }

    /// Whether the topology lacks this node because the voters have lost its join, and not because it was removed.
    pub(super) fn is_forgotten(&self) -> bool {
        if mutant("gives up forgotten members") {
            return false;
        }

        let Some(earlier) = &self.departure.last_named_in else { return false };
        self.topology().has_forgotten(self.task.this.id, earlier)
    }

    /// Whether this node must discard its hints instead of delivering them, because the cluster has given it up.
    ///
    /// A node that was leaving still delivers its hints, even if it was an earlier process that was asked to leave.
    /// The hints can be the only copies of acknowledged writes.
    pub(super) fn are_hints_given_up(&self) -> bool {
        // The node's present role, or else its role in the last topology that had it.
        let mut last_role = self.own_role_in(self.topology());
        if last_role.is_none()
            && let Some(earlier) = &self.departure.last_named_in
        {
            last_role = self.own_role_in(earlier);
        }

        // `None` means that the membership ended before this process started, so the node may have been leaving.
        let was_leaving = matches!(last_role, None | Some(Role::Leaving));
        self.is_given_up() && !was_leaving
    }

    /// Whether this node is leaving, but the voters must not release it yet, because it has hints or may still get
    /// some.
    ///
    /// As a side effect, this makes the store refuse further hints once reads no longer go to this node. So under the
    /// same topology, a result of false never changes back to true.
    pub(super) fn stays_for_hints(&self) -> bool {
        if !self.is_leaving() {
            return false;
        }

        let are_hints_closed = self.close_hints_if_departing();
        let is_done_with_hints = are_hints_closed && self.has_no_hints();
        if mutant("releases leavers with hints") {
            return false;
        }
        !is_done_with_hints
    }

    /// Makes the store refuse new hints if this node is about to leave or to stop, and accept them otherwise. Returns
    /// true if the store refuses them permanently, because the node is leaving.
    fn close_hints_if_departing(&self) -> bool {
        let topology = self.topology();
        let this = self.task.this.id;
        // `places_of` gives this node's replica slot in each partition. `None` means that reads do not go to this node.
        let has_handed_over = self.is_leaving() && topology.places_of(this).all(|(_, slot)| slot.is_none());
        // The voters have released this node, as it had asked.
        let has_left = self.departure.is_asked_to_leave && topology.member(this).is_none();
        let is_closed_permanently = has_handed_over || has_left;

        // A drained node refuses hints too, but only because it is about to stop. It remains a member.
        self.task.store.hints().set_closed(is_closed_permanently || self.task.drain.is_drained());
        is_closed_permanently
    }

    fn has_no_hints(&self) -> bool {
        self.task.store.hints().targets().is_some_and(|targets| targets.is_empty())
    }

    /// Ends this process once its node is no longer a member and has nothing that other nodes need. Must be called
    /// often.
    pub(super) fn tick_departure(&mut self, now: Duration) {
        let this = self.task.this.id;
        let role = self.own_role_in(self.topology());
        if role.is_some() {
            self.departure.last_named_in = Some(self.topology().clone());
        }
        self.close_hints_if_departing();

        // Just after a start, the role may come from an outdated topology. Wait until enough other members have told
        // this node of theirs, or have had the time to. `chain` is this node's part in agreeing on topologies.
        if !self.chain.has_waited_for_topology(this, now) {
            return;
        }

        // The node is `Leaving`, but it was an earlier process that was asked to leave. After such a restart the node
        // asks the voters to let it stay, on every tick until they have decided. The string names who requests the
        // change.
        if role == Some(Role::Leaving) && !self.departure.is_asked_to_leave {
            self.request_unchecked(Change::Stay(this), "its restart".into());
            return;
        }

        let is_member = role.is_some_and(|role| role != Role::Lost);
        let is_ending = self.departure.is_recording || self.end.is_some();
        if is_member || is_ending || now < self.departure.next_attempt {
            return;
        }
        if self.has_handed_over_everything() {
            self.record_departure();
        }
    }

    /// Whether this node has passed on all rows and hints that the cluster still wants from it.
    fn has_handed_over_everything(&self) -> bool {
        // Despite its name, `transfers.has_left` is about rows, not membership: this node has none left of the
        // partitions that belong to others in this topology.
        let are_rows_done = self.is_given_up() || self.task.transfers.has_left(self.topology().epoch());
        if !are_rows_done {
            return false;
        }
        self.are_hints_given_up() || self.has_no_hints()
    }

    /// Records in the data directory that the membership has ended. The next node in this directory uses the addresses
    /// of the other members to find the cluster.
    fn record_departure(&mut self) {
        self.departure.is_recording = true;

        let this = self.task.this.id;
        let members = self.gossip.members().infos();
        let addresses: Vec<String> =
            members.into_iter().filter(|info| info.id != this).map(|info| info.peer_addr).collect();
        let is_given_up = self.is_given_up();

        // `write` runs the closure in the background, and then calls `on_departure_recorded` with the result.
        self.write(
            move |files| {
                // The next start moves this node's files into a `left-…` folder, which normally replaces that of an
                // earlier departure. But the earlier folder may have the only copies of some writes, whereas a node
                // that has passed everything on leaves nothing unique. This note makes the start keep such a folder.
                if !is_given_up {
                    files.note_handed_over()?;
                }
                files.leave(&addresses)
            },
            Self::on_departure_recorded,
        );
    }

    fn on_departure_recorded(&mut self, written: Result<(), DirectoryError>) {
        if let Err(error) = written {
            tracing::error!(%error, "this node is no longer a member, but cannot record that");
            self.departure.is_recording = false;
            self.departure.next_attempt = self.now() + RETRY_PAUSE;
            return;
        }

        // With `Left` the process exits, and with `Removed` it restarts as a new node. `publish` tells the other tasks.
        let end = if self.departure.is_asked_to_leave { ProcessEnd::Left } else { ProcessEnd::Removed };
        self.end = Some(end);
        self.publish();
    }
}
