//! Finds out which nodes can take a forwarded sloppy write, so that the write can skip several silent nodes quickly
//! (C18).
//!
//! Only one node at a time may begin the write, so each silent node would cost the client a whole timeout. If the first
//! node is late, all other candidates therefore get a *probe*, which is a read of the key. The write then goes only to
//! nodes that have replied.
//!
//! A probe that fails counts like one that gets no reply. When a link is cut, the connection for reads is closed after
//! two seconds, but the connection for forwarded writes only after ten. In between, a probe fails at once, whereas the
//! write would be sent and lost.

use rondo_ring::NodeId;

use crate::message::{ReplicaRequest, ReplyContent};
use crate::plan::FALLBACKS_FOR_SILENCE_MAX;
use crate::put::{Phase, ReplicaTask, Write};
use crate::{Action, Actions, Now};

impl Write {
    /// When the probes are due: halfway through the timeout of the first node that was asked to coordinate the write.
    /// `None` if they were already sent, or if no fallback may coordinate the write.
    pub(super) fn probes_due_at(&self) -> Option<Now> {
        let fallback_may_coordinate = !self.fallbacks.available().is_empty() && !self.kind.is_conditional();
        if !fallback_may_coordinate || self.has_probed {
            return None;
        }
        Some(self.began + self.timers.forward_timeout() / 2)
    }

    /// Notes that a probe has ended without a reply.
    pub(in crate::put) fn on_probe_failed(&mut self, node: NodeId) {
        if let Phase::Forwarding(forwarding) = &mut self.phase {
            forwarding.unreachable.push(node);
        }
    }

    /// Probes the replicas and the best fallbacks, except those that were already asked to coordinate the write.
    pub(super) fn send_probes(&mut self, actions: &mut Actions) {
        let Phase::Forwarding(forwarding) = &self.phase else { return };
        self.has_probed = true;

        // A replica is asked for the digest of its copy, and a fallback for what it keeps in hints. Only the arrival of
        // the reply matters, not its content.
        let replicas = self.plan.reachable_in_read_set().into_iter().map(|node| (node, ReplyContent::Digest));
        let fallbacks =
            self.fallbacks.best_first().take(FALLBACKS_FOR_SILENCE_MAX).map(|node| (node, ReplyContent::Hinted));

        for (to, want) in replicas.chain(fallbacks) {
            if to == self.plan.this || forwarding.nodes.asked.contains(&to) {
                continue;
            }

            // The reply comes back with this step number, by which the write recognises it as that of a probe.
            let step = self.steps.open(to, ReplicaTask::Probe);
            let request = ReplicaRequest::Read { key: self.request.key.clone(), want };
            actions.push(Action::Send { step, to, request, deadline: self.request.deadline });
        }
    }
}
