//! `GET /v1/kv/{bucket}`: the keys of a bucket, as a page or as a stream of all.

mod count;
mod hits;
pub(super) mod memory;
mod scope;
mod search;

use std::sync::Arc;
use std::time::Duration;

use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Response};
use http_body_util::{Either, Full};
use parking_lot::Mutex;
use rondo_api::listing::{Item, Page};
use rondo_coordinator::{
    ConsistencyLevel, Failure, ListAnswer, ListItem, ListRequest, ListVotes, Now, QueryProgress, QuorumKind, Trace,
};
use rondo_ring::KeyGroup;
use rondo_server::{Reservation, Subscription, WatchPosition};
use rondo_storage::store::Selection;
use rondo_text::counted;
use serde::Serialize;

use crate::admission::backlog::Work;
use crate::admission::{Class, Permit, Reason, budget};
use crate::auth::access::Client;
use crate::problem::{Kind, Problem};
use crate::request::params::{self, RequestOptions, RondoHeaders};
use crate::request::query::{Query, SupportedParams};
use crate::request::retry::retried;
use crate::request::{content_negotiation, path};
use crate::router::{Body, json};
use crate::routes::Call;
use crate::routes::bulk::dump::LineForm;
use crate::routes::bulk::stream::{self, BodySender, NDJSON, Stopped, push_line};
use crate::routes::bulk::{dump, watch};
use crate::routes::kv::objects;
use crate::routes::kv::objects::answered;
use crate::routes::kv::siblings::rfc3339;
use crate::state::HttpState;
use crate::telemetry::request_timing::RequestTiming;
use memory::LATER_PATIENCE;
use scope::Scope;
pub(crate) use scope::check_upgraded;

const PARAMS: SupportedParams = SupportedParams {
    values: &[
        "prefix",
        "delimiter",
        "limit",
        "cursor",
        "after",
        "end",
        "r",
        "quorum",
        "timeout",
        "index",
        "group",
        "eq",
        "gt",
        "gte",
        "lt",
        "lte",
    ],
    flags: &["reverse", "siblings", "values", "watch", "typed", "skipped", "count"],
};
const WATCH_ID: HeaderName = HeaderName::from_static("rondo-watch-id");
const SKIPPED: HeaderName = HeaderName::from_static("rondo-skipped");
/// No log reaches back to this id, so a watch after it begins with a gap.
const ID_OF_A_GAP: u64 = 1;
const LIMIT_DEFAULT: usize = 100;
const LIMIT_MAX: usize = 10_000;
/// Number of keys that a stream reads and holds at a time.
const STREAM_PAGE: usize = 1_000;
/// Usual size of what a client sees of a key.
const ITEM_BYTES: usize = 128;

/// The options of a listing, which all its pages share.
pub(crate) struct ListingRequest {
    pub(crate) bucket: String,
    scope: Scope,
    limit: Option<usize>,
    /// Set if a stream has the values too.
    values: Option<LineForm>,
    pub(crate) options: RequestOptions,
    /// The trace that every page's requests carry to the other nodes.
    pub(crate) trace: Option<Arc<Trace>>,
    pub(crate) client: Client,
    /// Whether the request reads or deletes the values of the keys.
    pub(crate) loads_values: bool,
    /// A time before the first page was requested.
    began: Now,
    /// What a query remembers of the earlier pages of its response.
    progress: Mutex<Option<Arc<QueryProgress>>>,
    /// For the present page.
    memory: Arc<Reservation>,
}

/// A folder in a stream.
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
    /// The id from which a watch goes on. Not in a dump, which a batch must take back.
    #[serde(skip_serializing_if = "Option::is_none")]
    watch_id: Option<String>,
    /// See [`Count::exact`](rondo_api::listing::Count::exact).
    #[serde(skip_serializing_if = "Option::is_none")]
    exact: Option<bool>,
}

fn shown(item: &ListItem) -> Item<'_> {
    let ListItem { key, etag, siblings, bytes, modified_us, .. } = item;
    let (key, etag) = (key[..].into(), etag.as_str().into());
    Item { key, etag, siblings: *siblings, bytes: *bytes, modified: rfc3339(*modified_us) }
}

/// The first page decides the status. A stream continues with further pages.
pub(crate) async fn answer(call: Call<'_>) -> Result<Response<Body>, Problem> {
    let Call { state, parts, rest, id, timing, permit, .. } = call;
    let (bucket, client, admitted) = (path::bucket(rest)?, Client::of(&parts.extensions), std::mem::take(permit));
    let query = Query::parse(parts.uri.query(), &PARAMS)?;
    params::refuse_metadata(&parts.headers)?;
    let headers = RondoHeaders::read(&parts.headers)?.of_listing()?;
    state.admit_to(&bucket, &client)?;
    let mut asked = ListingRequest::new(state, client, bucket, &query, &headers, timing.trace.clone())?;
    let (is_count, with_values) = (count::is_wanted(&query)?, query.has("values"));
    let form = if accepts_lines(&parts.headers) { LineForm::of_dump(&parts.headers) } else { LineForm::HITS };
    asked.values = with_values.then_some(form);
    asked.loads_values = with_values;
    let as_lines = accepts_lines(&parts.headers) || with_values;
    let is_watched = query.has("watch") || asked.scope.watch_id.is_some();
    let mut asked = if with_values || is_watched { asked.with_a_majority(state) } else { asked };
    // From now on the replicas note the writes, and keep them for a while after each page.
    let group = asked.scope.selection.group(&asked.bucket).map(KeyGroup::token);
    let watched = if is_watched { Some(watch::subscribe(state, &asked.bucket, group).await?) } else { None };
    // A provisional id leads to a gap. The id in a cursor may not, so its pages must be as safe as the first one was.
    let has_feed_id = asked.scope.watch_id.is_some_and(|id| WatchPosition::of_id(id).is_from_feed());
    // A follower may go on from an older id than that of its listing. So only one that asks for it gets less than a majority.
    let names_its_quorum = headers.r.or(headers.quorum).is_some() || query.has("r") || query.has("quorum");
    let is_lenient = names_its_quorum && !has_feed_id;
    if watched.as_ref().is_some_and(|watched| !(is_lenient && watched.is_provisional())) {
        asked.options = asked.options.for_follower(&state.service().bucket(&asked.bucket));
    }
    asked.scope.watch_id = asked.scope.watch_id.or(watched.as_ref().map(|watched| watched.id));
    let preferred_r = asked.options.preferred_r;
    let first = asked.first_hits(state, as_lines || is_count, timing).await?;
    if is_watched && asked.needs_a_gap(state, preferred_r, first.votes) {
        asked.scope.watch_id = Some(ID_OF_A_GAP);
    }
    let watch_id = asked.scope.watch_id;
    let (skipped, votes) = (asked.count_skipped(state, &first).await?, first.votes);
    let mut response = match as_lines {
        _ if is_count => json(&asked.count(state, first, skipped).await?).map(Either::Left),
        false => asked.json(&asked.refilled(state, first).await, skipped),
        true => {
            let (pieces, response) = stream::lines();
            if parts.method == Method::GET {
                stream::spawn(
                    pieces.clone(),
                    id,
                    asked.stream(state.clone(), first, pieces, id.to_owned(), (admitted, watched)),
                );
            }
            response
        }
    };
    add_votes(response.headers_mut(), votes);
    response.headers_mut().extend(watch_id.map(|id| (WATCH_ID, HeaderValue::from(id))));
    response.headers_mut().extend(skipped.map(|count| (SKIPPED, HeaderValue::from(count))));
    Ok(response)
}

/// Adds `Rondo-Quorum`, and for a group `Rondo-Acks`.
pub(crate) fn add_votes(headers: &mut HeaderMap, votes: Option<ListVotes>) {
    headers.insert(objects::QUORUM, objects::kind(votes.is_some_and(|votes| votes.sloppy)));
    headers.extend(votes.map(|votes| (objects::ACKS, objects::acks(votes.acks, votes.n))));
}

/// What a stream holds until it ends.
type Kept = (Permit, Option<Subscription>);

fn accepts_lines(headers: &HeaderMap) -> bool {
    content_negotiation::ranges(headers).any(|(essence, weight)| weight > 0 && essence.eq_ignore_ascii_case(NDJSON))
}

impl ListingRequest {
    /// Checks the parameters and headers. Those that a route does not support are absent.
    pub(crate) fn new(
        state: &HttpState,
        client: Client,
        bucket: String,
        query: &Query<'_>,
        headers: &RondoHeaders<'_>,
        trace: Option<Arc<Trace>>,
    ) -> Result<Self, Problem> {
        let properties = state.service().bucket(&bucket);
        let options = headers.request_options(query, &properties, state.limits())?;
        let scope = Scope::read(&bucket, &properties, query, state.service().wall_us())?;
        let limit = query.get("limit").map(limit).transpose()?;
        check_upgraded(&*state.view()?, query, "reverse")?;
        let memory = Arc::new(state.reservation(&client));
        let began = state.service().now();
        Ok(Self {
            bucket,
            scope,
            limit,
            values: None,
            options,
            trace,
            client,
            loads_values: false,
            began,
            progress: Mutex::default(),
            memory,
        })
    }

    /// Raises R to a majority, so that no acknowledged key is missing if the bucket has a lower one. A group only prefers that.
    pub(crate) fn with_a_majority(mut self, state: &HttpState) -> Self {
        let bucket = state.service().bucket(&self.bucket);
        self.options = match self.scope.selection.group_after(&self.bucket, self.scope.after.as_deref()) {
            Some(_) => self.options.preferring_a_majority(&bucket),
            None => self.options.with_a_majority(&bucket),
        };
        self
    }

    /// Maximum number of keys of the next page, after `count` keys in earlier ones.
    fn page_limit(&self, as_lines: bool, count: usize) -> usize {
        match (as_lines, self.limit) {
            (false, limit) => limit.unwrap_or(LIMIT_DEFAULT),
            (true, None) => STREAM_PAGE,
            (true, Some(limit)) => STREAM_PAGE.min(limit - count),
        }
    }

    /// Reads the first page, and records how long that took. Only this page is refused if too many wait: a stream that has
    /// begun goes on.
    pub(crate) async fn first_page(
        &mut self,
        state: &HttpState,
        as_lines: bool,
        timing: &mut RequestTiming,
    ) -> Result<ListAnswer, Problem> {
        let (began, limit) = (state.service().now(), self.page_limit(as_lines, 0));
        let deadline = began + self.options.timeout;
        self.began = began;
        let turn = state.admit(Class::Page(Work { bytes: ITEM_BYTES * limit, now: began, deadline }), &self.client)?;
        let mut request = self.request(state, self.scope.after.clone(), limit, deadline);
        self.reserve_page(state, &mut request, self.options.timeout / 2).await?;
        state.service().wait_for_page(self.options.timeout).await;
        let first = self.list_first(state, request).await;
        turn.complete(&first, state.service().now());
        timing.quorum = Some(state.service().now().saturating_sub(began));
        let first = first.map_err(|failure| failed(&failure, self.options.timeout))?;
        self.hold_page(&first, deadline.saturating_sub(state.service().now())).await?;
        self.confirmed(state, first).await
    }

    /// Lists with the preferred R, or else with that of the request. The headers tell the client what the first page has got, so
    /// the rest of the response must get no less.
    async fn list_first(&mut self, state: &HttpState, mut request: ListRequest) -> Result<ListAnswer, Failure> {
        let service = state.service();
        request.now_us = service.wall_us();
        if let Some(RequestOptions { r, quorum, timeout, .. }) = self.options.preferred() {
            let deadline = request.deadline.min(service.now() + timeout);
            let preferred = ListRequest { r, quorum, deadline, ..request.clone() };
            if let Ok(page) = service.list(preferred, self.trace.clone()).await {
                self.options = RequestOptions { r, preferred_r: None, quorum, ..self.options };
                return Ok(page);
            }
        }
        let page = service.list(request, self.trace.clone()).await?;
        self.options.preferred_r = None;
        if page.votes.is_some_and(|votes| !votes.sloppy) {
            self.options.quorum = QuorumKind::Strict;
        }
        Ok(page)
    }

    /// Whether the first page may lack an earlier write, which no watch from now on would report. With kept changes, the id of
    /// such a page is provisional, and leads to a gap anyway.
    fn needs_a_gap(&self, state: &HttpState, preferred_r: Option<ConsistencyLevel>, votes: Option<ListVotes>) -> bool {
        let bucket = state.service().bucket(&self.bucket);
        let Some(votes) = votes.filter(|_| bucket.keep_changes.is_none()) else { return false };
        let lacks_majority = preferred_r.is_some_and(|r| r != self.options.r);
        let meets_every_write = bucket.w.count(bucket.n).is_some_and(|w| votes.acks + w > votes.n);
        votes.sloppy || lacks_majority && !meets_every_write
    }

    /// Reads the page after this key, for a stream that has no limit.
    pub(crate) async fn next_page(&self, state: &HttpState, after: &str) -> Result<ListAnswer, Problem> {
        self.page(state, after, STREAM_PAGE).await
    }

    /// Reads a later page of the response. A query needs its [progress](Self::note_progress).
    async fn page(&self, state: &HttpState, after: &str, limit: usize) -> Result<ListAnswer, Problem> {
        let mut request = self.request(state, Some(after.to_owned()), limit, Now::ZERO);
        request.progress = self.progress.lock().clone();
        self.reserve_page(state, &mut request, LATER_PATIENCE).await?;
        // Otherwise streams would fill the queue that new listings wait for.
        state.service().wait_for_page(self.options.timeout).await;
        self.client.confirm(state)?;
        request.deadline = state.service().now() + self.options.timeout;
        request.now_us = state.service().wall_us();
        let page = state.service().list(request, self.trace.clone()).await;
        if matches!(page, Err(Failure::QueryTooOld)) {
            self.start_over(state);
        }

        let page = page.map_err(|failure| failed(&failure, self.options.timeout))?;
        self.hold_page(&page, LATER_PATIENCE).await?;
        self.confirmed(state, page).await
    }

    /// The keys and their order.
    pub(crate) fn selection(&self) -> &Selection {
        &self.scope.selection
    }

    fn request(&self, state: &HttpState, after: Option<String>, limit: usize, deadline: Now) -> ListRequest {
        let service = state.service();
        let bucket = service.bucket(&self.bucket);
        ListRequest {
            bucket: self.bucket.clone(),
            selection: self.scope.selection.clone(),
            only_siblings: self.scope.only_siblings,
            after,
            progress: None,
            limit,
            n: bucket.first_n(),
            r: service.level(&self.bucket, &bucket, self.options.r),
            quorum: if bucket.is_linearizable() { QuorumKind::Strict } else { self.options.quorum },
            conflict: bucket.conflict,
            now_us: service.wall_us(),
            deadline,
        }
    }

    fn json(&self, page: &ListAnswer, skipped: Option<usize>) -> Response<Body> {
        let next = page.next.as_ref().map(|key| self.cursor(key));
        let mut body = Vec::with_capacity(ITEM_BYTES * page.items.len());
        let folders = (!self.scope.selection.delimiter.is_empty()).then_some(page.folders[..].into());
        let items = page.items.iter().map(shown).collect();
        push_line(&mut body, &Page { items, folders, next, watch_id: self.watch_id(), skipped });
        let mut response = Response::new(Either::Left(Full::new(budget::until_sent(self.memory.clone(), body))));
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        response
    }

    /// Sends all pages. Each one is read while the client receives the one before. Stops when the client is gone.
    async fn stream(self, state: Arc<HttpState>, first: ListAnswer, pieces: BodySender, id: String, _kept: Kept) {
        let mut last = Vec::new();
        match self.send_pages(&state, first, &pieces).await {
            Ok(lines) => last = lines,
            Err(Stopped::Failed(problem)) => stream::push_error(&mut last, &problem, &id),
            Err(Stopped::Gone) => return,
        }
        // An error means that the client is gone.
        drop(pieces.send(budget::until_sent(self.memory, last)).await);
    }

    /// Sends all lines but the last ones, which it returns.
    async fn send_pages(
        &self,
        state: &Arc<HttpState>,
        mut page: ListAnswer,
        pieces: &BodySender,
    ) -> Result<Vec<u8>, Stopped> {
        let (mut listed, mut count) = (0, 0);
        loop {
            let (sent, mut lines) = match self.values {
                Some(form) => dump::send(state, self, &page, form, pieces).await?,
                None => (page.entries(), self.lines_of(&page)),
            };
            count += sent;

            // A hit can stop matching before its value is read. The next one takes its place, so that a top ten has ten keys.
            let is_dump = self.values.is_some() && self.scope.selection.search.is_none();
            listed += if is_dump { page.items.len() } else { sent };
            let full = self.limit.is_some_and(|limit| listed >= limit);
            let next = match page.next.take() {
                Some(next) if !full => next,
                next => {
                    let next = next.map(|key| self.cursor(&key));
                    let watch_id = self.watch_id().filter(|_| self.values.is_none());
                    push_line(&mut lines, &StreamEnd { end: true, count, next, watch_id, exact: self.exact() });
                    return Ok(lines);
                }
            };

            // The page must not outlast its reservation.
            self.note_progress(state, &page);
            drop(page);
            pieces.send(lines.into()).await.map_err(|_| Stopped::Gone)?;

            let limit = self.page_limit(true, listed);
            page = retried(|| self.page(state, &next, limit)).await.map_err(Stopped::Failed)?;
        }
    }

    fn cursor(&self, key: &str) -> String {
        self.scope.cursor(&self.bucket, key)
    }

    fn watch_id(&self) -> Option<String> {
        self.scope.watch_id.map(|id| id.to_string())
    }

    /// The lines of the keys and the folders, in the order of the listing.
    fn lines_of(&self, page: &ListAnswer) -> Vec<u8> {
        let (mut lines, mut folders) =
            (Vec::with_capacity(ITEM_BYTES * page.entries()), page.folders.iter().peekable());
        for item in &page.items {
            let is_earlier = |folder: &&String| self.scope.selection.order.compare(*folder, &item.key).is_lt();
            while let Some(folder) = folders.next_if(is_earlier) {
                push_line(&mut lines, &Folder { folder });
            }
            push_line(&mut lines, &shown(item));
        }
        folders.for_each(|folder| push_line(&mut lines, &Folder { folder }));
        lines
    }
}

fn limit(text: &str) -> Result<usize, Problem> {
    let digits = text.bytes().all(|byte| byte.is_ascii_digit());
    let limit = text.parse().ok().filter(|limit| digits && (1..=LIMIT_MAX).contains(limit));
    limit.ok_or_else(|| Problem::parameter("limit", text, "1 to 10000"))
}

fn failed(failure: &Failure, timeout: Duration) -> Problem {
    match *failure {
        Failure::Unavailable { required, acked, n, .. } => {
            let replicas = counted(required, "required replica", "required replicas");
            let detail = format!("for some keys, only {acked} of {replicas} can be reached");
            Problem::new(Kind::Unavailable, detail).counting(required, acked, n)
        }
        Failure::TimedOut { required, acked, n, .. } => {
            let after = timeout.as_millis();
            let detail = format!("after {after} ms, only {} for some keys", answered(acked, required));
            Problem::new(Kind::TimedOut, detail).counting(required, acked, n)
        }
        Failure::IndexBuilding(percent) => {
            let detail = format!("too few replicas have finished building the index; the slowest is at {percent} %");
            Problem::new(Kind::IndexBuilding, detail).member("progress", &percent)
        }
        Failure::QueryTooOld => {
            let detail =
                "too few replicas remember which keys have moved within the index since this query began; try again";
            Problem::new(Kind::Unavailable, detail)
        }
        _ => Problem::new(Kind::Refused(Reason::Queues), "too many requests in flight; the request was not started"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use http::header::ACCEPT;

    #[test]
    fn lines_are_given_to_whom_they_are_asked_by() {
        let accepts = |value: &'static str| {
            accepts_lines(&[(ACCEPT, HeaderValue::from_static(value))].into_iter().collect::<HeaderMap>())
        };
        assert!(accepts("application/x-ndjson") && accepts("text/html, Application/X-NDJSON; q=0.5"));
        assert!(!accepts("*/*") && !accepts("application/json") && !accepts("application/x-ndjson;q=0"));
    }

    #[test]
    fn limits_are_digits_in_their_range() {
        assert_eq!((limit("1").unwrap(), limit("10000").unwrap()), (1, 10_000));
        for bad in ["0", "10001", "-1", "+1", "1e3", "x", "99999999999999999999"] {
            assert_eq!(limit(bad).unwrap_err().kind(), Kind::BadParameter, "{bad}");
        }
    }
}
