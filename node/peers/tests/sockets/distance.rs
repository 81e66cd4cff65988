//! A peer that is far away, or behind a slow link.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use rondo_coordinator::{ReplicaError, ReplicaReply, ReplicaRequest};
use rondo_peers::{Control, PeerError, PeerOptions, Peers, TrafficClass};
use rondo_relay::Relay;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};

use crate::support::{FAR, Node, eventually, key, merge, node_with, pair, pass, read};

const ROUND_TRIP: Duration = Duration::from_millis(40);

/// Two members with a relay between them. The first one has reached the second one once.
async fn apart(
    round_trip: Duration,
    change: impl FnOnce(&mut PeerOptions),
) -> (Node, Node, Arc<Peers>, (Relay, TempDir)) {
    let (one, mut two) = (node_with(1, change), Node::member(2));
    let relay = connect(&one, &mut two, round_trip).await;
    Control::new(&one.network).call_node(two.id(), Bytes::new(), FAR).await.unwrap();
    let peers = Peers::new(&one.network);
    (one, two, peers, relay)
}

async fn connect(one: &Node, two: &mut Node, round_trip: Duration) -> (Relay, TempDir) {
    let (relay, directory) = (Relay::new(round_trip), tempfile::tempdir().unwrap());
    let addresses = format!(r#"{{"peer_addr":"{}"}}"#, two.listen().await);
    std::fs::write(directory.path().join("addresses.json"), addresses).unwrap();
    one.knows(two.id(), relay.front("far", directory.path(), 0).unwrap());
    (relay, directory)
}

#[tokio::test]
async fn a_handshake_may_take_longer_than_each_of_its_steps() {
    let (one, two, ..) = apart(Duration::from_secs(2), |it| it.connect_timeout = Duration::from_millis(5_900)).await;
    assert_eq!(one.network.distance(two.id()), Duration::from_millis(400));
}

/// P8.
#[tokio::test]
async fn a_probe_gets_through_a_link_that_is_too_crowded_for_other_connections() {
    let (one, mut two) = (node_with(1, |it| it.connect_timeout = ROUND_TRIP), Node::member(2));
    let _relay = connect(&one, &mut two, Duration::from_millis(700)).await;
    let control = || Control::new(&one.network);
    control().call_node(two.id(), Bytes::new(), FAR).await.unwrap_err();
    control().probe(two.id(), Bytes::new(), ROUND_TRIP).await.unwrap();
    assert!(!one.evidence(two.id()).suspect());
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

#[tokio::test]
async fn after_a_failure_an_operation_waits_for_all_round_trips_of_a_new_connection() {
    let without_pause = |it: &mut PeerOptions| (it.backoff_min, it.backoff_max) = (Duration::ZERO, Duration::ZERO);
    let (one, mut two, peers, _relay) = apart(3 * ROUND_TRIP, without_pause).await;
    two.stop().await;
    assert!(one.ask(&peers, two.id(), read(0), FAR).await.unwrap().is_err());
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    one.knows(two.id(), silent.local_addr().unwrap());
    let (began, distance) = (Instant::now(), one.network.distance(two.id()));
    assert!(matches!(one.ask(&peers, two.id(), read(1), FAR).await, Ok(Err(ReplicaError::NotSent))));
    assert!(distance > ROUND_TRIP && began.elapsed() >= 4 * distance, "{:?} at {distance:?}", began.elapsed());
}

/// [`TRICKLED_BYTES`] need longer than this on a slow link.
const SILENCE_MAX: Duration = Duration::from_secs(2);
const TRICKLED_BYTES: usize = 30_000;

/// Carries one connection, with this pause after each thousand bytes of requests, and of answers.
async fn slow_link(to: SocketAddr, pauses_ms: [u64; 2]) -> SocketAddr {
    async fn carry(mut from: OwnedReadHalf, mut to: OwnedWriteHalf, pause_ms: u64) {
        let mut piece = [0; 1_000];
        while let Ok(length @ 1..) = from.read(&mut piece).await
            && to.write_all(&piece[..length]).await.is_ok()
        {
            pass(Duration::from_millis(if length == piece.len() { pause_ms } else { 0 })).await;
        }
    }
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        let (client, server) = (listener.accept().await.unwrap().0, TcpStream::connect(to).await.unwrap());
        let ((from_client, to_client), (from_server, to_server)) = (client.into_split(), server.into_split());
        tokio::join!(carry(from_client, to_server, pauses_ms[0]), carry(from_server, to_client, pauses_ms[1]))
    });
    address
}

/// P8.
#[tokio::test]
async fn a_large_message_may_take_long_while_its_bytes_arrive() {
    let echo = async |pauses_ms, limit| {
        let (one, mut two) = (Node::member(1), node_with(2, |options| options.server.body_timeout = SILENCE_MAX));
        one.knows(two.id(), slow_link(two.listen().await, pauses_ms).await);
        Control::new(&one.network).call_node(two.id(), vec![7; TRICKLED_BYTES].into(), limit).await.unwrap()
    };
    let (sent_slowly, answered_slowly) = tokio::join!(echo([100, 0], SILENCE_MAX), echo([0, 100], SILENCE_MAX));
    assert!([sent_slowly, answered_slowly].iter().all(|answer| answer.ends_with(&[7; TRICKLED_BYTES])));
}

/// P8. The sender's system takes the whole batch at once.
#[tokio::test]
async fn a_hint_that_trickles_to_a_near_peer_neither_times_out_nor_makes_it_suspect() {
    let one = node_with(1, |it| (it.hint.batch_timeout, it.hint.suspect_after) = (SILENCE_MAX, SILENCE_MAX));
    let mut two = Node::member(2);
    one.knows(two.id(), slow_link(two.listen().await, [100, 0]).await);

    let hint = ReplicaRequest::Deliver { key: key(0), object: vec![7; TRICKLED_BYTES].into() };
    let peers = Peers::new(&one.network);
    let result = one.ask(&peers, two.id(), hint, FAR);

    eventually(|| {
        assert!(!one.evidence(two.id()).suspect());
        !result.is_empty()
    })
    .await;
    assert!(matches!(result.await, Ok(Ok(ReplicaReply::Merged))));
}

/// P8.
#[tokio::test]
async fn a_late_answer_is_awaited_only_while_the_peer_is_at_work() {
    let call = async |is_at_work| {
        let (one, two, _) = pair().await;
        *two.script.control_time.lock().unwrap() = 2 * SILENCE_MAX;
        two.script.is_at_work.store(is_at_work, std::sync::atomic::Ordering::SeqCst);
        Control::new(&one.network).call_node(two.id(), Bytes::new(), SILENCE_MAX).await
    };

    let (at_work, hanging) = tokio::join!(call(true), call(false));
    assert!(at_work.is_ok(), "{at_work:?}");
    assert!(matches!(hanging, Err(PeerError::TimedOut)), "{hanging:?}");
}
