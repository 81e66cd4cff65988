//! What a client has seen of a document, as hashes and notes that travel with its context (D3). Bytes: `docs/internals/formats.md`.
//!
//! A context says which writes the client has seen, but not their values, and the coordinator has lost those that were
//! replaced since. Without the hashes it could not tell a field that the client adds from one that another has removed.

use rondo_simulation::mutant;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::counter::{self, Tally};
use super::entries::{self, Entry, Kind};
use super::life::Life;
use super::shown::{self, Node, leaves};
use super::{path, spelling};
use crate::CausalContext;
use crate::wire::{self, Reader, Sink, from_zigzag, zigzag};

/// With this many values or more, a hash stands for a group of them.
const GROUPS: usize = 256;
/// Beyond this length a sight gets no further notes. The rest of a token is for the context.
const BYTES_MAX: usize = 2_000;
/// The most values of one group among which the unchanged ones are found by trying.
const DOUBTS_MAX: usize = 6;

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
pub(super) struct Sight {
    /// Sorted if there are fewer than [`GROUPS`]. Otherwise the sum for each group.
    hashes: Vec<u32>,
    notes: Vec<(u64, i64)>,
    /// See [`LAST_LIFE`]. `None` if the client's context has no more than that.
    last_life: Option<CausalContext>,
}

/// Encodes the sight of a client that has sent these fields.
pub(super) fn of_fields(fields: &[Entry<'_>]) -> Vec<u8> {
    encode(&shown::nodes(fields), std::iter::empty(), BYTES_MAX)
}

/// Completes the sight for the answer to a write, if the document [has counters](crate::Object::has_counters).
pub fn note_counters(sight: &mut Vec<u8>) {
    if sight.is_empty() {
        sight.put_varint(0);
    }
    sight.put_u64(FURTHER_RUNS);
    sight.put_varint(0);
}

/// Encodes the sight of a client that has got a 404 because of this expiry time.
pub(super) fn of_expiry(expires_us: u64) -> Vec<u8> {
    encode(&[], std::iter::once((EXPIRED, expires_us as i64)), BYTES_MAX)
}

/// Encodes the sight of a client that has read these entries. `last_life` has the writes of their last life, if the client has
/// also seen an ended one.
pub(super) fn of_entries(entries: &[Entry<'_>], last_life: Option<&CausalContext>) -> Vec<u8> {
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
    let mut sight = encode(&nodes, notes, BYTES_MAX.saturating_sub(last_life.map_or(0, CausalContext::encoded_len)));
    if let Some(last_life) = last_life {
        sight.put_u64(LAST_LIFE);
        last_life.encode_into(&mut sight);
    }
    sight
}

fn encode(nodes: &[Node<'_>], notes: impl Iterator<Item = (u64, i64)>, bytes_max: usize) -> Vec<u8> {
    let mut hashes: Vec<u32> = leaves(nodes).map(hash).collect();
    let values = hashes.len();
    if values >= GROUPS {
        hashes = sums(leaves(nodes), hash);
    } else {
        let respelled = leaves(nodes).map(literal_hash).zip(hashes.clone()).filter(|(literal, hash)| literal != hash);
        hashes.extend(respelled.map(|(literal, _)| literal).take(GROUPS - 1 - values));
        hashes.sort_unstable();
    }
    let mut out = Vec::new();
    out.put_varint(hashes.len() as u64);
    hashes.iter().for_each(|hash| out.put(&hash.to_le_bytes()));
    for (id, number) in notes.chain([(VALUES, values as i64)]) {
        if out.len() <= bytes_max || id == VALUES {
            out.put_u64(id);
            out.put_varint(zigzag(number));
        }
    }
    out
}

fn hash(leaf: &Node<'_>) -> u32 {
    xxh3_64_with_seed(&spelling::normal(leaf.value.as_deref().unwrap_or_default()), xxh3_64(leaf.path)) as u32
}

/// The hash that nodes of the release before make and look for.
fn literal_hash(leaf: &Node<'_>) -> u32 {
    xxh3_64_with_seed(leaf.value.as_deref().unwrap_or_default(), xxh3_64(leaf.path)) as u32
}

fn object_id(path: &[u8]) -> u64 {
    xxh3_64(path) | VALUES
}

fn group(leaf: &Node<'_>) -> usize {
    xxh3_64(leaf.path) as usize % GROUPS
}

fn sums<'a>(leaves: impl Iterator<Item = &'a Node<'a>>, hash: fn(&Node<'_>) -> u32) -> Vec<u32> {
    let mut sums = vec![0_u32; GROUPS];
    leaves.for_each(|leaf| sums[group(leaf)] = sums[group(leaf)].wrapping_add(hash(leaf)));
    sums
}

impl Sight {
    /// Reads what [`encode`] writes. Anything else says nothing.
    pub(super) fn read(bytes: &[u8]) -> Self {
        let read = |mut reader: Reader<'_>| {
            let count = reader.count(4).ok().filter(|count| *count <= GROUPS)?;
            let hashes = reader.take(4 * count).ok()?.as_chunks().0.iter().copied().map(u32::from_le_bytes).collect();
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
        self.hashes.is_empty()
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
        self.note(FURTHER_RUNS).or(self.note(HIDDEN_RUNS)).is_some()
            || !self.is_complete() && self.runs().next().is_some()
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

    /// Whether the client has left each value unchanged, if that is known. `intact` makes the nodes that are still as the client
    /// has seen them.
    pub(super) fn compare<'a>(&self, sent: &[&Node<'_>], intact: impl FnOnce() -> Vec<Node<'a>>) -> Vec<Option<bool>> {
        if (1..GROUPS).contains(&self.hashes.len()) {
            let has = |hash| self.hashes.binary_search(&hash).is_ok();
            return sent.iter().map(|leaf| Some(has(literal_hash(leaf)) || has(hash(leaf)))).collect();
        }
        let intact = intact();
        let by_value = |leaf: &&Node<'_>| {
            let seen = &intact[intact.binary_search_by_key(&leaf.path, |node| node.path).ok()?];
            Some(spelling::is_same(seen.value.as_deref(), leaf.value.as_deref()))
        };
        let mut verdicts: Vec<_> = sent.iter().map(by_value).collect();
        if !self.is_empty() {
            self.compare_groups(sent, &intact, &mut verdicts);
        }
        verdicts
    }

    /// What is left of a group's sum without its intact values stands for those that were replaced meanwhile. If some of the
    /// values in doubt add up to that, they are unchanged, and the others are new.
    fn compare_groups(&self, sent: &[&Node<'_>], intact: &[Node<'_>], verdicts: &mut [Option<bool>]) {
        let of_sent = [hash, literal_hash].map(|hash| sums(sent.iter().copied(), hash));
        let of_intact = sums(leaves(intact), hash);
        let mut doubts = vec![Vec::new(); GROUPS];
        for (place, group) in sent.iter().map(|leaf| group(leaf)).enumerate() {
            if of_sent.iter().any(|sums| sums[group] == self.hashes[group]) {
                verdicts[place] = Some(true);
            } else if verdicts[place].is_none() {
                doubts[group].push(place);
            }
        }
        for (group, places) in doubts.iter().enumerate() {
            let is_in = |subset: usize, bit: usize| bit < DOUBTS_MAX && subset >> bit & 1 == 1;
            let hashes: Vec<u32> = places.iter().take(DOUBTS_MAX).map(|place| hash(sent[*place])).collect();
            let adds_up = |subset: &usize| {
                let chosen = (0..hashes.len()).filter(|bit| is_in(*subset, *bit));
                chosen.fold(of_intact[group], |sum, bit| sum.wrapping_add(hashes[bit])) == self.hashes[group]
            };
            if let Some(subset) = (0..1 << hashes.len()).find(adds_up) {
                places.iter().enumerate().for_each(|(bit, place)| verdicts[*place] = Some(is_in(subset, bit)));
            }
        }
    }
}
