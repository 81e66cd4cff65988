//! Drains a member from any node, and ends that.

use rondo_api::backup::decode;
use rondo_api::reports::{Drain, Question};
use rondo_coordinator::Now;
use rondo_ring::{NodeId, View};

use super::{Overview, Reporter, others};
use crate::base::drain::Handover;
use crate::base::events::EventKind;
use crate::control::messages::OverviewMessage;

impl Reporter {
    pub(super) fn on_drain(&self, drain: &Drain) {
        let node = NodeId(drain.node);
        let own_state = &self.parts.membership.drain;

        match (node == self.parts.node, drain.is_drained) {
            (true, true) => own_state.drain(),
            (true, false) => own_state.undo(),
            (false, _) => {}
        }

        let kind = if drain.is_drained { EventKind::Drained } else { EventKind::Resumed };
        let name = self.view().and_then(|view| Some(view.topology().member(node)?.name.clone()));
        self.parts.history.note(kind, &name.unwrap_or_else(|| node.to_string()), "", &drain.by);
    }

    pub(super) fn on_provisional_drain(&self, is_drained: bool) -> Handover {
        let own_state = &self.parts.membership.drain;
        if is_drained {
            return own_state.drain_provisionally(self.parts.clock.now());
        }

        own_state.end_provisional(Now::MAX);
        Handover::Starting
    }
}

impl Overview<'_> {
    /// Whether this node is drained: it serves, but tells clients to go elsewhere.
    pub fn is_drained(&self) -> bool {
        self.reporter.parts.membership.drain.is_drained()
    }

    /// Drains a member, or ends that. Returns false if the member has not confirmed it.
    pub async fn set_drained(&self, view: &View, drain: Drain) -> bool {
        let node = NodeId(drain.node);
        let question = Question::Drain(drain.clone());

        if node != view.this() && self.ask::<bool>(view, [node].into_iter(), &question).await.is_empty() {
            return false;
        }

        // All members note it in their history.
        self.reporter.on_drain(&drain);
        self.ask::<bool>(view, others(view).filter(|other| *other != node), &question).await;

        *self.reporter.collected.lock().await = None;
        true
    }

    /// Like [`set_drained`](Self::set_drained), but the drain ends by itself unless the request is repeated, and leaves no
    /// event. Returns the state of the member's handover, or `None` if it does not answer.
    pub(crate) async fn set_drained_provisionally(&self, view: &View, drain: Drain) -> Option<Handover> {
        let node = NodeId(drain.node);
        if node == view.this() {
            return Some(self.reporter.on_provisional_drain(drain.is_drained));
        }

        let question = Question::ProvisionalDrain(drain.is_drained);
        let mut asked = self.reporter.parts.peers.ask_each([node].into_iter(), |peers, node| {
            let question = question.clone();
            async move { peers.send::<OverviewMessage>(node, &question).await }
        });
        let answer = asked.join_next().await?.ok()??;

        // Releases up to 0.5.0 do not know the question. They hand nothing over, so there is nothing to wait for.
        if answer.is_empty() {
            return self.set_drained(view, drain).await.then_some(Handover::Unsupported);
        }

        decode(&answer)
    }
}
