//! The data directory, which holds the storage engine and the node's small files. A node opens it first at every start,
//! and then passes it to the store. It belongs to one process at a time, to one node and to one cluster.
//!
//! | name | content |
//! |---|---|
//! | `LOCK` | nothing; the process that uses the directory holds a lock on this file |
//! | `FORMAT` | the format version of the directory |
//! | `node.json` | the [`Identity`]: the node's id, its cluster, its starts, and the partitions that may lack writes |
//! | `engine` | the storage engine |
//! | `quarantine-…` | a damaged engine that was moved aside, and whose readable rows are merged back |
//! | `left-…` | the files of an earlier node that has left its cluster or was declared lost |
//!
//! Other modules keep further small files here, called *records*, with [`DataDirectory::put_record`]. Like `node.json`,
//! they are *sealed*: JSON with a checksum.
//!
//! A directory can lack writes that the node has acknowledged, for two reasons:
//!
//! - Its engine is damaged. `quarantine` moves the engine aside, and `declare_lost` records the loss.
//! - It is an *old copy*, such as a restored snapshot. Only the peers can reveal that, so they remember how far the
//!   node has come. Each *start* of the node has a number, and so does each write of its engine. If the peers remember
//!   "start 3, write 70", but start 4 finds an engine that ends at write 60, the directory is an old copy. This file
//!   only records those numbers.

pub(super) mod copy_room;
pub(super) mod disk_space;
pub(super) mod files;
pub(super) mod high_water_mark;
pub(super) mod identity;
mod left_folders;
pub(super) mod lifecycle;
pub(super) mod migration;
pub(super) mod notes;
pub(super) mod old_disks;
pub(super) mod starts;

use std::fs::{self, File, OpenOptions};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use fs4::{FileExt, TryLockError};
use parking_lot::Mutex;
use rondo_ring::{ClusterVersion, NodeId};

use super::DirectoryError;
use super::recovery::read_eligibility::UntrustedPartitions;
use identity::{Identity, new_instance};
pub use left_folders::folders_set_aside;
use starts::{NodeStart, StartHistory};

/// The highest format of a directory that this release reads. A directory begins with format 1, and then
/// [follows the cluster version](DataDirectory::set_format).
pub const FORMAT: u32 = ClusterVersion::HIGHEST.directory_format();

/// The maximum number of quarantined engines. Rondo never deletes them, and refuses a start that would add another.
const QUARANTINES_MAX: usize = 8;

/// The time to wait for the lock. A process that was just killed, or a child between fork and exec, may still hold it.
const LOCK_TIMEOUT: Duration = Duration::from_millis(500);
const LOCK_RETRY_PAUSE: Duration = Duration::from_millis(25);

const FORMAT_FILE: &str = "FORMAT";
const FORMAT_WORD: &str = "rondo-data";
const LOCK_FILE: &str = "LOCK";
const IDENTITY_FILE: &str = "node.json";
const ENGINE_DIR: &str = "engine";
const QUARANTINE_PREFIX: &str = "quarantine-";
const LEFT_PREFIX: &str = "left-";
/// A folder with this record belonged to a node that gave all its data to others.
const HANDED_OVER_FILE: &str = "handed-over.json";
/// A record with this name [stays](DataDirectory::leave) when the node leaves its cluster.
pub const SEEDS_FILE: &str = "seeds.json";

/// A data directory, locked by this process until it is dropped. Opening it counts the start, durably.
#[derive(Debug)]
pub struct DataDirectory {
    path: PathBuf,
    identity: Mutex<Identity>,
    /// True if this start created the storage instance, so that no peer can have seen a write of it.
    instance_is_new: bool,
    /// Kept open for its lock.
    _lock: File,
}

impl DataDirectory {
    /// Creates the directory if it does not exist, locks it, checks its format, reads or creates the identity of this
    /// node, and counts this start. If the previous node [is no longer a member](Self::leave), a new node takes its
    /// place.
    pub fn open(path: &Path) -> Result<Self, DirectoryError> {
        fs::create_dir_all(path).map_err(DirectoryError::io("create", path))?;
        let lock = lock(path)?;
        let is_new_directory = check_or_create_format(path)?;

        let identity_file = path.join(IDENTITY_FILE);
        let mut identity = match files::read_sealed::<Identity>(&identity_file)? {
            // Rare: the previous process has called `leave`, which chose the folder for its files.
            Some(Identity { node, left: Some(folder), .. }) => {
                left_folders::set_aside(path, &folder)?;
                tracing::warn!(%node, folder, "the node left its cluster or was declared lost: starting as a new node");
                Identity::new()?
            }
            Some(identity) => identity,
            // The first start, or one after a start that ended before it wrote `node.json`.
            None if is_new_directory || !path.join(ENGINE_DIR).exists() => Identity::new()?,
            None => {
                let reason = "the file is missing, although there is an engine".into();
                return Err(DirectoryError::Damaged { path: identity_file, reason });
            }
        };

        // Sets some disk space aside in a file, so that the small files can be replaced even on a full disk.
        files::reserve(path);

        // The counter is 0 only in an identity that was created above. `count_start` raises it.
        let instance_is_new = identity.starts.counter() == 0;
        identity.count_start()?;
        files::replace_sealed(&identity_file, &identity)?;

        Ok(Self { path: path.into(), identity: Mutex::new(identity), instance_is_new, _lock: lock })
    }

    /// The path of the directory.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Reads the format of the directory.
    pub fn format(&self) -> Result<u32, DirectoryError> {
        read_format(&self.path)?.ok_or_else(|| DirectoryError::NotOurs(self.path.clone()))
    }

    /// Sets the format of the directory, durably. A release that does not know the format refuses to start here, and
    /// changes nothing.
    pub fn set_format(&self, format: u32) -> Result<(), DirectoryError> {
        write_format(&self.path, format)
    }

    /// The id of this node. It belongs to the directory, not to an address.
    pub fn node(&self) -> NodeId {
        self.identity.lock().node
    }

    /// The id of the cluster, or `None` before the node has joined one.
    pub fn cluster(&self) -> Option<u128> {
        self.identity.lock().cluster
    }

    /// Binds the directory to a cluster, durably. Fails if it belongs to another cluster.
    pub fn join(&self, cluster: u128) -> Result<(), DirectoryError> {
        match self.cluster() {
            Some(here) if here == cluster => Ok(()),
            Some(here) => Err(DirectoryError::Foreign { path: self.path.clone(), here, asked: cluster }),
            None => self.rebind(cluster),
        }
    }

    /// Binds the directory to a cluster, durably, even if it belongs to another one.
    pub fn rebind(&self, cluster: u128) -> Result<(), DirectoryError> {
        self.change(|identity| identity.cluster = Some(cluster))
    }

    /// Records durably that this node is no longer a member: it has left its cluster, or was declared lost. This
    /// process can go on as before.
    ///
    /// The next [`open`](Self::open) moves the node's files into a folder `left-<seconds>`, and begins with a new id
    /// and without a cluster. No node reads the folder, because its data has missed deletes and could bring deleted
    /// keys back. It is there for operators, who can [read](super::OldDisks) or delete it at any time. The record
    /// [`SEEDS_FILE`] stays where it is, so the new node can find the cluster.
    ///
    /// That `open` also deletes earlier `left-…` folders, unless `note_handed_over` says otherwise.
    pub fn leave(&self) -> Result<(), DirectoryError> {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let mut folders = (now.as_secs()..).map(|seconds| format!("{LEFT_PREFIX}{seconds}"));
        let unused_folder = folders.find(|folder| !self.path.join(folder).exists());

        self.change(|identity| {
            if identity.left.is_none() {
                identity.left = unused_folder;
            }
        })
    }

    /// Records that other nodes have all of this node's data. Call it before [`leave`](Self::leave).
    ///
    /// The next start then sets this node's files aside as usual, but keeps an earlier `left-…` folder whose node did
    /// not hand over. That folder may have the only copies of some writes, whereas the new one has nothing unique.
    pub fn note_handed_over(&self) -> Result<(), DirectoryError> {
        self.put_record(HANDED_OVER_FILE, &true)
    }

    /// The starts that the directory remembers. [`assess_start`](super::assess_start) compares them with what the peers
    /// remember, to detect an old copy.
    pub fn starts(&self) -> StartHistory {
        self.identity.lock().starts.clone()
    }

    /// Returns the number and the storage instance of the current start. The node reports them to its peers once it
    /// serves.
    pub fn start(&self) -> NodeStart {
        let identity = self.identity.lock();
        let instance = identity.starts.instance().expect("opening the directory counted a start");
        NodeStart { counter: identity.starts.counter(), instance }
    }

    /// Stores a small record of the node in its own file, durably. After a crash the file has the old or the new
    /// content.
    pub fn put_record<T: serde::Serialize>(&self, name: &str, record: &T) -> Result<(), DirectoryError> {
        files::replace_sealed(&self.file(name), record)
    }

    /// Writes a file for other programs to read, atomically.
    pub fn publish(&self, name: &str, content: &[u8]) -> Result<(), DirectoryError> {
        files::replace(&self.file(name), content)
    }

    /// Reserves disk space for the files of the directory, so that the next start can replace them on a full disk.
    pub(super) fn reserve(&self) {
        files::reserve(&self.path);
    }

    /// Reads a record written by [`put_record`](Self::put_record). `None` if it does not exist.
    pub fn get_record<T: serde::Serialize + serde::de::DeserializeOwned>(
        &self,
        name: &str,
    ) -> Result<Option<T>, DirectoryError> {
        files::read_sealed(&self.file(name))
    }

    /// Records `published`, the number of the last write that the engine had when this start opened it (60 in the
    /// example at the top). If a peer remembers a higher one from the previous start, the directory is an old copy.
    ///
    /// This changes only the identity in memory. It becomes durable with the next [`change`](Self::change), which every
    /// start makes before it serves.
    pub(super) fn note_opened(&self, published: u64) {
        self.identity.lock().starts.note_opened(published);
    }

    pub(super) fn instance_is_new(&self) -> bool {
        self.instance_is_new
    }

    /// The partitions that may lack writes. Their reads do not count towards a quorum until they are refilled.
    pub(super) fn untrusted(&self) -> UntrustedPartitions {
        self.identity.lock().distrust.clone()
    }

    /// Changes `node.json`, durably or not at all.
    pub(super) fn change(&self, change: impl FnOnce(&mut Identity)) -> Result<(), DirectoryError> {
        let mut identity = self.identity.lock();

        // The identity in memory changes only once the file has been replaced.
        let mut changed = identity.clone();
        change(&mut changed);
        files::replace_sealed(&self.path.join(IDENTITY_FILE), &changed)?;

        *identity = changed;
        Ok(())
    }

    /// Records durably that the directory may lack writes that this node once acknowledged. The node stays a member,
    /// unlike one that the cluster declares lost.
    ///
    /// - It gets a new storage instance. A new write of the old instance could reuse the dot of a lost write, or seem
    ///   to replace it.
    /// - Its reads do not count towards a quorum until it has been refilled.
    ///
    /// `aside` names the quarantined engine that may have the missing writes, if there is one.
    pub(super) fn declare_lost(&self, aside: Option<String>) -> Result<(), DirectoryError> {
        let instance = new_instance()?;
        self.change(|identity| {
            // `false`: the new instance has not served requests yet.
            identity.set_instance(instance, false);
            // The peers still remember the numbers of the lost writes. Mark this loss as known, so that later starts do
            // not take the directory for an old copy because of them.
            identity.starts.admit_loss();
            identity.distrust = UntrustedPartitions::Everything;
            // `unread` lists the quarantined engines whose rows have yet to be merged back.
            identity.unread.extend(aside);
        })
    }

    pub(super) fn engine_path(&self) -> PathBuf {
        self.path.join(ENGINE_DIR)
    }

    pub(super) fn file(&self, name: &str) -> PathBuf {
        self.path.join(name)
    }

    /// The number of engines that were moved aside.
    pub(super) fn quarantined(&self) -> Result<usize, DirectoryError> {
        let names = names_in(&self.path)?;
        Ok(names.iter().filter(|name| name.starts_with(QUARANTINE_PREFIX)).count())
    }

    /// The first folder, by name, that holds a damaged engine or the data of an earlier node.
    pub(super) fn old_folder(&self) -> Result<Option<PathBuf>, DirectoryError> {
        let is_old = |name: &String| name.starts_with(QUARANTINE_PREFIX) || name.starts_with(LEFT_PREFIX);
        let first = names_in(&self.path)?.into_iter().filter(is_old).min();
        Ok(first.map(|name| self.path.join(name)))
    }

    /// Moves the engine aside, where it stays until an operator has inspected it. Before that, the loss and the
    /// engine's new name are recorded durably. Returns the new path.
    pub(super) fn quarantine(&self, now_us: u64) -> Result<PathBuf, DirectoryError> {
        let count = self.quarantined()?;
        if count >= QUARANTINES_MAX {
            return Err(DirectoryError::QuarantineFull { path: self.path.clone(), count });
        }

        let seconds = now_us / 1_000_000;
        let mut names = (0..=QUARANTINES_MAX).map(|n| format!("{QUARANTINE_PREFIX}{seconds}-{n}"));
        let name = names.find(|name| !self.path.join(name).exists());
        let name = name.expect("there are fewer quarantined engines than names to choose from");
        let engine = self.engine_path();
        let aside = self.path.join(&name);

        // A node that has never served has acknowledged no write, so it cannot have lost one.
        if self.starts().has_served() {
            self.declare_lost(Some(name))?;
        }

        fs::rename(&engine, &aside).map_err(DirectoryError::io("move aside", &engine))?;
        files::sync_parent(&aside)?;
        Ok(aside)
    }

    /// The quarantined engines that may hold writes which the current engine lacks. Engines that an operator has
    /// removed are left out.
    pub(super) fn unread_quarantined(&self) -> Vec<PathBuf> {
        let names = self.identity.lock().unread.clone();
        let is_there = |path: &PathBuf| path.try_exists().unwrap_or(true);
        names.iter().map(|name| self.path.join(name)).filter(is_there).collect()
    }

    /// Records that a quarantined engine has been read, or is no longer needed.
    pub(super) fn forget_quarantined(&self, aside: &Path) -> Result<(), DirectoryError> {
        self.change(|identity| identity.unread.retain(|name| self.path.join(name) != aside))
    }
}

/// Locks the directory. The lock is held until the returned file is closed.
fn lock(path: &Path) -> Result<File, DirectoryError> {
    let file = path.join(LOCK_FILE);
    let opened = OpenOptions::new().create(true).truncate(false).write(true).open(&file);
    let lock = opened.map_err(DirectoryError::io("write in the data directory", &file))?;

    let deadline = Instant::now() + LOCK_TIMEOUT;
    loop {
        match FileExt::try_lock(&lock) {
            Ok(()) => return Ok(lock),
            Err(TryLockError::WouldBlock) if Instant::now() < deadline => std::thread::sleep(LOCK_RETRY_PAUSE),
            Err(TryLockError::WouldBlock) => return Err(DirectoryError::InUse(path.into())),
            Err(TryLockError::Error(error)) => return Err(DirectoryError::io("lock", &file)(error)),
        }
    }
}

/// Returns true for names that belong to no node: the lock, what `mkfs` creates, and hidden files.
fn is_unrelated(name: &str) -> bool {
    name == LOCK_FILE || name == "lost+found" || name.starts_with('.')
}

/// Checks the `FORMAT` file, or creates it in an empty directory. Returns true if it was created.
fn check_or_create_format(path: &Path) -> Result<bool, DirectoryError> {
    if read_format(path)?.is_some() {
        return Ok(false);
    }

    // A directory with other files is left alone, since it may be a user's home. `FORMAT.new` is the temporary file
    // of an interrupted first start.
    let is_empty = names_in(path)?.iter().all(|name| name == "FORMAT.new" || is_unrelated(name));
    if !is_empty {
        return Err(DirectoryError::NotOurs(path.into()));
    }

    // `files::replace` is not used here, because it also manages the file that reserves space for a full disk. If the
    // write failed, that file could stay behind without a `FORMAT`, and the check above would refuse every later start.
    // `replace_with_room` creates no such file.
    files::replace_with_room(&path.join(FORMAT_FILE), format_line(1).as_bytes())?;
    Ok(true)
}

fn format_line(format: u32) -> String {
    format!("{FORMAT_WORD} {format}\n")
}

fn write_format(path: &Path, format: u32) -> Result<(), DirectoryError> {
    files::replace(&path.join(FORMAT_FILE), format_line(format).as_bytes())
}

/// Reads the `FORMAT` file. Returns `None` if it does not exist, and an error if this release cannot read the format.
fn read_format(path: &Path) -> Result<Option<u32>, DirectoryError> {
    let file = path.join(FORMAT_FILE);
    let Some(text) = files::read(&file)? else { return Ok(None) };

    let text = String::from_utf8_lossy(&text);
    let number = text.trim().strip_prefix(FORMAT_WORD).and_then(|number| number.trim().parse::<u32>().ok());
    match number {
        Some(1..=FORMAT) => Ok(number),
        Some(found) if found > FORMAT => Err(DirectoryError::Newer { path: path.into(), found, supported: FORMAT }),
        _ => {
            let reason = format!("expected `{FORMAT_WORD} 1` to `{FORMAT_WORD} {FORMAT}`");
            Err(DirectoryError::Damaged { path: file, reason })
        }
    }
}

/// The names of the files and folders in a directory.
fn names_in(path: &Path) -> Result<Vec<String>, DirectoryError> {
    let entries = fs::read_dir(path).map_err(DirectoryError::io("list", path))?;

    let mut names = Vec::new();
    for entry in entries {
        match entry {
            Ok(entry) => names.push(entry.file_name().to_string_lossy().into_owned()),
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => return Err(DirectoryError::io("list", path)(error)),
        }
    }
    Ok(names)
}
