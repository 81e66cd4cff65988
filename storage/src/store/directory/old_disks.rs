//! Reads the data of nodes that do not run, such as those of a region that was given up. It takes no part in any cluster.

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
    skips_damage: bool,
    is_damaged: Cell<bool>,
    _lock: File,
}

/// The objects of all disks, in the order of their tokens. Each is the merge of its copies and hints.
#[derive(Debug)]
pub struct OldObjects<'a> {
    cursors: Vec<Cursor<'a>>,
}

/// Reads the objects of a disk, or the hints that it keeps for one node.
#[derive(Debug)]
struct Cursor<'a> {
    disk: &'a Disk,
    keyspace: Keyspace,
    /// What all its rows begin with.
    prefix: Vec<u8>,
    /// Where the next page begins. `None` at the end.
    from: Option<Vec<u8>>,
    page: VecDeque<(Key, Object)>,
}

impl OldDisks {
    /// Opens data directories, or folders that were set aside. A directory with such a folder stands for that folder. Rows
    /// that cannot be read are an error, unless they are to be skipped.
    pub fn open(paths: &[PathBuf], skips_damage: bool) -> Result<Self, DirectoryError> {
        let (mut disks, mut first) = (Vec::new(), None);
        for path in paths {
            read_format(path)?;
            let aside = folders_set_aside(path)?;
            for path in if aside.is_empty() { vec![path.clone()] } else { aside } {
                let here = cluster_of(&path)?;
                let asked = *first.get_or_insert(here);
                if here != asked {
                    return Err(DirectoryError::Foreign { path, here, asked });
                }
                disks.push(Disk::open(path, skips_damage)?);
            }
        }
        Ok(Self { disks })
    }

    /// The errors of the disks on which rows were skipped so far.
    pub fn skipped(&self) -> impl Iterator<Item = DirectoryError> {
        self.disks.iter().filter(|disk| disk.is_damaged.get()).map(Disk::damaged)
    }

    /// Whether one of the disks has stored a part of a transaction, or cannot tell.
    pub fn have_seen_transactions(&self) -> bool {
        self.disks.iter().any(|disk| !matches!(disk.engine.get(Keyspace::Meta, MARK_ROW), Ok(None)))
    }

    /// Begins to read. After a sloppy write, a hint can be the only copy, so the hints count too.
    pub fn objects(&self) -> Result<OldObjects<'_>, DirectoryError> {
        let mut cursors = Vec::new();
        for disk in &self.disks {
            cursors.push(Cursor::new(disk, Keyspace::Objects, Vec::new()));
            let mut next = Some(0_u128);
            while let Some(from) = next
                && let Some((row, _)) = disk.scan(Keyspace::Hints, &from.to_be_bytes(), 1)?.first()
                && let Some(target) = row.first_chunk::<{ size_of::<NodeId>() }>()
            {
                cursors.push(Cursor::new(disk, Keyspace::Hints, target.to_vec()));
                next = u128::from_be_bytes(*target).checked_add(1);
            }
        }
        Ok(OldObjects { cursors })
    }
}

fn cluster_of(path: &Path) -> Result<u128, DirectoryError> {
    let cluster = files::read_sealed::<Identity>(&path.join(IDENTITY_FILE))?.and_then(|identity| identity.cluster);
    cluster.filter(|_| path.join(ENGINE_DIR).exists()).ok_or_else(|| DirectoryError::NoData(path.into()))
}

impl Disk {
    fn open(path: PathBuf, skips_damage: bool) -> Result<Self, DirectoryError> {
        let lock = lock(&path)?;
        let engine = DiskEngine::open_with_summaries(&path.join(ENGINE_DIR), &EngineOptions::default(), summarize)?;
        drop(engine.take_replay());
        Ok(Self { path, engine, skips_damage, is_damaged: Cell::new(false), _lock: lock })
    }

    fn scan(&self, keyspace: Keyspace, from: &[u8], limit: usize) -> Result<Rows, DirectoryError> {
        loop {
            let (scanned, damage) = (self.engine.scan(keyspace, from, None, limit), self.engine.damage());
            if damage.is_empty() {
                return Ok(scanned?);
            }
            self.note_damage()?;
            damage.iter().for_each(|damage| self.engine.give_up(damage));
            if scanned.is_ok() {
                return Ok(scanned?);
            }
        }
    }

    /// Fails unless damage is to be skipped.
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
        self.cursors.iter_mut().try_for_each(Cursor::fill)?;
        let heads = self.cursors.iter().filter_map(|cursor| cursor.page.front());
        let Some(key) = heads.map(|(key, _)| key).min_by_key(|key| key.row()).cloned() else { return Ok(None) };
        let pages = self.cursors.iter_mut().map(|cursor| &mut cursor.page);
        let copies =
            pages.filter(|page| page.front().is_some_and(|(it, _)| *it == key)).filter_map(VecDeque::pop_front);
        Ok(copies.reduce(|(key, mut merged), (_, copy)| {
            merged.merge(copy);
            (key, merged)
        }))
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
            rows.retain(|(row, _)| row.starts_with(&self.prefix));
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

    fn decode(&self, row: Bytes, value: Bytes) -> Option<(Key, Object)> {
        let (key, envelope) = match self.keyspace {
            Keyspace::Hints => hints::parts_of(&row, &value).map(|(_, key, envelope)| (key, envelope))?,
            _ => (Key::from_row(row).ok()?, value),
        };
        Some((key, Object::decode(&envelope).ok()?))
    }
}
