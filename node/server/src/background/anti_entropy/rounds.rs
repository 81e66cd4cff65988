//! Runs one round of anti-entropy with a peer, on the node that started it.
//!
//! [`RepairRound`] is a state machine that takes an [`Event`] and returns the next [`Action`]. Its steps read the disk,
//! so they run on blocking threads. The loop here carries out each action, and feeds the result back as the next event.
//! Every kind of round uses this loop, including refills. In outline, a repair has these events and actions:
//!
//! ```text
//! Begin    -> Ask    compare Merkle trees with the peer
//! Answered -> Wait   some differences may only be writes in flight
//! Waited   -> Ask    compare those parts again
//! Answered -> Ask    fetch the rows that still differ
//! Answered -> Merge  store them here
//! Merged   -> Finish
//! ```
//!
//! A round transfers rows in batches called *pages*. The rest of the loop is bookkeeping for three fields of
//! `AntiEntropy`:
//!
//! - `pace` is the throttle. It pauses before each page, to protect the clients of both nodes.
//! - `backlogs` tracks which replicas are behind, and by how much, for the status.
//! - `large_repairs` tracks the peers with which much data is moving. Other rounds with them wait, because they would
//!   send the same rows.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use rondo_antientropy::round::{Action, Event};
use rondo_antientropy::schedule::CatchUpMethod;
use rondo_antientropy::{AntiEntropyRequest, AntiEntropyResponse, RepairRound, ReplicaPair, RoundOutcome};
use rondo_host::spawn_blocking;
use rondo_ring::{NodeId, View};
use rondo_storage::Key;
use rondo_storage::engine::Durability;

use super::AntiEntropy;
use super::large_repairs::LargeRepairs;
use crate::background::merge::{self, SenderRole};
use crate::control::RawPayload;
use crate::control::messages::RepairMessage;

impl AntiEntropy {
    /// Runs the round that `new_round` creates until it ends.
    pub(super) async fn run_round(
        &self,
        view: &Arc<View>,
        peer: NodeId,
        new_round: impl FnOnce(&ReplicaPair<'_>) -> RepairRound + Send + 'static,
    ) -> RoundOutcome {
        let mut event = Event::Begin;
        let mut round = self.on_disk(view, peer, new_round).await;
        // `Some` from the first request that transfers data (`is_bulk`) until the round ends. Meanwhile, the status
        // shows a repair as running.
        let mut moving = None;
        // The pause between pages that the peer has asked for in its last response.
        let mut peers_pause = Duration::ZERO;

        loop {
            // Rows were stored on this node (`Event::Merged`), or on the peer (the two responses).
            let rows_were_stored = matches!(
                event,
                Event::Merged(_) | Event::Answered(AntiEntropyResponse::Merged | AntiEntropyResponse::Changed(_))
            );
            if rows_were_stored {
                self.backlogs.lock().on_rows_stored(peer, self.clock.now());
            }

            // The state machine moves to the blocking thread and back.
            let step = move |pair: &ReplicaPair<'_>| {
                let action = round.step(event, pair);
                (round, action)
            };
            let action;
            (round, action) = self.on_disk(view, peer, step).await;

            // `unrepaired` estimates how many keys each of the two nodes still lacks. It is `None` while all
            // differences are so recent that they may be writes in flight.
            if let Some(unrepaired) = round.unrepaired() {
                self.backlogs.lock().on_unrepaired(peer, unrepaired, self.clock.now());
            }
            // Both actions store fetched rows. `on_rows` tells the scheduler of rounds that this peer is supplying
            // them, so that it can postpone rounds that would fetch the same rows from other peers.
            if matches!(action, Action::Merge(_) | Action::Copy(_)) {
                self.on_rows(CatchUpMethod::Round(peer));
            }

            event = match action {
                Action::Ask(request) => {
                    if request.is_bulk() {
                        moving.get_or_insert_with(|| MovingGuard::begin(&self.moving_rounds));
                        self.pace.before_page(peers_pause).await;
                    }

                    match self.ask(peer, &request).await {
                        Some((answer, pause)) => {
                            peers_pause = pause;
                            Event::Answered(answer)
                        }
                        None => Event::Failed,
                    }
                }
                Action::Wait(pause) if moving.is_some() => {
                    // A round that has begun to transfer data waits only if another round is delivering the same rows
                    // (A11). The repair is still going on, so the wait is registered like a page in flight. That keeps
                    // further rounds with this peer waiting.
                    let _in_flight = self.large_repairs.begin_page(peer, self.clock.now());
                    tokio::time::sleep(pause).await;
                    Event::Waited
                }
                // The usual wait: writes in flight get time to arrive before the trees are compared again.
                Action::Wait(pause) => {
                    tokio::time::sleep(pause).await;
                    Event::Waited
                }
                // Rare: the topology has changed during the round, and this node is no longer a replica of a row.
                Action::Merge(rows) if self.has_any_moved_away(view, &rows) => Event::Failed,
                // An ordinary repair. If a fetched version is missing here although every replica is known to have seen
                // it, the store concludes that it was replaced or deleted, and drops it.
                Action::Merge(rows) => self.merge_fetched(rows, SenderRole::Any).await,
                // A refill. This node may have lost such a version with its disk, so the store keeps it.
                Action::Copy(rows) => self.merge_fetched(rows, SenderRole::Source).await,
                Action::Finish(outcome) => return outcome,
            };
        }
    }

    /// Whether one of these rows (a row key and an encoded object) belongs to other replicas than when the round began
    /// with `view_at_start`. This node may already have removed its copy of such a row, and must not store it again.
    fn has_any_moved_away(&self, view_at_start: &View, rows: &[(Bytes, Bytes)]) -> bool {
        let Some(view) = self.view() else { return false };
        if view.topology().epoch() == view_at_start.topology().epoch() {
            return false;
        }

        let mut keys = rows.iter().filter_map(|(row, _)| Key::from_row(row.clone()).ok());
        keys.any(|key| !view.may_hold(key.bucket(), key.token()))
    }

    /// Runs `work` on a blocking thread, where it may read the disk. The [`ReplicaPair`] gives it the store, and tells
    /// it which keys this node shares with `peer`.
    pub(crate) async fn on_disk<T: Send + 'static>(
        &self,
        view: &Arc<View>,
        peer: NodeId,
        work: impl FnOnce(&ReplicaPair<'_>) -> T + Send + 'static,
    ) -> T {
        let store = self.store.clone();
        let view = view.clone();
        let buckets = self.buckets.clone();

        let task = spawn_blocking(move || {
            // The round needs each bucket's N to tell which keys the two nodes share. `first_n` is the N with which the
            // bucket was created. The topology records later changes of N, so the round derives the present N from
            // both.
            let n_of_bucket = |bucket: &str| buckets.get(bucket).first_n();
            let n_max = buckets.n_max();
            // A hash of all buckets' N, which shows whether the two nodes agree on them.
            let replication = buckets.factors_hash();
            work(&ReplicaPair { store: &store, view: &view, peer, n: &n_of_bucket, n_max, replication })
        });

        task.await.expect("invariant: the work does not panic and is not cancelled")
    }

    /// Stores the rows that a round has fetched, and returns the event that tells the round how many were new.
    async fn merge_fetched(&self, rows: Vec<(Bytes, Bytes)>, sender: SenderRole) -> Event {
        let Some(merged) = merge::merge_rows(&self.store, rows, sender, Durability::Fsync).await else {
            return Event::Failed;
        };
        // `undecided` has the linearizable keys (*registers*) whose versions differ between the nodes. A merge must not
        // choose between those. `settle_registers` has each key's leader choose, and give its choice to all replicas.
        let new_rows = merged.changed + merged.undecided.len() as u64;

        if self.settle_registers(merged.undecided).await.is_none() {
            return Event::Failed;
        }

        self.count_repaired(new_rows);
        Event::Merged(new_rows)
    }

    /// Sends a request to a peer. Returns its response, and the pause that the peer wants before the next page, to
    /// protect its clients. Returns `None` if no valid response arrives in time.
    pub(crate) async fn ask(
        &self,
        peer: NodeId,
        request: &AntiEntropyRequest,
    ) -> Option<(AntiEntropyResponse, Duration)> {
        self.note_if_transfer(request);

        let payload = RawPayload::from(request.encode());
        self.totals.bytes_sent.fetch_add(payload.len() as u64, Ordering::Relaxed);

        let carries_values = LargeRepairs::carries_values(request);
        let _in_flight =
            if carries_values { Some(self.large_repairs.begin_page(peer, self.clock.now())) } else { None };

        let time_limit = RepairMessage::time_limit_for(request);
        let response = self.peers.send_within::<RepairMessage>(peer, &payload, time_limit).await?;

        self.totals.bytes_received.fetch_add(response.len() as u64, Ordering::Relaxed);
        if carries_values {
            self.large_repairs.note_page(peer, payload.len() + response.len(), self.clock.now());
        }

        // A response begins with the pause in milliseconds, as a little-endian `u16`.
        let (pause_ms, encoded_answer) = response.split_first_chunk::<2>()?;
        let answer = AntiEntropyResponse::decode(encoded_answer)?;
        let pause = Duration::from_millis(u16::from_le_bytes(*pause_ms).into());
        if request.is_first_page() {
            self.pace.note_first_page(&answer);
        }

        Some((answer, pause))
    }

    /// Tells the throttle if a request that this node sends or receives belongs to the transfer of a partition to a new
    /// replica. On a node with clients, the throttle then pauses from the first page on.
    pub(super) fn note_if_transfer(&self, request: &AntiEntropyRequest) {
        if request.is_transfer() {
            self.pace.note_transfer();
        }
    }
}

/// Counts a round as moving data until this is dropped.
struct MovingGuard<'a>(&'a AtomicUsize);

impl<'a> MovingGuard<'a> {
    fn begin(moving_rounds: &'a AtomicUsize) -> Self {
        moving_rounds.fetch_add(1, Ordering::Relaxed);
        Self(moving_rounds)
    }
}

impl Drop for MovingGuard<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}
