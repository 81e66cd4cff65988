//! Clusters of real processes, with faults under load. The tests record the requests and answers of clients, and the
//! checkers of the simulation judge them (tests/README.md#real-clusters). `RONDO_CLUSTER_SECONDS`
//! (default: 2) sets the duration of each fault, and `RONDO_TEST_SEED` the requests.

#![allow(clippy::unwrap_used, clippy::print_stdout, reason = "test helpers")]

mod catalogue;
mod changes;
mod checkers;
mod client;
mod contract;
mod crashes;
mod disks;
mod http_history;
mod partitions;
mod pauses;
mod recorded;
mod registers;
mod restarts;
mod sites;
mod stage;
mod transactions;
mod world;
