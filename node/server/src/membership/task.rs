//! The task that owns the state machines of the membership.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use rondo_gossip::bootstrap::{Candidates, Request};
use rondo_gossip::decisions::AcceptorState;
use rondo_gossip::{Bootstrap, Founding, FoundingState, Gossip, GossipOptions, Message, NodeInfo};
use rondo_ring::topology::Role;
use rondo_ring::{Epoch, Liveness, NodeId, Topology, View};
use rondo_simulation::reached;
use rondo_storage::store::{Start, StartHistory, Store, WallClock};
use tokio::sync::{mpsc, oneshot, watch};

use super::catalogue::CatalogueChain;
use super::clocks::MemberClocks;
use super::durable::Writes;
use super::leave::Departure;
use super::registry::Properties;
use super::topology::TopologyChain;
use super::upgrade::UpgradeDriver;
use super::{MembershipEvent, Network, OnReply, ProcessEnd, Published};
use crate::background::transfers::TransferTable;
use crate::catalogue::access::AccessTokens;
use crate::catalogue::buckets::Buckets;
use crate::lifecycle::files::{FileWriter, StoredCatalogue};
use crate::observe::events::{EventKind, EventLog};
use crate::time::{Clock, SystemClock};

/// Interval of the task's timer.
const TICK: Duration = Duration::from_millis(50);
/// Minimum time between two writes of the members' records. In a large cluster they change often while nodes restart.
const SAVE_INTERVAL: Duration = Duration::from_secs(1);
/// Interval between two invitations to absent members.
const INVITATION_INTERVAL: Duration = Duration::from_millis(500);

pub(super) struct Task {
    pub(super) this: NodeInfo,
    pub(super) seeds: Vec<String>,
    pub(super) options: GossipOptions,
    pub(super) files: FileWriter,
    pub(super) bootstrap: Bootstrap,
    pub(super) founding_writes: Writes<FoundingState>,
    /// The cluster, once its founding is durable.
    pub(super) founding: Option<Arc<Founding>>,
    /// Set together with `founding`.
    pub(super) gossip: Option<Gossip>,
    /// Set together with `founding`.
    pub(super) chain: Option<TopologyChain>,
    pub(super) upgrade: UpgradeDriver,
    /// The topology and the votes from the data directory, until `chain` has them.
    pub(super) stored_topology: Option<AcceptorState<Topology>>,
    /// Whether the data directory had no topology when the process started.
    pub(super) is_new: bool,
    pub(super) remembered: Vec<NodeInfo>,
    /// Set from cluster version 7 on.
    pub(super) catalogue: Option<CatalogueChain>,
    /// The catalogue from the data directory, until `catalogue` has it.
    pub(super) stored_catalogue: Option<StoredCatalogue>,
    pub(super) properties: Properties,
    pub(super) buckets: Arc<Buckets>,
    pub(super) access: Arc<AccessTokens>,
    pub(super) network: Arc<dyn Network>,
    pub(super) store: Arc<Store>,
    pub(super) transfers: Arc<TransferTable>,
    pub(super) history: EventLog,
    pub(super) clock: Clock,
    pub(super) published: Arc<ArcSwap<Published>>,
    pub(super) changed: watch::Sender<()>,
    pub(super) events: mpsc::UnboundedSender<MembershipEvent>,
    /// The start of this process, once its disk is judged.
    pub(super) start: Option<Start>,
    /// Whether this node takes requests.
    pub(super) serving: bool,
    pub(super) clocks: MemberClocks,
    pub(super) departure: Departure,
    pub(super) end: Option<ProcessEnd>,
    /// As last published.
    pub(super) states: HashMap<NodeId, Liveness>,
    /// Whether the members' records have changed since they were last written.
    pub(super) members_unsaved: bool,
    pub(super) next_save: Duration,
    pub(super) next_invitation: Duration,
}

impl Task {
    pub(super) async fn run(mut self, mut events: mpsc::UnboundedReceiver<MembershipEvent>) {
        let mut ticks = tokio::time::interval(TICK);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                biased;
                message = events.recv() => match message {
                    Some(message) => self.on_event(message),
                    None => return,
                },
                _ = ticks.tick() => self.tick(),
            }
        }
    }

    fn on_event(&mut self, event: MembershipEvent) {
        match event {
            MembershipEvent::Message { from, message, reply } => self.answer(from, message, reply),
            MembershipEvent::Reply { from, request, message } => self.on_reply(from, &request, message),
            MembershipEvent::Edit(edit) => self.edit(edit),
            MembershipEvent::Written(then) => then(self),
            MembershipEvent::DistrustDisk(done) => self.distrust_disk(done),
            MembershipEvent::Serve { start, starts } => self.serve(start, starts),
            // The client may be gone by then.
            MembershipEvent::Request { requested, reply } => drop(reply.send(self.request_change(requested))),
            MembershipEvent::Repaired(detail) => self.tell_repaired(&detail),
            MembershipEvent::Recover { lost, by, reply } => self.recover(&lost, &by, reply),
            MembershipEvent::Upgrade { command, reply } => self.command_upgrade(command, reply),
            MembershipEvent::Disk { used_bytes, available_bytes } => {
                if let Some(gossip) = &mut self.gossip {
                    gossip.set_disk(used_bytes, available_bytes);
                }
                // The disk usage of other members changes without an event of its own.
                self.publish();
            }
        }
        self.carry_out();
    }

    /// Answers a message. The connection may be gone by then.
    fn answer(&mut self, from: NodeId, message: Message, reply: oneshot::Sender<Message>) {
        let now = self.clock.now();
        self.learn(from, &message);
        if is_of_founding(&message) {
            let answer = self.bootstrap.handle(from, message, now);
            self.once_founding_is_durable(move |_, written| {
                let _ = reply.send(written.map_or_else(Message::Declined, |()| answer));
            });
            return;
        }
        // A node that speaks as a member already knows of the founding.
        self.bootstrap.on_member_informed(from);
        let answer = match (message, &mut self.gossip) {
            (Message::Decision(request), _) => {
                return self.answer_decision(*request, |_, answer| drop(reply.send(answer)));
            }
            (Message::Catalogue(request), _) => {
                self.answer_catalogue(from, *request, |_, answer| drop(reply.send(answer)));
                return self.tick_catalogue();
            }
            (Message::AskVersion(question), _) => {
                return self.answer_version(question, |_, answer| drop(reply.send(answer)));
            }
            (Message::Join(info, highest), _) => self.answer_join(from, *info, highest),
            (Message::Report(report), _) => self.take_report(from, *report),
            (Message::Repaired(detail), _) => self.note_repaired(from, &detail),
            (message, Some(gossip)) => gossip.handle(from, message, now),
            (_, None) => Message::Declined("not a member of a formed cluster".into()),
        };
        let _ = reply.send(answer);
    }

    fn on_reply(&mut self, from: NodeId, request: &Request, message: Message) {
        let now = self.clock.now();
        self.learn(from, &message);
        if is_of_founding(&request.message) || matches!(request.message, Message::Join(..)) {
            self.bootstrap.on_answer_at(&request.address, from);
            self.bootstrap.reply(from, &request.message, message, now);
            self.once_founding_is_durable(|_, _| {});
        } else if let Message::Decision(asked) = &request.message {
            self.on_decision_answer(from, asked, message);
        } else if let Message::Catalogue(asked) = &request.message {
            self.on_catalogue_answer(from, asked, message);
        } else if let Message::AskVersion(_) = request.message {
            self.upgrade.machine.reply(from, &message);
        } else if let Some(gossip) = &mut self.gossip {
            self.bootstrap.on_member_informed(from);
            gossip.reply(from, request, message, now);
        }
    }

    fn tick(&mut self) {
        self.note_own_socket();
        let now = self.clock.now();
        // G1: a request is sent only after the state that it depends on is durable.
        if !self.founding_writes.are_under_way() {
            let requests = self.bootstrap.tick(now, random_id());
            self.once_founding_is_durable(|task, written| {
                if written.is_ok() {
                    requests.into_iter().for_each(|request| task.call(request));
                }
            });
        }
        if let Some(gossip) = &mut self.gossip {
            gossip.set_wall_clock(SystemClock.now_us());
            gossip.tick(now);
        }
        self.tick_topology();
        self.invite(now);
        self.tick_catalogue();
        self.carry_out();
        self.save_members();
        self.publish_view();
    }

    /// Invites one of the members that do not answer (G3).
    fn invite(&mut self, now: Duration) {
        if !self.serving || now < self.next_invitation {
            return;
        }
        self.next_invitation = now + INVITATION_INTERVAL;
        let members = self.published.load().members.clone();
        let absent: Vec<_> = members.iter().filter(|member| self.liveness(member.id) != Liveness::Up).collect();
        let turn = (now.div_duration_f64(INVITATION_INTERVAL) as usize).checked_rem(absent.len());
        if let Some(invitation) = turn.and_then(|turn| self.bootstrap.invitation(absent[turn])) {
            self.call(invitation);
        }
    }

    /// Updates the socket address that this node announces. Other nodes try it before they look up its host name.
    fn note_own_socket(&mut self) {
        let socket = self.network.own_socket().filter(|_| self.this.peer_addr.parse::<SocketAddr>().is_err());
        if socket != self.this.peer_socket {
            self.this.peer_socket = socket;
            self.bootstrap.set_socket(socket);
            if let Some(gossip) = &mut self.gossip {
                gossip.set_socket(socket);
            }
        }
    }

    /// Takes what other parts of this node need from a request or a reply.
    fn learn(&mut self, from: NodeId, message: &Message) {
        if let Message::Introduce(candidates) = message {
            self.learn_addresses(candidates);
        } else if let (Message::Exchange(exchange), Some(chain)) = (message, &mut self.chain) {
            chain.hear(from, exchange.topology, self.clock.now());
            if let Some(catalogue) = &mut self.catalogue {
                catalogue.machine.hear(from, Epoch(exchange.registry), self.clock.now());
            }
            self.clocks.hear(from, exchange.wall_us, self.clock.now());
            self.agree_on_time();
        }
    }

    /// Records the addresses of candidates. Some are only known from what other nodes say.
    fn learn_addresses(&self, candidates: &Candidates) {
        self.network.learn(&candidates.this.peer_addr, candidates.this.peer_socket);
        for known in &candidates.known {
            if known.peer_socket.is_some() && known.node != self.this.id {
                self.network.learn(&known.peer_addr, known.peer_socket);
            }
        }
    }

    /// Carries out the decisions of gossip: stores records, puts properties into force, sends requests.
    fn carry_out(&mut self) {
        let Some(gossip) = &mut self.gossip else { return };
        if let Some(successor) = gossip.successor().filter(|_| self.end.is_none()) {
            self.end = Some(ProcessEnd::Succeeded { address: successor.peer_addr.clone(), start: successor.start });
            self.publish();
            return;
        }
        let (changed, incoming) = (gossip.take_changed(), gossip.take_incoming());
        self.on_members_changed(&changed);
        if !incoming.is_empty() {
            self.take_entries(incoming);
        }
        let requests = self.gossip.as_mut().map(Gossip::take_requests).unwrap_or_default();
        requests.into_iter().for_each(|request| self.call(request));
    }

    /// Begins to serve, as soon as the topology is installed. Until then, the store refuses every operation.
    fn serve(&mut self, start: Start, starts: StartHistory) {
        self.start = Some(start);
        if let Some(chain) = &mut self.chain {
            chain.serve(starts, self.clock.now());
        }
        self.install_topology();
    }

    fn on_members_changed(&mut self, changed: &BTreeSet<NodeId>) {
        let infos = self.infos_of(changed.iter());
        self.members_unsaved |= !changed.is_empty();
        self.network.addresses(&infos);
    }

    fn infos_of<'a>(&self, nodes: impl Iterator<Item = &'a NodeId>) -> Vec<NodeInfo> {
        let others = nodes.filter(|&&node| node != self.this.id);
        let Some(gossip) = &self.gossip else { return Vec::new() };
        others.filter_map(|&node| gossip.members().info(node)).cloned().collect()
    }

    fn save_members(&mut self) {
        let now = self.clock.now();
        let Some(gossip) = self.gossip.as_ref().filter(|_| self.members_unsaved && now >= self.next_save) else {
            return;
        };
        // The next write begins only after this one has ended.
        (self.members_unsaved, self.next_save) = (false, Duration::MAX);
        let members = gossip.members().infos();
        self.write(
            move |files| files.save_members(&members),
            |task, written| {
                task.next_save = task.clock.now() + SAVE_INTERVAL;
                if let Err(error) = written {
                    task.members_unsaved = true;
                    tracing::warn!(%error, "the members' records could not be stored");
                }
            },
        );
    }

    pub(super) fn call(&self, request: Request) {
        let events = self.events.clone();
        let Request { address, node, message } = request.clone();
        let request = Box::new(request);
        let reply: OnReply =
            Box::new(move |from, message| drop(events.send(MembershipEvent::Reply { from, request, message })));
        self.network.call(address, node, message, reply);
    }

    /// Makes this node a member. The founding must be durable, because messages to other nodes follow from it.
    pub(super) fn on_formed(&mut self, founding: &Founding) {
        if self.founding.is_some() {
            return;
        }
        let chain = TopologyChain::new(self.this.id, founding, self.stored_topology.take());
        let mut known: BTreeMap<_, NodeInfo> = BTreeMap::new();
        // Remembered records come last, so they count if they are not older than the founding (G4).
        for info in founding.members.iter().cloned().chain(self.remembered.drain(..)) {
            let is_newer = known.get(&info.id).is_none_or(|held| info.incarnation >= held.incarnation);
            if is_newer && chain.in_force.member(info.id).is_some() {
                known.insert(info.id, info);
            }
        }
        let known: Vec<_> = known.into_values().collect();
        self.network.addresses(&known);
        self.buckets.follow(founding.layout.n());
        self.buckets.take(self.properties.newest(), &self.store);
        self.access.take(self.properties.newest());
        self.buckets.follow_topology(&chain.in_force, &self.store);
        self.chain = Some(chain);
        self.founding = Some(Arc::new(founding.clone()));
        let registry = self.properties.newest().clone();
        let (this, seeds, options) = (self.this.clone(), self.seeds.clone(), self.options.clone());
        let seed = random_id() as u64;
        self.gossip = Some(Gossip::new(this, known, registry, seeds, options, self.clock.now(), seed));
        self.begin_catalogue();
        self.announce_topology();
    }

    pub(super) fn liveness(&self, id: NodeId) -> Liveness {
        let believed = self.gossip.as_ref().map_or(Liveness::Down, |gossip| gossip.liveness(id, self.clock.now()));
        let suspect = id != self.this.id && self.network.is_suspect(id);
        if suspect { believed.max(Liveness::Suspect) } else { believed }
    }

    /// Publishes a new view if something has changed. An unchanged view is kept, because a new one has a cost.
    pub(super) fn publish_view(&mut self) {
        let (Some(gossip), Some(topology)) = (&self.gossip, self.topology()) else { return };
        // A new member is neither down nor back before its first record.
        let known = topology.members().iter().map(|member| member.id).filter(|id| gossip.members().info(*id).is_some());
        let states: HashMap<_, _> = known.map(|id| (id, self.liveness(id))).collect();
        let published = self.published.load();
        let unchanged = states == self.states
            && published.view.is_some() == self.serving
            && published.out_of_reach.len() == self.out_of_reach().count();
        drop(published);
        if !unchanged {
            for info in gossip.members().infos() {
                let (was, is) = (self.states.get(&info.id), states.get(&info.id));
                note_liveness(&self.history, &info, was.copied(), is.copied());
            }
            self.states = states;
            self.publish();
        }
    }

    /// The other members that may not know the address of this node.
    pub(super) fn out_of_reach(&self) -> impl Iterator<Item = NodeId> {
        let (gossip, others) =
            (self.gossip.as_ref(), self.topology().into_iter().flat_map(|topology| topology.members()));
        let others = others.map(|member| member.id).filter(|&node| node != self.this.id);
        others.filter(move |node| gossip.is_none_or(|gossip| !gossip.reached_by().contains(node)))
    }

    pub(super) fn publish(&self) {
        let view = self.topology().filter(|_| self.serving).map(|topology| {
            let is_lost = |id| topology.member(id).is_some_and(|member| member.role == Role::Lost);
            let unknown = |id| if is_lost(id) { Liveness::Down } else { Liveness::Suspect };
            let state = |id| self.states.get(&id).copied().unwrap_or_else(|| unknown(id));
            Arc::new(View::new(self.this.id, topology.clone(), state))
        });
        let mut members: Vec<_> = self.gossip.iter().flat_map(|gossip| gossip.members().infos()).collect();
        members.sort_by(|a, b| a.name.cmp(&b.name));
        let published = Published {
            founding: self.founding.clone(),
            view,
            members: Arc::new(members),
            out_of_reach: Arc::new(self.out_of_reach().collect()),
            waiting_for: self.bootstrap.waiting_for(),
            installed: self.chain.as_ref().map(|chain| chain.installation.installed).unwrap_or_default(),
            is_given_up: self.is_given_up(),
            are_hints_given_up: self.are_hints_given_up(),
            upgrade: self.upgrade_status(),
            end: self.end.clone(),
        };
        self.published.store(Arc::new(published));
        self.changed.send_replace(());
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

/// Whether the state machine of the founding handles this message.
fn is_of_founding(message: &Message) -> bool {
    use Message::{AskOutcome, Commit, Formed, Introduce, Propose};
    matches!(message, Introduce(_) | Formed(_) | Propose(_) | Commit(_) | AskOutcome(_))
}

/// Returns 128 random bits.
pub(super) fn random_id() -> u128 {
    u128::from(rondo_host::random()) << 64 | u128::from(rondo_host::random())
}
