//! Reads an access token from a file, and finds another token after a node has rejected it.
//!
//! Another program may replace the token at any time, and a read cannot tell whether the file is half written. So after
//! a 401, the client tries these in turn, and skips any token that was already rejected:
//!
//! 1. The token that is in the file now.
//! 2. The last token that a node has accepted. The one in the file may be incomplete, or not valid yet.
//! 3. A token that appears in the file within 2 s (`WRITTEN_WITHIN`). The old token may have been revoked just before
//!    the new one is written. The client waits for this only if its tokens have worked until a moment ago.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::time::sleep;

use super::{ReloadingFile, WRITTEN_WITHIN};
use crate::{Error, Result};

const FILE_BYTES_MAX: u64 = 64 << 10;

/// The pause between two reads while a request waits for a new token.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A file with an access token, which may be replaced at any time. Clones share their state.
#[derive(Clone, Debug)]
pub struct TokenFile(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    /// The cached token from the file. Its *fallback* is the last token that a node has accepted, or else the first one
    /// that was read.
    file: ReloadingFile<String>,
    status: Mutex<TokenStatus>,
}

/// How the nodes have responded to the tokens of the file.
#[derive(Clone, Copy, Debug)]
enum TokenStatus {
    NeverAccepted,
    Accepted,
    RejectedSince(Instant),
}

/// The token for the next attempt after a 401.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Replacement {
    /// The token that is in the file now.
    New(String),

    /// The last token that has worked. The one in the file may be incomplete, or not valid yet.
    Previous(String),
}

impl TokenFile {
    /// Reads the file. Fails if it has no token.
    pub fn open(path: impl AsRef<Path>) -> Result<Self> {
        let file = ReloadingFile::open(path.as_ref(), read_token)?;
        let status = Mutex::new(TokenStatus::NeverAccepted);

        Ok(Self(Arc::new(Inner { file, status })))
    }

    /// Returns the token for a request that begins now. This reads the file at most once a second.
    pub fn current(&self) -> String {
        self.0.file.current()
    }

    pub(crate) fn path(&self) -> &Path {
        &self.0.file.path
    }

    pub(crate) fn record_accepted(&self, token: &String) {
        self.0.file.record_success(token);
        *self.0.status.lock() = TokenStatus::Accepted;
    }

    /// Finds a token that is not among the rejected ones. If tokens have just stopped working, a new one may be about
    /// to arrive, so this waits for it, but no longer than `wait_max`.
    pub(crate) async fn find_replacement(&self, rejected: &[String], wait_max: Duration) -> Option<Replacement> {
        let file = &self.0.file;
        let began = Instant::now();

        loop {
            let new = file.reread();
            let previous = file.fallback();

            if !rejected.contains(&new) {
                return Some(Replacement::New(new));
            }

            if !rejected.contains(&previous) {
                // Other requests use this token too, until the file is read again.
                file.set_current(previous.clone());
                return Some(Replacement::Previous(previous));
            }

            if !self.note_rejection_is_recent() || began.elapsed() + POLL_INTERVAL >= wait_max.min(WRITTEN_WITHIN) {
                return None;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Records that all known tokens are rejected, and returns whether that is recent. A token that was wrong from the
    /// start, or has been wrong for a while, must fail at once.
    fn note_rejection_is_recent(&self) -> bool {
        let mut status = self.0.status.lock();

        match *status {
            TokenStatus::NeverAccepted => false,
            TokenStatus::RejectedSince(since) => since.elapsed() < WRITTEN_WITHIN,
            TokenStatus::Accepted => {
                *status = TokenStatus::RejectedSince(Instant::now());
                true
            }
        }
    }
}

/// Reads the access token in a file.
pub fn read_token(file: &Path) -> Result<String> {
    let text = rondo_text::read_file(file, FILE_BYTES_MAX).map_err(Error::invalid)?;
    parse_token(&text).ok_or_else(|| Error::invalid("there is no access token in this file"))
}

/// Trims a text, and returns it if it can be an access token.
pub(crate) fn parse_token(text: &str) -> Option<String> {
    let token = rondo_text::trim(text);
    let is_valid = !token.is_empty() && token.bytes().all(|byte| byte.is_ascii_graphic());

    is_valid.then(|| token.into())
}
