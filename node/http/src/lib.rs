//! The HTTP server for clients. `docs/api.md` is its contract.
//!
//! The path of a request: [`accept`] takes the connection and hands it to a connection worker. [`serve_connection`]
//! drives it with hyper over a `Guard`, which enforces timeouts and refuses bad heads. `router` gives the request an
//! id, routes it and counts it. `objects*` and the other handlers check the request and call the
//! [`Service`](rondo_server::Service).
//!
//! - **H1** Every response is a success of the contract or `application/problem+json`. The only exceptions are errors
//!   that hyper answers itself.
//! - **H2** A request is carried out as it was sent, or refused with the name of the part that is wrong. No parameter
//!   and no `Rondo-…` header is ignored.
//! - **H3** Everything that a client can make the node hold or wait for has a limit in
//!   [`HttpLimits`](rondo_config::HttpLimits).
//! - **H4** Paths are not resolved and names are not normalised: a key is exactly the bytes that were encoded.
//!
//! Deliberately absent: `axum::serve` (it has no timeout for heads), queues in front of the handlers (a request above a
//! limit gets a 429), and JSON around a single value.

mod absence;
mod accept;
mod access;
mod admin;
mod admission;
mod advice;
mod audit;
mod backlog;
mod batch;
mod body;
mod buckets;
mod cluster;
mod cluster_metrics;
mod compress;
mod conditions;
mod connection;
mod connection_limit;
mod connection_share;
mod console;
mod content_negotiation;
mod cross_origin;
mod cursor;
mod delete_many;
mod digests;
mod dump;
mod events;
#[doc(hidden)]
pub mod fuzzing;
mod guard;
mod head;
mod health;
mod hints;
mod hosts;
mod http2;
mod index;
mod json_body;
mod listing;
mod local;
mod metrics;
mod multipart;
mod nodes;
mod objects;
mod objects_delete;
mod objects_get;
mod objects_patch;
mod objects_put;
mod openapi;
mod params;
mod partitions;
mod path;
mod problem;
mod proxies;
mod query;
mod quorum_check;
mod range;
mod refusal_pace;
mod registers;
mod repair;
mod replicas;
mod representation_headers;
mod request_id;
mod request_timing;
mod retry;
mod ring;
mod router;
mod siblings;
mod slow;
mod staleness;
mod starting;
mod state;
mod stream;
mod target;
mod terraform;
mod tokens;
mod trace;
mod transfers;
mod unmodified_since;
mod unread_body;
mod watch;
mod write_headers;

pub use accept::accept;
pub use admin::log::Log;
pub use connection::serve_connection;
pub use connection_limit::ConnectionPermit;
pub use router::Http;
pub use starting::serve_starting;
pub use state::SharedHttpState;
