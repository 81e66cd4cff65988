//! The event loop of the membership task, for a node that belongs to a cluster. (Until then, the task runs
//! `forming.rs`.)
//!
//! [`Member::on_event`] receives timer ticks, messages of other nodes, and calls from the rest of this node. It passes
//! each event to the state machine that it concerns:
//!
//! - Gossip finds out which members are up, and spreads each member's *record* ([`NodeInfo`]), such as its name and
//!   addresses. This file drives it.
//! - The others run the Paxos decisions on the topology and the catalogue, upgrade the cluster, and agree on the time.
//!   Sibling files add their methods to `Member`.
//!
//! The task's output is the [`PublishedMembership`], which the rest of the node reads. Its main part is the [`View`]:
//! the topology together with each member's liveness, by which coordinators route requests.
//!
//! For example, n2 crashes. Gossip finds that it is down. At the next tick, `refresh_view` sees that this differs from
//! `published_liveness`, records the event for the operator, and calls `publish`. Coordinators then route around n2.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use rondo_gossip::bootstrap::Request;
use rondo_gossip::{BootstrapRecord, Gossip, Message, NodeInfo};
use rondo_ring::topology::Role;
use rondo_ring::{Epoch, Liveness, NodeId, View};
use rondo_simulation::{mutant, reached};
use rondo_storage::store::{NodeStart, StartHistory, WallClock};
use tokio::sync::oneshot;

use super::catalogue::CatalogueChain;
use super::clocks::MemberClocks;
use super::durable::HasDurableState;
use super::leave::Departure;
use super::registry::{RegistrySnapshot, RegistryState};
use super::task::MembershipTask;
use super::topology::TopologyChain;
use super::upgrade::UpgradeDriver;
use super::{Continuation, MembershipEvent, ProcessEnd, PublishedMembership};
use crate::base::events::{EventKind, EventLog};
use crate::membership::files::Files;
use crate::membership::successor;
use crate::time::SystemClock;

/// Minimum time between two writes of the members' records. In a large cluster they change often while nodes restart.
const SAVE_INTERVAL: Duration = Duration::from_secs(1);
/// Interval between two invitations to absent members.
const INVITATION_INTERVAL: Duration = Duration::from_millis(500);
/// A member whose record has not arrived after this time is down. It may have died just after its admission.
const FIRST_RECORD_MAX: Duration = Duration::from_secs(10);

/// The state machines of a node that belongs to a cluster.
pub(super) struct Member {
    /// The handles to the rest of the node, and the bootstrap state machine.
    pub(super) task: MembershipTask,
    /// The record of how the cluster was formed.
    pub(super) bootstrap_record: Arc<BootstrapRecord>,
    pub(super) gossip: Gossip,
    /// The topology in force, and this node's part in the Paxos decisions on the following ones.
    pub(super) chain: TopologyChain,
    pub(super) upgrade: UpgradeDriver,
    /// Whether the data directory had no topology when the process started.
    pub(super) is_new: bool,
    /// This node's part in the decisions on the catalogue. `None` below cluster version 7.
    pub(super) catalogue: Option<CatalogueChain>,
    /// The bucket properties and access tokens below cluster version 7, where gossip spreads them.
    pub(super) registry: RegistryState,
    /// The number and the storage instance of this start of the node. Set once the node has checked whether its disk is
    /// an *old copy*: one that has gone back in time, like a restored snapshot, and so may lack the node's votes.
    pub(super) start: Option<NodeStart>,
    /// Whether this node takes requests. Until then, it publishes no view.
    pub(super) serving: bool,
    /// The wall clocks that the other members have reported.
    pub(super) clocks: MemberClocks,
    /// How far this node has come in leaving the cluster.
    pub(super) departure: Departure,
    /// Why this process has to end, if it has to.
    pub(super) end: Option<ProcessEnd>,
    /// Which members are up, suspect or down in the published view.
    pub(super) published_liveness: HashMap<NodeId, Liveness>,
    /// The members of which this node has no record yet, each with the time since when it has been waiting for one.
    pub(super) unheard_since: HashMap<NodeId, Duration>,
    /// Whether the members' records have changed since they were last written.
    pub(super) members_unsaved: bool,
    /// When the members' records may be written again.
    pub(super) next_save: Duration,
    /// When `invite_absent_member` next runs.
    pub(super) next_invitation: Duration,
}

impl Member {
    pub(super) fn on_event(&mut self, event: MembershipEvent) {
        // The bootstrap state machine consumes the events that concern the forming of a cluster, and returns the
        // others.
        let Some(event) = self.task.offer_to_bootstrap(event) else { return };
        match event {
            MembershipEvent::Tick => return self.tick(),
            MembershipEvent::BootstrapWritten(_) => unreachable!("the bootstrap takes its own events"),
            MembershipEvent::Message { from, message, reply } => self.on_request(from, message, reply),
            MembershipEvent::Reply { from, request, message } => self.on_response(from, &request, message),
            // A client wants to change bucket properties or access tokens.
            MembershipEvent::Edit(edit) => self.edit(edit),
            // A closure that needs this state, such as the step that follows the write of a file.
            MembershipEvent::ForMember(continuation) => continuation(self),
            MembershipEvent::Disk { used_bytes, available_bytes } => {
                self.gossip.set_disk(used_bytes, available_bytes);
                // This also publishes the disk usage of the other members, which changes without an event of its own.
                self.publish();
            }
        }

        self.carry_out_gossip();
    }

    /// Handles a request of another node. Sending the response can fail, because the connection may be gone by then.
    fn on_request(&mut self, from: NodeId, message: Message, reply: oneshot::Sender<Message>) {
        let now = self.now();
        self.learn_from_exchange(from, &message, None);

        // Only members send these requests, so the bootstrap can stop telling the sender that the cluster was formed.
        self.task.bootstrap.on_member_informed(from);

        let respond = move |_: &mut Self, response: Message| drop(reply.send(response));
        let response = match message {
            // These three respond by themselves, because what they promise has to be on disk first: a vote or, before
            // an upgrade, a pledge to run only releases that support the new cluster version.
            Message::Decision(request) => return self.answer_decision(*request, respond),
            Message::AskVersion(request) => return self.answer_version(request, respond),
            Message::Catalogue(request) => {
                self.answer_catalogue(from, *request, respond);
                self.tick_catalogue();
                return;
            }

            Message::AskTime(_) => self.answer_time(),
            // `highest` is the highest cluster version that the joining node supports.
            Message::Join(info, highest) => self.answer_join(from, *info, highest),
            // The sender's progress, from which this node, as a voter, computes the next topology.
            Message::Report(report) => {
                self.chain.reports.receive_report(from, *report, now);
                Message::Ok
            }
            // The sender has all its data again. This only goes into the event history.
            Message::Repaired(detail) => self.note_repaired(from, &detail),
            message => self.gossip.handle(from, message, now),
        };
        respond(self, response);
    }

    /// Passes a response to the state machine that sent the request.
    fn on_response(&mut self, from: NodeId, request: &Request, response: Message) {
        let now = self.now();
        self.learn_from_exchange(from, &response, Some(&request.message));

        match &request.message {
            Message::Decision(sent) => self.on_decision_response(from, sent, response),
            Message::Catalogue(sent) => self.on_catalogue_response(from, sent, response),
            Message::AskTime(asked_us) => self.on_time_response(from, *asked_us, &response),
            Message::AskVersion(_) => self.upgrade.machine.reply(from, &response),
            _ => {
                self.task.bootstrap.on_member_informed(from);
                self.gossip.reply(from, request, response, now);
            }
        }
    }

    fn tick(&mut self) {
        let now = self.now();

        // A node that advertises a host name also gossips its present IP address, which can change.
        if self.gossip.members().this().peer_socket != self.task.this.peer_socket {
            self.gossip.set_socket(self.task.this.peer_socket);
        }
        self.gossip.set_wall_clock(SystemClock.now_us());
        self.gossip.set_distances(self.task.network.distances());
        self.gossip.tick(now);

        self.ask_for_time(now);
        self.tick_topology();
        self.invite_absent_member(now);
        self.tick_catalogue();
        self.carry_out_gossip();

        // This begins to write the registry to disk, if it has changed.
        self.store::<RegistrySnapshot>();
        self.save_members();
        self.refresh_view();
    }

    /// Announces this cluster at the address of one member that is not up. The absent members take turns.
    ///
    /// A process there may have lost its data directory, and would otherwise bootstrap a second cluster (G3).
    fn invite_absent_member(&mut self, now: Duration) {
        if !self.serving || now < self.next_invitation {
            return;
        }
        self.next_invitation = now + INVITATION_INTERVAL;

        let members = self.task.published.load().members.clone();
        let absent: Vec<_> = members.iter().filter(|member| self.liveness(member.id) != Liveness::Up).collect();
        if absent.is_empty() {
            return;
        }

        let round = now.div_duration_f64(INVITATION_INTERVAL) as usize;
        if let Some(invitation) = self.task.bootstrap.invitation(absent[round % absent.len()]) {
            self.task.call(invitation);
        }
    }

    /// A gossip exchange also says which topology and catalogue its sender has, and what its clock shows. This passes
    /// these on to their state machines. If `message` is a response, `sent` is this node's request.
    fn learn_from_exchange(&mut self, from: NodeId, message: &Message, sent: Option<&Message>) {
        let Message::Exchange(exchange) = message else { return };

        self.chain.hear(from, exchange.topology, self.now());
        if let Some(catalogue) = &mut self.catalogue {
            // In a cluster with a catalogue, the field `registry` carries the catalogue's epoch.
            catalogue.machine.hear(from, Epoch(exchange.registry), self.task.now());
        }

        let round_trip_us = match sent {
            Some(Message::Exchange(sent)) => Some(SystemClock.now_us().saturating_sub(sent.wall_us)),
            _ => None,
        };
        self.clocks.hear(from, exchange.wall_us, round_trip_us, self.now());
        self.agree_on_time();
    }

    /// Acts on what gossip has learnt since the last call, and sends its requests.
    fn carry_out_gossip(&mut self) {
        // If another process with this node's id has started later, this one has to end (G11).
        if let Some(successor) = self.gossip.successor()
            && self.end.is_none()
        {
            self.end = Some(successor::process_end(self.gossip.members().this(), successor));
            self.publish();
            return;
        }

        let changed_members = self.gossip.take_changed();
        // These are bucket properties and access tokens that other nodes have gossiped.
        let incoming_entries = self.gossip.take_incoming();

        let others = changed_members.iter().filter(|&&node| node != self.task.this.id);
        let records = Vec::from_iter(others.filter_map(|&node| self.gossip.members().info(node)).cloned());
        // This sets the addresses at which the network reaches those members.
        self.task.network.addresses(&records);
        if !changed_members.is_empty() {
            self.members_unsaved = true;
        }

        if !incoming_entries.is_empty() {
            self.merge_registry_entries(incoming_entries);
        }

        for request in self.gossip.take_requests() {
            self.task.call(request);
        }
    }

    /// Lets this node serve as soon as it has *installed* a topology, that is, put it in force in its store. Until
    /// then, the store refuses every operation.
    ///
    /// It is called once the node has checked whether its disk is an old copy. `start` is this start of the node, and
    /// `starts` is the disk's history of starts as of that check.
    pub(super) fn serve(&mut self, start: NodeStart, starts: StartHistory) {
        self.start = Some(start);
        self.chain.allow_serving(starts, self.now());
        self.install_topology();
    }

    /// Writes the members' records, if they have changed and a write is due.
    fn save_members(&mut self) {
        if !self.members_unsaved || self.now() < self.next_save {
            return;
        }
        self.members_unsaved = false;

        // The next write must not begin before this one has ended.
        self.next_save = Duration::MAX;

        let members = self.gossip.members().infos();
        // The first closure runs on the thread for files. The second runs in this task, once the write has ended.
        self.write(
            move |files| files.save_members(&members),
            |member, written| {
                member.next_save = member.now() + SAVE_INTERVAL;
                if let Err(error) = written {
                    member.members_unsaved = true;
                    tracing::warn!(%error, "the members' records could not be stored");
                }
            },
        );
    }

    /// Whether a member is up, suspect or down, according to gossip and to this node's own requests to it.
    pub(super) fn liveness(&self, id: NodeId) -> Liveness {
        let by_gossip = match self.gossip.liveness(id, self.now()) {
            // When all nodes are short of CPU, they must not suspect each other. Each would route around different
            // nodes, and they would not agree on the leader of a key.
            Liveness::Suspect if self.task.network.is_as_slow_as_others(id) => Liveness::Up,
            liveness => liveness,
        };

        // Failing requests make a member at least suspect.
        let do_requests_fail = id != self.task.this.id && self.task.network.is_suspect(id);
        if do_requests_fail { by_gossip.max(Liveness::Suspect) } else { by_gossip }
    }

    /// Publishes a new view if something has changed. An unchanged view is kept, because a new one has a cost.
    pub(super) fn refresh_view(&mut self) {
        let liveness = self.liveness_of_members();
        if liveness == self.published_liveness && self.is_rest_of_view_current() {
            return;
        }

        for info in self.gossip.members().infos() {
            let before = self.published_liveness.get(&info.id).copied();
            let after = liveness.get(&info.id).copied();
            note_liveness(&self.task.history, &info, before, after);
        }
        self.published_liveness = liveness;
        self.publish();
    }

    /// The current liveness of the members. A new member is left out until its first record arrives or is overdue, so
    /// that it is reported neither as down nor as back.
    fn liveness_of_members(&mut self) -> HashMap<NodeId, Liveness> {
        let overdue = self.members_with_overdue_records();

        let mut liveness = HashMap::new();
        for member in self.topology().members() {
            if self.gossip.members().info(member.id).is_some() {
                liveness.insert(member.id, self.liveness(member.id));
            }
        }
        for id in overdue {
            liveness.insert(id, Liveness::Down);
        }
        liveness
    }

    /// Whether the published state is up to date apart from liveness. That covers whether this node serves, the
    /// round-trip times to distant members (`distances`), `may_have_forked`, and the number of members `out_of_reach`.
    fn is_rest_of_view_current(&self) -> bool {
        let published = self.task.published.load();
        let is_view_current = match &published.view {
            Some(view) => self.serving && view.distances() == self.gossip.distances(),
            None => !self.serving,
        };

        // `may_have_forked` is true if this node has voted before it found out that its disk is an old copy. Other
        // members may then have a different topology under the same epoch.
        is_view_current
            && published.may_have_forked == self.chain.may_have_forked()
            && published.out_of_reach.len() == self.out_of_reach().count()
    }

    /// Updates `unheard_since`, and returns the members whose first record is overdue.
    fn members_with_overdue_records(&mut self) -> Vec<NodeId> {
        let now = self.now();

        let mut unheard_since = HashMap::new();
        for member in self.topology().members() {
            if member.role != Role::Lost && self.gossip.members().info(member.id).is_none() {
                let since = self.unheard_since.get(&member.id).copied().unwrap_or(now);
                unheard_since.insert(member.id, since);
            }
        }
        self.unheard_since = unheard_since;

        if mutant("awaits first records") {
            return Vec::new();
        }
        let overdue = self.unheard_since.iter().filter(|(_, since)| now >= **since + FIRST_RECORD_MAX);
        overdue.map(|(id, _)| *id).collect()
    }

    /// The other members that have not connected to this node since it started, and so may not know its address.
    pub(super) fn out_of_reach(&self) -> impl Iterator<Item = NodeId> {
        let members = self.topology().members().iter().map(|member| member.id);
        members.filter(|node| *node != self.task.this.id && !self.gossip.reached_by().contains(node))
    }

    /// Replaces the state that the rest of the node sees, whether or not it has changed.
    pub(super) fn publish(&self) {
        let view = if self.serving { Some(Arc::new(self.build_view())) } else { None };

        let mut members = self.gossip.members().infos();
        members.sort_by(|a, b| a.name.cmp(&b.name));

        // A node *lacks votes* if it may have forgotten how it voted. It abstains until it learns of a newer decision.
        let lacks_topology_votes = self.chain.decisions.state().lacks_votes;
        let lacks_catalogue_votes =
            self.catalogue.as_ref().is_some_and(|catalogue| catalogue.machine.state().lacks_votes);

        self.task.publish(PublishedMembership {
            bootstrap_record: Some(self.bootstrap_record.clone()),
            view,
            members: Arc::new(members),
            out_of_reach: Arc::new(self.out_of_reach().collect()),
            waiting_for: self.task.bootstrap.waiting_for(),
            // All operations that this node accepted under a topology before this epoch have finished.
            installed: self.chain.installation.installed,
            // A node is *given up* if the cluster has removed it and carries on without its data. It must not pass its
            // rows on, because their keys may have been deleted since.
            is_given_up: self.is_given_up(),
            // A node that is given up also discards its hints, unless it was leaving the cluster. The hints of a
            // leaving node can be the only copies of acknowledged writes.
            are_hints_given_up: self.are_hints_given_up(),
            lacks_votes: lacks_topology_votes || lacks_catalogue_votes,
            may_have_forked: self.chain.may_have_forked(),
            upgrade: self.upgrade_status(),
            end: self.end.clone(),
        });
    }

    /// The topology, with each member's liveness, its distance, and what the health monitor has measured of it.
    fn build_view(&self) -> View {
        View::new(self.task.this.id, self.topology().clone(), |id| self.liveness_in_view(id))
            .with_distances(self.gossip.distances().clone())
            .with_measurements(self.task.health.verdict().routing.clone())
    }

    fn liveness_in_view(&self, id: NodeId) -> Liveness {
        if let Some(liveness) = self.published_liveness.get(&id) {
            return *liveness;
        }

        // This node has no record of the member. Either the member was declared lost, or it is new, and its first
        // record is not overdue yet.
        let is_lost = self.topology().member(id).is_some_and(|member| member.role == Role::Lost);
        if is_lost { Liveness::Down } else { Liveness::Suspect }
    }
}

impl HasDurableState for Member {
    fn now(&self) -> Duration {
        self.task.now()
    }

    fn on_file_thread(&self, job: impl FnOnce(&mut Files) -> Continuation<Self> + Send + 'static) {
        let events = self.task.events.clone();
        self.task.files.run(move |files| {
            let continuation = job(files);
            // Sending fails only when the process ends.
            let _ = events.send(MembershipEvent::ForMember(continuation));
        });
    }
}

/// Records for the operator that a member went down or came back. A suspicion is too short-lived to be recorded.
fn note_liveness(history: &EventLog, info: &NodeInfo, before: Option<Liveness>, after: Option<Liveness>) {
    let name = &info.name;
    let address = &info.peer_addr;
    let was_down = before == Some(Liveness::Down);
    let is_down = after == Some(Liveness::Down);

    if is_down && !was_down {
        tracing::warn!(name, address, node = %info.id, "a member is down");
        reached("members declared down");
        history.note(EventKind::Down, name, address, "");
    } else if was_down && !is_down {
        tracing::info!(name, address, node = %info.id, "a member is back");
        history.note(EventKind::Up, name, address, "");
    }
}
