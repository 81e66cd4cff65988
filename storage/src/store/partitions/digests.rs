//! Saved Merkle trees, which spare the next start a scan of all rows. Bytes: `docs/internals/formats.md`.
//!
//! A clean shutdown saves one record. It names the high-water mark that it belongs to, and is valid only while that mark says that
//! nothing was written since. [`flushed_trees`](super::flushed_trees) saves a record with each flush, for a start after a crash.

use std::io::ErrorKind;
use std::path::Path;

use rondo_ring::{PartitionCount, PartitionId};
use xxhash_rust::xxh3::xxh3_64;

use super::merkle::{SavedTree, Trees};
use crate::store::DirectoryError;
use crate::store::directory::high_water_mark::HighWaterMark;
use crate::store::directory::{disk_space, files};
use crate::versions::ActorId;

/// Format 3 has the counters of deleted registers. Earlier releases must not take them for those of a storage instance.
const MAGIC: &[u8; 8] = b"RONDODG3";
const HEADER_BYTES: usize = 8 + 8 + 8 + 4 + 4;
/// How the leaves of a partition are saved: not at all, as zeros, all in order, and some with their numbers.
const NO_TREE: u8 = 0;
const ZEROS: u8 = 1;
const ALL_LEAVES: u8 = 2;
const CHANGED_LEAVES: u8 = 3;
const LEAVES_BESIDE_ZEROS: u8 = 4;
/// A record may take this part of the free space.
const FREE_SPACE_SHARE: u64 = 4;

/// What a record has of the trees.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Extent {
    /// Every leaf. Release 0.2 reads only this.
    Dense,
    /// The leaves that are not zero.
    Sparse,
    /// The leaves that have changed since the last record.
    Changes,
}

/// Saves the trees at a clean shutdown.
pub(in crate::store) fn save(path: &Path, trees: &Trees, mark: HighWaterMark) -> Result<(), DirectoryError> {
    let (record, _) = encode(trees, [mark.published, mark.counter], Extent::Dense);
    check_room(path, &record)?;
    files::replace_with_room(path, &record)
}

/// Fails if the records would take much of the free space. They only save time, but without that space the engine could not even
/// delete keys. The trees take up to 10 MiB, which is more than the whole reserve of a small volume.
pub(super) fn check_room(path: &Path, records: &[u8]) -> Result<(), DirectoryError> {
    let free_bytes = path.parent().and_then(disk_space::of).map_or(u64::MAX, |(available, _)| available);
    if records.len() as u64 > free_bytes / FREE_SPACE_SHARE {
        return Err(DirectoryError::io("write", path)(ErrorKind::StorageFull.into()));
    }
    Ok(())
}

/// Loads the trees that were ready. `None` if the file does not belong to this mark or is damaged.
pub(in crate::store) fn load(path: &Path, partitions: PartitionCount, mark: HighWaterMark) -> Option<Trees> {
    let trees = Trees::new(partitions, false);
    decode(&mut &files::read(path).ok()??[..], &trees, [mark.published, mark.counter])?;
    Some(trees)
}

/// Returns a record and its checksum. The `stamp` tells what the record belongs to.
pub(super) fn encode(trees: &Trees, stamp: [u64; 2], extent: Extent) -> (Vec<u8>, u64) {
    let mut content = header(trees, stamp);
    for partition in 0..trees.partitions().get() {
        let Some(SavedTree { is_whole, leaves, counters }) =
            trees.export(PartitionId(partition), extent != Extent::Changes)
        else {
            content.push(NO_TREE);
            continue;
        };
        if is_whole && leaves.is_empty() {
            content.push(ZEROS);
        } else if extent == Extent::Dense {
            content.push(ALL_LEAVES);
            let mut all = vec![[0; 8]; trees.leaf_count()];
            leaves.into_iter().for_each(|(at, leaf)| all[at] = leaf.to_le_bytes());
            content.extend_from_slice(all.as_flattened());
        } else {
            content.push(if is_whole { LEAVES_BESIDE_ZEROS } else { CHANGED_LEAVES });
            content.extend((leaves.len() as u64).to_le_bytes());
            for (at, leaf) in leaves {
                content.extend_from_slice(
                    &u16::try_from(at).expect("invariant: a tree has at most 2¹⁶ leaves").to_le_bytes(),
                );
                content.extend_from_slice(&leaf.to_le_bytes());
            }
        }
        content.extend((counters.len() as u64).to_le_bytes());
        content.extend(counters.iter().flat_map(|(actor, counter)| [actor.0, *counter]).flat_map(u64::to_le_bytes));
    }
    let checksum = xxh3_64(&content);
    content.extend(checksum.to_le_bytes());
    (content, checksum)
}

/// Takes a record from the front of `rest`, applies it to the trees, and returns its checksum. `None` if the record has another
/// stamp or is damaged. The trees are useless then.
pub(super) fn decode(rest: &mut &[u8], trees: &Trees, stamp: [u64; 2]) -> Option<u64> {
    let record = *rest;
    *rest = rest.strip_prefix(header(trees, stamp).as_slice())?;
    for partition in 0..trees.partitions().get() {
        let [form] = take::<1>(rest, 1)?[0];
        let saved = if form == NO_TREE { None } else { Some(take_tree(rest, form, trees.leaf_count())?) };
        trees.import(PartitionId(partition), saved);
    }
    let checksum = xxh3_64(&record[..record.len() - rest.len()]);
    (u64::from_le_bytes(take(rest, 1)?[0]) == checksum).then_some(checksum)
}

fn take_tree(rest: &mut &[u8], form: u8, leaf_count: usize) -> Option<SavedTree> {
    let numbered = |&[low, high, ref leaf @ ..]: &[u8; 10]| {
        let at = usize::from(u16::from_le_bytes([low, high]));
        (at < leaf_count).then(|| (at, u64::from_le_bytes(*leaf)))
    };
    let leaves = match form {
        ZEROS => Vec::new(),
        ALL_LEAVES => take(rest, leaf_count)?.iter().copied().map(u64::from_le_bytes).enumerate().collect(),
        CHANGED_LEAVES | LEAVES_BESIDE_ZEROS => take_counted(rest)?.iter().map(numbered).collect::<Option<_>>()?,
        _ => return None,
    };
    let counter = |&pair: &[u8; 16]| {
        let pair = u128::from_le_bytes(pair);
        (ActorId(pair as u64), (pair >> 64) as u64)
    };
    Some(SavedTree {
        is_whole: form != CHANGED_LEAVES,
        leaves,
        counters: take_counted(rest)?.iter().map(counter).collect(),
    })
}

/// Takes a count, and that many items of `N` bytes.
fn take_counted<'a, const N: usize>(rest: &mut &'a [u8]) -> Option<&'a [[u8; N]]> {
    let count = usize::try_from(u64::from_le_bytes(take(rest, 1)?[0])).ok()?;
    take(rest, count)
}

fn take<'a, const N: usize>(rest: &mut &'a [u8], count: usize) -> Option<&'a [[u8; N]]> {
    Some(rest.split_off(..count.checked_mul(N)?)?.as_chunks().0)
}

fn header(trees: &Trees, stamp: [u64; 2]) -> Vec<u8> {
    let mut header = Vec::with_capacity(HEADER_BYTES);
    header.extend(MAGIC);
    header.extend(stamp.into_iter().flat_map(u64::to_le_bytes));
    header.extend(u32::from(trees.partitions().get()).to_le_bytes());
    header.extend((trees.leaf_count() as u32).to_le_bytes());
    header
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use rondo_ring::Token;

    use super::*;
    use crate::store::partitions::merkle::ReplacedRow;

    #[test]
    fn trees_come_back_for_their_mark_only() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("digests");
        let q = PartitionCount::new(4).unwrap();
        let trees = Trees::new(q, true);
        let row = Bytes::from_static(b"\0\0\0\0\0\0\0\x07a\0b");
        trees.written(Token(7), &row, 1, ReplacedRow::Nothing, Some(9), &[(ActorId(3), 4), (ActorId(1), 2)]);
        trees.fail(PartitionId(3), 0);
        let mark = HighWaterMark { published: 5, counter: 6, clean: true };
        save(&path, &trees, mark).unwrap();

        let loaded = load(&path, q, mark).unwrap();
        for partition in 0..4 {
            assert_eq!(loaded.leaves(PartitionId(partition)), trees.leaves(PartitionId(partition)));
            assert_eq!(loaded.root(PartitionId(partition)), trees.root(PartitionId(partition)));
            assert_eq!(loaded.counters_seen(PartitionId(partition)), trees.counters_seen(PartitionId(partition)));
        }
        assert!(loaded.root(PartitionId(0)).is_some_and(|root| root != 0));
        assert_eq!(loaded.counters_seen(PartitionId(0)), Some(vec![(ActorId(1), 2), (ActorId(3), 4)]));
        assert_eq!(loaded.root(PartitionId(3)), None);

        assert!(load(&path, q, HighWaterMark { published: 4, ..mark }).is_none());
        assert!(load(&path, PartitionCount::new(2).unwrap(), mark).is_none());
        let mut content = std::fs::read(&path).unwrap();
        content[HEADER_BYTES + 3] ^= 1;
        std::fs::write(&path, content).unwrap();
        assert!(load(&path, q, mark).is_none());
    }
}
