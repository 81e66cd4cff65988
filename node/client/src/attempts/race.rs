//! Races a late attempt against a hedge (K6). [`crate::hedging`] has the policy.

use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::{Either, select};
use serde::Deserialize;
use tokio::time::{sleep, timeout};

use super::probe::Spare;
use super::{Attempts, Patience, Sending, Way};
use crate::error::Reach;
use crate::hedging::{GRACE_MIN, Kind, Late, Verdict};
use crate::http::transport::{Reading, Transport};
use crate::series::Series;
use crate::{Answer, Error, Lines, Request, Result};

type Response = Result<(Answer, Lines)>;

/// An attempt that has ended, or was abandoned.
struct Finish {
    node: usize,
    connection: Option<Arc<Transport>>,
    began: Instant,
    ended: Instant,
    response: Response,
}

/// What a race needs to know of a response, or of one line of a batch.
#[derive(Deserialize)]
struct Summary {
    status: u16,
    #[serde(default, rename = "final")]
    is_final: bool,
}

#[derive(Clone, Copy)]
struct Delays {
    /// What the latency of similar requests calls for.
    measured: Duration,
    /// The same, or the client's minimum.
    before_hedge: Duration,
}

impl Patience {
    /// `None` for a request that is not hedged.
    pub(super) fn hedged_kind(&self, request: &Request) -> Option<Kind> {
        self.hedge_after?;

        // A hedge bypasses the check. That is safe only if the request needs a quorum, and a count costs too much.
        let is_on_keys = request.path.starts_with("/v1/kv/") && !request.path.contains("count=");
        if self.check_within.is_some() && !is_on_keys {
            return None;
        }

        Kind::of(request)
    }
}

impl Attempts {
    /// Makes an attempt at the present node. If it has a kind and is late, it is hedged. The winner becomes the present node.
    pub(super) async fn race(
        &mut self,
        request: &Request,
        kind: Option<Kind>,
        silence: Duration,
        reading: Reading,
    ) -> Response {
        let first = Sending::new(self.current, self.nodes[self.current].connection.clone(), silence, reading);
        let Some((kind, delay_min)) = kind.zip(self.patience.hedge_after) else {
            return self.exchange_at(request, &first).await;
        };

        let measured = self.client.shared.hedging.lock().delay(kind);
        let delays = Delays { measured, before_hedge: measured.max(delay_min) };
        let (winner, loser) = match self.run(request, delays, &first).await {
            (first, Some(hedge)) if hedge.verdict(request) > first.verdict(request) => (hedge, Some(first)),
            in_order => in_order,
        };

        self.current = winner.node;
        self.nodes[winner.node].connection.clone_from(&winner.connection);

        if let Some(loser) = loser.filter(|loser| loser.may_have_done_more(&winner, request)) {
            // A node's own words say more than that there was a race.
            let described = [&winner, &loser].into_iter().find_map(Finish::unknown_outcome);
            let error =
                described.unwrap_or_else(|| abandoned(Reach::Silent).of_request(true).at(self.endpoint(loser.node)));

            self.in_doubt.get_or_insert_with(|| error.clone());
            self.loser_in_doubt = Some(error);
        }

        if winner.response.is_ok() {
            self.client.shared.hedging.lock().record(kind, winner.ended - winner.began);
        }
        winner.response
    }

    /// Returns how the first attempt has ended, and the hedge if there was one.
    async fn run(&self, request: &Request, delays: Delays, first: &Sending) -> (Finish, Option<Finish>) {
        let delay = delays.before_hedge;
        let late = Late { node: self.endpoint(first.node), began: first.began, delay };
        let mut attempt = pin!(self.finish(request, first));

        if let Either::Left((finish, _)) = select(&mut attempt, pin!(self.until_admitted(&late, first))).await {
            return (finish, None);
        }

        // Boxed, because few requests get this far.
        let Spare { node, connection } = match select(&mut attempt, Box::pin(self.spare(&late, delays))).await {
            Either::Left((finish, _)) => {
                self.acquit(&finish);
                return (finish, None);
            }
            Either::Right((spare, _)) => spare,
        };

        self.series.lock().iter_mut().for_each(Series::end);
        let second = Sending { is_hedge: true, ..Sending::new(node, connection, first.silence, first.reading) };

        match select(attempt, Box::pin(self.finish(request, &second))).await {
            Either::Left((finish, hedge)) => {
                self.acquit(&finish);

                let grace = self.grace(request, &finish, &second, delay);
                (finish, Some(within(grace, &second, hedge).await))
            }
            // A hedge must not fail a call that would have succeeded without it.
            Either::Right((hedge, attempt)) if hedge.verdict(request) == Verdict::Failure => {
                if hedge.response.as_ref().is_err_and(|error| error.0.reach < Reach::Silent) {
                    self.avoid(node);
                }
                (attempt.await, Some(hedge))
            }
            Either::Right((hedge, attempt)) => {
                // Other calls must leave the node now, even if this one still waits for it.
                self.avoid(first.node);

                let grace = self.grace(request, &hedge, first, delay);
                (within(grace, first, attempt).await, Some(hedge))
            }
        }
    }

    async fn finish(&self, request: &Request, sending: &Sending) -> Finish {
        Finish::of(sending, self.exchange_at(request, sending).await)
    }

    /// Waits until the attempt is late and the budget allows a hedge.
    async fn until_admitted(&self, late: &Late<'_>, first: &Sending) {
        sleep(late.delay).await;
        loop {
            let is_silent = first.received_at.lock().elapsed() >= late.delay;
            if is_silent && self.client.shared.hedging.lock().admit(late, Instant::now()) {
                return;
            }
            sleep(late.delay / 4).await;
        }
    }

    async fn spare(&self, late: &Late<'_>, delays: Delays) -> Spare {
        match self.spare_member(late) {
            Some(node) => Spare { node, connection: None },
            None => self.until_an_endpoint_responds(delays.measured).await,
        }
    }

    /// The best other node, if that is a member. It is known to respond, so it needs no probe.
    fn spare_member(&self, late: &Late<'_>) -> Option<usize> {
        let hedging = self.client.shared.hedging.lock();
        let is_member = |node: usize| matches!(self.nodes[node].way, Way::Replica(_));
        let untried = (0..self.nodes.len()).filter(|&node| self.nodes[node].ready_at.is_none());

        // An endpoint can be another name of a member, or a proxy for it. Two members are certainly two nodes.
        let rank = |&node: &usize| (hedging.lost_at(self.endpoint(node)), is_member(node) != is_member(self.current));
        let best = untried.filter(|&node| self.endpoint(node) != late.node).min_by_key(rank)?;
        is_member(best).then_some(best)
    }

    /// How long a result waits for the other attempt.
    fn grace(&self, request: &Request, result: &Finish, other: &Sending, delay: Duration) -> Duration {
        let verdict = result.verdict(request);
        if verdict == Verdict::Success || result.is_final_rejection(request) {
            return Duration::ZERO;
        }

        // Its connection has just responded to a probe, so this hedge will end soon.
        if other.is_hedge && matches!(self.nodes[other.node].way, Way::Endpoint(_)) {
            return Duration::MAX;
        }

        // The other attempt has sent nothing, so it cannot change the result.
        if verdict == Verdict::Refusal && !other.progress.has_connected() {
            return Duration::ZERO;
        }

        if self.patience.needs_certainty {
            return self.patience.silence;
        }

        // On a slow cluster, the first attempt takes about as long as the hedge did.
        let hedge_took = if other.is_hedge { Duration::ZERO } else { result.ended - result.began };
        GRACE_MIN.max(delay).max(2 * hedge_took)
    }

    /// Notes that a late attempt has won its race, against the probes or against the hedge.
    fn acquit(&self, first: &Finish) {
        if first.response.is_ok() {
            self.client.shared.hedging.lock().acquit(self.endpoint(first.node));
        }
    }

    /// Keeps later requests from a node that has lost a race. A replica can be an endpoint too.
    fn avoid(&self, loser: usize) {
        let now = Instant::now();
        self.client.shared.hedging.lock().avoid(self.endpoint(loser), now);
        for node in (0..self.nodes.len()).filter(|&node| self.endpoint(node) == self.endpoint(loser)) {
            match &self.nodes[node].way {
                Way::Endpoint(index) => self.client.shared.failed.lock()[*index] = Some(now),
                Way::Replica(member) => member.avoid(),
            }
        }
    }
}

impl Finish {
    fn of(sending: &Sending, response: Response) -> Self {
        let connection = sending.connection.clone();
        Self { node: sending.node, connection, began: sending.began, ended: Instant::now(), response }
    }

    fn verdict(&self, request: &Request) -> Verdict {
        Verdict::of(request, &self.statuses(request))
    }

    fn statuses(&self, request: &Request) -> Vec<u16> {
        self.results(request).iter().map(|result| result.status).collect()
    }

    /// Whether no other attempt can be applied.
    fn is_final_rejection(&self, request: &Request) -> bool {
        let results = self.results(request);
        !results.is_empty() && results.iter().all(|result| result.is_final)
    }

    /// The result of the request, or that of each line of a batch. Empty without a response.
    fn results(&self, request: &Request) -> Vec<Summary> {
        const UNREADABLE: Summary = Summary { status: 502, is_final: false };

        let Ok((answer, _)) = &self.response else { return Vec::new() };
        if request.path != "/v1/batch" || !answer.status.is_success() {
            return vec![Summary { status: answer.status.as_u16(), is_final: answer.is_final_rejection() }];
        }

        let lines = answer.body.trim_ascii().split(|&byte| byte == b'\n');
        lines.map(|line| serde_json::from_slice(line).unwrap_or(UNREADABLE)).collect()
    }

    /// The error with which a node has reported that the outcome is unknown.
    fn unknown_outcome(&self) -> Option<Error> {
        let error = self.response.as_ref().err()?;
        (error.maybe_applied() && error.problem().is_some()).then(|| error.clone())
    }

    /// Whether this loser may have written something that the winner does not report.
    fn may_have_done_more(&self, winner: &Self, request: &Request) -> bool {
        match &self.response {
            _ if !request.is_write => false,
            Ok((answer, _)) if answer.status.is_success() => self.statuses(request) != winner.statuses(request),
            Ok((answer, _)) => answer.error().of_request(true).maybe_applied(),
            Err(error) => error.clone().of_request(true).maybe_applied(),
        }
    }
}

/// Abandons an attempt after this time. That closes its connection, so a node that wakes up can drop the request.
async fn within(time: Duration, sending: &Sending, attempt: impl Future<Output = Finish>) -> Finish {
    if let Ok(finish) = timeout(time, attempt).await {
        return finish;
    }

    let reach = if sending.progress.has_connected() { Reach::Silent } else { Reach::NotConnected };
    Finish::of(sending, Err(abandoned(reach)))
}

fn abandoned(reach: Reach) -> Error {
    Error::unanswered(reach, "another node responded first")
}
