//! The state of the task once this node is a member: it gossips, and publishes the view.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use rondo_gossip::bootstrap::Request;
use rondo_gossip::{BootstrapRecord, Gossip, Message, NodeInfo};
use rondo_ring::topology::Role;
use rondo_ring::{Epoch, Liveness, NodeId, View};
use rondo_simulation::{mutant, reached};
use rondo_storage::store::{Start, StartHistory, WallClock};
use tokio::sync::oneshot;

use super::catalogue::CatalogueChain;
use super::clocks::MemberClocks;
use super::durable::HasDurableState;
use super::leave::Departure;
use super::registry::{Properties, RegistryChanges};
use super::task::Task;
use super::topology::TopologyChain;
use super::upgrade::UpgradeDriver;
use super::{Continuation, MembershipEvent, ProcessEnd, Published};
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

pub(super) struct Member {
    pub(super) task: Task,
    pub(super) bootstrap_record: Arc<BootstrapRecord>,
    pub(super) gossip: Gossip,
    pub(super) chain: TopologyChain,
    pub(super) upgrade: UpgradeDriver,
    /// Whether the data directory had no topology when the process started.
    pub(super) is_new: bool,
    /// Set from cluster version 7 on.
    pub(super) catalogue: Option<CatalogueChain>,
    pub(super) properties: Properties,
    /// The start of this process, once its disk is judged.
    pub(super) start: Option<Start>,
    /// Whether this node takes requests.
    pub(super) serving: bool,
    pub(super) clocks: MemberClocks,
    pub(super) departure: Departure,
    pub(super) end: Option<ProcessEnd>,
    /// As last published.
    pub(super) states: HashMap<NodeId, Liveness>,
    /// Since when each member has been without a record.
    pub(super) unheard_since: HashMap<NodeId, Duration>,
    /// Whether the members' records have changed since they were last written.
    pub(super) members_unsaved: bool,
    pub(super) next_save: Duration,
    pub(super) next_invitation: Duration,
}

impl Member {
    pub(super) fn on_event(&mut self, event: MembershipEvent) {
        let Some(event) = self.task.take(event) else { return };
        match event {
            MembershipEvent::Tick => return self.tick(),
            MembershipEvent::BootstrapWritten(_) => unreachable!("the founding takes its own events"),
            MembershipEvent::Message { from, message, reply } => self.answer(from, message, reply),
            MembershipEvent::Reply { from, request, message } => self.on_reply(from, &request, message),
            MembershipEvent::Edit(edit) => self.edit(edit),
            MembershipEvent::ForMember(then) => then(self),
            MembershipEvent::Disk { used_bytes, available_bytes } => {
                self.gossip.set_disk(used_bytes, available_bytes);
                // The disk usage of other members changes without an event of its own.
                self.publish();
            }
        }
        self.carry_out();
    }

    /// Answers a message. The connection may be gone by then.
    fn answer(&mut self, from: NodeId, message: Message, reply: oneshot::Sender<Message>) {
        let now = self.now();
        self.learn(from, &message, None);
        // A node that speaks as a member already knows of the founding.
        self.task.bootstrap.on_member_informed(from);
        let answer = match message {
            Message::Decision(request) => {
                return self.answer_decision(*request, |_, answer| drop(reply.send(answer)));
            }
            Message::Catalogue(request) => {
                self.answer_catalogue(from, *request, |_, answer| drop(reply.send(answer)));
                return self.tick_catalogue();
            }
            Message::AskVersion(question) => {
                return self.answer_version(question, |_, answer| drop(reply.send(answer)));
            }
            Message::AskTime(_) => self.answer_time(),
            Message::Join(info, highest) => self.answer_join(from, *info, highest),
            Message::Report(report) => {
                self.chain.reports.take(from, *report, now);
                Message::Ok
            }
            Message::Repaired(detail) => self.note_repaired(from, &detail),
            message => self.gossip.handle(from, message, now),
        };
        let _ = reply.send(answer);
    }

    fn on_reply(&mut self, from: NodeId, request: &Request, message: Message) {
        let now = self.now();
        self.learn(from, &message, Some(&request.message));
        if let Message::Decision(asked) = &request.message {
            self.on_decision_answer(from, asked, message);
        } else if let Message::Catalogue(asked) = &request.message {
            self.on_catalogue_answer(from, asked, message);
        } else if let Message::AskTime(asked_us) = request.message {
            self.on_time(from, asked_us, &message);
        } else if let Message::AskVersion(_) = request.message {
            self.upgrade.machine.reply(from, &message);
        } else {
            self.task.bootstrap.on_member_informed(from);
            self.gossip.reply(from, request, message, now);
        }
    }

    fn tick(&mut self) {
        let now = self.now();
        if self.gossip.members().this().peer_socket != self.task.this.peer_socket {
            self.gossip.set_socket(self.task.this.peer_socket);
        }
        self.gossip.set_wall_clock(SystemClock.now_us());
        self.gossip.set_distances(self.task.network.distances());
        self.gossip.tick(now);
        self.ask_for_time(now);
        self.tick_topology();
        self.invite(now);
        self.tick_catalogue();
        self.carry_out();
        self.store::<RegistryChanges>();
        self.save_members();
        self.publish_view();
    }

    /// Invites one of the members that do not answer (G3).
    fn invite(&mut self, now: Duration) {
        if !self.serving || now < self.next_invitation {
            return;
        }
        self.next_invitation = now + INVITATION_INTERVAL;
        let members = self.task.published.load().members.clone();
        let absent: Vec<_> = members.iter().filter(|member| self.liveness(member.id) != Liveness::Up).collect();
        let turn = (now.div_duration_f64(INVITATION_INTERVAL) as usize).checked_rem(absent.len());
        if let Some(invitation) = turn.and_then(|turn| self.task.bootstrap.invitation(absent[turn])) {
            self.task.call(invitation);
        }
    }

    /// Takes what other parts of this node need from a request, or from the reply to what it has `sent`.
    fn learn(&mut self, from: NodeId, message: &Message, sent: Option<&Message>) {
        if let Message::Exchange(exchange) = message {
            self.chain.hear(from, exchange.topology, self.now());
            if let Some(catalogue) = &mut self.catalogue {
                catalogue.machine.hear(from, Epoch(exchange.registry), self.task.now());
            }
            let round_trip_us = match sent {
                Some(Message::Exchange(sent)) => Some(SystemClock.now_us().saturating_sub(sent.wall_us)),
                _ => None,
            };
            self.clocks.hear(from, exchange.wall_us, round_trip_us, self.now());
            self.agree_on_time();
        }
    }

    /// Carries out the decisions of gossip: stores records, puts properties into force, sends requests.
    fn carry_out(&mut self) {
        if let Some(successor) = self.gossip.successor().filter(|_| self.end.is_none()) {
            self.end = Some(successor::end(self.gossip.members().this(), successor));
            self.publish();
            return;
        }
        let (changed, incoming) = (self.gossip.take_changed(), self.gossip.take_incoming());
        let others = changed.iter().filter(|&&node| node != self.task.this.id);
        let infos = Vec::from_iter(others.filter_map(|&node| self.gossip.members().info(node)).cloned());
        self.task.network.addresses(&infos);
        self.members_unsaved |= !changed.is_empty();
        if !incoming.is_empty() {
            self.take_entries(incoming);
        }
        self.gossip.take_requests().into_iter().for_each(|request| self.task.call(request));
    }

    /// Begins to serve, as soon as the topology is installed. Until then, the store refuses every operation.
    pub(super) fn serve(&mut self, start: Start, starts: StartHistory) {
        self.start = Some(start);
        self.chain.serve(starts, self.now());
        self.install_topology();
    }

    fn save_members(&mut self) {
        if !self.members_unsaved || self.now() < self.next_save {
            return;
        }
        // The next write begins only after this one has ended.
        (self.members_unsaved, self.next_save) = (false, Duration::MAX);
        let members = self.gossip.members().infos();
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

    pub(super) fn liveness(&self, id: NodeId) -> Liveness {
        let believed = match self.gossip.liveness(id, self.now()) {
            // Otherwise nodes that are short of CPU would not agree on a leader.
            Liveness::Suspect if self.task.network.is_as_slow_as_others(id) => Liveness::Up,
            believed => believed,
        };
        let suspect = id != self.task.this.id && self.task.network.is_suspect(id);
        if suspect { believed.max(Liveness::Suspect) } else { believed }
    }

    /// Publishes a new view if something has changed. An unchanged view is kept, because a new one has a cost.
    pub(super) fn publish_view(&mut self) {
        let overdue = self.members_without_records();
        let (gossip, topology) = (&self.gossip, self.topology());
        // A new member is neither down nor back before its first record is due.
        let known = topology.members().iter().map(|member| member.id).filter(|id| gossip.members().info(*id).is_some());
        let states: HashMap<_, _> =
            known.map(|id| (id, self.liveness(id))).chain(overdue.into_iter().map(|id| (id, Liveness::Down))).collect();
        let published = self.task.published.load();
        let unchanged = states == self.states
            && published.view.is_some() == self.serving
            && published.view.as_ref().is_none_or(|view| view.distances() == gossip.distances())
            && published.may_have_forked == self.chain.may_have_forked()
            && published.out_of_reach.len() == self.out_of_reach().count();
        drop(published);
        if !unchanged {
            for info in gossip.members().infos() {
                let (was, is) = (self.states.get(&info.id), states.get(&info.id));
                note_liveness(&self.task.history, &info, was.copied(), is.copied());
            }
            self.states = states;
            self.publish();
        }
    }

    /// The members whose first record is overdue.
    fn members_without_records(&mut self) -> Vec<NodeId> {
        let (now, members) = (self.now(), self.topology().members().iter().filter(|member| member.role != Role::Lost));
        let unheard = members.map(|member| member.id).filter(|id| self.gossip.members().info(*id).is_none());
        self.unheard_since = unheard.map(|id| (id, self.unheard_since.get(&id).copied().unwrap_or(now))).collect();
        let is_overdue = |since: Duration| now >= since + FIRST_RECORD_MAX && !mutant("awaits first records");
        self.unheard_since.iter().filter(|(_, since)| is_overdue(**since)).map(|(id, _)| *id).collect()
    }

    /// The other members that may not know the address of this node.
    pub(super) fn out_of_reach(&self) -> impl Iterator<Item = NodeId> {
        let members = self.topology().members().iter().map(|member| member.id);
        members.filter(|node| *node != self.task.this.id && !self.gossip.reached_by().contains(node))
    }

    pub(super) fn publish(&self) {
        let view = self.serving.then_some(self.topology()).map(|topology| {
            let is_lost = |id| topology.member(id).is_some_and(|member| member.role == Role::Lost);
            let unknown = |id| if is_lost(id) { Liveness::Down } else { Liveness::Suspect };
            let state = |id| self.states.get(&id).copied().unwrap_or_else(|| unknown(id));
            Arc::new(
                View::new(self.task.this.id, topology.clone(), state)
                    .with_distances(self.gossip.distances().clone())
                    .with_measurements(self.task.health.verdict().routing.clone()),
            )
        });
        let mut members = self.gossip.members().infos();
        members.sort_by(|a, b| a.name.cmp(&b.name));
        self.task.publish(Published {
            bootstrap_record: Some(self.bootstrap_record.clone()),
            view,
            members: Arc::new(members),
            out_of_reach: Arc::new(self.out_of_reach().collect()),
            waiting_for: self.task.bootstrap.waiting_for(),
            installed: self.chain.installation.installed,
            is_given_up: self.is_given_up(),
            are_hints_given_up: self.are_hints_given_up(),
            lacks_votes: self.chain.decisions.state().lacks_votes
                || self.catalogue.as_ref().is_some_and(|catalogue| catalogue.machine.state().lacks_votes),
            may_have_forked: self.chain.may_have_forked(),
            upgrade: self.upgrade_status(),
            end: self.end.clone(),
        });
    }
}

impl HasDurableState for Member {
    fn now(&self) -> Duration {
        self.task.now()
    }

    fn on_file_thread(&self, job: impl FnOnce(&mut Files) -> Continuation<Self> + Send + 'static) {
        let events = self.task.events.clone();
        self.task.files.run(move |files| drop(events.send(MembershipEvent::ForMember(job(files)))));
    }
}

/// Records that a member went down or came back, for the operator. A suspicion is too short-lived for that.
fn note_liveness(history: &EventLog, info: &NodeInfo, was: Option<Liveness>, is: Option<Liveness>) {
    let (name, address) = (&info.name, &info.peer_addr);
    match (was == Some(Liveness::Down), is == Some(Liveness::Down)) {
        (false, true) => {
            tracing::warn!(name, address, node = %info.id, "a member is down");
            reached("members declared down");
            history.note(EventKind::Down, name, address, "");
        }
        (true, false) => {
            tracing::info!(name, address, node = %info.id, "a member is back");
            history.note(EventKind::Up, name, address, "");
        }
        _ => {}
    }
}
