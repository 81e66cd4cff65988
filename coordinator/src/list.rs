//! A listing, from the client's request to its page of keys (C8; docs/decisions/0007-listings.md).
//!
//! Each node that is asked streams the keys that it holds of some partitions, in order, page by page. Every
//! partition is requested from as many owners as R needs. The streams are merged, and a key is decided once R owners of
//! its partition have reported everything up to it. Keys beyond the end of the shortest page that is needed wait for
//! the next page of that stream. If an owner is slow, another owner of its partitions is asked in addition, for the
//! keys that are not decided yet.
//!
//! Replicas send a summary of each object, in which lengths replace the values. So replicas that differ can be merged
//! without another request.
//!
//! Pages have no deleted keys, so those cost nothing. If only some owners report a key, the others may have deleted it,
//! and are asked for what they hold of it.
//!
//! A folder is shown if one of its keys is. So a replica sends only the first key of a folder that has a value there. If
//! that key turns out to be deleted, the replica is asked for the following ones.
//!
//! A search of an index is the same listing over positions in that index instead of keys. An owner that reports nothing at a
//! position may hold the key with another value, so it is asked in the same way (docs/decisions/0091-indexes.md).
//!
//! A listing within a group of keys covers only its partition. Its pages can have the values too, so that a dump needs no
//! further round trip (docs/decisions/0100-groups.md). In a sloppy quorum, the hints of a fallback are the stream of an owner that
//! fails or stays silent.
//!
//! A replica refuses a page if one of its partitions has other owners than the listing knows. The listing then continues
//! with the owners of the newest topology, after the last key that is decided (C15).

mod asking;
mod cover;
mod digests;
mod position;
mod request;
mod stream;

use std::sync::Arc;

use bytes::Bytes;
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
pub use request::{ListAnswer, ListItem, ListRequest, ListVotes};
use stream::{ReplicaStream, Row};

/// The pause before a page is requested again, if this node does not know yet that the partitions have other owners.
const PAUSE: Now = Now::from_millis(20);
/// The maximum number of rows read for one answer, including those of deleted keys. After that the answer may be short.
const KEYS_MAX: usize = 50_000;
/// The size of the envelopes at which an answer is full.
const ENVELOPES_BYTES_MAX: usize = 2 << 20;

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
    /// `Ask` finished: the node refused the page, because it knows other owners of a partition.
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
pub type ListActions = SmallVec<[ListAction; 4]>;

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
    /// Every key up to here is decided.
    decided: Position,
    /// What the replicas are asked for. It can select more than the request.
    asked: Selection,
    /// The keys and folders so far. `next` is the position after the last one.
    found: ListAnswer,
    /// Whether more have been found than fit into the answer.
    is_full: bool,
    envelopes_bytes: usize,
    keys: usize,
    /// The lowest percentage that an owner has built of the index, if one has not finished.
    built: Option<u8>,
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
            decided: beginning(&request),
            asked: asked_of_replicas(&request, view),
            found: ListAnswer::default(),
            is_full: false,
            envelopes_bytes: 0,
            keys: 0,
            built: None,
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
                self.on_page(stream, page.map(|page| *page));
            }
            ListEvent::Digest { stream, digest } => self.on_digest(stream, digest),
            ListEvent::Moved { stream, view } => self.on_moved(stream, &view, now),
            ListEvent::Wake if now >= self.request.deadline => self.time_out(&mut actions),
            ListEvent::Wake => self.hedge(now),
        }
        self.compare_digests();
        self.advance(now, &mut actions);
        actions
    }

    /// Returns the epoch that the driver sends with every request of this listing. It changes when the listing continues
    /// with other owners.
    pub fn planned(&self) -> Epoch {
        self.cover.epoch()
    }

    /// Returns true once the listing is answered.
    pub fn is_finished(&self) -> bool {
        self.answered
    }

    fn on_page(&mut self, index: usize, page: Option<ListPage>) {
        let Some(stream) = self.streams.get_mut(index).filter(|stream| stream.pending.is_some()) else { return };
        let rows = page.as_ref().map_or(0, |page| page.rows.len());
        match page.as_ref().and_then(|page| page.index) {
            Some(IndexState::Building(percent)) => self.built = Some(self.built.map_or(percent, |it| it.min(percent))),
            Some(IndexState::Ready { has_skipped }) => self.found.has_skipped |= has_skipped,
            None => {}
        }
        match page.and_then(|page| stream.on_page(page, &self.request.bucket, &self.request.selection)) {
            None => {
                stream.fail();
                self.cover.fail(stream.node, &stream.groups);
            }
            Some(lost) => {
                stream.skip(&self.decided);
                self.keys += rows;
                self.is_sloppy |= stream.is_fallback;
                if !lost.is_empty() {
                    self.drop_partitions(index, &lost);
                }
            }
        }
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
            (stream.pending, stream.ask_from) = (None, now + PAUSE);
        }
    }

    /// Handles partitions on which the stream's replica does not vote (C4). Other owners must vote on them.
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
        // An owner that is still building the index would answer a read, so no fallback takes its place.
        if self.built.is_none() {
            let fallbacks = self.cover.replace_failed();
            self.open(fallbacks);
        }
        if let Some(group) = self.cover.lost() {
            let failure = self.built.map_or_else(|| self.unavailable(group), Failure::IndexBuilding);
            return self.answer(Err(failure), actions);
        }
        let asked = self.cover.ask_as_needed();
        self.open(asked);
        self.decide();
        match (self.decided.key(), &self.decided) {
            _ if self.is_full => self.page(self.found.next.clone(), actions),
            (_, Position::End) => self.page(None, actions),
            (Some(through), _) if self.keys >= KEYS_MAX => self.page(Some(through.to_owned()), actions),
            _ => {
                self.pass_over_silent();
                self.ask(now, actions);
            }
        }
    }

    /// Decides the keys up to the point that R owners of every partition have reported.
    fn decide(&mut self) {
        let (order, mut safe) = (self.request.selection.order, self.decidable());
        while !self.is_full {
            let heads = self.streams.iter().filter_map(ReplicaStream::head);
            let first = heads.min_by(|one, other| order.compare(one, other));
            let Some(key) = first.filter(|key| safe.covers(key)).map(str::to_owned) else {
                self.pass(safe);
                // A stream whose hole is passed votes further.
                safe = self.decidable();
                if safe <= self.decided {
                    return;
                }
                continue;
            };
            if self.note_unclear(&key) {
                safe = self.decidable();
                continue;
            }
            let without_hint = self.streams.iter().filter(|stream| stream.has_no_hint_of(&key)).count();
            let rows: SmallVec<[Row; 3]> = self.streams.iter_mut().filter_map(|stream| stream.pop(&key)).collect();
            if rows.iter().any(|row| row.summary.intent().is_some()) {
                self.found.locked = Some(key.clone());
            }
            let (envelope, held) =
                (self.agreed_envelope(&rows, without_hint), rows.into_iter().map(|row| row.summary).collect());
            let through = match self.request.judge(&key, held, self.cover.majority()) {
                Some((item, is_unsettled)) => self.add(key, (item, envelope), is_unsettled),
                None => key,
            };
            self.pass(Position::after(through, order));
        }
    }

    /// The envelope of a key, if enough owners have sent the same one. Otherwise a read must merge and repair them.
    /// Fallbacks `without_hint` agree with anything.
    fn agreed_envelope(&self, rows: &[Row], without_hint: usize) -> Option<Bytes> {
        let first = rows.first().filter(|row| row.envelope.is_some())?;
        let is_agreed = rows.iter().all(|row| row.envelope == first.envelope);
        let has_quorum = rows.len() + without_hint >= self.cover.votes_for(&first.summary);
        first.envelope.clone().filter(|_| is_agreed && has_quorum)
    }

    /// Adds a key to the answer, or its folder, if there is room. Returns the last key that is decided by this.
    fn add(&mut self, position: String, (item, envelope): (ListItem, Option<Bytes>), is_unsettled: bool) -> String {
        self.is_full = self.found.entries() >= self.request.limit || self.envelopes_bytes >= ENVELOPES_BYTES_MAX;
        if self.is_full {
            return position;
        }
        self.found.unsettled.extend(is_unsettled.then(|| (self.found.items.len(), position.clone())));
        let folder = self.request.selection.folder_of(&item.key);
        let through = folder.map_or(position, |folder| self.request.selection.last_in(folder));
        match folder {
            Some(folder) => self.found.folders.push(folder.to_owned()),
            None => {
                self.envelopes_bytes += envelope.as_ref().map_or(0, Bytes::len);
                self.found.envelopes.extend(envelope.map(|envelope| (item.key.clone(), envelope)));
                self.found.items.push(item);
            }
        }
        self.found.next.get_or_insert_default().clone_from(&through);
        through
    }

    /// Notes that every key up to a position is decided.
    fn pass(&mut self, through: Position) {
        if through > self.decided {
            self.streams.iter_mut().for_each(|stream| stream.skip(&through));
            self.decided = through;
        }
    }

    /// Finds the replicas that may have deleted this key, the next one to decide, and notes what they must be asked.
    /// Returns whether there are any. They do not vote until they have answered.
    fn note_unclear(&mut self, key: &str) -> bool {
        let ListRequest { bucket, selection, now_us, .. } = &self.request;
        // In a search every row counts: one owner may have the field of a document, and another its renewal.
        let now_us = Some(*now_us).filter(|_| selection.search.is_none());
        let may_have = |stream: &ReplicaStream, key: &str| {
            let sends_tombstones = stream.is_fallback && selection.search.is_none();
            !sends_tombstones && stream.may_have_deleted(key, selection.token_of(bucket, key))
        };
        let is_live = self.streams.iter().any(|stream| stream.live_keys(now_us).next() == Some(key));
        if !is_live || !self.streams.iter().any(|stream| may_have(stream, key)) {
            return false;
        }
        // Later keys of the same kind are asked for as well, so that one round trip is enough for a page.
        let mut live: Vec<&str> = self.streams.iter().flat_map(|stream| stream.live_keys(now_us)).collect();
        live.sort_by(|one, other| self.request.selection.order.compare(one, other));
        live.dedup();
        let unclear = |stream: &ReplicaStream| -> Vec<String> {
            let unclear = live.iter().filter(|key| may_have(stream, key)).take(ListQuery::KEYS_MAX);
            unclear.map(ToString::to_string).collect()
        };
        let all: Vec<_> = self.streams.iter().map(unclear).collect();
        for (stream, unclear) in self.streams.iter_mut().zip(all).filter(|(_, unclear)| !unclear.is_empty()) {
            stream.unclear = unclear;
        }
        true
    }

    /// Returns the point up to which R owners of every partition have reported. The streams vote, the furthest one
    /// first. The stream that completes the last group sets the point.
    fn decidable(&self) -> Position {
        let mut tallies: Vec<Option<Quorum>> = (0..self.cover.len()).map(|group| self.cover.tally(group)).collect();
        let mut has_owner = vec![false; tallies.len()];
        let mut undecided = tallies.iter().flatten().count();
        let alive = self.streams.iter().filter(|stream| stream.is_alive());
        let mut voters: Vec<_> = alive.map(|stream| (stream.votes_through(&self.decided), stream)).collect();
        voters.sort_by(|(one, _), (other, _)| other.cmp(one));
        for (through, stream) in voters {
            for &group in &stream.groups {
                let Some(tally) = &mut tallies[group] else { continue };
                tally.ack(stream.node);
                has_owner[group] |= !stream.is_fallback;
                if tally.decision() == Decision::Satisfied && has_owner[group] {
                    tallies[group] = None;
                    undecided -= 1;
                }
            }
            if undecided == 0 {
                return through.clone();
            }
        }
        Position::Start
    }

    fn page(&mut self, next: Option<String>, actions: &mut ListActions) {
        let found = std::mem::take(&mut self.found);
        let quorum = self.request.group().map(|_| self.cover.quorum(0));
        let votes = quorum.map(|it| ListVotes { acks: it.required(), n: it.n(), sloppy: self.is_sloppy });
        self.answer(Ok(ListAnswer { next, has_met_values: self.keys > 0, votes, ..found }), actions);
    }

    /// Answers at the deadline. A short page is better than none, because the client makes progress with each one.
    fn time_out(&mut self, actions: &mut ListActions) {
        let began = beginning(&self.request);
        match self.decided.key().filter(|_| self.decided > began).map(str::to_owned) {
            Some(through) => self.page(Some(through), actions),
            None => {
                let group = (0..self.cover.len()).find(|&group| self.count(group).1.decision() == Decision::Undecided);
                let (acked, tally) = self.count(group.unwrap_or_default());
                let (required, n, outcome) = (tally.required(), tally.n(), Outcome::NotApplied);
                self.answer(Err(Failure::TimedOut { required, acked, n, outcome }), actions);
            }
        }
    }

    fn unavailable(&self, group: GroupId) -> Failure {
        let (acked, tally) = self.count(group);
        let (required, n) = (tally.required(), tally.n());
        Failure::Unavailable { required, acked, n, outcome: Outcome::NotApplied }
    }

    /// Counts the owners that have reported the group's next key.
    fn count(&self, group: GroupId) -> (u8, Quorum) {
        let mut tally = self.cover.quorum(group).clone();
        let ahead = |stream: &&ReplicaStream| {
            stream.is_alive() && stream.groups.contains(&group) && *stream.votes_through(&self.decided) > self.decided
        };
        self.streams.iter().filter(ahead).for_each(|stream| tally.ack(stream.node));
        (tally.acked_by_owners(), tally)
    }

    /// Answers the client, exactly once (C6).
    fn answer(&mut self, result: Result<ListAnswer, Failure>, actions: &mut ListActions) {
        if !std::mem::replace(&mut self.answered, true) {
            actions.push(ListAction::Answer(result));
        }
    }
}

fn beginning(request: &ListRequest) -> Position {
    request.after.clone().map_or(Position::Start, |key| Position::after(key, request.selection.order))
}
