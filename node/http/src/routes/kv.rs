//! Handles requests on one key, whether they arrive on their own or as lines of a batch or a transaction.
//!
//! Every request is first checked by [`request`], which yields an [`ObjectRequest`](objects::ObjectRequest). Then:
//!
//! - A read is handled by [`get`].
//! - A write is handled by [`change`], which builds an [`operation`] and passes it to [`write`](mod@write).
//!
//! Both call the coordinator, by way of [`registers`] if the bucket is linearizable, and both end in a [`reply`].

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
