//! The keys that one replica holds of some partitions, in order, page by page.

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;
use rondo_ring::{NodeId, PartitionSet, Token};
use rondo_storage::engine::Order;
use rondo_storage::store::{ListPage, Listed, Selection};
use rondo_storage::versions::Object;

use crate::Now;
use crate::list::cover::GroupId;
use crate::list::position::Position;

/// The rest of a folder, which a replica has left out because it has a value of a key before.
#[derive(Debug)]
struct Hole {
    /// Just after that key.
    begin: Position,
    end: Position,
}

/// What a replica holds of a key.
#[derive(Debug)]
pub(super) struct Row {
    pub(super) summary: Object,
    pub(super) envelope: Option<Bytes>,
}

/// A request for a page that was not answered yet.
#[derive(Clone, Debug)]
pub(super) struct PendingPage {
    /// The position after which the page begins.
    pub(super) after: Position,
    /// When other replicas are asked as well, or `None` if they were.
    pub(super) late_at: Option<Now>,
    /// The keys that were asked for by name. Empty for an ordinary page.
    pub(super) keys: Vec<String>,
    /// In a query: the page counts only if the replica knows of all keys that have moved since this time (X7).
    pub(super) must_know_since: Option<Now>,
}

/// The stream of one replica.
#[derive(Debug)]
pub(super) struct ReplicaStream {
    pub(super) node: NodeId,
    /// A fallback is asked for its hints.
    pub(super) is_fallback: bool,
    pub(super) groups: Vec<GroupId>,
    pub(super) partitions: PartitionSet,
    /// The replica has reported every key with a value up to here, except in `holes`. What it holds beyond is unknown.
    pub(super) reported: Position,
    /// In order. The replica votes only up to the first one.
    holes: VecDeque<Hole>,
    order: Order,
    /// Keys in this range that only others have reported. The replica may have deleted them, so it is asked for its
    /// tombstones. It does not vote until it has answered.
    pub(super) unclear: Vec<String>,
    /// The keys that the replica was asked for by name. If it has sent no row for one of them, it never had it.
    clarified: BTreeSet<String>,
    pub(super) pending: Option<PendingPage>,
    /// The earliest time to request the next page.
    pub(super) ask_from: Now,
    /// Rows that were not used yet, in order, none beyond `reported`.
    rows: VecDeque<(String, Row)>,
    /// In a query: the positions that keys have left, in order. The replica has sent no rows with them.
    departed: VecDeque<String>,
    /// When the first page was requested.
    pub(super) first_asked_at: Now,
    /// True if the replica sent no page, or an invalid one.
    failed: bool,
}

impl ReplicaStream {
    pub(super) fn new(node: NodeId, groups: Vec<GroupId>, partitions: PartitionSet, order: Order) -> Self {
        Self {
            node,
            is_fallback: false,
            groups,
            partitions,
            reported: Position::Start,
            holes: VecDeque::new(),
            order,
            unclear: Vec::new(),
            clarified: BTreeSet::new(),
            pending: None,
            ask_from: Now::ZERO,
            rows: VecDeque::new(),
            departed: VecDeque::new(),
            first_asked_at: Now::ZERO,
            failed: false,
        }
    }

    /// Returns true if the replica's votes count.
    pub(super) fn is_alive(&self) -> bool {
        !self.failed
    }

    /// Returns true if something must be requested, now or at `ask_from`: unclear keys or the next page.
    pub(super) fn needs_page(&self) -> bool {
        let is_used_up = self.head().is_none() && self.holes.is_empty();
        let has_more = self.reported != Position::End && is_used_up && !self.partitions.is_empty();
        self.is_alive() && self.pending.is_none() && (!self.unclear.is_empty() || has_more)
    }

    /// The position up to which the replica votes, if all keys up to `decided` are decided.
    pub(super) fn votes_through<'a>(&'a self, decided: &'a Position) -> &'a Position {
        let known = self.holes.front().map_or(&self.reported, |hole| &hole.begin);
        if self.unclear.is_empty() { known } else { decided.min(known) }
    }

    /// Returns true if the replica votes on this key, but has sent no row for it and may have a tombstone.
    pub(super) fn may_have_deleted(&self, key: &str, token: Token) -> bool {
        let votes = self.is_alive() && self.unclear.is_empty() && self.partitions.covers(token);
        votes && self.reported.covers(key) && !self.has_row(key) && !self.clarified.contains(key)
    }

    /// Returns true for a fallback that has reported everything up to this key, and no row of it.
    pub(super) fn has_no_hint_of(&self, key: &str) -> bool {
        self.is_fallback && self.is_alive() && self.reported.covers(key) && !self.has_row(key)
    }

    fn has_row(&self, key: &str) -> bool {
        self.place_of(key).is_ok()
    }

    fn place_of(&self, key: &str) -> Result<usize, usize> {
        self.rows.binary_search_by(|(row, _)| self.order.compare(row.as_str(), key))
    }

    /// The next keys that have a value here at this time (µs since 1970).
    pub(super) fn live_keys(&self, now_us: u64) -> impl Iterator<Item = &str> {
        let is_live = move |object: &Object| object.live(now_us).next().is_some();
        self.rows.iter().filter(move |(_, row)| is_live(&row.summary)).map(|(key, _)| key.as_str())
    }

    /// In a query: the positions that were not used yet, in no order.
    pub(super) fn nominations(&self) -> impl Iterator<Item = &str> {
        self.rows.iter().map(|(position, _)| position).chain(&self.departed).map(String::as_str)
    }

    /// Discards the stream. The replica's votes no longer count.
    pub(super) fn fail(&mut self) {
        self.failed = true;
        self.pending = None;

        self.rows.clear();
        self.departed.clear();
        self.holes.clear();
        self.unclear.clear();
    }

    /// Takes the requested page and returns the partitions on which the replica does not vote. Returns `None` if the
    /// page is invalid: its keys must be in order, have the prefix, and be after the requested position.
    pub(super) fn on_page(&mut self, mut page: ListPage, bucket: &str, selection: &Selection) -> Option<PartitionSet> {
        let PendingPage { after, keys: asked, .. } = self.pending.take()?;
        let token = |key: &str| selection.token_of(bucket, key);
        if !asked.is_empty() {
            return self.on_clarified(page, asked, token);
        }
        let through = page.through.take().map_or(Position::End, |key| Position::after(key, self.order));
        let departed = page.departed.take().unwrap_or_default().positions;

        let are_valid = |keys: Vec<&str>| {
            let is_inside = |key: &&str| selection.has_prefix(key) && !after.covers(key) && through.covers(key);
            keys.is_sorted_by(|one, next| self.order.compare(one, next).is_lt()) && keys.iter().all(is_inside)
        };
        let is_valid = are_valid(page.rows.iter().map(|row| row.key.as_str()).collect())
            && are_valid(page.skips.iter().map(String::as_str).collect())
            && are_valid(departed.iter().map(String::as_str).collect());
        if !is_valid || through <= after || page.untrusted.of() != self.partitions.of() {
            return None;
        }

        self.departed.extend(departed);
        for key in std::mem::take(&mut page.skips) {
            let end = Position::after(selection.last_in(selection.folder_of(&key)?), self.order);
            self.holes.push_back(Hole { begin: Position::after(key, self.order), end });
        }

        // Below cluster version 7, replicas do not know where the listing ends.
        page.rows.retain(|row| !selection.ends_before(&row.key));
        let has_ended = through.key().is_some_and(|key| selection.ends_before(key));
        self.reported = if has_ended { Position::End } else { through };
        Some(self.take_rows(page, token))
    }

    /// Takes the rows of the unclear keys.
    fn on_clarified(
        &mut self,
        mut page: ListPage,
        mut asked: Vec<String>,
        token: impl Fn(&str) -> Token,
    ) -> Option<PartitionSet> {
        if let Some(through) = &page.through {
            asked.truncate(asked.iter().position(|key| key == through)? + 1);
        }
        if !page.rows.iter().all(|row| asked.contains(&row.key)) || page.untrusted.of() != self.partitions.of() {
            return None;
        }
        self.unclear.clear();
        // The stream may have gone back into a hole meanwhile.
        page.rows.retain(|row| self.reported.covers(&row.key));
        self.clarified.extend(asked.into_iter().filter(|key| self.reported.covers(key)));
        Some(self.take_rows(page, token))
    }

    /// Adds rows in their order. Returns the partitions on which the replica does not vote.
    fn take_rows(&mut self, page: ListPage, token: impl Fn(&str) -> Token) -> PartitionSet {
        let mut lost = page.untrusted;
        for Listed { key, summary, envelope } in page.rows {
            match (summary, self.place_of(&key)) {
                (Some(summary), Err(place)) => self.rows.insert(place, (key, Row { summary, envelope })),
                (Some(_), Ok(_)) => {}
                (None, _) => lost.insert(self.partitions.of().partition_of(token(&key))),
            }
        }
        lost.iter().for_each(|partition| self.partitions.remove(partition));
        let partitions = &self.partitions;
        self.rows.retain(|(key, _)| partitions.covers(token(key)));
        self.departed.retain(|position| partitions.covers(token(position)));
        lost
    }

    /// Returns the next key.
    pub(super) fn head(&self) -> Option<&str> {
        let fronts = self.rows.front().map(|(key, _)| key).into_iter().chain(self.departed.front());
        fronts.min_by(|one, other| self.order.compare(one, other)).map(String::as_str)
    }

    /// Takes what the replica holds of the key, if that is the next one.
    pub(super) fn pop(&mut self, key: &str) -> Option<Row> {
        if self.rows.front().is_none_or(|(first, _)| first != key) {
            return None;
        }
        self.rows.pop_front().map(|(_, row)| row)
    }

    /// Drops the rows and holes up to a position that is decided. If the position is in a hole, its folder has shown no
    /// key yet. The stream then goes back, so that its next page begins there.
    pub(super) fn skip(&mut self, through: &Position) {
        while self.rows.front().is_some_and(|(key, _)| through.covers(key)) {
            self.rows.pop_front();
        }
        while self.departed.front().is_some_and(|position| through.covers(position)) {
            self.departed.pop_front();
        }
        while self.holes.front().is_some_and(|hole| hole.end <= *through) {
            self.holes.pop_front();
        }
        if let Some(hole) = self.holes.front().filter(|hole| hole.begin <= *through) {
            self.reported = hole.begin.clone();
            self.rows.clear();
            self.holes.clear();
            self.unclear.clear();
            self.clarified.clear();
        }
    }
}
