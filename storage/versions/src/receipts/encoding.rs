//! The bytes of a row's receipts. Byte table: `docs/internals/formats.md`.
//!
//! An object keeps them encoded, so an operation that does not need them does not pay for them.

use std::num::NonZeroU64;

use bytes::Bytes;
use smallvec::SmallVec;

use super::{Horizon, Place, Receipt, Receipts, Series};
use crate::wire::{Reader, Sink, from_zigzag, zigzag};
use crate::{ActorId, Dot, EnvelopeError, Metadata, Object};

const REPEATED: u64 = 1;
const SUPERSEDED: u64 = 2;
const SUM: u64 = 4;
const TRACE: u64 = 8;
const RESENT: u64 = 16;
/// The index of the actor stands above the flags.
const FLAG_BITS: u32 = 5;
/// The smallest receipt: flags, id, time, counter.
const RECEIPT_BYTES_MIN: usize = 1 + 8 + 1 + 1;

impl Object {
    /// What the row remembers of the requests that wrote it.
    pub fn receipts(&self) -> Receipts {
        // The checksum of the envelope has ruled out damage.
        self.receipts.as_deref().and_then(|bytes| Receipts::decode(bytes).ok()).unwrap_or_default()
    }

    /// Whether the row has ever had a receipt.
    pub fn has_receipts(&self) -> bool {
        self.receipts.is_some()
    }

    /// Replaces the receipts. An object that has some can be read only from cluster version 8 on.
    pub fn set_receipts(&mut self, receipts: &Receipts) {
        self.receipts = (*receipts != Receipts::default()).then(|| receipts.encode());
    }
}

/// What the counter of a dot is close to: the time of its receipt, or in a register the counter before it.
fn base(actor: ActorId, at_us: u64, counter_before: u64) -> u64 {
    if actor == ActorId::REGISTER { counter_before } else { at_us }
}

impl Receipts {
    fn encode(&self) -> Bytes {
        let mut out = Vec::with_capacity(80 + 24 * self.kept.len());
        self.forgotten.iter().flat_map(|it| [it.at_us, it.counter]).for_each(|number| out.put_varint(number));
        out.put_varint(self.settled_us);
        out.put_varint(self.kept.len() as u64);
        let (mut actors, mut before, mut last_sum) = (SmallVec::<[ActorId; 8]>::new(), (0, 0), 0);
        for &Receipt { at_us, id, dot, sum, amount, trace, is_repeated, is_resent, is_superseded, .. } in &self.kept {
            let place = actors.iter().position(|actor| *actor == dot.actor).unwrap_or(actors.len());
            let flags = [
                (is_repeated, REPEATED),
                (is_superseded, SUPERSEDED),
                (sum.is_some(), SUM),
                (trace != 0, TRACE),
                (is_resent, RESENT),
            ];
            out.put_varint(
                flags.iter().fold((place as u64) << FLAG_BITS, |all, (has, flag)| all | if *has { *flag } else { 0 }),
            );
            if place == actors.len() {
                actors.push(dot.actor);
                out.put_u64(dot.actor.0);
            }
            out.put_u64(id);
            out.put_varint(at_us - before.0);
            out.put_varint(zigzag(dot.counter.wrapping_sub(base(dot.actor, at_us, before.1)) as i64));
            if let Some(sum) = sum {
                out.put_varint(zigzag(sum.wrapping_sub(std::mem::replace(&mut last_sum, sum))));
                if dot.actor != ActorId::REGISTER {
                    out.put_varint(zigzag(amount.unwrap_or(0)));
                }
            }
            if trace != 0 {
                out.put_varint(trace);
            }
            before = (at_us, dot.counter);
        }
        let with_keys = || self.iter().filter(|receipt| Metadata::is_chosen_by_client(receipt.id));
        let has_places = with_keys().any(|receipt| receipt.place.is_some());
        let has_fingerprints = has_places || with_keys().any(|receipt| receipt.fingerprint.is_some());
        let has_series = self.answered_us != 0 || self.iter().any(|receipt| receipt.series.is_some());
        // Only their position tells the optional parts apart.
        if has_series || has_fingerprints {
            out.put_varint(self.answered_us);
            for Receipt { series, .. } in &self.kept {
                out.put_varint(series.map_or(0, Series::to_bits));
            }
        }
        if has_fingerprints {
            with_keys().for_each(|receipt| out.put_u64(receipt.fingerprint.map_or(0, NonZeroU64::get)));
        }
        if has_places {
            with_keys().for_each(|receipt| put_place(&mut out, receipt.place));
        }
        out.into()
    }

    fn decode(bytes: &[u8]) -> Result<Self, EnvelopeError> {
        let mut reader = Reader::new(bytes);
        let mut horizon = || Ok::<_, EnvelopeError>(Horizon { at_us: reader.varint()?, counter: reader.varint()? });
        let (forgotten, settled_us) = ([horizon()?, horizon()?], reader.varint()?);
        let count = reader.count(RECEIPT_BYTES_MIN)?;
        let (mut actors, mut kept) = (SmallVec::<[ActorId; 8]>::new(), Vec::<Receipt>::with_capacity(count + 1));
        let mut last_sum = 0_i64;
        for _ in 0..count {
            let (flags, before) = (reader.varint()?, kept.last().map_or((0, 0), |last| (last.at_us, last.dot.counter)));
            let place = usize::try_from(flags >> FLAG_BITS).unwrap_or(usize::MAX);
            if place == actors.len() {
                actors.push(ActorId(reader.u64()?));
            }
            let actor = *actors.get(place).ok_or(EnvelopeError::Content("a receipt of an unknown actor"))?;
            let (id, at_us) = (reader.u64()?, reader.varint()?.saturating_add(before.0));
            let counter = base(actor, at_us, before.1).wrapping_add_signed(from_zigzag(reader.varint()?));
            let mut number = |is_there: bool| is_there.then(|| reader.varint().map(from_zigzag)).transpose();
            let sum = number(flags & SUM != 0)?.map(|step| last_sum.wrapping_add(step));
            let amount = number(sum.is_some() && actor != ActorId::REGISTER)?;
            last_sum = sum.unwrap_or(last_sum);
            let trace = if flags & TRACE != 0 { reader.varint()? } else { 0 };
            kept.push(Receipt {
                at_us,
                id,
                dot: Dot { actor, counter },
                sum,
                amount,
                trace,
                is_repeated: flags & REPEATED != 0,
                is_resent: flags & RESENT != 0,
                is_superseded: flags & SUPERSEDED != 0,
                series: None,
                fingerprint: None,
                place: None,
            });
        }
        let mut answered_us = 0;
        if reader.remaining() > 0 {
            answered_us = reader.varint()?;
            for receipt in &mut kept {
                receipt.series = Series::from_bits(reader.varint()?);
            }
        }
        if reader.remaining() > 0 {
            for receipt in kept.iter_mut().filter(|receipt| Metadata::is_chosen_by_client(receipt.id)) {
                receipt.fingerprint = NonZeroU64::new(reader.u64()?);
            }
        }
        if reader.remaining() > 0 {
            for receipt in kept.iter_mut().filter(|receipt| Metadata::is_chosen_by_client(receipt.id)) {
                receipt.place = take_place(&mut reader)?;
            }
        }
        reader.end().map(|()| Self { kept, forgotten, settled_us, answered_us })
    }
}

fn put_place(out: &mut Vec<u8>, place: Option<Place>) {
    let above = |number: Option<u16>| number.map_or(0, |number| u64::from(number) + 1);
    out.put_varint(above(place.map(|place| place.index)));
    if let Some(Place { batch, rank, .. }) = place {
        out.put_varint(above(rank));
        out.put_u64(batch);
    }
}

fn take_place(reader: &mut Reader<'_>) -> Result<Option<Place>, EnvelopeError> {
    let mut below = || {
        let number = reader.varint()?.checked_sub(1).map(u16::try_from).transpose();
        number.map_err(|_| EnvelopeError::Content("a place beyond the end of a batch"))
    };
    let Some(index) = below()? else { return Ok(None) };
    let rank = below()?;
    Ok(Some(Place { batch: reader.u64()?, index, rank }))
}
