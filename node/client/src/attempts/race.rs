//! Runs an attempt and, if it is late, races it against a *hedge*: a second attempt at another node or connection.
//!
//! Most attempts end in time, and have no hedge. Otherwise `run_with_hedge` runs both, and `race` picks the winner.
//!
//! Each result gets a `Verdict`. From worst to best, that is `Failure` (no response, or a node that cannot serve),
//! `Rejection` (such as a failed condition) or `Success`. The better result wins. A success ends the race at once, but
//! a rejection does not:
//!
//! 1. A conditional PUT to n1 is late, so a hedge goes to n2.
//! 2. n2 responds with 412. But the attempt at n1 may be, or may yet be, applied.
//! 3. So the client waits for n1 during a *grace period*. If n1 succeeds in that time, so does the call.
//! 4. If n1 stays silent, the write is *in doubt*, and its error says `maybe_applied` (K6).
//!
//! [`crate::hedging`] decides when an attempt is late, and keeps a budget that limits the number of hedges.
//!
//! `Attempts` is the state of one request. Its retry loop calls `race` for each try, with `current` as the index of the
//! node to try among its `nodes`. Every `node: usize` in this file is such an index. There are two sorts of node:
//!
//! | sort | what it is | a hedge goes there |
//! |---|---|---|
//! | *member* | a node from the cluster's routing table | at once |
//! | *endpoint* | an address that the program has configured | after a *probe*, a request for `/readyz` |
//!
//! An endpoint may be a load balancer, whose next connection leads to the same frozen node. So the hedge uses the very
//! connection on which the probe has just succeeded. Despite its name, `self.endpoint(node)` is the address of either
//! sort.

use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::{Either, select};
use serde::Deserialize;
use tokio::time::{sleep, timeout};

use super::exchange::Attempt;
use super::probe::HedgeTarget;
use super::{Attempts, RetrySettings, Target};
use crate::error::Delivery;
use crate::hedging::{GRACE_MIN, LateAttempt, RequestKind, Verdict};
use crate::http::transport::{BodyMode, Transport};
use crate::{Answer, Error, Lines, Request, Result};

/// If the budget allows no hedge yet, a late attempt checks it again this many times within each hedge delay.
const ADMISSION_CHECKS_PER_DELAY: u32 = 4;

/// The result of an attempt: the response, and the stream of its body if that has not been read.
///
/// `Ok` means that a retry would not help, so it includes a 404 or a 412. A temporary failure, such as a 503, is `Err`.
type Response = Result<(Answer, Lines)>;

/// An attempt that has ended, or was abandoned.
struct FinishedAttempt {
    node: usize,
    /// The connection that a probe has found, if the attempt used one instead of the client's pool.
    connection: Option<Arc<Transport>>,
    began: Instant,
    ended: Instant,
    response: Response,
}

/// The attempts of a race that is over.
struct FinishedRace {
    first: FinishedAttempt,
    hedge: Option<FinishedAttempt>,
}

/// What a race needs to know of a response, or of one line of a batch's response.
#[derive(Deserialize)]
struct ResultSummary {
    status: u16,

    /// Whether the node guarantees that no attempt of the write was applied, and that none will be.
    #[serde(default, rename = "final")]
    is_final: bool,
}

#[derive(Clone, Copy)]
struct Delays {
    /// When the attempt is late, judging by the latency of similar requests.
    measured: Duration,

    /// When the attempt is hedged: after `measured`, or after the client's minimum if that is longer.
    before_hedge: Duration,
}

impl RetrySettings {
    /// Returns the kind of the request, or `None` if it is not hedged. Requests of one kind, such as the GETs of keys
    /// in one bucket, share the latency measurements that tell when an attempt is late.
    pub(super) fn hedged_kind(&self, request: &Request) -> Option<RequestKind> {
        // `hedge_after` is the minimum delay before a hedge, or `None` if hedging is turned off.
        self.hedge_after?;

        // With `Client::checking`, which sets `check_timeout`, the client checks that a node is not cut off from its
        // cluster before it trusts its responses. A hedge skips that check. That is safe only for a request on keys,
        // which such a node would fail for lack of a quorum. A count of keys is left out because it costs too much to
        // run twice.
        let may_bypass_check = request.path.starts_with("/v1/kv/") && !request.path.contains("count=");
        if self.check_timeout.is_some() && !may_bypass_check {
            return None;
        }

        RequestKind::of(request)
    }
}

impl Attempts {
    /// Makes an attempt at the current node, and hedges it if it has a `hedged_kind` and is late. Returns the response
    /// of the winner, whose node becomes the current one. `exchange` sends one attempt, and waits for its response.
    pub(super) async fn race(
        &mut self,
        request: &Request,
        hedged_kind: Option<RequestKind>,
        attempt_timeout: Duration,
        body_mode: BodyMode,
    ) -> Response {
        let connection = self.nodes[self.current].connection.clone();
        let first = Attempt::new(self.current, connection, attempt_timeout, body_mode);

        let (Some(kind), Some(delay_min)) = (hedged_kind, self.settings.hedge_after) else {
            return self.exchange(request, &first).await;
        };

        let measured = self.client.shared.hedging.lock().delay(kind);
        let delays = Delays { measured, before_hedge: measured.max(delay_min) };
        let race = self.run_with_hedge(request, delays, &first).await;

        // The hedge wins only if its result is better.
        let (winner, loser) = match race.hedge {
            Some(hedge) if hedge.verdict(request) > race.first.verdict(request) => (hedge, Some(race.first)),
            hedge => (race.first, hedge),
        };

        self.current = winner.node;
        self.nodes[winner.node].connection.clone_from(&winner.connection);

        // The caller gets only the winner's response, so note it if the loser may have had an effect of its own.
        if let Some(loser) = loser
            && loser.may_have_written_more(&winner, request)
        {
            self.record_loser_in_doubt(&winner, &loser);
        }

        // Add the latency to the measurements for this kind of request.
        if winner.response.is_ok() {
            self.client.shared.hedging.lock().record(kind, winner.ended - winner.began);
        }
        winner.response
    }

    /// Records that the attempt which has lost the race may have been applied.
    fn record_loser_in_doubt(&mut self, winner: &FinishedAttempt, loser: &FinishedAttempt) {
        // A node's own description of the unknown outcome tells the caller the most.
        // Otherwise the error says that the loser was abandoned without a response. `infer_outcome(true)` treats it as
        // the error of a write, which sets `maybe_applied`.
        let described = winner.reported_unknown_outcome().or_else(|| loser.reported_unknown_outcome());
        let error = match described {
            Some(error) => error,
            None => abandoned(Delivery::Silent).infer_outcome(true).with_endpoint(self.endpoint(loser.node)),
        };

        // `in_doubt` keeps the first such error of the whole request. `loser_in_doubt` is about this race alone: a
        // batch gives it to the lines whose outcome the winner's response does not settle.
        self.in_doubt.get_or_insert_with(|| error.clone());
        self.loser_in_doubt = Some(error);
    }

    /// Runs the first attempt, and a hedge if that is late. The first attempt keeps running through all three steps.
    async fn run_with_hedge(&self, request: &Request, delays: Delays, first: &Attempt) -> FinishedRace {
        let delay = delays.before_hedge;
        let late = LateAttempt { node: self.endpoint(first.node), began: first.began, delay };
        let mut running_first = pin!(self.run(request, first));

        // 1. Wait until the attempt is late. Most attempts end here.
        if let Either::Left((result, _)) =
            select(&mut running_first, pin!(self.wait_until_hedge_allowed(&late, first))).await
        {
            return FinishedRace { first: result, hedge: None };
        }

        // 2. Find a target for the hedge. The futures from here on are boxed, because few requests get this far.
        let target = match select(&mut running_first, Box::pin(self.find_hedge_target(&late, delays))).await {
            Either::Left((result, _)) => {
                self.record_race_won(&result);
                return FinishedRace { first: result, hedge: None };
            }
            Either::Right((target, _)) => target,
        };

        // 3. Run both attempts.
        //
        // The header `Idempotency-Series` numbers the client's writes, so that the replicas can forget write 7 once
        // write 8 arrives. But a replica that is cut off may apply one of these attempts, and the other replicas the
        // other. When it returns, they must still remember the write, to count the two as one. So the series ends here.
        if let Some(series) = self.series.lock().as_mut() {
            series.end();
        }
        let mut hedge = Attempt::new(target.node, target.connection, first.timeout, first.body_mode);
        hedge.is_hedge = true;

        match select(running_first, Box::pin(self.run(request, &hedge))).await {
            // The first attempt has ended first after all.
            Either::Left((first_result, running_hedge)) => {
                self.record_race_won(&first_result);

                let grace = self.grace_period(request, &first_result, &hedge, delay);
                let hedge_result = finish_within(grace, &hedge, running_hedge).await;
                FinishedRace { first: first_result, hedge: Some(hedge_result) }
            }

            // The hedge has ended first, with a failure. It must not fail a call that would have succeeded without it,
            // so the first attempt gets its full time.
            Either::Right((hedge_result, running_first)) if hedge_result.verdict(request) == Verdict::Failure => {
                if hedge_result.has_failed_to_connect() {
                    self.record_race_lost(hedge.node);
                }

                FinishedRace { first: running_first.await, hedge: Some(hedge_result) }
            }

            // The hedge has ended first, with a success or a rejection.
            Either::Right((hedge_result, running_first)) => {
                // Other calls must avoid the late node from now on, even if this one still waits for it.
                self.record_race_lost(first.node);

                let grace = self.grace_period(request, &hedge_result, first, delay);
                let first_result = finish_within(grace, first, running_first).await;
                FinishedRace { first: first_result, hedge: Some(hedge_result) }
            }
        }
    }

    async fn run(&self, request: &Request, attempt: &Attempt) -> FinishedAttempt {
        let response = self.exchange(request, attempt).await;
        FinishedAttempt::new(attempt, response)
    }

    /// Waits until the attempt is late and the client's budget allows a hedge.
    async fn wait_until_hedge_allowed(&self, late: &LateAttempt<'_>, first: &Attempt) {
        sleep(late.delay).await;

        loop {
            // A response that is still arriving is not late.
            let is_silent = first.received_at.lock().elapsed() >= late.delay;
            if is_silent && self.client.shared.hedging.lock().try_pay_for_hedge(late, Instant::now()) {
                return;
            }

            sleep(late.delay / ADMISSION_CHECKS_PER_DELAY).await;
        }
    }

    /// Chooses a member for the hedge if it can. Otherwise it probes the endpoints until one responds.
    async fn find_hedge_target(&self, late: &LateAttempt<'_>, delays: Delays) -> HedgeTarget {
        match self.member_for_hedge(late) {
            Some(node) => HedgeTarget { node, connection: None },
            None => self.probe_until_response(delays.measured).await,
        }
    }

    /// Returns the best other node, if that is a member from the routing table, which needs no probe. Returns `None` if
    /// the best one is an endpoint, or if no other node is left.
    fn member_for_hedge(&self, late: &LateAttempt<'_>) -> Option<usize> {
        let hedging = self.client.shared.hedging.lock();
        let is_member = |node: usize| !self.nodes[node].is_endpoint();

        let untried = (0..self.nodes.len()).filter(|&node| !self.nodes[node].has_failed());
        let others = untried.filter(|&node| self.endpoint(node) != late.node);

        let best = others.min_by_key(|&node| {
            // Prefer a node that never lost a race (`None` sorts first), or lost longest ago. Then prefer a node of the
            // same sort as the late one, member or endpoint. One of the other sort may be the late node under another
            // address.
            let may_be_late_node = is_member(node) != is_member(self.current);
            (hedging.lost_at(self.endpoint(node)), may_be_late_node)
        })?;

        is_member(best).then_some(best)
    }

    /// Returns the *grace period*: how long to wait for the `other` attempt, once one has `finished`. Either of them
    /// can be the hedge. `delay` is the time after which the hedge was sent. The first rule that applies decides.
    fn grace_period(
        &self,
        request: &Request,
        finished: &FinishedAttempt,
        other: &Attempt,
        delay: Duration,
    ) -> Duration {
        let verdict = finished.verdict(request);
        // A success needs no second result. Nor does a *final* rejection, with which the node guarantees that the other
        // attempt cannot be applied either.
        if verdict == Verdict::Success || finished.is_final_rejection(request) {
            return Duration::ZERO;
        }

        // A hedge to an endpoint uses a connection that has just responded to a probe, so it will end soon. Its own
        // timeout still applies.
        if other.is_hedge && self.nodes[other.node].is_endpoint() {
            return Duration::MAX;
        }

        // The other attempt has sent nothing, so it cannot change the result.
        if verdict == Verdict::Rejection && !other.connection_status.has_connected() {
            return Duration::ZERO;
        }

        // A caller such as a lock cannot handle "may have been applied", so the other attempt gets a whole timeout.
        if self.settings.needs_certainty {
            return self.settings.attempt_timeout;
        }

        // The usual case: at least `GRACE_MIN` (300 ms). If the hedge has finished first, the other attempt also gets
        // at least twice as long as the hedge took, because the whole cluster may be slow.
        let hedge_took = if other.is_hedge { Duration::ZERO } else { finished.ended - finished.began };
        GRACE_MIN.max(delay).max(2 * hedge_took)
    }

    /// Records that a late attempt has ended before the probes or the hedge. If it got a response, its node is not to
    /// blame for the delay.
    fn record_race_won(&self, first: &FinishedAttempt) {
        if first.response.is_ok() {
            self.client.shared.hedging.lock().stop_avoiding(self.endpoint(first.node));
        }
    }

    /// Makes later requests avoid a node that has lost a race. One address can be in `nodes` twice, as an endpoint and
    /// as a member, and each sort has its own record of failures.
    fn record_race_lost(&self, loser: usize) {
        let now = Instant::now();
        let address = self.endpoint(loser);
        self.client.shared.hedging.lock().avoid(address, now);

        for node in (0..self.nodes.len()).filter(|&node| self.endpoint(node) == address) {
            match &self.nodes[node].target {
                Target::Endpoint(index) => self.client.shared.failed_at.lock()[*index] = Some(now),
                Target::Member(member) => member.avoid(),
            }
        }
    }
}

impl FinishedAttempt {
    fn new(attempt: &Attempt, response: Response) -> Self {
        Self {
            node: attempt.node,
            connection: attempt.connection.clone(),
            began: attempt.began,
            ended: Instant::now(),
            response,
        }
    }

    fn verdict(&self, request: &Request) -> Verdict {
        Verdict::of(request, &self.statuses(request))
    }

    fn statuses(&self, request: &Request) -> Vec<u16> {
        self.results(request).iter().map(|result| result.status).collect()
    }

    fn has_failed_to_connect(&self) -> bool {
        self.response.as_ref().is_err_and(|error| !error.0.delivery.may_have_arrived())
    }

    /// Whether the node guarantees that no other attempt can be applied.
    fn is_final_rejection(&self, request: &Request) -> bool {
        let results = self.results(request);
        !results.is_empty() && results.iter().all(|result| result.is_final)
    }

    /// The result of the request, or that of each line of a batch. Empty if the attempt has ended with `Err`, for which
    /// `Verdict::of` gives `Failure`.
    fn results(&self, request: &Request) -> Vec<ResultSummary> {
        /// A line that cannot be parsed counts as 502 Bad Gateway.
        const UNREADABLE: ResultSummary = ResultSummary { status: 502, is_final: false };

        let Ok((answer, _)) = &self.response else { return Vec::new() };

        let has_lines = request.path == "/v1/batch" && answer.status.is_success();
        if !has_lines {
            return vec![ResultSummary { status: answer.status.as_u16(), is_final: answer.is_final_rejection() }];
        }

        let lines = answer.body.trim_ascii().split(|&byte| byte == b'\n');
        lines.map(|line| serde_json::from_slice(line).unwrap_or(UNREADABLE)).collect()
    }

    /// The error with which a node has reported that the outcome is unknown.
    fn reported_unknown_outcome(&self) -> Option<Error> {
        match &self.response {
            Err(error) if error.maybe_applied() && error.problem().is_some() => Some(error.clone()),
            _ => None,
        }
    }

    /// Whether this attempt, which has lost its race, may have written something that the winner does not report.
    fn may_have_written_more(&self, winner: &Self, request: &Request) -> bool {
        if !request.is_write {
            return false;
        }

        match &self.response {
            // The loser got a 2xx. For a single write, the winner has then succeeded too, and the two count as one
            // write. But a batch gets a 2xx even if some lines fail, so its two attempts can have applied different
            // lines.
            Ok((answer, _)) if answer.status.is_success() => self.statuses(request) != winner.statuses(request),
            // The loser got an error. `infer_outcome(true)` works out whether that leaves the outcome of a write
            // unknown: a 412 does not, but a timeout after the request was sent does.
            Ok((answer, _)) => answer.error().infer_outcome(true).maybe_applied(),
            Err(error) => error.clone().infer_outcome(true).maybe_applied(),
        }
    }
}

/// Waits for a running attempt, and abandons it after this time. That closes its connection, so a frozen node can drop
/// the request when it wakes up.
async fn finish_within(
    time: Duration,
    attempt: &Attempt,
    running: impl Future<Output = FinishedAttempt>,
) -> FinishedAttempt {
    if let Ok(finished) = timeout(time, running).await {
        return finished;
    }

    let delivery = if attempt.connection_status.has_connected() { Delivery::Silent } else { Delivery::NotConnected };
    FinishedAttempt::new(attempt, Err(abandoned(delivery)))
}

fn abandoned(delivery: Delivery) -> Error {
    Error::no_response(delivery, "another node responded first")
}
