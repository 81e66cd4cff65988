//! Carries out the transfers of partitions that change hands. `antientropy/src/transfer.rs` decides what is due.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rondo_antientropy::transfer::{Action, Event, Exchange, Step};
use rondo_antientropy::{Answer, Question};
use rondo_host::spawn_blocking;
use rondo_ring::topology::ForeignBuckets;
use rondo_ring::{Epoch, NodeId, PartitionId};
use rondo_simulation::{mutant, reached, tell};
use rondo_storage::engine::Durability;
use rondo_storage::store::{BucketFilter, PartitionRemoval, Rebuild, StoreError};
use tokio::sync::oneshot;

use crate::background::anti_entropy::AntiEntropy;
use crate::background::merge::{self, Sender};
use crate::background::origins;
use crate::base::workers::Worker;
use crate::catalogue::buckets::Buckets;
use crate::membership::Membership;
use crate::membership::transfer_table::{CHECK_INTERVAL, TransferTable};

/// While rows keep arriving, the copies that are complete are synced together, this often.
const SYNC_INTERVAL: Duration = Duration::from_secs(3);
/// Pause while the removal of rows waits for earlier writes.
const REMOVAL_PAUSE: Duration = Duration::from_millis(2);
/// Pause after the removal of rows has failed.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// What the transfers need to be carried out.
#[derive(Clone)]
pub(crate) struct TransferDriver {
    pub(crate) table: Arc<TransferTable>,
    pub(crate) anti_entropy: Arc<AntiEntropy>,
    pub(crate) membership: Membership,
    pub(crate) buckets: Arc<Buckets>,
    pub(crate) worker: Worker,
}

impl TransferDriver {
    /// Carries out transfers for as long as the process lives.
    pub(crate) async fn run(self) {
        let (mut installed, mut next_check) = (Epoch(0), Duration::ZERO);
        loop {
            let now = self.table.clock.now();
            let published = self.membership.now().clone();
            let view = published.view.as_ref().filter(|view| view.topology().epoch() == published.installed);
            let view = view.filter(|_| !published.is_given_up);
            if let Some(view) = view.filter(|_| published.installed != installed || now >= next_check) {
                (installed, next_check) = (published.installed, now + CHECK_INTERVAL);
                self.table.step(|machine| machine.update(&self.table.store, view, self.buckets.n_max()));
            }
            loop {
                let step = self.table.machine.lock().next(now);
                match step {
                    Some(Step::Remove(partition)) => {
                        drop(rondo_host::spawn(self.worker.work(self.clone().remove(partition, None))))
                    }
                    Some(Step::Shed(partition, buckets)) => {
                        drop(rondo_host::spawn(self.worker.work(self.clone().remove(partition, Some(buckets)))))
                    }
                    Some(Step::Distrust(copies)) => {
                        drop(rondo_host::spawn(self.worker.work(self.clone().distrust(copies))))
                    }
                    Some(Step::Run(exchange)) => {
                        drop(rondo_host::spawn(self.worker.work(self.clone().exchange(exchange))))
                    }
                    None => break,
                }
            }
            let _ = tokio::time::timeout(CHECK_INTERVAL, self.table.work.notified()).await;
        }
    }

    /// Leaves the rest of these copies to a refill.
    async fn distrust(self, copies: Vec<(PartitionId, Epoch)>) {
        while !mutant("trusts half a copy") {
            let (store, partitions) = (self.table.store.clone(), Vec::from_iter(copies.iter().map(|copy| copy.0)));
            let noted = spawn_blocking(move || store.recovery().distrust(&partitions)).await;
            let Err(error) = noted.expect("invariant: the store does not panic and is not cancelled") else { break };
            tracing::warn!(%error, "could not record that partitions need a refill");
            self.worker.failed("partitions could not be marked for a refill");
            tokio::time::sleep(RETRY_PAUSE).await;
        }
        self.table.machine.lock().on_distrusted(&copies);
        reached("copies without a later region");
    }

    /// Removes the rows of these buckets, or of all.
    async fn remove(self, partition: PartitionId, buckets: Option<ForeignBuckets>) {
        let properties = self.buckets.clone();
        let buckets = buckets.map(|foreign| -> BucketFilter {
            Arc::new(move |bucket| foreign.contains(bucket, properties.get(bucket).first_n()))
        });
        while !mutant(if buckets.is_some() { "never sheds" } else { "never removes" }) {
            match self
                .remove_rows(partition, self.table.store.partitions().remove_rows(partition, buckets.clone()))
                .await
            {
                Ok(()) => break,
                Err(error) => tracing::warn!(%error, partition = partition.0, "a partition could not be removed"),
            }
            self.worker.failed("a partition could not be removed");
            tokio::time::sleep(RETRY_PAUSE).await;
        }
        self.table.machine.lock().on_removed(partition);
        self.table.removed.notify_one();
        reached("partitions removed");
        self.table.wake();
    }

    /// Removes the rows page by page. Waits for the disk, and pauses for the clients.
    async fn remove_rows(&self, partition: PartitionId, mut removal: PartitionRemoval) -> Result<(), StoreError> {
        loop {
            let advanced = spawn_blocking(move || removal.advance().map(|step| (step, removal))).await;
            let step;
            (step, removal) = advanced.expect("invariant: the store does not panic and is not cancelled")?;
            match step {
                Rebuild::Finished => return Ok(()),
                Rebuild::Waiting => tokio::time::sleep(REMOVAL_PAUSE).await,
                Rebuild::Advanced if self.table.machine.lock().holds_up_installation(partition) => {}
                Rebuild::Advanced => {
                    self.anti_entropy.pace.note_transfer();
                    tokio::time::sleep(self.anti_entropy.pace.pause()).await;
                }
            }
        }
    }

    async fn exchange(self, mut exchange: Box<Exchange>) {
        let (peer, (partition, since)) = (exchange.peer(), exchange.subject());
        let (mut event, mut peers_pause) = (Event::Continue, Duration::ZERO);
        loop {
            let Some(view) = self.membership.now().view.clone() else { return };
            let step = move |pair: &rondo_antientropy::Pair<'_>| {
                let action = exchange.step(event, pair);
                (exchange, action)
            };
            let action;
            (exchange, action) = self.anti_entropy.on_disk(&view, peer, step).await;
            self.table.step(|machine| machine.on_step(&mut exchange, self.table.clock.now()));
            event = match action {
                Action::Move { question, rows } => {
                    let asking = self.ask(peer, partition, question, &mut peers_pause);
                    let (answer, merged) = tokio::join!(asking, self.merge(peer, partition, since, rows));
                    Event::Moved { answer, merged }
                }
                Action::Sync => Event::Synced(self.sync().await),
                Action::Wait(pause) => {
                    tokio::time::sleep(pause).await;
                    Event::Continue
                }
                Action::Finish => break,
            };
        }
        self.table.wake();
    }

    /// Asks the other node, if there is a question. Waits before it as long as both nodes want.
    async fn ask(
        &self,
        peer: NodeId,
        partition: PartitionId,
        question: Option<Question>,
        peers_pause: &mut Duration,
    ) -> Option<Answer> {
        let (question, view) = (question?, self.membership.now().view.clone()?);
        // The pause protects the latency of clients. That is no help to those whose requests fail until the copy is done.
        let is_urgent = || self.buckets.in_force().into_iter().any(|n| view.topology().lacks_majority(partition, n));
        if question.is_bulk() && !is_urgent() {
            self.anti_entropy.pace.before_copy(*peers_pause).await;
        }
        let larger = question.enlarged().filter(|_| !view.is_far(peer) && self.anti_entropy.pace.is_free(*peers_pause));
        let mut answered = None;
        if let Some(larger) = larger {
            answered = self.anti_entropy.ask(peer, &larger).await.filter(|(answer, _)| *answer != Answer::Refused);
        }
        // The source may have clients. Or the larger page is too large for a message.
        let (answer, pause) = match answered {
            Some(answered) => answered,
            None => self.anti_entropy.ask(peer, &question).await?,
        };
        *peers_pause = pause;
        Some(answer)
    }

    async fn merge(&self, source: NodeId, partition: PartitionId, since: Epoch, rows: Vec<(Bytes, Bytes)>) -> bool {
        if rows.is_empty() || mutant("copies nothing") {
            return true;
        }
        tell(|| rows.clone());
        let Some(view) = self.anti_entropy.view() else { return false };
        let origins = origins::of(&rows, source, &view, &self.buckets, &self.anti_entropy.peers).await;
        self.table.until(|it| it.has_turn(partition) || !it.receives(partition, since)).await;
        if !self.table.machine.lock().receives(partition, since) {
            return false;
        }
        let sender = Sender::Predecessor(Arc::new(origins));
        let Some(merged) = merge::merge_rows(&self.table.store, rows, sender, Durability::Interval).await else {
            return false;
        };
        // A wiped disk returns as a new member, so its keys arrive here. An ordinary join repairs nothing.
        if view.topology().has_lost_replica(partition, self.buckets.n_max()) {
            self.anti_entropy.count_repaired(merged.changed);
        }
        true
    }

    async fn sync(&self) -> bool {
        // Another partition can begin.
        self.table.wake();
        let elapsed = Duration::from_nanos((self.table.clock.now().as_nanos() % SYNC_INTERVAL.as_nanos()) as u64);
        let quiet = self.table.quiet.notified();
        if self.table.machine.lock().expects_rows() {
            let _ = tokio::time::timeout(SYNC_INTERVAL - elapsed, quiet).await;
        }
        let (sender, synced) = oneshot::channel();
        let done = Box::new(move |result| drop(sender.send(result)));
        self.table.store.sync(done).is_ok() && matches!(synced.await, Ok(Ok(())))
    }
}
