//! Sends a request to one node after another until one of them gives a final response.
//!
//! Every call creates an [`Attempts`] for each of its requests. It lists the nodes that could serve the request, and
//! remembers how each has failed. All attempts of a write have one `Idempotency-Key` (K1). For example:
//!
//! 1. A put goes to n1, and times out. The attempt is *in doubt*: it may have been applied.
//! 2. The put goes to n2, marked as a retry. If the first attempt was applied, the cluster recognises the key, and
//!    *replays* that attempt's response instead of writing again.
//! 3. If n2 and all other nodes fail too, the call's error says `maybe_applied`, because of step 1.
//!
//! The client need not wait for the timeout in step 1. When an attempt is late, it may send a second one beside it, a
//! *hedge*. The two *race*, and the one whose response is not used is the *loser*.
//!
//! Nodes are reached in two ways. An *endpoint* is an address that the program has configured, and may be a proxy. A
//! *member* is a node whose address the client has learnt from the cluster's routing table.
//!
//! This file has the state and the loop. One turn of the loop goes through these files:
//!
//! | file | step |
//! |---|---|
//! | `check.rs` | If the caller asks for it, skips nodes that are frozen or cut off. |
//! | `race.rs`, `probe.rs` | Runs the attempt, and its hedge if it is late. |
//! | `exchange.rs` | Sends each of those to its node. |
//! | `tokens.rs` | After a 401, tries another access token. |
//! | `failover.rs` | After a failure, chooses the next node and the pause, or gives up. |

mod check;
mod exchange;
mod failover;
mod probe;
mod race;
mod settings;
mod tokens;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::error::Delivery;
use crate::http::transport::{BodyMode, Transport};
use crate::routing::Member;
use crate::series::Series;
use crate::{Answer, Client, Endpoint, Error, Lines, Request, Result, TokenFile};
pub(crate) use settings::{JitteredBackoff, RetrySettings, TimeLimit};

/// The attempts of one request.
///
/// You need this type only to change a request between its attempts. In that case, call [`attempt`](Self::attempt) and
/// [`failed`](Self::failed) in turn. Otherwise, use [`Client::send`].
pub struct Attempts {
    client: Client,
    pub(crate) settings: RetrySettings,
    policy: RetryPolicy,

    /// The nodes that can get the request, in order of preference. A `node: usize` in this module is an index here.
    nodes: Vec<Candidate>,

    /// The node of the current attempt.
    current: usize,

    began: Instant,

    /// When the request's time limit began to count, measured from `began`. A [`TimeLimit::RetryFor`] limits the time
    /// without progress, so it starts again whenever there is some.
    limit_counts_from: Duration,

    /// The random key that all attempts of a write share.
    idempotency_key: Option<String>,

    /// The access token of the current attempt, if the client has a token file.
    file_token: Option<String>,

    /// The *series* that this write has borrowed from the client, and gives back on drop.
    ///
    /// Replicas remember each write in order to recognise its retries, and a series lets them forget early. Its writes
    /// are numbered and sent one at a time, so the header `Idempotency-Series: NAME:12` says that writes 1 to 11 will
    /// not be retried.
    ///
    /// A retry or a hedge of write 12 [ends](Series::end) the series, so that there is no write 13. Two replicas may
    /// each have applied another attempt, and must still remember write 12 when they merge, to see that both are one
    /// write.
    series: Mutex<Option<Series>>,

    /// The failure of the first attempt that is in doubt.
    in_doubt: Option<Error>,

    /// When the first attempt in doubt began. If none is in doubt, when the latest attempt began. A retry has the time
    /// since then in its header `Idempotency-Age`, which tells the node how far back it must remember writes to
    /// recognise the retry.
    age_counts_from: Instant,

    /// Whether another attempt may follow one that is in doubt. It is false only under `RetryPolicy::Once`, for a
    /// request other than a PUT, PATCH or DELETE of one key.
    is_idempotent: bool,

    /// The farthest that any attempt has got. In ascending order: `Distrusted` (the node's certificate was rejected),
    /// `NotConnected`, `Silent` (no response in time) and `Sent`.
    ///
    /// It starts at the lowest value, so it stays `Distrusted` only if every attempt fails on a certificate. When the
    /// request gives up, it decides whether the error says "unreachable" or "unavailable".
    best_delivery: Delivery,

    /// The last failure for which a node sent an error response. It is reported in preference to a later timeout.
    described_failure: Option<Error>,

    /// Set if the last attempt was hedged, and the loser of the race may have written something that the winner's
    /// response does not show. This matters for a batch, whose response has a result for each operation: one that has
    /// failed at the winner may have been applied by the loser. Unless its result is final, it gets this error.
    pub(crate) loser_in_doubt: Option<Error>,

    /// Whether an attempt was marked as a retry.
    has_resent: AtomicBool,
}

/// When a request gets a further attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RetryPolicy {
    /// After every temporary failure. This is for calls that know that their request is safe to retry.
    Always,

    /// Only if that cannot apply the request twice. This is for raw requests, such as those of the command line. Each
    /// endpoint gets one attempt, unless a node asks the client to try again later.
    Once,
}

/// A node that can get the request, and how it has fared with this request.
struct Candidate {
    target: Target,

    /// When the node may be tried again, measured from `Attempts::began`. `None` until it fails.
    retry_at: Option<Duration>,

    backoff: JitteredBackoff,

    /// Whether the node has responded to the optional check of [`Client::checking`], which reads its view of the ring
    /// before it gets the request.
    is_checked: bool,

    last_failure: Option<Error>,

    /// A fresh connection for this request, set after the node has been silent. The pooled connections of an endpoint
    /// may all lead to the same silent node behind a load balancer.
    connection: Option<Arc<Transport>>,
}

/// How the client reaches a node. One node can be a candidate in both ways.
enum Target {
    /// An address that the program has configured, by its index among the client's endpoints.
    Endpoint(usize),

    /// An address from the routing table.
    Member(Arc<Member>),
}

impl Candidate {
    fn untried(target: Target) -> Self {
        Self {
            target,
            retry_at: None,
            backoff: JitteredBackoff::default(),
            is_checked: false,
            last_failure: None,
            connection: None,
        }
    }

    fn is_endpoint(&self) -> bool {
        matches!(self.target, Target::Endpoint(_))
    }

    fn has_failed(&self) -> bool {
        self.retry_at.is_some()
    }
}

impl Attempts {
    /// Prepares the attempts of a request. They go to the first replica of its key, then to the endpoints, and then to
    /// the other replicas.
    pub fn new(client: &Client, request: &Request) -> Self {
        let mut replicas = Vec::new();
        let mut spares = Vec::new();

        if let Some(router) = &client.shared.router {
            // This token is the hash of the request's key on the ring.
            if let Some(token) = request.token {
                replicas = router.replicas(client, token);
            }

            // If the request has no known replicas but may be hedged, add some other members (`spares`), so that the
            // hedge has a node to go to.
            if replicas.is_empty() && client.settings.hedged_kind(request).is_some() {
                spares = router.spares();
            }
        }

        let mut attempts = Self::with_members(client, replicas, spares);

        // Begin at the first node that has not recently been slower than the other attempt of a hedged request.
        let hedging = client.shared.hedging.lock();
        let is_healthy = |&node: &usize| !hedging.is_avoided(attempts.endpoint(node), attempts.began);
        attempts.current = (0..attempts.nodes.len()).find(is_healthy).unwrap_or(0);

        attempts
    }

    /// Prepares attempts under [`RetryPolicy::Once`], which go only to the endpoints. `wait` limits how long they wait
    /// for nodes that are busy.
    pub(crate) fn once(client: &Client, request: &Request, wait: Duration) -> Self {
        let mut attempts = Self::with_members(&client.retrying_for(wait), Vec::new(), Vec::new());
        attempts.policy = RetryPolicy::Once;
        // Only for a write that sets or deletes a key does the `Idempotency-Key` make a retry harmless.
        attempts.is_idempotent = request.sets_key;

        // Say a write is hedged, and n2 rejects it while n1 is still working on it. Other calls can return an error
        // with `maybe_applied`. Here the caller gets the rejection as a raw `Answer`, which has no such flag, and would
        // conclude that nothing was written. So `needs_certainty` makes the client wait for n1 too.
        attempts.settings.needs_certainty |= request.is_write;

        attempts
    }

    fn with_members(client: &Client, replicas: Vec<Arc<Member>>, spares: Vec<Arc<Member>>) -> Self {
        let mut replicas = replicas.into_iter().map(Target::Member);
        let first_replica = replicas.next();
        let endpoints = client.ranked_endpoints().into_iter().map(Target::Endpoint);
        let spares = spares.into_iter().map(Target::Member);
        let targets = first_replica.into_iter().chain(endpoints).chain(replicas).chain(spares);

        Self {
            client: client.clone(),
            settings: client.settings,
            policy: RetryPolicy::Always,
            nodes: targets.map(Candidate::untried).collect(),
            current: 0,
            began: Instant::now(),
            limit_counts_from: Duration::ZERO,
            idempotency_key: None,
            file_token: None,
            series: Mutex::default(),
            loser_in_doubt: None,
            has_resent: AtomicBool::new(false),
            in_doubt: None,
            age_counts_from: Instant::now(),
            is_idempotent: true,
            best_delivery: Delivery::Distrusted,
            described_failure: None,
        }
    }

    /// Sends a request to the current node. A response is returned as an error if its status says that another attempt
    /// may succeed.
    ///
    /// After an error, call `failed`, which moves to the next node and pauses, or gives up.
    pub async fn attempt(&mut self, request: &Request) -> Result<Answer> {
        let (answer, _) = self.try_current_node(request, BodyMode::Whole).await?;
        Ok(answer)
    }

    /// Sets how long a node may send nothing before one of the following attempts fails.
    pub fn set_attempt_timeout(&mut self, silence: Duration) {
        self.settings.attempt_timeout = silence;
    }

    /// Makes attempts until a node gives a final response, which may have an error status.
    pub(crate) async fn send(&mut self, request: &Request) -> Result<Answer> {
        let (answer, _) = self.retry_until_final(request, BodyMode::Whole, |_| ()).await?;
        Ok(answer)
    }

    /// Like [`send`](Self::send), but fails unless the status is a success.
    pub(crate) async fn send_expecting_success(&mut self, request: &Request) -> Result<Answer> {
        let answer = self.send(request).await?;
        answer.successful().map_err(|error| self.final_error(error, request))
    }

    /// Like [`send_expecting_success`](Self::send_expecting_success), but streams the response.
    pub(crate) async fn open(&mut self, request: &Request) -> Result<Lines> {
        self.open_reporting(request, |_| ()).await
    }

    /// Like [`open`](Self::open), and calls `report` for each attempt that fails.
    pub(crate) async fn open_reporting(&mut self, request: &Request, report: impl FnMut(&Error)) -> Result<Lines> {
        let (answer, lines) = self.retry_until_final(request, BodyMode::Streamed, report).await?;

        match answer.successful() {
            Ok(_) => Ok(lines),
            Err(error) => Err(self.final_error(error, request)),
        }
    }

    /// Completes an error that ends the request: adds the node's address, and whether any attempt is in doubt.
    pub(crate) fn final_error(&self, error: Error, request: &Request) -> Error {
        error
            .infer_outcome(request.is_write)
            .or_maybe_applied(self.maybe_applied())
            .with_endpoint(self.endpoint(self.current))
    }

    /// Whether an attempt so far may have been applied.
    pub(crate) fn maybe_applied(&self) -> bool {
        self.in_doubt.is_some()
    }

    /// Whether a write was retried or hedged, so that one attempt may have got the replayed response of another.
    pub(crate) fn has_resent(&self) -> bool {
        self.has_resent.load(Ordering::Relaxed)
    }

    async fn retry_until_final(
        &mut self,
        request: &Request,
        body_mode: BodyMode,
        mut report: impl FnMut(&Error),
    ) -> Result<(Answer, Lines)> {
        loop {
            match self.try_current_node(request, body_mode).await {
                Ok(response) => return Ok(response),
                Err(error) => {
                    report(&error);
                    // This moves to the next node and pauses. It returns an error if the request must give up.
                    self.failed(error).await?;
                }
            }
        }
    }

    /// Makes one attempt, including its check, its hedge, and further access tokens after a 401.
    async fn try_current_node(&mut self, request: &Request, body_mode: BodyMode) -> Result<(Answer, Lines)> {
        // `failed` gives up when such a request is in doubt, so no further attempt gets here.
        assert!(self.is_idempotent || !self.maybe_applied(), "this request must not be applied twice");

        if request.is_write && self.idempotency_key.is_none() {
            self.identify_write(request, body_mode)?;
        }
        self.file_token = self.client.token_file().map(TokenFile::current);
        self.loser_in_doubt = None;

        // If the client checks nodes, this can change `current` to one that responds and sees most members.
        self.check_node().await?;

        let mut rejected_tokens = Vec::new();
        loop {
            // Once an attempt is in doubt, the age must keep counting from that attempt.
            if !self.maybe_applied() {
                self.age_counts_from = Instant::now();
            }

            // Whether an attempt is late is judged by earlier requests of the same *kind*. `None` means no hedge.
            let may_run_twice = self.is_idempotent || !request.is_write;
            let hedged_kind = if may_run_twice { self.settings.hedged_kind(request) } else { None };
            let (answer, lines) = self.race(request, hedged_kind, self.settings.attempt_timeout, body_mode).await?;
            self.best_delivery = Delivery::Sent;

            // With the header `Idempotency-Final`, the node guarantees that no attempt of this write was applied, and
            // that none will be.
            if answer.is_final_rejection() {
                self.in_doubt = None;
            }

            // After a 401, the loop repeats the attempt if the token file has a token that was not rejected yet.
            let has_new_token = self.replace_token(request, &answer, &mut rejected_tokens).await;
            if !has_new_token {
                return Ok((answer, lines));
            }
        }
    }

    /// Chooses the idempotency key and the series that all attempts of a write share.
    fn identify_write(&mut self, request: &Request, body_mode: BodyMode) -> Result<()> {
        self.idempotency_key = Some(random_id()?);

        *self.series.get_mut() = match body_mode {
            BodyMode::Whole => Some(self.client.shared.series.take(request.token)),
            // A streamed write joins no series. It is still running when `Attempts` is dropped, and the next write of
            // the series would wrongly declare it finished.
            BodyMode::Streamed => None,
        };
        Ok(())
    }

    /// The address of a node, whether that is an endpoint or a member.
    fn endpoint(&self, node: usize) -> &Endpoint {
        match &self.nodes[node].target {
            Target::Endpoint(index) => &self.client.shared.endpoints[*index],
            Target::Member(member) => member.endpoint(),
        }
    }
}

impl Drop for Attempts {
    fn drop(&mut self) {
        if let Some(series) = self.series.get_mut().take() {
            self.client.shared.series.give_back(series);
        }
    }
}

/// Returns 128 random bits in hexadecimal.
pub(crate) fn random_id() -> Result<String> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).map_err(|error| Error::invalid(format!("cannot get random bytes: {error}")))?;

    Ok(format!("{:032x}", u128::from_le_bytes(bytes)))
}
