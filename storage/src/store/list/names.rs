//! A walk through the index of names, in either order, that can leave a folder without reading the rest of it. A search walks
//! through several ranges of an index at once.

use bytes::Bytes;

use super::ListRange;
use crate::engine::{Damage, Engine, EngineError, Keyspace, Order};
use crate::index::Neighbours;
use crate::store::IndexId;

/// The number of names in the first scan of the engine, and in the first one after a jump.
const NAMES_AT_FIRST: usize = 4;
/// Each further scan has this many times more, up to `NAMES_AT_ONCE`.
const GROWTH: usize = 4;
const NAMES_AT_ONCE: usize = 1_024;
/// The maximum number of names examined in one range, including those of deleted keys and entries that are no positions. They take little time, since their
/// objects are not read.
const EXAMINED_MAX: usize = 256 << 10;

/// The next thing that a walk meets.
#[derive(PartialEq, Eq)]
pub(super) enum Step {
    /// A key with a value, or a position in an index.
    Key(String),
    /// The walk has examined as many names as it may. It has covered all up to this key.
    Stopped(String),
    End,
}

/// The names of all ranges of a listing, merged.
pub(super) struct Walk<'a> {
    order: Order,
    /// Each range, with its next step if that was read already.
    parts: Vec<(Names<'a>, Option<Step>)>,
}

impl<'a> Walk<'a> {
    pub(super) fn new(engine: &'a dyn Engine, range: &ListRange) -> Self {
        let (selection, mut parts) = (&range.selection, Vec::new());
        let mut add = |head: &[u8], stem: &str, from: &[u8], to: &[u8]| {
            let mut names = Names::new(engine, selection.order, (head, stem), from, to);
            range.after.iter().for_each(|after| names.narrow(selection.order, &names.name(after)));
            selection.end.iter().for_each(|end| names.narrow(selection.order.reversed(), &names.name(end)));
            parts.push((names, None));
        };
        if let Some(search) = &selection.search {
            let head = IndexId { bucket: range.bucket.clone(), fields: search.fields.clone() }.head();
            let head = [head, IndexId::part_of(selection.group(&range.bucket))].concat();
            for stem in &search.stems {
                search.ranges.iter().for_each(|(from, to)| add(&head, stem, from, to));
            }
        } else {
            // UTF-8 never contains the byte 0xff, so this end is above every key with the prefix.
            let prefix = selection.prefix.as_bytes();
            add(&[range.bucket.as_bytes(), &[0]].concat(), "", prefix, &[prefix, &[0xff]].concat());
        }
        Self { order: selection.order, parts }
    }

    /// Returns true if names in the ranges may be lost.
    pub(super) fn may_lack_some(&self) -> bool {
        self.parts.iter().any(|(names, _)| names.may_lack_some())
    }

    pub(super) fn next(&mut self) -> Result<Step, EngineError> {
        for (names, next) in self.parts.iter_mut().filter(|(_, next)| next.is_none()) {
            *next = Some(names.next()?);
        }
        let waiting = self.parts.iter().enumerate().filter_map(|(place, (_, next))| match next.as_ref()? {
            Step::Key(key) => Some((key, false, place)),
            Step::Stopped(key) => Some((key, true, place)),
            Step::End => None,
        });
        let first = waiting.min_by(|one, other| self.order.compare(one.0, other.0).then(one.1.cmp(&other.1)));
        let Some(step) = first.map(|(.., place)| place).and_then(|place| self.parts[place].1.take()) else {
            return Ok(Step::End);
        };
        // An array can put a key at the same position under two stems.
        self.parts.iter_mut().for_each(|(_, next)| drop(next.take_if(|next| *next == step)));
        Ok(step)
    }

    /// Tells the walk that at least this many names will be taken, so that it need not begin with a small scan.
    pub(super) fn expect(&mut self, count: usize) {
        let share = count / self.parts.len().max(1);
        for (names, _) in &mut self.parts {
            names.at_once = share.clamp(NAMES_AT_FIRST, NAMES_AT_ONCE);
        }
    }

    /// The next keys in order, as far as they have been scanned already.
    pub(super) fn upcoming(&self) -> Vec<&str> {
        let mut keys = Vec::new();
        for (names, next) in &self.parts {
            if let Some(Step::Key(key)) = next {
                keys.push(key.as_str());
            }
            keys.extend(names.scanned.iter().rev().filter_map(|name| names.key_of(name)));
        }

        keys.sort_by(|one, other| self.order.compare(one, other));
        keys
    }

    /// Goes on after this key. Only a listing with one range has folders, so no step is waiting.
    pub(super) fn jump(&mut self, after: &str) {
        self.parts.iter_mut().for_each(|(names, _)| names.jump(after));
    }
}

/// The names of one range.
struct Names<'a> {
    engine: &'a dyn Engine,
    order: Order,
    /// What precedes the key in each name.
    head: Vec<u8>,
    /// The place in it at which the terms of an entry begin.
    terms_at: usize,
    /// The whole range, on all pages.
    range: [Vec<u8>; 2],
    /// The names that no scan has reached yet. `to` is exclusive.
    from: Vec<u8>,
    to: Vec<u8>,
    /// Names that were scanned and not returned yet, the next one last.
    scanned: Vec<Bytes>,
    stopped_at: Option<Bytes>,
    at_once: usize,
    examined: usize,
}

impl<'a> Names<'a> {
    fn new(engine: &'a dyn Engine, order: Order, (head, stem): (&[u8], &str), from: &[u8], to: &[u8]) -> Self {
        let (terms_at, head) = (head.len(), [head, stem.as_bytes()].concat());
        let [from, to] = [from, to].map(|end| [&head, end].concat());
        Self {
            engine,
            order,
            head,
            terms_at,
            range: [from.clone(), to.clone()],
            from,
            to,
            scanned: Vec::new(),
            stopped_at: None,
            at_once: NAMES_AT_FIRST,
            examined: 0,
        }
    }

    fn may_lack_some(&self) -> bool {
        let overlaps = |damage: &Damage| {
            damage.keyspace == Keyspace::Names
                && *damage.first < *self.to
                && damage.last.as_ref().is_none_or(|last| *self.from <= **last)
        };
        self.engine.damage().iter().any(overlaps)
    }

    fn next(&mut self) -> Result<Step, EngineError> {
        loop {
            while let Some(name) = self.scanned.pop() {
                if let Some(key) = self.key_of(&name) {
                    return Ok(Step::Key(key.to_owned()));
                }
            }
            if let Some(name) = self.stopped_at.take()
                && let Some(key) = self.key_of(&name)
            {
                return Ok(Step::Stopped(key.to_owned()));
            }
            if self.from >= self.to {
                return Ok(Step::End);
            }
            self.scan()?;
        }
    }

    fn jump(&mut self, after: &str) {
        let (order, after) = (self.order, self.name(after));
        let is_passed = |name: &mut Bytes| order.compare(&name[..], &after).is_le();
        while self.scanned.pop_if(is_passed).is_some() {}
        self.stopped_at.take_if(is_passed);
        if self.scanned.is_empty() {
            self.at_once = NAMES_AT_FIRST;
        }
        self.narrow(order, &after);
    }

    fn scan(&mut self) -> Result<(), EngineError> {
        let (order, examined_max) = (self.order, EXAMINED_MAX.saturating_sub(self.examined));
        let part = self.engine.scan_part(Keyspace::Names, &self.from, &self.to, order, self.at_once, examined_max)?;
        match part.stopped_at.as_ref().or(part.rows.last().map(|(last, _)| last)) {
            Some(last) => self.narrow(order, last),
            None => self.to.clear(),
        }
        self.examined += part.examined;
        let last = part.rows.last().filter(|(name, value)| self.examined >= EXAMINED_MAX && self.is_later(name, value));
        self.stopped_at = part.stopped_at.or_else(|| last.map(|(name, _)| name.clone()));
        let firsts = part.rows.into_iter().rev().filter(|(name, value)| !self.is_later(name, value));
        self.scanned = firsts.map(|(name, _)| name).collect();
        self.at_once = NAMES_AT_ONCE.min(GROWTH * self.at_once);
        Ok(())
    }

    /// Whether this is an entry of an index whose key has had its position in the range already (X6).
    fn is_later(&self, name: &[u8], value: &[u8]) -> bool {
        Neighbours::decode(value).precede((name, self.terms_at), self.range.each_ref().map(Vec::as_slice), self.order)
    }

    /// Keeps only the names that follow this one in an order.
    fn narrow(&mut self, order: Order, name: &[u8]) {
        match order {
            Order::Ascending if *name >= *self.from => self.from = [name, &[0]].concat(),
            Order::Descending if *name < *self.to => self.to = name.to_vec(),
            Order::Ascending | Order::Descending => {}
        }
    }

    fn key_of<'n>(&self, name: &'n [u8]) -> Option<&'n str> {
        std::str::from_utf8(name.get(self.head.len()..)?).ok()
    }

    fn name(&self, key: &str) -> Vec<u8> {
        [&self.head, key.as_bytes()].concat()
    }
}
