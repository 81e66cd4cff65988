//! Reads a *dump*: a listing with its values, which a node streams as one line of JSON for each key.
//!
//! If the node fails, a plain listing resumes at the next node, after the key of the last complete line. A *query* on a
//! secondary index can resume only at a cursor, which comes at the end of a response. So a query is read in pages, and
//! the caller gets the lines of a page once it is complete.

use std::collections::VecDeque;

use bytes::Bytes;
use serde::Deserialize;

use super::stored::Stored;
use crate::error::Delivery;
use crate::{Attempts, Entry, Error, ErrorKind, Lines, Listing, Problem, Request, Result, Value};

/// The highest limit that a request can have. For a higher one, the client sends none, and stops reading by itself.
const LIMIT_MAX: u64 = 10_000;

/// The number of keys in a page of a query. A whole page is kept in memory.
const PAGE_VALUES: u64 = 100;

/// The keys of a listing with their values. Read them with [`next`](Self::next).
pub struct Dump {
    /// Chooses the node for each request, and decides after a failure whether to try another.
    attempts: Attempts,
    request: Request,

    /// The key after which the next request begins.
    after: Option<String>,

    /// The open response of a plain listing.
    response: Option<Lines>,

    /// How many lines may still come.
    left: u64,

    /// The current page of a query. `None` for a plain listing.
    page: Option<QueryPage>,
}

/// The page of a query that was read last. It is empty before the first request.
#[derive(Default)]
struct QueryPage {
    /// The lines that the caller has not got yet.
    lines: VecDeque<DumpLine>,

    /// The cursor of the next page.
    next_cursor: Option<String>,

    is_last: bool,

    /// The number of keys that the index has left out because they exceed its limits. Only the first page reports it.
    skipped: usize,
}

/// A line of the response, unless that is an error.
enum ParsedLine {
    Key(DumpLine),

    /// The last line. It has a cursor if more keys follow the request's limit.
    End {
        next_cursor: Option<String>,
    },
}

/// A key with all that is stored under it.
#[derive(Clone, Debug)]
pub struct DumpLine {
    /// The key.
    pub key: String,

    /// The line of JSON, without a line break. To restore the key, pass it to
    /// [`BatchLine::raw`](crate::BatchLine::raw).
    pub text: Bytes,
}

impl DumpLine {
    /// Returns the values of the key, byte for byte.
    pub fn values(&self) -> Result<Vec<Value>> {
        Ok(self.entry()?.values)
    }

    /// Returns the values with their version. Only the lines of [`Listing::hits`] have a version.
    pub fn entry(&self) -> Result<Entry> {
        let stored: Stored = serde_json::from_slice(&self.text).map_err(Error::not_rondo)?;
        stored.into_entry()
    }
}

/// The fields that tell the lines of a response apart. Only the last line has `end` or an error.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Line {
    key: Option<String>,
    end: bool,
    next: Option<String>,
    error: Option<Problem>,
}

impl Listing {
    /// Like [`dump`](Self::dump), but the [`entry`](DumpLine::entry) of each line has its version, which can be the
    /// condition of a write. Nodes before release 0.4.0 send no versions.
    pub fn hits(self) -> Dump {
        let request = self.request.header("Prefer", "versions");
        Self { request, ..self }.dump()
    }

    /// Returns the keys with their values. The client's timeout counts from the last line that was received.
    pub fn dump(self) -> Dump {
        let request = self.request.flag("values", true).header("Accept", "application/x-ndjson");
        let client = self.client.retrying_for(self.client.settings.time_limit.duration());

        Dump {
            attempts: Attempts::new(&client, &request),
            request,
            after: self.after,
            response: None,
            left: self.limit,
            page: self.is_query.then(QueryPage::default),
        }
    }
}

impl Dump {
    /// Returns true if a line was received, so that [`next`](Self::next) does not wait for it.
    pub fn has_next(&self) -> bool {
        match &self.page {
            Some(page) => !page.lines.is_empty(),
            None => self.response.as_ref().is_some_and(Lines::has_next),
        }
    }

    /// Returns the number of keys that a query may have missed because they exceed a limit of its index. It is known
    /// after the first [`next`](Self::next). [`Listing::skipped`] lists them.
    pub fn skipped(&self) -> usize {
        self.page.as_ref().map_or(0, |page| page.skipped)
    }

    /// Returns the next line, or `None` once the dump is complete.
    pub async fn next(&mut self) -> Result<Option<DumpLine>> {
        if self.page.is_some() { self.next_of_query().await } else { self.next_of_listing().await }
    }

    async fn next_of_query(&mut self) -> Result<Option<DumpLine>> {
        while self.left > 0
            && let Some(page) = &mut self.page
        {
            if let Some(line) = page.lines.pop_front() {
                self.left -= 1;
                return Ok(Some(line));
            }

            if page.is_last {
                break;
            }

            let limit = self.left.min(PAGE_VALUES);
            let request = self
                .request
                .clone()
                .query("after", self.after.as_deref())
                .query("cursor", page.next_cursor.as_deref())
                .query("limit", Some(&limit.to_string()));

            // The time that the caller has spent on the last page does not count towards the timeout.
            self.attempts.record_progress();

            let mut next_page = fetch_page(&mut self.attempts, &request, limit).await?;
            next_page.skipped = next_page.skipped.max(page.skipped);
            *page = next_page;
        }

        Ok(None)
    }

    async fn next_of_listing(&mut self) -> Result<Option<DumpLine>> {
        while self.left > 0 {
            let Some(response) = &mut self.response else {
                self.response = Some(self.open_listing().await?);
                continue;
            };

            match read_line(response).await {
                Ok(ParsedLine::End { .. }) => self.left = 0,
                Ok(ParsedLine::Key(line)) => {
                    self.attempts.record_progress();
                    self.left -= 1;
                    self.after = Some(line.key.clone());
                    return Ok(Some(line));
                }
                Err(error) => {
                    self.response = None;
                    // Unless this gives up, the next turn of the loop resumes at another node, after the last key.
                    self.attempts.failed(error).await?;
                }
            }
        }

        Ok(None)
    }

    /// Requests the rest of a plain listing.
    async fn open_listing(&mut self) -> Result<Lines> {
        let mut request = self.request.clone().query("after", self.after.as_deref());
        if self.left <= LIMIT_MAX {
            request = request.query("limit", Some(&self.left.to_string()));
        }

        self.attempts.open(&request).await
    }
}

/// Requests a page of a query until a node sends all of it.
async fn fetch_page(attempts: &mut Attempts, request: &Request, limit: u64) -> Result<QueryPage> {
    loop {
        let response = attempts.open(request).await?;

        match read_page(response, limit).await {
            Ok(page) => return Ok(page),
            Err(error) => attempts.failed(error).await?,
        }
    }
}

async fn read_page(mut response: Lines, limit: u64) -> Result<QueryPage> {
    let mut lines = VecDeque::new();

    while lines.len() as u64 <= limit {
        match read_line(&mut response).await? {
            ParsedLine::Key(line) => lines.push_back(line),
            ParsedLine::End { next_cursor } => {
                let is_last = next_cursor.is_none();
                return Ok(QueryPage { lines, next_cursor, is_last, skipped: response.skipped() });
            }
        }
    }

    Err(Error::not_rondo("a page has more keys than its limit"))
}

async fn read_line(response: &mut Lines) -> Result<ParsedLine> {
    let Some(text) = response.next().await? else {
        return Err(Error::no_response(Delivery::Sent, "the dump was cut off"));
    };
    let line: Line = serde_json::from_slice(&text).map_err(Error::not_rondo)?;

    // The node has accepted the request and failed later, so another node may do better.
    if let Some(problem) = line.error {
        return Err(Error::from(problem).with_kind(ErrorKind::Unavailable));
    }

    if line.end {
        return Ok(ParsedLine::End { next_cursor: line.next });
    }

    let key = line.key.ok_or_else(|| Error::not_rondo("a line has no key"))?;
    Ok(ParsedLine::Key(DumpLine { key, text }))
}
