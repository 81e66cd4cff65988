//! How repairs and refills treat registers, the keys of linearizable buckets.
//!
//! A repair must not simply copy a register's version, because a majority may never have accepted it. The store
//! therefore reports such a row as *undecided* instead of merging it. This node then *settles* the register: it sends
//! a request to the key's leader, which decides on one version and gives it to all replicas.

use std::sync::Arc;

use bytes::Bytes;
use rondo_ring::{PartitionId, ReplicationFactor};
use rondo_simulation::reached;
use rondo_storage::Key;
use rondo_storage::engine::Durability;

use super::AntiEntropy;
use crate::background::merge::{self, SenderRole};
use crate::request::drive::Driver;

/// Maximum number of registers that are settled at the same time.
const SETTLING_MAX: usize = 32;

impl AntiEntropy {
    /// Merges the rows that another node has sent. Returns how many were new, or `None` if a merge failed. Each row is
    /// a key and an envelope. `sender` says what kind of node they come from, which decides how they are merged.
    ///
    /// Undecided registers are settled in the background. Settling may need the other node's vote, and that node may
    /// be unable to vote until it has this response.
    pub(super) async fn merge_offered(self: &Arc<Self>, rows: Vec<(Bytes, Bytes)>, sender: SenderRole) -> Option<u64> {
        let merged = merge::merge_rows(&self.store, rows, sender, Durability::Fsync).await?;
        self.count_repaired(merged.changed);

        let new_rows = merged.changed + merged.undecided.len() as u64;
        if !merged.undecided.is_empty() {
            let anti_entropy = self.clone();
            rondo_host::spawn(async move { anti_entropy.settle_registers(merged.undecided).await });
        }

        Some(new_rows)
    }

    /// Brings all replicas of these registers to the same version. Each key comes with the counter of the version that
    /// the other node has sent. Returns `None` if this node fails to catch up with one of those counters.
    pub(super) async fn settle_registers(&self, keys: Vec<(Key, u64)>) -> Option<()> {
        let driver = self.registers.get()?;

        for chunk in keys.chunks(SETTLING_MAX) {
            let tasks: Vec<_> = chunk
                .iter()
                .map(|(key, counter)| rondo_host::spawn(driver.clone().settle(key.clone(), *counter)))
                .collect();

            for task in tasks {
                let Ok(Ok(_)) = task.await else { return None };
                reached("registers settled");
            }
        }

        Some(())
    }

    /// Holds new leader elections for the partitions that this node has refilled, in the linearizable buckets with an N
    /// of up to `n_max`. Until then this node's votes must not count, because its disk may have lost a promise to a
    /// leader.
    ///
    /// Returns the partitions whose elections have succeeded. In each of the others, a replica did not respond.
    pub(in crate::background) async fn elect_after_refill(
        &self,
        partitions: &[PartitionId],
        n_max: ReplicationFactor,
    ) -> Vec<PartitionId> {
        match self.registers.get() {
            Some(driver) => driver.elect_after_refill(partitions, n_max).await,
            None => Vec::new(),
        }
    }

    /// Sets the driver through which this file sends requests to the leaders of registers. Its connections belong to
    /// the control thread.
    pub(crate) fn set_registers(&self, registers: Arc<Driver>) {
        // There is one driver for the life of the process.
        let _ = self.registers.set(registers);
    }
}
