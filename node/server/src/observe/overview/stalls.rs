//! Adds up the time for which this process did not run, from the lateness of a timer.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

/// Half of the period in which Linux enforces a CPU limit, so that the timer cannot miss the throttling.
const TICK: Duration = Duration::from_millis(50);
/// Less lateness is normal on a busy machine.
const STALL_MIN: Duration = Duration::from_millis(35);

/// The total of the stalls since the start. Each one is underestimated by up to a tick.
#[derive(Debug, Default)]
pub(crate) struct Stalls(Mutex<Duration>);

impl Stalls {
    pub(crate) fn total(&self) -> Duration {
        *self.0.lock()
    }

    /// Runs for as long as the process lives.
    pub(super) async fn measure(&self) {
        loop {
            let due = Instant::now() + TICK;
            sleep_until(due).await;
            let lateness = due.elapsed();
            if lateness >= STALL_MIN {
                *self.0.lock() += lateness;
            }
        }
    }
}
