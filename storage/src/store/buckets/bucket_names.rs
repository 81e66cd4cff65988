//! Lists the buckets that have values on this disk, and the keys of a small bucket.
//!
//! Both come from the names index, which has one row for each key with a value: the bucket's name, a zero byte and the
//! key. Deleted keys have no row there.

use crate::Key;
use crate::engine::{EngineError, Keyspace, Rows};
use crate::store::{Buckets, StoreError};

/// The rows that begin with a lower byte are not names, but entries of secondary indexes and the like.
const BUCKETS_BEGIN: u8 = b' ';

impl Buckets<'_> {
    /// Returns the names of up to `count_max` buckets that have values on this disk, in byte order, beginning after
    /// `after`. The cost is one seek for each bucket, not for each key. Recently deleted keys add to it. Waits for the
    /// disk.
    pub fn names(&self, after: Option<&str>, count_max: usize) -> Result<Vec<String>, StoreError> {
        let mut from = match after {
            Some(bucket) => end_of(bucket.as_bytes()),
            None => vec![BUCKETS_BEGIN],
        };

        // Each step reads the first name of a bucket, and skips the rest of that bucket.
        let mut buckets = Vec::new();
        while buckets.len() < count_max {
            let rows = self.scan(&from, None, 1)?;
            let Some((name, _)) = rows.first() else { break };
            let Some(bucket) = name.split(|&byte| byte == 0).next() else { break };

            from = end_of(bucket);
            if let Ok(bucket) = std::str::from_utf8(bucket) {
                buckets.push(bucket.to_owned());
            }
        }
        Ok(buckets)
    }

    /// Returns the keys of a small bucket that have a value on this disk, even if that has expired. `None` if there are
    /// more than `count_max`. Waits for the disk.
    pub fn keys_of_small_bucket(&self, bucket: &str, count_max: usize) -> Result<Option<Vec<Key>>, StoreError> {
        let prefix = [bucket.as_bytes(), &[0]].concat();
        let end = end_of(bucket.as_bytes());

        let names = self.scan(&prefix, Some(&end), count_max + 1)?;
        if names.len() > count_max {
            return Ok(None);
        }

        let key_of = |name: &[u8]| Key::new(bucket, std::str::from_utf8(&name[prefix.len()..]).ok()?).ok();
        Ok(Some(names.iter().filter_map(|(name, _)| key_of(name)).collect()))
    }

    fn scan(&self, from: &[u8], to: Option<&[u8]>, limit: usize) -> Result<Rows, StoreError> {
        let names = self.core.engine.scan(Keyspace::Names, from, to, limit);
        // `damaged_or` converts the error, and counts it if it is damage.
        names.map_err(|error: EngineError| self.core.counters.damaged_or(error))
    }
}

/// The end of a bucket in the names index: its name and the byte 1. It is above each of the bucket's names, and below
/// those of all later buckets.
fn end_of(bucket: &[u8]) -> Vec<u8> {
    [bucket, &[1]].concat()
}
