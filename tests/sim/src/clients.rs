//! The clients, one file for each use of the store.

pub mod contract;
pub mod followers;
pub mod ledger;
pub mod locality;
pub mod modes;
pub(crate) mod objects;
pub mod queries;
pub mod registers;
pub mod transactions;
pub mod watchers;
