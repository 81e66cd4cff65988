//! Node-to-node communication: batches of replica operations and control messages over HTTP/1.1 (`docs/internals/peers.md`).
//!
//! Each worker thread has its own [`Peers`], with a queue and a few connections for each peer and traffic class
//! ([`TrafficClass`]). A connection has one request in flight. If it is idle, it sends an operation at once. Operations
//! that arrive while a request is in flight go together in the next one. Under load, a hundred of them cost one request
//! (group commit for the network). A peer that is far or has a slow disk gets further connections, so that several requests are in flight.
//!
//! - **P1** Each operation is answered exactly once, by its deadline. A reply is never called from within `send`.
//! - **P2** `NotSent` is returned only if the peer cannot have begun the operation.
//! - **P3** Before it proves the secret, a connection can only send a handshake, limited in bytes and time. The secret
//!   itself is never sent.
//! - **P4** A connection leads to one node of one cluster. Any other node or cluster at the address is refused.
//! - **P5** Every queue is bounded. Operations to a peer that is known not to answer fail without waiting.
//! - **P6** A node that has an authority speaks TLS, and only with nodes whose certificate the authority has signed. The
//!   proofs of the secret are bound to the TLS connection.
//! - **P7** In a class with one connection, replies come in the order in which one worker has sent their operations, also if a
//!   peer has further connections. Only errors can come earlier.
//! - **P8** A slow link ends no connection. Time limits count from the last bytes that have moved, and grow with the delay of gossip.
//!   The receiver of a large request reports that its bytes arrive.
//! - **P9** Overload does not feed itself. A handshake or a control message that is late keeps its connection. A slow peer gets new
//!   handshakes no faster than it completes them, and a node does not begin TLS on a connection that its peer has closed.
//! - **P10** A forwarded write does not wait for the others in its batch, which may lack a quorum. A late batch is answered in parts.
//!
//! # Code map
//! - `src/client.rs` sends batches, and `src/session.rs` receives them.
//! - Distant peers: `src/times/round_trips.rs` measures the distance, `src/further_connections.rs` keeps several
//!   batches in flight, and `src/window.rs` shrinks them while the link is congested.
//! - Slow links: `src/progress.rs` notes when bytes move, and `src/session/interim.rs` tells the sender.
//! - Slow peers: `src/times/pace.rs` records how long each node takes, and `src/sampler.rs` hands all measurements to the
//!   monitor (`gossip/src/health.rs`), which judges them.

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
pub use stats::{ClassCounters, Evidence, Health, PeerStats};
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
/// Asks for the results that the last answer on this connection has left open (P10).
const ROUTE_REST: &str = "/peer/v1/rest";
/// One control message.
const ROUTE_CONTROL: &str = "/peer/v1/control";
