//! Delivers hints, as `node/server/src/handoff.rs` does.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use rondo_antientropy::handoff::{
    Action, AddressedHint, AddressedHints, DeliveryRoute, PAGE_BYTES_MAX, PAGE_ROWS_MAX, SendResult,
};
use rondo_coordinator::{Refusal, ReplicaError, ReplicaReply, ReplicaRequest};
use rondo_ring::topology::Role;
use rondo_ring::{Liveness, NodeId, View};
use rondo_storage::Key;
use rondo_storage::engine::Durability;
use rondo_storage::store::{Hint, IoMode};

use super::calls::Caller;
use super::disk::Waiting;
use super::packet::Body;
use crate::mutant::Mutant;
use crate::world::{ProcessEvent, World};

/// Interval between two checks for hints.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Timeout for the delivery of one hint.
const SEND_LIMIT: Duration = Duration::from_secs(5);

impl World {
    pub(crate) fn begin_deliveries(&mut self, node: usize) {
        let now = self.clock(node);
        let process = self.nodes[node].running();
        if let Some(view) = process.view.clone().filter(|_| self.mutant != Mutant::KeepsHints) {
            // No hint in a run gets so old that it goes to another node for that reason.
            let reach = |target| match view.liveness(target) {
                Liveness::Up => DeliveryRoute::Target,
                _ if view.topology().member(target).is_none() || leaves(&view) => DeliveryRoute::OtherOwners,
                _ => DeliveryRoute::None,
            };
            let targets: Vec<_> =
                process.store.hint_counts().into_iter().map(|(target, _)| (target, reach(target))).collect();
            let actions = process.handoff.begin_due(&targets, now);
            self.carry_out_handoff(node, actions);
        }
        self.at_node(self.now + CHECK_INTERVAL, node, ProcessEvent::Handoff);
    }

    fn carry_out_handoff(&mut self, node: usize, actions: Vec<Action>) {
        let now = self.clock(node);
        let mut left = VecDeque::from(actions);
        while let Some(action) = left.pop_front() {
            match action {
                Action::Read { target, after } => {
                    let page = self.hint_page(node, target, after.as_deref());
                    left.extend(self.nodes[node].running().handoff.on_page(target, page, now));
                }
                Action::Send { target, hint } => self.send_hint(node, target, hint),
                Action::Remove { target, row, digest } => {
                    let (store, done) = self.store_and_done(node, Waiting::HintRemoved(target));
                    let key = Key::from_row(row).ok();
                    if key.is_none_or(|key| store.remove_hint(target, &key, digest, done).is_err()) {
                        left.extend(self.nodes[node].running().handoff.on_removed(target, now));
                    }
                }
            }
        }
    }

    fn hint_page(&mut self, node: usize, target: NodeId, after: Option<&[u8]>) -> Option<AddressedHints> {
        let replication = self.setup.replication();
        let process = self.nodes[node].running();
        let view = process.view.clone()?;
        let page = process.store.hint_page(target, after, PAGE_ROWS_MAX, PAGE_BYTES_MAX).ok()?;
        let addressed = |hint: Hint| {
            let to = receiver(
                &view,
                target,
                &view.lasting_owners(hint.key.token(), view.replication(hint.key.bucket(), replication)),
            )?;
            let (row, planned) = (hint.key.row().clone(), view.topology().epoch());
            Some(AddressedHint { row, object: hint.object, digest: hint.digest, to, planned })
        };
        let hints = page.hints.into_iter().filter_map(addressed).collect();
        Some(AddressedHints { hints, last: page.last, complete: page.complete })
    }

    fn send_hint(&mut self, node: usize, target: NodeId, hint: AddressedHint) {
        let now = self.clock(node);
        let AddressedHint { row, object, to, planned, .. } = hint;
        let Ok(key) = Key::from_row(row.clone()) else { return };
        if to == self.nodes[node].id {
            let (store, done) = self.store_and_done(node, Waiting::HintMerged(target, row.clone()));
            if store.merge(&key, &object, Durability::Fsync, planned, IoMode::Blocking, |_| Some(done)).is_err() {
                self.on_delivered(node, target, &row, SendResult::Failed);
            }
            return;
        }
        self.history.count("hints sent");
        let body = Body::Replica(planned, Box::new(ReplicaRequest::Deliver { key, object }));
        let call = self.call(node, to, body, Caller::Handoff, now + SEND_LIMIT);
        self.nodes[node].running().delivering.insert(call, (target, row));
    }

    pub(crate) fn on_hint_sent(&mut self, node: usize, call: u64, result: &Result<ReplicaReply, ReplicaError>) {
        let sent = match result {
            Ok(ReplicaReply::Merged | ReplicaReply::MergedConcurrent(_)) => SendResult::Stored,
            Ok(ReplicaReply::Refused(Refusal::Busy)) => SendResult::Busy,
            _ => SendResult::Failed,
        };
        if let Some((target, row)) = self.nodes[node].running().delivering.remove(&call) {
            self.on_delivered(node, target, &row, sent);
        }
    }

    pub(crate) fn on_delivered(&mut self, node: usize, target: NodeId, row: &Bytes, sent: SendResult) {
        let now = self.clock(node);
        let actions = self.nodes[node].running().handoff.on_sent(target, row, sent, now);
        self.carry_out_handoff(node, actions);
    }

    pub(crate) fn on_hint_removed(&mut self, node: usize, target: NodeId) {
        let now = self.clock(node);
        let actions = self.nodes[node].running().handoff.on_removed(target, now);
        self.carry_out_handoff(node, actions);
    }
}

/// Chooses where a hint goes: to its target if that is up and owns the key. A target that owns the key no longer, or a node
/// that leaves, gives it to another owner. `None`: the hint stays here.
fn receiver(view: &View, target: NodeId, owners: &[NodeId]) -> Option<NodeId> {
    let (this, is_owner) = (view.this(), owners.contains(&target));
    match view.liveness(target) {
        Liveness::Up if is_owner => Some(target),
        _ if is_owner && !leaves(view) => None,
        _ if owners.contains(&this) && !leaves(view) => Some(this),
        _ => owners.iter().copied().find(|&owner| owner != this && view.liveness(owner) == Liveness::Up),
    }
}

/// Whether this node leaves the cluster.
fn leaves(view: &View) -> bool {
    view.topology().member(view.this()).is_none_or(|member| member.role != Role::Normal)
}
