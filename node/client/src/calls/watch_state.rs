//! Saves the position of a watch in a file, so that the program can resume it after a restart.
//!
//! The file has one line, `POSITION BUCKET/PREFIX`. The second word only keeps another watch from using the file, and
//! may be missing. A position is what a node accepts for resuming a watch, in one of three forms:
//!
//! ```text
//! 1771416000123456           an event's id: a time in µs
//! 1771416000123456042        an event's id in a bucket with a change feed: a time in µs, and three more digits
//! 1771416000123456042-…-…    an event's `resume`: such an id, and further numbers that only the nodes interpret
//! ```

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};

use jiff::Timestamp;
use percent_encoding::percent_decode_str;

use crate::{Error, Result};

/// A longer file is not a state file.
const FILE_BYTES_MAX: u64 = 8 << 10;

/// An id is a time, in one of two forms. Ids from a change feed are at least this. Lower ids are plain microseconds.
const FEED_ID_MIN: u64 = 10_u64.pow(17);

/// An id from a change feed is a time in microseconds with three more digits.
const FEED_IDS_PER_MICROSECOND: u64 = 1_000;

/// The state file of one watch.
pub(super) struct WatchState {
    path: PathBuf,

    /// `BUCKET/PREFIX`, percent-encoded.
    watched: String,

    /// The position that this watch has last written.
    saved: Option<String>,
}

impl WatchState {
    pub(super) fn new(path: PathBuf, watched: String) -> Self {
        Self { path, watched, saved: None }
    }

    /// Returns the saved position, or `None` if the file is missing or empty.
    pub(super) fn load(&self) -> Result<Option<String>> {
        let text = match rondo_text::read_file(&self.path, FILE_BYTES_MAX) {
            Ok(text) => text,
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(self.error(format!("cannot be read: {error}"))),
        };

        let words = Vec::from_iter(rondo_text::trim(&text).split_whitespace());
        match words[..] {
            [] => Ok(None),
            [position] if is_position(position) => Ok(Some(position.into())),
            [position, watched] if is_position(position) => {
                let is_same_watch = percent_decode_str(watched).eq(percent_decode_str(&self.watched));
                if !is_same_watch {
                    return Err(self.error(format!("is for {watched:?}, not for {:?}", self.watched)));
                }

                Ok(Some(position.into()))
            }
            _ => Err(self.error("must contain one line that starts with an event id or a listing's watch_id".into())),
        }
    }

    /// Writes the position atomically, unless it is saved already.
    pub(super) async fn save(&mut self, position: Option<&str>) -> Result<()> {
        let Some(position) = position else { return Ok(()) };
        if self.saved.as_deref() == Some(position) {
            return Ok(());
        }

        let path = self.path.clone();
        let line = format!("{position} {}\n", self.watched);
        // Once this watch has written the file, it holds exactly one such line, so the faster overwrite is possible.
        let is_own_file = self.saved.is_some();

        let writing = tokio::task::spawn_blocking(move || {
            if is_own_file && overwrite_in_place(&path, &line).is_ok() {
                return Ok(());
            }
            replace_file(&path, &line)
        });

        let written = writing.await.unwrap_or_else(|error| Err(io::Error::other(error)));
        written.map_err(|error| self.error(format!("cannot be written: {error}")))?;

        self.saved = Some(position.into());
        Ok(())
    }

    fn error(&self, what: String) -> Error {
        Error::invalid(format!("the state file {} {what}", self.path.display()))
    }
}

fn is_position(text: &str) -> bool {
    time_of_position(text).is_some()
}

/// Returns the time in a position, or `None` if the text is not a position.
pub(super) fn time_of_position(position: &str) -> Option<Timestamp> {
    let numbers: Vec<u64> = position.split('-').map(parse_digits).collect::<Option<_>>()?;
    let id = *numbers.first()?;

    let microseconds = if id < FEED_ID_MIN { id } else { id / FEED_IDS_PER_MICROSECOND };
    Timestamp::from_microsecond(microseconds.try_into().ok()?).ok()
}

/// Parses a number. Unlike `str::parse`, it rejects a plus sign.
fn parse_digits(text: &str) -> Option<u64> {
    if !text.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }

    text.parse().ok()
}

/// Overwrites a line of the same length, and fails for any other file.
///
/// Each event has a new position, and an fsync for each would slow a watch down. This write needs none: the position is
/// in the first sector of the file, so a power loss leaves either the old one or the new one.
fn overwrite_in_place(path: &Path, line: &str) -> io::Result<()> {
    let mut file = File::options().write(true).open(path)?;
    if file.metadata()?.len() != line.len() as u64 {
        return Err(ErrorKind::InvalidInput.into());
    }

    file.write_all(line.as_bytes())
}

/// Replaces the file with a new one. A power loss may bring back the old line, which only repeats events.
fn replace_file(path: &Path, line: &str) -> io::Result<()> {
    // If the path is a symbolic link, its target is replaced, and the link stays.
    let path = fs::canonicalize(path).unwrap_or_else(|_| path.into());

    let mut temporary = path.clone().into_os_string();
    temporary.push(format!(".{}.new", std::process::id()));
    Ok(rondo_platform::file::replace_via(Path::new(&temporary), &path, line.as_bytes())?)
}
