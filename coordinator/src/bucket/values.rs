//! Parses the values of bucket properties. An error is the text that describes the allowed values.

use std::num::NonZeroU64;

use rondo_ring::ReplicationFactor;
use rondo_storage::store::{Ttl, TtlError};
use serde_json::Value;

use super::RequestedLevel;
use crate::consistency_level::{ConsistencyLevel, LevelUse};
use crate::traffic_limits::integer;

pub(super) fn number(value: &Value, min: u16, max: u16) -> Result<u16, String> {
    let inside = |n: &u64| (u64::from(min)..=u64::from(max)).contains(n);
    integer(value).filter(inside).map(|n| n as u16).ok_or_else(|| format!("{min} to {max}"))
}

pub(super) fn boolean(value: &Value) -> Option<bool> {
    value.as_str().map_or(value.as_bool(), rondo_text::boolean)
}

pub(super) fn replicas(n: u16) -> Result<ReplicationFactor, String> {
    u8::try_from(n).ok().and_then(|n| ReplicationFactor::new(n).ok()).ok_or_else(|| "1 to 9".into())
}

/// Reads a choice that is valid for some N. The caller checks it against this bucket's N once all fields are known.
pub(super) fn level(value: &Value, usage: LevelUse) -> Result<ConsistencyLevel, String> {
    let most = ReplicationFactor::new(ReplicationFactor::MAX).expect("the maximum is in range");
    let parsed = match value {
        Value::String(text) => text.parse(),
        number => integer(number).map_or_else(|| number.to_string(), |whole| whole.to_string()).parse(),
    };
    let refused = |_| ConsistencyLevel::allowed(most, usage);
    let level = match parsed.map_err(refused)? {
        RequestedLevel::Exact(level) => level,
        // It may be raised once the other level is known.
        RequestedLevel::Strong => ConsistencyLevel::Quorum,
    };
    level.check(most, usage).map_err(|e| e.allowed)?;
    Ok(level)
}

/// `null`: what that value means, for the error.
pub(super) fn duration(value: &Value, null: &str) -> Result<Option<Ttl>, String> {
    let ttl = match value {
        Value::Null => return Ok(None),
        Value::String(text) => text.parse(),
        number => integer(number).ok_or(TtlError).and_then(Ttl::new),
    };
    ttl.map(Some).map_err(|allowed| format!("{allowed}; null for {null}"))
}

pub(super) fn quota(value: &Value) -> Result<Option<NonZeroU64>, String> {
    if value.is_null() {
        return Ok(None);
    }
    let bytes = value.as_str().map_or_else(|| integer(value), rondo_text::size).and_then(NonZeroU64::new);
    bytes.map(Some).ok_or_else(|| "a positive number of bytes, or a size such as 500MB or 10GiB; null for none".into())
}

pub(super) fn keyword<T: Copy>(value: &Value, words: &[(&str, T)]) -> Result<T, String> {
    let sent = value.as_str().map(rondo_text::word);
    let found = words.iter().find(|(word, _)| sent.as_deref() == Some(word)).map(|(_, meaning)| *meaning);
    found.ok_or_else(|| words.iter().map(|(word, _)| format!("{word:?}")).collect::<Vec<_>>().join(", "))
}
