//! Keeps two replicas from evaluating conditions on one key at the same time (C31,
//! docs/internals/requests.md#conditional-writes).
//!
//! All nodes send a conditional write to the same replica, the key's *evaluator*. When that role moves, they learn of
//! it at different times:
//!
//! 1. Node A gives up the role. It is still working on Ann's write, and has read from a majority that the key is
//!    absent.
//! 2. Node B takes over, gets Bob's write, and reads the same.
//! 3. Both create the key.
//!
//! So each replica remembers which nodes have recently read a key for a condition, and tells the next such reader. Any
//! two majorities share a replica, so one of the two evaluators learns of the other. Suppose that B learns of A. B asks
//! A for permission, and then reads again. A gives permission once its own write has reached a majority. A has now
//! heard of B, so its next write asks B in turn.
//!
//! If both ask at once, the write with the lower [`Ticket`] goes first, so neither waits for ever (Ricart and Agrawala,
//! CACM 1981).
//!
//! This is not consensus. Nothing is stored, and an evaluator that does not reply is left out. Each node has one
//! [`Evaluators`], which all its writes share. `put/evaluation.rs` has the steps of a single write.
//!
//! Usually no other evaluator is known, and a write has permission at once. The calls in the example are:
//!
//! ```text
//! where         method           what happens
//! B             take_ticket      Bob's write begins
//! a replica     on_read          B reads the key, and the reply names A
//! B             on_named         B notes A
//! B             permission_for   returns AskFirst, so B asks A
//! A             permits          returns false until Ann's write has finished
//! B             permission_for   returns Granted, after B has read the key again
//! B             finish           Bob's write has reached a majority
//! ```

use std::collections::BTreeMap;
use std::time::Duration;

use rondo_ring::view::NodeList;
use rondo_ring::{NodeId, ReplicationFactor, Token};
use rondo_simulation::mutant;

use crate::Now;

/// An evaluator is remembered for this long. If a write takes longer from its read until a majority has stored it, its
/// node counts as paused, and other evaluators no longer wait for it.
const REMEMBERED_FOR: Duration = Duration::from_secs(5);
/// The most pairs of key and evaluator that are recorded in one such period. If there are more, the period ends early.
const PERIOD_ENTRIES_MAX: usize = 50_000;
/// The most evaluators that a reply names. A key has no more replicas than this, even while its partition moves.
pub(crate) const EVALUATORS_MAX: usize = 2 * ReplicationFactor::MAX as usize;

/// The position of a conditional write in the order of all nodes' writes, like a Lamport clock. A new ticket is higher
/// than every ticket that its node has heard of.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ticket(pub u64);

/// A node that has recently read a key for a condition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Evaluator {
    /// The node.
    pub node: NodeId,
    /// How long ago that read was.
    pub idle: Duration,
}

impl Evaluator {
    fn reading_now(node: NodeId) -> Self {
        Self { node, idle: Duration::ZERO }
    }
}

/// A write that has read its key, and is ready to evaluate its condition.
#[derive(Clone, Debug)]
pub struct Evaluation {
    /// This node.
    pub this: NodeId,
    /// The hash of the key on the ring. Keys with the same token count as one key here, which at worst makes a write
    /// wait.
    pub token: Token,
    /// Nodes that may be evaluators although no read has named them: the other replicas of a partition that has just
    /// moved.
    pub also_ask: NodeList,
    /// The nodes that the write has asked since its last call of `permission_for`. Each has given permission or has
    /// failed to reply, and the write has then read the key again.
    pub asked: NodeList,
    /// Whether the write can still be left to another replica. This matters only if this node is about to stop.
    pub can_hand_over: bool,
}

/// Whether a write may evaluate its condition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EvaluationPermission {
    /// It may. Other evaluators wait for it from now on.
    Granted,
    /// It has to ask other evaluators first.
    AskFirst {
        /// The ticket to ask with.
        ticket: Ticket,
        /// The nodes to ask.
        others: Vec<Evaluator>,
    },
    /// This node is about to stop, so the write goes to another replica.
    Stopping,
}

/// What a node knows of the evaluators of keys, and its own conditional writes that others may have to wait for.
#[derive(Debug, Default)]
pub struct Evaluators {
    recent: RecentEvaluators,
    /// Each entry belongs to a request in progress, so the limit on requests bounds the size.
    own_writes: BTreeMap<(Token, Ticket), OwnWrite>,
    /// The highest ticket that this node has issued or heard of.
    highest_ticket: Ticket,
    is_stopping: bool,
}

/// A conditional write that this node coordinates.
#[derive(Debug, Default)]
struct OwnWrite {
    /// The evaluators that need not be asked again: the `Evaluation::asked` of all its calls of `permission_for`.
    asked: NodeList,
    /// Whether the write has permission to evaluate its condition.
    is_granted: bool,
}

impl Evaluators {
    /// Notes that a node reads a key for a condition. Returns the other nodes that have recently done so.
    pub fn on_read(&mut self, token: Token, reader: NodeId, now: Now) -> Vec<Evaluator> {
        self.recent.note(token, Evaluator::reading_now(reader), now);
        self.recent.other_than(token, reader, now)
    }

    /// Notes the evaluators that a replica has named in its reply to such a read.
    pub fn on_named(&mut self, token: Token, evaluators: &[Evaluator], now: Now) {
        for &evaluator in evaluators {
            self.recent.note(token, evaluator, now);
        }
    }

    /// Returns the ticket for a new write. Call [`finish`](Self::finish) with it when the write is done.
    pub fn take_ticket(&mut self, token: Token) -> Ticket {
        self.highest_ticket = Ticket(self.highest_ticket.0.saturating_add(1));

        // Register the write at once, so that `permits` refuses later tickets. Otherwise this node could permit another
        // node's write with a later ticket, that node would permit this earlier write, and both would go ahead.
        self.own_writes.insert((token, self.highest_ticket), OwnWrite::default());
        self.highest_ticket
    }

    /// Decides whether a write of this node may evaluate its condition now: it may once it has asked every other recent
    /// evaluator of the key. From then until `finish`, `permits` refuses the other evaluators.
    pub fn permission_for(&mut self, ticket: Ticket, evaluation: &Evaluation, now: Now) -> EvaluationPermission {
        let Evaluation { this, token, .. } = *evaluation;

        // A node that has closed its peer port cannot be asked, so no other evaluator would wait for this write.
        if self.is_stopping && evaluation.can_hand_over {
            return EvaluationPermission::Stopping;
        }

        // This node is one of the replicas that the write has read, so it records the read like any other replica.
        let mut others = self.on_read(token, this, now);
        for &node in &evaluation.also_ask {
            let is_listed = others.iter().any(|other| other.node == node);
            if node != this && !is_listed {
                // No replica has reported a read by that node, so it gets the longest idle time.
                others.push(Evaluator { node, idle: REMEMBERED_FOR });
            }
        }

        let write = self.own_writes.entry((token, ticket)).or_default();
        write.asked.extend(&evaluation.asked);
        others.retain(|other| !write.asked.contains(&other.node));

        write.is_granted = others.is_empty();
        if write.is_granted { EvaluationPermission::Granted } else { EvaluationPermission::AskFirst { ticket, others } }
    }

    /// Answers another evaluator, `asker`, which asks whether its write with this ticket may go ahead. Returns false
    /// while a write of this node on the same key has permission, or has an earlier ticket. The asker then asks again.
    pub fn permits(&mut self, this: NodeId, token: Token, (ticket, asker): (Ticket, NodeId), now: Now) -> bool {
        // Record the asker as an evaluator, so that this node's further writes on the key ask it for permission. Raise
        // `highest_ticket`, so that new writes are ordered after the asker's.
        self.recent.note(token, Evaluator::reading_now(asker), now);
        self.highest_ticket = self.highest_ticket.max(ticket);

        let writes_of_key = self.own_writes.range((token, Ticket(0))..=(token, Ticket(u64::MAX)));
        for ((_, own_ticket), write) in writes_of_key {
            // If the tickets are equal, the node ids decide.
            let is_earlier = (*own_ticket, this) < (ticket, asker);
            if write.is_granted || is_earlier {
                return false;
            }
        }
        true
    }

    /// Forgets a write that has reached a majority, has failed, or has gone to another replica.
    pub fn finish(&mut self, token: Token, ticket: Ticket) {
        self.own_writes.remove(&(token, ticket));
    }

    /// Leaves all further conditional writes to the other replicas. A node calls this before it shuts down, because
    /// other evaluators will soon be unable to ask it.
    pub fn stop(&mut self) {
        self.is_stopping = true;
        if mutant("evaluates while it stops") {
            self.is_stopping = false;
        }
    }

    /// Whether [`stop`](Self::stop) was called.
    pub fn is_stopping(&self) -> bool {
        self.is_stopping
    }

    /// Whether another evaluator may have to wait for a write of this node.
    pub fn has_writes(&self) -> bool {
        !self.own_writes.is_empty()
    }
}

/// When each evaluator has last read each key. A `Now` is an instant on this node's monotonic clock.
///
/// There is one map for the current period and one for the previous period. When a period ends, the older map is
/// dropped as a whole, so that no entry has to be expired individually.
#[derive(Debug, Default)]
struct RecentEvaluators {
    current: BTreeMap<(Token, NodeId), Now>,
    previous: BTreeMap<(Token, NodeId), Now>,
    current_since: Now,
}

impl RecentEvaluators {
    fn note(&mut self, token: Token, Evaluator { node, idle }: Evaluator, now: Now) {
        if now >= self.current_since + REMEMBERED_FOR || self.current.len() >= PERIOD_ENTRIES_MAX {
            self.previous = std::mem::take(&mut self.current);
            self.current_since = now;
        }

        // An entry is in only one of the two maps, and keeps the latest time that is known.
        let previous_read_at = self.previous.remove(&(token, node)).unwrap_or_default();
        let read_at = self.current.entry((token, node)).or_insert(previous_read_at);
        let reported_read_at = now.saturating_sub(idle);
        *read_at = reported_read_at.max(*read_at);
    }

    /// Returns the recent evaluators of a key, except for one node.
    fn other_than(&self, token: Token, excluded: NodeId, now: Now) -> Vec<Evaluator> {
        let of_key = (token, NodeId(0))..=(token, NodeId(u128::MAX));
        let entries = self.current.range(of_key.clone()).chain(self.previous.range(of_key));

        let mut others = Vec::new();
        for (&(_, node), &read_at) in entries {
            let idle = now.saturating_sub(read_at);
            if node != excluded && idle < REMEMBERED_FOR {
                others.push(Evaluator { node, idle });
            }
        }

        others.truncate(EVALUATORS_MAX);
        others
    }
}

#[cfg(test)]
mod tests;
