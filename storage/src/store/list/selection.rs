//! Describes which keys of a bucket a listing has, in which order, and which of them form folders. The coordinator and
//! the replicas both use it.
//!
//! A *folder* consists of the keys that are equal up to the first delimiter after the prefix, like a common prefix in
//! S3. A *position* is what a listing is sorted by. In a plain listing that is the key. In a search of a secondary
//! index, it is the encoded values of the indexed fields, followed by the key.

use rondo_ring::{KeyGroup, Token};

use crate::Key;
use crate::engine::Order;
use crate::index::Search;

/// The keys of a listing. The default is all keys, in byte order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Selection {
    /// The prefix of the keys. May be empty. In a search of a grouped index, the name of the group.
    pub prefix: String,
    /// Keys that have this text after the prefix belong to a folder. Empty if there are no folders.
    pub delimiter: String,
    /// The order of the keys.
    pub order: Order,
    /// The listing ends before it reaches this key.
    pub end: Option<String>,
    /// If this is set, the listing goes through a secondary index, and has positions in that index in place of keys. It
    /// then has no delimiter or end. Needs cluster version 8.
    pub search: Option<Box<Search>>,
    /// Whether small rows come with their [envelopes](super::Listed::envelope). Needs cluster version 9.
    pub with_values: bool,
}

impl Selection {
    /// All keys with a prefix, in byte order.
    pub fn with_prefix(prefix: &str) -> Self {
        Self { prefix: prefix.to_owned(), ..Self::default() }
    }

    /// Whether only the prefix is set. Nodes below cluster version 7 support no other selection.
    pub fn is_plain(&self) -> bool {
        let has_all_keys_in_order = self.delimiter.is_empty() && self.order == Order::Ascending && self.end.is_none();
        has_all_keys_in_order && self.search.is_none() && !self.with_values
    }

    /// The group that has all keys of the listing, if there is one.
    pub fn group<'a>(&'a self, bucket: &'a str) -> Option<KeyGroup<'a>> {
        match &self.search {
            Some(search) if search.fields.is_grouped() => KeyGroup::of_key(bucket, &self.prefix),
            Some(_) => None,
            None => KeyGroup::of_prefix(bucket, &self.prefix),
        }
    }

    /// Like [`group`](Self::group), for the part of the listing that follows the key `after`.
    pub fn group_after<'a>(&'a self, bucket: &'a str, after: Option<&'a str>) -> Option<KeyGroup<'a>> {
        if let Some(group) = self.group(bucket) {
            return Some(group);
        }

        // All keys between two keys of a group belong to that group.
        let first = KeyGroup::of_prefix(bucket, after?)?;
        let last = KeyGroup::of_prefix(bucket, self.end.as_deref()?)?;
        (first == last).then_some(first)
    }

    /// Whether the key at a position has the prefix.
    pub fn has_prefix(&self, position: &str) -> bool {
        self.key_of(position).starts_with(&self.prefix)
    }

    /// Selects the keys that this search's index has left out because they exceed a limit. For a grouped index, it
    /// selects only those of the same group.
    pub fn skipped_by(&self, search: &Search) -> Self {
        Self { search: Some(Search::skipped(search.fields.clone()).into()), ..Self::with_prefix(&self.prefix) }
    }

    /// The key at a position.
    pub fn key_of<'a>(&self, position: &'a str) -> &'a str {
        self.search.as_ref().map_or(position, |search| search.key_of(position))
    }

    /// The token of the key at a position.
    pub fn token_of(&self, bucket: &str, position: &str) -> Token {
        Token::of(bucket.as_bytes(), self.key_of(position).as_bytes())
    }

    /// Whether the listing ends before this key.
    pub fn ends_before(&self, key: &str) -> bool {
        self.end.as_deref().is_some_and(|end| self.order.compare(key, end).is_ge())
    }

    /// The folder of a key: its beginning, up to and including the first delimiter after the prefix.
    pub fn folder_of<'a>(&self, key: &'a str) -> Option<&'a str> {
        if self.delimiter.is_empty() {
            return None;
        }

        let after_prefix = key.strip_prefix(&self.prefix)?;
        let delimiter_at = self.prefix.len() + after_prefix.find(&self.delimiter)?;
        Some(&key[..delimiter_at + self.delimiter.len()])
    }

    /// The last key that a folder can possibly have, in the order of the listing. A listing that continues after this
    /// key skips the folder, so it needs no special kind of position for that.
    pub fn last_in(&self, folder: &str) -> String {
        if self.order == Order::Descending {
            return folder.to_owned();
        }

        // Keys have a maximum length, so there is a highest one. It is filled with the highest character, which takes
        // four bytes in UTF-8, and ends with the highest character that fits into the remaining bytes.
        let room = Key::KEY_BYTES_MAX.saturating_sub(folder.len());
        let filling = "\u{10ffff}".repeat(room / 4);
        let highest_by_length = ["", "\u{7f}", "\u{7ff}", "\u{ffff}"];
        [folder, &filling, highest_by_length[room % 4]].concat()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_folder_ends_with_the_first_delimiter_after_the_prefix() {
        let selection = Selection { delimiter: "::".into(), ..Selection::with_prefix("a:") };
        let folders = ["a::b", "a:::b", "a:b::c::d", "a:b::", "b::c"].map(|key| selection.folder_of(key));
        assert_eq!(folders, [None, Some("a:::"), Some("a:b::"), Some("a:b::"), None]);
        assert_eq!(Selection::default().folder_of("a/b"), None);
    }

    #[test]
    fn no_key_of_a_folder_follows_its_last_one() {
        for length in [1, 2, 3, 4, 1_021, 1_022, 1_023, 1_024] {
            let folder = "/".repeat(length);
            let last = Selection::default().last_in(&folder);
            assert!(Key::new("b", &last).is_ok() && last.starts_with(&folder));
            let mut highest = folder;
            for character in [char::MAX, '\u{ffff}', '\u{7ff}', '\u{7f}'] {
                while highest.len() + character.len_utf8() <= Key::KEY_BYTES_MAX {
                    highest.push(character);
                }
            }
            assert_eq!(last, highest);
        }
    }
}
