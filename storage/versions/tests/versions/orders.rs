//! Every order of a few requests and merges on the three rows of a key, with the real rules and without a cluster.
//!
//! A scenario has up to three clients, each with a few steps. The search lets the clients take turns in every order, sends each
//! request to every replica, and lets any replica merge the row of any other one at any time. After each move, a reader at each replica
//! must get what the clients' requests explain ([`model`]), and the replicas must be able to converge.
//!
//! A scenario also names the mutants of the rules that it must find. A failure prints the shortest way to it.

mod documents;
mod first_attempts;
mod model;
mod registers;
mod replicas;
mod scenario;
mod search;
mod values;
