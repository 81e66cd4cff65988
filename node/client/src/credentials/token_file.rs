//! An access token in a file.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::time::sleep;

use super::{Followed, WRITTEN_WITHIN};
use crate::{Error, Result};

/// Largest file with a token.
const BYTES_MAX: u64 = 64 << 10;
/// The pause between two reads while a request waits for a new token.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A file with an access token, which may be replaced at any time. Clones share what they know of it.
#[derive(Clone, Debug)]
pub struct TokenFile(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    file: Followed<String>,
    standing: Mutex<Standing>,
}

/// How the nodes have answered the tokens of the file.
#[derive(Clone, Copy, Debug)]
enum Standing {
    NeverAccepted,
    Accepted,
    RefusedSince(Instant),
}

/// The token for the next attempt after a 401.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Replacement {
    New(String),
    /// The token in the file is incomplete, or not valid yet.
    Previous(String),
}

impl TokenFile {
    /// Reads the file. Fails if it has no token.
    pub fn open(path: impl AsRef<Path>) -> Result<Self> {
        let file = Followed::open(path.as_ref(), read_token)?;
        Ok(Self(Arc::new(Inner { file, standing: Standing::NeverAccepted.into() })))
    }

    /// The token for a request that begins now. The file is read at most once a second.
    pub fn current(&self) -> String {
        self.0.file.current()
    }

    pub(crate) fn path(&self) -> &Path {
        &self.0.file.path
    }

    pub(crate) fn note_accepted(&self, token: &String) {
        self.0.file.has_worked(token);
        *self.0.standing.lock() = Standing::Accepted;
    }

    /// Finds a token that is not among the refused ones. If tokens have just stopped working, the new one may be about to
    /// arrive, so this waits for it, but no longer than `patience`.
    pub(crate) async fn replace(&self, refused: &[String], patience: Duration) -> Option<Replacement> {
        let (file, began) = (&self.0.file, Instant::now());
        loop {
            let (new, previous) = (file.reread(), file.fallback());
            if !refused.contains(&new) {
                return Some(Replacement::New(new));
            }
            if !refused.contains(&previous) {
                file.prefer(previous.clone());
                return Some(Replacement::Previous(previous));
            }
            if !self.is_worth_waiting() || began.elapsed() + POLL_INTERVAL >= patience.min(WRITTEN_WITHIN) {
                return None;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// A token that was wrong from the start, or has been so for a while, must fail at once.
    fn is_worth_waiting(&self) -> bool {
        let mut standing = self.0.standing.lock();
        match *standing {
            Standing::NeverAccepted => false,
            Standing::RefusedSince(since) => since.elapsed() < WRITTEN_WITHIN,
            Standing::Accepted => {
                *standing = Standing::RefusedSince(Instant::now());
                true
            }
        }
    }
}

/// Reads the access token in a file.
pub fn read_token(file: &Path) -> Result<String> {
    let text = rondo_text::read_file(file, BYTES_MAX).map_err(Error::invalid)?;
    checked(&text).ok_or_else(|| Error::invalid("there is no access token in this file"))
}

pub(crate) fn checked(token: &str) -> Option<String> {
    let token = rondo_text::trim(token);
    (!token.is_empty() && token.bytes().all(|byte| byte.is_ascii_graphic())).then(|| token.into())
}
