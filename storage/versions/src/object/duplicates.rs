//! Duplicates: the versions that duplicate attempts of one request have written. They count as one write (`docs/internals/retries.md`).

use std::cmp::Ordering;

use rondo_simulation::{mutant, reached};
use smallvec::SmallVec;

use crate::{ActorId, CausalContext, Dot, Object, Receipt, Receipts, Sibling};

impl Object {
    /// The receipts that this object has after a merge with `other`. `None` if neither has any.
    pub(crate) fn receipts_with(&self, other: &Self) -> Option<Receipts> {
        if !self.has_receipts() && !other.has_receipts() {
            return None;
        }

        // Of two versions of a register, only the later one has valid receipts. A leader may write an addition on one disk and
        // fail, and its successor goes on without it. That receipt would give a retry a success for an addition that is lost.
        let own = self.context.highest(ActorId::REGISTER);
        let theirs = other.context.highest(ActorId::REGISTER);
        let mut receipts = if theirs > own { other.receipts() } else { self.receipts() };
        if own == theirs && self.receipts != other.receipts {
            receipts.join(&other.receipts());
        }
        Some(receipts)
    }

    /// Whether a merge with `other` would leave the receipts as they are.
    pub(super) fn has_receipts_of(&self, other: &Self) -> bool {
        if other.receipts.is_none() || self.receipts == other.receipts {
            return true;
        }
        match self.context.highest(ActorId::REGISTER).cmp(&other.context.highest(ActorId::REGISTER)) {
            Ordering::Greater => true,
            Ordering::Equal => self.receipts().includes(&other.receipts()),
            Ordering::Less => self.receipts() == other.receipts(),
        }
    }

    /// Removes the versions of each request that has a replaced attempt (V11).
    ///
    /// 1. Ann PUTs `a` at n1, which is then cut off. She retries at n2.
    /// 2. Bob reads `a` at n2 and deletes it. His context covers only the second attempt.
    /// 3. n1 returns with the first attempt, so `a` would be back.
    pub(super) fn drop_replaced_duplicates(&mut self, receipts: &mut Receipts) {
        // A version that is gone was replaced by a client, unless another attempt has taken its place.
        let is_replaced = |attempt: &Receipt| !attempt.is_superseded && !self.holds(attempt.dot);
        let replaced = receipts.duplicates().filter(|attempts| attempts.iter().any(is_replaced));
        let mut void: Vec<Dot> = replaced.flatten().map(|attempt| attempt.dot).filter(|dot| self.holds(*dot)).collect();
        if void.is_empty() || mutant("keeps replaced duplicates") {
            return;
        }
        reached("replaced duplicates");

        // Two replicas apply two blind writes in opposite orders, so each write has a replaced attempt. Both would go, and readers
        // would get 404 although no client has deleted the key. So the last one stays.
        let are_all_void = void.len() == self.all().count();
        if are_all_void && let Some(last) = self.all().max_by_key(|s| s.rank()) {
            receipts.supersede(last.metadata.write_id, last.dot);
            void.retain(|dot| *dot != last.dot);
        }
        self.cover(&void.into_iter().collect());
    }

    /// The latest version of the two objects, if each has replaced all versions of the other. A request with two attempts can
    /// come both before and after another write, so writes can replace each other in a circle. Without a survivor, the key would
    /// lose its value although no client has deleted it.
    pub(super) fn survivor_of_cycle(&self, other: &Self) -> Option<Sibling> {
        let is_replaced = |one: &Self, by: &Self| !one.siblings.is_empty() && one.all().all(|s| by.has_replaced(s.dot));
        if !is_replaced(self, other) || !is_replaced(other, self) {
            return None;
        }
        reached("cycles of replacements");
        self.all().chain(other.all()).max_by_key(|s| s.rank()).cloned()
    }

    /// The dots of a version and of its duplicates.
    pub fn attempts_of(&self, dot: Dot) -> impl Iterator<Item = Dot> {
        let own = self.all().find(|s| s.dot == dot);
        let versions = self.all().filter(move |s| s.dot == dot || own.is_some_and(|own| own.is_duplicate_of(s)));
        // A document has only one version, so its receipts name the others.
        let receipts = if self.is_document() { self.receipts() } else { Receipts::default() };
        let edits =
            receipts.duplicates().filter(|attempts| attempts.iter().any(|attempt| attempt.dot == dot)).flatten();
        versions.map(|s| s.dot).chain(Vec::from_iter(edits.map(|attempt| attempt.dot)))
    }

    /// Takes a version out of a client's context, so that a write with that context does not replace it.
    pub fn withhold(&self, dot: Dot, context: &mut CausalContext) {
        if self.is_document() {
            *context = CausalContext::default();
        }
        self.attempts_of(dot).for_each(|dot| context.remove(dot));
    }

    /// Moves the duplicates back into `siblings`, so that an operation applies to all versions.
    pub(super) fn rejoin_duplicates(&mut self) {
        if !self.duplicates.is_empty() {
            self.siblings.extend(self.duplicates.drain(..));
            self.siblings.sort_unstable_by_key(|s| s.dot);
        }
    }

    /// Moves the duplicates out again, the reverse of [`rejoin_duplicates`](Self::rejoin_duplicates). The version that stays depends
    /// only on the set. A client may have renewed one of them while the other was away.
    pub(super) fn set_duplicates_apart(&mut self) {
        let order = |s: &Sibling| (s.metadata.renewed_us, s.rank());
        let shadowed = |s: &Sibling| self.siblings.iter().any(|t| t.is_duplicate_of(s) && order(t) > order(s));
        let hidden: SmallVec<Dot, 0> = match self.siblings.len() {
            0 | 1 => return,
            _ => self.siblings.iter().filter(|s| shadowed(s)).map(|s| s.dot).collect(),
        };
        if hidden.is_empty() {
            return;
        }
        let (duplicates, siblings) = self.siblings.drain(..).partition::<Vec<_>, _>(|s| hidden.contains(&s.dot));
        self.duplicates = duplicates;
        self.siblings = siblings.into();
    }
}
