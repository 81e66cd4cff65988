//! `DELETE /v1/kv/{bucket}?prefix=P` or `?all=true`: deletes all keys that a listing would show.
//!
//! The node lists the keys page by page, and deletes each as a single DELETE would, several at a time. This is not
//! atomic: it stops at the first error, or when the client disconnects, and the keys deleted so far stay deleted.
//!
//! The HTTP status is 200 if the first page could be listed. The body is a stream of [progress lines](Progress), which
//! ends with an `end` line or an error.

mod record;

use std::sync::Arc;
use std::time::Duration;

use http::Response;
use rondo_coordinator::{Bucket, ListAnswer, ListItem, Outcome, Trace};
use rondo_server::Reservation;
use rondo_server::panics::contained;
use rondo_storage::Key;
use serde::Serialize;
use tokio::sync::mpsc::error::TrySendError;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};

use crate::admission::{Class, Permit};
use crate::auth::access::Client;
use crate::mistake::{Mistake, Warning};
use crate::problem::{Kind, Problem};
use crate::request::params::{self, RequestOptions, RondoHeaders};
use crate::request::path;
use crate::request::query::{Query, SupportedParams};
use crate::request::retry::retried;
use crate::router::Body;
use crate::routes::Call;
use crate::routes::bulk::listing::memory::value_memory;
use crate::routes::bulk::listing::{ListingRequest, Paging, add_votes};
use crate::routes::bulk::stream::{self, BodySender, StopReason, push_line};
use crate::routes::kv::objects::ObjectRequest;
use crate::routes::kv::operation::{Operation, Write};
use crate::routes::kv::write;
use crate::state::HttpState;
use crate::telemetry::request_timing::RequestTiming;
use record::DeleteRecord;

const PARAMS: SupportedParams =
    SupportedParams { values: &["prefix", "after", "end", "r", "w", "quorum", "timeout"], flags: &["all"] };
/// The maximum number of deletes that one request runs at a time.
const CONCURRENT_MAX: usize = 64;
/// The response gets a progress line after this many deletes or after [`LINE_INTERVAL`], whichever comes first.
const LINE_KEYS: usize = 1_000;
const LINE_INTERVAL: Duration = Duration::from_secs(1);

/// A line of the response. Only the last one has `end`.
#[derive(Serialize)]
struct Progress {
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    end: bool,
    deleted: usize,
    /// `sloppy`, once a fallback has counted towards a quorum.
    #[serde(skip_serializing_if = "Option::is_none")]
    quorum: Option<&'static str>,
}

/// A bulk delete in progress.
struct BulkDelete {
    state: Arc<HttpState>,
    listing: ListingRequest,
    /// The quorums and the timeout of each delete, as the client has requested them. `listing.options` cannot serve,
    /// because the listing adjusts its own R and quorum to what its first page has reached.
    options: RequestOptions,
    /// Sends the body of the response, a piece at a time.
    pieces: BodySender,
    deleted: usize,
    is_sloppy: bool,
    /// The number of deleted keys in the last progress line.
    reported: usize,
    next_line_at: Instant,
}

/// Checks the request and lists the first page. The deletes run in a task of their own, while the response is sent.
pub(crate) async fn answer(call: Call<'_>) -> Result<Response<Body>, Problem> {
    let Call { state, parts, rest, id, timing, permit, .. } = call;
    let bucket = path::bucket(rest)?;
    let client = Client::of(&parts.extensions);
    // The deletes run after the handler has returned, so their task takes over the request's admission permit.
    let admitted = std::mem::take(permit);

    let query = Query::parse(parts.uri.query(), &PARAMS)?;
    let warning = check_prefix(&query, &state.service().bucket(&bucket))?;
    refuse_empty_after(&query)?;
    params::refuse_metadata(&parts.headers)?;
    let headers = RondoHeaders::read(&parts.headers)?.of_many_keys()?;
    // Checks that the bucket can serve requests, and counts this one towards its rate limits.
    state.admit_to(&bucket, &client)?;

    // This writes who deleted which keys to the audit log and the event history.
    let record = DeleteRecord::new(&parts.extensions, id, &bucket, &query);
    let listing = ListingRequest::new(state, client, bucket, &query, &headers, timing.trace.clone())?;
    // List from a majority, so that no acknowledged key is missed. With `loads_values`, each page also reserves the
    // memory to delete its largest value.
    let mut listing = listing.with_a_majority(state);
    listing.loads_values = true;
    let options = listing.options;

    let first = listing.first_page(state, Paging::AllPages, timing).await;
    let first = first.map_err(|problem| problem.outcome(Outcome::NotApplied))?;

    let (pieces, mut response) = stream::lines();
    // `votes` says how many replicas have answered, and whether a fallback was among them. It is `None` unless the keys
    // are one group of a grouped bucket.
    add_votes(response.headers_mut(), first.votes);
    if let Some(warning) = warning {
        warning.add_to(response.headers_mut());
    }

    let bulk_delete = BulkDelete {
        state: state.clone(),
        listing,
        options,
        pieces,
        deleted: 0,
        is_sloppy: first.votes.is_some_and(|votes| votes.sloppy),
        reported: 0,
        next_line_at: Instant::now() + LINE_INTERVAL,
    };
    stream::spawn(bulk_delete.pieces.clone(), id, bulk_delete.run(first, record, id.to_owned(), admitted));
    Ok(response)
}

/// Requires either `prefix` or `all`. An empty prefix matches every key and is probably a mistake, so it gets a
/// warning, or an error if the bucket has the property `strict`.
fn check_prefix(query: &Query<'_>, bucket: &Bucket) -> Result<Option<Warning>, Problem> {
    // Unlike `Query::get`, this also finds an empty prefix.
    let prefix = query.all("prefix").next();

    match (prefix, query.has("all")) {
        (Some(prefix), true) => Err(Problem::parameter("prefix", prefix, "prefix or all, not both")),
        // Other flags need no value, but `all=$UNSET` in a script must not delete anything.
        (None, true) if query.get("all") == Some("") => Err(Problem::parameter("all", "", "true or false")),
        (Some(""), false) => Mistake::EmptyPrefix.check(bucket).map(Some),
        (Some(_), false) | (None, true) => Ok(None),
        (None, false) => {
            let detail = "prefix is missing: this path names a bucket. Add /KEY to delete one key, ?prefix=TEXT for many, \
                          or ?all=true for all";
            Err(Problem::new(Kind::BadParameter, detail).naming("prefix", "").allowing("a prefix, or all=true"))
        }
    }
}

/// Refuses `after=` without a value, so that an empty variable in a script does not widen the range.
fn refuse_empty_after(query: &Query<'_>) -> Result<(), Problem> {
    if query.has("after") && query.get("after").is_none() {
        return Err(Problem::parameter("after", "", "a key that begins with the prefix"));
    }
    Ok(())
}

impl BulkDelete {
    /// Deletes all keys, records the result, and ends the response. Stops when the client is gone.
    async fn run(mut self, first: ListAnswer, record: DeleteRecord, request_id: String, _admitted: Permit) {
        let has_several_pages = first.next.is_some();
        if has_several_pages {
            record.begin(&self.state);
        }

        let result = self.delete_all(first).await;

        let status = match &result {
            Ok(()) => Some(200),
            Err(StopReason::Failed(problem)) => Some(problem.kind().status().as_u16()),
            Err(StopReason::Gone) => None,
        };
        record.end(&self.state, self.deleted as u64, status);

        let mut last_lines = Vec::new();
        match result {
            Ok(()) => push_line(&mut last_lines, &Progress { end: true, ..self.progress() }),
            Err(StopReason::Failed(problem)) => {
                push_line(&mut last_lines, &self.progress());
                stream::push_error(&mut last_lines, &problem, &request_id);
            }
            Err(StopReason::Gone) => return,
        }

        // An error means that the client is gone.
        drop(self.pieces.send(last_lines.into()).await);
    }

    async fn delete_all(&mut self, mut page: ListAnswer) -> Result<(), StopReason> {
        loop {
            self.delete_page(page.items).await?;

            let Some(after) = page.next else { return Ok(()) };
            page = retried(|| self.listing.next_page(&self.state, &after)).await.map_err(StopReason::Failed)?;
        }
    }

    /// Deletes these keys, several at a time.
    async fn delete_page(&mut self, items: Vec<ListItem>) -> Result<(), StopReason> {
        let mut items = items.into_iter().peekable();
        let mut running = JoinSet::new();

        loop {
            // Start as many deletes as the limit and the memory budget allow. If none is running, `reserve_value`
            // always succeeds, because the page has reserved memory for one value.
            while running.len() < CONCURRENT_MAX
                && let Some(item) = items.peek()
                && let Some(memory) = self.listing.reserve_value(&self.state, value_memory(item) as u64, running.len())
            {
                let ListingRequest { bucket, client, trace, .. } = &self.listing;
                let key = Key::new(bucket, &item.key).map_err(|error| StopReason::Failed(path::refused(error)))?;
                let delete = delete(self.state.clone(), client.clone(), key, self.options, trace.clone(), memory);
                running.spawn(rondo_host::task(contained("a delete", delete)));
                items.next();
            }

            // Wait until one of them ends, or a progress line is due.
            match timeout_at(self.next_line_at, running.join_next()).await {
                // No delete is running, so no key was left to start.
                Ok(None) => return Ok(()),
                Ok(Some(joined)) => {
                    // `contained` has turned a panic of the delete into an `Err`.
                    let ended = joined.expect("a delete is contained and not cancelled");
                    let result = ended.unwrap_or_else(|panicked| Err(panicked.into()));
                    let was_sloppy = result.map_err(StopReason::Failed)?;
                    self.is_sloppy |= was_sloppy;
                    self.deleted += 1;
                }
                Err(_line_is_due) => {}
            }

            self.report_if_due()?;
        }
    }

    fn progress(&self) -> Progress {
        Progress { end: false, deleted: self.deleted, quorum: self.is_sloppy.then_some("sloppy") }
    }

    /// Sends a progress line if it is time for one.
    fn report_if_due(&mut self) -> Result<(), StopReason> {
        let is_due = self.deleted >= self.reported + LINE_KEYS || Instant::now() >= self.next_line_at;
        if !is_due {
            return Ok(());
        }
        self.reported = self.deleted;
        self.next_line_at = Instant::now() + LINE_INTERVAL;

        let mut line = Vec::new();
        push_line(&mut line, &self.progress());

        // If the client has not taken the previous line, this one is dropped, so that the deletes are not delayed.
        match self.pieces.try_send(line.into()) {
            Ok(()) | Err(TrySendError::Full(_)) => Ok(()),
            Err(TrySendError::Closed(_)) => Err(StopReason::Gone),
        }
    }
}

/// Deletes the key like a DELETE without a context, and returns whether the quorum was sloppy. A failed delete is
/// retried, because a second one has the same effect.
async fn delete(
    state: Arc<HttpState>,
    client: Client,
    key: Key,
    options: RequestOptions,
    trace: Option<Arc<Trace>>,
    _memory: Reservation,
) -> Result<bool, Problem> {
    retried(|| async {
        // At a rate limit of the bucket or the access token, this waits instead of failing.
        let request = ObjectRequest::for_bulk_request(&state, &client, key.clone(), options).await?;
        let _admitted = state.admit(Class::Request, &client)?;

        // `None`: the delete has no condition.
        let removal = Write::new(&state, &request, Operation::Delete, None)?;
        let mut timing = RequestTiming::of(trace.clone());
        let written = write::carry_out(&state, removal, &mut timing).await?;
        Ok(written.answer.sloppy)
    })
    .await
}
