//! Takes over the registries of a cluster that was founded without a catalogue (G24).

use std::collections::{BTreeMap, BTreeSet};

use rondo_ring::NodeId;
use rondo_simulation::mutant;

use super::edition::Draft;
use super::{Entries, Page, Request, Writes};
use crate::records::registry::{Entry, Registry};

/// The registries of all members, merged.
pub(super) struct Takeover {
    prevails: fn(&Entry) -> bool,
    /// The last name that each member has sent. `None` once it has sent all.
    progress: BTreeMap<NodeId, Option<String>>,
    merged: BTreeMap<String, Entry>,
}

impl Takeover {
    pub(super) fn new(prevails: fn(&Entry) -> bool) -> Self {
        Self { prevails, progress: BTreeMap::new(), merged: BTreeMap::new() }
    }

    pub(super) fn clear(&mut self) {
        *self = Self::new(self.prevails);
    }

    fn request(&self, member: NodeId) -> Option<Request> {
        let after = self.progress.get(&member).cloned().unwrap_or(Some(String::new()))?;
        Some(Request::Registry { after })
    }

    /// The requests for the next page of each member that has more.
    pub(super) fn requests(&self, members: BTreeSet<NodeId>) -> Vec<(NodeId, Request)> {
        members.into_iter().filter_map(|member| Some((member, self.request(member)?))).collect()
    }

    /// Merges a page, and returns the request for the next one.
    ///
    /// The highest version wins, however far its clock was ahead. So every revocation wins: the node that made it had the
    /// token's entry, and chose a higher version.
    pub(super) fn take(&mut self, from: NodeId, after: &str, page: Page<Entry>) -> Option<Request> {
        if self.request(from)? != (Request::Registry { after: after.into() }) {
            return None;
        }
        self.progress.insert(from, page.entries.last().filter(|_| !page.is_last).map(|last| last.name.clone()));
        let prevails = |entry: &Entry| (self.prevails)(entry) && !mutant("takes over the latest mode");
        let rank = |entry: &Entry| (prevails(entry), entry.version, entry.value.clone());
        for entry in page.entries.into_iter().filter(|it| it.value.is_some() || !mutant("takes over no revocation")) {
            if self.merged.get(&entry.name).is_none_or(|held| *held != entry && rank(held) < rank(&entry)) {
                self.merged.insert(entry.name.clone(), entry);
            }
        }
        self.request(from)
    }

    /// Writes as many of the differing entries as fit. The edition is complete if these are all.
    pub(super) fn fill(&self, draft: &mut Draft<'_>) {
        let differing = self.merged.values().filter(|entry| draft.value(&entry.name) != entry.value.as_deref());
        let mut writes: Writes = differing.map(|entry| (entry.name.clone(), entry.value.clone())).collect();
        writes.retain(|_| !mutant("takes over no registry"));
        while draft.has_room()
            && let Some(write) = writes.pop()
        {
            draft.write(write);
        }
        draft.edition.is_complete = writes.is_empty();
    }
}

pub(super) fn page(registry: &Registry, after: &str) -> Page<Entry> {
    Page::of(registry.entries().skip_while(|entry| entry.name.as_str() <= after).cloned(), Entry::bytes)
}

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
