//! Limits how many anti-entropy jobs this node runs for each peer at the same time.
//!
//! A job continues even if the peer's request times out, and the peer then sends the request again. Without a limit,
//! each retry would run beside the earlier attempts and slow them down further. With the limit, a retry waits for its
//! turn, and costs nothing if its connection closes first.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use rondo_ring::NodeId;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The limits of this node, one for each kind of job.
#[derive(Default)]
pub(crate) struct JobLimits {
    /// Limits the threads that read the disk for the requests of one peer.
    pub(crate) disk_reads: PerKey<NodeId, 8>,
    /// Limits the *complete* rounds of anti-entropy that precede reaping, in which this node fetches everything that
    /// another replica has. The key is the node that requests the round, and the replica with which it is run. A second
    /// round would only find the same differences.
    pub(crate) complete_rounds: PerKey<(NodeId, NodeId), 1>,
}

/// Allows `AT_ONCE` concurrent jobs for each key.
pub(crate) struct PerKey<K, const AT_ONCE: usize>(Mutex<BTreeMap<K, Arc<Semaphore>>>);

impl<K, const AT_ONCE: usize> Default for PerKey<K, AT_ONCE> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<K: Ord, const AT_ONCE: usize> PerKey<K, AT_ONCE> {
    /// Waits for a turn. Move the permit into the job: the request that started the job can be cancelled while the job
    /// still runs, and must not free the turn then.
    pub(crate) async fn take(&self, key: K) -> OwnedSemaphorePermit {
        self.semaphore(key).acquire_owned().await.expect("invariant: the semaphore is never closed")
    }

    fn semaphore(&self, key: K) -> Arc<Semaphore> {
        let mut semaphores = self.0.lock();

        // Each running or waiting job holds a reference to its semaphore, so this forgets the idle keys.
        semaphores.retain(|_, semaphore| Arc::strong_count(semaphore) > 1);

        semaphores.entry(key).or_insert_with(|| Arc::new(Semaphore::new(AT_ONCE))).clone()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_retry_waits_for_the_earlier_job_with_the_same_peer() {
        let turns = PerKey::<_, 1>::default();
        let take = |peer| tokio::time::timeout(Duration::from_secs(10), turns.take(NodeId(peer)));
        let first = take(1).await.unwrap();
        assert!(take(2).await.is_ok());
        assert!(take(1).await.is_err());
        drop(first);
        assert!(take(1).await.is_ok());
        assert_eq!(turns.0.lock().len(), 1, "idle peers are forgotten");
    }
}
