//! Keeps the timers of a forwarded request: which candidate node is asked next, and when.
//!
//! Two state machines use a [`Forwarder`]: a write that goes to a replica which coordinates it, and a request on a
//! register that goes to its leader. They send the messages and interpret the replies themselves. A `Now` is a
//! duration, which also serves as a time on the monotonic clock.
//!
//! # The main path
//! Only one node at a time may begin the request, or a late attempt could overwrite what the client writes next. So
//! each attempt has two times:
//!
//! - The *time to begin* is sent with the request. After it, the node must refuse to begin.
//! - The *turn* is how long this node waits for a reply before it asks the next one. It covers the time to begin.
//!
//! Normally both are the forwarding timeout, by default 400 ms. With the candidates A and B:
//!
//! ```text
//!   0 ms   begin([A, B])
//!          ask(A)          A may begin until 400 ms. Usually it replies at once: take_reply(A).
//! 400 ms   advance()       true: A has not replied, and its turn is over
//!          ask(B)          A can no longer begin, but its reply may still come (`waiting`)
//! ```
//!
//! # Exceptions
//! Three things can change A's turn, all only if A is late. None of them lets B be asked while A can still begin.
//!
//! **It ends early if A hangs** (`pass_over_stalled`, C20). The first attempt can be *brief*: its time to begin is only
//! the failover delay, which is derived from measured response times, say 50 ms. If A *stalls*, that is, stays silent
//! while other nodes respond, B is asked from 50 ms on. Otherwise the turn still lasts 400 ms.
//!
//! **It is extended if B would be no quicker** (`extend_turn_if_needed`). A must still begin by 400 ms, but this node
//! waits longer for its reply. There are two reasons:
//!
//! - B would need A's *vote*, its acknowledgement towards the quorum, anyway (C22).
//! - A is a *common node*, and the other replicas are slow too. A common node is the key's leader, or the evaluator of
//!   its conditions. All nodes must choose the same one, so they should not leave it merely because of a general
//!   overload. The measure is the replicas' [`pace`](crate::pace), the time that they currently take to respond or to
//!   sync.
//!
//! **It continues if A replies that it has lacked time** (`ask_again`). After a brief attempt, or if A is a common
//! node, A is then asked again, with a new time to begin.
//!
//! Three times are kept for the turn. Say the attempt is brief, and the turn is extended to 900 ms:
//!
//! | field | value | meaning |
//! |---|---|---|
//! | `brief.begin_until` | 50 ms | A can no longer begin. Without `brief`, that is so only at `min_turn_end`. |
//! | `min_turn_end` | 400 ms | The turn would end without its extension. |
//! | `next_ask_at` | 900 ms | The turn ends, and B is asked. |
//!
//! At each wake-up, the state machine calls `extend_turn_if_needed` and `pass_over_stalled`, which only move the end of
//! the turn (`next_ask_at`). It then calls `advance` to learn whether that end has come.

use rondo_ring::view::NodeList;
use rondo_ring::{NodeId, View};
use rondo_simulation::{mutant, reached};
use rondo_storage::Key;
use smallvec::SmallVec;

use crate::Now;
use crate::fitness::VoterFitness;
use crate::message::{ReplicaError, ReplicaReply};
use crate::pace::{AwaitedReply, PACE_MAX, ReplicaTimings, STALL_CHECK_INTERVAL};
use crate::plan::{Plan, VotesToLead};
use crate::timers::{CLIENT_PATIENCE_MIN, Timers};

/// How often in a row a common node is asked, at most.
const ASKS_MAX: u8 = 4;

/// The nodes that were asked to carry out a request, and those that are left.
#[derive(Debug, Default)]
pub(crate) struct Forwarder {
    /// The nodes that were not asked yet, in reverse order: the next one is last.
    pub(crate) candidates: NodeList,
    /// All nodes that were asked, in that order.
    pub(crate) asked: SmallVec<NodeId, 2>,
    /// The nodes that were asked and have not replied.
    pub(crate) waiting: SmallVec<NodeId, 3>,
    /// The end of the current turn, when the next node is asked: `min_turn_end`, or later if the turn is extended.
    pub(crate) next_ask_at: Now,
    /// The node whose turn it is, which is assumed to be able to begin the request. While it is set, no other node may
    /// be asked. It is cleared by that node's reply, or by `advance` at `next_ask_at`.
    may_begin: Option<NodeId>,
    /// The end of the current turn without any extension: 400 ms in the example, even if the attempt is brief.
    /// `next_ask_at` falls back to it when there is no reply left to wait for.
    min_turn_end: Now,
    /// Whether the candidate is a common node: a leader or an evaluator, which all nodes must choose alike.
    pub(crate) seeks_common_node: bool,
    /// The votes that a candidate needs to carry out the request: a majority, W replicas, or any W nodes.
    pub(crate) votes: VotesToLead,
    /// The turn of the node that was asked last.
    turn: Option<CandidateTurn>,
    /// Whether the next attempt may be brief. The state machine sets it at the start, and the first `ask` clears it.
    pub(crate) may_be_brief: bool,
    /// Set while the last attempt is a brief one.
    brief: Option<BriefAttempt>,
}

/// A first attempt whose node has only a short time to begin, so that it can be passed over early if it stalls.
#[derive(Clone, Copy, Debug)]
struct BriefAttempt {
    node: NodeId,
    begin_until: Now,
    /// When to check next whether the node has stalled.
    check_at: Now,
}

/// The time in which one node has the request. It continues if the same node is asked again.
#[derive(Clone, Copy, Debug)]
struct CandidateTurn {
    node: NodeId,
    began: Now,
    /// How often the node was asked in this turn.
    asks: u8,
    /// How long the turn lasts if the other replicas are quick.
    normal_length: Now,
    /// How long the turn may last instead, counted from `began`. Zero until `extend_turn_if_needed` finds a reason.
    extended_length: Now,
    /// When `extend_turn_if_needed` next decides whether to extend the turn. It does so again every `compare_interval`.
    compare_at: Now,
    compare_interval: Now,
}

/// How a node has failed a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ForwardingFailure {
    /// The request has arrived too late to begin. If either node was paused for a moment, it may only seem late.
    Expired,
    /// The node has not got its votes, or its store was not ready in time.
    Unfinished,
}

/// The time limits that a forwarded request carries. Both count from when it is sent.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    /// The time until the client's deadline.
    pub(crate) remaining_ms: u32,
    /// The time within which the node must begin the request, or else refuse it.
    pub(crate) start_within_ms: u32,
}

impl Forwarder {
    /// Starts, or starts over, with these candidates in this order. A node that was asked before may still begin the
    /// request, so `may_begin` stays set, and the next node is not asked before `min_turn_end`.
    pub(crate) fn begin(&mut self, candidates: NodeList) {
        self.asked.clear();
        self.waiting.clear();
        self.replace_candidates(candidates);

        // The reply of the last node is no longer awaited, so all that is left of its turn is its time to begin.
        self.turn = None;
        self.next_ask_at = self.min_turn_end;
    }

    /// Continues with these candidates, in this order, except those that were already asked.
    pub(crate) fn replace_candidates(&mut self, candidates: NodeList) {
        self.candidates = candidates.into_iter().rev().filter(|node| !self.asked.contains(node)).collect();
    }

    /// Notes that the request is sent to a node now, and returns the limits to send with it. A distant node gets more
    /// time.
    pub(crate) fn ask(&mut self, to: NodeId, view: &View, timers: &Timers, now: Now, deadline: Now) -> Limits {
        // Lengthen the timeouts by an allowance for the round trip to this node.
        let timers = timers.reaching(view.distance(to));

        // A brief attempt is of use only if there is another candidate to turn to.
        let is_brief = self.may_be_brief && !self.candidates.is_empty();
        self.may_be_brief = false;
        let brief_time = if is_brief { timers.failover_delay(view) } else { None };
        self.brief = brief_time.map(|time| BriefAttempt { node: to, begin_until: now + time, check_at: now + time });

        // `patience` is the length of the turn from now, and also the time to begin unless the attempt is brief.
        // Usually it is the forwarding timeout, so that a hung node blocks the other candidates no longer than that. If
        // the node is asked again in a turn that was extended, it is known to be slow, and gets the extended length.
        let turn = self.begin_or_continue_turn(to, &timers, now);
        // No write may begin after its client has given up, and a client is assumed to wait at least
        // `CLIENT_PATIENCE_MIN` (2 s). That caps the time to begin.
        let extension = turn.extended_length.min(CLIENT_PATIENCE_MIN);
        let patience = timers.forward_timeout().max(extension);

        self.asked.push(to);
        self.waiting.push(to);
        self.may_begin = Some(to);
        self.min_turn_end = now + patience;
        self.next_ask_at = self.min_turn_end;

        let remaining = deadline.saturating_sub(now);
        let start_within = brief_time.unwrap_or(patience).min(remaining);
        Limits { remaining_ms: saturating_ms(remaining), start_within_ms: saturating_ms(start_within) }
    }

    /// Counts one more request in the turn of this node, and returns that turn.
    fn begin_or_continue_turn(&mut self, node: NodeId, timers: &Timers, now: Now) -> CandidateTurn {
        let patience = timers.forward_timeout();

        // For a leader or an evaluator, `extend_turn_if_needed` has to measure the other replicas. That takes a while,
        // so it starts half-way through the turn. For any other node it is first needed at the end of the turn.
        let compare_at = if self.seeks_common_node { now + patience / 2 } else { now + patience };
        let compare_interval = if self.seeks_common_node { timers.comparison_interval() } else { timers.retry_pause() };

        let turn = match self.turn {
            Some(turn) if turn.node == node => CandidateTurn { asks: turn.asks.saturating_add(1), compare_at, ..turn },
            _ => CandidateTurn {
                node,
                began: now,
                asks: 1,
                normal_length: patience,
                extended_length: Now::ZERO,
                compare_at,
                compare_interval,
            },
        };
        self.turn = Some(turn);
        turn
    }

    /// Notes a reply. Returns false if none was expected from the node.
    pub(crate) fn take_reply(&mut self, from: NodeId, result: &Result<ReplicaReply, ReplicaError>) -> bool {
        let Some(index) = self.waiting.iter().position(|&node| node == from) else { return false };
        self.waiting.remove(index);

        if self.may_begin == Some(from) {
            self.end_turn(result);
        }
        true
    }

    /// Drops any extension of the turn, because the current node has replied or its request has failed in transit.
    /// After a failure in transit, the turn does not end at once, but when the node's time to begin is over.
    fn end_turn(&mut self, result: &Result<ReplicaReply, ReplicaError>) {
        // The time to begin usually ends at `min_turn_end`. For a brief attempt, it ends earlier.
        if let Some(brief) = self.brief
            && result.is_err()
        {
            self.min_turn_end = brief.begin_until;
        }
        self.next_ask_at = self.min_turn_end;

        match result {
            // The node has replied or never got the request, so the caller may ask the next one at once.
            Ok(_) | Err(ReplicaError::NotSent) => self.may_begin = None,
            // The request may still arrive, so the node may still begin it.
            Err(ReplicaError::Lost | ReplicaError::TimedOut) => {}
        }
    }

    /// Sets when the next node is asked. While a node may still begin the request, this can only postpone that time.
    pub(crate) fn wait_until(&mut self, at: Now) {
        if self.may_begin() {
            self.min_turn_end = self.min_turn_end.max(at);
            self.next_ask_at = self.next_ask_at.max(at);
        } else {
            self.min_turn_end = at;
            self.next_ask_at = at;
        }
    }

    /// Whether it is still the turn of this node, and its reply is outstanding.
    fn is_awaited(&self, node: NodeId) -> bool {
        self.may_begin == Some(node) && self.waiting.contains(&node)
    }

    fn awaited_turn(&self) -> Option<CandidateTurn> {
        self.turn.filter(|turn| self.is_awaited(turn.node))
    }

    fn awaited_brief_attempt(&self) -> Option<BriefAttempt> {
        self.brief.filter(|brief| self.is_awaited(brief.node))
    }

    /// Ends the turn of a node that has stalled and can no longer begin its brief attempt. `view` is the newest view.
    pub(crate) fn pass_over_stalled(&mut self, plan: &Plan, view: &View, now: Now) {
        let Some(brief) = self.awaited_brief_attempt() else { return };
        if now < brief.check_at {
            return;
        }
        // `check_at` starts at `begin_until`, and only moves later.
        assert!(now >= brief.begin_until, "C20: only one node at a time may begin a request");

        // True if the view shows the node as slow or unable to vote, and the next node would not need its vote.
        if plan.passes_over(brief.node, self.votes, view) {
            reached("stalled nodes passed over");
            self.turn = None;
            self.min_turn_end = now;
            self.next_ask_at = now;
        }
    }

    /// When to wake up next for [`extend_turn_if_needed`](Self::extend_turn_if_needed) or
    /// [`pass_over_stalled`](Self::pass_over_stalled). [`Now::MAX`] if no reply is awaited in the current turn.
    pub(crate) fn compare_at(&self) -> Now {
        let stall_check_at = self.awaited_brief_attempt().map_or(Now::MAX, |brief| brief.check_at);
        let comparison_at = self.awaited_turn().map_or(Now::MAX, |turn| turn.compare_at);
        stall_check_at.min(comparison_at)
    }

    /// Extends the turn of a late node if the next node would be no quicker. Call it before [`advance`](Self::advance).
    ///
    /// `plan` has the key's replicas and its quorum. `measure` has the newest view, and the paces of the replicas.
    pub(crate) fn extend_turn_if_needed(&mut self, key: &Key, plan: &Plan, measure: ReplicaTimings<'_>, now: Now) {
        let Some(turn) = self.awaited_turn() else { return };

        // `probe` sends requests to the peers to measure their pace, for later calls to use. That costs messages and
        // syncs, so it is skipped at the frequent early wake-ups that only check whether a brief attempt has stalled.
        let is_early = self.brief.is_some() && now < turn.compare_at.min(self.next_ask_at);
        if !is_early {
            let peers = self.peers_to_compare(turn.node, plan, measure.view);
            (measure.probe)(key, turn.node, &peers);
        }

        let extended_length = self.extended_length(turn.node, plan, measure);
        self.turn = Some(CandidateTurn { extended_length, ..turn });

        // Usually the turn now ends at `turn_ends_at`. But an extension shrinks if the peers have become quicker, and
        // that time may be in the past. The state machine would take this for a late wake-up, and wait a little longer.
        // `earliest` prevents that. At 700 ms, with a `turn_ends_at` of 500 ms:
        //
        // - If the turn was to end at 900 ms, it ends now, at 700 ms.
        // - If it was to end at 600 ms, that stays, because this wake-up really is late.
        let turn_ends_at = self.min_turn_end.max(turn.began + extended_length);
        let earliest = now.min(self.next_ask_at);
        self.next_ask_at = turn_ends_at.max(earliest);
    }

    /// The other replicas whose slowness would excuse this node's delay. Empty unless it is a leader or an evaluator.
    fn peers_to_compare(&self, node: NodeId, plan: &Plan, view: &View) -> NodeList {
        if !self.seeks_common_node {
            return NodeList::new();
        }

        let mut peers = plan.reachable_in_write_set();
        peers.retain(|peer| *peer != node && VoterFitness::of(*peer, view).can_vote());
        peers
    }

    /// How long the turn of a late node may last, from its beginning. Zero if there is no reason to extend it.
    fn extended_length(&self, node: NodeId, plan: &Plan, measure: ReplicaTimings<'_>) -> Now {
        let ReplicaTimings { view, pace_of, .. } = measure;
        // `is_needed`: another candidate could not get its votes without this node.
        let is_needed = plan.needs(node, self.votes, view);
        let is_silent = view.is_silent(node);

        // The node's vote is needed, but it does not even answer reads. It may have paused, so wait. But wait only 2 s:
        // if just the link from this node is broken, another replica can still get its vote.
        if is_needed && is_silent {
            return CLIENT_PATIENCE_MIN;
        }

        // The next node would have to wait for this node's vote anyway (C22).
        if is_needed {
            // `limit` turns a pace into a timeout, 16 times as long. `PACE_MAX` (1 s) gives the longest one.
            return AwaitedReply::Request.limit(PACE_MAX);
        }

        // A leader or an evaluator gets as long as the next node would take, judging by the other replicas' pace.
        if self.seeks_common_node && !is_silent {
            return AwaitedReply::Request.limit(plan.pace_without(node, view, pace_of));
        }

        Now::ZERO
    }

    /// If the node has just failed a brief attempt, makes it the next candidate again, because it may only have lacked
    /// the time. Returns true in that case.
    pub(crate) fn requeue_if_brief(&mut self, from: NodeId) -> bool {
        let was_brief = self.brief.is_some_and(|brief| brief.node == from);
        if !was_brief {
            return false;
        }

        reached("brief attempts repeated");
        self.brief = None;
        // The node counts as not asked yet. It is the last in `asked`, because a later `ask` would have cleared
        // `brief`.
        self.asked.pop();
        self.candidates.push(from);
        true
    }

    /// Makes a node that has just failed the next candidate again, and returns true if it has done so. Despite the
    /// name, it sends nothing: the caller then calls `ask` as usual.
    ///
    /// That happens after a brief attempt, and for a leader or an evaluator whose turn still `allows_retry`.
    pub(crate) fn ask_again(&mut self, from: NodeId, setback: ForwardingFailure, now: Now) -> bool {
        if self.requeue_if_brief(from) {
            return true;
        }
        if !self.seeks_common_node {
            return false;
        }

        let Some(turn) = self.turn else { return false };
        if turn.node != from || !turn.allows_retry(setback, now) {
            return false;
        }

        self.candidates.push(from);
        true
    }

    /// Returns true if the current turn is over, and then notes that its node can no longer begin. Also schedules the
    /// next `extend_turn_if_needed` and the next `pass_over_stalled`, if they were due.
    pub(crate) fn advance(&mut self, now: Now) -> bool {
        if let Some(turn) = &mut self.turn
            && now >= turn.compare_at
        {
            turn.compare_at = now + turn.compare_interval;
        }

        if let Some(brief) = &mut self.brief
            && now >= brief.check_at
        {
            brief.check_at = now + STALL_CHECK_INTERVAL;
        }

        let is_over = now >= self.next_ask_at;
        if is_over {
            self.may_begin = None;
        }
        is_over
    }

    /// Whether a node may still begin the request.
    pub(crate) fn may_begin(&self) -> bool {
        self.may_begin.is_some()
    }
}

impl CandidateTurn {
    /// Whether the node may be asked again in this turn, after this setback.
    fn allows_retry(&self, setback: ForwardingFailure, now: Now) -> bool {
        if self.asks >= ASKS_MAX {
            return false;
        }

        match setback {
            // The node has replied, so it is up, and has not tried yet. It is asked again for as long as its turn
            // lasts.
            ForwardingFailure::Expired => {
                if mutant("takes slow for silent") {
                    return false;
                }
                now < self.began + self.normal_length.max(self.extended_length)
            }
            // The node has really tried and failed. It is asked again only if the next node would be no quicker.
            ForwardingFailure::Unfinished => {
                let is_extended = self.extended_length > self.normal_length;
                is_extended && now < self.began + self.extended_length
            }
        }
    }
}

fn saturating_ms(time: Now) -> u32 {
    u32::try_from(time.as_millis()).unwrap_or(u32::MAX)
}
