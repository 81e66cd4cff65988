//! Hands a request to one node after the other: a write to its coordinator, or a request on a register to its leader.
//!
//! A node must begin within the time that it is given, or refuse. So only the node that was asked last can still begin, and only
//! until it replies or that time is over. What the replies mean differs between the two kinds of requests.
//!
//! A node keeps its turn for as long as a successor would need its vote (C22).
//!
//! A leader, and the judge of a condition, must be the same for all nodes. Such a *common* node also keeps its turn for as long as the
//! [pace](crate::pace) of the other replicas explains its delay. If its time to begin was too short, it is asked again.
//!
//! The first attempt is *brief*: its node has only the failover delay to begin. So the next node can be asked that early if the first
//! one has stalled (C20). A node that is merely late refuses the brief attempt, and is asked again with the full time.

use rondo_ring::view::NodeList;
use rondo_ring::{NodeId, View};
use rondo_simulation::{mutant, reached};
use rondo_storage::Key;
use smallvec::SmallVec;

use crate::Now;
use crate::fitness::Fitness;
use crate::message::{ReplicaError, ReplicaReply};
use crate::pace::{Awaited, Measure, PACE_MAX, STALL_CHECK_INTERVAL};
use crate::plan::{Plan, Votes};
use crate::timers::{CLIENT_PATIENCE_MIN, Timers};

/// How often a common node is asked in a row.
const ASKS_MAX: u8 = 4;

/// The nodes that were asked to carry out a request, and those that are left.
#[derive(Debug, Default)]
pub(crate) struct Forwarder {
    /// Nodes that were not asked yet, the next one last.
    pub(crate) candidates: NodeList,
    /// All nodes that were asked, in that order.
    pub(crate) asked: SmallVec<NodeId, 2>,
    /// Those that have not replied.
    pub(crate) waiting: SmallVec<NodeId, 3>,
    /// When the next node is asked.
    pub(crate) next_ask_at: Now,
    /// The node that may begin the request until then.
    may_begin: Option<NodeId>,
    /// When the next node would be asked if the other replicas were quick.
    due_at: Now,
    /// Whether all nodes must choose the same one.
    pub(crate) seeks_common_node: bool,
    /// The votes that the node needs which carries out the request.
    pub(crate) votes: Votes,
    /// The node that was asked last.
    turn: Option<ForwardAttempt>,
    /// Whether the next attempt may be brief.
    pub(crate) may_be_brief: bool,
    /// Set while the last attempt is a brief one.
    brief: Option<BriefAttempt>,
}

/// An attempt whose node has only the failover delay to begin.
#[derive(Clone, Copy, Debug)]
struct BriefAttempt {
    node: NodeId,
    begin_until: Now,
    /// When to check next whether the node has stalled.
    check_at: Now,
}

/// The time in which one node has the request.
#[derive(Clone, Copy, Debug)]
struct ForwardAttempt {
    node: NodeId,
    began: Now,
    asks: u8,
    /// How long the turn lasts if the other replicas are quick.
    patience: Now,
    /// How long it lasts because a successor would be no quicker.
    excused: Now,
    compare_at: Now,
    interval: Now,
}

/// How a node has failed a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Setback {
    /// The request has come too late. After a stall of either node, it only seems so.
    Expired,
    /// The node has not got its votes, or its store was not ready in time.
    Unfinished,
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

        // The reply of that node is no longer awaited, so only its time to begin is left of its turn.
        self.turn = None;
        self.next_ask_at = self.due_at;
    }

    /// Goes on with these nodes, except those that were asked before.
    pub(crate) fn replace_candidates(&mut self, candidates: NodeList) {
        self.candidates = candidates.into_iter().rev().filter(|node| !self.asked.contains(node)).collect();
    }

    /// Notes that the request is sent to a node now, and gives it time according to its distance.
    pub(crate) fn ask(&mut self, to: NodeId, view: &View, timers: &Timers, now: Now, deadline: Now) -> Limits {
        let timers = timers.reaching(view.distance(to));
        let mut patience = timers.forward_patience();
        let is_brief = std::mem::take(&mut self.may_be_brief) && !self.candidates.is_empty();
        let delay = timers.failover_delay(view).filter(|_| is_brief);
        self.brief = delay.map(|delay| BriefAttempt { node: to, begin_until: now + delay, check_at: now + delay });

        // Only a common node is compared with the pace of the other replicas, which takes a while to measure.
        let (compare_at, interval) = match self.seeks_common_node {
            true => (now + patience / 2, timers.comparison_interval()),
            false => (now + patience, timers.retry_pause()),
        };
        let new = ForwardAttempt { node: to, began: now, asks: 0, patience, excused: Now::ZERO, compare_at, interval };
        let turn = self.turn.filter(|turn| turn.node == to).unwrap_or(new);
        self.turn = Some(ForwardAttempt { asks: turn.asks.saturating_add(1), compare_at, ..turn });

        // Not at first: if the node hangs, no other one can be asked before this time is over.
        patience = patience.max(turn.excused.min(CLIENT_PATIENCE_MIN));

        self.asked.push(to);
        self.waiting.push(to);
        (self.may_begin, self.due_at, self.next_ask_at) = (Some(to), now + patience, now + patience);
        let remaining = deadline.saturating_sub(now);
        let ms = |time: Now| u32::try_from(time.as_millis()).unwrap_or(u32::MAX);
        Limits { remaining_ms: ms(remaining), start_within_ms: ms(remaining.min(delay.unwrap_or(patience))) }
    }

    /// Notes a reply. Returns false if none was expected of the node. A request that was lost on its way may still arrive.
    pub(crate) fn take_reply(&mut self, from: NodeId, result: &Result<ReplicaReply, ReplicaError>) -> bool {
        let Some(index) = self.waiting.iter().position(|&node| node == from) else { return false };
        self.waiting.remove(index);
        if self.may_begin == Some(from) {
            if let (Some(brief), Err(_)) = (self.brief, result) {
                self.due_at = brief.begin_until;
            }
            self.next_ask_at = self.due_at;
        }
        self.may_begin.take_if(|node| *node == from && matches!(result, Ok(_) | Err(ReplicaError::NotSent)));
        true
    }

    /// Sets when the next node is asked. One that may still begin keeps all of its time.
    pub(crate) fn wait_until(&mut self, at: Now) {
        (self.due_at, self.next_ask_at) =
            if self.may_begin() { (at.max(self.due_at), at.max(self.next_ask_at)) } else { (at, at) };
    }

    /// The turn of a node whose reply is outstanding, and which was not passed over.
    fn open_turn(&self) -> Option<ForwardAttempt> {
        self.turn.filter(|turn| self.may_begin == Some(turn.node) && self.waiting.contains(&turn.node))
    }

    /// The brief attempt, while its reply is outstanding and its node was not passed over.
    fn open_brief(&self) -> Option<BriefAttempt> {
        self.brief.filter(|brief| self.may_begin == Some(brief.node) && self.waiting.contains(&brief.node))
    }

    /// Ends the time of a node that has stalled and can no longer begin. `view` is the newest one.
    pub(crate) fn pass_over_stalled(&mut self, plan: &Plan, view: &View, now: Now) {
        let Some(brief) = self.open_brief().filter(|brief| now >= brief.check_at) else { return };
        assert!(now >= brief.begin_until, "C20: only one node at a time may begin a request");
        if plan.passes_over(brief.node, self.votes, view) {
            reached("stalled nodes passed over");
            self.turn = None;
            self.due_at = now;
            self.next_ask_at = now;
        }
    }

    /// When [`compare`](Self::compare) and [`pass_over_stalled`](Self::pass_over_stalled) are to be called next. [`Now::MAX`] if there is no need.
    pub(crate) fn compare_at(&self) -> Now {
        let check_at = self.open_brief().map_or(Now::MAX, |brief| brief.check_at);
        self.open_turn().map_or(check_at, |turn| turn.compare_at.min(check_at))
    }

    /// Lets a late node keep its turn if a successor would be no quicker. Call it before [`advance`](Self::advance).
    pub(crate) fn compare(&mut self, key: &Key, plan: &Plan, measure: Measure<'_>, now: Now) {
        let Some(turn) = self.open_turn() else { return };

        // Probes cost messages and syncs, which the early wake-ups of a brief attempt must not cause.
        let is_early = self.brief.is_some() && now < turn.compare_at.min(self.next_ask_at);
        if !is_early {
            (measure.probe)(key, turn.node, &self.compared_with(turn.node, plan, measure.view));
        }

        let excused = self.excused(turn.node, plan, measure);
        self.turn = Some(ForwardAttempt { excused, ..turn });
        self.next_ask_at = self.due_at.max(turn.began + excused).max(now.min(self.next_ask_at));
    }

    /// The peers whose pace may excuse this node.
    fn compared_with(&self, node: NodeId, plan: &Plan, view: &View) -> NodeList {
        let mut peers = plan.reachable_in_write_set();
        peers.retain(|peer| self.seeks_common_node && *peer != node && Fitness::of(*peer, view).can_vote());
        peers
    }

    /// For how long a node may have the request, beyond what a quick node gets.
    fn excused(&self, node: NodeId, plan: &Plan, Measure { view, pace_of, .. }: Measure<'_>) -> Now {
        let is_needed = plan.needs(node, self.votes, view);
        match (is_needed, view.is_silent(node)) {
            (true, false) => Awaited::Request.limit(PACE_MAX),
            // It may have paused. But if only the link from this node is broken, another replica can still get its vote.
            (true, true) => CLIENT_PATIENCE_MIN,
            (false, false) if self.seeks_common_node => Awaited::Request.limit(plan.pace_without(node, view, pace_of)),
            (false, _) => Now::ZERO,
        }
    }

    /// Makes a node that has just failed a brief attempt the next candidate again, because it may have lacked only the time. Returns
    /// whether it has.
    pub(crate) fn repeat_brief(&mut self, from: NodeId) -> bool {
        let is_again = self.brief.take_if(|brief| brief.node == from).is_some();
        if is_again {
            reached("brief attempts repeated");
            self.asked.pop();
            self.candidates.push(from);
        }
        is_again
    }

    /// Makes a common node that has just replied the next candidate again, if another replica would do no better. Returns whether
    /// it has.
    pub(crate) fn ask_again(&mut self, from: NodeId, setback: Setback, now: Now) -> bool {
        if self.repeat_brief(from) {
            return true;
        }
        if !self.seeks_common_node {
            return false;
        }
        let is_due = |turn: &ForwardAttempt| match setback {
            Setback::Expired => now < turn.began + turn.patience.max(turn.excused) && !mutant("takes slow for silent"),
            Setback::Unfinished => turn.excused > turn.patience && now < turn.began + turn.excused,
        };
        let is_again = self.turn.is_some_and(|turn| turn.node == from && turn.asks < ASKS_MAX && is_due(&turn));
        self.candidates.extend(is_again.then_some(from));
        is_again
    }

    /// Advances the time. Returns whether that of the last node is over.
    pub(crate) fn advance(&mut self, now: Now) -> bool {
        if let Some(turn) = self.turn.as_mut().filter(|turn| now >= turn.compare_at) {
            turn.compare_at = now + turn.interval;
        }
        if let Some(brief) = self.brief.as_mut().filter(|brief| now >= brief.check_at) {
            brief.check_at = now + STALL_CHECK_INTERVAL;
        }
        let is_over = now >= self.next_ask_at;
        self.may_begin.take_if(|_| is_over);
        is_over
    }

    /// Whether a node may still begin the request.
    pub(crate) fn may_begin(&self) -> bool {
        self.may_begin.is_some()
    }
}
