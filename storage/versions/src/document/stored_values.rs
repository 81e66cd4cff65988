//! Finds every value that a document stores at the fields of an index.
//!
//! After concurrent writes, a field has several values, of which readers get only one. After a later merge, readers may
//! get any of the others, so a replica indexes all of them (X1).
//!
//! A document is stored as *entries*, each with a path. A value has one entry, and a counter has a `Kind::Tally` entry
//! for each storage instance that has added to it. A *pointer* is the list of names in a JSON Pointer.

use std::borrow::Cow;

use super::entries::{Entry, Kind};
use super::{Path, path, select_each};
use crate::Object;

impl Object {
    /// For each pointer, returns the different values that the document stores at that field, whether they are shown
    /// or not. If the field is a counter, its sum is among them.
    ///
    /// `extract` decides what one stored value contributes. For the pointer `/tags/0` and the value `["a","b"]` stored
    /// at `/tags`, its arguments are:
    ///
    /// 1. the index of the pointer in `pointers`;
    /// 2. the part of the value that the pointer leads to, if there is one: `"a"`;
    /// 3. the whole value: `["a","b"]`;
    /// 4. the names of the pointer that lead into the value: `0`.
    pub(crate) fn stored_at<'a>(
        &'a self,
        pointers: &[&[String]],
        extract: impl Fn(usize, Option<&'a [u8]>, &[u8], &[String]) -> Option<Cow<'a, [u8]>>,
    ) -> Vec<Vec<Cow<'a, [u8]>>> {
        let entries = &self.as_document().entries;
        let paths = Vec::from_iter(pointers.iter().map(|names| Path::new(names).ok()));
        let mut found = vec![Vec::new(); pointers.len()];

        // An array is stored as one value, so a pointer can reach an entry before its end, and go on inside the value.
        let reaches =
            |index: usize, entry: &Entry<'_>| paths[index].as_ref().is_some_and(|path| path.0.starts_with(entry.path));

        for entry in entries.iter().filter(|entry| entry.kind.is_value()) {
            let reaching = Vec::from_iter((0..pointers.len()).filter(|index| reaches(*index, &entry)));
            if reaching.is_empty() {
                continue;
            }

            let depth = path::steps(entry.path).count();
            let inner_pointers = Vec::from_iter(reaching.iter().map(|index| &pointers[*index][depth..]));
            // For each of these pointers, the part of the value that it leads to.
            let parts = select_each(entry.data, &inner_pointers).unwrap_or_default();

            for ((index, names), part) in reaching.into_iter().zip(inner_pointers).zip(parts) {
                if let Ok(part) = part
                    && let Some(value) = extract(index, part, entry.data, names)
                {
                    found[index].push(value);
                }
            }
        }

        for (index, values) in found.iter_mut().enumerate() {
            let is_counter = entries.iter().any(|entry| entry.kind == Kind::Tally && reaches(index, &entry));
            if is_counter
                && let Some(path) = &paths[index]
                && let Some(sum) = self.number_at(path)
            {
                values.push(sum.to_string().into_bytes().into());
            }

            values.sort_unstable();
            values.dedup();
        }
        found
    }
}
