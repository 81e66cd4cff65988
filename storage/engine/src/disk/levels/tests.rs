//! The choice of merges, tried on tables without files. A row is a number with a version, and takes one byte.

use std::collections::{BTreeMap, HashMap};

use rondo_ring::Random;

use super::*;
use crate::Keyspace;
use crate::disk::damage::Damages;
use crate::disk::table::{TableInfo, TableKind, TablesShared};

/// The sizes relate as the defaults do with values of 100 bytes.
const TABLE_ROWS: usize = 120;
const FLUSH_ROWS: usize = 40;
const MERGE_BYTES: u64 = 24 * TABLE_ROWS as u64;
const TIERS: MergeStyle = MergeStyle::Tiers { merge_bytes: MERGE_BYTES };

/// `None` is a removal.
type Rows = BTreeMap<u64, Option<u64>>;

struct Tree {
    levels: Levels,
    rows: HashMap<u64, Rows>,
    style: MergeStyle,
    written: u64,
    largest_merge: u64,
    dir: tempfile::TempDir,
    shared: Arc<TablesShared>,
}

impl Tree {
    fn new(style: MergeStyle) -> Self {
        let (dir, shared) = (tempfile::tempdir().unwrap(), Arc::new(TablesShared::new(1 << 20)));
        Self { levels: Levels::default(), rows: HashMap::new(), style, written: 0, largest_merge: 0, dir, shared }
    }

    fn table(&mut self, rows: Rows) -> Arc<Table> {
        let key = |key: Option<&u64>| key.unwrap().to_be_bytes().to_vec();
        let (first, last) = (key(rows.keys().next()), key(rows.keys().next_back()));
        let (id, count) = (self.rows.len() as u64, rows.len() as u64);
        let removals = rows.values().filter(|value| value.is_none()).count() as u64;
        self.rows.insert(id, rows);
        let info = TableInfo { id, first, last, bytes: count, rows: count, removals };
        let kind = TableKind::of(Keyspace::Objects);
        Arc::new(Table::open(self.dir.path(), info, Keyspace::Objects, kind, &self.shared).unwrap())
    }

    /// Adds a table to level 0, and carries out all merges that are due.
    fn flush(&mut self, rows: Rows) {
        let table = self.table(rows);
        self.levels = self.levels.after_flush(table);
        let limits = MergeLimits { level_1_bytes: 4 * TABLE_ROWS as u64, level_0_bytes: u64::MAX, style: self.style };
        while let Some(merge) = self.levels.next_merge(limits, &Damages::default()) {
            let made = merge.movable(TABLE_ROWS as u64).unwrap_or_else(|| self.rewrite(&merge));
            self.levels = self.levels.after_merge(&merge, made);
            let mut neighbours = self.levels.0[1..].iter().flat_map(|level| level.windows(2));
            assert!(neighbours.all(|pair| pair[0].info.last < pair[1].info.first));
        }
    }

    fn rewrite(&mut self, merge: &Merge) -> Vec<Arc<Table>> {
        let mut rows: Vec<_> = self.newest(merge.tables()).into_iter().collect();
        rows.retain(|(_, value)| value.is_some() || !merge.is_deepest);
        self.written += rows.len() as u64;
        self.largest_merge = self.largest_merge.max(total_bytes(merge.tables()));
        let table_rows = if merge.to == 0 { usize::MAX } else { TABLE_ROWS };
        rows.chunks(table_rows).map(|rows| self.table(rows.iter().copied().collect())).collect()
    }

    fn newest<'a>(&self, newest_first: impl Iterator<Item = &'a Arc<Table>>) -> Rows {
        let mut rows = Rows::new();
        for (&key, &value) in newest_first.flat_map(|table| &self.rows[&table.info.id]) {
            rows.entry(key).or_insert(value);
        }
        rows
    }

    /// Flushes random keys below `keys`. Returns the most that the tables have taken.
    fn fill(&mut self, flushes: u64, keys: u64) -> u64 {
        let (mut random, mut most) = (Random::new(1), 0);
        for flush in 0..flushes {
            self.flush((0..FLUSH_ROWS).map(|_| (random.below(keys), Some(flush))).collect());
            most = most.max(total_bytes(self.levels.tables()));
        }
        most
    }
}

#[test]
fn tiers_write_a_third_fewer_rows_than_levels_in_merges_of_a_limited_size() {
    let [mut levels, mut tiers] = [MergeStyle::Levels, TIERS].map(Tree::new);
    levels.fill(250, u64::MAX);
    tiers.fill(250, u64::MAX);
    assert!(tiers.written * 3 < levels.written * 2, "{} against {}", tiers.written, levels.written);
    assert!(tiers.largest_merge <= MERGE_BYTES, "{}", tiers.largest_merge);
}

#[test]
fn tiers_without_room_merge_few_tables_at_a_time() {
    let mut tree = Tree::new(MergeStyle::Tiers { merge_bytes: 0 });
    tree.fill(250, u64::MAX);
    assert!(tree.largest_merge <= 10 * TABLE_ROWS as u64, "{}", tree.largest_merge);
}

#[test]
fn overwrites_in_tiers_leave_less_garbage_than_data() {
    const KEYS: u64 = 3_000;
    let most = Tree::new(TIERS).fill(500, KEYS);
    assert!(most < 2 * KEYS, "{most}");
}

#[test]
fn keys_in_their_order_sink_to_the_bottom_and_are_never_rewritten() {
    let mut tree = Tree::new(TIERS);
    for flush in 0..80 {
        tree.flush((0..FLUSH_ROWS as u64).map(|row| (flush * 1_000 + row, Some(0))).collect());
    }
    assert_eq!((tree.written, tree.levels.0[LEVELS - 1].len()), (0, 80));
}

/// The style changes as it does with the free space, and in an upgrade and on the way back.
#[test]
fn no_merge_brings_back_an_older_row() {
    for seed in 0..6 {
        let (mut tree, mut model, mut random) = (Tree::new(TIERS), Rows::new(), Random::new(seed));
        for flush in 0..300 {
            if flush % 30 == 0 {
                tree.style = [MergeStyle::Levels, TIERS, TIERS, MergeStyle::Tiers { merge_bytes: 0 }][random.index(4)];
            }
            let (start, width) = [(0, 6_000), (random.below(6_000), 100)][random.index(2)];
            let mut row = || (start + random.below(width), (random.below(12) >= seed).then_some(flush));
            let rows: Rows = (0..FLUSH_ROWS).map(|_| row()).collect();
            model.extend(&rows);
            tree.flush(rows);
        }
        let mut found = tree.newest(tree.levels.tables());
        for rows in [&mut found, &mut model] {
            rows.retain(|_, value| value.is_some());
        }
        assert_eq!(found, model, "seed {seed}");
        assert!(tree.levels.0[LEVELS - 1].iter().all(|table| table.info.removals == 0), "seed {seed}");
    }
}
