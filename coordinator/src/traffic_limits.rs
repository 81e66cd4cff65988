//! Limits on the traffic of one bucket or one access token, so that its clients leave room for others.
//!
//! This file defines the limits and parses changes to them. The server enforces them.

use std::num::NonZeroU64;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

/// How much traffic a node accepts. Each node counts separately. `None` stands for no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct TrafficLimits {
    /// Requests in a second. Each line of a batch counts.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub requests_per_second: Option<NonZeroU64>,
    /// Bytes of values that are written or read in a second.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bytes_per_second: Option<NonZeroU64>,
    /// Size of the largest value.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value_bytes: Option<NonZeroU64>,
}

impl TrafficLimits {
    /// Describes what [`changed`](Self::changed) accepts.
    const ALLOWED: &str = "null, or an object with any of requests_per_second, bytes_per_second and value_bytes: \
         positive integers, or null for no limit";

    /// Returns these limits with the fields of a JSON object changed, or no limits for null. An error says what is
    /// allowed.
    pub fn changed(self, value: &Value) -> Result<Self, &'static str> {
        let fields: &Map<String, Value> = match value {
            Value::Null => return Ok(Self::default()),
            Value::Object(fields) => fields,
            _ => return Err(Self::ALLOWED),
        };

        let mut limits = self;
        for (name, value) in fields {
            let limit = Self::parse_limit(name, value)?;
            match name.as_str() {
                "requests_per_second" => limits.requests_per_second = limit,
                "bytes_per_second" => limits.bytes_per_second = limit,
                "value_bytes" => limits.value_bytes = limit,
                _ => return Err(Self::ALLOWED),
            }
        }

        Ok(limits)
    }

    /// Parses the value of one field. Null removes the limit.
    fn parse_limit(name: &str, value: &Value) -> Result<Option<NonZeroU64>, &'static str> {
        if value.is_null() {
            return Ok(None);
        }

        // A limit on bytes can also be a size with a unit, such as "10MB".
        let number = match value.as_str() {
            Some(size) if name.contains("bytes") => rondo_text::size(size),
            _ => integer(value),
        };

        let limit = number.and_then(NonZeroU64::new).ok_or(Self::ALLOWED)?;
        Ok(Some(limit))
    }

    /// Whether there is any limit.
    pub fn are_set(&self) -> bool {
        *self != Self::default()
    }
}

/// Reads a whole number in any of the forms in which clients write it.
pub(crate) fn integer(value: &Value) -> Option<u64> {
    // Templates and forms write "3".
    if let Some(text) = value.as_str() {
        return rondo_text::whole(text);
    }

    if let Some(number) = value.as_u64() {
        return Some(number);
    }

    // Some clients write 3.0, which JSON does not distinguish from 3.
    let number = value.as_f64()?;
    let is_whole = number.fract() == 0.0;
    let is_in_range = (0.0..=f64::from(u32::MAX)).contains(&number);
    if is_whole && is_in_range { Some(number as u64) } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn fields_change_one_by_one() {
        let one = TrafficLimits::default().changed(&json!({"requests_per_second": 5})).unwrap();
        let two = one.changed(&json!({"value_bytes": 10, "bytes_per_second": null})).unwrap();
        assert_eq!(serde_json::to_value(two).unwrap(), json!({"requests_per_second": 5, "value_bytes": 10}));
        assert_eq!(two.changed(&json!({"requests_per_second": null})).unwrap().requests_per_second, None);
        assert!(two.are_set() && !two.changed(&Value::Null).unwrap().are_set());
        for bad in [json!(1), json!({"value_bytes": 0}), json!({"value_bytes": -1}), json!({"rate": 1})] {
            assert_eq!(one.changed(&bad), Err(TrafficLimits::ALLOWED), "{bad}");
        }
    }
}
