//! Lets any node drain a member, or end its drain. A drained member still serves, but tells clients to go elsewhere.
//!
//! An ordinary drain lasts until it is ended, and every member records it in its event history. A *provisional* drain
//! ends by itself unless the request is repeated, and leaves no event. `service/stopping.rs` uses it while a member
//! hands over its data, so that the member does not stay drained if the caller gives up.
//!
//! A `Handover` is the progress of that work: of copying to other nodes the writes that only this member may have.
//!
//! The methods of [`Overview`] send the requests, and those of [`Reporter`] handle them.

use rondo_api::backup::decode;
use rondo_api::reports::{Drain, ReportRequest};
use rondo_coordinator::Now;
use rondo_ring::{NodeId, View};

use super::{Overview, Reporter, others};
use crate::base::drain::Handover;
use crate::base::events::EventKind;
use crate::control::messages::OverviewMessage;

impl Reporter {
    /// Records that a member's drain begins or ends. If the member is this node, it also carries out the change.
    pub(super) fn on_drain(&self, drain: &Drain) {
        let node = NodeId(drain.node);

        if node == self.parts.node {
            let own_state = &self.parts.membership.drain;
            if drain.is_drained {
                own_state.drain();
            } else {
                own_state.undo();
            }
        }

        let kind = if drain.is_drained { EventKind::Drained } else { EventKind::Resumed };
        let name = self.view().and_then(|view| Some(view.topology().member(node)?.name.clone()));
        let name = name.unwrap_or_else(|| node.to_string());
        // Add it to the event history. The empty text is the event's details, and `by` says who has asked for the
        // change.
        self.parts.history.note(kind, &name, "", &drain.by);
    }

    /// Begins, extends or ends a provisional drain of this node. Returns the state of its handover.
    pub(super) fn on_provisional_drain(&self, is_drained: bool) -> Handover {
        let own_state = &self.parts.membership.drain;
        if is_drained {
            return own_state.drain_provisionally(self.parts.clock.now());
        }

        // `Now::MAX` ends the drain however much time it has left.
        own_state.end_provisional(Now::MAX);
        Handover::Starting
    }
}

impl Overview<'_> {
    /// Whether this node is drained: it serves, but tells clients to go elsewhere.
    pub fn is_drained(&self) -> bool {
        self.reporter.parts.membership.drain.is_drained()
    }

    /// Drains a member, or ends its drain. Returns false if the member has not confirmed the change.
    pub async fn set_drained(&self, view: &View, drain: Drain) -> bool {
        let node = NodeId(drain.node);
        let request = ReportRequest::Drain(drain.clone());

        if node != view.this() {
            let confirmations = self.ask::<bool>(view, [node].into_iter(), &request).await;
            if confirmations.is_empty() {
                return false;
            }
        }

        // All the other members record the change in their event history too.
        self.reporter.on_drain(&drain);
        let bystanders = others(view).filter(|other| *other != node);
        self.ask::<bool>(view, bystanders, &request).await;

        // The cached reports still show the member's earlier state.
        *self.reporter.collected.lock().await = None;
        true
    }

    /// Like [`set_drained`](Self::set_drained), but for a provisional drain. Returns the state of the member's
    /// handover, or `None` if the member does not respond.
    pub(crate) async fn set_drained_provisionally(&self, view: &View, drain: Drain) -> Option<Handover> {
        let node = NodeId(drain.node);
        if node == view.this() {
            return Some(self.reporter.on_provisional_drain(drain.is_drained));
        }

        let request = ReportRequest::ProvisionalDrain(drain.is_drained);
        let mut asking = self.reporter.parts.peers.ask_each([node].into_iter(), |peers, node| {
            let request = request.clone();
            async move { peers.send::<OverviewMessage>(node, &request).await }
        });
        let Some(Ok(Some(response))) = asking.join_next().await else { return None };

        // Releases up to 0.5.0 do not know this request, and get an ordinary drain instead. They hand nothing over, so
        // there is nothing to wait for.
        if response.is_empty() {
            let is_confirmed = self.set_drained(view, drain).await;
            return if is_confirmed { Some(Handover::Unsupported) } else { None };
        }

        decode(&response)
    }
}
