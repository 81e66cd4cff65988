//! Catching up: before a replica sends a partition to a backup, it fetches the writes that it may have missed.
//!
//! It first merges the hints that any member keeps for the partition. Then it runs an anti-entropy round with each
//! other replica. A replica whose round succeeds is *synced*: this node now has all of its writes. If at least half of
//! the replicas are synced, counting this node, then one of them was part of every majority that acknowledged a write.
//! With N=3, for example, one successful round is enough.
//!
//! A backup can be made without some regions, because they are out of reach. `without` has their names, and their
//! members are not asked. `Backups` is this node's state for all backups, and `self.parts` has the store and the other
//! services that it uses.

use std::collections::BTreeMap;

use rondo_antientropy::RoundOutcome;
use rondo_ring::{Liveness, NodeId, PartitionId, ReplicationFactor, View};
use rondo_storage::engine::Durability;
use rondo_storage::store::PartitionSyncStatus;

use super::{HintCursor, HintedRows, is_replica_of_row};
use crate::background::backup::gaps::{is_in, replicas};
use crate::background::backup::{BackupError, BackupRequest, Backups, PAGE_LIMIT, interrupted, name_of, others};
use crate::background::merge::{self, SenderRole};

impl Backups {
    /// Catches up in these partitions. Returns the synced replicas of each, including this node.
    pub(in crate::background::backup) async fn catch_up(
        &self,
        view: &View,
        partitions: &[PartitionId],
        without: &[String],
    ) -> Result<BTreeMap<PartitionId, Vec<NodeId>>, BackupError> {
        let mut peers = others(view);
        // Leave out the members in the regions of `without`.
        peers.retain(|node| !is_in(view, without, *node));

        // The hints come first, so that a hint that is delivered meanwhile is found among its replica's rows below. In
        // the other order, it could leave its holder before being read, and reach a replica that was already read.
        for &peer in &peers {
            self.merge_hints_from(view, peer, partitions).await?;
        }
        self.merge_hints_from(view, view.this(), partitions).await?;

        let mut synced = BTreeMap::from_iter(partitions.iter().map(|&partition| (partition, vec![view.this()])));
        // A bucket uses the first N of a partition's replicas, so those for the highest N include those of every
        // bucket.
        let n_max = self.parts.buckets.n_max();

        for peer in peers {
            let is_shared = |partition: &PartitionId| view.placement_of(*partition, n_max).read_set().contains(&peer);
            let shared = Vec::from_iter(partitions.iter().copied().filter(is_shared));
            if shared.is_empty() {
                continue;
            }

            // A replica that may have lost acknowledged writes does not count, even if its round has succeeded.
            let has_all = |round: RoundOutcome| round.succeeded && round.sync_status == PartitionSyncStatus::Complete;
            let round = self.parts.anti_entropy.run_complete_round(peer, shared.clone()).await;
            if round.is_some_and(has_all) {
                for partition in shared {
                    synced.entry(partition).or_default().push(peer);
                }
            }
        }

        Ok(synced)
    }

    /// Fails unless the synced replicas have every write that a majority has acknowledged, in buckets of any N.
    pub(in crate::background::backup) fn check_replicas(
        &self,
        view: &View,
        partition: PartitionId,
        synced: &[NodeId],
        without: &[String],
    ) -> Result<(), BackupError> {
        // `in_force` has every N that some bucket has, and `all` is the partition's replicas for one of them.
        for n in self.parts.buckets.in_force() {
            let all = view.placement_of(partition, n).read_set();
            if are_enough_synced(all, synced) {
                continue;
            }

            // The backup may leave out regions that have some of the replicas. It then only needs the writes that a
            // majority has acknowledged within each remaining region. `remaining` has the replicas of those regions,
            // and those of one region are adjacent.
            let remaining = replicas(view, partition, n, without);
            let leaves_some_out = remaining.len() < all.len();
            let mut by_region = remaining.chunk_by(|one, other| view.region(*one) == view.region(*other));
            if leaves_some_out && by_region.all(|in_region| are_enough_synced(in_region, synced)) {
                continue;
            }

            return Err(self.too_few_replicas(view, partition, n, synced));
        }

        Ok(())
    }

    /// The error for a partition with too few synced replicas. It names the replicas that are not synced.
    pub(in crate::background::backup) fn too_few_replicas(
        &self,
        view: &View,
        partition: PartitionId,
        n: ReplicationFactor,
        synced: &[NodeId],
    ) -> BackupError {
        let replicas = view.placement_of(partition, n).read_set();
        let missing = replicas.iter().filter(|replica| !synced.contains(replica));

        BackupError::TooFewReplicas {
            partition: partition.0,
            n: n.get(),
            needed: replicas_needed(replicas.len()),
            missing: missing.map(|&replica| name_of(view, replica)).collect(),
        }
    }

    /// Merges the hints that a member keeps for the replicas of these partitions. With a sloppy quorum, a hint can be
    /// the only remaining copy of an acknowledged write.
    async fn merge_hints_from(&self, view: &View, node: NodeId, partitions: &[PartitionId]) -> Result<(), BackupError> {
        let mut remaining = partitions;
        let mut cursor = None;

        while let Some(&partition) = remaining.first() {
            let Some((partitions_done, page)) = self.fetch_hints(view, node, remaining, cursor).await else {
                // A member that has gone down is skipped, like one that was down from the start.
                if self.view()?.liveness(node) == Liveness::Down {
                    break;
                }
                return Err(interrupted(view, partition, node, "did not report which hints it holds"));
            };

            let HintedRows { mut rows, next } = page;
            // Keep only keys of which this node is a replica. It would receive no deletes for any others.
            rows.retain(|(row, _)| is_replica_of_row(&self.parts.buckets, view, row));
            if !rows.is_empty() {
                // `SenderRole::Any` selects the rules of an ordinary repair.
                let merged = merge::merge_rows(&self.parts.store, rows, SenderRole::Any, Durability::Fsync).await;
                if merged.is_none() {
                    return Err(interrupted(view, partition, view.this(), "cannot store the hints of other nodes"));
                }
            }

            remaining = remaining.get(partitions_done..).unwrap_or_default();
            cursor = next;
        }

        Ok(())
    }

    /// Fetches a page of a member's hints. Also returns how many of the partitions, counted from the first, have no
    /// further hints. The cursors, `from` and the page's `next`, are positions in the first partition that is not done.
    async fn fetch_hints(
        &self,
        view: &View,
        node: NodeId,
        partitions: &[PartitionId],
        from: Option<HintCursor>,
    ) -> Option<(usize, HintedRows)> {
        if node == view.this() {
            return self.own_hints(partitions.to_vec(), from).await;
        }

        // `Hints` is the older request for a single partition, which every release knows.
        if let [only] = *partitions {
            let page = self.ask::<Option<HintedRows>>(node, &BackupRequest::Hints(only, from), PAGE_LIMIT).await??;
            let partitions_done = usize::from(page.next.is_none());
            return Some((partitions_done, page));
        }

        self.ask(node, &BackupRequest::ManyHints(partitions.to_vec(), from), PAGE_LIMIT).await?
    }
}

fn are_enough_synced(replicas: &[NodeId], synced: &[NodeId]) -> bool {
    let count = replicas.iter().filter(|replica| synced.contains(replica)).count();
    count >= replicas_needed(replicas.len())
}

/// How many of a key's replicas must respond, so that each write that a majority has acknowledged is on one of them.
fn replicas_needed(replicas: usize) -> usize {
    replicas.div_ceil(2)
}
