//! An object: the siblings of a key, and the context of all writes that it has seen.

mod duplicates;
mod replacement;

use std::borrow::Cow;
use std::cmp::Ordering;

use bytes::Bytes;
use rondo_simulation::mutant;
use smallvec::SmallVec;

use super::document::Document;
use super::{ActorId, CausalContext, Conflict, Dot, ETag, EnvelopeError, Generation, Metadata, Sibling, envelope};

/// What a replica knows of concurrent versions that a write did not replace. Usually `None`.
pub type ConcurrentDots = Option<Box<Concurrent>>;

/// The values that a replica keeps beside a write, and that the write's coordinator has never seen.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Concurrent {
    /// Their dots, and those of the versions that they have replaced.
    pub dots: CausalContext,
    /// How many of them were alive at the time of the write.
    pub values: u32,
    /// For a document, its whole envelope instead: dots do not tell which fields a write must replace.
    pub document: Option<Bytes>,
}

/// Everything that a replica holds of a key. Siblings are sorted by dot, and the context covers each dot.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Object {
    /// The versions that were not replaced, one per client request.
    pub siblings: SmallVec<Sibling, 1>,
    /// Every write that is in `siblings` or was replaced.
    pub context: CausalContext,
    /// The generation of the bucket in which all of this was written.
    pub generation: Generation,
    /// Versions with a later duplicate in `siblings`: the same request, coordinated twice. Readers do not get them. They
    /// stay until a write replaces them. Without them the result of merges would depend on their order (V1).
    duplicates: Vec<Sibling>,
    /// The entries of a [document](super::document). `siblings` then has one version, which follows from them.
    pub(crate) document: Option<Box<Document>>,
    /// The encoded [receipts](Self::receipts).
    pub(crate) receipts: Option<Bytes>,
}

impl Object {
    /// An object that was never written.
    pub fn empty(generation: Generation) -> Self {
        Self { generation, ..Self::default() }
    }

    /// Makes an object of checked parts: siblings sorted by dot, without duplicates, covered by the context.
    pub(crate) fn from_parts(
        generation: Generation,
        siblings: SmallVec<Sibling, 1>,
        context: CausalContext,
        receipts: Option<Bytes>,
    ) -> Self {
        let mut object = Self { siblings, context, generation, duplicates: Vec::new(), document: None, receipts };
        object.set_duplicates_apart();
        object
    }

    pub(crate) fn set_only_version(&mut self, version: Option<Sibling>) {
        (self.siblings, self.duplicates) = (version.into_iter().collect(), Vec::new());
    }

    /// Applies a client's write (V2). The new version replaces the siblings that `context` covers and their duplicates,
    /// since the client has seen that request. It also replaces all tombstones, whose dots remain in the object's
    /// context. An expired version is no tombstone, even without its value: another replica may have renewed it.
    ///
    /// The dot must be new, and the object must contain every write that its storage instance ever made for this key:
    /// the context then covers everything below the new dot. An instance that may have lost a write must take a new id
    /// first. That happens after a crash, a failed write that had already been sent to other replicas, or a restored
    /// directory.
    pub fn update(&mut self, context: &CausalContext, written: Sibling) {
        self.update_knowing(0, context, written);
    }

    /// Like [`update`](Self::update), for an instance that may have lost its writes up to the counter `after` and knows
    /// all later ones. The new dot covers nothing up to `after`.
    pub(crate) fn update_knowing(&mut self, after: u64, context: &CausalContext, written: Sibling) {
        debug_assert!(!self.context.contains(written.dot) && !context.contains(written.dot), "a dot used twice");
        self.rejoin_duplicates();
        let seen: SmallVec<u64, 1> =
            self.siblings.iter().filter(|s| s.is_seen_in(context)).map(|s| s.metadata.write_id).collect();
        let is_replaced = |s: &Sibling| {
            // Two replicas have carried out one request. Its client has read one attempt, and would get the other as a sibling.
            let is_duplicate_of_seen = s.metadata.write_id != 0 && seen.contains(&s.metadata.write_id);
            // A delete that came between the two rounds of an overwrite is the later write.
            let is_old_tombstone = s.is_tombstone() && !written.is_second_round();
            is_old_tombstone || is_duplicate_of_seen || s.is_seen_in(context)
        };
        self.siblings.retain(|s| !is_replaced(s));
        self.context.join(context);
        self.context.insert_range(after, written.dot);
        let place = self.siblings.partition_point(|s| s.dot < written.dot);
        self.siblings.insert(place, written);
        self.set_duplicates_apart();
        debug_assert!(self.all().all(|s| self.context.contains(s.dot)), "the context covers each version");
    }

    /// Adds further versions of the last write. The context covers their dots already.
    pub(crate) fn add_beside(&mut self, versions: Vec<Sibling>) {
        debug_assert!(versions.iter().all(|s| self.context.contains(s.dot) && !self.holds(s.dot)), "a dot used twice");
        self.rejoin_duplicates();
        self.siblings.extend(versions);
        self.siblings.sort_unstable_by_key(|s| s.dot);
        self.set_duplicates_apart();
    }

    /// Gives a version another TTL (V9), and returns it. `renewal` is a new dot, and `after` the counter above which the object
    /// has all writes of its instance. Only the context gets the dot, so that it tells this state from the one before.
    pub fn renew(
        &mut self,
        version: Dot,
        (after, renewal): (u64, Dot),
        now_us: u64,
        expires_us: u64,
    ) -> Option<&Sibling> {
        let version = self.siblings.iter_mut().find(|s| s.dot == version)?;
        version.metadata.renewed_us = now_us.max(version.metadata.renewed_us.saturating_add(1));
        version.metadata.expires_us = expires_us;
        self.context.insert_range(after, renewal);
        Some(version)
    }

    /// Merges another state of the object (V1). A version stays if both have it, or if only one has it and the other's
    /// context does not cover it.
    pub fn merge(&mut self, other: Self) {
        // The bucket has changed its mode. A replica that was away still has a row from before, whose value clients must not get.
        match other.generation.cmp(&self.generation) {
            Ordering::Less => return,
            Ordering::Greater => {
                *self = other;
                return;
            }
            Ordering::Equal => {}
        }
        let mut receipts = self.receipts_with(&other);
        if self.is_document() || other.is_document() {
            return self.merge_document(&other, receipts.unwrap_or_default());
        }
        self.merge_siblings(other);
        if let Some(receipts) = &mut receipts {
            self.drop_replaced_duplicates(receipts);
            self.set_receipts(receipts);
        }
    }

    fn merge_siblings(&mut self, mut other: Self) {
        self.rejoin_duplicates();
        other.rejoin_duplicates();
        let survivor = self.survivor_of_cycle(&other);
        self.siblings.retain(|s| !other.has_replaced(s.dot));
        // Both have the version, but only the other has its renewal. Or this replica has dropped the value after its expiry, by a
        // clock that may be wrong. Either way, readers would lose a value that is alive.
        for held in &mut self.siblings {
            if let Some(later) = other.siblings.iter().find(|s| s.has_more_than(held)) {
                held.clone_from(later);
            }
        }
        let new = std::mem::take(&mut other.siblings).into_iter().filter(|s| !self.context.contains(s.dot));
        let before = self.siblings.len();
        self.siblings.extend(new.chain(survivor));
        if self.siblings.len() > before {
            self.siblings.sort_unstable_by_key(|s| s.dot);
        }
        debug_assert!(self.siblings.is_sorted_by(|a, b| a.dot < b.dot), "an object has each version once");
        self.context.join(&other.context);
        self.set_duplicates_apart();
    }

    /// After a merge with `other`, returns the values here that `other` has not seen, and everything that was replaced
    /// here. Duplicates of its versions do not count. `None` if a version of `other` is missing here, or if there are no
    /// such values.
    ///
    /// A write that covers these values must also cover what they have replaced. Another replica may still hold that.
    pub fn concurrent_with(&self, other: &Self) -> ConcurrentDots {
        if self.is_document() {
            let whole = || Concurrent { dots: CausalContext::default(), values: 0, document: Some(self.encode()) };
            // Only coordinators of release 0.2 need it.
            let is_needed = !other.has_lineage() && self.dots().any(|dot| !other.context.contains(dot));
            return is_needed.then(|| Box::new(whole()));
        }
        if other.siblings.iter().any(|s| !self.holds(s.dot)) {
            return None;
        }
        let is_duplicate = |s: &Sibling| other.siblings.iter().any(|o| o.is_duplicate_of(s));
        // A tombstone matters only if it would be the last writer.
        let matters = |s: &Sibling| !s.is_tombstone() || other.siblings.iter().all(|o| o.rank() < s.rank());
        let unseen = |s: &&Sibling| matters(s) && !other.context.contains(s.dot) && !is_duplicate(s);
        if !self.all().any(|s| unseen(&s)) {
            return None;
        }
        let mut beside = self.context.clone();
        self.all().filter(|s| !unseen(s)).for_each(|s| beside.remove(s.dot));
        let written_us = other.siblings.iter().map(|s| s.metadata.modified_us).max().unwrap_or(0);
        let values = self.shown(written_us, Conflict::Siblings).filter(unseen).count() as u32;
        Some(Box::new(Concurrent { dots: beside, values, document: None }))
    }

    /// Adds these versions to the context and removes them from the siblings.
    pub fn cover(&mut self, versions: &CausalContext) {
        self.rejoin_duplicates();
        self.siblings.retain(|s| !versions.contains(s.dot));
        self.context.join(versions);
        self.set_duplicates_apart();
    }

    /// The context for the response to the write `dot`, whose client had seen `seen` (V6), cut to the size of a token. The
    /// duplicates of the write count as seen.
    ///
    /// Beside a sibling that the client has not seen, it has nothing but `seen` and the write. If it covered what that sibling
    /// has replaced, the client's next write would remove it from replicas that lack the sibling, and readers would get neither.
    pub fn answer_context(&self, seen: &CausalContext, dot: Dot) -> CausalContext {
        if self.all().all(|s| s.dot == dot) {
            return self.context.clone().fitted([dot]);
        }
        let mut context = seen.clone();
        self.attempts_of(dot).chain([dot]).for_each(|own| context.insert(own));
        let unseen: SmallVec<Dot, 2> = self.all().map(|s| s.dot).filter(|dot| !context.contains(*dot)).collect();
        if unseen.is_empty() || mutant("answers with what others replaced") {
            context.join(&self.context);
            unseen.into_iter().for_each(|dot| context.remove(dot));
        } else {
            context.thin_out();
        }
        context.fitted([dot])
    }

    /// The context for a client that got all versions of the object, cut to the size of a token. The ranges that cover
    /// the versions are kept first, so that the client's next write replaces them.
    pub fn seen(&self) -> Cow<'_, CausalContext> {
        self.seen_after(None)
    }

    /// Like [`seen`](Self::seen), for a client that has sent the context `earlier`. It has seen that much even of a document's
    /// ended lives. If one of them turns out to be renewed, the client's next write must still replace those fields (D1).
    pub fn seen_after(&self, earlier: Option<&CausalContext>) -> Cow<'_, CausalContext> {
        if let Some(mut context) = self.context_of_last_life() {
            earlier.into_iter().for_each(|earlier| context.join(&self.context.shared_with(earlier)));
            return Cow::Owned(context.fitted(self.all_dots()));
        }
        if self.context.fits() {
            return Cow::Borrowed(&self.context);
        }
        Cow::Owned(self.context.clone().fitted(self.all_dots()))
    }

    /// The versions that a reader gets at this time (µs since 1970). Filter only after the replicas' states are merged.
    /// Otherwise a deleted value would come back.
    pub fn live(&self, now_us: u64) -> impl Iterator<Item = &Sibling> {
        self.siblings.iter().filter(move |s| s.is_live(now_us))
    }

    /// The [live](Self::live) versions that a reader of the bucket gets (V7, V8). The winner among concurrent versions
    /// is chosen before tombstones and expired versions are filtered out. A deleted or expired value therefore does not
    /// reveal an older one.
    pub fn shown(&self, now_us: u64, conflict: Conflict) -> impl Iterator<Item = &Sibling> {
        let last = match conflict {
            Conflict::Siblings | Conflict::Merge => None,
            Conflict::Lww => self.siblings.iter().max_by_key(|s| s.timestamp()).map(|s| s.dot),
        };
        let has_won = move |s: &&Sibling| match last {
            Some(last) => s.dot == last,
            None => !self.siblings.iter().any(|other| other.hides(s)),
        };
        self.live(now_us).filter(has_won)
    }

    /// The ETag of the [shown](Self::shown) versions, or `None` if there are none.
    pub fn etag(&self, now_us: u64, conflict: Conflict) -> Option<ETag> {
        ETag::of(self.shown(now_us, conflict).map(Sibling::name))
    }

    /// The latest version with this write id, including duplicates that readers do not get.
    pub fn written_as(&self, write_id: u64) -> Option<&Sibling> {
        self.all().filter(|s| write_id != 0 && s.metadata.write_id == write_id).max_by_key(|s| s.rank())
    }

    /// Returns true if a request with the same client-chosen id wrote something else here.
    pub(crate) fn reuses_write_id(&self, write_id: u64) -> bool {
        self.all().any(|s| s.metadata.write_id != write_id && Metadata::is_same_request(s.metadata.write_id, write_id))
    }

    /// The dots of the siblings, including tombstones, or those of a document's entries.
    pub fn dots(&self) -> impl Iterator<Item = Dot> + '_ {
        let siblings = self.siblings.iter().filter(|_| !self.is_document()).map(|s| s.dot);
        siblings.chain(self.document.iter().flat_map(|document| document.dots()))
    }

    /// Returns true if merging `other` would change nothing.
    pub fn dominates(&self, other: &Self) -> bool {
        self.dominates_if(other, || self.has_receipts_of(other))
    }

    /// Like [`dominates`](Self::dominates), for a row whose receipts this object is known to include. The proof would decode the
    /// receipts of both, which is most of the work of a merge.
    pub(crate) fn dominates_its_base(&self, base: &Self) -> bool {
        self.dominates_if(base, || {
            debug_assert!(self.has_receipts_of(base), "a write names its base only if it includes its receipts");
            true
        })
    }

    #[inline]
    fn dominates_if(&self, other: &Self, has_receipts: impl FnOnce() -> bool) -> bool {
        if self.generation != other.generation {
            return self.generation > other.generation;
        }
        if !self.context.covers(&other.context) || !has_receipts() {
            return false;
        }
        if self.is_document() || other.is_document() {
            return !self.has_replaced_entries(&other.context, other);
        }
        let has_more = |s: &Sibling| other.all().any(|there| there.has_more_than(s));
        !self.all().any(|s| other.has_replaced(s.dot) || has_more(s))
    }

    /// Whether any version has a value, expired or not.
    pub fn has_value(&self) -> bool {
        self.all().any(|s| s.value.is_some())
    }

    /// The size of all values together, in bytes.
    pub fn values_bytes(&self) -> usize {
        self.values().map(Bytes::len).sum()
    }

    /// The values of all versions, also of those that readers do not get.
    pub fn values(&self) -> impl Iterator<Item = &Bytes> {
        self.all().filter_map(|s| s.value.as_ref())
    }

    /// Whether every version is deleted, or had expired at this time (µs since 1970) and has dropped its value. A
    /// document keeps its fields until the replicas agree on that. A register with an intent is not dead.
    pub fn is_dead(&self, expired_us: u64) -> bool {
        if self.is_document() {
            return self.live(expired_us).next().is_none();
        }
        !self.is_in_use() && self.all().all(|s| s.metadata.expires_us <= expired_us)
    }

    /// The times at which values of this object expire or have expired, in µs since 1970.
    pub fn expiries_us(&self) -> impl Iterator<Item = u64> + '_ {
        self.all().filter(|s| s.value.is_some() && s.metadata.expires_us != 0).map(|s| s.metadata.expires_us)
    }

    /// Drops the values that had expired at this time (µs since 1970). Their versions stay, and hide what they
    /// replaced. Returns whether there were any. A document stays whole: another replica may have given it a longer life.
    pub fn drop_expired(&mut self, until_us: u64) -> bool {
        if self.is_document() {
            return false;
        }
        let all = self.siblings.iter_mut().chain(&mut self.duplicates);
        let expired = all.filter(|s| s.value.is_some() && !s.is_live(until_us));
        expired.map(Sibling::drop_value).count() > 0
    }

    /// Removes the versions that `known` covers, unless `held` has them. Returns whether there were any.
    ///
    /// `held` is what a replica of the key has, and `known` covers writes that this replica has seen. So it has seen these
    /// versions, and what replaced them.
    pub fn drop_replaced(&mut self, known: &CausalContext, held: &Self) -> bool {
        if self.is_document() {
            return self.drop_replaced_entries(known, held);
        }
        let is_replaced = |s: &Sibling| known.contains(s.dot) && !held.holds(s.dot);
        if !self.all().any(is_replaced) {
            return false;
        }
        self.rejoin_duplicates();
        self.siblings.retain(|s| !is_replaced(s));
        self.set_duplicates_apart();
        true
    }

    /// Adds to the context the versions of `here` that `known` covers and that this object does not have. The object comes
    /// from a replica that has seen all that `known` covers, so they were replaced. Returns whether there were any.
    pub fn cover_replaced(&mut self, here: &Self, known: &CausalContext) -> bool {
        self.merge(Self::empty(here.generation));
        if self.generation > here.generation {
            return false;
        }
        let is_replaced = |dot: &Dot| known.contains(*dot) && !self.context.contains(*dot);
        let replaced: SmallVec<Dot, 1> = here.all_dots().filter(is_replaced).collect();
        replaced.iter().for_each(|dot| self.context.insert(*dot));
        !replaced.is_empty()
    }

    /// Removes the sorted storage instances `gone` from the context, as far as `known` covers their writes. An instance
    /// that has a version in this object or in `other` stays: the two are about to be merged, and the context says which
    /// versions were replaced. Returns whether there were any.
    pub fn forget_actors(&mut self, gone: &[ActorId], known: &CausalContext, other: &Self) -> bool {
        let mut context = std::mem::take(&mut self.context);
        let is_gone = |actor: ActorId| {
            gone.binary_search(&actor).is_ok() && !self.all_dots().chain(other.all_dots()).any(|dot| dot.actor == actor)
        };
        let has_changed = context.forget(is_gone, known);
        self.context = context;
        has_changed
    }

    /// Encodes the object into its canonical envelope (V5), in one buffer of exactly the right size.
    pub fn encode(&self) -> Bytes {
        if let Some(document) = &self.document {
            return envelope::encode_document(self, document);
        }
        let mut siblings: SmallVec<&Sibling, 4> = self.all().collect();
        siblings.sort_unstable_by_key(|s| s.dot);
        envelope::encode(self, &siblings)
    }

    /// Decodes an envelope and checks its version and checksum. Values are slices of `envelope`. An object with one
    /// sibling, at most three context ranges and no user metadata needs no allocation, except that `Bytes` allocates
    /// its reference count at the first clone or slice of a buffer with a single replica.
    pub fn decode(envelope: &Bytes) -> Result<Self, EnvelopeError> {
        envelope::decode(envelope)
    }

    /// Like [`decode`](Self::decode), without verifying the checksum. Only for an envelope that this process already
    /// encoded or decoded. A value about to be replaced is usually not in the CPU caches, and a checksum would read all
    /// of it.
    pub fn decode_verified(envelope: &Bytes) -> Result<Self, EnvelopeError> {
        envelope::decode_verified(envelope)
    }

    /// The digest of an encoded object. Equal states have equal digests; different states collide with a probability of
    /// 2⁻⁶⁴. It is the envelope's own checksum, read but not verified, so it takes a few ns. `None` if the bytes are
    /// too short for an envelope.
    pub fn digest(envelope: &[u8]) -> Option<u64> {
        envelope::checksum_of(envelope)
    }

    /// Returns a summary of the object: each value is replaced by its length (see [`Sibling::summarized_bytes`]), and
    /// metadata that only readers of the value need is removed. Listings use it. The summary of a merge equals the
    /// merge of the summaries.
    #[must_use]
    pub fn summary(self) -> Self {
        self.summary_with(|_| Vec::new())
    }

    /// A [summary](Self::summary) in which a note on each plain value follows its length.
    pub fn summary_with(mut self, note: impl Fn(&[u8]) -> Vec<u8>) -> Self {
        if self.is_document() {
            self.summarize_document();
            return self;
        }
        self.rejoin_duplicates();
        self.siblings.iter_mut().for_each(|version| version.summarize(&note));
        self.set_duplicates_apart();
        self
    }

    /// Siblings and duplicates, in no particular order.
    fn all(&self) -> impl Iterator<Item = &Sibling> {
        self.siblings.iter().chain(&self.duplicates)
    }

    fn all_dots(&self) -> impl Iterator<Item = Dot> {
        self.dots().chain(self.duplicates.iter().map(|s| s.dot))
    }

    fn holds(&self, dot: Dot) -> bool {
        self.all().any(|s| s.dot == dot)
    }

    /// Whether the object has seen this version, and has it no longer.
    fn has_replaced(&self, dot: Dot) -> bool {
        !self.holds(dot) && self.context.contains(dot)
    }
}
