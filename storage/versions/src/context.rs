//! Causal contexts: the set of writes that a client or an object has seen, as a version vector with gaps.
//!
//! A write is identified by its dot: an actor (the storage instance that wrote it) and a counter, which is close to the
//! time of the write in µs. A context *covers* the dots that it contains, and stores them as ranges of each actor's
//! counters.
//!
//! The papers on dotted version vectors use a vector and single dots beyond it. Both are ranges too: an entry (a, c) of
//! the vector is the range 1..=c, and a dot is the range of its own counter. But ranges can also express "everything
//! except one unseen sibling" in two entries, whereas a vector plus dots would grow with every write of a client that
//! never reads (`docs/internals/versions.md#dotted-version-vectors`).
//!
//! A `Range` excludes its lower bound. A context with the counters 1, 2, 3 and 7 of the actor A has two ranges:
//!
//! ```text
//! { actor: A, after: 0, upto: 3 }   { actor: A, after: 6, upto: 7 }
//! ```
//!
//! Most queries begin with `range_at`, which finds the actor's first range that ends at or above a counter, and then
//! check where that range begins. For the counter 5 it finds the second range, whose `after` shows that 5 is not
//! covered.
//!
//! Clients get a context in a *token*, the text of the `Rondo-Context` header, whose size is limited. `fitted` and
//! `thin_out` keep a client's context small by leaving out ranges.

use bytes::Bytes;
use smallvec::SmallVec;

use super::wire::{self, Length, Reader};
use super::{ActorId, ContextTokens, Dot, EnvelopeError};

/// The counters `after < counter <= upto` of one actor. Never empty.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Range {
    pub(crate) actor: ActorId,
    pub(crate) after: u64,
    pub(crate) upto: u64,
}

impl Range {
    /// The range of one dot. `None` for counter 0, which no write has.
    fn of(dot: Dot) -> Option<Self> {
        let after = dot.counter.checked_sub(1)?;
        Some(Self { actor: dot.actor, after, upto: dot.counter })
    }

    /// Returns true if the ranges overlap or are adjacent, so that they form one range.
    fn touches(&self, other: &Self) -> bool {
        self.actor == other.actor && self.after <= other.upto && other.after <= self.upto
    }
}

/// A set of dots, stored as ranges. The ranges are sorted by actor and counter, are not empty, and do not overlap or
/// touch. Equal sets are therefore equal values and have equal bytes (V5).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CausalContext {
    ranges: SmallVec<Range, 3>,
}

impl CausalContext {
    /// The maximum number of ranges that a decoder accepts. A row above the limit would be unreadable, so the limit is
    /// set out of reach. A context has one range per actor, plus one per gap for an unseen sibling. Each unclean stop
    /// makes a new actor, so the limit allows one such stop a minute for two years.
    pub const RANGES_MAX: usize = 1 << 20;

    /// Returns true if the context covers this write. O(log n), without allocation.
    pub fn contains(&self, dot: Dot) -> bool {
        self.range_at(dot.actor, dot.counter).is_some_and(|range| range.after < dot.counter)
    }

    /// Returns true if the context covers everything that `other` covers.
    pub fn covers(&self, other: &Self) -> bool {
        other.ranges.iter().all(|range| self.covers_range(range))
    }

    /// Returns true if the context covers any counter of `last.actor` in `first..=last.counter`.
    pub(crate) fn has_any(&self, first: u64, last: Dot) -> bool {
        first <= last.counter && self.range_at(last.actor, first).is_some_and(|range| range.after < last.counter)
    }

    fn covers_range(&self, range: &Range) -> bool {
        self.range_at(range.actor, range.upto).is_some_and(|held| held.after <= range.after)
    }

    /// Adds one dot, without the counters below it.
    pub fn insert(&mut self, dot: Dot) {
        if let Some(range) = Range::of(dot) {
            self.add(range);
        }
    }

    /// Adds a dot and every counter between `after` and the dot. The caller must know all writes of the actor in that
    /// range: a write that is covered but was never seen is dropped when it arrives.
    pub fn insert_range(&mut self, after: u64, dot: Dot) {
        if after < dot.counter {
            self.add(Range { actor: dot.actor, after, upto: dot.counter });
        }
    }

    /// Removes one dot and nothing else.
    pub(crate) fn remove(&mut self, dot: Dot) {
        if let Some(range) = Range::of(dot) {
            self.cut(range);
        }
    }

    /// Removes everything that `other` covers.
    pub(crate) fn subtract(&mut self, other: &Self) {
        for range in &other.ranges {
            self.cut(*range);
        }
    }

    /// The writes that both contexts cover.
    pub(crate) fn shared_with(&self, other: &Self) -> Self {
        let mut only_here = self.clone();
        only_here.subtract(other);

        let mut shared = self.clone();
        shared.subtract(&only_here);
        shared
    }

    /// Removes the counters in `gap`. Each range that overlaps it is replaced by its parts below and above the gap.
    fn cut(&mut self, gap: Range) {
        while let Some(&overlapping) = self.range_at(gap.actor, gap.after + 1)
            && overlapping.after < gap.upto
        {
            let below = Range { upto: gap.after, ..overlapping };
            let above = Range { after: gap.upto, ..overlapping };
            let rest = [below, above].into_iter().filter(|range| range.after < range.upto);

            let index = self.position(gap.actor, gap.after + 1);
            self.ranges.splice(index..=index, rest);
        }
    }

    /// The part of the context whose counters are higher than `counter`.
    pub(crate) fn above(&self, counter: u64) -> Self {
        let ranges = self.ranges.iter().map(|range| Range { after: range.after.max(counter), ..*range });
        Self { ranges: ranges.filter(|range| range.after < range.upto).collect() }
    }

    /// Adds everything that `other` covers.
    pub fn join(&mut self, other: &Self) {
        for range in &other.ranges {
            self.add(*range);
        }
    }

    /// The highest counter of an actor, or 0 if the context has none.
    pub fn highest(&self, actor: ActorId) -> u64 {
        let end = self.ranges.partition_point(|range| range.actor <= actor);
        match self.ranges[..end].last() {
            Some(range) if range.actor == actor => range.upto,
            _ => 0,
        }
    }

    /// Returns true if the context covers a dot of any actor that ranks above this one: by counter, then by actor.
    pub fn is_above(&self, dot: Dot) -> bool {
        self.actors().any(|(actor, counter)| (counter, actor) > (dot.counter, dot.actor))
    }

    /// Returns true if the context covers nothing.
    pub fn is_empty(&self) -> bool {
        self.ranges.is_empty()
    }

    /// The number of ranges, a measure of the context's size.
    pub fn len(&self) -> usize {
        self.ranges.len()
    }

    /// The number of actors.
    pub fn actor_count(&self) -> usize {
        self.ranges.chunk_by(|a, b| a.actor == b.actor).count()
    }

    /// The highest counter of each actor, in the order of the actors.
    pub fn actors(&self) -> impl Iterator<Item = (ActorId, u64)> + '_ {
        let last = |ranges: &[Range]| ranges.last().map(|range| (range.actor, range.upto));
        self.ranges.chunk_by(|a, b| a.actor == b.actor).filter_map(last)
    }

    /// Keeps only the writes of these actors.
    pub fn keep_actors(&mut self, is_kept: impl Fn(ActorId) -> bool) {
        self.ranges.retain(|range| is_kept(range.actor));
    }

    /// Removes the beginning of each range, as far as `known` covers it. Callers use it to drop the writes that every
    /// replica has seen. Unlike `subtract`, it splits no range, so the context never grows.
    ///
    /// For example, if `known` covers the counters 1 to 5, the range 3 to 9 becomes 6 to 9. The range 3 to 9 stays as
    /// it is if `known` covers only 5 to 7.
    pub(crate) fn settle(&mut self, known: &Self) {
        for range in &mut self.ranges {
            if let Some(covering) = known.range_at(range.actor, range.after + 1)
                && covering.after <= range.after
            {
                range.after = covering.upto;
            }
        }
        self.ranges.retain(|range| range.after < range.upto);
    }

    /// Removes the ranges of retired actors (`is_gone`), but only those that `known` covers completely. Returns whether
    /// any was removed.
    pub(crate) fn forget(&mut self, is_gone: impl Fn(ActorId) -> bool, known: &Self) -> bool {
        let before = self.ranges.len();
        self.ranges.retain(|range| !(is_gone(range.actor) && known.covers_range(range)));
        self.ranges.len() < before
    }

    /// Appends the canonical bytes, which [`decode`](Self::decode) reads. They have no end marker.
    pub fn encode_into(&self, buffer: &mut Vec<u8>) {
        wire::put_context(buffer, self);
    }

    /// The number of bytes that [`encode_into`](Self::encode_into) appends.
    pub fn encoded_len(&self) -> usize {
        let mut length = Length::default();
        wire::put_context(&mut length, self);
        length.0
    }

    /// Decodes exactly what [`encode_into`](Self::encode_into) writes. Any other encoding is an error: two encodings of
    /// one set would give one state two digests.
    pub fn decode(bytes: &[u8]) -> Result<Self, EnvelopeError> {
        let mut reader = Reader::new(bytes);
        let context = wire::read_context(&mut reader)?;
        reader.end()?;
        Ok(context)
    }

    /// Returns true if a client's token can hold the whole context.
    pub(crate) fn fits(&self) -> bool {
        self.encoded_len() <= ContextTokens::CONTEXT_BYTES_MAX
    }

    /// Drops ranges until the context fits into a client's token. It keeps the ranges that cover the dots in `first`
    /// before all others, and then the newest. The client then counts as having seen less, which can leave an extra
    /// sibling but never loses a write.
    pub(crate) fn fitted(self, first: impl IntoIterator<Item = Dot>) -> Self {
        if self.fits() {
            return self;
        }

        let first: Self = first.into_iter().collect();
        let is_preferred = |range: &Range| first.has_any_in(range);
        let mut by_priority = self.ranges;
        by_priority.sort_by_key(|range| std::cmp::Reverse((is_preferred(range), range.upto, range.actor)));

        // Search for the highest number of ranges that fits. It is always between `low` and `high`.
        let mut low = 0;
        let mut high = by_priority.len();
        while low < high {
            let middle = (low + high).div_ceil(2);
            if Self::of_unsorted(&by_priority[..middle]).fits() {
                low = middle;
            } else {
                high = middle - 1;
            }
        }
        Self::of_unsorted(&by_priority[..low])
    }

    /// Returns true if the context covers any counter in this range.
    fn has_any_in(&self, range: &Range) -> bool {
        self.range_at(range.actor, range.after + 1).is_some_and(|held| held.after < range.upto)
    }

    /// Makes a context of some of another context's ranges, which may be in any order.
    fn of_unsorted(ranges: &[Range]) -> Self {
        let mut context = Self { ranges: ranges.into() };
        context.ranges.sort_by_key(|range| (range.actor, range.after));
        context
    }

    /// Keeps only the first range of each actor, and its latest 64.
    ///
    /// A client that never reads gains a range whenever another client has written between two of its writes. Leaving
    /// out the old ranges matters only at a replica that has missed all the later writes. That replica then shows an
    /// extra sibling until it is repaired.
    pub(crate) fn thin_out(&mut self) {
        const LATEST_KEPT: usize = 64;

        let by_actor = self.ranges.chunk_by(|a, b| a.actor == b.actor);
        let kept = by_actor.flat_map(|ranges| {
            let latest_start = ranges.len().saturating_sub(LATEST_KEPT).max(1);
            ranges[..1].iter().chain(&ranges[latest_start..])
        });
        self.ranges = kept.copied().collect();
    }

    pub(crate) fn ranges(&self) -> &[Range] {
        &self.ranges
    }

    /// Appends a range at the end. Only for decoders, which check the order.
    pub(crate) fn push(&mut self, range: Range) {
        debug_assert!(range.after < range.upto && self.ranges.last().is_none_or(|last| !last.touches(&range)));
        self.ranges.push(range);
    }

    /// The index of the actor's first range that ends at or above the counter.
    fn position(&self, actor: ActorId, counter: u64) -> usize {
        self.ranges.partition_point(|range| (range.actor, range.upto) < (actor, counter))
    }

    /// The actor's first range that ends at or above the counter. It may begin above the counter too.
    fn range_at(&self, actor: ActorId, counter: u64) -> Option<&Range> {
        self.ranges.get(self.position(actor, counter)).filter(|range| range.actor == actor)
    }

    /// Adds one range and joins it with the ranges that it touches.
    fn add(&mut self, mut range: Range) {
        let start = self.position(range.actor, range.after);
        let touched = self.ranges[start..].iter().take_while(|held| held.touches(&range)).count();
        if touched == 0 {
            self.ranges.insert(start, range);
            return;
        }

        // The first touched range grows to span all of them, and the others are removed.
        let last = start + touched - 1;
        range.after = range.after.min(self.ranges[start].after);
        range.upto = range.upto.max(self.ranges[last].upto);
        self.ranges[start] = range;
        self.ranges.drain(start + 1..=last);
    }
}

/// Collects single dots into a context.
impl FromIterator<Dot> for CausalContext {
    fn from_iter<I: IntoIterator<Item = Dot>>(dots: I) -> Self {
        let mut context = Self::default();
        for dot in dots {
            context.insert(dot);
        }
        context
    }
}

/// The canonical bytes.
impl From<&CausalContext> for Bytes {
    fn from(context: &CausalContext) -> Self {
        let mut buffer = Vec::with_capacity(context.encoded_len());
        context.encode_into(&mut buffer);
        Self::from(buffer)
    }
}
