//! The terms that the versions of an object have at the fields of an index (X1, X4).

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

/// The terms of one value: one for a plain value, and one for each different plain value in an array.
#[derive(Clone, Debug, Default, PartialEq)]
struct Terms {
    all: SmallVec<String, 1>,
    has_too_long: bool,
}

impl Terms {
    /// `json` is valid.
    fn of(json: &[u8], field: &Field) -> Self {
        let mut terms = Self::default();
        if !json.starts_with(b"[") {
            let all = terms.term_of(json, field).into_iter().collect();
            return Self { all, ..terms };
        }
        // One term too many is enough to know that the limit is exceeded.
        let (mut different, mut spellings) = (BTreeSet::new(), BTreeSet::<&[u8]>::new());
        let _ = Cursor::of_valid(json).each(|items, _| {
            // A long array can only be indexed if it repeats its items, and making a term takes longer than finding one.
            let item = items.value();
            if !spellings.contains(item) {
                spellings.extend((spellings.len() <= ENTRIES_MAX).then_some(item));
                different.extend(terms.term_of(item, field));
            }
            if different.len() > ENTRIES_MAX { Err(()) } else { Ok(()) }
        });
        Self { all: different.into_iter().collect(), ..terms }
    }

    fn term_of(&mut self, json: &[u8], field: &Field) -> Option<String> {
        let term = term::of_value(std::str::from_utf8(json).ok()?).transpose()?;
        let term = if field.ignores_case { term.and_then(term::folded) } else { term };
        self.has_too_long |= term == Err(TooLong);
        term.ok()
    }

    /// What an entry has of a field: these terms, or that of a missing field. `None` if the version has no entries.
    fn in_entry(&self, may_lack: bool) -> Option<&Self> {
        static LACKING: LazyLock<Terms> =
            LazyLock::new(|| Terms { all: SmallVec::from([MISSING.into()]), has_too_long: false });
        if self.is_absent() { may_lack.then(|| &*LACKING) } else { Some(self) }
    }

    fn is_absent(&self) -> bool {
        self.all.is_empty() && !self.has_too_long
    }
}

/// The entries of some versions, without their key. Each is one term of each field.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Versions {
    /// For each version its entries, sorted.
    pub(super) all: SmallVec<SmallVec<String, 1>, 1>,
    pub(super) entries: usize,
    pub(super) has_skipped: bool,
}

impl Versions {
    /// For each of the indexes, all versions that an object stores. Each value is read once.
    pub fn of_each(object: &Object, indexes: &[&IndexFields]) -> SmallVec<Self, 1> {
        let mut reading = Reading::new(indexes);
        if object.is_document() {
            reading.add_document(object);
        } else {
            object.values().for_each(|json| reading.add_json(json));
        }
        reading.versions
    }

    pub(super) fn of(object: &Object, index: &IndexFields) -> Self {
        Self::of_each(object, &[index]).swap_remove(0)
    }

    /// One version.
    pub(super) fn of_json(json: &[u8], index: &IndexFields) -> Self {
        let indexes = [index];
        let mut reading = Reading::new(&indexes);
        reading.add_json(json);
        reading.versions.swap_remove(0)
    }

    /// Whether the key has no entry at all.
    pub fn is_empty(&self) -> bool {
        self.all.is_empty() && !self.has_skipped
    }

    /// The approximate memory of the entries, with the overhead of their allocations.
    pub fn heap_bytes(&self) -> usize {
        self.all.iter().flatten().map(|entry| 2 * size_of::<String>() + entry.capacity()).sum()
    }

    /// The entries of all versions, and that of a key which exceeds a limit.
    pub fn entries(&self) -> BTreeMap<&str, Neighbours> {
        let mut all = BTreeMap::from_iter(self.has_skipped.then_some((SKIPPED, Neighbours::NONE)));
        for version in &self.all {
            for (place, terms) in version.iter().enumerate() {
                let own = Neighbours::at(version, place);
                all.entry(terms).and_modify(|shared| *shared = shared.farthest(own)).or_insert(own);
            }
        }
        all
    }

    fn add_choices<'a>(&mut self, index: &IndexFields, choices: &[&'a Vec<Terms>], chosen: &mut Vec<&'a Terms>) {
        let Some((first, rest)) = choices.split_first() else { return self.add(index, chosen) };
        let may_lack = index.may_lack(chosen.len());
        for terms in first.iter().filter_map(|terms| terms.in_entry(may_lack)) {
            if self.entries <= ENTRIES_MAX {
                chosen.push(terms);
                self.add_choices(index, rest, chosen);
                chosen.pop();
            }
        }
    }

    fn add(&mut self, index: &IndexFields, fields: &[&Terms]) {
        let fields = fields.iter().enumerate().map(|(place, terms)| terms.in_entry(index.may_lack(place)));
        let Some(fields) = fields.collect::<Option<SmallVec<_, { IndexFields::MAX }>>>() else { return };
        self.entries += fields.iter().map(|terms| terms.all.len()).product::<usize>().max(1);
        self.has_skipped |= self.entries > ENTRIES_MAX || fields.iter().any(|terms| terms.has_too_long);
        if self.entries > ENTRIES_MAX {
            return self.all.clear();
        }
        let longer = |heads: SmallVec<String, 1>, terms: &&Terms| {
            heads.iter().flat_map(|head| terms.all.iter().map(move |term| [&head[..], term].concat())).collect()
        };
        self.all.push(fields.iter().fold(SmallVec::from([String::new()]), longer));
    }
}

/// The versions of one object in several indexes, while its values are read.
struct Reading<'a> {
    indexes: &'a [&'a IndexFields],
    /// The fields of all indexes, sorted, and each once.
    fields: SmallVec<&'a Field, { IndexFields::MAX }>,
    versions: SmallVec<Versions, 1>,
}

impl<'a> Reading<'a> {
    fn new(indexes: &'a [&'a IndexFields]) -> Self {
        let mut fields = SmallVec::<_, { IndexFields::MAX }>::from_iter(indexes.iter().flat_map(|index| index.all()));
        fields.sort_unstable();
        fields.dedup();
        Self { indexes, fields, versions: indexes.iter().map(|_| Versions::default()).collect() }
    }

    /// A value that is not JSON has no entries.
    fn add_json(&mut self, json: &[u8]) {
        if let Some(terms) = self.terms_in(json) {
            self.share(&terms, Versions::add);
        }
    }

    /// The terms of each field. `None` if the value is not JSON.
    fn terms_in(&self, json: &[u8]) -> Option<SmallVec<Terms, { IndexFields::MAX }>> {
        let parts = select_each(json, &self.pointers()).ok()?;
        let terms = parts.into_iter().zip(&self.fields).map(|(part, field)| {
            let found = part.ok().and_then(|part| found_at(field, part, json, &field.names));
            found.map(|json| Terms::of(&json, field)).unwrap_or_default()
        });
        Some(terms.collect())
    }

    /// Any combination of the values that the fields have is a version.
    fn add_document(&mut self, document: &Object) {
        let stored = document
            .stored_at(&self.pointers(), |number, part, json, names| found_at(self.fields[number], part, json, names));
        let of_fields = stored
            .iter()
            .zip(&self.fields)
            .map(|(values, field)| Vec::from_iter(values.iter().map(|json| Terms::of(json, field))));
        let mut choices = Vec::from_iter(of_fields);
        if self.indexes.iter().any(|index| index.may_lack(index.all().len() - 1)) {
            self.add_missing(document, &mut choices);
        }
        self.share(&choices, |versions, index, choices| versions.add_choices(index, choices, &mut Vec::new()));
    }

    /// A document can lack a field of which it stores hidden values. Only then is the lack a further choice. If it always were,
    /// a query would read all documents of its stem before it came to the first one that has the field.
    fn add_missing(&self, document: &Object, choices: &mut [Vec<Terms>]) {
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

    /// Gives each index what was found at its fields.
    fn share<T>(&mut self, by_field: &[T], add: impl Fn(&mut Versions, &IndexFields, &[&T])) {
        for (index, versions) in self.indexes.iter().zip(&mut self.versions) {
            let found = |field: &Field| &by_field[self.fields.partition_point(|other| *other < field)];
            add(versions, index, &SmallVec::<_, { IndexFields::MAX }>::from_iter(index.all().iter().map(found)));
        }
    }
}

/// What a field has in a JSON text. `part` is what the names lead to as a plain pointer. If there is one, they meet no array that
/// they could lead through, so most values are read only once.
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
