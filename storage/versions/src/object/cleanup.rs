//! Removes what an object no longer needs: expired values, versions that were replaced long ago, and the storage
//! instances that no longer write.
//!
//! A row is reaped some time after its delete, and its context goes with it. An old copy could then bring the deleted
//! value back. The partition's stable context prevents that: the writes that every replica has seen, which the
//! functions here take as `known`. If `known` covers a version and a replica does not have it, the version must have
//! been replaced there.
//!
//! For example, n1 has reaped a key, and n2 has an old copy with the value, whose dot `known` covers:
//!
//! - If n2 sends its row to n1, n1 calls `drop_replaced` on the incoming object, so that the value is not stored again.
//! - If n2 fetches from n1, it gets no row, which counts as an empty object. n2 calls `cover_replaced` on that object,
//!   so that merging it removes n2's value.
//!
//! `Object::all` has every version: the siblings, and the *duplicates*, which a retried request has left and readers do
//! not get.

use smallvec::SmallVec;

use super::Object;
use crate::{ActorId, CausalContext, Dot, Sibling};

impl Object {
    /// Whether every version is deleted, or had expired at this time (µs since 1970) and has dropped its value. An
    /// expired document is dead although it still has its fields.
    pub fn is_dead(&self, expired_us: u64) -> bool {
        if self.is_document() {
            return self.live(expired_us).next().is_none();
        }
        // An object is *in use* if it has a value, even an expired one, or a transaction's intent. Among the versions
        // without a value, a tombstone has an `expires_us` of 0, and an expired version keeps its time.
        !self.is_in_use() && self.all().all(|version| version.metadata.expires_us <= expired_us)
    }

    /// Drops the values that had expired at this time (µs since 1970), and returns whether there were any. The versions
    /// themselves stay, without their values.
    pub fn drop_expired(&mut self, until_us: u64) -> bool {
        // A document stays whole, because another replica may have given it a longer TTL.
        if self.is_document() {
            return false;
        }

        let mut has_dropped = false;
        for version in self.siblings.iter_mut().chain(&mut self.duplicates) {
            if version.value.is_some() && !version.is_live(until_us) {
                version.drop_value();
                has_dropped = true;
            }
        }
        has_dropped
    }

    /// Removes the versions that `known` covers, unless `held` has them. Returns whether there were any.
    ///
    /// `held` is the row of a replica that has seen all the writes in `known`. If it no longer has one of those
    /// versions, it has also seen the write that replaced it.
    pub fn drop_replaced(&mut self, known: &CausalContext, held: &Self) -> bool {
        if self.is_document() {
            return self.drop_replaced_entries(known, held);
        }

        let is_replaced = |version: &Sibling| known.contains(version.dot) && !held.holds(version.dot);
        if !self.all().any(is_replaced) {
            return false;
        }

        // Move the duplicates into `siblings`, so that they are filtered too, and then separate them again.
        self.rejoin_duplicates();
        self.siblings.retain(|version| !is_replaced(version));
        self.set_duplicates_apart();
        true
    }

    /// Extends the context of this object, which comes from another replica, so that merging it into the local row
    /// `here` removes the versions that were replaced there. Returns whether there are any.
    ///
    /// The other replica has seen all the writes in `known`. So if `known` covers a version of `here` and this object's
    /// context does not, that version was replaced and reaped there. Its dot is added to the context.
    pub fn cover_replaced(&mut self, here: &Self, known: &CausalContext) -> bool {
        // Dots of different generations cannot be compared. Merging with an empty object of the generation of `here`
        // empties this object if it is of an earlier generation, and otherwise changes nothing.
        self.merge(Self::empty(here.generation));
        // An object of a later generation replaces all of `here` anyway.
        if self.generation > here.generation {
            return false;
        }

        let is_replaced = |dot: &Dot| known.contains(*dot) && !self.context.contains(*dot);
        let replaced: SmallVec<Dot, 1> = here.all_dots().filter(is_replaced).collect();
        for dot in &replaced {
            self.context.insert(*dot);
        }
        !replaced.is_empty()
    }

    /// Shrinks the context by removing the storage instances that will never write again (`gone`, sorted), as far as
    /// `known` covers their writes. Returns whether the context has changed.
    ///
    /// An instance stays if it has a version in this object or in `other`. The two are about to be merged, and the
    /// merge needs the context to tell which versions were replaced.
    pub fn forget_actors(&mut self, gone: &[ActorId], known: &CausalContext, other: &Self) -> bool {
        let mut context = std::mem::take(&mut self.context);

        let has_version = |actor: ActorId| self.all_dots().chain(other.all_dots()).any(|dot| dot.actor == actor);
        let is_gone = |actor: ActorId| gone.binary_search(&actor).is_ok() && !has_version(actor);
        let has_changed = context.forget(is_gone, known);

        self.context = context;
        has_changed
    }
}
