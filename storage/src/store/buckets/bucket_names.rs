//! The buckets that hold values, from the names index. Deleted keys have no name.

use crate::Key;
use crate::engine::{EngineError, Keyspace, Rows};
use crate::store::{Buckets, StoreError};

/// The rows below this byte are no names, but entries of indexes and the like.
const BUCKETS_BEGIN: u8 = b' ';

impl Buckets<'_> {
    /// Returns the names of up to `count_max` buckets after `after`, in byte order. They have keys with a value on this
    /// disk. The cost is one seek for each bucket, not for each key. Keys that were deleted lately take time as well.
    /// Waits for the disk.
    pub fn names(&self, after: Option<&str>, count_max: usize) -> Result<Vec<String>, StoreError> {
        let mut from = after.map_or_else(|| vec![BUCKETS_BEGIN], |bucket| end_of(bucket.as_bytes()));
        let mut names = Vec::new();
        while names.len() < count_max {
            let first = self.scan(&from, None, 1)?;
            let Some(bucket) = first.first().and_then(|(name, _)| name.split(|&byte| byte == 0).next()) else { break };
            from = end_of(bucket);
            names.extend(std::str::from_utf8(bucket).map(str::to_owned));
        }
        Ok(names)
    }

    /// Returns the keys of a small bucket that have a value on this disk, even if that has expired. `None` if there are
    /// more than `count_max`. Waits for the disk.
    pub fn keys_of_small_bucket(&self, bucket: &str, count_max: usize) -> Result<Option<Vec<Key>>, StoreError> {
        let (from, to) = ([bucket.as_bytes(), &[0]].concat(), end_of(bucket.as_bytes()));
        let names = self.scan(&from, Some(&to), count_max + 1)?;
        let key = |name: &[u8]| Key::new(bucket, std::str::from_utf8(&name[from.len()..]).ok()?).ok();
        Ok((names.len() <= count_max).then(|| names.iter().filter_map(|(name, _)| key(name)).collect()))
    }

    fn scan(&self, from: &[u8], to: Option<&[u8]>, limit: usize) -> Result<Rows, StoreError> {
        let names = self.core.engine.scan(Keyspace::Names, from, to, limit);
        names.map_err(|error: EngineError| self.core.counters.damaged_or(error))
    }
}

/// The end of a bucket in the names index. It is above each of the bucket's names, and below those of all later
/// buckets.
fn end_of(bucket: &[u8]) -> Vec<u8> {
    [bucket, &[1]].concat()
}
