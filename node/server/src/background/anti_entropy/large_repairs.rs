//! Detects the peers with which anti-entropy is moving a lot of data.
//!
//! The rounds that precede reaping, and those that send writes without a hint, wait for such a repair to end, because
//! they would send the same rows again. A repair is recognised by its *pages*, the messages that carry values: either
//! a large page has arrived recently, or a page has been in flight for a long time.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use rondo_antientropy::AntiEntropyRequest;
use rondo_coordinator::Now;
use rondo_ring::NodeId;

/// A page of this size belongs to the repair of a replica that is behind, and not just of a few busy keys.
const LARGE_PAGE_BYTES: usize = 64 << 10;
/// A repair counts as going on for this long after its last large page.
const REPAIR_LASTS: Duration = Duration::from_secs(2);
/// A page that has been in flight for this long is probably crossing a slow link.
const SLOW_PAGE: Duration = Duration::from_secs(1);

/// Tracks the pages that this node exchanges with its peers.
#[derive(Debug, Default)]
pub(super) struct LargeRepairs {
    /// When the last large page was exchanged with each peer.
    last_large_pages: Mutex<BTreeMap<NodeId, Now>>,
    /// The pages that this node's rounds are waiting for.
    in_flight: Mutex<Vec<PendingPage>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct PendingPage {
    peer: NodeId,
    began: Now,
}

/// Counts a page as in flight until this is dropped.
pub(super) struct InFlightGuard<'a> {
    repairs: &'a LargeRepairs,
    page: PendingPage,
}

impl LargeRepairs {
    /// Whether this request or its response is a page of values. `Values` fetches rows, and `Merge` sends them.
    pub(super) fn carries_values(request: &AntiEntropyRequest) -> bool {
        matches!(request, AntiEntropyRequest::Values(_) | AntiEntropyRequest::Merge(_))
    }

    /// Notes that a round begins to send or fetch values, or to wait for the values that another round delivers.
    pub(super) fn begin_page(&self, peer: NodeId, now: Now) -> InFlightGuard<'_> {
        let page = PendingPage { peer, began: now };
        self.in_flight.lock().push(page);
        InFlightGuard { repairs: self, page }
    }

    /// Notes that a page has arrived, in either direction. `bytes` is the size of the request and its response.
    pub(super) fn note_page(&self, peer: NodeId, bytes: usize, now: Now) {
        if bytes >= LARGE_PAGE_BYTES {
            self.last_large_pages.lock().insert(peer, now);
        }
    }

    /// The peers with which a page has been in flight for at least [`SLOW_PAGE`].
    pub(super) fn slow_peers(&self, now: Now) -> Vec<NodeId> {
        let in_flight = self.in_flight.lock();
        in_flight.iter().filter(|page| now >= page.began + SLOW_PAGE).map(|page| page.peer).collect()
    }

    /// Whether a large or slow repair with this peer is going on.
    pub(super) fn is_going_on(&self, peer: NodeId, now: Now) -> bool {
        let is_slow = self.slow_peers(now).contains(&peer);

        let mut last_large_pages = self.last_large_pages.lock();
        last_large_pages.retain(|_, at| now < *at + REPAIR_LASTS);

        is_slow || last_large_pages.contains_key(&peer)
    }
}

impl Drop for InFlightGuard<'_> {
    fn drop(&mut self) {
        let mut in_flight = self.repairs.in_flight.lock();
        if let Some(index) = in_flight.iter().position(|page| *page == self.page) {
            in_flight.swap_remove(index);
        }
    }
}
