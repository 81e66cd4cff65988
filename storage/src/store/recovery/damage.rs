//! Handles damage that the engine has found. The store first records what may be lost, then the engine drops what it
//! cannot read.
//!
//! - `Objects`: this node's reads of the affected partitions do not count until they have been refilled.
//! - `Names`: nothing is lost. `name_index.rs` writes the names again from the objects, then gives the damage up.
//!   Damage of either kind can leave an index of fields incomplete, so it is given up only once those are marked for a new build.
//! - `Hints`: a damaged hint can never be delivered. Anti-entropy brings its writes to the target.
//! - `Meta`: the last reports about other nodes' disks, and the promises to leaders, are written again. If the last
//!   barrier row is lost, the next start rebuilds its Merkle trees. The other records are not essential.

use rondo_ring::{PartitionCount, PartitionId, Token};

use crate::engine::{Damage, Keyspace};
use crate::store::{DirectoryError, ServingState, StoreCore};

impl StoreCore {
    /// Runs once a second, and before the first read after a start: a damaged commit log may have lost rows without a
    /// trace.
    pub(in crate::store) fn handle_damage(&self, serving: &ServingState) -> Result<(), DirectoryError> {
        let found = self.engine.damage();
        let objects = found.iter().filter(|damage| damage.keyspace == Keyspace::Objects);
        let mut lost: Vec<_> = objects.flat_map(|damage| partitions_of(damage, serving.trees.partitions())).collect();
        lost.sort_unstable();
        lost.dedup();
        if !lost.is_empty() {
            tracing::error!(
                partitions = lost.len(),
                "objects are damaged: the other replicas will refill their partitions"
            );
            self.record_loss(serving, &lost)?;
            // Waits for writes that build on an old row or use the previous instance.
            self.writes.stripes.pass();
            lost.iter().for_each(|&partition| serving.trees.forget(partition));
            self.lifecycle.iter().try_for_each(|lifecycle| lifecycle.flushed_trees.discard())?;
        }
        for damage in found.iter().filter(|it| it.keyspace != Keyspace::Names && self.indexes.can_lose(it)) {
            self.counters.note_damage();
            match damage.keyspace {
                Keyspace::Hints => {
                    // The damaged hints may contain writes that this node coordinated as a fallback. Its next dot must
                    // not cover them.
                    self.writes.stripes.forget_hints(self.dots.last_counter());
                    self.hints.lose();
                }
                Keyspace::Meta => {
                    self.recovery.peer_disks.save_again();
                    if let Err(error) = serving.rounds.write_all_promises(&*self.engine) {
                        // The damage stays noted, and is handled again.
                        tracing::warn!(%error, "promises to leaders could not be written again");
                        continue;
                    }
                }
                Keyspace::Objects | Keyspace::Names => {}
            }
            self.engine.give_up(damage);
        }
        if !lost.is_empty() {
            self.writes.value_cache.clear();
        }
        Ok(())
    }

    /// Records that rows of these partitions are lost. Their reads do not count, durably, and no later dot covers the
    /// lost writes.
    pub(in crate::store) fn record_loss(
        &self,
        serving: &ServingState,
        partitions: &[PartitionId],
    ) -> Result<(), DirectoryError> {
        self.recovery
            .eligibility
            .remove(serving.trees.partitions(), partitions, |untrusted| self.save_untrusted(untrusted))?;
        self.dots.forget_instance(serving, partitions);
        partitions.iter().for_each(|partition| serving.stable.suspend(*partition));
        Ok(())
    }
}

/// The partitions that may have rows in a damaged range of objects.
fn partitions_of(damage: &Damage, of: PartitionCount) -> impl Iterator<Item = PartitionId> + use<> {
    let first = of.partition_of(token_of(&damage.first, 0));
    let last = of.partition_of(damage.last.as_ref().map_or(Token(u64::MAX), |last| token_of(last, u8::MAX)));
    (first.0..=last.0).map(PartitionId)
}

/// The token at the start of a row key. A bound may be shorter and is filled up with `missing`.
fn token_of(row: &[u8], missing: u8) -> Token {
    let mut token = [missing; size_of::<Token>()];
    token.iter_mut().zip(row).for_each(|(into, byte)| *into = *byte);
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
