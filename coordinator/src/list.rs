//! A listing, from the client's request to its page of keys (C8; docs/decisions/0007-listings.md).
//!
//! Each node that is asked streams the keys that it holds of some partitions, in order, page by page. Every
//! partition is requested from as many replicas as R needs. The streams are merged, and a key is decided once R replicas of
//! its partition have reported everything up to it. Keys beyond the end of the shortest page that is needed wait for
//! the next page of that stream. If a replica is slow, another replica of its partitions is asked in addition, for the
//! keys that are not decided yet.
//!
//! Replicas send a summary of each object, in which lengths replace the values. So replicas that differ can be merged
//! without another request.
//!
//! Pages have no deleted keys, so those cost nothing. If only some replicas report a key, the others may have deleted it,
//! and are asked for what they hold of it.
//!
//! A folder is shown if one of its keys is. So a replica sends only the first key of a folder that has a value there. If
//! that key turns out to be deleted, the replica is asked for the following ones.
//!
//! A query of an index is the same listing over positions in that index instead of keys. A replica that reports nothing at a
//! position may hold the key with another value, so it is asked in the same way. Writes move keys from one position to another,
//! so the hits are collected and sorted in a [`Ranking`] (docs/decisions/0091-indexes.md).
//!
//! A listing within a group of keys covers only its partition. Its pages can have the values too, so that a dump needs no
//! further round trip (docs/decisions/0100-groups.md). In a sloppy quorum, the hints of a fallback are the stream of a replica that
//! fails or stays silent.
//!
//! A replica refuses a page if one of its partitions has other replicas than the listing knows. The listing then continues
//! with the replicas of the newest topology, after the last key that is decided (C15).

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

use rondo_ring::{Epoch, NodeId, View};
use rondo_storage::store::{IndexState, ListPage, Selection};
use smallvec::SmallVec;

use crate::Now;
use crate::answer::{Failure, Outcome};
use crate::message::ListQuery;
use crate::options::CoordinatorOptions;
use crate::quorum::{Decision, Quorum};
use asking::asked_of_replicas;
use cover::{Cover, GroupId};
use digests::Comparison;
use position::Position;
pub use ranking::QueryProgress;
use ranking::Ranking;
pub use request::{ListAnswer, ListItem, ListRequest, ListVotes};
use stream::ReplicaStream;

/// The pause before a page is requested again, if this node does not know yet that the partitions have other replicas.
const PAUSE: Now = Now::from_millis(20);
/// The maximum number of rows read for one answer, including those of deleted keys. After that the answer may be short.
const KEYS_MAX: usize = 50_000;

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
    /// The view at the beginning, for the distances.
    view: Arc<View>,
    cover: Cover,
    streams: Vec<ReplicaStream>,
    comparison: Option<Comparison>,
    /// Every key up to here is decided. A query can [go back](Self::go_back_for).
    decided: Position,
    /// What the replicas are asked for. It can select more than the request.
    asked: Selection,
    /// The keys and folders so far. `next` is the position after the last one.
    found: ListAnswer,
    /// Whether more have been found than fit into the answer.
    has_surplus: bool,
    /// In a query: the hits. They enter `found` in the end.
    ranking: Option<Ranking>,
    envelopes_bytes: usize,
    keys: usize,
    /// The lowest percentage that a replica has built of the index, if one has not finished.
    built: Option<u8>,
    /// Whether a replica has lost its vote because it does not remember the beginning of the query.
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
        let mut list = Self {
            cover: Cover::new(view, &request),
            streams: Vec::new(),
            comparison: None,
            decided: request.beginning(),
            asked: asked_of_replicas(&request, view),
            found: ListAnswer::default(),
            has_surplus: false,
            ranking: request.selection.search.is_some().then(|| Ranking::new(&request)),
            envelopes_bytes: 0,
            keys: 0,
            built: None,
            is_too_old: false,
            is_sloppy: false,
            answered: false,
            options: options.clone(),
            view: view.clone(),
            request,
        };
        let mut actions = ListActions::new();
        list.advance(now, &mut actions);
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
                self.keep_for_digests(stream, page.as_deref());
                self.on_page(stream, page.map(|page| *page), now);
            }
            ListEvent::Digest { stream, digest } => self.on_digest(stream, digest),
            ListEvent::Moved { stream, view } => self.on_moved(stream, &view, now),
            ListEvent::Wake if now >= self.request.deadline => self.time_out(&mut actions),
            ListEvent::Wake => self.hedge(now),
        }
        self.compare_digests(now);
        self.advance(now, &mut actions);
        actions
    }

    /// Returns the epoch that the driver sends with every request of this listing. It changes when the listing continues
    /// with other replicas.
    pub fn planned(&self) -> Epoch {
        self.cover.epoch()
    }

    /// Returns true once the listing is answered.
    pub fn is_finished(&self) -> bool {
        self.answered
    }

    fn on_page(&mut self, index: usize, page: Option<ListPage>, now: Now) {
        let Some(pending) = self.streams.get(index).and_then(|stream| stream.pending.as_ref()) else { return };
        let Some(page) = page else { return self.fail_stream(index) };

        // The page was read before now, so it has looked back far enough if that reaches from now to the required time (X7).
        if let (Some(since), Some(departed)) = (pending.must_know_since, &page.departed)
            && departed.looked_back.saturating_add(since) < now
        {
            // No page looks back far enough after the deadline. The wake-up answers with the hits so far.
            if now >= self.request.deadline {
                return;
            }
            self.is_too_old = true;
            return self.fail_stream(index);
        }

        match page.index {
            Some(IndexState::Building(percent)) => self.built = Some(self.built.map_or(percent, |it| it.min(percent))),
            Some(IndexState::Ready { has_skipped }) => self.found.has_skipped |= has_skipped,
            None => {}
        }

        let rows = page.rows.len();
        let stream = &mut self.streams[index];
        let Some(lost) = stream.on_page(page, &self.request.bucket, &self.request.selection) else {
            return self.fail_stream(index);
        };
        self.keys += rows;
        self.is_sloppy |= stream.is_fallback;

        self.go_back_for(index);
        self.streams[index].skip(&self.decided);
        if !lost.is_empty() {
            self.drop_partitions(index, &lost);
        }
    }

    fn fail_stream(&mut self, index: usize) {
        let stream = &mut self.streams[index];
        stream.fail();
        self.cover.fail(stream.node, &stream.groups);
    }

    /// Covers the partitions anew if this node knows a newer topology by now. Otherwise the page is requested again after
    /// a pause.
    fn on_moved(&mut self, index: usize, view: &Arc<View>, now: Now) {
        self.keep_for_digests(index, None);
        let Some(stream) = self.streams.get_mut(index).filter(|stream| stream.pending.is_some()) else { return };
        if view.topology().epoch() > self.cover.epoch() {
            self.streams.iter_mut().for_each(ReplicaStream::fail);
            self.cover = Cover::new(view, &self.request);
        } else {
            stream.pending = None;
            stream.ask_from = now + PAUSE;
        }
    }

    /// Handles partitions on which the stream's replica does not vote (C4). Other replicas must vote on them.
    fn drop_partitions(&mut self, index: usize, lost: &rondo_ring::PartitionSet) {
        let (node, groups) = (self.streams[index].node, self.streams[index].groups.clone());
        for group in groups {
            let Some(part) = self.cover.split(group, node, lost) else { continue };
            for (other, stream) in self.streams.iter_mut().enumerate() {
                if other != index && stream.groups.contains(&group) {
                    stream.groups.push(part);
                }
            }
        }
    }

    /// Decides as many keys as possible, then answers or asks for more.
    fn advance(&mut self, now: Now, actions: &mut ListActions) {
        if self.answered {
            return;
        }

        // A replica that is building the index, or has forgotten the query's beginning, would answer a read. So no fallback takes
        // its place.
        if self.built.is_none() && !self.is_too_old {
            let fallbacks = self.cover.replace_failed();
            self.open(fallbacks);
        }
        if let Some(group) = self.cover.lost() {
            return self.answer(Err(self.failure_of(group)), actions);
        }

        let asked = self.cover.ask_as_needed();
        self.open(asked);
        self.decide();

        let has_read_much = self.keys >= KEYS_MAX && self.has_advanced();
        if self.is_full() || self.decided == Position::End || has_read_much {
            return self.answer_with_page(actions);
        }

        self.pass_over_silent();
        self.ask(now, actions);
    }

    /// The position up to which the answer is complete.
    fn complete_through(&self) -> &Position {
        self.ranking.as_ref().map_or(&self.decided, Ranking::through)
    }

    /// Whether the next answer would begin further on than this one.
    fn has_advanced(&self) -> bool {
        *self.complete_through() > self.request.beginning()
    }

    fn answer_with_page(&mut self, actions: &mut ListActions) {
        let mut page = std::mem::take(&mut self.found);
        page.has_met_values = self.keys > 0;

        if let Some(ranking) = self.ranking.take() {
            ranking.finish(&self.request, &mut page);
        } else if !self.has_surplus {
            page.next = self.decided.key().map(str::to_owned);
        }

        if self.request.group().is_some() {
            let quorum = self.cover.quorum(0);
            page.votes = Some(ListVotes { acks: quorum.required(), n: quorum.n(), sloppy: self.is_sloppy });
        }
        self.answer(Ok(page), actions);
    }

    /// Answers at the deadline. A short page is better than none, because the client makes progress with each one.
    fn time_out(&mut self, actions: &mut ListActions) {
        if self.has_advanced() {
            return self.answer_with_page(actions);
        }

        let group = (0..self.cover.len()).find(|&group| self.count(group).1.decision() == Decision::Undecided);
        let (acked, tally) = self.count(group.unwrap_or_default());
        let failure =
            Failure::TimedOut { required: tally.required(), acked, n: tally.n(), outcome: Outcome::NotApplied };
        self.answer(Err(failure), actions);
    }

    /// Why the group has lost its quorum.
    fn failure_of(&self, group: GroupId) -> Failure {
        if let Some(percent) = self.built {
            return Failure::IndexBuilding(percent);
        }
        if self.is_too_old {
            return Failure::QueryTooOld;
        }

        let (acked, tally) = self.count(group);
        Failure::Unavailable { required: tally.required(), acked, n: tally.n(), outcome: Outcome::NotApplied }
    }

    /// Counts the replicas that have reported the group's next key.
    fn count(&self, group: GroupId) -> (u8, Quorum) {
        let mut tally = self.cover.quorum(group).clone();
        let ahead = |stream: &&ReplicaStream| {
            stream.is_alive() && stream.groups.contains(&group) && *stream.votes_through(&self.decided) > self.decided
        };
        self.streams.iter().filter(ahead).for_each(|stream| tally.ack(stream.node));
        (tally.acked_by_replicas(), tally)
    }

    /// Answers the client, exactly once (C6).
    fn answer(&mut self, result: Result<ListAnswer, Failure>, actions: &mut ListActions) {
        if !std::mem::replace(&mut self.answered, true) {
            actions.push(ListAction::Answer(result));
        }
    }
}
