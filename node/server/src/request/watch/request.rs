//! The message with which a node that has watchers polls another node's logs of writes, and its encoding
//! (docs/internals/peers.md).
//!
//! Each node keeps a *log* in memory of its recent writes to each watched bucket. A `LogRequest` asks for the changes
//! after a position in one log, and a `ChangePage` has the next of them. A page is `None` if the node cannot keep that
//! log.
//!
//! From cluster version 7 on, the logs can also report *expiries*, which say that a value's TTL has run out. Older
//! nodes do not know of them, so the extra fields come at the end of the messages. A request for expiries has one more
//! byte. Its response includes them, and ends with a list that has the time of expiry, if any, for each change.

use std::borrow::Cow;
use std::time::Duration;

use bytes::Bytes;
use serde::Serialize;

use super::log::{ChangePage, LogRequest};
use crate::control::messages::WATCH_LIMIT;
use crate::control::{ControlMessage, Payload, RawPayload};

/// The last byte of a request that asks for expiries.
const WITH_EXPIRIES: u8 = 1;

/// The control message that requests the changes of watched buckets.
pub(crate) struct WatchMessage;

impl ControlMessage for WatchMessage {
    const TAG: u8 = 12;
    const TIME_LIMIT: Duration = WATCH_LIMIT;
    type Request = WatchPageRequest;
    /// The encoding depends on whether the request asks for expiries. See [`WatchPageRequest::decode_answer`].
    type Response = RawPayload;
}

/// A request for one page of the log of each watched bucket.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct WatchPageRequest {
    pub(super) requests: Vec<LogRequest>,
    /// Whether the response may wait for a change.
    pub(super) waits: bool,
    pub(super) with_expiries: bool,
}

/// The request is not plain postcard, because its last byte is present only if it asks for expiries.
impl Payload for WatchPageRequest {
    fn to_payload(&self) -> Cow<'_, [u8]> {
        self.encode().into()
    }

    fn from_payload(payload: Bytes) -> Option<Self> {
        Self::decode(&payload)
    }
}

impl WatchPageRequest {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut bytes = encoded(&(&self.requests, self.waits));
        if self.with_expiries {
            bytes.push(WITH_EXPIRIES);
        }
        bytes
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let ((requests, waits), rest) = postcard::take_from_bytes(bytes).ok()?;
        Some(Self { requests, waits, with_expiries: rest.first() == Some(&WITH_EXPIRIES) })
    }

    /// Encodes the response to this request.
    pub(crate) fn encode_answer(&self, mut pages: Vec<Option<ChangePage>>) -> Vec<u8> {
        if !self.with_expiries {
            for page in pages.iter_mut().flatten() {
                page.changes.retain(|change| change.expired_us.is_none());
            }
            return encoded(&pages);
        }

        let changes = pages.iter().flatten().flat_map(|page| &page.changes);
        let expiry_times: Vec<_> = changes.map(|change| change.expired_us).collect();
        encoded(&(pages, expiry_times))
    }

    /// Decodes the response to this request. Returns `None` if it is malformed.
    pub(crate) fn decode_answer(&self, bytes: &[u8]) -> Option<Vec<Option<ChangePage>>> {
        let (mut pages, rest): (Vec<Option<ChangePage>>, _) = postcard::take_from_bytes(bytes).ok()?;
        if !self.with_expiries {
            return Some(pages);
        }

        let expiry_times: Vec<Option<u64>> = postcard::from_bytes(rest).ok()?;
        let changes = pages.iter_mut().flatten().flat_map(|page| &mut page.changes);
        for (change, expired_us) in changes.zip(expiry_times) {
            change.expired_us = expired_us;
        }
        Some(pages)
    }
}

fn encoded(message: &impl Serialize) -> Vec<u8> {
    postcard::to_vec(message).expect("invariant: writing to a vector cannot fail")
}

#[cfg(test)]
mod tests {
    use super::super::log::Change;
    use super::*;

    #[test]
    fn only_a_node_that_asks_for_expiries_gets_them() {
        let change = |expired_us| Change { stamp: 7, key: "k".into(), object: "o".into(), expired_us };
        let page = ChangePage { changes: vec![change(Some(5)), change(None)], ..ChangePage::default() };
        let exchange = |with_expiries| {
            let requests = vec![LogRequest { scope: "b".into(), after: 3 }];
            let request = WatchPageRequest { requests, waits: true, with_expiries };
            assert_eq!(WatchPageRequest::decode(&request.encode()).as_ref(), Some(&request));
            let answer = request.encode_answer(vec![None, Some(page.clone())]);
            let changes = request.decode_answer(&answer).unwrap().pop().flatten().unwrap().changes;
            (request.encode(), answer, changes.iter().map(|change| change.expired_us).collect::<Vec<_>>())
        };
        let of_version_6 = (b"\x01\x01b\x03\x01".to_vec(), b"\x02\0\x01\0\0\0\x01\x07\x01k\x01o".to_vec(), vec![None]);
        assert_eq!(exchange(false), of_version_6);
        assert_eq!(exchange(true).2, [Some(5), None]);
    }
}
