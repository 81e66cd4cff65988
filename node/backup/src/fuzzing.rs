//! Exposes this crate's private decoders to the fuzz targets (tests/README.md#fuzzing). Nothing else uses it.

use bytes::Bytes;
use futures_util::{FutureExt, StreamExt, stream};

use crate::Manifest;
use crate::index::Index;
use crate::plan::{PartitionFile, PlanFile};
use crate::rows::RowsReader;

/// Decodes a manifest, adds up what it lists, and encodes it again.
pub fn manifest(file: &[u8]) -> Option<Vec<u8>> {
    let manifest = Manifest::decode("manifest", file).ok()?;

    let index = manifest.file(0, PartitionFile::Index);
    assert!(index.is_none_or(|(_, info)| info.bytes <= manifest.stored_bytes()));
    assert!(manifest.buckets.values().all(|bucket| bucket.live.keys <= manifest.live().keys));

    Some(manifest.encode())
}

/// Decodes `begun.json`, the plan that a backup writes at its start, and encodes it again.
pub fn begun(file: &[u8]) -> Option<Vec<u8>> {
    let plan_file = PlanFile::decode(file)?;
    Some(plan_file.encode())
}

/// Decodes the index of a partition, and encodes it again.
pub fn index(file: &[u8]) -> Option<Vec<u8>> {
    let index = Index::decode("index", file).ok()?;
    Some(index.encode().to_vec())
}

/// Decodes a file of rows that arrives in these pieces. Returns `None` if it is damaged.
pub fn rows(pieces: Vec<Bytes>) -> Option<Vec<(Bytes, Bytes)>> {
    let content = stream::iter(pieces.into_iter().map(Ok)).boxed();
    let mut reader = RowsReader::new("rows".into(), content);

    // The pieces are in memory, so the reader never has to wait.
    let mut rows = Vec::new();
    while let Some(row) = reader.next().now_or_never()?.ok()? {
        rows.push(row);
    }
    Some(rows)
}
