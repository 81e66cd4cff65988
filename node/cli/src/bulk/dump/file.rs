//! Writes the output of `rondo dump` to a file: one JSON line for each key, and then an *end line* with their count.
//!
//! The lines go to `FILE.<id>.partial`, which is renamed to `FILE` once it is complete and on disk. So an interrupted
//! dump can be resumed, never looks complete, and never replaces an earlier dump.

use std::ffi::OsString;
use std::fs::{File, OpenOptions};
use std::io::{self, BufRead, BufReader, BufWriter, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use serde::Deserialize;

use super::Written;
use crate::terminal::failure::Failure;

/// Size of the buffers for reading and writing.
const BUFFER_BYTES: usize = 256 << 10;

/// An older partial file is not resumed, because the dump would mix data of different days.
const RESUME_AGE_MAX: Duration = Duration::from_secs(24 * 60 * 60);

/// How the last line of a complete dump begins.
const END_LINE_PREFIX: &[u8] = b"{\"end\":";

/// What is dumped. A partial file is resumed only by a dump with the same identity.
#[derive(Clone, Copy, Debug)]
pub(super) struct DumpIdentity<'a> {
    pub(super) cluster: &'a str,
    pub(super) bucket: &'a str,
    pub(super) prefix: &'a str,
}

/// A dump file that is being written.
#[derive(Debug)]
pub(super) struct DumpFile {
    /// The path of the finished dump.
    path: PathBuf,

    /// The path of `file`. It equals `path` if that is a device.
    partial_path: PathBuf,

    file: BufWriter<File>,
}

/// The part of a line that is needed to resume after it.
#[derive(Deserialize)]
struct Line {
    key: String,
}

impl DumpIdentity<'_> {
    /// The path of the partial file for a dump to `path`. Its `<id>` is a checksum of this identity.
    fn partial_path(&self, path: &Path) -> PathBuf {
        let mut hash = flate2::Crc::new();
        for text in [self.cluster, "\0", self.bucket, "\0", self.prefix] {
            hash.update(text.as_bytes());
        }

        let mut name = OsString::from(path);
        name.push(format!(".{:08x}.partial", hash.sum()));
        name.into()
    }
}

impl DumpFile {
    /// Opens or creates the partial file. `Written` says how much it already contains, and after which key to resume.
    /// Fails if the finished dump would replace a file, unless `force` is set.
    pub(super) fn open(path: &Path, identity: DumpIdentity<'_>, force: bool) -> Result<(Self, Written), Failure> {
        if path.is_file() && !force {
            let message = format!("{} exists; use --force to replace it with a new dump", path.display());
            return Err(Failure::Failed(message));
        }

        // A device, such as /dev/stdout, cannot be replaced by a rename, so it is written directly.
        let is_device = path.exists() && !path.is_file();
        let partial_path = if is_device { path.into() } else { identity.partial_path(path) };
        let failed = |error: io::Error| io_failure(&partial_path, &error);

        let mut options = OpenOptions::new();
        options.read(true).write(true).create(true).truncate(false);
        let mut file = options.open(&partial_path).map_err(failed)?;

        let written = if is_device { Written::default() } else { resume(&mut file).map_err(failed)? };

        let file = BufWriter::with_capacity(BUFFER_BYTES, file);
        Ok((Self { path: path.into(), partial_path, file }, written))
    }

    /// Appends a line.
    pub(super) fn write(&mut self, line: &Bytes) -> Result<(), Failure> {
        let failed = |error: io::Error| io_failure(&self.partial_path, &error);

        self.file.write_all(line).map_err(failed)?;
        self.file.write_all(b"\n").map_err(failed)
    }

    /// Appends the end line, and renames the file once everything is on disk.
    pub(super) fn finish(mut self, end_line: &[u8]) -> Result<(), Failure> {
        let failed = |error: io::Error| io_failure(&self.path, &error);

        self.file.write_all(end_line).map_err(failed)?;
        let file = self.file.into_inner().map_err(|error| failed(error.into_error()))?;

        let is_device = self.partial_path == self.path;
        if is_device {
            return Ok(());
        }

        commit(file, &self.partial_path, &self.path).map_err(failed)
    }
}

/// Syncs the partial file and renames it, so that both survive a power cut.
fn commit(file: File, partial_path: &Path, path: &Path) -> io::Result<()> {
    rondo_platform::file::commit(file, partial_path, path)?;
    rondo_platform::file::sync_parent(path)?;
    Ok(())
}

/// Cuts a partial file back to the records that can be kept, and positions it after them.
fn resume(file: &mut File) -> io::Result<Written> {
    let written = scan_records(file)?;

    file.set_len(written.bytes)?;
    file.seek(SeekFrom::Start(written.bytes))?;
    Ok(written)
}

/// Counts the complete records of a partial file. Returns none if the dump has to start over.
fn scan_records(file: &File) -> io::Result<Written> {
    let age = file.metadata()?.modified()?.elapsed();
    if age.is_ok_and(|age| age > RESUME_AGE_MAX) {
        return Ok(Written::default());
    }

    let mut reader = BufReader::with_capacity(BUFFER_BYTES, file);
    let mut written = Written::default();
    let mut line = Vec::new();
    let mut last_record = Vec::new();

    while reader.read_until(b'\n', &mut line)? > 0 {
        let is_cut_off = !line.ends_with(b"\n");
        if is_cut_off || line.starts_with(END_LINE_PREFIX) {
            break;
        }

        written.records += 1;
        written.bytes += line.len() as u64;

        std::mem::swap(&mut last_record, &mut line);
        line.clear();
    }

    // The last record is invalid if the file is empty, or if a crash of the machine has lost its last blocks. The dump
    // then starts over.
    let Ok(Line { key }) = serde_json::from_slice(&last_record) else { return Ok(Written::default()) };

    written.last_key = Some(key);
    Ok(written)
}

fn io_failure(path: &Path, error: &io::Error) -> Failure {
    Failure::Failed(format!("{}: {error}", path.display()))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    const LINES: &str = "{\"op\":\"put\",\"bucket\":\"b\",\"key\":\"a1\",\"text\":\"x\"}\n\
                         {\"op\":\"put\",\"bucket\":\"b\",\"key\":\"a2\",\"text\":\"y\"}\n";
    const IDENTITY: DumpIdentity<'_> = DumpIdentity { cluster: "c", bucket: "b", prefix: "a" };

    #[test]
    fn only_complete_lines_of_the_same_dump_are_continued() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("dump");
        let opened = |identity, force| DumpFile::open(&path, identity, force);
        let partial = IDENTITY.partial_path(&path);
        let (end, first) = ("{\"end\":true,\"count\":2}\n", LINES.find('\n').unwrap() + 1);
        for (rest, records, length) in
            [("", 2, LINES.len()), ("{\"op\":\"pu", 2, LINES.len()), (end, 2, LINES.len()), (&end[..9], 2, LINES.len())]
        {
            fs::write(&partial, format!("{LINES}{rest}")).unwrap();
            let (_, written) = opened(IDENTITY, false).unwrap();
            assert_eq!(
                (written.records, written.bytes, written.last_key.as_deref()),
                (records, length as u64, Some("a2"))
            );
        }
        for cut in [0, 1, first - 1] {
            fs::write(&partial, &LINES[..cut]).unwrap();
            assert_eq!(opened(IDENTITY, false).unwrap().1, Written::default(), "only a part of the first line");
        }
        fs::write(&partial, LINES).unwrap();
        for other in [
            DumpIdentity { cluster: "d", ..IDENTITY },
            DumpIdentity { bucket: "c", ..IDENTITY },
            DumpIdentity { prefix: "", ..IDENTITY },
        ] {
            assert_eq!(opened(other, false).unwrap().1, Written::default());
        }
        let old = std::time::SystemTime::now() - 2 * RESUME_AGE_MAX;
        File::options().write(true).open(&partial).unwrap().set_modified(old).unwrap();
        assert_eq!(opened(IDENTITY, false).unwrap().1, Written::default(), "an old dump");
    }

    #[test]
    fn a_file_is_replaced_only_by_a_complete_dump() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("dump");
        fs::write(&path, "the last good one").unwrap();
        let refused = DumpFile::open(&path, IDENTITY, false).unwrap_err();
        assert!(refused.message().contains("exists; use --force"), "{}", refused.message());
        let (mut file, _) = DumpFile::open(&path, IDENTITY, true).unwrap();
        file.write(&Bytes::from_static(b"first")).unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), "the last good one");
        file.finish(b"end\n").unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), "first\nend\n");
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 1);
    }
}
