//! The routes that work on many keys in one request.
//!
//! - [`listing`] lists the keys of a bucket or queries an index, and [`dump`] adds the values to such a listing.
//! - [`delete_many`] deletes the keys that a listing would show.
//! - [`watch`] reports the writes to a bucket as they happen.
//! - [`batch`] runs many independent operations, and [`transaction`] runs several atomically. Each operation is a JSON
//!   object, called a *line*. Both routes check their lines with [`mod@line`], and render the results with [`result`].
//!
//! Long responses are sent piece by piece with [`stream`], and compressed by [`compress`].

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
