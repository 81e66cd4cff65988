//! Merkle trees over the published rows, one per partition, which replicas compare.
//!
//! A leaf covers a contiguous range of tokens. It is the exclusive-or of a hash of (row key, digest of the object) for
//! each of its rows. A write updates it in O(1): it removes the old hash and adds the new one. An inner node is the
//! exclusive-or of the nodes below it. Equal sets of rows have equal trees, whatever the order of their writes. Memory:
//! 8 bytes for each of about 2²⁰ leaves in total, allocated when a partition gets its first row. With a million keys
//! there is about one key per leaf.

use std::collections::BTreeMap;

use bytes::Bytes;
use parking_lot::Mutex;
use rondo_ring::{PartitionCount, PartitionId, Token};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::store::Merkle;
use crate::store::recovery::backoff::RetrySchedule;
use crate::versions::ActorId;

/// The number of leaves of all partitions, as a power of two, within the limits per partition.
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
enum State {
    /// The scan has not begun. Writes do not change the tree.
    Unbuilt,
    /// The leaves contain the rows up to `counted` (empty: none). While the next page is read, writes to rows after
    /// `counted` are noted with their order.
    Building { counted: Bytes, noted: Option<BTreeMap<Bytes, Noted>> },
    /// The leaves were saved with a flush. They follow new writes, but lack some that the start has read from the commit log.
    Replaying,
    /// Every published row is in the leaves.
    Ready,
    /// The scan failed. It is repeated after a pause, or after a repair in the partition.
    Failed,
}

/// The last write of a row: its order, and the digest of its object. `None` if it removed the row.
type Noted = (u64, Option<u64>);

#[derive(Debug)]
struct Tree {
    state: State,
    /// The pause after the failures since the tree was last ready.
    backoff: RetrySchedule,
    root: u64,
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
    /// Creates trees that are unbuilt, or ready if there are no rows.
    pub(in crate::store) fn new(partitions: PartitionCount, empty: bool) -> Self {
        let (low, high) = PARTITION_LEAVES_LOG2;
        let leaves_log2 = LEAVES_LOG2.saturating_sub(partitions.get().trailing_zeros()).clamp(low, high);
        // A simulation has few keys, and would spend its time on empty leaves.
        let leaves_log2 = if rondo_simulation::is_running() { low } else { leaves_log2 };
        let state = || if empty { State::Ready } else { State::Unbuilt };
        let tree = |_| Mutex::new(Tree { state: state(), ..Tree::default() });
        Self { partitions, leaves_log2, trees: (0..partitions.get()).map(tree).collect() }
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
        let width_less_one = (last.0 - first.0) >> self.leaves_log2;
        let start = first.0 + leaf as u64 * (width_less_one + 1);
        (Token(start), Token(start + width_less_one))
    }

    /// Records a published write, or the removal of a row if `after` is `None`. `order` increases with the writes of a
    /// row, but they may be reported out of order. `counters` are those in the new object's context.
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
        tree.note(counters);
        let counted = match &mut tree.state {
            _ if before == ReplacedRow::Unreadable => {
                tree.forget();
                false
            }
            State::Ready | State::Replaying => true,
            State::Building { counted, .. } if row <= counted => true,
            State::Building { noted: Some(noted), .. } => {
                let last = noted.entry(row.clone()).or_default();
                *last = (*last).max((order, after));
                if noted.len() > NOTED_MAX {
                    tree.forget();
                }
                false
            }
            State::Building { .. } | State::Unbuilt | State::Failed => false,
        };
        if counted {
            let before = if let ReplacedRow::Digest(digest) = before { Some(digest) } else { None };
            tree.toggle(leaf, hash(row, before) ^ hash(row, after), self.leaf_count());
        }
    }

    /// The root, or `None` if the tree is not ready.
    pub(in crate::store) fn root(&self, partition: PartitionId) -> Option<u64> {
        let tree = self.tree(partition).lock();
        matches!(tree.state, State::Ready).then_some(tree.root)
    }

    /// All leaves, or `None` if the tree is not ready.
    pub(in crate::store) fn leaves(&self, partition: PartitionId) -> Option<Vec<u64>> {
        let tree = self.tree(partition).lock();
        matches!(tree.state, State::Ready).then(|| match tree.leaves.is_empty() {
            true => vec![0; self.leaf_count()],
            false => tree.leaves.clone(),
        })
    }

    /// The highest counter of each storage instance in the rows of a partition, or `None` if the tree is not ready. Some
    /// may be higher than those of the rows that are there now.
    pub(in crate::store) fn counters_seen(&self, partition: PartitionId) -> Option<Vec<(ActorId, u64)>> {
        let tree = self.tree(partition).lock();
        matches!(tree.state, State::Ready).then(|| tree.counters.clone())
    }

    /// The number of trees that are ready.
    pub(in crate::store) fn ready(&self) -> usize {
        self.trees.iter().filter(|tree| matches!(tree.lock().state, State::Ready)).count()
    }

    /// The number of trees whose last scan failed.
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
        for (at, tree) in self.trees.iter().enumerate() {
            let mut tree = tree.lock();
            let is_due = matches!(tree.state, State::Failed) && tree.backoff.is_over(now);
            if is_due || matches!(tree.state, State::Unbuilt) {
                tree.forget();
                tree.state = State::Building { counted: Bytes::new(), noted: None };
            }
            if let State::Building { counted, noted } = &mut tree.state {
                *noted = Some(BTreeMap::new());
                return Some((PartitionId(at as u16), counted.clone()));
            }
        }
        None
    }

    /// Records that the scan of a partition failed. The partition has no digest until another scan succeeds.
    pub(in crate::store) fn fail(&self, partition: PartitionId, now: u64) {
        let mut tree = self.tree(partition).lock();
        tree.forget();
        (tree.state, tree.backoff) = (State::Failed, tree.backoff.longer(now));
    }

    /// Counts a page. Call this when every write that was queued before the page was read is done. Then the noted
    /// writes are at least as new as the page, and each later write reports what it replaced.
    pub(in crate::store) fn count_page(&self, page: ScannedPage) {
        let tree = &mut *self.tree(page.partition).lock();
        tree.note(&page.counters);
        let State::Building { counted, noted } = &mut tree.state else { return };
        let noted = noted.take().unwrap_or_default();
        match &page.upto {
            Some(upto) => *counted = upto.clone(),
            None => (tree.state, tree.backoff) = (State::Ready, RetrySchedule::default()),
        }
        let read = page.rows.into_iter().filter(|(row, _)| !noted.contains_key(row));
        let read = read.map(|(row, digest)| (row, Some(digest)));
        let within = |row: &Bytes| page.upto.as_ref().is_none_or(|upto| row <= upto);
        let newer = noted.iter().filter(|(row, _)| within(row)).map(|(row, (_, digest))| (row.clone(), *digest));
        for (row, digest) in read.chain(newer) {
            if let Some(token) = row.first_chunk() {
                let leaf = self.leaf_of(Token(u64::from_be_bytes(*token)));
                tree.toggle(leaf, hash(&row, digest), self.leaf_count());
            }
        }
    }

    /// Returns a tree, or only what has changed since its last export. `None` if it is not ready.
    pub(in crate::store) fn export(&self, partition: PartitionId, needs_all: bool) -> Option<SavedTree> {
        let tree = &mut *self.tree(partition).lock();
        let changed = tree.changed.take().filter(|_| !needs_all);
        matches!(tree.state, State::Ready).then_some(())?;
        tree.changed = Some(vec![0; self.leaf_count() / 64]);
        let is_saved =
            |(at, leaf): &(usize, u64)| changed.as_ref().map_or(*leaf != 0, |bits| bits[at / 64] >> (at % 64) & 1 == 1);
        let leaves = tree.leaves.iter().copied().enumerate().filter(is_saved).collect();
        Some(SavedTree { is_whole: changed.is_none(), leaves, counters: tree.counters.clone() })
    }

    /// Restores an exported tree, or applies its changes. Call this before any write.
    pub(in crate::store) fn import(&self, partition: PartitionId, saved: Option<SavedTree>) {
        let tree = &mut *self.tree(partition).lock();
        if saved.as_ref().is_none_or(|saved| saved.is_whole) {
            *tree = Tree::default();
        }
        let Some(SavedTree { leaves, counters, .. }) = saved else { return };
        for (at, leaf) in leaves {
            tree.toggle(at, leaf ^ tree.leaves.get(at).unwrap_or(&0), self.leaf_count());
        }
        (tree.state, tree.counters) = (State::Ready, counters);
    }

    /// Notes that the imported trees lack the writes of the commit log. Report those with [`written`](Self::written), in any order
    /// among new writes, and then call [`end_replay`](Self::end_replay). No page may be scanned meanwhile.
    pub(in crate::store) fn begin_replay(&self) {
        let ready = self.trees.iter().map(Mutex::lock).filter(|tree| matches!(tree.state, State::Ready));
        ready.for_each(|mut tree| tree.state = State::Replaying);
    }

    pub(in crate::store) fn end_replay(&self) {
        let replaying = self.trees.iter().map(Mutex::lock).filter(|tree| matches!(tree.state, State::Replaying));
        replaying.for_each(|mut tree| tree.state = State::Ready);
    }

    fn leaf_of(&self, token: Token) -> usize {
        let within = token.0 << self.partitions.get().trailing_zeros();
        (within >> (u64::BITS - self.leaves_log2)) as usize
    }

    fn tree(&self, partition: PartitionId) -> &Mutex<Tree> {
        &self.trees[usize::from(partition.0)]
    }
}

/// A tree as it is saved.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::store) struct SavedTree {
    /// Whether all other leaves are zero. Otherwise they are as in the export before.
    pub(in crate::store) is_whole: bool,
    /// Leaves with their numbers, in order.
    pub(in crate::store) leaves: Vec<(usize, u64)>,
    pub(in crate::store) counters: Vec<(ActorId, u64)>,
}

impl Default for Tree {
    fn default() -> Self {
        let (state, backoff) = (State::Unbuilt, RetrySchedule::default());
        Self { state, backoff, root: 0, leaves: Vec::new(), counters: Vec::new(), changed: None }
    }
}

impl Tree {
    /// Begins anew. The counters stay: another row may have had them too.
    fn forget(&mut self) {
        *self = Self { backoff: self.backoff, counters: std::mem::take(&mut self.counters), ..Self::default() };
    }

    fn note(&mut self, counters: &[(ActorId, u64)]) {
        for &(actor, counter) in counters {
            match self.counters.binary_search_by_key(&actor, |(actor, _)| *actor) {
                Ok(at) => self.counters[at].1 = self.counters[at].1.max(counter),
                Err(at) => self.counters.insert(at, (actor, counter)),
            }
        }
    }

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
    /// What a row whose object has this digest adds to its tree.
    pub fn hash_of_row(row: &[u8], digest: u64) -> u64 {
        hash(row, Some(digest))
    }

    /// The root of a partition's Merkle tree. `None` until the tree is built, or if its scan failed. Equal roots mean
    /// equal rows, except with a probability of 2⁻⁶⁴.
    pub fn root(&self, partition: PartitionId) -> Option<u64> {
        self.trees?.root(partition)
    }

    /// The leaves of a partition's tree. They cover equal ranges of tokens, and their number depends only on Q. Each
    /// inner node is the exclusive-or of the leaves below it.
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
