//! The special rules of a read that is the first step of a write.
//!
//! Such a read repairs no replica, because the write carries the merged object to all of them.
//!
//! Any quorum tells the write what it needs, so most such reads ask only the fastest replicas. But no slow replica may
//! delay a write. So once one is late, all others are asked. The budget that limits such extra requests (*hedges*) in
//! ordinary reads does not apply (C9).
//!
//! A batch can have hundreds of writes in progress, which must not each hold a large old value in memory. So their
//! reads are *frugal*: they take only digests from other replicas, and fail as busy if this node's object is large or
//! does not match those digests. The batch then repeats the write as an ordinary request.
//!
//! The read for a conditional write is marked as such. Each replica then records that this node is evaluating a
//! condition on the key, and names any other node that is doing so. Those nodes then take turns.

use rondo_simulation::reached;
use rondo_storage::Key;

use super::{MergedReplies, Read, ReplicaState};
use crate::Actions;
use crate::answer::Failure;

/// The size of the largest object that a frugal read holds.
const FRUGAL_BYTES_MAX: usize = 16 << 10;

/// Which replicas the read before a write asks at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReplicasToAsk {
    /// As many as the quorum needs, and those whose speed is not known yet.
    Fastest,
    /// All whose votes could count.
    All,
}

impl Read {
    /// Makes this the first step of a write.
    pub(crate) fn before_write(self, asks: ReplicasToAsk) -> Self {
        Self { before_write: Some(asks), ..self }
    }

    /// Marks this as the read for a conditional write, so that the key's [evaluators](crate::evaluators) learn of each
    /// other.
    pub(crate) fn for_condition(self) -> Self {
        Self { is_for_condition: true, ..self }
    }

    /// Whether the driver has to send each `Read` as a [`ReadForCondition`](crate::ReplicaRequest::ReadForCondition).
    pub fn is_for_condition(&self) -> bool {
        self.is_for_condition
    }

    /// Makes the read fail as busy rather than hold a large object.
    pub(crate) fn frugal(self) -> Self {
        Self { is_frugal: true, ..self }
    }

    /// Whether the read is frugal, and the objects that it has received exceed the limit.
    pub(super) fn holds_too_much(&self) -> bool {
        self.is_frugal && self.merged.bytes() > FRUGAL_BYTES_MAX
    }

    /// Fails a frugal read as busy. Its objects are freed now, because the read lives on until its last reply arrives.
    pub(super) fn turn_away(&mut self, actions: &mut Actions) {
        self.merged = MergedReplies::default();
        self.answer(Err(Failure::Busy), actions);
    }

    /// Returns the key that is read.
    pub fn key(&self) -> &Key {
        &self.request.key
    }

    /// Sorts the replicas by their speed, with this node first.
    pub(super) fn put_fastest_first(&mut self) {
        let this = self.plan.this;
        self.replicas.sort_by_key(|replica| {
            // The 95th percentile of the replica's read latency, within fixed bounds. An unknown one counts as the
            // highest.
            let latency = self.timers.patience(replica.read_p95);

            // Of equally fast replicas, a node prefers the one whose id follows its own, whatever the key is. So its
            // reads go to the same peers and can be sent together, while different nodes prefer different peers.
            let id_distance = replica.node.0.wrapping_sub(this.0);
            (replica.node != this, replica.liveness, latency, id_distance)
        });
    }

    /// Whether the replica is asked even if the quorum can do without it.
    pub(super) fn is_spare(&self, replica: &ReplicaState) -> bool {
        let is_wanted = match self.before_write {
            None => false,
            // A replica whose speed is unknown has to be asked, or it could never turn out to be fast.
            Some(ReplicasToAsk::Fastest) => replica.read_p95.is_none(),
            Some(ReplicasToAsk::All) => true,
        };
        // `could_use` holds for a replica that was not asked yet, and whose vote could count.
        is_wanted && self.plan.quorum.could_use(replica.node)
    }

    /// Switches to asking all replicas, because one is late. The requests are sent when the read next advances.
    pub(super) fn widen(&mut self) {
        if self.replicas.iter().any(|replica| self.plan.quorum.could_use(replica.node)) {
            reached("hedges before a write");
        }
        self.before_write = Some(ReplicasToAsk::All);
    }
}
