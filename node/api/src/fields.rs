//! Constants and helpers that all responses share: the default content type, timestamps, and JSON fields.

use jiff::Timestamp;
use serde::Serialize;

/// Content type of a value that was stored without one.
pub const DEFAULT_TYPE: &str = "application/octet-stream";

/// The ETag of a key that has no value. In a condition, it matches only such a key.
pub const ABSENT_ETAG: &str = "absent";

/// Appends `"name":value` to a JSON object. The caller writes the braces and commas.
pub fn push(out: &mut Vec<u8>, name: &str, value: &impl Serialize) {
    serde_json::to_writer(&mut *out, name).expect("writing to a vector cannot fail");
    out.push(b':');
    serde_json::to_writer(out, value).expect("texts and numbers are always JSON");
}

/// Formats µs since 1970 as RFC 3339.
pub fn rfc3339(us: u64) -> String {
    timestamp(us).to_string()
}

/// Converts µs since 1970 to a timestamp. A time that is out of range becomes [`Timestamp::MAX`].
pub fn timestamp(us: u64) -> Timestamp {
    let Ok(us) = i64::try_from(us) else { return Timestamp::MAX };
    Timestamp::from_microsecond(us).unwrap_or(Timestamp::MAX)
}
