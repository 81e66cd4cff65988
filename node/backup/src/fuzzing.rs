//! Doors to the decoders of this crate, for the fuzz targets (docs/internals/fuzzing.md). Nothing else uses them.

use bytes::Bytes;
use futures_util::{FutureExt, StreamExt, stream};

use crate::Manifest;
use crate::index::Index;
use crate::plan::{Begun, Part};
use crate::rows::RowsReader;

/// Decodes a manifest, adds up what it lists, and encodes it again.
pub fn manifest(file: &[u8]) -> Option<Vec<u8>> {
    let manifest = Manifest::decode("manifest", file).ok()?;
    let index = manifest.file(0, Part::Index);
    assert!(index.is_none_or(|(_, info)| info.bytes <= manifest.stored_bytes()));
    assert!(manifest.buckets.values().all(|bucket| bucket.live.keys <= manifest.live().keys));
    Some(manifest.encode())
}

/// Decodes the record of a backup that was begun, and encodes it again.
pub fn begun(file: &[u8]) -> Option<Vec<u8>> {
    let begun: Begun = serde_json::from_slice(file).ok()?;
    Some(begun.encode().to_vec())
}

/// Decodes the index of a partition, and encodes it again.
pub fn index(file: &[u8]) -> Option<Vec<u8>> {
    Some(Index::decode("index", file).ok()?.encode().to_vec())
}

/// Decodes a file of rows that arrives in these pieces. `None` if it is damaged.
pub fn rows(pieces: Vec<Bytes>) -> Option<Vec<(Bytes, Bytes)>> {
    let mut reader = RowsReader::new("rows".into(), stream::iter(pieces.into_iter().map(Ok)).boxed());
    let mut rows = Vec::new();
    while let Some(row) = reader.next().now_or_never()?.ok()? {
        rows.push(row);
    }
    Some(rows)
}
