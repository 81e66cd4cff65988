//! Handles the damage that the engine has found, such as a block with a bad checksum.
//!
//! The engine reports damage as a range of rows in one keyspace, and keeps reporting it until the store *gives up* the
//! range, which lets the engine drop what it cannot read. After that, the lost rows simply look absent. So the store
//! must first record what may be lost, in a way that depends on the keyspace:
//!
//! - `Objects`: the affected partitions are *distrusted*: this node's reads of them do not count towards a quorum until
//!   they have been refilled.
//! - `Names`, the rows by which listings find keys: nothing is lost. `name_index.rs` writes the names again from the
//!   objects, and then gives up the range.
//! - `Hints`: a damaged hint can never be delivered. Anti-entropy brings its writes to the target.
//! - `Meta`, the store's own records: the last reports about other nodes' disks, and the promises to the leaders of
//!   registers, are written again from memory. The other records are not essential. At worst, the next start rebuilds
//!   its Merkle trees.
//!
//! Damage to objects or names can leave a secondary index incomplete. Such a range is given up only once the indexes
//! are marked for a new build.
//!
//! `ServingState` has what the store keeps for each partition, such as its Merkle tree and its stable context.

use rondo_ring::{PartitionCount, PartitionId, Token};

use crate::engine::{Damage, Keyspace};
use crate::store::{DirectoryError, ServingState, StoreCore};

impl StoreCore {
    /// Handles all damage that the engine reports. Runs once a second, and also before the first read after a start,
    /// because a damaged commit log may have lost rows, and a read of them would not fail.
    pub(in crate::store) fn handle_damage(&self, serving: &ServingState) -> Result<(), DirectoryError> {
        let damaged_ranges = self.engine.damage();

        let lost = partitions_with_damaged_objects(&damaged_ranges, serving.trees.partitions());
        if !lost.is_empty() {
            self.record_damaged_objects(serving, &lost)?;
        }

        for damage in &damaged_ranges {
            // `name_index.rs` gives up damaged names, once it has written them again. Other ranges go here, as soon as
            // any secondary index that they concern is marked for a new build (`is_ready_to_give_up`). Until then, each tick
            // retries.
            if damage.keyspace != Keyspace::Names && self.indexes.is_ready_to_give_up(damage) {
                self.give_up_range(serving, damage);
            }
        }

        if !lost.is_empty() {
            // The cache must not return an object that the engine has dropped.
            self.writes.value_cache.clear();
        }
        Ok(())
    }

    /// Distrusts partitions with damaged objects, and discards their Merkle trees, which still count the lost rows.
    fn record_damaged_objects(&self, serving: &ServingState, lost: &[PartitionId]) -> Result<(), DirectoryError> {
        tracing::error!(
            partitions = lost.len(),
            "objects are damaged: the other replicas will refill their partitions"
        );
        self.record_loss(serving, lost)?;

        // Wait for the writes in progress, by taking and releasing every key lock. They may build on a lost row, or
        // still use the storage instance that `record_loss` may have replaced.
        self.writes.stripes.wait_for_held_locks();

        for &partition in lost {
            serving.trees.forget(partition);
        }
        // The trees that were saved on disk count the lost rows too.
        if let Some(lifecycle) = &self.lifecycle {
            lifecycle.flushed_trees.discard()?;
        }
        Ok(())
    }

    /// Makes up for the loss of a range, and lets the engine drop it.
    fn give_up_range(&self, serving: &ServingState, damage: &Damage) {
        self.counters.note_damage();

        match damage.keyspace {
            Keyspace::Hints => {
                // As a fallback, this node keeps its own writes only in hints, and a new write normally covers all its
                // earlier ones to the key:
                //
                // 1. It writes x with counter 5, and the hint is damaged after one replica has received it.
                // 2. It writes y with counter 6. If y covered 1 to 5, it would replace x without having seen it.
                //
                // So note that the hints may lack any write up to the present counter. New writes then do not cover
                // those.
                self.writes.stripes.note_hints_lost_upto(self.dots.last_counter());
                // The totals of the hints are now uncertain, until they are counted again.
                self.hints.lose();
            }
            Keyspace::Meta => {
                // Write the essential records again: the reports about other nodes' disks, and the promises.
                self.recovery.peer_disks.save_again();
                if let Err(error) = serving.rounds.write_all_promises(&*self.engine) {
                    // The engine keeps reporting the range, so the next tick tries again.
                    tracing::warn!(%error, "promises to leaders could not be written again");
                    return;
                }
            }
            Keyspace::Objects | Keyspace::Names => {}
        }

        self.engine.give_up(damage);
    }

    /// Records durably that rows of these partitions are lost. Their reads no longer count towards a quorum. If this
    /// node may have coordinated lost writes, it switches to a new storage instance, so that its later dots do not make
    /// those writes count as replaced.
    pub(in crate::store) fn record_loss(
        &self,
        serving: &ServingState,
        partitions: &[PartitionId],
    ) -> Result<(), DirectoryError> {
        let partition_count = serving.trees.partitions();
        // `eligibility` has the partitions whose reads count. `distrust_lost` first saves the new list of distrusted ones.
        self.recovery
            .eligibility
            .distrust_lost(partition_count, partitions, |untrusted| self.save_untrusted(untrusted))?;
        self.dots.replace_instance_if_used(serving, partitions);

        // If the stable context covers an incoming version that the row lacks, a merge drops the version as replaced.
        // That would keep the lost rows from coming back, so the context is not used until the partition is refilled.
        for &partition in partitions {
            serving.stable.suspend(partition);
        }
        Ok(())
    }
}

/// The partitions that may have objects in any of these ranges, sorted.
fn partitions_with_damaged_objects(damaged_ranges: &[Damage], count: PartitionCount) -> Vec<PartitionId> {
    let of_objects = damaged_ranges.iter().filter(|damage| damage.keyspace == Keyspace::Objects);
    let mut partitions: Vec<_> = of_objects.flat_map(|damage| partitions_of(damage, count)).collect();
    partitions.sort_unstable();
    partitions.dedup();
    partitions
}

/// The partitions that may have rows in a damaged range of objects.
fn partitions_of(damage: &Damage, count: PartitionCount) -> impl Iterator<Item = PartitionId> + use<> {
    let first_token = token_of(&damage.first, 0);
    let last_token = match &damage.last {
        Some(last_row) => token_of(last_row, u8::MAX),
        None => Token(u64::MAX),
    };

    let first = count.partition_of(first_token);
    let last = count.partition_of(last_token);
    (first.0..=last.0).map(PartitionId)
}

/// The token at the start of a row key. The bound of a range may be shorter than a token, and is then padded.
fn token_of(row: &[u8], padding: u8) -> Token {
    let mut token = [padding; size_of::<Token>()];
    let length = row.len().min(token.len());
    token[..length].copy_from_slice(&row[..length]);
    Token(u64::from_be_bytes(token))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_of_rows_is_a_range_of_partitions() {
        let partitions = |first: &'static [u8], last: Option<&'static [u8]>| {
            let damage = Damage { keyspace: Keyspace::Objects, first: first.into(), last: last.map(Into::into) };
            partitions_of(&damage, PartitionCount::new(8).unwrap()).map(|partition| partition.0).collect::<Vec<_>>()
        };
        assert_eq!(partitions(b"", None), [0, 1, 2, 3, 4, 5, 6, 7]);
        assert_eq!(partitions(b"\x20", Some(b"\x5f\0\0\0\0\0\0\0a\0b")), [1, 2]);
        assert_eq!(partitions(b"\x40", Some(b"\x5f")), [2]);
    }
}
