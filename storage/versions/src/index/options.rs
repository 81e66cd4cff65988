//! The options of a secondary index, which decide how it reads the fields of a value.
//!
//! An index that is defined by a JSON list of pointers has no options. One that is defined by a JSON object starts from
//! the defaults, and can turn each option on or off.

use super::FieldsError;

/// How an index reads values.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct IndexOptions {
    /// A value that has the first field stays in the index if it lacks a later one.
    pub keep_missing: bool,
    /// Texts are compared after Unicode's full case folding.
    pub ignore_case: bool,
    /// A pointer that meets an array leads on into each of its items.
    pub through_arrays: bool,
}

impl IndexOptions {
    /// The options of a definition that is a JSON list: all are off.
    pub const NONE: Self = Self { keep_missing: false, ignore_case: false, through_arrays: false };
    pub(super) const NAMES: [&str; 3] = ["keep_missing", "ignore_case", "through_arrays"];

    /// The name of each option, and whether it is on.
    pub(super) fn named(self) -> [(&'static str, bool); 3] {
        let values = [self.keep_missing, self.ignore_case, self.through_arrays];
        std::array::from_fn(|index| (Self::NAMES[index], values[index]))
    }

    pub(super) fn set(&mut self, name: &str, is_on: bool) -> Result<(), FieldsError> {
        match name {
            "keep_missing" => self.keep_missing = is_on,
            "ignore_case" => self.ignore_case = is_on,
            "through_arrays" => self.through_arrays = is_on,
            _ => return Err(FieldsError::Options),
        }
        Ok(())
    }
}

impl Default for IndexOptions {
    /// The options of a definition that is a JSON object. `keep_missing` and `through_arrays` are on, because they only
    /// add keys that an index would otherwise silently leave out.
    fn default() -> Self {
        Self { keep_missing: true, ignore_case: false, through_arrays: true }
    }
}
