//! One version of an object, its metadata, and the rules that rank two versions against each other.
//!
//! Three kinds of write are special here:
//!
//! - A *plain overwrite* is a PUT without a context or a condition, sent to a majority. If two of them race, both are
//!   stored, but the later one [hides](Sibling::hides) the other from readers.
//! - An overwrite whose coordinator has missed a version is written again under a later dot, to replace that version.
//!   This is its *second round*. It remembers its first dot, because a client may have read it in between.
//! - A *conditional restore* writes a key from a backup only if the key has no value. It yields to a plain overwrite
//!   or a delete that races it, and in a last-writer-wins bucket to any racing write.
//!
//! The file also has the forms of a *write id*, by which retries are recognised, and reduces a version to its
//! *summary*, in which the value is replaced by its length.

use std::num::NonZeroU32;
use std::sync::Arc;

use bytes::Bytes;
use rondo_simulation::mutant;
use smallvec::SmallVec;
use xxhash_rust::xxh3::xxh3_64;

use super::intent::Intent;
use super::{ActorId, CausalContext, Dot, Generation, PastWrite};

/// Two writes count as *racing* only if their times are at most this far apart, in µs. Concurrent versions that are
/// further apart arise when replicas cannot reach each other, and neither hides the other.
const RACE_US_MAX: u64 = 5_000_000;
/// The upper 48 bits in the id of a [conversion's write](Metadata::id_of_conversion), the text `conver`. The first bit
/// is not set, so no client can choose such an id.
const CONVERSION_MARK: u64 = 0x636f_6e76_6572;

/// The metadata that is stored and replicated with a value. All times are in µs since 1970, UTC.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Metadata {
    /// The content type as the client sent it. Empty means `application/octet-stream`.
    pub content_type: Bytes,
    /// The content encoding as the client sent it. Empty means none.
    pub content_encoding: Bytes,
    /// The `Rondo-Meta-*` headers: lower-case name without the prefix, and value. Sorted by name.
    pub user: SmallVec<(Bytes, Bytes), 0>,
    /// The time when the coordinator wrote the version.
    pub modified_us: u64,
    /// The time when the version expires, the same on every replica. 0 means never.
    pub expires_us: u64,
    /// The id of the client's request if it was forwarded or may be retried, so that a request that is applied twice
    /// leaves one sibling. 0 means no id.
    ///
    /// If the id comes from an `Idempotency-Key`, its first bit is set, its last [`CONTENT_BITS`](Self::CONTENT_BITS)
    /// are a hash of the content, and the bits between are a hash of that key.
    pub write_id: u64,
    /// The latest writes of a [register](super::register), ending with the one that wrote this version. From cluster
    /// version 8 on, it has only that write, and the row's receipts have the others. Empty in eventual buckets.
    pub past_writes: Vec<PastWrite>,
    /// True for a plain overwrite: a PUT without a context or a condition that a majority has to take (V8).
    pub is_overwrite: bool,
    /// True if a conditional restore has written the version. It yields to the writes that race it (V17). Only from cluster
    /// version 10 on.
    pub is_restored: bool,
    /// Set if an overwrite waits only for a majority of the replicas in its own site: the [hash](Self::mark_of) of that
    /// site's name.
    pub site: Option<NonZeroU32>,
    /// Rises with each new TTL of the version, so that a merge keeps the latest TTL (V9). 0 if the version was never
    /// renewed. Despite its name it is a count; only before cluster version 8 is it a time.
    pub renewed_us: u64,
    /// For an overwrite that was written again in its second round: the counter of its first dot. Otherwise 0.
    pub first_counter: u64,
    /// The intent of a transaction on a register. Only from cluster version 9 on.
    pub intent: Option<Arc<Intent>>,
}

impl Metadata {
    /// The number of bits in the id of a write that identify its content. They detect a client that uses an id for two
    /// values. The others must tell billions of requests apart.
    pub const CONTENT_BITS: u32 = 16;

    /// The hash of a region's or a zone's name that a version stores in [`site`](Self::site).
    pub fn mark_of(site: &str) -> NonZeroU32 {
        NonZeroU32::new(xxh3_64(site.as_bytes()) as u32).unwrap_or(NonZeroU32::MIN)
    }

    /// Returns whether the id comes from an `Idempotency-Key`.
    pub fn is_chosen_by_client(write_id: u64) -> bool {
        write_id >> 63 == 1
    }

    /// The id of the writes with which a *conversion*, which changes a bucket's mode, copies the keys into this
    /// generation. Only from cluster version 11 on.
    pub fn id_of_conversion(generation: Generation) -> u64 {
        CONVERSION_MARK << 16 | u64::from(generation.0 & 0xffff)
    }

    /// Whether a conversion makes this write.
    pub fn is_of_conversion(&self) -> bool {
        self.write_id >> 16 == CONVERSION_MARK
    }

    /// Returns whether a client chose the same id for both writes, with any content.
    pub fn is_same_request(one: u64, other: u64) -> bool {
        Self::is_chosen_by_client(one) && one >> Self::CONTENT_BITS == other >> Self::CONTENT_BITS
    }
}

/// One version of an object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sibling {
    /// The unique name of the write.
    pub dot: Dot,
    /// The value, or `None` for a tombstone.
    pub value: Option<Bytes>,
    /// The metadata of the value.
    pub metadata: Metadata,
}

impl Sibling {
    /// Returns true if a reader at this time (µs since 1970) gets the version: it is not a tombstone and has not
    /// expired.
    pub fn is_live(&self, now_us: u64) -> bool {
        self.value.is_some() && (self.metadata.expires_us == 0 || self.metadata.expires_us > now_us)
    }

    /// Whether the version is a delete. One that has only dropped its expired value still has its expiry time.
    pub fn is_tombstone(&self) -> bool {
        self.value.is_none() && self.metadata.expires_us == 0
    }

    /// Whether the TTL of the version has ended at this time (µs since 1970).
    pub fn has_expired(&self, now_us: u64) -> bool {
        (1..=now_us).contains(&self.metadata.expires_us)
    }

    /// The length of the value in a [summary](super::Object::summary). 0 for a tombstone.
    pub fn summarized_bytes(&self) -> u64 {
        match self.value.as_ref().and_then(|value| value.first_chunk()) {
            Some(length) => u32::from_le_bytes(*length).into(),
            None => 0,
        }
    }

    /// The extra bytes that the maker of a [summary](super::Object::summary_with) has put after the length. Empty if
    /// there is none.
    pub fn summarized_note(&self) -> &[u8] {
        self.value.as_ref().and_then(|value| value.get(size_of::<u32>()..)).unwrap_or_default()
    }

    /// Replaces the value with its length, followed by `note(value)`.
    pub(crate) fn summarize(&mut self, note: impl Fn(&[u8]) -> Vec<u8>) {
        let summary = self.value.as_ref().map(|value| {
            // The length fits in 32 bits, since the engine does not take values of 4 GiB.
            let length = (value.len() as u32).to_le_bytes();
            [&length[..], &note(value)].concat()
        });

        self.drop_value();
        self.value = summary.map(Bytes::from);
        self.metadata.intent = self.metadata.intent.as_ref().map(|intent| Arc::new(intent.summary()));
    }

    /// Whether this is a better copy of the same version: it has a later renewal, or else it still has the value that
    /// the other copy has dropped as expired.
    pub(crate) fn has_more_than(&self, other: &Self) -> bool {
        if mutant("merges no TTLs") {
            return false;
        }

        // Of two renewals that race each other, the longer TTL wins. No TTL at all is the longest.
        let end_us = |copy: &Self| if copy.metadata.expires_us == 0 { u64::MAX } else { copy.metadata.expires_us };
        let precedence = |copy: &Self| (copy.metadata.renewed_us, end_us(copy), copy.value.is_some());
        self.dot == other.dot && precedence(self) > precedence(other)
    }

    /// Whether this version has won a race against `other`, so that readers do not get `other` (V8, V17).
    pub fn hides(&self, other: &Self) -> bool {
        let own = &self.metadata;
        let theirs = &other.metadata;

        let are_close = own.modified_us.abs_diff(theirs.modified_us) <= RACE_US_MAX;
        if !are_close {
            return false;
        }

        // A restored version yields to an overwrite or a delete, whichever came first.
        if theirs.is_restored {
            return own.is_overwrite || self.is_tombstone();
        }

        // Otherwise both must be plain overwrites. A client that writes with a context, or without a majority, expects
        // to get its value back as a sibling.
        let mut may_be_hidden = theirs.is_overwrite;
        if mutant("hides any write") {
            may_be_hidden = true;
        }
        if !own.is_overwrite || !may_be_hidden {
            return false;
        }

        // The majorities of two sites share no replica, so neither write could learn of the other.
        if own.site != theirs.site {
            return false;
        }

        self.rank() > other.rank()
    }

    /// Removes the value, and the metadata that only its readers need.
    pub(crate) fn drop_value(&mut self) {
        self.value = None;
        self.metadata.content_type = Bytes::new();
        self.metadata.content_encoding = Bytes::new();
        self.metadata.user = SmallVec::new();
    }

    /// Whether a client with this context has seen the version, in its first round or in its second.
    pub(crate) fn is_seen_in(&self, context: &CausalContext) -> bool {
        if context.contains(self.dot) {
            return true;
        }

        let first_dot = Dot { counter: self.metadata.first_counter, ..self.dot };
        self.is_second_round() && context.contains(first_dot)
    }

    /// Returns true if both versions were written by the same request.
    pub(crate) fn is_duplicate_of(&self, other: &Self) -> bool {
        self.metadata.write_id != 0 && self.metadata.write_id == other.metadata.write_id
    }

    /// The order of versions by time: first by the dot's counter, which is roughly the write's time in µs, then by
    /// actor. Readers get the highest of several duplicates.
    pub(crate) fn rank(&self) -> (u64, ActorId) {
        (self.dot.counter, self.dot.actor)
    }

    /// Readers of a last-writer-wins bucket get the version with the highest timestamp (V7). It is normally the dot's
    /// counter, and the other two fields break ties. There are two exceptions.
    ///
    /// A second round keeps the counter of the first. Otherwise:
    ///
    /// 1. Ann's overwrite gets the counter 10.
    /// 2. Bob reads it, and replaces it with a write at 12.
    /// 3. Ann's second round gets 15, and would win over Bob's write.
    ///
    /// A restored version is backdated by `RACE_US_MAX`, so that it loses to every write that can have raced it (V17).
    /// It must still win against much older writes: one replica may hold a tombstone that the others had reaped before
    /// the restore read the key.
    pub(crate) fn timestamp(&self) -> (u64, ActorId, u64) {
        let counter = if self.is_second_round() { self.metadata.first_counter } else { self.dot.counter };
        let handicap = if self.metadata.is_restored { RACE_US_MAX } else { 0 };
        (counter.saturating_sub(handicap), self.dot.actor, self.dot.counter)
    }

    /// Whether this is an overwrite that was written again with a later dot.
    pub(crate) fn is_second_round(&self) -> bool {
        self.metadata.first_counter != 0
    }
}
