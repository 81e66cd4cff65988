//! The peer transport over real sockets: several identities in one process, a scripted handler, no fixed ports.

// A test helper fails its test by panicking, as the test itself does.
#![allow(clippy::unwrap_used)]

mod batching;
mod distance;
mod failures;
mod handshake;
mod hostile;
mod overload;
mod support;
mod tls;
