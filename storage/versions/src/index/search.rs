//! A query of an index, and the judgement whether a row is a hit (X2, X3).
//!
//! The fields that must equal a value come first in an entry. They are its *stem*. The rest of the entry is its *position*:
//! the terms of the other fields, and the key. A search can have several stems, because `42` may be a number or a text.

use std::time::Duration;

use super::fields::IndexFields;
use super::term::{END, Literal, TERM_BYTES_MAX};
use super::versions::{SKIPPED, Versions};
use crate::Key;
use crate::{Conflict, Object, Sibling};
use rondo_storage_engine::Order;

/// The entries of an index that a listing goes through.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Search {
    /// The index.
    pub fields: IndexFields,
    /// The beginnings of the entries.
    pub stems: Vec<String>,
    /// The number of terms in a position.
    pub terms: u8,
    /// The positions, as ranges that do not overlap. The end of a range is not in it.
    pub ranges: Vec<(Vec<u8>, Vec<u8>)>,
    /// The time of the first page, in µs since 1970. The versions that were alive then decide on a key's position. Otherwise a
    /// key would come again on a later page once its first sibling has expired. It does not travel to replicas.
    pub began_us: Option<u64>,
    /// In the request for a page: the replica also names the keys that have left the page while it was read, or within this time
    /// before (X7). Needs cluster version 11.
    pub look_back: Option<Duration>,
}

/// One end of a range.
#[derive(Clone, Debug)]
pub struct Bound {
    /// What the client may have meant: at most one value of each type.
    pub meanings: Vec<Literal>,
    /// Whether the value itself is in the range.
    pub is_inclusive: bool,
}

/// The values that the first field after the stem may have.
#[derive(Clone, Debug)]
pub enum Range {
    /// Those from a lower to an upper bound, of the types that both have. Without bounds, all.
    Between(Option<Bound>, Option<Bound>),
    /// The texts that begin with this one.
    Prefix(Literal),
}

/// UTF-8 never has this byte, so it is above every position.
pub(super) const ABOVE_ALL: u8 = 0xff;
/// In a summary, precedes the terms of a version that is a hit.
const HIT: u8 = 1;

impl Search {
    /// The maximum number of stems, and of ranges: each field has two meanings.
    pub const PARTS_MAX: usize = 1 << IndexFields::MAX;
    /// The maximum length of a position or a stem in bytes. A term has up to seven bytes beside its value.
    pub const POSITION_BYTES_MAX: usize = IndexFields::MAX * (TERM_BYTES_MAX + 7) + Key::KEY_BYTES_MAX;

    /// Searches for entries whose leading fields each equal one of the values in `equal`, and whose next field is in the range.
    /// The values have the form that the index [compares](IndexFields::compared).
    pub fn new(fields: IndexFields, equal: &[Vec<Literal>], range: &Range) -> Self {
        let longer = |stems: Vec<String>, meanings: &Vec<Literal>| {
            stems.iter().flat_map(|stem| meanings.iter().map(move |value| format!("{stem}{}", value.0))).collect()
        };
        let terms = fields.all().len().saturating_sub(equal.len()) as u8;
        Self {
            fields,
            stems: equal.iter().fold(vec![String::new()], longer),
            terms,
            ranges: range.parts(terms),
            began_us: None,
            look_back: None,
        }
    }

    /// Searches for the keys that exceed a limit of the index.
    pub fn skipped(fields: IndexFields) -> Self {
        Self {
            fields,
            stems: vec![SKIPPED.into()],
            terms: 0,
            ranges: vec![(Vec::new(), vec![ABOVE_ALL])],
            began_us: None,
            look_back: None,
        }
    }

    /// Whether it is a search for the keys that exceed a limit.
    pub fn is_for_skipped(&self) -> bool {
        self.stems == [SKIPPED]
    }

    /// The key in a position. Empty if the text is no position.
    pub fn key_of<'a>(&self, position: &'a str) -> &'a str {
        position.splitn(usize::from(self.terms) + 1, END).nth(self.terms.into()).unwrap_or_default()
    }

    /// The terms in a position: all that precedes the key.
    pub fn terms_in<'a>(&self, position: &'a str) -> &'a str {
        &position[..position.len() - self.key_of(position).len()]
    }

    /// The terms of the positions that the stored versions of a row have, and the number of its entries. Any other entry of the
    /// key is outdated, or not the first one of its version.
    pub fn positions_of(&self, object: &Object, order: Order) -> (Vec<String>, usize) {
        let versions = Versions::of(object, &self.fields);
        (self.positions_in(&versions, order), versions.entries)
    }

    /// The terms of the positions that these versions have.
    pub fn positions_in(&self, versions: &Versions, order: Order) -> Vec<String> {
        if self.is_for_skipped() {
            return Vec::from_iter(versions.has_skipped.then(String::new));
        }
        versions.all.iter().filter_map(|entries| self.first(entries, order)).map(str::to_owned).collect()
    }

    /// What a replica sends of a row: its summary, in which each version has its position. A document stays whole, because
    /// its fields merge one by one.
    pub fn reduce(&self, object: Object, order: Order) -> Object {
        if object.is_document() {
            return object;
        }
        object.summary_with(|json| self.terms_of(json, order).map_or_else(Vec::new, |terms| [&[HIT], &*terms].concat()))
    }

    /// Judges a row that was [reduced](Self::reduce), or a merge of such rows. If it is a hit, returns the terms of its position and
    /// its summary. `now_us` is the wall clock in µs since 1970.
    pub fn evaluate(
        &self,
        mut row: Object,
        order: Order,
        (now_us, conflict): (u64, Conflict),
    ) -> Option<(String, Object)> {
        row.render();

        let mut first: Option<Vec<u8>> = None;
        let mut is_hit = false;
        for version in row.shown(self.began_us.unwrap_or(now_us), conflict) {
            let Some(terms) = self.terms_of_version(&row, version, order) else { continue };

            // A version that has expired since the first page still gives the key its position.
            is_hit |= version.is_live(now_us);
            if first.as_ref().is_none_or(|first| order.compare(&terms, first).is_lt()) {
                first = Some(terms);
            }
        }
        if !is_hit {
            return None;
        }

        let terms = String::from_utf8(first?).ok()?;
        let summary = if row.is_document() { row.summary() } else { row };
        Some((terms, summary))
    }

    /// The terms in the position of one version of a reduced row, if it is a hit.
    fn terms_of_version(&self, row: &Object, version: &Sibling, order: Order) -> Option<Vec<u8>> {
        if row.is_document() {
            return self.terms_of(version.value.as_ref()?, order);
        }
        version.summarized_note().strip_prefix(&[HIT]).map(<[u8]>::to_vec)
    }

    /// The terms in the position of a value, if it is a hit.
    fn terms_of(&self, json: &[u8], order: Order) -> Option<Vec<u8>> {
        // Whether a key is skipped depends on all versions of its replica, who has nominated it.
        if self.is_for_skipped() {
            return Some(Vec::new());
        }
        self.first(Versions::of_json(json, &self.fields).all.first()?, order).map(|terms| terms.as_bytes().to_vec())
    }

    fn first<'a>(&self, entries: &'a [String], order: Order) -> Option<&'a str> {
        let positions = entries.iter().filter_map(|entry| self.stems.iter().find_map(|stem| entry.strip_prefix(stem)));
        let is_inside =
            |terms: &&str| self.ranges.iter().any(|(from, to)| (&from[..]..&to[..]).contains(&terms.as_bytes()));
        positions.filter(is_inside).min_by(|one, other| order.compare(one, other))
    }
}

impl Range {
    /// `terms`: the number of terms in a position.
    fn parts(&self, terms: u8) -> Vec<(Vec<u8>, Vec<u8>)> {
        let without_end = |value: &Literal| value.0.trim_end_matches(END).as_bytes().to_vec();
        let (lower, upper) = match self {
            Self::Prefix(text) => return vec![(without_end(text), [without_end(text), vec![ABOVE_ALL]].concat())],
            Self::Between(lower, upper) => (lower.as_ref(), upper.as_ref()),
        };
        let Some(any) = lower.or(upper) else {
            // Without a stem, the entries of skipped keys come before all terms.
            let lowest = if terms == 0 { Vec::new() } else { vec![SKIPPED.as_bytes()[0] + 1] };
            return vec![(lowest, vec![ABOVE_ALL])];
        };
        let part = |meaning: &Literal| {
            let (first, end) = meaning.type_bounds();
            // A term ends with a zero, so the same text with a one follows all positions that begin with it.
            let edge = |bound: &Bound, is_after: bool| {
                let value = bound.meanings.iter().find(|value| value.type_bounds() == (first, end))?;
                Some([without_end(value), vec![is_after.into()]].concat())
            };
            let from = lower.map_or(Some(vec![first]), |bound| edge(bound, !bound.is_inclusive))?;
            Some((from, upper.map_or(Some(vec![end]), |bound| edge(bound, bound.is_inclusive))?))
        };
        any.meanings.iter().filter_map(part).collect()
    }
}
