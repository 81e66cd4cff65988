//! Derives an idempotency key for each line of a batch that has an `Idempotency-Key`, so that replicas recognise the
//! lines of a retried batch one by one.
//!
//! The derived key also carries the line's position in the batch. The lines on one key must take effect in their order,
//! even across attempts (V16):
//!
//! 1. A batch puts `a` and then `b` on the same key. The first line fails, and so leaves no receipt.
//! 2. The second line stores `b`, and its receipt records its position.
//! 3. The client retries the batch. The receipt shows that a later line has taken effect, so `a` does not replace `b`.

use std::collections::HashMap;

use rondo_ring::ClusterVersion;
use rondo_storage::versions::LinePosition;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::LINES_MAX;
use super::line::{ObjectName, ParsedLine};
use crate::telemetry::request_id::IdempotencyKey;

// A `LinePosition` counts lines in 16 bits.
const _: () = assert!(LINES_MAX < u16::MAX as usize);

/// How a retry of a line is recognised.
#[derive(Clone, Copy, Debug)]
pub(super) enum LineIdempotency {
    /// The batch has no `Idempotency-Key`, or the line names no key.
    None,
    Key(IdempotencyKey),
    /// An earlier line on the same key was refused, because a different batch has used the same `Idempotency-Key`. This
    /// line is refused too: that batch may have had the same line at another index, and it would then run twice.
    Reused,
}

/// What is known from the lines so far on one key.
#[derive(Debug, Default)]
struct KeyHistory {
    line_count: u16,
    /// Whether a line was refused because a different batch has used the same `Idempotency-Key`.
    has_met_other_batch: bool,
}

/// Hands out the idempotency keys for the lines of one batch.
#[derive(Debug)]
pub(super) struct LineKeys {
    batch_key: Option<IdempotencyKey>,
    /// Indexed by a hash of the bucket and the key.
    histories: HashMap<u64, KeyHistory>,
    /// Whether the batch has had a line without effect. When a client library retries a batch, it sends such a
    /// placeholder instead of each line that is done.
    has_placeholders: bool,
}

impl LineKeys {
    pub(super) fn new(batch_key: Option<IdempotencyKey>) -> Self {
        Self { batch_key, histories: HashMap::new(), has_placeholders: false }
    }

    /// The idempotency key of the next line. Must be called once for each line, in order.
    ///
    /// `version` is the cluster version, if this node knows it. Receipts can record positions from `EXACT_BATCHES` on.
    pub(super) fn next(&mut self, index: usize, line: &ParsedLine, version: Option<ClusterVersion>) -> LineIdempotency {
        // `Ok(None)` is a line without effect, and so a placeholder.
        if matches!(line, Ok(None)) {
            self.has_placeholders = true;
        }
        let Some(batch_key) = self.batch_key else { return LineIdempotency::None };
        let Ok(Some(line)) = line else { return LineIdempotency::None };

        let history = self.histories.entry(hash(&line.bucket, &line.key)).or_default();
        if history.has_met_other_batch {
            return LineIdempotency::Reused;
        }

        // The rank is the number of earlier lines on this key. It is unknown after a placeholder, which does not say
        // which key its original line wrote.
        let rank = if self.has_placeholders { None } else { Some(history.line_count) };
        history.line_count += 1;

        let position = LinePosition { batch: batch_key.hash(), index: index as u16, rank };
        let supports_positions = version.is_some_and(|version| version >= ClusterVersion::EXACT_BATCHES);
        let position = if supports_positions { Some(position) } else { None };
        LineIdempotency::Key(batch_key.of_line(index).with_position(position))
    }

    /// Notes that a line on this key was refused because its idempotency key belongs to another write.
    pub(super) fn note_reuse(&mut self, (bucket, key): &ObjectName) {
        let history = self.histories.entry(hash(bucket, key)).or_default();
        history.has_met_other_batch = true;
    }
}

fn hash(bucket: &str, key: &str) -> u64 {
    xxh3_64_with_seed(key.as_bytes(), xxh3_64(bucket.as_bytes()))
}
