//! A client for Rondo, on Tokio, with failover, retries and routing.
//!
//! Begin with [`Client`]. `docs/clients/rust.md` has an example, and `docs/clients/overview.md` explains failover.
//!
//! # Code map
//! A call such as [`Client::put`] builds a [`Request`], and [`Attempts`] sends that to one node after another until
//! one gives a final response. To read the source, follow that path:
//!
//! - `src/calls/` has the calls. Start with `src/calls/keys.rs`.
//! - `src/attempts.rs` chooses the node and the time of each attempt. The command line uses it too.
//! - `src/http/` sends one request to one node.
//! - `src/routing.rs` finds the replicas of a key.
//! - `src/hedging.rs` decides when a late request gets a *hedge*: a second attempt that runs beside the first.
//! - `src/series.rs` numbers writes in *series*, which tell the nodes which earlier writes will not be retried.
//! - `src/credentials.rs` reloads token and CA files, also for the command line.
//! - `src/calls/lock/queue.rs` orders the clients that wait for a lock.
//! - `python/`, `typescript/` and `go/` have the other clients. The repository's `tests/tests/client/table` tests them
//!   all with the same faults.
//!
//! # Invariants
//! - **K1** All attempts of a write have the same `Idempotency-Key`. If one of them may have been applied and the call
//!   fails, [`Error::maybe_applied`] says so. A write with the caller's own key belongs to no series.
//! - **K2** An addition, an update or a transaction is retried only if it cannot be applied twice.
//! - **K3** An address that the client has learnt from the cluster gets requests, and thus the access token, only after
//!   it has confirmed that it belongs to this cluster. Each request names the cluster again.
//! - **K4** No call waits for the routing table, or for a member that has not responded before.
//! - **K5** Every key arrives unchanged, even `.` and `..`. The client follows no redirects, and ignores the proxy
//!   settings of the environment.
//! - **K6** A hedge is marked as a retry. A rejected write is reported as certainly not applied only if both attempts
//!   have ended without effect, or if a node says that the rejection is final.
//! - **K7** A token file or a CA file is reloaded while the client runs. No call fails because a file is briefly empty
//!   or incomplete.
//! - **K8** Unless it is told to, the client never bypasses an endpoint that is not a member, such as a proxy.

mod attempts;
mod calls;
mod client;
mod credentials;
mod error;
mod hedging;
mod http;
mod idempotency;
mod routing;
mod series;
mod value;

pub use attempts::Attempts;
pub use calls::delete_many::DeleteMany;
pub use calls::dump::{Dump, DumpLine};
pub use calls::indexes::AddIndex;
pub use calls::items::Items;
pub use calls::keys::{Call, kinds, new_key};
pub use calls::line::BatchLine;
pub use calls::listing::{Counted, Listed, Listing};
pub use calls::lock::{Lock, Locking};
pub use calls::query::FieldValue;
pub use calls::read::Head;
pub use calls::watch::{Event, EventKind, Watching};
pub use client::Client;
pub use client::builder::Builder;
pub use credentials::token_file::{TokenFile, read_token};
pub use error::{Error, ErrorKind, Result};
pub use http::endpoint::Endpoint;
pub use http::request::{Request, encoded};
pub use http::response::{Answer, Lines};
pub use http::tls::Authorities;
pub use idempotency::IdempotencyKey;
pub use rondo_api::Problem;
pub use rondo_api::indexes::Index;
pub use rondo_api::listing::{Item, Page};
pub use rondo_api::transaction::FailedLine;
pub use value::{Entry, IntoValue, Json, Value, Version};
