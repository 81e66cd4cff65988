//! The file in which a watch keeps its place: one line with the id, and with the bucket and the prefix that it is good for.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};

use jiff::Timestamp;
use percent_encoding::percent_decode_str;

use crate::{Error, Result};

/// A longer file is something else.
const BYTES_MAX: u64 = 8 << 10;
/// Lower ids are times in µs. The others are those of kept changes, which have three more digits.
const FEED_ID_MIN: u64 = 10_u64.pow(17);

pub(super) struct WatchState {
    path: PathBuf,
    /// `BUCKET/PREFIX`, percent-encoded.
    watched: String,
    saved: Option<String>,
}

impl WatchState {
    pub(super) fn new(path: PathBuf, watched: String) -> Self {
        Self { path, watched, saved: None }
    }

    /// Returns the saved id. `None` if the file is missing or empty.
    pub(super) fn load(&self) -> Result<Option<String>> {
        let text = match rondo_text::read_file(&self.path, BYTES_MAX) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            read => read.map_err(|error| self.failed(format!("cannot be read: {error}")))?,
        };
        let is_id = |place: &str| time_of(place).is_some();
        match Vec::from_iter(rondo_text::trim(&text).split_whitespace())[..] {
            [] => Ok(None),
            [id] if is_id(id) => Ok(Some(id.into())),
            [id, watched] if is_id(id) && percent_decode_str(watched).eq(percent_decode_str(&self.watched)) => {
                Ok(Some(id.into()))
            }
            [id, watched] if is_id(id) => Err(self.failed(format!("is for {watched:?}, not for {:?}", self.watched))),
            _ => Err(self.failed("must contain one line that starts with an event id or a listing's watch_id".into())),
        }
    }

    /// Changes the file in one step, unless it has this id already.
    pub(super) async fn save(&mut self, id: Option<&str>) -> Result<()> {
        let Some(id) = id.filter(|id| self.saved.as_deref() != Some(id)) else { return Ok(()) };
        let (path, line) = (self.path.clone(), format!("{id} {}\n", self.watched));
        let is_own = self.saved.is_some();
        let write = move || if is_own && overwrite(&path, &line).is_ok() { Ok(()) } else { replace(&path, &line) };
        let written = tokio::task::spawn_blocking(write).await.map_err(io::Error::other);
        written.and_then(|result| result).map_err(|error| self.failed(format!("cannot be written: {error}")))?;
        self.saved = Some(id.into());
        Ok(())
    }

    fn failed(&self, what: String) -> Error {
        Error::invalid(format!("the state file {} {what}", self.path.display()))
    }
}

/// The time of an id, or of the id with which a `resume` begins. `None` for any other text.
pub(super) fn time_of(place: &str) -> Option<Timestamp> {
    let number = |part: &str| part.parse().ok().filter(|_| part.bytes().all(|byte| byte.is_ascii_digit()));
    let id = *place.split('-').map(number).collect::<Option<Vec<u64>>>()?.first()?;
    Timestamp::from_microsecond((if id < FEED_ID_MIN { id } else { id / 1_000 }).try_into().ok()?).ok()
}

/// Each event has another id, and a sync for each would slow a watch down. A line of the same length needs none: the
/// id is in the first sector of the file, so a power loss leaves either the earlier one or this one.
fn overwrite(path: &Path, line: &str) -> io::Result<()> {
    let mut file = File::options().write(true).open(path)?;
    let fits = file.metadata()?.len() == line.len() as u64;
    if fits { file.write_all(line.as_bytes()) } else { Err(ErrorKind::InvalidInput.into()) }
}

/// A power loss may bring back the earlier line. That only repeats events.
fn replace(path: &Path, line: &str) -> io::Result<()> {
    // A symbolic link stays one.
    let path = fs::canonicalize(path).unwrap_or_else(|_| path.into());

    let mut temporary = path.clone().into_os_string();
    temporary.push(format!(".{}.new", std::process::id()));
    Ok(rondo_platform::file::replace_via(Path::new(&temporary), &path, line.as_bytes())?)
}
