//! Requests the pages of a listing from the replicas.
//!
//! The listing has a *stream* for each node that it asks: the keys that the node holds of some partitions, page by
//! page. This file opens the streams, builds the request for each page, and turns to further nodes when a page is late.
//! `self.cover` chooses the nodes, for each *section*: a set of partitions with the same replicas.
//!
//! A *position* is a place in the order of the listing. Usually it is a key. In a *query* of an index, it is the
//! indexed values followed by the key, so a write can move a key from a page that is still to come to a page that was
//! already sent. A replica is therefore asked to *look back*: to name the positions that keys have left since the query
//! began (X7).

use rondo_ring::{ClusterVersion, NodeId, View};
use rondo_storage::index::Search;
use rondo_storage::store::{ListRange, Selection};

use super::cover::{SectionId, SectionsByNode};
use super::position::Position;
use super::stream::{PendingPage, ReplicaStream};
use super::{List, ListAction, ListActions, ListRequest};
use crate::Now;
use crate::message::{ListQuery, ReplyContent};
use crate::timers::Timers;

/// The maximum number of rows requested from a replica at once.
const ROWS_MAX: usize = 2_048;
/// Rows requested beyond the expected number, because keys are spread over the partitions at random.
const ROWS_SPARE: usize = 16;

impl List {
    /// Adds a stream for each of these nodes. [`request_pages`](Self::request_pages) asks for their first pages.
    pub(super) fn open_streams(&mut self, nodes: SectionsByNode) {
        for (node, sections) in nodes {
            let partitions = self.cover.partitions(&sections);
            let mut stream = ReplicaStream::new(node, sections, partitions, self.request.selection.order);
            stream.is_fallback = self.cover.is_fallback(node);
            self.streams.push(stream);
        }
    }

    /// Makes the pending pages of nodes that have stopped responding count as late, so that other replicas are asked
    /// (C20). `view` is the newest view. Returns true if the listing needs a wake-up for that.
    pub fn notice_stalls(&mut self, view: &View, now: Now) -> bool {
        let mut needs_wake_up = false;
        for stream in &mut self.streams {
            if view.is_stalled(stream.node)
                && let Some(pending) = &mut stream.pending
                && pending.late_at.is_some()
            {
                pending.late_at = Some(now);
                needs_wake_up = true;
            }
        }
        needs_wake_up
    }

    /// Asks one more replica for each page that has become late.
    pub(super) fn hedge(&mut self, now: Now) {
        // In the listing of a group, one replica sends its first page and the others only digests. If that page has not
        // arrived, the others are now asked for their own pages.
        self.stop_waiting_for_source();

        for index in 0..self.streams.len() {
            let stream = &mut self.streams[index];
            let Some(pending) = &mut stream.pending else { continue };
            let has_become_late = pending.late_at.is_some_and(|late_at| late_at <= now);
            if !has_become_late {
                continue;
            }

            // `None` marks the page as late, so that it causes only one extra request.
            pending.late_at = None;
            let replicas = self.cover.ask_one_more(&stream.sections);
            self.open_streams(replicas);
        }
    }

    /// Asks further nodes if the listing of a group of keys waits only for late pages. Like a read, such a listing
    /// tries all nodes that could answer.
    pub(super) fn pass_over_silent(&mut self) {
        if self.streams.iter().any(ReplicaStream::expects_timely_page) || self.request.group().is_none() {
            return;
        }

        let nodes = self.cover.replace_silent(|node, section| has_answered(&self.streams, node, section));
        self.open_streams(nodes);
    }

    /// Requests the next page of every stream that needs one, and sets the next wake-up.
    pub(super) fn request_pages(&mut self, now: Now, actions: &mut ListActions) {
        for index in 0..self.streams.len() {
            let stream = &self.streams[index];
            if stream.needs_page() && now >= stream.ask_from {
                actions.push(self.request_page(index, now));
            }
        }

        actions.push(ListAction::WakeAt(self.next_wake_up()));
    }

    /// The first time at which a page becomes late, the pause of a stream ends, or the listing times out.
    fn next_wake_up(&self) -> Now {
        let mut wake_at = self.request.deadline;
        for stream in &self.streams {
            if let Some(PendingPage { late_at: Some(late_at), .. }) = stream.pending {
                wake_at = wake_at.min(late_at);
            }
            if stream.needs_page() {
                wake_at = wake_at.min(stream.ask_from);
            }
        }
        wake_at
    }

    /// Returns the request for the next page of a stream, and notes in the stream that the page is pending.
    fn request_page(&mut self, index: usize, now: Now) -> ListAction {
        // `reported` is the position up to which the replica has sent its keys.
        if self.streams[index].reported == Position::Start {
            self.streams[index].first_asked_at = now;
        }

        let stream = &self.streams[index];
        let timers = Timers::new(&self.options, self.view.distance(stream.node));
        let mut deadline = self.request.deadline;
        if self.cover.is_down(stream.node) {
            deadline = deadline.min(now + timers.down_patience());
        }

        let mut selection = self.replica_selection.clone();
        let mut must_know_since = None;
        if let Some(search) = &mut selection.search
            && self.can_look_back(stream)
        {
            must_know_since = self.must_know_since(stream, search);

            // The replica counts `look_back` from the unknown time at which the request arrives. A useful request
            // arrives before the deadline, so `deadline - since` always reaches back to `since`.
            let look_back = match must_know_since {
                Some(since) => deadline.saturating_sub(since),
                None => Now::ZERO,
            };
            search.look_back = Some(look_back);
        }

        let after = self.page_begins_after(stream);
        // Unclear keys are those that only other replicas have reported. This replica may have deleted them, so it is
        // asked for them by name. If there are none, the request is for an ordinary page.
        let keys = stream.unclear.clone();
        let range = ListRange {
            bucket: self.request.bucket.clone(),
            selection,
            after: after.key().map(str::to_owned),
            partitions: stream.partitions.clone(),
            keys: keys.clone(),
        };
        let want = if stream.is_fallback { ReplyContent::Hinted } else { ReplyContent::Object };
        let query = Box::new(ListQuery { range, rows_max: self.rows_wanted(stream), want });

        let from = stream.node;
        let late_at = Some(now + timers.page_patience());
        self.streams[index].pending = Some(PendingPage { after, late_at, keys, must_know_since });
        ListAction::Ask { from, stream: index, query, deadline }
    }

    fn page_begins_after(&self, stream: &ReplicaStream) -> Position {
        // A plain listing skips the keys that are `decided`, which R replicas have already reported. But a replica that
        // joins a query late must report from the beginning, because it may hold a key at another position than the
        // other replicas do. Only a query has a `ranking`, the sorted list of its matching keys (*hits*).
        let is_query = self.ranking.is_some();
        let skipped = if is_query { self.request.beginning() } else { self.decided.clone() };
        skipped.max(stream.reported.clone())
    }

    /// Whether the next request to this replica is for a page that can name the positions which keys have left.
    fn can_look_back(&self, stream: &ReplicaStream) -> bool {
        let is_ordinary_page = stream.unclear.is_empty();
        // Replicas can look back from this cluster version on.
        let is_understood = self.view.cluster_version() >= ClusterVersion::DEPARTURES;
        is_ordinary_page && is_understood && !stream.is_fallback
    }

    /// The time since which keys can have moved from the replica's next page to an earlier one. `None` if there can be
    /// no such key.
    fn must_know_since(&self, stream: &ReplicaStream, search: &Search) -> Option<Now> {
        // `terms` is the number of indexed values in a position. It is 0 if the query fixes the value of every field.
        // The positions are then the keys themselves, and cannot move.
        if search.terms == 0 {
            return None;
        }

        // A response such as a count runs several listings, one after the other. Their pages count as earlier pages
        // too.
        if let Some(progress) = &self.request.progress {
            return Some(progress.began);
        }

        let is_first_page = stream.reported == Position::Start;
        if is_first_page { None } else { Some(stream.first_asked_at) }
    }

    /// The number of rows that probably complete the answer.
    fn rows_wanted(&self, stream: &ReplicaStream) -> u32 {
        let found = match &self.ranking {
            None => self.found.entries(),
            // The stream is behind the position up to which the ranking is complete, and will report those hits again.
            Some(ranking) if stream.reported < *ranking.through() => 0,
            // The number of hits that are ready for the answer.
            Some(ranking) => ranking.reached(),
        };

        // One key beyond the limit shows whether another page follows.
        let mut rows = self.request.limit + 1 - found;

        // Keys are spread evenly, so the stream is asked for its share of them, plus a quarter. There are two
        // exceptions. With a delimiter, the keys that share a prefix are one entry (a *folder*), which every stream may
        // report. And a group has all of its keys in one partition.
        if self.replica_selection.delimiter.is_empty() && self.request.group().is_none() {
            let all_partitions = usize::from(self.cover.partition_count().get());
            // For example, a stream with half of the partitions is asked for 62 of 100 missing keys.
            rows = rows * stream.partitions.len() * 5 / 4 / all_partitions;
        }

        // Few keys have siblings, so the pages grow while none is found.
        if self.request.only_siblings {
            rows = rows.max(self.rows_read);
        }

        (rows + ROWS_SPARE).min(ROWS_MAX) as u32
    }
}

/// Whether the node has sent all pages of the section that it was asked for.
fn has_answered(streams: &[ReplicaStream], node: NodeId, section: SectionId) -> bool {
    let mut idle = streams.iter().filter(|stream| stream.is_alive() && stream.pending.is_none());
    idle.any(|stream| stream.node == node && stream.sections.contains(&section))
}

/// Returns the part of the client's selection that replicas apply. The listing applies all of it again.
pub(super) fn selection_for_replicas(request: &ListRequest, view: &View) -> Selection {
    let mut selection = request.selection.clone();

    // Only the pages of a group carry values. A listing of many partitions reads far more rows than it answers with, so
    // most values would be sent in vain.
    if selection.with_values && request.group().is_none() {
        selection.with_values = false;
    }

    // Nodes of earlier releases know neither folders nor the end of a range.
    if view.cluster_version() < ClusterVersion::SELECTIONS {
        selection.delimiter = String::new();
        selection.end = None;
    }

    // A replica must not skip the rest of a folder. It cannot know which keys have siblings, because other replicas may
    // have further versions.
    if request.only_siblings {
        selection.delimiter = String::new();
    }

    selection
}
