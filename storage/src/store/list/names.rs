//! Walks through the sorted rows that tell a listing which objects to read, in ascending or descending order.
//!
//! These rows are in [`Keyspace::Names`], and their row keys are called *names*. A name consists of a prefix and a
//! *position*:
//!
//! - For a plain listing, the prefix is the bucket, and the position is a key that has a value.
//! - For a query, the name is an entry of a secondary index. The prefix identifies the index and ends with a *stem*,
//!   the values of the fields that the query fixes. The position has the values of the other fields, and the key.
//!
//! Take an index on `/status` and `/created`, and a query for the status "new" or "open". It has two ranges of names,
//! one for each stem (the encoding is simplified here):
//!
//! ```text
//! prefix of the index   stem    position
//! orders by_status      new     2024-01-05 order-7
//! orders by_status      open    2024-01-03 order-4
//! ```
//!
//! A `RangeScan` reads one range. [`MergedRanges`] merges them by position, so `order-4` comes first. A plain listing
//! has only one range. `list.rs` takes the positions one at a time to fill a page, which is called a *walk*.
//!
//! Rarely, a walk *stops* early. After a million keys were deleted, say, the engine would have to pass all their
//! removed names to find the next key. At `EXAMINED_MAX` names, the walk says how far it has come, and the next page
//! continues there.
//!
//! A walk can *jump* past the rest of a *folder*: the keys that are equal up to the listing's delimiter, which the
//! client sees as one item.

use bytes::Bytes;

use super::ListRange;
use crate::engine::{Damage, Engine, EngineError, Keyspace, Order};
use crate::index::Neighbours;
use crate::store::IndexId;

/// The number of names in the first scan of the engine, and in the first scan after a jump. It is small, because the
/// next jump may make the rest useless.
const SCAN_NAMES_MIN: usize = 4;
/// Each further scan reads this many times more names, up to [`SCAN_NAMES_MAX`].
const SCAN_GROWTH: usize = 4;
const SCAN_NAMES_MAX: usize = 1_024;
/// The maximum number of names examined in one range, including removed names and index entries that are skipped. These
/// take little time, since their objects are not read.
const EXAMINED_MAX: usize = 256 << 10;

/// The next thing that a walk meets.
#[derive(PartialEq, Eq)]
pub(super) enum WalkStep {
    /// A key with a value, or a position in an index.
    Position(String),
    /// The walk has examined as many names as it may. It has covered everything up to this position.
    Stopped(String),
    End,
}

/// The positions in all ranges of a listing, merged.
pub(super) struct MergedRanges<'a> {
    order: Order,
    ranges: Vec<MergedRange<'a>>,
}

/// One input of the merge.
struct MergedRange<'a> {
    names: RangeScan<'a>,
    /// The range's next step, if that has been read and not yet returned.
    peeked: Option<WalkStep>,
}

impl<'a> MergedRanges<'a> {
    pub(super) fn new(engine: &'a dyn Engine, listing: &ListRange) -> Self {
        let selection = &listing.selection;
        let order = selection.order;
        let mut walk = Self { order, ranges: Vec::new() };

        if let Some(search) = &selection.search {
            // A query. In an index of groups, the group's entries have a further prefix. `search.ranges` are the ranges
            // of positions that match, and are the same under each stem.
            let index = IndexId { bucket: listing.bucket.clone(), fields: search.fields.clone() };
            let prefix = [index.prefix(), IndexId::group_prefix(selection.group(&listing.bucket))].concat();
            for stem in &search.stems {
                for (from, to) in &search.ranges {
                    walk.add_range(RangeScan::new(engine, order, &prefix, stem, from, to), listing);
                }
            }
        } else {
            // A plain listing. Its names are the bucket, a zero byte, and the key.
            let prefix = [listing.bucket.as_bytes(), &[0]].concat();
            let from = selection.prefix.as_bytes();
            // UTF-8 never contains the byte 0xff, so this end is above every key with the listing's prefix.
            let to = [from, &[0xff]].concat();
            walk.add_range(RangeScan::new(engine, order, &prefix, "", from, &to), listing);
        }
        walk
    }

    /// Adds a range, without the positions that precede this page or follow the end of the listing.
    fn add_range(&mut self, mut names: RangeScan<'a>, listing: &ListRange) {
        if let Some(after) = &listing.after {
            names.keep_after(&names.name_of(after), self.order);
        }
        // "After `end` in the opposite order" keeps the names before `end`.
        if let Some(end) = &listing.selection.end {
            names.keep_after(&names.name_of(end), self.order.reversed());
        }
        self.ranges.push(MergedRange { names, peeked: None });
    }

    /// Whether the engine has damage in one of the ranges, so that names may be missing.
    pub(super) fn is_damaged(&self) -> bool {
        self.ranges.iter().any(|range| range.names.is_damaged())
    }

    /// Returns the next step of the merged ranges, and scans the engine if necessary.
    pub(super) fn next(&mut self) -> Result<WalkStep, EngineError> {
        for range in &mut self.ranges {
            if range.peeked.is_none() {
                range.peeked = Some(range.names.next()?);
            }
        }

        let Some(step) = self.take_first() else { return Ok(WalkStep::End) };

        // An array can put a key at the same position under two stems, for example with the status `["new","open"]`.
        // The walk returns it only once.
        for range in &mut self.ranges {
            if range.peeked.as_ref() == Some(&step) {
                range.peeked = None;
            }
        }
        Ok(step)
    }

    /// Takes the peeked step that comes first. `None` if all ranges have ended.
    fn take_first(&mut self) -> Option<WalkStep> {
        let candidates = self.ranges.iter().enumerate().filter_map(|(index, range)| match range.peeked.as_ref()? {
            WalkStep::Position(position) => Some((index, position, false)),
            WalkStep::Stopped(position) => Some((index, position, true)),
            WalkStep::End => None,
        });

        // The `bool` says whether the step is a stop. If one range has stopped at `k` and another has a name at `k`,
        // the name must come first, because the stop makes the next page begin after `k`.
        let (first, ..) = candidates.min_by(|(_, one, one_is_stop), (_, other, other_is_stop)| {
            self.order.compare(*one, *other).then(one_is_stop.cmp(other_is_stop))
        })?;
        self.ranges[first].peeked.take()
    }

    /// Tells the walk that at least this many positions will be taken, so that it need not begin with a small scan.
    pub(super) fn expect_at_least(&mut self, count: usize) {
        let per_range = count / self.ranges.len().max(1);
        for range in &mut self.ranges {
            range.names.scan_size = per_range.clamp(SCAN_NAMES_MIN, SCAN_NAMES_MAX);
        }
    }

    /// The next positions in order, as far as they have been scanned already.
    pub(super) fn upcoming(&self) -> Vec<&str> {
        let mut positions = Vec::new();
        for MergedRange { names, peeked } in &self.ranges {
            if let Some(WalkStep::Position(position)) = peeked {
                positions.push(position.as_str());
            }
            positions.extend(names.scanned.iter().rev().filter_map(|name| names.position_in(name)));
        }

        positions.sort_by(|one, other| self.order.compare(one, other));
        positions
    }

    /// Skips all positions up to and including this key, to leave a folder. No peeked step needs to be dropped, because
    /// only a listing with a single range has folders, and that range's step has just been returned.
    pub(super) fn jump_past(&mut self, key: &str) {
        for range in &mut self.ranges {
            range.names.jump_past(key);
        }
    }
}

/// Reads the names of one range from the engine, in batches of growing size.
struct RangeScan<'a> {
    engine: &'a dyn Engine,
    order: Order,
    /// What precedes the position in each name, including the stem.
    prefix: Vec<u8>,
    /// The length of the index's prefix, without the stem. The values of the indexed fields, the *terms*, begin there.
    terms_offset: usize,
    /// The start and the exclusive end of the whole range, over all pages.
    whole_range: [Vec<u8>; 2],
    /// The start of the names that no scan has reached yet.
    from: Vec<u8>,
    /// The exclusive end of the names that no scan has reached yet.
    to: Vec<u8>,
    /// Names that were scanned and not returned yet. The next one is the last element.
    scanned: Vec<Bytes>,
    /// The name at which the last scan reached [`EXAMINED_MAX`]. It is reported once `scanned` is used up.
    stopped_at: Option<Bytes>,
    /// The number of names that the next scan asks for.
    scan_size: usize,
    /// The number of names examined so far, in all scans.
    examined: usize,
}

impl<'a> RangeScan<'a> {
    /// `from` and `to` are positions, and `to` is exclusive. `stem` is empty for a plain listing.
    fn new(engine: &'a dyn Engine, order: Order, prefix: &[u8], stem: &str, from: &[u8], to: &[u8]) -> Self {
        let terms_offset = prefix.len();
        let prefix = [prefix, stem.as_bytes()].concat();
        let from = [&prefix, from].concat();
        let to = [&prefix, to].concat();

        Self {
            engine,
            order,
            prefix,
            terms_offset,
            whole_range: [from.clone(), to.clone()],
            from,
            to,
            scanned: Vec::new(),
            stopped_at: None,
            scan_size: SCAN_NAMES_MIN,
            examined: 0,
        }
    }

    fn is_damaged(&self) -> bool {
        // The damaged rows are those from `first` to `last`, inclusive. Without a `last`, the damage has no upper end.
        let overlaps = |damage: &Damage| {
            damage.keyspace == Keyspace::Names
                && *damage.first < *self.to
                && damage.last.as_ref().is_none_or(|last| *self.from <= **last)
        };
        self.engine.damage().iter().any(overlaps)
    }

    fn next(&mut self) -> Result<WalkStep, EngineError> {
        loop {
            while let Some(name) = self.scanned.pop() {
                if let Some(position) = self.position_in(&name) {
                    return Ok(WalkStep::Position(position.to_owned()));
                }
            }

            if let Some(name) = self.stopped_at.take()
                && let Some(position) = self.position_in(&name)
            {
                return Ok(WalkStep::Stopped(position.to_owned()));
            }

            if self.from >= self.to {
                return Ok(WalkStep::End);
            }
            self.scan()?;
        }
    }

    fn jump_past(&mut self, key: &str) {
        let order = self.order;
        let target = self.name_of(key);

        let is_passed = |name: &mut Bytes| order.compare(&name[..], &target).is_le();
        while self.scanned.pop_if(is_passed).is_some() {}
        self.stopped_at.take_if(is_passed);

        if self.scanned.is_empty() {
            self.scan_size = SCAN_NAMES_MIN;
        }
        self.keep_after(&target, order);
    }

    /// Reads the next batch of names into `scanned`.
    fn scan(&mut self) -> Result<(), EngineError> {
        let order = self.order;
        let examined_max = EXAMINED_MAX.saturating_sub(self.examined);
        let batch =
            self.engine.scan_part(Keyspace::Names, &self.from, &self.to, order, self.scan_size, examined_max)?;
        self.examined += batch.examined;

        // The next scan begins after the last name that this one has examined. That is the engine's `stopped_at` if the
        // limit has cut the scan short, and otherwise the last row.
        let last_name = batch.rows.last().map(|(name, _)| name);
        match batch.stopped_at.as_ref().or(last_name) {
            Some(reached) => self.keep_after(reached, order),
            // The range is exhausted. An empty `to` is not above any `from`.
            None => self.to.clear(),
        }

        // Rare: the limit is reached exactly at the batch's last row, so the engine reports no stop. If that row is
        // returned, it tells the caller how far the walk has come. But if it is filtered out below, nothing would, so
        // the walk reports a stop at that row.
        self.stopped_at = batch.stopped_at;
        if self.stopped_at.is_none()
            && self.examined >= EXAMINED_MAX
            && let Some((name, value)) = batch.rows.last()
            && self.follows_earlier_entry(name, value)
        {
            self.stopped_at = Some(name.clone());
        }

        let kept = batch.rows.into_iter().rev().filter(|(name, value)| !self.follows_earlier_entry(name, value));
        self.scanned = kept.map(|(name, _)| name).collect();
        self.scan_size = SCAN_NAMES_MAX.min(SCAN_GROWTH * self.scan_size);
        Ok(())
    }

    /// Whether this is an index entry whose key has an earlier entry in the whole range.
    ///
    /// An array gives a key one entry for each item: `[3,5]` has entries at 3 and at 5. A query for 1 to 9 returns the
    /// key at 3, and skips the entry at 5, so it reads the row about once (X6).
    fn follows_earlier_entry(&self, name: &[u8], value: &[u8]) -> bool {
        let whole_range = self.whole_range.each_ref().map(Vec::as_slice);
        // The entry's value names its *neighbours*, the previous and the next entry of the same version: 3 for the
        // entry at 5. A name of a plain listing has none.
        Neighbours::decode(value).has_earlier_in_range((name, self.terms_offset), whole_range, self.order)
    }

    /// Narrows the unscanned names to those that follow `name` in the given order.
    fn keep_after(&mut self, name: &[u8], order: Order) {
        match order {
            // Appending a zero byte gives the smallest name above `name`.
            Order::Ascending if *name >= *self.from => self.from = [name, &[0]].concat(),
            Order::Descending if *name < *self.to => self.to = name.to_vec(),
            Order::Ascending | Order::Descending => {}
        }
    }

    fn position_in<'n>(&self, name: &'n [u8]) -> Option<&'n str> {
        std::str::from_utf8(name.get(self.prefix.len()..)?).ok()
    }

    fn name_of(&self, position: &str) -> Vec<u8> {
        [&self.prefix, position.as_bytes()].concat()
    }
}
