//! `GET /v1/kv/{bucket}`: lists the keys of a bucket, or queries one of its indexes.
//!
//! The coordinator delivers keys a *page* at a time. The response takes one of three forms:
//!
//! - One page as JSON, with a cursor for the next page. This is the default.
//! - A *stream* of all pages as newline-delimited JSON, if the client accepts that type or asks for `values=true`.
//! - The number of keys, with `count=true`.
//!
//! The first page is always read before the response begins, so it decides the status and the headers.
//!
//! This file checks the request and chooses the form. `scope` and `search` parse the parameters, `pages` reads the
//! pages, and `response` renders them. `watched` handles `watch=true`, and `hits` the extra steps of an index query.
//! Bulk deletes use a [`ListingRequest`] too, to find their keys.
//!
//! With `watch=true`, the response also has a *watch id*. A client lists the bucket, and then starts a watch from that
//! id, which reports every write that the listing may have missed. If the node cannot promise that, it gives an id from
//! which the watch begins with a gap event.

mod count;
mod hits;
pub(super) mod memory;
mod pages;
mod response;
mod scope;
mod search;
mod watched;

use std::sync::Arc;

use http::{HeaderMap, HeaderName, HeaderValue, Method, Response};
use http_body_util::Either;
use parking_lot::Mutex;
use rondo_coordinator::{ListVotes, Now, QueryProgress, Trace};
use rondo_server::Reservation;
use rondo_storage::store::Selection;

use crate::auth::access::Client;
use crate::problem::Problem;
use crate::request::params::{self, RequestOptions, RondoHeaders};
use crate::request::query::{Query, SupportedParams};
use crate::request::{content_negotiation, path};
use crate::router::{Body, json};
use crate::routes::Call;
use crate::routes::bulk::dump::LineForm;
use crate::routes::bulk::stream::{self, NDJSON};
use crate::routes::kv::objects;
use crate::state::HttpState;
pub(super) use pages::Paging;
use response::StreamGuards;
use scope::ListingScope;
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
const LIMIT_MAX: usize = 10_000;
/// The usual size of one key's entry in the response.
const ITEM_BYTES: usize = 128;

/// A checked listing: the options and the state that all its pages share.
pub(crate) struct ListingRequest {
    pub(crate) bucket: String,
    /// Which keys are listed, the position after which the listing begins, and the watch id.
    scope: ListingScope,
    /// The `limit` parameter: the maximum number of keys in the whole response.
    limit: Option<usize>,
    /// Set if the response is a stream that includes the values. It says how the lines show them.
    values: Option<LineForm>,
    pub(crate) options: RequestOptions,
    /// The trace that every page's requests carry to the other nodes.
    pub(crate) trace: Option<Arc<Trace>>,
    pub(crate) client: Client,
    /// Whether the request goes on to read or delete the values of the keys, and so needs memory for them.
    pub(crate) loads_values: bool,
    /// A time before the first page was requested.
    began: Now,
    /// The keys that an index query has returned in earlier pages, so that a key whose value changes is not repeated.
    progress: Mutex<Option<Arc<QueryProgress>>>,
    /// The memory reserved for the current page.
    memory: Arc<Reservation>,
}

/// Handles a listing or an index query.
pub(crate) async fn answer(call: Call<'_>) -> Result<Response<Body>, Problem> {
    let Call { state, parts, rest, id, timing, permit, .. } = call;
    let bucket = path::bucket(rest)?;
    let client = Client::of(&parts.extensions);
    // A stream outlives this handler, so it takes over the request's admission permit.
    let admitted = std::mem::take(permit);

    let query = Query::parse(parts.uri.query(), &PARAMS)?;
    params::refuse_metadata(&parts.headers)?;
    let headers = RondoHeaders::read(&parts.headers)?.of_listing()?;
    // Counts the request towards the bucket's rate limits, which may refuse it.
    state.admit_to(&bucket, &client)?;
    let mut listing = ListingRequest::new(state, client, bucket, &query, &headers, timing.trace.clone())?;

    let is_count = count::is_wanted(&query)?;
    let with_values = query.has("values");
    let accepts_ndjson = accepts_lines(&parts.headers);
    let is_stream = accepts_ndjson || with_values;
    // The cursor of a watched listing carries its watch id, so later pages are watched too.
    let is_watched = query.has("watch") || listing.scope.watch_id.is_some();

    if with_values {
        // By default, the lines of a dump have the exact bytes of the values. `HITS` is the form for search results:
        // readable values, with the ETag and the context that a client needs to update them.
        let form = if accepts_ndjson { LineForm::of_dump(&parts.headers) } else { LineForm::HITS };
        listing.values = Some(form);
        listing.loads_values = true;
    }
    // A dump or a watched copy must not miss an acknowledged key.
    if with_values || is_watched {
        listing = listing.with_a_majority(state);
    }
    let subscription = if is_watched { Some(listing.prepare_watch(state, &query, &headers).await?) } else { None };

    // For a group, `with_a_majority` has only made the majority the `preferred_r`, which the first page tries before it
    // falls back to the request's own R. Reading that page clears the field, so it is saved for the check below.
    let preferred_r = listing.options.preferred_r;
    let paging = if is_stream || is_count { Paging::AllPages } else { Paging::OnePage };
    // A query is retried here while its index is being built.
    let first = listing.first_page_once_indexed(state, paging, timing).await?;

    // The quorum behind the page: how many nodes have responded, and whether one was a fallback.
    let votes = first.votes;
    if is_watched {
        // If the first page has had to do with too few replicas, it may lack an earlier write that no watch would
        // report. This then replaces the watch id with one that leads to a gap.
        listing.force_gap_if_incomplete(state, preferred_r, votes);
    }
    let watch_id = listing.scope.watch_id;
    // An index leaves out keys that exceed its limits. The response to a query says how many there are.
    let skipped = listing.count_skipped(state, &first).await?;

    let mut response = if is_count {
        let count = listing.count(state, first, skipped).await?;
        json(&count).map(Either::Left)
    } else if is_stream {
        let (pieces, response) = stream::lines();

        // A HEAD request gets only the headers.
        if parts.method == Method::GET {
            let guards = StreamGuards { _admitted: admitted, _subscription: subscription };
            stream::spawn(pieces.clone(), id, listing.stream(state.clone(), first, pieces, id.to_owned(), guards));
        }
        response
    } else {
        // A query in a linearizable bucket can lose keys that turn out not to match. Later keys take their place.
        let page = listing.topped_up(state, first).await;
        listing.page_response(&page, skipped)
    };

    add_votes(response.headers_mut(), votes);
    if let Some(watch_id) = watch_id {
        response.headers_mut().insert(WATCH_ID, HeaderValue::from(watch_id));
    }
    if let Some(skipped) = skipped {
        response.headers_mut().insert(SKIPPED, HeaderValue::from(skipped));
    }
    Ok(response)
}

/// Adds the headers `Rondo-Quorum` and, if there are `votes`, `Rondo-Acks`. `votes` counts the nodes that have
/// responded, and only the listing of a group has it.
pub(crate) fn add_votes(headers: &mut HeaderMap, votes: Option<ListVotes>) {
    let is_sloppy = votes.is_some_and(|votes| votes.sloppy);
    headers.insert(objects::QUORUM, objects::quorum_kind_header(is_sloppy));

    if let Some(votes) = votes {
        headers.insert(objects::ACKS, objects::acks(votes.acks, votes.n));
    }
}

/// Whether the `Accept` header names newline-delimited JSON. A wildcard does not count.
fn accepts_lines(headers: &HeaderMap) -> bool {
    content_negotiation::ranges(headers).any(|(essence, weight)| weight > 0 && essence.eq_ignore_ascii_case(NDJSON))
}

impl ListingRequest {
    /// Checks the parameters and headers. The caller has already refused those that its route does not support.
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
        let scope = ListingScope::read(&bucket, &properties, query, state.service().wall_us())?;
        let limit = query.get("limit").map(parse_limit).transpose()?;
        // Refuses `reverse` while the cluster may have members that are too old to list in reverse.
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

    /// Raises R to a majority, so that no acknowledged key is missing even if the bucket has a lower R.
    ///
    /// The listing of a group must be as available as a GET. So it tries a majority, and falls back to its own R.
    pub(crate) fn with_a_majority(mut self, state: &HttpState) -> Self {
        let bucket = state.service().bucket(&self.bucket);
        self.options = match self.scope.selection.group_after(&self.bucket, self.scope.after.as_deref()) {
            Some(_) => self.options.preferring_a_majority(&bucket),
            None => self.options.with_a_majority(&bucket),
        };
        self
    }

    /// Which keys are listed, and in which order.
    pub(crate) fn selection(&self) -> &Selection {
        &self.scope.selection
    }

    /// The cursor with which a client continues after this key.
    fn cursor(&self, key: &str) -> String {
        self.scope.cursor(&self.bucket, key)
    }
}

fn parse_limit(text: &str) -> Result<usize, Problem> {
    // `parse` alone would accept a leading plus sign.
    let has_only_digits = text.bytes().all(|byte| byte.is_ascii_digit());

    match text.parse() {
        Ok(limit @ 1..=LIMIT_MAX) if has_only_digits => Ok(limit),
        _ => Err(Problem::parameter("limit", text, "1 to 10000")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::problem::Kind;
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
        assert_eq!((parse_limit("1").unwrap(), parse_limit("10000").unwrap()), (1, 10_000));
        for bad in ["0", "10001", "-1", "+1", "1e3", "x", "99999999999999999999"] {
            assert_eq!(parse_limit(bad).unwrap_err().kind(), Kind::BadParameter, "{bad}");
        }
    }
}
