//! Guesses where the records of a JSON file are.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::super::record::RECORD_BYTES_MAX;
use super::super::sample::Sample;
use super::names::{USUAL, is_typable};
use crate::bulk::input::walker::Walker;
use crate::bulk::input::{Broken, pointer};

const DEPTH_MAX: usize = 6;
/// This many arrays and objects are measured, and this many of them are tried.
const MEASURED_MAX: usize = 10_000;
const TRIED_MAX: usize = 4;
/// A list within an array is sought in this many of its elements.
const ELEMENTS_MAX: usize = 4;

/// A value for `--records`, or none.
pub(super) struct List {
    pub(super) pointer: Option<String>,
    /// Whether its records have names.
    pub(super) is_object: bool,
    /// False if it is more likely to be a part of a record, or to wrap the records.
    pub(super) is_likely: bool,
}

/// What stands at a pointer, in all documents together.
#[derive(Default)]
struct Shape {
    is_object: bool,
    is_in_array: bool,
    /// Whether a plain value in it is named like a key, so that it is a record itself.
    has_key: bool,
    /// Whether its first member is named `0`, like a row number.
    is_numbered: bool,
    occurrences: usize,
    parts: usize,
    /// The parts that look like records.
    records: usize,
    /// About the length of all values in it.
    bytes: usize,
}

/// Returns the places to try, the likeliest first. If the user has named a list that exists, it is the only one.
pub(super) fn find(sample: &Sample, given: Option<&str>) -> Vec<List> {
    let mut shapes = BTreeMap::new();
    // A sample can end anywhere. Damage makes the attempts fail later.
    let _ = measure(Walker::new(sample.text(), RECORD_BYTES_MAX), &mut shapes);
    let whole = List { pointer: None, is_object: false, is_likely: true };
    let Some(root) = shapes.get("") else { return vec![whole] };
    let is_wrapper = root.is_object && root.occurrences == 1 && !root.has_key;
    let list = |pointer: &str, shape: &Shape| List {
        pointer: Some(pointer.into()),
        is_object: shape.is_object,
        is_likely: is_wrapper || given.is_some() || 4 * shape.bytes > 3 * root.bytes && shape.is_in_array,
    };
    let is_list = |shape: &Shape| shape.records > 0 && shape.records == shape.parts;
    let is_given = |pointer: &str| given.is_some_and(|given| pointer::steps(given) == pointer::steps(pointer));
    if let Some((pointer, shape)) = shapes.iter().find(|(pointer, shape)| is_list(shape) && is_given(pointer)) {
        return vec![list(pointer, shape)];
    }
    // pandas writes a table column by column. Any flags would make a record of each column.
    let is_column = |(pointer, shape): &(&String, &Shape)| pointer.rfind('/') == Some(0) && shape.is_numbered;
    if is_wrapper && root.parts > 1 && shapes.iter().filter(is_column).count() == root.parts {
        return Vec::new();
    }
    let is_fit = |shape: &Shape| match (shape.is_object, shape.is_in_array) {
        (true, is_in_array) => is_wrapper && !is_in_array,
        // A list in one of many elements would leave the others out.
        (false, is_in_array) => !is_in_array || 2 * shape.bytes > root.bytes,
    };
    let mut found: Vec<_> = shapes.iter().filter(|(_, shape)| is_list(shape) && is_fit(shape)).collect();
    // The fields of a table's schema can outnumber its rows.
    found.retain(|(pointer, _)| *pointer != "/schema/fields");
    found.sort_by_key(|(_, shape)| (Reverse(shape.records), shape.is_object));
    let whole = List { is_likely: !is_wrapper || found.iter().all(|(_, shape)| shape.records == 1), ..whole };
    let found = found.into_iter().take(TRIED_MAX).map(|(pointer, shape)| list(pointer, shape));
    if is_wrapper { found.chain([list("", root), whole]).collect() } else { [whole].into_iter().chain(found).collect() }
}

fn measure(mut walker: Walker, shapes: &mut BTreeMap<String, Shape>) -> Result<(), Broken> {
    let mut open: Vec<String> = Vec::new();
    while let Some(part) = walker.next()? {
        open.truncate(part.depth);
        let (mut is_in_array, mut is_wanted) = (false, part.has_parts() && part.depth < DEPTH_MAX);
        if let Some(outer) = open.last().and_then(|pointer| shapes.get_mut(pointer)) {
            outer.is_numbered |= outer.parts == 0 && part.is_member && part.name == "0";
            outer.parts += 1;
            outer.records += usize::from(if part.is_member { part.first == b'{' } else { part.has_parts() });
            outer.has_key |= !part.has_parts() && USUAL.iter().any(|name| name.eq_ignore_ascii_case(&part.name));
            is_in_array = outer.is_in_array || !part.is_member;
            is_wanted &= is_typable(&part.name) && (part.is_member || outer.parts <= ELEMENTS_MAX);
        }
        if part.has_parts() && (part.depth == 0 || is_wanted && shapes.len() < MEASURED_MAX) {
            let pointer = open.last().map(|outer| pointer::join(outer, &part.name)).unwrap_or_default();
            let new = Shape { is_object: part.first == b'{', is_in_array, ..Shape::default() };
            shapes.entry(pointer.clone()).or_insert(new).occurrences += 1;
            open.push(pointer);
            walker.enter(&part);
            continue;
        }
        let bytes = walker.skip()?;
        for pointer in &open {
            shapes.get_mut(pointer).into_iter().for_each(|outer| outer.bytes += bytes);
        }
    }
    Ok(())
}
