//! The keys of a data set, and the directory that keeps its disk images between runs.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Instant;

use super::disk::make_image;
use super::options::{Options, System};
use super::servers::SERVERS;
use crate::Result;

pub(super) const GROUP_KEYS: u64 = 1_000;
/// Marks the directory of a data set that is being loaded, or that serves only one row.
const UNFINISHED: &str = "unfinished";
/// Images are sparse, so unused room is free.
const SPARE_BYTES: u64 = 16 << 30;

/// The size of a data set.
#[derive(Clone, Copy)]
pub(super) struct Shape {
    pub(super) groups: u64,
    pub(super) value_bytes: usize,
}

impl Shape {
    pub(super) fn new(data_bytes: u64, value_bytes: usize) -> Self {
        Self { groups: data_bytes.div_ceil(GROUP_KEYS * value_bytes as u64), value_bytes }
    }

    pub(super) fn keys(self) -> u64 {
        self.groups * GROUP_KEYS
    }

    pub(super) fn title(self) -> String {
        format!("{} keys of {} KiB", self.keys(), self.value_bytes >> 10)
    }
}

/// Returns a loaded key. Keys sort in the order of their numbers.
pub(super) fn key(number: u64) -> String {
    format!("{}{:04}", group_prefix(number), number % GROUP_KEYS)
}

/// Returns what the keys in the group of this key begin with.
pub(super) fn group_prefix(number: u64) -> String {
    format!("group{:06}/", number / GROUP_KEYS)
}

/// The disk images of one system's servers.
pub(super) struct DataSet {
    directory: PathBuf,
}

impl DataSet {
    /// Returns the kept data set. If there is none, `load` fills a new one.
    pub(super) fn kept(
        options: &Options,
        system: System,
        shape: Shape,
        load: impl FnOnce(&Self) -> Result<()>,
    ) -> Result<Self> {
        // The servers store each other's ports.
        let name = format!("{}-{}x{}-port-{}", system.name(), shape.keys(), shape.value_bytes, options.port);
        let directory = options.directory.join(name.to_lowercase());
        if directory.exists() {
            return Ok(Self { directory });
        }

        eprintln!("loading {} into {}", shape.title(), system.name());
        let began = Instant::now();
        let new = Self::empty(options)?;
        load(&new)?;
        fs::rename(&new.directory, &directory)?;
        eprintln!("loaded {} in {:.0} s", directory.display(), began.elapsed().as_secs_f64());
        Ok(Self { directory })
    }

    /// Returns empty images. They are removed by the next call, or at the end of the run.
    pub(super) fn empty(options: &Options) -> Result<Self> {
        remove_unfinished(&options.directory)?;
        let set = Self { directory: options.directory.join(UNFINISHED) };
        fs::create_dir(&set.directory)?;
        for number in 0..SERVERS {
            make_image(&set.image(number), 2 * options.data_bytes + SPARE_BYTES)?;
        }
        Ok(set)
    }

    pub(super) fn image(&self, server: u16) -> PathBuf {
        self.directory.join(format!("{server}.img"))
    }

    pub(super) fn log(&self, server: u16) -> PathBuf {
        self.directory.join(format!("{server}.log"))
    }
}

pub(super) fn remove_unfinished(parent: &Path) -> Result<()> {
    let directory = parent.join(UNFINISHED);
    if directory.exists() {
        fs::remove_dir_all(directory)?;
    }
    Ok(())
}
