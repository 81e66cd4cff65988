//! Encodes an object as an *envelope*, its form on disk and between nodes, and decodes it.
//!
//! An envelope has these parts, in this order. `docs/internals/formats.md` has the byte table.
//!
//! 1. The receipts (past requests, kept to recognise retries), if there are any, behind a format byte of their own.
//! 2. A format byte, and in most formats the bucket's generation, which counts the changes of its mode.
//! 3. The context: the object's vector clock.
//! 4. The versions, each with its dot, its metadata and its value. The code calls each a *sibling*, even if there is
//!    only one. A document has its entries (the parts of its writes) here instead.
//! 5. A checksum, which is also the object's digest.
//!
//! Replicas compare digests, so each state must have exactly one encoding (V5). The decoder rejects all others, such as
//! a flag that announces an empty field. `reader.count(n)` reads the length of a list with items of n or more bytes.

use std::num::NonZeroU32;
use std::sync::Arc;

use bytes::Bytes;
use smallvec::SmallVec;
use xxhash_rust::xxh3::xxh3_64;

use super::document::Document;
use super::intent::encoding::{put_intent, read_intent};
use super::wire::{self, Length, Reader, Sink, from_zigzag, zigzag};
use super::{ActorId, CausalContext, Dot, Generation, Metadata, Object, PastWrite, Sibling};

/// The reason why bytes cannot be decoded as an object. The object's state is then unknown here, not missing.
#[derive(Clone, Debug, thiserror::Error, PartialEq, Eq)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum EnvelopeError {
    #[error("envelope too short")]
    Short,
    #[error("envelope has format {0}; this release reads up to {1}")]
    Version(u8, u8),
    #[error("envelope checksum does not match")]
    Checksum,
    #[error("invalid envelope: {0}")]
    Content(&'static str),
}

/// The format of objects in a bucket that has never changed its mode. In these constants and in variables called
/// `version`, the word means a format, and not a version of the key.
const VERSION: u8 = 1;
/// The format of objects of later generations. The generation follows the format byte.
const VERSION_WITH_GENERATION: u8 = 2;
/// The format of documents. The generation follows, and entries take the place of siblings.
const VERSION_OF_DOCUMENTS: u8 = 3;
/// The format of objects with receipts. They follow with their length, and then comes one of the other formats.
const VERSION_WITH_RECEIPTS: u8 = 4;
const CHECKSUM_BYTES: usize = 8;
/// The smallest envelope: version, no actors, no siblings, checksum.
const BYTES_MIN: usize = 1 + 1 + 1 + CHECKSUM_BYTES;
/// The smallest sibling: actor, distance from the actor's highest counter, flags, time.
const SIBLING_BYTES_MIN: usize = 1 + 1 + 1 + 8;

// The flags for the optional parts of a sibling. A tombstone lacks `VALUE`. `USER` is the client's own metadata.
const VALUE: u8 = 1;
const CONTENT_TYPE: u8 = 2;
const CONTENT_ENCODING: u8 = 4;
const USER: u8 = 8;
const EXPIRES: u8 = 16;
const WRITE_ID: u8 = 32;
const PAST_WRITES: u8 = 64;
const MORE_FLAGS: u8 = 128;

// A second byte of flags, from cluster version 7 on. The first two mark a plain overwrite and a renewed TTL.
const OVERWRITE: u8 = 1;
const RENEWED: u8 = 2;
/// The version was rewritten under a later dot, and stores its first counter. From cluster version 8 on.
const REWRITTEN: u8 = 4;
/// The version stores a hash of the site whose majority its write waited for.
const SITE: u8 = 8;
/// The version has a transaction's intent. From cluster version 9 on.
const INTENT: u8 = 16;
/// A conditional restore has written the version. From cluster version 10 on.
const RESTORED: u8 = 32;
/// The other bits of the second byte are reserved for later formats, and must be 0.
const KNOWN_MORE_FLAGS: u8 = OVERWRITE | RENEWED | REWRITTEN | SITE | INTENT | RESTORED;

/// The smallest *past write*, a recent request that a register's version remembers: id, distance, age, sum.
const PAST_WRITE_BYTES_MIN: usize = 8 + 1 + 1 + 1;

/// Where an encoded version stands: directly in the row, or in a transaction's intent.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum VersionLocation {
    Row,
    /// Inside an intent. Such a version has no intent of its own.
    Intent,
}

/// Encodes an object that is not a document. `siblings` has the versions to write, in the order of their dots.
pub(crate) fn encode(object: &Object, siblings: &[&Sibling]) -> Bytes {
    // The first pass only counts the bytes, so that the buffer is allocated once.
    let mut length = Length::default();
    put_object(&mut length, object, siblings);

    let mut buffer = Vec::with_capacity(length.0 + CHECKSUM_BYTES);
    put_object(&mut buffer, object, siblings);
    sealed(buffer)
}

/// Encodes a document.
pub(crate) fn encode_document(object: &Object, document: &Document) -> Bytes {
    let Object { generation, context, receipts, .. } = object;
    let receipts_bytes = receipts.as_ref().map_or(0, Bytes::len);
    let mut buffer = Vec::with_capacity(receipts_bytes + context.encoded_len() + document.bytes_expected());

    put_receipts(&mut buffer, object);
    buffer.put_u8(VERSION_OF_DOCUMENTS);
    buffer.put_varint(generation.0.into());
    wire::put_context(&mut buffer, context);
    document.put(&mut buffer, context);
    sealed(buffer)
}

/// Appends the checksum.
fn sealed(mut buffer: Vec<u8>) -> Bytes {
    let checksum = xxh3_64(&buffer);
    buffer.put_u64(checksum);
    buffer.shrink_to_fit();
    Bytes::from(buffer)
}

/// Decodes an envelope and checks everything. The result encodes to the same bytes again.
pub(crate) fn decode(envelope: &Bytes) -> Result<Object, EnvelopeError> {
    let body_len = body_len(envelope)?;
    if checksum_of(envelope) != Some(xxh3_64(&envelope[..body_len])) {
        return Err(EnvelopeError::Checksum);
    }
    decode_verified(envelope)
}

/// The length of the envelope without its checksum. Checks the format byte.
fn body_len(envelope: &[u8]) -> Result<usize, EnvelopeError> {
    let body = envelope.len().checked_sub(CHECKSUM_BYTES).ok_or(EnvelopeError::Short)?;
    match envelope[0] {
        VERSION..=VERSION_WITH_RECEIPTS if envelope.len() < BYTES_MIN => Err(EnvelopeError::Short),
        VERSION..=VERSION_WITH_RECEIPTS => Ok(body),
        other => Err(EnvelopeError::Version(other, VERSION_WITH_RECEIPTS)),
    }
}

/// Decodes an envelope that is already known to be intact. It skips the checksum, and so does not read the values.
pub(crate) fn decode_verified(envelope: &Bytes) -> Result<Object, EnvelopeError> {
    let body_len = body_len(envelope)?;
    let mut reader = Reader::new(&envelope[..body_len]);

    let (receipts, version) = read_receipts(&mut reader)?;
    let receipts = receipts.map(|receipts| envelope.slice_ref(receipts));
    let generation = read_generation(&mut reader, version)?;
    let context = wire::read_context(&mut reader)?;

    if version == VERSION_OF_DOCUMENTS {
        let document = Document::read(&mut reader, &context)?;
        reader.end()?;

        let mut object = Object::from_parts(generation, SmallVec::new(), context, receipts);
        object.set_document(document);
        return Ok(object);
    }

    let mut actors = SmallVec::<_, 4>::new();
    for actor in context.actors() {
        actors.push(actor);
    }

    let mut siblings = SmallVec::<Sibling, 1>::new();
    for _ in 0..reader.count(SIBLING_BYTES_MIN)? {
        let dot = read_dot(&mut reader, &actors)?;
        if !context.contains(dot) {
            return Err(EnvelopeError::Content("a sibling that the context does not cover"));
        }
        if siblings.last().is_some_and(|before| before.dot >= dot) {
            return Err(EnvelopeError::Content("siblings out of order"));
        }
        siblings.push(read_sibling(&mut reader, dot, envelope, VersionLocation::Row)?);
    }

    reader.end()?;
    Ok(Object::from_parts(generation, siblings, context, receipts))
}

/// The generation of a valid envelope.
pub(crate) fn generation_of(envelope: &[u8]) -> Generation {
    let mut reader = Reader::new(envelope);
    let Ok((_, version)) = read_receipts(&mut reader) else { return Generation::default() };
    read_generation(&mut reader, version).unwrap_or_default()
}

/// Whether an envelope has several versions. A document never has, because its versions are merged. The checksum is not
/// verified.
pub(crate) fn has_siblings(envelope: &[u8]) -> bool {
    count_versions(&mut Reader::new(envelope)).is_ok_and(|count| count > 1)
}

fn count_versions(reader: &mut Reader<'_>) -> Result<usize, EnvelopeError> {
    let (_, version) = read_receipts(reader)?;
    if version == VERSION_OF_DOCUMENTS {
        return Ok(1);
    }

    read_generation(reader, version)?;
    wire::read_context(reader)?;
    reader.count(SIBLING_BYTES_MIN)
}

fn put_receipts(sink: &mut impl Sink, object: &Object) {
    if let Some(receipts) = &object.receipts {
        sink.put_u8(VERSION_WITH_RECEIPTS);
        sink.put_sized(receipts);
    }
}

/// Returns the receipts, if there are any, and the format of the rest.
fn read_receipts<'a>(reader: &mut Reader<'a>) -> Result<(Option<&'a [u8]>, u8), EnvelopeError> {
    let first_byte = reader.u8()?;
    if first_byte != VERSION_WITH_RECEIPTS {
        return Ok((None, first_byte));
    }

    let receipts = reader.sized()?;
    let version = reader.u8()?;
    if !(VERSION..=VERSION_OF_DOCUMENTS).contains(&version) {
        return Err(EnvelopeError::Content("an unknown format after the receipts"));
    }
    Ok((Some(receipts), version))
}

fn read_generation(reader: &mut Reader<'_>, version: u8) -> Result<Generation, EnvelopeError> {
    if version == VERSION {
        return Ok(Generation::FIRST);
    }

    // A plain object of generation 0 must use the first format, or it would have two encodings.
    match u32::try_from(reader.varint()?) {
        Ok(number) if number > 0 || version == VERSION_OF_DOCUMENTS => Ok(Generation(number)),
        _ => Err(EnvelopeError::Content("a generation out of range")),
    }
}

/// The checksum in the last eight bytes of an envelope.
pub(crate) fn checksum_of(envelope: &[u8]) -> Option<u64> {
    match envelope.last_chunk() {
        Some(bytes) if envelope.len() >= BYTES_MIN => Some(u64::from_le_bytes(*bytes)),
        _ => None,
    }
}

/// Writes the envelope of an object that is not a document, without the checksum.
fn put_object(sink: &mut impl Sink, object: &Object, siblings: &[&Sibling]) {
    let Object { generation, context, .. } = object;
    put_receipts(sink, object);

    if *generation == Generation::FIRST {
        sink.put_u8(VERSION);
    } else {
        sink.put_u8(VERSION_WITH_GENERATION);
        sink.put_varint(generation.0.into());
    }

    wire::put_context(sink, context);

    sink.put_varint(siblings.len() as u64);
    for sibling in siblings {
        put_dot(sink, context, sibling.dot);
        put_sibling(sink, sibling);
    }
}

/// Writes a dot as the index of its actor in the context and the distance from the actor's highest counter. With the
/// context `{A: 9, B: 500}`, the dot B:498 is written as 1 and 2. Most dots take two bytes.
fn put_dot(sink: &mut impl Sink, context: &CausalContext, dot: Dot) {
    let index = context.actors().position(|(actor, _)| actor == dot.actor);
    sink.put_varint(index.expect("an object's context covers the dots of its siblings") as u64);
    sink.put_varint(context.highest(dot.actor) - dot.counter);
}

/// Reads what [`put_dot`] writes. `actors` has the actors of the context, each with its highest counter.
pub(crate) fn read_dot(reader: &mut Reader<'_>, actors: &[(ActorId, u64)]) -> Result<Dot, EnvelopeError> {
    let index = reader.varint()?;
    let distance = reader.varint()?;

    let found = usize::try_from(index).ok().and_then(|index| actors.get(index));
    let &(actor, highest) = found.ok_or(EnvelopeError::Content("a sibling of an unknown actor"))?;
    let counter = highest.checked_sub(distance).ok_or(EnvelopeError::Content("a counter below zero"))?;
    Ok(Dot { actor, counter })
}

/// Writes a version without its dot: the flags, and then each field that the flags announce.
pub(crate) fn put_sibling(sink: &mut impl Sink, sibling: &Sibling) {
    let metadata = &sibling.metadata;

    sink.put_u8(flags_of(sibling));
    if more_flags_of(metadata) != 0 {
        sink.put_u8(more_flags_of(metadata));
    }

    sink.put_u64(metadata.modified_us);
    if metadata.expires_us != 0 {
        sink.put_u64(metadata.expires_us);
    }
    if metadata.renewed_us != 0 {
        sink.put_u64(metadata.renewed_us);
    }
    if metadata.first_counter != 0 {
        sink.put_u64(metadata.first_counter);
    }
    if let Some(site) = metadata.site {
        sink.put_varint(site.get().into());
    }
    if metadata.write_id != 0 {
        sink.put_u64(metadata.write_id);
    }
    if !metadata.past_writes.is_empty() {
        put_past_writes(sink, sibling);
    }

    for text in [&metadata.content_type, &metadata.content_encoding] {
        if !text.is_empty() {
            sink.put_sized(text);
        }
    }
    if !metadata.user.is_empty() {
        put_user(sink, &metadata.user);
    }

    if let Some(intent) = &metadata.intent {
        put_intent(sink, intent);
    }
    if let Some(value) = &sibling.value {
        sink.put_sized(value);
    }
}

/// Writes the user metadata as pairs of name and value.
pub(crate) fn put_user(sink: &mut impl Sink, user: &[(Bytes, Bytes)]) {
    sink.put_varint(user.len() as u64);

    // Sorted here too, so that the caller's order cannot lead to a second encoding.
    let mut user: SmallVec<&(Bytes, Bytes), 8> = user.iter().collect();
    user.sort_unstable();
    for (name, value) in user {
        sink.put_sized(name);
        sink.put_sized(value);
    }
}

fn flags_of(sibling: &Sibling) -> u8 {
    let metadata = &sibling.metadata;
    flag_if(sibling.value.is_some(), VALUE)
        | flag_if(!metadata.content_type.is_empty(), CONTENT_TYPE)
        | flag_if(!metadata.content_encoding.is_empty(), CONTENT_ENCODING)
        | flag_if(!metadata.user.is_empty(), USER)
        | flag_if(metadata.expires_us != 0, EXPIRES)
        | flag_if(metadata.write_id != 0, WRITE_ID)
        | flag_if(!metadata.past_writes.is_empty(), PAST_WRITES)
        | flag_if(more_flags_of(metadata) != 0, MORE_FLAGS)
}

fn more_flags_of(metadata: &Metadata) -> u8 {
    flag_if(metadata.is_overwrite, OVERWRITE)
        | flag_if(metadata.is_restored, RESTORED)
        | flag_if(metadata.renewed_us != 0, RENEWED)
        | flag_if(metadata.site.is_some(), SITE)
        | flag_if(metadata.intent.is_some(), INTENT)
        | flag_if(metadata.first_counter != 0, REWRITTEN)
}

fn flag_if(is_set: bool, flag: u8) -> u8 {
    if is_set { flag } else { 0 }
}

/// Reads what [`put_sibling`] writes. `whole` is the reader's buffer, whose memory the value and the metadata share.
pub(crate) fn read_sibling(
    reader: &mut Reader<'_>,
    dot: Dot,
    whole: &Bytes,
    location: VersionLocation,
) -> Result<Sibling, EnvelopeError> {
    let flags = reader.u8()?;
    let has = |flag: u8| flags & flag != 0;
    let more_flags = if has(MORE_FLAGS) { reader.u8()? } else { 0 };
    let has_more = |flag: u8| more_flags & flag != 0;

    if has(MORE_FLAGS) && (more_flags == 0 || more_flags & !KNOWN_MORE_FLAGS != 0) {
        return Err(EnvelopeError::Content("unknown flags"));
    }

    let may_have_intent = location == VersionLocation::Row && dot.actor == ActorId::REGISTER;
    if has_more(INTENT) && !may_have_intent {
        return Err(EnvelopeError::Content("an intent where there can be none"));
    }

    // Rust evaluates these fields from top to bottom, so they must stay in the order that `put_sibling` writes.
    let modified_us = reader.u64()?;
    let metadata = Metadata {
        modified_us,
        expires_us: if has(EXPIRES) { non_zero(reader)? } else { 0 },
        is_overwrite: has_more(OVERWRITE),
        is_restored: has_more(RESTORED),
        renewed_us: if has_more(RENEWED) { non_zero(reader)? } else { 0 },
        first_counter: if has_more(REWRITTEN) { non_zero(reader)? } else { 0 },
        site: if has_more(SITE) { Some(read_site(reader)?) } else { None },
        write_id: if has(WRITE_ID) { non_zero(reader)? } else { 0 },
        past_writes: if has(PAST_WRITES) { read_past_writes(reader, dot, modified_us)? } else { Vec::new() },
        content_type: if has(CONTENT_TYPE) { non_empty(reader, whole)? } else { Bytes::new() },
        content_encoding: if has(CONTENT_ENCODING) { non_empty(reader, whole)? } else { Bytes::new() },
        user: if has(USER) { read_user(reader, whole)? } else { SmallVec::new() },
        intent: if has_more(INTENT) { Some(Arc::new(read_intent(reader, whole)?)) } else { None },
    };

    let value = if has(VALUE) { Some(reader.sized_shared(whole)?) } else { None };
    Ok(Sibling { dot, value, metadata })
}

/// Writes a register's past writes. Counters and times are relative to the version's. `sum` is an increment's total.
fn put_past_writes(sink: &mut impl Sink, sibling: &Sibling) {
    let past_writes = &sibling.metadata.past_writes;
    sink.put_varint(past_writes.len() as u64);
    for past in past_writes {
        sink.put_u64(past.id);
        sink.put_varint(sibling.dot.counter - past.counter);

        let age_ms = (sibling.metadata.modified_us / 1_000).wrapping_sub(past.at_ms);
        sink.put_varint(zigzag(age_ms as i64));

        match past.sum {
            None => sink.put_u8(0),
            Some(sum) => {
                sink.put_u8(1);
                sink.put_varint(zigzag(sum));
            }
        }
    }
}

fn read_past_writes(reader: &mut Reader<'_>, dot: Dot, modified_us: u64) -> Result<Vec<PastWrite>, EnvelopeError> {
    let count = reader.count(PAST_WRITE_BYTES_MIN)?;
    if count == 0 || count > PastWrite::MAX {
        return Err(EnvelopeError::Content("a wrong number of past writes"));
    }
    (0..count).map(|_| read_past_write(reader, dot, modified_us)).collect()
}

fn read_past_write(reader: &mut Reader<'_>, dot: Dot, modified_us: u64) -> Result<PastWrite, EnvelopeError> {
    let id = non_zero(reader)?;
    let distance = reader.varint()?;
    let counter = dot.counter.checked_sub(distance).ok_or(EnvelopeError::Content("a counter below zero"))?;

    let age_ms = from_zigzag(reader.varint()?);
    let at_ms = (modified_us / 1_000).wrapping_sub(age_ms as u64);

    let sum = match reader.u8()? {
        0 => None,
        1 => Some(from_zigzag(reader.varint()?)),
        _ => return Err(EnvelopeError::Content("an unknown kind of sum")),
    };
    Ok(PastWrite { id, counter, sum, at_ms })
}

fn read_site(reader: &mut Reader<'_>) -> Result<NonZeroU32, EnvelopeError> {
    let mark = u32::try_from(reader.varint()?).ok().and_then(NonZeroU32::new);
    mark.ok_or(EnvelopeError::Content("a site out of range"))
}

fn non_zero(reader: &mut Reader<'_>) -> Result<u64, EnvelopeError> {
    match reader.u64()? {
        0 => Err(EnvelopeError::Content("a flag is set but its number is zero")),
        number => Ok(number),
    }
}

fn non_empty(reader: &mut Reader<'_>, whole: &Bytes) -> Result<Bytes, EnvelopeError> {
    let text = reader.sized_shared(whole)?;
    if text.is_empty() { Err(EnvelopeError::Content("a flag is set but its text is empty")) } else { Ok(text) }
}

/// Decodes exactly what [`put_user`] writes.
pub(crate) fn decode_user(bytes: &[u8]) -> Result<SmallVec<(Bytes, Bytes), 0>, EnvelopeError> {
    let whole = Bytes::copy_from_slice(bytes);
    let mut reader = Reader::new(&whole);
    let user = read_user(&mut reader, &whole)?;
    reader.end().map(|()| user)
}

fn read_user(reader: &mut Reader<'_>, whole: &Bytes) -> Result<SmallVec<(Bytes, Bytes), 0>, EnvelopeError> {
    let count = reader.count(2)?;
    if count == 0 {
        return Err(EnvelopeError::Content("a flag is set but the user metadata is empty"));
    }

    let mut user = SmallVec::with_capacity(count);
    for _ in 0..count {
        let name = reader.sized_shared(whole)?;
        let value = reader.sized_shared(whole)?;
        user.push((name, value));
    }

    if user.is_sorted() { Ok(user) } else { Err(EnvelopeError::Content("user metadata out of order")) }
}
