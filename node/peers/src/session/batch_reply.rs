//! Collects the results of the operations in one received batch.
//!
//! Each operation gets a callback that fills its slot, from any thread. The session waits for the slots, and takes the
//! results for its response. A batch of forwarded writes can be answered in several parts (P10), so results can be
//! taken more than once, and each time only the new ones are returned.

use std::sync::Arc;

use parking_lot::Mutex;
use rondo_coordinator::{ReplicaError, ReplyTo};
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

use crate::batch::OpResult;

/// How far one operation has come.
#[derive(Clone)]
enum Slot {
    Running,
    Finished(OpResult),
    /// The result was sent in an earlier response.
    Answered,
}

struct BatchSlots {
    /// One for each operation, in the order of the batch.
    slots: Vec<Slot>,
    /// The number of slots that are `Running`.
    running: usize,
}

/// The results of one batch so far.
pub(super) struct BatchReply {
    state: Mutex<BatchSlots>,
    /// Notified when the last operation finishes.
    complete: Notify,
}

impl BatchReply {
    pub(super) fn new(count: usize) -> Arc<Self> {
        let state = BatchSlots { slots: vec![Slot::Running; count], running: count };
        Arc::new(Self { state: Mutex::new(state), complete: Notify::new() })
    }

    /// Returns the callback for the result of one operation. If it is dropped without being called, the result is
    /// `Lost` (the outcome is unknown), so that the batch does not wait for it any longer.
    pub(super) fn reply_to(self: &Arc<Self>, index: usize) -> ReplyTo {
        let slot = ReplySlot { batch: Arc::clone(self), index };
        Box::new(move |result| slot.batch.fill(slot.index, result))
    }

    /// Records the result of an operation. Only the first result counts, and later ones are ignored.
    pub(super) fn fill(&self, index: usize, result: OpResult) {
        let mut state = self.state.lock();
        if !matches!(state.slots[index], Slot::Running) {
            return;
        }

        state.slots[index] = Slot::Finished(result);
        state.running -= 1;
        if state.running == 0 {
            self.complete.notify_one();
        }
    }

    /// Waits until all operations have finished. Returns false if `until` comes first.
    pub(super) async fn wait_for_all(&self, until: Instant) -> bool {
        let complete = async {
            while self.state.lock().running > 0 {
                self.complete.notified().await;
            }
        };
        timeout_at(until, complete).await.is_ok()
    }

    /// Gives up on the operations that still run.
    pub(super) fn time_out(&self) {
        let count = self.state.lock().slots.len();
        for index in 0..count {
            self.fill(index, Err(ReplicaError::TimedOut));
        }
    }

    /// Whether there is a result that has not been taken yet.
    pub(super) fn has_results(&self) -> bool {
        self.state.lock().slots.iter().any(|slot| matches!(slot, Slot::Finished(_)))
    }

    /// Returns an entry for each operation whose result has not been taken yet, in order. The entry is `None` if
    /// the operation is still running.
    pub(super) fn take_results(&self) -> Vec<Option<OpResult>> {
        let mut state = self.state.lock();
        let mut results = Vec::with_capacity(state.slots.len());

        for slot in &mut state.slots {
            match std::mem::replace(slot, Slot::Answered) {
                Slot::Running => {
                    *slot = Slot::Running;
                    results.push(None);
                }
                Slot::Finished(result) => results.push(Some(result)),
                Slot::Answered => {}
            }
        }
        results
    }
}

/// Owned by the callback of one operation. Dropping it reports `Lost`, which has no effect if the callback was called.
struct ReplySlot {
    batch: Arc<BatchReply>,
    index: usize,
}

impl Drop for ReplySlot {
    fn drop(&mut self) {
        self.batch.fill(self.index, Err(ReplicaError::Lost));
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rondo_coordinator::ReplicaReply;

    use super::*;

    #[tokio::test]
    async fn results_keep_the_order_of_the_operations() {
        let batch_reply = BatchReply::new(3);
        let [first, second, third] = [0, 1, 2].map(|index| batch_reply.reply_to(index));
        third(Err(ReplicaError::NotSent));
        drop(second);
        first(Ok(ReplicaReply::Merged));

        assert!(batch_reply.wait_for_all(Instant::now() + Duration::from_secs(60)).await);
        assert!(matches!(
            batch_reply.take_results()[..],
            [Some(Ok(ReplicaReply::Merged)), Some(Err(ReplicaError::Lost)), Some(Err(ReplicaError::NotSent))]
        ));
    }

    #[tokio::test]
    async fn each_result_is_taken_once_and_what_never_answers_has_timed_out() {
        let batch_reply = BatchReply::new(2);
        let (first, second) = (batch_reply.reply_to(0), batch_reply.reply_to(1));
        first(Ok(ReplicaReply::Merged));

        assert!(!batch_reply.wait_for_all(Instant::now() + Duration::from_millis(1)).await);
        assert!(matches!(batch_reply.take_results()[..], [Some(Ok(ReplicaReply::Merged)), None]));
        assert!(!batch_reply.has_results());

        batch_reply.time_out();
        second(Ok(ReplicaReply::Merged));
        assert!(matches!(batch_reply.take_results()[..], [Some(Err(ReplicaError::TimedOut))]));
    }
}
