//! Races a late attempt against a hedge at another node (K6). [`crate::hedging`] has the policy.

use std::pin::pin;
use std::time::{Duration, Instant};

use futures_util::future::{Either, select};
use parking_lot::Mutex;
use serde::Deserialize;
use tokio::time::{sleep, timeout};

use super::{Attempts, Policy, Sending, Way};
use crate::error::Reach;
use crate::hedging::{GRACE_MIN, Kind, Late, Verdict};
use crate::http::transport::Reading;
use crate::series::Series;
use crate::{Answer, Error, Lines, Request, Result};

type Response = Result<(Answer, Lines)>;

/// An attempt that has ended, or was abandoned.
struct Finish {
    node: usize,
    began: Instant,
    ended: Instant,
    response: Response,
}

impl Attempts {
    /// Makes an attempt at the present node, and hedges it if it is late. The winner becomes the present node.
    pub(super) async fn race(&mut self, request: &Request, reading: Reading) -> Response {
        let first = Sending::new(self.current, self.patience.silence, reading);
        let Some(kind) = self.hedged_kind(request) else { return self.exchange_at(request, &first).await };
        let (winner, loser) = match self.run(request, kind, &first).await {
            (first, Some(hedge)) if hedge.verdict(request) > first.verdict(request) => (hedge, Some(first)),
            in_order => in_order,
        };
        self.current = winner.node;
        if let Some(loser) = loser.filter(|loser| loser.may_have_done_more(&winner, request)) {
            let error = abandoned().of_request(true).at(self.endpoint(loser.node));
            self.in_doubt.get_or_insert_with(|| error.clone());
            self.loser_in_doubt = Some(error);
        }
        if winner.response.is_ok() {
            self.client.shared.hedging.lock().record(kind, self.endpoint(winner.node), winner.began, winner.ended);
        }
        winner.response
    }

    fn hedged_kind(&self, request: &Request) -> Option<Kind> {
        let is_allowed = self.policy == Policy::Repeat && self.client.may_hedge();
        is_allowed.then(|| Kind::of(request)).flatten()
    }

    /// Returns how the first attempt has ended, and the hedge if there was one.
    async fn run(&self, request: &Request, kind: Kind, first: &Sending) -> (Finish, Option<Finish>) {
        let delay = self.client.shared.hedging.lock().delay(kind);
        let late = Late { node: self.endpoint(first.node), began: first.began, delay };
        let mut attempt = pin!(self.finish(request, first));
        let spare = match select(&mut attempt, pin!(self.until_admitted(&late, &first.received_at))).await {
            Either::Left((finish, _)) => return (finish, None),
            Either::Right((spare, _)) => spare,
        };
        self.series.lock().iter_mut().for_each(Series::end);
        let second = Sending { is_hedge: true, ..Sending::new(spare, first.silence, first.reading) };
        match select(attempt, Box::pin(self.finish(request, &second))).await {
            Either::Left((finish, hedge)) => {
                let hedge = within(self.grace(finish.verdict(request), delay), &second, hedge).await;
                (finish, Some(hedge))
            }
            // A hedge must not fail a call that would have succeeded without it.
            Either::Right((hedge, attempt)) if hedge.verdict(request) == Verdict::Failure => {
                if hedge.response.as_ref().is_err_and(|error| error.0.reach < Reach::Silent) {
                    self.avoid(spare);
                }
                (attempt.await, Some(hedge))
            }
            Either::Right((hedge, attempt)) => {
                // Other calls must leave the node now, even if this one still waits for it.
                self.avoid(first.node);
                (within(self.grace(hedge.verdict(request), delay), first, attempt).await, Some(hedge))
            }
        }
    }

    async fn finish(&self, request: &Request, sending: &Sending) -> Finish {
        Finish::of(sending, self.exchange_at(request, sending).await)
    }

    /// Waits until the attempt is late and the budget allows a hedge. Returns the node for it.
    async fn until_admitted(&self, late: &Late<'_>, received_at: &Mutex<Instant>) -> usize {
        sleep(late.delay).await;
        loop {
            let is_silent = received_at.lock().elapsed() >= late.delay;
            if let Some(spare) = is_silent.then(|| self.admit(late)).flatten() {
                return spare;
            }
            sleep(late.delay / 4).await;
        }
    }

    fn admit(&self, late: &Late<'_>) -> Option<usize> {
        let mut hedging = self.client.shared.hedging.lock();
        let is_member = |node: usize| matches!(self.nodes[node].way, Way::Owner(_));
        let untried = (0..self.nodes.len()).filter(|&node| self.nodes[node].ready_at.is_none());
        // An endpoint can be another name of a member, or a proxy for it. Two members are certainly two nodes.
        let rank = |&node: &usize| (hedging.lost_at(self.endpoint(node)), is_member(node) != is_member(self.current));
        let spare = untried.filter(|&node| self.endpoint(node) != late.node).min_by_key(rank)?;
        hedging.admit(late, self.endpoint(spare), Instant::now()).then_some(spare)
    }

    /// How long a result waits for the other attempt.
    fn grace(&self, verdict: Verdict, delay: Duration) -> Duration {
        match verdict {
            Verdict::Success => Duration::ZERO,
            _ if self.patience.needs_certainty => self.patience.silence,
            _ => GRACE_MIN.max(delay),
        }
    }

    /// Keeps later requests from a node that has lost a race. An owner can be an endpoint too.
    fn avoid(&self, loser: usize) {
        let now = Instant::now();
        self.client.shared.hedging.lock().avoid(self.endpoint(loser), now);
        for node in (0..self.nodes.len()).filter(|&node| self.endpoint(node) == self.endpoint(loser)) {
            match &self.nodes[node].way {
                Way::Endpoint(index) => self.client.shared.failed.lock()[*index] = Some(now),
                Way::Owner(member) => member.avoid(),
            }
        }
    }
}

impl Finish {
    fn of(sending: &Sending, response: Response) -> Self {
        Self { node: sending.node, began: sending.began, ended: Instant::now(), response }
    }

    fn verdict(&self, request: &Request) -> Verdict {
        Verdict::of(request, &self.statuses(request))
    }

    /// The status of the response, or that of each line of a batch.
    fn statuses(&self, request: &Request) -> Vec<u16> {
        #[derive(Deserialize)]
        struct Line {
            status: u16,
        }
        let Ok((answer, _)) = &self.response else { return Vec::new() };
        if request.path != "/v1/batch" || !answer.status.is_success() {
            return vec![answer.status.as_u16()];
        }
        let lines = answer.body.trim_ascii().split(|&byte| byte == b'\n');
        lines.map(|line| serde_json::from_slice(line).map_or(502, |line: Line| line.status)).collect()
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
    timeout(time, attempt).await.unwrap_or_else(|_| Finish::of(sending, Err(abandoned())))
}

fn abandoned() -> Error {
    Error::unanswered(Reach::Silent, "another node responded first")
}
