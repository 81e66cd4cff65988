//! Serves the requests with which replicas agree on the tombstones that can be reaped.
//!
//! A tombstone may go only once every replica has seen it, or a replica that missed it would bring the value back. A
//! partition's first replica, the *leader*, establishes that in three steps. `anti_entropy/answers.rs` passes its
//! requests to the methods here:
//!
//! 1. [`member_report`](AntiEntropy::member_report): every member reports the highest dot counter that it has used, say
//!    500 on n2, and whether it keeps hints, which could still deliver old writes.
//! 2. [`complete_round`](AntiEntropy::complete_round): each replica fetches everything that each other replica has.
//!    Such a full anti-entropy repair is a *complete round*. Afterwards all replicas have n2's writes up to 500.
//! 3. [`join_stable`](AntiEntropy::join_stable): the replicas record that in the partition's *stable context*. They may
//!    then reap n2's tombstones up to 500.

use std::sync::Arc;
use std::time::Duration;

use rondo_antientropy::stability::{self, MemberReport};
use rondo_ring::{NodeId, PartitionId, View};
use rondo_simulation::reached;
use rondo_storage::store::{PartitionSyncStatus, StableContext, WallClock};
use tokio::sync::oneshot;

use crate::background::anti_entropy::AntiEntropy;
use crate::time::SystemClock;

/// The pause while a member waits for writes that are in progress.
const WRITES_PAUSE: Duration = Duration::from_millis(2);

impl AntiEntropy {
    /// Reports this member's write counters, clock and hints, once all writes that have begun by now are done.
    pub(crate) async fn member_report(
        &self,
        view: &Arc<View>,
        from: NodeId,
        partitions: Vec<PartitionId>,
    ) -> MemberReport {
        // A write gets its counter before it is stored. If this node reported 500 while write 500 was still in flight,
        // the replicas could fetch its rows without that write, and yet count it as seen. So read the counters first,
        // and then wait for the writes in flight.
        let counters = self.store().stability().counters_used();
        let earlier_writes = self.store().earlier_writes();
        while !self.store().are_done(earlier_writes) {
            tokio::time::sleep(WRITES_PAUSE).await;
        }

        let now_us = SystemClock.now_us();
        // `slow_repairs` are the peers with which a page of a repair has been in flight for a long time. The leader
        // postpones reaping for them, because a complete round would only send the same rows again.
        let slow_repairs = self.slow_repairs();
        // This runs on a blocking thread. `pair` has the store, and knows the keys that are shared with `from`.
        self.on_disk(view, from, move |pair| {
            stability::member_report(pair, &partitions, counters, now_us, &slow_repairs)
        })
        .await
    }

    /// Fetches all that the replica `peer` has of these partitions, at the request of the leader `from`. Returns true
    /// if that has succeeded, and the peer's own data was complete.
    pub(crate) async fn complete_round(
        self: &Arc<Self>,
        from: NodeId,
        peer: NodeId,
        partitions: Vec<PartitionId>,
    ) -> bool {
        let anti_entropy = self.clone();
        // Only one round with `peer` runs for `from` at a time, so a retry waits for the earlier attempt.
        let permit = self.job_limits.complete_rounds.take((from, peer)).await;

        // The round is a task of its own, so it goes on if the leader stops waiting. The leader's next request then
        // finds less to fetch.
        let round = self.control.spawn(rondo_host::task(async move {
            let _permit = permit;
            anti_entropy.run_complete_round(peer, partitions).await
        }));

        let Ok(Some(outcome)) = round.await else { return false };
        // `sync_status` is what `peer` reports of itself. Unless it is `Complete`, the peer may have lost writes, and
        // the round proves nothing.
        outcome.succeeded && outcome.sync_status == PartitionSyncStatus::Complete
    }

    /// Adds to each partition's stable context, the writes that every replica has seen. Returns whether the result is
    /// on disk.
    ///
    /// `replication` is the leader's value of [`replication_hash`](Self::replication_hash), a hash of the N of all
    /// buckets. The contexts are valid only for that value, because a bucket with a different N has different replicas.
    pub(crate) async fn join_stable(&self, contexts: Vec<(PartitionId, StableContext)>, replication: u64) -> bool {
        // A stable context says that this node has seen certain writes. That stops being true if the node loses rows of
        // the partition, or gives the partition up, and the store then resets the context. `moment` marks the present,
        // so that `join` fails if such a reset happens between here and the write.
        let before_check = self.store().stability().moment();
        if self.replication_hash() != replication {
            return false;
        }
        reached("partitions settled");

        let (sender, joined) = oneshot::channel();
        let done = Box::new(move |result| drop(sender.send(result)));
        if self.store().stability().join(contexts, before_check, done).is_err() {
            return false;
        }

        matches!(joined.await, Ok(Ok(())))
    }
}
