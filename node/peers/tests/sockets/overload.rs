//! P9: a slow peer gets no more work than a quick one.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::{Duration, Instant};

use bytes::Bytes;
use rondo_coordinator::ReplicaError;
use rondo_peers::{Control, PeerError, Peers};
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use crate::support::*;

const LIMIT: Duration = Duration::from_millis(200);

/// A node whose peer gets no CPU: the system accepts connections, but only those make progress that the test runs.
struct Starved {
    one: Node,
    two: Node,
    control: Arc<Control>,
    port: TcpListener,
    behind: Arc<str>,
}

impl Starved {
    async fn new() -> Self {
        let (one, two, _) = pair_with(|options| options.connect_timeout = LIMIT).await;
        let behind = one.network.addresses().get(two.id()).unwrap();
        let port = TcpListener::bind("127.0.0.1:0").await.unwrap();
        one.knows(two.id(), port.local_addr().unwrap());
        Self { control: Arc::new(Control::new(&one.network)), one, two, port, behind }
    }

    /// Returns both halves of the oldest waiting connection.
    async fn accept(&self) -> (TcpStream, TcpStream) {
        (self.port.accept().await.unwrap().0, TcpStream::connect(&*self.behind).await.unwrap())
    }

    fn call(&self, limit: Duration) -> impl Future<Output = Result<Bytes, PeerError>> + use<> {
        let control = self.control.clone();
        let node = self.two.id();
        async move { control.call_node(node, Bytes::new(), limit).await }
    }

    async fn until_call_succeeds(&self) {
        let give_up = Instant::now() + FAR;
        while self.call(FAR).await.is_err() {
            assert!(Instant::now() < give_up);
        }
    }

    async fn until_connected(&self) {
        eventually(|| self.one.evidence(self.two.id()).last_success.is_some()).await;
    }

    fn waiting_connections(self) -> usize {
        self.port.into_std().unwrap().incoming().map_while(Result::ok).count()
    }
}

/// Lets the peer serve this connection until the work is done.
async fn serving<T>((near, far): &mut (TcpStream, TcpStream), work: impl Future<Output = T>) -> T {
    tokio::select! {
        done = work => done,
        _ = copy_bidirectional(near, far) => panic!("the connection was abandoned"),
    }
}

#[tokio::test]
async fn a_late_handshake_serves_the_next_message() {
    let pair = Starved::new().await;
    assert!(matches!(pair.call(FAR).await, Err(PeerError::HandshakeTimedOut)));
    let mut first = pair.accept().await;
    serving(&mut first, pair.until_connected()).await;
    serving(&mut first, pair.call(FAR)).await.unwrap();
    assert_eq!(pair.two.script.control_messages.load(SeqCst), 1, "a message that has failed is not sent later");
    assert_eq!(pair.waiting_connections(), 0);
}

#[tokio::test]
async fn a_late_handshake_serves_the_next_operation() {
    let pair = Starved::new().await;
    let peers = Peers::new(&pair.one.network);
    let ask = |number| pair.one.ask(&peers, pair.two.id(), read(number), FAR);
    assert_eq!(ask(0).await.unwrap().unwrap_err(), ReplicaError::NotSent);
    assert!(pair.one.evidence(pair.two.id()).suspect());
    let mut first = pair.accept().await;
    serving(&mut first, pair.until_connected()).await;
    assert!(is_answer_to(1, &serving(&mut first, ask(1)).await.unwrap()));
    assert_eq!(pair.waiting_connections(), 0);
}

#[tokio::test]
async fn a_late_or_cancelled_message_keeps_its_connection() {
    let pair = Starved::new().await;
    pair.call(FAR).await.unwrap_err();
    let mut first = pair.accept().await;
    serving(&mut first, pair.until_connected()).await;
    assert!(matches!(pair.call(LIMIT).await, Err(PeerError::TimedOut)));
    serving(&mut first, pair.until_call_succeeds()).await;
    tokio::time::timeout(LIMIT, pair.call(FAR)).await.unwrap_err();
    serving(&mut first, pair.until_call_succeeds()).await;
}

#[tokio::test]
async fn messages_do_not_each_dial_a_peer_that_is_behind() {
    let pair = Starved::new().await;
    pair.call(FAR).await.unwrap_err();
    let began = Instant::now();
    let calls: JoinSet<_> = (0..100).map(|_| pair.call(FAR)).collect();
    assert!(calls.join_all().await.iter().all(Result::is_err));
    let allowed = 2 + began.elapsed().div_duration_f64(LIMIT) as usize;
    let dialled = pair.waiting_connections();
    assert!(dialled <= allowed, "{dialled} connections");
}

/// A proxy in front of a cut link accepts connections, and loses what they send.
#[tokio::test]
async fn a_lost_handshake_does_not_hold_up_the_next_one() {
    let pair = Starved::new().await;
    pair.call(FAR).await.unwrap_err();
    let (lost, _) = pair.accept().await;
    let healed = async { serving(&mut pair.accept().await, std::future::pending::<()>()).await };
    tokio::select! {
        () = pair.until_call_succeeds() => {}
        () = healed => {}
    }
    let state = lost.ready(tokio::io::Interest::READABLE).await.unwrap();
    assert!(!state.is_read_closed(), "the first attempt had to time out");
}
