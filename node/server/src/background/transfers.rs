//! Moves the data of partitions whose replicas change. This file does the I/O, and state machines make the decisions.
//!
//! Say partition 7 moves from n1 to n4. Then n4 *copies* its rows, page by page, from the old replicas. Once n1 is no
//! longer a replica, it *offers* a current replica the rows that this replica lacks, and then removes its own rows.
//!
//! - `self.table.machine` (`antientropy/src/transfer.rs`) tracks all transfers of this node, and says which
//!   [`TransferAction`] is due. [`TransferDriver::run`] starts a task for each.
//! - An [`Exchange`] is the small state machine of one copy or offer, for one partition and one peer.
//!
//! `anti_entropy.pace` is the throttle that inserts pauses between pages, so that clients are not slowed down.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rondo_antientropy::transfer::{Action, Event, Exchange, TransferAction};
use rondo_antientropy::{AntiEntropyRequest, AntiEntropyResponse, ReplicaPair};
use rondo_host::spawn_blocking;
use rondo_ring::topology::ForeignBuckets;
use rondo_ring::{Epoch, NodeId, PartitionId};
use rondo_simulation::{mutant, reached, tell};
use rondo_storage::engine::Durability;
use rondo_storage::store::{BucketFilter, PartitionRemoval, Rebuild, StoreError};
use tokio::sync::oneshot;

use crate::background::anti_entropy::AntiEntropy;
use crate::background::merge::{self, SenderRole};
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

/// Carries out the transfers of this node. Each of its tasks has a clone.
#[derive(Clone)]
pub(crate) struct TransferDriver {
    /// The state machine and the store, shared with the membership task. `table.step` changes the machine and wakes the
    /// tasks that wait in `table.until`. `table.wake` makes `run` look for new work.
    pub(crate) table: Arc<TransferTable>,
    pub(crate) anti_entropy: Arc<AntiEntropy>,
    pub(crate) membership: Membership,
    pub(crate) buckets: Arc<Buckets>,
    pub(crate) worker: Worker,
}

impl TransferDriver {
    /// Carries out transfers for as long as the process lives.
    pub(crate) async fn run(self) {
        let mut updated_for = Epoch(0);
        let mut next_update_at = Duration::ZERO;

        loop {
            let now = self.table.clock.now();
            let published = self.membership.now().clone();

            // `published.view` has the newest topology that this node knows. A topology is *installed* only later, once
            // all operations that the node accepted under an older one have finished. Transfers follow the installed
            // topology, so the update is skipped while the two differ.
            let installed_view = published.view.as_ref().filter(|view| view.topology().epoch() == published.installed);
            let is_update_due = published.installed != updated_for || now >= next_update_at;

            // `is_given_up`: the cluster has removed this node and carries on without its data. Its rows must not be
            // passed on then, because they could bring back keys that were deleted since.
            if let Some(view) = installed_view
                && is_update_due
                && !published.is_given_up
            {
                updated_for = published.installed;
                next_update_at = now + CHECK_INTERVAL;
                self.table.step(|machine| machine.update(&self.table.store, view, self.buckets.n_max()));
            }

            self.start_due_steps(now);
            let _ = tokio::time::timeout(CHECK_INTERVAL, self.table.work.notified()).await;
        }
    }

    fn start_due_steps(&self, now: Duration) {
        loop {
            let Some(step) = self.table.machine.lock().next(now) else { return };

            let driver = self.clone();
            match step {
                // `None` removes the rows of all buckets.
                TransferAction::Remove(partition) => self.spawn(driver.remove(partition, None)),
                TransferAction::Shed(partition, buckets) => self.spawn(driver.remove(partition, Some(buckets))),
                TransferAction::Distrust(copies) => self.spawn(driver.mark_for_refill(copies)),
                TransferAction::Run(exchange) => self.spawn(driver.run_exchange(exchange)),
            }
        }
    }

    fn spawn(&self, job: impl Future<Output = ()> + Send + 'static) {
        rondo_host::spawn(self.worker.work(job));
    }

    /// Records on disk that these partitions need a refill, and retries until that succeeds. Each comes with the epoch
    /// in which its copy began.
    ///
    /// A copy does not wait for sources in another region that do not respond, so it may lack their writes. The record
    /// limits the reads for which this node counts, until a refill has fetched the rest (A8).
    async fn mark_for_refill(self, copies: Vec<(PartitionId, Epoch)>) {
        loop {
            if mutant("trusts half a copy") {
                break;
            }

            let store = self.table.store.clone();
            let partitions = Vec::from_iter(copies.iter().map(|&(partition, _)| partition));
            let recorded = spawn_blocking(move || store.recovery().distrust(&partitions)).await;

            match recorded.expect("invariant: the store does not panic and is not cancelled") {
                Ok(_) => break,
                Err(error) => tracing::warn!(%error, "could not record that partitions need a refill"),
            }
            self.worker.failed("partitions could not be marked for a refill");
            tokio::time::sleep(RETRY_PAUSE).await;
        }

        self.table.machine.lock().on_distrusted(&copies);
        reached("copies without a later region");
    }

    /// Removes the rows of a partition, and retries until that succeeds. If `buckets` is given, it removes (*sheds*)
    /// only the rows of those buckets, for which this node is not a replica.
    async fn remove(self, partition: PartitionId, buckets: Option<ForeignBuckets>) {
        let properties = self.buckets.clone();
        let filter = buckets.map(|foreign| -> BucketFilter {
            Arc::new(move |bucket| foreign.contains(bucket, properties.get(bucket).first_n()))
        });

        loop {
            if mutant(if filter.is_some() { "never sheds" } else { "never removes" }) {
                break;
            }

            let removal = self.table.store.partitions().remove_rows(partition, filter.clone());
            match self.run_removal(partition, removal).await {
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

    /// Removes the rows page by page, on a blocking thread, with pauses that protect the clients.
    async fn run_removal(&self, partition: PartitionId, mut removal: PartitionRemoval) -> Result<(), StoreError> {
        loop {
            let advanced = spawn_blocking(move || removal.advance().map(|step| (step, removal))).await;
            let step;
            (step, removal) = advanced.expect("invariant: the store does not panic and is not cancelled")?;

            match step {
                Rebuild::Finished => return Ok(()),
                Rebuild::Waiting => tokio::time::sleep(REMOVAL_PAUSE).await,
                // This node is about to gain the partition again, and cannot install that topology until the leftover
                // rows are gone (A7). So there is no pause.
                Rebuild::Advanced if self.table.machine.lock().holds_up_installation(partition) => {}
                Rebuild::Advanced => {
                    self.anti_entropy.pace.note_transfer();
                    tokio::time::sleep(self.anti_entropy.pace.pause()).await;
                }
            }
        }
    }

    /// Runs an exchange until it ends. Each of its steps returns an action, whose result is the next step's event.
    async fn run_exchange(self, mut exchange: Box<Exchange>) {
        let peer = exchange.peer();
        // `since` is the epoch in which the transfer began. It tells this transfer from a later one of the partition.
        let (partition, since) = exchange.subject();
        let mut event = Event::Continue;
        let mut peers_pause = Duration::ZERO;

        loop {
            let Some(view) = self.membership.now().view.clone() else { return };

            // A step reads the disk, so the exchange moves to a blocking thread and back.
            let step = move |pair: &ReplicaPair<'_>| {
                let action = exchange.step(event, pair);
                (exchange, action)
            };
            let action;
            (exchange, action) = self.anti_entropy.on_disk(&view, peer, step).await;
            self.table.step(|machine| machine.on_step(&mut exchange, self.table.clock.now()));

            event = match action {
                // `rows` is the page that has just arrived, and `request` the next message to the peer. Either can be
                // absent. The request is sent while the rows are merged.
                Action::Move { request, rows } => {
                    let asking = self.ask(peer, partition, request, &mut peers_pause);
                    let merging = self.merge(peer, partition, since, rows);
                    let (answer, merged) = tokio::join!(asking, merging);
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

    /// Sends the request, if there is one, after the pause that both nodes want. `peers_pause` is the pause that the
    /// peer asked for in its last response, and is updated from this one.
    async fn ask(
        &self,
        peer: NodeId,
        partition: PartitionId,
        request: Option<AntiEntropyRequest>,
        peers_pause: &mut Duration,
    ) -> Option<AntiEntropyResponse> {
        let request = request?;
        let view = self.membership.now().view.clone()?;

        // The pause protects the latency of clients. It is no help while the partition lacks a majority of its
        // replicas, because their requests then fail until the copy is done.
        // `in_force` returns every N that some bucket has.
        let is_urgent = || self.buckets.in_force().into_iter().any(|n| view.topology().lacks_majority(partition, n));
        // A bulk request is one that moves rows.
        if request.is_bulk() && !is_urgent() {
            self.anti_entropy.pace.before_copy(*peers_pause, request.is_first_page()).await;
        }

        // If this node has no clients and neither node wants a pause, first ask a nearby peer for a larger page. That
        // can fail, because the peer may have clients after all, or because the page is too large for a message. The
        // normal request follows then.
        if let Some(larger_question) = request.enlarged()
            && !view.is_far(peer)
            && self.anti_entropy.pace.is_free(*peers_pause)
        {
            match self.anti_entropy.ask(peer, &larger_question).await {
                None | Some((AntiEntropyResponse::Refused, _)) => {}
                Some((answer, pause)) => {
                    *peers_pause = pause;
                    return Some(answer);
                }
            }
        }

        let (answer, pause) = self.anti_entropy.ask(peer, &request).await?;
        *peers_pause = pause;
        Some(answer)
    }

    /// Merges a page of the copy that began in the topology `since`. Returns whether it succeeded. The rows are durable
    /// only after [`sync`](Self::sync).
    async fn merge(&self, source: NodeId, partition: PartitionId, since: Epoch, rows: Vec<(Bytes, Bytes)>) -> bool {
        if rows.is_empty() {
            return true;
        }
        if mutant("copies nothing") {
            return true;
        }
        // This shows the rows to the simulator's checkers, and does nothing in production.
        tell(|| rows.clone());

        let Some(view) = self.anti_entropy.view() else { return false };
        // An origin says when a row last changed on the source, so that the row keeps its position in the change feed.
        let origins = origins::fetch(&rows, source, &view, &self.buckets, &self.anti_entropy.peers).await;

        // Concurrent copies merge their pages in the order of their partitions, so that the engine gets the rows in key
        // order and need not sort them. `receives` is false once this copy has been cancelled.
        self.table.until(|machine| machine.has_turn(partition) || !machine.receives(partition, since)).await;

        // Drop the page if the copy was cancelled during the wait: its keys may have been deleted since (A7).
        if !self.table.machine.lock().receives(partition, since) {
            return false;
        }

        // `Predecessor` says that the rows come with a moving partition, so they are merged as a copy and not as a
        // repair.
        let sender = SenderRole::Predecessor(Arc::new(origins));
        let Some(merged) = merge::merge_rows(&self.table.store, rows, sender, Durability::Interval).await else {
            return false;
        };

        // A node with a wiped disk returns as a new member and gets its keys by a transfer, so a transfer that replaces
        // a lost replica counts as a repair. An ordinary join does not.
        if view.topology().has_lost_replica(partition, self.buckets.n_max()) {
            self.anti_entropy.count_repaired(merged.changed);
        }

        true
    }

    /// Makes the merged rows durable, once a copy is complete. Returns whether it succeeded.
    async fn sync(&self) -> bool {
        // Wake `run`, so that it can start the copy of another partition during the wait below.
        self.table.wake();

        // While more rows are coming, wait for the next multiple of `SYNC_INTERVAL`, or until they stop. All copies
        // that complete in one interval then share a sync.
        let nanos_into_interval = self.table.clock.now().as_nanos() % SYNC_INTERVAL.as_nanos();
        let rest_of_interval = SYNC_INTERVAL - Duration::from_nanos(nanos_into_interval as u64);
        let rows_have_stopped = self.table.quiet.notified();
        if self.table.machine.lock().expects_rows() {
            let _ = tokio::time::timeout(rest_of_interval, rows_have_stopped).await;
        }

        let (sender, synced) = oneshot::channel();
        let done = Box::new(move |result| drop(sender.send(result)));
        if self.table.store.sync(done).is_err() {
            return false;
        }

        matches!(synced.await, Ok(Ok(())))
    }
}
