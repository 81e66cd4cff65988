//! Types, times and members, as all responses write them.

use jiff::Timestamp;
use serde::Serialize;

/// Content type of a value that was stored without one.
pub const DEFAULT_TYPE: &str = "application/octet-stream";
/// The ETag of a key that has no value. In a condition, it matches only such a key.
pub const ABSENT_ETAG: &str = "absent";

/// `"name":value`.
pub fn push(out: &mut Vec<u8>, name: &str, value: &impl Serialize) {
    serde_json::to_writer(&mut *out, name).expect("writing to a vector cannot fail");
    out.push(b':');
    serde_json::to_writer(out, value).expect("texts and numbers are always JSON");
}

/// Formats µs since 1970 as RFC 3339.
pub fn rfc3339(us: u64) -> String {
    timestamp(us).to_string()
}

/// Converts µs since 1970. Times after the end of the calendar become its end.
pub fn timestamp(us: u64) -> Timestamp {
    i64::try_from(us).ok().and_then(|us| Timestamp::from_microsecond(us).ok()).unwrap_or(Timestamp::MAX)
}
