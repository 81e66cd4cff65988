//! Hinted handoff: delivers the hints on this disk, and removes each one once it has been stored elsewhere.
//!
//! The state machine [`Handoff`] (`antientropy/src/handoff.rs`) decides when to read, send and remove hints. The loop
//! in [`deliver`] starts each of its actions in the background, and feeds the result back as a [`HandoffEvent`].
//!
//! This file also decides where a hint goes. Its *target* is the replica that missed the write, and normally receives
//! it. If the hint cannot wait for the target, it goes to a *substitute*, another replica of the key, and anti-entropy
//! repairs the target from there. A hint is never dropped, because it may be the only copy of an acknowledged write.
//!
//! For a hint whose target is C, the first row that applies decides:
//!
//! | situation | the hint goes to |
//! |---|---|
//! | C is no longer a replica of the key. | a substitute |
//! | C is up (the usual case). | C |
//! | The hint is older than `age_max`, or this node is leaving the cluster. | a substitute |
//! | This node is *drained* (being prepared for a stop), and its own replica lacks the write. | a substitute |
//! | Anything else. | no node yet |
//!
//! The decision has two steps. `check_targets` picks the targets whose hints are worth reading, without any disk
//! access. `address_hint` then applies the table to each hint that was read.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rondo_antientropy::handoff::{
    Action, AddressedHint, AddressedHints, DeliveryRoute, PAGE_BYTES_MAX, PAGE_ROWS_MAX, SendResult,
};
use rondo_antientropy::{Handoff, OldestHint, OldestHintAge};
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
/// The time limit for sending a hint. It is generous, because the transport gives up within seconds if no bytes move.
const SEND_MAX: Duration = Duration::from_secs(3_600);

/// The result of an action, for the hints of one target.
enum HandoffEvent {
    /// A page of hints was read, or could not be read (`None`).
    Page(NodeId, Option<AddressedHints>),
    /// The attempt to deliver the hint with this row key has ended.
    Sent(NodeId, Bytes, SendResult),
    /// The attempt to remove a hint has ended.
    Removed(NodeId),
}

/// The channel needs no bound, because the state machine allows only a limited number of actions at a time (O2).
type EventSender = mpsc::UnboundedSender<HandoffEvent>;

/// A delivered hint that can be removed.
struct Removal {
    target: NodeId,
    row: Bytes,
    /// Identifies the delivered version. A hint into which a newer write has been merged must stay.
    digest: u64,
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
    // The connections over which requests go to other nodes.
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

        // The worker shows as busy for as long as it has a job.
        if handoff.active() == 0 {
            job = None;
        } else if job.is_none() {
            job = Some(worker.job());
        }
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

    /// Tells the state machine which targets have hints, and whether those can be delivered now.
    fn check_targets(&self, handoff: &mut Handoff) -> Vec<Action> {
        let keeps_hints = mutant("keeps hints");
        let counts = if keeps_hints { Vec::new() } else { self.store.hints().counts() };

        let published = self.membership.now();
        let Some(view) = &published.view else { return Vec::new() };

        // The cluster has removed this node and carries on without its data. This node's hints could bring back values
        // that were deleted since.
        if published.are_hints_given_up {
            return Vec::new();
        }

        let too_old_before_us = self.too_old_before_us();
        let mut targets = Vec::new();
        for (target, count) in counts {
            let has_old_hints = count.oldest_us < too_old_before_us;

            // The route only says whether a pass over this target's hints is worthwhile. With `OtherReplicas`, some of
            // them may still stay here.
            let route = if view.liveness(target) == Liveness::Up {
                DeliveryRoute::Target
            } else if has_old_hints || !self.may_keep_hints_for(view, target) {
                DeliveryRoute::OtherReplicas
            } else {
                DeliveryRoute::None
            };
            targets.push((target, route));
        }

        // Returns a `Read` for each target whose next pass is due.
        handoff.begin_due(&targets, self.clock.now())
    }

    /// Whether hints may wait here for a target that is not up. The target must still be a member, and this node must
    /// be neither leaving nor drained.
    fn may_keep_hints_for(&self, view: &View, target: NodeId) -> bool {
        let is_target_a_member = view.topology().member(target).is_some();
        is_target_a_member && !is_leaving(view) && !self.membership.drain.is_drained()
    }

    /// Hints from before this time, in µs since 1970, are older than `age_max`.
    fn too_old_before_us(&self) -> u64 {
        self.store.clock().now_us().saturating_sub(self.age_max.as_micros() as u64)
    }

    /// Starts the actions. Each reports its result to `events`.
    fn carry_out(&self, actions: Vec<Action>, replicas: &Peers, events: &EventSender) {
        let mut removals = Vec::new();

        for action in actions {
            match action {
                Action::Read { target, after } => self.read_page(target, after, events.clone()),
                Action::Send { target, hint } => self.send(target, hint, replicas, events.clone()),
                Action::Remove { target, row, digest } => removals.push(Removal { target, row, digest }),
            }
        }

        if !removals.is_empty() {
            self.remove(removals, events.clone());
        }
    }

    /// Reads a page of hints on a blocking thread, and chooses a recipient for each.
    fn read_page(&self, target: NodeId, after: Option<Bytes>, events: EventSender) {
        let delivery = self.clone();

        spawn_blocking(move || {
            let page = delivery.store.hints().page(target, after.as_deref(), PAGE_ROWS_MAX, PAGE_BYTES_MAX);
            let page = page.inspect_err(|error| tracing::warn!(%error, %target, "hints could not be read")).ok();

            // A drained node compares each hint with its own row of the key, so it reads those rows together.
            if let Some(page) = &page
                && delivery.membership.drain.is_drained()
            {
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

    /// Chooses the node that receives a hint. Returns `None` if the hint stays here for now.
    fn address_hint(&self, view: &View, target: NodeId, hint: Hint) -> Option<AddressedHint> {
        // `first_n` is the N with which the bucket began, and the view turns it into the present N. The *lasting*
        // replicas exclude one that is handing the key over to another node.
        let n = view.replication(hint.key.bucket(), self.buckets.get(hint.key.bucket()).first_n());
        let mut replicas = view.lasting_replicas(hint.key.token(), n);
        replicas.sort_by_key(|replica| view.distance(*replica));

        let is_target_a_replica = replicas.contains(&target);
        let is_too_old = hint.since_us < self.too_old_before_us();

        let to = if !is_target_a_replica {
            substitute_recipient(view, &replicas)?
        } else if view.liveness(target) == Liveness::Up {
            target
        } else if is_too_old || self.may_be_lost_here(view, &hint) {
            substitute_recipient(view, &replicas)?
        } else {
            return None;
        };

        // A side effect of choosing a substitute: the target still lacks the write, and will get no hint of it. `omit`
        // records that, and the target then counts as behind until anti-entropy has repaired it.
        if is_target_a_replica && to != target {
            self.store.hints().omit(target, hint.since_us);
        }

        Some(AddressedHint {
            row: hint.key.row().clone(),
            object: hint.object,
            digest: hint.digest,
            to,
            distance: view.distance(to),
            planned: view.topology().epoch(),
        })
    }

    /// Whether a hint's write could disappear with this node before the target is back.
    fn may_be_lost_here(&self, view: &View, hint: &Hint) -> bool {
        if is_leaving(view) {
            return true;
        }

        // A drained node may be about to lose its disk. If its own row of the key includes the write, the hint can
        // stay, because the node sends such rows to other replicas before it stops. `may_be_only_copy` reads that row.
        self.membership.drain.is_drained() && may_be_only_copy(&self.store, view, &self.buckets, hint)
    }

    /// Delivers a hint to its recipient `to`, which may be this node. `planned` is the epoch in which the recipient was
    /// chosen, so that its store can refuse the hint if the replicas have changed since.
    fn send(&self, target: NodeId, hint: AddressedHint, replicas: &Peers, events: EventSender) {
        let AddressedHint { row, object, to, planned, .. } = hint;
        let Ok(key) = Key::from_row(row.clone()) else { return };

        let is_for_this_node = self.membership.now().view.as_ref().is_some_and(|view| view.this() == to);
        if is_for_this_node {
            self.merge_locally(target, key, object, planned, events);
            return;
        }

        let on_reply = Box::new(move |result| {
            let _ = events.send(HandoffEvent::Sent(target, row, send_result(&result)));
        });

        let mut time_limit = SEND_MAX;
        if mutant("gives a hint five seconds") {
            time_limit = Duration::from_secs(5);
        }
        let deadline = self.clock.now() + time_limit;

        replicas.send(to, ReplicaRequest::Deliver { key, object }, planned, None, deadline, on_reply);
    }

    /// Merges a hint into this node's own replica of the key. `planned` is the epoch in which it was addressed.
    fn merge_locally(&self, target: NodeId, key: Key, object: Bytes, planned: Epoch, events: EventSender) {
        let store = self.store.clone();

        spawn_blocking(move || {
            let row = key.row().clone();
            let events_when_done = events.clone();
            let done = Box::new(move |result: Result<(), _>| {
                let sent = if result.is_ok() { SendResult::Stored } else { SendResult::Failed };
                let _ = events_when_done.send(HandoffEvent::Sent(target, row, sent));
            });

            // Usually the hint is merged like any write that was planned for this epoch. But if the bucket's mode has
            // changed since the write, the store accepts it only with `Epoch::ANY`, which skips the check of the epoch,
            // and keeps it as a late write (`late_writes.rs`). A remote replica treats a hint in the same way.
            let mut epoch = if store.buckets().can_merge_hint_as_request(&key, &object) { planned } else { Epoch::ANY };
            if mutant("keeps its own hints of ended generations") {
                epoch = planned;
            }

            let queued = store.merge(&key, &object, Durability::Fsync, epoch, IoMode::Blocking, |_| Some(done));
            if queued.is_err() {
                let _ = events.send(HandoffEvent::Sent(target, key.row().clone(), SendResult::Failed));
            }
        });
    }

    /// Removes delivered hints on a blocking thread. Sends one event for each, even if its removal fails.
    fn remove(&self, removals: Vec<Removal>, events: EventSender) {
        let store = self.store.clone();

        spawn_blocking(move || {
            for Removal { target, row, digest } in removals {
                let events_when_done = events.clone();
                let done = Box::new(move |_: Result<(), EngineError>| {
                    let _ = events_when_done.send(HandoffEvent::Removed(target));
                });

                let is_queued = match Key::from_row(row) {
                    Ok(key) => store.hints().remove(target, &key, digest, done).is_ok(),
                    Err(_) => false,
                };
                if !is_queued {
                    let _ = events.send(HandoffEvent::Removed(target));
                }
            }
        });
    }
}

/// Chooses the replica that takes a hint in place of its target: this node if it is a replica and stays in the cluster,
/// and otherwise the first of the others that is up. `replicas` has the nearest first.
fn substitute_recipient(view: &View, replicas: &[NodeId]) -> Option<NodeId> {
    if replicas.contains(&view.this()) && !is_leaving(view) {
        return Some(view.this());
    }

    replicas.iter().copied().find(|&replica| replica != view.this() && view.liveness(replica) == Liveness::Up)
}

/// Whether this node is leaving the cluster. Its hints then go to replicas that stay, even if their targets are only
/// temporarily down.
fn is_leaving(view: &View) -> bool {
    view.topology().member(view.this()).is_none_or(|member| member.role != Role::Normal)
}

fn send_result(result: &Result<ReplicaReply, ReplicaError>) -> SendResult {
    match result {
        Ok(ReplicaReply::Merged | ReplicaReply::MergedConcurrent(_)) => SendResult::Stored,
        Ok(ReplicaReply::Refused(Refusal::Busy)) => SendResult::Busy,
        _ => SendResult::Failed,
    }
}

/// Tells a node that wants to reap tombstones the age of this node's oldest hint in the partition. Reaping must wait
/// for old hints, which could bring deleted values back.
pub(crate) fn oldest(store: &Store, request: OldestHint) -> OldestHintAge {
    // The age is rounded up, because it must never be too low.
    let age_ms = |oldest_us| store.clock().now_us().saturating_sub(oldest_us) / 1_000 + 1;
    OldestHintAge { age_ms: store.hints().oldest(request.partition).map(age_ms) }
}
