//! The hits of a query, in the order of their positions (X3).
//!
//! Replicas are read at different times, so a key is not always where a replica has nominated it:
//!
//! 1. n1 sends a page with Ann's score of 20.
//! 2. A write raises it to 80, and n2 sends a page with that score.
//! 3. At 80, n1 is asked for Ann. By then she has 90, a position that neither page has.
//!
//! So a key is judged once, at its first nomination, and takes the position that the merged row has. If that is further on, the
//! hit waits until the query gets there.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use rondo_storage::engine::Order;

use super::position::Position;
use super::{ListAnswer, ListItem, ListRequest};
use crate::Now;

/// The maximum number of keys that a response remembers.
const KEYS_MAX: usize = 1_000_000;
/// The memory of a key that was shown, and of a waiting hit besides its texts.
const SHOWN_BYTES: usize = 16;
const WAITING_BYTES: usize = 256;

/// What a response that spans several answers, such as a count or a stream, must remember so that it has each key once.
#[derive(Clone, Debug)]
pub struct QueryProgress {
    /// A time before its first answer was requested.
    pub(super) began: Now,
    /// The client's cursor.
    after: Option<String>,
    /// The hashes of the keys in its answers. Two keys have the same one with a probability of 2⁻⁶⁴.
    shown: BTreeSet<u64>,
    /// The hits that the last answer has left for later ones.
    waiting: Vec<ListItem>,
    is_exact: bool,
}

impl QueryProgress {
    /// Begins a response that continues after the client's cursor.
    pub fn new(began: Now, after: Option<String>) -> Self {
        Self { began, after, shown: BTreeSet::new(), waiting: Vec::new(), is_exact: true }
    }

    /// Notes an answer that the response has used.
    pub fn add(&mut self, answer: &ListAnswer, now: Now) {
        for item in &answer.items {
            // If the position is only the key, it cannot change, and no later answer has the key.
            if item.position != item.key {
                self.shown.insert(self.hash_of(&item.key));
            }
        }
        self.waiting.clone_from(&answer.waiting);

        if self.shown.len() + self.waiting.len() > KEYS_MAX {
            self.start_over(now);
        }
    }

    /// Goes on as a new request with a cursor would. A key that moves past this point may be repeated or missed.
    pub fn start_over(&mut self, now: Now) {
        *self = Self { is_exact: false, ..Self::new(now, self.after.take()) };
    }

    /// Whether the response has never [started over](Self::start_over).
    pub fn is_exact(&self) -> bool {
        self.is_exact
    }

    /// The approximate memory of what is remembered.
    pub fn bytes(&self) -> usize {
        let waiting = self.waiting.iter().map(|item| WAITING_BYTES + item.key.len() + item.position.len());
        SHOWN_BYTES * self.shown.len() + waiting.sum::<usize>()
    }

    /// The time is part of the hash, so that two keys which collide in one response do not in the next.
    fn hash_of(&self, key: &str) -> u64 {
        let mut hasher = DefaultHasher::new();
        (self.began, key).hash(&mut hasher);
        hasher.finish()
    }
}

impl ListRequest {
    /// Whether the position belongs to a page before the client's cursor.
    pub(super) fn is_before_cursor(&self, position: &str) -> bool {
        let cursor = self.progress.as_ref().map_or(&self.after, |progress| &progress.after);
        cursor.as_deref().is_some_and(|cursor| self.selection.order.compare(position, cursor).is_le())
    }
}

/// The hits of one answer, while it is collected.
#[derive(Debug)]
pub(super) struct Ranking {
    order: Order,
    progress: Option<Arc<QueryProgress>>,
    /// The keys that were judged, whether they are hits or not.
    evaluated: HashSet<String>,
    /// A quorum has reported everything up to here, and all keys that it nominated are judged.
    through: Position,
    /// The hits up to `through`, in any order.
    reached: Vec<ListItem>,
    /// The hits beyond it.
    waiting: BTreeMap<Position, ListItem>,
}

impl Ranking {
    pub(super) fn new(request: &ListRequest) -> Self {
        let mut ranking = Self {
            order: request.selection.order,
            progress: request.progress.clone(),
            evaluated: HashSet::new(),
            through: request.beginning(),
            reached: Vec::new(),
            waiting: BTreeMap::new(),
        };

        for hit in request.progress.iter().flat_map(|progress| &progress.waiting) {
            ranking.add(&hit.key, Some(hit.clone()));
        }
        ranking
    }

    /// Whether further nominations of this key are to be ignored.
    pub(super) fn has_evaluated(&self, key: &str) -> bool {
        let is_shown = |progress: &Arc<QueryProgress>| progress.shown.contains(&progress.hash_of(key));
        self.evaluated.contains(key) || self.progress.as_ref().is_some_and(is_shown)
    }

    /// Takes the judgement of a key.
    pub(super) fn add(&mut self, key: &str, hit: Option<ListItem>) {
        let is_new = self.evaluated.insert(key.to_owned());
        assert!(is_new, "X3: a key is judged once");

        let Some(hit) = hit else { return };
        if self.through.covers(&hit.position) {
            self.reached.push(hit);
        } else {
            self.waiting.insert(Position::after(hit.position.clone(), self.order), hit);
        }
    }

    /// Notes that all nominations of a quorum are judged up to a position.
    pub(super) fn pass(&mut self, through: &Position) {
        if *through <= self.through {
            return;
        }

        self.through.clone_from(through);
        while let Some(first) = self.waiting.first_entry()
            && first.key() <= through
        {
            self.reached.push(first.remove());
        }
    }

    pub(super) fn through(&self) -> &Position {
        &self.through
    }

    /// The number of hits that the answer can have by now.
    pub(super) fn reached(&self) -> usize {
        self.reached.len()
    }

    /// Puts the first hits into the answer, and sets where the next answer begins.
    pub(super) fn finish(mut self, request: &ListRequest, answer: &mut ListAnswer) {
        self.reached.sort_by(|one, other| self.order.compare(&one.position, &other.position));
        let surplus = self.reached.split_off(request.limit.min(self.reached.len()));

        let end = match self.reached.last() {
            // The last hit can be a key that has moved to before the beginning of this answer.
            Some(last) if !surplus.is_empty() => {
                Position::after(last.position.clone(), self.order).max(request.beginning())
            }
            _ => self.through,
        };

        answer.next = end.key().map(str::to_owned);
        answer.items = self.reached;
        answer.waiting = surplus.into_iter().chain(self.waiting.into_values()).collect();
        for hit in &answer.waiting {
            answer.envelopes.remove(&hit.key);
        }
    }
}

impl ListAnswer {
    /// Adds a hit that was [unsettled](ListItem::is_unsettled) and has been read again. It may now belong to a later answer.
    pub fn place(&mut self, hit: ListItem, order: Order) {
        if self.next.as_ref().is_some_and(|next| order.compare(&hit.position, next).is_gt()) {
            self.waiting.push(hit);
            return;
        }

        let place = self.items.partition_point(|item| order.compare(&item.position, &hit.position).is_lt());
        self.items.insert(place, hit);
    }

    /// Extends the answer of a query with the one that continues it.
    pub fn append(&mut self, later: Self, order: Order) {
        self.next = later.next;
        self.waiting = later.waiting;
        self.envelopes.extend(later.envelopes);

        self.items.extend(later.items);
        self.items.sort_by(|one, other| order.compare(&one.position, &other.position));
    }
}
