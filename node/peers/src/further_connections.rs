//! Opens and runs *further* connections: temporary ones that a queue of operations for a peer gets in addition to its
//! fixed number of *regular* connections.
//!
//! A connection carries one batch at a time, so new operations wait while all connections are busy. That wait is too
//! long in two cases:
//!
//! - Each batch makes a *long trip*, because the peer is far away or its disk is slow. An operation would wait for one
//!   such trip before it makes its own.
//! - Forwarded writes are *stuck*: they cannot reach their quorum, and hold their connections until they time out.
//!   Writes to other keys would time out behind them.
//!
//! For example, a peer is 80 ms away. With one connection, a batch leaves every 80 ms, and an operation takes up to 160
//! ms. With eight more, a batch leaves every 10 ms, and an operation takes at most about 90 ms.
//!
//! After it has queued an operation, `client.rs` asks [`Channel::further_connections_wanted`], and starts [`run`] for
//! each new connection. Further connections only save time, so a failure to open one is not held against the peer. The
//! regular connections find out whether the peer is reachable.
//!
//! A `Channel` is the queue of one traffic class from one worker to one peer. Its `flights` are its batches in flight,
//! and its *window* is the limit on the bytes in flight for each regular connection. Besides opening connections, this
//! file decides when the next batch may leave on any of them (`wait_for_departure`).

mod slow_writes;

use std::sync::Arc;
use std::time::Duration;

use rondo_simulation::mutant;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::connection::Connection;
use super::connection::opening::{ConnectAttempt, until};
use super::connection_worker::{Channel, CloseReason, TICK, WorkerConnection};
use super::traffic_class::TrafficClass;
use slow_writes::OwnSyncs;
pub(super) use slow_writes::SlowWrites;

/// Maximum number of further connections of one queue whose batches make long trips. It is also the number of batches
/// that leave during one trip.
const PER_QUEUE_MAX: usize = 8;
/// Maximum number of further connections of one queue whose forwarded writes are stuck.
const WHILE_STUCK_MAX: usize = 64;
/// Maximum number of further connections of a node: a quarter of what a peer port accepts.
const PER_NODE_MAX: usize = 1_024;
/// Maximum number of further connections that a node is opening at once: an eighth of the handshakes that a peer port
/// allows.
const OPENING_MAX: usize = 16;
/// How often a worker looks for far peers without a connection, and how often an idle further connection checks whether
/// it is still needed.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The further connections that a node may still open.
pub(super) struct ConnectionAllowance {
    connections: Semaphore,
    openings: Semaphore,
}

impl Default for ConnectionAllowance {
    fn default() -> Self {
        Self { connections: Semaphore::new(PER_NODE_MAX), openings: Semaphore::new(OPENING_MAX) }
    }
}

/// Runs one further connection, for as long as it works and is of use.
pub(super) async fn run(channel: Arc<Channel>) {
    let allowance = &channel.network.further_connections;
    if let Ok(_permit) = allowance.connections.try_acquire()
        && let Some(opened) = channel.open_further().await
    {
        channel.stats.connected(channel.class);
        channel.serve_while_useful(WorkerConnection::new(opened, &channel.queue)).await;

        // This task may have been woken for a batch that it will not send, so it passes the wake-up to another
        // connection's task.
        channel.queue.wake_another();
        return;
    }

    // No connection was opened. While it sleeps, this task still counts as one of the queue's further connections. That
    // keeps the next operation from starting another attempt at once.
    sleep(channel.network.options().backoff_max).await;
}

impl Channel {
    /// How many further connections this queue may have. 0 while one of its connections is free.
    pub(super) fn further_connections_wanted(&self) -> usize {
        let wanted = if self.has_stuck_forwards() {
            WHILE_STUCK_MAX
        } else if !self.long_trip().is_zero() {
            PER_QUEUE_MAX
        } else {
            return 0;
        };

        let in_flight = self.flights.count();
        // Count the open connections, but at least all regular ones, which are opened on demand.
        let connections = self.queue.connections().max(self.queue.options().connections);
        let are_all_busy = in_flight >= connections;
        if are_all_busy { wanted } else { 0 }
    }

    /// The time that a batch takes because of the peer's distance or its slow disk. Zero for a near and quick peer.
    fn long_trip(&self) -> Duration {
        self.stats.distance().max(self.slow_writes.time())
    }

    /// Records how long a batch took, to detect a slow disk at the peer. The caller reports only batches with a
    /// successful reply, because more connections would not help with a disk that hangs.
    pub(super) fn note_write_time(&self, took: Duration) {
        if self.class != TrafficClass::Write {
            return;
        }
        if mutant("queues writes behind a slow sync") {
            return;
        }

        // The closures supply the recent time of all answered write batches to this peer, and this node's own syncs.
        self.slow_writes.note(took, Instant::now(), || self.stats.answered_write_time(), || self.own_syncs());
    }

    /// The count and total time of this node's own syncs, as a hint of how fast the cluster's disks are. If they are
    /// quick, moderately slow batches are blamed on a lack of CPU, which more connections would not cure.
    fn own_syncs(&self) -> OwnSyncs {
        let Some(store) = self.network.store.get() else { return OwnSyncs::default() };
        let engine = store.status().engine;
        OwnSyncs { count: engine.fsyncs_total, time: engine.fsync_time_total }
    }

    /// Whether a batch of forwarded writes to a near peer is overdue.
    fn has_stuck_forwards(&self) -> bool {
        if !self.class.is_forward() {
            return false;
        }

        // A peer that is merely far away or congested would only get more load.
        if !self.stats.distance().is_zero() {
            return false;
        }

        // `suspect_after` is the time after which an unanswered batch makes requests avoid the peer.
        let patience = self.queue.options().suspect_after;
        self.flights.oldest().is_some_and(|sent_at| sent_at.elapsed() >= patience)
    }

    /// Opens a further connection. `None` if the attempt fails, or stalls while the peer is otherwise active.
    async fn open_further(&self) -> Option<Connection> {
        let permit = self.network.further_connections.openings.acquire().await;
        let ConnectAttempt { steps, mut result } = self.open().ok()?;
        // Wait for the result, as long as each step of the handshake meets its time limit. `None` means that one has
        // not.
        let mut opened = until(|| steps.due(), result.as_mut()).await;

        // A handshake that has missed its limit continues (P9), but must not hold up handshakes with other peers.
        drop(permit);

        // Keep waiting for a late handshake, unless its packets seem to be lost: one step has taken this long, although
        // the peer has been active on other connections.
        let lost_after = 2 * self.network.options().connect_timeout;
        while opened.is_none() && !steps.seems_lost(&self.stats, lost_after) {
            opened = timeout(CHECK_INTERVAL, &mut result).await.ok();
        }
        opened?.ok()
    }

    /// Sends batches until the connection fails, has been idle for too long, or is no longer needed.
    async fn serve_while_useful(&self, mut connection: WorkerConnection<'_>) {
        // This side closes an idle connection before the peer would. Otherwise a batch could be on its way just as the
        // peer closes it, and be lost.
        let idle_max = self.network.options().server.idle_timeout * 7 / 8;

        loop {
            let has_work = timeout(CHECK_INTERVAL, self.queue.wait()).await.is_ok();

            let is_needed = !self.long_trip().is_zero() || self.has_stuck_forwards();
            if !connection.is_fresh(idle_max) || self.queue.is_broken() || !is_needed {
                return;
            }
            if !has_work {
                continue;
            }

            match self.serve_one(&mut connection).await {
                Ok(()) => {}
                // The peer had closed the idle connection, which is no sign of a failure.
                Err(CloseReason::Stale) => return,
                Err(CloseReason::Broken | CloseReason::Unwanted(_)) => return self.queue.mark_broken(),
            }
        }
    }

    /// Waits until the next batch may leave. Returns at once unless batches make long trips.
    pub(super) async fn wait_for_departure(&self) {
        let gap = self.long_trip() / PER_QUEUE_MAX as u32;
        if gap.is_zero() {
            return;
        }

        // With no batch in flight, or nothing queued, there is nothing to wait for.
        while let Some((newest_sent_at, next_bytes)) = self.flights.newest().zip(self.queue.next_bytes()) {
            let earliest = newest_sent_at + gap;

            if Instant::now() < earliest {
                // Batches are spread evenly over a trip: with 80 ms, one leaves every 10 ms. Otherwise the first
                // operations of a burst would each take a connection, and the others would wait for a whole trip after
                // all.
                sleep_until(earliest).await;
            } else if self.would_exceed_window(next_bytes) {
                sleep(TICK).await;
            } else {
                return;
            }
        }
    }

    /// Whether a batch of this size would put more bytes in flight than the regular connections alone may have. So
    /// further connections carry no more bytes to a far peer than a near one gets, and fewer on a congested link.
    fn would_exceed_window(&self, next_bytes: usize) -> bool {
        let regular_connections = self.queue.options().connections;
        if self.flights.count() < regular_connections {
            return false;
        }

        let bytes_in_flight = self.flights.bytes() + next_bytes;
        let window_bytes = self.queue.with_window(|window| window.bytes());
        bytes_in_flight > regular_connections * window_bytes
    }
}
