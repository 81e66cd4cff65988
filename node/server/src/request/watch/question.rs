//! What a node with watchers asks another one, and the answer (docs/internals/peers.md).
//!
//! From cluster version 7 on, a question ends with a request for expiries. Only then does the answer have them. It ends
//! with the time of expiry, if any, for each of its changes.

use std::borrow::Cow;
use std::time::Duration;

use bytes::Bytes;
use serde::Serialize;

use super::log::{ChangePage, Question};
use crate::control::messages::WATCH_LIMIT;
use crate::control::{ControlMessage, Payload, RawPayload};

/// The control message that requests the changes of watched buckets.
pub(crate) struct WatchMessage;

impl ControlMessage for WatchMessage {
    const TAG: u8 = 12;
    const TIME_LIMIT: Duration = WATCH_LIMIT;
    type Request = WatchQuestion;
    /// The encoding depends on whether the request asks for expiries. See [`WatchQuestion::decode_answer`].
    type Response = RawPayload;
}

/// What a node asks another one.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct WatchQuestion {
    pub(super) questions: Vec<Question>,
    /// Whether the answer may wait for a change.
    pub(super) waits: bool,
    pub(super) with_expiries: bool,
}

/// The request is not plain postcard, because its last byte is present only if it asks for expiries.
impl Payload for WatchQuestion {
    fn to_payload(&self) -> Cow<'_, [u8]> {
        self.encode().into()
    }

    fn from_payload(payload: Bytes) -> Option<Self> {
        Self::decode(&payload)
    }
}

impl WatchQuestion {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut bytes = encoded(&(&self.questions, self.waits));
        bytes.extend(self.with_expiries.then_some(1));
        bytes
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let ((questions, waits), rest) = postcard::take_from_bytes(bytes).ok()?;
        Some(Self { questions, waits, with_expiries: rest.first() == Some(&1) })
    }

    pub(crate) fn encode_answer(&self, mut pages: Vec<Option<ChangePage>>) -> Vec<u8> {
        if !self.with_expiries {
            pages.iter_mut().flatten().for_each(|page| page.changes.retain(|change| change.expired_us.is_none()));
            return encoded(&pages);
        }
        let times: Vec<_> = pages.iter().flatten().flat_map(|page| &page.changes).map(|it| it.expired_us).collect();
        encoded(&(pages, times))
    }

    pub(crate) fn decode_answer(&self, bytes: &[u8]) -> Option<Vec<Option<ChangePage>>> {
        let (mut pages, rest): (Vec<Option<ChangePage>>, _) = postcard::take_from_bytes(bytes).ok()?;
        let times: Vec<Option<u64>> = if self.with_expiries { postcard::from_bytes(rest).ok()? } else { Vec::new() };
        let changes = pages.iter_mut().flatten().flat_map(|page| &mut page.changes);
        changes.zip(times).for_each(|(change, expired_us)| change.expired_us = expired_us);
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
            let question = WatchQuestion { questions: vec![("b".into(), 3)], waits: true, with_expiries };
            assert_eq!(WatchQuestion::decode(&question.encode()).as_ref(), Some(&question));
            let answer = question.encode_answer(vec![None, Some(page.clone())]);
            let changes = question.decode_answer(&answer).unwrap().pop().flatten().unwrap().changes;
            (question.encode(), answer, changes.iter().map(|change| change.expired_us).collect::<Vec<_>>())
        };
        let of_version_6 = (b"\x01\x01b\x03\x01".to_vec(), b"\x02\0\x01\0\0\0\x01\x07\x01k\x01o".to_vec(), vec![None]);
        assert_eq!(exchange(false), of_version_6);
        assert_eq!(exchange(true).2, [Some(5), None]);
    }
}
