//! Indexes of JSON fields: what an object has in an index, and whether it is a hit of a search. There is no I/O here
//! (docs/decisions/0091-indexes.md).
//!
//! - **X1** A replica indexes every version that it stores, also those that it does not show. After a merge with another replica's
//!   row, any of them may be the one that is shown. Only a document that has lost its name has no entries, until it is renewed.
//! - **X2** An entry only nominates a key. A hit is judged on the row that is merged from R replicas.
//! - **X3** A key has one position in a search: the first one among the values that are shown. It is judged once, wherever it is nominated.
//! - **X4** No write fails because of an index. A key that exceeds a limit gets an entry that says so.
//! - **X5** A replica answers a search only from an index that has the entries of all its rows.
//! - **X6** A search reads a row about once, however many of its entries are in the range.
//! - **X7** A replica nominates a key that still matches even if the key has moved within the index since the query began. If the
//!   replica cannot, it has no vote.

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
