//! `count=true`: the number of hits in place of them. The node goes through the same pages as for a stream.

use rondo_api::listing::Count;
use rondo_coordinator::ListAnswer;

use super::ListingRequest;
use crate::problem::Problem;
use crate::request::query::Query;
use crate::request::retry::retried;
use crate::state::HttpState;

/// Whether the client wants a count. Refuses what only a list of keys can have.
pub(super) fn is_wanted(query: &Query<'_>) -> Result<bool, Problem> {
    match ["values", "watch"].into_iter().find(|flag| query.has("count") && query.has(flag)) {
        Some(flag) => Err(Problem::parameter(flag, "true", "not together with count")),
        None => Ok(query.has("count")),
    }
}

impl ListingRequest {
    /// Counts from the first page on, up to the limit. If a page fails, so does the count.
    pub(super) async fn count(
        &self,
        state: &HttpState,
        mut page: ListAnswer,
        skipped: Option<usize>,
    ) -> Result<Count, Problem> {
        let mut count = 0;
        loop {
            count += page.entries();
            let next = match page.next.take() {
                Some(next) if self.limit.is_none_or(|limit| count < limit) => next,
                next => {
                    return Ok(Count {
                        count: count as u64,
                        items: [],
                        next: next.map(|key| self.cursor(&key)),
                        skipped,
                        exact: self.exact(),
                    });
                }
            };

            self.note_progress(state, &page);
            let limit = self.page_limit(true, count);
            page = retried(|| self.page(state, &next, limit)).await?;
        }
    }
}
