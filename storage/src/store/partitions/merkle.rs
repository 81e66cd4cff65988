//! The Merkle trees that anti-entropy compares, one for each partition. They cover the *published* rows: those that
//! have left the engine's write queue, so that reads see them.
//!
//! A leaf covers a contiguous range of tokens. It is the exclusive-or of one hash for each of its rows, computed from
//! the row key and the object's digest. An inner node is the exclusive-or of the nodes below it. So a write updates a
//! tree in O(1), by removing the old hash and adding the new one, and equal sets of rows have equal trees whatever the
//! order of their writes.
//!
//! All trees together have about 2²⁰ leaves of 8 bytes, so with a million keys there is about one key per leaf. A
//! partition's leaves are allocated when it gets its first row.
//!
//! Trees are *exported* to a file and *imported* at the next start, which spares a scan of all rows. Each tree also
//! keeps the highest dot counter of each storage instance in its rows. The replicas need these `counters` to agree on
//! which writes all of them have seen, before they reap tombstones.
//!
//! # Building a tree
//! A tree that was not saved is built by a scan (`recovery/rebuild.rs`), one page at a time, while writes continue. A
//! page may or may not show a concurrent write, so these steps make sure that each row is counted exactly once:
//!
//! 1. [`Trees::begin_page`] makes writes to rows that are not counted yet leave a note, instead of changing the tree.
//! 2. The scan reads the page, and waits for the writes that were queued before.
//! 3. [`Trees::count_page`] adds the rows to the tree. For a row with a note, it uses the note instead of the page.
//!
//! Say the tree has counted the rows up to `f`, and the page being read goes from `g` to `m`. Three writes arrive:
//!
//! | row | at the write | in `count_page` |
//! |---|---|---|
//! | `c` | its leaf is updated as usual | nothing |
//! | `k` | a note of the new digest | the note is counted, whether the page saw the old or the new row |
//! | `t` | a note, because the page's end is not known yet | the note is dropped: a later page reads the row |

use std::collections::BTreeMap;

use bytes::Bytes;
use parking_lot::Mutex;
use rondo_ring::{PartitionCount, PartitionId, Token};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::store::Merkle;
use crate::store::recovery::backoff::RetrySchedule;
use crate::versions::ActorId;

/// The number of leaves of all trees together, as a power of two, unless the limits per partition require otherwise.
const LEAVES_LOG2: u32 = 20;
/// The minimum and maximum number of leaves per partition, as powers of two.
const PARTITION_LEAVES_LOG2: (u32, u32) = (6, 16);
/// The maximum number of writes noted while one page is scanned. Above it the scan of the partition starts again.
const NOTED_MAX: usize = 1 << 16;

/// The row that a write replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::store) enum ReplacedRow {
    /// There was no row.
    Nothing,
    /// The digest of the replaced object.
    Digest(u64),
    /// The row could not be read, so its part of the leaf is unknown.
    Unreadable,
}

#[derive(Debug)]
enum TreeState {
    /// The scan has not begun. Writes do not change the tree.
    Unbuilt,
    /// The scan is under way.
    Building {
        /// The last row key that is in the leaves. Empty before the first page.
        counted: Bytes,
        /// While a page is being read, the last write to each row after `counted`.
        noted: Option<BTreeMap<Bytes, NotedWrite>>,
    },
    /// The leaves were saved with a flush and loaded after a crash. They follow new writes, but still lack some of the
    /// writes in the commit log.
    Replaying,
    /// Every published row is in the leaves.
    Ready,
    /// The scan failed. It is repeated after a pause, or after a repair in the partition.
    Failed,
}

/// A write that was published while a page was being read. The derived order compares `order` first, so of two writes
/// to a row, the later one is the greater.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct NotedWrite {
    order: u64,
    /// The digest of the new object. `None` if the write removed the row.
    digest: Option<u64>,
}

#[derive(Debug)]
struct Tree {
    state: TreeState,
    /// When to repeat a failed scan. The pause grows with each failure since the tree was last ready.
    backoff: RetrySchedule,
    root: u64,
    /// Empty until the first row is counted, which stands for all zeros.
    leaves: Vec<u64>,
    /// The highest counter of each storage instance in any row that was counted, sorted. It covers all rows if the tree
    /// is ready.
    counters: Vec<(ActorId, u64)>,
    /// A bit for each leaf that has changed since the tree was last exported. `None` if the next export must be whole.
    changed: Option<Vec<u64>>,
}

/// A page of a partition's rows that was read but not yet counted.
#[derive(Debug)]
pub(in crate::store) struct ScannedPage {
    pub(in crate::store) partition: PartitionId,
    /// Row keys in order, with the digests of their objects.
    pub(in crate::store) rows: Vec<(Bytes, u64)>,
    /// The highest counters of storage instances in these rows.
    pub(in crate::store) counters: Vec<(ActorId, u64)>,
    /// The last row key that was read. `None` if no rows follow.
    pub(in crate::store) upto: Option<Bytes>,
}

/// The trees of all partitions.
#[derive(Debug)]
pub(in crate::store) struct Trees {
    partitions: PartitionCount,
    leaves_log2: u32,
    trees: Box<[Mutex<Tree>]>,
}

impl Trees {
    /// Creates unbuilt trees. If the engine has no objects, there is nothing to scan, so they are ready at once.
    pub(in crate::store) fn new(partitions: PartitionCount, engine_is_empty: bool) -> Self {
        let (min_log2, max_log2) = PARTITION_LEAVES_LOG2;
        let leaves_log2 = if rondo_simulation::is_running() {
            // A simulation has few keys, and would spend its time on empty leaves.
            min_log2
        } else {
            let partitions_log2 = partitions.get().trailing_zeros();
            LEAVES_LOG2.saturating_sub(partitions_log2).clamp(min_log2, max_log2)
        };

        let trees = (0..partitions.get()).map(|_| {
            let state = if engine_is_empty { TreeState::Ready } else { TreeState::Unbuilt };
            Mutex::new(Tree { state, ..Tree::default() })
        });
        Self { partitions, leaves_log2, trees: trees.collect() }
    }

    pub(in crate::store) fn partitions(&self) -> PartitionCount {
        self.partitions
    }

    pub(in crate::store) fn leaf_count(&self) -> usize {
        1 << self.leaves_log2
    }

    /// The first and last token of a leaf, both inclusive.
    pub(in crate::store) fn leaf_tokens(&self, partition: PartitionId, leaf: usize) -> (Token, Token) {
        let (first, last) = self.partitions.tokens(partition);
        // The width of a leaf's range minus one, because `last` is inclusive.
        let width_less_one = (last.0 - first.0) >> self.leaves_log2;
        let start = first.0 + leaf as u64 * (width_less_one + 1);
        (Token(start), Token(start + width_less_one))
    }

    /// Records a published write. `after` is the digest of the new object, or `None` if the row was removed. `counters`
    /// are those in the new object's context.
    ///
    /// `order` increases with each write of a row. It is needed because writes may be reported out of order.
    pub(in crate::store) fn written(
        &self,
        token: Token,
        row: &Bytes,
        order: u64,
        before: ReplacedRow,
        after: Option<u64>,
        counters: &[(ActorId, u64)],
    ) {
        let leaf = self.leaf_of(token);
        let tree = &mut *self.tree(self.partitions.partition_of(token)).lock();
        tree.raise_counters(counters);

        let replaced_digest = match before {
            ReplacedRow::Nothing => None,
            ReplacedRow::Digest(digest) => Some(digest),
            // The old hash cannot be taken out of the leaf, so the tree must be built again.
            ReplacedRow::Unreadable => return tree.forget(),
        };

        if tree.has_counted(row) {
            tree.toggle(leaf, hash(row, replaced_digest) ^ hash(row, after), self.leaf_count());
        } else {
            tree.note_for_scan(row, NotedWrite { order, digest: after });
        }
    }

    /// The root, or `None` if the tree is not ready.
    pub(in crate::store) fn root(&self, partition: PartitionId) -> Option<u64> {
        let tree = self.tree(partition).lock();
        tree.is_ready().then_some(tree.root)
    }

    /// All leaves, or `None` if the tree is not ready.
    pub(in crate::store) fn leaves(&self, partition: PartitionId) -> Option<Vec<u64>> {
        let tree = self.tree(partition).lock();
        if !tree.is_ready() {
            return None;
        }

        Some(if tree.leaves.is_empty() { vec![0; self.leaf_count()] } else { tree.leaves.clone() })
    }

    /// The highest counter of each storage instance in the rows of a partition, or `None` if the tree is not ready. Some
    /// may be higher than those of the rows that are there now.
    pub(in crate::store) fn counters_seen(&self, partition: PartitionId) -> Option<Vec<(ActorId, u64)>> {
        let tree = self.tree(partition).lock();
        tree.is_ready().then(|| tree.counters.clone())
    }

    /// The number of trees that are ready.
    pub(in crate::store) fn ready(&self) -> usize {
        self.trees.iter().filter(|tree| tree.lock().is_ready()).count()
    }

    /// The number of trees whose last scan failed. Their `backoff` shows that, also while the next scan is running.
    pub(in crate::store) fn failed(&self) -> usize {
        self.trees.iter().filter(|tree| tree.lock().backoff != RetrySchedule::default()).count()
    }

    /// Discards a tree because rows of the partition were lost.
    pub(in crate::store) fn forget(&self, partition: PartitionId) {
        self.tree(partition).lock().forget();
    }

    /// Returns the first partition whose tree needs a scan, and the row after which the scan continues. From now on,
    /// writes to later rows are noted.
    pub(in crate::store) fn begin_page(&self, now: u64) -> Option<(PartitionId, Bytes)> {
        for (partition, tree) in self.trees.iter().enumerate() {
            let mut tree = tree.lock();

            let needs_new_scan = match tree.state {
                TreeState::Unbuilt => true,
                TreeState::Failed => tree.backoff.is_over(now),
                TreeState::Building { .. } | TreeState::Replaying | TreeState::Ready => false,
            };
            if needs_new_scan {
                tree.forget();
                tree.state = TreeState::Building { counted: Bytes::new(), noted: None };
            }

            if let TreeState::Building { counted, noted } = &mut tree.state {
                *noted = Some(BTreeMap::new());
                return Some((PartitionId(partition as u16), counted.clone()));
            }
        }
        None
    }

    /// Records that the scan of a partition failed. The partition has no root until another scan succeeds.
    pub(in crate::store) fn fail(&self, partition: PartitionId, now: u64) {
        let mut tree = self.tree(partition).lock();
        tree.forget();
        tree.state = TreeState::Failed;
        tree.backoff = tree.backoff.longer(now);
    }

    /// Adds a page to its tree. Call this when every write that was queued before the page was read is done. Then the
    /// noted writes are at least as new as the page, and each later write updates the leaves by itself.
    pub(in crate::store) fn count_page(&self, page: ScannedPage) {
        let tree = &mut *self.tree(page.partition).lock();
        tree.raise_counters(&page.counters);

        // The tree may have been discarded while the page was read.
        let TreeState::Building { counted, noted } = &mut tree.state else { return };
        let noted = noted.take().unwrap_or_default();
        match &page.upto {
            Some(upto) => *counted = upto.clone(),
            None => {
                tree.state = TreeState::Ready;
                tree.backoff = RetrySchedule::default();
            }
        }

        for (row, digest) in &page.rows {
            if !noted.contains_key(row) {
                self.count_row(tree, row, Some(*digest));
            }
        }

        // The notes of rows beyond this page are dropped, because a later page reads those rows.
        for (row, write) in &noted {
            if page.upto.as_ref().is_none_or(|upto| row <= upto) {
                self.count_row(tree, row, write.digest);
            }
        }
    }

    fn count_row(&self, tree: &mut Tree, row: &[u8], digest: Option<u64>) {
        // A row key begins with the token.
        let Some(token) = row.first_chunk() else { return };
        let leaf = self.leaf_of(Token(u64::from_be_bytes(*token)));
        tree.toggle(leaf, hash(row, digest), self.leaf_count());
    }

    /// Returns a whole tree for saving. `None` if it is not ready.
    pub(super) fn export_whole(&self, partition: PartitionId) -> Option<SavedTree> {
        let mut tree = self.tree(partition).lock();
        tree.changed = None;
        tree.export(self.leaf_count())
    }

    /// Returns the leaves that have changed since the last export, or the whole tree if they are not known. `None` if
    /// the tree is not ready.
    pub(super) fn export_changes(&self, partition: PartitionId) -> Option<SavedTree> {
        self.tree(partition).lock().export(self.leaf_count())
    }

    /// Restores an exported tree, or applies exported changes. With `None`, the tree becomes unbuilt. Call this before
    /// any write.
    pub(in crate::store) fn import(&self, partition: PartitionId, saved: Option<SavedTree>) {
        let tree = &mut *self.tree(partition).lock();
        if saved.as_ref().is_none_or(|saved| saved.is_whole) {
            *tree = Tree::default();
        }
        let Some(SavedTree { leaves, counters, .. }) = saved else { return };

        for (number, saved_leaf) in leaves {
            // Toggling the difference sets the leaf, and keeps the root up to date.
            let current_leaf = tree.leaves.get(number).copied().unwrap_or(0);
            tree.toggle(number, saved_leaf ^ current_leaf, self.leaf_count());
        }
        tree.state = TreeState::Ready;
        tree.counters = counters;
    }

    /// After a crash, notes that the imported trees lack the writes in the commit log.
    ///
    /// Report those with [`written`](Self::written), in any order among new writes, and then call
    /// [`end_replay`](Self::end_replay). No page may be scanned meanwhile.
    pub(in crate::store) fn begin_replay(&self) {
        for tree in &self.trees {
            let mut tree = tree.lock();
            if tree.is_ready() {
                tree.state = TreeState::Replaying;
            }
        }
    }

    /// Makes the trees ready again, once all writes from the commit log have been reported.
    pub(in crate::store) fn end_replay(&self) {
        for tree in &self.trees {
            let mut tree = tree.lock();
            if matches!(tree.state, TreeState::Replaying) {
                tree.state = TreeState::Ready;
            }
        }
    }

    /// The top bits of a token select the partition, and the following bits select the leaf.
    fn leaf_of(&self, token: Token) -> usize {
        let within_partition = token.0 << self.partitions.get().trailing_zeros();
        (within_partition >> (u64::BITS - self.leaves_log2)) as usize
    }

    fn tree(&self, partition: PartitionId) -> &Mutex<Tree> {
        &self.trees[usize::from(partition.0)]
    }
}

/// A tree as it is saved.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::store) struct SavedTree {
    /// Whether all other leaves are zero. Otherwise they are as in the previous export.
    pub(in crate::store) is_whole: bool,
    /// Leaves with their numbers, in order.
    pub(in crate::store) leaves: Vec<(usize, u64)>,
    pub(in crate::store) counters: Vec<(ActorId, u64)>,
}

impl Default for Tree {
    fn default() -> Self {
        Self {
            state: TreeState::Unbuilt,
            backoff: RetrySchedule::default(),
            root: 0,
            leaves: Vec::new(),
            counters: Vec::new(),
            changed: None,
        }
    }
}

impl Tree {
    fn is_ready(&self) -> bool {
        matches!(self.state, TreeState::Ready)
    }

    /// Whether the leaves include this row, so that a write to the row must update them.
    fn has_counted(&self, row: &Bytes) -> bool {
        match &self.state {
            TreeState::Ready | TreeState::Replaying => true,
            TreeState::Building { counted, .. } => row <= counted,
            TreeState::Unbuilt | TreeState::Failed => false,
        }
    }

    /// If a page is being read, remembers a write to a row that is not counted yet.
    fn note_for_scan(&mut self, row: &Bytes, write: NotedWrite) {
        let TreeState::Building { noted: Some(noted), .. } = &mut self.state else { return };

        let last = noted.entry(row.clone()).or_default();
        *last = (*last).max(write);

        if noted.len() > NOTED_MAX {
            self.forget();
        }
    }

    /// Discards the leaves, so that a scan builds them again. The `counters` stay, because they only need to cover the
    /// rows, and may be too high.
    fn forget(&mut self) {
        *self = Self { backoff: self.backoff, counters: std::mem::take(&mut self.counters), ..Self::default() };
    }

    fn raise_counters(&mut self, counters: &[(ActorId, u64)]) {
        for &(actor, counter) in counters {
            match self.counters.binary_search_by_key(&actor, |(actor, _)| *actor) {
                Ok(index) => self.counters[index].1 = self.counters[index].1.max(counter),
                Err(index) => self.counters.insert(index, (actor, counter)),
            }
        }
    }

    /// Returns the changed leaves if they are known, and otherwise all that are not zero. Changes are tracked from now.
    fn export(&mut self, leaf_count: usize) -> Option<SavedTree> {
        let changed = self.changed.take();
        if !self.is_ready() {
            return None;
        }
        self.changed = Some(vec![0; leaf_count / 64]);

        let all = self.leaves.iter().copied().enumerate();
        let leaves = match &changed {
            Some(bits) => all.filter(|(number, _)| bits[number / 64] & (1 << (number % 64)) != 0).collect(),
            None => all.filter(|(_, leaf)| *leaf != 0).collect(),
        };
        Some(SavedTree { is_whole: changed.is_none(), leaves, counters: self.counters.clone() })
    }

    /// Applies `change` to a leaf and to the root, by exclusive-or.
    fn toggle(&mut self, leaf: usize, change: u64, leaf_count: usize) {
        if self.leaves.is_empty() {
            self.leaves = vec![0; leaf_count];
        }

        self.leaves[leaf] ^= change;
        self.root ^= change;

        if let Some(changed) = &mut self.changed {
            changed[leaf / 64] |= 1 << (leaf % 64);
        }
    }
}

/// What a row adds to its leaf: nothing if there is no row.
fn hash(row: &[u8], digest: Option<u64>) -> u64 {
    digest.map_or(0, |digest| xxh3_64_with_seed(row, digest))
}

impl Merkle<'_> {
    /// The hash that a row adds to its leaf, given the digest of its object.
    pub fn hash_of_row(row: &[u8], digest: u64) -> u64 {
        hash(row, Some(digest))
    }

    /// The root of a partition's Merkle tree. `None` until the tree is built, or if its scan failed. Equal roots mean
    /// equal rows, except with a probability of 2⁻⁶⁴.
    pub fn root(&self, partition: PartitionId) -> Option<u64> {
        self.trees?.root(partition)
    }

    /// The leaves of a partition's tree. They cover equal ranges of tokens, and their number depends only on the
    /// number of partitions. Each inner node is the exclusive-or of the leaves below it.
    pub fn leaves(&self, partition: PartitionId) -> Option<Vec<u64>> {
        self.trees?.leaves(partition)
    }

    /// The number of leaves per tree, a power of two. `None` before [`begin`](crate::store::Store::begin).
    pub fn leaf_count(&self) -> Option<usize> {
        Some(self.trees?.leaf_count())
    }

    /// The first and last token of a leaf, both inclusive.
    pub fn leaf_tokens(&self, partition: PartitionId, leaf: usize) -> Option<(Token, Token)> {
        let trees = self.trees?;
        (leaf < trees.leaf_count()).then(|| trees.leaf_tokens(partition, leaf))
    }
}
