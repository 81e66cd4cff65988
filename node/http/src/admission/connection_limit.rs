//! The limit on open client connections.
//!
//! The accept loop takes a [`ConnectionPermit`] for each new connection. Through its permit, the connection reports
//! whether it is idle or busy, and learns when it has to close. Once `limits.connections` are open:
//!
//! 1. A new connection *replaces* the one that has been idle longest, if that is at least a second. So idle clients do
//!    not lock out others.
//! 2. If there is none, it *displaces* a connection of a client that has far more connections than its own client, even
//!    in the middle of a request (see [`connection_share`](crate::admission::connection_share)). A *client* is a source
//!    address.
//! 3. Otherwise it is refused.
//!
//! Say the limit is 100, and client A has 100 busy connections. A further connection from A is refused. One from B
//! displaces A's newest connection.
//!
//! The chosen connection stops counting at once, and closes itself when `close_requested` returns.
//!
//! Finding idle connections takes a scan of all open ones. So scans are at least 10 ms apart, and each collects up to
//! 64 *candidates* for later new connections to replace.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::admission::connection_share::{ClientAddress, ConnectionShares};

/// Minimum idle time before a connection can be replaced. Its next request may be on the way.
const IDLE_MIN: Duration = Duration::from_secs(1);
/// Idle connections that one scan collects, so that not every new connection needs a scan.
const CANDIDATES_MAX: usize = 64;
/// Minimum time between two scans.
const SCAN_INTERVAL: Duration = Duration::from_millis(10);
/// The value of `idle_since_us` while a connection is busy.
const BUSY: u64 = 0;

pub(crate) struct ConnectionLimit {
    connections_max: usize,
    /// Times are kept as microseconds after this instant, so that they fit into an atomic.
    origin: Instant,
    state: Mutex<OpenConnections>,
}

#[derive(Default)]
struct OpenConnections {
    /// The connections that count towards the limit, by serial number.
    connections: HashMap<u64, Arc<ConnectionState>>,
    /// The same connections, grouped by client.
    shares: ConnectionShares,
    /// The number of the newest connection.
    last_number: u64,
    /// The idle connections that the last scan collected. The one that has been idle longest is last.
    candidates: Vec<IdleCandidate>,
    /// The earliest time for the next scan.
    next_scan_us: u64,
    /// Whether the last scan found more idle connections than it collected.
    has_more_idle: bool,
}

/// A connection that was idle during a scan. Candidates are ordered by when they became idle.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct IdleCandidate {
    idle_since_us: u64,
    number: u64,
}

/// What a connection reports about itself.
struct ConnectionState {
    client: ClientAddress,
    /// When the connection became idle, in µs after the origin, or [`BUSY`].
    idle_since_us: AtomicU64,
    /// Whether it must close even if it is busy.
    is_displaced: AtomicBool,
    close_request: Notify,
}

/// A connection's part of the limit, until the last clone is dropped.
pub struct ConnectionPermit(Arc<PermitInner>);

struct PermitInner {
    limit: Arc<ConnectionLimit>,
    number: u64,
    state: Arc<ConnectionState>,
}

/// How a new connection got its permit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PermitSource {
    /// The limit was not reached.
    Free,
    /// An idle connection has to close.
    ReplacedIdle,
    /// A connection of a client that has far more has to close.
    DisplacedBusy,
}

impl ConnectionLimit {
    pub(crate) fn new(connections_max: u64) -> Arc<Self> {
        let connections_max = usize::try_from(connections_max).unwrap_or(usize::MAX);
        Arc::new(Self { connections_max, origin: Instant::now(), state: Mutex::default() })
    }

    /// A permit for a new connection. `None` if the limit is reached and no connection makes room.
    pub(crate) fn take(self: &Arc<Self>, address: IpAddr) -> Option<(ConnectionPermit, PermitSource)> {
        let client = ClientAddress::from(address);
        let now_us = self.now_us();
        let mut state = self.state.lock();

        let source = if state.connections.len() < self.connections_max {
            PermitSource::Free
        } else if state.replace_idle(now_us) {
            PermitSource::ReplacedIdle
        } else {
            state.make_room_from_larger_client(client, now_us)?
        };

        state.last_number += 1;
        let number = state.last_number;
        let connection = Arc::new(ConnectionState {
            client,
            idle_since_us: AtomicU64::new(now_us),
            is_displaced: AtomicBool::new(false),
            close_request: Notify::new(),
        });
        state.insert(number, connection.clone());

        let permit = PermitInner { limit: self.clone(), number, state: connection };
        Some((ConnectionPermit(Arc::new(permit)), source))
    }

    fn now_us(&self) -> u64 {
        self.us_at(Instant::now())
    }

    /// The microseconds from the origin to `time`. The result is at least 1, so that it never equals [`BUSY`].
    fn us_at(&self, time: Instant) -> u64 {
        (time.duration_since(self.origin).as_micros() as u64).max(1)
    }
}

impl OpenConnections {
    fn insert(&mut self, number: u64, connection: Arc<ConnectionState>) {
        self.shares.insert(connection.client, number);
        self.connections.insert(number, connection);
    }

    fn remove(&mut self, number: u64) -> Option<Arc<ConnectionState>> {
        let connection = self.connections.remove(&number)?;
        self.shares.remove(connection.client, number);
        Some(connection)
    }

    /// Makes room for `client` if another client has far more connections. Returns `None` if no client has. It is
    /// called after `replace_idle` has failed.
    fn make_room_from_larger_client(&mut self, client: ClientAddress, now_us: u64) -> Option<PermitSource> {
        // The newest connection of the client with the most connections, provided that this client has more than twice
        // as many as `client` would have, and more than an eighth of all.
        let displaced = self.shares.displaced_by(client, self.connections.len())?;

        // Rare: idle connections exist, but `replace_idle` has not found them. A burst of new connections has used up
        // the candidates, and the next scan is not due yet. Scan early, rather than close a busy connection.
        if self.has_more_idle {
            self.next_scan_us = now_us;
            if self.replace_idle(now_us) {
                return Some(PermitSource::ReplacedIdle);
            }
        }

        let connection = self.remove(displaced)?;
        connection.is_displaced.store(true, Ordering::Relaxed);
        connection.close_request.notify_one();
        Some(PermitSource::DisplacedBusy)
    }

    /// Tells a candidate to close, and scans for new candidates if none is left. Returns false if the scan finds none,
    /// or is not due yet.
    fn replace_idle(&mut self, now_us: u64) -> bool {
        if self.close_idlest() {
            return true;
        }
        self.scan_idle(now_us) && self.close_idlest()
    }

    /// Tells the next candidate that is still idle to close. Returns false if there is none.
    fn close_idlest(&mut self) -> bool {
        while let Some(candidate) = self.candidates.pop() {
            // The connection may have closed, or served a request, since the scan.
            let Some(connection) = self.connections.get(&candidate.number) else { continue };
            if connection.idle_since_us.load(Ordering::Relaxed) != candidate.idle_since_us {
                continue;
            }

            if let Some(connection) = self.remove(candidate.number) {
                connection.close_request.notify_one();
                return true;
            }
        }

        false
    }

    /// Scans for the longest idle connections. Returns false if the last scan was too recent.
    fn scan_idle(&mut self, now_us: u64) -> bool {
        if now_us < self.next_scan_us {
            return false;
        }
        self.next_scan_us = now_us + SCAN_INTERVAL.as_micros() as u64;

        let idle_before_us = now_us.saturating_sub(IDLE_MIN.as_micros() as u64);
        for (&number, connection) in &self.connections {
            let idle_since_us = connection.idle_since_us.load(Ordering::Relaxed);
            if idle_since_us != BUSY && idle_since_us <= idle_before_us {
                self.candidates.push(IdleCandidate { idle_since_us, number });
            }
        }

        // Keep the connections that have been idle longest, in the order in which `pop` needs them.
        self.has_more_idle = self.candidates.len() > CANDIDATES_MAX;
        self.candidates.sort_unstable();
        self.candidates.truncate(CANDIDATES_MAX);
        self.candidates.reverse();
        true
    }
}

impl ConnectionPermit {
    /// Marks the connection as idle since this time, unless it is idle already.
    pub(crate) fn mark_idle(&self, since: Instant) {
        let since_us = &self.0.state.idle_since_us;
        if since_us.load(Ordering::Relaxed) == BUSY {
            since_us.store(self.0.limit.us_at(since), Ordering::Relaxed);
        }
    }

    /// Marks the connection as busy with a request.
    pub(crate) fn mark_busy(&self) {
        self.0.state.idle_since_us.store(BUSY, Ordering::Relaxed);
    }

    /// Waits until a new connection replaces this one, which must then close.
    pub(crate) async fn close_requested(&self) {
        let state = &self.0.state;
        loop {
            state.close_request.notified().await;

            // The usual case: the connection is displaced, or is still idle, and so it closes.
            if state.is_displaced.load(Ordering::Relaxed) || state.idle_since_us.load(Ordering::Relaxed) != BUSY {
                return;
            }

            // Rare: it was chosen as idle, but has begun a request since, and stays open. It was removed from the open
            // connections when it was chosen. Add it back, so that it counts again and can be replaced later.
            self.0.limit.state.lock().insert(self.0.number, state.clone());
        }
    }
}

impl Clone for ConnectionPermit {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl Drop for PermitInner {
    fn drop(&mut self) {
        self.limit.state.lock().remove(self.number);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOCAL: IpAddr = IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);

    fn later(limit: &ConnectionLimit) -> u64 {
        limit.now_us() + 2 * IDLE_MIN.as_micros() as u64
    }

    #[test]
    fn places_are_counted_and_given_back() {
        let limit = ConnectionLimit::new(1);
        let (first, found) = limit.take(LOCAL).unwrap();
        assert_eq!(found, PermitSource::Free);
        first.mark_busy();
        assert!(limit.take(LOCAL).is_none());
        let other = first.clone();
        drop(first);
        assert!(limit.take(LOCAL).is_none(), "one clone still holds the seat");
        drop(other);
        assert!(limit.take(LOCAL).is_some());
    }

    #[tokio::test]
    async fn the_longest_idle_leaves_and_the_busy_stay() {
        let limit = ConnectionLimit::new(3);
        let [first, second, third] = [(); 3].map(|()| limit.take(LOCAL).unwrap().0);
        first.mark_busy();
        second.mark_busy();
        while limit.now_us() <= third.0.state.idle_since_us.load(Ordering::Relaxed) {}
        second.mark_idle(Instant::now());
        assert!(limit.state.lock().replace_idle(later(&limit)));
        tokio::time::timeout(Duration::from_secs(20), third.close_requested())
            .await
            .expect("the third connection has been idle since it opened");
        assert_eq!(limit.state.lock().connections.len(), 2);
        drop(third);
        assert_eq!(limit.state.lock().connections.len(), 2, "its seat was already given away");
        assert!(limit.state.lock().replace_idle(later(&limit)), "the second connection is idle");
        assert!(!limit.state.lock().replace_idle(later(&limit) + 1_000_000), "only a busy connection is left");
        drop((first, second));
    }

    #[test]
    fn another_client_gets_an_idle_place_although_the_candidates_are_used_up() {
        let limit = ConnectionLimit::new(3 * CANDIDATES_MAX as u64);
        let open: Vec<_> = std::iter::from_fn(|| limit.take(LOCAL)).collect();
        let (mut state, now_us) = (limit.state.lock(), later(&limit));
        assert_eq!((0..open.len()).take_while(|_| state.replace_idle(now_us)).count(), CANDIDATES_MAX);
        let source = state.make_room_from_larger_client(IpAddr::from([10, 0, 0, 1]).into(), now_us);
        drop(state);
        assert_eq!(source, Some(PermitSource::ReplacedIdle));
    }

    #[test]
    fn one_that_begins_a_request_instead_of_closing_counts_again() {
        let limit = ConnectionLimit::new(1);
        let (permit, _) = limit.take(LOCAL).unwrap();
        assert!(limit.state.lock().replace_idle(later(&limit)));
        permit.mark_busy();

        let mut context = std::task::Context::from_waker(std::task::Waker::noop());
        let mut closing = std::pin::pin!(permit.close_requested());
        assert!(closing.as_mut().poll(&mut context).is_pending());
        assert!(limit.take(LOCAL).is_none(), "the busy connection has the only place");

        permit.mark_idle(Instant::now());
        assert!(limit.state.lock().replace_idle(later(&limit) + 1_000_000));
        assert!(closing.as_mut().poll(&mut context).is_ready());
    }

    #[test]
    fn one_that_has_been_used_since_it_was_found_stays() {
        let limit = ConnectionLimit::new(2);
        let (first, second) = (limit.take(LOCAL).unwrap().0, limit.take(LOCAL).unwrap().0);
        let now_us = later(&limit);
        assert!(limit.state.lock().scan_idle(now_us));
        first.mark_busy();
        second.mark_busy();
        assert!(!limit.state.lock().close_idlest());
        assert!(!limit.state.lock().scan_idle(now_us + 1), "the last scan was too recent");
    }
}
