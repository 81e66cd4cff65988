//! Tests of the binary, which `make test-all` runs. They are one program, so that those that wait run side by side.

#![allow(clippy::unwrap_used, reason = "a helper's panic fails its test")]

mod api;
mod cli;
mod client;
mod deploy;
mod membership;
