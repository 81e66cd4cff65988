//! Further connections, for operations that would otherwise wait for the batches in flight. There are two reasons:
//!
//! - Each batch takes long, because the peer is far or its disk is slow. An operation would wait for one such trip before it takes
//!   its own.
//! - Forwarded writes that cannot reach their quorum hold their connections until they time out. Writes to other keys would
//!   time out behind them.
//!
//! They only save time, so one that cannot be opened says nothing about the peer. The usual connections find that out.

mod slow_writes;

use std::sync::Arc;
use std::time::Duration;

use rondo_simulation::mutant;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::connection::Connection;
use super::connection::opening::{Opening, until};
use super::connection_worker::{Channel, CloseReason, TICK, WorkerConnection};
use super::traffic_class::TrafficClass;
use slow_writes::OwnSyncs;
pub(super) use slow_writes::SlowWrites;

/// Maximum number of further connections of one queue whose batches take long. As many batches leave during one trip.
const PER_QUEUE_MAX: usize = 8;
/// Maximum number of further connections of one queue whose forwarded writes are stuck.
const WHILE_STUCK_MAX: usize = 64;
/// Maximum number of further connections of a node: a quarter of what a peer port accepts.
const PER_NODE_MAX: usize = 1_024;
/// Maximum number of them that are being opened: an eighth of the handshakes that a peer port allows.
const OPENING_MAX: usize = 16;
/// How often a worker looks for far peers without a connection, and an idle connection checks whether it is still of use.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The further connections that a node may still open.
pub(super) struct Allowance {
    connections: Semaphore,
    openings: Semaphore,
}

impl Default for Allowance {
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
        return channel.queue.wake_another();
    }
    // The task keeps its place, so that the next operation does not begin the next attempt.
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

        let are_all_busy = self.flights.count() >= self.queue.connections().max(self.queue.options().connections);
        if are_all_busy { wanted } else { 0 }
    }

    /// The time that a batch takes because of the peer's distance or its slow disk. Zero for a peer that is near and quick.
    fn long_trip(&self) -> Duration {
        self.stats.distance().max(self.slow_writes.time())
    }

    /// Takes the time of a batch that has got a reply. Others do not count, because more connections would not help with a disk
    /// that hangs.
    pub(super) fn note_write_time(&self, took: Duration) {
        if self.class == TrafficClass::Write && !mutant("queues writes behind a slow sync") {
            self.slow_writes.note(took, Instant::now(), || self.stats.answered_write_time(), || self.own_syncs());
        }
    }

    fn own_syncs(&self) -> OwnSyncs {
        let Some(store) = self.network.store.get() else { return OwnSyncs::default() };
        let engine = store.status().engine;
        OwnSyncs { count: engine.fsyncs_total, time: engine.fsync_time_total }
    }

    fn has_stuck_forwards(&self) -> bool {
        let patience = self.queue.options().suspect_after;

        // A peer that is merely far or congested would only get more load.
        self.class.is_forward()
            && self.stats.distance().is_zero()
            && self.flights.oldest().is_some_and(|sent| sent.elapsed() >= patience)
    }

    async fn open_further(&self) -> Option<Connection> {
        let permit = self.network.further_connections.openings.acquire().await;
        let Opening { steps, mut result } = self.open().ok()?;
        let mut opened = until(|| steps.due(), result.as_mut()).await;
        // A late handshake continues (P9), but must not hold up those with other peers.
        drop(permit);
        while opened.is_none() && !steps.seems_lost(&self.stats, 2 * self.network.options().connect_timeout) {
            opened = timeout(CHECK_INTERVAL, &mut result).await.ok();
        }
        opened?.ok()
    }

    async fn serve_while_useful(&self, mut connection: WorkerConnection<'_>) {
        // If the peer closed the connection, a batch could be on its way and get lost.
        let idle_max = self.network.options().server.idle_timeout * 7 / 8;
        loop {
            let has_work = timeout(CHECK_INTERVAL, self.queue.wait()).await.is_ok();
            let is_needed = !self.long_trip().is_zero() || self.has_stuck_forwards();
            if !connection.is_fresh(idle_max) || self.queue.is_broken() || !is_needed {
                return;
            }
            match if has_work { self.serve_one(&mut connection).await } else { Ok(()) } {
                Ok(()) => {}
                Err(CloseReason::Stale) => return,
                Err(CloseReason::Broken | CloseReason::Unwanted(_)) => return self.queue.mark_broken(),
            }
        }
    }

    /// Spreads the batches over a long trip. Otherwise the first operations of a burst would each take a
    /// connection, and the others would wait as before. No more bytes are in flight than to a near peer, and fewer on a crowded link.
    pub(super) async fn wait_for_departure(&self) {
        let (gap, options) = (self.long_trip() / PER_QUEUE_MAX as u32, self.queue.options());
        while !gap.is_zero()
            && let Some((newest, bytes)) = self.flights.newest().zip(self.queue.next_bytes())
        {
            if Instant::now() < newest + gap {
                sleep_until(newest + gap).await;
            } else if self.flights.count() >= options.connections
                && self.flights.bytes() + bytes > options.connections * self.queue.with_window(|window| window.bytes())
            {
                sleep(TICK).await;
            } else {
                return;
            }
        }
    }
}
