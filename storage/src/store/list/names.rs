//! A walk through the index of names, in either order, that can leave a folder without reading the rest of it.

use bytes::Bytes;

use super::ListRange;
use crate::engine::{Damage, Engine, EngineError, Keyspace, Order};

/// The number of names in the first scan of the engine, and in the first one after a jump.
const NAMES_AT_FIRST: usize = 4;
/// Each further scan has this many times more, up to `NAMES_AT_ONCE`.
const GROWTH: usize = 4;
const NAMES_AT_ONCE: usize = 1_024;
/// The maximum number of names examined by one walk, including those of deleted keys. They take little time, since their
/// objects are not read.
const EXAMINED_MAX: usize = 256 << 10;

/// The next thing that a walk meets.
pub(super) enum Step {
    /// A key with a value.
    Key(String),
    /// The walk has examined as many names as it may. It has covered all up to this key.
    Stopped(String),
    End,
}

/// The names of a range.
pub(super) struct Names<'a> {
    engine: &'a dyn Engine,
    range: &'a ListRange,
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
    pub(super) fn new(engine: &'a dyn Engine, range: &'a ListRange) -> Self {
        let from = name(range, &range.selection.prefix);
        // UTF-8 never contains the byte 0xff, so this end is above every key with the prefix.
        let to = [&from[..], &[0xff]].concat();
        let (scanned, at_once) = (Vec::new(), NAMES_AT_FIRST);
        let mut names = Self { engine, range, from, to, scanned, stopped_at: None, at_once, examined: 0 };
        let order = range.selection.order;
        range.after.iter().for_each(|after| names.narrow(order, &name(range, after)));
        range.selection.end.iter().for_each(|end| names.narrow(order.reversed(), &name(range, end)));
        names
    }

    /// Returns true if names in the range may be lost.
    pub(super) fn may_lack_some(&self) -> bool {
        let overlaps = |damage: &Damage| {
            damage.keyspace == Keyspace::Names
                && *damage.first < *self.to
                && damage.last.as_ref().is_none_or(|last| *self.from <= **last)
        };
        self.engine.damage().iter().any(overlaps)
    }

    pub(super) fn next(&mut self) -> Result<Step, EngineError> {
        loop {
            while let Some(name) = self.scanned.pop() {
                if let Some(key) = self.key_of(&name) {
                    return Ok(Step::Key(key));
                }
            }
            if let Some(key) = self.stopped_at.take().and_then(|name| self.key_of(&name)) {
                return Ok(Step::Stopped(key));
            }
            if self.from >= self.to {
                return Ok(Step::End);
            }
            self.scan()?;
        }
    }

    /// Goes on after this key.
    pub(super) fn jump(&mut self, after: &str) {
        let (order, after) = (self.range.selection.order, name(self.range, after));
        let is_passed = |name: &mut Bytes| order.compare(&name[..], &after).is_le();
        while self.scanned.pop_if(is_passed).is_some() {}
        self.stopped_at.take_if(is_passed);
        if self.scanned.is_empty() {
            self.at_once = NAMES_AT_FIRST;
        }
        self.narrow(order, &after);
    }

    fn scan(&mut self) -> Result<(), EngineError> {
        let (order, examined_max) = (self.range.selection.order, EXAMINED_MAX.saturating_sub(self.examined));
        let part = self.engine.scan_part(Keyspace::Names, &self.from, &self.to, order, self.at_once, examined_max)?;
        match part.stopped_at.as_ref().or(part.rows.last().map(|(last, _)| last)) {
            Some(last) => self.narrow(order, last),
            None => self.to.clear(),
        }
        self.scanned = part.rows.into_iter().rev().map(|(name, _)| name).collect();
        (self.stopped_at, self.examined) = (part.stopped_at, self.examined + part.examined);
        self.at_once = NAMES_AT_ONCE.min(GROWTH * self.at_once);
        Ok(())
    }

    /// Keeps only the names that follow this one in an order.
    fn narrow(&mut self, order: Order, name: &[u8]) {
        match order {
            Order::Ascending if *name >= *self.from => self.from = [name, &[0]].concat(),
            Order::Descending if *name < *self.to => self.to = name.to_vec(),
            Order::Ascending | Order::Descending => {}
        }
    }

    fn key_of(&self, name: &[u8]) -> Option<String> {
        std::str::from_utf8(&name[self.range.bucket.len() + 1..]).ok().map(str::to_owned)
    }
}

fn name(range: &ListRange, key: &str) -> Vec<u8> {
    [range.bucket.as_bytes(), &[0], key.as_bytes()].concat()
}
