//! Guesses where the records of a JSON file are, after `rondo load` has rejected it.
//!
//! A guess is a JSON Pointer for `--records`, such as `/data/users` for `{"data":{"users":[…]}}`. The code measures the
//! arrays and objects at the start of the file, and looks for *lists*: those in which every value looks like a record.
//!
//! A file can have several top-level values, or *documents*. Together they are the *root*. If the root is a single
//! object without a field such as `id` or `key`, it is taken for a *wrapper* around the records. There are three kinds
//! of guesses:
//!
//! | file | guess | the records are |
//! |---|---|---|
//! | `{"users":[{…},{…}]}` | `--records /users` | the values in that list |
//! | `{"ann":{…},"bob":{…}}` | `--records ''` | the members of the root |
//! | `{"id":1} {"id":2}` | no flag (`whole_file`) | as the loader finds them by default |
//!
//! The caller tries each guess on a sample of the file, to find flags that it can suggest.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::names::{USUAL_KEY_NAMES, is_typable};
use crate::bulk::input::walker::{ValueStart, Walker};
use crate::bulk::input::{FatalReadError, pointer};
use crate::bulk::load::record::RECORD_BYTES_MAX;
use crate::bulk::load::sample::Sample;

/// A list is sought in this many levels of nesting.
const DEPTH_MAX: usize = 6;

/// This many arrays and objects are measured.
const MEASURED_MAX: usize = 10_000;

/// This many of the lists that were found are tried.
const TRIED_LISTS_MAX: usize = 4;

/// A list within an array is sought in this many of the array's elements.
const ELEMENTS_MAX: usize = 4;

/// A place where the records may be.
pub(super) struct ListGuess {
    /// The value for `--records`. `None` means that the file is read without that flag.
    pub(super) pointer: Option<String>,

    /// Whether the list is an object, so that its records have names.
    pub(super) is_object: bool,

    /// False if this is more likely to be a part of a record, or to wrap the records. The caller then tries it only as
    /// a fallback.
    pub(super) is_likely: bool,
}

impl ListGuess {
    fn whole_file(is_likely: bool) -> Self {
        Self { pointer: None, is_object: false, is_likely }
    }

    fn at(pointer: &str, shape: &Shape, is_likely: bool) -> Self {
        Self { pointer: Some(pointer.into()), is_object: shape.is_object, is_likely }
    }
}

/// The measurements of the array or object at one JSON Pointer, summed over all documents.
#[derive(Default)]
struct Shape {
    is_object: bool,

    /// Whether an array surrounds it, at any level.
    is_in_array: bool,

    /// Whether it has a scalar field with a name such as `id` or `key`, which suggests that it is a record itself.
    has_key: bool,

    /// Whether its first member is named `0`, like a row number.
    is_numbered: bool,

    /// How often the pointer occurs in the sample: at most once in each document.
    occurrences: usize,

    /// The number of values directly inside it.
    values: usize,

    /// How many of these values look like records.
    records: usize,

    /// The approximate length of all values in it.
    bytes: usize,
}

/// The shapes of a sample by their JSON Pointers. The empty pointer is the root: the documents themselves.
type Shapes = BTreeMap<String, Shape>;

impl Shape {
    /// Whether it has values, and all of them look like records.
    fn is_list(&self) -> bool {
        self.records > 0 && self.records == self.values
    }

    /// Counts a value directly inside this array or object.
    fn add(&mut self, value: &ValueStart) {
        if self.values == 0 && value.is_member && value.name == "0" {
            self.is_numbered = true;
        }
        self.values += 1;

        // A member of an object looks like a record if it is an object. An element of an array can also be an array,
        // such as the cells of a row.
        let looks_like_record = if value.is_member { value.is_object() } else { value.is_container() };
        if looks_like_record {
            self.records += 1;
        }

        if !value.is_container() && USUAL_KEY_NAMES.iter().any(|name| name.eq_ignore_ascii_case(&value.name)) {
            self.has_key = true;
        }
    }

    /// Whether this root is a wrapper around the records, and not a record or a list of them.
    fn is_wrapper(&self) -> bool {
        self.is_object && self.occurrences == 1 && !self.has_key
    }

    /// Whether this list may contain all records of the file.
    fn may_hold_all_records(&self, root: &Shape) -> bool {
        if self.is_object {
            // Outside a wrapper, or inside an array, an object of objects is more likely a part of one record.
            return root.is_wrapper() && !self.is_in_array;
        }

        // A list in one element of an array leaves out the other elements, so it must be more than half of the file.
        !self.is_in_array || 2 * self.bytes > root.bytes
    }
}

/// Returns the places to try, the likeliest first. `given` is the user's `--records`.
pub(super) fn find(sample: &Sample, given: Option<&str>) -> Vec<ListGuess> {
    // An error only ends the measuring, because a sample can end anywhere. Real damage shows when a guess is tried.
    let mut shapes = Shapes::new();
    let _ = measure(Walker::new(sample.text(), RECORD_BYTES_MAX), &mut shapes);

    let Some(root) = shapes.get("") else { return vec![ListGuess::whole_file(true)] };

    // If the user has named a list that exists, it is the only place to try.
    if let Some(given) = given {
        let given_steps = pointer::steps(given);
        for (pointer, shape) in &shapes {
            if shape.is_list() && pointer::steps(pointer) == given_steps {
                return vec![ListGuess::at(pointer, shape, true)];
            }
        }
    }

    // No flags can load such a table: they would make a record of each column, instead of each row.
    if is_table_by_columns(&shapes, root) {
        return Vec::new();
    }

    let lists = ranked_lists(&shapes, root);
    let mut guesses = Vec::new();
    for (pointer, shape) in lists.iter().take(TRIED_LISTS_MAX) {
        // A list is likely if it is in a wrapper, or if the user has passed `--records` and so expects a nested list.
        // Otherwise it is probably a field of a record, unless it is inside an array and makes up more than three
        // quarters of the file.
        let fills_the_file = shape.is_in_array && 4 * shape.bytes > 3 * root.bytes;
        let is_likely = root.is_wrapper() || given.is_some() || fills_the_file;
        guesses.push(ListGuess::at(pointer, shape, is_likely));
    }

    if root.is_wrapper() {
        // The supposed wrapper may itself map keys to values, which is the empty pointer. Or it may be a single record,
        // which is likely if none of its lists has more than one value.
        let has_only_short_lists = lists.iter().all(|(_, shape)| shape.records == 1);
        guesses.push(ListGuess::at("", root, true));
        guesses.push(ListGuess::whole_file(has_only_short_lists));
    } else {
        guesses.insert(0, ListGuess::whole_file(true));
    }

    guesses
}

/// Whether the file is a table that pandas has written column by column: `{"id":{"0":7},"name":{"0":"Ann"}}`.
fn is_table_by_columns(shapes: &Shapes, root: &Shape) -> bool {
    let is_top_level_field = |pointer: &str| pointer.rfind('/') == Some(0);
    let columns = shapes.iter().filter(|(pointer, shape)| is_top_level_field(pointer) && shape.is_numbered);

    root.is_wrapper() && root.values > 1 && columns.count() == root.values
}

/// Returns the lists that may contain the records. The longest comes first, and an array before an equally long object.
fn ranked_lists<'a>(shapes: &'a Shapes, root: &Shape) -> Vec<(&'a String, &'a Shape)> {
    let mut lists: Vec<_> =
        shapes.iter().filter(|(_, shape)| shape.is_list() && shape.may_hold_all_records(root)).collect();

    // In `{"schema":{"fields":[…]},"data":[…]}`, the list of columns can be longer than the list of rows.
    lists.retain(|(pointer, _)| *pointer != "/schema/fields");

    lists.sort_by_key(|(_, shape)| (Reverse(shape.records), shape.is_object));
    lists
}

/// Walks through a sample, and records the shape of each array and object that is within the limits.
///
/// `walker.next()` stops at the start of the next value. The loop then either enters that value, or skips all of it.
/// `value.is_member` is true inside an object, and false inside an array.
fn measure(mut walker: Walker, shapes: &mut Shapes) -> Result<(), FatalReadError> {
    // The pointers of the arrays and objects around the current value, outermost first.
    let mut open: Vec<String> = Vec::new();

    while let Some(value) = walker.next()? {
        open.truncate(value.depth);

        let mut is_in_array = false;
        let mut is_within_limits = value.depth < DEPTH_MAX && shapes.len() < MEASURED_MAX;
        if let Some(parent) = open.last().and_then(|pointer| shapes.get_mut(pointer)) {
            parent.add(&value);
            is_in_array = parent.is_in_array || !value.is_member;

            // Do not enter an element late in an array, or a member whose name could not be typed in a flag.
            let is_late_element = !value.is_member && parent.values > ELEMENTS_MAX;
            if is_late_element || !is_typable(&value.name) {
                is_within_limits = false;
            }
        }

        let is_document = value.depth == 0;
        if value.is_container() && (is_document || is_within_limits) {
            let pointer = open.last().map(|parent| pointer::join(parent, &value.name)).unwrap_or_default();
            let new_shape = Shape { is_object: value.is_object(), is_in_array, ..Shape::default() };
            shapes.entry(pointer.clone()).or_insert(new_shape).occurrences += 1;

            open.push(pointer);
            walker.enter(&value);
            continue;
        }

        // Any other value is skipped, and only adds its size to the containers around it.
        let bytes = walker.skip()?;
        for pointer in &open {
            if let Some(outer) = shapes.get_mut(pointer) {
                outer.bytes += bytes;
            }
        }
    }

    Ok(())
}
