//! Finds out which nodes can take a forwarded sloppy write (C18).
//!
//! Only one node at a time may begin the write, so each silent one would cost the client a whole patience. If the first is
//! late, all others therefore get a read of the key. The write then goes only to nodes that have replied.
//!
//! A probe that fails counts like a silent one. In a cut, the connection for reads is given up after two seconds, and that for
//! forwarded writes after ten. In between, a probe fails at once, and the write would vanish.

use rondo_ring::NodeId;

use crate::message::{ReplicaRequest, Want};
use crate::plan::FOR_SILENCE_MAX;
use crate::put::{Phase, Task, Write};
use crate::{Action, Actions, Now};

impl Write {
    /// When the probes are due: after half of the patience. `None` if they were sent, or if no fallback may coordinate the write.
    pub(super) fn probes_due_at(&self) -> Option<Now> {
        let has_fallbacks = !self.fallbacks.available().is_empty() && !self.kind.is_conditional();
        (has_fallbacks && !self.has_probed).then(|| self.began + self.timers.forward_patience() / 2)
    }

    /// Notes that a probe has ended without a reply.
    pub(in crate::put) fn on_probe_failed(&mut self, node: NodeId) {
        if let Phase::Forwarding(forwarding) = &mut self.phase {
            forwarding.unreachable.push(node);
        }
    }

    /// Probes the nodes that were not asked yet.
    pub(super) fn send_probes(&mut self, actions: &mut Actions) {
        let Phase::Forwarding(forwarding) = &self.phase else { return };
        self.has_probed = true;
        let replicas = self.plan.reachable_in_read_set().into_iter().map(|node| (node, Want::Digest));
        let fallbacks = self.fallbacks.available().iter().rev().take(FOR_SILENCE_MAX).map(|&node| (node, Want::Hinted));
        let is_unasked = |(node, _): &(NodeId, Want)| *node != self.plan.this && !forwarding.nodes.asked.contains(node);
        for (to, want) in replicas.chain(fallbacks).filter(is_unasked) {
            let step = self.steps.open(to, Task::Probe);
            let request = ReplicaRequest::Read { key: self.request.key.clone(), want };
            actions.push(Action::Send { step, to, request, deadline: self.request.deadline });
        }
    }
}
