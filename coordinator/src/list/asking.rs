//! Requests the pages of a listing from the replicas.
//!
//! The listing has a *stream* for each node that it asks: the keys that the node holds of some partitions, page by
//! page. `self.cover` chooses the nodes, so that each *section*, a set of partitions with the same replicas, has R of
//! them. For example, with R=2 and one section on n1, n2 and n3:
//!
//! 1. `open_streams` adds streams for n1 and n2, and `request_pages` asks each for a page. The stream's `pending` has
//!    that request until the page arrives. Its `late_at` is when the page becomes *late*.
//! 2. n1's page arrives. Once the listing has used up its rows, `request_pages` asks for the next one.
//! 3. n2's page becomes late. `hedge` sets its `late_at` to `None`, and opens a stream for n3. n2's page stays pending.
//!
//! There are three kinds of listings. A *position* is a place in a listing's order.
//!
//! | kind | lists | a position is | recognised by |
//! |---|---|---|---|
//! | plain | a range of a bucket's keys | a key | |
//! | of a *group* | the keys with one partition key, all in one partition | a key | `request.group()` |
//! | *query* | the keys that an index finds | the indexed values, then the key | `ranking`, `search` |
//!
//! A query can be limited to a group.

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

    /// Makes the pending pages of nodes that have stopped responding due for `hedge` at once, so that other replicas
    /// are asked (C20). `view` is the newest view. Returns true if the listing needs a wake-up for that.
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
        // This affects only the listing of a group (the keys with one partition key). There one replica, the *source*,
        // sends its first page, and the others only digests to compare it with. If that page has not arrived, the
        // others are now asked for their own pages.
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

    /// In the listing of one group (the keys with one partition key), asks further nodes once every pending page is
    /// late. Such a listing covers a single partition, so like a read it tries all nodes that could answer.
    ///
    /// It asks one more replica if any is left, and otherwise a fallback for each replica that has not answered.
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
            // `needs_page`: no request is pending, and the stream has used up its rows or has keys to ask for by name.
            // `ask_from` is in the future only during a rare pause, while this node waits for a newer topology.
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
        // `reported` is the position up to which the replica has sent its keys, so it is `Start` for the first page.
        if self.streams[index].reported == Position::Start {
            self.streams[index].first_asked_at = now;
        }

        let stream = &self.streams[index];
        let timers = Timers::new(&self.options, self.view.distance(stream.node));
        let mut deadline = self.request.deadline;
        // A node that is believed to be down gets only a short time.
        if self.cover.is_down(stream.node) {
            deadline = deadline.min(now + timers.down_patience());
        }

        let mut selection = self.replica_selection.clone();
        // Only a query has a `search`. A write can move a key to a page that was already sent, so the replica is asked
        // to *look back*: to also name the keys that have moved. `can_look_back` has an example.
        let mut must_know_since = None;
        if let Some(search) = &mut selection.search
            && self.can_look_back(stream)
        {
            must_know_since = self.must_know_since(stream, search);

            // The replica must name the keys that have moved since `since`. It has another clock, so it is given a
            // duration, which it counts back from the arrival of the request. If `since` is at 1 s and the deadline at
            // 5 s, that is 4 s, which is enough for any request that arrives in time. With a duration of zero, the
            // replica names only the keys that move while it reads the page.
            let look_back = match must_know_since {
                Some(since) => deadline.saturating_sub(since),
                None => Now::ZERO,
            };
            search.look_back = Some(look_back);
        }

        let after = self.page_begins_after(stream);
        // Pages leave out deleted keys. So if other replicas have reported a key that this one has not, it is *unclear*
        // whether this one has missed the write or holds a later tombstone. Such keys are asked for by name, in place
        // of the next page. If there are none, the request is for an ordinary page.
        let keys = stream.unclear.clone();
        let range = ListRange {
            bucket: self.request.bucket.clone(),
            selection,
            after: after.key().map(str::to_owned),
            partitions: stream.partitions.clone(),
            keys: keys.clone(),
        };
        // A fallback has no rows of its own, and lists its hints.
        let want = if stream.is_fallback { ReplyContent::Hinted } else { ReplyContent::Object };
        let query = Box::new(ListQuery { range, rows_max: self.rows_wanted(stream), want });

        let from = stream.node;
        let late_at = Some(now + timers.page_patience());
        self.streams[index].pending = Some(PendingPage { after, late_at, keys, must_know_since });
        ListAction::Ask { from, stream: index, query, deadline }
    }

    fn page_begins_after(&self, stream: &ReplicaStream) -> Position {
        // A page begins where the stream's last one has ended. A plain listing also skips the keys up to `decided`,
        // which R replicas have already reported. A query cannot: a replica that joins it late may hold a key at
        // another position than the others do, so it must report from the beginning. Only a query has a `ranking`.
        let is_query = self.ranking.is_some();
        let skipped = if is_query { self.request.beginning() } else { self.decided.clone() };
        skipped.max(stream.reported.clone())
    }

    /// Whether the next request to this replica can ask it to look back.
    ///
    /// In a query, a write can move a key while the query runs. In a query by price:
    ///
    /// 1. A replica sends its first page, with the prices up to 10. The key k costs 30, so it is not there.
    /// 2. A write lowers the price of k to 5.
    /// 3. The second page, with the prices above 10, lacks k too, although k has matched all the time.
    ///
    /// So the request for a page asks the replica to *look back*: to also name the keys that have left the page's range
    /// since the query began (X7). The listing then looks those keys up.
    fn can_look_back(&self, stream: &ReplicaStream) -> bool {
        // With `unclear` keys, the request asks for those by name, and has no range that a key could leave.
        let is_ordinary_page = stream.unclear.is_empty();
        // Replicas can look back from this cluster version on.
        let is_understood = self.view.cluster_version() >= ClusterVersion::DEPARTURES;
        is_ordinary_page && is_understood && !stream.is_fallback
    }

    /// The time since which the replica must know of all moved keys, or else its page does not count. It is when the
    /// first page was requested. `None` if no key can have moved from the next page to an earlier one.
    fn must_know_since(&self, stream: &ReplicaStream, search: &Search) -> Option<Now> {
        // `terms` is the number of indexed values in a position. It is 0 if the query fixes the value of every field.
        // The positions are then the keys themselves, and cannot move.
        if search.terms == 0 {
            return None;
        }

        // `progress` is set if one response, such as a count, runs several listings one after the other. Their pages
        // count as earlier pages too, so the time is that of the first listing.
        if let Some(progress) = &self.request.progress {
            return Some(progress.began);
        }

        let is_first_page = stream.reported == Position::Start;
        if is_first_page { None } else { Some(stream.first_asked_at) }
    }

    /// How many rows to request from this stream, so that one more page probably completes the answer.
    fn rows_wanted(&self, stream: &ReplicaStream) -> u32 {
        // `found` is how many results the listing already has, so that this stream need not supply them. A query keeps
        // them in `ranking`, the sorted list of its matching keys (*hits*), which is complete up to the position
        // `through()`.
        let found = match &self.ranking {
            None => self.found.entries(),
            // The replica has joined the query late, and has yet to catch up with the others. It will send the hits
            // that are already known, so those do not shorten its page.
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

        // The client wants only keys with siblings. Those are rare, so many rows must be read to find a few. Each page
        // is therefore at least as large as all earlier pages together.
        if self.request.only_siblings {
            rows = rows.max(self.rows_read);
        }

        (rows + ROWS_SPARE).min(ROWS_MAX) as u32
    }
}

/// Whether the node has a stream for the section that has not failed (`is_alive`), and is not waiting for a page.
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

    // With a delimiter, a replica sends only the first key of each folder. But a listing of siblings needs all keys:
    // only the merged copies of several replicas show which keys have siblings.
    if request.only_siblings {
        selection.delimiter = String::new();
    }

    selection
}
