//! A listing with its values. If its node fails, it goes on at the next one, after the last complete line.

use bytes::Bytes;
use serde::Deserialize;

use super::stored::Stored;
use crate::attempts::Limit;
use crate::error::Reach;
use crate::{Attempts, Error, ErrorKind, Lines, Listing, Problem, Request, Result, Value};

/// Longest line: all versions of a key, of 4 MiB each by default.
const LINE_BYTES_MAX: usize = 1 << 30;
/// Highest limit that a request can have. Above it, the client itself stops after enough keys.
const LIMIT_MAX: u64 = 10_000;

/// The lines of a dump.
pub struct Dump {
    attempts: Attempts,
    request: Request,
    after: Option<String>,
    lines: Option<Lines>,
    /// How many lines may still come.
    left: u64,
}

/// A key with all that is stored under it.
#[derive(Clone, Debug)]
pub struct DumpLine {
    /// The key.
    pub key: String,
    /// JSON without a line break, which [`BatchLine::raw`](crate::BatchLine::raw) takes back.
    pub text: Bytes,
}

impl DumpLine {
    /// The values of the key, byte for byte.
    pub fn values(&self) -> Result<Vec<Value>> {
        Ok(serde_json::from_slice::<Stored>(&self.text).map_err(Error::not_rondo)?.entry()?.values)
    }
}

/// Only the last line has `end` or an error.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Line {
    key: Option<String>,
    end: bool,
    error: Option<Problem>,
}

impl Listing {
    /// Returns the keys with their values. The client's timeout counts from the last line.
    pub fn dump(self) -> Dump {
        let request = self.request.flag("values", true).header("Accept", "application/x-ndjson");
        let (Limit::Within(time) | Limit::RetryFor(time)) = self.client.patience.limit;
        let attempts = Attempts::new(&self.client.retrying_for(time), &request);
        Dump { attempts, request, after: self.after, lines: None, left: self.limit }
    }
}

impl Dump {
    /// Returns true if a line was received, so that [`next`](Self::next) does not wait for it.
    pub fn has_next(&self) -> bool {
        self.lines.as_ref().is_some_and(Lines::has_next)
    }

    /// Returns the next line, or `None` once the dump is complete.
    pub async fn next(&mut self) -> Result<Option<DumpLine>> {
        while self.left > 0 {
            let Some(lines) = &mut self.lines else {
                let limit = (self.left <= LIMIT_MAX).then(|| self.left.to_string());
                let request = self.request.clone().query("after", self.after.as_deref());
                let mut lines = self.attempts.open(&request.query("limit", limit.as_deref())).await?;
                lines.bytes_max = LINE_BYTES_MAX;
                self.lines = Some(lines);
                continue;
            };
            match read(lines).await {
                Ok(None) => self.left = 0,
                Ok(Some(line)) => {
                    self.attempts.progress();
                    self.left -= 1;
                    self.after = Some(line.key.clone());
                    return Ok(Some(line));
                }
                Err(error) => {
                    self.lines = None;
                    self.attempts.failed(error).await?;
                }
            }
        }
        Ok(None)
    }
}

async fn read(lines: &mut Lines) -> Result<Option<DumpLine>> {
    let text = lines.next().await?.ok_or_else(|| Error::unanswered(Reach::Sent, "the dump was cut off"))?;
    match serde_json::from_slice(&text).map_err(Error::not_rondo)? {
        // The request itself was good, so another node may do better.
        Line { error: Some(problem), .. } => Err(Error::from(problem).with_kind(ErrorKind::Unavailable)),
        Line { end: true, .. } => Ok(None),
        Line { key, .. } => Ok(Some(DumpLine { key: key.ok_or_else(|| Error::not_rondo("a line has no key"))?, text })),
    }
}
