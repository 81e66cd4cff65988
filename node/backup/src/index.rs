//! The index of a partition (docs/internals/formats.md): which rows it had, and what of them is in this backup.

use std::collections::BTreeMap;

use bytes::{Buf, BufMut, Bytes};
use rondo_api::backup::{LiveCount, RowId};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_128;

use crate::error::Error;
use crate::file::FileInfo;

/// The beginning of the file: what it is, and its format.
const MAGIC: &[u8; 12] = b"RONDOIDX\x01\0\0\0";
const ID_BYTES: usize = 16;
const CHECKSUM_BYTES: usize = 16;

/// What is known of a partition beside its rows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Summary {
    /// The file of new rows. `None` if there are none.
    pub(crate) rows: Option<FileInfo>,
    /// What all rows hold, by bucket.
    pub(crate) buckets: BTreeMap<String, LiveCount>,
    /// The exclusive-or of the digests of all pages. `None` if a node has not told one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) digest: Option<u64>,
    /// Whether a new row has a version that a conditional restore wrote.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_restored: bool,
}

/// An index. Its ids are sorted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Index {
    pub(crate) summary: Summary,
    pub(crate) ids: Vec<RowId>,
}

impl Index {
    pub(crate) fn encode(&self) -> Bytes {
        let summary = serde_json::to_vec(&self.summary).expect("a summary has string keys and plain values");
        let mut out = Vec::with_capacity(MAGIC.len() + 4 + summary.len() + self.ids.len() * ID_BYTES + CHECKSUM_BYTES);
        out.extend_from_slice(MAGIC);
        out.put_u32_le(u32::try_from(summary.len()).expect("invariant: a summary has less than 4 GiB"));
        out.extend_from_slice(&summary);
        for (token, digest) in &self.ids {
            out.put_u64_le(*token);
            out.put_u64_le(*digest);
        }
        out.put_u128_le(xxh3_128(&out));
        out.into()
    }

    /// `file` is the file's name in errors.
    pub(crate) fn decode(file: &str, bytes: &[u8]) -> Result<Self, Error> {
        let damaged = |what: &str| Error::damaged(file, what);
        let body = bytes.len().checked_sub(CHECKSUM_BYTES).filter(|body| *body >= MAGIC.len() + 4);
        let (body, mut checksum) = bytes.split_at(body.ok_or_else(|| damaged("it is too short"))?);
        if checksum.get_u128_le() != xxh3_128(body) {
            return Err(damaged("its checksum does not match"));
        }
        let mut rest = body.strip_prefix(MAGIC).ok_or_else(|| damaged("it does not start with an index header"))?;
        let summary = rest.get_u32_le() as usize;
        let (summary, ids) = rest.split_at_checked(summary).ok_or_else(|| damaged("its summary is cut off"))?;
        let summary = serde_json::from_slice(summary).map_err(|error| damaged(&format!("its summary: {error}")))?;
        let (ids, []) = ids.as_chunks::<ID_BYTES>() else { return Err(damaged("its last row is cut off")) };
        let id = |mut id: &[u8]| (id.get_u64_le(), id.get_u64_le());
        Ok(Self { summary, ids: ids.iter().map(|bytes| id(bytes)).collect() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_damaged_or_missing_byte_is_found() {
        let buckets = BTreeMap::from([("b".to_owned(), LiveCount { keys: 1, bytes: 2 })]);
        let summary = Summary { rows: Some(FileInfo::of(b"rows")), buckets, digest: Some(7), has_restored: true };
        let index = Index { summary, ids: vec![(1, u64::MAX), (2, 0)] };
        let bytes = index.encode().to_vec();
        assert_eq!(Index::decode("f", &bytes).unwrap(), index);
        for at in 0..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[at] ^= 0x10;
            assert!(matches!(Index::decode("f", &damaged), Err(Error::Damaged { .. })), "byte {at}");
            assert!(matches!(Index::decode("f", &bytes[..at]), Err(Error::Damaged { .. })), "{at} bytes");
        }
    }
}
