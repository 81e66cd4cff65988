//! Cursors of listings (docs/internals/formats.md). A cursor holds the key after which the listing continues. Any node accepts it
//! at any time.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use rondo_storage::Key;
use rondo_storage::engine::Order;
use rondo_storage::index::Search;
use rondo_storage::store::Selection;
use xxhash_rust::xxh3::xxh3_64;

/// The formats: one with only a key, which earlier releases accept too, and one with flags.
const PLAIN: u8 = 1;
const FLAGGED: u8 = 2;
/// The text is a folder, and the listing continues after its last key.
const AFTER_FOLDER: u8 = 1;
/// An id precedes the text.
const HAS_WATCH_ID: u8 = 2;
/// A time precedes the text, after the id.
const HAS_TIME: u8 = 4;
const SUM_BYTES: usize = 8;
/// Longest cursor, in characters.
const CHARS_MAX: usize = (2 + 2 * size_of::<u64>() + Search::POSITION_BYTES_MAX + SUM_BYTES) * 4 / 3 + 4;

/// Where a listing continues.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Cursor {
    /// The key after which it continues.
    pub(crate) after: String,
    /// The id for a watch, from the first page.
    pub(crate) watch_id: Option<u64>,
    /// In a query: the [time of the first page](Search::began_us).
    pub(crate) began_us: Option<u64>,
}

impl Cursor {
    /// The text that a client gets.
    pub(crate) fn seal(&self, bucket: &str, selection: &Selection) -> String {
        let folder = selection.folder_of(&self.after).filter(|folder| selection.last_in(folder) == self.after);
        let flags = folder.map_or(0, |_| AFTER_FOLDER)
            | self.watch_id.map_or(0, |_| HAS_WATCH_ID)
            | self.began_us.map_or(0, |_| HAS_TIME);
        let mut bytes = if flags == 0 && is_plain(selection) { vec![PLAIN] } else { vec![FLAGGED, flags] };
        bytes.extend(self.watch_id.into_iter().chain(self.began_us).flat_map(u64::to_le_bytes));
        bytes.extend_from_slice(folder.unwrap_or(&self.after).as_bytes());
        bytes.extend_from_slice(&sum(bucket, selection, &bytes).to_le_bytes());
        URL_SAFE_NO_PAD.encode(bytes)
    }

    /// Returns `None` if the text is no cursor for this bucket, prefix, delimiter, search and order. The checksum detects cursors
    /// that are cut off or belong to another listing. It does not prevent forgery, which is harmless: a client may start
    /// anywhere in the prefix.
    pub(crate) fn open(bucket: &str, selection: &Selection, text: &str) -> Option<Self> {
        let bytes = URL_SAFE_NO_PAD.decode(Some(text).filter(|text| text.len() <= CHARS_MAX)?).ok()?;
        let (content, claimed) = bytes.split_last_chunk::<SUM_BYTES>()?;
        let (flags, rest) = match content {
            [PLAIN, rest @ ..] if is_plain(selection) => (0, rest),
            [FLAGGED, flags, rest @ ..] => (*flags, rest),
            _ => return None,
        };
        let (watch_id, rest) = number(flags & HAS_WATCH_ID, rest)?;
        let (began_us, name) = number(flags & HAS_TIME, rest)?;
        let name = std::str::from_utf8(name).ok().filter(|name| selection.has_prefix(name))?;
        let after = if flags & AFTER_FOLDER == 0 { name.to_owned() } else { selection.last_in(name) };
        let is_valid = Key::new(bucket, selection.key_of(name)).is_ok()
            && sum(bucket, selection, content).to_le_bytes() == *claimed;
        is_valid.then_some(Self { after, watch_id, began_us })
    }
}

/// Splits a number off the bytes, unless its flag is 0.
fn number(flag: u8, bytes: &[u8]) -> Option<(Option<u64>, &[u8])> {
    match flag {
        0 => Some((None, bytes)),
        _ => bytes.split_first_chunk().map(|(number, rest)| (Some(u64::from_le_bytes(*number)), rest)),
    }
}

/// Whether a key alone says where the listing continues.
fn is_plain(selection: &Selection) -> bool {
    selection.delimiter.is_empty() && selection.order == Order::Ascending
}

fn sum(bucket: &str, selection: &Selection, content: &[u8]) -> u64 {
    // A bucket has no 0 byte and a text no 0xff byte, so no other listing and content give the same bytes.
    let mut listing = [bucket.as_bytes(), &[0], selection.prefix.as_bytes(), &[0xff]].concat();
    if let Some(Search { fields, stems, ranges, .. }) = selection.search.as_deref() {
        serde_json::to_writer(&mut listing, &(fields, stems, ranges)).expect("writing to a vector cannot fail");
    }
    let is_reversed = u8::from(selection.order == Order::Descending);
    xxh3_64(&match content {
        [PLAIN, key @ ..] => [&listing, key].concat(),
        _ => [&listing, selection.delimiter.as_bytes(), &[0xff, is_reversed], content].concat(),
    })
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
