//! Keeps old files of the commit log for reuse.
//!
//! The log is a sequence of files, the *segments*. Syncs are cheaper in a file whose blocks already exist, so a new
//! file is first filled with zeros. Reusing an old file saves that work. When all batches of a segment are in tables,
//! the flush thread therefore keeps its file as a *spare*, and the log takes a spare when it needs another segment.
//! [`LogDemand`] estimates how many spares are worth keeping.
//!
//! Spares wait in their own directory, and get their new header there. So the header of a file in the log's directory
//! always matches its name, and recovery never reads a spare, even in an earlier release that knows nothing of them.

use std::collections::VecDeque;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::segment;

const DIR: &str = "spare";
/// A spare is kept if the log would reach it within this time, at its current rate.
const NEEDED_WITHIN: Duration = Duration::from_secs(60);
/// The current rate is the average over this time, so a short pause removes no spares.
const RATE_WINDOW: Duration = Duration::from_secs(5);
/// Minimum time between two samples of the rate, which limits the number of samples.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(500);

/// The spare files of one engine.
#[derive(Debug)]
pub(super) struct Spares {
    dir: PathBuf,
    files: Mutex<SpareFiles>,
}

#[derive(Debug, Default)]
struct SpareFiles {
    /// The ids that the files had as segments. They are still named after them.
    ids: Vec<u64>,
    /// Files with lower ids are not kept. See `keep_only_from`.
    kept_from: u64,
}

impl Spares {
    /// Starts without spares, and removes those of an earlier process. Reusing one would be unsafe: the rename that
    /// took it out of the log may not be on disk, so the same file may still have its name in the log too.
    pub(super) fn open(engine_dir: &Path) -> Self {
        let dir = engine_dir.join(DIR);

        match segment::list(&dir) {
            Ok(ids) => {
                for id in ids {
                    remove(&segment::path(&dir, id));
                }
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => tracing::warn!(%error, "the spare commit log segments cannot be listed"),
        }

        Self { dir, files: Mutex::default() }
    }

    pub(super) fn dir(&self) -> &Path {
        &self.dir
    }

    /// Removes the spares with ids below `first`. Segments with such ids that are retired later are removed too.
    ///
    /// This serves an [erasure](crate::Engine::erase), which must rid the disk of deleted data. A spare may contain it.
    pub(super) fn keep_only_from(&self, first: u64) {
        let mut files = self.files.lock();
        files.kept_from = first;
        let earlier: Vec<_> = files.ids.extract_if(.., |id| *id < first).collect();
        drop(files);

        for id in earlier {
            remove(&segment::path(&self.dir, id));
        }
    }

    /// Takes a segment out of the log. Its file is kept if it can serve as a segment of `segment_bytes`.
    pub(super) fn retire(&self, log_dir: &Path, id: u64, segment_bytes: u64) {
        let path = segment::path(log_dir, id);

        // A file with a second hard link is part of a checkpoint (a copy of the engine), and must not change.
        let is_reusable = fs::metadata(&path).is_ok_and(|file| file.nlink() == 1 && file.len() <= segment_bytes);
        if !is_reusable || self.move_here(&path, id).is_err() {
            remove(&path);
            return;
        }

        let mut files = self.files.lock();
        if id >= files.kept_from {
            files.ids.push(id);
            return;
        }
        drop(files);

        remove(&segment::path(&self.dir, id));
    }

    /// Moves the file of segment `id` from `path` into the directory of the spares.
    fn move_here(&self, path: &Path, id: u64) -> io::Result<()> {
        fs::create_dir_all(&self.dir)?;
        fs::rename(path, segment::path(&self.dir, id))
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

    /// Takes a spare if there are more than `count`.
    fn take_above(&self, count: u64) -> Option<PathBuf> {
        let mut files = self.files.lock();
        if files.ids.len() as u64 <= count {
            return None;
        }

        let id = files.ids.pop()?;
        Some(segment::path(&self.dir, id))
    }
}

/// Removes a file whose batches are all in tables. If this fails, the next start removes it.
pub(super) fn remove(path: &Path) {
    if let Err(error) = fs::remove_file(path) {
        tracing::warn!(path = %path.display(), %error, "a commit log segment cannot be removed");
    }
}

/// Predicts how many bytes the log will soon write, from its recent rate.
///
/// It would not do to keep spares whenever the node writes at all. Even a nearly idle node has a trickle of writes,
/// such as reaping or the renewals of a lock, and these would take hours to fill a segment.
#[derive(Debug)]
pub(super) struct LogDemand {
    /// Oldest first, and never empty. Only the first can be older than [`RATE_WINDOW`].
    samples: VecDeque<Sample>,
}

/// The bytes that had been logged since the start, at one moment.
#[derive(Clone, Copy, Debug)]
struct Sample {
    logged_bytes: u64,
    at: Instant,
}

impl LogDemand {
    pub(super) fn new(now: Instant) -> Self {
        Self { samples: VecDeque::from([Sample { logged_bytes: 0, at: now }]) }
    }

    /// Takes the bytes logged since the start, and returns the bytes to expect within [`NEEDED_WITHIN`].
    pub(super) fn update(&mut self, logged_bytes: u64, now: Instant) -> u64 {
        let is_sample_due = self.samples.back().is_some_and(|newest| now - newest.at >= SAMPLE_INTERVAL);
        if is_sample_due {
            self.samples.push_back(Sample { logged_bytes, at: now });
        }

        // The oldest sample is dropped only if the others still cover the whole window.
        while self.samples.get(1).is_some_and(|second| now - second.at >= RATE_WINDOW) {
            self.samples.pop_front();
        }

        let oldest = self.samples[0];
        let window = (now - oldest.at).max(RATE_WINDOW);
        let bytes_in_window = logged_bytes - oldest.logged_bytes;
        let windows_ahead = NEEDED_WITHIN.div_duration_f64(window);
        (bytes_in_window as f64 * windows_ahead) as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KIB: u64 = 1 << 10;
    const MIB: u64 = 1 << 20;

    /// Returns the demand after each second, given the bytes logged in it.
    fn demands(seconds: &[u64]) -> Vec<u64> {
        let mut now = Instant::now();
        let mut demand = LogDemand::new(now);
        let mut logged_bytes = 0;
        let after = |bytes: &u64| {
            now += Duration::from_secs(1);
            logged_bytes += bytes;
            demand.update(logged_bytes, now)
        };
        seconds.iter().map(after).collect()
    }

    #[test]
    fn a_steady_load_needs_a_minute_of_its_writes() {
        assert_eq!(demands(&[2 * MIB; 10])[4..], [120 * MIB; 6]);
    }

    #[test]
    fn bursts_keep_the_demand_up_during_their_pauses() {
        assert_eq!(demands(&[10 * MIB, 0, 0, 0, 0].repeat(3)), [120 * MIB; 15]);
    }

    #[test]
    fn the_demand_follows_a_load_down_to_a_trickle_within_five_seconds() {
        for trickle in [0, 100, 20 * KIB] {
            let seconds = [[50 * MIB; 5], [trickle; 5]].concat();
            assert_eq!(demands(&seconds).last(), Some(&(60 * trickle)));
        }
    }
}
