//! The timeouts of a request, and the pauses between its attempts.

use std::time::Duration;

use rondo_backoff::Backoff;

const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// How long a request is tried, and how. Each clone of a client has its own settings.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RetrySettings {
    pub(crate) time_limit: TimeLimit,

    /// How long a node may send nothing before its attempt fails.
    pub(crate) attempt_timeout: Duration,

    /// Whether the request fails at once if no endpoint accepts a connection.
    pub(crate) fails_fast: bool,

    /// The timeout for the check of [`Client::checking`](crate::Client::checking). `None` if nodes are not checked.
    pub(crate) check_timeout: Option<Duration>,

    /// The shortest time after which a silent attempt gets a *hedge*: a second attempt that runs beside it. `None` if
    /// hedging is off.
    pub(crate) hedge_after: Option<Duration>,

    /// If one attempt of a hedged write is rejected: whether to wait a whole attempt timeout for the other, instead of
    /// reporting soon that the write may have been applied.
    pub(crate) needs_certainty: bool,
}

/// When the attempts of a request stop.
#[derive(Clone, Copy, Debug)]
pub(crate) enum TimeLimit {
    /// The request ends after this time, even in the middle of an attempt.
    Within(Duration),

    /// No node gets a second attempt after this time without progress.
    RetryFor(Duration),
}

impl TimeLimit {
    pub(crate) fn duration(self) -> Duration {
        match self {
            Self::Within(time) | Self::RetryFor(time) => time,
        }
    }
}

/// Random pauses that double from about 15 ms to about 750 ms.
pub(crate) struct JitteredBackoff(Backoff);

impl Default for JitteredBackoff {
    fn default() -> Self {
        Self(Backoff::new(PAUSE_MIN, PAUSE_MAX))
    }
}

impl JitteredBackoff {
    /// Returns the next pause, lengthened by a random share of itself so that clients do not retry in step.
    pub(crate) fn next_pause(&mut self) -> Duration {
        let pause = self.0.next_pause();
        let random = getrandom::u32().unwrap_or_default();
        let share = f64::from(random) / f64::from(u32::MAX);

        pause + pause.mul_f64(share)
    }
}
