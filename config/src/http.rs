//! The settings of the section `limits`, which the HTTP server enforces on the client port.
//!
//! Everything that a client can make the node hold or wait for has a limit. On a node with little memory, `memory.rs`
//! lowers some of the defaults given here.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The settings of section `limits`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct HttpLimits {
    /// Number of client connections, 1 to 1,000,000.
    pub connections: u64,
    /// Time from the first byte of a request, or from the connect, to the end of its head, 10 to 600,000 ms.
    pub head_timeout_ms: u64,
    /// Size of a request line with its header fields, 1 KiB to 48 KiB.
    pub head_bytes: u64,
    /// Number of header fields in a request, 8 to 100.
    pub header_fields: u64,
    /// Longest pause while a client sends a body or reads a response, 10 to 600,000 ms.
    pub body_stall_ms: u64,
    /// How long a connection may wait for its next request, 10 to 3,600,000 ms.
    pub idle_ms: u64,
    /// Age at which a client is asked to connect again, so that a load balancer can choose anew, up to a day. 0: never.
    pub connection_age_ms: u64,
    /// Largest value, 1 byte to 32 MiB.
    pub value_bytes: u64,
    /// Total size of a key's siblings beyond which clients cannot add more, 2 MiB to 192 MiB. See
    /// [`Self::siblings_bytes_max`].
    pub siblings_bytes: u64,
    /// Deadline of a request that sets none, 1 ms to `timeout_max_ms`.
    pub timeout_default_ms: u64,
    /// Longest deadline that a request may set, 1 to 600,000 ms.
    pub timeout_max_ms: u64,
    /// Number of object requests in flight, 1 to 1,000,000.
    pub requests_in_flight: u64,
    /// Bytes held at the same time, 1 byte to 64 GiB. The limit applies separately to uploads, to reads of large values
    /// and to large responses. An upload is always admitted if no other is in flight.
    pub body_bytes_in_flight: u64,
}

impl Default for HttpLimits {
    fn default() -> Self {
        Self {
            connections: 10_000,
            head_timeout_ms: 10_000,
            head_bytes: 16 << 10,
            header_fields: 100,
            body_stall_ms: 30_000,
            idle_ms: 75_000,
            connection_age_ms: 0,
            value_bytes: 4 << 20,
            siblings_bytes: 192 << 20,
            timeout_default_ms: 5_000,
            timeout_max_ms: 60_000,
            requests_in_flight: 8_192,
            body_bytes_in_flight: 256 << 20,
        }
    }
}

/// A limit that is out of its range.
#[derive(Clone, Debug, thiserror::Error, PartialEq, Eq)]
#[error("limits.{setting} = {value}: must be from {min} to {max}")]
pub struct LimitError {
    /// Name of the limit.
    pub setting: &'static str,
    /// The value that was set.
    pub value: u64,
    /// Smallest value that is allowed.
    pub min: u64,
    /// Largest value that is allowed.
    pub max: u64,
}

impl HttpLimits {
    /// Checks all limits. Returns an error for the first one that is out of its range.
    pub fn validate(&self) -> Result<(), LimitError> {
        let ranges = [
            ("connections", self.connections, 1, 1_000_000),
            ("head_timeout_ms", self.head_timeout_ms, 10, 600_000),
            ("head_bytes", self.head_bytes, 1 << 10, 48 << 10),
            ("header_fields", self.header_fields, 8, 100),
            ("body_stall_ms", self.body_stall_ms, 10, 600_000),
            ("idle_ms", self.idle_ms, 10, 3_600_000),
            ("connection_age_ms", self.connection_age_ms, 0, 86_400_000),
            ("value_bytes", self.value_bytes, 1, 32 << 20),
            ("siblings_bytes", self.siblings_bytes, 2 << 20, 192 << 20),
            ("timeout_max_ms", self.timeout_max_ms, 1, 600_000),
            ("timeout_default_ms", self.timeout_default_ms, 1, self.timeout_max_ms),
            ("requests_in_flight", self.requests_in_flight, 1, 1_000_000),
            ("body_bytes_in_flight", self.body_bytes_in_flight, 1, 64 << 30),
        ];

        for (setting, value, min, max) in ranges {
            if !(min..=max).contains(&value) {
                return Err(LimitError { setting, value, min, max });
            }
        }
        Ok(())
    }

    /// Returns `siblings_bytes`, or more if two concurrent writes of the largest value need more.
    pub fn siblings_bytes_max(&self) -> usize {
        self.siblings_bytes.max(2 * self.value_bytes) as usize
    }

    /// Returns `head_timeout_ms` as a duration.
    pub fn head_timeout(&self) -> Duration {
        Duration::from_millis(self.head_timeout_ms)
    }

    /// Returns `body_stall_ms` as a duration.
    pub fn body_stall(&self) -> Duration {
        Duration::from_millis(self.body_stall_ms)
    }

    /// Returns `idle_ms` as a duration.
    pub fn idle(&self) -> Duration {
        Duration::from_millis(self.idle_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_defaults_are_those_of_the_contract_and_valid() {
        let limits = HttpLimits::default();
        limits.validate().unwrap();
        assert_eq!((limits.connections, limits.value_bytes, limits.idle_ms), (10_000, 4_194_304, 75_000));
    }

    #[test]
    fn a_bad_limit_is_named_with_what_is_allowed() {
        let bad = HttpLimits { header_fields: 101, ..HttpLimits::default() };
        assert_eq!(bad.validate().unwrap_err().to_string(), "limits.header_fields = 101: must be from 8 to 100");
        let bad = HttpLimits { timeout_max_ms: 100, ..HttpLimits::default() };
        assert_eq!(bad.validate().unwrap_err().setting, "timeout_default_ms");
        assert!(serde_json::from_str::<HttpLimits>(r#"{"value_byte":1}"#).is_err());
    }
}
