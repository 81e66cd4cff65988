//! The steps that a query of a secondary index takes beyond those of a plain listing. A key that matches is a *hit*.
//!
//! - If the index is still being built, the query waits a little for it.
//! - In a linearizable bucket, a hit on which the replicas differ is confirmed by reading its register.
//! - A key moves within the index when its value changes, so a response of several pages could show it twice or miss
//!   it. The query therefore remembers the hits so far, its *progress*, and passes them to the coordinator with each
//!   later page.
//! - An index *skips* keys that exceed its limits. The query counts them, so that the client knows.
//!
//! The coordinator delivers hits a *page* at a time, ordered by their *position* in the index. `page.next` is the
//! position after which the next page begins, and `scope.selection.search` is the query, or `None` in a plain listing.
//!
//! For example, a client wants the top 10 scores in a linearizable bucket:
//!
//! 1. One replica reports Ann with 90, and another with 20. The coordinator cannot tell which holds. It puts her into
//!    the page with the 90, and marks the hit as *unsettled*.
//! 2. `with_unsettled_hits_confirmed` reads her register, and finds 20. That is beyond the end of the page.
//! 3. The page has 9 hits left, so `topped_up` fetches one more.

use std::sync::Arc;
use std::time::Duration;

use rondo_backoff::Backoff;
use rondo_coordinator::{ListAnswer, ListRequest, Now, QueryProgress};
use rondo_server::aside;
use rondo_storage::Key;
use tokio::time::timeout;

use super::pages::problem_of;
use super::{ListingRequest, Paging};
use crate::problem::{Kind, Problem};
use crate::request::path;
use crate::routes::bulk::dump;
use crate::state::HttpState;
use crate::telemetry::request_timing::RequestTiming;

/// How long a query waits for an index that is being built. The index of a small bucket is ready within this time, so a
/// script can query right after it has added one.
const INDEX_WAIT: Duration = Duration::from_secs(2);
/// The first pause before the query is retried. It doubles each time, up to the maximum.
const PAUSE: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_millis(200);
/// The count of skipped keys stops here, because each of them has to be read.
const SKIPPED_MAX: usize = 100;

impl ListingRequest {
    /// Like [`first_page`](Self::first_page), but retries a query while its index is being built.
    pub(super) async fn first_page_once_indexed(
        &mut self,
        state: &HttpState,
        paging: Paging,
        timing: &mut RequestTiming,
    ) -> Result<ListAnswer, Problem> {
        let until = state.service().now() + INDEX_WAIT.min(self.options.timeout);
        let mut backoff = Backoff::new(PAUSE, PAUSE_MAX);

        loop {
            let pause = backoff.next_pause();
            match self.first_page(state, paging, timing).await {
                Err(problem) if problem.kind() == Kind::IndexBuilding && state.service().now() + pause < until => {
                    tokio::time::sleep(pause).await;
                }
                page => return page,
            }
        }
    }

    /// Counts the keys that the queried index has skipped because they exceed its limits. `None` if there are none.
    /// This takes a second listing, which is made only if the replicas have flagged the page (`has_skipped`).
    pub(super) async fn count_skipped(&self, state: &HttpState, page: &ListAnswer) -> Result<Option<usize>, Problem> {
        let Some(search) = &self.scope.selection.search else { return Ok(None) };

        // A query with `skipped=true` lists these keys itself.
        if !page.has_skipped || search.is_for_skipped() {
            return Ok(None);
        }

        // The same index, but its skipped keys instead of its hits.
        let selection = self.scope.selection.skipped_by(search);
        let deadline = state.service().now() + self.options.timeout;
        let template = self.list_request(state, None, SKIPPED_MAX, deadline);
        let request = ListRequest { selection, only_siblings: false, ..template };
        let listed = state.service().list(request, self.trace.clone()).await;
        let skipped = listed.map_err(|failure| problem_of(&failure, self.options.timeout))?;

        match skipped.items.len() {
            // Rare: this listing has returned an empty page with a cursor, so it has stopped before it reached a
            // skipped key. The replicas have reported that there are some, and the count is a lower bound, so report
            // one.
            0 if skipped.next.is_some() => Ok(Some(1)),
            0 => Ok(None),
            count => Ok(Some(count)),
        }
    }

    /// Confirms the hits whose registers differ between the replicas. Each is taken out of the page and read as a GET
    /// would read it. If it still matches, `place` puts it at the position of its real value, or keeps it for a later
    /// page if that is beyond the end of this one.
    pub(super) async fn with_unsettled_hits_confirmed(
        &self,
        state: &HttpState,
        mut page: ListAnswer,
    ) -> Result<ListAnswer, Problem> {
        let Some(search) = &self.scope.selection.search else { return Ok(page) };
        let order = self.scope.selection.order;

        // A hit `is_unsettled` if too few replicas have reported its latest version.
        let unsettled: Vec<_> = page.items.extract_if(.., |item| item.is_unsettled).collect();
        for item in unsettled {
            let key = Key::new(&self.bucket, &item.key).map_err(path::refused)?;
            let register = dump::read(state, &self.client, &key, self.options, None, self.trace.clone()).await?;

            let search = search.clone();
            // `reduce` gives the register the form in which replicas report a row to a query: with its position in
            // place of its value. `aside` does that on another thread if the value is large.
            let row = aside(register.values_bytes(), move || search.reduce(register, order)).await;

            // This request is never sent. Its method `hit` only checks the row against the query and the client's
            // cursor, so its limit and deadline do not matter.
            let template = self.list_request(state, self.scope.after.clone(), 1, Now::ZERO);
            let request = ListRequest { now_us: page.now_us, ..template };
            if let Some(hit) = request.hit(&item.key, row) {
                page.place(hit, order);
            }
        }
        Ok(page)
    }

    /// Fills a response of one page up to its limit, after [confirming](Self::with_unsettled_hits_confirmed) has
    /// removed hits from it. Only a query in a linearizable bucket can lose hits that way.
    pub(super) async fn topped_up(&self, state: &HttpState, mut page: ListAnswer) -> ListAnswer {
        let selection = &self.scope.selection;
        if selection.search.is_none() || !state.service().bucket(&self.bucket).is_linearizable() {
            return page;
        }

        // The limit that the client has asked for, or the default.
        let limit = self.page_limit(Paging::OnePage, 0);
        while let Some(after) = &page.next
            && page.items.len() < limit
        {
            self.note_progress(state, &page);

            let deadline = self.began + self.options.timeout;
            let time_left = deadline.saturating_sub(state.service().now());
            let reading = self.later_page(state, after, limit - page.items.len());

            // After a failure, the page stays short. That is correct too, because its cursor leads to the rest.
            let Ok(Ok(later)) = timeout(time_left, reading).await else { break };
            page.append(later, selection.order);
        }
        page
    }

    /// Records the hits of a page before the next page is read. Does nothing in a plain listing.
    ///
    /// `self.progress` has the keys that the response has shown, and the hits that wait for a later page. The
    /// coordinator gets it with each later page, so that a key whose value changes meanwhile appears only once.
    pub(super) fn note_progress(&self, state: &HttpState, page: &ListAnswer) {
        if self.scope.selection.search.is_none() {
            return;
        }

        let mut progress = self.progress.lock();
        let progress = progress.get_or_insert_with(|| QueryProgress::new(self.began, self.scope.after.clone()).into());
        Arc::make_mut(progress).add(page, state.service().now());
    }

    /// Forgets the hits so far, and marks the response as not [exact](Self::exact): it may repeat or miss a key.
    ///
    /// Replicas remember only for a while which keys have moved within an index. This is called when they no longer
    /// know all moves since the query began. Failing instead would make a long export of a busy index impossible.
    pub(super) fn start_over(&self, state: &HttpState) {
        if let Some(progress) = &mut *self.progress.lock() {
            Arc::make_mut(progress).start_over(state.service().now());
        }
    }

    /// The field `exact` at the end of the response. It is present only if it is false.
    pub(super) fn exact(&self) -> Option<bool> {
        let has_started_over = self.progress.lock().as_ref().is_some_and(|progress| !progress.is_exact());
        if has_started_over { Some(false) } else { None }
    }
}
