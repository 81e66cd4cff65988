//! Gets a snapshot of the linearizable buckets from the cluster, and keeps it for as long as the copy takes (B9).

use std::convert::Infallible;
use std::pin::pin;
use std::time::Duration;

use futures_util::future::{Either, select};
use rondo_api::backup::{Snapshot, SnapshotAnswer, SnapshotRequest};
use tokio::time::{sleep, timeout};

use crate::Source;

/// The time between two attempts, in seconds. It grows, because each attempt that fails may have paused transactions.
const RETRY_AFTER_SECONDS: [u64; 6] = [1, 2, 4, 8, 15, 30];
/// The time between two renewals. Several fit into [`Snapshot::TTL`].
const RENEWAL_INTERVAL: Duration = Duration::from_secs(5);

/// Returns `None`, and tells the operator why, if the cluster cannot take a snapshot.
pub(crate) async fn take<S: Source>(source: &S) -> Result<Option<Snapshot>, S::Error> {
    let mut pauses = RETRY_AFTER_SECONDS.into_iter();
    let why = loop {
        let why = match source.snapshot(SnapshotRequest::Take).await? {
            SnapshotAnswer::Taken(snapshot) => return Ok(Some(snapshot)),
            SnapshotAnswer::Failed(why) => why,
            SnapshotAnswer::Unsupported | SnapshotAnswer::Done => break "the node runs an earlier release".into(),
        };
        let Some(seconds) = pauses.next() else { break why };
        source.notice(&format!("no snapshot of the linearizable buckets yet, retrying in {seconds} s: {why}"));
        sleep(Duration::from_secs(seconds)).await;
    };
    source.notice(&format!("copying without a snapshot of the linearizable buckets: {why}"));
    Ok(None)
}

/// Renews the snapshot while the work runs, and releases it afterwards.
pub(crate) async fn keep_during<T>(
    source: &impl Source,
    snapshot: Option<&Snapshot>,
    work: impl Future<Output = T>,
) -> T {
    let Some(Snapshot { id, .. }) = snapshot else { return work.await };
    let result = match select(pin!(work), pin!(renew(source, *id))).await {
        Either::Left((result, _)) => result,
        Either::Right((never, _)) => match never {},
    };
    // If this fails, the snapshot expires.
    drop(timeout(RENEWAL_INTERVAL, source.snapshot(SnapshotRequest::Release(*id))).await);
    result
}

async fn renew(source: &impl Source, id: u64) -> Infallible {
    loop {
        sleep(RENEWAL_INTERVAL).await;
        // If this keeps failing, the snapshot expires. Later pages then say that they are not from it.
        drop(source.snapshot(SnapshotRequest::Renew(id)).await);
    }
}
