//! The trace of a client's request, which follows the request from node to node.
//!
//! A trace consists of the client's `traceparent` header (W3C Trace Context) and the request's id. The state machines
//! do not use it. The server sends it to the other nodes with each operation, so that the logs of all nodes can be
//! searched for one request.

use std::fmt;

use bytes::Bytes;

use crate::wire::{WireError, put_bytes, take_bytes, take_u8, take_u64};

/// The fields of a `traceparent` header, and the id of the request that carried it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Trace {
    /// The id of the whole trace. Not 0.
    pub trace_id: u128,
    /// The id of the caller's span. Not 0.
    pub parent_id: u64,
    /// The flags as the caller sent them. Bit 0 is set if the caller records this trace.
    pub flags: u8,
    /// The id in `X-Request-Id`: 1 to 128 bytes of visible ASCII.
    pub request_id: Box<str>,
}

impl Trace {
    /// The maximum length of a request id, in bytes.
    pub const REQUEST_ID_BYTES_MAX: usize = 128;

    /// Returns true if the text is a valid request id: visible ASCII within the maximum length. Other text could forge
    /// log lines.
    pub fn is_request_id(text: &str) -> bool {
        let has_valid_length = (1..=Self::REQUEST_ID_BYTES_MAX).contains(&text.len());
        has_valid_length && text.bytes().all(|byte| byte.is_ascii_graphic())
    }

    /// Appends the encoded trace to `out`.
    pub fn encode_into(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.trace_id.to_le_bytes());
        out.extend_from_slice(&self.parent_id.to_le_bytes());
        out.push(self.flags);
        put_bytes(out, self.request_id.as_bytes());
    }

    /// Takes one trace off the front of `input`. After an error the rest of `input` is meaningless.
    pub fn decode(input: &mut Bytes) -> Result<Self, WireError> {
        let low = u128::from(take_u64(input)?);
        let high = u128::from(take_u64(input)?);
        let trace_id = low | (high << 64);
        let parent_id = take_u64(input)?;
        let flags = take_u8(input)?;
        let request_id = take_bytes(input, "request id", Self::REQUEST_ID_BYTES_MAX)?;

        let request_id = std::str::from_utf8(&request_id).map_err(|_| WireError::Value("trace"))?;
        if trace_id == 0 || parent_id == 0 || !Self::is_request_id(request_id) {
            return Err(WireError::Value("trace"));
        }

        Ok(Self { trace_id, parent_id, flags, request_id: request_id.into() })
    }
}

impl fmt::Display for Trace {
    /// Writes the trace in the format of the `traceparent` header.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "00-{:032x}-{:016x}-{:02x}", self.trace_id, self.parent_id, self.flags)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn trace() -> Trace {
        let trace_id = 0x4bf9_2f35_77b3_4da6_a3ce_929d_0e0e_4736;
        Trace { trace_id, parent_id: 0x00f0_67aa_0ba9_02b7, flags: 1, request_id: "order-7".into() }
    }

    #[test]
    fn a_trace_arrives_as_it_was_sent() {
        let mut bytes = Vec::new();
        trace().encode_into(&mut bytes);
        bytes.push(9);
        let mut input = Bytes::from(bytes);
        assert_eq!((Trace::decode(&mut input).unwrap(), &input[..]), (trace(), &[9][..]));
        assert_eq!(trace().to_string(), "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01");
    }

    #[test]
    fn what_could_forge_a_log_or_is_no_trace_is_refused() {
        let refused = |change: fn(&mut Trace)| {
            let (mut changed, mut bytes) = (trace(), Vec::new());
            change(&mut changed);
            changed.encode_into(&mut bytes);
            Trace::decode(&mut bytes.into()).is_err()
        };
        assert!(!refused(|_| ()));
        assert!(refused(|t| t.trace_id = 0) && refused(|t| t.parent_id = 0));
        assert!(refused(|t| t.request_id = "a\nb".into()) && refused(|t| t.request_id = "".into()));
        assert!(refused(|t| t.request_id = "x".repeat(129).into()));
    }
}
