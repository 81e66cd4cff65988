//! Commands that read, write, list and watch keys.

pub(crate) mod add;
pub(crate) mod batch;
pub(crate) mod idempotency;
pub(crate) mod ls;
pub(crate) mod object;
mod query;
pub(crate) mod transaction;
pub(crate) mod watch;
