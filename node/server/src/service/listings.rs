//! Where a client's listing or query begins.

use std::sync::Arc;
use std::time::Duration;

use rondo_coordinator::{Failure, ListAnswer, ListRequest, Trace};
use tokio::time::timeout;

use crate::base::panics::vital;
use crate::service::Service;

impl Service {
    /// Waits until a listing may ask for a page, but for no more than a third of its timeout.
    pub async fn wait_for_page(&self, of_request: Duration) {
        let _ = timeout(of_request / 3, self.driver.pages.wait_for_turn()).await;
    }

    /// Returns a page of a bucket's keys. The trace is sent with every request to the peers.
    pub async fn list(&self, request: ListRequest, trace: Option<Arc<Trace>>) -> Result<ListAnswer, Failure> {
        let view = self.view().ok_or(Failure::Busy)?;
        let (bucket, n) = (request.bucket.clone(), request.n.n());
        let rule = self.driver.local.store().buckets().rule_of(&bucket);

        let page = vital(self.driver.list(request, &view, None, trace.as_deref())).await;
        self.driver.check_unconverted(&bucket, n, rule.readable_since()).and(page)
    }
}
