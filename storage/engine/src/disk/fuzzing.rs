//! Doors to the decoders of the engine's files, for the fuzz targets (docs/internals/fuzzing.md). Nothing else uses them.

use std::path::Path;

use super::record::{self, BatchNumbers, RecordPosition};
use super::recovery::SegmentReader;
use super::segment::Header;
pub use super::table::fuzzing::{build_block, filter, read_block};
use crate::{Batch, EngineError, Write};

/// Encodes a segment of the commit log. Each batch has its number, and a record of its own.
pub fn log_segment(id: u64, salt: u64, batches: &[(u64, Batch)]) -> Vec<u8> {
    let mut segment = Header { id, salt }.encode();
    for (first, batch) in batches {
        let (mut buffer, offset) = (Vec::new(), segment.len() as u64);
        record::begin(&mut buffer);
        record::push_batch(&mut buffer, batch);
        let numbers = BatchNumbers { first: *first, batches: 1, durable: 0 };
        record::seal(&mut buffer, RecordPosition { salt, offset }, numbers);
        segment.extend_from_slice(&buffer);
    }
    segment
}

/// Reads a segment of the commit log as a start does, and returns the writes with the numbers of their batches. Missing
/// batches count as damage, so that the records after them are read too.
pub fn replay_log(segment: &[u8], id: u64) -> Result<Vec<(u64, Write)>, EngineError> {
    let mut writes = Vec::new();
    let mut apply = |number, write| writes.push((number, write));
    SegmentReader::new(Path::new("segment"), segment, id).replay(0, &mut |_| Ok(true), &mut apply)?;
    Ok(writes)
}
