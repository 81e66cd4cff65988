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
//! A replica refuses a page if one of its partitions has other owners than the listing knows. The listing then continues
//! with the owners of the newest topology, after the last key that is decided (C15).

mod cover;
mod position;
mod request;
mod stream;

use std::sync::Arc;

use rondo_ring::{ClusterVersion, Epoch, NodeId, View};
use rondo_storage::store::{IndexState, ListPage, ListRange, Selection};
use smallvec::SmallVec;

use crate::Now;
use crate::answer::{Failure, Outcome};
use crate::message::ListQuery;
use crate::options::CoordinatorOptions;
use crate::quorum::{Decision, Quorum};
use crate::timers::Timers;
use cover::{Cover, GroupId, NodeGroups};
use position::Position;
pub use request::{ListAnswer, ListItem, ListRequest};
use stream::{PendingPage, ReplicaStream};

/// The maximum number of rows requested from a replica at once.
const ROWS_MAX: usize = 2_048;
/// Rows requested beyond the expected number, because keys are spread over the partitions at random.
const ROWS_SPARE: usize = 16;
/// The pause before a page is requested again, if this node does not know yet that the partitions have other owners.
const PAUSE: Now = Now::from_millis(20);
/// The maximum number of rows read for one answer, including those of deleted keys. After that the answer may be short.
const KEYS_MAX: usize = 50_000;

/// A task for the driver.
#[derive(Clone, Debug)]
pub enum ListAction {
    /// Request a page of the keys that a node holds. The node can be this one. Answered with exactly one
    /// [`ListEvent::Page`] or [`ListEvent::Moved`].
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
    /// Every key up to here is decided.
    decided: Position,
    /// What the replicas are asked for. It can select more than the request.
    asked: Selection,
    /// The keys and folders so far. `next` is the position after the last one.
    found: ListAnswer,
    /// Whether more have been found than fit into the answer.
    is_full: bool,
    keys: usize,
    /// The lowest percentage that an owner has built of the index, if one has not finished.
    built: Option<u8>,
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
            cover: Cover::new(view, view.replication(&request.bucket, request.n), request.r),
            streams: Vec::new(),
            decided: beginning(&request),
            asked: asked_of_replicas(&request, view),
            found: ListAnswer::default(),
            is_full: false,
            keys: 0,
            built: None,
            answered: false,
            options: options.clone(),
            view: view.clone(),
            request,
        };
        let mut actions = ListActions::new();
        list.advance(now, &mut actions);
        (list, actions)
    }

    /// Handles an event and returns the actions that follow.
    pub fn on_event(&mut self, event: ListEvent, now: Now) -> ListActions {
        let mut actions = ListActions::new();
        if self.answered {
            return actions;
        }
        match event {
            ListEvent::Page { stream, page } => self.on_page(stream, page),
            ListEvent::Moved { stream, view } => self.on_moved(stream, &view, now),
            ListEvent::Wake if now >= self.request.deadline => self.time_out(&mut actions),
            ListEvent::Wake => self.hedge(now),
        }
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

    fn on_page(&mut self, index: usize, page: Option<Box<ListPage>>) {
        let Some(stream) = self.streams.get_mut(index).filter(|stream| stream.pending.is_some()) else { return };
        let rows = page.as_ref().map_or(0, |page| page.rows.len());
        match page.as_ref().and_then(|page| page.index) {
            Some(IndexState::Building(percent)) => self.built = Some(self.built.map_or(percent, |it| it.min(percent))),
            Some(IndexState::Ready { has_skipped }) => self.found.has_skipped |= has_skipped,
            None => {}
        }
        match page.and_then(|page| stream.on_page(*page, &self.request.bucket, &self.request.selection)) {
            None => {
                stream.fail();
                self.cover.fail(stream.node, &stream.groups);
            }
            Some(lost) => {
                stream.skip(&self.decided);
                self.keys += rows;
                if !lost.is_empty() {
                    self.drop_partitions(index, &lost);
                }
            }
        }
    }

    /// Covers all partitions anew if this node knows a newer topology by now. Otherwise the page is requested again after
    /// a pause.
    fn on_moved(&mut self, index: usize, view: &Arc<View>, now: Now) {
        let Some(stream) = self.streams.get_mut(index).filter(|stream| stream.pending.is_some()) else { return };
        if view.topology().epoch() > self.cover.epoch() {
            self.streams.iter_mut().for_each(ReplicaStream::fail);
            self.cover = Cover::new(view, view.replication(&self.request.bucket, self.request.n), self.request.r);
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

    fn hedge(&mut self, now: Now) {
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

    /// Decides as many keys as possible, then answers or asks for more.
    fn advance(&mut self, now: Now, actions: &mut ListActions) {
        if self.answered {
            return;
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
            _ => self.ask(now, actions),
        }
    }

    fn open(&mut self, asked: NodeGroups) {
        for (node, groups) in asked {
            let partitions = self.cover.partitions(&groups);
            self.streams.push(ReplicaStream::new(node, groups, partitions, self.request.selection.order));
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
            let held = self.streams.iter_mut().filter_map(|stream| stream.pop(&key)).collect();
            let majority = usize::from(self.request.n.get()).min(self.view.topology().members().len()) / 2 + 1;
            let through = match self.request.judge(&key, held, majority) {
                Some((item, is_unsettled)) => self.add(key, item, is_unsettled),
                None => key,
            };
            self.pass(Position::after(through, order));
        }
    }

    /// Adds a key to the answer, or its folder, if there is room. Returns the last key that is decided by this.
    fn add(&mut self, position: String, item: ListItem, is_unsettled: bool) -> String {
        self.is_full = self.found.entries() >= self.request.limit;
        if self.is_full {
            return position;
        }
        self.found.unsettled.extend(is_unsettled.then(|| (self.found.items.len(), position.clone())));
        let folder = self.request.selection.folder_of(&item.key);
        let through = folder.map_or(position, |folder| self.request.selection.last_in(folder));
        match folder {
            Some(folder) => self.found.folders.push(folder.to_owned()),
            None => self.found.items.push(item),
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
        let may_have =
            |stream: &ReplicaStream, key: &str| stream.may_have_deleted(key, selection.token_of(bucket, key));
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
        let mut undecided = tallies.iter().flatten().count();
        let alive = self.streams.iter().filter(|stream| stream.is_alive());
        let mut voters: Vec<_> = alive.map(|stream| (stream.votes_through(&self.decided), stream)).collect();
        voters.sort_by(|(one, _), (other, _)| other.cmp(one));
        for (through, stream) in voters {
            for &group in &stream.groups {
                let Some(tally) = &mut tallies[group] else { continue };
                tally.ack(stream.node);
                if tally.decision() == Decision::Satisfied {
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

    /// Requests the next page of every stream that is used up.
    fn ask(&mut self, now: Now, actions: &mut ListActions) {
        for (index, stream) in self.streams.iter_mut().enumerate() {
            if !stream.needs_page() || now < stream.ask_from {
                continue;
            }
            let after = stream.reported.clone().max(self.decided.clone());
            let timers = Timers::new(&self.options, self.view.distance(stream.node));
            let deadline = match self.cover.is_down(stream.node) {
                true => self.request.deadline.min(now + timers.down_patience()),
                false => self.request.deadline,
            };
            let missing = self.request.limit + 1 - self.found.entries();
            // A large folder has keys in every partition.
            let share = match self.asked.delimiter.is_empty() {
                true => missing * stream.partitions.len() * 5 / 4 / usize::from(self.cover.of().get()),
                false => missing,
            };
            // Few keys have siblings, so the pages grow while none is found.
            let share = if self.request.only_siblings { share.max(self.keys) } else { share };
            let rows_max = (share + ROWS_SPARE).min(ROWS_MAX) as u32;
            let (keys, late_at) = (stream.unclear.clone(), Some(now + timers.page_patience()));
            let range = ListRange {
                bucket: self.request.bucket.clone(),
                selection: self.asked.clone(),
                after: after.key().map(str::to_owned),
                partitions: stream.partitions.clone(),
                keys: keys.clone(),
            };
            let query = Box::new(ListQuery { range, rows_max });
            actions.push(ListAction::Ask { from: stream.node, stream: index, query, deadline });
            stream.pending = Some(PendingPage { after, late_at, keys });
        }
        let late = self.streams.iter().filter_map(|stream| stream.pending.as_ref()?.late_at);
        let paused = self.streams.iter().filter(|stream| stream.needs_page()).map(|stream| stream.ask_from);
        actions.push(ListAction::WakeAt(late.chain(paused).fold(self.request.deadline, Now::min)));
    }

    fn page(&mut self, next: Option<String>, actions: &mut ListActions) {
        let found = std::mem::take(&mut self.found);
        self.answer(Ok(ListAnswer { next, has_met_values: self.keys > 0, ..found }), actions);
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
        (tally.acked(), tally)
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

/// Returns the part of the selection that replicas apply. The listing applies all of it again.
fn asked_of_replicas(request: &ListRequest, view: &View) -> Selection {
    let selection = request.selection.clone();
    if view.cluster_version() < ClusterVersion::SELECTIONS {
        return Selection { delimiter: String::new(), end: None, ..selection };
    }
    // No replica knows which keys have siblings, because others may have further versions.
    if request.only_siblings { Selection { delimiter: String::new(), ..selection } } else { selection }
}
