//! Imports the registries of a cluster that was bootstrapped without a catalogue.
//!
//! Before the catalogue, each member kept bucket properties and access tokens in a gossiped *registry*, and the
//! registries of two members can differ. After the upgrade, one voter downloads every member's registry page by page,
//! merges them, and proposes the result in one or more editions. The catalogue replaces the registries only once it has
//! the entries of every member (G24).
//!
//! An *edition* is one decided version of the catalogue, and a `DraftEdition` is the next one while it is being built.
//! A registry `Entry` has a name, a version that is based on its writer's clock, and a value. The value is `None` if
//! the entry was deleted, as when a token is revoked.
//!
//! For example, n1 has a token at version 5, and n2 has its revocation at version 8. The voter sends `requests`, and
//! passes each response to `on_page`, which keeps the revocation. Once `requests` returns nothing, all registries are
//! here, and the voter calls `fill` for each edition until one is complete.

use std::collections::{BTreeMap, BTreeSet};

use rondo_ring::NodeId;
use rondo_simulation::mutant;

use super::edition::DraftEdition;
use super::{CatalogueRequest, Entries, Page, Writes};
use crate::records::registry::{Entry, EntryVersion, Registry};

/// The download and merge of all members' registries.
pub(super) struct Takeover {
    /// Selects the entries that win even over later versions. The server selects those of linearizable buckets, so that
    /// the import never makes such a bucket eventual.
    prevails: fn(&Entry) -> bool,
    /// The members that have sent at least one page.
    progress: BTreeMap<NodeId, DownloadProgress>,
    merged: BTreeMap<String, Entry>,
}

/// How much of its registry a member has sent.
enum DownloadProgress {
    /// All entries up to and including this name.
    UpTo(String),
    Complete,
}

impl Takeover {
    pub(super) fn new(prevails: fn(&Entry) -> bool) -> Self {
        Self { prevails, progress: BTreeMap::new(), merged: BTreeMap::new() }
    }

    /// Discards everything that was downloaded.
    pub(super) fn clear(&mut self) {
        *self = Self::new(self.prevails);
    }

    /// The request for a member's next page. `None` once the member has sent all.
    fn next_request(&self, member: NodeId) -> Option<CatalogueRequest> {
        // The empty name asks for the first page.
        let after = match self.progress.get(&member) {
            None => String::new(),
            Some(DownloadProgress::UpTo(name)) => name.clone(),
            Some(DownloadProgress::Complete) => return None,
        };
        Some(CatalogueRequest::Registry { after })
    }

    /// The requests for the next page of each member that has more.
    pub(super) fn requests(&self, members: BTreeSet<NodeId>) -> Vec<(NodeId, CatalogueRequest)> {
        members.into_iter().filter_map(|member| Some((member, self.next_request(member)?))).collect()
    }

    /// Merges the page that begins after the name `after`, and returns the request for the next one.
    pub(super) fn on_page(&mut self, from: NodeId, after: &str, page: Page<Entry>) -> Option<CatalogueRequest> {
        // Requests are repeated, so a page can arrive more than once.
        let expected = self.next_request(from)?;
        if expected != (CatalogueRequest::Registry { after: after.into() }) {
            return None;
        }

        let progress = match page.entries.last() {
            Some(last) if !page.is_last => DownloadProgress::UpTo(last.name.clone()),
            _ => DownloadProgress::Complete,
        };
        self.progress.insert(from, progress);

        for entry in page.entries {
            self.merge(entry);
        }
        self.next_request(from)
    }

    /// Keeps the entry unless a better one with its name is already merged.
    fn merge(&mut self, entry: Entry) {
        let drops_revocations = mutant("takes over no revocation");
        if drops_revocations && entry.value.is_none() {
            return;
        }

        let wins = match self.merged.get(&entry.name) {
            Some(held) => *held != entry && self.rank(held) < self.rank(&entry),
            None => true,
        };
        if wins {
            self.merged.insert(entry.name.clone(), entry);
        }
    }

    /// Orders the entries with one name. An entry that `prevails` selects wins, and otherwise the highest version. The
    /// value only breaks ties.
    ///
    /// No version is rejected for being far in the future. So even with wrong clocks, a revocation wins over its token:
    /// the node that revoked the token had the token's entry, and chose a higher version.
    fn rank<'a>(&self, entry: &'a Entry) -> (bool, EntryVersion, Option<&'a str>) {
        let mut prevails = (self.prevails)(entry);
        if mutant("takes over the latest mode") {
            prevails = false;
        }
        (prevails, entry.version, entry.value.as_deref())
    }

    /// Writes the merged entries that differ from the draft into it, as many as fit. If all of them fit, the edition is
    /// marked *complete*, which ends the import. Otherwise a later edition takes the rest.
    ///
    /// Call this only once every member has sent its whole registry.
    pub(super) fn fill(&self, draft: &mut DraftEdition<'_>) {
        let differing = self.merged.values().filter(|entry| draft.value(&entry.name) != entry.value.as_deref());
        let mut writes: Writes = differing.map(|entry| (entry.name.clone(), entry.value.clone())).collect();
        if mutant("takes over no registry") {
            writes.clear();
        }

        while draft.has_room()
            && let Some((name, value)) = writes.pop()
        {
            draft.write(name, value);
        }
        draft.edition.is_complete = writes.is_empty();
    }
}

/// The page of this node's registry that begins after the name `after`.
pub(super) fn registry_page(registry: &Registry, after: &str) -> Page<Entry> {
    let rest = registry.entries().skip_while(|entry| entry.name.as_str() <= after);
    Page::of(rest.cloned(), Entry::bytes)
}

// `Entries` lets callers read bucket properties and tokens in the same way from the catalogue and from a registry. A
// registry's entries are only gossiped, not decided by the voters.
impl Entries for Registry {
    fn value(&self, name: &str) -> Option<&str> {
        self.get(name)?.value.as_deref()
    }

    fn values(&self) -> Box<dyn Iterator<Item = (&str, &str)> + '_> {
        Box::new(self.entries().filter_map(|entry| Some((entry.name.as_str(), entry.value.as_deref()?))))
    }

    fn are_decided(&self) -> bool {
        false
    }
}
