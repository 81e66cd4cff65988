//! Public entry points to the encoders and decoders of the engine's files, for the fuzz targets in `tests/decoders`
//! (`tests/README.md#fuzzing`). Nothing else uses them.

use std::path::Path;

use super::record::{self, BatchNumbers, RecordPosition};
use super::recovery::SegmentReader;
use super::segment::Header;
pub use super::table::fuzzing::{build_block, filter, read_block};
use crate::{Batch, EngineError, Write};

/// Encodes a segment (one file) of the commit log. Each batch of writes comes with its number, and gets a record of its
/// own. `salt` seeds the checksums.
pub fn log_segment(id: u64, salt: u64, batches: &[(u64, Batch)]) -> Vec<u8> {
    let mut segment = Header { id, salt }.encode();

    for (number, batch) in batches {
        let position = RecordPosition { salt, offset: segment.len() as u64 };
        let numbers = BatchNumbers { first: *number, batches: 1, durable: 0 };

        let mut buffer = Vec::new();
        record::begin(&mut buffer);
        record::push_batch(&mut buffer, batch);
        record::seal(&mut buffer, position, numbers);
        segment.extend_from_slice(&buffer);
    }
    segment
}

/// Reads a segment of the commit log as the engine does when it opens, and returns the writes with the numbers of their
/// batches. Missing batches count as damage, so that the records after them are read too.
pub fn replay_log(segment: &[u8], id: u64) -> Result<Vec<(u64, Write)>, EngineError> {
    let mut writes = Vec::new();
    let mut apply = |number, write| writes.push((number, write));
    // The 0 asks for all batches. The closure says of every missing batch that it had been on disk.
    SegmentReader::new(Path::new("segment"), segment, id).replay(0, &mut |_| Ok(true), &mut apply)?;
    Ok(writes)
}
