//! Secondary indexes of JSON fields: which entries an object has in an index, and whether it is a hit of a query. There
//! is no I/O here (docs/internals/listings.md#secondary-indexes).
//!
//! Each replica indexes its own rows. An index *entry* consists of one *term* for each indexed field, followed by the
//! key. A term encodes a JSON value so that byte order is the order of the values. A query therefore becomes a scan of
//! ranges of entries. The place at which a key appears in that scan is its *position*.
//!
//! A query reads R replicas. Each *nominates* the keys that have an entry in the range, and the coordinator merges
//! their rows to decide which of them match: the *hits*. A version is *shown* if a reader of the key gets it.
//!
//! `index/fields.rs` defines an index, `index/term.rs` encodes terms, `index/versions.rs` computes the entries of an
//! object, and `index/search.rs` handles a query. Together with the store and the coordinator, they keep these rules:
//!
//! - **X1** A replica indexes every version that it stores, including those that it does not show. After a merge with
//!   another replica's row, any of them may be the one that is shown. The one exception is an expired document that the
//!   store has dropped from its listings: it has no entries until it is renewed.
//! - **X2** An entry only nominates a key. Whether the key is a hit is decided on the row that is merged from R
//!   replicas.
//! - **X3** A key has one position in a search: the first one among the values that are shown. The key is evaluated
//!   once, however many of its entries nominate it.
//! - **X4** No write fails because of an index. A key that exceeds a limit gets an entry that says so.
//! - **X5** A replica answers a search only from an index that has the entries of all its rows.
//! - **X6** A search reads a row about once, however many of its entries are in the range.
//! - **X7** A replica nominates a key that still matches even if a write has moved the key within the index since the
//!   query began. If the replica cannot, it does not count towards R.

mod arrays;
mod fields;
mod neighbours;
mod options;
mod search;
mod term;
mod versions;

pub use fields::{FieldsError, IndexFields};
pub use neighbours::Neighbours;
pub use options::IndexOptions;
pub use search::{Bound, Range, Search};
pub use term::{Literal, TERM_BYTES_MAX};
pub use versions::ENTRIES_MAX;
pub use versions::Versions;
