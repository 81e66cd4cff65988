//! Retries the reads and writes of a conversion, which writes every key of a bucket anew for another mode or N.
//!
//! A failed request is retried for a few seconds, with exponential backoff. After that, the caller gets a
//! [`WaitReason`], which says what the conversion would have to wait for. The node that runs the conversion then undoes
//! it. If the bucket's old rows are already dropped, it reports the reason in the status and tries again instead.

use std::sync::Arc;
use std::time::Duration;

use rondo_backoff::Backoff;
use rondo_coordinator::{Failure, Now, WaitReason};
use rondo_ring::View;

use crate::base::panics::vital;
use crate::request::drive::Driver;

/// The timeout of one attempt. On a slow disk, an attempt has to wait behind those for the other keys.
const ATTEMPT_MAX: Duration = Duration::from_secs(10);
/// No attempt begins later than this after the first one.
const PATIENCE: Duration = Duration::from_secs(4);
const FIRST_PAUSE: Duration = Duration::from_millis(20);
/// The number of keys that are read or written at the same time.
pub(super) const KEYS_AT_ONCE: usize = 256;

/// Retries a request for a few seconds. `attempt` is called with the newest view, and the deadline of that attempt.
pub(super) async fn retrying<T, F>(driver: &Driver, attempt: impl Fn(Arc<View>, Now) -> F) -> Result<T, WaitReason>
where
    F: Future<Output = Result<T, Failure>>,
{
    let until = driver.clock.now() + PATIENCE;
    let mut backoff = Backoff::new(FIRST_PAUSE, Duration::MAX);

    loop {
        let pause = backoff.next_pause();
        let view = (driver.newest_view)().ok_or(WaitReason::Replicas)?;
        let deadline = driver.clock.now() + ATTEMPT_MAX;

        // `vital` makes a panic in the attempt end the process.
        match vital(attempt(view, deadline)).await {
            Ok(response) => return Ok(response),
            Err(Failure::LowDisk) => return Err(WaitReason::Space),
            Err(failure) if driver.clock.now() + pause > until => {
                tracing::debug!(?failure, "a request of a conversion has failed");
                return Err(WaitReason::Replicas);
            }
            Err(_) => tokio::time::sleep(pause).await,
        }
    }
}
