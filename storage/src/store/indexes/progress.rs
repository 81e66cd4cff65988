//! How far an index is built or removed, and the row that stores this. Byte table: `docs/internals/formats.md`.

use std::collections::BTreeMap;

use bytes::Bytes;
use rondo_ring::KeyGroup;
use xxhash_rust::xxh3::xxh3_64;

use super::FIRST_BYTE;
use crate::engine::{Engine, EngineError, Keyspace, Order, Write};
use crate::index::IndexFields;

/// The beginning of the rows with the progress.
const PROGRESS: [u8; 2] = [FIRST_BYTE, 0];
/// The number of such rows that are read at once.
const PAGE_ROWS: usize = 1_024;

/// An index on a disk. Its name does not matter there, so renaming it costs nothing.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct IndexId {
    /// The name of the bucket.
    pub bucket: String,
    /// The fields.
    pub fields: IndexFields,
}

impl IndexId {
    /// The beginning of its entries.
    pub(in crate::store) fn head(&self) -> Vec<u8> {
        [&[FIRST_BYTE], self.bucket.as_bytes(), &[0], &xxh3_64(&self.json()).to_be_bytes()].concat()
    }

    /// What follows the head in the entries of a group. The length keeps each group apart from those that begin with its name.
    pub(in crate::store) fn part_of(group: Option<KeyGroup<'_>>) -> Vec<u8> {
        let part = |name: &str| [&(name.len() as u16).to_be_bytes(), name.as_bytes()].concat();
        group.map(KeyGroup::name).map(part).unwrap_or_default()
    }

    fn json(&self) -> Vec<u8> {
        serde_json::to_vec(&self.fields).expect("a definition is JSON")
    }

    /// The write that stores the progress, or removes it.
    pub(super) fn note(&self, progress: Option<&Progress>) -> Write {
        let value = progress.map(|Progress { phase, after, done, total }| {
            let length = (after.len() as u16).to_le_bytes();
            [&[*phase as u8][..], &done.to_le_bytes(), &total.to_le_bytes(), &length, after, &self.json()].concat()
        });
        let key = [&PROGRESS, &self.head()[1..]].concat();
        Write { keyspace: Keyspace::Names, key: key.into(), value: value.map(Bytes::from) }
    }
}

/// The stages of an index, in their order. One that is dropped or damaged goes back to the first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Phase {
    /// Entries of an earlier time are removed.
    #[default]
    Clearing,
    /// The keys of the bucket are counted, for the percentage.
    Counting,
    /// The keys in the index of names get their entries.
    Named,
    /// Before cluster version 9, expired and deleted documents do so too, although they have no name.
    Unnamed,
    Ready,
}

impl Phase {
    const ALL: [Self; 5] = [Self::Clearing, Self::Counting, Self::Named, Self::Unnamed, Self::Ready];

    /// Whether writes keep the entries up to date.
    pub(super) fn is_maintained(self) -> bool {
        self >= Self::Named
    }
}

/// Where the work on an index goes on.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Progress {
    pub(super) phase: Phase,
    /// The last row of the engine that this phase has dealt with. Empty at its beginning.
    pub(super) after: Vec<u8>,
    /// The number of keys that the build has dealt with, and the number that were counted before.
    pub(super) done: u64,
    pub(super) total: u64,
}

impl Progress {
    /// 0 to 99.
    pub(super) fn percent(&self) -> u8 {
        (self.done.saturating_mul(100) / self.total.max(1)).min(99) as u8
    }

    /// The beginning of the next phase.
    pub(super) fn next_phase(&self) -> Self {
        let phase = Phase::ALL.get(self.phase as usize + 1).copied().unwrap_or(Phase::Ready);
        Self { phase, after: Vec::new(), ..*self }
    }
}

/// Reads the progress of all indexes. A row that cannot be decoded is left out, so its index is built again.
pub(super) fn read_all(engine: &dyn Engine) -> Result<BTreeMap<IndexId, Progress>, EngineError> {
    let (mut all, mut from) = (BTreeMap::new(), PROGRESS.to_vec());
    loop {
        let rows =
            engine.scan_part(Keyspace::Names, &from, &[FIRST_BYTE, 1], Order::Ascending, PAGE_ROWS, usize::MAX)?.rows;
        let Some((last, _)) = rows.last() else { return Ok(all) };
        from = [last, &[0][..]].concat();
        all.extend(rows.iter().filter_map(|(key, value)| decode(key, value)));
    }
}

fn decode(key: &[u8], value: &[u8]) -> Option<(IndexId, Progress)> {
    let bucket = std::str::from_utf8(key.strip_prefix(&PROGRESS)?.split(|byte| *byte == 0).next()?).ok()?;
    let (phase, rest) = value.split_first()?;
    let (done, rest) = rest.split_first_chunk()?;
    let (total, rest) = rest.split_first_chunk()?;
    let (length, rest) = rest.split_first_chunk()?;
    let (after, fields) = rest.split_at_checked(u16::from_le_bytes(*length).into())?;
    let (done, total) = (u64::from_le_bytes(*done), u64::from_le_bytes(*total));
    let progress = Progress { phase: *Phase::ALL.get(usize::from(*phase))?, after: after.to_vec(), done, total };
    Some((IndexId { bucket: bucket.into(), fields: serde_json::from_slice(fields).ok()? }, progress))
}
