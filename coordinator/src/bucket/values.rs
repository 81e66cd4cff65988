//! Parsers for the JSON values of bucket properties. The table in `properties.rs` picks one for each property.
//!
//! Numbers and booleans are also accepted as strings. An error is a text for the client that describes the allowed values.

use std::num::NonZeroU64;

use rondo_ring::ReplicationFactor;
use rondo_storage::store::{Ttl, TtlError};
use serde_json::Value;

use super::RequestedLevel;
use crate::consistency_level::{ConsistencyLevel, LevelUse};
use crate::traffic_limits::integer;

/// Parses a whole number from `min` to `max`, inclusive.
pub(super) fn number(value: &Value, min: u16, max: u16) -> Result<u16, String> {
    let range = u64::from(min)..=u64::from(max);
    match integer(value) {
        Some(number) if range.contains(&number) => Ok(number as u16),
        _ => Err(format!("{min} to {max}")),
    }
}

pub(super) fn boolean(value: &Value) -> Option<bool> {
    match value {
        Value::String(text) => rondo_text::boolean(text),
        _ => value.as_bool(),
    }
}

pub(super) fn replicas(n: u16) -> Result<ReplicationFactor, String> {
    if let Ok(n) = u8::try_from(n)
        && let Ok(factor) = ReplicationFactor::new(n)
    {
        return Ok(factor);
    }
    Err("1 to 9".into())
}

/// Parses an R or W that is valid for some N. The caller checks it against this bucket's N once all fields are known.
pub(super) fn level(value: &Value, usage: LevelUse) -> Result<ConsistencyLevel, String> {
    let highest_n = ReplicationFactor::new(ReplicationFactor::MAX).expect("the maximum is in range");

    let parsed = match value {
        Value::String(text) => text.parse(),
        _ if let Some(count) = integer(value) => count.to_string().parse(),
        _ => value.to_string().parse(),
    };

    let level = match parsed {
        Ok(RequestedLevel::Exact(level)) => level,
        // This is provisional. `Bucket::resolve_strong` may raise it once both R and W are known.
        Ok(RequestedLevel::Strong) => ConsistencyLevel::Quorum,
        Err(_) => return Err(ConsistencyLevel::allowed(highest_n, usage)),
    };

    level.check(highest_n, usage).map_err(|error| error.allowed)
}

/// Parses a number of seconds, a duration with a unit, or null. The error explains null with `meaning_of_null`.
pub(super) fn duration(value: &Value, meaning_of_null: &str) -> Result<Option<Ttl>, String> {
    let parsed = match value {
        Value::Null => return Ok(None),
        Value::String(text) => text.parse(),
        _ => integer(value).ok_or(TtlError).and_then(Ttl::new),
    };

    match parsed {
        Ok(ttl) => Ok(Some(ttl)),
        Err(allowed) => Err(format!("{allowed}; null for {meaning_of_null}")),
    }
}

pub(super) fn quota(value: &Value) -> Result<Option<NonZeroU64>, String> {
    let bytes = match value {
        Value::Null => return Ok(None),
        Value::String(text) => rondo_text::size(text),
        _ => integer(value),
    };

    match bytes.and_then(NonZeroU64::new) {
        Some(bytes) => Ok(Some(bytes)),
        None => Err("a positive number of bytes, or a size such as 500MB or 10GiB; null for none".into()),
    }
}

/// Parses one of the given words, and returns its meaning.
pub(super) fn keyword<T: Copy>(value: &Value, words: &[(&str, T)]) -> Result<T, String> {
    let sent = value.as_str().map(rondo_text::word);
    for &(word, meaning) in words {
        if sent.as_deref() == Some(word) {
            return Ok(meaning);
        }
    }

    let quoted_words: Vec<String> = words.iter().map(|(word, _)| format!("{word:?}")).collect();
    Err(quoted_words.join(", "))
}
