//! The two clocks of a node.
//!
//! [`Clock`] is monotonic, and measures timeouts and intervals. [`SystemClock`] is the wall clock, which gives
//! timestamps. In the simulator, both run on virtual time.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rondo_coordinator::Now;
use rondo_storage::store::WallClock;
use tokio::time::Instant;

/// Monotonic time since the process started. The state machines get their time from it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Clock {
    origin: Instant,
}

impl Clock {
    /// Starts the clock at zero.
    pub(crate) fn start() -> Self {
        Self { origin: Instant::now() }
    }

    /// The current time.
    pub(crate) fn now(self) -> Now {
        self.origin.elapsed()
    }

    /// The zero of [`Now`].
    pub(crate) fn origin(self) -> std::time::Instant {
        self.origin.into_std()
    }

    /// Converts a time for the runtime's timers.
    pub(crate) fn instant(self, at: Now) -> Instant {
        self.origin + at
    }
}

/// The system's wall clock.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SystemClock;

impl WallClock for SystemClock {
    fn now_us(&self) -> u64 {
        if let Some(host) = rondo_host::simulated::host() {
            return host.wall_us();
        }

        let since_1970 = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or(Duration::ZERO);
        since_1970.as_micros() as u64
    }
}
