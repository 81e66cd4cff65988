//! Encodes and decodes the intents of transactions, in envelopes and in messages between nodes.
//!
//! Each `put_` function has a `read_` function that takes the same fields in the same order, and checks them.
//! `docs/internals/formats.md` has the byte table.
//!
//! A transaction first stores an *intent* on each key that it changes. One of them is the *primary*, and the others are
//! *secondaries*. The transaction commits by marking its primary as committed. The types are:
//!
//! - `IntentSerial` tells an intent from the other intents of its key. `IntentId` is a key and a serial.
//! - `Lock` is a serial and a `Role`: an undecided primary, a committed primary with the ids of its secondaries, or a
//!   secondary with the id of its primary.
//! - `Intent` is a lock, the attempt of the transaction that stored it, and what applying it will store: a receipt, and
//!   an `IntentEffect` on the register.
//! - `IntentStep` asks a key's leader to act on one intent, for example to commit it.

use std::num::NonZeroU64;

use bytes::Bytes;

use super::{Action, Intent, IntentEffect, IntentId, IntentSerial, IntentStep, KEYS_MAX, Lock, Role};
use crate::envelope::{VersionLocation, put_sibling, read_sibling};
use crate::wire::{Reader, Sink};
use crate::{ActorId, Dot, EnvelopeError, Generation, Key, Receipt, Round, Series};

type Result<T> = std::result::Result<T, EnvelopeError>;

/// A flag of an intent's receipt: the request has had several attempts, by its client or by a forwarding node.
const RETRIED: u8 = 1;
/// A flag of an intent's receipt: the client itself has marked an attempt as a retry.
const RESENT: u8 = 2;

// The kinds of effect.
const EFFECT_NOTHING: u8 = 0;
const EFFECT_WRITE: u8 = 1;
const EFFECT_RENEWAL: u8 = 2;
/// A flag in the same byte as the kind of effect: reads must wait for the intent too. Only from cluster version 10 on.
const BLOCKS_READS: u8 = 4;

/// The size of the smallest `IntentId`. Its key is a length (1), a token (8), a bucket (1), a zero (1) and a name (1).
/// Its serial is a generation (1) and a counter (8).
const ID_BYTES_MIN: usize = 1 + 8 + 1 + 1 + 1 + 1 + 8;

/// A type that nodes send each other in the messages of a transaction.
pub trait Encoded: Sized {
    /// Encodes the value. Equal values have equal bytes.
    fn encode(&self) -> Vec<u8>;

    /// Decodes and checks exactly what [`encode`](Self::encode) returns.
    fn decode(bytes: &[u8]) -> Result<Self>;
}

fn encoded<T>(value: &T, put: fn(&mut Vec<u8>, &T)) -> Vec<u8> {
    let mut out = Vec::new();
    put(&mut out, value);
    out
}

fn decoded<T>(bytes: &[u8], read: fn(&mut Reader<'_>) -> Result<T>) -> Result<T> {
    let mut reader = Reader::new(bytes);
    let value = read(&mut reader)?;
    reader.end().map(|()| value)
}

impl Encoded for IntentId {
    fn encode(&self) -> Vec<u8> {
        encoded(self, put_id)
    }

    fn decode(bytes: &[u8]) -> Result<Self> {
        decoded(bytes, read_id)
    }
}

impl Encoded for Lock {
    fn encode(&self) -> Vec<u8> {
        encoded(self, put_lock)
    }

    fn decode(bytes: &[u8]) -> Result<Self> {
        decoded(bytes, read_lock)
    }
}

impl Encoded for IntentStep {
    fn encode(&self) -> Vec<u8> {
        encoded(self, put_step)
    }

    fn decode(bytes: &[u8]) -> Result<Self> {
        decoded(bytes, read_step)
    }
}

pub(crate) fn put_intent(sink: &mut impl Sink, intent: &Intent) {
    put_lock(sink, &intent.lock);
    sink.put_u64(intent.attempt);
    put_receipt(sink, &intent.receipt);

    let (kind, version) = match &intent.effect {
        IntentEffect::Nothing => (EFFECT_NOTHING, None),
        IntentEffect::Write(version) => (EFFECT_WRITE, Some(version)),
        IntentEffect::Renewal(version) => (EFFECT_RENEWAL, Some(version)),
    };
    let blocks_reads = if intent.blocks_reads { BLOCKS_READS } else { 0 };
    sink.put_u8(kind | blocks_reads);

    if let Some(version) = version {
        put_sibling(sink, version);
    }
}

/// Reads what `put_intent` writes. `whole` is the reader's buffer, whose memory the value in the intent shares.
pub(crate) fn read_intent(reader: &mut Reader<'_>, whole: &Bytes) -> Result<Intent> {
    let lock = read_lock(reader)?;
    let attempt = reader.u64()?;
    let receipt = read_receipt(reader)?;
    let kind = reader.u8()?;

    // The version in an intent stores no dot, because it has the counter of the intent's serial.
    let dot = Dot { actor: ActorId::REGISTER, counter: lock.serial.counter };
    let effect = match kind & !BLOCKS_READS {
        EFFECT_NOTHING => IntentEffect::Nothing,
        EFFECT_WRITE => IntentEffect::Write(read_sibling(reader, dot, whole, VersionLocation::Intent)?),
        EFFECT_RENEWAL => IntentEffect::Renewal(read_sibling(reader, dot, whole, VersionLocation::Intent)?),
        _ => return Err(EnvelopeError::Content("an unknown effect of an intent")),
    };

    // The last item of a version's `past_writes` identifies the request that wrote it. The code that applies an intent
    // updates that item, and would panic if there were none.
    if matches!(&effect, IntentEffect::Write(version) if version.metadata.past_writes.is_empty()) {
        return Err(EnvelopeError::Content("an intent whose version names no write"));
    }
    Ok(Intent { lock, attempt, receipt, effect, blocks_reads: kind & BLOCKS_READS != 0 })
}

fn put_receipt(sink: &mut impl Sink, receipt: &Receipt) {
    let retried = if receipt.is_retried { RETRIED } else { 0 };
    let resent = if receipt.is_resent { RESENT } else { 0 };
    sink.put_u8(retried | resent);

    sink.put_u64(receipt.id);
    sink.put_varint(receipt.at_us);
    sink.put_varint(receipt.series.map_or(0, Series::to_bits));
    sink.put_varint(receipt.fingerprint.map_or(0, NonZeroU64::get));
}

fn read_receipt(reader: &mut Reader<'_>) -> Result<Receipt> {
    let flags = reader.u8()?;
    let id = reader.u64()?;
    let at_us = reader.varint()?;
    let series = reader.varint()?;
    let fingerprint = reader.varint()?;

    let has_unknown_flags = flags & !(RETRIED | RESENT) != 0;
    let has_invalid_series = series != 0 && Series::from_bits(series).is_none();
    if has_unknown_flags || id == 0 || has_invalid_series {
        return Err(EnvelopeError::Content("an invalid receipt in an intent"));
    }

    // The dot is a placeholder until the intent is applied.
    Ok(Receipt {
        is_retried: flags & RETRIED != 0,
        is_resent: flags & RESENT != 0,
        series: Series::from_bits(series),
        fingerprint: NonZeroU64::new(fingerprint),
        ..Receipt::new(id, Round(0).dot(0), at_us)
    })
}

fn put_lock(sink: &mut impl Sink, lock: &Lock) {
    put_serial(sink, lock.serial);
    match &lock.role {
        Role::Undecided => sink.put_u8(0),
        Role::Committed(secondaries) => {
            sink.put_u8(1);
            put_secondaries(sink, secondaries);
        }
        Role::Secondary(primary) => {
            sink.put_u8(2);
            put_id(sink, primary);
        }
    }
}

fn read_lock(reader: &mut Reader<'_>) -> Result<Lock> {
    let serial = read_serial(reader)?;
    let role = match reader.u8()? {
        0 => Role::Undecided,
        1 => Role::Committed(read_secondaries(reader)?),
        2 => Role::Secondary(read_id(reader)?),
        _ => return Err(EnvelopeError::Content("an unknown role of an intent")),
    };
    Ok(Lock { serial, role })
}

fn put_step(sink: &mut impl Sink, step: &IntentStep) {
    put_serial(sink, step.serial);
    // The transaction's request id if the sender wants the line's result, and otherwise 0.
    sink.put_u64(step.request);
    match &step.action {
        Action::Commit(secondaries) => {
            sink.put_u8(0);
            put_secondaries(sink, secondaries);
        }
        Action::Abort => sink.put_u8(1),
        Action::Apply => sink.put_u8(2),
        Action::Remove => sink.put_u8(3),
        Action::Recall => sink.put_u8(4),
    }
}

fn read_step(reader: &mut Reader<'_>) -> Result<IntentStep> {
    let serial = read_serial(reader)?;
    let request = reader.u64()?;

    let action = match reader.u8()? {
        0 => Action::Commit(read_secondaries(reader)?),
        1 => Action::Abort,
        2 => Action::Apply,
        3 => Action::Remove,
        4 => Action::Recall,
        _ => return Err(EnvelopeError::Content("an unknown step of a transaction")),
    };
    Ok(IntentStep { serial, request, action })
}

fn put_secondaries(sink: &mut impl Sink, secondaries: &[IntentId]) {
    sink.put_varint(secondaries.len() as u64);
    for secondary in secondaries {
        put_id(sink, secondary);
    }
}

fn read_secondaries(reader: &mut Reader<'_>) -> Result<Vec<IntentId>> {
    // `count` fails if the remaining bytes are too few for that many ids.
    let count = reader.count(ID_BYTES_MIN)?;
    // A transaction has at most `KEYS_MAX` keys, and one of them is the primary.
    if count >= KEYS_MAX {
        return Err(EnvelopeError::Content("too many secondaries of a transaction"));
    }
    (0..count).map(|_| read_id(reader)).collect()
}

fn put_id(sink: &mut impl Sink, id: &IntentId) {
    sink.put_sized(id.key.row());
    put_serial(sink, id.serial);
}

fn read_id(reader: &mut Reader<'_>) -> Result<IntentId> {
    // A copy, so that a request that waits for the intent does not keep a large envelope in memory.
    let key = Key::from_row(Bytes::copy_from_slice(reader.sized()?));
    let key = key.map_err(|_| EnvelopeError::Content("an invalid key in an intent"))?;
    Ok(IntentId { key, serial: read_serial(reader)? })
}

fn put_serial(sink: &mut impl Sink, serial: IntentSerial) {
    sink.put_varint(serial.generation.0.into());
    sink.put_u64(serial.counter);
}

fn read_serial(reader: &mut Reader<'_>) -> Result<IntentSerial> {
    let generation =
        u32::try_from(reader.varint()?).map_err(|_| EnvelopeError::Content("a generation out of range"))?;
    Ok(IntentSerial { generation: Generation(generation), counter: reader.u64()? })
}
