//! Makes *duplicates*, the versions that two attempts of one request have stored, count as one write. Without that:
//!
//! 1. Ann PUTs `a` at n1, which stores it and is cut off.
//! 2. Ann retries at n2, which applies the request too. Now `a` exists under two dots.
//! 3. Bob reads `a` at n2, and deletes it. His context covers only the second attempt.
//! 4. n1 returns with the first attempt, and `a` would be back.
//!
//! Each attempt has left a *receipt* in the row, with the request's id and the attempt's dot. So after the merge the
//! row has two receipts with one request id. One of their versions is gone, and the merge therefore removes the other:
//! whatever replaces one attempt replaces both (V11).
//!
//! As long as neither attempt is replaced, the object keeps both. One is in `siblings`, where readers see it, and the
//! other is in `duplicates`. [`Object::update`] and [`Object::merge`] call the functions in this file.
//!
//! In the code, `all` has the versions of both lists. An object *holds* a version that it still has, and has *replaced*
//! one that its context covers but that it does not hold.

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

        // In an eventual bucket, the result is the union of both objects' receipts. In a linearizable bucket the later
        // version wins outright, and only its receipts are valid:
        //
        // 1. A leader writes an addition and its receipt on one disk, and fails.
        // 2. Its successor goes on without the addition.
        // 3. The client retries. If the receipt were merged in, it would report success for an addition that is lost.
        //
        // All versions of a register have the actor `REGISTER`, and the later one has the higher counter. In an
        // eventual bucket both counters are 0, so the receipts are always joined.
        let own_counter = self.context.highest(ActorId::REGISTER);
        let other_counter = other.context.highest(ActorId::REGISTER);
        if other_counter > own_counter {
            return Some(other.receipts());
        }

        let mut receipts = self.receipts();
        if own_counter == other_counter && self.receipts != other.receipts {
            receipts.join(&other.receipts());
        }
        Some(receipts)
    }

    /// Whether a merge with `other` would leave the receipts as they are.
    pub(super) fn has_receipts_of(&self, other: &Self) -> bool {
        if other.receipts.is_none() || self.receipts == other.receipts {
            return true;
        }

        // As in `receipts_with`, the later version of a register wins. Equal counters, as in every eventual bucket,
        // mean that a merge joins the receipts.
        let own_counter = self.context.highest(ActorId::REGISTER);
        let other_counter = other.context.highest(ActorId::REGISTER);
        match own_counter.cmp(&other_counter) {
            Ordering::Greater => true,
            Ordering::Equal => self.receipts().includes(&other.receipts()),
            Ordering::Less => self.receipts() == other.receipts(),
        }
    }

    /// After a merge, removes the remaining versions of each request that has a replaced attempt (V11).
    pub(super) fn drop_replaced_duplicates(&mut self, receipts: &mut Receipts) {
        if mutant("keeps replaced duplicates") {
            return;
        }

        // `receipts.duplicates()` yields, for each request with several attempts, the receipts of those attempts.
        //
        // An attempt whose version is gone was replaced by a client. The rare exception is a *superseded* attempt,
        // whose version was dropped in favour of another attempt of the same request, as happens below.
        let is_replaced = |attempt: &Receipt| !attempt.is_superseded && !self.holds(attempt.dot);
        let replaced_requests = receipts.duplicates().filter(|attempts| attempts.iter().any(is_replaced));
        let their_dots = replaced_requests.flatten().map(|attempt| attempt.dot);
        let mut to_remove: Vec<Dot> = their_dots.filter(|dot| self.holds(*dot)).collect();
        if to_remove.is_empty() {
            return;
        }
        reached("replaced duplicates");

        // Rarely, that would leave the key without a version:
        //
        // 1. n1 applies Ann's blind PUT as a1, and then Bob's as b1, which replaces it.
        // 2. n2 applies their retries in the opposite order: first b2, and then a2, which replaces it.
        // 3. They merge, which leaves b1 and a2. Each has a replaced duplicate, so both would go, and readers would get
        //    404 although no client has deleted the key.
        //
        // So the latest version stays. `rank` is the counter of its dot, which is roughly the time of the write, with
        // the actor to break ties.
        let removes_all = to_remove.len() == self.all().count();
        if removes_all && let Some(latest) = self.all().max_by_key(|version| version.rank()) {
            // Mark the request's other attempts as superseded, so that no later merge takes them for replaced.
            receipts.supersede(latest.metadata.write_id, latest.dot);
            to_remove.retain(|dot| *dot != latest.dot);
        }

        // `cover` removes the versions, and keeps their dots in the context.
        self.cover(&to_remove.into_iter().collect());
    }

    /// If each of the two objects has replaced all versions of the other, returns the latest version, which the merge
    /// must keep. `None` in all but rare cases.
    ///
    /// Say this object holds only `a` and has replaced `b`, while `other` holds only `b` and has replaced `a`. Such a
    /// *cycle* can arise if two replicas apply the same two requests in opposite orders. The key must not end up empty,
    /// because no client has deleted it. Two guards see to that, depending on what shows the cycle:
    ///
    /// - The contexts, as in this example: this function, before the siblings are merged.
    /// - Only the receipts: `drop_replaced_duplicates`, after both versions have survived that merge.
    pub(super) fn survivor_of_cycle(&self, other: &Self) -> Option<Sibling> {
        let is_cycle = other.has_replaced_all_of(self) && self.has_replaced_all_of(other);
        if !is_cycle {
            return None;
        }
        reached("cycles of replacements");

        self.all().chain(other.all()).max_by_key(|version| version.rank()).cloned()
    }

    /// Whether `other` has versions, and this object has replaced each of them.
    fn has_replaced_all_of(&self, other: &Self) -> bool {
        !other.siblings.is_empty() && other.all().all(|version| self.has_replaced(version.dot))
    }

    /// The dots of a version and of its duplicates, which other attempts of the same request have stored. A dot may be
    /// repeated.
    pub fn attempts_of(&self, dot: Dot) -> impl Iterator<Item = Dot> {
        let own = self.all().find(|version| version.dot == dot);
        let is_attempt = move |other: &&Sibling| other.dot == dot || own.is_some_and(|own| own.is_duplicate_of(other));
        let version_dots = self.all().filter(is_attempt).map(|version| version.dot);

        // A document shows all its writes as a single sibling, so there the dots of the other attempts are found only
        // in its receipts.
        let receipts = if self.is_document() { self.receipts() } else { Receipts::default() };
        let same_request = receipts.duplicates().filter(|attempts| attempts.iter().any(|attempt| attempt.dot == dot));
        let edit_dots: Vec<Dot> = same_request.flatten().map(|attempt| attempt.dot).collect();

        version_dots.chain(edit_dots)
    }

    /// Takes a version and its duplicates out of a context, so that a write with that context does not replace them.
    ///
    /// The duplicates must go too, because replacing any one attempt replaces them all. A document shows all its writes
    /// as a single version, so withholding that version clears the whole context.
    pub fn withhold(&self, dot: Dot, context: &mut CausalContext) {
        if self.is_document() {
            *context = CausalContext::default();
        }
        for attempt in self.attempts_of(dot) {
            context.remove(attempt);
        }
    }

    /// Moves the duplicates back into `siblings`, so that an update or a merge applies to all versions.
    pub(super) fn rejoin_duplicates(&mut self) {
        if !self.duplicates.is_empty() {
            self.siblings.extend(self.duplicates.drain(..));
            self.siblings.sort_unstable_by_key(|version| version.dot);
        }
    }

    /// Leaves one version of each request in `siblings`, and moves the others to `duplicates`. This is the reverse of
    /// [`rejoin_duplicates`](Self::rejoin_duplicates).
    pub(super) fn set_duplicates_apart(&mut self) {
        if self.siblings.len() <= 1 {
            return;
        }

        let outranked = self.siblings.iter().filter(|version| self.has_better_duplicate(version));
        let hidden: SmallVec<Dot, 0> = outranked.map(|version| version.dot).collect();
        if hidden.is_empty() {
            return;
        }

        let (duplicates, siblings) =
            self.siblings.drain(..).partition::<Vec<_>, _>(|version| hidden.contains(&version.dot));
        self.duplicates = duplicates;
        self.siblings = siblings.into();
    }

    /// Whether readers get another version of the same request instead of this one.
    ///
    /// The choice depends only on the set of versions, so all replicas agree. The latest renewal wins, and only then
    /// the latest write (`rank`): a client may have renewed one duplicate while the other was on an absent replica, and
    /// its new TTL must not be lost.
    fn has_better_duplicate(&self, version: &Sibling) -> bool {
        let precedence = |version: &Sibling| (version.metadata.renewed_us, version.rank());
        self.siblings.iter().any(|other| other.is_duplicate_of(version) && precedence(other) > precedence(version))
    }
}
