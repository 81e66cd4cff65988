//! Files of log segments whose batches are all in tables. They become segments again, which saves filling new files with
//! zeros.
//!
//! They wait outside the log's directory, and get their next header there. So each name in the log has one header for
//! its whole life, and a start never reads a spare. Earlier releases do not either.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;

use super::segment;

const DIR: &str = "spare";

#[derive(Debug)]
pub(super) struct Spares {
    dir: PathBuf,
    /// The numbers that the files had in the log.
    ids: Mutex<Vec<u64>>,
}

impl Spares {
    /// Removes the spares of an earlier process. Its renames may not be on disk, so they may still be in the log too.
    pub(super) fn open(engine_dir: &Path) -> Self {
        let dir = engine_dir.join(DIR);
        match segment::list(&dir) {
            Ok(ids) => ids.into_iter().for_each(|id| remove(&segment::path(&dir, id))),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => tracing::warn!(%error, "the spare commit log segments cannot be listed"),
        }
        Self { dir, ids: Mutex::default() }
    }

    /// Takes a segment out of the log. Its file is kept if it can serve as a segment of `segment_bytes`.
    pub(super) fn retire(&self, log_dir: &Path, id: u64, segment_bytes: u64) {
        let path = segment::path(log_dir, id);
        // A file with a second name is part of a checkpoint, which must not change.
        let is_reusable = fs::metadata(&path).is_ok_and(|file| file.nlink() == 1 && file.len() <= segment_bytes);
        let set_aside = || fs::create_dir_all(&self.dir).and_then(|()| fs::rename(&path, segment::path(&self.dir, id)));
        if is_reusable && set_aside().is_ok() {
            self.ids.lock().push(id);
        } else {
            remove(&path);
        }
    }

    /// Returns the path of a spare. The caller must reuse or [`remove`] the file.
    pub(super) fn take(&self) -> Option<PathBuf> {
        self.take_above(0)
    }

    /// Removes all but `count` spares.
    pub(super) fn shrink_to(&self, count: u64) {
        while let Some(path) = self.take_above(count) {
            remove(&path);
        }
    }

    fn take_above(&self, count: u64) -> Option<PathBuf> {
        let mut ids = self.ids.lock();
        if ids.len() as u64 > count { ids.pop().map(|id| segment::path(&self.dir, id)) } else { None }
    }
}

/// Removes a file whose batches are all in tables. If this fails, the next start removes it.
pub(super) fn remove(path: &Path) {
    if let Err(error) = fs::remove_file(path) {
        tracing::warn!(path = %path.display(), %error, "a commit log segment cannot be removed");
    }
}
