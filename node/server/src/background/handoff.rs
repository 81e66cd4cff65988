//! Drives the delivery of hints (`antientropy/src/handoff.rs`) with the local store, the peers and the clock.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rondo_antientropy::Handoff;
use rondo_antientropy::handoff::{
    Action, AddressedHint, AddressedHints, DeliveryRoute, PAGE_BYTES_MAX, PAGE_ROWS_MAX, SendResult,
};
use rondo_antientropy::{OldestHint, OldestHintAge};
use rondo_coordinator::{Refusal, ReplicaError, ReplicaReply, ReplicaRequest, Replicas};
use rondo_host::spawn_blocking;
use rondo_peers::{Network, Peers};
use rondo_ring::topology::Role;
use rondo_ring::{Epoch, Liveness, NodeId, View};
use rondo_simulation::mutant;
use rondo_storage::Key;
use rondo_storage::engine::{Durability, EngineError};
use rondo_storage::store::{Hint, IoMode, RowPart, Store};
use tokio::sync::mpsc;

use crate::background::handover::may_be_only_copy;
use crate::base::workers::Worker;
use crate::catalogue::buckets::Buckets;
use crate::membership::Membership;
use crate::time::Clock;

/// How often the state machine checks the targets. A change of the membership triggers a check at once.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// A hint may take this long while its bytes move. The transport gives up within seconds if they do not.
const SEND_MAX: Duration = Duration::from_secs(3_600);

/// Events for the state machine. Their number is bounded by the reads and transfers that it allows at a time (O2).
enum HandoffEvent {
    Page(NodeId, Option<AddressedHints>),
    Sent(NodeId, Bytes, SendResult),
    Removed(NodeId),
}

/// The components that the delivery of hints needs.
#[derive(Clone)]
pub(crate) struct HintDelivery {
    pub(crate) store: Arc<Store>,
    pub(crate) membership: Membership,
    pub(crate) buckets: Arc<Buckets>,
    pub(crate) clock: Clock,
    /// Older hints go to another replica, if there is one. Anti-entropy delivers them from there.
    pub(crate) age_max: Duration,
}

/// Delivers hints for as long as the process lives.
pub(crate) async fn deliver(delivery: HintDelivery, network: Arc<Network>, worker: Worker) {
    let replicas = Peers::new(&network);
    let (events, mut received) = mpsc::unbounded_channel();
    let mut changes = delivery.membership.changes();
    let mut ticks = tokio::time::interval(CHECK_INTERVAL);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut handoff = Handoff::default();
    let mut job = None;
    loop {
        let mut actions = tokio::select! {
            biased;
            Some(event) = received.recv() => delivery.on_event(&mut handoff, event, &worker),
            // An error means that the membership task has ended, and the process with it.
            _ = changes.changed() => delivery.check_targets(&mut handoff),
            _ = ticks.tick() => delivery.check_targets(&mut handoff),
        };
        while let Ok(event) = received.try_recv() {
            actions.extend(delivery.on_event(&mut handoff, event, &worker));
        }
        delivery.carry_out(actions, &replicas, &events);
        job = (handoff.active() > 0).then(|| job.take().unwrap_or_else(|| worker.job()));
    }
}

impl HintDelivery {
    fn on_event(&self, handoff: &mut Handoff, event: HandoffEvent, worker: &Worker) -> Vec<Action> {
        if matches!(event, HandoffEvent::Page(_, None) | HandoffEvent::Sent(_, _, SendResult::Failed)) {
            worker.failed("a hint could not be delivered");
        }
        let now = self.clock.now();
        match event {
            HandoffEvent::Page(target, page) => handoff.on_page(target, page, now),
            HandoffEvent::Sent(target, row, sent) => handoff.on_sent(target, &row, sent, now),
            HandoffEvent::Removed(target) => handoff.on_removed(target, now),
        }
    }

    fn check_targets(&self, handoff: &mut Handoff) -> Vec<Action> {
        let counts = if mutant("keeps hints") { Vec::new() } else { self.store.hints().counts() };
        let published = self.membership.now();
        let (Some(view), false) = (&published.view, published.are_hints_given_up) else { return Vec::new() };
        let oldest_wanted_us = self.store.clock().now_us().saturating_sub(self.age_max.as_micros() as u64);
        let route = |target, oldest_us| match view.liveness(target) {
            Liveness::Up => DeliveryRoute::Target,
            _ if oldest_us < oldest_wanted_us || !is_member(view, target) || leaves(view) => {
                DeliveryRoute::OtherReplicas
            }
            _ if self.membership.drain.is_drained() => DeliveryRoute::OtherReplicas,
            _ => DeliveryRoute::None,
        };
        let targets: Vec<_> =
            counts.into_iter().map(|(target, count)| (target, route(target, count.oldest_us))).collect();
        handoff.begin_due(&targets, self.clock.now())
    }

    fn carry_out(&self, actions: Vec<Action>, replicas: &Peers, events: &mpsc::UnboundedSender<HandoffEvent>) {
        let mut removals = Vec::new();
        for action in actions {
            match action {
                Action::Read { target, after } => self.read(target, after, events.clone()),
                Action::Send { target, hint } => self.send(target, hint, replicas, events.clone()),
                Action::Remove { target, row, digest } => removals.push((target, row, digest)),
            }
        }
        if !removals.is_empty() {
            self.remove(removals, events.clone());
        }
    }

    /// Reads a page of hints. The control thread must not wait for the disk.
    fn read(&self, target: NodeId, after: Option<Bytes>, events: mpsc::UnboundedSender<HandoffEvent>) {
        let delivery = self.clone();
        spawn_blocking(move || {
            let page = delivery.store.hints().page(target, after.as_deref(), PAGE_ROWS_MAX, PAGE_BYTES_MAX);
            let page = page.inspect_err(|error| tracing::warn!(%error, %target, "hints could not be read")).ok();

            // A drained node compares each hint with its own row of the key.
            if let Some(page) = page.as_ref().filter(|_| delivery.membership.drain.is_drained()) {
                delivery.store.prefetch(page.hints.iter().map(|hint| hint.key.row()), RowPart::Whole);
            }

            let view = delivery.membership.now().view.clone();
            let hints = page.zip(view).map(|(page, view)| AddressedHints {
                hints: page.hints.into_iter().filter_map(|hint| delivery.address_hint(&view, target, hint)).collect(),
                last: page.last,
                complete: page.complete,
            });
            // Sending fails only while the process ends.
            let _ = events.send(HandoffEvent::Page(target, hints));
        });
    }

    /// Chooses where a hint goes: to its target if that is up and owns the key. If the target has been away for too
    /// long or no longer owns the key, it goes to another replica, where anti-entropy finds it. A replica that hands the
    /// key over does not count any more. `None`: it stays here.
    fn address_hint(&self, view: &View, target: NodeId, hint: Hint) -> Option<AddressedHint> {
        let n = view.replication(hint.key.bucket(), self.buckets.get(hint.key.bucket()).first_n());
        let mut replicas = view.lasting_replicas(hint.key.token(), n);
        replicas.sort_by_key(|replica| view.distance(*replica));
        let is_replica = replicas.contains(&target);
        let oldest_wanted_us = self.store.clock().now_us().saturating_sub(self.age_max.as_micros() as u64);
        // A drained node may lose its disk before the target is back.
        let is_at_risk =
            || self.membership.drain.is_drained() && may_be_only_copy(&self.store, view, &self.buckets, &hint);
        let to = match view.liveness(target) {
            Liveness::Up if is_replica => target,
            _ if is_replica && hint.since_us >= oldest_wanted_us && !leaves(view) && !is_at_risk() => return None,
            _ if replicas.contains(&view.this()) && !leaves(view) => view.this(),
            _ => replicas
                .iter()
                .copied()
                .find(|&replica| replica != view.this() && view.liveness(replica) == Liveness::Up)?,
        };
        if is_replica && to != target {
            self.store.hints().omit(target, hint.since_us);
        }
        let (row, planned) = (hint.key.row().clone(), view.topology().epoch());
        Some(AddressedHint { row, object: hint.object, digest: hint.digest, to, distance: view.distance(to), planned })
    }

    fn send(&self, target: NodeId, hint: AddressedHint, replicas: &Peers, events: mpsc::UnboundedSender<HandoffEvent>) {
        let AddressedHint { row, object, to, planned, .. } = hint;
        let Ok(key) = Key::from_row(row.clone()) else { return };
        if self.membership.now().view.as_ref().is_some_and(|view| view.this() == to) {
            return self.merge(target, key, object, planned, events);
        }
        let reply = Box::new(move |result| {
            let _ = events.send(HandoffEvent::Sent(target, row, outcome(&result)));
        });
        let limit = if mutant("gives a hint five seconds") { Duration::from_secs(5) } else { SEND_MAX };
        replicas.send(to, ReplicaRequest::Deliver { key, object }, planned, None, self.clock.now() + limit, reply);
    }

    /// Merges a hint locally, because this node is a replica itself.
    fn merge(
        &self,
        target: NodeId,
        key: Key,
        object: Bytes,
        planned: Epoch,
        events: mpsc::UnboundedSender<HandoffEvent>,
    ) {
        let store = self.store.clone();
        spawn_blocking(move || {
            let (row, later) = (key.row().clone(), events.clone());
            let done = Box::new(move |result: Result<(), _>| {
                let sent = if result.is_ok() { SendResult::Stored } else { SendResult::Failed };
                let _ = later.send(HandoffEvent::Sent(target, row, sent));
            });
            // As on another replica: without a plan, the store takes a hint of an ended generation as a late write.
            let is_open =
                store.buckets().is_open_for(&key, &object) || mutant("keeps its own hints of ended generations");
            let planned = if is_open { planned } else { Epoch::ANY };
            if store.merge(&key, &object, Durability::Fsync, planned, IoMode::Blocking, |_| Some(done)).is_err() {
                let _ = events.send(HandoffEvent::Sent(target, key.row().clone(), SendResult::Failed));
            }
        });
    }

    fn remove(&self, removals: Vec<(NodeId, Bytes, u64)>, events: mpsc::UnboundedSender<HandoffEvent>) {
        let store = self.store.clone();
        spawn_blocking(move || {
            for (target, row, digest) in removals {
                let later = events.clone();
                let done = Box::new(move |_: Result<(), EngineError>| drop(later.send(HandoffEvent::Removed(target))));
                let key = Key::from_row(row);
                let begun = key.ok().is_some_and(|key| store.hints().remove(target, &key, digest, done).is_ok());
                if !begun {
                    let _ = events.send(HandoffEvent::Removed(target));
                }
            }
        });
    }
}

fn is_member(view: &View, node: NodeId) -> bool {
    view.topology().member(node).is_some()
}

/// Whether this node leaves the cluster. Its hints then go to replicas that stay, even if their targets are only away.
fn leaves(view: &View) -> bool {
    view.topology().member(view.this()).is_none_or(|member| member.role != Role::Normal)
}

fn outcome(result: &Result<ReplicaReply, ReplicaError>) -> SendResult {
    match result {
        Ok(ReplicaReply::Merged | ReplicaReply::MergedConcurrent(_)) => SendResult::Stored,
        Ok(ReplicaReply::Refused(Refusal::Busy)) => SendResult::Busy,
        _ => SendResult::Failed,
    }
}

/// The age of the oldest hint, for a node that wants to remove a tombstone.
pub(crate) fn oldest(store: &Store, asked: OldestHint) -> OldestHintAge {
    let age_ms = |oldest_us| store.clock().now_us().saturating_sub(oldest_us) / 1_000 + 1;
    OldestHintAge { age_ms: store.hints().oldest(asked.partition).map(age_ms) }
}
