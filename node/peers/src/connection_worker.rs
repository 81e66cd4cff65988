//! One connection of a traffic class: takes batches from the queue, sends them and delivers the replies.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use rondo_coordinator::ReplicaError;
use rondo_host::workers;
use rondo_ring::NodeId;
use tokio::time::{Instant, sleep, sleep_until};

use super::batch::{self, Op, OpResult, SenderState};
use super::client::Network;
use super::connection::Connection;
use super::error::PeerError;
use super::flights::{Flight, Flights};
use super::further_connections::SlowWrites;
use super::options::{BATCH_OPS_MAX, OP_BYTES_MAX};
use super::stats::{InFlightBatch, OVERDUE_TRIPS, PeerStats};
use super::times::round_trips::DELAY_MIN;
use super::traffic_class::{ClassQueue, TrafficClass};
use super::{ROUTE_OPS, ROUTE_REST, backoff};

/// How often deadlines are checked while a batch is in flight or a connection is being made.
pub(super) const TICK: Duration = Duration::from_millis(10);
/// A batch of reads that takes this long, beside the distance, strains its worker fully. One cold read may have held up the others,
/// and it would hold up no read of another worker. Writes wait for the same sync in any case.
const READS_HELD_UP: Duration = Duration::from_millis(100);
/// Maximum size of an answer in bytes.
const ANSWER_BYTES_MAX: usize = OP_BYTES_MAX + (8 << 20) + BATCH_OPS_MAX * 64;

/// State that all workers of a traffic class share.
pub(super) struct Channel {
    pub(super) network: Arc<Network>,
    pub(super) node: NodeId,
    pub(super) class: TrafficClass,
    pub(super) stats: Arc<PeerStats>,
    pub(super) queue: ClassQueue,
    pub(super) flights: Flights,
    pub(super) slow_writes: SlowWrites,
}

/// A connection that is counted in the queue as long as it exists.
pub(super) struct WorkerConnection<'a> {
    connection: Connection,
    /// When the last answer was read; at first, that of the handshake.
    last_answer: Instant,
    /// Whether the connection has carried a batch.
    used: bool,
    queue: &'a ClassQueue,
}

impl<'a> WorkerConnection<'a> {
    pub(super) fn new(connection: Connection, queue: &'a ClassQueue) -> Self {
        queue.on_connected();
        Self { connection, last_answer: Instant::now(), used: false, queue }
    }

    pub(super) fn is_fresh(&self, idle_max: Duration) -> bool {
        !self.connection.is_closed() && self.last_answer.elapsed() < idle_max
    }
}

impl Drop for WorkerConnection<'_> {
    fn drop(&mut self) {
        self.queue.on_disconnected();
    }
}

/// Why a connection is closed.
pub(super) enum CloseReason {
    /// The peer had closed it while it was idle.
    Stale,
    /// The connection broke or hangs.
    Broken,
    /// The peer refuses the requests. An immediate retry would be refused as well.
    Unwanted(PeerError),
}

/// Runs the worker until its task is aborted.
pub(super) async fn run(channel: Arc<Channel>) {
    let queue = &channel.queue;
    let mut connection: Option<WorkerConnection<'_>> = None;
    loop {
        queue.wait().await;
        if connection.as_ref().is_none_or(|counted| counted.connection.is_closed()) {
            connection = None;
            match channel.connect().await {
                Ok(opened) => {
                    channel.stats.connected(channel.class);
                    connection = Some(WorkerConnection::new(opened, queue));
                }
                Err(error) => channel.back_off(&error).await,
            }
        }
        let Some(counted) = &mut connection else { continue };
        if let Err(reason) = channel.serve_one(counted).await {
            connection = None;
            match reason {
                CloseReason::Stale => {}
                CloseReason::Broken => queue.mark_broken(),
                CloseReason::Unwanted(error) => channel.back_off(&error).await,
            }
        }
    }
}

impl Channel {
    async fn back_off(&self, error: &PeerError) {
        tracing::debug!(peer = %self.node, lane = %self.class, "no connection: {error}");
        self.stats.connect_failed(self.class);
        let options = self.network.options();
        let pause =
            |failures| backoff::pause(options.backoff_min, options.backoff_max, failures, self.network.random());
        if self.queue.has_connection() {
            // Another worker has a connection. It sends the queued operations, or finds that the connection is gone.
            self.queue.wake_another();
            sleep(pause(1)).await;
        } else {
            self.queue.refuse_until(Instant::now() + pause(self.queue.count_failure()));
        }
    }

    /// Sends the oldest batch.
    pub(super) async fn serve_one(&self, connection: &mut WorkerConnection<'_>) -> Result<(), CloseReason> {
        self.wait_for_departure().await;
        let Some(batch) = self.queue.take() else { return Ok(()) };
        let sender =
            SenderState { epoch: self.network.identity().epoch(), disk: self.network.disk_state_for(self.node) };
        let (wire, now) = (connection.connection.wire, Instant::now());
        let flight = self.flights.begin(batch.frames_bytes(), now);
        let (mut sealed, late) = batch.seal(wire, sender, connection.last_answer, now);
        self.queue.fail(late, ReplicaError::NotSent);
        if sealed.ops.is_empty() {
            return Ok(());
        }

        let answer =
            self.exchange(&mut connection.connection, ROUTE_OPS, &sealed.bytes, &mut sealed.ops, &flight).await;
        // Behind a later batch, its replies would come out of order (P7).
        let may_be_resent = connection.used && (flight.is_last() || !self.keeps_order());
        if matches!(answer, Err(PeerError::NotSent)) && may_be_resent {
            self.queue.restore(sealed.unseal());
            return Err(CloseReason::Stale);
        }

        connection.used = true;
        connection.last_answer = Instant::now();
        let took = connection.last_answer - now;
        if answer.is_ok() {
            self.stats.note_pace(self.class, took);
        }
        if self.class == TrafficClass::Read {
            let waited = took.saturating_sub(self.stats.distance());
            workers::note_strain(waited.div_duration_f64(READS_HELD_UP));
        }
        self.adapt_window(sealed.bytes.len(), now, took);
        self.stats.sent(self.class, sealed.ops.len(), sealed.bytes.len());

        let mut running = self.deliver(wire, sealed.ops, sealed.since, answer)?;
        while !running.is_empty() {
            let rest =
                self.exchange(&mut connection.connection, ROUTE_REST, &Bytes::new(), &mut running, &flight).await;
            connection.last_answer = Instant::now();

            // The operations have begun, so no error may pass for `NotSent` (P2).
            let rest = rest.map_err(|_| PeerError::TimedOut);
            running = self.deliver(wire, running, sealed.since, rest)?;
        }
        Ok(())
    }

    /// A slow disk delays a batch too. So the link is blamed only if gossip is late as well, or if the batch is overdue.
    fn adapt_window(&self, bytes: usize, left_at: Instant, took: Duration) {
        let (distance, options) = (self.stats.distance(), self.queue.options());
        let is_crowded = || took >= distance + DELAY_MIN && !self.stats.round_trips.delay().is_zero();
        if !distance.is_zero() && (is_crowded() || took > options.suspect_after + distance * OVERDUE_TRIPS) {
            self.queue.with_window(|window| window.narrow(left_at, self.flights.bytes() / options.connections));
        } else {
            self.queue.with_window(|window| window.widen(bytes));
        }
    }

    /// A write sends a second round while the first one is in flight, and tells the replies apart by their order (P7).
    fn keeps_order(&self) -> bool {
        self.queue.options().connections == 1
    }

    /// Waits for the answer, and for its turn. Operations whose deadline passes before are answered `TimedOut`.
    async fn exchange(
        &self,
        connection: &mut Connection,
        route: &'static str,
        body: &Bytes,
        ops: &mut [Op],
        flight: &Flight<'_>,
    ) -> Result<Bytes, PeerError> {
        let mut waiting = InFlightBatch::new(&self.stats, self.class);
        let (sent, progress, is_answered) = (Instant::now(), connection.progress.clone(), AtomicBool::new(false));
        let mut answer = pin!(async {
            let answer = connection.post(route, body.clone(), ANSWER_BYTES_MAX).await?;
            is_answered.store(true, Relaxed);
            if self.keeps_order() {
                flight.turn().await;
            }
            Ok(answer)
        });
        loop {
            let first = ops.iter().filter(|op| op.reply.is_some()).map(|op| op.deadline).min();
            let tick = Instant::now() + TICK;
            tokio::select! {
                biased;
                answer = &mut answer => return answer,
                () = sleep_until(first.map_or(tick, |first| first.min(tick))) => {}
            }
            let now = Instant::now();
            let silence_max = self.queue.options().batch_timeout + self.stats.round_trips.allowance();
            let silence = now.saturating_duration_since(progress.last().max(sent));
            let is_excused = || silence < self.network.excused(self.node, self.class);
            if silence >= silence_max && !is_answered.load(Relaxed) && !is_excused() {
                return Err(PeerError::TimedOut);
            }

            // No client waits for hints, so a peer is not late with them while they arrive.
            if self.class == TrafficClass::Hint && silence <= 2 * TICK {
                waiting = InFlightBatch::new(&self.stats, self.class);
            }
            waiting.refresh();

            for op in ops.iter_mut().filter(|op| op.deadline <= now) {
                self.queue.fail(op.reply.take(), ReplicaError::TimedOut);
            }
            self.queue.expire(now);
        }
    }

    /// Hands an answer to the operations, which were queued from `since` on. Returns those that still run (P10).
    fn deliver(
        &self,
        wire: u8,
        ops: Vec<Op>,
        since: Instant,
        answer: Result<Bytes, PeerError>,
    ) -> Result<Vec<Op>, CloseReason> {
        let received = match answer {
            Ok(received) => received,
            // All these errors occur before an operation is begun.
            Err(error @ (PeerError::Refused(_) | PeerError::Status(400..=499) | PeerError::NotSent)) => {
                self.fail_batch(ops, ReplicaError::NotSent);
                return Err(CloseReason::Unwanted(error));
            }
            Err(error) => {
                tracing::debug!(peer = %self.node, lane = %self.class, "batch lost: {error}");
                self.fail_batch(ops, ReplicaError::Lost);
                return Err(CloseReason::Broken);
            }
        };

        let bytes = received.len();
        let Some(results) = self.accept(wire, received, ops.len()) else {
            self.fail_batch(ops, ReplicaError::Lost);
            return Err(CloseReason::Broken);
        };
        let took = since.elapsed();
        self.stats.answered(self.class, results.iter().flatten().count(), bytes, took);
        if results.iter().flatten().any(Result::is_ok) {
            self.note_write_time(took);
        }

        let mut running = Vec::new();
        for (op, result) in ops.into_iter().zip(results) {
            match result {
                None => running.push(op),
                Some(Err(error)) => self.queue.fail(op.reply, error),
                Some(Ok(answer)) => {
                    if let Some(reply) = op.reply {
                        reply.send(Ok(answer));
                    }
                }
            }
        }
        Ok(running)
    }

    /// Returns the results in an answer, unless they must not be used.
    fn accept(&self, wire: u8, received: Bytes, ops: usize) -> Option<Vec<Option<OpResult>>> {
        let (disk, results) = match batch::decode_replies(wire, received, ops) {
            Ok(decoded) => decoded,
            Err(error) => {
                tracing::warn!(peer = %self.node, lane = %self.class, "invalid response to a batch: {error}");
                return None;
            }
        };

        // If the local disk is an older copy, its reads must not be combined with these replies.
        self.network.on_disk_state(self.node, &disk).then_some(results)
    }

    fn fail_batch(&self, ops: Vec<Op>, error: ReplicaError) {
        self.stats.failed();
        self.queue.fail(ops.into_iter().filter_map(|op| op.reply), error);
    }
}
