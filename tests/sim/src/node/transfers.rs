//! Copies partitions that change hands, and removes them from nodes that own them no longer, as
//! `node/server/src/transfers.rs` does.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rondo_antientropy::transfer::{Action, Event, Exchange, Step};
use rondo_antientropy::{Answer, Question, Transfers};
use rondo_coordinator::Now;
use rondo_ring::topology::ForeignBuckets;
use rondo_ring::{Epoch, NodeId, PartitionId};
use rondo_storage::engine::Durability;
use rondo_storage::store::{BucketFilter, PartitionRemoval, Rebuild, StableContext, Store};
use rondo_storage::versions::Dot;

use super::calls::Caller;
use super::disk::Waiting;
use super::exchange::{CALL_LIMIT, Sender, Then};
use super::packet::Body;
use crate::mutant::Mutant;
use crate::world::{ProcessEvent, World};

/// Interval at which the topology and the leftovers are checked (`CHECK_INTERVAL`).
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Pause while a removal waits for earlier writes (`REMOVAL_PAUSE`), and after one has failed (`RETRY_PAUSE`).
const REMOVAL_PAUSE: Duration = Duration::from_millis(2);
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// What a process copies and removes.
pub struct RunningTransfers {
    pub(crate) machine: Transfers,
    /// The topology that the machine has seen last.
    seen: Epoch,
    next_check: Now,
    /// Running exchanges, by number.
    exchanges: BTreeMap<u64, Moving>,
    /// Running removals, each with its buckets.
    removals: BTreeMap<PartitionId, (PartitionRemoval, Option<BucketFilter>)>,
}

/// An exchange that waits for an answer, and for rows that are merged at the same time.
struct Moving {
    exchange: Box<Exchange>,
    /// The answer, once the question has ended.
    answer: Option<Option<Answer>>,
    /// Whether the rows are merged, once that has ended.
    merged: Option<bool>,
}

impl RunningTransfers {
    pub(crate) fn new(this: NodeId, installed: Epoch) -> Self {
        Self {
            machine: Transfers::new(this, installed),
            seen: Epoch(0),
            next_check: Now::ZERO,
            exchanges: BTreeMap::new(),
            removals: BTreeMap::new(),
        }
    }
}

impl World {
    /// Looks for new work as soon as the current event is handled.
    pub(crate) fn wake_transfers(&mut self, node: usize) {
        self.at_node(self.now, node, ProcessEvent::Transfers { is_check: false });
    }

    /// Begins what is due. Called by [`Self::wake_transfers`], and once a second as a check.
    pub(crate) fn run_transfers(&mut self, node: usize, is_check: bool) {
        let (now, replication) = (self.clock(node), self.setup.replication_max());
        let process = self.nodes[node].running();
        let installed = process.membership.chain.as_ref().map_or(Epoch(0), |chain| chain.installation.installed);
        let transfers = &mut process.transfers;
        if let Some(view) = process.view.as_ref().filter(|view| view.topology().epoch() == installed)
            && (transfers.seen != installed || now >= transfers.next_check)
        {
            (transfers.seen, transfers.next_check) = (installed, now + CHECK_INTERVAL);
            transfers.machine.update(&process.store, view, replication);
        }
        while let Some(step) = self.nodes[node].running().transfers.machine.next(now) {
            match step {
                Step::Remove(partition) => self.begin_removal(node, partition, None),
                Step::Shed(partition, buckets) => self.begin_removal(node, partition, Some(buckets)),
                Step::Run(exchange) => {
                    let number = self.serial();
                    let moving = Moving { exchange, answer: None, merged: None };
                    self.nodes[node].running().transfers.exchanges.insert(number, moving);
                    self.step_transfer(node, number, Event::Continue);
                }
            }
        }
        if is_check {
            self.at_node(self.now + CHECK_INTERVAL, node, ProcessEvent::Transfers { is_check });
        }
    }

    fn begin_removal(&mut self, node: usize, partition: PartitionId, buckets: Option<ForeignBuckets>) {
        let first = self.setup.replication();
        let buckets =
            buckets.map(|foreign| -> BucketFilter { Arc::new(move |bucket| foreign.contains(bucket, first)) });
        let process = self.nodes[node].running();
        if self.mutant == if buckets.is_some() { Mutant::NeverSheds } else { Mutant::NeverRemoves } {
            process.transfers.machine.on_removed(partition);
            return self.wake_transfers(node);
        }
        let removal = process.store.remove_rows(partition, buckets.clone());
        process.transfers.removals.insert(partition, (removal, buckets));
        self.advance_removal(node, partition);
    }

    pub(crate) fn advance_removal(&mut self, node: usize, partition: PartitionId) {
        let process = self.nodes[node].running();
        let Some((removal, buckets)) = process.transfers.removals.get_mut(&partition) else { return };
        let pause = loop {
            match removal.advance() {
                Ok(Rebuild::Advanced) => {}
                Ok(Rebuild::Waiting) => break REMOVAL_PAUSE,
                Ok(Rebuild::Finished) => {
                    if self.mutant == Mutant::KeepsOldContexts {
                        let everything = everything_seen(&process.store, self.setup.partitions);
                        let joined = vec![(partition, everything)];
                        let _ = process.store.join_stable(joined, process.store.stable_moment(), Box::new(|_| ()));
                    }
                    process.transfers.removals.remove(&partition);
                    process.transfers.machine.on_removed(partition);
                    self.history.count("partitions removed");
                    self.trace.event(self.now, node, "removes", partition.0.into(), || format!("{partition:?}"));
                    self.advance_preparation(node);
                    return self.wake_transfers(node);
                }
                Err(_) => {
                    *removal = process.store.remove_rows(partition, buckets.clone());
                    break RETRY_PAUSE;
                }
            }
        };
        self.at_node(self.now + pause, node, ProcessEvent::Removal { partition });
    }

    /// Passes an event to an exchange, and carries out its next action.
    pub(crate) fn step_transfer(&mut self, node: usize, number: u64, event: Event) {
        let (now, process) = (self.clock(node), self.nodes[node].running());
        let Some(mut moving) = process.transfers.exchanges.remove(&number) else { return };
        let Some(view) = process.view.clone() else { return };
        let peer = moving.exchange.peer();
        let action = self.with_pair(node, &view, peer, |pair| moving.exchange.step(event, pair));
        let transfers = &mut self.nodes[node].running().transfers;
        transfers.machine.on_step(&mut moving.exchange, now);
        match action {
            Action::Move { question, rows } => {
                (moving.answer, moving.merged) = (question.is_none().then_some(None), rows.is_empty().then_some(true));
                transfers.exchanges.insert(number, moving);
                self.move_rows(node, number, peer, question, rows);
            }
            Action::Sync => {
                transfers.exchanges.insert(number, moving);
                let (store, done) = self.store_and_done(node, Waiting::Synced(number));
                if store.sync(done).is_err() {
                    self.step_transfer(node, number, Event::Synced(false));
                }
            }
            Action::Wait(pause) => {
                transfers.exchanges.insert(number, moving);
                self.at_node(self.now + pause, node, ProcessEvent::Transfer { number });
            }
            Action::Finish => self.wake_transfers(node),
        }
    }

    fn move_rows(
        &mut self,
        node: usize,
        number: u64,
        peer: NodeId,
        question: Option<Question>,
        rows: Vec<(Bytes, Bytes)>,
    ) {
        let now = self.clock(node);
        if let Some(question) = question {
            let body = Body::Question(Box::new(question));
            self.call(node, peer, body, Caller::Transfer(number), now + CALL_LIMIT);
        }
        if !rows.is_empty() {
            self.history.add("rows copied", rows.len());
            self.history.add("bytes copied", rows.iter().map(|(row, envelope)| row.len() + envelope.len()).sum());
            self.merge_rows(node, rows, Sender::Source, Durability::Interval, Then::Transfer(number));
        }
    }

    pub(crate) fn transfer_was_answered(&mut self, node: usize, number: u64, answer: Option<Answer>) {
        if let Some(moving) = self.nodes[node].running().transfers.exchanges.get_mut(&number) {
            moving.answer = Some(answer);
        }
        self.end_move(node, number);
    }

    pub(crate) fn transfer_has_merged(&mut self, node: usize, number: u64, merged: bool) {
        if let Some(moving) = self.nodes[node].running().transfers.exchanges.get_mut(&number) {
            moving.merged = Some(merged);
        }
        self.end_move(node, number);
    }

    /// Goes on once the question and the merges have ended.
    fn end_move(&mut self, node: usize, number: u64) {
        let Some(moving) = self.nodes[node].running().transfers.exchanges.get_mut(&number) else { return };
        if let (Some(answer), Some(merged)) = (&moving.answer, moving.merged) {
            let event = Event::Moved { answer: answer.clone(), merged };
            self.step_transfer(node, number, event);
        }
    }
}

/// What a node that has owned the partition may have seen, for [`Mutant::KeepsOldContexts`].
fn everything_seen(store: &Store, partitions: u16) -> StableContext {
    let mut context = StableContext::default();
    let partitions = (0..partitions).map(PartitionId).filter_map(|partition| store.counters_seen(partition));
    for (actor, counter) in partitions.flatten() {
        context.seen.insert_range(0, Dot { actor, counter });
    }
    context
}
