//! Saves the Merkle trees at a clean shutdown for the next start.
//!
//! The file names the high-water mark that it belongs to. It is valid only while that mark says that the shutdown was
//! clean, so that nothing was written since. Otherwise a scan rebuilds the trees, which is slower but always correct.

use std::path::Path;

use rondo_ring::PartitionCount;
use xxhash_rust::xxh3::xxh3_64;

use super::merkle::{SavedTree, Trees};
use crate::store::DirectoryError;
use crate::store::directory::files;
use crate::store::directory::high_water_mark::HighWaterMark;
use crate::versions::ActorId;

/// Format 3 has the counters of deleted registers. Earlier releases must not take them for those of a storage instance.
const MAGIC: &[u8; 8] = b"RONDODG3";
const HEADER_BYTES: usize = 8 + 8 + 8 + 4 + 4;

/// Saves the trees. Format: magic, the mark's published number and counter, Q, leaves per partition; for each partition
/// 0 (not ready), or 1 (all leaves are zero) or 2 and its leaves, then the number of storage instances, and each with its
/// highest counter; xxh3-64 of all that. Little-endian.
pub(in crate::store) fn save(path: &Path, trees: &Trees, mark: HighWaterMark) -> Result<(), DirectoryError> {
    let mut content = header(trees, mark);
    for tree in trees.export() {
        let Some(SavedTree { leaves, counters }) = tree else {
            content.push(0);
            continue;
        };
        content.push(if leaves.is_empty() { 1 } else { 2 });
        content.extend(leaves.iter().flat_map(|leaf| leaf.to_le_bytes()));
        content.extend((counters.len() as u64).to_le_bytes());
        content.extend(counters.iter().flat_map(|(actor, counter)| [actor.0, *counter]).flat_map(u64::to_le_bytes));
    }
    content.extend(xxh3_64(&content).to_le_bytes());
    files::replace(path, &content)
}

/// Loads the trees that were ready. `None` if the file does not belong to this mark or is damaged.
pub(in crate::store) fn load(path: &Path, partitions: PartitionCount, mark: HighWaterMark) -> Option<Trees> {
    let content = files::read(path).ok()??;
    let (content, checksum) = content.split_last_chunk::<8>()?;
    if u64::from_le_bytes(*checksum) != xxh3_64(content) {
        return None;
    }
    let trees = Trees::new(partitions, false);
    let mut rest = content.strip_prefix(header(&trees, mark).as_slice())?;
    let mut imported = Vec::new();
    for _ in 0..partitions.get() {
        let (tag, after) = rest.split_first()?;
        rest = after;
        imported.push(match tag {
            0 => None,
            tag => {
                let leaves = take_numbers(&mut rest, if *tag == 1 { 0 } else { trees.leaf_count() })?;
                let count = usize::try_from(*take_numbers(&mut rest, 1)?.first()?).ok()?;
                let numbers = take_numbers(&mut rest, count.checked_mul(2)?)?;
                let counters = numbers.as_chunks::<2>().0.iter().map(|[actor, counter]| (ActorId(*actor), *counter));
                Some(SavedTree { leaves, counters: counters.collect() })
            }
        });
    }
    trees.import(imported);
    Some(trees)
}

fn take_numbers(rest: &mut &[u8], count: usize) -> Option<Vec<u64>> {
    let (numbers, after) = rest.split_at_checked(count.checked_mul(8)?)?;
    *rest = after;
    Some(numbers.as_chunks::<8>().0.iter().map(|number| u64::from_le_bytes(*number)).collect())
}

fn header(trees: &Trees, mark: HighWaterMark) -> Vec<u8> {
    let mut header = Vec::with_capacity(HEADER_BYTES);
    header.extend(MAGIC);
    header.extend(mark.published.to_le_bytes());
    header.extend(mark.counter.to_le_bytes());
    header.extend(u32::from(trees.partitions().get()).to_le_bytes());
    header.extend((trees.leaf_count() as u32).to_le_bytes());
    header
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use rondo_ring::{PartitionId, Token};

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
