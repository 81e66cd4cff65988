//! Decides what follows a failed attempt: which node is tried next, after what pause, or with which error the request
//! ends.
//!
//! Every node is tried once without a pause. After that, each has its own time for a retry (`retry_at`), and the node
//! with the earliest one is next. For example:
//!
//! 1. n1 responds with 503 and `Retry-After: 1`. It may be retried after that second, plus a short backoff.
//! 2. n2 is tried at once, and refuses the connection. It may be retried after the backoff alone.
//! 3. No untried node is left, so the client pauses until n2 is due. If that is past the time limit, the request fails
//!    with the error of n1, which says more than that of n2.
//!
//! `Attempts` is the state of one request. Each of its `nodes` is an *endpoint* (an address that the program has
//! configured) or a *member* (one from the routing table), and `current` is the index of the node being tried. Times
//! such as `retry_at` count from `began`, the start of the request. It remembers these failures:
//!
//! ```text
//! in_doubt                the first attempt that may have been applied although it failed
//! described_failure       the last failure that a node has described in an error response
//! nodes[i].last_failure   the last failure at that node
//! ```
//!
//! After an attempt in doubt, a write is retried only if it is idempotent.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use tokio::time::sleep;

use super::{Attempts, JitteredBackoff, RetryPolicy, Target, TimeLimit};
use crate::error::Delivery;
use crate::{Answer, Error, ErrorKind, Result};

/// How long [`RetryPolicy::Once`], the policy of `send_once`, obeys the `Retry-After` of responses other than 429. A
/// missing quorum seldom returns soon, and the caller wants to hear of it.
const OUTAGE_WAIT_MAX: Duration = Duration::from_secs(5);

impl Attempts {
    /// Records a failed attempt, moves to the next node, and waits until that may be tried. If there is no next
    /// attempt, returns the error of the whole request.
    pub async fn failed(&mut self, error: Error) -> Result<()> {
        // A *series* numbers a client's writes, and write 8 lets the replicas forget write 7. But two replicas may each
        // apply an attempt of this write, and must remember it to recognise the two as one. So end the series: the
        // client's next write uses another.
        if let Some(series) = self.series.get_mut() {
            series.end();
        }
        if error.maybe_applied() {
            self.in_doubt.get_or_insert_with(|| error.clone());
        }

        // Give up if the error is not temporary (`may_pass`), or if a retry could apply the write twice.
        // `self.maybe_applied()` says whether any attempt so far is in doubt, and `or_maybe_applied` adds that to the
        // error.
        let could_apply_twice = self.maybe_applied() && !self.is_idempotent;
        if !error.may_pass() || could_apply_twice {
            return Err(error.or_maybe_applied(self.maybe_applied()));
        }

        let error = error.with_endpoint(self.endpoint(self.current));
        self.record_failure(&error);
        self.move_to_next_node();

        let pause = self.pause_before_next_attempt();
        if self.must_give_up(pause) {
            return Err(self.error_after_giving_up(error));
        }

        self.client.shared.retries.fetch_add(1, Ordering::Relaxed);
        sleep(pause).await;
        Ok(())
    }

    /// Restarts the time limit of [`Client::retrying_for`](crate::Client::retrying_for). A fixed timeout is unaffected.
    pub(crate) fn restart_time_limit(&mut self) {
        if let TimeLimit::RetryFor(_) = self.settings.time_limit {
            self.limit_counts_from = self.began.elapsed();
        }
    }

    /// Records that a stream has made progress, so that earlier failures cause no pauses and use up no time.
    pub(crate) fn record_progress(&mut self) {
        self.restart_time_limit();
        self.described_failure = None;

        for node in &mut self.nodes {
            if node.has_failed() {
                node.retry_at = None;
                node.backoff = JitteredBackoff::default();
            }
        }
    }

    /// Chooses the HTTP response to report for a failed request, for callers such as `send_once` that want it raw.
    ///
    /// `Ok` is no success: it holds the most informative error response (an `Answer`). `Err` means that there is no
    /// response to report.
    pub(crate) fn error_response_for(&self, last_error: Error) -> Result<Answer> {
        // An attempt in doubt says more than a later rejection. A retry may fail its condition only because that
        // attempt was applied.
        let error = self.in_doubt.clone().unwrap_or(last_error);
        if error.maybe_applied() || !error.may_pass() {
            return error.0.answer.clone().ok_or(error);
        }

        // The failure is temporary. Any node's response says more than a failure to connect.
        let answer = [&error].into_iter().chain(self.failures()).find_map(|failure| failure.0.answer.clone());
        if let Some(answer) = answer {
            return Ok(answer);
        }

        let messages = Vec::from_iter(self.failures().map(Error::to_string));
        Err(Error::no_response(Delivery::NotConnected, messages.join("\n")))
    }

    /// Moves to the next node that has not failed, or else to the node that may be retried first.
    pub(super) fn move_to_next_node(&mut self) {
        let count = self.nodes.len();
        let round_robin = (1..=count).map(|step| (self.current + step) % count);

        // An untried node has no `retry_at`, and `None` sorts first.
        self.current = round_robin.min_by_key(|&node| self.nodes[node].retry_at).unwrap_or(0);
    }

    fn record_failure(&mut self, error: &Error) {
        // A `Delivery` is how far an attempt has got. In rising order: `Distrusted` (a bad certificate),
        // `NotConnected`, `Silent` (nothing came back in time), and `Sent`. `best_delivery` is the furthest of all
        // attempts. From `Silent` on, the request `may_have_arrived`.
        self.best_delivery = self.best_delivery.max(error.0.delivery);
        self.postpone_current_node(error);

        // A *problem* is a node's own description of an error. The caller learns more from it than from a timeout.
        if error.problem_name().is_some() {
            self.described_failure = Some(error.clone());
        }
        self.nodes[self.current].last_failure = Some(error.clone());
    }

    /// Puts the current node behind the others, in this request and in later ones.
    fn postpone_current_node(&mut self, error: &Error) {
        let was_silent = error.0.delivery == Delivery::Silent;

        // Retry on a new connection. Behind a load balancer, other pooled connections may lead to the same silent node.
        if was_silent {
            let connection = self.client.shared.transport.pinned_to_one_connection();
            self.nodes[self.current].connection = Some(Arc::new(connection));
        }

        // A node that hangs must not use up the time that the others need, so it is not retried for a whole timeout.
        // That is `check_timeout` if the client checks each node before it uses it, and otherwise `attempt_timeout`.
        let has_hung = was_silent && self.nodes.len() > 1;
        let timeout = self.settings.check_timeout.unwrap_or(self.settings.attempt_timeout);
        let extra_wait = if has_hung { timeout } else { error.0.retry_after };
        let backoff_ends_at = self.began.elapsed() + self.nodes[self.current].backoff.next_pause();
        let retry_at = backoff_ends_at.saturating_add(extra_wait);

        // Rarely, one address is in `nodes` twice: as an endpoint and as a member. A failure then counts for both,
        // unless it may concern only the member. Unlike an endpoint, a member must pass a check that it belongs to the
        // cluster. If it has neither hung nor sent an error response, it may have failed only that check.
        let is_fault_of_address = self.nodes[self.current].is_endpoint() || has_hung || error.problem().is_some();
        let address = self.endpoint(self.current).clone();

        for node in 0..self.nodes.len() {
            let shares_fault = is_fault_of_address && *self.endpoint(node) == address;
            if node == self.current || shares_fault {
                self.nodes[node].retry_at = Some(retry_at);
                self.avoid_in_later_requests(node, error);
            }
        }
    }

    /// Tells the client's other requests that this node has failed, so that they prefer other nodes.
    fn avoid_in_later_requests(&self, node: usize, error: &Error) {
        match &self.nodes[node].target {
            Target::Endpoint(index) => {
                // A 429 shows that the endpoint is up.
                if !error.is_busy() {
                    self.client.shared.failed_at.lock()[*index] = Some(Instant::now());
                }
            }
            Target::Member(member) => {
                // Avoid a member that has not described the error, or says that it is not ready. Any other description
                // shows that it is serving requests.
                if matches!(error.problem_name(), None | Some("not-ready")) {
                    member.avoid();
                }
            }
        }
    }

    fn pause_before_next_attempt(&self) -> Duration {
        let retry_at = self.nodes[self.current].retry_at.unwrap_or_default();
        retry_at.saturating_sub(self.began.elapsed())
    }

    /// Whether the request ends, instead of trying the newly chosen node after `pause`.
    fn must_give_up(&self, pause: Duration) -> bool {
        // A node that has failed is chosen only if no untried one is left.
        let have_all_failed = self.nodes[self.current].has_failed();

        // No attempt has got further than a bad certificate, and waiting does not make it trusted.
        if have_all_failed && self.best_delivery == Delivery::Distrusted {
            return true;
        }

        // The caller has asked not to wait if no node accepts a connection.
        if have_all_failed && self.settings.fails_fast && !self.best_delivery.may_have_arrived() {
            return true;
        }

        // `limit_counts_from` is zero, unless `restart_time_limit` has moved it.
        let time_used = self.began.elapsed() - self.limit_counts_from;
        let next_attempt_at = time_used.saturating_add(pause);

        // `Within` is a hard deadline. `RetryFor` limits only retries: every node gets its first attempt, however late.
        match self.settings.time_limit {
            TimeLimit::Within(timeout) => next_attempt_at >= timeout,
            TimeLimit::RetryFor(time) => have_all_failed && self.is_too_late_to_retry(next_attempt_at, time),
        }
    }

    /// Whether a node that has failed gets no further attempt under a [`TimeLimit::RetryFor`] of `time`.
    fn is_too_late_to_retry(&self, next_attempt_at: Duration, time: Duration) -> bool {
        // Most calls have this policy, and retry until their time limit.
        if self.policy == RetryPolicy::Always {
            return next_attempt_at > time;
        }

        // The policy is `Once`, that of `Client::send_once`: each node gets one attempt, unless a node asks the client
        // to come back later. After a 429 (`is_busy`), retries go on until the time limit.
        if self.failures().any(Error::is_busy) {
            return next_attempt_at > time;
        }

        // After any other response with a `Retry-After`, they go on for a short time only.
        if self.failures().any(|failure| !failure.0.retry_after.is_zero()) {
            return next_attempt_at > time.min(OUTAGE_WAIT_MAX);
        }

        true
    }

    fn error_after_giving_up(&mut self, last_error: Error) -> Error {
        let kind = if self.best_delivery.may_have_arrived() { ErrorKind::Unavailable } else { ErrorKind::Unreachable };
        let error = self.described_failure.take().unwrap_or(last_error);

        error.with_kind(kind).or_maybe_applied(self.maybe_applied())
    }

    /// The last failure of each node.
    fn failures(&self) -> impl Iterator<Item = &Error> {
        self.nodes.iter().filter_map(|node| node.last_failure.as_ref())
    }
}
