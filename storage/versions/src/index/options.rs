//! The options of an index.

use super::FieldsError;

/// How an index reads values. The default is that of a definition which is an object.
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
    /// Those of a definition which is a list.
    pub const NONE: Self = Self { keep_missing: false, ignore_case: false, through_arrays: false };
    pub(super) const NAMES: [&str; 3] = ["keep_missing", "ignore_case", "through_arrays"];

    pub(super) fn named(self) -> [(&'static str, bool); 3] {
        let values = [self.keep_missing, self.ignore_case, self.through_arrays];
        std::array::from_fn(|place| (Self::NAMES[place], values[place]))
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
    /// The first and the last option only add keys that an index would otherwise leave out without a word.
    fn default() -> Self {
        Self { keep_missing: true, ignore_case: false, through_arrays: true }
    }
}
