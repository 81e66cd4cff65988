//! The file of a dump. The lines go to `FILE.<id>.partial`, which gets the name of the file once it is complete and on
//! disk. So an interrupted dump can be continued, and never looks complete or replaces an earlier one.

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
/// An older partial file is not continued, because the dump would mix data of different days.
const CONTINUED_AGE_MAX: Duration = Duration::from_secs(24 * 60 * 60);
/// The beginning of the last line.
const END: &[u8] = b"{\"end\":";

/// What a dump has. A partial file is continued only by the same dump.
#[derive(Clone, Copy, Debug)]
pub(super) struct Contents<'a> {
    pub(super) cluster: &'a str,
    pub(super) bucket: &'a str,
    pub(super) prefix: &'a str,
}

/// A file that is being written.
#[derive(Debug)]
pub(super) struct DumpFile {
    path: PathBuf,
    partial: PathBuf,
    file: BufWriter<File>,
}

/// What is needed of a line.
#[derive(Deserialize)]
struct Line {
    key: String,
}

impl Contents<'_> {
    /// The name of the partial file.
    fn partial(&self, path: &Path) -> PathBuf {
        let mut hash = flate2::Crc::new();
        [self.cluster, "\0", self.bucket, "\0", self.prefix].iter().for_each(|text| hash.update(text.as_bytes()));
        let mut name = OsString::from(path);
        name.push(format!(".{:08x}.partial", hash.sum()));
        name.into()
    }
}

impl DumpFile {
    /// Opens the partial file, and returns what is in it. An existing file is replaced with `force` only.
    pub(super) fn open(path: &Path, contents: Contents<'_>, force: bool) -> Result<(Self, Written), Failure> {
        if path.is_file() && !force {
            return Err(Failure::Failed(format!(
                "{} exists; use --force to replace it with a new dump",
                path.display()
            )));
        }
        // A device, such as /dev/stdout, cannot be replaced.
        let partial = if path.exists() && !path.is_file() { path.into() } else { contents.partial(path) };
        let failed = |e: io::Error| failed(&partial, &e);
        let mut file =
            OpenOptions::new().read(true).write(true).create(true).truncate(false).open(&partial).map_err(failed)?;
        let written = if partial == path { Written::default() } else { continued(&file).map_err(failed)? };
        if partial != path {
            file.set_len(written.bytes).and_then(|()| file.seek(SeekFrom::Start(written.bytes))).map_err(failed)?;
        }
        let file = BufWriter::with_capacity(BUFFER_BYTES, file);
        Ok((Self { path: path.into(), partial, file }, written))
    }

    /// Appends a line.
    pub(super) fn write(&mut self, line: &Bytes) -> Result<(), Failure> {
        let Self { partial, file, .. } = self;
        file.write_all(line).and_then(|()| file.write_all(b"\n")).map_err(|e| failed(partial, &e))
    }

    /// Appends the end line. Once everything is on disk, the file gets its name.
    pub(super) fn finish(self, end: &[u8]) -> Result<(), Failure> {
        let Self { path, partial, mut file } = self;
        let finish = || -> io::Result<()> {
            file.write_all(end)?;
            let file = file.into_inner().map_err(io::IntoInnerError::into_error)?;
            if partial == path {
                return Ok(());
            }
            rondo_platform::file::commit(file, &partial, &path)?;
            Ok(rondo_platform::file::sync_parent(&path)?)
        };
        finish().map_err(|e| failed(&path, &e))
    }
}

/// Returns what the complete lines of a partial file have. Its last line may be cut off.
fn continued(file: &File) -> io::Result<Written> {
    let (mut written, mut last, mut text) = (Written::default(), Vec::new(), Vec::new());
    if file.metadata()?.modified()?.elapsed().is_ok_and(|age| age > CONTINUED_AGE_MAX) {
        return Ok(written);
    }
    let mut reader = BufReader::with_capacity(BUFFER_BYTES, file);
    while reader.read_until(b'\n', &mut text)? > 0 && text.ends_with(b"\n") && !text.starts_with(END) {
        written.records += 1;
        written.bytes += text.len() as u64;
        std::mem::swap(&mut last, &mut text);
        text.clear();
    }
    // After a crash of the machine, the last blocks may be missing. Then the dump begins anew.
    let last = serde_json::from_slice::<Line>(&last);
    Ok(last.map_or_else(|_| Written::default(), |line| Written { last_key: Some(line.key), ..written }))
}

fn failed(path: &Path, error: &io::Error) -> Failure {
    Failure::Failed(format!("{}: {error}", path.display()))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    const LINES: &str = "{\"op\":\"put\",\"bucket\":\"b\",\"key\":\"a1\",\"text\":\"x\"}\n\
                         {\"op\":\"put\",\"bucket\":\"b\",\"key\":\"a2\",\"text\":\"y\"}\n";
    const CONTENTS: Contents<'_> = Contents { cluster: "c", bucket: "b", prefix: "a" };

    #[test]
    fn only_complete_lines_of_the_same_dump_are_continued() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("dump");
        let opened = |contents, force| DumpFile::open(&path, contents, force);
        let partial = CONTENTS.partial(&path);
        let (end, first) = ("{\"end\":true,\"count\":2}\n", LINES.find('\n').unwrap() + 1);
        for (rest, records, length) in
            [("", 2, LINES.len()), ("{\"op\":\"pu", 2, LINES.len()), (end, 2, LINES.len()), (&end[..9], 2, LINES.len())]
        {
            fs::write(&partial, format!("{LINES}{rest}")).unwrap();
            let (_, written) = opened(CONTENTS, false).unwrap();
            assert_eq!(
                (written.records, written.bytes, written.last_key.as_deref()),
                (records, length as u64, Some("a2"))
            );
        }
        for cut in [0, 1, first - 1] {
            fs::write(&partial, &LINES[..cut]).unwrap();
            assert_eq!(opened(CONTENTS, false).unwrap().1, Written::default(), "only a part of the first line");
        }
        fs::write(&partial, LINES).unwrap();
        for other in [
            Contents { cluster: "d", ..CONTENTS },
            Contents { bucket: "c", ..CONTENTS },
            Contents { prefix: "", ..CONTENTS },
        ] {
            assert_eq!(opened(other, false).unwrap().1, Written::default());
        }
        let old = std::time::SystemTime::now() - 2 * CONTINUED_AGE_MAX;
        File::options().write(true).open(&partial).unwrap().set_modified(old).unwrap();
        assert_eq!(opened(CONTENTS, false).unwrap().1, Written::default(), "an old dump");
    }

    #[test]
    fn a_file_is_replaced_only_by_a_complete_dump() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("dump");
        fs::write(&path, "the last good one").unwrap();
        let refused = DumpFile::open(&path, CONTENTS, false).unwrap_err();
        assert!(refused.message().contains("exists; use --force"), "{}", refused.message());
        let (mut file, _) = DumpFile::open(&path, CONTENTS, true).unwrap();
        file.write(&Bytes::from_static(b"first")).unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), "the last good one");
        file.finish(b"end\n").unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), "first\nend\n");
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 1);
    }
}
