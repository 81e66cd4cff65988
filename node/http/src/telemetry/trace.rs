//! Reads the `traceparent` header, with which a client makes its request a part of a distributed trace (W3C Trace
//! Context, section 3.2). The router reads it for every request. A malformed header is ignored, and Rondo never
//! creates one.
//!
//! ```text
//! 00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01
//! ^  ^ trace id                       ^ parent id      ^ flags
//! version
//! ```

use std::ops::Range;

use http::{HeaderMap, HeaderValue};
use rondo_traces::SpanPosition;

/// The `traceparent` of a request that has exactly one, and a valid one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TraceParent<'a> {
    /// The trace id as it was sent: 32 hex digits.
    pub(crate) trace_text: &'a str,
    pub(crate) trace_id: u128,
    /// The id of the client's span.
    pub(crate) parent_id: u64,
    pub(crate) flags: u8,
}

// The positions of the fields in the header. A dash separates each from the next.
const VERSION: Range<usize> = 0..2;
const TRACE_ID: Range<usize> = 3..35;
const PARENT_ID: Range<usize> = 36..52;
const FLAGS: Range<usize> = 53..55;

/// The version that the standard forbids.
const INVALID_VERSION: u128 = 0xff;

impl<'a> TraceParent<'a> {
    pub(crate) fn read(headers: &'a HeaderMap) -> Option<Self> {
        let mut values = headers.get_all(const { http::HeaderName::from_static("traceparent") }).iter();
        let value = values.next()?;
        if values.next().is_some() { None } else { Self::parse(value) }
    }

    /// The position of the client's span in its trace.
    pub(crate) fn place(self) -> SpanPosition {
        SpanPosition { trace: self.trace_id, span: self.parent_id, flags: self.flags }
    }

    fn parse(value: &'a HeaderValue) -> Option<Self> {
        let text = value.to_str().ok()?;
        let (fields, rest) = text.split_at_checked(FLAGS.end)?;
        let has_dashes = [VERSION.end, TRACE_ID.end, PARENT_ID.end].iter().all(|&at| fields.as_bytes()[at] == b'-');
        if !has_dashes {
            return None;
        }

        // Version 0 ends after the flags. A later version may have further fields.
        let version = hex(fields.get(VERSION)?)?;
        let has_valid_end = rest.is_empty() || (version != 0 && rest.starts_with('-'));
        if version == INVALID_VERSION || !has_valid_end {
            return None;
        }

        let trace_text = fields.get(TRACE_ID)?;
        let trace_id = hex(trace_text)?;
        let parent_id = hex(fields.get(PARENT_ID)?)? as u64;
        let flags = hex(fields.get(FLAGS)?)? as u8;

        // The standard forbids ids that are all zeros.
        if trace_id == 0 || parent_id == 0 {
            return None;
        }
        Some(Self { trace_text, trace_id, parent_id, flags })
    }
}

/// Parses hex digits. The standard allows only lower case.
fn hex(digits: &str) -> Option<u128> {
    let is_lower_hex = digits.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f'));
    if is_lower_hex { u128::from_str_radix(digits, 16).ok() } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;

    const VALID: &str = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";

    fn read(values: &[&str]) -> Option<(u128, u64, u8)> {
        let mut headers = HeaderMap::new();
        for value in values {
            headers.append("traceparent", HeaderValue::from_str(value).unwrap());
        }
        TraceParent::read(&headers).map(|parent| (parent.trace_id, parent.parent_id, parent.flags))
    }

    #[test]
    fn the_example_of_the_standard_is_read() {
        let read_as = Some((0x4bf9_2f35_77b3_4da6_a3ce_929d_0e0e_4736, 0x00f0_67aa_0ba9_02b7, 1));
        assert_eq!(read(&[VALID]), read_as);
        let later = VALID.replacen("00-", "cc-", 1);
        assert_eq!(read(&[&later]), read_as);
        assert_eq!(read(&[&format!("{later}-what-a-later-version-adds")]), read_as);
    }

    #[test]
    fn a_malformed_one_is_as_good_as_none() {
        let zero_trace = format!("00-{}-00f067aa0ba902b7-01", "0".repeat(32));
        let zero_parent = format!("00-4bf92f3577b34da6a3ce929d0e0e4736-{}-01", "0".repeat(16));
        let bad = [
            "",
            "x",
            &VALID[1..],
            &VALID[..54],
            &format!("{VALID}-01"),
            &format!("{VALID}0"),
            &VALID.replacen("00-", "ff-", 1),
            &format!("{}.01", VALID.replacen("00-", "cc-", 1)),
            &VALID.to_uppercase(),
            &VALID.replace('-', "_"),
            &VALID.replacen("4bf9", "4bg9", 1),
            &zero_trace,
            &zero_parent,
        ];
        for bad in bad {
            assert_eq!(read(&[bad]), None, "{bad:?}");
        }
        assert_eq!(read(&[VALID, VALID]), None, "two headers are ambiguous");
        assert_eq!(read(&[]), None);
    }
}
