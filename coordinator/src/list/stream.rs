//! One replica's part in a listing: the keys that it holds of some partitions, in order, page by page.
//!
//! A listing merges the streams of several replicas. A replica *votes* on a key once its pages have reached that key,
//! even if it does not have the key itself. A key is *decided* once R replicas have voted on it. With R=2:
//!
//! ```text
//! n1 has sent   a  b  c  d     and votes up to d
//! n2 has sent   a  b           and votes up to b, so a and b are decided; c and d wait for its next page
//! ```
//!
//! The listing gives each page to `on_page`, asks `votes_through` how far the replica votes, takes the rows of decided
//! keys with `head` and `pop`, and calls `drop_decided_through`. It requests another page when `needs_page` says so.
//!
//! A `Position` is a point between two keys, in the listing's order, and it `covers` the keys before it. Normally a
//! replica votes up to `reported`, the end of its last page. Two things hold it back:
//!
//! - *Unclear* keys. n1 sends `a, b, c` and n2 sends `a, c`. Pages leave out deleted keys, so n2 has either missed `b`
//!   or has a tombstone for it. n2 is asked for `b` by name, which *clarifies* the key.
//! - A *hole*. With the delimiter `/`, the keys `x/1`, `x/2` and `x/3` are shown as one folder `x/`. So a replica sends
//!   only `x/1`, and the rest of the folder is a hole. If another replica shows that `x/1` is deleted, the folder
//!   exists only if it has another key, so the stream goes back for the hole.
//!
//! # Queries
//!
//! In a *query* of an index, each "key" of a stream is a string of the indexed values, followed by the real key. It is
//! called a position in the index, and is not a `Position`. A write can move a key from `(30, ann)` to `(10, ann)`, in
//! a page that was already sent, and the query would miss it. So a page also names the *departed* positions, such as
//! `(30, ann)`, which keys have recently left.

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;
use rondo_ring::{NodeId, PartitionSet, Token};
use rondo_storage::engine::Order;
use rondo_storage::store::{ListPage, Listed, Selection};
use rondo_storage::versions::Object;

use crate::Now;
use crate::list::cover::SectionId;
use crate::list::position::Position;

/// The rest of a folder, which a replica has left out because it has already sent a key of that folder.
#[derive(Debug)]
struct Hole {
    /// Just after the key that was sent.
    begin: Position,
    /// The end of the folder.
    end: Position,
}

/// What a replica holds of a key.
#[derive(Debug)]
pub(super) struct ReportedRow {
    /// The object without its values.
    pub(super) summary: Object,
    /// The object with its values, if the listing has asked for them.
    pub(super) envelope: Option<Bytes>,
}

/// A request for a page that was not answered yet.
#[derive(Clone, Debug)]
pub(super) struct PendingPage {
    /// The position after which the page begins.
    pub(super) after: Position,
    /// When the page becomes late, so that other replicas are asked as well. `None` once that has happened.
    pub(super) late_at: Option<Now>,
    /// The keys that were asked for by name. Empty for an ordinary page.
    pub(super) keys: Vec<String>,
    /// In a query: the page counts only if the replica knows of all keys that have moved since this time (X7).
    pub(super) must_know_since: Option<Now>,
}

impl PendingPage {
    /// In a query: whether the replica may have forgotten keys that moved out of this page since `must_know_since`
    /// (X7).
    pub(super) fn may_miss_moved_keys(&self, page: &ListPage, now: Now) -> bool {
        let Some(since) = self.must_know_since else { return false };
        let Some(departed) = &page.departed else { return false };

        // Say the replica knows the departures of the 3 s before it read the page (`looked_back`), and `now` is second
        // 10. It read the page no later than now, so it knows all from second 7 on. That is enough if `since` is 7 or
        // later.
        departed.looked_back.saturating_add(since) < now
    }
}

/// The stream of one replica.
#[derive(Debug)]
pub(super) struct ReplicaStream {
    pub(super) node: NodeId,
    /// Whether the node is a fallback, whose pages list its hints.
    pub(super) is_fallback: bool,
    /// The *sections* on which the replica votes. A section is a set of partitions with the same replicas.
    pub(super) sections: Vec<SectionId>,
    /// The partitions whose keys the stream lists.
    pub(super) partitions: PartitionSet,
    /// The replica has reported every key with a value up to here, except in `holes`. What it holds beyond is unknown.
    pub(super) reported: Position,
    /// The holes, in order. The replica votes only up to the first hole.
    holes: VecDeque<Hole>,
    order: Order,
    /// Keys up to `reported` that only other replicas have sent. This replica may have deleted them, so it is asked for
    /// its tombstones. It does not vote until it has replied.
    pub(super) unclear: Vec<String>,
    /// The keys that the replica was asked for by name. If it has sent no row for one of them, it holds nothing of that
    /// key.
    clarified: BTreeSet<String>,
    pub(super) pending: Option<PendingPage>,
    /// The earliest time to request the next page.
    pub(super) ask_from: Now,
    /// Rows that were not used yet, in order, none beyond `reported`.
    rows: VecDeque<(String, ReportedRow)>,
    /// In a query: the positions that keys have left, in order. The replica has sent no rows with them.
    departed: VecDeque<String>,
    /// When the first page was requested.
    pub(super) first_asked_at: Now,
    /// True if the replica sent no page, or an invalid one.
    failed: bool,
}

impl ReplicaStream {
    pub(super) fn new(node: NodeId, sections: Vec<SectionId>, partitions: PartitionSet, order: Order) -> Self {
        Self {
            node,
            is_fallback: false,
            sections,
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
        if !self.is_alive() || self.pending.is_some() {
            return false;
        }
        if !self.unclear.is_empty() {
            return true;
        }

        // The next page is needed once all rows are taken, and no hole (the skipped rest of a folder) is left. The
        // stream may have to go back into a hole, so it does not read on before that is decided.
        let is_used_up = self.head().is_none() && self.holes.is_empty();
        let has_more = self.reported != Position::End && !self.partitions.is_empty();
        is_used_up && has_more
    }

    /// Returns true if a page is about to be requested, or was requested and is not late yet.
    pub(super) fn expects_timely_page(&self) -> bool {
        match &self.pending {
            Some(pending) => pending.late_at.is_some(),
            None => self.needs_page(),
        }
    }

    /// The position up to which the replica votes. `decided` is how far the listing has decided its keys.
    pub(super) fn votes_through<'a>(&'a self, decided: &'a Position) -> &'a Position {
        let known = match self.holes.front() {
            Some(first_hole) => &first_hole.begin,
            None => &self.reported,
        };

        // While the replica is being asked for its tombstones of `unclear` keys, its votes reach no further than
        // `decided`, so they decide no new key.
        if self.unclear.is_empty() { known } else { decided.min(known) }
    }

    /// Returns true if the key is *unclear* for this replica: its pages have passed the key without a row for it, and
    /// it has not been asked for the key by name. It may then have a tombstone.
    pub(super) fn may_have_deleted(&self, key: &str, token: Token) -> bool {
        let is_voting = self.is_alive() && self.unclear.is_empty();
        let has_passed_key = self.partitions.covers(token) && self.reported.covers(key);
        if !is_voting || !has_passed_key {
            return false;
        }

        !self.has_row(key) && !self.clarified.contains(key)
    }

    /// Returns true for a fallback whose pages have reached this key without a row for it. It keeps no hint of the key.
    pub(super) fn has_no_hint_of(&self, key: &str) -> bool {
        let is_voting_fallback = self.is_fallback && self.is_alive();
        is_voting_fallback && self.reported.covers(key) && !self.has_row(key)
    }

    fn has_row(&self, key: &str) -> bool {
        self.search_rows(key).is_ok()
    }

    /// The index of the key's row, or else the index at which it would be inserted.
    fn search_rows(&self, key: &str) -> Result<usize, usize> {
        self.rows.binary_search_by(|(row, _)| self.order.compare(row.as_str(), key))
    }

    /// The next keys that have a value here at this time (µs since 1970).
    pub(super) fn live_keys(&self, now_us: u64) -> impl Iterator<Item = &str> {
        let is_live = move |object: &Object| object.live(now_us).next().is_some();
        self.rows.iter().filter(move |(_, row)| is_live(&row.summary)).map(|(key, _)| key.as_str())
    }

    /// In a query: the positions that the replica has reported and that are not decided yet, in no order. The key in
    /// each of them may match the query.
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

    /// Takes the requested page. Returns `None` if the page is invalid.
    ///
    /// Otherwise returns the partitions in which the replica is *untrusted*, because it may lack writes or has a
    /// damaged row. The stream drops those partitions.
    pub(super) fn on_page(&mut self, mut page: ListPage, bucket: &str, selection: &Selection) -> Option<PartitionSet> {
        let PendingPage { after, keys: asked_by_name, .. } = self.pending.take()?;
        let token_of = |key: &str| selection.token_of(bucket, key);
        if !asked_by_name.is_empty() {
            return self.on_clarified(page, asked_by_name, token_of);
        }

        // `page.through` is the last key that the page covers, or `None` if no more keys follow.
        let through = match page.through.take() {
            Some(key) => Position::after(key, self.order),
            None => Position::End,
        };
        if !self.is_valid_page(&page, selection, &after, &through) {
            return None;
        }

        if let Some(departed) = page.departed.take() {
            self.departed.extend(departed.positions);
        }

        // After each of these keys, the replica has skipped the rest of the folder.
        for key in std::mem::take(&mut page.skips) {
            let folder = selection.folder_of(&key)?;
            let end = Position::after(selection.last_in(folder), self.order);
            let begin = Position::after(key, self.order);
            self.holes.push_back(Hole { begin, end });
        }

        // Below cluster version 7, replicas do not know where the listing ends, so the keys beyond its end are cut off
        // here.
        page.rows.retain(|row| !selection.ends_before(&row.key));
        let has_ended = through.key().is_some_and(|key| selection.ends_before(key));
        self.reported = if has_ended { Position::End } else { through };

        Some(self.take_rows(page, token_of))
    }

    /// Whether a page that reaches from `after` to `through` makes progress, is for the same ring, and has valid keys.
    fn is_valid_page(&self, page: &ListPage, selection: &Selection, after: &Position, through: &Position) -> bool {
        // `of()` is the number of partitions in the ring that a set belongs to.
        if through <= after || page.untrusted.of() != self.partitions.of() {
            return false;
        }

        let rows = page.rows.iter().map(|row| row.key.as_str());
        let skips = page.skips.iter().map(String::as_str);
        let departed = page.departed.iter().flat_map(|departed| &departed.positions).map(String::as_str);

        let is_inside = |key: &str| selection.has_prefix(key) && !after.covers(key) && through.covers(key);
        self.are_valid_keys(rows, is_inside)
            && self.are_valid_keys(skips, is_inside)
            && self.are_valid_keys(departed, is_inside)
    }

    /// Whether the keys are strictly in order, and all inside their page.
    fn are_valid_keys<'a>(
        &self,
        keys: impl Iterator<Item = &'a str> + Clone,
        is_inside: impl Fn(&'a str) -> bool,
    ) -> bool {
        let is_in_order = keys.clone().is_sorted_by(|one, next| self.order.compare(one, next).is_lt());
        is_in_order && keys.into_iter().all(is_inside)
    }

    /// Takes the rows of the unclear keys, which were asked for by name. Returns the same as
    /// [`on_page`](Self::on_page).
    fn on_clarified(
        &mut self,
        mut page: ListPage,
        mut asked: Vec<String>,
        token_of: impl Fn(&str) -> Token,
    ) -> Option<PartitionSet> {
        // The page may end before the last key that was asked for. The rest are not clarified, so the listing will find
        // them unclear again.
        if let Some(through) = &page.through {
            let last_answered = asked.iter().position(|key| key == through)?;
            asked.truncate(last_answered + 1);
        }

        let has_only_asked_keys = page.rows.iter().all(|row| asked.contains(&row.key));
        if !has_only_asked_keys || page.untrusted.of() != self.partitions.of() {
            return None;
        }

        self.unclear.clear();

        // The stream may have gone back into a hole since the request. Keys beyond that point will be reported again.
        page.rows.retain(|row| self.reported.covers(&row.key));
        self.clarified.extend(asked.into_iter().filter(|key| self.reported.covers(key)));

        Some(self.take_rows(page, token_of))
    }

    /// Adds the rows of a page in their order. Returns the partitions in which the replica is not trusted, and which
    /// are no longer part of this stream.
    fn take_rows(&mut self, page: ListPage, token_of: impl Fn(&str) -> Token) -> PartitionSet {
        let mut untrusted = page.untrusted;
        for Listed { key, summary, envelope } in page.rows {
            let Some(summary) = summary else {
                // The object is damaged at this replica, which therefore loses its vote on the whole partition.
                let partition = self.partitions.of().partition_of(token_of(&key));
                untrusted.insert(partition);
                continue;
            };

            if let Err(index) = self.search_rows(&key) {
                self.rows.insert(index, (key, ReportedRow { summary, envelope }));
            }
        }

        for partition in untrusted.iter() {
            self.partitions.remove(partition);
        }
        self.rows.retain(|(key, _)| self.partitions.covers(token_of(key)));
        self.departed.retain(|position| self.partitions.covers(token_of(position)));

        untrusted
    }

    /// Returns the next key: that of the first row, or the first position that a key has left.
    pub(super) fn head(&self) -> Option<&str> {
        let first_row = self.rows.front().map(|(key, _)| key.as_str());
        let first_departed = self.departed.front().map(String::as_str);

        match (first_row, first_departed) {
            (Some(row), Some(departed)) if self.order.compare(row, departed).is_gt() => Some(departed),
            (Some(row), _) => Some(row),
            (None, departed) => departed,
        }
    }

    /// Takes what the replica holds of the key, if that is the stream's first row.
    pub(super) fn pop(&mut self, key: &str) -> Option<ReportedRow> {
        let (_, row) = self.rows.pop_front_if(|(first, _)| first == key)?;
        Some(row)
    }

    /// Drops the rows and holes up to a position that is decided. If that position is in a hole, this also rewinds the
    /// stream to the hole's beginning.
    pub(super) fn drop_decided_through(&mut self, through: &Position) {
        while self.rows.front().is_some_and(|(key, _)| through.covers(key)) {
            self.rows.pop_front();
        }
        while self.departed.front().is_some_and(|position| through.covers(position)) {
            self.departed.pop_front();
        }
        while self.holes.front().is_some_and(|hole| hole.end <= *through) {
            self.holes.pop_front();
        }

        // Say the replica has sent `x/1`, and skipped the rest of the folder `x/`. Usually `x/1` is shown, so the whole
        // folder is decided and its hole was dropped above. If `through` is inside the hole, `x/1` was not shown, for
        // example because it is deleted. The skipped keys are then needed, so the next page begins after `x/1`.
        if let Some(hole) = self.holes.front()
            && hole.begin <= *through
        {
            self.reported = hole.begin.clone();
            self.rows.clear();
            self.holes.clear();
            self.unclear.clear();
            self.clarified.clear();
        }
    }
}
