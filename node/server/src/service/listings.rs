//! The entry points for a client's listing or index query. The HTTP server calls them once for each page.

use std::sync::Arc;
use std::time::Duration;

use rondo_coordinator::{Failure, ListAnswer, ListRequest, Trace};
use tokio::time::timeout;

use crate::base::panics::vital;
use crate::service::Service;

impl Service {
    /// Waits until this node has capacity to read another page, but for at most a third of the request's timeout.
    ///
    /// In an overload, listings should queue here, before they start. If they queued later, while they read their
    /// pages, the wait would make the replicas seem slow.
    pub async fn wait_for_page(&self, request_timeout: Duration) {
        let _ = timeout(request_timeout / 3, self.driver.pages.wait_for_turn()).await;
    }

    /// Returns a page of a bucket's keys. The trace is sent with every request to the peers.
    pub async fn list(&self, mut request: ListRequest, trace: Option<Arc<Trace>>) -> Result<ListAnswer, Failure> {
        // The bucket may be fenced (paused while its mode or N changes), or may have got another N since the request
        // was prepared. Then wait until it is open, and adapt the request's N and R to the N that the bucket has
        // afterwards.
        if !self.driver.may_read_with(&request.bucket, request.n) {
            let n = self.driver.n_after_fence(&request.bucket, request.n, request.quorum, request.deadline).await?;
            request.r = request.r.translate(request.n.n(), n.n());
            request.n = n;
        }

        let view = self.view().ok_or(Failure::Busy)?;
        let bucket = request.bucket.clone();
        let n = request.n.n();
        // A conversion (a change of the bucket's mode or N) drops the bucket's rows and writes them again, so a page
        // that overlaps one may lack keys. Note the bucket's state now, to compare it afterwards.
        let rule_before = self.driver.local.store().buckets().rule_of(&bucket);

        // `vital` makes a panic in the listing end the process, and not just this request.
        let page = vital(self.driver.list(request, &view, None, trace.as_deref())).await;

        // Fail if a conversion has overlapped the listing. `readable_since` changes with each conversion.
        self.driver.check_unconverted(&bucket, n, rule_before.readable_since())?;
        page
    }
}
