//! What a client has seen of a document, as hashes and notes that travel with its context (D3). Bytes: `docs/internals/formats.md`.
//!
//! A context says which writes the client has seen, but not their values, and the coordinator has lost those that were
//! replaced since. Without the hashes it could not tell a field that the client adds from one that another has removed.

mod hashes;

use rondo_ring::ClusterVersion;
use rondo_simulation::mutant;
use xxhash_rust::xxh3::xxh3_64;

use super::counter::{self, Tally};
use super::entries::{self, Entry, Kind};
use super::life::Life;
use super::path;
use super::shown::{self, Node, leaves};
use crate::wire::{self, Reader, Sink, from_zigzag, zigzag};
use crate::{CausalContext, Metadata};
pub(super) use hashes::Verdict;
use hashes::{HASHES_MAX, Hashes};

/// A sight gets no further notes once it would have this length with short hashes. The rest of a token is for the context.
const BYTES_MAX: usize = 2_000;
/// The bytes that a sight with long hashes shares with its context and the user's metadata. They take 3,340 characters in the
/// head of a response. A default nginx answers 502 if the whole head has more than 4,096.
const SHARED_BYTES: usize = 2_480;

/// The notes with a lower id have the total of a [run](super::counter::Run::id). This one has the number of values.
const VALUES: u64 = 1 << 63;
/// This note says that no other one was left out.
const COMPLETE: u64 = VALUES + 1;
/// This one says that the context covers increments, or their removal, of runs that have no note.
const FURTHER_RUNS: u64 = VALUES + 2;
/// This one has the expiry time of a document that the client was told has expired.
const EXPIRED: u64 = VALUES + 3;
/// This one says that the context has writes of an ended life with counters. The totals of those are not known.
const HIDDEN_RUNS: u64 = VALUES + 4;
/// This one is the last. A context follows it: the writes of the document that the client got, without those of ended lives.
const LAST_LIFE: u64 = VALUES + 5;

#[derive(Debug, Default)]
pub(super) struct SeenFields {
    hashes: Hashes,
    notes: Vec<(u64, i64)>,
    /// See [`LAST_LIFE`]. `None` if the client's context has no more than that.
    last_life: Option<CausalContext>,
}

/// What a response has room for.
#[derive(Clone, Copy, Debug)]
pub(super) enum Room {
    ShortHashes,
    /// Long hashes and notes, in this many bytes.
    LongHashes(usize),
}

impl Room {
    /// The room in a response that also has this context and this metadata.
    pub(super) fn beside(version: ClusterVersion, seen: &CausalContext, metadata: &Metadata) -> Self {
        if version < ClusterVersion::LONG_HASHES {
            return Self::ShortHashes;
        }
        let header = "Rondo-Meta-: \r\n".len();
        let characters: usize = metadata.user.iter().map(|(name, value)| header + name.len() + value.len()).sum();
        // Four characters of a token hold three bytes.
        Self::LongHashes(SHARED_BYTES.saturating_sub(seen.encoded_len() + characters * 3 / 4))
    }
}

/// Encodes the sight of a client that has sent these fields.
pub(super) fn of_fields(fields: &[Entry<'_>], room: Room) -> Vec<u8> {
    encode(&shown::nodes(fields), std::iter::empty(), None, room)
}

/// Completes the sight for the answer to a write, if the document [has counters](crate::Object::has_counters).
pub fn note_counters(seen_fields: &mut Vec<u8>) {
    if seen_fields.is_empty() {
        seen_fields.put_varint(0);
    }
    seen_fields.put_u64(FURTHER_RUNS);
    seen_fields.put_varint(0);
}

/// Encodes the sight of a client that has got a 404 because of this expiry time.
pub(super) fn of_expiry(expires_us: u64) -> Vec<u8> {
    encode(&[], std::iter::once((EXPIRED, expires_us as i64)), None, Room::ShortHashes)
}

/// Encodes the sight of a client that has read these entries. `last_life` has the writes of their last life, if the client has
/// also seen an ended one.
pub(super) fn of_entries(entries: &[Entry<'_>], last_life: Option<&CausalContext>, room: Room) -> Vec<u8> {
    let (life, nodes) = (Life::of(entries.iter().copied()), shown::nodes(entries));
    let tallies = entries.iter().filter(|it| it.kind == Kind::Tally);
    let count = |path| entries::here(entries, path).iter().filter(|it| it.kind == Kind::Object && life.has(it)).count();
    let objects = path::enclosing(nodes.iter().map(|node| node.path));
    let unusual =
        objects.into_iter().map(|path| (object_id(path), count(path) as i64)).filter(|(_, count)| *count != 1);
    let further = counter::has_removed_runs(entries).then_some((FURTHER_RUNS, 0));
    let hidden = (tallies.clone().any(|it| !life.has(it)) && last_life.is_some()).then_some((HIDDEN_RUNS, 0));
    let totals = tallies.filter(|it| life.has(it)).map(|it| Tally::of(*it)).map(|tally| (tally.run.id(), tally.total));
    let notes = further.into_iter().chain(hidden).chain(totals).chain(unusual).chain([(COMPLETE, 0)]);
    encode(&nodes, notes, last_life, room)
}

fn encode(
    nodes: &[Node<'_>],
    notes: impl Iterator<Item = (u64, i64)>,
    last_life: Option<&CausalContext>,
    room: Room,
) -> Vec<u8> {
    let (values, mut out) = (leaves(nodes).count(), Vec::new());
    match room {
        Room::ShortHashes => {
            Hashes::short(nodes).put(&mut out);
            out.extend(encode_notes(notes, values, last_life, out.len()));
        }
        // The notes come first. Fewer hashes still stand for all values, but nothing stands for a missing note.
        Room::LongHashes(bytes) => {
            let notes = encode_notes(notes, values, last_life, size_of::<u32>() * values.min(HASHES_MAX));
            Hashes::long(nodes, bytes.saturating_sub(notes.len())).put(&mut out);
            out.extend(notes);
        }
    }
    out
}

/// Encodes all that follows the hashes. `taken`: how many of [`BYTES_MAX`] these count for.
fn encode_notes(
    notes: impl Iterator<Item = (u64, i64)>,
    values: usize,
    last_life: Option<&CausalContext>,
    taken: usize,
) -> Vec<u8> {
    let (taken, mut out) = (taken + last_life.map_or(0, CausalContext::encoded_len), Vec::new());
    for (id, number) in notes.chain([(VALUES, values as i64)]) {
        if taken + out.len() <= BYTES_MAX || id == VALUES {
            out.put_u64(id);
            out.put_varint(zigzag(number));
        }
    }
    if let Some(last_life) = last_life {
        out.put_u64(LAST_LIFE);
        last_life.encode_into(&mut out);
    }
    out
}

fn object_id(path: &[u8]) -> u64 {
    xxh3_64(path) | VALUES
}

impl SeenFields {
    /// Reads what [`encode`] writes. Anything else says nothing.
    pub(super) fn read(bytes: &[u8]) -> Self {
        let read = |mut reader: Reader<'_>| {
            let hashes = Hashes::read(&mut reader)?;
            let note = || Some((reader.u64().ok().filter(|id| *id != LAST_LIFE)?, from_zigzag(reader.varint().ok()?)));
            let notes = std::iter::from_fn(note).collect();
            Some(Self { hashes, notes, last_life: wire::read_context(&mut reader).ok() })
        };
        read(Reader::new(bytes)).unwrap_or_default()
    }

    /// Forgets the ended lives that the client has seen. Returns what is left of its context, if it has seen any.
    pub(super) fn leave_ended_lives(&mut self) -> Option<CausalContext> {
        let last_life = self.last_life.take().filter(|_| !mutant("saves over ended lives"))?;
        self.notes.retain(|(id, _)| *id != HIDDEN_RUNS);
        Some(last_life)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.hashes.len() == 0
    }

    /// Whether it has a hash for each single value.
    pub(super) fn has_each_value(&self) -> bool {
        self.hashes.are_of_values()
    }

    pub(super) fn note(&self, id: u64) -> Option<i64> {
        self.notes.iter().find(|(other, _)| *other == id).map(|(_, number)| *number)
    }

    /// Whether the client was told that a document with this expiry time has expired.
    pub(super) fn has_expired(&self, expires_us: u64) -> bool {
        self.note(EXPIRED) == Some(expires_us as i64)
    }

    /// The ids of the runs whose totals it has.
    pub(super) fn runs(&self) -> impl Iterator<Item = u64> {
        self.notes.iter().map(|(id, _)| *id).filter(|id| *id < VALUES)
    }

    /// Whether the context is known to cover more of the counters than the totals tell.
    pub(super) fn has_further_runs(&self) -> bool {
        let says_so = self.note(FURTHER_RUNS).or(self.note(HIDDEN_RUNS)).is_some();
        let is_cut_among_totals = || !self.is_complete() && self.runs().next().is_some();
        says_so || is_cut_among_totals()
    }

    /// Whether the client has seen no other runs.
    pub(super) fn has_all_runs(&self) -> bool {
        self.is_complete() && self.note(HIDDEN_RUNS).is_none()
    }

    /// Whether it comes from a read, and no note was left out.
    pub(super) fn is_complete(&self) -> bool {
        self.note(COMPLETE).is_some()
    }

    /// How many values the client has seen at least.
    pub(super) fn values(&self) -> usize {
        self.note(VALUES).map_or(self.hashes.len(), |count| count as usize)
    }

    /// How many entries of [`Kind::Object`] the client has seen of one of its objects. 0 if that is not known.
    pub(super) fn object_entries(&self, path: &[u8]) -> usize {
        self.note(object_id(path)).map_or(self.is_complete().into(), |count| count as usize)
    }

    /// Judges each value of a PUT. `intact` has the stored nodes that the client has seen, and that no write has changed since.
    pub(super) fn compare(&self, sent: &[&Node<'_>], intact: &[Node<'_>]) -> Vec<Verdict> {
        self.hashes.compare(sent, intact)
    }
}
