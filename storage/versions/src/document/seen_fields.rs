//! The *seen fields*: a record of what a client has read of a document. Bytes: `docs/internals/formats.md`.
//!
//! A PUT with a context must write only what its client has changed (D3):
//!
//! 1. Ann reads `{"jam":1,"tea":2}`. Then Bob removes `jam`.
//! 2. Ann PUTs `{"jam":1,"tea":3}`. Only `tea` must be written, or Bob's change would be undone.
//! 3. But her context names only writes, not values, and the coordinator has lost `jam`. It cannot tell whether she has
//!    left `jam` alone or has set it.
//!
//! So a response puts the seen fields into the context token, and the client's next write brings them back. Ann's token
//! has hashes of `jam: 1` and `tea: 2`, which show that she has changed only `tea`. The `of_` functions encode the seen
//! fields, and [`SeenFields`] decodes them. They have three parts:
//!
//! ```text
//! hashes      of the values that the client has read (seen_fields/hashes.rs)
//! notes       pairs of an id and a number
//! last life   rare: LAST_LIFE, and a context
//! ```
//!
//! A *note* records what the hashes cannot. Its id says what it is about:
//!
//! | id | number | written for |
//! |---|---|---|
//! | of a *run*, one storage instance's share of a counter | the run's total | each run |
//! | `object_id(path)` | how many writes have created that JSON object | counts other than 1 |
//! | a constant below | 0 for a flag, or as the constant says | see there |
//!
//! With the totals, a client that has read 10 and resets the counter removes exactly those 10, and later increments
//! stay. With the counts, a write notices that an object was removed. Say Ann and Bob have both created `/cart`, and a
//! client reads the count 2. If its PUT finds fewer of those two creations, another write has removed the cart since.
//!
//! A token is limited in size, so notes can be left out. The flag `COMPLETE` says that none was. A read of
//! `{"likes":10}`, where n1 has added 7 and n2 has added 3, gives the notes (n1's run, 7), (n2's run, 3), (`COMPLETE`,
//! 0) and (`VALUES`, 1).

mod hashes;

use rondo_ring::ClusterVersion;
use rondo_simulation::mutant;
use xxhash_rust::xxh3::xxh3_64;

use super::counter::{self, Tally};
use super::entries::{self, Entry, Kind};
use super::life::Life;
use super::path;
use super::shown::{self, ShownNode, leaves};
use crate::wire::{self, Reader, Sink, from_zigzag, zigzag};
use crate::{CausalContext, Metadata};
pub(super) use hashes::ValueChange;
use hashes::{HASHES_MAX, Hashes};

/// No further notes are added once the seen fields have this length, counting four bytes for each hash. The rest of a
/// token is for the context.
const BYTES_MAX: usize = 2_000;
/// The room in a response's headers for the context, the user's metadata and seen fields with long hashes together.
/// These bytes take 3,340 characters. By default, nginx responds with 502 if all headers have more than 4,096.
const SHARED_BYTES: usize = 2_480;

/// The id of the note that says how many values the client has seen.
///
/// The constant has a second use, as the top bit of an id. That bit is clear in the id of a
/// [run](super::counter::RunId::id), one storage instance's share of a counter, and set in all other ids.
const VALUES: u64 = 1 << 63;
/// The id of a flag: no note was left out.
const COMPLETE: u64 = VALUES + 1;
/// The id of a flag: the client's context covers runs whose totals are not noted. It is set in two cases:
///
/// - A read finds that a reset has removed a whole run, so there is no total to note.
/// - The response is to a write. Such a response never has totals.
const FURTHER_RUNS: u64 = VALUES + 2;
/// The id of the note with the expiry time of the document, if the client was told that it has expired.
const EXPIRED: u64 = VALUES + 3;
/// The id of a rare flag: the client's context covers runs from before the key expired and was written again. Their
/// totals are not noted, because readers do not get them. Unlike `FURTHER_RUNS`, this flag stops applying when
/// `take_last_life` narrows the context to the later writes.
const HIDDEN_RUNS: u64 = VALUES + 4;
/// The id that ends the notes. A context follows instead of a number.
///
/// A key can expire and be written again. Each such document is a *life*, and readers get only the last. An earlier one
/// is an *expired predecessor*. Its data may still be stored, and is then covered by the client's context although the
/// client has not read it. The context that follows this id has only the writes of the last life.
const LAST_LIFE: u64 = VALUES + 5;

/// The decoded seen fields of a request.
#[derive(Debug, Default)]
pub(super) struct SeenFields {
    hashes: Hashes,
    notes: Vec<(u64, i64)>,
    /// The writes of the document that the client got, without those of its expired predecessors. `None` if the
    /// client's context covers no predecessor.
    last_life: Option<CausalContext>,
}

/// Which hashes a response can carry.
#[derive(Clone, Copy, Debug)]
pub(super) enum HashBudget {
    /// Hashes of 32 bits, before cluster version 9.
    ShortHashes,
    /// Hashes of 64 bits, from cluster version 9 on (`ClusterVersion::LONG_HASHES`). The number is the room in bytes
    /// for the hashes and the notes together.
    LongHashes(usize),
}

impl HashBudget {
    /// The budget in a response that also has this context and this metadata.
    pub(super) fn for_response(version: ClusterVersion, seen: &CausalContext, metadata: &Metadata) -> Self {
        if version < ClusterVersion::LONG_HASHES {
            return Self::ShortHashes;
        }

        let header = "Rondo-Meta-: \r\n".len();
        let characters: usize = metadata.user.iter().map(|(name, value)| header + name.len() + value.len()).sum();

        // Four characters of a token hold three bytes.
        let metadata_bytes = characters * 3 / 4;
        Self::LongHashes(SHARED_BYTES.saturating_sub(seen.encoded_len() + metadata_bytes))
    }
}

/// Encodes the seen fields for the response to a PUT of these fields. They have no notes but the number of values.
pub(super) fn of_fields(fields: &[Entry<'_>], budget: HashBudget) -> Vec<u8> {
    encode(&shown::nodes(fields), std::iter::empty(), None, budget)
}

/// Completes the seen fields for the response to a write, if the document [has counters](crate::Object::has_counters).
/// It adds the note that the context covers increments whose totals are not noted.
pub fn note_counters(seen_fields: &mut Vec<u8>) {
    // The notes follow the hashes, so an empty list of hashes has to come first.
    if seen_fields.is_empty() {
        seen_fields.put_varint(0);
    }
    put_note(seen_fields, FURTHER_RUNS, 0);
}

/// Encodes the seen fields of a client that has got a 404 because of this expiry time.
pub(super) fn of_expiry(expires_us: u64) -> Vec<u8> {
    encode(&[], std::iter::once((EXPIRED, expires_us as i64)), None, HashBudget::ShortHashes)
}

/// Encodes the seen fields of a client that has read these *entries*, the small parts of writes in which a document is
/// stored.
///
/// If the client's context also covers an expired predecessor of the document, `last_life` has only the writes of the
/// present document.
pub(super) fn of_entries(entries: &[Entry<'_>], last_life: Option<&CausalContext>, budget: HashBudget) -> Vec<u8> {
    // `life.has` is false for the entries of expired predecessors. `nodes` is the JSON tree that readers get, with one
    // node for each path. A *tally* is the entry with the total of a run.
    let life = Life::of(entries.iter().copied());
    let nodes = shown::nodes(entries);
    let tallies = entries.iter().filter(|entry| entry.kind == Kind::Tally);

    let has_further_runs = counter::has_removed_runs(entries);
    let has_hidden_runs = last_life.is_some() && tallies.clone().any(|entry| !life.has(entry));
    let flags = [(FURTHER_RUNS, has_further_runs), (HIDDEN_RUNS, has_hidden_runs)];
    let flag_notes = flags.into_iter().filter(|(_, is_set)| *is_set).map(|(id, _)| (id, 0));

    let current_tallies = tallies.filter(|entry| life.has(entry)).map(|entry| Tally::of(*entry));
    let total_notes = current_tallies.map(|tally| (tally.run.id(), tally.total));

    // `enclosing` gives the paths of all JSON objects. Each write that creates an object leaves one `Kind::Object`
    // entry. Most objects have exactly one, so only the other counts are noted.
    let count_entries =
        |path| entries::at(entries, path).iter().filter(|entry| entry.kind == Kind::Object && life.has(entry)).count();
    let objects = path::enclosing(nodes.iter().map(|node| node.path));
    let object_counts = objects.into_iter().map(|path| (object_id(path), count_entries(path) as i64));
    let object_notes = object_counts.filter(|(_, count)| *count != 1);

    // If room runs out, the last notes are left out. So `COMPLETE` is only written if all others are.
    let notes = flag_notes.chain(total_notes).chain(object_notes).chain([(COMPLETE, 0)]);
    encode(&nodes, notes, last_life, budget)
}

/// Encodes the hashes of the values in `nodes`, and then the notes.
fn encode(
    nodes: &[ShownNode<'_>],
    notes: impl Iterator<Item = (u64, i64)>,
    last_life: Option<&CausalContext>,
    budget: HashBudget,
) -> Vec<u8> {
    // The values are the leaves of the JSON tree.
    let values = leaves(nodes).count();
    let mut out = Vec::new();

    match budget {
        HashBudget::ShortHashes => {
            Hashes::short(nodes).put(&mut out);
            out.extend(encode_notes(notes, values, last_life, out.len()));
        }
        HashBudget::LongHashes(bytes) => {
            // The notes get their room first, as much as they would have beside short hashes. If room is scarce,
            // several values can share a hash, but a note that is left out is lost.
            let short_hashes_bytes = size_of::<u32>() * values.min(HASHES_MAX);
            let notes = encode_notes(notes, values, last_life, short_hashes_bytes);

            Hashes::long(nodes, bytes.saturating_sub(notes.len())).put(&mut out);
            out.extend(notes);
        }
    }
    out
}

/// Encodes the notes, and then `last_life`. Of [`BYTES_MAX`], `hashes_bytes` are reserved for the hashes.
fn encode_notes(
    notes: impl Iterator<Item = (u64, i64)>,
    values: usize,
    last_life: Option<&CausalContext>,
    hashes_bytes: usize,
) -> Vec<u8> {
    let reserved = hashes_bytes + last_life.map_or(0, CausalContext::encoded_len);
    let mut out = Vec::new();

    for (id, number) in notes.chain([(VALUES, values as i64)]) {
        // The number of values is always written.
        let has_room = reserved + out.len() <= BYTES_MAX;
        if has_room || id == VALUES {
            put_note(&mut out, id, number);
        }
    }

    if let Some(last_life) = last_life {
        out.put_u64(LAST_LIFE);
        last_life.encode_into(&mut out);
    }
    out
}

fn put_note(out: &mut Vec<u8>, id: u64, number: i64) {
    out.put_u64(id);
    out.put_varint(zigzag(number));
}

/// Decodes the next note. `None` at the end of the bytes, and after reading the id [`LAST_LIFE`].
fn read_note(reader: &mut Reader<'_>) -> Option<(u64, i64)> {
    let id = reader.u64().ok()?;
    if id == LAST_LIFE {
        return None;
    }
    let number = from_zigzag(reader.varint().ok()?);
    Some((id, number))
}

/// The id of the note about the object at a path. Its top bit is set, so it is not the id of a run.
fn object_id(path: &[u8]) -> u64 {
    xxh3_64(path) | VALUES
}

impl SeenFields {
    /// Decodes what [`encode`] writes. Any other bytes count as empty seen fields.
    pub(super) fn read(bytes: &[u8]) -> Self {
        let mut reader = Reader::new(bytes);
        let Some(hashes) = Hashes::read(&mut reader) else { return Self::default() };

        let mut notes = Vec::new();
        while let Some(note) = read_note(&mut reader) {
            notes.push(note);
        }

        let last_life = wire::read_context(&mut reader).ok();
        Self { hashes, notes, last_life }
    }

    /// Takes out the last life, which a PUT uses in place of its client's context, so that it does not remove fields of
    /// a predecessor that the client has never read. Also drops `HIDDEN_RUNS`. `None` if the context covers no
    /// predecessor.
    pub(super) fn take_last_life(&mut self) -> Option<CausalContext> {
        let last_life = self.last_life.take()?;
        if mutant("saves over ended lives") {
            return None;
        }

        self.notes.retain(|(id, _)| *id != HIDDEN_RUNS);
        Some(last_life)
    }

    /// Whether there are no hashes. There may still be notes.
    pub(super) fn has_no_hashes(&self) -> bool {
        self.hashes.len() == 0
    }

    /// Whether each value has a hash of its own. In a large document, several values share one.
    pub(super) fn has_each_value(&self) -> bool {
        self.hashes.has_each_value()
    }

    /// The number in the note with this id.
    pub(super) fn note(&self, id: u64) -> Option<i64> {
        self.notes.iter().find(|(other, _)| *other == id).map(|(_, number)| *number)
    }

    /// Whether the client was told that a document with this expiry time has expired.
    pub(super) fn has_expired(&self, expires_us: u64) -> bool {
        self.note(EXPIRED) == Some(expires_us as i64)
    }

    /// The ids of the runs whose totals are noted.
    pub(super) fn runs(&self) -> impl Iterator<Item = u64> {
        self.notes.iter().map(|(id, _)| *id).filter(|id| *id < VALUES)
    }

    /// Whether the client's context may cover increments that the noted totals do not include.
    ///
    /// A replica that lacks some of the client's writes asks this, to learn whether those may be increments.
    pub(super) fn has_further_runs(&self) -> bool {
        if self.note(FURTHER_RUNS).is_some() || self.note(HIDDEN_RUNS).is_some() {
            return true;
        }

        // Totals come before the other notes. If there is one and notes were left out, more totals may have followed.
        !self.is_complete() && self.runs().next().is_some()
    }

    /// Whether every total that the client has read is noted. A run without a note is then one that it has not read.
    ///
    /// This is about what the client was shown, whereas `has_further_runs` is about what its context covers. Both can
    /// be true: if a reset had removed n1's run before the read, the context covers that run, but no total was shown.
    pub(super) fn has_all_runs(&self) -> bool {
        self.is_complete() && self.note(HIDDEN_RUNS).is_none()
    }

    /// Whether the seen fields come from a read, and no note was left out.
    pub(super) fn is_complete(&self) -> bool {
        self.note(COMPLETE).is_some()
    }

    /// How many values the client has seen. Without that note, the number of hashes is a lower bound.
    pub(super) fn values(&self) -> usize {
        self.note(VALUES).map_or(self.hashes.len(), |count| count as usize)
    }

    /// How many entries of [`Kind::Object`] the client has seen for the object at this path. Each write that creates
    /// the object leaves one. The result is 0 if the client has seen none, or if the note may have been left out;
    /// `is_complete` tells the two apart.
    pub(super) fn object_entries(&self, path: &[u8]) -> usize {
        match self.note(object_id(path)) {
            Some(count) => count as usize,
            // An object with exactly one entry gets no note.
            None if self.is_complete() => 1,
            None => 0,
        }
    }

    /// Tells for each value of a PUT whether the client has changed it. `sent` has those values, and `intact` the
    /// stored ones that the client has seen, and that no write has changed since.
    pub(super) fn compare(&self, sent: &[&ShownNode<'_>], intact: &[ShownNode<'_>]) -> Vec<ValueChange> {
        self.hashes.compare(sent, intact)
    }
}
