//! The read that is the first step of a write. It repairs no replica, because the write takes the merged object to all of them.
//!
//! Any quorum tells the write what it needs, so most such reads ask only the fastest replicas. But no slow replica may delay a write.
//! So once one is late, all others are asked, and the budget of C9 does not hold that back.
//!
//! A batch has hundreds of extra lines in progress, which must not each hold a large old value. Their reads are *frugal*: they take
//! only digests from other replicas, and fail as busy if this node's object is large or is not the one that those stand for.

use rondo_simulation::reached;
use rondo_storage::Key;

use super::{MergedReplies, Read, Replica};
use crate::Actions;
use crate::answer::Failure;

/// The size of the largest object that a frugal read holds.
const FRUGAL_BYTES_MAX: usize = 16 << 10;

/// Which replicas the read before a write asks at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Asks {
    /// As many as the quorum needs, and those whose speed is not known yet.
    Fastest,
    /// All whose votes could count.
    All,
}

impl Read {
    /// Makes this the first step of a write.
    pub(crate) fn before_write(self, asks: Asks) -> Self {
        Self { before_write: Some(asks), ..self }
    }

    /// Makes this a read by which the [evaluators](crate::evaluators) of its key learn of each other.
    pub(crate) fn for_condition(self) -> Self {
        Self { is_for_condition: true, ..self }
    }

    /// Whether the driver has to send each `Read` as a [`ReadForCondition`](crate::ReplicaRequest::ReadForCondition).
    pub fn is_for_condition(&self) -> bool {
        self.is_for_condition
    }

    pub(crate) fn frugal_if(self, is_frugal: bool) -> Self {
        Self { is_frugal, ..self }
    }

    pub(super) fn holds_too_much(&self) -> bool {
        self.is_frugal && self.merged.bytes() > FRUGAL_BYTES_MAX
    }

    /// Ends a frugal read. It lets go of its objects now, because replies may be outstanding for long.
    pub(super) fn turn_away(&mut self, actions: &mut Actions) {
        self.merged = MergedReplies::default();
        self.answer(Err(Failure::Busy), actions);
    }

    /// Returns the key that is read.
    pub fn key(&self) -> &Key {
        &self.request.key
    }

    /// Sorts the replicas by their speed. Of equally fast ones, a node prefers the next after its own id, whatever the key is. So
    /// its reads share batches, and each node gets those of another one.
    pub(super) fn put_fastest_first(&mut self) {
        let (this, timers) = (self.plan.this, &self.timers);
        let order = |r: &Replica| (r.liveness, timers.patience(r.read_p95), r.node.0.wrapping_sub(this.0));
        self.replicas.sort_by_key(|replica| (replica.node != this, order(replica)));
    }

    /// Whether the replica is asked even if the quorum can do without it. One that was never asked would never turn out to be fast.
    pub(super) fn is_spare(&self, replica: &Replica) -> bool {
        let is_wanted = match self.before_write {
            None => false,
            Some(Asks::Fastest) => replica.read_p95.is_none(),
            Some(Asks::All) => true,
        };
        is_wanted && self.plan.quorum.could_use(replica.node)
    }

    /// Turns to all replicas, because one is late.
    pub(super) fn widen(&mut self) {
        if self.replicas.iter().any(|replica| self.plan.quorum.could_use(replica.node)) {
            reached("hedges before a write");
        }
        self.before_write = Some(Asks::All);
    }
}
