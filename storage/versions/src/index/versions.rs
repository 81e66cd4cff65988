//! Computes the index entries of an object, for the store when it writes a row and for a search when it checks one.
//!
//! An entry is one *term* (an encoded value) for each field of the index. A field that is an array has a term for each
//! item, and the value then has an entry for each combination of its fields' terms.
//!
//! For example, `{"tags":["a","b"],"size":1}` has two entries in an index on `/tags` and `/size`: the terms of `a` and
//! 1, and those of `b` and 1. A *plain* value is one that is neither an array nor an object.
//!
//! Every stored version is indexed, including those that readers do not get, because after a merge readers may get any
//! of them (X1). A document has no whole versions, so each combination of its fields' concurrent values counts as one.
//! There are thus two levels of combinations. Say concurrent writes have set a document's `size` to 1 and to 2:
//!
//! ```text
//! stored                         versions               entries
//! tags: ["a","b"]  size: 1, 2    ["a","b"] with 1       (a, 1) (b, 1)
//!                                ["a","b"] with 2       (a, 2) (b, 2)
//! ```
//!
//! `Versions::add_combinations` makes the second column, and `Versions::add` the third.
//!
//! A version that lacks a field has no entries, unless the index lets it lack that field (`may_lack`: the option
//! `keep_missing`, for any field but the first). It then gets the term `MISSING` there, which sorts before all others.
//!
//! No write fails because of an index (X4). If a key has too many entries or too long a value, it is *skipped*: it gets
//! a special entry, by which a query can list such keys.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

use smallvec::SmallVec;

use super::arrays;
use super::fields::{Field, IndexFields};
use super::neighbours::Neighbours;
use super::term::{self, MISSING, TooLong};
use crate::Object;
use crate::document::{Cursor, select_each};

/// The maximum number of entries of one key in one index, for all its versions together.
pub const ENTRIES_MAX: usize = 1_000;
/// Stands before the key in the entry of a key that exceeds a limit. No term begins with it.
pub(super) const SKIPPED: &str = "!";

/// The terms of one field: one for a plain value, and one for each different plain value in an array.
#[derive(Clone, Debug, Default, PartialEq)]
struct Terms {
    all: SmallVec<String, 1>,
    /// Whether a value has no term because it is too long.
    has_too_long: bool,
}

impl Terms {
    /// The terms of a field with this valid JSON value.
    fn of(json: &[u8], field: &Field) -> Self {
        let mut terms = Self::default();
        if json.starts_with(b"[") {
            terms.all = terms.terms_of_items(json, field).into_iter().collect();
        } else if let Some(term) = terms.term_of(json, field) {
            terms.all.push(term);
        }
        terms
    }

    /// The different terms of the items in an array. It stops as soon as there are too many.
    fn terms_of_items(&mut self, array: &[u8], field: &Field) -> BTreeSet<String> {
        let mut different = BTreeSet::new();

        // An array can be far longer than `ENTRIES_MAX` if it repeats its items. Recognising a repeated item is faster
        // than making its term again.
        let mut seen_items = BTreeSet::<&[u8]>::new();

        // The error only ends the walk.
        let _ = Cursor::of_valid(array).each_part(|cursor, _| {
            let item = cursor.value();
            if seen_items.contains(item) {
                return Ok(());
            }
            if seen_items.len() <= ENTRIES_MAX {
                seen_items.insert(item);
            }

            if let Some(term) = self.term_of(item, field) {
                different.insert(term);
            }

            // One term too many is enough to know that the limit is exceeded.
            if different.len() > ENTRIES_MAX { Err(()) } else { Ok(()) }
        });
        different
    }

    /// The term of one value. `None` for a value that has none, such as an object. If the term would be too long, this
    /// also sets `has_too_long`.
    fn term_of(&mut self, json: &[u8], field: &Field) -> Option<String> {
        let json = std::str::from_utf8(json).ok()?;
        let mut term = term::of_value(json).transpose()?;
        if field.ignores_case {
            term = term.and_then(term::folded);
        }

        self.has_too_long |= term == Err(TooLong);
        term.ok()
    }

    /// The terms that entries use for the field: `self` if the field is there, and otherwise the term `MISSING` if the
    /// version `may_lack` it. `None` if it may not, so that the version has no entries.
    fn in_entry(&self, may_lack: bool) -> Option<&Self> {
        static LACKING: LazyLock<Terms> =
            LazyLock::new(|| Terms { all: SmallVec::from([MISSING.into()]), has_too_long: false });

        if !self.is_absent() {
            return Some(self);
        }
        if may_lack { Some(&LACKING) } else { None }
    }

    fn is_absent(&self) -> bool {
        self.all.is_empty() && !self.has_too_long
    }
}

/// The entries that the versions of one object have in one index. Here an entry is only its terms, without the key.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Versions {
    /// For each version its entries, sorted.
    pub(super) all: SmallVec<SmallVec<String, 1>, 1>,
    /// The number of entries of all versions. Above [`ENTRIES_MAX`], `all` is empty.
    pub(super) entries: usize,
    /// Whether the key exceeds a limit, and so has the entry [`SKIPPED`].
    pub(super) has_skipped: bool,
}

impl Versions {
    /// For each of the indexes, the entries of all versions that an object stores. Each value is read once.
    pub fn of_each(object: &Object, indexes: &[&IndexFields]) -> SmallVec<Self, 1> {
        let mut collector = EntryCollector::new(indexes);
        if object.is_document() {
            collector.add_document(object);
        } else {
            for json in object.values() {
                collector.add_json(json);
            }
        }
        collector.versions
    }

    pub(super) fn of(object: &Object, index: &IndexFields) -> Self {
        Self::of_each(object, &[index]).swap_remove(0)
    }

    /// The entries of a single value.
    pub(super) fn of_json(json: &[u8], index: &IndexFields) -> Self {
        let indexes = [index];
        let mut collector = EntryCollector::new(&indexes);
        collector.add_json(json);
        collector.versions.swap_remove(0)
    }

    /// Whether the key has no entry at all.
    pub fn is_empty(&self) -> bool {
        self.all.is_empty() && !self.has_skipped
    }

    /// The approximate memory of the entries, with the overhead of their allocations.
    pub fn heap_bytes(&self) -> usize {
        self.all.iter().flatten().map(|entry| 2 * size_of::<String>() + entry.capacity()).sum()
    }

    /// The entries to store: those of all versions, and the entry of a key that exceeds a limit.
    ///
    /// Each comes with its `Neighbours`, the first bytes of the same version's previous and next entries. They let a
    /// search return a key only once. The array `[2, 5, 9]` has three entries, and a search for 4 to 10 meets two. It
    /// returns the key at 5. It skips the entry for 9 without reading the row, because the previous entry, 5, is in its
    /// range too.
    ///
    /// An entry that several versions share keeps the `farthest` neighbours, so that it is skipped only if that is
    /// right for all of them.
    pub fn entries(&self) -> BTreeMap<&str, Neighbours> {
        let mut all = BTreeMap::new();
        if self.has_skipped {
            all.insert(SKIPPED, Neighbours::NONE);
        }

        for version in &self.all {
            for (index, terms) in version.iter().enumerate() {
                let own = Neighbours::at(version, index);
                all.entry(terms).and_modify(|shared| *shared = shared.farthest(own)).or_insert(own);
            }
        }
        all
    }

    /// Adds a version for each combination of a document's concurrent values. `chosen` has one value for each of the
    /// first fields, and `choices` has all values of each remaining field.
    fn add_combinations<'a>(&mut self, index: &IndexFields, choices: &[&'a Vec<Terms>], chosen: &mut Vec<&'a Terms>) {
        let Some((next_field, later_fields)) = choices.split_first() else { return self.add(index, chosen) };

        let may_lack = index.may_lack(chosen.len());
        for terms in next_field.iter().filter_map(|terms| terms.in_entry(may_lack)) {
            if self.entries > ENTRIES_MAX {
                return;
            }
            chosen.push(terms);
            self.add_combinations(index, later_fields, chosen);
            chosen.pop();
        }
    }

    /// Adds one version, given the terms of each field of the index.
    fn add(&mut self, index: &IndexFields, found: &[&Terms]) {
        let mut fields = SmallVec::<&Terms, { IndexFields::MAX }>::new();
        for (number, terms) in found.iter().enumerate() {
            let Some(terms) = terms.in_entry(index.may_lack(number)) else { return };
            fields.push(terms);
        }

        let combinations: usize = fields.iter().map(|terms| terms.all.len()).product();
        // A version without entries still counts as one, so that the limit also ends `add_combinations`.
        self.entries += combinations.max(1);
        if self.entries > ENTRIES_MAX {
            self.has_skipped = true;
            self.all.clear();
            return;
        }
        self.has_skipped |= fields.iter().any(|terms| terms.has_too_long);

        // Each field extends every entry so far by each of its terms.
        let mut entries: SmallVec<String, 1> = SmallVec::from([String::new()]);
        for terms in &fields {
            let longer =
                entries.iter().flat_map(|prefix| terms.all.iter().map(move |term| [&prefix[..], term].concat()));
            entries = longer.collect();
        }
        self.all.push(entries);
    }
}

/// Collects the entries of one object in several indexes. A field that the indexes share is read only once.
struct EntryCollector<'a> {
    indexes: &'a [&'a IndexFields],
    /// The fields of all indexes, sorted, and each once.
    fields: SmallVec<&'a Field, { IndexFields::MAX }>,
    /// The result for each of `indexes`.
    versions: SmallVec<Versions, 1>,
}

impl<'a> EntryCollector<'a> {
    fn new(indexes: &'a [&'a IndexFields]) -> Self {
        let mut fields = SmallVec::<_, { IndexFields::MAX }>::from_iter(indexes.iter().flat_map(|index| index.all()));
        fields.sort_unstable();
        fields.dedup();

        Self { indexes, fields, versions: indexes.iter().map(|_| Versions::default()).collect() }
    }

    /// Adds one sibling. A value that is not JSON has no entries.
    fn add_json(&mut self, json: &[u8]) {
        if let Some(terms) = self.terms_in(json) {
            self.add_to_each_index(&terms, Versions::add);
        }
    }

    /// The terms of each field. `None` if the value is not JSON.
    fn terms_in(&self, json: &[u8]) -> Option<SmallVec<Terms, { IndexFields::MAX }>> {
        let parts = select_each(json, &self.pointers()).ok()?;

        let mut terms = SmallVec::new();
        for (part, field) in parts.into_iter().zip(&self.fields) {
            let value = part.ok().and_then(|part| found_at(field, part, json, &field.names));
            terms.push(match value {
                Some(value) => Terms::of(&value, field),
                None => Terms::default(),
            });
        }
        Some(terms)
    }

    /// Adds a document. Each combination of the values that its fields store counts as a version.
    fn add_document(&mut self, document: &Object) {
        // `stored_at` returns, for each field, all values that the document stores there, including concurrent ones. A
        // document is stored in pieces of JSON, and the closure picks a field's value out of one. For the field
        // `/tags/0` and the piece `["a","b"]` at `/tags`, `json` is the piece, `names` is the rest of the path (`0`),
        // and `part` is `"a"`.
        let pointers = self.pointers();
        let stored =
            document.stored_at(&pointers, |number, part, json, names| found_at(self.fields[number], part, json, names));

        // For each field, the terms of each of its values.
        let mut choices = Vec::with_capacity(stored.len());
        for (values, field) in stored.iter().zip(&self.fields) {
            choices.push(Vec::from_iter(values.iter().map(|json| Terms::of(json, field))));
        }

        // `keep_missing` covers all fields but the first, so testing the last field shows whether it has any effect.
        let keeps_missing_fields = self.indexes.iter().any(|index| index.may_lack(index.all().len() - 1));
        if keeps_missing_fields {
            self.add_missing(document, &mut choices);
        }

        self.add_to_each_index(&choices, |versions, index, choices| {
            versions.add_combinations(index, choices, &mut Vec::new())
        });
    }

    /// Adds "missing" (empty `Terms`) as a further choice for each field that the document's JSON does not show. Such a
    /// field may already have choices, from values that are stored but hidden, such as expired ones.
    ///
    /// A field that the JSON shows does not get that choice. If it did, every document would have an entry with
    /// `MISSING`. Those entries sort first, so a query would read all of them before it reached its first real match.
    fn add_missing(&self, document: &Object, choices: &mut [Vec<Terms>]) {
        // `render` computes the JSON that readers get.
        let mut rendered = document.clone();
        rendered.render();
        let shown = rendered.values().next().and_then(|json| self.terms_in(json));

        for (number, choices) in choices.iter_mut().enumerate() {
            let is_lacking = shown.as_ref().is_none_or(|shown| shown[number].is_absent());
            if is_lacking && !choices.iter().any(Terms::is_absent) {
                choices.push(Terms::default());
            }
        }
    }

    fn pointers(&self) -> SmallVec<&'a [String], { IndexFields::MAX }> {
        self.fields.iter().map(|field| &field.names[..]).collect()
    }

    /// Calls `add` for each index, with what was found at its own fields. `by_field` is in the order of `self.fields`.
    fn add_to_each_index<T>(&mut self, by_field: &[T], add: impl Fn(&mut Versions, &IndexFields, &[&T])) {
        for (index, versions) in self.indexes.iter().zip(&mut self.versions) {
            let found = |field: &Field| &by_field[self.fields.partition_point(|other| *other < field)];
            let of_index = SmallVec::<_, { IndexFields::MAX }>::from_iter(index.all().iter().map(found));
            add(versions, index, &of_index);
        }
    }
}

/// The value of a field in a JSON text. `part` is what `names` lead to as an ordinary JSON Pointer.
///
/// If there is no such part, and the field may lead through arrays, the values in all items are gathered into one
/// array: `/items/id` in `{"items":[{"id":1},{"id":2}]}` gives `[1,2]`. If there is a part, gathering would find
/// nothing more, so the text is not read again.
fn found_at<'a>(field: &Field, part: Option<&'a [u8]>, json: &[u8], names: &[String]) -> Option<Cow<'a, [u8]>> {
    match part {
        None if field.leads_through_arrays => arrays::gather(json, names).map(Cow::Owned),
        part => part.map(Cow::Borrowed),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// The entries with commas for the ends of terms, and whether the key is skipped.
    fn entries(definition: Value, value: &Value) -> Vec<String> {
        let versions = Versions::of_json(value.to_string().as_bytes(), &definition.try_into().unwrap());
        versions.entries().keys().map(|entry| entry.replace('\0', ",")).collect()
    }

    #[test]
    fn only_a_later_field_may_be_missing() {
        let object = || json!({"fields": ["/a", "/b", "/c"]});
        for lacking in [json!({"a": "x"}), json!({"a": "x", "b": [], "c": {}})] {
            assert_eq!(entries(object(), &lacking), ["tx,_,_,"]);
            assert!(entries(json!(["/a", "/b", "/c"]), &lacking).is_empty());
        }
        assert_eq!(entries(object(), &json!({"a": "x", "c": null})), ["tx,_,a,"]);
        assert!(entries(object(), &json!({"b": 1, "c": 1})).is_empty());
        assert_eq!(entries(object(), &json!({"a": "x", "b": "y".repeat(600)})), [SKIPPED]);
    }

    #[test]
    fn texts_that_differ_in_case_share_an_entry() {
        let tags = json!(["Maß", "MASS", "b", true]);
        assert_eq!(entries(json!({"fields": [""], "ignore_case": true}), &tags), ["c,", "tb,", "tmass,"]);
    }

    #[test]
    fn the_items_of_an_array_count_towards_the_limit() {
        let order = |count: usize| json!({"lines": Value::from_iter((0..count).map(|sku| json!({"sku": sku})))});
        let object = || json!({"fields": ["/lines/sku"]});
        assert_eq!(entries(object(), &order(ENTRIES_MAX)).len(), ENTRIES_MAX);
        assert_eq!(entries(object(), &order(ENTRIES_MAX + 1)), [SKIPPED]);
        assert!(entries(json!(["/lines/sku"]), &order(2)).is_empty());
    }
}
