//! Retries a read at replicas that have refused it as busy, because their disk was too slow.
//!
//! Such a replica refuses early, so that another one can be asked. If the other replicas are not enough, the read asks
//! the busy one again after a pause, until the deadline. By then the data is often in its page cache.

use rondo_ring::NodeId;

use super::Read;
use crate::Now;
use crate::quorum::Decision;

impl Read {
    /// Records the refusal of a replica that may be able to answer later. A fallback is not asked again.
    pub(super) fn on_busy(&mut self, from: NodeId) {
        if let Some(index) = self.index_of_awaited(from) {
            let replica = &mut self.replicas[index];
            replica.is_busy = !replica.is_fallback;
        }
        // Until the retry, the replica counts as failed, so that the read turns to the others.
        self.on_failed(from);
    }

    /// Called when the read would otherwise fail. Schedules a retry and returns true if the busy replicas can still
    /// complete the quorum before the deadline.
    pub(super) fn wait_for_busy(&mut self, now: Now) -> bool {
        // Try it on a copy of the tally. `forgive` takes back a replica's failure, so that it can still vote.
        let mut quorum_after_retry = self.plan.quorum.clone();
        let mut has_busy_replica = false;
        for replica in &self.replicas {
            if replica.is_busy {
                quorum_after_retry.forgive(replica.node);
                has_busy_replica = true;
            }
        }

        let retry_at = self.retry_at.unwrap_or(now + self.timers.retry_pause());
        let can_succeed = has_busy_replica && quorum_after_retry.decision() != Decision::Impossible;
        if !can_succeed || retry_at >= self.request.deadline {
            self.retry_at = None;
            return false;
        }

        self.retry_at = Some(retry_at);
        true
    }

    /// Once the pause is over, treats the busy replicas as if they had never been asked.
    pub(super) fn forgive_busy(&mut self, now: Now) {
        let is_due = self.retry_at.is_some_and(|retry_at| now >= retry_at);
        if !is_due {
            return;
        }
        self.retry_at = None;

        for index in 0..self.replicas.len() {
            if self.replicas[index].is_busy {
                self.plan.quorum.forgive(self.replicas[index].node);
                self.forget_vote(index);
            }
        }
    }
}
