//! Lets a node catch up after it has missed many editions of the catalogue.
//!
//! An edition contains only the changes since its *base*, a snapshot of an earlier edition. A node must have all
//! entries of the edition that it knows (G22). So if it hears of an edition whose base it neither has nor can compute,
//! it first downloads that base from the sender, page by page, and learns the edition only then.
//!
//! A *position* is an edition's place in the chain of decisions, and a base is named by the position of the edition
//! whose entries it holds. The *known* edition is the latest that this node has learnt. Say that is edition 12, with
//! base 10, and the node hears of edition 25:
//!
//! - If its base is 10, the node has that base.
//! - If its base is 12, the node computes it, from base 10 and the changes in edition 12.
//! - If its base is 20, the node fetches it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use rondo_ring::NodeId;

use super::{Catalogue, CatalogueRequest, Edition, FullEdition, Page};
use crate::consensus::decisions::{self, Decided};

/// A fetch ends if a page takes this long. A new one begins with the next node that reports a later edition.
const PAGE_MAX: Duration = Duration::from_secs(1);

/// The download of a base.
pub(super) struct Fetch {
    from: NodeId,
    /// The edition to learn once its base is complete.
    edition: Edition,
    /// The entries of the base so far.
    entries: BTreeMap<String, String>,
    /// When the current page was requested.
    asked_at: Duration,
}

impl Fetch {
    pub(super) fn is_overdue(&self, now: Duration) -> bool {
        now >= self.asked_at + PAGE_MAX
    }

    /// The request for the next page.
    fn request(&self) -> CatalogueRequest {
        let last_name = self.entries.keys().next_back().cloned();
        CatalogueRequest::Base { of: self.edition.base, after: last_name.unwrap_or_default() }
    }
}

impl Catalogue {
    /// Whether `edition` is later than the known one, and this node must fetch its base before it can learn it.
    pub(super) fn lacks_base(&self, edition: &Edition) -> bool {
        let known = self.known().position();
        let is_later = edition.position().compare(known).is_ok_and(|order| order.is_gt());
        if !is_later {
            return false;
        }

        // Voters that were restored from old disks can decide a position a second time, so two different bases can both
        // be called 10. Positions can therefore be compared only if the edition is known to descend from this node's
        // (`descends_from`). Otherwise the base is fetched.
        if !edition.descends_from(self.known()) {
            return true;
        }

        let has_base = edition.rests_on(&self.base);
        // If the base is a snapshot of the known edition, this node already has its entries.
        let can_compute_base = edition.base == known;
        !has_base && !can_compute_base
    }

    /// Begins to fetch the base of `edition`, unless a fetch is already under way.
    pub(super) fn begin_fetch(&mut self, from: NodeId, edition: Edition, now: Duration) {
        if self.fetch.is_none() {
            self.ask_for_page(Fetch { from, edition, entries: BTreeMap::new(), asked_at: now });
        }
    }

    fn ask_for_page(&mut self, fetch: Fetch) {
        self.requests.push((fetch.from, fetch.request()));
        self.fetch = Some(fetch);
    }

    /// Takes a page of the base. `page` is `None` if the sender has another base by now, which ends the fetch.
    pub(super) fn on_page(&mut self, request: &CatalogueRequest, page: Option<Page<(String, String)>>, now: Duration) {
        // Ignore the response to any request but the current one. Taking the fetch ends it, unless `ask_for_page` puts
        // it back.
        let Some(mut fetch) = self.fetch.take_if(|fetch| fetch.request() == *request) else { return };
        let from = fetch.from;

        // The fetch also ends if this node has caught up in another way.
        if let Some(page) = page
            && self.lacks_base(&fetch.edition)
        {
            fetch.entries.extend(page.entries);
            if !page.is_last {
                fetch.asked_at = now;
                self.ask_for_page(fetch);
                return;
            }

            self.base = Arc::new(FullEdition { of: fetch.edition.base, entries: fetch.entries });
            self.decisions.handle(decisions::DecisionRequest::Learn(fetch.edition));
        }

        // Ask the sender for its latest edition, because more may have been decided in the meantime.
        self.decisions.ask([from]);
    }
}
