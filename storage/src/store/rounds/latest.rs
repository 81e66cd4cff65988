//! The latest versions of registers that this node has heard of, of the keys that are used most.

use std::sync::OnceLock;

use bytes::Bytes;
use quick_cache::sync::Cache;

use crate::Key;
use crate::store::Registers;
use crate::versions::{Dot, Round};

/// The number of keys.
const KEYS_MAX: usize = 50_000;

/// A version of a register.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct KnownVersion {
    pub(super) dot: Dot,
    /// The round in which it was certain that a majority has this version, and that there was no later one. 0 if it was
    /// not certain.
    pub(super) confirmed_in: Round,
}

#[derive(Default)]
pub(in crate::store) struct LatestVersions(OnceLock<Cache<Bytes, KnownVersion>>);

impl LatestVersions {
    pub(super) fn get(&self, key: &Key) -> Option<KnownVersion> {
        self.0.get()?.get(key.row())
    }

    pub(in crate::store) fn clear(&self) {
        self.0.get().inspect(|known| known.clear());
    }

    fn note(&self, key: &Key, version: KnownVersion) {
        let known = self.get(key);
        if known
            .is_none_or(|known| known.dot.counter < version.dot.counter || known.confirmed_in < version.confirmed_in)
        {
            // A copy, because the key may be a slice of a large network buffer.
            let row = Bytes::copy_from_slice(key.row());
            self.0.get_or_init(|| Cache::new(KEYS_MAX)).insert(row, version);
        }
    }
}

impl Registers<'_> {
    /// Notes that a majority has this version of a register, or a later one. `confirmed_in`: the leader's round, if a majority that follows
    /// it has this version, and there is no later one. Otherwise 0.
    pub fn note_version(&self, key: &Key, dot: Dot, confirmed_in: Round) {
        self.latest.note(key, KnownVersion { dot, confirmed_in });
    }

    /// A counter that the register has reached. 0 if this node has not heard of it lately. Its own copy does not count: the
    /// version may be one that no majority accepts.
    pub fn counter_reached(&self, key: &Key) -> u64 {
        self.latest.get(key).map_or(0, |known| known.dot.counter)
    }
}
