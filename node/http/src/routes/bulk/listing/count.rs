//! A listing or an index query with `count=true`, which returns the number of keys instead of the keys.
//!
//! The coordinator delivers the keys a *page* at a time. The node reads all pages, and adds up their lengths.

use rondo_api::listing::Count;
use rondo_coordinator::ListAnswer;

use super::{ListingRequest, Paging};
use crate::problem::Problem;
use crate::request::query::Query;
use crate::request::retry::retried;
use crate::state::HttpState;

/// Whether the client asks for a count. Refuses the flags that make sense only with a list of keys.
pub(super) fn is_wanted(query: &Query<'_>) -> Result<bool, Problem> {
    if !query.has("count") {
        return Ok(false);
    }

    for flag in ["values", "watch"] {
        if query.has(flag) {
            return Err(Problem::parameter(flag, "true", "not together with count"));
        }
    }
    Ok(true)
}

impl ListingRequest {
    /// Counts the entries of `page`, which is the first, and of all later pages, up to the limit. If a page fails, so
    /// does the count. `skipped` is the number of keys that the queried index leaves out.
    pub(super) async fn count(
        &self,
        state: &HttpState,
        mut page: ListAnswer,
        skipped: Option<usize>,
    ) -> Result<Count, Problem> {
        let mut count = 0;
        loop {
            count += page.entries();
            let is_limit_reached = self.limit.is_some_and(|limit| count >= limit);

            let after = match page.next.take() {
                Some(after) if !is_limit_reached => after,
                rest_after => {
                    // If the limit has ended the count, the client gets a cursor for the remaining keys. `exact` is
                    // false if a key whose indexed value changed meanwhile may be missing or counted twice.
                    let next = rest_after.map(|key| self.cursor(&key));
                    return Ok(Count { count: count as u64, items: [], next, skipped, exact: self.exact() });
                }
            };

            // An index query remembers the keys so far, so that one which moves within the index counts only once.
            self.note_progress(state, &page);
            let limit = self.page_limit(Paging::AllPages, count);
            page = retried(|| self.later_page(state, &after, limit)).await?;
        }
    }
}
