//! Communication between nodes: batches of replica operations, and control messages, over HTTP/1.1.
//!
//! Start reading at `src/client.rs`, which sends operations, and `src/session.rs`, which receives them.
//! `docs/internals/peers.md` describes the bytes.
//!
//! Each worker thread has its own [`Peers`], with a queue and a few connections for each peer and each kind of
//! operation ([`TrafficClass`]). A connection has one request in flight. An idle connection sends an operation at once,
//! and operations that arrive while it is busy go together in the next request. Under load, a hundred operations cost
//! one request, much as group commit shares one sync. A peer that is far away or has a slow disk gets further
//! connections, so that several requests are in flight. All other messages, such as gossip, go through [`Control`].
//!
//! # Code map
//! - Sending: `src/traffic_class.rs` queues operations, `src/batch.rs` encodes them, and `src/connection_worker.rs`
//!   sends each batch over a connection (`src/connection.rs`).
//! - Distant peers: `src/times/round_trips.rs` measures the distance, `src/further_connections.rs` keeps several
//!   batches in flight, and `src/window.rs` shrinks the batches while the link is congested.
//! - Slow links: `src/progress.rs` notes when bytes move, and `src/session/interim.rs` tells the sender.
//! - Slow peers: `src/times/pace.rs` records how long each node takes, and `src/sampler.rs` hands all measurements to
//!   the health monitor (`gossip/src/health.rs`), which evaluates them.
//!
//! # Invariants
//! - **P1** Each operation gets exactly one result, by its deadline. Its reply callback never runs inside `send`.
//! - **P2** `NotSent` is returned only if the peer cannot have begun the operation.
//! - **P3** Until a connection has proved that it knows the cluster's secret, it can only send a handshake, which is
//!   limited in bytes and time. The secret itself is never sent.
//! - **P4** A connection leads to one node of one cluster. Any other node or cluster at the address is refused.
//! - **P5** Every queue is bounded. Operations to a peer that is known not to respond fail without waiting.
//! - **P6** A node that has a CA uses TLS, and only with nodes whose certificate that CA has signed. The proofs of the
//!   secret are bound to the TLS connection.
//! - **P7** In a class that is configured with one connection, replies arrive in the order in which one worker sent the
//!   operations, even if the peer has further connections. Only errors can arrive earlier.
//! - **P8** A slow link does not end a connection. Time limits count from when bytes last moved, and grow with the
//!   delay of gossip. The receiver of a large request reports that its bytes are arriving.
//! - **P9** Overload does not cause more load. A handshake or a control message that is late keeps its connection. A
//!   slow peer gets new handshakes no faster than it completes them, and a node does not begin TLS on a connection that
//!   its peer has closed.
//! - **P10** A forwarded write does not wait for the others in its batch, which may lack a quorum. The results of a
//!   late batch are returned in parts.

mod address;
mod backoff;
mod batch;
mod body;
mod client;
mod connection;
mod connection_worker;
mod control;
mod error;
mod flights;
mod further_connections;
#[doc(hidden)]
pub mod fuzzing;
mod handshake;
mod identity;
mod options;
mod progress;
mod reconnect;
mod refusal;
mod reply;
mod resolver;
mod sampler;
mod serve;
mod session;
mod simulated;
mod stats;
mod times;
mod tls;
mod traffic_class;
mod window;

pub use address::AddressBook;
pub use client::{Network, Peers};
pub use control::Control;
pub use error::PeerError;
pub use handshake::{HANDSHAKE_VERSION, WireVersions};
pub use identity::{Identity, Secret};
pub use options::{ClassOptions, PeerOptions, ServerOptions};
pub use refusal::{Cause, Refused};
pub use resolver::Resolver;
pub use sampler::Sampler;
pub use serve::{Arrival, PeerHandler, PeerServer};
pub use simulated::SimulatedSession;
pub use stats::{ClassCounters, LivenessEvidence, PeerStats, PeerStatsTable};
pub use times::latency_window::{Latencies, LatencyWindow, quantile_place};
pub use times::own::OwnTimes;
pub use times::round_trips::RoundTrips;
pub use tls::{PeerTls, TlsFailure};
pub use traffic_class::TrafficClass;

/// The first request of a connection.
const ROUTE_HELLO: &str = "/peer/v1/hello";
/// The second request of a connection.
const ROUTE_PROOF: &str = "/peer/v1/proof";
/// A batch of replica operations.
const ROUTE_OPS: &str = "/peer/v1/ops";
/// Asks for the results that the last response on this connection has left open (P10).
const ROUTE_REST: &str = "/peer/v1/rest";
/// One control message.
const ROUTE_CONTROL: &str = "/peer/v1/control";
