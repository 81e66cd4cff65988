//! The registry holds the bucket properties and access tokens of a cluster below cluster version 7. From that version
//! on, the [catalogue](crate::catalogue) takes them over.
//!
//! The registry is a last-writer-wins map from names to values. Every node has a copy, and any node may change it. The
//! highest version of an entry wins, and a deleted entry remains as a tombstone. So the copies converge, in any order
//! of messages (G5).
//!
//! Gossip spreads each change as the entry that changed. To repair what a node has missed, the entries are spread over
//! *hash buckets*, which have nothing to do with the buckets that hold keys:
//!
//! 1. Node A sends the hash of each hash bucket ([`Registry::hashes`]).
//! 2. Node B replies with the name and version of each entry in the hash buckets that differ ([`Registry::digests`]).
//! 3. A sends the entries that B lacks, and requests the entries that it lacks itself ([`Registry::compare`]).

use std::collections::BTreeMap;

use rondo_ring::NodeId;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use crate::records::summary::BucketHashes;

/// Number of hash buckets.
const BUCKETS: usize = 64;
/// Maximum number of digests in one comparison. The rest follows in the next one (G6).
const DIGESTS_MAX: usize = 1_024;
/// Maximum size of the entries in one message, in bytes.
const ENTRIES_BYTES_MAX: usize = 256 << 10;
/// Maximum size of the name of an entry from another node, in bytes.
const NAME_BYTES_MAX: usize = 255;
/// The approximate encoded size of an entry without its name and value.
const ENTRY_OVERHEAD_BYTES: usize = 60;

/// The version of an entry: its time, then the node that wrote it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct EntryVersion {
    /// The writer's wall clock in µs, raised if necessary above the time of every entry that the writer had seen.
    pub time_us: u64,
    /// The node that wrote the entry. It decides between equal times.
    pub node: NodeId,
}

/// A name and its last value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// The name, up to 255 bytes.
    pub name: String,
    /// The value, up to [`Registry::VALUE_BYTES_MAX`]. `None` is a tombstone: the value was reset.
    pub value: Option<String>,
    /// The version. The highest one wins.
    pub version: EntryVersion,
}

impl Entry {
    /// Whether this entry wins over `held`. Also decides between different values with equal versions, which can come
    /// from two nodes with the same id and clock.
    fn replaces(&self, held: &Self) -> bool {
        (self.version, &self.value) > (held.version, &held.value)
    }

    fn hash(&self) -> u64 {
        xxh3_64(&postcard::to_vec(self).expect("writing to a vector cannot fail"))
    }

    /// The approximate encoded size, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        ENTRY_OVERHEAD_BYTES + self.name.len() + self.value_bytes()
    }

    fn value_bytes(&self) -> usize {
        self.value.as_ref().map_or(0, String::len)
    }

    /// Whether an entry from another node is within the limits. `wall_us` is this node's wall clock.
    fn is_acceptable(&self, wall_us: u64) -> bool {
        let latest_plausible_us = wall_us.saturating_add(Registry::DRIFT_US_MAX);
        self.version.time_us <= latest_plausible_us
            && self.name.len() <= NAME_BYTES_MAX
            && self.value_bytes() <= Registry::VALUE_BYTES_MAX
    }
}

/// An entry without its value, for comparing two registries.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EntryDigest {
    /// The name of the entry.
    pub name: String,
    /// The version of the entry.
    pub version: EntryVersion,
    /// Hash of the whole entry. Entries with equal versions can differ, if two nodes have the same id and clock.
    pub hash: u64,
}

impl EntryDigest {
    /// Whether this entry has to be sent to a node that holds `other` under the same name.
    fn may_replace(&self, other: &Self) -> bool {
        // If the versions are equal and the entries differ, each node sends its own. The same entry then wins on both.
        if self.version == other.version {
            return self.hash != other.hash;
        }
        self.version > other.version
    }
}

/// Why an entry was refused.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum RegistryError {
    /// The registry is full (G6).
    #[error("the registry is full: {0} entries are allowed")]
    Full(usize),
    /// The value is too large (G6).
    #[error("a value of {0} bytes: up to {max} are allowed", max = Registry::VALUE_BYTES_MAX)]
    TooLarge(usize),
}

/// The map from names to entries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Registry {
    entries: BTreeMap<String, Entry>,
    /// The hash of each hash bucket.
    summary: BucketHashes,
    /// The highest time of all versions, in µs.
    latest_us: u64,
}

impl Default for Registry {
    fn default() -> Self {
        Self { entries: BTreeMap::new(), summary: BucketHashes::new(BUCKETS), latest_us: 0 }
    }
}

impl Registry {
    /// Maximum number of entries, tombstones included: 4,096 buckets and 1,024 access tokens.
    pub const ENTRIES_MAX: usize = 5_120;
    /// Maximum size of a value, in bytes.
    pub const VALUE_BYTES_MAX: usize = 4_096;
    /// Maximum time that a version may be ahead of the local clock: one day. A version from further in the future is
    /// refused, because it would win over all further changes.
    pub const DRIFT_US_MAX: u64 = 24 * 3_600 * 1_000_000;

    /// Restores a registry from persisted entries.
    pub fn restore(entries: Vec<Entry>) -> Self {
        let mut registry = Self::default();
        for entry in entries {
            registry.put(entry);
        }
        registry
    }

    /// Adds or replaces an entry, whatever its version.
    fn put(&mut self, entry: Entry) {
        self.latest_us = self.latest_us.max(entry.version.time_us);

        // A hash bucket's hash is the XOR of its entries' hashes. So the first toggle adds the new entry, and the
        // second removes the entry that it replaces.
        let key = entry.name.as_bytes();
        self.summary.toggle(key, entry.hash());
        if let Some(held) = self.entries.get(&entry.name) {
            self.summary.toggle(key, held.hash());
        }

        self.entries.insert(entry.name.clone(), entry);
    }

    /// Whether an entry with this name can be stored without exceeding [`Self::ENTRIES_MAX`].
    fn has_room_for(&self, name: &str) -> bool {
        self.entries.contains_key(name) || self.entries.len() < Self::ENTRIES_MAX
    }

    /// The entry of a name.
    pub fn get(&self, name: &str) -> Option<&Entry> {
        self.entries.get(name)
    }

    /// All entries, tombstones included, in order of names.
    pub fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.entries.values()
    }

    /// Sets the value of a name, or writes a tombstone if `value` is `None`. `node` and `wall_us` are the id and the
    /// wall clock of this node. Returns the entry, which must be sent to the other nodes.
    pub fn set(
        &mut self,
        name: &str,
        value: Option<String>,
        node: NodeId,
        wall_us: u64,
    ) -> Result<Entry, RegistryError> {
        if !self.has_room_for(name) {
            return Err(RegistryError::Full(Self::ENTRIES_MAX));
        }

        let bytes = value.as_ref().map_or(0, String::len);
        if bytes > Self::VALUE_BYTES_MAX {
            return Err(RegistryError::TooLarge(bytes));
        }

        // The change must win over every entry that this node has seen, even if its clock is behind.
        let time_us = wall_us.max(self.latest_us + 1);
        let entry = Entry { name: name.into(), value, version: EntryVersion { time_us, node } };

        self.put(entry.clone());
        Ok(entry)
    }

    /// Whether an entry is unknown here, or newer than the one held here.
    pub fn lacks(&self, entry: &Entry) -> bool {
        self.entries.get(&entry.name).is_none_or(|held| entry.replaces(held))
    }

    /// Merges the entries of another node, and skips those that exceed a limit. Returns the names of the entries that
    /// have changed here.
    pub fn merge(&mut self, entries: Vec<Entry>, wall_us: u64) -> Vec<String> {
        let mut changed = Vec::new();
        for entry in entries.into_iter().take(Self::ENTRIES_MAX) {
            if entry.is_acceptable(wall_us) && self.has_room_for(&entry.name) && self.lacks(&entry) {
                changed.push(entry.name.clone());
                self.put(entry);
            }
        }
        changed
    }

    /// Hash of the whole registry. Equal registries have equal hashes.
    pub fn digest(&self) -> u64 {
        self.summary.total()
    }

    /// The hash of each hash bucket.
    pub fn hashes(&self) -> Vec<u64> {
        self.summary.hashes()
    }

    /// Returns the hash buckets in which another registry differs, as many as fit into a message, and the digests of
    /// all their entries.
    pub fn digests(&self, their_hashes: &[u64]) -> (Vec<u8>, Vec<EntryDigest>) {
        let mut buckets = Vec::new();
        let mut digests = Vec::new();

        for bucket in self.summary.differing(their_hashes) {
            let bucket_digests = self.digests_in(&[bucket]);

            // The first hash bucket is taken whatever its size.
            let is_too_much = digests.len() + bucket_digests.len() > DIGESTS_MAX;
            if is_too_much && !buckets.is_empty() {
                break;
            }

            buckets.push(bucket);
            digests.extend(bucket_digests);
        }

        (buckets, digests)
    }

    /// The digests of all entries in these hash buckets, in order of names.
    fn digests_in(&self, buckets: &[u8]) -> Vec<EntryDigest> {
        self.entries
            .values()
            .filter(|entry| buckets.contains(&self.summary.bucket_of(entry.name.as_bytes())))
            .map(|entry| EntryDigest { name: entry.name.clone(), version: entry.version, hash: entry.hash() })
            .collect()
    }

    /// Compares these hash buckets with another registry's digests of them. Returns the entries to send, as many as fit
    /// into a message, and the names of the entries to request.
    pub fn compare(&self, buckets: &[u8], their_digests: &[EntryDigest]) -> (Vec<Entry>, Vec<String>) {
        let our_digests = self.digests_in(buckets);
        let ours = by_name(&our_digests);
        let theirs = by_name(their_digests);

        let to_send = needed_names(&ours, &theirs);
        let to_request = needed_names(&theirs, &ours);
        (self.entries_to_send(&to_send), to_request)
    }

    /// The entries with these names, as many as fit into a message.
    pub fn entries_to_send(&self, names: &[String]) -> Vec<Entry> {
        let mut entries = Vec::new();
        let mut bytes = 0;

        for entry in names.iter().filter_map(|name| self.entries.get(name)) {
            bytes += entry.bytes();
            if bytes > ENTRIES_BYTES_MAX {
                break;
            }
            entries.push(entry.clone());
        }

        entries
    }
}

type DigestsByName<'a> = BTreeMap<&'a str, &'a EntryDigest>;

fn by_name(digests: &[EntryDigest]) -> DigestsByName<'_> {
    digests.iter().map(|digest| (digest.name.as_str(), digest)).collect()
}

/// The names of the entries that `receiver` needs from `sender`.
fn needed_names(sender: &DigestsByName<'_>, receiver: &DigestsByName<'_>) -> Vec<String> {
    let mut names = Vec::new();
    for (&name, digest) in sender {
        if receiver.get(name).is_none_or(|held| digest.may_replace(held)) {
            names.push(name.to_owned());
        }
    }
    names
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: u64 = 1_000_000;

    fn nodes() -> [Registry; 3] {
        Default::default()
    }

    #[test]
    fn the_last_word_wins_whatever_the_order() {
        let [mut a, mut b, mut c] = nodes();
        let one = a.set("fruit", Some("1".into()), NodeId(1), NOW).unwrap();
        let two = b.set("fruit", Some("2".into()), NodeId(2), NOW).unwrap();
        let gone = b.set("herbs", None, NodeId(2), NOW).unwrap();
        for (registry, order) in
            [(&mut a, [&two, &gone, &one]), (&mut b, [&one, &two, &gone]), (&mut c, [&gone, &two, &one])]
        {
            for entry in order {
                registry.merge(vec![entry.clone()], NOW);
            }
        }
        assert_eq!((a.digest(), &a), (b.digest(), &c));
        assert_eq!(a.entries["fruit"].value.as_deref(), Some("2"));
    }

    #[test]
    fn a_later_word_wins_although_its_clock_is_behind() {
        let [mut a, mut b, _] = nodes();
        let first = a.set("fruit", Some("1".into()), NodeId(9), NOW).unwrap();
        b.merge(vec![first], 5);
        let second = b.set("fruit", Some("2".into()), NodeId(1), 5).unwrap();
        assert_eq!(a.merge(vec![second.clone()], NOW), ["fruit"]);
        assert!(a.merge(vec![second], NOW).is_empty(), "the entry is known already");
        assert_eq!(a.entries["fruit"].value.as_deref(), Some("2"));
    }

    /// Makes one comparison, started by `a`. Returns the numbers of rows compared and of entries sent.
    fn compared(a: &mut Registry, b: &mut Registry) -> (usize, usize) {
        let (buckets, digests) = b.digests(&a.hashes());
        let (send, ask) = a.compare(&buckets, &digests);
        let answer = b.entries_to_send(&ask);
        let sent = send.len() + answer.len();
        b.merge(send, NOW);
        a.merge(answer, NOW);
        (digests.len(), sent)
    }

    #[test]
    fn a_comparison_sends_only_what_the_other_lacks() {
        let [mut a, mut b, _] = nodes();
        for i in 0..Registry::ENTRIES_MAX - 2 {
            let shared = a.set(&format!("b{i}"), Some("{}".into()), NodeId(1), NOW).unwrap();
            b.merge(vec![shared], NOW);
        }
        a.set("y", Some("2".into()), NodeId(1), NOW).unwrap();
        a.set("b7", None, NodeId(1), NOW).unwrap();
        b.set("z", Some("3".into()), NodeId(2), NOW).unwrap();
        let (rows, sent) = compared(&mut a, &mut b);
        assert!(rows < 4 * Registry::ENTRIES_MAX / BUCKETS, "{rows}");
        assert_eq!((sent, a.digest()), (3, b.digest()));
        assert_eq!(compared(&mut a, &mut b), (0, 0));
    }

    #[test]
    fn a_node_that_knows_nothing_gets_everything_in_pieces() {
        let [mut a, mut b, _] = nodes();
        let value = "x".repeat(Registry::VALUE_BYTES_MAX);
        for i in 0..Registry::ENTRIES_MAX {
            a.set(&format!("b{i}"), Some(value.clone()), NodeId(1), NOW).unwrap();
        }
        for round in 0.. {
            let (_, sent) = if round % 2 == 0 { compared(&mut a, &mut b) } else { compared(&mut b, &mut a) };
            assert!(sent * Registry::VALUE_BYTES_MAX <= ENTRIES_BYTES_MAX);
            if a.digest() == b.digest() {
                break;
            }
            assert!(round < 200);
        }
        assert_eq!(a, b);
    }

    #[test]
    fn two_words_of_one_version_end_as_one() {
        let [mut a, mut b, _] = nodes();
        a.set("x", Some("1".into()), NodeId(1), NOW).unwrap();
        b.set("x", Some("2".into()), NodeId(1), NOW).unwrap();
        compared(&mut a, &mut b);
        assert_eq!((a.digest(), a.get("x").unwrap().value.as_deref()), (b.digest(), Some("2")));
    }

    #[test]
    fn a_clock_far_ahead_is_not_believed_and_the_size_is_bounded() {
        let mut a = Registry::default();
        let version = EntryVersion { time_us: NOW + Registry::DRIFT_US_MAX + 1, node: NodeId(1) };
        assert!(a.merge(vec![Entry { name: "x".into(), value: None, version }], NOW).is_empty());
        for i in 0..Registry::ENTRIES_MAX {
            a.set(&format!("b{i}"), None, NodeId(1), NOW).unwrap();
        }
        assert_eq!(a.set("one-more", None, NodeId(1), NOW), Err(RegistryError::Full(Registry::ENTRIES_MAX)));
        assert!(a.set("b0", Some("again".into()), NodeId(1), NOW).is_ok());
        let large = "x".repeat(Registry::VALUE_BYTES_MAX + 1);
        assert_eq!(a.set("b0", Some(large), NodeId(1), NOW), Err(RegistryError::TooLarge(4_097)));
    }
}
