//! Reads the data directories of stopped nodes for `rondo restore`, such as those of a region that was given up. The
//! reader takes no part in any cluster.
//!
//! Each disk has one sorted sequence of objects, and one of hints for each node that it kept hints for. [`OldObjects`]
//! reads all these sequences side by side, and merges the copies of each key into one object.
//!
//! For example, disk 1 has the objects `a` and `c` and a hint of `b`, and disk 2 has the object `a`. That makes three
//! cursors, which yield the merge of both copies of `a`, then `b`, then `c`.

use std::cell::Cell;
use std::collections::VecDeque;
use std::fs::File;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use rondo_ring::NodeId;

use super::identity::Identity;
use super::{ENGINE_DIR, IDENTITY_FILE, files, folders_set_aside, lock, read_format};
use crate::Key;
use crate::engine::{DiskEngine, Engine, EngineOptions, Keyspace, Rows};
use crate::store::partitions::summary::summarize;
use crate::store::rows::index::MARK_ROW;
use crate::store::{DirectoryError, hints};
use crate::versions::Object;

/// The number of rows that are read at a time.
const PAGE_ROWS: usize = 256;

/// The disks of some members of one cluster. No node can start on them until this is dropped.
#[derive(Debug)]
pub struct OldDisks {
    disks: Vec<Disk>,
}

#[derive(Debug)]
struct Disk {
    path: PathBuf,
    engine: DiskEngine,
    /// Whether rows that cannot be read are skipped. Otherwise they are an error.
    skips_damage: bool,
    /// Whether such a row has been met.
    is_damaged: Cell<bool>,
    _lock: File,
}

/// The objects of all disks, in the order of their row keys, which begin with the token on the ring. Each is the merge
/// of its copies and hints.
#[derive(Debug)]
pub struct OldObjects<'a> {
    cursors: Vec<Cursor<'a>>,
}

/// Reads the objects of a disk, or the hints that it keeps for one node.
#[derive(Debug)]
struct Cursor<'a> {
    disk: &'a Disk,
    keyspace: Keyspace,
    /// The prefix of its rows: empty for objects, and the id of the target node for hints.
    prefix: Vec<u8>,
    /// Where the next page begins. `None` at the end.
    from: Option<Vec<u8>>,
    page: VecDeque<(Key, Object)>,
}

impl OldDisks {
    /// Opens data directories of one cluster. Rows that cannot be read are an error, unless `skips_damage` is set.
    ///
    /// A node that restarts after it was removed moves its old data into a `left-…` folder, and begins empty. So if a
    /// directory has such folders with data that was not handed over, they are read instead of the directory. A path
    /// can also name such a folder itself.
    pub fn open(paths: &[PathBuf], skips_damage: bool) -> Result<Self, DirectoryError> {
        let mut disks = Vec::new();
        let mut first_cluster = None;

        for path in paths {
            // This fails if the format is too new for this release.
            read_format(path)?;

            let aside = folders_set_aside(path)?;
            let folders = if aside.is_empty() { vec![path.clone()] } else { aside };

            for folder in folders {
                let cluster = cluster_of(&folder)?;
                let expected = *first_cluster.get_or_insert(cluster);
                if cluster != expected {
                    return Err(DirectoryError::Foreign { path: folder, here: cluster, asked: expected });
                }
                disks.push(Disk::open(folder, skips_damage)?);
            }
        }
        Ok(Self { disks })
    }

    /// The errors of the disks on which rows were skipped so far.
    pub fn skipped(&self) -> impl Iterator<Item = DirectoryError> {
        self.disks.iter().filter(|disk| disk.is_damaged.get()).map(Disk::damaged)
    }

    /// Whether one of the disks has ever stored a part of a transaction. Also true if a disk cannot tell.
    pub fn have_seen_transactions(&self) -> bool {
        // `MARK_ROW` exists once the disk has stored the intent of a transaction that may change keys.
        self.disks.iter().any(|disk| !matches!(disk.engine.get(Keyspace::Meta, MARK_ROW), Ok(None)))
    }

    /// Begins to read. After a sloppy write, a hint can be the only copy, so the hints count too.
    pub fn objects(&self) -> Result<OldObjects<'_>, DirectoryError> {
        let mut cursors = Vec::new();
        for disk in &self.disks {
            cursors.push(Cursor::new(disk, Keyspace::Objects, Vec::new()));

            // The row of a hint begins with the id of its target. So one seek finds each target, and the next seek
            // begins at the following id.
            let mut next_target = Some(0_u128);
            while let Some(from) = next_target
                && let Some((row, _)) = disk.scan(Keyspace::Hints, &from.to_be_bytes(), 1)?.first()
                && let Some(target) = row.first_chunk::<{ size_of::<NodeId>() }>()
            {
                cursors.push(Cursor::new(disk, Keyspace::Hints, target.to_vec()));
                next_target = u128::from_be_bytes(*target).checked_add(1);
            }
        }
        Ok(OldObjects { cursors })
    }
}

/// The id of the cluster whose data is in the folder. Fails if the node never joined a cluster, or has no engine.
fn cluster_of(path: &Path) -> Result<u128, DirectoryError> {
    let identity = files::read_sealed::<Identity>(&path.join(IDENTITY_FILE))?;
    match identity.and_then(|identity| identity.cluster) {
        Some(cluster) if path.join(ENGINE_DIR).exists() => Ok(cluster),
        _ => Err(DirectoryError::NoData(path.into())),
    }
}

impl Disk {
    fn open(path: PathBuf, skips_damage: bool) -> Result<Self, DirectoryError> {
        let lock = lock(&path)?;
        // `summarize` makes the short description that the engine stores beside each large value.
        let engine = DiskEngine::open_with_summaries(&path.join(ENGINE_DIR), &EngineOptions::default(), summarize)?;

        // The engine has already replayed its commit log. This drops the record of what that added, which only a
        // serving node needs, for its Merkle trees.
        drop(engine.take_replay());

        Ok(Self { path, engine, skips_damage, is_damaged: Cell::new(false), _lock: lock })
    }

    /// Reads up to `limit` rows, and skips damaged ones if that is allowed.
    fn scan(&self, keyspace: Keyspace, from: &[u8], limit: usize) -> Result<Rows, DirectoryError> {
        loop {
            let scanned = self.engine.scan(keyspace, from, None, limit);
            let damaged_ranges = self.engine.damage();
            if damaged_ranges.is_empty() {
                return Ok(scanned?);
            }

            // `give_up` lets the engine drop the unreadable rows in a damaged range, so that a scan can pass it. If
            // this scan has failed, the loop tries it again.
            self.note_damage()?;
            for damage in &damaged_ranges {
                self.engine.give_up(damage);
            }

            if let Ok(rows) = scanned {
                return Ok(rows);
            }
        }
    }

    /// Notes that a row cannot be read. Fails unless such rows are to be skipped.
    fn note_damage(&self) -> Result<(), DirectoryError> {
        self.is_damaged.set(true);
        if self.skips_damage { Ok(()) } else { Err(self.damaged()) }
    }

    fn damaged(&self) -> DirectoryError {
        DirectoryError::Damaged { path: self.path.clone(), reason: "some of its rows cannot be read".into() }
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        // Nothing was written, so a failure loses nothing.
        let _ = self.engine.close();
    }
}

impl OldObjects<'_> {
    /// Returns the next object.
    pub fn next_object(&mut self) -> Result<Option<(Key, Object)>, DirectoryError> {
        for cursor in &mut self.cursors {
            cursor.fill()?;
        }

        let next_keys = self.cursors.iter().filter_map(|cursor| cursor.page.front()).map(|(key, _)| key);
        let Some(lowest_key) = next_keys.min_by_key(|key| key.row()).cloned() else { return Ok(None) };

        let mut merged: Option<(Key, Object)> = None;
        for cursor in &mut self.cursors {
            let Some((key, copy)) = cursor.page.pop_front_if(|(key, _)| *key == lowest_key) else { continue };
            match &mut merged {
                Some((_, object)) => {
                    object.merge(copy);
                }
                None => merged = Some((key, copy)),
            }
        }
        Ok(merged)
    }
}

impl<'a> Cursor<'a> {
    fn new(disk: &'a Disk, keyspace: Keyspace, prefix: Vec<u8>) -> Self {
        Self { disk, keyspace, from: Some(prefix.clone()), prefix, page: VecDeque::new() }
    }

    /// Reads until it has an object, or is at the end.
    fn fill(&mut self) -> Result<(), DirectoryError> {
        while self.page.is_empty()
            && let Some(from) = self.from.take()
        {
            let mut rows = self.disk.scan(self.keyspace, &from, PAGE_ROWS)?;
            // The scan has no upper bound, so it can run into the hints for the next target.
            rows.retain(|(row, _)| row.starts_with(&self.prefix));
            // Appending a zero byte gives the smallest row key after the last one.
            self.from = rows.last().map(|(last, _)| [last, &[0][..]].concat());

            for (row, value) in rows {
                match self.decode(row, value) {
                    Some(found) => self.page.push_back(found),
                    None => self.disk.note_damage()?,
                }
            }
        }
        Ok(())
    }

    /// Decodes the row of an object or a hint. `None` if it is damaged.
    fn decode(&self, row: Bytes, value: Bytes) -> Option<(Key, Object)> {
        let (key, envelope) = match self.keyspace {
            Keyspace::Hints => hints::parts_of(&row, &value).map(|(_, key, envelope)| (key, envelope))?,
            _ => (Key::from_row(row).ok()?, value),
        };
        Some((key, Object::decode(&envelope).ok()?))
    }
}
