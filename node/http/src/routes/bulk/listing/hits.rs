//! What a query of an index does beyond a listing: it waits a little for a new index, confirms hits among registers, and counts
//! the keys that the index has skipped.

use std::collections::HashSet;
use std::time::Duration;

use rondo_coordinator::{ListAnswer, ListItem, ListRequest, Now};
use rondo_server::aside;
use rondo_storage::Key;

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
        let (until, mut pause) = (state.service().now() + PATIENCE.min(self.options.timeout), PAUSE);
        loop {
            match self.first_page(state, as_lines, timing).await {
                Err(problem) if problem.kind() == Kind::IndexBuilding && state.service().now() + pause < until => {
                    tokio::time::sleep(pause).await;
                    pause = PAUSE_MAX.min(2 * pause);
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

    /// Reads the registers on which the owners differ, as a GET does, and keeps those that are hits. A key that was written
    /// during the query can be at two positions, and keeps the first.
    pub(super) async fn confirmed(&self, state: &HttpState, mut page: ListAnswer) -> Result<ListAnswer, Problem> {
        let Some(search) = &self.scope.selection.search else { return Ok(page) };
        for (place, position) in std::mem::take(&mut page.unsettled).into_iter().rev() {
            let key = Key::new(&self.bucket, search.key_of(&position)).map_err(path::refused)?;
            let register = dump::read(state, &self.client, &key, self.options, None, self.trace.clone()).await?;
            let (search, order) = (search.clone(), self.scope.selection.order);
            let row = aside(register.values_bytes(), move || search.reduce(register, order)).await;
            match self.request(state, None, 1, Now::ZERO).item(&position, row) {
                Some(item) => page.items[place] = item,
                None => drop(page.items.remove(place)),
            }
        }
        let mut seen = HashSet::new();
        page.items.retain(|ListItem { key, .. }| seen.insert(key.clone()));
        Ok(page)
    }
}
