//! Gives each line of a batch with an `Idempotency-Key` a key of its own, and its place (V16).

use std::collections::HashMap;

use rondo_ring::ClusterVersion;
use rondo_storage::versions::LinePosition;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::LINES_MAX;
use super::line::{ObjectName, Parsed};
use crate::telemetry::request_id::IdempotencyKey;

const _: () = assert!(LINES_MAX < u16::MAX as usize);

/// How a line is told from other writes.
#[derive(Clone, Copy, Debug)]
pub(super) enum LineName {
    /// The batch has no `Idempotency-Key`.
    None,
    Key(IdempotencyKey),
    /// An earlier line on its key has shown that the `Idempotency-Key` is that of another batch. This line may have been a part of
    /// that one too, in another place.
    Reused,
}

/// What the lines so far have done on one key.
#[derive(Debug, Default)]
struct KeyLines {
    count: u16,
    has_met_other_batch: bool,
}

/// Names the lines of one batch, in their order.
#[derive(Debug)]
pub(super) struct Names {
    batch: Option<IdempotencyKey>,
    /// By a hash of bucket and key.
    keys: HashMap<u64, KeyLines>,
    /// Whether a line without effect has come. A client library sends one in the place of each line that is done.
    has_placeholders: bool,
}

impl Names {
    pub(super) fn new(batch: Option<IdempotencyKey>) -> Self {
        Self { batch, keys: HashMap::new(), has_placeholders: false }
    }

    /// The name of the next line. It has a place only if the cluster version allows that.
    pub(super) fn next(&mut self, index: usize, line: &Parsed, version: Option<ClusterVersion>) -> LineName {
        self.has_placeholders |= matches!(line, Ok(None));
        let (Some(batch), Ok(Some(line))) = (self.batch, line) else { return LineName::None };
        let lines = self.keys.entry(hash(&line.bucket, &line.key)).or_default();
        if lines.has_met_other_batch {
            return LineName::Reused;
        }
        let rank = (!self.has_placeholders).then_some(lines.count);
        lines.count += 1;
        let place = LinePosition { batch: batch.hash(), index: index as u16, rank };
        LineName::Key(batch.of_line(index).at((version >= Some(ClusterVersion::EXACT_BATCHES)).then_some(place)))
    }

    /// Notes that a line was refused because its `Idempotency-Key` is that of another write.
    pub(super) fn note_reuse(&mut self, (bucket, key): &ObjectName) {
        self.keys.entry(hash(bucket, key)).or_default().has_met_other_batch = true;
    }
}

fn hash(bucket: &str, key: &str) -> u64 {
    xxh3_64_with_seed(key.as_bytes(), xxh3_64(bucket.as_bytes()))
}
