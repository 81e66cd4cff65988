//! Requests on many keys.

pub(crate) mod batch;
pub(crate) mod compress;
pub(crate) mod delete_many;
pub(crate) mod dump;
pub(crate) mod line;
pub(crate) mod listing;
pub(crate) mod result;
pub(crate) mod stream;
pub(crate) mod transaction;
pub(crate) mod watch;
