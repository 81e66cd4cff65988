//! Holds back reads and listings while their bucket is *fenced*: paused so that its N can change.
//!
//! An empty bucket gets another N in two steps. First every member fences it, so that it stays empty. Then one edit of
//! the catalogue lifts the fence and sets the new N. The members learn of that edit at different times:
//!
//! 1. The bucket changes from N=3 to N=1. n1 has learnt of the edit, and n2 still has the fence.
//! 2. Ann PUTs a key at n1. Its only replica stores it, and she gets a 204.
//! 3. Ann GETs the key at n2. With N=3, it could ask just the two former replicas, and respond with a 404.
//!
//! So a node with a fence cannot know which replicas to ask. It waits until the fence is lifted, and uses the N that is
//! in force then. Even a read with R=1 waits, because it must see a write with W=`all`.
//!
//! A fence normally lasts for a few round trips. But a node that is cut off from the others keeps it until it
//! reconnects. A strict read fails there. A sloppy read prefers an old value to an error, so it goes ahead.

use std::time::Duration;

use rondo_coordinator::{Failure, Now, Outcome, QuorumKind};
use rondo_ring::FirstN;
use rondo_simulation::{mutant, reached};

use super::Driver;
use crate::request::register::without_replicas;

/// How often a waiting read checks whether the fence is gone.
const CHECK_INTERVAL: Duration = Duration::from_millis(10);

impl Driver {
    /// Whether a read may begin at once: the bucket has no fence, and still has the N for which the read was `planned`.
    /// If not, it needs [`n_after_fence`](Self::n_after_fence).
    ///
    /// A `FirstN` is the N that a bucket got while it was empty, which is the N that changes under a fence. Later
    /// changes, of a bucket with data, are in the topology and do not concern this file.
    pub(crate) fn may_read_with(&self, bucket: &str, planned: FirstN) -> bool {
        if mutant("reads for the former N") {
            return true;
        }

        self.buckets.first_n_unless_fenced(bucket) == Some(planned)
    }

    /// Waits until the bucket has no fence, and returns its N.
    ///
    /// A strict read fails if the fence is still there at the deadline. A sloppy read waits for a third of its time,
    /// and then uses the N that this node knows. Either fails if the bucket gets another mode (a new generation) during
    /// the wait, because the read was prepared for the former mode.
    pub(crate) async fn n_after_fence(
        &self,
        bucket: &str,
        planned: FirstN,
        quorum: QuorumKind,
        deadline: Now,
    ) -> Result<FirstN, Failure> {
        reached("reads held back by a fence");

        // The error says that no replica was available, and that the request had no effect.
        let unavailable = without_replicas(planned.n(), Outcome::NotApplied);
        let generation = self.buckets.get(bucket).state.generation;

        let start = self.clock.now();
        let sloppy_wait_end = start + deadline.saturating_sub(start) / 3;

        while self.clock.now() < deadline {
            // The properties are read only once per iteration, so that the fence, the mode and N all come from the same
            // edit.
            let properties = self.buckets.get(bucket);
            if properties.state.generation != generation {
                return Err(unavailable);
            }
            if properties.state.fence.is_none() {
                return Ok(properties.first_n());
            }
            if quorum == QuorumKind::Sloppy && self.clock.now() >= sloppy_wait_end {
                return Ok(properties.first_n());
            }

            tokio::time::sleep(CHECK_INTERVAL).await;
        }

        Err(unavailable)
    }
}
