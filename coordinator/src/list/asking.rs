//! Which nodes a listing asks, and for which pages.

use rondo_ring::{ClusterVersion, View};
use rondo_storage::index::Search;
use rondo_storage::store::{ListRange, Selection};

use super::cover::NodeGroups;
use super::position::Position;
use super::stream::{PendingPage, ReplicaStream};
use super::{List, ListAction, ListActions, ListRequest};
use crate::Now;
use crate::message::{ListQuery, Want};
use crate::timers::Timers;

/// The maximum number of rows requested from a replica at once.
const ROWS_MAX: usize = 2_048;
/// Rows requested beyond the expected number, because keys are spread over the partitions at random.
const ROWS_SPARE: usize = 16;

impl List {
    pub(super) fn open(&mut self, asked: NodeGroups) {
        for (node, groups) in asked {
            let partitions = self.cover.partitions(&groups);
            let mut stream = ReplicaStream::new(node, groups, partitions, self.request.selection.order);
            stream.is_fallback = self.cover.is_fallback(node);
            self.streams.push(stream);
        }
    }

    /// Makes the pages of stalled nodes late (C20). `view` is the newest one. Returns true if the listing needs a wake-up for that.
    pub fn notice_stalls(&mut self, view: &View, now: Now) -> bool {
        let stalled = self.streams.iter_mut().filter(|stream| view.is_stalled(stream.node));
        let mut has_stalled = false;
        for late_at in stalled.filter_map(|stream| stream.pending.as_mut()?.late_at.as_mut()) {
            *late_at = now;
            has_stalled = true;
        }
        has_stalled
    }

    /// Asks another replica for each one that is late.
    pub(super) fn hedge(&mut self, now: Now) {
        self.wait_for_no_page();
        for index in 0..self.streams.len() {
            let ReplicaStream { pending: waiting, groups, .. } = &mut self.streams[index];
            let Some(waiting) = waiting.as_mut().filter(|waiting| waiting.late_at.is_some_and(|at| at <= now)) else {
                continue;
            };
            waiting.late_at = None;
            let asked = self.cover.ask_one_more(groups);
            self.open(asked);
        }
    }

    /// Asks further nodes if the listing of a group waits only for late ones. Like a read, it tries all that could answer.
    pub(super) fn pass_over_silent(&mut self) {
        let is_on_time = |it: &ReplicaStream| it.pending.as_ref().map_or(it.needs_page(), |it| it.late_at.is_some());
        if self.streams.iter().any(is_on_time) || self.request.group().is_none() {
            return;
        }
        let has_answered = |stream: &&ReplicaStream| stream.is_alive() && stream.pending.is_none();
        let answered = || self.streams.iter().filter(has_answered);
        let asked =
            self.cover.replace_silent(|node, id| answered().any(|it| it.node == node && it.groups.contains(&id)));
        self.open(asked);
    }

    /// Requests the next page of every stream that is used up.
    pub(super) fn ask(&mut self, now: Now, actions: &mut ListActions) {
        for index in 0..self.streams.len() {
            let stream = &self.streams[index];
            if stream.needs_page() && now >= stream.ask_from {
                actions.push(self.ask_stream(index, now));
            }
        }

        let late = self.streams.iter().filter_map(|stream| stream.pending.as_ref()?.late_at);
        let paused = self.streams.iter().filter(|stream| stream.needs_page()).map(|stream| stream.ask_from);
        actions.push(ListAction::WakeAt(late.chain(paused).fold(self.request.deadline, Now::min)));
    }

    fn ask_stream(&mut self, index: usize, now: Now) -> ListAction {
        if self.streams[index].reported == Position::Start {
            self.streams[index].first_asked_at = now;
        }

        let stream = &self.streams[index];
        let timers = Timers::new(&self.options, self.view.distance(stream.node));
        let mut deadline = self.request.deadline;
        if self.cover.is_down(stream.node) {
            deadline = deadline.min(now + timers.down_patience());
        }

        let mut selection = self.asked.clone();
        let mut must_know_since = None;
        if let Some(search) = &mut selection.search
            && self.can_look_back(stream)
        {
            // The request takes an unknown time to arrive, but its page is of no use after the deadline.
            must_know_since = self.must_know_since(stream, search);
            search.look_back = Some(must_know_since.map_or(Now::ZERO, |since| deadline.saturating_sub(since)));
        }

        let after = self.page_begins_after(stream);
        let keys = stream.unclear.clone();
        let range = ListRange {
            bucket: self.request.bucket.clone(),
            selection,
            after: after.key().map(str::to_owned),
            partitions: stream.partitions.clone(),
            keys: keys.clone(),
        };
        let want = if stream.is_fallback { Want::Hinted } else { Want::Object };
        let query = Box::new(ListQuery { range, rows_max: self.rows_wanted(stream), want });

        let from = stream.node;
        let late_at = Some(now + timers.page_patience());
        self.streams[index].pending = Some(PendingPage { after, late_at, keys, must_know_since });
        ListAction::Ask { from, stream: index, query, deadline }
    }

    fn page_begins_after(&self, stream: &ReplicaStream) -> Position {
        // A replica that joins a query late must catch up first: see `go_back_for`.
        let skipped = if self.ranking.is_some() { self.request.beginning() } else { self.decided.clone() };
        skipped.max(stream.reported.clone())
    }

    /// Whether the next request to this replica is for a page that can name the keys which have left it.
    fn can_look_back(&self, stream: &ReplicaStream) -> bool {
        let is_for_page = stream.unclear.is_empty();
        is_for_page && !stream.is_fallback && self.view.cluster_version() >= ClusterVersion::DEPARTURES
    }

    /// The time since which keys can have moved from the replica's next page to an earlier one. `None` if there can be no such key.
    fn must_know_since(&self, stream: &ReplicaStream, search: &Search) -> Option<Now> {
        // If all fields are given, the positions are the keys themselves.
        if search.terms == 0 {
            return None;
        }

        if let Some(progress) = &self.request.progress {
            return Some(progress.began);
        }

        let is_first_page = stream.reported == Position::Start;
        (!is_first_page).then_some(stream.first_asked_at)
    }

    /// The number of rows that probably complete the answer.
    fn rows_wanted(&self, stream: &ReplicaStream) -> u32 {
        let found = match &self.ranking {
            None => self.found.entries(),
            Some(ranking) if stream.reported < *ranking.through() => 0,
            Some(ranking) => ranking.reached(),
        };
        let mut rows = self.request.limit + 1 - found;

        // A large folder has keys in every partition, and a group has all in one. Other keys are spread evenly.
        if self.asked.delimiter.is_empty() && self.request.group().is_none() {
            rows = rows * stream.partitions.len() * 5 / 4 / usize::from(self.cover.of().get());
        }

        // Few keys have siblings, so the pages grow while none is found.
        if self.request.only_siblings {
            rows = rows.max(self.keys);
        }

        (rows + ROWS_SPARE).min(ROWS_MAX) as u32
    }
}

/// Returns the part of the selection that replicas apply. The listing applies all of it again.
pub(super) fn asked_of_replicas(request: &ListRequest, view: &View) -> Selection {
    // The pages of many partitions have far more rows than the answer.
    let with_values = request.selection.with_values && request.group().is_some();
    let selection = Selection { with_values, ..request.selection.clone() };
    if view.cluster_version() < ClusterVersion::SELECTIONS {
        return Selection { delimiter: String::new(), end: None, ..selection };
    }
    // No replica knows which keys have siblings, because others may have further versions.
    if request.only_siblings { Selection { delimiter: String::new(), ..selection } } else { selection }
}
