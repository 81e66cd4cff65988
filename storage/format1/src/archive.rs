//! Tables and lists of tables are archives of the crate `sfa`: named sections, a table of contents, and a trailer.

use std::collections::BTreeMap;
use std::ops::Range;

use xxhash_rust::xxh3::xxh3_128;

use crate::ReadError;
use crate::input::{Input, InputFile};

const TRAILER_BYTES: usize = 38;
/// The table of contents and the trailer are within this many bytes of the end. A file has about a dozen sections.
const END_BYTES_MAX: u64 = 4_096;

/// The place of each section in its file.
pub(crate) type Sections = BTreeMap<String, Range<u64>>;

/// Reads the table of contents. A damaged one has no sections.
pub(crate) fn sections(file: &InputFile) -> Result<Sections, ReadError> {
    let start = file.len.saturating_sub(END_BYTES_MAX);
    Ok(file.read(start, file.len - start)?.and_then(|end| decode(&end, start)).unwrap_or_default())
}

/// `end` has the bytes of the file from `start` on.
pub(crate) fn decode(end: &[u8], start: u64) -> Option<Sections> {
    let (before, trailer) = end.split_last_chunk::<TRAILER_BYTES>()?;
    let (mut contents, mut trailer) = (Input(before), Input(trailer));
    trailer.magic(b"SFA!\x01\0")?;
    let checksum = trailer.checksum()?;
    contents.take(trailer.number(8)?.checked_sub(start)?)?;
    (xxh3_128(contents.0) == checksum).then_some(())?;
    contents.magic(b"TOC!")?;
    (0..contents.number(4)?).map(|_| section(&mut contents)).collect()
}

fn section(input: &mut Input) -> Option<(String, Range<u64>)> {
    let (offset, len, name_len) = (input.number(8)?, input.number(8)?, input.number(2)?);
    Some((String::from_utf8_lossy(input.take(name_len)?).into(), offset..offset.checked_add(len)?))
}
