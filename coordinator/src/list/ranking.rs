//! Collects the hits of an index query, and puts them in order, each key once (X3).
//!
//! A *hit* is a key that matches the query. Its *position* in the index consists of the indexed values, followed by the
//! key. A replica *nominates* a key by reporting an index entry for it. The query then *evaluates* the key: it merges
//! what a quorum holds of it, and checks whether that matches.
//!
//! A hit's `position` is a string. The type `Position` is a point between two such strings: `Position::after(p)` is
//! just behind `p`, and `covers` it and all before it.
//!
//! Replicas can disagree on a key's position. Take a query for scores in ascending order:
//!
//! 1. n1 has missed a write, and nominates Ann at 20. n2 has her present score, 80.
//! 2. At 20, the query evaluates her key. The merged row has 80, so the hit *waits* at that position.
//! 3. At 80, n2's nomination is ignored, because a key is evaluated only once. The waiting hit enters the answer.
//!
//! A hit whose merged position the query has already passed need not wait, and is sorted into the current answer.
//!
//! A client's request, such as a count or a stream, can need several pages of hits. There is a type for each level:
//!
//! ```text
//! ListAnswer      an answer: one page of hits, and where the next one begins
//! Ranking         collects the hits of one answer
//! QueryProgress   lasts for the whole response to the client, which is all its answers
//! ```
//!
//! If the first answer ends at 50, Ann's hit is still waiting. `QueryProgress` passes it to the next `Ranking`,
//! together with the keys that were already shown.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use rondo_storage::engine::Order;

use super::position::Position;
use super::{ListAnswer, ListItem, ListRequest};
use crate::Now;

/// The maximum number of keys that a response remembers.
const KEYS_MAX: usize = 1_000_000;
/// The memory that it takes to remember a key that was shown.
const SHOWN_BYTES: usize = 16;
/// The memory of a waiting hit, without its key and its position.
const WAITING_BYTES: usize = 256;

/// What a response that spans several answers, such as a count or a stream, must remember so that it has each key once.
#[derive(Clone, Debug)]
pub struct QueryProgress {
    /// A time before the first answer was requested. Replicas are asked for the keys that have moved since then.
    pub(super) began: Now,
    /// The client's *cursor*: the position after which the whole response begins.
    after: Option<String>,
    /// The hashes of the keys in the answers so far. Two keys collide with a probability of 2⁻⁶⁴.
    shown: BTreeSet<u64>,
    /// The hits that the last answer has left for later ones.
    waiting: Vec<ListItem>,
    /// False once the response has started over, after which a key may be shown twice or missed.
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
            // Remember only keys that can move. If the position is just the key, no later answer can have the key
            // again.
            if item.position != item.key {
                self.shown.insert(self.hash_of(&item.key));
            }
        }
        self.waiting.clone_from(&answer.waiting);

        if self.shown.len() + self.waiting.len() > KEYS_MAX {
            self.start_over(now);
        }
    }

    /// Forgets the keys so far, and continues as a new request with a cursor would. A key that moves past this point
    /// may be shown twice or missed.
    pub fn start_over(&mut self, now: Now) {
        let after = self.after.take();
        *self = Self::new(now, after);
        self.is_exact = false;
    }

    /// Whether the response has never [started over](Self::start_over).
    pub fn is_exact(&self) -> bool {
        self.is_exact
    }

    /// The approximate memory that this takes, in bytes.
    pub fn bytes(&self) -> usize {
        let waiting = self.waiting.iter().map(|item| WAITING_BYTES + item.key.len() + item.position.len());
        SHOWN_BYTES * self.shown.len() + waiting.sum::<usize>()
    }

    /// Hashes a key for `shown`. The time is part of the hash, so that two keys which collide in one response do not in
    /// the next.
    fn hash_of(&self, key: &str) -> u64 {
        let mut hasher = DefaultHasher::new();
        (self.began, key).hash(&mut hasher);
        hasher.finish()
    }
}

impl ListRequest {
    /// Whether the position is at or before the client's cursor, and so belongs to an earlier response.
    pub(super) fn is_before_cursor(&self, position: &str) -> bool {
        // In a response of several answers, `self.after` is only where the previous answer has ended.
        let cursor = match &self.progress {
            Some(progress) => &progress.after,
            None => &self.after,
        };

        let Some(cursor) = cursor else { return false };
        self.selection.order.compare(position, cursor).is_le()
    }
}

/// The hits of one answer, while it is collected.
#[derive(Debug)]
pub(super) struct Ranking {
    order: Order,
    progress: Option<Arc<QueryProgress>>,
    /// The keys that were evaluated, whether they are hits or not.
    evaluated: HashSet<String>,
    /// How far the query has come: a quorum has reported all its nominations up to here, and they are evaluated. A
    /// `Position` compares in the order of the query, so a later one is greater even in a descending query.
    through: Position,
    /// The hits up to `through`, which are ready for the answer. They are sorted in `finish`.
    reached: Vec<ListItem>,
    /// The hits beyond `through`, each under the value of `through` at which it is reached.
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

        // Take over the hits that the previous answer has left waiting. `add` also marks their keys as evaluated.
        if let Some(progress) = &request.progress {
            for hit in &progress.waiting {
                ranking.add(&hit.key, Some(hit.clone()));
            }
        }
        ranking
    }

    /// Whether the key was evaluated for this answer, or shown in an earlier one. Further nominations of it are
    /// ignored.
    pub(super) fn has_evaluated(&self, key: &str) -> bool {
        if self.evaluated.contains(key) {
            return true;
        }

        let Some(progress) = &self.progress else { return false };
        progress.shown.contains(&progress.hash_of(key))
    }

    /// Records the outcome of evaluating a key. `hit` is `None` if the key does not match.
    ///
    /// The caller must have checked with `has_evaluated` that the key is new.
    pub(super) fn add(&mut self, key: &str, hit: Option<ListItem>) {
        let is_new = self.evaluated.insert(key.to_owned());
        assert!(is_new, "X3: a key is evaluated once");

        let Some(hit) = hit else { return };
        if self.through.covers(&hit.position) {
            self.reached.push(hit);
        } else {
            self.waiting.insert(Position::after(hit.position.clone(), self.order), hit);
        }
    }

    /// Notes that all nominations of a quorum are evaluated up to a position. The hits that were waiting for that
    /// position can now enter the answer.
    pub(super) fn advance_to(&mut self, through: &Position) {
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

    /// The number of hits that are ready for the answer.
    pub(super) fn reached(&self) -> usize {
        self.reached.len()
    }

    /// Puts the first `limit` hits into the answer, and sets where the next answer begins. All other hits go to
    /// `answer.waiting`.
    ///
    /// For example, the limit is 2, the query has come to 50, and the hits are at 10, 30, 40 and 80. The answer shows
    /// 10 and 30, the next one begins after 30, and 40 and 80 wait for it.
    pub(super) fn finish(mut self, request: &ListRequest, answer: &mut ListAnswer) {
        self.reached.sort_by(|one, other| self.order.compare(&one.position, &other.position));
        let shown = request.limit.min(self.reached.len());
        let surplus = self.reached.split_off(shown);

        // If hits are left over, the next answer begins after the last hit that is shown. Otherwise it begins at
        // `through`.
        let end = match self.reached.last() {
            Some(last) if !surplus.is_empty() => {
                // The last hit can lie before the beginning of this answer: say the answer begins after 50, and a key
                // that was nominated at 60 turns out to be at 20. The next answer must not go back to 20.
                let after_last = Position::after(last.position.clone(), self.order);
                after_last.max(request.beginning())
            }
            _ => self.through,
        };

        // `None` if the query has reached its end.
        answer.next = end.key().map(str::to_owned);
        answer.items = self.reached;

        answer.waiting = surplus.into_iter().chain(self.waiting.into_values()).collect();
        // The answer carries the values only of the hits that it shows.
        for hit in &answer.waiting {
            answer.envelopes.remove(&hit.key);
        }
    }
}

impl ListAnswer {
    /// Inserts a hit in order, or leaves it for a later answer if its position is beyond the end of this one.
    ///
    /// This is for linearizable buckets. If the replicas differed on a key, the caller reads it again after `finish`,
    /// and puts the result at its true position.
    pub fn place(&mut self, hit: ListItem, order: Order) {
        let is_beyond_end = self.next.as_ref().is_some_and(|next| order.compare(&hit.position, next).is_gt());
        if is_beyond_end {
            self.waiting.push(hit);
            return;
        }

        let index = self.items.partition_point(|item| order.compare(&item.position, &hit.position).is_lt());
        self.items.insert(index, hit);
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
