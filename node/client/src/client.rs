//! A client, its settings, and how it is made.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::attempts::{Limit, Patience};
use crate::credentials::token_file::checked;
use crate::hedging::{DELAY_MIN, Hedging};
use crate::http::transport::Transport;
use crate::routing::{Router, Routing};
use crate::series::IdleSeries;
use crate::{Answer, Attempts, Authorities, Endpoint, Error, Lines, Request, Result, TokenFile};

const TIMEOUT: Duration = Duration::from_secs(30);
/// A node's own deadline, and a second.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(6);
/// How long [`Client::open_once`] waits for nodes that are busy.
const STREAM_WAIT: Duration = Duration::from_secs(15);
/// How long an endpoint that has failed is not preferred.
const AVOIDED_FOR: Duration = Duration::from_secs(60);

type TokenOf = Box<dyn Fn(&Endpoint) -> Result<Option<String>, String> + Send + Sync>;
type OnWarning = Box<dyn Fn(&str) + Send + Sync>;

/// Where the access token of a request comes from.
enum Tokens {
    Function(TokenOf),
    File(TokenFile),
}

/// A client for one cluster. Its clones are cheap, and share the connections and the table of replicas.
#[derive(Clone)]
pub struct Client {
    pub(crate) shared: Arc<Shared>,
    pub(crate) patience: Patience,
    preferred: Option<usize>,
    pub(crate) is_restoring: bool,
}

pub(crate) struct Shared {
    pub(crate) endpoints: Vec<Endpoint>,
    /// When each endpoint has last failed.
    pub(crate) failed: Mutex<Vec<Option<Instant>>>,
    pub(crate) transport: Arc<Transport>,
    pub(crate) router: Option<Router>,
    pub(crate) hedging: Mutex<Hedging>,
    pub(crate) retries: AtomicU64,
    pub(crate) series: IdleSeries,
    /// When a node has last said that the cluster version has no receipts.
    pub(crate) lacked_receipts: Mutex<Option<Instant>>,
    pub(crate) on_warning: OnWarning,
    tokens: Tokens,
}

/// The settings of a [`Client`] that all its clones share.
#[must_use]
pub struct Builder {
    endpoints: Vec<Endpoint>,
    authorities: Option<Authorities>,
    on_warning: OnWarning,
    tokens: Result<Tokens>,
    routing: Routing,
    is_hedging: bool,
}

impl Client {
    /// Creates a client without an access token. `endpoints` are addresses of nodes or proxies, separated by commas.
    pub fn new(endpoints: &str) -> Result<Self> {
        Builder::parse(endpoints)?.build()
    }

    /// Creates a client with the settings of [`Builder::from_env`].
    pub fn from_env() -> Result<Self> {
        Builder::from_env()?.build()
    }

    /// Returns a clone whose requests end after this time, with all their attempts. The default is 30 s.
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        self.with(Patience { limit: Limit::Within(timeout), ..self.patience })
    }

    /// Returns a clone for long jobs, which has no timeout. It tries every endpoint, and begins no further attempt once it
    /// has made no progress for this time.
    #[must_use]
    pub fn retrying_for(&self, time: Duration) -> Self {
        self.with(Patience { limit: Limit::RetryFor(time), ..self.patience })
    }

    /// Returns a clone that leaves a node after this time of silence. The default is 6 s.
    #[must_use]
    pub fn with_attempt_timeout(&self, silence: Duration) -> Self {
        self.with(Patience { silence, ..self.patience })
    }

    /// Returns a clone that hedges a request only after this time of silence, or later. The default is 50 ms. A program that
    /// makes few requests cannot measure their latency, and needs more to send nothing twice to a distant cluster.
    #[must_use]
    pub fn hedging_after(&self, silence: Duration) -> Self {
        self.with(Patience { hedge_after: Some(silence), ..self.patience })
    }

    /// Returns a clone that gives up at once if no endpoint accepts a connection.
    #[must_use]
    pub fn failing_fast(&self) -> Self {
        self.with(Patience { fails_fast: true, ..self.patience })
    }

    /// Returns a clone that first asks each node which members it sees. A node that does not answer within this time does
    /// not get the request, and one that is cut off from most members gets it last. That is worth a round trip if the
    /// request cannot be repeated, may take long, or is answered without a quorum.
    #[must_use]
    pub fn checking(&self, within: Duration) -> Self {
        self.with(Patience { check_within: Some(within), ..self.patience })
    }

    /// Returns a clone that prefers an endpoint, unless that has failed in the last minute. `index` counts round and
    /// round, so that workers can spread over the endpoints by their numbers.
    #[must_use]
    pub fn via(&self, index: usize) -> Self {
        Self { preferred: Some(index % self.shared.endpoints.len()), ..self.clone() }
    }

    /// Returns a clone that can use a bucket which refuses other clients with `bucket-lost`. It needs the scope `admin`, and
    /// nodes from release 0.4.0 on.
    #[must_use]
    pub fn restoring(&self) -> Self {
        Self { is_restoring: true, ..self.clone() }
    }

    /// The number of attempts that this client and its clones have repeated after a failure. Hedges do not count.
    pub fn retries(&self) -> u64 {
        self.shared.retries.load(Ordering::Relaxed)
    }

    /// Repeats a request until a node has decided on it, and returns the response with any final status. A write gets an
    /// `Idempotency-Key`, and must be safe to repeat with that.
    pub async fn send(&self, request: &Request) -> Result<Answer> {
        let mut attempts = Attempts::new(self, request);
        // An `Answer` cannot tell the caller that another attempt is in doubt.
        attempts.patience.needs_certainty |= request.is_write;
        attempts.send(request).await
    }

    /// The same for a stream, which must be a success. Nothing is repeated once it has begun.
    pub async fn open(&self, request: &Request) -> Result<Lines> {
        Attempts::new(self, request).open(request).await
    }

    /// Returns the response of the first endpoint that serves, with any status. An endpoint is passed over only if it
    /// has certainly changed nothing, or has left a PUT, PATCH or DELETE of a key in doubt. After that, only a success
    /// replaces its result. No endpoint is asked twice, and the attempt timeout is the only limit.
    pub async fn send_once(&self, request: &Request) -> Result<Answer> {
        let client = self.with(Patience { hedge_after: None, ..self.patience });
        client.send_once_waiting(request, Duration::ZERO).await
    }

    /// Like [`send_once`](Self::send_once), but comes back as `Retry-After` says: for this time after a 429, and for at
    /// most 5 s of it after other answers. A read, or a PUT, PATCH or DELETE of a key, is hedged.
    pub async fn send_once_waiting(&self, request: &Request, wait: Duration) -> Result<Answer> {
        let mut attempts = Attempts::once(self, request, wait);
        attempts.succeed(request).await.or_else(|error| attempts.explain(error))
    }

    /// The same for a stream, which must be a success. It waits up to 15 s.
    pub async fn open_once(&self, request: &Request) -> Result<Lines> {
        let mut attempts = Attempts::once(self, request, STREAM_WAIT);
        attempts.open(request).await.or_else(|error| Err(attempts.explain(error)?.error()))
    }

    pub(crate) fn with(&self, patience: Patience) -> Self {
        Self { patience, ..self.clone() }
    }

    /// A clone for a write whose caller cannot act on a refusal that is in doubt.
    pub(crate) fn needing_certainty(&self) -> Self {
        self.with(Patience { needs_certainty: true, ..self.patience })
    }

    /// The indexes of the endpoints, the best first. Requests stay with one until it fails.
    pub(crate) fn ranking(&self) -> Vec<usize> {
        let failed = self.shared.failed.lock();
        let mut order: Vec<usize> = (0..failed.len()).collect();
        order.rotate_left(self.preferred.unwrap_or(0));
        order.sort_by_key(|&index| failed[index].filter(|at| self.preferred.is_none() || at.elapsed() < AVOIDED_FOR));
        order
    }

    pub(crate) fn token_file(&self) -> Option<&TokenFile> {
        if let Tokens::File(file) = &self.shared.tokens { Some(file) } else { None }
    }

    /// The value of `Authorization` for a node. `of_file` is the token that the attempt has taken from the token file.
    pub(crate) fn authorization(&self, endpoint: &Endpoint, of_file: Option<&str>) -> Result<Option<String>> {
        let bearer = |token: &str| format!("Bearer {token}");
        let Tokens::Function(token_of) = &self.shared.tokens else { return Ok(of_file.map(bearer)) };
        let token = token_of(endpoint).map_err(|why| Error::invalid(format!("invalid request: {why}")))?;
        Ok(token.as_deref().map(bearer))
    }
}

impl fmt::Debug for Client {
    /// Leaves out the access token.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client").field("endpoints", &self.shared.endpoints).finish_non_exhaustive()
    }
}

impl Builder {
    /// Begins with these endpoints, no access token, and the system's certificate authorities.
    pub fn new(endpoints: impl IntoIterator<Item = Endpoint>) -> Self {
        let endpoints = endpoints.into_iter().collect();
        Self {
            endpoints,
            authorities: None,
            tokens: Ok(Tokens::Function(Box::new(|_| Ok(None)))),
            on_warning: Box::new(|_| {}),
            routing: Routing::IfEndpointsAreMembers,
            is_hedging: true,
        }
    }

    /// The same for addresses that are separated by commas.
    pub fn parse(endpoints: &str) -> Result<Self> {
        let named = |text: &str| text.parse().map_err(|error| Error::invalid(format!("endpoint {text:?}: {error}")));
        let listed = endpoints.split(',').filter(|text| !rondo_text::trim(text).is_empty());
        Ok(Self::new(listed.map(named).collect::<Result<Vec<_>>>()?))
    }

    /// Reads what the command line reads: `RONDO_ENDPOINT` (default `http://127.0.0.1:7700`), `RONDO_CA_FILE`, and
    /// `RONDO_TOKEN_FILE` or `RONDO_TOKEN`. Both files may be replaced while the client runs.
    pub fn from_env() -> Result<Self> {
        let variable = |name| std::env::var(name).ok().filter(|value| !rondo_text::trim(value).is_empty());
        let file = |name| variable(name).map(|path| PathBuf::from(path.trim_end_matches(['\r', '\n'])));
        let of = |name: &'static str| move |error| Error::invalid(format!("{name}: {error}"));
        let mut builder = Self::parse(&variable("RONDO_ENDPOINT").unwrap_or_else(|| "127.0.0.1:7700".into()))?;
        builder.authorities =
            file("RONDO_CA_FILE").map(Authorities::of_file).transpose().map_err(of("RONDO_CA_FILE"))?;
        Ok(match (file("RONDO_TOKEN_FILE"), variable("RONDO_TOKEN")) {
            (Some(path), _) => builder.shared_token_file(TokenFile::open(path).map_err(of("RONDO_TOKEN_FILE"))?),
            (None, Some(token)) => builder.token(&token),
            (None, None) => builder,
        })
    }

    /// Sets the access token.
    pub fn token(self, token: &str) -> Self {
        let token = checked(token).ok_or("an access token may contain only visible ASCII characters");
        self.tokens(move |_| Ok(Some(token.clone()?)))
    }

    /// Takes the access token from a file, which may be replaced while the client runs. [`build`](Self::build) fails if it has none.
    pub fn token_file(self, path: impl AsRef<Path>) -> Self {
        let named = |error| Error::invalid(format!("{}: {error}", path.as_ref().display()));
        Self { tokens: TokenFile::open(&path).map(Tokens::File).map_err(named), ..self }
    }

    /// Like [`token_file`](Self::token_file), for a file that several clients use.
    pub fn shared_token_file(self, file: TokenFile) -> Self {
        Self { tokens: Ok(Tokens::File(file)), ..self }
    }

    /// Sets a function that gives the access token for each request to a node, or the reason not to send the request.
    pub fn tokens(self, of: impl Fn(&Endpoint) -> Result<Option<String>, String> + Send + Sync + 'static) -> Self {
        Self { tokens: Ok(Tokens::Function(Box::new(of))), ..self }
    }

    /// Sets a function that gets each `Rondo-Warning`, with which a node reports a likely mistake in a request. It also learns
    /// when the token in a file is refused, and the client falls back on the previous one.
    pub fn on_warning(self, report: impl Fn(&str) + Send + Sync + 'static) -> Self {
        Self { on_warning: Box::new(report), ..self }
    }

    /// Trusts these certificate authorities instead of those of the system.
    pub fn authorities(self, authorities: Authorities) -> Self {
        Self { authorities: Some(authorities), ..self }
    }

    /// Sends requests straight to the replicas of a key, even if that bypasses a proxy or a load balancer among the endpoints. By
    /// default, the client routes only if all endpoints are members.
    pub fn with_routing(self) -> Self {
        Self { routing: Routing::Always, ..self }
    }

    /// Sends requests only to the endpoints, and never straight to the replicas of a key.
    pub fn without_routing(self) -> Self {
        Self { routing: Routing::Never, ..self }
    }

    /// Sends a request again only after an attempt has failed or timed out.
    pub fn without_hedging(self) -> Self {
        Self { is_hedging: false, ..self }
    }

    /// Creates the client. It connects when it is first used.
    pub fn build(self) -> Result<Client> {
        let Self { endpoints, authorities, on_warning, tokens, routing, is_hedging } = self;
        if endpoints.is_empty() {
            return Err(Error::invalid("at least one endpoint is required"));
        }
        let of_system = || endpoints.iter().any(Endpoint::is_tls).then(Authorities::of_system);
        let transport = Transport::new(authorities.or_else(of_system).unwrap_or_default());
        let (failed, router) = (vec![None; endpoints.len()].into(), Router::new(routing));
        let (retries, series, lacked_receipts) = Default::default();
        let shared = Shared {
            endpoints,
            failed,
            transport: transport.into(),
            router,
            hedging: Mutex::default(),
            retries,
            series,
            lacked_receipts,
            on_warning,
            tokens: tokens?,
        };
        let patience = Patience {
            limit: Limit::Within(TIMEOUT),
            silence: ATTEMPT_TIMEOUT,
            fails_fast: false,
            check_within: None,
            hedge_after: is_hedging.then_some(DELAY_MIN),
            needs_certainty: false,
        };
        Ok(Client { shared: shared.into(), patience, preferred: None, is_restoring: false })
    }
}
