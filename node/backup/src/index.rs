//! Encodes and decodes the *index* that a backup stores for a partition: the list of all rows that the partition had.
//!
//! An incremental backup stores only the rows that earlier backups lack, but its index lists the others too. Say
//! Monday's backup has `a` and `b`. Then `b` is deleted and `c` is written. Tuesday's backup stores only `c`, and its
//! index lists `a` and `c`. A restore takes only the listed rows from Monday's backup, so `b` does not come back.
//!
//! | bytes | content (numbers are little-endian) |
//! |---|---|
//! | 12 | [`MAGIC`] |
//! | 4, … | the length of the [`Summary`], and its JSON |
//! | 8, 8 | for each row, its id: the token of its key, and the checksum (digest) of its encoded object |
//! | 16 | the XXH3 checksum of everything before |

use std::collections::BTreeMap;

use bytes::{Buf, BufMut, Bytes};
use rondo_api::backup::{LiveCount, RowId};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_128;

use crate::error::Error;
use crate::file::FileInfo;

/// The beginning of the file: its kind, and the version of its format.
const MAGIC: &[u8; 12] = b"RONDOIDX\x01\0\0\0";

/// The size of [`MAGIC`] and of the summary's length.
const HEADER_BYTES: usize = MAGIC.len() + size_of::<u32>();

const ID_BYTES: usize = 16;
const CHECKSUM_BYTES: usize = 16;

/// What an index says of its partition as a whole.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Summary {
    /// The file with the *new* rows, which the earlier backup lacks. `None` if there are none.
    pub(crate) rows: Option<FileInfo>,

    /// The number and size of the live values in all rows, by bucket.
    pub(crate) buckets: BTreeMap<String, LiveCount>,

    /// A hash of all rows, by which a later backup recognises that the partition is unchanged, and skips it. The
    /// cluster sends the rows in pages with a digest each, and this is the XOR of those.
    ///
    /// `None` if the next backup must read the partition again: a page had no digest, or showed a transaction that had
    /// committed but not finished.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) digest: Option<u64>,

    /// Whether a new row has a version that is marked as restored, as those from `rondo restore --missing` are. Older
    /// releases would report such a version as damaged, so the backup then gets a later format number.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_restored: bool,
}

/// The content of an index file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Index {
    pub(crate) summary: Summary,

    /// The ids of all rows, sorted.
    pub(crate) ids: Vec<RowId>,
}

impl Index {
    pub(crate) fn encode(&self) -> Bytes {
        let summary = serde_json::to_vec(&self.summary).expect("a summary has string keys and plain values");
        let summary_bytes = u32::try_from(summary.len()).expect("invariant: a summary has less than 4 GiB");

        let mut out = Vec::with_capacity(HEADER_BYTES + summary.len() + self.ids.len() * ID_BYTES + CHECKSUM_BYTES);
        out.extend_from_slice(MAGIC);
        out.put_u32_le(summary_bytes);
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

        if bytes.len() < HEADER_BYTES + CHECKSUM_BYTES {
            return Err(damaged("it is too short"));
        }
        let (body, mut checksum) = bytes.split_at(bytes.len() - CHECKSUM_BYTES);
        if checksum.get_u128_le() != xxh3_128(body) {
            return Err(damaged("its checksum does not match"));
        }

        let mut rest = body.strip_prefix(MAGIC).ok_or_else(|| damaged("it does not start with an index header"))?;
        let summary_bytes = rest.get_u32_le() as usize;
        let (summary, ids) = rest.split_at_checked(summary_bytes).ok_or_else(|| damaged("its summary is cut off"))?;
        let summary = serde_json::from_slice(summary).map_err(|error| damaged(&format!("its summary: {error}")))?;

        let (ids, remainder) = ids.as_chunks::<ID_BYTES>();
        if !remainder.is_empty() {
            return Err(damaged("its last row is cut off"));
        }
        Ok(Self { summary, ids: ids.iter().map(decode_id).collect() })
    }
}

fn decode_id(bytes: &[u8; ID_BYTES]) -> RowId {
    let mut bytes = &bytes[..];
    let token = bytes.get_u64_le();
    let digest = bytes.get_u64_le();
    (token, digest)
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
