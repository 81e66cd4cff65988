//! Handles the damage that the engine has found, such as a block with a bad checksum. The engine reports it as a range
//! of rows in one keyspace. The store first records what may be lost, and then *gives up* the range, which lets the
//! engine drop what it cannot read. The consequences depend on the keyspace:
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
            // `can_lose` is false while a secondary index has yet to be marked for a new build.
            if damage.keyspace != Keyspace::Names && self.indexes.can_lose(damage) {
                self.give_up_range(serving, damage);
            }
        }

        if !lost.is_empty() {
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

        // Take and release every key lock. That waits for the writes that build on a lost row, or still use the storage
        // instance that `record_loss` may have replaced.
        self.writes.stripes.pass();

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
                // The damaged hints may contain writes that this node coordinated as a fallback. A dot stands for all
                // earlier writes of its storage instance to the key, so the next one must not cover them, or they would
                // count as replaced.
                self.writes.stripes.forget_hints(self.dots.last_counter());
                // The totals of the hints are now uncertain, until they are counted again.
                self.hints.lose();
            }
            Keyspace::Meta => {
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
        self.recovery.eligibility.remove(partition_count, partitions, |untrusted| self.save_untrusted(untrusted))?;
        self.dots.forget_instance(serving, partitions);

        // With its stable context, a partition that lacks writes would take the missing versions for replaced ones.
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
