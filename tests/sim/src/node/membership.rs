//! Drives the machines of the membership, as `node/server/src/membership/task.rs` does.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use rondo_gossip::bootstrap::Request;
use rondo_gossip::decisions::AcceptorState;
use rondo_gossip::upgrade::{Upgrade, UpgradeOptions};
use rondo_gossip::{Bootstrap, Founding, FoundingState, Gossip, GossipOptions, Message, NodeInfo, Registry};
use rondo_ring::{ClusterVersion, Liveness, NodeId, View};

use super::calls::Caller;
use super::decisions::Chain;
use super::leave::Departure;
use super::packet::Body;
use crate::world::{ProcessEvent, World};

/// Interval of the membership's ticks.
const TICK: Duration = Duration::from_millis(50);
/// Timeout of a message.
const CALL_LIMIT: Duration = Duration::from_secs(1);

/// The membership as one process sees it.
pub struct Membership {
    this: NodeInfo,
    seeds: Vec<String>,
    pub(crate) bootstrap: Bootstrap,
    /// The founding state is being written.
    is_founding_written: bool,
    /// The cluster, once its founding is durable here.
    pub(crate) founding: Option<Founding>,
    /// Set together with `founding`.
    pub(crate) gossip: Option<Gossip>,
    /// Set together with `founding`.
    pub(crate) chain: Option<Chain>,
    /// Requests without an answer, by call.
    asked: BTreeMap<u64, Request>,
    /// The liveness of each member in the current view.
    states: BTreeMap<NodeId, Liveness>,
    /// The storage instance and the number of the start, once the disk is judged.
    pub(crate) start: Option<(u64, u64)>,
    /// Whether the node takes requests.
    pub(crate) is_serving: bool,
    pub(crate) departure: Departure,
    pub(crate) upgrade: Upgrade,
}

impl Membership {
    pub(crate) fn new(
        this: NodeInfo,
        seeds: Vec<String>,
        founding: FoundingState,
        release: ClusterVersion,
        upgrade: UpgradeOptions,
    ) -> Self {
        Self {
            bootstrap: Bootstrap::new(this.clone(), None, seeds.clone(), founding).with_versions(release, release),
            upgrade: Upgrade::new(this.id, release, upgrade, None),
            this,
            seeds,
            is_founding_written: false,
            founding: None,
            gossip: None,
            chain: None,
            asked: BTreeMap::new(),
            states: BTreeMap::new(),
            start: None,
            is_serving: false,
            departure: Departure::default(),
        }
    }
}

impl World {
    pub(crate) fn membership_ticks(&mut self, node: usize) {
        let (now, fresh) = (self.clock(node), self.random.bits().into());
        self.note_end_of_nap(node);
        let membership = &mut self.nodes[node].running().membership;
        let is_settled = membership.founding.is_some() && membership.bootstrap.is_quiet();
        if !membership.is_founding_written && !is_settled {
            let requests = membership.bootstrap.tick(now, fresh);
            self.once_founding_is_durable(node, |world, node, is_written| {
                requests.into_iter().filter(|_| is_written).for_each(|request| world.call_address(node, request));
            });
        }
        if let Some(gossip) = &mut self.nodes[node].running().membership.gossip {
            gossip.tick(now);
        }
        self.tick_topology(node);
        self.send_gossip(node);
        self.publish_view(node);
        self.at_node(self.now + TICK, node, ProcessEvent::Tick);
    }

    /// Sends the requests that the gossip machine has decided on.
    fn send_gossip(&mut self, node: usize) {
        let Some(gossip) = &mut self.nodes[node].running().membership.gossip else { return };
        gossip.take_changed();
        gossip.take_incoming();
        gossip.take_requests().into_iter().for_each(|request| self.call_address(node, request));
    }

    /// Sends a message to a member whose address is known.
    pub(crate) fn call_member(&mut self, node: usize, to: NodeId, message: Message) {
        let gossip = self.nodes[node].running().membership.gossip.as_ref();
        if let Some(info) = gossip.and_then(|gossip| gossip.members().info(to)) {
            let address = info.peer_addr.clone();
            self.call_address(node, Request { address, node: Some(to), message });
        }
    }

    fn call_address(&mut self, node: usize, request: Request) {
        let now = self.clock(node);
        let by_address = (0..self.nodes.len()).find(|&other| address(other) == request.address);
        let to = request.node.or_else(|| by_address.map(|other| self.nodes[other].id));
        if let Some(to) = to.filter(|&to| to != self.nodes[node].id) {
            let body = Body::Gossip(Box::new(request.message.clone()));
            let call = self.call(node, to, body, Caller::Membership, now + CALL_LIMIT);
            self.nodes[node].running().membership.asked.insert(call, request);
        }
    }

    pub(crate) fn serve_gossip(&mut self, node: usize, from: usize, (call, life): (u64, u64), message: Message) {
        let (now, from_id) = (self.clock(node), self.nodes[from].id);
        self.learn(node, from_id, &message);
        let reply = move |world: &mut Self, node: usize, answer: Message| {
            world.reply(node, from, (call, life), Body::Gossiped(Box::new(answer)));
        };
        let membership = &mut self.nodes[node].running().membership;
        if is_of_founding(&message) {
            let answer = membership.bootstrap.handle(from_id, message, now);
            return self.once_founding_is_durable(node, move |world, node, is_written| {
                reply(world, node, if is_written { answer } else { Message::Declined("the disk fails".into()) });
            });
        }
        membership.bootstrap.on_member_informed(from_id);
        let answer = match (message, &mut membership.gossip) {
            (Message::Decision(request), _) => return self.answer_decision(node, *request, reply),
            (Message::AskVersion(question), _) => return self.answer_version(node, question, reply),
            (Message::Join(info, highest), _) => self.answer_join(node, from_id, &info, highest),
            (Message::Report(report), _) => self.take_report(node, from_id, *report),
            (message, Some(gossip)) => gossip.handle(from_id, message, now),
            (_, None) => Message::Declined("not a member of a formed cluster".into()),
        };
        reply(self, node, answer);
        self.send_gossip(node);
    }

    /// Handles a reply. `None` means that there was none; the machine then notices the timeout itself.
    pub(crate) fn gossip_replied(&mut self, node: usize, from: NodeId, call: u64, message: Option<Message>) {
        let now = self.clock(node);
        let membership = &mut self.nodes[node].running().membership;
        let (Some(request), Some(message)) = (membership.asked.remove(&call), message) else { return };
        self.learn(node, from, &message);
        let membership = &mut self.nodes[node].running().membership;
        if is_of_founding(&request.message) || matches!(request.message, Message::Join(..)) {
            membership.bootstrap.reply(from, &request.message, message, now);
            self.once_founding_is_durable(node, |_, _, _| {});
        } else if let Message::Decision(asked) = &request.message {
            self.on_decision_answer(node, from, asked, message);
        } else if let Message::AskVersion(_) = request.message {
            membership.upgrade.reply(from, &message);
        } else if let Some(gossip) = &mut membership.gossip {
            gossip.reply(from, &request, message, now);
        }
        self.send_gossip(node);
    }

    /// Takes the position of the topology that another member uses.
    fn learn(&mut self, node: usize, from: NodeId, message: &Message) {
        let now = self.clock(node);
        if let (Message::Exchange(exchange), Some(chain)) = (message, self.chain(node)) {
            let heard = chain.decisions.hear(from, exchange.topology, now);
            self.note_conflict(heard);
        }
    }

    /// Continues with `then` once the founding state is durable or could not be written; at once if it is unchanged.
    fn once_founding_is_durable(&mut self, node: usize, then: impl FnOnce(&mut Self, usize, bool) + 'static) {
        let membership = &self.nodes[node].running().membership;
        let (state, admission) = (membership.bootstrap.state().clone(), membership.bootstrap.admission().cloned());
        if state == self.nodes[node].disk.files.founding {
            return then(self, node, true);
        }
        self.nodes[node].running().membership.is_founding_written = true;
        let stored = state.clone();
        let write = move |files: &mut super::files::Files| {
            if let Some(admission) = admission {
                files.topology = Some(AcceptorState::new(admission.topology));
                files.members = admission.members;
            }
            files.founding = stored;
        };
        self.write_file(node, write, |world, node, is_written| {
            world.nodes[node].running().membership.is_founding_written = false;
            if let (true, FoundingState::Formed(founding)) = (is_written, state) {
                world.on_formed(node, *founding);
            }
            then(world, node, is_written);
        });
    }

    /// Makes a node a member, once the founding is durable.
    pub(crate) fn on_formed(&mut self, node: usize, founding: Founding) {
        let (now, id, seeds) = (self.clock(node), self.nodes[node].id, [self.random.bits(), self.random.bits()]);
        let files = self.nodes[node].disk.files.clone();
        let membership = &mut self.nodes[node].running().membership;
        if membership.founding.is_some() {
            return;
        }
        let chain = Chain::new(id, &founding, files.topology, seeds[0]);
        let mut known: BTreeMap<NodeId, NodeInfo> = BTreeMap::new();
        for info in founding.members.iter().cloned().chain(files.members) {
            let is_newer = known.get(&info.id).is_none_or(|held| info.incarnation >= held.incarnation);
            if is_newer && chain.in_force.member(info.id).is_some() {
                known.insert(info.id, info);
            }
        }
        let (this, known, registry) = (membership.this.clone(), known.into_values().collect(), Registry::default());
        let options = GossipOptions::default();
        membership.gossip = Some(Gossip::new(this, known, registry, membership.seeds.clone(), options, now, seeds[1]));
        (membership.chain, membership.founding) = (Some(chain), Some(founding));
        self.announce_topology(node);
    }

    /// Publishes a new view if the liveness of a member has changed.
    pub(crate) fn publish_view(&mut self, node: usize) {
        let membership = &self.nodes[node].running().membership;
        let (Some(chain), Some(gossip)) = (&membership.chain, &membership.gossip) else { return };
        // A new member is neither down nor back before its first record.
        let members = chain.in_force.members().iter().map(|member| member.id);
        let known: Vec<NodeId> = members.filter(|id| gossip.members().info(*id).is_some()).collect();
        let states: BTreeMap<NodeId, Liveness> =
            known.into_iter().map(|id| (id, self.liveness_seen_by(node, id))).collect();
        let process = self.nodes[node].running();
        if states == process.membership.states && process.view.is_some() == process.membership.is_serving {
            return;
        }
        let before = std::mem::replace(&mut process.membership.states, states);
        let is_down = |(id, state): &(&NodeId, &Liveness)| {
            **state == Liveness::Down && before.get(id).is_some_and(|was| was != *state)
        };
        let down = process.membership.states.iter().filter(is_down).count();
        (0..down).for_each(|_| self.history.count("members declared down"));
        self.publish(node);
    }

    /// The other members that may not know the address of this node.
    pub(crate) fn out_of_reach(&mut self, node: usize) -> Vec<NodeId> {
        let this = self.nodes[node].id;
        let membership = &self.nodes[node].running().membership;
        let (Some(chain), Some(gossip)) = (&membership.chain, &membership.gossip) else { return Vec::new() };
        let others = chain.in_force.members().iter().map(|member| member.id).filter(|id| *id != this);
        others.filter(|id| !gossip.reached_by().contains(id)).collect()
    }

    /// Replaces the view that new requests get.
    pub(crate) fn publish(&mut self, node: usize) {
        let id = self.nodes[node].id;
        let process = self.nodes[node].running();
        let Membership { chain, states, is_serving, .. } = &process.membership;
        let state = |of| states.get(&of).copied().unwrap_or(Liveness::Suspect);
        let topology = chain.as_ref().filter(|_| *is_serving).map(|chain| chain.in_force.clone());
        process.view = topology.map(|topology| Arc::new(View::new(id, topology, state)));
    }

    /// What a node believes about another one.
    pub(crate) fn liveness_seen_by(&self, node: usize, id: NodeId) -> Liveness {
        let gossip = self.nodes[node].process.as_ref().and_then(|process| process.membership.gossip.as_ref());
        let believed = gossip.map_or(Liveness::Down, |gossip| gossip.liveness(id, self.nodes[node].clock(self.now)));
        let is_suspect = id != self.nodes[node].id && self.is_suspect(node, id);
        if is_suspect { believed.max(Liveness::Suspect) } else { believed }
    }
}

/// Whether the machine of the founding handles this message.
fn is_of_founding(message: &Message) -> bool {
    use Message::{AskOutcome, Commit, Formed, Introduce, Propose};
    matches!(message, Introduce(_) | Formed(_) | Propose(_) | Commit(_) | AskOutcome(_))
}

/// What a node says of itself when it starts. It announces its storage instance once it serves.
pub(crate) fn info(node: usize, name: String, zone: String, incarnation: u64) -> NodeInfo {
    NodeInfo {
        id: crate::setup::Setup::id(node),
        name,
        zone,
        weight: 1,
        peer_addr: address(node),
        peer_socket: None,
        client_addr: format!("n{node}:7700"),
        incarnation,
        instance: 0,
        start: 0,
        version: String::new(),
        disk_used_bytes: 0,
        disk_available_bytes: 0,
        heartbeat: 0,
    }
}

/// The peer address of a node.
pub(crate) fn address(node: usize) -> String {
    format!("n{node}:7701")
}
