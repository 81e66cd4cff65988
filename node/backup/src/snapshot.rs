//! Gets a snapshot of the linearizable buckets from the cluster, and keeps it while a backup copies them (invariant B9
//! in `lib.rs`).
//!
//! The snapshot shows a moment at which no transaction was half done. The members hold it, and release it by themselves
//! unless it is renewed, because the backup may have died.

use std::convert::Infallible;
use std::pin::pin;
use std::time::Duration;

use futures_util::future::{Either, select};
use rondo_api::backup::{Snapshot, SnapshotAnswer, SnapshotRequest};
use tokio::time::{sleep, timeout};

use crate::Source;

/// The pauses before the retries, in seconds. They grow, because each failed attempt may have paused transactions.
const RETRY_AFTER_SECONDS: [u64; 6] = [1, 2, 4, 8, 15, 30];

/// The time between two renewals. Several fit into [`Snapshot::LIFETIME`].
const RENEWAL_INTERVAL: Duration = Duration::from_secs(5);

/// Takes a snapshot. If the cluster cannot, this tells the operator why, and returns `None`.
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

/// Runs `work`. If there is a snapshot, it is renewed meanwhile, and released afterwards.
pub(crate) async fn keep_during<T>(
    source: &impl Source,
    snapshot: Option<&Snapshot>,
    work: impl Future<Output = T>,
) -> T {
    let Some(Snapshot { id, .. }) = snapshot else { return work.await };

    let result = match select(pin!(work), pin!(renew_forever(source, *id))).await {
        Either::Left((result, _)) => result,
        Either::Right((never, _)) => match never {},
    };

    // A failure is ignored, because the snapshot then expires.
    drop(timeout(RENEWAL_INTERVAL, source.snapshot(SnapshotRequest::Release(*id))).await);
    result
}

async fn renew_forever(source: &impl Source, id: u64) -> Infallible {
    loop {
        sleep(RENEWAL_INTERVAL).await;

        // If this keeps failing, the snapshot expires. The backup notices that, because each page of rows says whether
        // it is from the snapshot.
        drop(source.snapshot(SnapshotRequest::Renew(id)).await);
    }
}
