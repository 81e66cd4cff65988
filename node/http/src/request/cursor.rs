//! The cursor with which a client asks for the next page of a listing or index query.
//!
//! A cursor holds the key after which the listing continues. Nodes keep no state for it, so any node accepts it at any
//! time. It is the base64url of these bytes (`docs/internals/formats.md`):
//!
//! ```text
//! PLAIN                                text  checksum
//! FLAGGED  flags  [watch id]  [time]   text  checksum
//! ```
//!
//! The first byte is the format. `Selection` describes the listing: its prefix, delimiter and order, and the `Search`
//! of an index query. The text depends on it:
//!
//! - Normally, it is the last key of the page.
//! - In an index query, it is that key's *position* in the index: the indexed values, followed by the key.
//! - With the delimiter `/`, the keys `a/1` and `a/2` are listed as one *folder*, `a/`. If the page ends with that, the
//!   text is `a/`, and `AFTER_FOLDER` makes the next page skip all keys in the folder.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use rondo_storage::Key;
use rondo_storage::engine::Order;
use rondo_storage::index::Search;
use rondo_storage::store::Selection;
use xxhash_rust::xxh3::xxh3_64;

/// The format with only a text, which is used wherever it is enough, because earlier releases accept it too.
const PLAIN: u8 = 1;
/// The format with flags.
const FLAGGED: u8 = 2;

/// Flag: the text is a folder, and the listing continues after its last key.
const AFTER_FOLDER: u8 = 1;
/// Flag: a watch id precedes the text.
const HAS_WATCH_ID: u8 = 2;
/// Flag: a time precedes the text, after the watch id.
const HAS_TIME: u8 = 4;

const CHECKSUM_BYTES: usize = 8;
/// Longest cursor, in bytes: the format and the flags, two numbers, the text and the checksum.
const BYTES_MAX: usize = 2 + 2 * size_of::<u64>() + Search::POSITION_BYTES_MAX + CHECKSUM_BYTES;
/// Longest cursor, in characters of base64.
const CHARS_MAX: usize = BYTES_MAX * 4 / 3 + 4;

/// Where a listing continues.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Cursor {
    /// The key after which it continues or, in an index query, the position.
    pub(crate) after: String,
    /// The id from the first page, with which the client can start a watch once it has finished the listing.
    pub(crate) watch_id: Option<u64>,
    /// In an index query: the [time of the first page](Search::began_us). A key's position depends on its siblings, so
    /// it could move to a later page and appear again when one of them expires. All pages therefore go by the siblings
    /// that were alive at this time.
    pub(crate) began_us: Option<u64>,
}

impl Cursor {
    /// Encodes the cursor for the client. Its checksum ties it to this bucket and selection.
    pub(crate) fn seal(&self, bucket: &str, selection: &Selection) -> String {
        // If the page has ended with a folder, `after` is `last_in(folder)`: a made-up key, the last that the folder
        // can possibly have. That key can be very long, so the cursor stores only the folder, and `open` rebuilds it.
        let folder = selection.folder_of(&self.after).filter(|folder| selection.last_in(folder) == self.after);

        let mut flags = 0;
        if folder.is_some() {
            flags |= AFTER_FOLDER;
        }
        if self.watch_id.is_some() {
            flags |= HAS_WATCH_ID;
        }
        if self.began_us.is_some() {
            flags |= HAS_TIME;
        }

        let mut bytes = if flags == 0 && is_plain(selection) { vec![PLAIN] } else { vec![FLAGGED, flags] };
        if let Some(watch_id) = self.watch_id {
            bytes.extend_from_slice(&watch_id.to_le_bytes());
        }
        if let Some(began_us) = self.began_us {
            bytes.extend_from_slice(&began_us.to_le_bytes());
        }
        bytes.extend_from_slice(folder.unwrap_or(&self.after).as_bytes());

        let checksum = checksum(bucket, selection, &bytes);
        bytes.extend_from_slice(&checksum.to_le_bytes());
        URL_SAFE_NO_PAD.encode(bytes)
    }

    /// Decodes a cursor. Returns `None` if it is not one for this bucket, prefix, delimiter, search and order.
    ///
    /// The checksum detects cursors that are cut off or belong to another listing. It does not prevent forgery, which
    /// is harmless: a client may start anywhere in the prefix.
    pub(crate) fn open(bucket: &str, selection: &Selection, encoded: &str) -> Option<Self> {
        if encoded.len() > CHARS_MAX {
            return None;
        }
        let bytes = URL_SAFE_NO_PAD.decode(encoded).ok()?;
        let (content, sent_checksum) = bytes.split_last_chunk::<CHECKSUM_BYTES>()?;

        let (flags, mut rest) = match content {
            [PLAIN, rest @ ..] if is_plain(selection) => (0, rest),
            [FLAGGED, flags, rest @ ..] => (*flags, rest),
            _ => return None,
        };
        let watch_id = if flags & HAS_WATCH_ID != 0 { Some(take_number(&mut rest)?) } else { None };
        let began_us = if flags & HAS_TIME != 0 { Some(take_number(&mut rest)?) } else { None };

        let text = std::str::from_utf8(rest).ok()?;
        if !selection.has_prefix(text) {
            return None;
        }
        let after = if flags & AFTER_FOLDER != 0 { selection.last_in(text) } else { text.to_owned() };

        // In an index query the text is a position, and `key_of` takes the key out of it.
        if Key::new(bucket, selection.key_of(text)).is_err() {
            return None;
        }
        if checksum(bucket, selection, content).to_le_bytes() != *sent_checksum {
            return None;
        }
        Some(Self { after, watch_id, began_us })
    }
}

/// Removes a number from the front of the bytes. `None` if there are too few.
fn take_number(bytes: &mut &[u8]) -> Option<u64> {
    let (number, rest) = bytes.split_first_chunk()?;
    *bytes = rest;
    Some(u64::from_le_bytes(*number))
}

/// Whether the listing may use the format `PLAIN`, whose checksum covers neither a delimiter nor the order.
fn is_plain(selection: &Selection) -> bool {
    selection.delimiter.is_empty() && selection.order == Order::Ascending
}

/// The checksum over a cursor's content and the listing that it belongs to.
fn checksum(bucket: &str, selection: &Selection, content: &[u8]) -> u64 {
    // A bucket name has no 0 byte and UTF-8 has no 0xff byte. With these as separators, no other listing and content
    // give the same bytes.
    let mut listing = [bucket.as_bytes(), &[0], selection.prefix.as_bytes(), &[0xff]].concat();
    // These identify an index query: the indexed fields, and the prefixes and ranges of the entries that match.
    if let Some(Search { fields, stems, ranges, .. }) = selection.search.as_deref() {
        serde_json::to_writer(&mut listing, &(fields, stems, ranges)).expect("writing to a vector cannot fail");
    }

    let is_reversed = u8::from(selection.order == Order::Descending);
    let covered = match content {
        [PLAIN, key @ ..] => [&listing, key].concat(),
        _ => [&listing, selection.delimiter.as_bytes(), &[0xff, is_reversed], content].concat(),
    };
    xxh3_64(&covered)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seal(bucket: &str, prefix: &str, key: &str) -> String {
        Cursor { after: key.into(), watch_id: None, began_us: None }.seal(bucket, &Selection::with_prefix(prefix))
    }

    fn open(bucket: &str, prefix: &str, text: &str) -> Option<String> {
        Cursor::open(bucket, &Selection::with_prefix(prefix), text).map(|cursor| cursor.after)
    }

    #[test]
    fn a_cursor_keeps_a_folder_and_an_id_and_fits_no_other_order_or_delimiter() {
        let orders = [Order::Ascending, Order::Descending];
        let selection =
            |order, delimiter: &str| Selection { order, delimiter: delimiter.into(), ..Selection::default() };
        let all: Vec<_> = orders.iter().flat_map(|order| ["", "/", ":"].map(|it| selection(*order, it))).collect();
        for (selection, watch_id) in all.iter().flat_map(|one| [(one, None), (one, Some(u64::MAX))]) {
            for after in ["a/".into(), "a/b".into(), selection.last_in("a/"), "k".repeat(1_024)] {
                let cursor = Cursor { began_us: after.starts_with('k').then_some(7), after, watch_id };
                let text = cursor.seal("b", selection);
                assert!(selection.delimiter != "/" || cursor.after.starts_with('k') || text.len() < 30, "{text}");
                for other in &all {
                    assert_eq!(Cursor::open("b", other, &text), (other == selection).then(|| cursor.clone()));
                }
            }
        }
    }

    #[test]
    fn a_cursor_is_good_for_its_bucket_and_prefix_only() {
        for (prefix, key) in [("", "k"), ("a/", "a/\u{e9}\0"), ("k", &"k".repeat(1_024))] {
            let cursor = seal("b", prefix, key);
            assert!(cursor.len() <= CHARS_MAX);
            assert_eq!(open("b", prefix, &cursor).as_deref(), Some(key));
            assert_eq!(open("c", prefix, &cursor), None);
            assert_eq!(open("b", "other", &cursor), None);
            for cut in [1, 8, cursor.len() / 2, cursor.len() - 1] {
                assert_eq!(open("b", prefix, &cursor[..cursor.len() - cut]), None);
            }
        }
    }

    #[test]
    fn what_is_no_cursor_is_refused() {
        let forged = |key: &[u8], version: u8| {
            let sum = xxh3_64(&[b"b\0\xff", key].concat()).to_le_bytes();
            URL_SAFE_NO_PAD.encode([&[version], key, &sum].concat())
        };
        assert!(open("b", "", &forged(b"k", 1)).is_some());
        for bad in [forged(b"k", 2), forged(b"", 1), forged(b"\xff", 1), "x".into(), "====".into(), "A".repeat(9_999)] {
            assert_eq!(open("b", "", &bad), None, "{bad}");
        }
    }
}
