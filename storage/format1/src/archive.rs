//! Finds the named sections in a file of format 1, the storage format of Rondo's first release.
//!
//! That release stored each SSTable, and each list of SSTables, as an *archive* in the format of the crate `sfa`. An
//! archive has named sections, then a table of contents that says where each section is, and last a trailer with the
//! offset and the checksum of the table of contents.

use std::collections::BTreeMap;
use std::ops::Range;

use xxhash_rust::xxh3::xxh3_128;

use crate::ReadError;
use crate::input::{Input, InputFile};

const TRAILER_BYTES: usize = 38;
/// The table of contents and the trailer are within this many bytes of the end. A file has about a dozen sections.
const TAIL_BYTES_MAX: u64 = 4_096;

/// The byte range of each section in its file, by the name of the section.
pub(crate) type Sections = BTreeMap<String, Range<u64>>;

/// Reads the table of contents. Returns no sections if it is damaged.
pub(crate) fn sections(file: &InputFile) -> Result<Sections, ReadError> {
    let tail_offset = file.len.saturating_sub(TAIL_BYTES_MAX);
    let tail = file.read(tail_offset, file.len - tail_offset)?;

    let sections = tail.and_then(|tail| decode(&tail, tail_offset));
    Ok(sections.unwrap_or_default())
}

/// Decodes the table of contents from `tail`, which has the bytes of the file from `tail_offset` on. Returns `None` if
/// it is damaged.
pub(crate) fn decode(tail: &[u8], tail_offset: u64) -> Option<Sections> {
    let (before_trailer, trailer) = tail.split_last_chunk::<TRAILER_BYTES>()?;

    let mut trailer = Input(trailer);
    trailer.expect_magic(b"SFA!\x01\0")?;
    let checksum = trailer.checksum()?;
    // `number(n)` consumes a little-endian number of `n` bytes. Each `?` gives up if the input ends early.
    let contents_offset = trailer.number(8)?;

    // Skip the part of the tail that still belongs to the sections.
    let mut contents = Input(before_trailer);
    contents.take(contents_offset.checked_sub(tail_offset)?)?;
    if xxh3_128(contents.0) != checksum {
        return None;
    }

    contents.expect_magic(b"TOC!")?;
    let section_count = contents.number(4)?;
    (0..section_count).map(|_| decode_entry(&mut contents)).collect()
}

/// Decodes the name and the byte range of one section.
fn decode_entry(input: &mut Input) -> Option<(String, Range<u64>)> {
    let offset = input.number(8)?;
    let len = input.number(8)?;
    let name_len = input.number(2)?;
    let name = String::from_utf8_lossy(input.take(name_len)?);

    let end = offset.checked_add(len)?;
    Some((name.into(), offset..end))
}
