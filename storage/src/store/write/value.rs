//! A client's write of a plain value.

use rondo_simulation::{mutant, reached};

use super::Writing;
use crate::store::status::add_one;
use crate::store::{Condition, Inner, StoreError, Updated};
use crate::versions::ALONE_BYTES_MAX;
use crate::versions::{CausalContext, Dot, Metadata, Object, Receipt, Sibling};

/// How many expired versions a row keeps beyond its siblings, while no quorum can confirm that they have expired.
const EXPIRED_MAX: usize = 100;

impl Inner {
    /// Adds the version of a write to the object, or gives a version its new lifetime.
    pub(super) fn change_value(&self, held: &mut Object, mut writing: Writing<'_>) -> Result<Updated, StoreError> {
        let Writing { change, session, now_us, .. } = writing;
        let mut seen = change.seen(held);
        writing.keep_cited(held, &mut seen);
        let covered = writing.with_expired(held, seen.clone())?;
        let dot = self.fresh_dot(session, held, &seen, now_us)?;
        let expires_us = change.expires_us(self.clock.latest_us(now_us));
        if change.renews() {
            // A renewal has read a quorum, so counting orders it after all that were acknowledged. By the clock, an attempt that
            // failed could win over a later renewal.
            let order = if self.keeps_receipts(held) { 0 } else { now_us };
            let shown = held.shown(now_us, change.conflict).next().map(|version| version.dot);
            let renewed = shown.and_then(|shown| held.renew(shown, (session.knows_after, dot), order, expires_us));
            let renewed = renewed.expect("invariant: the condition holds, so a version is shown").clone();
            writing.sign(held, dot);
            return Ok(change.already_written(held, &renewed, now_us));
        }
        let count = |object: &Object| object.shown(now_us, change.conflict).count();
        let (max, before) = (usize::from(change.siblings_max), (count(held), held.siblings.len()));
        let bytes = held.values_bytes();
        let may_be_refused = held.siblings.len() >= max || bytes + change.value_bytes() > ALONE_BYTES_MAX;
        let resolving = may_be_refused.then(|| (held.seen().into_owned(), held.weak_citations(now_us)));
        // This instance has written nothing to the key in between, so the client's context needs no gap there.
        seen.insert_range(held.context.highest(dot.actor).max(session.knows_after), dot);
        // After a failed commit, the second round is that of another storage instance.
        let is_own = |first: &Dot| first.actor == dot.actor && self.keeps_receipts(held);
        let first_counter = change.findings.first_round.filter(is_own).map_or(0, |first| first.counter);
        let metadata = Metadata { modified_us: now_us, expires_us, first_counter, ..change.metadata.clone() };
        held.update_knowing(session.knows_after, &covered, Sibling { dot, value: change.value.clone(), metadata });
        let siblings = count(held);
        let is_beyond = siblings > max.max(before.0) || held.siblings.len() > (max + EXPIRED_MAX).max(before.1);
        let is_too_large = !change.may_grow(bytes, held.values_bytes());
        if is_too_large && !change.knows_quorum() && !change.findings.is_final {
            return Err(StoreError::Behind(CausalContext::default()));
        }
        if let Some((context, citations)) = resolving.filter(|_| is_beyond || is_too_large) {
            add_one(&self.counters.too_many_siblings);
            let count = if siblings > max { siblings } else { held.siblings.len() };
            return Err(StoreError::TooManySiblings { count, max: change.siblings_max, context, citations });
        }
        writing.sign(held, dot);
        let (object, context, citations) = (held.encode(), held.answer_context(&seen, dot), held.citations());
        Ok(Updated {
            object,
            dot,
            context,
            siblings,
            modified_us: now_us,
            expires_us,
            hinted: 0,
            has_counters: false,
            citations,
        })
    }
}

impl Writing<'_> {
    /// Keeps the receipts of the attempts that the write replaces without having them (V14). Their twins count as seen (V11).
    fn keep_cited(&mut self, held: &Object, seen: &mut CausalContext) {
        let Some(memory) = self.memory.as_mut().filter(|_| !mutant("keeps no cited receipts")) else { return };
        for cited in Receipt::cited(&self.change.attempt.citations, self.now_us) {
            if seen.contains(cited.dot) && !held.context.contains(cited.dot) && !self.stable.seen.contains(cited.dot) {
                reached("cited receipts");
                held.written_as(cited.id).into_iter().for_each(|twin| seen.insert(twin.dot));
                memory.receipts.add(cited);
            }
        }
    }

    /// Adds the expired versions that the write removes, so that they do not pile up. This node's copy alone never decides
    /// that: it may have missed a renewal.
    fn with_expired(&self, held: &Object, mut covered: CausalContext) -> Result<CausalContext, StoreError> {
        let change = self.change;
        let needs_room =
            held.siblings.len() >= usize::from(change.siblings_max) || change.condition == Some(Condition::Absent);
        for version in held.siblings.iter().filter(|version| version.has_expired(self.now_us)) {
            let is_agreed = version.has_expired(self.stable.expired_us) || mutant("trusts its own expiry");
            if is_agreed || needs_room && change.knows_quorum() {
                covered.insert(version.dot);
            } else if needs_room && !change.findings.is_final && !covered.contains(version.dot) {
                return Err(StoreError::Behind(CausalContext::default()));
            }
        }
        Ok(covered)
    }
}
