//! The limit on open client connections.
//!
//! At `limits.connections`, a new connection replaces the one that has been idle longest, so that idle clients do not
//! lock out others. If none is idle, it replaces one of a client that has [far more](crate::admission::connection_share). Otherwise
//! it is refused.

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

pub(crate) struct ConnectionLimit {
    connections_max: usize,
    origin: Instant,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    connections: HashMap<u64, Arc<ConnectionState>>,
    shares: ConnectionShares,
    next: u64,
    /// Idle connections: when each became idle (µs after the origin), and its number. The longest idle one is last.
    candidates: Vec<(u64, u64)>,
    next_scan_us: u64,
    /// Whether the last scan found more idle connections than it collected.
    has_more_idle: bool,
}

/// What a connection reports about itself.
struct ConnectionState {
    client: ClientAddress,
    /// When the connection became idle, in µs after the origin, at least 1. 0 while it is busy.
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
        let places = usize::try_from(connections_max).unwrap_or(usize::MAX);
        Arc::new(Self { connections_max: places, origin: Instant::now(), state: Mutex::default() })
    }

    /// A permit for a new connection. `None` if the limit is reached and no connection makes room.
    pub(crate) fn take(self: &Arc<Self>, address: IpAddr) -> Option<(ConnectionPermit, PermitSource)> {
        let (client, now_us) = (ClientAddress::from(address), self.now_us());
        let mut state = self.state.lock();
        let source = match state.connections.len() < self.connections_max {
            true => PermitSource::Free,
            false if state.make_room(now_us) => PermitSource::ReplacedIdle,
            false => state.make_room_for(client, now_us)?,
        };
        state.next += 1;
        let number = state.next;
        let connection = Arc::new(ConnectionState {
            client,
            idle_since_us: AtomicU64::new(now_us),
            is_displaced: AtomicBool::new(false),
            close_request: Notify::new(),
        });
        state.connections.insert(number, connection.clone());
        state.shares.insert(client, number);
        Some((ConnectionPermit(Arc::new(PermitInner { limit: self.clone(), number, state: connection })), source))
    }

    fn now_us(&self) -> u64 {
        self.us_at(Instant::now())
    }

    fn us_at(&self, time: Instant) -> u64 {
        (time.duration_since(self.origin).as_micros() as u64).max(1)
    }
}

impl State {
    fn remove(&mut self, number: u64) -> Option<Arc<ConnectionState>> {
        self.connections.remove(&number).inspect(|place| self.shares.remove(place.client, number))
    }

    /// Makes room if another client has far more than this one, so that it cannot use up the candidates either.
    fn make_room_for(&mut self, client: ClientAddress, now_us: u64) -> Option<PermitSource> {
        let displaced = self.shares.displaced_by(client, self.connections.len())?;
        if self.has_more_idle {
            self.next_scan_us = now_us;
            if self.make_room(now_us) {
                return Some(PermitSource::ReplacedIdle);
            }
        }
        let place = self.remove(displaced)?;
        place.is_displaced.store(true, Ordering::Relaxed);
        place.close_request.notify_one();
        Some(PermitSource::DisplacedBusy)
    }

    /// Tells the connection that has been idle longest to close. Returns false if none is idle.
    fn make_room(&mut self, now_us: u64) -> bool {
        self.close_idlest() || (self.scan_idle(now_us) && self.close_idlest())
    }

    /// Tells the next candidate that is still idle to close. Returns false if there is none.
    fn close_idlest(&mut self) -> bool {
        while let Some((since_us, number)) = self.candidates.pop() {
            let still = |place: &Arc<ConnectionState>| place.idle_since_us.load(Ordering::Relaxed) == since_us;
            if self.connections.get(&number).is_some_and(still)
                && let Some(place) = self.remove(number)
            {
                place.close_request.notify_one();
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
        let idle =
            self.connections.iter().map(|(&number, place)| (place.idle_since_us.load(Ordering::Relaxed), number));
        self.candidates.extend(idle.filter(|&(since_us, _)| (1..=idle_before_us).contains(&since_us)));
        self.has_more_idle = self.candidates.len() > CANDIDATES_MAX;
        self.candidates.sort_unstable();
        self.candidates.truncate(CANDIDATES_MAX);
        self.candidates.reverse();
        true
    }
}

impl ConnectionPermit {
    /// Marks the connection as idle since this time.
    pub(crate) fn mark_idle(&self, since: Instant) {
        let since_us = &self.0.state.idle_since_us;
        if since_us.load(Ordering::Relaxed) == 0 {
            since_us.store(self.0.limit.us_at(since), Ordering::Relaxed);
        }
    }

    /// Marks the connection as busy with a request.
    pub(crate) fn mark_busy(&self) {
        self.0.state.idle_since_us.store(0, Ordering::Relaxed);
    }

    /// Waits until a new connection needs the place of this one. This one must then close.
    pub(crate) async fn close_requested(&self) {
        let state = &self.0.state;
        loop {
            state.close_request.notified().await;
            if state.is_displaced.load(Ordering::Relaxed) || state.idle_since_us.load(Ordering::Relaxed) != 0 {
                return;
            }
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
        assert!(limit.state.lock().make_room(later(&limit)));
        tokio::time::timeout(Duration::from_secs(20), third.close_requested())
            .await
            .expect("the third connection has been idle since it opened");
        assert_eq!(limit.state.lock().connections.len(), 2);
        drop(third);
        assert_eq!(limit.state.lock().connections.len(), 2, "its seat was already given away");
        assert!(limit.state.lock().make_room(later(&limit)), "the second connection is idle");
        assert!(!limit.state.lock().make_room(later(&limit) + 1_000_000), "only a busy connection is left");
        drop((first, second));
    }

    #[test]
    fn another_client_gets_an_idle_place_although_the_candidates_are_used_up() {
        let limit = ConnectionLimit::new(3 * CANDIDATES_MAX as u64);
        let open: Vec<_> = std::iter::from_fn(|| limit.take(LOCAL)).collect();
        let (mut state, now_us) = (limit.state.lock(), later(&limit));
        assert_eq!((0..open.len()).take_while(|_| state.make_room(now_us)).count(), CANDIDATES_MAX);
        let source = state.make_room_for(IpAddr::from([10, 0, 0, 1]).into(), now_us);
        drop(state);
        assert_eq!(source, Some(PermitSource::ReplacedIdle));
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
