//! The clients, one file for each use of the store. They call a node as its HTTP server does.

pub mod documents;
pub mod modes;
pub(crate) mod objects;
pub mod registers;
pub mod watchers;
