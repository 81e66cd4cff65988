//! The keys of a memtable's `BTreeMap`, which sort in byte order but compare faster than plain byte strings.
//!
//! A key is stored together with its *head*: its first eight bytes as a number. Keys of objects begin with a hash, so
//! comparing the heads tells nearly all of them apart without reading the keys themselves.
//!
//! A map can be searched only with a type that its keys can be borrowed as. So that a lookup need not copy its key into
//! a [`MemKey`], both that and the borrowed [`MemKeyRef`] implement [`AsMemKey`], and lookups use `dyn AsMemKey`.

use std::borrow::Borrow;
use std::cmp;

use bytes::Bytes;

/// A key that a memtable owns.
#[derive(PartialEq, Eq)]
pub(super) struct MemKey {
    pub(super) head: u64,
    pub(super) key: Bytes,
}

impl MemKey {
    pub(super) fn new(key: Bytes) -> Self {
        Self { head: head_of(&key), key }
    }
}

/// A borrowed key for a lookup.
pub(super) struct MemKeyRef<'a> {
    pub(super) head: u64,
    key: &'a [u8],
}

impl<'a> MemKeyRef<'a> {
    pub(super) fn new(key: &'a [u8]) -> Self {
        Self { head: head_of(key), key }
    }
}

/// Returns the first eight bytes of a key as a big-endian number. A shorter key is padded with zeros.
pub(super) fn head_of(key: &[u8]) -> u64 {
    let mut head = [0; 8];
    let len = key.len().min(8);
    head[..len].copy_from_slice(&key[..len]);
    u64::from_be_bytes(head)
}

/// The common order of [`MemKey`] and [`MemKeyRef`], which is the byte order of the keys.
pub(super) trait AsMemKey {
    /// Returns the head and the whole key, which are compared in that order.
    fn mem_key(&self) -> (u64, &[u8]);
}

impl AsMemKey for MemKey {
    fn mem_key(&self) -> (u64, &[u8]) {
        (self.head, &self.key)
    }
}

impl AsMemKey for MemKeyRef<'_> {
    fn mem_key(&self) -> (u64, &[u8]) {
        (self.head, self.key)
    }
}

impl Ord for dyn AsMemKey + '_ {
    fn cmp(&self, other: &Self) -> cmp::Ordering {
        self.mem_key().cmp(&other.mem_key())
    }
}

impl PartialOrd for dyn AsMemKey + '_ {
    fn partial_cmp(&self, other: &Self) -> Option<cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for dyn AsMemKey + '_ {
    fn eq(&self, other: &Self) -> bool {
        self.mem_key() == other.mem_key()
    }
}

impl Eq for dyn AsMemKey + '_ {}

impl Ord for MemKey {
    fn cmp(&self, other: &Self) -> cmp::Ordering {
        self.mem_key().cmp(&other.mem_key())
    }
}

impl PartialOrd for MemKey {
    fn partial_cmp(&self, other: &Self) -> Option<cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl<'a> Borrow<dyn AsMemKey + 'a> for MemKey {
    fn borrow(&self) -> &(dyn AsMemKey + 'a) {
        self
    }
}
