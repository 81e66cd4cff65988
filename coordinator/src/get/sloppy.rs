//! Reads with a sloppy quorum, in which fallbacks replace the replicas that fail or stay silent (C18).
//!
//! The state machine `Read` turns to fallbacks in two situations:
//!
//! - So many replicas have *failed* that the quorum is `Impossible`. `ask_fallbacks` replaces them at once.
//! - Replicas stay *silent*, so the quorum remains `Undecided`. `pass_over_silent` first asks all other replicas, and
//!   adds fallbacks only after a timeout.
//!
//! A fallback replies from the hints that it keeps for the key's replicas. It knows only the writes that were sent to
//! it, so fallbacks that have nothing do not show that the key is absent (C4). For example, with R=2 and all three
//! replicas down, two fallbacks are asked. If one has a hint, the read returns that value. If neither has, the read
//! fails as unavailable.
//!
//! The methods use these fields of `Read`:
//!
//! - `replicas` has the state of each replica, and also of each fallback that was asked (`is_fallback`). A state's
//!   `holds` is what that node has reported: no reply yet, nothing, the digest of a copy, or a failure.
//! - `merged` is the merge of the copies received. `merged.accounts_for(holds)` is true if the node's copy is part of
//!   that merge, or if the node holds nothing. Such a node *votes*.
//! - `plan.quorum` counts the votes. It is `Satisfied` with R of them, `Impossible` if the nodes that have not failed
//!   are too few, and otherwise `Undecided`.

use rondo_ring::{Liveness, NodeId};
use rondo_simulation::reached;

use super::{FetchMode, HeldCopy, Read, ReplicaState};
use crate::message::ReplyContent;
use crate::quorum::Decision;
use crate::{Actions, Now};

impl Read {
    /// Returns true if only fallbacks have voted, and none has anything of the key. The read then does not know what
    /// the replicas hold, so it fails as unavailable even with R votes.
    pub(super) fn has_only_empty_fallbacks(&self) -> bool {
        self.plan.quorum.counts_fallbacks() && self.plan.quorum.acked_by_replicas() == 0 && self.merged.is_empty()
    }

    /// Whether the replies contain every write that the client has seen, or a write that has replaced it. If not, the
    /// read asks further nodes even with R votes.
    ///
    /// `at_least` is the context that the client may send with a read. `unsettled` is that context without the writes
    /// that every replica is known to have seen.
    pub(super) fn covers_client_context(&self) -> bool {
        let Some(context) = &self.request.at_least else { return true };

        // Writes that every replica has seen need no check, but only if a real replica has replied. Otherwise:
        //
        // 1. Ann reads a value that all replicas have.
        // 2. The replicas are cut off, and a fallback takes Bob's write.
        // 3. Ann reads again, and only that fallback replies. Its hint lacks her value, so her whole context must be
        //    checked.
        if let Some(unsettled) = &self.request.unsettled
            && self.has_merged_a_replica()
        {
            return self.merged.covers(unsettled);
        }

        self.merged.covers(context)
    }

    /// Whether a real replica has replied, either with a copy that is now merged or that it holds nothing.
    fn has_merged_a_replica(&self) -> bool {
        self.replicas.iter().any(|replica| !replica.is_fallback && self.merged.accounts_for(replica.holds))
    }

    /// Asks fallbacks in place of failed replicas until the quorum can be met again. Returns true if it can. Strict
    /// quorums have no fallbacks.
    pub(super) fn ask_fallbacks(&mut self, now: Now, actions: &mut Actions) -> bool {
        for index in 0..self.replicas.len() {
            if self.plan.quorum.decision() != Decision::Impossible {
                break;
            }

            let ReplicaState { node, is_fallback, .. } = self.replicas[index];
            // A local quorum counts only the replicas in this node's region or zone. The others need no fallback.
            let needs_fallback = !is_fallback && self.plan.quorum.has_failed(node) && self.plan.quorum.counts(node);
            if !needs_fallback {
                continue;
            }

            // `assign` picks an unused fallback, and enters it in the quorum in place of `node`. So the decision can
            // change.
            let Some(fallback) = self.fallbacks.assign(node, &mut self.plan.quorum) else { break };
            self.ask_fallback(fallback, now, actions);
        }

        if self.plan.quorum.decision() == Decision::Impossible {
            return false;
        }
        // The quorum may also need replicas that were not asked so far.
        self.ask_as_needed(now, actions);
        true
    }

    pub(super) fn ask_fallback(&mut self, node: NodeId, now: Now, actions: &mut Actions) {
        let index = self.replicas.len();
        self.replicas.push(ReplicaState { is_fallback: true, ..ReplicaState::new(node, Liveness::Up, None) });
        self.ask(index, ReplyContent::Object, now, actions);
    }

    /// Returns true while fallbacks that have nothing must not vote. They would take the place of replicas that may
    /// still reply with a value.
    ///
    /// The wait ends once some node has sent a copy, a real replica has said that it holds nothing, or no replica is
    /// awaited any more.
    pub(super) fn must_wait_for_replicas(&self) -> bool {
        if !self.merged.is_empty() {
            return false;
        }

        let replicas = || self.replicas.iter().filter(|replica| !replica.is_fallback);
        let awaits_replica = replicas().any(ReplicaState::is_waiting);
        let replica_has_nothing = replicas().any(|replica| replica.holds == HeldCopy::Nothing);
        awaits_replica && !replica_has_nothing
    }

    /// Asks further nodes if a sloppy read still lacks votes when its timer (`pass_over_at`) fires.
    ///
    /// To *pass over* a silent replica is to ask a fallback in its place. With T as `forward_timeout`, the usual
    /// schedule is:
    ///
    /// 1. At T/2, ask all remaining replicas, regardless of the budget for extra requests (*hedges*) in ordinary reads.
    /// 2. At T, if no replica is left to ask, ask a fallback for each silent replica.
    /// 3. After each further `fallback_patience`, ask one more fallback for each replica that still has no reply, from
    ///    itself or from a fallback. The timer stops when there is no fallback to add.
    pub(super) fn pass_over_silent(&mut self, now: Now, actions: &mut Actions) {
        let is_due = self.pass_over_at.is_some_and(|pass_over_at| now >= pass_over_at);
        if !is_due {
            return;
        }
        self.pass_over_at = None;
        if self.plan.quorum.decision() != Decision::Undecided {
            return;
        }

        let actions_before = actions.len();
        // Step 1. `ask_one_more` does nothing once every useful replica has been asked.
        for _ in 0..self.replicas.len() {
            self.ask_one_more(now, actions);
        }
        // Request the objects known only by digest, even if a silent replica was already asked for the same object.
        self.fetch(now, FetchMode::Hedge, actions);
        let has_asked_more = actions.len() > actions_before;

        // The replicas get time to reply before any fallback is asked.
        let patience = self.timers.forward_timeout();
        if has_asked_more || now < self.began + patience {
            self.pass_over_at = Some(now + patience / 2);
            return;
        }

        // Steps 2 and 3. `read_set` has the real replicas only.
        let replicas = self.plan.read_set.iter().map(|replica| replica.node);
        let silent = replicas.filter(|&replica| !self.has_reply_for(replica)).collect();
        // `pass_over` assigns one more fallback to each silent replica, up to a limit.
        for (fallback, _) in self.fallbacks.pass_over(silent, &mut self.plan.quorum) {
            reached("silent nodes passed over by reads");
            self.ask_fallback(fallback, now, actions);
            self.pass_over_at = Some(now + self.timers.fallback_patience());
        }
    }

    /// Returns true if the replica, or a fallback for it, has sent a reply that can count.
    fn has_reply_for(&self, replica: NodeId) -> bool {
        self.replicas
            .iter()
            .filter(|state| state.node == replica || self.fallbacks.replaced_replica(state.node) == Some(replica))
            .any(|state| self.merged.accounts_for(state.holds))
    }
}
