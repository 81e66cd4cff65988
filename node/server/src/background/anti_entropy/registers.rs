//! The registers of linearizable buckets in repairs: a repair copies no version that no majority may have. The leader
//! settles it instead.

use std::sync::Arc;

use bytes::Bytes;
use rondo_ring::{PartitionId, ReplicationFactor};
use rondo_simulation::reached;
use rondo_storage::Key;
use rondo_storage::engine::Durability;

use super::AntiEntropy;
use crate::background::merge::{self, Sender};
use crate::request::drive::Driver;

/// Maximum number of registers that are settled at the same time.
const SETTLING_MAX: usize = 32;

impl AntiEntropy {
    /// Merges rows for another node, and returns how many were new.
    ///
    /// It does not wait until registers are settled: that may need the vote of the other node,
    /// which may have none before this is done.
    pub(super) async fn merge_offered(self: &Arc<Self>, rows: Vec<(Bytes, Bytes)>, sender: Sender) -> Option<u64> {
        let merged = merge::merge_rows(&self.store, rows, sender, Durability::Fsync).await?;
        self.count_repaired(merged.changed);

        let new_rows = merged.changed + merged.undecided.len() as u64;
        if !merged.undecided.is_empty() {
            let exchange = self.clone();
            rondo_host::spawn(async move { exchange.settle(merged.undecided).await });
        }
        Some(new_rows)
    }

    /// Lets all replicas of these registers have the same version. `None` if this node has not reached one of the counters.
    pub(in super::super) async fn settle(&self, keys: Vec<(Key, u64)>) -> Option<()> {
        let registers = self.registers.get()?;
        for some in keys.chunks(SETTLING_MAX) {
            let settling: Vec<_> = some
                .iter()
                .map(|(key, counter)| rondo_host::spawn(registers.clone().settle(key.clone(), *counter)))
                .collect();
            for settled in settling {
                settled.await.ok()?.ok()?;
                reached("registers settled");
            }
        }
        Some(())
    }

    /// Prepares partitions for trust after a refill, in the buckets with up to this N. Returns those that are ready: in the others,
    /// a replica of a linearizable bucket's keys does not answer.
    pub(in super::super) async fn begin_rounds(
        &self,
        partitions: &[PartitionId],
        n_max: ReplicationFactor,
    ) -> Vec<PartitionId> {
        match self.registers.get() {
            Some(registers) => registers.elect_after_refill(partitions, n_max).await,
            None => Vec::new(),
        }
    }

    /// Provides the driver for [`settle`](Self::settle). Its connections belong to the control thread.
    pub(crate) fn set_registers(&self, registers: Arc<Driver>) {
        // There is one driver for the life of the process.
        let _ = self.registers.set(registers);
    }
}
