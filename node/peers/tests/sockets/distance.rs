//! A peer that is far away.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rondo_coordinator::{ReplicaError, ReplicaReply};
use rondo_peers::{Control, PeerOptions, Peers, TrafficClass};
use rondo_relay::Relay;
use tempfile::TempDir;

use crate::support::{FAR, Node, eventually, merge, node_with, read};

const ROUND_TRIP: Duration = Duration::from_millis(40);

/// Two members with a relay between them. The first one has reached the second one once.
async fn apart(
    round_trip: Duration,
    change: impl FnOnce(&mut PeerOptions),
) -> (Node, Node, Arc<Peers>, (Relay, TempDir)) {
    let (one, mut two, directory) = (node_with(1, change), Node::member(2), tempfile::tempdir().unwrap());
    let addresses = format!(r#"{{"peer_addr":"{}"}}"#, two.listen().await);
    std::fs::write(directory.path().join("addresses.json"), addresses).unwrap();
    let relay = Relay::new(round_trip);
    one.knows(two.id(), relay.front("far", directory.path(), 0).unwrap());
    Control::new(&one.network).call_node(two.id(), Bytes::new(), FAR).await.unwrap();
    let peers = Peers::new(&one.network);
    (one, two, peers, (relay, directory))
}

#[tokio::test]
async fn a_handshake_may_take_longer_than_each_of_its_steps() {
    let (one, two, ..) = apart(Duration::from_secs(2), |it| it.connect_timeout = Duration::from_millis(5_900)).await;
    assert_eq!(one.network.distance(two.id()), Duration::from_millis(400));
}

/// P1, P7.
#[tokio::test]
async fn batches_overlap_and_their_replies_keep_their_order() {
    let (one, two, peers, _relay) = apart(ROUND_TRIP, |_| ()).await;
    two.script.hold();
    let mut results = Vec::new();
    for number in 0..3 {
        results.push(one.ask(&peers, two.id(), merge(number, Bytes::new()), FAR));
        eventually(|| two.script.held() == number + 1).await;
    }
    let later = two.script.held.lock().unwrap().split_off(1);
    later.into_iter().for_each(|(_, reply)| reply(Ok(ReplicaReply::Merged)));
    two.script.holding.store(false, std::sync::atomic::Ordering::SeqCst);
    let hurried = one.ask(&peers, two.id(), merge(3, Bytes::new()), 20 * ROUND_TRIP).await.unwrap();
    assert!(matches!(hurried, Err(ReplicaError::TimedOut | ReplicaError::NotSent)), "{hurried:?}");
    assert!(results.iter_mut().all(|result| result.try_recv().is_err()));
    two.script.release();
    for result in results {
        assert!(matches!(result.await, Ok(Ok(ReplicaReply::Merged))));
    }
}

#[tokio::test]
async fn no_more_bytes_are_in_flight_than_one_batch_may_have() {
    let (one, two, peers, _relay) = apart(ROUND_TRIP, |options| options.write.batch_bytes_max = 2_500).await;
    let send = |number, within| one.ask(&peers, two.id(), merge(number, vec![0; 1_000].into()), within);
    two.script.hold();
    let first = send(0, FAR);
    eventually(|| two.script.held() == 1).await;
    let second = send(1, FAR);
    eventually(|| two.script.held() == 2).await;
    assert!(matches!(send(2, 20 * ROUND_TRIP).await, Ok(Err(ReplicaError::NotSent))));
    two.script.release();
    assert!(first.await.unwrap().is_ok() && second.await.unwrap().is_ok());
}

#[tokio::test]
async fn a_client_finds_its_connection_open() {
    let (one, two, _, _relay) = apart(ROUND_TRIP, |_| ()).await;
    let peers = Peers::for_clients(&one.network);
    let connects = || one.network.health().get(two.id()).unwrap().counters(TrafficClass::Read).connects;
    eventually(|| connects() == 1).await;
    assert!(one.ask(&peers, two.id(), read(1), FAR).await.unwrap().is_ok());
    assert_eq!(connects(), 1);
}
