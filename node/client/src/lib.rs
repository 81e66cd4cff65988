//! A client for Rondo, on Tokio. Begin with [`Client`]. `docs/reference/rust.md` has an example and describes what happens when nodes
//! fail.
//!
//! # Invariants
//! - **K1** All attempts of a write have the same `Idempotency-Key`. If one of them may have been carried out and the call
//!   fails, [`Error::maybe_applied`] says so. A write with the caller's own key is in no series.
//! - **K2** An addition, an update or a transaction is repeated only where it cannot be made twice.
//! - **K3** An address that the client has learnt from the cluster gets a connection for requests, and with it the access
//!   token, only after it has confirmed that it belongs to this cluster. Each request names the cluster again.
//! - **K4** No call waits for the table of replicas, or for a member that has not answered before.
//! - **K5** Every key arrives as it is, also `.` and `..`. Redirects and the proxies of the environment are not used.
//! - **K6** A hedge is marked as a retry. A refused write is reported as certain only if both attempts have ended without effect,
//!   or if a node says that the rejection is final.
//! - **K7** A token file or a CA file is followed while the client runs. A file that is briefly empty or incomplete fails no call.
//! - **K8** Unless it is told to, the client sends nothing around an endpoint that is no member.
//!
//! # Code map
//! - `src/attempts.rs` chooses the node and the time of each attempt. `src/credentials.rs` reloads token and CA files.
//!   The command line uses both.
//! - `src/routing.rs` finds the replicas of a key, and `src/hedging.rs` decides when a late request is sent again.
//! - `src/calls/lock/queue.rs` orders the clients that wait for a lock.
//! - `python/`, `typescript/` and `go/` have the other clients. The repository's `tests/tests/client/table` tests them
//!   all with the same faults.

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
pub use calls::batch::BatchLine;
pub use calls::delete_many::DeleteMany;
pub use calls::dump::{Dump, DumpLine};
pub use calls::indexes::AddIndex;
pub use calls::items::Items;
pub use calls::keys::{Call, kinds, new_key};
pub use calls::listing::{Counted, Listed, Listing};
pub use calls::lock::{Lock, Locking};
pub use calls::query::FieldValue;
pub use calls::read::Head;
pub use calls::watch::{Event, EventKind, Watching};
pub use client::{Builder, Client};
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
