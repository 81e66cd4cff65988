//! Two processes from copies of one directory, with the same start and storage instance (G11).

use std::time::Duration;

use rondo_gossip::{Gossip, GossipOptions, NodeInfo, Registry};
use rondo_ring::NodeId;

fn record(id: u128, address: &str, socket: &str) -> NodeInfo {
    NodeInfo {
        id: NodeId(id),
        name: format!("n{id}"),
        zone: "z".into(),
        weight: 1,
        peer_addr: address.into(),
        peer_socket: socket.parse().ok(),
        client_addr: String::new(),
        version: String::new(),
        incarnation: 2,
        instance: 0,
        start: 0,
        disk_used_bytes: 0,
        disk_available_bytes: 0,
        heartbeat: 0,
    }
}

/// Runs the duplicates beside a member that has heard of neither start. Returns whether each was told to exit.
fn who_exits(duplicates: [NodeInfo; 2]) -> [bool; 2] {
    let witness = record(1, "witness:7701", "");
    let known = vec![witness.clone(), NodeInfo { incarnation: 1, ..duplicates[0].clone() }];
    let mut nodes = [duplicates[0].clone(), duplicates[1].clone(), witness].map(|this| {
        let options = GossipOptions::default();
        let mut node = Gossip::new(this, known.clone(), Registry::default(), Vec::new(), options, Duration::ZERO, 1);
        node.begin(7, 2);
        node
    });
    for now in (0..500).map(|step| Duration::from_millis(20 * step)) {
        for from in 0..3 {
            nodes[from].tick(now);
            for request in nodes[from].take_requests() {
                let is_listed = |duplicate: &usize| {
                    let listed = nodes[2].members().info(NodeId(2)).expect("a member");
                    (&listed.peer_addr, listed.peer_socket)
                        == (&duplicates[*duplicate].peer_addr, duplicates[*duplicate].peer_socket)
                };
                let to = if from == 2 { (0..2).find(is_listed).expect("one of the twins") } else { 2 };
                let [sender, receiver] = [from, to].map(|node| nodes[node].members().this().id);
                let reply = nodes[to].handle(sender, request.message.clone(), now);
                nodes[from].reply(receiver, &request, reply, now);
            }
        }
    }
    [0, 1].map(|duplicate| nodes[duplicate].successor().is_some())
}

#[test]
fn of_two_equal_starts_one_exits() {
    for host in 1..10 {
        let by_name = [record(2, "a:7701", ""), record(2, &format!("b{host}:7701"), "")];
        let by_socket = [record(2, "a:7701", "10.0.0.1:7701"), record(2, "a:7701", &format!("10.0.1.{host}:7701"))];
        for [first, second] in [by_name, by_socket] {
            assert_eq!(who_exits([first.clone(), second.clone()]), [true, false], "{second:?}");
            assert_eq!(who_exits([second.clone(), first]), [false, true], "{second:?}");
        }
    }
}
