//! What a query of an index does beyond a listing: it waits a little for a new index, confirms hits among registers, remembers
//! the keys of a long response, and counts the keys that the index has skipped.

use std::sync::Arc;
use std::time::Duration;

use rondo_backoff::Backoff;
use rondo_coordinator::{ListAnswer, ListRequest, Now, QueryProgress};
use rondo_server::aside;
use rondo_storage::Key;
use tokio::time::timeout;

use super::{ListingRequest, failed};
use crate::problem::{Kind, Problem};
use crate::request::path;
use crate::routes::bulk::dump;
use crate::state::HttpState;
use crate::telemetry::request_timing::RequestTiming;

/// The index of a small bucket is ready within this time, so a script can query right after it has added one.
const PATIENCE: Duration = Duration::from_secs(2);
/// The first pause before the query is repeated. It doubles each time, up to the maximum.
const PAUSE: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_millis(200);
/// The count of skipped keys stops here, because each is read.
const SKIPPED_MAX: usize = 100;

impl ListingRequest {
    /// Like [`first_page`](Self::first_page), but repeats a query while the index is being built.
    pub(super) async fn first_hits(
        &mut self,
        state: &HttpState,
        as_lines: bool,
        timing: &mut RequestTiming,
    ) -> Result<ListAnswer, Problem> {
        let until = state.service().now() + PATIENCE.min(self.options.timeout);
        let mut backoff = Backoff::new(PAUSE, PAUSE_MAX);

        loop {
            let pause = backoff.next_pause();
            match self.first_page(state, as_lines, timing).await {
                Err(problem) if problem.kind() == Kind::IndexBuilding && state.service().now() + pause < until => {
                    tokio::time::sleep(pause).await;
                }
                page => return page,
            }
        }
    }

    /// The number of keys that exceed a limit of the index, if there are any.
    pub(super) async fn count_skipped(&self, state: &HttpState, page: &ListAnswer) -> Result<Option<usize>, Problem> {
        let search = self.scope.selection.search.as_ref().filter(|it| page.has_skipped && !it.is_for_skipped());
        let Some(search) = search else { return Ok(None) };
        let selection = self.scope.selection.skipped_by(search);
        let any = self.request(state, None, SKIPPED_MAX, state.service().now() + self.options.timeout);
        let skipped = state.service().list(ListRequest { selection, only_siblings: false, ..any }, self.trace.clone());
        let skipped = skipped.await.map_err(|failure| failed(&failure, self.options.timeout))?;
        // A page that has ended early does not show that there is none.
        Ok(Some(skipped.items.len().max(skipped.next.is_some().into())).filter(|count| *count > 0))
    }

    /// Reads the registers on which the replicas differ, as a GET does, and puts those that are hits at their real positions.
    pub(super) async fn confirmed(&self, state: &HttpState, mut page: ListAnswer) -> Result<ListAnswer, Problem> {
        let Some(search) = &self.scope.selection.search else { return Ok(page) };
        let order = self.scope.selection.order;

        let unsettled = Vec::from_iter(page.items.extract_if(.., |item| item.is_unsettled));
        for item in unsettled {
            let key = Key::new(&self.bucket, &item.key).map_err(path::refused)?;
            let register = dump::read(state, &self.client, &key, self.options, None, self.trace.clone()).await?;

            let search = search.clone();
            let row = aside(register.values_bytes(), move || search.reduce(register, order)).await;
            if let Some(hit) = self.request(state, self.scope.after.clone(), 1, Now::ZERO).hit(&item.key, row) {
                page.place(hit, order);
            }
        }
        Ok(page)
    }

    /// Fills the places that registers have left when they were [confirmed](Self::confirmed), so that a top ten has ten keys.
    pub(super) async fn refilled(&self, state: &HttpState, mut page: ListAnswer) -> ListAnswer {
        let selection = &self.scope.selection;
        if selection.search.is_none() || !state.service().bucket(&self.bucket).is_linearizable() {
            return page;
        }

        let limit = self.page_limit(false, 0);
        while let Some(next) = &page.next
            && page.items.len() < limit
        {
            self.note_progress(state, &page);

            // A short page is correct too, because its cursor leads to the rest.
            let time_left = (self.began + self.options.timeout).saturating_sub(state.service().now());
            let reading = self.page(state, next, limit - page.items.len());
            let Ok(Ok(later)) = timeout(time_left, reading).await else { break };
            page.append(later, selection.order);
        }
        page
    }

    /// Remembers the hits of a page, before the response of a query goes on to the next one.
    pub(super) fn note_progress(&self, state: &HttpState, page: &ListAnswer) {
        if self.scope.selection.search.is_none() {
            return;
        }

        let mut progress = self.progress.lock();
        let progress = progress.get_or_insert_with(|| QueryProgress::new(self.began, self.scope.after.clone()).into());
        Arc::make_mut(progress).add(page, state.service().now());
    }

    /// Lets the next attempt at a page do without the changes that the replicas have forgotten. Failing instead would make
    /// a long export of a busy index impossible.
    pub(super) fn start_over(&self, state: &HttpState) {
        if let Some(progress) = &mut *self.progress.lock() {
            Arc::make_mut(progress).start_over(state.service().now());
        }
    }

    /// The field `exact` at the end of the response. It is only there if it is false.
    pub(super) fn exact(&self) -> Option<bool> {
        let has_started_over = self.progress.lock().as_ref().is_some_and(|progress| !progress.is_exact());
        has_started_over.then_some(false)
    }
}
