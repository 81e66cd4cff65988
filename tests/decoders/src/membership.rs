//! Messages about the members of a cluster, and the machines that handle them.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use rondo_gossip::bootstrap::{BootstrapOptions, Request};
use rondo_gossip::decisions::{AcceptorState, Decided, Decisions, Position, Reports};
use rondo_gossip::upgrade::{Pledge, ReadinessRequest, Upgrade, UpgradeOptions};
use rondo_gossip::{
    Bootstrap, BootstrapState, Entry, EntryVersion, Exchange, Gossip, GossipOptions, Message, NodeInfo, Registry,
    Update,
};
use rondo_ring::{ClusterVersion, NodeId, Topology};

use crate::machines::{n, view};
use crate::{catalogue, check_recoding};

pub(crate) const FROM: NodeId = NodeId(2);
pub(crate) const NOW: Duration = Duration::from_secs(1);

/// A message of another member.
pub fn membership(bytes: &[u8]) {
    check_recoding(bytes, |bytes| Some(Message::decode(bytes).ok()?.encode()));
    let Ok(message) = Message::decode(bytes) else { return };
    gossip(message.clone());
    bootstrap(message.clone());
    match message {
        Message::Decision(request) => {
            let answer = decisions().handle(*request);
            check_message(&Message::DecisionAnswer(Box::new(answer)));
        }
        Message::DecisionAnswer(answer) => {
            let mut decisions = decisions();
            decisions.renew();
            for (to, request) in decisions.tick(NOW) {
                let _ = decisions.reply(to, &request, (*answer).clone(), NOW);
            }
            drop(decisions.tick(2 * NOW));
        }
        Message::Report(report) => {
            let (mut reports, topology) = (Reports::default(), view().topology());
            reports.receive_report(FROM, *report, NOW);
            let facts = [NOW, 4 * NOW].map(|now| reports.facts(topology, [].into(), now));
            drop(facts.map(|facts| topology.advance(&facts)));
        }
        Message::Catalogue(request) => catalogue::request(*request),
        Message::CatalogueAnswer(answer) => catalogue::answer(&answer),
        Message::AskVersion(question) => check_message(&Message::Version(upgrade().handle(question, &mut decisions()))),
        Message::Version(_) => {
            let mut upgrade = upgrade();
            upgrade.reply(FROM, &message);
            drop(upgrade.status(view().topology(), &[].into(), NOW));
        }
        _ => {}
    }
}

/// What a machine sends must be understood.
pub(crate) fn check_message(message: &Message) {
    assert_eq!(Message::decode(&message.encode()).as_ref(), Ok(message));
}

fn info(id: u128) -> NodeInfo {
    NodeInfo {
        id: NodeId(id),
        name: format!("node-{id}"),
        zone: "z".into(),
        weight: 1,
        peer_addr: format!("10.0.0.{id}:7701"),
        peer_socket: None,
        client_addr: format!("10.0.0.{id}:7700"),
        version: "0.1.0".into(),
        incarnation: 1,
        instance: 1,
        start: 1,
        disk_used_bytes: 0,
        disk_available_bytes: 0,
        heartbeat: 0,
    }
}

/// The message as a request, and as the reply to each request that a member sends.
fn gossip(message: Message) {
    static MEMBER: OnceLock<Gossip> = OnceLock::new();
    let mut gossip = MEMBER.get_or_init(member).clone();
    gossip.tick(NOW);
    let requests = gossip.take_requests();
    check_message(&gossip.handle(FROM, message.clone(), NOW));
    for request in &requests {
        gossip.reply(FROM, request, message.clone(), NOW);
    }
    let mut registry = gossip.registry().clone();
    registry.merge(gossip.take_incoming(), 1);
    gossip.adopt(registry, vec!["fruit".into()]);
    gossip.tick(2 * NOW);
    gossip.take_requests().iter().for_each(|request| check_message(&request.message));
}

pub(crate) fn registry() -> Registry {
    let version = EntryVersion { time_us: 1, node: NodeId(1) };
    Registry::restore(vec![Entry { name: "fruit".into(), value: Some("{}".into()), version }])
}

fn upgrade() -> Upgrade {
    Upgrade::new(NodeId(1), ClusterVersion::HIGHEST, UpgradeOptions::default(), None)
}

fn member() -> Gossip {
    let known = (2..=5).map(info).collect();
    let seeds = vec!["10.0.0.9:7701".into()];
    let mut gossip = Gossip::new(info(1), known, registry(), seeds, GossipOptions::default(), Duration::ZERO, 7);
    gossip.begin(1, 1);
    let zones = (1..=5).map(|id| (NodeId(id), "z".into())).collect();
    gossip.set_topology(Position::NONE, zones);
    gossip
}

/// The message to a node without a cluster, as a request and as a reply.
fn bootstrap(message: Message) {
    let options = BootstrapOptions { expect: 3, partitions: view().partitions(), n: n() };
    let mut bootstrap = Bootstrap::new(info(1), Some(options), vec!["10.0.0.2:7701".into()], BootstrapState::Free);
    check_message(&bootstrap.handle(FROM, message.clone(), NOW));
    for Request { message: request, .. } in bootstrap.tick(NOW, 42) {
        check_message(&request);
        bootstrap.reply(FROM, &request, message.clone(), NOW);
    }
    bootstrap.tick(2 * NOW, 43).iter().for_each(|request| check_message(&request.message));
    drop(bootstrap.waiting_for());
}

/// A voter.
fn decisions() -> Decisions<Topology> {
    let known = Topology::clone(&Arc::clone(view().topology()));
    let mut decisions = Decisions::new(view().topology().voters()[0], AcceptorState::new(known), 7);
    decisions.confirm_disk();
    decisions
}

/// An exchange with the record of a member, and with a change of the registry.
fn exchange(record: NodeInfo, number: u64) -> Message {
    let update = Update { accusers: vec![FROM], ..Update::of(NodeInfo { heartbeat: number, ..record }) };
    let version = EntryVersion { time_us: number, node: FROM };
    Message::Exchange(Box::new(Exchange {
        stamp: update.stamp,
        disk_used_bytes: number,
        disk_available_bytes: number,
        wall_us: number,
        members: 1,
        registry: 2,
        topology: Position::NONE,
        updates: vec![update],
        entries: vec![Entry { name: "fruit".into(), value: None, version }],
        wants: vec![NodeId(4)],
    }))
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let mut gossip = member();
    let options = BootstrapOptions { expect: 1, partitions: view().partitions(), n: n() };
    let mut initial_member = Bootstrap::new(info(1), Some(options), vec!["10.0.0.2:7701".into()], BootstrapState::Free);
    let mut messages: Vec<Message> = initial_member.tick(NOW, 42).into_iter().map(|request| request.message).collect();
    messages
        .extend(initial_member.formed().map(|bootstrap_record| Message::Formed(Box::new(bootstrap_record.clone()))));
    for step in 1..20 {
        gossip.tick(step * NOW);
        messages.extend(gossip.take_requests().into_iter().map(|request| request.message));
    }
    for question in [Message::Summary(Vec::new()), Message::RegistrySummary(Vec::new())] {
        messages.push(gossip.handle(FROM, question.clone(), 20 * NOW));
        messages.push(question);
    }
    messages.push(gossip.handle(FROM, Message::AskMembers(Box::new(info(2))), 20 * NOW));
    let mut decisions = decisions();
    decisions.propose(decisions.known().renewed().expect("there is a next epoch"));
    for (_, request) in decisions.tick(NOW) {
        let answer = decisions.handle(request.clone());
        messages.push(Message::Decision(Box::new(request)));
        messages.push(Message::DecisionAnswer(Box::new(answer)));
    }
    messages.push(Message::Report(Box::default()));
    messages.extend([exchange(info(3), 1), exchange(NodeInfo { incarnation: u64::MAX, ..info(1) }, u64::MAX)]);
    let version = ClusterVersion::HIGHEST;
    let pledge = Some(Pledge { after: decisions.known().position(), version });
    for question in [None, Some(version)].map(|held| ReadinessRequest { held, pledge, is_ordered: held.is_none() }) {
        messages.extend([Message::AskVersion(question), Message::Version(upgrade().handle(question, &mut decisions))]);
    }
    messages.push(Message::Join(Box::new(info(6)), version));
    messages.extend(catalogue::seeds());
    let mut seeds: Vec<_> = messages.iter().map(Message::encode).collect();
    seeds.sort();
    seeds.dedup();
    seeds
}
