//! A listing, from the client's request to its page of keys (C8; docs/internals/listings.md#listings).
//!
//! [`List`] is the state machine. The driver in `node/server` carries out its [actions](ListAction), and feeds the
//! results back as [events](ListEvent).
//!
//! Keys are hashed onto the ring, so a range of keys is spread over all partitions, and each partition needs R
//! replicas. The *cover* tracks which replicas are asked (`cover.rs`). It groups partitions with the same replicas into
//! *sections*, each with one quorum. With four nodes, N=3 and R=2, asking three nodes gives every section two votes:
//!
//! ```text
//! section   replicas    asked
//! 0         n1 n2 n3    n1 n2
//! 1         n2 n3 n4    n2 n3
//! 2         n3 n4 n1    n3 n1
//! 3         n4 n1 n2    n1 n2
//! ```
//!
//! Each node that is asked provides a *stream*: its keys in those sections, in order, page by page (`stream.rs`). The
//! streams are merged, and a key is *decided* once R replicas of every section have reported everything up to it
//! (`deciding.rs`). If the pages of n1, n2 and n3 end at `k`, `p` and `t`, the keys up to `k` are decided, and n1 is
//! asked for its next page. If a replica is slow, another one is asked as well, for the keys that are not decided yet.
//!
//! `advance` runs after every event, and is the place to start reading. It opens streams, decides keys, and then
//! answers the client or requests pages. In the comments below, a *page* is what one replica sends, and the *answer* is
//! what the client gets.
//!
//! Replicas send each object without its values, which is enough to merge copies that differ. Pages leave out deleted
//! keys. So if only some replicas report a key, the others are asked whether they have a tombstone for it.
//!
//! If a partition moves, the listing continues with the new replicas, after the last key that is decided (C15).
//!
//! # Folders, queries and groups
//!
//! These are three optional variants. At first reading, skip the steps marked "Only in a query" or "Only in a group":
//! they do nothing in a plain listing.
//!
//! With a delimiter, keys that share a prefix up to the delimiter are shown as one *folder*. A replica sends only the
//! first key of each folder, and is asked for the following keys if that key turns out to be deleted.
//!
//! A *query* of a secondary index is the same listing over *positions* in that index instead of keys. A position
//! consists of the indexed values, followed by the key. A replica that reports nothing at a position may hold the key
//! with another value, so it is asked in the same way. Writes move keys from one position to another, so the *hits*
//! (the keys that match) are collected and sorted in a [`Ranking`] (docs/internals/listings.md#secondary-indexes).
//!
//! A listing within a group of keys covers only the group's partition. Its pages can have the values too, so that a
//! dump needs no further round trip (docs/internals/listings.md#groups). In a sloppy quorum, the hints of a fallback stand
//! in for the stream of a replica that fails or stays silent.

mod asking;
mod cover;
mod deciding;
mod digests;
mod evaluation;
mod position;
mod ranking;
mod request;
mod stream;

use std::sync::Arc;

use rondo_ring::{Epoch, NodeId, PartitionSet, View};
use rondo_storage::store::{IndexState, ListPage, Selection};
use smallvec::SmallVec;

use crate::Now;
use crate::answer::{Failure, Outcome};
use crate::message::ListQuery;
use crate::options::CoordinatorOptions;
use crate::quorum::{Decision, Quorum};
use asking::selection_for_replicas;
use cover::{PartitionCover, SectionId};
use digests::DigestComparison;
use position::Position;
pub use ranking::QueryProgress;
use ranking::Ranking;
pub use request::{ListAnswer, ListItem, ListRequest, ListVotes};
use stream::ReplicaStream;

/// The pause before a page is requested again, if this node does not know yet that the partitions have other replicas.
const PAUSE: Now = Now::from_millis(20);
/// The maximum number of rows read for one answer, including those of deleted keys. After that the answer may be short.
const ROWS_READ_MAX: usize = 50_000;

/// A task for the driver.
#[derive(Clone, Debug)]
pub enum ListAction {
    /// Request a page of the keys that a node holds. The node can be this one. Answered with exactly one
    /// [`ListEvent::Page`], [`ListEvent::Digest`] or [`ListEvent::Moved`].
    Ask {
        /// The node to ask.
        from: NodeId,
        /// The index of the stream, which comes back with the page.
        stream: usize,
        /// The page to request.
        query: Box<ListQuery>,
        /// The time to give up.
        deadline: Now,
    },
    /// Answer the client. Emitted exactly once.
    Answer(Result<ListAnswer, Failure>),
    /// Deliver [`ListEvent::Wake`] at this time. Replaces an earlier `WakeAt`.
    WakeAt(Now),
}

/// The result of a [`ListAction`].
#[derive(Clone, Debug)]
pub enum ListEvent {
    /// `Ask` finished.
    Page {
        /// The index of the stream, as given in `Ask`.
        stream: usize,
        /// The page, or `None` if the node refused, failed or did not answer.
        page: Option<Box<ListPage>>,
    },
    /// `Ask` finished, and it was for a digest.
    Digest {
        /// The index of the stream, as given in `Ask`.
        stream: usize,
        /// The [digest](ListPage::digest) of the page.
        digest: u64,
    },
    /// `Ask` finished: the node refused the page, because it knows other replicas of a partition.
    Moved {
        /// The index of the stream, as given in `Ask`.
        stream: usize,
        /// The newest view that this node has now.
        view: Arc<View>,
    },
    /// The time of `WakeAt` has come.
    Wake,
}

/// The actions that follow from one event.
pub type ListActions = SmallVec<ListAction, 4>;

/// The state machine of one listing. Feed it events until it has answered.
#[derive(Debug)]
pub struct List {
    request: ListRequest,
    options: CoordinatorOptions,
    /// The view when the listing began. It gives the distances to the other nodes.
    view: Arc<View>,
    /// Which replicas are asked for which partitions.
    cover: PartitionCover,
    /// Streams are never removed, so an index identifies one.
    streams: Vec<ReplicaStream>,
    /// Only in a group with values. One replica sends its first page, and the others only a digest of theirs. A
    /// matching digest counts as the same page (`digests.rs`).
    comparison: Option<DigestComparison>,
    /// Every key up to here is decided. It only moves forward, except in a query (see `on_page`).
    decided: Position,
    /// The request's selection of keys, without the parts that replicas cannot apply.
    replica_selection: Selection,
    /// The answer so far. Its `next` is the position after its last key or folder, where the client continues.
    found: ListAnswer,
    /// Whether more keys and folders have been found than fit into the answer.
    has_surplus: bool,
    /// Only in a query: the hits so far. They move into `found` when the listing answers.
    ranking: Option<Ranking>,
    /// The size of the envelopes in `found`.
    envelopes_bytes: usize,
    /// The number of rows in all pages so far.
    rows_read: usize,
    /// If replicas are still building the index: the lowest percentage that one of them has reported.
    index_built_percent: Option<u8>,
    /// Whether a replica has lost its vote in a query, because it does not remember far enough back which keys have
    /// moved in the index (see `on_page`).
    is_too_old: bool,
    /// Whether a fallback has sent a page.
    is_sloppy: bool,
    answered: bool,
}

impl List {
    /// Starts a listing.
    pub fn start(
        request: ListRequest,
        view: &Arc<View>,
        options: &CoordinatorOptions,
        now: Now,
    ) -> (Self, ListActions) {
        let is_query = request.selection.search.is_some();
        let mut list = Self {
            cover: PartitionCover::new(view, &request),
            streams: Vec::new(),
            comparison: None,
            decided: request.beginning(),
            replica_selection: selection_for_replicas(&request, view),
            found: ListAnswer { now_us: request.now_us, ..ListAnswer::default() },
            has_surplus: false,
            ranking: if is_query { Some(Ranking::new(&request)) } else { None },
            envelopes_bytes: 0,
            rows_read: 0,
            index_built_percent: None,
            is_too_old: false,
            is_sloppy: false,
            answered: false,
            options: options.clone(),
            view: view.clone(),
            request,
        };

        let mut actions = ListActions::new();
        list.advance(now, &mut actions);
        // Only in a group with values: this rewrites most of the first requests in `actions` to ask for digests.
        list.ask_for_digests(&mut actions);
        (list, actions)
    }

    /// Handles an event and returns the actions that follow.
    pub fn on_event(&mut self, event: ListEvent, now: Now) -> ListActions {
        let mut actions = ListActions::new();
        if self.answered {
            return actions;
        }

        match event {
            ListEvent::Page { stream, page } => {
                // Only in a group with values: keep a copy of the page with which the digests are compared.
                self.keep_for_digests(stream, page.as_deref());
                self.on_page(stream, page.map(|page| *page), now);
            }
            ListEvent::Digest { stream, digest } => self.on_digest(stream, digest),
            ListEvent::Moved { stream, view } => self.on_moved(stream, &view, now),
            ListEvent::Wake if now >= self.request.deadline => self.time_out(&mut actions),
            // Ask one more replica for each page that is late.
            ListEvent::Wake => self.hedge(now),
        }

        // Only in a group with values: a replica whose digest matches the kept page counts as having sent that page. If
        // the digest differs, the replica is asked for its own page.
        self.compare_digests(now);
        self.advance(now, &mut actions);
        actions
    }

    /// Returns the epoch that the driver sends with every request of this listing. It changes when the listing
    /// continues with other replicas.
    pub fn planned(&self) -> Epoch {
        self.cover.epoch()
    }

    /// Returns true once the listing is answered.
    pub fn is_finished(&self) -> bool {
        self.answered
    }

    /// Takes the next page of the stream with this index. Without a page, the stream fails.
    fn on_page(&mut self, index: usize, page: Option<ListPage>, now: Now) {
        // `pending` is the stream's outstanding request. Without one, the stream has been given up, and the page is
        // late.
        let Some(pending) = self.streams.get(index).and_then(|stream| stream.pending.as_ref()) else { return };
        let Some(page) = page else { return self.fail_stream(index) };

        // Only in a query, and rare. Say a query by price has read the prices up to 50, and a write then lowers a key's
        // price from 80 to 20. No page would have the key. So a page also names the keys that writes have moved out of
        // its range since the query began. A replica that does not remember that far back loses its vote.
        if pending.may_miss_moved_keys(&page, now) {
            // After the deadline, the replica is not at fault: it was asked to look back only far enough for a page
            // that arrives in time. The page is ignored, and the wake-up at the deadline answers with the hits so far.
            if now >= self.request.deadline {
                return;
            }
            self.is_too_old = true;
            return self.fail_stream(index);
        }

        self.note_index_state(&page);

        let rows = page.rows.len();
        let stream = &mut self.streams[index];
        // The stream buffers the page, and returns the partitions in which the replica's data does not count.
        let Some(untrusted) = stream.on_page(page, &self.request.bucket, &self.request.selection) else {
            return self.fail_stream(index);
        };
        self.rows_read += rows;
        self.is_sloppy |= stream.is_fallback;

        // Only in a query: replicas can hold different values of a key, and so list it at different positions. If a
        // replica joins late, and has a new key at a position that is already decided, this resets `decided` to the
        // beginning.
        self.go_back_for(index);
        // Rows at decided positions are not needed.
        self.streams[index].drop_decided_through(&self.decided);
        if !untrusted.is_empty() {
            self.drop_partitions(index, &untrusted);
        }
    }

    fn note_index_state(&mut self, page: &ListPage) {
        match page.index {
            Some(IndexState::Building(percent)) => {
                let lowest = self.index_built_percent.get_or_insert(percent);
                *lowest = percent.min(*lowest);
            }
            // `has_skipped` means that the index omits keys which exceed one of its limits.
            Some(IndexState::Ready { has_skipped }) => self.found.has_skipped |= has_skipped,
            None => {}
        }
    }

    /// Gives up on a stream. Its node loses its vote in the stream's sections, so the next `advance` asks other
    /// replicas.
    fn fail_stream(&mut self, index: usize) {
        let stream = &mut self.streams[index];
        stream.fail();
        self.cover.fail(stream.node, &stream.sections);
    }

    /// Handles a node's refusal because a partition has moved.
    fn on_moved(&mut self, index: usize, view: &Arc<View>, now: Now) {
        // Only in a group with values: `None` says that this stream brings no page to compare digests with.
        self.keep_for_digests(index, None);

        let Some(stream) = self.streams.get_mut(index) else { return };
        if stream.pending.is_none() {
            return;
        }

        // This node does not know the newer topology yet, so it requests the page again after a pause.
        if view.topology().epoch() <= self.cover.epoch() {
            stream.pending = None;
            stream.ask_from = now + PAUSE;
            return;
        }

        // All streams are replaced, and the new ones continue after the keys that are decided.
        for stream in &mut self.streams {
            stream.fail();
        }
        self.cover = PartitionCover::new(view, &self.request);
    }

    /// Handles the rare partitions in which the stream's replica is damaged or not trusted, and so has no vote (C4).
    ///
    /// Say a section has the partitions 1 to 4, and n1's partition 3 is damaged. Partition 3 becomes a section of its
    /// own, in which another replica is asked instead of n1. n1 keeps its vote on 1, 2 and 4.
    fn drop_partitions(&mut self, index: usize, untrusted: &PartitionSet) {
        let node = self.streams[index].node;
        let sections = self.streams[index].sections.clone();

        for section in sections {
            let Some(new_section) = self.cover.split(section, node, untrusted) else { continue };

            // The other streams of the section still report these partitions.
            for (other, stream) in self.streams.iter_mut().enumerate() {
                if other != index && stream.sections.contains(&section) {
                    stream.sections.push(new_section);
                }
            }
        }
    }

    /// Decides as many keys as possible, then answers or asks for more.
    fn advance(&mut self, now: Now, actions: &mut ListActions) {
        if self.answered {
            return;
        }

        // Only in a group with a sloppy quorum: fallbacks stand in for the replicas that have failed. They do not if a
        // replica has failed a query because it is building the index, or does not remember the moved keys. Such a
        // replica still serves reads, and a fallback replaces only one that a read could not use either.
        if self.index_built_percent.is_none() && !self.is_too_old {
            let fallbacks = self.cover.replace_failed();
            self.open_streams(fallbacks);
        }
        if let Some(section) = self.cover.section_without_quorum() {
            return self.answer(Err(self.failure_of(section)), actions);
        }

        // The main path: give each section enough streams for R votes, and merge the rows that have arrived. `decide`
        // moves `decided` forward, and adds the keys to `found`, or to `ranking` in a query.
        let replicas = self.cover.ask_as_needed();
        self.open_streams(replicas);
        self.decide();

        let has_read_enough = self.rows_read >= ROWS_READ_MAX && self.has_advanced();
        if self.is_full() || self.decided == Position::End || has_read_enough {
            return self.answer_with_page(actions);
        }

        // Only in a group: if nothing but late pages is awaited, further replicas or fallbacks are asked.
        self.pass_over_silent();
        self.request_pages(now, actions);
    }

    /// The position up to which the answer is complete. In a query, the ranking tracks the point up to which no hit can
    /// be missing.
    fn complete_through(&self) -> &Position {
        match &self.ranking {
            Some(ranking) => ranking.through(),
            None => &self.decided,
        }
    }

    /// Whether the next answer would begin further on than this one.
    fn has_advanced(&self) -> bool {
        *self.complete_through() > self.request.beginning()
    }

    /// Answers with the keys found so far. Here, `page` is the client's answer, and not a replica's page.
    fn answer_with_page(&mut self, actions: &mut ListActions) {
        let mut page = std::mem::take(&mut self.found);
        // This tells the caller that some replica has reported a value, even if a tombstone keeps it out of the answer.
        page.has_met_values = self.rows_read > 0;

        if let Some(ranking) = self.ranking.take() {
            ranking.finish(&self.request, &mut page);
        } else if !self.has_surplus {
            // Everything that was found is in the answer, so the client can continue after all that is decided,
            // including deleted keys. If more was found than fits, `next` stays at the answer's last key.
            page.next = self.decided.key().map(str::to_owned);
        }

        // A group of keys is in one partition, which the first section covers.
        if self.request.group().is_some() {
            let quorum = self.cover.quorum(0);
            page.votes = Some(ListVotes { acks: quorum.required(), n: quorum.n(), sloppy: self.is_sloppy });
        }

        self.answer(Ok(page), actions);
    }

    /// Answers at the deadline. A short answer is better than none, because the client makes progress with each one.
    fn time_out(&mut self, actions: &mut ListActions) {
        if self.has_advanced() {
            return self.answer_with_page(actions);
        }

        let is_waiting = |section: &SectionId| self.votes_on_next_key(*section).decision() == Decision::Undecided;
        let section = (0..self.cover.len()).find(is_waiting).unwrap_or_default();

        let votes = self.votes_on_next_key(section);
        let acked = votes.acked_by_replicas();
        let failure =
            Failure::TimedOut { required: votes.required(), acked, n: votes.n(), outcome: Outcome::NotApplied };
        self.answer(Err(failure), actions);
    }

    /// Why the section has lost its quorum.
    fn failure_of(&self, section: SectionId) -> Failure {
        if let Some(percent) = self.index_built_percent {
            return Failure::IndexBuilding(percent);
        }
        if self.is_too_old {
            return Failure::QueryTooOld;
        }

        let votes = self.votes_on_next_key(section);
        let acked = votes.acked_by_replicas();
        Failure::Unavailable { required: votes.required(), acked, n: votes.n(), outcome: Outcome::NotApplied }
    }

    /// Counts the nodes that have reported the section beyond the keys that are decided. This is only for the numbers
    /// in an error, such as "1 of the 2 required replicas".
    fn votes_on_next_key(&self, section: SectionId) -> Quorum {
        let mut votes = self.cover.quorum(section).clone();
        for stream in &self.streams {
            let serves_section = stream.is_alive() && stream.sections.contains(&section);
            if serves_section && *stream.votes_through(&self.decided) > self.decided {
                votes.ack(stream.node);
            }
        }
        votes
    }

    /// Answers the client, exactly once (C6).
    fn answer(&mut self, result: Result<ListAnswer, Failure>, actions: &mut ListActions) {
        if !self.answered {
            self.answered = true;
            actions.push(ListAction::Answer(result));
        }
    }
}
