//! Turns an index query into ranges of entries, and decides whether a row is a hit.
//!
//! An index entry is one *term* (an encoded value) for each field, followed by the key. Terms sort like their values.
//! Take an index on `/status` and `/price`, and a query for the status `open` and a price of 10 or more:
//!
//! ```text
//! entry:   term(open)  term(12)  order-7
//!          └─ stem ─┘  └── position ───┘
//! ```
//!
//! - The *stem* has the leading fields that must equal a value. A search can have several stems, because a value such
//!   as `42` in a query may mean a number or a text.
//! - The *position* is the rest. Results are sorted by it. Many functions here work on a position without its key,
//!   which they call its *terms*: here only `term(12)`.
//!
//! A replica may be stale, so an entry only makes its key a candidate (X2). Whether the key really matches, and is a
//! *hit*, is decided in two steps:
//!
//! 1. Each replica [reduces](Search::reduce) its row: it replaces each value by a *note*, which says whether the value
//!    matches, and at which position.
//! 2. The coordinator merges the reduced rows, and [evaluates](Search::evaluate) the versions that remain.
//!
//! Say A still has `order-7` as `open`, and B has a later version that is `closed`. A's note is a match, and B's is
//! empty. The merge keeps only B's version, so the key is no hit.
//!
//! A key with several matching values appears once, at the first of their positions (X3).
//!
//! A second, rare kind of search lists the keys that the index has *skipped*, because they have too many entries or too
//! long a value. Each has a special entry, which begins with `SKIPPED`.

use std::time::Duration;

use super::fields::IndexFields;
use super::term::{END, Literal, TERM_BYTES_MAX};
use super::versions::{SKIPPED, Versions};
use crate::Key;
use crate::{Conflict, Object, Sibling};
use rondo_storage_engine::Order;

/// An index query, as the ranges of entries to scan.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Search {
    /// The index.
    pub fields: IndexFields,
    /// The prefixes that the entries must have.
    pub stems: Vec<String>,
    /// How many terms a position has: one for each field of the index that is not in the stem. This field is a count,
    /// whereas a variable named `terms` usually holds the terms themselves.
    pub terms: u8,
    /// The matching positions, as ranges of bytes that do not overlap. The end of a range is exclusive. Only the first
    /// term of a position is restricted, and any further ones only affect the order.
    pub ranges: Vec<(Vec<u8>, Vec<u8>)>,
    /// When the query's first page was read, in µs since 1970. The versions that were alive then determine a key's
    /// position. Otherwise the key would move when one of its siblings expires, and could appear again on a later page.
    /// The field is not sent to replicas.
    pub began_us: Option<u64>,
    /// Not used in this file. If set, a replica also names the keys that have left the page's range while it read the
    /// page, or within this time before. A key whose price falls from 50 to 11 just after the scan has passed 20 is
    /// then not missed (X7). Needs cluster version 11.
    pub look_back: Option<Duration>,
}

/// One end of a range.
#[derive(Clone, Debug)]
pub struct Bound {
    /// The values that the client may have meant, at most one of each type: `42` is a number or a text. A `Literal` is
    /// a JSON value, held as its term.
    pub meanings: Vec<Literal>,
    /// Whether the value itself is in the range.
    pub is_inclusive: bool,
}

/// The values that the first field after the stem may have.
#[derive(Clone, Debug)]
pub enum Range {
    /// The values from a lower to an upper bound, of each type in which both bounds have a meaning. Without bounds, all
    /// values.
    Between(Option<Bound>, Option<Bound>),
    /// The texts that begin with this one.
    Prefix(Literal),
}

/// UTF-8 never has this byte, so it is above every position.
pub(super) const ABOVE_ALL: u8 = 0xff;
/// A reduced row has a short *note* in place of each value. The note of a version that matches is this byte, followed
/// by the terms of its position. The note of any other version is empty.
const HIT: u8 = 1;
/// The most bytes that a term has in addition to its text or digits.
const TERM_OVERHEAD_BYTES_MAX: usize = 7;

impl Search {
    /// The maximum number of stems, and of ranges: the value for each field has up to two meanings.
    pub const PARTS_MAX: usize = 1 << IndexFields::MAX;
    /// The maximum length of a position or a stem in bytes.
    pub const POSITION_BYTES_MAX: usize =
        IndexFields::MAX * (TERM_BYTES_MAX + TERM_OVERHEAD_BYTES_MAX) + Key::KEY_BYTES_MAX;

    /// Creates the search for a query. `equal` has a list for each leading field, with the meanings of the value that
    /// the field must equal. `range` applies to the next field. The values have the form that the index
    /// [compares](IndexFields::compared).
    pub fn new(fields: IndexFields, equal: &[Vec<Literal>], range: &Range) -> Self {
        // There is one stem for each combination of meanings. `value.0` is the term of a value.
        let mut stems = vec![String::new()];
        for meanings in equal {
            let mut longer_stems = Vec::new();
            for stem in &stems {
                longer_stems.extend(meanings.iter().map(|value| format!("{stem}{}", value.0)));
            }
            stems = longer_stems;
        }

        let terms = fields.all().len().saturating_sub(equal.len()) as u8;
        Self { fields, stems, terms, ranges: range.byte_ranges(terms), began_us: None, look_back: None }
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

    /// The key in a position, such as `order-7`. Empty if the text is not a position.
    pub fn key_of<'a>(&self, position: &'a str) -> &'a str {
        let terms = usize::from(self.terms);
        // Each term ends with `END`, a zero byte, so the key is what follows the last term's zero.
        position.splitn(terms + 1, END).nth(terms).unwrap_or_default()
    }

    /// The terms in a position: all that precedes the key.
    pub fn terms_in<'a>(&self, position: &'a str) -> &'a str {
        &position[..position.len() - self.key_of(position).len()]
    }

    /// Returns the position (without the key) of each matching version of a row, and the row's total number of index
    /// entries. A version that matches at several positions counts only with the first.
    pub fn positions_of(&self, object: &Object, order: Order) -> (Vec<String>, usize) {
        let versions = Versions::of(object, &self.fields);
        (self.positions_in(&versions, order), versions.entries)
    }

    /// The position (without the key) of each of these versions that matches.
    ///
    /// `versions.all` has a list of index entries, without the key, for each version of a row. A version has several
    /// entries if an indexed field is an array.
    pub fn positions_in(&self, versions: &Versions, order: Order) -> Vec<String> {
        // The position of a skipped key has no terms.
        if self.is_for_skipped() {
            return if versions.has_skipped { vec![String::new()] } else { Vec::new() };
        }
        versions.all.iter().filter_map(|entries| self.first_position(entries, order)).map(str::to_owned).collect()
    }

    /// What a replica sends of a row: the object without its values, but with the position of each matching version.
    ///
    /// A document stays whole. Its fields merge one by one, so only the merge of the replicas' copies shows whether it
    /// matches.
    pub fn reduce(&self, object: Object, order: Order) -> Object {
        if object.is_document() {
            return object;
        }

        // The closure makes the note that takes the place of each value.
        object.summary_with(|json| match self.terms_of(json, order) {
            Some(terms) => [&[HIT], &*terms].concat(),
            None => Vec::new(),
        })
    }

    /// Decides whether a [reduced](Self::reduce) row, or a merge of such rows, is a hit. If so, returns the terms of
    /// its position and its summary. `now_us` is the wall clock in µs since 1970.
    pub fn evaluate(
        &self,
        mut row: Object,
        order: Order,
        (now_us, conflict): (u64, Conflict),
    ) -> Option<(String, Object)> {
        // A document is stored in parts. This builds its JSON, as the value of its one version.
        row.render();

        let mut first: Option<Vec<u8>> = None;
        let mut is_hit = false;
        // Find the first position among the matching versions. `shown` yields the versions that a read would have
        // returned when the query began. With last writer wins (`conflict`), that is at most one.
        for version in row.shown(self.began_us.unwrap_or(now_us), conflict) {
            let Some(terms) = self.terms_of_version(&row, version, order) else { continue };

            // The key is a hit only if some matching version is still live. But one that has expired since the first
            // page still counts for the position, so that the key does not move between pages.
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

    /// The position (without the key) of one version of a reduced row, if it matches. It is computed from the JSON for
    /// a document, and read from the note otherwise.
    fn terms_of_version(&self, row: &Object, version: &Sibling, order: Order) -> Option<Vec<u8>> {
        if row.is_document() {
            return self.terms_of(version.value.as_ref()?, order);
        }
        version.summarized_note().strip_prefix(&[HIT]).map(<[u8]>::to_vec)
    }

    /// The position (without the key) of a JSON value, if it matches.
    fn terms_of(&self, json: &[u8], order: Order) -> Option<Vec<u8>> {
        // Rare: in a search for skipped keys, every value matches. Being skipped depends on all versions at a replica
        // together, so a single value cannot disprove the `SKIPPED` entry by which the key was found.
        if self.is_for_skipped() {
            return Some(Vec::new());
        }

        // `versions.all` has one element here: the index entries of this value.
        let versions = Versions::of_json(json, &self.fields);
        let terms = self.first_position(versions.all.first()?, order)?;
        Some(terms.as_bytes().to_vec())
    }

    /// The terms of the first position that the entries of one version have in this search, if any of them matches.
    fn first_position<'a>(&self, entries: &'a [String], order: Order) -> Option<&'a str> {
        let without_stem = |entry: &'a String| self.stems.iter().find_map(|stem| entry.strip_prefix(stem));
        let positions = entries.iter().filter_map(without_stem);
        positions.filter(|terms| self.is_in_range(terms.as_bytes())).min_by(|one, other| order.compare(one, other))
    }

    fn is_in_range(&self, terms: &[u8]) -> bool {
        self.ranges.iter().any(|(from, to)| from.as_slice() <= terms && terms < to.as_slice())
    }
}

impl Range {
    /// The matching positions, as one range of bytes for each type of value. `terms` is the number of terms in a
    /// position.
    ///
    /// For example, "10 or more" may mean a number or a text. It gives two ranges: from the number 10 to the end of all
    /// numbers, and from the text `10` to the end of all texts.
    fn byte_ranges(&self, terms: u8) -> Vec<(Vec<u8>, Vec<u8>)> {
        let (lower, upper) = match self {
            Self::Between(lower, upper) => (lower.as_ref(), upper.as_ref()),
            Self::Prefix(text) => {
                // Without its closing zero, the term is a prefix of the terms of all texts that begin with it.
                let prefix = without_end(text);
                return vec![(prefix.to_vec(), [prefix, &[ABOVE_ALL]].concat())];
            }
        };

        let Some(any_bound) = lower.or(upper) else {
            // There are no bounds, so every position matches. But with an empty stem, that would include the `SKIPPED`
            // entries, which sort before all terms, so the range begins after them. If `terms` is 0, the stem is not
            // empty, and positions are only keys, which may begin with any byte.
            let lowest = if terms == 0 { Vec::new() } else { vec![SKIPPED.as_bytes()[0] + 1] };
            return vec![(lowest, vec![ABOVE_ALL])];
        };

        any_bound.meanings.iter().filter_map(|meaning| range_of_type(meaning, lower, upper)).collect()
    }
}

/// The positions between the bounds among values of the same type as `example`. A missing bound extends to the end of
/// that type. `None` if one of the bounds has no meaning of the type.
fn range_of_type(example: &Literal, lower: Option<&Bound>, upper: Option<&Bound>) -> Option<(Vec<u8>, Vec<u8>)> {
    // The first byte of a term gives its type. These two bytes enclose all terms of the type.
    let (type_start, type_end) = example.type_bounds();

    let from = match lower {
        Some(bound) if bound.is_inclusive => before(bound.meaning_like(example)?),
        Some(bound) => after(bound.meaning_like(example)?),
        None => vec![type_start],
    };
    let to = match upper {
        Some(bound) if bound.is_inclusive => after(bound.meaning_like(example)?),
        Some(bound) => before(bound.meaning_like(example)?),
        None => vec![type_end],
    };
    Some((from, to))
}

impl Bound {
    /// The meaning that has the same type as `example`.
    fn meaning_like(&self, example: &Literal) -> Option<&Literal> {
        self.meanings.iter().find(|meaning| meaning.type_bounds() == example.type_bounds())
    }
}

/// The lowest position that can begin with the value's term. It is the term itself, which ends with a zero.
fn before(value: &Literal) -> Vec<u8> {
    [without_end(value), &[0]].concat()
}

/// The first bytes above all positions that begin with the value's term: the term with a one instead of its zero.
fn after(value: &Literal) -> Vec<u8> {
    [without_end(value), &[1]].concat()
}

/// The term of a value, without the zero that closes it.
fn without_end(value: &Literal) -> &[u8] {
    value.0.trim_end_matches(END).as_bytes()
}
