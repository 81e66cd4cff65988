//! Encodes and decodes the receipts of a row. `docs/internals/formats.md` has the byte table.
//!
//! A receipt records that the row has applied a request, so that the row can recognise a retry. It has the request's
//! `id`, the `dot` of the write and the time (`at_us`). An object keeps its receipts encoded, so an operation that does
//! not need them does not pay for them.
//!
//! The encoding has these parts, in this order:
//!
//! - What the row has dropped, so that a merge does not bring it back:
//!   - Two *horizons*, each the latest time and the highest counter among forgotten receipts. `of_nodes` is for
//!     requests whose id a forwarding node has chosen, and `of_clients` for requests with an `Idempotency-Key`.
//!   - `settled_us`, the time up to which every replica has seen the retried requests.
//! - The number of receipts, and the receipts (`kept`), the oldest first. `DeltaCoder` shows the format of one.
//! - Up to four optional parts, with fields that later cluster versions have added. `put_optional_parts` lists them.

use std::num::NonZeroU64;

use bytes::Bytes;
use smallvec::SmallVec;

use super::forgetting::{Horizon, Horizons};
use super::{LinePosition, Receipt, Receipts, Series};
use crate::wire::{Reader, Sink, from_zigzag, zigzag};
use crate::{ActorId, Dot, EnvelopeError, Object};

// The flags of a receipt.
/// The request has had several attempts, by its client or by a forwarding node.
const RETRIED: u64 = 1;
/// Another attempt has taken the place of this one.
const SUPERSEDED: u64 = 2;
/// The request is an increment, and the receipt has its `sum`.
const SUM: u64 = 4;
/// The request is an edit of a document, and the receipt has its `trace`.
const TRACE: u64 = 8;
/// The client itself has marked an attempt as a retry.
const RESENT: u64 = 16;

/// The first varint of a receipt has its flags in this many low bits, and the index of its actor above them.
const FLAG_BITS: u32 = 5;
/// The smallest receipt: flags, id, time, counter.
const RECEIPT_BYTES_MIN: usize = 1 + 8 + 1 + 1;

impl Object {
    /// What the row remembers of the requests that wrote it.
    pub fn receipts(&self) -> Receipts {
        // Decoding is not expected to fail, because the envelope's checksum has ruled out damage.
        self.receipts.as_deref().and_then(|bytes| Receipts::decode(bytes).ok()).unwrap_or_default()
    }

    /// Whether the row has ever had a receipt.
    pub fn has_receipts(&self) -> bool {
        self.receipts.is_some()
    }

    /// Replaces the receipts. An object that has some can be read only from cluster version 8 on.
    pub fn set_receipts(&mut self, receipts: &Receipts) {
        let is_empty = *receipts == Receipts::default();
        self.receipts = if is_empty { None } else { Some(receipts.encode()) };
    }
}

impl Receipts {
    fn encode(&self) -> Bytes {
        let mut out = Vec::with_capacity(80 + 28 * self.kept.len());
        for horizon in [self.forgotten.of_nodes, self.forgotten.of_clients] {
            out.put_varint(horizon.at_us);
            out.put_varint(horizon.counter);
        }
        out.put_varint(self.settled_us);

        out.put_varint(self.kept.len() as u64);
        let mut deltas = DeltaCoder::default();
        for receipt in &self.kept {
            deltas.put(&mut out, receipt);
        }

        self.put_optional_parts(&mut out);
        out.into()
    }

    /// Writes the optional parts. Each has one entry per receipt, in the order of the receipts, with 0 for none.
    ///
    /// 1. Each `series`: the request's place among requests that its client sends one at a time. Before them comes
    ///    `answered_us`, the time up to which the row has dropped the receipts of earlier requests in a series.
    /// 2. Each `fingerprint`: a longer hash of the request than its id.
    /// 3. Each `position`: where the request stands in a batch.
    /// 4. Each `knows_after`: the counter up to which a fallback may have forgotten its own writes.
    ///
    /// Parts 2 and 3 cover only the requests with an `Idempotency-Key`.
    ///
    /// The parts have no tags, and only their order tells them apart. So if one is needed, all before it are written
    /// too: a single position makes `has_fingerprints` and `has_series` true, even if those parts are all zeros.
    fn put_optional_parts(&self, out: &mut Vec<u8>) {
        let of_clients = || self.iter().filter(|receipt| receipt.has_idempotency_key());
        let has_knows_after = self.iter().any(|receipt| receipt.knows_after != 0);
        let has_positions = has_knows_after || of_clients().any(|receipt| receipt.position.is_some());
        let has_fingerprints = has_positions || of_clients().any(|receipt| receipt.fingerprint.is_some());
        let has_series =
            has_fingerprints || self.answered_us != 0 || self.iter().any(|receipt| receipt.series.is_some());

        if has_series {
            out.put_varint(self.answered_us);
            for receipt in &self.kept {
                out.put_varint(receipt.series.map_or(0, Series::to_bits));
            }
        }
        if has_fingerprints {
            for receipt in of_clients() {
                out.put_u64(receipt.fingerprint.map_or(0, NonZeroU64::get));
            }
        }
        if has_positions {
            for receipt in of_clients() {
                put_position(out, receipt.position);
            }
        }
        if has_knows_after {
            for receipt in &self.kept {
                out.put_varint(receipt.knows_after);
            }
        }
    }

    fn decode(bytes: &[u8]) -> Result<Self, EnvelopeError> {
        let mut reader = Reader::new(bytes);
        let of_nodes = Horizon { at_us: reader.varint()?, counter: reader.varint()? };
        let of_clients = Horizon { at_us: reader.varint()?, counter: reader.varint()? };
        let settled_us = reader.varint()?;

        let count = reader.count(RECEIPT_BYTES_MIN)?;
        // The spare capacity is for the receipt that a write adds.
        let mut kept = Vec::with_capacity(count + 1);
        let mut deltas = DeltaCoder::default();
        for _ in 0..count {
            kept.push(deltas.read(&mut reader)?);
        }

        let mut receipts = Self { kept, forgotten: Horizons { of_nodes, of_clients }, settled_us, answered_us: 0 };
        receipts.read_optional_parts(&mut reader)?;
        reader.end()?;
        Ok(receipts)
    }

    fn read_optional_parts(&mut self, reader: &mut Reader<'_>) -> Result<(), EnvelopeError> {
        if reader.remaining() > 0 {
            self.answered_us = reader.varint()?;
            for receipt in &mut self.kept {
                receipt.series = Series::from_bits(reader.varint()?);
            }
        }
        if reader.remaining() > 0 {
            for receipt in self.kept.iter_mut().filter(|receipt| receipt.has_idempotency_key()) {
                receipt.fingerprint = NonZeroU64::new(reader.u64()?);
            }
        }
        if reader.remaining() > 0 {
            for receipt in self.kept.iter_mut().filter(|receipt| receipt.has_idempotency_key()) {
                receipt.position = read_position(reader)?;
            }
        }
        if reader.remaining() > 0 {
            for receipt in &mut self.kept {
                receipt.knows_after = reader.varint()?;
            }
        }
        Ok(())
    }
}

/// Writes or reads the receipts in order. A busy row has thousands, so most numbers are stored as differences.
///
/// | field | present | stored as |
/// |---|---|---|
/// | flags and actor index | always | one varint |
/// | actor | at its first use | 8 bytes |
/// | `id` | always | 8 bytes |
/// | `at_us` | always | difference from the previous receipt, which is never later |
/// | the dot's counter | always | signed difference from `counter_base` |
/// | `sum`: the total that an increment reported | with `SUM` | signed difference from the previous sum |
/// | `amount`: what the increment added | with `SUM`, except in a register | signed varint |
/// | `trace`: what an edit of a document wrote | with `TRACE` | varint |
///
/// For example, receipts with the times 5,000 and 5,020 and the sums 41 and 42 store 20 and 1 in the second receipt.
/// `zigzag` maps a signed number to an unsigned one, so that small negative numbers make short varints too.
#[derive(Default)]
struct DeltaCoder {
    /// The actors so far, in the order of their first use. A receipt names its actor by an index into this list, and
    /// the index just past the end announces a new actor.
    actors: SmallVec<ActorId, 8>,
    // The previous values, which are 0 before the first receipt.
    at_us: u64,
    counter: u64,
    sum: i64,
}

impl DeltaCoder {
    fn put(&mut self, out: &mut Vec<u8>, receipt: &Receipt) {
        let Receipt { at_us, id, dot, .. } = *receipt;
        let actor_index = self.actors.iter().position(|actor| *actor == dot.actor).unwrap_or(self.actors.len());
        out.put_varint((actor_index as u64) << FLAG_BITS | flags_of(receipt));
        if actor_index == self.actors.len() {
            self.actors.push(dot.actor);
            out.put_u64(dot.actor.0);
        }

        out.put_u64(id);
        out.put_varint(at_us - self.at_us);
        let counter_delta = dot.counter.wrapping_sub(self.counter_base(dot.actor, at_us));
        out.put_varint(zigzag(counter_delta as i64));
        self.at_us = at_us;
        self.counter = dot.counter;

        if let Some(sum) = receipt.sum {
            out.put_varint(zigzag(sum.wrapping_sub(self.sum)));
            self.sum = sum;
            // Only the increment of a document records its amount. `REGISTER` is the actor of all writes in
            // linearizable buckets.
            if dot.actor != ActorId::REGISTER {
                out.put_varint(zigzag(receipt.amount.unwrap_or(0)));
            }
        }
        if receipt.trace != 0 {
            out.put_varint(receipt.trace);
        }
    }

    fn read(&mut self, reader: &mut Reader<'_>) -> Result<Receipt, EnvelopeError> {
        let flags = reader.varint()?;
        let actor_index = usize::try_from(flags >> FLAG_BITS).unwrap_or(usize::MAX);
        if actor_index == self.actors.len() {
            self.actors.push(ActorId(reader.u64()?));
        }
        let actor = *self.actors.get(actor_index).ok_or(EnvelopeError::Content("a receipt of an unknown actor"))?;

        let id = reader.u64()?;
        self.at_us = self.at_us.saturating_add(reader.varint()?);
        let counter_delta = from_zigzag(reader.varint()?);
        self.counter = self.counter_base(actor, self.at_us).wrapping_add_signed(counter_delta);

        let mut receipt = Receipt::new(id, Dot { actor, counter: self.counter }, self.at_us);
        receipt.is_retried = flags & RETRIED != 0;
        receipt.is_resent = flags & RESENT != 0;
        receipt.is_superseded = flags & SUPERSEDED != 0;

        if flags & SUM != 0 {
            self.sum = self.sum.wrapping_add(from_zigzag(reader.varint()?));
            receipt.sum = Some(self.sum);
            if actor != ActorId::REGISTER {
                receipt.amount = Some(from_zigzag(reader.varint()?));
            }
        }
        if flags & TRACE != 0 {
            receipt.trace = reader.varint()?;
        }
        Ok(receipt)
    }

    /// The number from which a dot's counter is stored as a difference. Ordinary counters follow the clock, so they are
    /// close to the time of their receipt. A register's counter is close to the counter before it.
    fn counter_base(&self, actor: ActorId, at_us: u64) -> u64 {
        if actor == ActorId::REGISTER { self.counter } else { at_us }
    }
}

fn flags_of(receipt: &Receipt) -> u64 {
    let flag = |is_set: bool, flag: u64| if is_set { flag } else { 0 };
    flag(receipt.is_retried, RETRIED)
        | flag(receipt.is_superseded, SUPERSEDED)
        | flag(receipt.sum.is_some(), SUM)
        | flag(receipt.trace != 0, TRACE)
        | flag(receipt.is_resent, RESENT)
}

/// Writes the position of a line: its `index` in the batch, its `rank` among the lines that write the same key, and
/// `batch`, a hash of the batch's `Idempotency-Key`. A receipt without a position takes a single 0.
fn put_position(out: &mut Vec<u8>, position: Option<LinePosition>) {
    put_optional(out, position.map(|position| position.index));
    if let Some(LinePosition { batch, rank, .. }) = position {
        put_optional(out, rank);
        out.put_u64(batch);
    }
}

fn read_position(reader: &mut Reader<'_>) -> Result<Option<LinePosition>, EnvelopeError> {
    let Some(index) = read_optional(reader)? else { return Ok(None) };
    let rank = read_optional(reader)?;
    Ok(Some(LinePosition { batch: reader.u64()?, index, rank }))
}

/// Writes 1 plus the number, or 0 for none.
fn put_optional(out: &mut Vec<u8>, number: Option<u16>) {
    out.put_varint(number.map_or(0, |number| u64::from(number) + 1));
}

fn read_optional(reader: &mut Reader<'_>) -> Result<Option<u16>, EnvelopeError> {
    let Some(number) = reader.varint()?.checked_sub(1) else { return Ok(None) };
    u16::try_from(number).map(Some).map_err(|_| EnvelopeError::Content("a place beyond the end of a batch"))
}
