//! Requests on one key.

pub(crate) mod absence;
pub(crate) mod change;
pub(crate) mod documents;
mod final_rejection;
pub(crate) mod get;
pub(crate) mod majority;
pub(crate) mod missing;
pub(crate) mod multipart;
pub(crate) mod objects;
pub(crate) mod operation;
pub(crate) mod quota;
pub(crate) mod registers;
pub(crate) mod reply;
pub(crate) mod request;
pub(crate) mod siblings;
pub(crate) mod terraform;
pub(crate) mod ttl_guard;
pub(crate) mod write;
