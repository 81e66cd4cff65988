//! Retries the steps of a long request, such as the pages of a listing or the keys of a dump or bulk delete.
//!
//! One replica that restarts, or a short overload, must not end the whole request.

use std::time::Duration;

use rondo_backoff::Backoff;

use crate::problem::Problem;

/// The most attempts for one step. Each attempt has the timeout of the request.
const ATTEMPTS_MAX: usize = 5;
/// Pause before the second attempt. It doubles each time.
const PAUSE: Duration = Duration::from_millis(200);

/// Attempts a step until it succeeds, or until a retry would not help. The step must be safe to repeat.
pub(crate) async fn retried<T, F>(attempt: impl Fn() -> F) -> Result<T, Problem>
where
    F: Future<Output = Result<T, Problem>>,
{
    let mut backoff = Backoff::new(PAUSE, Duration::MAX);
    for _ in 1..ATTEMPTS_MAX {
        match attempt().await {
            Err(problem) if problem.kind().is_retryable() => tokio::time::sleep(backoff.next_pause()).await,
            result => return result,
        }
    }

    // The result of the last attempt stands, whatever it is.
    attempt().await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admission::Reason;
    use crate::problem::Kind;
    use std::cell::Cell;

    #[tokio::test(start_paused = true)]
    async fn only_what_may_pass_is_repeated_and_not_for_ever() {
        let attempts = |kind, failures: usize| async move {
            let count = Cell::new(0);
            let result = retried(|| async {
                count.set(count.get() + 1);
                if count.get() <= failures { Err(Problem::new(kind, "no")) } else { Ok(()) }
            });
            (result.await.is_ok(), count.get())
        };
        assert_eq!(attempts(Kind::Refused(Reason::Queues), 0).await, (true, 1));
        assert_eq!(attempts(Kind::Refused(Reason::Queues), 3).await, (true, 4));
        assert_eq!(attempts(Kind::Unavailable, 99).await, (false, ATTEMPTS_MAX));
        assert_eq!(attempts(Kind::BadRequest, 99).await, (false, 1));
    }
}
