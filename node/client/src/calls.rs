//! The calls of a [`Client`](crate::Client). Each module adds a family of methods to it, or serves those that do.
//!
//! Start with `keys.rs`, which has the calls on one key.

mod add;
mod batch;
mod condition;
pub(crate) mod delete_many;
pub(crate) mod dump;
pub(crate) mod indexes;
pub(crate) mod items;
pub(crate) mod keys;
pub(crate) mod line;
pub(crate) mod listing;
pub(crate) mod lock;
mod operation;
pub(crate) mod query;
pub(crate) mod read;
mod stored;
mod transact;
mod transaction;
mod update;
pub(crate) mod watch;
mod watch_state;
