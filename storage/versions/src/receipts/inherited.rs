//! Carries a key's receipts over when its bucket is converted to another mode, so that retries are still recognised.
//!
//! A conversion copies each key into a new row in the bucket's next generation:
//!
//! 1. Ann writes a key, and her response is lost.
//! 2. The bucket is converted. The key's new row has its value, but none of its old dots.
//! 3. Ann retries. Without her receipt, the new row would apply the request a second time.
//!
//! So the conversion passes on the ids of recent requests, and the new row stores an *inherited* receipt for each. The
//! old dot means nothing in the new generation, so the retry cannot get its first response, and is refused instead.
//!
//! An inherited receipt is stored under a masked id. A lookup by the request's real id therefore does not find it, and
//! cannot mistake it for an attempt in the new generation.

use bytes::Bytes;

use super::{Receipt, Receipts};
use crate::wire::{Reader, Sink};
use crate::{ActorId, Dot, Metadata, Object};

/// XOR with this mask turns a request's id into the id of its inherited receipt, and back. It leaves the highest bit
/// alone, which marks the ids that clients have chosen.
const ID_MASK: u64 = 0x5bd1_e995_c2b2_0000;
/// The counter in the dot of an inherited receipt. No write has this counter.
const INHERITED_COUNTER: u64 = 0;
/// The actor in that dot, in an eventual bucket. It only has to differ from [`ActorId::REGISTER`], which marks the
/// receipts of linearizable keys and makes them stay longer.
const EVENTUAL_ACTOR: ActorId = ActorId(1);

impl Object {
    /// The latest requests with an `Idempotency-Key` that the row would still recognise at this time, encoded for the
    /// [write of a conversion](crate::Attempt::inherited). The row must have been merged from all replicas.
    pub fn requests_to_inherit(&self, now_us: u64) -> Bytes {
        let mut receipts = self.receipts();
        // Drop the receipts that are too old or too many. A row normally keeps some of them until every replica has
        // seen their writes. This row was merged from all replicas, so `u64::MAX` says that none has to stay for that.
        receipts.forget(now_us, u64::MAX);

        // Only the latest `KEPT` are passed on. That is the number of receipts that a row is guaranteed to keep,
        // however often it is written.
        let of_clients = Vec::from_iter(receipts.iter().filter(|receipt| receipt.has_idempotency_key()));
        let first = of_clients.len().saturating_sub(Receipts::KEPT);

        let mut ids = Vec::new();
        for receipt in &of_clients[first..] {
            // A receipt from an earlier conversion already has a masked id.
            let is_inherited = receipt.dot.counter == INHERITED_COUNTER;
            let request_id = if is_inherited { receipt.id ^ ID_MASK } else { receipt.id };
            ids.put_u64(request_id);
        }
        ids.into()
    }
}

impl Receipts {
    /// Adds an inherited receipt for each id in `requests`, which comes from [`Object::requests_to_inherit`]. `written`
    /// is the dot of the converted value, and only shows whether the key is now a register.
    pub(crate) fn inherit(&mut self, requests: &[u8], written: Dot, now_us: u64) {
        let actor = if written.actor == ActorId::REGISTER { ActorId::REGISTER } else { EVENTUAL_ACTOR };
        let dot = Dot { actor, counter: INHERITED_COUNTER };

        let mut reader = Reader::new(requests);
        while let Ok(id) = reader.u64() {
            // The receipt is dated now, so its retry window begins again.
            self.add(Receipt::new(id ^ ID_MASK, dot, now_us));
        }
    }

    /// Whether a request with this `Idempotency-Key` was applied before a conversion. An id also has a hash of the
    /// request's content, which is ignored here: a bucket of documents changes the content type before hashing, so the
    /// same request can hash differently after the conversion.
    pub(crate) fn has_inherited(&self, id: u64) -> bool {
        let masked_id = id ^ ID_MASK;
        let mut inherited = self.iter().filter(|receipt| receipt.dot.counter == INHERITED_COUNTER);
        inherited.any(|receipt| Metadata::is_same_request(receipt.id, masked_id))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_US: u64 = 3_600_000_000;
    const OF_CLIENT: u64 = 1 << 63;

    /// A row that has applied this many requests at the time 1.
    fn row_with(actor: ActorId, requests: u64) -> Object {
        let mut receipts = Receipts::default();
        for counter in 1..=requests {
            receipts.add(Receipt::new(OF_CLIENT | counter << 16, Dot { actor, counter }, 1));
        }

        let mut row = Object::default();
        row.set_receipts(&receipts);
        row
    }

    fn converted(row: &Object, actor: ActorId, now_us: u64) -> Object {
        let mut receipts = Receipts::default();
        receipts.inherit(&row.requests_to_inherit(now_us), Dot { actor, counter: 7 }, now_us);

        let mut row = Object::default();
        row.set_receipts(&receipts);
        row
    }

    fn inherited(row: &Object) -> Vec<u64> {
        Vec::from_iter((1..=1_000).filter(|counter| row.receipts().has_inherited(OF_CLIENT | counter << 16)))
    }

    #[test]
    fn a_row_passes_on_what_it_would_still_recognise() {
        let (eventual, register) = (ActorId(9), ActorId::REGISTER);
        for (from, requests, now_us, expected) in [
            (eventual, 20, 1_000, Vec::from_iter(1..=20)),
            (eventual, 20, HOUR_US, Vec::new()),
            (register, 20, HOUR_US, Vec::from_iter(5..=20)),
            (register, 200, 10_000_000, Vec::from_iter(73..=200)),
        ] {
            for to in [eventual, register] {
                let once = converted(&row_with(from, requests), to, now_us);
                assert_eq!(inherited(&once), expected);
                assert_eq!(inherited(&converted(&once, from, now_us + 1_000)), expected);
                assert_eq!(once.receipts().of(OF_CLIENT | requests << 16), None);
            }
        }
    }
}
