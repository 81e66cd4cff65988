//! Encoding of listing queries and pages.

use std::time::Duration;

use bytes::Bytes;
use rondo_ring::{PartitionCount, PartitionSet};
use rondo_storage::Key;
use rondo_storage::engine::Order;
use rondo_storage::index::{IndexFields, Search};
use rondo_storage::store::{Departed, IndexState, ListPage, ListRange, Listed, Selection};
use rondo_storage::versions::Object;

use crate::message::{ListQuery, Want};
use crate::wire::{
    OBJECT_BYTES_MAX, WireError, put_bytes, put_len, take_bytes, take_len, take_u8, take_u16, take_u32, take_u64,
};

/// The kinds of a query that has only a prefix, and of one with a whole selection, which needs cluster version 7.
pub(super) const PLAIN_QUERY: u8 = 4;
pub(super) const SELECTING_QUERY: u8 = 8;
/// The kinds of a page that leaves nothing out, and of one with skips, which answers only a query with a delimiter.
pub(super) const PLAIN_PAGE: u8 = 10;
pub(super) const SKIPPING_PAGE: u8 = 14;
/// The kinds of a query that searches an index, and of its page. They need cluster version 8.
pub(super) const SEARCHING_QUERY: u8 = 9;
pub(super) const SEARCHED_PAGE: u8 = 32;
/// In such a page, stand for a ready index without and with skipped keys. A lower number is a percentage.
const READY: u8 = 100;
const READY_WITH_SKIPPED: u8 = 101;
/// Is added to the state of the index if the page ends with the keys that have left it. Needs cluster version 11.
const WITH_DEPARTED: u8 = 128;
/// The flags of a query with a whole selection. All but the first need cluster version 9.
const DESCENDING: u8 = 1;
const WITH_VALUES: u8 = 2;
const DIGEST: u8 = 4;
const HINTED: u8 = 8;
/// The query ends with the time for which a search looks back. Needs cluster version 11.
const LOOKS_BACK: u8 = 16;
/// The maximum number of rows in a page that is accepted.
const ROWS_MAX: usize = 64 << 10;

pub(super) fn query_bytes(query: &ListQuery) -> usize {
    let ListRange { bucket, selection: Selection { prefix, delimiter, end, search, .. }, after, partitions, keys } =
        &query.range;
    let texts = [bucket, prefix, delimiter].into_iter().chain(end).chain(after).chain(keys);
    let search = search.as_ref().map_or(0, |search| {
        let ranges = search.ranges.iter().map(|(from, to)| from.len() + to.len());
        search.fields.words().iter().map(String::len).chain(search.stems.iter().map(String::len)).chain(ranges).sum()
    });
    search + 8 * partitions.words().len() + texts.map(|text| text.len() + size_of::<u32>()).sum::<usize>()
}

/// Writes the kind and the query.
pub(super) fn put_query(out: &mut Vec<u8>, query: &ListQuery) {
    let ListRange { bucket, selection, after, partitions, keys } = &query.range;
    let is_plain = selection.is_plain() && query.want == Want::Object;
    match &selection.search {
        Some(search) => put_search(out, search),
        None => out.push(if is_plain { PLAIN_QUERY } else { SELECTING_QUERY }),
    }
    put_bytes(out, bucket.as_bytes());
    put_bytes(out, selection.prefix.as_bytes());
    put_optional(out, after.as_deref());
    put_set(out, partitions);
    put_keys(out, keys);
    out.extend_from_slice(&query.rows_max.to_le_bytes());
    if !is_plain {
        put_bytes(out, selection.delimiter.as_bytes());
        let order = if selection.order == Order::Descending { DESCENDING } else { 0 };
        let want = match query.want {
            Want::Object => 0,
            Want::Digest => DIGEST,
            Want::Hinted => HINTED,
        };
        let values = if selection.with_values { WITH_VALUES } else { 0 };
        let look_back = selection.search.as_ref().and_then(|search| search.look_back);
        out.push(order | want | values | look_back.map_or(0, |_| LOOKS_BACK));

        put_optional(out, selection.end.as_deref());
        if let Some(look_back) = look_back {
            put_duration(out, look_back);
        }
    }
}

pub(super) fn take_query(kind: u8, input: &mut Bytes) -> Result<ListQuery, WireError> {
    let search = (kind == SEARCHING_QUERY).then(|| take_search(input).map(Box::new)).transpose()?;
    let mut range = ListRange {
        bucket: take_text(input, "bucket", Key::BUCKET_BYTES_MAX)?,
        selection: Selection {
            prefix: take_text(input, "prefix", Key::KEY_BYTES_MAX)?,
            search,
            ..Selection::default()
        },
        after: take_optional(input)?,
        partitions: take_set(input)?,
        keys: take_keys(input, ListQuery::KEYS_MAX)?,
    };
    let (rows_max, mut want) = (take_u32(input)?, Want::Object);
    if kind != PLAIN_QUERY {
        range.selection.delimiter = take_text(input, "delimiter", Key::KEY_BYTES_MAX)?;
        let flags = take_u8(input)?;
        range.selection.with_values = flags & WITH_VALUES != 0;
        range.selection.order = if flags & DESCENDING == 0 { Order::Ascending } else { Order::Descending };
        want = match flags & !(DESCENDING | WITH_VALUES | LOOKS_BACK) {
            0 => Want::Object,
            DIGEST => Want::Digest,
            HINTED => Want::Hinted,
            _ => return Err(WireError::Value("flags of a listing")),
        };
        range.selection.end = take_optional(input)?;

        if flags & LOOKS_BACK != 0 {
            let search = range.selection.search.as_mut().ok_or(WireError::Value("flags of a listing"))?;
            search.look_back = Some(take_duration(input)?);
        }
    }
    Ok(ListQuery { range, rows_max, want })
}

fn put_search(out: &mut Vec<u8>, Search { fields, stems, terms, ranges, .. }: &Search) {
    out.extend_from_slice(&[SEARCHING_QUERY, *terms]);
    put_keys(out, &fields.words());
    put_keys(out, stems);
    put_len(out, ranges.len());
    ranges.iter().flat_map(|(from, to)| [from, to]).for_each(|end| put_bytes(out, end));
}

fn take_search(input: &mut Bytes) -> Result<Search, WireError> {
    let terms = take_u8(input)?;
    let fields =
        IndexFields::of_words(take_keys(input, IndexFields::WORDS_MAX)?).map_err(|_| WireError::Value("index"))?;
    let (stems, len) = (take_keys(input, Search::PARTS_MAX)?, take_len(input)?);
    if len > Search::PARTS_MAX {
        return Err(WireError::TooLong { what: "list of ranges", len, max: Search::PARTS_MAX });
    }
    let mut end = || take_bytes(input, "range", Search::POSITION_BYTES_MAX).map(Vec::from);
    let ranges = (0..len).map(|_| Ok((end()?, end()?))).collect::<Result<_, WireError>>()?;
    Ok(Search { fields, stems, terms, ranges, began_us: None, look_back: None })
}

/// Writes a time in µs.
fn put_duration(out: &mut Vec<u8>, duration: Duration) {
    out.extend_from_slice(&u64::try_from(duration.as_micros()).unwrap_or(u64::MAX).to_le_bytes());
}

fn take_duration(input: &mut Bytes) -> Result<Duration, WireError> {
    take_u64(input).map(Duration::from_micros)
}

fn put_keys(out: &mut Vec<u8>, keys: &[String]) {
    put_len(out, keys.len());
    keys.iter().for_each(|key| put_bytes(out, key.as_bytes()));
}

fn take_keys(input: &mut Bytes, max: usize) -> Result<Vec<String>, WireError> {
    let len = take_len(input)?;
    if len > max {
        return Err(WireError::TooLong { what: "list of keys", len, max });
    }
    (0..len).map(|_| take_text(input, "key", Search::POSITION_BYTES_MAX)).collect()
}

/// Writes the kind and the page.
pub(super) fn put_page(out: &mut Vec<u8>, page: &ListPage) {
    let departed = page.departed.as_ref().filter(|_| page.index.is_some());
    if let Some(index) = page.index {
        let state = match index {
            IndexState::Building(percent) => percent.min(READY - 1),
            IndexState::Ready { has_skipped: false } => READY,
            IndexState::Ready { has_skipped: true } => READY_WITH_SKIPPED,
        };
        out.extend_from_slice(&[SEARCHED_PAGE, state | departed.map_or(0, |_| WITH_DEPARTED)]);
    } else if page.skips.is_empty() {
        out.push(PLAIN_PAGE);
    } else {
        out.push(SKIPPING_PAGE);
        put_keys(out, &page.skips);
    }
    put_optional(out, page.through.as_deref());
    put_set(out, &page.untrusted);
    put_len(out, page.rows.len());
    for row in &page.rows {
        put_bytes(out, row.key.as_bytes());
        match &row.summary {
            None => out.push(0),
            Some(summary) => {
                out.push(if row.envelope.is_some() { 2 } else { 1 });
                put_bytes(out, &summary.encode());
                row.envelope.iter().for_each(|envelope| put_bytes(out, envelope));
            }
        }
    }
    if let Some(departed) = departed {
        put_keys(out, &departed.positions);
        put_duration(out, departed.looked_back);
    }
}

pub(super) fn take_page(kind: u8, input: &mut Bytes) -> Result<ListPage, WireError> {
    let state = (kind == SEARCHED_PAGE).then(|| take_u8(input)).transpose()?;
    let has_departed = state.is_some_and(|state| state & WITH_DEPARTED != 0);
    let index = match state.map(|state| state & !WITH_DEPARTED) {
        None => None,
        Some(percent @ ..READY) => Some(IndexState::Building(percent)),
        Some(state @ (READY | READY_WITH_SKIPPED)) => Some(IndexState::Ready { has_skipped: state != READY }),
        Some(_) => return Err(WireError::Value("state of an index")),
    };
    let skips = if kind == SKIPPING_PAGE { take_keys(input, ROWS_MAX)? } else { Vec::new() };
    let (through, untrusted) = (take_optional(input)?, take_set(input)?);
    let len = take_len(input)?;
    if len > ROWS_MAX {
        return Err(WireError::TooLong { what: "page", len, max: ROWS_MAX });
    }
    let mut rows = Vec::with_capacity(len.min(input.len()));
    for _ in 0..len {
        let key = take_text(input, "key", Search::POSITION_BYTES_MAX)?;
        let kind = take_u8(input)?;
        let summary = match kind {
            0 => None,
            1 | 2 => Some(Object::decode(&take_bytes(input, "outline", OBJECT_BYTES_MAX)?)?),
            _ => return Err(WireError::Value("kind of row")),
        };
        let envelope = (kind == 2).then(|| take_bytes(input, "envelope", OBJECT_BYTES_MAX)).transpose()?;
        rows.push(Listed { key, summary, envelope });
    }
    let departed = has_departed.then(|| take_departed(input)).transpose()?;
    Ok(ListPage { rows, through, untrusted, skips, index, departed })
}

fn take_departed(input: &mut Bytes) -> Result<Departed, WireError> {
    let positions = take_keys(input, ROWS_MAX)?;
    let looked_back = take_duration(input)?;
    Ok(Departed { positions, looked_back })
}

fn take_text(input: &mut Bytes, what: &'static str, max: usize) -> Result<String, WireError> {
    let bytes = take_bytes(input, what, max)?;
    std::str::from_utf8(&bytes).map(str::to_owned).map_err(|_| WireError::Value(what))
}

/// Writes a key, or an empty text for `None`. A key is never empty.
fn put_optional(out: &mut Vec<u8>, key: Option<&str>) {
    put_bytes(out, key.unwrap_or_default().as_bytes());
}

fn take_optional(input: &mut Bytes) -> Result<Option<String>, WireError> {
    take_text(input, "key", Search::POSITION_BYTES_MAX).map(|key| (!key.is_empty()).then_some(key))
}

/// Writes Q, a flag, and the bits unless the set is empty.
fn put_set(out: &mut Vec<u8>, set: &PartitionSet) {
    out.extend_from_slice(&set.of().get().to_le_bytes());
    out.push(u8::from(!set.is_empty()));
    if !set.is_empty() {
        set.words().iter().for_each(|word| out.extend_from_slice(&word.to_le_bytes()));
    }
}

fn take_set(input: &mut Bytes) -> Result<PartitionSet, WireError> {
    let bad = || WireError::Value("set of partitions");
    let of = PartitionCount::new(take_u16(input)?).map_err(|_| bad())?;
    match take_u8(input)? {
        0 => Ok(PartitionSet::empty(of)),
        1 => {
            let words = (0..usize::from(of.get()).div_ceil(64)).map(|_| take_u64(input)).collect::<Result<_, _>>()?;
            PartitionSet::from_words(of, words).filter(|set| !set.is_empty()).ok_or_else(bad)
        }
        _ => Err(bad()),
    }
}
