//! Removes what an object no longer needs: expired values, versions that were replaced long ago, and the storage
//! instances that no longer write.
//!
//! A row is reaped some time after its delete, and its context goes with it. What remains is the partition's stable
//! context: the writes that every replica has seen. Several functions here take that as `known`. If `known` covers a
//! version and a replica does not have it, the version must have been replaced.
//!
//! `Object::all` has every version: the siblings, and the duplicates that a retried request has left and readers do not
//! get. `rejoin_duplicates` moves the duplicates into `siblings`, and `set_duplicates_apart` takes them out again.

use smallvec::SmallVec;

use super::Object;
use crate::{ActorId, CausalContext, Dot, Sibling};

impl Object {
    /// Whether every version is deleted, or had expired at this time (µs since 1970) and has dropped its value. An
    /// expired document is dead although it still has its fields. A register with a transaction's intent is in use, and
    /// not dead.
    pub fn is_dead(&self, expired_us: u64) -> bool {
        if self.is_document() {
            return self.live(expired_us).next().is_none();
        }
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

        self.rejoin_duplicates();
        self.siblings.retain(|version| !is_replaced(version));
        self.set_duplicates_apart();
        true
    }

    /// Prepares an object from another replica so that a merge removes the replaced versions from the local row `here`.
    /// Returns whether there are any.
    ///
    /// The other replica has seen all the writes in `known`. So a version of `here` was replaced if `known` covers it
    /// and this object's context does not. Its dot is added to the context.
    pub fn cover_replaced(&mut self, here: &Self, known: &CausalContext) -> bool {
        // Dots of different generations cannot be compared. If this object's generation is the earlier one, this merge
        // empties it and moves it to that of `here`. Otherwise the merge changes nothing.
        self.merge(Self::empty(here.generation));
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
