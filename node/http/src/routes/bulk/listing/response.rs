//! Renders the body of a listing or an index query: either one page as JSON, or all pages as a stream of
//! newline-delimited JSON.
//!
//! A stream ends with an `end` line or an error, so a client can tell whether it is complete. With `delimiter=/`, the
//! keys `a`, `b/1` and `b/2` give:
//!
//! ```text
//! {"key":"a","etag":…}
//! {"folder":"b/"}           stands for all keys that share this prefix
//! {"end":true,"count":2}
//! ```
//!
//! With `values=true`, the lines have the values too, which are read after their keys have been listed. If it is not an
//! index query, such a stream is a *dump*, which can be sent to a cluster as a batch.
//!
//! `pieces` takes the chunks of the response body. `selection.search` is set in an index query, and only there.

use std::sync::Arc;

use http::header::CONTENT_TYPE;
use http::{HeaderValue, Response};
use http_body_util::{Either, Full};
use rondo_api::listing::{Item, Page};
use rondo_coordinator::{ListAnswer, ListItem};
use rondo_server::Subscription;
use serde::Serialize;

use super::{ITEM_BYTES, ListingRequest, Paging};
use crate::admission::{Permit, budget};
use crate::request::retry::retried;
use crate::router::Body;
use crate::routes::bulk::dump;
use crate::routes::bulk::stream::{self, BodySender, StopReason, push_line};
use crate::routes::kv::siblings::rfc3339;
use crate::state::HttpState;

/// What a stream holds until it ends.
pub(super) struct StreamGuards {
    pub(super) _admitted: Permit,
    /// With `watch=true`, this makes the nodes keep the bucket's writes for the client's watch.
    pub(super) _subscription: Option<Subscription>,
}

/// The line of a folder in a stream.
#[derive(Serialize)]
struct Folder<'a> {
    folder: &'a str,
}

/// The last line of a stream.
#[derive(Serialize)]
struct StreamEnd {
    end: bool,
    count: usize,
    /// The cursor for the remaining keys, if the limit ended the stream.
    #[serde(skip_serializing_if = "Option::is_none")]
    next: Option<String>,
    /// The id from which a watch continues. A dump omits it, because its lines must be valid in a batch.
    #[serde(skip_serializing_if = "Option::is_none")]
    watch_id: Option<String>,
    /// Present only if it is false: a key that has moved within the index during the query may be missing or repeated.
    #[serde(skip_serializing_if = "Option::is_none")]
    exact: Option<bool>,
}

impl ListingRequest {
    /// The response with a single page. `skipped` is the number of keys that the queried index leaves out because they
    /// exceed one of its limits.
    pub(super) fn page_response(&self, page: &ListAnswer, skipped: Option<usize>) -> Response<Body> {
        let next = page.next.as_ref().map(|key| self.cursor(key));
        let has_delimiter = !self.scope.selection.delimiter.is_empty();
        let folders = if has_delimiter { Some(page.folders[..].into()) } else { None };
        let items = page.items.iter().map(public_item).collect();

        let mut body = Vec::with_capacity(ITEM_BYTES * page.items.len());
        push_line(&mut body, &Page { items, folders, next, watch_id: self.watch_id(), skipped });
        // The body keeps the page's memory reserved until it has been sent.
        let body = budget::until_sent(self.memory.clone(), body);

        let mut response = Response::new(Either::Left(Full::new(body)));
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        response
    }

    /// Sends all pages. Each one is read while the client receives the one before. Stops when the client is gone.
    pub(super) async fn stream(
        self,
        state: Arc<HttpState>,
        first: ListAnswer,
        pieces: BodySender,
        request_id: String,
        _guards: StreamGuards,
    ) {
        let mut last_lines = Vec::new();
        match self.send_pages(&state, first, &pieces).await {
            Ok(lines) => last_lines = lines,
            Err(StopReason::Failed(problem)) => stream::push_error(&mut last_lines, &problem, &request_id),
            Err(StopReason::Gone) => return,
        }

        // An error means that the client is gone.
        drop(pieces.send(budget::until_sent(self.memory, last_lines)).await);
    }

    /// Sends page after page. Returns the last lines, including the `end` line, for the caller to send.
    async fn send_pages(
        &self,
        state: &Arc<HttpState>,
        mut page: ListAnswer,
        pieces: &BodySender,
    ) -> Result<Vec<u8>, StopReason> {
        let mut line_count = 0;
        let mut towards_limit = 0;

        loop {
            let (page_line_count, mut lines) = match self.values {
                // With `values=true`, `dump::send` reads the values and sends most of their lines itself. It returns
                // the number of lines, and the unsent rest.
                Some(form) => dump::send(state, self, &page, form, pieces).await?,
                None => (page.entries(), self.lines_of(&page)),
            };
            line_count += page_line_count;

            // A listed key gets no line if it is gone, or has stopped matching the query, when its value is read. In a
            // dump, it counts towards the limit anyway. In a query it does not, so that a top ten has ten keys.
            let is_dump = self.values.is_some() && self.scope.selection.search.is_none();
            towards_limit += if is_dump { page.items.len() } else { page_line_count };
            let is_limit_reached = self.limit.is_some_and(|limit| towards_limit >= limit);

            // `page.next` is the key after which the listing continues, or `None` on the last page.
            let after = match page.next.take() {
                Some(after) if !is_limit_reached => after,
                rest_after => {
                    push_line(&mut lines, &self.stream_end(line_count, rest_after));
                    return Ok(lines);
                }
            };

            // An index query remembers the page's keys, so that none appears twice. Then the page is dropped, because
            // the next page takes over its memory reservation.
            self.note_progress(state, &page);
            drop(page);
            pieces.send(lines.into()).await.map_err(|_| StopReason::Gone)?;

            // A failure would end a response that has already begun, so a page gets several attempts.
            let limit = self.page_limit(Paging::AllPages, towards_limit);
            page = retried(|| self.later_page(state, &after, limit)).await.map_err(StopReason::Failed)?;
        }
    }

    /// The last line of a stream. `rest_after` is the key after which unlisted keys remain, if any do.
    fn stream_end(&self, count: usize, rest_after: Option<String>) -> StreamEnd {
        let next = rest_after.map(|key| self.cursor(&key));
        let watch_id = if self.values.is_none() { self.watch_id() } else { None };
        StreamEnd { end: true, count, next, watch_id, exact: self.exact() }
    }

    fn watch_id(&self) -> Option<String> {
        self.scope.watch_id.map(|id| id.to_string())
    }

    /// The lines of a page's keys and folders, merged in the order of the listing.
    fn lines_of(&self, page: &ListAnswer) -> Vec<u8> {
        let order = self.scope.selection.order;
        let mut lines = Vec::with_capacity(ITEM_BYTES * page.entries());
        let mut folders = page.folders.iter().peekable();

        for item in &page.items {
            while let Some(folder) = folders.next_if(|folder| order.compare(*folder, &item.key).is_lt()) {
                push_line(&mut lines, &Folder { folder });
            }
            push_line(&mut lines, &public_item(item));
        }

        for folder in folders {
            push_line(&mut lines, &Folder { folder });
        }
        lines
    }
}

/// A listed key as the client sees it.
fn public_item(item: &ListItem) -> Item<'_> {
    Item {
        key: item.key[..].into(),
        etag: item.etag.as_str().into(),
        siblings: item.siblings,
        bytes: item.bytes,
        modified: rfc3339(item.modified_us),
    }
}
