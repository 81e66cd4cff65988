//! Failover and retries: which node gets the next attempt of a request, and when (K1).

mod check;
mod probe;
mod race;
mod tokens;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rondo_backoff::Backoff;
use tokio::time::{sleep, timeout};

use crate::error::Reach;
use crate::http::transport::{Progress, Reading, Transport, silent};
use crate::idempotency::{AGE, KEY, SERIES, milliseconds};
use crate::routing::{Member, Router};
use crate::series::Series;
use crate::{Answer, Client, Endpoint, Error, ErrorKind, Lines, Request, Result, TokenFile};

/// A timeout leaves time for this many nodes, even if all but the last one hang.
const NODES_PER_TIMEOUT: usize = 3;
/// Longest time for which [`Policy::Once`] follows the `Retry-After` of other answers than a 429. A missing quorum
/// seldom returns soon, and the caller wants to hear of it.
const OUTAGE_WAIT_MAX: Duration = Duration::from_secs(5);

/// How long a request is tried.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Patience {
    pub(crate) limit: Limit,
    /// The time after which a silent node is left.
    pub(crate) silence: Duration,
    /// Whether it is final that no endpoint accepts a connection.
    pub(crate) fails_fast: bool,
    /// The time for the check of [`Client::checking`].
    pub(crate) check_within: Option<Duration>,
    /// The shortest silence after which an attempt is hedged. `None` if it never is.
    pub(crate) hedge_after: Option<Duration>,
    /// Whether the refusal of a hedged write waits for the other attempt until that times out.
    pub(crate) needs_certainty: bool,
}

/// When a request gets a further attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Policy {
    /// After every failure that may pass. The caller knows that this is safe.
    Repeat,
    /// Only if it cannot be carried out twice. Each endpoint gets one attempt, unless a node asks the client to come back.
    Once,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Limit {
    /// The request ends after this time.
    Within(Duration),
    /// No node gets a second attempt after this time without progress.
    RetryFor(Duration),
}

/// Random pauses that double from about 15 ms to about 750 ms.
pub(crate) struct Pauses(Backoff);

impl Default for Pauses {
    fn default() -> Self {
        Self(Backoff::new(Duration::from_millis(10), Duration::from_millis(500)))
    }
}

impl Pauses {
    /// Returns the next pause, lengthened by a random share of itself so that clients do not retry in step.
    pub(crate) fn next(&mut self) -> Duration {
        let pause = self.0.next_pause();
        let random = getrandom::u32().unwrap_or_default();
        let share = f64::from(random) / f64::from(u32::MAX);

        pause + pause.mul_f64(share)
    }
}

/// The attempts of one request. Only a caller that changes its request between them needs this type: it calls
/// [`attempt`](Self::attempt) and [`failed`](Self::failed) in turn. [`Client::send`] does that for all others.
pub struct Attempts {
    client: Client,
    pub(crate) patience: Patience,
    policy: Policy,
    nodes: Vec<Candidate>,
    current: usize,
    began: Instant,
    /// When the limit began to count, since `began`.
    counted_from: Duration,
    idempotency_key: Option<String>,
    /// The access token of the present attempt, if the client has a token file.
    token: Option<String>,
    /// A retry or a hedge [ends](Series::end) it.
    series: Mutex<Option<Series>>,
    /// The failure of the first attempt that may have been carried out.
    in_doubt: Option<Error>,
    /// When that attempt began. Until there is one, when the last attempt began.
    attempted: Instant,
    /// Whether another attempt may follow such a one.
    is_repeatable: bool,
    /// How far the best attempt has come.
    reach: Reach,
    /// The last failure that a node has described. It says more about the cluster than the silence of another.
    described: Option<Error>,
    /// Set if the last attempt was a race whose loser may have written something.
    pub(crate) loser_in_doubt: Option<Error>,
    has_resent: AtomicBool,
}

struct Candidate {
    way: Way,
    /// From when on it may be asked again, since `began`. `None` until it fails.
    ready_at: Option<Duration>,
    pauses: Pauses,
    is_checked: bool,
    failure: Option<Error>,
    /// For an endpoint whose pooled connections may be dead, the connection that this request uses instead.
    connection: Option<Arc<Transport>>,
}

enum Way {
    Endpoint(usize),
    Replica(Arc<Member>),
}

/// One attempt at one node.
struct Sending {
    node: usize,
    /// Replaces the client's pool.
    connection: Option<Arc<Transport>>,
    silence: Duration,
    reading: Reading,
    is_hedge: bool,
    began: Instant,
    progress: Progress,
    /// When the last part of the response arrived. A download that makes progress is not late.
    received_at: Mutex<Instant>,
}

impl Sending {
    fn new(node: usize, connection: Option<Arc<Transport>>, silence: Duration, reading: Reading) -> Self {
        let began = Instant::now();
        let progress = Progress::default();
        Self { node, connection, silence, reading, is_hedge: false, began, progress, received_at: began.into() }
    }
}

impl Candidate {
    fn untried(way: Way) -> Self {
        Self { way, ready_at: None, pauses: Pauses::default(), is_checked: false, failure: None, connection: None }
    }
}

impl Attempts {
    /// Begins the attempts of a request. They go to the first replica of its key, the endpoints, and the other replicas.
    pub fn new(client: &Client, request: &Request) -> Self {
        let router = client.shared.router.as_ref();
        let replicas =
            router.zip(request.token).map(|(router, token)| router.replicas(client, token)).unwrap_or_default();
        let needs_spares = replicas.is_empty() && client.patience.hedged_kind(request).is_some();
        let spares = router.filter(|_| needs_spares).map(Router::spares).unwrap_or_default();
        let mut attempts = Self::with(client, replicas, spares);
        let hedging = client.shared.hedging.lock();
        let is_healthy = |&node: &usize| !hedging.is_avoided(attempts.endpoint(node), attempts.began);
        attempts.current = (0..attempts.nodes.len()).find(is_healthy).unwrap_or(0);
        attempts
    }

    /// Begins attempts with [`Policy::Once`]. They wait this long at most for nodes that are busy.
    pub(crate) fn once(client: &Client, request: &Request, wait: Duration) -> Self {
        let mut attempts = Self::with(&client.retrying_for(wait), Vec::new(), Vec::new());
        (attempts.policy, attempts.is_repeatable) = (Policy::Once, request.sets_key);

        // An `Answer` cannot tell the caller that another attempt is in doubt.
        attempts.patience.needs_certainty |= request.is_write;
        attempts
    }

    fn with(client: &Client, replicas: Vec<Arc<Member>>, spares: Vec<Arc<Member>>) -> Self {
        let mut replicas = replicas.into_iter().map(Way::Replica);
        let ways = replicas.next().into_iter().chain(client.ranking().into_iter().map(Way::Endpoint)).chain(replicas);
        Self {
            client: client.clone(),
            patience: client.patience,
            policy: Policy::Repeat,
            nodes: ways.chain(spares.into_iter().map(Way::Replica)).map(Candidate::untried).collect(),
            current: 0,
            began: Instant::now(),
            counted_from: Duration::ZERO,
            idempotency_key: None,
            token: None,
            series: Mutex::default(),
            loser_in_doubt: None,
            has_resent: AtomicBool::new(false),
            in_doubt: None,
            attempted: Instant::now(),
            is_repeatable: true,
            reach: Reach::Distrusted,
            described: None,
        }
    }

    /// Sends a request to the present node. A status after which another attempt may succeed is an error.
    pub async fn attempt(&mut self, request: &Request) -> Result<Answer> {
        Ok(self.exchange(request, Reading::Whole).await?.0)
    }

    /// Turns to the next node after a failed attempt, and waits until that may be asked. Returns the error of the whole
    /// request if there is no next attempt.
    pub async fn failed(&mut self, mut error: Error) -> Result<()> {
        self.series.get_mut().iter_mut().for_each(Series::end);
        if error.maybe_applied() {
            self.in_doubt.get_or_insert_with(|| error.clone());
        }
        if !error.may_pass() || self.maybe_applied() && !self.is_repeatable {
            return Err(error.after(self.maybe_applied()));
        }
        self.reach = self.reach.max(error.0.reach);
        error = error.at(self.endpoint(self.current));
        self.postpone(&error);
        if error.name().is_some() {
            self.described = Some(error.clone());
        }
        self.nodes[self.current].failure = Some(error.clone());
        self.turn();
        let ready_at = self.nodes[self.current].ready_at;
        let pause = ready_at.unwrap_or_default().saturating_sub(self.began.elapsed());
        if self.is_over(ready_at.is_some(), pause) {
            let kind = if self.reach < Reach::Silent { ErrorKind::Unreachable } else { ErrorKind::Unavailable };
            return Err(self.described.take().unwrap_or(error).with_kind(kind).after(self.maybe_applied()));
        }
        self.client.shared.retries.fetch_add(1, Ordering::Relaxed);
        sleep(pause).await;
        Ok(())
    }

    /// Sets the time of silence after which the following attempts fail.
    pub fn set_attempt_timeout(&mut self, silence: Duration) {
        self.patience.silence = silence;
    }

    pub(crate) async fn send(&mut self, request: &Request) -> Result<Answer> {
        Ok(self.until_decided(request, Reading::Whole, |_| ()).await?.0)
    }

    /// Like [`send`](Self::send), and fails for all but a success.
    pub(crate) async fn succeed(&mut self, request: &Request) -> Result<Answer> {
        self.send(request).await?.successful().map_err(|error| self.last(error, request))
    }

    /// Like [`succeed`](Self::succeed), for a stream.
    pub(crate) async fn open(&mut self, request: &Request) -> Result<Lines> {
        self.open_reporting(request, |_| ()).await
    }

    /// Like [`open`](Self::open), and reports each attempt that fails.
    pub(crate) async fn open_reporting(&mut self, request: &Request, report: impl FnMut(&Error)) -> Result<Lines> {
        let (answer, lines) = self.until_decided(request, Reading::Lines, report).await?;
        answer.successful().map(|_| lines).map_err(|error| self.last(error, request))
    }

    /// Completes an error that ends the request.
    pub(crate) fn last(&self, error: Error, request: &Request) -> Error {
        error.of_request(request.is_write).after(self.maybe_applied()).at(self.endpoint(self.current))
    }

    /// Whether an attempt so far may have been carried out.
    pub(crate) fn maybe_applied(&self) -> bool {
        self.in_doubt.is_some()
    }

    /// Whether a write was retried or hedged, so that one attempt may have got the answer of another.
    pub(crate) fn has_resent(&self) -> bool {
        self.has_resent.load(Ordering::Relaxed)
    }

    /// Lets the time of [`Client::retrying_for`] begin again.
    pub(crate) fn extend(&mut self) {
        if let Limit::RetryFor(_) = self.patience.limit {
            self.counted_from = self.began.elapsed();
        }
    }

    /// Notes that a stream has gone on, so that the failures before it do not count.
    pub(crate) fn progress(&mut self) {
        self.extend();
        self.described = None;
        let failed = self.nodes.iter_mut().filter(|node| node.ready_at.is_some());
        failed.for_each(|node| (node.ready_at, node.pauses) = Default::default());
    }

    /// The response or the failure that says most about a request that has had no success.
    pub(crate) fn explain(&self, last: Error) -> Result<Answer> {
        // After an attempt in doubt, a refusal may be the effect of that attempt.
        let error = self.in_doubt.clone().unwrap_or(last);
        if error.maybe_applied() || !error.may_pass() {
            return error.0.answer.clone().ok_or(error);
        }
        let answer = [&error].into_iter().chain(self.failures()).find_map(|failure| failure.0.answer.clone());
        let all = Vec::from_iter(self.failures().map(Error::to_string));
        answer.ok_or_else(|| Error::unanswered(Reach::NotConnected, all.join("\n")))
    }

    async fn until_decided(
        &mut self,
        request: &Request,
        reading: Reading,
        mut report: impl FnMut(&Error),
    ) -> Result<(Answer, Lines)> {
        loop {
            match self.exchange(request, reading).await.inspect_err(&mut report) {
                Ok(decided) => return Ok(decided),
                Err(error) => self.failed(error).await?,
            }
        }
    }

    async fn exchange(&mut self, request: &Request, reading: Reading) -> Result<(Answer, Lines)> {
        assert!(self.is_repeatable || !self.maybe_applied(), "this request must not be applied twice");
        if request.is_write && self.idempotency_key.is_none() {
            self.idempotency_key = Some(random_name()?);
            // The writes of a stream go on after its attempts have ended.
            *self.series.get_mut() = (reading == Reading::Whole).then(|| self.client.shared.series.take(request.token));
        }
        (self.token, self.loser_in_doubt) = (self.client.token_file().map(TokenFile::current), None);
        self.check().await?;
        let mut refused_tokens = Vec::new();
        loop {
            if !self.maybe_applied() {
                self.attempted = Instant::now();
            }
            let kind = self.patience.hedged_kind(request).filter(|_| self.is_repeatable || !request.is_write);
            let (answer, lines) = self.race(request, kind, self.patience.silence, reading).await?;
            self.reach = Reach::Sent;
            if answer.is_final_rejection() {
                self.in_doubt = None;
            }
            if !self.replace_token(request, &answer, &mut refused_tokens).await {
                return Ok((answer, lines));
            }
        }
    }

    async fn exchange_at(&self, request: &Request, sending: &Sending) -> Result<(Answer, Lines)> {
        let (silence, left) = match self.patience.limit {
            Limit::Within(all) => {
                let share = all / self.nodes.len().min(NODES_PER_TIMEOUT) as u32;
                (sending.silence.min(share), all.saturating_sub(self.began.elapsed()))
            }
            Limit::RetryFor(_) => (sending.silence, Duration::MAX),
        };
        let result = timeout(left, self.ask(request, sending, silence)).await.unwrap_or_else(|_| Err(silent(left)));
        let result = result.and_then(|(answer, lines)| {
            // The 503 of a probe is its result, and so is a page of the console.
            if self.policy == Policy::Once && !request.path.starts_with("/v1/") && answer.status.as_u16() != 429 {
                return Ok((answer, lines));
            }
            answer.refuse_web_page()?;
            match (!answer.status.is_success()).then(|| answer.error()) {
                // The fault may be that of one node.
                Some(error) if answer.status.as_u16() == 500 => Err(error.with_kind(ErrorKind::Unavailable)),
                Some(error) if error.may_pass() => Err(error),
                _ => Ok((answer, lines)),
            }
        });
        result.map_err(|error| error.of_request(request.is_write).at(self.endpoint(sending.node)))
    }

    async fn ask(&self, request: &Request, sending: &Sending, silence: Duration) -> Result<(Answer, Lines)> {
        let endpoint = self.endpoint(sending.node);
        let authorization = self.client.authorization(endpoint, self.token.as_deref())?;
        let key = self.idempotency_key.as_deref().filter(|_| request.is_write);
        let age =
            key.filter(|_| sending.is_hedge || self.maybe_applied()).map(|_| milliseconds(self.attempted.elapsed()));
        self.has_resent.fetch_or(age.is_some(), Ordering::Relaxed);
        let request = &*request.after(self.began.elapsed());
        // A series lets the nodes forget a write once it is answered. The caller may repeat one with its own key later.
        let series = key.and(self.series.lock().as_ref()).filter(|_| !request.has_header(KEY)).and_then(Series::header);
        // The headers of the request have precedence over these.
        let headers = [
            ("Authorization", authorization.as_deref()),
            (KEY, key),
            (AGE, age.as_deref()),
            (SERIES, series.as_deref()),
            ("Rondo-Restoring", self.client.is_restoring.then_some("true")),
        ];
        let (mut answer, mut lines) = match &self.nodes[sending.node].way {
            Way::Endpoint(_) => {
                let transport = sending.connection.as_ref().unwrap_or(&self.client.shared.transport);
                transport.exchange(endpoint, request, &headers, silence, &sending.progress).await?
            }
            Way::Replica(member) => member.exchange(request, headers, silence, &sending.progress).await?,
        };
        for warning in answer.headers.get_all("rondo-warning").iter().filter_map(|value| value.to_str().ok()) {
            (self.client.shared.on_warning)(warning);
        }
        if sending.reading == Reading::Whole || !answer.status.is_success() {
            answer.body = lines.whole(request.keys, || *sending.received_at.lock() = Instant::now()).await?;
        }
        Ok((answer, lines))
    }

    /// Turns to the next node that has not failed, or else to the one that may be asked first.
    fn turn(&mut self) {
        let in_turn = (1..=self.nodes.len()).map(|step| (self.current + step) % self.nodes.len());
        self.current = in_turn.min_by_key(|&node| self.nodes[node].ready_at).unwrap_or(0);
    }

    /// Puts the present node behind the others, in this request and in later ones. A replica can be an endpoint too.
    fn postpone(&mut self, error: &Error) {
        // Behind a load balancer, other pooled connections may lead to the same node.
        if error.0.reach == Reach::Silent {
            self.nodes[self.current].connection = Some(self.client.shared.transport.for_new_connection().into());
        }

        // A node that hangs must not get the time that others need.
        let has_hung = error.0.reach == Reach::Silent && self.nodes.len() > 1;
        let silence = self.patience.check_within.unwrap_or(self.patience.silence);
        let wait = if has_hung { silence } else { error.0.retry_after };
        let ready_at = (self.began.elapsed() + self.nodes[self.current].pauses.next()).saturating_add(wait);
        let (endpoint, is_busy) = (self.endpoint(self.current).clone(), error.is_busy());
        let is_endpoint = matches!(self.nodes[self.current].way, Way::Endpoint(_));
        for node in 0..self.nodes.len() {
            // A member can fail for reasons of routing alone, and then still serve as an endpoint.
            let is_same = (is_endpoint || has_hung || error.problem().is_some()) && *self.endpoint(node) == endpoint;
            if node != self.current && !is_same {
                continue;
            }
            self.nodes[node].ready_at = Some(ready_at);
            match &self.nodes[node].way {
                Way::Endpoint(index) if !is_busy => self.client.shared.failed.lock()[*index] = Some(Instant::now()),
                Way::Replica(member) if error.name().is_none_or(|name| name == "not-ready") => member.avoid(),
                Way::Endpoint(_) | Way::Replica(_) => {}
            }
        }
    }

    fn is_over(&self, have_all_failed: bool, pause: Duration) -> bool {
        let is_hopeless = self.reach == Reach::Distrusted || self.reach < Reach::Silent && self.patience.fails_fast;
        let next = (self.began.elapsed() - self.counted_from).saturating_add(pause);
        match self.patience.limit {
            _ if have_all_failed && is_hopeless => true,
            Limit::Within(all) => next >= all,
            Limit::RetryFor(time) if self.policy == Policy::Once && !self.failures().any(Error::is_busy) => {
                let is_asked_back = self.failures().any(|failure| !failure.0.retry_after.is_zero());
                have_all_failed && (!is_asked_back || next > time.min(OUTAGE_WAIT_MAX))
            }
            Limit::RetryFor(time) => have_all_failed && next > time,
        }
    }

    /// The last failure of each node.
    fn failures(&self) -> impl Iterator<Item = &Error> {
        self.nodes.iter().filter_map(|node| node.failure.as_ref())
    }

    fn endpoint(&self, node: usize) -> &Endpoint {
        match &self.nodes[node].way {
            Way::Endpoint(index) => &self.client.shared.endpoints[*index],
            Way::Replica(member) => member.endpoint(),
        }
    }
}

impl Drop for Attempts {
    fn drop(&mut self) {
        self.series.get_mut().take().into_iter().for_each(|series| self.client.shared.series.give_back(series));
    }
}

pub(crate) fn random_name() -> Result<String> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).map_err(|error| Error::invalid(format!("cannot get random bytes: {error}")))?;
    Ok(format!("{:032x}", u128::from_le_bytes(bytes)))
}
