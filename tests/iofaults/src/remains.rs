//! What a disk may hold after a power loss. The log of a run is replayed up to some call.
//!
//! A file keeps what its last successful sync has seen. A failed sync drops the data that it should have written, and
//! no later sync brings it back: Linux marks those pages as clean. The four [`End`]s differ in what is kept beyond
//! that.

mod file;

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::fs;
use std::io;
use std::path::Path;

use rondo_simulation::Random;

use crate::record::Record;
use file::File;

/// How a run ends, and how much of the unsynced data is kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum End {
    /// Everything is kept: only the process ended.
    Killed,
    /// All names are kept. Unsynced parts of a file are as before, or zeros where the file has grown.
    Zeros,
    /// Names are kept in their order, up to some moment after the last sync that committed any. Pages that existed
    /// before may be old or new.
    Ext4,
    /// A directory keeps what its own last sync has seen. POSIX promises no more.
    Strict,
}

/// The ends that are power losses.
pub const POWER_LOSSES: [End; 3] = [End::Zeros, End::Ext4, End::Strict];

type Id = usize;
type Names = BTreeMap<String, Id>;

#[derive(Clone, Debug, Default)]
struct Directory {
    now: Names,
    kept: Names,
    journaled: Names,
}

#[derive(Clone, Debug)]
enum Content {
    File(File),
    Directory(Directory),
}

#[derive(Clone, Debug)]
struct Node {
    content: Content,
    /// Number of name changes up to the last one that concerns this node. A sync of the node commits them all.
    changed: u64,
    /// Number of the newest sync whose result the disk has. An older sync that ends later does not replace that result.
    kept_from: u64,
}

/// The name changes of one call, which a journal commits together. Each has the directory, the name, and the new node.
type Change = Vec<(Id, String, Option<Id>)>;

/// What a running sync will have kept if it succeeds.
#[derive(Debug)]
struct Syncing {
    node: Id,
    seen: Content,
    changed: u64,
}

/// A directory and its disk, after a number of calls.
#[derive(Debug)]
pub struct Remains {
    nodes: Vec<Node>,
    /// Name changes that are not committed yet.
    changes: VecDeque<Change>,
    committed: u64,
    /// Running syncs, by the number of the record that began them.
    syncing: HashMap<u64, Syncing>,
    played: usize,
}

const ROOT: Id = 0;
const IN_ORDER: &str = "invariant: the log has the calls in their order";

impl Remains {
    /// Starts with the contents of a directory, all of it synced. A missing directory is empty.
    ///
    /// # Errors
    /// The directory cannot be read.
    pub fn of(directory: &Path) -> io::Result<Self> {
        let (changes, syncing) = (VecDeque::new(), HashMap::new());
        let mut remains = Self { nodes: Vec::new(), changes, committed: 0, syncing, played: 0 };
        remains.load(directory)?;
        Ok(remains)
    }

    fn load(&mut self, path: &Path) -> io::Result<Id> {
        let id = self.add(Content::Directory(Directory::default()));
        let mut names = Names::new();
        for entry in if path.exists() { Some(fs::read_dir(path)?) } else { None }.into_iter().flatten() {
            let path = entry?.path();
            let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
            let is_directory = path.is_dir();
            let node =
                if is_directory { self.load(&path)? } else { self.add(Content::File(File::synced(fs::read(&path)?))) };
            names.insert(name, node);
        }
        *self.directory(id) = Directory { now: names.clone(), kept: names.clone(), journaled: names };
        Ok(id)
    }

    fn add(&mut self, content: Content) -> Id {
        self.nodes.push(Node { content, changed: 0, kept_from: 0 });
        self.nodes.len() - 1
    }

    fn directory(&mut self, id: Id) -> &mut Directory {
        match &mut self.nodes[id].content {
            Content::Directory(directory) => directory,
            Content::File(_) => panic!("{IN_ORDER}: not a directory"),
        }
    }

    fn file(&mut self, path: &str) -> (&mut File, &mut u64) {
        let id = self.find(path).unwrap_or_else(|| panic!("{IN_ORDER}: there is no {path}"));
        match &mut self.nodes[id] {
            Node { content: Content::File(file), changed, .. } => (file, changed),
            Node { .. } => panic!("{IN_ORDER}: {path} is a directory"),
        }
    }

    fn find(&self, path: &str) -> Option<Id> {
        path.split('/').filter(|name| !name.is_empty()).try_fold(ROOT, |id, name| match &self.nodes[id].content {
            Content::Directory(directory) => directory.now.get(name).copied(),
            Content::File(_) => None,
        })
    }

    /// Number of replayed records.
    #[must_use]
    pub fn played(&self) -> usize {
        self.played
    }

    /// Replays the next record of a log.
    pub fn play(&mut self, record: &Record) {
        self.played += 1;
        match record.class.call() {
            "synced" => self.synced(record),
            "fsync" | "fdatasync" => self.begin_sync(&record.path),
            _ if record.result < 0 || record.path.ends_with(" (deleted)") => {}
            "mkdir" if !record.path.is_empty() => {
                let directory = self.add(Content::Directory(Directory::default()));
                self.name(&record.path, Some(directory));
            }
            "create" => self.create(&record.path, record.at != 0),
            "write" => self.write(record),
            call @ ("truncate" | "allocate") => self.resize(record, call == "allocate"),
            "unlink" | "rmdir" => self.name(&record.path, None),
            "link" => self.name(&record.to, self.find(&record.path)),
            "rename" => self.rename(&record.path, &record.to),
            _ => {}
        }
    }

    fn create(&mut self, path: &str, truncates: bool) {
        match self.find(path) {
            Some(_) if truncates => self.file(path).0.resize(0),
            Some(_) => {}
            None => {
                let file = self.add(Content::File(File::default()));
                self.name(path, Some(file));
            }
        }
    }

    fn write(&mut self, record: &Record) {
        let changes = self.changes_ever();
        let (file, changed) = self.file(&record.path);
        if file.write(record.at as usize, &record.data) {
            *changed = changes;
        }
    }

    fn resize(&mut self, record: &Record, only_grows: bool) {
        let changes = self.changes_ever();
        let (file, changed) = self.file(&record.path);
        let length = record.at as usize;
        file.resize(if only_grows { length.max(file.length()) } else { length });
        *changed = changes;
    }

    fn changes_ever(&self) -> u64 {
        self.committed + self.changes.len() as u64
    }

    fn place(&self, path: &str) -> (Id, String) {
        let (parent, name) = path.rsplit_once('/').unwrap_or(("", path));
        (self.find(parent).unwrap_or_else(|| panic!("{IN_ORDER}: there is no {parent}")), name.to_owned())
    }

    fn name(&mut self, path: &str, node: Option<Id>) {
        let (directory, name) = self.place(path);
        self.change(vec![(directory, name, node)]);
    }

    fn rename(&mut self, from: &str, to: &str) {
        let node = self.find(from);
        let ((old, old_name), (new, new_name)) = (self.place(from), self.place(to));
        self.change(vec![(old, old_name, None), (new, new_name, node)]);
    }

    fn change(&mut self, change: Change) {
        for (directory, name, node) in &change {
            set(&mut self.directory(*directory).now, name, *node);
        }
        let concerned: Vec<Id> =
            change.iter().flat_map(|(directory, _, node)| [Some(*directory), *node]).flatten().collect();
        self.changes.push_back(change);
        let changes = self.changes_ever();
        concerned.into_iter().for_each(|id| self.nodes[id].changed = changes);
    }

    fn begin_sync(&mut self, path: &str) {
        if let Some(node) = self.find(path) {
            let Node { content, changed, .. } = &self.nodes[node];
            let seen = match content {
                Content::File(file) => Content::File(File::synced(file.to_sync().to_vec())),
                Content::Directory(directory) => Content::Directory(directory.clone()),
            };
            self.syncing.insert(self.played as u64 - 1, Syncing { node, seen, changed: *changed });
        }
    }

    fn synced(&mut self, record: &Record) {
        let Some(Syncing { node, seen, changed }) = self.syncing.remove(&record.at) else { return };
        let is_newest = record.at >= self.nodes[node].kept_from;
        if record.result >= 0 && is_newest {
            self.nodes[node].kept_from = record.at;
        }
        match (&mut self.nodes[node].content, seen) {
            _ if record.result >= 0 && !is_newest => {}
            (Content::File(file), _) if record.result < 0 => file.sync_failed(),
            (Content::File(file), Content::File(seen)) => file.sync_succeeded(seen),
            (Content::Directory(directory), Content::Directory(seen)) if record.result >= 0 => {
                directory.kept = seen.now
            }
            _ => {}
        }
        while record.result >= 0 && self.committed < changed {
            self.commit_next();
        }
    }

    fn commit_next(&mut self) {
        self.committed += 1;
        for (directory, name, node) in self.changes.pop_front().into_iter().flatten() {
            set(&mut self.directory(directory).journaled, &name, node);
        }
    }

    /// Writes to `to` what the disk holds after this end.
    ///
    /// # Errors
    /// `to` cannot be written.
    pub fn write_to(&self, to: &Path, end: End, random: &mut Random) -> io::Result<()> {
        let ahead = if end == End::Ext4 { self.committed_ahead(random) } else { HashMap::new() };
        self.write_directory(ROOT, to, end, &ahead, random)
    }

    /// Returns directories whose journal has committed more than the syncs required.
    fn committed_ahead(&self, random: &mut Random) -> HashMap<Id, Names> {
        let many = if random.chance(333) { random.index(self.changes.len() + 1) } else { 0 };
        let mut ahead = HashMap::new();
        for (directory, name, node) in self.changes.iter().take(many).flatten() {
            let journaled = || match &self.nodes[*directory].content {
                Content::Directory(directory) => directory.journaled.clone(),
                Content::File(_) => Names::new(),
            };
            set(ahead.entry(*directory).or_insert_with(journaled), name, *node);
        }
        ahead
    }

    fn write_directory(
        &self,
        id: Id,
        to: &Path,
        end: End,
        ahead: &HashMap<Id, Names>,
        random: &mut Random,
    ) -> io::Result<()> {
        let directory = match &self.nodes[id].content {
            Content::File(file) => return fs::write(to, file.on(end, random)),
            Content::Directory(directory) => directory,
        };
        let names = match end {
            End::Killed | End::Zeros => &directory.now,
            End::Ext4 => ahead.get(&id).unwrap_or(&directory.journaled),
            End::Strict => &directory.kept,
        };
        fs::create_dir_all(to)?;
        names.iter().try_for_each(|(name, &node)| self.write_directory(node, &to.join(name), end, ahead, random))
    }
}

fn set(names: &mut Names, name: &str, node: Option<Id>) {
    match node {
        Some(node) => drop(names.insert(name.to_owned(), node)),
        None => drop(names.remove(name)),
    }
}
