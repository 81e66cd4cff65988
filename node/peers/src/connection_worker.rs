//! The task behind one connection: it takes batches from a queue, sends them, and delivers the replies.
//!
//! A [`Channel`] is one worker thread's queue for one peer and traffic class (reads, writes, hints and so on). It has a
//! fixed number of *regular* connections, and `client.rs` starts [`run`] once for each. If the peer is far away or has
//! a slow disk, temporary *further* connections join them. Each connection carries one batch at a time, in
//! [`Channel::serve_one`]:
//!
//! 1. It is *sealed*: expired operations are removed, and the header is filled in.
//! 2. It is sent. While the response is awaited, operations fail one by one at their own deadlines (P1).
//! 3. The results are delivered. A write that was forwarded for the peer to coordinate may still be running. Its result
//!    is then requested on the same connection (`ROUTE_REST`), until all results have arrived (P10).
//!
//! A failed operation gets one of three errors:
//!
//! ```text
//! NotSent    the peer has certainly not begun it (P2)
//! TimedOut   its own deadline passed while its batch was in flight; the peer may have carried it out
//! Lost       the connection broke or hung; the peer may have carried it out
//! ```
//!
//! Those are `ReplicaError`s. A `PeerError` is the failure of a whole request on the connection. Its variants have
//! similar names, and `deliver` translates them:
//!
//! ```text
//! PeerError                                   ReplicaError   CloseReason
//! NotSent, Refused, or a status 4xx           NotSent        Unwanted
//! TimedOut (the connection hangs), any other  Lost           Broken
//! ```
//!
//! A peer's *distance* is its round trip time if it is far away, and otherwise zero.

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
/// The time beyond the peer's distance at which a batch of reads reports a *strain* of 1. Strain is a measure of a
/// worker thread's load, and the node starts to use more threads when it is near 1.
///
/// One read from disk can hold up its whole batch, but not the batches of another thread. More threads would not help
/// writes, which all wait for the same sync.
const READS_HELD_UP: Duration = Duration::from_millis(100);
/// Maximum size of a response in bytes.
const RESPONSE_BYTES_MAX: usize = OP_BYTES_MAX + (8 << 20) + BATCH_OPS_MAX * 64;

/// One worker thread's queue for one peer and traffic class, with the state that the tasks of its connections share.
pub(super) struct Channel {
    pub(super) network: Arc<Network>,
    pub(super) node: NodeId,
    pub(super) class: TrafficClass,
    pub(super) stats: Arc<PeerStats>,
    pub(super) queue: ClassQueue,
    /// The batches in flight on all connections, in the order in which they were sent.
    pub(super) flights: Flights,
    /// Decides whether the peer's disk is so slow that further connections would help.
    pub(super) slow_writes: SlowWrites,
}

/// An open connection of a channel. The queue counts it as connected until it is dropped.
pub(super) struct WorkerConnection<'a> {
    connection: Connection,
    /// When the last response was read. At first, that is the handshake's response.
    last_response_at: Instant,
    /// Whether the connection has carried a batch.
    has_carried_batch: bool,
    queue: &'a ClassQueue,
}

impl<'a> WorkerConnection<'a> {
    pub(super) fn new(connection: Connection, queue: &'a ClassQueue) -> Self {
        queue.on_connected();
        Self { connection, last_response_at: Instant::now(), has_carried_batch: false, queue }
    }

    /// Whether the connection is open, and has been idle for less than `idle_max`.
    pub(super) fn is_fresh(&self, idle_max: Duration) -> bool {
        !self.connection.is_closed() && self.last_response_at.elapsed() < idle_max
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
    /// The peer has refused the request, or it could not be sent. An immediate retry would fail as well.
    Unwanted(PeerError),
}

/// Serves the queue with one regular connection, which is opened when there is work. Runs until the task is aborted.
pub(super) async fn run(channel: Arc<Channel>) {
    let queue = &channel.queue;
    let mut connection: Option<WorkerConnection<'_>> = None;

    loop {
        queue.wait().await;

        if connection.as_ref().is_none_or(|open| open.connection.is_closed()) {
            connection = None;
            // While this waits, it fails the queued operations that expire.
            match channel.connect().await {
                Ok(opened) => {
                    channel.stats.connected(channel.class);
                    connection = Some(WorkerConnection::new(opened, queue));
                }
                Err(error) => channel.back_off(&error).await,
            }
        }

        let Some(open) = &mut connection else { continue };
        if let Err(reason) = channel.serve_one(open).await {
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
    /// Backs off after a failure. If another connection is open, only this task pauses. Otherwise the queued operations
    /// fail, and the queue refuses new ones for the length of the pause.
    async fn back_off(&self, error: &PeerError) {
        tracing::debug!(peer = %self.node, lane = %self.class, "no connection: {error}");
        self.stats.connect_failed(self.class);

        let options = self.network.options();
        let pause =
            |failures| backoff::pause(options.backoff_min, options.backoff_max, failures, self.network.random());

        if self.queue.has_connection() {
            // Another task has a connection. It sends the queued operations, or finds that the connection is gone.
            self.queue.wake_another();
            sleep(pause(1)).await;
        } else {
            let now = Instant::now();
            let failures = self.queue.count_failure();
            self.queue.refuse_until(now + pause(failures));
        }
    }

    /// Sends the oldest batch, and delivers all of its results. After an error, the caller must close the connection.
    pub(super) async fn serve_one(&self, connection: &mut WorkerConnection<'_>) -> Result<(), CloseReason> {
        // For a far or slow peer, this spaces the batches out and limits the bytes in flight. Otherwise it returns at
        // once.
        self.wait_for_departure().await;
        let Some(batch) = self.queue.take() else { return Ok(()) };

        let sender =
            SenderState { epoch: self.network.identity().epoch(), disk: self.network.disk_state_for(self.node) };
        // The version of the wire format that this connection uses.
        let wire = connection.connection.wire;
        let sent_at = Instant::now();
        // Lists the batch among those in flight, until `flight` is dropped.
        let flight = self.flights.begin(batch.frames_bytes(), sent_at);

        // `late` has the reply callbacks of the expired operations. The header says how long the connection was idle
        // since `last_response_at`, from which the peer works out how long the batch was in transit.
        let (mut sealed, late) = batch.seal(wire, sender, connection.last_response_at, sent_at);
        self.queue.fail(late, ReplicaError::NotSent);
        if sealed.ops.is_empty() {
            return Ok(());
        }

        let response =
            self.exchange(&mut connection.connection, ROUTE_OPS, &sealed.bytes, &mut sealed.ops, &flight).await;

        // Rare: a connection that has worked before cannot even send, so the peer has closed it while it was idle. The
        // batch then goes back into the queue, provided that this cannot reorder replies (P7): either no later batch
        // has left on another connection (`is_last`), or this class need not keep order.
        let may_be_resent = connection.has_carried_batch && (flight.is_last() || !self.keeps_order());
        if matches!(response, Err(PeerError::NotSent)) && may_be_resent {
            self.queue.restore(sealed.unseal());
            return Err(CloseReason::Stale);
        }

        connection.has_carried_batch = true;
        connection.last_response_at = Instant::now();

        let took = connection.last_response_at - sent_at;
        if response.is_ok() {
            // Feeds the estimate of how long this peer currently takes to respond.
            self.stats.note_pace(self.class, took);
        }
        self.note_read_strain(took);
        self.adapt_window(sealed.bytes.len(), sent_at, took);
        self.stats.sent(self.class, sealed.ops.len(), sealed.bytes.len());

        let mut running = self.deliver(wire, sealed.ops, sealed.since, response)?;
        // Usually `running` is empty. Otherwise it has the forwarded writes that the peer is still coordinating.
        while !running.is_empty() {
            let rest =
                self.exchange(&mut connection.connection, ROUTE_REST, &Bytes::new(), &mut running, &flight).await;
            connection.last_response_at = Instant::now();

            // The peer has begun these operations, so no error may be reported as `NotSent` (P2). `deliver` turns this
            // one into `Lost`.
            let rest = rest.map_err(|_| PeerError::TimedOut);
            running = self.deliver(wire, running, sealed.since, rest)?;
        }
        Ok(())
    }

    /// Reports slow reads as load on this worker thread. See `READS_HELD_UP`.
    fn note_read_strain(&self, took: Duration) {
        if self.class == TrafficClass::Read {
            let waited = took.saturating_sub(self.stats.distance());
            workers::note_strain(waited.div_duration_f64(READS_HELD_UP));
        }
    }

    /// Shrinks later batches if this one has met a congested link, and otherwise lets them grow.
    ///
    /// The *window* is the limit on a batch's bytes. As in TCP, it halves on congestion, and otherwise grows.
    fn adapt_window(&self, bytes: usize, sent_at: Instant, took: Duration) {
        if self.is_link_congested(took) {
            let connections = self.queue.options().connections;
            // The new window is half of the old one, or half of the bytes in flight per regular connection if that is
            // less. `narrow` ignores a batch that was sent before the last halving.
            self.queue.with_window(|window| window.narrow(sent_at, self.flights.bytes() / connections));
        } else {
            self.queue.with_window(|window| window.widen(bytes));
        }
    }

    /// Whether the time that a batch took shows that the link to a far peer is congested.
    fn is_link_congested(&self, took: Duration) -> bool {
        let distance = self.stats.distance();
        if distance.is_zero() {
            return false;
        }

        // A slow disk delays a batch too. So a moderate delay counts only if gossip with this peer, which needs no
        // disk, is delayed as well (`round_trips.delay()`).
        let is_delayed = took >= distance + DELAY_MIN;
        if is_delayed && !self.stats.round_trips.delay().is_zero() {
            return true;
        }

        // A very long delay counts by itself. `suspect_after` is when a batch to a near peer is late, and a far peer
        // gets a few round trips on top.
        let overdue_after = self.queue.options().suspect_after + distance * OVERDUE_TRIPS;
        took > overdue_after
    }

    /// Whether replies must be delivered in the order in which their operations were sent (P7). A class with one
    /// regular connection has that order by nature, and must keep it when further connections open.
    fn keeps_order(&self) -> bool {
        self.queue.options().connections == 1
    }

    /// Sends one request and waits for the response. In a class that keeps order, it also waits until all earlier
    /// batches have ended. Operations whose deadline passes in the meantime fail with `TimedOut`.
    async fn exchange(
        &self,
        connection: &mut Connection,
        route: &'static str,
        body: &Bytes,
        ops: &mut [Op],
        flight: &Flight<'_>,
    ) -> Result<Bytes, PeerError> {
        // While `waiting` exists, the peer's statistics show how long the peer has kept this batch waiting. If that
        // gets long, the node suspects the peer of having failed.
        let mut waiting = InFlightBatch::new(&self.stats, self.class);
        let sent_at = Instant::now();
        // `progress.last()` is when bytes last moved on the connection.
        let progress = connection.progress.clone();

        let has_response = AtomicBool::new(false);
        let mut response = pin!(async {
            let response = connection.post(route, body.clone(), RESPONSE_BYTES_MAX).await?;
            has_response.store(true, Relaxed);

            if self.keeps_order() {
                flight.wait_for_earlier().await;
            }
            Ok(response)
        });

        loop {
            // Until the response is ready, wake up at least once a tick. Each wake-up checks whether the connection
            // hangs, updates the peer's statistics, and fails the operations that have expired.
            let check_at = next_check(ops);
            tokio::select! {
                biased;
                response = &mut response => return response,
                () = sleep_until(check_at) => {}
            }

            let now = Instant::now();
            // The allowance is extra time for a peer that is far away or behind a congested link.
            let silence_max = self.queue.options().batch_timeout + self.stats.round_trips.allowance();
            let silence = now.saturating_duration_since(progress.last().max(sent_at));

            // Silence is no failure if the response has arrived, and only waits for earlier batches.
            let is_overdue = silence >= silence_max && !has_response.load(Relaxed);
            // The connection counts as hung only if the silence also reaches `tolerated_delay`, a multiple of the other
            // nodes' response time. So the peer gets more time while all nodes are slow.
            if is_overdue && silence >= self.network.tolerated_delay(self.node, self.class) {
                return Err(PeerError::TimedOut);
            }

            // No client waits for hints, so a slow batch of them must not make the peer suspect. Restart its waiting
            // time for as long as its bytes move.
            if self.class == TrafficClass::Hint && silence <= 2 * TICK {
                waiting = InFlightBatch::new(&self.stats, self.class);
            }
            // For each class, the statistics hold only the start time of the oldest waiting batch. If that one has
            // ended, `refresh` enters this batch in its place.
            waiting.refresh();

            for op in ops.iter_mut().filter(|op| op.deadline <= now) {
                self.queue.fail(op.reply.take(), ReplicaError::TimedOut);
            }
            // Also fails the expired operations that still wait in the queue, with `NotSent`.
            self.queue.expire(now);
        }
    }

    /// Hands each operation its result. Returns the operations that are still running at the peer (P10). `since` is
    /// when the first operation of the batch was queued.
    fn deliver(
        &self,
        wire: u8,
        ops: Vec<Op>,
        since: Instant,
        response: Result<Bytes, PeerError>,
    ) -> Result<Vec<Op>, CloseReason> {
        let received = match response {
            Ok(received) => received,
            // All these errors occur before the peer begins any operation.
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
        let Some(results) = self.usable_results(wire, received, ops.len()) else {
            self.fail_batch(ops, ReplicaError::Lost);
            return Err(CloseReason::Broken);
        };

        let took = since.elapsed();
        self.stats.answered(self.class, results.iter().flatten().count(), bytes, took);
        if results.iter().flatten().any(Result::is_ok) {
            // In a channel for writes, `slow_writes` uses this time to decide whether to open further connections.
            self.note_write_time(took);
        }

        let mut running = Vec::new();
        for (op, result) in ops.into_iter().zip(results) {
            match result {
                None => running.push(op),
                Some(Err(error)) => self.queue.fail(op.reply, error),
                Some(Ok(value)) => {
                    if let Some(reply) = op.reply {
                        reply.send(Ok(value));
                    }
                }
            }
        }
        Ok(running)
    }

    /// Decodes the response to a batch of `ops` operations. Returns `None` if its results must not be used.
    fn usable_results(&self, wire: u8, received: Bytes, ops: usize) -> Option<Vec<Option<OpResult>>> {
        let (disk, results) = match batch::decode_replies(wire, received, ops) {
            Ok(decoded) => decoded,
            Err(error) => {
                tracing::warn!(peer = %self.node, lane = %self.class, "invalid response to a batch: {error}");
                return None;
            }
        };

        // Rare: `disk` includes the last write of this node's disk that the peer knows of. If this node's disk lacks
        // that write, the node has started on an old copy of it, and `on_disk_state` returns false. The replies are
        // then discarded, so that they cannot complete a quorum together with a stale read from that disk.
        if !self.network.on_disk_state(self.node, &disk) {
            return None;
        }
        Some(results)
    }

    fn fail_batch(&self, ops: Vec<Op>, error: ReplicaError) {
        self.stats.failed();
        self.queue.fail(ops.into_iter().filter_map(|op| op.reply), error);
    }
}

/// When to check deadlines next: after a tick, or sooner if an operation that still awaits its result expires first.
fn next_check(ops: &[Op]) -> Instant {
    let first_deadline = ops.iter().filter(|op| op.reply.is_some()).map(|op| op.deadline).min();
    let tick = Instant::now() + TICK;

    match first_deadline {
        Some(deadline) => deadline.min(tick),
        None => tick,
    }
}
