//! Remembers, for the most used registers, the latest version that a majority of the replicas is known to have.
//!
//! The node's own row does not show that, because it may hold a write that no majority ever accepts. So the coordinator
//! notes a version here when it answers a request. The notes have two uses:
//!
//! - A leader with a *lease*, a time in which no other leader can be elected, can serve a read without the other
//!   replicas. It does so only if its row is exactly the version that it has confirmed in its current round (term). Say
//!   it has confirmed version 7 in round 3. Once its row holds version 8, or it leads round 4, reads need a majority
//!   until a new confirmation is noted.
//! - A new write can only get a higher dot counter than the noted version. If the write is retried, the leader
//!   therefore looks for its earlier attempts only above that counter.
//!
//! The cache is in memory, and may forget any key.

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
    /// The round in which this node, as the leader, has confirmed with a majority that this is the latest version. 0 if
    /// it only knows that a majority has had the version, for example from another leader's response.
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

    /// Replaces the key's note if the new one has a higher counter or a higher round. Later versions of a register have
    /// higher counters.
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

    /// The dot counter of the noted version, or 0 if there is none. A write that begins now gets a higher counter.
    pub fn counter_reached(&self, key: &Key) -> u64 {
        self.latest.get(key).map_or(0, |known| known.dot.counter)
    }
}
