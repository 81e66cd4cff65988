//! A listing with its values. If its node fails, it goes on at the next one, after the last complete line.
//!
//! A query can go on only at a cursor. So it is read in pages, and a page is passed on once it is complete.

use std::collections::VecDeque;

use bytes::Bytes;
use serde::Deserialize;

use super::stored::Stored;
use crate::attempts::Limit;
use crate::error::Reach;
use crate::{Attempts, Entry, Error, ErrorKind, Lines, Listing, Problem, Request, Result, Value};

/// Highest limit that a request can have. Above it, the client itself stops after enough keys.
const LIMIT_MAX: u64 = 10_000;
/// Number of keys in a page of a query. It is in memory as a whole.
const PAGE_VALUES: u64 = 100;

/// The lines of a dump.
pub struct Dump {
    attempts: Attempts,
    request: Request,
    after: Option<String>,
    lines: Option<Lines>,
    /// How many lines may still come.
    left: u64,
    /// Only in a query.
    page: Option<QueryPage>,
}

/// The last page of a query. Before the first one, it is empty.
#[derive(Default)]
struct QueryPage {
    /// Those that were not returned yet.
    lines: VecDeque<DumpLine>,
    next: Option<String>,
    is_last: bool,
    /// What the first page has reported.
    skipped: usize,
}

/// What a line of the response is.
enum Read {
    Key(DumpLine),
    /// With the cursor for the keys after the request's limit.
    End(Option<String>),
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
        Ok(self.entry()?.values)
    }

    /// The values with their version. Only the lines of [`Listing::hits`] have a version.
    pub fn entry(&self) -> Result<Entry> {
        serde_json::from_slice::<Stored>(&self.text).map_err(Error::not_rondo)?.entry()
    }
}

/// Only the last line has `end` or an error.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Line {
    key: Option<String>,
    end: bool,
    next: Option<String>,
    error: Option<Problem>,
}

impl Listing {
    /// Like [`dump`](Self::dump), but the [`entry`](DumpLine::entry) of each line has its version, on which a write can depend.
    /// Nodes before release 0.4.0 send none.
    pub fn hits(self) -> Dump {
        Self { request: self.request.header("Prefer", "versions"), ..self }.dump()
    }

    /// Returns the keys with their values. The client's timeout counts from the last line.
    pub fn dump(self) -> Dump {
        let request = self.request.flag("values", true).header("Accept", "application/x-ndjson");
        let (Limit::Within(time) | Limit::RetryFor(time)) = self.client.patience.limit;
        let attempts = Attempts::new(&self.client.retrying_for(time), &request);
        let page = self.is_query.then(QueryPage::default);
        Dump { attempts, request, after: self.after, lines: None, left: self.limit, page }
    }
}

impl Dump {
    /// Returns true if a line was received, so that [`next`](Self::next) does not wait for it.
    pub fn has_next(&self) -> bool {
        self.lines.as_ref().is_some_and(Lines::has_next)
            || self.page.as_ref().is_some_and(|page| !page.lines.is_empty())
    }

    /// The number of keys that a query can miss because they exceed a limit of its index. It is known after the
    /// first [`next`](Self::next). [`Listing::skipped`] lists them.
    pub fn skipped(&self) -> usize {
        self.page.as_ref().map_or(0, |page| page.skipped)
    }

    /// Returns the next line, or `None` once the dump is complete.
    pub async fn next(&mut self) -> Result<Option<DumpLine>> {
        if self.page.is_some() { self.next_of_query().await } else { self.next_of_range().await }
    }

    async fn next_of_query(&mut self) -> Result<Option<DumpLine>> {
        while let Some(page) = self.page.as_mut().filter(|_| self.left > 0) {
            if let Some(line) = page.lines.pop_front() {
                self.left -= 1;
                return Ok(Some(line));
            }
            if page.is_last {
                break;
            }
            let limit = self.left.min(PAGE_VALUES);
            let request = self.request.clone().query("after", self.after.as_deref());
            let request = request.query("cursor", page.next.as_deref()).query("limit", Some(&limit.to_string()));
            // The time that the caller has spent on the last page does not count.
            self.attempts.progress();
            let read = loop {
                match read_page(self.attempts.open(&request).await?, limit).await {
                    Ok(read) => break read,
                    Err(error) => self.attempts.failed(error).await?,
                }
            };
            *page = QueryPage { skipped: page.skipped.max(read.skipped), ..read };
        }
        Ok(None)
    }

    async fn next_of_range(&mut self) -> Result<Option<DumpLine>> {
        while self.left > 0 {
            let Some(lines) = &mut self.lines else {
                let limit = (self.left <= LIMIT_MAX).then(|| self.left.to_string());
                let request = self.request.clone().query("after", self.after.as_deref());
                self.lines = Some(self.attempts.open(&request.query("limit", limit.as_deref())).await?);
                continue;
            };
            match read(lines).await {
                Ok(Read::End(_)) => self.left = 0,
                Ok(Read::Key(line)) => {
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

async fn read_page(mut response: Lines, limit: u64) -> Result<QueryPage> {
    let mut lines = VecDeque::new();
    while lines.len() as u64 <= limit {
        match read(&mut response).await? {
            Read::Key(line) => lines.push_back(line),
            Read::End(next) => {
                return Ok(QueryPage { lines, is_last: next.is_none(), next, skipped: response.skipped() });
            }
        }
    }
    Err(Error::not_rondo("a page has more keys than its limit"))
}

async fn read(lines: &mut Lines) -> Result<Read> {
    let text = lines.next().await?.ok_or_else(|| Error::unanswered(Reach::Sent, "the dump was cut off"))?;
    match serde_json::from_slice(&text).map_err(Error::not_rondo)? {
        // The request itself was good, so another node may do better.
        Line { error: Some(problem), .. } => Err(Error::from(problem).with_kind(ErrorKind::Unavailable)),
        Line { end: true, next, .. } => Ok(Read::End(next)),
        Line { key, .. } => {
            Ok(Read::Key(DumpLine { key: key.ok_or_else(|| Error::not_rondo("a line has no key"))?, text }))
        }
    }
}
