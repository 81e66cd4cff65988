//! Limits the work that continues after the node that asked for it has given up.
//!
//! That node asks again. Without a limit, each retry would run beside the earlier attempts, and slow them down further. With it, a
//! retry waits for its turn, and costs nothing if its connection closes first.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use rondo_ring::NodeId;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The limits of one node.
#[derive(Default)]
pub(crate) struct Turns {
    /// Threads that read the disk for the questions of a peer.
    pub(crate) answers: PerKey<NodeId, 8>,
    /// Complete rounds, by the node that asks and the other replica. A second one would find the same differences.
    pub(crate) rounds: PerKey<(NodeId, NodeId), 1>,
}

/// Allows `AT_ONCE` jobs for each key.
pub(crate) struct PerKey<K, const AT_ONCE: usize>(Mutex<BTreeMap<K, Arc<Semaphore>>>);

impl<K, const AT_ONCE: usize> Default for PerKey<K, AT_ONCE> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<K: Ord, const AT_ONCE: usize> PerKey<K, AT_ONCE> {
    /// Waits for a turn. The job must own the permit, because its caller can be cancelled.
    pub(crate) async fn take(&self, key: K) -> OwnedSemaphorePermit {
        self.of(key).acquire_owned().await.expect("invariant: the semaphore is never closed")
    }

    fn of(&self, key: K) -> Arc<Semaphore> {
        let mut keys = self.0.lock();
        keys.retain(|_, turns| Arc::strong_count(turns) > 1);
        keys.entry(key).or_insert_with(|| Arc::new(Semaphore::new(AT_ONCE))).clone()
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
