//! Remembers, for the most used registers, the latest version that a majority of the replicas is known to have.
//!
//! The node's own row does not show that, because it may be a version that no majority accepts. A leader with a
//! *lease*, a time in which no other leader can be elected, serves a read alone only if its row is the version that is
//! noted here (`leases.rs`). The cache is in memory, and may forget any key.
//!
//! A version's *counter* is the number in its dot, and is higher for each later version.

use std::sync::OnceLock;

use bytes::Bytes;
use quick_cache::sync::Cache;

use crate::Key;
use crate::store::Registers;
use crate::versions::{Dot, Round};

/// The most keys that are remembered.
const KEYS_MAX: usize = 50_000;

/// A version of a register.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct KnownVersion {
    pub(super) dot: Dot,
    /// The round in which it was certain that a majority has this version, and that there was no later one. 0 if it was
    /// not certain.
    pub(super) confirmed_in: Round,
}

/// The known version of each row key. The cache is allocated at its first use.
#[derive(Default)]
pub(in crate::store) struct LatestVersions(OnceLock<Cache<Bytes, KnownVersion>>);

impl LatestVersions {
    pub(super) fn get(&self, key: &Key) -> Option<KnownVersion> {
        self.0.get()?.get(key.row())
    }

    pub(in crate::store) fn clear(&self) {
        if let Some(versions) = self.0.get() {
            versions.clear();
        }
    }

    fn note(&self, key: &Key, version: KnownVersion) {
        if let Some(known) = self.get(key) {
            let is_later = version.dot.counter > known.dot.counter;
            let is_confirmed_later = version.confirmed_in > known.confirmed_in;
            if !is_later && !is_confirmed_later {
                return;
            }
        }

        // The key is copied, because it may be a slice of a large network buffer.
        let row = Bytes::copy_from_slice(key.row());
        self.0.get_or_init(|| Cache::new(KEYS_MAX)).insert(row, version);
    }
}

impl Registers<'_> {
    /// Notes that a majority has this version of a register, or a later one.
    ///
    /// `confirmed_in` is the leader's round if a majority that follows the leader has this version, and no later
    /// version exists. Otherwise it is 0.
    pub fn note_version(&self, key: &Key, dot: Dot, confirmed_in: Round) {
        self.latest.note(key, KnownVersion { dot, confirmed_in });
    }

    /// A counter that the register has reached. 0 if this node has not heard of it lately. Its own copy does not count:
    /// the version may be one that no majority accepts.
    pub fn counter_reached(&self, key: &Key) -> u64 {
        self.latest.get(key).map_or(0, |known| known.dot.counter)
    }
}
