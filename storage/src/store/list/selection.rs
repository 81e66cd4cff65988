//! Which keys of a bucket a listing has, in which order, and which of them form folders.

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
    /// The listing goes through an index instead of the names. All that it says of keys then holds for positions in that
    /// index. Needs cluster version 8, and has no delimiter or end.
    pub search: Option<Box<Search>>,
    /// Small rows come with their [envelopes](super::Listed::envelope). Needs cluster version 9.
    pub with_values: bool,
}

impl Selection {
    /// All keys with a prefix, in byte order.
    pub fn with_prefix(prefix: &str) -> Self {
        Self { prefix: prefix.to_owned(), ..Self::default() }
    }

    /// Whether only the prefix selects. Nodes below cluster version 7 know nothing else.
    pub fn is_plain(&self) -> bool {
        let is_range = self.delimiter.is_empty() && self.order == Order::Ascending && self.end.is_none();
        is_range && self.search.is_none() && !self.with_values
    }

    /// The group that has all keys of the listing, if there is one.
    pub fn group<'a>(&'a self, bucket: &'a str) -> Option<KeyGroup<'a>> {
        match &self.search {
            Some(search) => KeyGroup::of_key(bucket, &self.prefix).filter(|_| search.fields.is_grouped()),
            None => KeyGroup::of_prefix(bucket, &self.prefix),
        }
    }

    /// The same for the keys after this one. A range between two keys of a group has no others.
    pub fn group_after<'a>(&'a self, bucket: &'a str, after: Option<&'a str>) -> Option<KeyGroup<'a>> {
        let [first, last] = [after, self.end.as_deref()].map(|key| KeyGroup::of_prefix(bucket, key?));
        self.group(bucket).or(first.filter(|_| first == last))
    }

    /// Whether the key at a position has the prefix.
    pub fn has_prefix(&self, position: &str) -> bool {
        self.key_of(position).starts_with(&self.prefix)
    }

    /// The keys of the same group that the index of this search has skipped.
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

    /// The folder of a key: its beginning, through the first delimiter after the prefix.
    pub fn folder_of<'a>(&self, key: &'a str) -> Option<&'a str> {
        let rest = key.strip_prefix(&self.prefix).filter(|_| !self.delimiter.is_empty())?;
        Some(&key[..self.prefix.len() + rest.find(&self.delimiter)? + self.delimiter.len()])
    }

    /// The last key that a folder can have in the listing. So "after this folder" is a key like any other position.
    pub fn last_in(&self, folder: &str) -> String {
        if self.order == Order::Descending {
            return folder.to_owned();
        }
        // Keys have a maximum length, so there is a highest one. It ends with the highest character that still fits.
        let room = Key::KEY_BYTES_MAX.saturating_sub(folder.len());
        [folder, &"\u{10ffff}".repeat(room / 4), ["", "\u{7f}", "\u{7ff}", "\u{ffff}"][room % 4]].concat()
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
