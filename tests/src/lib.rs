//! Harness of the black-box tests: real `rondo` processes, sockets and disks.
//!
//! - **J1** Nothing is fixed. Every cluster has its own loopback address or its [own ports](own_ports), and every
//!   directory is temporary.
//! - **J2** Tests do not sleep for a guessed time. They wait for a condition, with a deadline ([`eventually`]).
//!   Where the passing of time is itself the condition, they say so ([`for_a_while`]).
//! - **J3** Nothing is left over. Dropping a [`Cluster`] kills its processes. If the test fails, it also prints the
//!   ends of their logs.
//! - **J4** A child process inherits no `RONDO_…` variable from the environment of the tests.
//! - **J5** A busy machine is not a fault. Nodes wait a minute for each other, unless the test asks for
//!   [`Cluster::for_faults`]. A test that asserts a short time limit is named `timed_…`, and runs apart from other work.

pub mod advice;
mod binary;
mod children;
mod clock;
mod cluster;
mod command;
mod disk;
mod files;
mod http;
mod load;
pub mod manifest;
pub mod manual;
mod names;
pub mod network;
mod node;
mod ports;
mod raw;
mod records;
mod share;
mod shared;
mod wait;
pub mod watcher;

pub use binary::{binary, workspace};
pub use children::{Child, Ended, command};
pub use clock::CLOCK_SHIM;
pub use cluster::{Builder, Cluster, own_ip};
pub use command::{Output, Run, rondo};
pub use disk::{Counters, Disk, Hang, HangGuard};
pub use files::{copy_directory, scratch_directory};
pub use http::{Answer, NO_CONNECTION, Request, TlsClient, client_builder, encode, request};
pub use load::{Load, LoadResult};
pub use names::Names;
pub use node::{Node, metric_in};
pub use ports::own_ports;
pub use raw::{RawAnswer, RawClient};
pub use records::{Record, records};
pub use share::{admit, heavy, heavy_on, open_files_max};
pub use shared::Shared;
pub use wait::{eventually, for_a_while, holds, ticks, turns};
