//! Carries out the actions of reads and writes, as `node/server/src/drive.rs` does.

use std::time::Duration;

use rondo_coordinator::{
    Action, Actions, ConsistencyLevel, Event as Told, Failure, MovedOwners, Now, Read, ReadRequest, ReplicaReply,
    ReplicaRequest, Write, WriteAnswer, WriteRequest,
};
use rondo_ring::{Epoch, NodeId};
use rondo_storage::Key;
use rondo_storage::store::{BlindPut, Change, Condition, IoMode, Store, StoreError, Updated, WriteCallback};
use rondo_storage::versions::{CausalContext, Conflict};

use super::calls::{Caller, Peer};
use super::disk::Waiting;
use super::packet::Body;
use crate::history::Answer;
use crate::invariants::dots;
use crate::mutant::Mutant;
use crate::world::{ProcessEvent, World};

/// A running read or write.
#[derive(Debug)]
pub struct Running {
    machine: Machine,
    wake: Option<Now>,
    answer_to: AnswerTo,
}

#[derive(Debug)]
#[allow(clippy::large_enum_variant, reason = "there are few, and each is made once")]
enum Machine {
    Write(Write),
    Read(Read),
}

/// Who gets the answer.
#[derive(Clone, Copy, Debug)]
pub enum AnswerTo {
    /// A client, with the number of its request.
    Client(u64),
    /// A node that forwarded a write: the node, its call, its process.
    Peer(usize, u64, u64),
    /// A write on this node that needs the read to judge its condition.
    Write(u64),
}

impl World {
    pub(crate) fn begin_write(&mut self, node: usize, request: WriteRequest, answer_to: AnswerTo) {
        let (now, view) = (self.clock(node), self.nodes[node].running().view.clone());
        let view = view.expect("only a node that serves takes requests");
        let (machine, actions) = Write::start(request, &view, &self.options, now);
        self.begin(node, Machine::Write(machine), answer_to, actions);
    }

    pub(crate) fn begin_read(&mut self, node: usize, mut request: ReadRequest, answer_to: AnswerTo) {
        match self.mutant {
            Mutant::ReadsOne => request.r = ConsistencyLevel::One,
            Mutant::IgnoresContexts => request.at_least = None,
            _ => {}
        }
        // The server asks an owner for this, if it finds that no owner has reached the context.
        for owner in self.owners(&request.key).into_iter().map(|owner| self.index_of(owner)) {
            if let Some(process) = &self.nodes[owner].process {
                request.at_least = request.at_least.map(|context| process.store.unsettled(&request.key, context));
            }
        }
        let now = self.clock(node);
        let process = self.nodes[node].running();
        process.hedges.earn();
        let read_p95 = |of: NodeId| process.peers.get(&of).and_then(Peer::read_p95);
        let view = process.view.as_ref().expect("only a node that serves takes requests");
        let (machine, actions) = Read::start(request, view, read_p95, &self.options, now);
        self.begin(node, Machine::Read(machine), answer_to, actions);
    }

    fn begin(&mut self, node: usize, machine: Machine, answer_to: AnswerTo, actions: Actions) {
        let id = self.serial();
        self.nodes[node].running().machines.insert(id, Running { machine, wake: None, answer_to });
        self.carry_out(node, id, actions);
        self.remove_finished(node, id);
    }

    fn remove_finished(&mut self, node: usize, id: u64) {
        let machines = &mut self.nodes[node].running().machines;
        let finished = machines.get(&id).is_some_and(|running| match &running.machine {
            Machine::Write(write) => write.is_finished(),
            Machine::Read(read) => read.is_finished(),
        });
        if finished {
            machines.remove(&id);
        }
    }

    pub(crate) fn wake(&mut self, node: usize, machine: u64) {
        let now = self.clock(node);
        let Some(running) = self.nodes[node].running().machines.get_mut(&machine) else {
            return self.wake_list(node, machine);
        };
        if running.wake.is_some_and(|wake| wake <= now) {
            running.wake = None;
            self.deliver_event(node, machine, Told::Wake);
        }
    }

    /// Queues an event for a machine until the current actions are carried out.
    fn queue_event(&mut self, node: usize, id: u64, event: Told) {
        self.nodes[node].running().inbox.push_back((id, event));
    }

    /// Passes an event to a machine, if it still runs.
    pub(crate) fn deliver_event(&mut self, node: usize, id: u64, event: Told) {
        let now = self.clock(node);
        let Some(running) = self.nodes[node].running().machines.get_mut(&id) else { return };
        let actions = match &mut running.machine {
            Machine::Write(write) => write.on_event(event, now),
            Machine::Read(read) => read.on_event(event, now),
        };
        self.carry_out(node, id, actions);
        self.remove_finished(node, id);
    }

    fn carry_out(&mut self, node: usize, id: u64, actions: Actions) {
        let Some(planned) = self.nodes[node].running().machines.get(&id).map(Running::planned) else { return };
        for action in actions {
            match action {
                Action::UpdateHere { begin_until, .. } | Action::UpdateHints { begin_until, .. }
                    if self.clock(node) > begin_until =>
                {
                    self.queue_event(node, id, Told::Updated(Err(StoreError::GivenUp)));
                }
                Action::UpdateHere { key, change, hint_for, .. } => {
                    if !hint_for.is_empty() {
                        self.history.count("hints kept");
                    }
                    self.update_here(node, id, &key, change, planned, |store, key, change, done| {
                        store.update(key, change, &hint_for, planned, IoMode::Blocking, || Some(done))
                    });
                }
                Action::UpdateHints { key, change, hint_for, .. } => {
                    self.history.count("writes without any owner");
                    let process = self.nodes[node].running();
                    let kept = Store::decode(&process.store.hinted(&key).stored).unwrap_or_default();
                    let known = process.accepted_hints.known(&key, &kept, change.context.as_ref());
                    let updated = self.update_here(node, id, &key, change, planned, |store, key, change, done| {
                        store.update_hinted(key, change, &hint_for, planned, || Some(done))
                    });
                    if let Some(updated) = updated {
                        self.nodes[node].running().accepted_hints.push(&key, &updated.object, self.now);
                        dots::on_fallback_update(&mut self.history, &key, &known, &updated, self.now);
                    }
                }
                Action::CatchUp(mut read) => {
                    let actions = read.begin(self.clock(node));
                    self.begin(node, Machine::Read(*read), AnswerTo::Write(id), actions);
                }
                Action::HintHere { target, key, object, durability } => {
                    self.history.count("hints kept");
                    let (store, done) = self.store_and_done(node, Waiting::Hinted(id));
                    if let Err(error) = store.keep_hint(target, &key, &object, durability, || Some(done)) {
                        self.queue_event(node, id, Told::Hinted(Err(error)));
                    }
                }
                Action::ReadHintsHere { key } => {
                    let hinted = self.nodes[node].running().store.hinted(&key);
                    self.queue_event(node, id, Told::ReadHere(hinted.stored));
                }
                Action::MergeHere { key, object, durability } => {
                    let running = self.nodes[node].running().machines.get(&id);
                    if running.is_some_and(|running| matches!(running.machine, Machine::Write(_))) {
                        self.history.count("second rounds");
                        dots::on_overwrite(&mut self.history, &key, &object);
                    } else {
                        self.history.count("repairs");
                    }
                    let (store, done) = self.store_and_done(node, Waiting::MergedHere(id));
                    if let Err(error) =
                        store.merge(&key, &object, durability, planned, IoMode::Blocking, |_| Some(done))
                    {
                        let event = self.store_event(node, &key, planned, Err(error), Told::MergedHere);
                        self.queue_event(node, id, event);
                    }
                }
                Action::ReadHere { key } => {
                    let fenced = if self.mutant == Mutant::ServesOldReaders { Epoch::ANY } else { planned };
                    let read = self.nodes[node].running().store.read(&key, fenced);
                    let event = |read: Result<_, _>| read.map_or(Told::NotReadHere, Told::ReadHere);
                    let event = self.store_event(node, &key, planned, read, event);
                    self.queue_event(node, id, event);
                }
                Action::Send { to, request, deadline } => self.send(node, id, to, (planned, request), deadline),
                Action::MayHedge { late } => {
                    let may = self.is_suspect(node, late) || self.nodes[node].running().hedges.spend();
                    if may {
                        self.history.count("hedges");
                    }
                    self.queue_event(node, id, Told::MayHedge(may));
                }
                Action::WakeAt(at) => {
                    let process = self.nodes[node].running();
                    if let Some(running) = process.machines.get_mut(&id) {
                        running.wake = Some(at);
                        let at = process.world_time(at);
                        self.at_node(at, node, ProcessEvent::Wake { machine: id });
                    }
                }
                Action::AnswerWrite(result) => self.answer_write(node, id, result),
                Action::AnswerRead(result) => match self.answer_to(node, id) {
                    Some(AnswerTo::Client(op)) => self.answer(op, &Answer::Read(result)),
                    Some(AnswerTo::Write(write)) => self.queue_event(node, write, Told::CaughtUp(Box::new(result))),
                    Some(AnswerTo::Peer(..)) | None => {}
                },
            }
        }
    }

    fn answer_to(&mut self, node: usize, id: u64) -> Option<AnswerTo> {
        self.nodes[node].running().machines.get(&id).map(|running| running.answer_to)
    }

    fn answer_write(&mut self, node: usize, id: u64, result: Result<WriteAnswer, Failure>) {
        match self.answer_to(node, id) {
            Some(AnswerTo::Client(op)) => self.answer(op, &Answer::Write(result)),
            Some(AnswerTo::Peer(to, call, life)) => {
                self.reply(node, to, (call, life), Body::Replied(Box::new(ReplicaReply::Forwarded(result))));
            }
            Some(AnswerTo::Write(_)) | None => {}
        }
    }

    /// Returns the store, and the callback for a commit that `waits` needs.
    pub(crate) fn store_and_done(&mut self, node: usize, waits: Waiting) -> (std::sync::Arc<Store>, WriteCallback) {
        let (store, done) = self.store_and_later(node);
        (store, done(waits))
    }

    /// As [`Self::store_and_done`], for a caller that learns only later what waits for the commit.
    pub(crate) fn store_and_later(
        &mut self,
        node: usize,
    ) -> (std::sync::Arc<Store>, impl FnOnce(Waiting) -> WriteCallback + use<>) {
        let process = self.nodes[node].running();
        let (store, done) = (process.store.clone(), process.done.clone());
        let lies = self.mutant == Mutant::AcknowledgesTooEarly;
        let later = move |waits| -> WriteCallback {
            Box::new(move |result| done.lock().push((waits, if lies { Ok(()) } else { result })))
        };
        (store, later)
    }

    fn update_here(
        &mut self,
        node: usize,
        id: u64,
        key: &Key,
        change: Change,
        planned: Epoch,
        update: impl FnOnce(&Store, &Key, &Change, WriteCallback) -> Result<Updated, StoreError>,
    ) -> Option<Updated> {
        let (label, deletes) = (change.metadata.content_type.clone(), change.value.is_none());
        let replaces = replaces(&change);
        let (store, done) = self.store_and_done(node, Waiting::Durable(id));
        let updated = update(&store, key, &change, done);
        if let Ok(updated) = &updated {
            let now = self.now;
            dots::on_update(&mut self.history, key, (&label, deletes), replaces, updated, now);
            self.trace.event(now, node, "coordinates", updated.dot.counter, || {
                format!("{} {} as {:?}", key.key(), String::from_utf8_lossy(&label), updated.dot)
            });
        }
        let done = updated.clone().ok();
        let event = self.store_event(node, key, planned, updated, Told::Updated);
        self.queue_event(node, id, event);
        done
    }

    /// Returns the event for the result of an operation on this node's store. If the partition has moved, it names the
    /// present owners.
    fn store_event<T>(
        &mut self,
        node: usize,
        key: &Key,
        planned: Epoch,
        result: Result<T, StoreError>,
        event: impl FnOnce(Result<T, StoreError>) -> Told,
    ) -> Told {
        match (&result, &self.nodes[node].running().view) {
            (Err(StoreError::Moved), Some(view)) => Told::Moved(Box::new(MovedOwners::of_key(view, key, planned))),
            _ => event(result),
        }
    }

    fn send(&mut self, node: usize, id: u64, to: NodeId, (planned, request): (Epoch, ReplicaRequest), deadline: Now) {
        match &request {
            ReplicaRequest::Forward(_) => self.history.count("forwards"),
            ReplicaRequest::Merge { key, object, .. } => {
                dots::on_envelope(&mut self.history, key, object);
                let repairs = self.nodes[node].running().machines.get(&id);
                if repairs.is_some_and(|running| matches!(running.machine, Machine::Read(_))) {
                    self.history.count("repairs");
                    if self.mutant == Mutant::NeverHeals {
                        return self.queue_event(node, id, Told::Reply { from: to, result: Ok(ReplicaReply::Merged) });
                    }
                }
            }
            ReplicaRequest::Hint { key, object, .. } => {
                self.history.count("hints kept");
                dots::on_envelope(&mut self.history, key, object);
            }
            ReplicaRequest::Read { .. }
            | ReplicaRequest::List(_)
            | ReplicaRequest::Deliver { .. }
            | ReplicaRequest::Register(_) => {}
        }
        let is_receiver = self.mutant == Mutant::OldOwnersSuffice && self.is_receiver(node, to, &request);
        let caller = if is_receiver { Caller::Ignored } else { Caller::Machine(id) };
        self.call(node, to, Body::Replica(planned, Box::new(request)), caller, deadline);
        if is_receiver {
            self.queue_event(node, id, Told::Reply { from: to, result: Ok(ReplicaReply::Merged) });
        }
    }

    /// Whether a write goes to a node that only receives the key's partition.
    fn is_receiver(&mut self, node: usize, to: NodeId, request: &ReplicaRequest) -> bool {
        let replication = self.setup.replication();
        let (ReplicaRequest::Merge { key, .. }, Some(view)) = (request, &self.nodes[node].running().view) else {
            return false;
        };
        let placement = view.placement(key.token(), view.replication(key.bucket(), replication));
        placement.takes_writes(to) && !placement.read_set().contains(&to)
    }
}

impl Running {
    /// The epoch that every operation of the machine carries.
    fn planned(&self) -> Epoch {
        match &self.machine {
            Machine::Write(write) => write.planned(),
            Machine::Read(read) => read.planned(),
        }
    }
}

/// Returns what a client's write replaces. `None` means everything that the owner holds.
fn replaces(change: &Change) -> Option<CausalContext> {
    let names_versions = matches!(change.condition, Some(Condition::Absent | Condition::AnyOf(_)));
    match (&change.context, change.conflict, change.blind) {
        (Some(context), Conflict::Siblings, _) => Some(context.clone()),
        (None, Conflict::Siblings, BlindPut::Sibling) if change.value.is_some() && !names_versions => {
            Some(CausalContext::default())
        }
        _ => None,
    }
}

/// Shortest and longest time to read a page from disk.
pub(crate) const PAGE_TAKES: (Duration, Duration) = (Duration::from_micros(200), Duration::from_millis(4));
