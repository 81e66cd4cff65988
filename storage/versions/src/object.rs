//! Defines the object, which is all that one replica holds of a key, and how writes and merges change it.
//!
//! An object has the key's concurrent versions (its siblings), and a context with the dots of all the writes that it
//! has seen. If the context *covers* a dot, meaning that it contains it, and no sibling has that dot, the version has
//! been replaced. Both basic operations rest on this:
//!
//! - [`Object::update`] applies a client's write at the coordinating replica.
//! - [`Object::merge`] combines the states of two replicas.
//!
//! For example, n1 holds `a` under the dot n1:1, and n2 has replaced it with `b`:
//!
//! ```text
//! n1:      siblings [a at n1:1, c at n3:1]   context {n1:1, n3:1}
//! n2:      siblings [b at n2:1]              context {n1:1, n2:1}
//! merged:  siblings [b at n2:1, c at n3:1]   context {n1:1, n2:1, n3:1}
//! ```
//!
//! The file also computes the contexts that clients get, and chooses the versions that readers see.
//!
//! Three things complicate the basic operations:
//!
//! - A retried request can be applied twice. Its versions have the same write id (0 means none), and are *duplicates*.
//!   Readers get one, which is in `siblings`. An operation first moves the others there too (`rejoin_duplicates`), and
//!   takes them out again at its end (`set_duplicates_apart`).
//! - A plain overwrite (a PUT without a context) must replace every earlier version, but its coordinator may lack some.
//!   The other replicas report these (`ConcurrentValues`), and the coordinator then writes the value again under a
//!   later dot. That is the write's *second round*.
//! - A document stores *entries*, small parts of writes, instead of versions, and has its own merge.

mod cleanup;
mod duplicates;
mod encoding;
mod replacement;

use std::borrow::Cow;
use std::cmp::Ordering;

use bytes::Bytes;
use rondo_simulation::mutant;
use smallvec::SmallVec;

use super::document::Document;
use super::{CausalContext, Conflict, Dot, ETag, Generation, Metadata, Sibling};

/// What a replica knows of concurrent versions that a write did not replace. Usually `None`.
pub type ConcurrentDots = Option<Box<ConcurrentValues>>;

/// The values that a replica keeps beside a write, and that the write's coordinator has never seen.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConcurrentValues {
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
    /// Versions whose request was applied twice, and has its other version in `siblings`. Readers do not get them. They
    /// stay until a write replaces them, or the result of merges would depend on their order (V1).
    duplicates: Vec<Sibling>,
    /// The entries of a [document](super::document). `siblings` then has one version, which is derived from them.
    pub(crate) document: Option<Box<Document>>,
    /// The encoded [receipts](Self::receipts).
    pub(crate) receipts: Option<Bytes>,
}

impl Object {
    /// An object that was never written.
    pub fn empty(generation: Generation) -> Self {
        Self { generation, ..Self::default() }
    }

    /// Makes an object of checked parts: the versions must be sorted by dot, have distinct dots, and be covered by the
    /// context.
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
        self.siblings = version.into_iter().collect();
        self.duplicates = Vec::new();
    }

    /// Applies a client's write (V2). `written` is the new version, and `context` is what the client has seen.
    ///
    /// The new version replaces the siblings that `context` covers, their duplicates, and all tombstones. An expired
    /// version is no tombstone, even without its value: another replica may have renewed it.
    ///
    /// The dot must be new. If it is n1:9, the object's context gets all of n1:1 to n1:9, so the object must contain
    /// every write that the storage instance n1 ever made for this key. An instance that may have lost a write, as in a
    /// crash, must therefore take a new id first.
    pub fn update(&mut self, context: &CausalContext, written: Sibling) {
        self.update_knowing(0, context, written);
    }

    /// Like [`update`](Self::update), but adds only the instance's counters above `after` to the context. It is for a
    /// fallback, which discards its earlier writes once it has delivered them, and so must not mark them as replaced.
    pub(crate) fn update_knowing(&mut self, after: u64, context: &CausalContext, written: Sibling) {
        debug_assert!(!self.context.contains(written.dot) && !context.contains(written.dot), "a dot used twice");
        self.rejoin_duplicates();

        // `is_seen_in`: the context has the version's dot or, for a second round, the dot of the first.
        let seen_versions = self.siblings.iter().filter(|version| version.is_seen_in(context));
        let seen_ids: SmallVec<u64, 1> = seen_versions.map(|version| version.metadata.write_id).collect();
        self.siblings.retain(|version| {
            // If two replicas have applied one request, replace both versions, which have the same write id. Otherwise
            // a client that has read one of them would get the other as a sibling of its own write.
            let write_id = version.metadata.write_id;
            let is_duplicate_of_seen = write_id != 0 && seen_ids.contains(&write_id);

            // A write replaces tombstones, unless it is a second round: an overwrite that its coordinator writes again
            // under a later dot. A delete that came between the two rounds is the later write, and stays.
            let is_old_tombstone = version.is_tombstone() && !written.is_second_round();

            let is_replaced = is_old_tombstone || is_duplicate_of_seen || version.is_seen_in(context);
            !is_replaced
        });

        self.context.join(context);
        self.context.insert_range(after, written.dot);

        let index = self.siblings.partition_point(|version| version.dot < written.dot);
        self.siblings.insert(index, written);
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

    /// Gives a version another TTL, without creating a new version (V9), and returns it.
    ///
    /// The version keeps its own dot. `renewal` is a new dot that is only added to the context, so that the context
    /// shows that something has changed. `after` is as in `update_knowing`, and 0 on a replica. `renewed_us` always
    /// rises, because a merge keeps the copy in which that is higher.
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
        // The generations differ if the bucket has changed its mode. The later one wins outright: a replica that was
        // away still has a row from before, whose value clients must not get.
        match other.generation.cmp(&self.generation) {
            Ordering::Less => return,
            Ordering::Greater => {
                *self = other;
                return;
            }
            Ordering::Equal => {}
        }
        // The merged receipts, or `None` if neither object has any.
        let mut receipts = self.receipts_with(&other);
        if self.is_document() || other.is_document() {
            return self.merge_document(&other, receipts.unwrap_or_default());
        }

        self.merge_siblings(other);
        // The receipts show which dots are duplicates. If one was replaced, the others go too.
        if let Some(receipts) = &mut receipts {
            self.drop_replaced_duplicates(receipts);
            self.set_receipts(receipts);
        }
    }

    fn merge_siblings(&mut self, mut other: Self) {
        self.rejoin_duplicates();
        other.rejoin_duplicates();

        // Remove what the other object has replaced.
        //
        // `survivor` is almost always `None`. Say n1 has applied the requests A and then B, and n2 has applied retries
        // of B and then A. The last write at each replica has replaced the request that the other still holds, so a
        // merge could leave nothing. `survivor` is then the latest version, which is put back below.
        let survivor = self.survivor_of_cycle(&other);
        self.siblings.retain(|version| !other.has_replaced(version.dot));

        // Of a version that both have, the other may have the better copy: it has a renewal that is missing here, or
        // this replica has dropped the value as expired by a clock that may be wrong. Either way, readers would lose a
        // value that is alive.
        for held in &mut self.siblings {
            if let Some(better) = other.siblings.iter().find(|version| version.has_more_than(held)) {
                held.clone_from(better);
            }
        }

        // Add what this object has never seen.
        let other_versions = std::mem::take(&mut other.siblings);
        let unseen = other_versions.into_iter().filter(|version| !self.context.contains(version.dot));
        let count_before = self.siblings.len();
        self.siblings.extend(unseen.chain(survivor));
        if self.siblings.len() > count_before {
            self.siblings.sort_unstable_by_key(|version| version.dot);
        }
        debug_assert!(self.siblings.is_sorted_by(|a, b| a.dot < b.dot), "an object has each version once");

        self.context.join(&other.context);
        self.set_duplicates_apart();
    }

    /// Returns the values here that a write has not seen, so that its coordinator can replace them in a second round.
    ///
    /// Say this replica holds `b`, which has replaced `a`. A coordinator that has missed both overwrites the key with
    /// `c`, and sends its object, `other`. After merging that, this replica holds `b` and `c`, and reports the dots of
    /// `b` and `a`. That of `a` is needed because a third replica may still hold it.
    ///
    /// `None` if there are no such values, or if the written version has itself been replaced here.
    pub fn unseen_by_write(&self, other: &Self) -> ConcurrentDots {
        if self.is_document() {
            // Only coordinators of release 0.2 need a report on a document. They are recognised by a write without a
            // *lineage*, the list of earlier writes that documents have from cluster version 8 on.
            let is_needed = !other.has_lineage() && self.dots().any(|dot| !other.context.contains(dot));
            if !is_needed {
                return None;
            }
            let document = Some(self.encode());
            return Some(Box::new(ConcurrentValues { dots: CausalContext::default(), values: 0, document }));
        }

        // A later write has replaced the overwrite here, so a second round would only bring it back.
        if other.siblings.iter().any(|written| !self.holds(written.dot)) {
            return None;
        }
        if !self.all().any(|version| other.has_missed(version)) {
            return None;
        }

        // The whole context, less the versions that were not missed, leaves the missed ones and all replaced ones.
        let mut dots = self.context.clone();
        for version in self.all().filter(|version| !other.has_missed(version)) {
            dots.remove(version.dot);
        }

        let written_us = other.siblings.iter().map(|written| written.metadata.modified_us).max().unwrap_or(0);
        let shown = self.shown(written_us, Conflict::Siblings);
        let values = shown.filter(|version| other.has_missed(version)).count() as u32;
        Some(Box::new(ConcurrentValues { dots, values, document: None }))
    }

    /// Whether a write has missed `version`, which another replica holds, so that its coordinator must be told. Here
    /// `self` is the coordinator's object, which the caller names `other`.
    fn has_missed(&self, version: &Sibling) -> bool {
        // A tombstone that is older than the write cannot win against it, and so does not matter. `rank` orders
        // versions by their dots' counters, which are roughly times.
        if version.is_tombstone() && self.siblings.iter().any(|own| own.rank() >= version.rank()) {
            return false;
        }
        if self.context.contains(version.dot) {
            return false;
        }

        // Another attempt of the same request is not a concurrent write.
        !self.siblings.iter().any(|own| own.is_duplicate_of(version))
    }

    /// Adds these versions to the context and removes them from the siblings.
    pub fn cover(&mut self, versions: &CausalContext) {
        self.rejoin_duplicates();
        self.siblings.retain(|s| !versions.contains(s.dot));
        self.context.join(versions);
        self.set_duplicates_apart();
    }

    /// The context for the response to the write `dot`, whose client had seen `seen`.
    ///
    /// Normally that is the object's whole context. But if the object has a sibling that the client has not seen, it is
    /// only `seen`, the write and its duplicates (V6). It must not even cover what that sibling has replaced:
    ///
    /// 1. Bob replaces `a` with `b`, and n3 misses that. Ann, who has seen neither, writes `c`.
    /// 2. If her context covered `a`, her next write would remove `a` from n3.
    /// 3. Readers at n3 would get neither `a` nor `b`.
    ///
    /// `fitted` cuts the context to the size of the `Rondo-Context` header, and keeps `dot`.
    pub fn answer_context(&self, seen: &CausalContext, dot: Dot) -> CausalContext {
        // The usual case: the write is the only version.
        if self.all().all(|version| version.dot == dot) {
            return self.context.clone().fitted([dot]);
        }

        let mut context = seen.clone();
        // If the request was applied twice, these are the dots of its other versions.
        for attempt in self.attempts_of(dot) {
            context.insert(attempt);
        }
        context.insert(dot);

        let all_dots = self.all().map(|version| version.dot);
        let unseen: SmallVec<Dot, 2> = all_dots.filter(|dot| !context.contains(*dot)).collect();

        if mutant("answers with what others replaced") {
            context.join(&self.context);
            for unseen_dot in unseen {
                context.remove(unseen_dot);
            }
            return context.fitted([dot]);
        }

        if unseen.is_empty() {
            context.join(&self.context);
        } else {
            // The context keeps only what the client has seen. If that client never reads, it gains a range of dots
            // with each write. `thin_out` drops old ranges, which at worst leaves an extra sibling at a stale replica.
            context.thin_out();
        }
        context.fitted([dot])
    }

    /// The context for a client that got all versions of the object, cut to the size of the `Rondo-Context` header. The
    /// ranges that cover the versions are kept first, so that the client's next write replaces them.
    pub fn seen(&self) -> Cow<'_, CausalContext> {
        self.seen_after(None)
    }

    /// Like [`seen`](Self::seen), for a client that has sent the context `earlier`.
    ///
    /// `earlier` matters only for a document that has expired and was then written again. A reader does not get the
    /// expired fields, so its context normally leaves them out. But they come back if another replica turns out to have
    /// renewed them. If this client had read them before they expired, its next write must still replace them (D1).
    pub fn seen_after(&self, earlier: Option<&CausalContext>) -> Cow<'_, CausalContext> {
        // If a document has expired and was written again, use the context of the writes since then.
        if let Some(mut context) = self.context_of_last_life() {
            if let Some(earlier) = earlier {
                context.join(&self.context.shared_with(earlier));
            }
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
        let last_writer = match conflict {
            Conflict::Siblings | Conflict::Merge => None,
            Conflict::Lww => self.siblings.iter().max_by_key(|version| version.timestamp()).map(|version| version.dot),
        };

        self.live(now_us).filter(move |version| match last_writer {
            Some(winner) => version.dot == winner,
            // Rarely, one sibling `hides` another that was written at nearly the same time. Of two plain overwrites,
            // the later hides the earlier. An overwrite or a delete also hides a value that a restore has put back.
            None => !self.siblings.iter().any(|other| other.hides(version)),
        })
    }

    /// The ETag of the [shown](Self::shown) versions, or `None` if there are none. It is made of their *names*. A
    /// version's name is its dot, except that a register's version keeps its first dot if a new leader writes it again.
    pub fn etag(&self, now_us: u64, conflict: Conflict) -> Option<ETag> {
        ETag::of(self.shown(now_us, conflict).map(Sibling::name))
    }

    /// The latest version with this write id, including duplicates that readers do not get.
    pub fn written_as(&self, write_id: u64) -> Option<&Sibling> {
        if write_id == 0 {
            return None;
        }
        self.all().filter(|version| version.metadata.write_id == write_id).max_by_key(|version| version.rank())
    }

    /// Returns true if a request with the same `Idempotency-Key` wrote different content here.
    pub(crate) fn reuses_write_id(&self, write_id: u64) -> bool {
        let mut stored_ids = self.all().map(|version| version.metadata.write_id);
        stored_ids.any(|stored_id| stored_id != write_id && Metadata::is_same_request(stored_id, write_id))
    }

    /// The dots of the siblings, including tombstones, or those of a document's entries.
    pub fn dots(&self) -> impl Iterator<Item = Dot> + '_ {
        let plain_versions: &[Sibling] = if self.is_document() { &[] } else { &self.siblings };
        let entry_dots = self.document.iter().flat_map(|document| document.dots());
        plain_versions.iter().map(|version| version.dot).chain(entry_dots)
    }

    /// Returns true if merging `other` would change nothing.
    pub fn dominates(&self, other: &Self) -> bool {
        self.dominates_if(other, || self.has_receipts_of(other))
    }

    /// Like [`dominates`](Self::dominates), where a write has made this object from the row `base`, and has kept its
    /// receipts. This skips the comparison of the receipts, which is most of the work of a merge.
    pub(crate) fn dominates_its_base(&self, base: &Self) -> bool {
        self.dominates_if(base, || {
            debug_assert!(self.has_receipts_of(base), "a write names its base only if it includes its receipts");
            true
        })
    }

    /// `has_receipts` tells whether this object's receipts include those of `other`.
    #[inline]
    fn dominates_if(&self, other: &Self, has_receipts: impl FnOnce() -> bool) -> bool {
        if self.generation != other.generation {
            return self.generation > other.generation;
        }
        if !self.context.covers(&other.context) || !has_receipts() {
            return false;
        }

        if self.is_document() || other.is_document() {
            // A merge would change this document only if `other` has replaced an entry that is still here.
            return !self.has_replaced_entries(&other.context, other);
        }

        // The other object has no new writes, but it may still have replaced a version, or have a better copy of one.
        let has_better_copy = |version: &Sibling| other.all().any(|copy| copy.has_more_than(version));
        !self.all().any(|version| other.has_replaced(version.dot) || has_better_copy(version))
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

    /// The times at which values of this object expire or have expired, in µs since 1970.
    pub fn expiries_us(&self) -> impl Iterator<Item = u64> + '_ {
        self.all().filter(|s| s.value.is_some() && s.metadata.expires_us != 0).map(|s| s.metadata.expires_us)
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
