//! How a conversion repeats its reads and writes.

use std::sync::Arc;
use std::time::Duration;

use rondo_backoff::Backoff;
use rondo_coordinator::{Failure, Holdup, Now};
use rondo_ring::View;

use crate::base::panics::vital;
use crate::request::drive::Driver;

/// The time for one attempt. On a slow disk, it waits behind the other keys.
const ATTEMPT_MAX: Duration = Duration::from_secs(10);
/// No attempt begins later than this after the first one.
const PATIENCE: Duration = Duration::from_secs(4);
const FIRST_PAUSE: Duration = Duration::from_millis(20);
/// The number of keys that are read or written at the same time.
pub(super) const KEYS_AT_ONCE: usize = 256;

/// Repeats a request for a few seconds. Each attempt gets the newest view and its deadline.
pub(super) async fn retrying<T, F>(driver: &Driver, attempt: impl Fn(Arc<View>, Now) -> F) -> Result<T, Holdup>
where
    F: Future<Output = Result<T, Failure>>,
{
    let until = driver.clock.now() + PATIENCE;
    let mut backoff = Backoff::new(FIRST_PAUSE, Duration::MAX);
    loop {
        let pause = backoff.next_pause();
        let view = (driver.newest_view)().ok_or(Holdup::Replicas)?;
        match vital(attempt(view, driver.clock.now() + ATTEMPT_MAX)).await {
            Ok(answer) => return Ok(answer),
            Err(Failure::LowDisk) => return Err(Holdup::Space),
            Err(failure) if driver.clock.now() + pause > until => {
                tracing::debug!(?failure, "a request of a conversion has failed");
                return Err(Holdup::Replicas);
            }
            Err(_) => tokio::time::sleep(pause).await,
        }
    }
}
