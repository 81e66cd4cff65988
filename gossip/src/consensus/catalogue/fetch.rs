//! A node that has missed many editions fetches the base of the latest one, page by page, before it learns it (G22).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use rondo_ring::NodeId;

use super::{Base, Catalogue, Edition, Page, Request};
use crate::consensus::decisions::{self, Decided};

/// A fetch ends if a page takes this long. The next node that tells of a later edition is asked instead.
const PAGE_MAX: Duration = Duration::from_secs(1);

/// A base on its way.
pub(super) struct Fetch {
    from: NodeId,
    edition: Edition,
    entries: BTreeMap<String, String>,
    asked_at: Duration,
}

impl Fetch {
    pub(super) fn is_overdue(&self, now: Duration) -> bool {
        now >= self.asked_at + PAGE_MAX
    }

    fn request(&self) -> Request {
        Request::Base { of: self.edition.base, after: self.entries.keys().next_back().cloned().unwrap_or_default() }
    }
}

impl Catalogue {
    /// Whether the edition is a later one, whose entries this node cannot compute.
    pub(super) fn lacks_base(&self, edition: &Edition) -> bool {
        let known = self.known().position();
        let is_later = edition.position().compare(known).is_ok_and(|order| order.is_gt());
        let has_position = edition.rests_on(&self.base) || edition.base == known;
        // On another branch, the same position has other entries.
        is_later && !(has_position && edition.follows(self.known()))
    }

    pub(super) fn begin_fetch(&mut self, from: NodeId, edition: Edition, now: Duration) {
        if self.fetch.is_none() {
            self.ask_for_page(Fetch { from, edition, entries: BTreeMap::new(), asked_at: now });
        }
    }

    fn ask_for_page(&mut self, fetch: Fetch) {
        self.requests.push((fetch.from, fetch.request()));
        self.fetch = Some(fetch);
    }

    pub(super) fn on_page(&mut self, request: &Request, page: Option<Page<(String, String)>>, now: Duration) {
        let Some(mut fetch) = self.fetch.take_if(|fetch| fetch.request() == *request) else { return };
        let from = fetch.from;
        if let Some(page) = page.filter(|_| self.lacks_base(&fetch.edition)) {
            fetch.entries.extend(page.entries);
            if !page.is_last {
                return self.ask_for_page(Fetch { asked_at: now, ..fetch });
            }
            self.base = Arc::new(Base { of: fetch.edition.base, entries: fetch.entries });
            self.decisions.handle(decisions::Request::Learn(fetch.edition));
        }
        // More may have been decided meanwhile.
        self.decisions.ask([from]);
    }
}
