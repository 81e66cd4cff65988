//! Finds out which nodes can take a forwarded sloppy write (C18).
//!
//! Only one node at a time may begin the write, so each silent one would cost the client a whole patience. If the first is
//! late, all others therefore get a read of the key. The write then goes only to nodes that have replied.

use rondo_ring::NodeId;

use crate::message::{ReplicaRequest, Want};
use crate::plan::FOR_SILENCE_MAX;
use crate::put::{Role, Task, Write};
use crate::{Action, Actions, Now};

impl Write {
    /// Sends the probes after half of the patience. Before that, it brings the requested wake-up forward.
    pub(super) fn probe(&mut self, now: Now, actions: &mut Actions) {
        let Role::Forwarding(forwarding) = &self.role else { return };
        if self.answered || self.has_probed || self.fallbacks.available().is_empty() || self.kind.is_conditional() {
            return;
        }
        let due = self.began + self.timers.forward_patience() / 2;
        if now < due {
            if let Some(Action::WakeAt(at)) = actions.last_mut() {
                *at = due.min(*at);
            }
            return;
        }
        self.has_probed = true;
        let owners = self.plan.reachable_in_read_set().into_iter().map(|node| (node, Want::Digest));
        let fallbacks = self.fallbacks.available().iter().rev().take(FOR_SILENCE_MAX).map(|&node| (node, Want::Hinted));
        let is_unasked = |(node, _): &(NodeId, Want)| *node != self.plan.this && !forwarding.nodes.asked.contains(node);
        for (to, want) in owners.chain(fallbacks).filter(is_unasked) {
            let step = self.steps.open(to, Task::Probe);
            let request = ReplicaRequest::Read { key: self.request.key.clone(), want };
            actions.push(Action::Send { step, to, request, deadline: self.request.deadline });
        }
    }
}
