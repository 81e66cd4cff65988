//! Tests with real containers. The image from the `Dockerfile` runs as the pods of the StatefulSet in `config/k8s`, and
//! as the services of `compose.yaml`. Each test has its own network and names. `make containers` runs the tests.
//! They need Linux and a container engine with a `docker` command.
//!
//! - **Q1** No quorum request through a live node fails while another is killed, paused, cut off, moved or stopped.
//! - **Q2** Acknowledged writes are there afterwards, whatever addresses the nodes have by then.
//! - **Q3** A pod that lost its volume does not found a cluster, and gets its place back.
//! - **Q4** A test leaves nothing in the engine.

#![cfg(target_os = "linux")]
#![allow(clippy::unwrap_used, clippy::print_stdout, reason = "test helpers")]

mod cluster;
mod compose;
mod engine;
mod faults;
mod image;
mod moves;
mod process;
