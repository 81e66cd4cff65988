//! Finds out which nodes can take a forwarded sloppy write (C18).
//!
//! Only one node at a time may begin the write, so each silent one would cost the client a whole patience. If the first is
//! late, all others therefore get a read of the key. The write then goes only to nodes that have replied.

use rondo_ring::NodeId;

use crate::message::{ReplicaError, ReplicaReply, ReplicaRequest, Want};
use crate::plan::FOR_SILENCE_MAX;
use crate::put::{Role, Write};
use crate::{Action, Actions, Now};

/// The probes of one write. Most writes have none.
#[derive(Debug, Default)]
pub(crate) struct Probes {
    are_sent: bool,
    /// The nodes that have not replied. The write is never forwarded to one of them: the failure of its probe would look as
    /// if it had not begun the write (C3).
    silent: Vec<NodeId>,
}

impl Probes {
    pub(super) fn is_silent(&self, node: NodeId) -> bool {
        self.silent.contains(&node)
    }

    /// Returns true if the reply ends a probe. If it really is the failure of a hint, the probe's reply later counts as that.
    pub(crate) fn take_reply(&mut self, from: NodeId, result: &Result<ReplicaReply, ReplicaError>) -> bool {
        let is_acknowledgement = matches!(result, Ok(ReplicaReply::Merged | ReplicaReply::MergedConcurrent(_)));
        let index = self.silent.iter().position(|&node| node == from && !is_acknowledgement);
        index.map(|index| self.silent.swap_remove(index)).is_some()
    }
}

impl Write {
    /// Sends the probes after half of the patience. Before that, it brings the requested wake-up forward.
    pub(super) fn probe(&mut self, now: Now, actions: &mut Actions) {
        let Role::Forwarding(forwarding) = &self.role else { return };
        if self.answered || self.probes.are_sent || self.fallbacks.available().is_empty() || self.is_conditional() {
            return;
        }
        let due = self.began + self.timers.forward_patience() / 2;
        if now < due {
            if let Some(Action::WakeAt(at)) = actions.last_mut() {
                *at = due.min(*at);
            }
            return;
        }
        self.probes.are_sent = true;
        let owners = self.plan.reachable_in_read_set().into_iter().map(|node| (node, Want::Digest));
        let fallbacks = self.fallbacks.available().iter().rev().take(FOR_SILENCE_MAX).map(|&node| (node, Want::Hinted));
        let is_unasked = |(node, _): &(NodeId, Want)| *node != self.plan.this && !forwarding.nodes.asked.contains(node);
        for (to, want) in owners.chain(fallbacks).filter(is_unasked) {
            self.probes.silent.push(to);
            let request = ReplicaRequest::Read { key: self.request.key.clone(), want };
            actions.push(Action::Send { to, request, deadline: self.request.deadline });
        }
    }
}
