//! The terms that the versions of an object have at the fields of an index (X1, X4).

use std::collections::BTreeSet;

use rondo_text::Container;
use serde_json::value::RawValue;
use smallvec::{SmallVec, smallvec};

use super::fields::IndexFields;
use super::term::{self, TooLong};
use crate::Object;
use crate::document::select;

/// The maximum number of entries of one key in one index, for all its versions together.
pub const ENTRIES_MAX: usize = 1_000;
/// Stands before the key in the entry of a key that exceeds a limit. No term begins with it.
pub(super) const SKIPPED: &str = "!";

/// The terms of one value: one for a plain value, and one for each different plain value in an array.
#[derive(Clone, Debug, Default, PartialEq)]
struct Terms {
    all: SmallVec<[String; 1]>,
    has_too_long: bool,
}

impl Terms {
    /// `json` is valid.
    fn of(json: &[u8]) -> Self {
        let (mut terms, json) = (Self::default(), std::str::from_utf8(json).unwrap_or_default());
        if !json.starts_with('[') {
            let all = terms.term_of(json).into_iter().collect();
            return Self { all, ..terms };
        }
        // One term too many is enough to know that the limit is exceeded.
        let mut different = BTreeSet::new();
        let add = |_: Option<()>, item: &RawValue| {
            different.extend(terms.term_of(item.get()));
            if different.len() > ENTRIES_MAX { Err(()) } else { Ok(()) }
        };
        let _ = Container::Array.each(&mut serde_json::Deserializer::from_str(json), add, drop);
        Self { all: different.into_iter().collect(), ..terms }
    }

    fn term_of(&mut self, json: &str) -> Option<String> {
        let term = term::of_value(json);
        self.has_too_long |= term == Err(TooLong);
        term.ok()?
    }

    fn is_absent(&self) -> bool {
        self.all.is_empty() && !self.has_too_long
    }
}

/// The entries of some versions, without their key. Each is one term of each field.
#[derive(Debug, Default)]
pub struct Versions {
    pub(super) all: SmallVec<[SmallVec<[String; 1]>; 1]>,
    pub(super) entries: usize,
    pub(super) has_skipped: bool,
}

impl Versions {
    /// All versions that an object stores. In a document, any combination of the values that its fields have is a version.
    pub fn of(object: &Object, fields: &IndexFields) -> Self {
        let mut versions = Self::default();
        if object.is_document() {
            let at = |names: &[String]| object.stored_at(names).iter().map(|json| Terms::of(json)).collect();
            let choices = Vec::from_iter(fields.all().iter().map(|field| at(&field.names)));
            versions.add_choices(&choices, &mut Vec::new());
        } else {
            object.values().for_each(|json| versions.add_json(json, fields));
        }
        versions
    }

    /// One version. A value that is not JSON has no entries.
    pub(super) fn of_json(json: &[u8], fields: &IndexFields) -> Self {
        let mut versions = Self::default();
        versions.add_json(json, fields);
        versions
    }

    /// The entries of all versions, and that of a key which exceeds a limit.
    pub fn into_entries(self) -> BTreeSet<String> {
        self.all.into_iter().flatten().chain(self.has_skipped.then(|| SKIPPED.into())).collect()
    }

    fn add_json(&mut self, json: &[u8], fields: &IndexFields) {
        if let Some(values) = values_at(json, fields) {
            let terms: SmallVec<[Terms; IndexFields::MAX]> = values.into_iter().map(Terms::of).collect();
            self.add(&SmallVec::<[_; IndexFields::MAX]>::from_iter(&terms));
        }
    }

    fn add_choices<'a>(&mut self, choices: &'a [Vec<Terms>], chosen: &mut Vec<&'a Terms>) {
        let Some((first, rest)) = choices.split_first() else { return self.add(chosen) };
        for terms in first.iter().filter(|terms| !terms.is_absent()) {
            if self.entries <= ENTRIES_MAX {
                chosen.push(terms);
                self.add_choices(rest, chosen);
                chosen.pop();
            }
        }
    }

    fn add(&mut self, fields: &[&Terms]) {
        if fields.iter().any(|terms| terms.is_absent()) {
            return;
        }
        self.entries += fields.iter().map(|terms| terms.all.len()).product::<usize>().max(1);
        self.has_skipped |= self.entries > ENTRIES_MAX || fields.iter().any(|terms| terms.has_too_long);
        if self.entries > ENTRIES_MAX {
            return self.all.clear();
        }
        let longer = |heads: SmallVec<[String; 1]>, terms: &&Terms| {
            heads.iter().flat_map(|head| terms.all.iter().map(move |term| [&head[..], term].concat())).collect()
        };
        self.all.push(fields.iter().fold(smallvec![String::new()], longer));
    }
}

/// The value of each field. `None` if one is missing, or if the text is not JSON.
///
/// Most values are objects with the fields at their top, so that level is read only once for all fields.
fn values_at<'a>(json: &'a [u8], fields: &IndexFields) -> Option<SmallVec<[&'a [u8]; IndexFields::MAX]>> {
    let fields = fields.all();
    if !json.starts_with(b"{") || fields.iter().any(|field| field.names.is_empty()) {
        return fields.iter().map(|field| select(json, &field.names).ok()?).collect();
    }
    let (mut members, mut reader) = ([None; IndexFields::MAX], serde_json::Deserializer::from_slice(json));
    let note = |name: Option<String>, member: &'a RawValue| {
        let named = fields.iter().zip(&mut members).filter(|(field, _)| field.names.first() == name.as_ref());
        named.for_each(|(_, found)| *found = Some(member.get().as_bytes()));
        Ok(())
    };
    Container::Object.each(&mut reader, note, drop).ok()?;
    reader.end().ok()?;
    let below = |member, names: &[String]| if names.is_empty() { Some(member) } else { select(member, names).ok()? };
    fields.iter().zip(members).map(|(field, member)| below(member?, &field.names[1..])).collect()
}
