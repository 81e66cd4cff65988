//! The identity of a secondary index on disk, and the row that stores how far it is built or removed.
//!
//! The background work on an index (`upkeep.rs`) goes through a series of [`Phase`]s, a page of rows at a time. It
//! saves its [`Progress`] after each page, and continues from there after a restart. docs/internals/formats.md has the
//! byte tables.
//!
//! An index consists of *entries*, one engine row for each key and value, and one progress row. Their row keys begin
//! with `FIRST_BYTE`, which keeps them apart from the keyspace's other rows, since no bucket name begins with it:
//!
//! ```text
//! entry      FIRST_BYTE     bucket 0 hash   [group]   values of the indexed fields   key
//! progress   FIRST_BYTE 0   bucket 0 hash
//! ```
//!
//! `hash` is that of the index's definition. Everything up to it is the *prefix* of the index's entries.

use std::collections::BTreeMap;

use bytes::Bytes;
use rondo_ring::KeyGroup;
use xxhash_rust::xxh3::xxh3_64;

use super::FIRST_BYTE;
use crate::engine::{Engine, EngineError, Keyspace, Order, Write};
use crate::index::IndexFields;

/// The prefix of the progress rows.
const PROGRESS_PREFIX: [u8; 2] = [FIRST_BYTE, 0];
/// The exclusive end of the progress rows.
const PROGRESS_END: [u8; 2] = [FIRST_BYTE, 1];
/// The number of progress rows that are read at once.
const PAGE_ROWS: usize = 1_024;

/// Identifies an index on a disk. The index's name is not part of it, so renaming an index costs nothing.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct IndexId {
    /// The name of the bucket.
    pub bucket: String,
    /// The indexed fields.
    pub fields: IndexFields,
}

impl IndexId {
    /// The bytes that all entries of this index begin with.
    pub(in crate::store) fn prefix(&self) -> Vec<u8> {
        let definition_hash = xxh3_64(&self.definition_json()).to_be_bytes();
        [&[FIRST_BYTE], self.bucket.as_bytes(), &[0], &definition_hash].concat()
    }

    /// The `[group]` part of an entry. A *grouped* index stores the entries of each group of keys together, so that a
    /// query can search one group. Other indexes pass `None`, and get no bytes.
    pub(in crate::store) fn group_prefix(group: Option<KeyGroup<'_>>) -> Vec<u8> {
        let Some(group) = group else { return Vec::new() };
        let name = group.name();

        // The length keeps a group's entries apart from those of groups whose names begin with its name.
        [&(name.len() as u16).to_be_bytes(), name.as_bytes()].concat()
    }

    fn definition_json(&self) -> Vec<u8> {
        serde_json::to_vec(&self.fields).expect("a definition is JSON")
    }

    /// The write that stores the progress of this index. With `None`, it removes the progress row.
    pub(super) fn progress_write(&self, progress: Option<&Progress>) -> Write {
        // The index's prefix begins with `FIRST_BYTE`, which `PROGRESS_PREFIX` already has.
        let key = [&PROGRESS_PREFIX, &self.prefix()[1..]].concat();
        let value = progress.map(|progress| encode(self, progress));
        Write { keyspace: Keyspace::Names, key: key.into(), value }
    }
}

/// The stages of an index's build, in their order. An index that is dropped or damaged goes back to `Clearing`, which
/// removes its entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Phase {
    /// Any entries that are left from an earlier build are removed.
    #[default]
    Clearing,
    /// The bucket's keys are counted, so that the build can report a percentage.
    Counting,
    /// The main phase: each key that has a value gets its entries. These keys are found by their *names*, the rows that
    /// listings scan.
    Named,
    /// Expired and deleted documents, which have no name, get their entries too. Earlier releases need that, because
    /// they do not add the entries back when an expired document is renewed. From cluster version 9 on, this phase does
    /// nothing.
    Unnamed,
    /// The index is complete, and serves queries.
    Ready,
}

impl Phase {
    const ALL: [Self; 5] = [Self::Clearing, Self::Counting, Self::Named, Self::Unnamed, Self::Ready];

    /// Whether writes keep the entries up to date in this phase.
    pub(super) fn is_maintained(self) -> bool {
        self >= Self::Named
    }
}

/// Where the work on an index continues.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Progress {
    pub(super) phase: Phase,
    /// The last engine row that this phase has processed. Empty at the beginning of a phase.
    pub(super) after: Vec<u8>,
    /// The number of keys that the build has processed.
    pub(super) done: u64,
    /// The number of keys that [`Phase::Counting`] has found.
    pub(super) total: u64,
}

impl Progress {
    /// How much of an unfinished index is built, from 0 to 99.
    pub(super) fn percent(&self) -> u8 {
        let percent = self.done.saturating_mul(100) / self.total.max(1);
        percent.min(99) as u8
    }

    /// The progress at the beginning of the next phase.
    pub(super) fn next_phase(&self) -> Self {
        let phase = Phase::ALL.get(self.phase as usize + 1).copied().unwrap_or(Phase::Ready);
        Self { phase, after: Vec::new(), ..*self }
    }
}

/// Reads the progress of all indexes. A row that cannot be decoded is left out, so its index is built again.
pub(super) fn read_all(engine: &dyn Engine) -> Result<BTreeMap<IndexId, Progress>, EngineError> {
    let mut all = BTreeMap::new();
    let mut from = PROGRESS_PREFIX.to_vec();

    loop {
        let page = engine.scan_part(Keyspace::Names, &from, &PROGRESS_END, Order::Ascending, PAGE_ROWS, usize::MAX)?;
        let Some((last, _)) = page.rows.last() else { return Ok(all) };

        // Appending a zero byte gives the smallest row key after the last one.
        from = [last, &[0][..]].concat();
        all.extend(page.rows.iter().filter_map(|(key, value)| decode(key, value)));
    }
}

/// The value of a progress row. It ends with the index's definition, because the row key has only a hash of it.
fn encode(id: &IndexId, progress: &Progress) -> Bytes {
    let parts: [&[u8]; _] = [
        &[progress.phase as u8],
        &progress.done.to_le_bytes(),
        &progress.total.to_le_bytes(),
        &(progress.after.len() as u16).to_le_bytes(),
        &progress.after,
        &id.definition_json(),
    ];
    parts.concat().into()
}

fn decode(key: &[u8], value: &[u8]) -> Option<(IndexId, Progress)> {
    let bucket = key.strip_prefix(&PROGRESS_PREFIX)?.split(|byte| *byte == 0).next()?;
    let bucket = std::str::from_utf8(bucket).ok()?;

    let (phase, rest) = value.split_first()?;
    let (done, rest) = rest.split_first_chunk()?;
    let (total, rest) = rest.split_first_chunk()?;
    let (after_length, rest) = rest.split_first_chunk()?;
    let (after, definition) = rest.split_at_checked(u16::from_le_bytes(*after_length).into())?;

    let progress = Progress {
        phase: *Phase::ALL.get(usize::from(*phase))?,
        after: after.to_vec(),
        done: u64::from_le_bytes(*done),
        total: u64::from_le_bytes(*total),
    };
    let id = IndexId { bucket: bucket.into(), fields: serde_json::from_slice(definition).ok()? };
    Some((id, progress))
}
