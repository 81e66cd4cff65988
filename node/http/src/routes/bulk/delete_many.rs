//! `DELETE /v1/kv/{bucket}?prefix=P` or `?all=true`: deletes all keys that a listing would show.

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
use crate::routes::bulk::listing::{ListingRequest, add_votes};
use crate::routes::bulk::stream::{self, BodySender, Stopped, push_line};
use crate::routes::kv::objects::ObjectRequest;
use crate::routes::kv::operation::{Operation, Write};
use crate::routes::kv::write;
use crate::state::HttpState;
use crate::telemetry::request_timing::RequestTiming;
use record::Record;

const PARAMS: SupportedParams =
    SupportedParams { values: &["prefix", "after", "end", "r", "w", "quorum", "timeout"], flags: &["all"] };
/// Maximum number of deletes of one request in progress.
const CONCURRENT_MAX: usize = 64;
/// The response gets a line after this many deletes, and after this time.
const LINE_KEYS: usize = 1_000;
const LINE_INTERVAL: Duration = Duration::from_secs(1);

/// A line of the response. Only the last one has `end`.
#[derive(Serialize)]
struct Progress {
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    end: bool,
    deleted: usize,
    /// `sloppy`, once a fallback has counted.
    #[serde(skip_serializing_if = "Option::is_none")]
    quorum: Option<&'static str>,
}

/// A request in progress.
struct Deletes {
    state: Arc<HttpState>,
    listing: ListingRequest,
    /// The options of each delete. The listing has narrowed its own.
    options: RequestOptions,
    pieces: BodySender,
    deleted: usize,
    is_sloppy: bool,
    /// Number of deleted keys in the last line.
    reported: usize,
    next_line: Instant,
}

/// The first page of keys decides the status. Everything else is in the lines of the response.
pub(crate) async fn answer(call: Call<'_>) -> Result<Response<Body>, Problem> {
    let Call { state, parts, rest, id, timing, permit, .. } = call;
    let (bucket, client, admitted) = (path::bucket(rest)?, Client::of(&parts.extensions), std::mem::take(permit));
    let query = Query::parse(parts.uri.query(), &PARAMS)?;
    let warning = check_prefix(&query, &state.service().bucket(&bucket))?;
    // An empty variable in a script must not widen the range.
    if query.has("after") && query.get("after").is_none() {
        return Err(Problem::parameter("after", "", "a key that begins with the prefix"));
    }
    params::refuse_metadata(&parts.headers)?;
    let headers = RondoHeaders::read(&parts.headers)?.of_many_keys()?;
    state.admit_to(&bucket, &client)?;
    let record = Record::new(&parts.extensions, id, &bucket, &query);
    let listing = ListingRequest::new(state, client, bucket, &query, &headers, timing.trace.clone())?;
    let mut listing = listing.with_a_majority(state);
    listing.loads_values = true;
    let options = listing.options;
    let first =
        listing.first_page(state, true, timing).await.map_err(|problem| problem.outcome(Outcome::NotApplied))?;
    let (pieces, mut response) = stream::lines();
    add_votes(response.headers_mut(), first.votes);
    if let Some(warning) = warning {
        warning.add_to(response.headers_mut());
    }
    let is_sloppy = first.votes.is_some_and(|votes| votes.sloppy);
    let next_line = Instant::now() + LINE_INTERVAL;
    let deletes =
        Deletes { state: state.clone(), listing, options, pieces, deleted: 0, is_sloppy, reported: 0, next_line };
    stream::spawn(deletes.pieces.clone(), id, deletes.run(first, record, id.to_owned(), admitted));
    Ok(response)
}

/// Requires either a prefix or `all`.
fn check_prefix(query: &Query<'_>, bucket: &Bucket) -> Result<Option<Warning>, Problem> {
    match (query.all("prefix").next(), query.has("all")) {
        (Some(prefix), true) => Err(Problem::parameter("prefix", prefix, "prefix or all, not both")),
        // Other flags need no value, but `all=$UNSET` must not delete anything.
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

impl Deletes {
    /// Deletes page after page. Stops when the client is gone.
    async fn run(mut self, first: ListAnswer, record: Record, id: String, _admitted: Permit) {
        if first.next.is_some() {
            record.begin(&self.state);
        }
        let result = self.delete_all(first).await;
        let status = match &result {
            Ok(()) => Some(200),
            Err(Stopped::Failed(problem)) => Some(problem.kind().status().as_u16()),
            Err(Stopped::Gone) => None,
        };
        record.end(&self.state, self.deleted as u64, status);
        let mut line = Vec::new();
        match result {
            Ok(()) => push_line(&mut line, &Progress { end: true, ..self.progress() }),
            Err(Stopped::Failed(problem)) => {
                push_line(&mut line, &self.progress());
                stream::push_error(&mut line, &problem, &id);
            }
            Err(Stopped::Gone) => return,
        }
        // An error means that the client is gone.
        drop(self.pieces.send(line.into()).await);
    }

    async fn delete_all(&mut self, mut page: ListAnswer) -> Result<(), Stopped> {
        loop {
            self.delete_page(page.items).await?;
            let Some(next) = page.next else { return Ok(()) };
            page = retried(|| self.listing.next_page(&self.state, &next)).await.map_err(Stopped::Failed)?;
        }
    }

    /// Deletes these keys, several at a time.
    async fn delete_page(&mut self, items: Vec<ListItem>) -> Result<(), Stopped> {
        let (mut items, mut running) = (items.into_iter().peekable(), JoinSet::new());
        loop {
            while running.len() < CONCURRENT_MAX
                && let Some(item @ ListItem { key, .. }) = items.peek()
                && let Some(memory) = self.listing.reserve_value(&self.state, value_memory(item) as u64, running.len())
            {
                let key = Key::new(&self.listing.bucket, key).map_err(|e| Stopped::Failed(path::refused(e)))?;
                let ListingRequest { client, trace, .. } = &self.listing;
                let delete = delete(self.state.clone(), client.clone(), key, self.options, trace.clone(), memory);
                running.spawn(rondo_host::task(contained("a delete", delete)));
                items.next();
            }
            match timeout_at(self.next_line, running.join_next()).await {
                Ok(None) => return Ok(()),
                Ok(Some(ended)) => {
                    let ended = ended.expect("a delete is contained and not cancelled");
                    self.is_sloppy |= ended.unwrap_or_else(|panicked| Err(panicked.into())).map_err(Stopped::Failed)?;
                    self.deleted += 1;
                }
                // It is time for a line.
                Err(_) => {}
            }
            self.report()?;
        }
    }

    fn progress(&self) -> Progress {
        Progress { end: false, deleted: self.deleted, quorum: self.is_sloppy.then_some("sloppy") }
    }

    /// Sends a line if it is time for one. A client that has not taken the last line does not delay the deletes.
    fn report(&mut self) -> Result<(), Stopped> {
        if self.deleted < self.reported + LINE_KEYS && Instant::now() < self.next_line {
            return Ok(());
        }
        (self.reported, self.next_line) = (self.deleted, Instant::now() + LINE_INTERVAL);
        let mut line = Vec::new();
        push_line(&mut line, &self.progress());
        match self.pieces.try_send(line.into()) {
            Err(TrySendError::Closed(_)) => Err(Stopped::Gone),
            Ok(()) | Err(TrySendError::Full(_)) => Ok(()),
        }
    }
}

/// Deletes everything that was acknowledged for the key. A repeated delete has the same effect. Returns whether it was sloppy.
async fn delete(
    state: Arc<HttpState>,
    client: Client,
    key: Key,
    options: RequestOptions,
    trace: Option<Arc<Trace>>,
    _memory: Reservation,
) -> Result<bool, Problem> {
    retried(|| async {
        let asked = ObjectRequest::of_many(&state, &client, key.clone(), options).await?;
        let _admitted = state.admit(Class::Request, &client)?;
        let removal = Write::new(&state, &asked, Operation::Delete, None)?;
        write::carry_out(&state, removal, &mut RequestTiming::of(trace.clone())).await.map(|it| it.answer.sloppy)
    })
    .await
}
