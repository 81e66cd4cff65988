//! The HTTP server for clients. It parses and checks each request, passes it to the node's
//! [`Service`](rondo_server::Service), and turns the result into a response. `docs/reference/api.md` is its contract.
//!
//! Start reading at `src/router.rs`. A request takes this path:
//!
//! 1. [`accept`] takes the connection and hands it to a worker thread.
//! 2. [`serve_connection`] runs hyper on the connection. A `GuardedSocket` between hyper and the socket enforces
//!    timeouts and refuses malformed request heads.
//! 3. The router gives the request an id and finds its route in `routes::table`. The route names the access that the
//!    client needs, the limit that the request counts towards (its *admission class*), and the handler.
//! 4. The handler checks the request and calls the service.
//!
//! # Code map
//! - `src/routes/table.rs` lists every route. `src/request/aliases.rs` translates header aliases before a handler runs.
//! - `src/routes/kv/`: requests on one key. Single requests and the lines of batches and transactions all parse into a
//!   `KeyRequest` (`request.rs`), so options and conditions are checked in one place. They build the same operations
//!   (`operation.rs`) and get the same `Reply` (`reply.rs`).
//! - `src/routes/bulk/`: listings, watches, batches, dumps and bulk deletes. The last three have no state machine of
//!   their own: each key takes the path of a GET or a PUT.
//! - `src/routes/admin.rs`: membership changes.
//! - `src/admission/`: limits on concurrent work, including batch lines and watchers that are catching up.
//! - `ui/`: the console.
//!
//! # Invariants
//! - **Y1** Every response is either a success as the contract describes it, or `application/problem+json`. The only
//!   exceptions are errors that hyper answers itself.
//! - **Y2** A request is carried out as it was sent, or refused with the name of the part that is wrong. No parameter
//!   and no `Rondo-…` header is ignored. The module `mistake` lists the requests that are valid but probably
//!   unintended.
//! - **Y3** Everything that a client can make the node hold or wait for has a limit in
//!   [`HttpLimits`](rondo_config::HttpLimits).
//! - **Y4** Paths are not resolved and names are not normalised: a key is exactly the bytes that were encoded.
//! - **Y5** Until a node is admitted to a cluster, it serves only its health checks, web pages and log. So no handler
//!   sees its empty catalogue.
//!
//! Two things are deliberately absent. There are no queues in front of the handlers: a request above a limit gets a
//! 429. And a single value is never wrapped in JSON.

mod admission;
mod auth;
mod connection;
#[doc(hidden)]
pub mod fuzzing;
mod mistake;
mod problem;
mod request;
mod router;
mod routes;
mod state;
mod telemetry;

pub use admission::connection_limit::ConnectionPermit;
pub use connection::accept::accept;
pub use connection::dismissal::dismiss_idle_clients;
pub use connection::serve_connection;
#[doc(hidden)]
pub use connection::simulated::serve_simulated;
pub use connection::starting::serve_starting;
pub use router::Http;
pub use routes::admin::log::Log;
pub use state::SharedHttpState;
