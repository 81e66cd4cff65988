//! The HTTP server for clients. `docs/reference/api.md` is its contract.
//!
//! The path of a request: [`accept`] takes the connection and hands it to a connection worker. [`serve_connection`]
//! drives it with hyper over a `Guard`, which enforces timeouts and refuses bad heads. `router` gives the request an
//! id, and finds its row in `routes::table`. The row names the scope, the admission class and the handler, which checks the
//! request and calls the [`Service`](rondo_server::Service).
//!
//! - **Y1** Every response is a success of the contract or `application/problem+json`. The only exceptions are errors
//!   that hyper answers itself.
//! - **Y2** A request is carried out as it was sent, or refused with the name of the part that is wrong. No parameter
//!   and no `Rondo-…` header is ignored. What is valid but probably not meant is in `mistake`.
//! - **Y3** Everything that a client can make the node hold or wait for has a limit in
//!   [`HttpLimits`](rondo_config::HttpLimits).
//! - **Y4** Paths are not resolved and names are not normalised: a key is exactly the bytes that were encoded.
//! - **Y5** A node that is not admitted yet answers only for its probes, pages and log. No handler sees its empty catalogue.
//!
//! Deliberately absent: queues in front of the handlers (a request above a limit gets a 429), and JSON around a single
//! value.
//!
//! # Code map
//! - `src/routes/table.rs` lists every route. `src/request/aliases.rs` translates header aliases before a handler runs.
//! - `src/routes/kv/`: single requests and the lines of batches and transactions all parse into one `KeyRequest`
//!   (`request.rs`), so options and conditions are checked in one place. They build the same operations
//!   (`operation.rs`) and get the same `Reply` (`reply.rs`).
//! - `src/routes/bulk/`: listings, watches, batches, dumps and bulk deletes. The last three have no state machine of
//!   their own: each key takes the path of a GET or a PUT.
//! - `src/routes/admin.rs`: membership changes.
//! - `src/admission/`: limits on concurrent work, including batch lines and watchers that are catching up.
//! - `ui/`: the console.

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
