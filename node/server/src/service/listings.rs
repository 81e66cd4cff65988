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
    /// In an overload, listings queue here. If they queued for their pages instead, the replicas would seem to be late.
    pub async fn wait_for_page(&self, request_timeout: Duration) {
        let _ = timeout(request_timeout / 3, self.driver.pages.wait_for_turn()).await;
    }

    /// Returns a page of a bucket's keys. The trace is sent with every request to the peers.
    pub async fn list(&self, mut request: ListRequest, trace: Option<Arc<Trace>>) -> Result<ListAnswer, Failure> {
        // The bucket may be fenced, or may have got another N since the request was prepared. Then wait for the fence
        // to be lifted, and use the N that the bucket has afterwards. `request.n` is the N with which the bucket began,
        // and `.n()` is its number.
        if !self.driver.may_read_with(&request.bucket, request.n) {
            let n = self.driver.n_after_fence(&request.bucket, request.n, request.quorum, request.deadline).await?;
            request.r = request.r.translate(request.n.n(), n.n());
            request.n = n;
        }

        let view = self.view().ok_or(Failure::Busy)?;
        let bucket = request.bucket.clone();
        let n = request.n.n();
        // Note the bucket's state in the store, to detect a conversion (a change of its mode or N) during the listing.
        let rule_before = self.driver.local.store().buckets().rule_of(&bucket);

        // `vital` makes a panic in the listing end the process, and not just this request.
        let page = vital(self.driver.list(request, &view, None, trace.as_deref())).await;

        // A conversion drops the bucket's rows and writes them again, so a page that overlapped one may lack keys.
        self.driver.check_unconverted(&bucket, n, rule_before.readable_since())?;
        page
    }
}
