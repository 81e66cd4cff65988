//! The data directory. It belongs to one process at a time, one node and one cluster, and has a format version.

pub(super) mod copy_room;
pub(super) mod disk_space;
pub(super) mod files;
pub(super) mod high_water_mark;
pub(super) mod identity;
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
use starts::{Start, StartHistory};

/// The highest format of a directory that this release reads. A directory begins with format 1, and then
/// [follows the cluster version](DataDirectory::set_format).
pub const FORMAT: u32 = ClusterVersion::HIGHEST.directory_format();

/// The maximum number of engines that were moved aside. A start that would exceed it is refused. They are never
/// deleted.
const QUARANTINES_MAX: usize = 8;

/// The time to wait for the lock. A process that was just killed, or a child between fork and exec, may still hold it.
const LOCK_PATIENCE: Duration = Duration::from_millis(500);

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
    /// True if this start created the instance, so that no peer can have seen a write of it.
    new_here: bool,
    /// Kept open for its lock.
    _lock: File,
}

impl DataDirectory {
    /// Creates the directory if it does not exist, locks it, checks its format, reads or creates the identity of this
    /// node, and counts this start. If the last node here [is no member any more](Self::leave), a new one begins.
    pub fn open(path: &Path) -> Result<Self, DirectoryError> {
        fs::create_dir_all(path).map_err(DirectoryError::io("create", path))?;
        let lock = lock(path)?;
        let fresh = check_format(path)?;
        let identity_file = path.join(IDENTITY_FILE);
        let mut identity = match files::read_sealed::<Identity>(&identity_file)? {
            Some(Identity { node, left: Some(folder), .. }) => {
                set_aside(path, &folder)?;
                tracing::warn!(%node, folder, "the node left its cluster or was declared lost: starting as a new node");
                Identity::new()?
            }
            Some(identity) => identity,
            None if fresh || !path.join(ENGINE_DIR).exists() => Identity::new()?,
            None => {
                let reason = "the file is missing, although there is an engine".into();
                return Err(DirectoryError::Damaged { path: identity_file, reason });
            }
        };
        files::reserve(path);
        let new_here = identity.starts.counter() == 0;
        identity.count_start()?;
        files::replace_sealed(&identity_file, &identity)?;
        Ok(Self { path: path.into(), identity: Mutex::new(identity), new_here, _lock: lock })
    }

    /// The path of the directory.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Reads the format of the directory.
    pub fn format(&self) -> Result<u32, DirectoryError> {
        read_format(&self.path)?.ok_or_else(|| DirectoryError::NotOurs(self.path.clone()))
    }

    /// Sets the format of the directory, durably. A release that does not know it refuses to start here, and changes nothing.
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

    /// Marks the directory, durably, as that of a node that is no member any more: it has left its cluster, or was
    /// declared lost. This process can go on as before.
    ///
    /// The next [`open`](Self::open) moves everything of the node into a folder `left-<seconds>`, and begins with a new
    /// id and without a cluster. No node reads the folder, because its data has missed deletes. It is there for
    /// operators, who can [read](super::OldDisks) or delete it at any time. It replaces earlier such folders. The record
    /// [`SEEDS_FILE`] stays where it is, so the new node can find the cluster.
    pub fn leave(&self) -> Result<(), DirectoryError> {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let mut folders = (now.as_secs()..).map(|seconds| format!("{LEFT_PREFIX}{seconds}"));
        let unused = folders.find(|folder| !self.path.join(folder).exists());
        self.change(|identity| identity.left = identity.left.take().or(unused))
    }

    /// Notes before [`leave`](Self::leave) that other nodes have all data of this one. Its folder then does not replace one
    /// that may have the only copies of writes.
    pub fn note_handed_over(&self) -> Result<(), DirectoryError> {
        self.put_record(HANDED_OVER_FILE, &true)
    }

    /// The starts that the directory remembers, for [`assess_start`](super::assess_start).
    pub fn starts(&self) -> StartHistory {
        self.identity.lock().starts.clone()
    }

    /// This start. It is reported to the peers once it has been judged and the node serves.
    pub fn start(&self) -> Start {
        let identity = self.identity.lock();
        let instance = identity.starts.instance().expect("opening the directory counted a start");
        Start { counter: identity.starts.counter(), instance }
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

    /// Records the engine's highest sequence number at this start. It becomes durable with the next change, which every
    /// start makes before it serves.
    pub(super) fn note_opened(&self, published: u64) {
        self.identity.lock().starts.note_opened(published);
    }

    pub(super) fn instance_is_new(&self) -> bool {
        self.new_here
    }

    pub(super) fn untrusted(&self) -> UntrustedPartitions {
        self.identity.lock().distrust.clone()
    }

    /// Changes `node.json`, durably or not at all.
    pub(super) fn change(&self, change: impl FnOnce(&mut Identity)) -> Result<(), DirectoryError> {
        let mut identity = self.identity.lock();
        let mut changed = identity.clone();
        change(&mut changed);
        files::replace_sealed(&self.path.join(IDENTITY_FILE), &changed)?;
        *identity = changed;
        Ok(())
    }

    /// Records that the directory may lack writes that this node once acknowledged. It gets a new instance, since no
    /// dot of the old one is safe, and no read counts. `aside` names the engine that may have the missing writes.
    pub(super) fn declare_lost(&self, aside: Option<String>) -> Result<(), DirectoryError> {
        let instance = new_instance()?;
        self.change(|identity| {
            identity.set_instance(instance, false);
            identity.starts.admit_loss();
            identity.distrust = UntrustedPartitions::Everything;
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

    /// One of the folders with a damaged engine, or with the data of an earlier node.
    pub(super) fn old_folder(&self) -> Result<Option<PathBuf>, DirectoryError> {
        let is_old = |name: &String| name.starts_with(QUARANTINE_PREFIX) || name.starts_with(LEFT_PREFIX);
        let first = names_in(&self.path)?.into_iter().filter(is_old).min();
        Ok(first.map(|name| self.path.join(name)))
    }

    /// Moves the engine aside, where it stays until an operator has inspected it. Before that, the loss and the new
    /// name of the engine are recorded durably.
    pub(super) fn quarantine(&self, now_us: u64) -> Result<PathBuf, DirectoryError> {
        let count = self.quarantined()?;
        if count >= QUARANTINES_MAX {
            return Err(DirectoryError::QuarantineFull { path: self.path.clone(), count });
        }
        let seconds = now_us / 1_000_000;
        let mut names = (0..=QUARANTINES_MAX).map(|n| format!("{QUARANTINE_PREFIX}{seconds}-{n}"));
        let name = names.find(|name| !self.path.join(name).exists());
        let name = name.expect("there are fewer quarantined engines than names to choose from");
        let (engine, aside) = (self.engine_path(), self.path.join(&name));
        if self.starts().has_served() {
            self.declare_lost(Some(name))?;
        }
        fs::rename(&engine, &aside).map_err(DirectoryError::io("move aside", &engine))?;
        files::sync_parent(&aside)?;
        Ok(aside)
    }

    /// The engines moved aside that may have missing writes. Engines that an operator has removed are left out.
    pub(super) fn unread_quarantined(&self) -> Vec<PathBuf> {
        let names = self.identity.lock().unread.clone();
        let is_there = |path: &PathBuf| path.try_exists().unwrap_or(true);
        names.iter().map(|name| self.path.join(name)).filter(is_there).collect()
    }

    /// Records that an engine moved aside was read, or is not needed any more.
    pub(super) fn forget_quarantined(&self, aside: &Path) -> Result<(), DirectoryError> {
        self.change(|identity| identity.unread.retain(|name| self.path.join(name) != aside))
    }
}

fn lock(path: &Path) -> Result<File, DirectoryError> {
    let file = path.join(LOCK_FILE);
    let opened = OpenOptions::new().create(true).truncate(false).write(true).open(&file);
    let lock = opened.map_err(DirectoryError::io("write in the data directory", &file))?;
    let patience = Instant::now() + LOCK_PATIENCE;
    loop {
        match FileExt::try_lock(&lock) {
            Ok(()) => return Ok(lock),
            Err(TryLockError::WouldBlock) if Instant::now() < patience => std::thread::sleep(LOCK_PATIENCE / 20),
            Err(TryLockError::WouldBlock) => return Err(DirectoryError::InUse(path.into())),
            Err(TryLockError::Error(error)) => return Err(DirectoryError::io("lock", &file)(error)),
        }
    }
}

/// Moves everything of a node into a folder of its directory. `node.json` comes last: as long as it is not there, each
/// start repeats what is missing. Deletes the folders of earlier nodes, unless they have data and this one has none.
fn set_aside(path: &Path, folder: &str) -> Result<(), DirectoryError> {
    let (mut names, aside) = (names_in(path)?, path.join(folder));
    let has_data = !is_handed_over(path) && !is_handed_over(&aside);
    let earlier = names.iter().filter(|name| name.starts_with(LEFT_PREFIX) && *name != folder);
    for earlier in earlier.map(|name| path.join(name)).filter(|earlier| has_data || is_handed_over(earlier)) {
        fs::remove_dir_all(&earlier).map_err(DirectoryError::io("remove", &earlier))?;
    }
    fs::create_dir_all(&aside).map_err(DirectoryError::io("create", &aside))?;
    // The reserve is still needed to replace files on a full disk.
    let stays = |name: &str| {
        [FORMAT_FILE, IDENTITY_FILE, SEEDS_FILE, "reserve"].contains(&name)
            || name.starts_with(LEFT_PREFIX)
            || is_unrelated(name)
    };
    names.retain(|name| !stays(name));
    move_into(&aside, &names)?;
    move_into(&aside, &[IDENTITY_FILE.into()])
}

fn is_handed_over(folder: &Path) -> bool {
    folder.join(HANDED_OVER_FILE).exists()
}

/// The folders in a data directory that belonged to nodes which were given up with their data.
pub fn folders_set_aside(path: &Path) -> Result<Vec<PathBuf>, DirectoryError> {
    let folders = names_in(path)?.into_iter().filter(|name| name.starts_with(LEFT_PREFIX)).map(|name| path.join(name));
    Ok(folders.filter(|folder| !is_handed_over(folder)).collect())
}

/// Moves files and folders into a folder beside them, durably.
fn move_into(folder: &Path, names: &[String]) -> Result<(), DirectoryError> {
    for name in names {
        let from = folder.with_file_name(name);
        fs::rename(&from, folder.join(name)).map_err(DirectoryError::io("move aside", &from))?;
    }
    files::sync_parent(&folder.join(IDENTITY_FILE))?;
    files::sync_parent(folder)
}

/// Returns true for names that belong to no node: the lock, what `mkfs` creates, and hidden files.
fn is_unrelated(name: &str) -> bool {
    name == LOCK_FILE || name == "lost+found" || name.starts_with('.')
}

/// Returns true if the directory is new. A directory with other files is left alone, since it may be a user's home.
fn check_format(path: &Path) -> Result<bool, DirectoryError> {
    if read_format(path)?.is_some() {
        return Ok(false);
    }
    if !names_in(path)?.iter().all(|name| name == "FORMAT.new" || is_unrelated(name)) {
        return Err(DirectoryError::NotOurs(path.into()));
    }
    // On a full disk, `replace` would leave a reserve behind, and every later start would take that for a file of someone else.
    files::replace_with_room(&path.join(FORMAT_FILE), format_line(1).as_bytes()).map(|()| true)
}

fn format_line(format: u32) -> String {
    format!("{FORMAT_WORD} {format}\n")
}

fn write_format(path: &Path, format: u32) -> Result<(), DirectoryError> {
    files::replace(&path.join(FORMAT_FILE), format_line(format).as_bytes())
}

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

fn names_in(path: &Path) -> Result<Vec<String>, DirectoryError> {
    let entries = fs::read_dir(path).map_err(DirectoryError::io("list", path))?;
    let name =
        |entry: std::io::Result<fs::DirEntry>| entry.map(|entry| entry.file_name().to_string_lossy().into_owned());
    let mut names = Vec::new();
    for entry in entries {
        match name(entry) {
            Ok(name) => names.push(name),
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => return Err(DirectoryError::io("list", path)(error)),
        }
    }
    Ok(names)
}
