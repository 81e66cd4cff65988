//! Encodes the Merkle trees for a file, which spares the next start a scan of all rows. docs/internals/formats.md has
//! the byte tables.
//!
//! A *record* has a header, the tree of each partition, and a checksum. Two numbers in the header, its *label*, say
//! which state of the disk it describes. Records are used in two ways:
//!
//! - A clean shutdown [`save`]s one record. Its label is the data directory's [`HighWaterMark`]: the engine's last
//!   sequence number (`published`) and the highest counter of any dot. So [`load`] accepts the record only if nothing
//!   has been written since.
//! - [`flushed_trees`](super::flushed_trees) appends a record with each flush, for a start after a crash. Its first
//!   record has whole trees. Each later one has the changed leaves, and the previous record's checksum in its label.
//!
//! Each tree is saved with its *counters*: the highest dot counter of each storage instance in the partition. Only a
//! *ready* tree is saved, which is one that covers all rows of its partition.

use std::io::ErrorKind;
use std::path::Path;

use rondo_ring::{PartitionCount, PartitionId};
use xxhash_rust::xxh3::xxh3_64;

use super::merkle::{SavedTree, Trees};
use crate::store::DirectoryError;
use crate::store::directory::high_water_mark::HighWaterMark;
use crate::store::directory::{disk_space, files};
use crate::versions::ActorId;

/// The first bytes of a record, which end with the format number. Since format 3, a tree can have one more counter,
/// under the id 0, which stands for its deleted linearizable keys. Earlier releases would mistake that for a storage
/// instance, so the number makes them reject the record.
const MAGIC: &[u8; 8] = b"RONDODG3";
/// The magic, the two numbers of the label, the number of partitions, and the number of leaves per tree.
const HEADER_BYTES: usize = 8 + 8 + 8 + 4 + 4;

// The first byte of each partition in a record, which says in what form its leaves follow.
/// The tree was not ready, and nothing follows.
const NO_TREE: u8 = 0;
/// All leaves are zero, so none follow.
const ZEROS: u8 = 1;
/// All leaves follow, in order.
const ALL_LEAVES: u8 = 2;
/// Some leaves follow, with their numbers. The others are as in the previous record.
const CHANGED_LEAVES: u8 = 3;
/// Some leaves follow, with their numbers. The others are zero.
const NONZERO_LEAVES: u8 = 4;

/// Records may take at most the free space divided by this.
const FREE_SPACE_DIVISOR: u64 = 4;

/// Which leaves the caller of `encode` wants in a record. Each tree then gets its own form:
///
/// | wanted    | used for                  | form of a tree                                            |
/// |-----------|---------------------------|-----------------------------------------------------------|
/// | `All`     | a clean shutdown          | `ALL_LEAVES`                                              |
/// | `Nonzero` | the first flush of a file | `NONZERO_LEAVES`                                          |
/// | `Changed` | each later flush          | `CHANGED_LEAVES`, or `NONZERO_LEAVES` if they are unknown |
///
/// In all three, a whole tree whose leaves are all zero is `ZEROS`, and a tree that is not ready is `NO_TREE`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SavedLeaves {
    /// Every leaf. Release 0.2 can read only such records.
    All,
    /// The leaves that are not zero.
    Nonzero,
    /// The leaves that have changed since the last record.
    Changed,
}

/// Saves the trees at a clean shutdown.
pub(in crate::store) fn save(path: &Path, trees: &Trees, mark: HighWaterMark) -> Result<(), DirectoryError> {
    let (record, _) = encode(trees, [mark.published, mark.counter], SavedLeaves::All);
    check_room(path, &record)?;
    // Unlike `files::replace`, this does not use the space that is reserved for a full disk.
    files::replace_with_room(path, &record)
}

/// Fails if the records would take much of the free space. Records only save time, whereas without free space the
/// engine could not even delete keys. The trees take up to 10 MiB, which exceeds all the space that the store keeps
/// free on a small volume.
pub(super) fn check_room(path: &Path, records: &[u8]) -> Result<(), DirectoryError> {
    let free_bytes = path.parent().and_then(disk_space::of).map_or(u64::MAX, |(available, _)| available);
    if records.len() as u64 > free_bytes / FREE_SPACE_DIVISOR {
        return Err(DirectoryError::io("write", path)(ErrorKind::StorageFull.into()));
    }
    Ok(())
}

/// Loads the trees that were ready at the last shutdown. `None` if the file is missing, is damaged, or does not belong
/// to this mark.
pub(in crate::store) fn load(path: &Path, partitions: PartitionCount, mark: HighWaterMark) -> Option<Trees> {
    // `false` means that the engine may have objects, so each tree is unbuilt until the record fills it.
    let trees = Trees::new(partitions, false);
    let Ok(Some(content)) = files::read(path) else { return None };

    decode(&mut &content[..], &trees, [mark.published, mark.counter])?;
    Some(trees)
}

/// Returns a record with this label, and its checksum.
///
/// Exporting a tree also resets its list of changed leaves, so the next `Changed` record builds on this one.
pub(super) fn encode(trees: &Trees, label: [u64; 2], leaves: SavedLeaves) -> (Vec<u8>, u64) {
    let mut record = header(trees, label);

    for partition in (0..trees.partitions().get()).map(PartitionId) {
        let saved = match leaves {
            SavedLeaves::All | SavedLeaves::Nonzero => trees.export_whole(partition),
            SavedLeaves::Changed => trees.export_changes(partition),
        };
        match saved {
            Some(tree) => put_tree(&mut record, tree, leaves, trees.leaf_count()),
            None => record.push(NO_TREE),
        }
    }

    let checksum = xxh3_64(&record);
    record.extend(checksum.to_le_bytes());
    (record, checksum)
}

fn put_tree(record: &mut Vec<u8>, tree: SavedTree, saved_leaves: SavedLeaves, leaf_count: usize) {
    // `leaves` has the nonzero leaves if `is_whole`, and otherwise those that have changed.
    let SavedTree { is_whole, leaves, counters } = tree;

    if is_whole && leaves.is_empty() {
        record.push(ZEROS);
    } else if saved_leaves == SavedLeaves::All {
        let mut all = vec![[0; 8]; leaf_count];
        for (number, leaf) in leaves {
            all[number] = leaf.to_le_bytes();
        }
        record.push(ALL_LEAVES);
        record.extend_from_slice(all.as_flattened());
    } else {
        record.push(if is_whole { NONZERO_LEAVES } else { CHANGED_LEAVES });
        record.extend((leaves.len() as u64).to_le_bytes());
        for (number, leaf) in leaves {
            let number = u16::try_from(number).expect("invariant: a tree has at most 2¹⁶ leaves");
            record.extend_from_slice(&number.to_le_bytes());
            record.extend_from_slice(&leaf.to_le_bytes());
        }
    }

    record.extend((counters.len() as u64).to_le_bytes());
    for (actor, counter) in counters {
        record.extend(actor.0.to_le_bytes());
        record.extend(counter.to_le_bytes());
    }
}

/// Takes a record from the front of `rest`, applies it to the trees, and returns its checksum.
///
/// Returns `None` if the record has another label or is damaged. The trees must then be discarded, because a part of
/// the record may have been applied.
pub(super) fn decode(rest: &mut &[u8], trees: &Trees, label: [u64; 2]) -> Option<u64> {
    let record = *rest;
    *rest = rest.strip_prefix(header(trees, label).as_slice())?;

    for partition in 0..trees.partitions().get() {
        let form = *rest.split_off_first()?;
        let saved = if form == NO_TREE { None } else { Some(take_tree(rest, form, trees.leaf_count())?) };
        trees.import(PartitionId(partition), saved);
    }

    let content = &record[..record.len() - rest.len()];
    let checksum = xxh3_64(content);
    (take_u64(rest)? == checksum).then_some(checksum)
}

fn take_tree(rest: &mut &[u8], form: u8, leaf_count: usize) -> Option<SavedTree> {
    let leaves = match form {
        ZEROS => Vec::new(),
        ALL_LEAVES => take_items(rest, leaf_count)?.iter().copied().map(u64::from_le_bytes).enumerate().collect(),
        CHANGED_LEAVES | NONZERO_LEAVES => {
            let items = take_counted_items(rest)?;
            items.iter().map(|item| decode_numbered_leaf(item, leaf_count)).collect::<Option<_>>()?
        }
        _ => return None,
    };

    let counters = take_counted_items(rest)?.iter().map(decode_counter).collect();
    Some(SavedTree { is_whole: form != CHANGED_LEAVES, leaves, counters })
}

/// Decodes a leaf's number (2 bytes) and its value (8 bytes).
fn decode_numbered_leaf(item: &[u8; 10], leaf_count: usize) -> Option<(usize, u64)> {
    let [low, high, leaf @ ..] = *item;
    let number = usize::from(u16::from_le_bytes([low, high]));
    (number < leaf_count).then_some((number, u64::from_le_bytes(leaf)))
}

/// Decodes a storage instance (8 bytes) and its counter (8 bytes).
fn decode_counter(item: &[u8; 16]) -> (ActorId, u64) {
    let both = u128::from_le_bytes(*item);
    (ActorId(both as u64), (both >> 64) as u64)
}

/// Takes a count, and that many items of `N` bytes.
fn take_counted_items<'a, const N: usize>(rest: &mut &'a [u8]) -> Option<&'a [[u8; N]]> {
    let count = usize::try_from(take_u64(rest)?).ok()?;
    take_items(rest, count)
}

fn take_u64(rest: &mut &[u8]) -> Option<u64> {
    Some(u64::from_le_bytes(take_items(rest, 1)?[0]))
}

/// Takes `count` items of `N` bytes.
fn take_items<'a, const N: usize>(rest: &mut &'a [u8], count: usize) -> Option<&'a [[u8; N]]> {
    let bytes = rest.split_off(..count.checked_mul(N)?)?;
    let (items, _) = bytes.as_chunks();
    Some(items)
}

fn header(trees: &Trees, label: [u64; 2]) -> Vec<u8> {
    let mut header = Vec::with_capacity(HEADER_BYTES);
    header.extend(MAGIC);
    header.extend(label.into_iter().flat_map(u64::to_le_bytes));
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
