//! Reads that need a replica whose disk was too slow.
//!
//! Such a replica refuses early, so that another one can be asked. If the others are not enough, the read asks it again
//! after a pause, until the deadline. By then the data is often in its page cache.

use rondo_ring::NodeId;

use super::Read;
use crate::Now;
use crate::quorum::Decision;

impl Read {
    /// Records the refusal of a replica that may be able to answer later.
    pub(super) fn on_busy(&mut self, from: NodeId) {
        if let Some(replica) = self.replicas.iter_mut().find(|r| r.node == from && r.is_waiting()) {
            replica.is_busy = !replica.is_fallback;
        }
        self.on_done(from, false);
    }

    /// Returns true if a read that would fail waits instead, because the busy replicas can still save it.
    pub(super) fn waits_for_busy(&mut self, now: Now) -> bool {
        let mut hoped = self.plan.quorum.clone();
        let busy = self.replicas.iter().filter(|r| r.is_busy).inspect(|r| hoped.forgive(r.node)).count();
        let at = self.retry_at.unwrap_or(now + self.timers.retry_pause());
        let waits = busy > 0 && hoped.decision() != Decision::Impossible && at < self.request.deadline;
        self.retry_at = waits.then_some(at);
        waits
    }

    /// Once the pause is over, treats the busy replicas as if they were never asked.
    pub(super) fn forgive_busy(&mut self, now: Now) {
        if self.retry_at.take_if(|at| now >= *at).is_none() {
            return;
        }
        for index in 0..self.replicas.len() {
            if self.replicas[index].is_busy {
                self.plan.quorum.forgive(self.replicas[index].node);
                self.forget_vote(index);
            }
        }
    }
}
