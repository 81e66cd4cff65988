//! Reads the pages of a listing from the coordinator. A *page* is a run of consecutive keys.
//!
//! Each page takes the same steps:
//!
//! 1. `reserve_page` reserves memory by an estimate.
//! 2. `wait_for_page` waits until the node has the capacity to read another page.
//! 3. The coordinator lists the keys.
//! 4. `resize_to_page` corrects the reservation to the page's real size.
//! 5. In an index query of a linearizable bucket, `with_unsettled_hits_confirmed` reads each key on which the replicas
//!    differ, and keeps it in the page only if it still matches. Other pages pass unchanged.
//!
//! The first page is read before the response begins, and is refused if the node is overloaded. Later pages are not,
//! and wait longer for memory, because a response that has begun should not fail.
//!
//! The listing of a group may have a *preferred R*. For example, with N=3 and R=1, its first page tries to reach two
//! replicas, and settles for one if that fails. Later pages use the R with which the first has succeeded.

use std::time::Duration;

use rondo_coordinator::{Failure, ListAnswer, ListRequest, Now, QuorumKind};
use rondo_text::counted;

use super::memory::LATER_PAGE_WAIT;
use super::{ITEM_BYTES, ListingRequest};
use crate::admission::backlog::RequestWork;
use crate::admission::{Class, Reason};
use crate::problem::{Kind, Problem};
use crate::request::params::RequestOptions;
use crate::routes::kv::objects::answered;
use crate::state::HttpState;
use crate::telemetry::request_timing::RequestTiming;

/// The number of keys in a single page if the client sends no `limit`.
const LIMIT_DEFAULT: usize = 100;
/// The number of keys that a request for all pages reads and holds at a time.
const STREAM_PAGE: usize = 1_000;

/// How many pages a request reads.
#[derive(Clone, Copy)]
pub(crate) enum Paging {
    /// The client gets one page, and a cursor for the next.
    OnePage,
    /// The node goes through all pages itself: for a stream, a count or a bulk delete.
    AllPages,
}

impl ListingRequest {
    /// The maximum number of keys in the next page, after `count` keys in earlier ones.
    pub(super) fn page_limit(&self, paging: Paging, count: usize) -> usize {
        match (paging, self.limit) {
            (Paging::OnePage, limit) => limit.unwrap_or(LIMIT_DEFAULT),
            (Paging::AllPages, None) => STREAM_PAGE,
            (Paging::AllPages, Some(limit)) => STREAM_PAGE.min(limit - count),
        }
    }

    /// Reads the first page, and records how long that took. Returns a 429 if too many requests are waiting.
    pub(crate) async fn first_page(
        &mut self,
        state: &HttpState,
        paging: Paging,
        timing: &mut RequestTiming,
    ) -> Result<ListAnswer, Problem> {
        let began = state.service().now();
        let deadline = began + self.options.timeout;
        let limit = self.page_limit(paging, 0);
        self.began = began;

        let work = RequestWork { bytes: ITEM_BYTES * limit, now: began, deadline };
        // `admit` refuses the request if the node is overloaded. Otherwise the page counts as work in progress until
        // `turn.complete`.
        let turn = state.admit(Class::Page(work), &self.client)?;
        let mut request = self.list_request(state, self.scope.after.clone(), limit, deadline);
        self.reserve_page(state, &mut request, self.options.timeout / 2).await?;
        state.service().wait_for_page(self.options.timeout).await;

        let listed = self.list_first(state, request).await;
        turn.complete(&listed, state.service().now());
        timing.quorum = Some(state.service().now().saturating_sub(began));
        let page = listed.map_err(|failure| problem_of(&failure, self.options.timeout))?;

        let time_left = deadline.saturating_sub(state.service().now());
        self.resize_to_page(&page, time_left).await?;
        self.with_unsettled_hits_confirmed(state, page).await
    }

    /// Lists the first page with the preferred R if there is one and it can be met, and otherwise with the request's R.
    ///
    /// The response's headers tell the client which quorum the first page has reached, so later pages must reach no
    /// less. This therefore fixes the options for the rest of the response.
    async fn list_first(&mut self, state: &HttpState, mut request: ListRequest) -> Result<ListAnswer, Failure> {
        let service = state.service();
        request.now_us = service.wall_us();

        // The preferred attempt uses a strict quorum, and only a quarter of the timeout, which leaves time for the
        // second attempt.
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
        // `votes` says which replicas have responded, and only the listing of a group has it. If the first page has
        // needed no fallback node, later pages may not use one either.
        if page.votes.is_some_and(|votes| !votes.sloppy) {
            self.options.quorum = QuorumKind::Strict;
        }
        Ok(page)
    }

    /// Reads the page after this key, for a request that has no limit.
    pub(crate) async fn next_page(&self, state: &HttpState, after: &str) -> Result<ListAnswer, Problem> {
        self.later_page(state, after, STREAM_PAGE).await
    }

    /// Reads any page but the first.
    ///
    /// A write can move a key within an index while a query runs, so that the query would meet it twice or never. To
    /// prevent that, each request carries the query's *progress*, its record of the earlier pages. For an index query,
    /// the caller must therefore first pass the previous page to [`Self::note_progress`].
    pub(super) async fn later_page(&self, state: &HttpState, after: &str, limit: usize) -> Result<ListAnswer, Problem> {
        // `Now::ZERO` is a placeholder for the deadline, which is set below.
        let mut request = self.list_request(state, Some(after.to_owned()), limit, Now::ZERO);
        request.progress = self.progress.lock().clone();
        self.reserve_page(state, &mut request, LATER_PAGE_WAIT).await?;

        // Later pages wait for capacity too. Otherwise long streams would use all of it, and starve new listings.
        state.service().wait_for_page(self.options.timeout).await;

        // The access token may have been revoked since the response began.
        self.client.confirm(state)?;

        // The page's timeout starts only now, after the waits.
        request.deadline = state.service().now() + self.options.timeout;
        request.now_us = state.service().wall_us();
        let listed = state.service().list(request, self.trace.clone()).await;
        if matches!(listed, Err(Failure::QueryTooOld)) {
            // The replicas track moved keys only for a while, and this query began too long ago. Clear its progress, so
            // that the caller's retry of this page can succeed. The response is then marked as inexact: it may repeat
            // or miss a key.
            self.start_over(state);
        }

        let page = listed.map_err(|failure| problem_of(&failure, self.options.timeout))?;
        self.resize_to_page(&page, LATER_PAGE_WAIT).await?;
        self.with_unsettled_hits_confirmed(state, page).await
    }

    /// The coordinator's request for one page.
    pub(super) fn list_request(
        &self,
        state: &HttpState,
        after: Option<String>,
        limit: usize,
        deadline: Now,
    ) -> ListRequest {
        let service = state.service();
        let bucket = service.bucket(&self.bucket);

        ListRequest {
            bucket: self.bucket.clone(),
            selection: self.scope.selection.clone(),
            only_siblings: self.scope.only_siblings,
            after,
            progress: None,
            limit,
            // A bucket's N can be changed. Requests carry its original N, from which the topology derives the current
            // N.
            n: bucket.first_n(),
            r: service.level(&self.bucket, &bucket, self.options.r),
            quorum: if bucket.is_linearizable() { QuorumKind::Strict } else { self.options.quorum },
            conflict: bucket.conflict,
            now_us: service.wall_us(),
            deadline,
        }
    }
}

/// The error response for a page that the coordinator could not list.
pub(super) fn problem_of(failure: &Failure, timeout: Duration) -> Problem {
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
