//! Hands a request to one node after the other: a write to its coordinator, or a request on a register to its leader.
//!
//! A node must begin within the time that it is given, or refuse. So only the node that was asked last can still begin, and only
//! until it replies or that time is over. What the replies mean differs between the two kinds of requests.

use rondo_ring::view::NodeList;
use rondo_ring::{NodeId, View};
use smallvec::SmallVec;

use crate::Now;
use crate::message::{ReplicaError, ReplicaReply};
use crate::timers::Timers;

/// The nodes that were asked to carry out a request, and those that are left.
#[derive(Debug, Default)]
pub(crate) struct Forwarder {
    /// Nodes that were not asked yet, the next one last.
    pub(crate) candidates: NodeList,
    /// All nodes that were asked, in that order.
    pub(crate) asked: SmallVec<[NodeId; 2]>,
    /// Those that have not replied.
    pub(crate) waiting: SmallVec<[NodeId; 3]>,
    /// When the next node is asked.
    pub(crate) next_ask_at: Now,
    /// The node that may begin the request until then.
    may_begin: Option<NodeId>,
}

/// The times that a forwarded request carries. Both count from when it is sent.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    pub(crate) remaining_ms: u32,
    pub(crate) start_within_ms: u32,
}

impl Forwarder {
    /// Begins with these nodes, in this order. A node that was asked before may still begin.
    pub(crate) fn begin(&mut self, candidates: NodeList) {
        self.asked.clear();
        self.waiting.clear();
        self.replace_candidates(candidates);
    }

    /// Goes on with these nodes, except those that were asked before.
    pub(crate) fn replace_candidates(&mut self, candidates: NodeList) {
        self.candidates = candidates.into_iter().rev().filter(|node| !self.asked.contains(node)).collect();
    }

    /// Notes that the request is sent to a node now, and gives it time according to its distance.
    pub(crate) fn ask(&mut self, to: NodeId, view: &View, timers: &Timers, now: Now, deadline: Now) -> Limits {
        let patience = timers.reaching(view.distance(to)).forward_patience();
        self.asked.push(to);
        self.waiting.push(to);
        (self.may_begin, self.next_ask_at) = (Some(to), now + patience);
        let remaining = deadline.saturating_sub(now);
        let ms = |time: Now| u32::try_from(time.as_millis()).unwrap_or(u32::MAX);
        Limits { remaining_ms: ms(remaining), start_within_ms: ms(remaining.min(patience)) }
    }

    /// Notes a reply. Returns false if none was expected of the node. A request that was lost on its way may still arrive.
    pub(crate) fn take_reply(&mut self, from: NodeId, result: &Result<ReplicaReply, ReplicaError>) -> bool {
        let Some(index) = self.waiting.iter().position(|&node| node == from) else { return false };
        self.waiting.remove(index);
        self.may_begin.take_if(|node| *node == from && matches!(result, Ok(_) | Err(ReplicaError::NotSent)));
        true
    }

    /// Sets when the next node is asked. One that may still begin keeps all of its time.
    pub(crate) fn wait_until(&mut self, at: Now) {
        self.next_ask_at = if self.may_begin() { at.max(self.next_ask_at) } else { at };
    }

    /// Advances the time. Returns whether that of the last node is over.
    pub(crate) fn advance(&mut self, now: Now) -> bool {
        let is_over = now >= self.next_ask_at;
        self.may_begin.take_if(|_| is_over);
        is_over
    }

    /// Whether a node may still begin the request.
    pub(crate) fn may_begin(&self) -> bool {
        self.may_begin.is_some()
    }
}
