//! The encoding of a listing's query to one replica, and of the page of keys that the replica returns.
//!
//! Queries and pages each have three kinds. The encoder picks the simplest kind that can express the message, so
//! earlier releases can read everything that uses no newer feature. docs/internals/peers.md has the byte tables.
//!
//! ```text
//! query       PLAIN_QUERY                 common
//!             SELECTING_QUERY             common  options
//!             SEARCHING_QUERY  search     common  options
//!   common    bucket, prefix, after, partitions, keys, rows_max
//!   options   delimiter, flags, end, [look_back]
//!
//! page        PLAIN_PAGE                  common
//!             SKIPPING_PAGE    skips      common
//!             SEARCHED_PAGE    state      common  [departed]
//!   common    through, untrusted, rows
//! ```
//!
//! A *search* is a listing of a secondary index. Where other listings have a key, it has a *position*: the indexed
//! values by which the results are sorted, followed by the key. So every decoder of a key that may be a position allows
//! `Search::POSITION_BYTES_MAX` bytes.
//!
//! `put_x` appends an `x` to the output, and `take_x` removes one from the front of the input.

use std::time::Duration;

use bytes::Bytes;
use rondo_ring::{PartitionCount, PartitionSet};
use rondo_storage::Key;
use rondo_storage::engine::Order;
use rondo_storage::index::{IndexFields, Search};
use rondo_storage::store::{DepartedKeys, IndexState, ListPage, ListRange, Listed, Selection};
use rondo_storage::versions::Object;

use super::flag_if;
use crate::message::{ListQuery, ReplyContent};
use crate::wire::{
    OBJECT_BYTES_MAX, WireError, put_bytes, put_len, take_bytes, take_count, take_u8, take_u16, take_u32, take_u64,
};

/// A query that selects keys only by a prefix.
pub(super) const PLAIN_QUERY: u8 = 4;
/// A query that also has options: a delimiter, flags and an end key. Needs cluster version 7.
pub(super) const SELECTING_QUERY: u8 = 8;
/// A query that searches an index. It has options too. Needs cluster version 8.
pub(super) const SEARCHING_QUERY: u8 = 9;

// The flags in a query's options. All but the first need cluster version 9.

const DESCENDING: u8 = 1;
/// Small rows come with their values.
const WITH_VALUES: u8 = 2;
/// The replica returns only the digest of the page.
const WANTS_DIGEST: u8 = 4;
/// The node lists the hints that it keeps for other nodes, instead of its own rows.
const WANTS_HINTS: u8 = 8;
/// The query ends with a duration, `look_back`. The page is to name the keys that have departed from its range within
/// that time (see `WITH_DEPARTED`). Needs cluster version 11.
const LOOKS_BACK: u8 = 16;

/// A page that leaves out no key.
pub(super) const PLAIN_PAGE: u8 = 10;
/// A page for a query with a delimiter, where keys that share a prefix up to the delimiter form a *folder*. The page
/// has only the first key of a folder, and lists in `skips` the keys after which it has left out the rest.
pub(super) const SKIPPING_PAGE: u8 = 14;
/// The page for a search. Needs cluster version 8.
pub(super) const SEARCHED_PAGE: u8 = 32;

// The page for a search starts with the state of the index. A number below `READY` is the percentage that is built.

const READY: u8 = 100;
/// The index is ready, but omits keys that exceed a limit.
const READY_WITH_SKIPPED: u8 = 101;
/// A flag that is added to the state if the page ends with *departed* keys. Needs cluster version 11.
///
/// Say a search by ascending score has read up to 50, and Ann's score then falls from 80 to 20. No page has her row. So
/// the page that covers 80 names her old position as departed, and the coordinator looks her up.
const WITH_DEPARTED: u8 = 128;

// The byte after the key of a row says what else the row has. The *envelope* is the encoded object, and the *summary*
// is the object without its values. A row whose object is damaged on the replica has neither.

const ROW_DAMAGED: u8 = 0;
const ROW_WITH_SUMMARY: u8 = 1;
const ROW_WITH_SUMMARY_AND_ENVELOPE: u8 = 2;

/// The decoder rejects a page with more rows than this.
const ROWS_MAX: usize = 64 << 10;

/// Estimates the encoded size of the parts of a query whose length varies.
pub(super) fn query_bytes(query: &ListQuery) -> usize {
    let ListRange { bucket, selection, after, partitions, keys } = &query.range;
    let Selection { prefix, delimiter, end, search, .. } = selection;

    let texts = [bucket, prefix, delimiter].into_iter().chain(end).chain(after).chain(keys);
    let text_bytes: usize = texts.map(|text| text.len() + size_of::<u32>()).sum();
    let partition_bytes = size_of_val(partitions.words());

    search.as_deref().map_or(0, search_bytes) + partition_bytes + text_bytes
}

fn search_bytes(search: &Search) -> usize {
    let field_bytes: usize = search.fields.words().iter().map(String::len).sum();
    let stem_bytes: usize = search.stems.iter().map(String::len).sum();
    let range_bytes: usize = search.ranges.iter().map(|(from, to)| from.len() + to.len()).sum();
    field_bytes + stem_bytes + range_bytes
}

/// Writes a query, including its kind.
pub(super) fn put_query(out: &mut Vec<u8>, query: &ListQuery) {
    let ListRange { bucket, selection, after, partitions, keys } = &query.range;
    // A plain selection has only a prefix, and so no search. `ReplyContent::Object` asks for an ordinary page.
    let is_plain = selection.is_plain() && query.want == ReplyContent::Object;

    match &selection.search {
        Some(search) => {
            out.push(SEARCHING_QUERY);
            put_search(out, search);
        }
        None if is_plain => out.push(PLAIN_QUERY),
        None => out.push(SELECTING_QUERY),
    }

    put_bytes(out, bucket.as_bytes());
    put_bytes(out, selection.prefix.as_bytes());
    put_optional_key(out, after.as_deref());
    put_partitions(out, partitions);
    // The keys that are requested by name. There are none in the request for an ordinary page.
    put_texts(out, keys);
    out.extend_from_slice(&query.rows_max.to_le_bytes());

    if !is_plain {
        put_options(out, query);
    }
}

/// Takes a query. The caller has already taken its kind.
pub(super) fn take_query(kind: u8, input: &mut Bytes) -> Result<ListQuery, WireError> {
    let search = if kind == SEARCHING_QUERY { Some(Box::new(take_search(input)?)) } else { None };
    let bucket = take_text(input, "bucket", Key::BUCKET_BYTES_MAX)?;
    let prefix = take_text(input, "prefix", Key::KEY_BYTES_MAX)?;
    let after = take_optional_key(input)?;
    let partitions = take_partitions(input)?;
    let keys = take_texts(input, ListQuery::KEYS_MAX)?;
    let rows_max = take_u32(input)?;

    let selection = Selection { prefix, search, ..Selection::default() };
    let range = ListRange { bucket, selection, after, partitions, keys };
    let mut query = ListQuery { range, rows_max, want: ReplyContent::Object };

    if kind != PLAIN_QUERY {
        take_options(input, &mut query)?;
    }
    Ok(query)
}

/// Writes the fields that a plain query lacks.
fn put_options(out: &mut Vec<u8>, query: &ListQuery) {
    let selection = &query.range.selection;
    let look_back = selection.search.as_ref().and_then(|search| search.look_back);

    let want_flag = match query.want {
        ReplyContent::Object => 0,
        ReplyContent::Digest => WANTS_DIGEST,
        ReplyContent::Hinted => WANTS_HINTS,
    };
    let flags = want_flag
        | flag_if(DESCENDING, selection.order == Order::Descending)
        | flag_if(WITH_VALUES, selection.with_values)
        | flag_if(LOOKS_BACK, look_back.is_some());

    put_bytes(out, selection.delimiter.as_bytes());
    out.push(flags);
    put_optional_key(out, selection.end.as_deref());
    if let Some(look_back) = look_back {
        put_duration(out, look_back);
    }
}

/// Takes the fields that a plain query lacks, and adds them to `query`.
fn take_options(input: &mut Bytes, query: &mut ListQuery) -> Result<(), WireError> {
    let selection = &mut query.range.selection;
    selection.delimiter = take_text(input, "delimiter", Key::KEY_BYTES_MAX)?;

    let flags = take_u8(input)?;
    selection.with_values = flags & WITH_VALUES != 0;
    selection.order = if flags & DESCENDING != 0 { Order::Descending } else { Order::Ascending };
    // Of the other bits, at most one `WANTS_…` flag may be set. Unknown flags are rejected here too.
    query.want = match flags & !(DESCENDING | WITH_VALUES | LOOKS_BACK) {
        0 => ReplyContent::Object,
        WANTS_DIGEST => ReplyContent::Digest,
        WANTS_HINTS => ReplyContent::Hinted,
        _ => return Err(WireError::Value("flags of a listing")),
    };

    selection.end = take_optional_key(input)?;

    if flags & LOOKS_BACK != 0 {
        let search = selection.search.as_mut().ok_or(WireError::Value("flags of a listing"))?;
        search.look_back = Some(take_duration(input)?);
    }
    Ok(())
}

/// Writes a search.
///
/// Take an index on `/status` and `/price`, and a search for the status `open` and a price of 10 or more:
///
/// - `fields.words()` is the definition of the index, as a list of texts.
/// - `stems` has the encoded values of the leading fields, with which an index entry must begin: here `open`.
/// - `terms` is a count: how many fields remain for the position. Here it is 1, for the price.
/// - `ranges` has the positions that match: here those from 10 on.
fn put_search(out: &mut Vec<u8>, search: &Search) {
    out.push(search.terms);
    put_texts(out, &search.fields.words());
    put_texts(out, &search.stems);

    put_len(out, search.ranges.len());
    for (from, to) in &search.ranges {
        put_bytes(out, from);
        put_bytes(out, to);
    }
}

fn take_search(input: &mut Bytes) -> Result<Search, WireError> {
    let terms = take_u8(input)?;
    let field_words = take_texts(input, IndexFields::WORDS_MAX)?;
    let fields = IndexFields::of_words(field_words).map_err(|_| WireError::Value("index"))?;
    let stems = take_texts(input, Search::PARTS_MAX)?;

    let range_count = take_count(input, "list of ranges", Search::PARTS_MAX)?;
    let mut ranges = Vec::new();
    for _ in 0..range_count {
        let from = take_range_bound(input)?;
        let to = take_range_bound(input)?;
        ranges.push((from, to));
    }

    // `began_us`, the time of the first page, is not sent to replicas.
    // `look_back` comes with the query's options.
    Ok(Search { fields, stems, terms, ranges, began_us: None, look_back: None })
}

fn take_range_bound(input: &mut Bytes) -> Result<Vec<u8>, WireError> {
    take_bytes(input, "range", Search::POSITION_BYTES_MAX).map(Vec::from)
}

/// Writes a page, including its kind.
pub(super) fn put_page(out: &mut Vec<u8>, page: &ListPage) {
    // `page.index`, the state of the index, is set only for a search. No other page can carry departed keys.
    let departed = if page.index.is_some() { page.departed.as_ref() } else { None };

    if let Some(index) = page.index {
        let state = index_state_code(index) | flag_if(WITH_DEPARTED, departed.is_some());
        out.extend_from_slice(&[SEARCHED_PAGE, state]);
    } else if page.skips.is_empty() {
        out.push(PLAIN_PAGE);
    } else {
        out.push(SKIPPING_PAGE);
        put_texts(out, &page.skips);
    }

    // `through` is the last key that the page covers, or `None` at the end of the listing. `untrusted` has the
    // requested partitions that the page omits, for example because the replica may lack writes in them.
    put_optional_key(out, page.through.as_deref());
    put_partitions(out, &page.untrusted);

    put_len(out, page.rows.len());
    for row in &page.rows {
        put_row(out, row);
    }

    if let Some(departed) = departed {
        // `looked_back` says for how long a time these positions are complete. It may be less than the query asked for.
        put_texts(out, &departed.positions);
        put_duration(out, departed.looked_back);
    }
}

/// Takes a page. The caller has already taken its kind.
pub(super) fn take_page(kind: u8, input: &mut Bytes) -> Result<ListPage, WireError> {
    let mut index = None;
    let mut has_departed = false;
    if kind == SEARCHED_PAGE {
        let state = take_u8(input)?;
        index = Some(index_state_of(state & !WITH_DEPARTED)?);
        has_departed = state & WITH_DEPARTED != 0;
    }

    let skips = if kind == SKIPPING_PAGE { take_texts(input, ROWS_MAX)? } else { Vec::new() };
    let through = take_optional_key(input)?;
    let untrusted = take_partitions(input)?;

    // Each row takes at least a byte, so a false count cannot reserve room for more rows than the input has bytes.
    let row_count = take_count(input, "page", ROWS_MAX)?;
    let mut rows = Vec::with_capacity(row_count.min(input.len()));
    for _ in 0..row_count {
        rows.push(take_row(input)?);
    }

    let departed = if has_departed { Some(take_departed(input)?) } else { None };
    Ok(ListPage { rows, through, untrusted, skips, index, departed })
}

fn index_state_code(state: IndexState) -> u8 {
    match state {
        IndexState::Building(percent) => percent.min(READY - 1),
        IndexState::Ready { has_skipped: false } => READY,
        IndexState::Ready { has_skipped: true } => READY_WITH_SKIPPED,
    }
}

fn index_state_of(code: u8) -> Result<IndexState, WireError> {
    match code {
        percent @ ..READY => Ok(IndexState::Building(percent)),
        READY => Ok(IndexState::Ready { has_skipped: false }),
        READY_WITH_SKIPPED => Ok(IndexState::Ready { has_skipped: true }),
        _ => Err(WireError::Value("state of an index")),
    }
}

fn put_row(out: &mut Vec<u8>, row: &Listed) {
    put_bytes(out, row.key.as_bytes());

    let Some(summary) = &row.summary else {
        out.push(ROW_DAMAGED);
        return;
    };

    let kind = if row.envelope.is_some() { ROW_WITH_SUMMARY_AND_ENVELOPE } else { ROW_WITH_SUMMARY };
    out.push(kind);
    put_bytes(out, &summary.encode());
    if let Some(envelope) = &row.envelope {
        put_bytes(out, envelope);
    }
}

fn take_row(input: &mut Bytes) -> Result<Listed, WireError> {
    let key = take_text(input, "key", Search::POSITION_BYTES_MAX)?;

    let kind = take_u8(input)?;
    let summary = match kind {
        ROW_DAMAGED => None,
        ROW_WITH_SUMMARY | ROW_WITH_SUMMARY_AND_ENVELOPE => {
            let encoded = take_bytes(input, "outline", OBJECT_BYTES_MAX)?;
            Some(Object::decode(&encoded)?)
        }
        _ => return Err(WireError::Value("kind of row")),
    };

    let has_envelope = kind == ROW_WITH_SUMMARY_AND_ENVELOPE;
    let envelope = if has_envelope { Some(take_bytes(input, "envelope", OBJECT_BYTES_MAX)?) } else { None };
    Ok(Listed { key, summary, envelope })
}

fn take_departed(input: &mut Bytes) -> Result<DepartedKeys, WireError> {
    let positions = take_texts(input, ROWS_MAX)?;
    let looked_back = take_duration(input)?;
    Ok(DepartedKeys { positions, looked_back })
}

/// Writes a duration in µs.
fn put_duration(out: &mut Vec<u8>, duration: Duration) {
    let micros = u64::try_from(duration.as_micros()).unwrap_or(u64::MAX);
    out.extend_from_slice(&micros.to_le_bytes());
}

fn take_duration(input: &mut Bytes) -> Result<Duration, WireError> {
    take_u64(input).map(Duration::from_micros)
}

/// Writes a list of keys, positions or other texts.
fn put_texts(out: &mut Vec<u8>, texts: &[String]) {
    put_len(out, texts.len());
    for text in texts {
        put_bytes(out, text.as_bytes());
    }
}

fn take_texts(input: &mut Bytes, count_max: usize) -> Result<Vec<String>, WireError> {
    let count = take_count(input, "list of keys", count_max)?;
    (0..count).map(|_| take_text(input, "key", Search::POSITION_BYTES_MAX)).collect()
}

fn take_text(input: &mut Bytes, what: &'static str, max: usize) -> Result<String, WireError> {
    let bytes = take_bytes(input, what, max)?;
    let text = std::str::from_utf8(&bytes).map_err(|_| WireError::Value(what))?;
    Ok(text.to_owned())
}

/// Writes a key, or an empty text for `None`. A key is never empty.
fn put_optional_key(out: &mut Vec<u8>, key: Option<&str>) {
    put_bytes(out, key.unwrap_or_default().as_bytes());
}

fn take_optional_key(input: &mut Bytes) -> Result<Option<String>, WireError> {
    let key = take_text(input, "key", Search::POSITION_BYTES_MAX)?;
    if key.is_empty() { Ok(None) } else { Ok(Some(key)) }
}

/// Writes the number of partitions in the ring. Then follows 0 for an empty set, or 1 and a bit for each partition.
fn put_partitions(out: &mut Vec<u8>, set: &PartitionSet) {
    out.extend_from_slice(&set.of().get().to_le_bytes());
    out.push(u8::from(!set.is_empty()));

    if !set.is_empty() {
        for word in set.words() {
            out.extend_from_slice(&word.to_le_bytes());
        }
    }
}

fn take_partitions(input: &mut Bytes) -> Result<PartitionSet, WireError> {
    let invalid = || WireError::Value("set of partitions");
    let partition_count = PartitionCount::new(take_u16(input)?).map_err(|_| invalid())?;

    match take_u8(input)? {
        0 => Ok(PartitionSet::empty(partition_count)),
        1 => {
            let word_count = usize::from(partition_count.get()).div_ceil(u64::BITS as usize);
            let words = (0..word_count).map(|_| take_u64(input)).collect::<Result<_, _>>()?;
            match PartitionSet::from_words(partition_count, words) {
                Some(set) if !set.is_empty() => Ok(set),
                _ => Err(invalid()),
            }
        }
        _ => Err(invalid()),
    }
}
