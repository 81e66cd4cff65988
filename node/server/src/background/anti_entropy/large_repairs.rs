//! Notices the repairs that move much data. Other kinds of rounds wait for them, because they would send the same rows.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use rondo_antientropy::Question;
use rondo_coordinator::Now;
use rondo_ring::NodeId;

/// Rounds that move this much at once are repairing a backlog, and not just a few busy keys.
const LARGE_PAGE_BYTES: usize = 64 << 10;
/// Such a repair counts as going on for this long after its last page.
const REPAIR_LASTS: Duration = Duration::from_secs(2);
/// A page that has been on its way for this long is probably crossing a slow link.
const SLOW_PAGE: Duration = Duration::from_secs(1);

/// The pages of values that this node exchanges with its peers.
#[derive(Debug, Default)]
pub(super) struct LargeRepairs {
    /// When the last large page was exchanged with each peer.
    last_pages: Mutex<BTreeMap<NodeId, Now>>,
    /// The peer and the beginning of each page that a round of this node waits for.
    under_way: Mutex<Vec<(NodeId, Now)>>,
}

/// A page counts as under way until this is dropped.
pub(super) struct PageUnderWay<'a> {
    repairs: &'a LargeRepairs,
    entry: (NodeId, Now),
}

impl LargeRepairs {
    pub(super) fn carries_values(question: &Question) -> bool {
        matches!(question, Question::Values(_) | Question::Merge(_))
    }

    /// Notes that this node begins to send or fetch values, or to wait for those of another round.
    pub(super) fn begin_page(&self, peer: NodeId, now: Now) -> PageUnderWay<'_> {
        self.under_way.lock().push((peer, now));
        PageUnderWay { repairs: self, entry: (peer, now) }
    }

    /// Notes a message with values that has arrived.
    pub(super) fn note(&self, peer: NodeId, bytes: usize, now: Now) {
        if bytes >= LARGE_PAGE_BYTES {
            self.last_pages.lock().insert(peer, now);
        }
    }

    /// The peers with which a page has been under way for long.
    pub(super) fn slow_peers(&self, now: Now) -> Vec<NodeId> {
        let under_way = self.under_way.lock();
        under_way.iter().filter(|(_, began)| now >= *began + SLOW_PAGE).map(|(peer, _)| *peer).collect()
    }

    pub(super) fn is_going_on(&self, peer: NodeId, now: Now) -> bool {
        let is_slow = self.slow_peers(now).contains(&peer);

        let mut last_pages = self.last_pages.lock();
        last_pages.retain(|_, at| now < *at + REPAIR_LASTS);
        is_slow || last_pages.contains_key(&peer)
    }
}

impl Drop for PageUnderWay<'_> {
    fn drop(&mut self) {
        let mut under_way = self.repairs.under_way.lock();
        if let Some(index) = under_way.iter().position(|entry| *entry == self.entry) {
            under_way.swap_remove(index);
        }
    }
}
