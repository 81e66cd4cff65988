//! Reads with a sloppy quorum: fallbacks replace the replicas that fail or stay silent (C18).

use rondo_ring::{Liveness, NodeId};
use rondo_simulation::reached;
use rondo_storage::versions::CausalContext;

use super::repair::Held;
use super::{FetchMode, Read, Replica};
use crate::message::Want;
use crate::quorum::Decision;
use crate::{Actions, Now};

impl Read {
    /// Returns true if only fallbacks voted and none keeps anything of the key. This does not tell what the replicas
    /// hold.
    pub(super) fn found_nothing(&self) -> bool {
        self.plan.quorum.counts_fallbacks() && self.plan.quorum.acked_by_replicas() == 0 && self.merged.is_empty()
    }

    /// Whether the replies have all that the client has seen, or what has replaced it.
    pub(super) fn has_reached(&self, context: &CausalContext) -> bool {
        // A client reads a value that all replicas have. Then they are cut off, and a fallback takes another client's write. That hint
        // lacks the value, so alone it would show the first client a state without it.
        let has_replica = || self.replicas.iter().any(|r| !r.is_fallback && self.merged.accounts_for(r.holds));
        match &self.request.unsettled {
            Some(unsettled) if has_replica() => self.merged.covers(unsettled),
            _ => self.merged.covers(context),
        }
    }

    /// Asks fallbacks in place of failed replicas until the quorum can be met again. Returns true if it can. Strict
    /// quorums have no fallbacks.
    pub(super) fn ask_fallbacks(&mut self, now: Now, actions: &mut Actions) -> bool {
        let mut index = 0;
        while self.plan.quorum.decision() == Decision::Impossible
            && let Some(&Replica { node: replica, is_fallback: stands_in, .. }) = self.replicas.get(index)
        {
            if !stands_in && self.plan.quorum.has_failed(replica) && self.plan.quorum.counts(replica) {
                let Some(node) = self.fallbacks.assign(replica, &mut self.plan.quorum) else { break };
                self.ask_fallback(node, now, actions);
            }
            index += 1;
        }
        let possible = self.plan.quorum.decision() != Decision::Impossible;
        if possible {
            self.ask_as_needed(now, actions);
        }
        possible
    }

    pub(super) fn ask_fallback(&mut self, node: NodeId, now: Now, actions: &mut Actions) {
        self.replicas.push(Replica { is_fallback: true, ..Replica::new(node, Liveness::Up, None) });
        self.ask(self.replicas.len() - 1, Want::Object, now, actions);
    }

    /// Returns true while fallbacks must not vote. They have nothing, and would take the place of replicas that may still answer.
    pub(super) fn needs_replica(&self) -> bool {
        let replicas = || self.replicas.iter().filter(|r| !r.is_fallback);
        self.merged.is_empty() && replicas().any(Replica::is_waiting) && !replicas().any(|r| r.holds == Held::Nothing)
    }

    /// Asks all remaining replicas, whatever the budget for hedges. Later calls ask fallbacks for those that stay silent.
    pub(super) fn pass_over_silent(&mut self, now: Now, actions: &mut Actions) {
        if self.pass_over_at.take_if(|at| now >= *at).is_none() || self.plan.quorum.decision() != Decision::Undecided {
            return;
        }
        let before = actions.len();
        (0..self.replicas.len()).for_each(|_| self.ask_one_more(now, actions));
        self.fetch(now, FetchMode::Hedge, actions);
        let patience = self.timers.forward_patience();
        if actions.len() > before || now < self.began + patience {
            self.pass_over_at = Some(now + patience / 2);
            return;
        }
        let replicas = self.plan.read_set.iter().map(|replica| replica.node);
        let silent = replicas.filter(|&replica| self.lacks_reply_for(replica)).collect();
        for (fallback, _) in self.fallbacks.pass_over(silent, &mut self.plan.quorum) {
            reached("silent nodes passed over by reads");
            self.ask_fallback(fallback, now, actions);
            self.pass_over_at = Some(now + self.timers.fallback_patience());
        }
    }

    /// Returns true if neither the replica nor a fallback for it has sent a reply that can count.
    fn lacks_reply_for(&self, replica: NodeId) -> bool {
        let stands_for = |r: &&Replica| r.node == replica || self.fallbacks.replaced_replica(r.node) == Some(replica);
        !self.replicas.iter().filter(stands_for).any(|r| self.merged.accounts_for(r.holds))
    }
}
