//! The limits of `POST /v1/transaction`, and the details of its errors.
//!
//! A *line* is one operation of the transaction. The response has the same format as that of a batch.

use serde::{Deserialize, Serialize};

/// The path of the route.
pub const PATH: &str = "/v1/transaction";

/// Maximum number of lines in a transaction.
pub const LINES_MAX: usize = 100;

/// Maximum size of all values and patches of a transaction.
pub const VALUE_BYTES_MAX: usize = 4 << 20;

/// Maximum size of the values that a transaction reads.
pub const READ_BYTES_MAX: usize = 32 << 20;

/// Maximum size of the body, in which values may be escaped or encoded.
pub const BODY_BYTES_MAX: usize = 16 << 20;

/// The line that made a transaction fail. Its fields are in the same JSON object as those of the
/// [`Problem`](crate::Problem), so a client parses the same body as both types.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailedLine {
    /// The number of the line, from 1. Blank lines do not count.
    pub line: usize,

    /// Its bucket. Absent if the line could not be parsed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bucket: Option<String>,

    /// Its key. Absent if the line could not be parsed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
}
