//! Builds a [`Client`] from settings that the program or its environment gives.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use parking_lot::Mutex;

use super::{Shared, TokenSource, WarningHandler};
use crate::attempts::{RetrySettings, TimeLimit};
use crate::credentials::token_file::parse_token;
use crate::hedging::{DELAY_MIN, Hedging};
use crate::http::transport::Transport;
use crate::routing::{Router, Routing};
use crate::series::IdleSeries;
use crate::{Authorities, Client, Endpoint, Error, Result, TokenFile};

const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);

/// A second more than a node's own deadline for a request.
const DEFAULT_ATTEMPT_TIMEOUT: Duration = Duration::from_secs(6);

/// Configures a [`Client`]. All clones of the client share these settings.
#[must_use]
pub struct Builder {
    endpoints: Vec<Endpoint>,
    authorities: Option<Authorities>,
    on_warning: WarningHandler,

    /// An error if the token file cannot be used. [`Builder::build`] returns it.
    token_source: Result<TokenSource>,

    routing: Routing,
    is_hedging: bool,
}

impl Builder {
    /// Creates a builder with these endpoints, no access token, and the system's certificate authorities.
    pub fn new(endpoints: impl IntoIterator<Item = Endpoint>) -> Self {
        Self {
            endpoints: endpoints.into_iter().collect(),
            authorities: None,
            token_source: Ok(TokenSource::Function(Box::new(|_| Ok(None)))),
            on_warning: Box::new(|_| {}),
            routing: Routing::IfEndpointsAreMembers,
            is_hedging: true,
        }
    }

    /// Like [`new`](Self::new), for addresses that are separated by commas.
    pub fn parse(endpoints: &str) -> Result<Self> {
        let mut parsed = Vec::new();

        for text in endpoints.split(',') {
            if rondo_text::trim(text).is_empty() {
                continue;
            }

            let endpoint = text.parse().map_err(|error| Error::invalid(format!("endpoint {text:?}: {error}")))?;
            parsed.push(endpoint);
        }

        Ok(Self::new(parsed))
    }

    /// Reads the same variables as the command line: `RONDO_ENDPOINT` (default `http://127.0.0.1:7700`),
    /// `RONDO_CA_FILE`, and `RONDO_TOKEN_FILE` or `RONDO_TOKEN`. Both files may be replaced while the client runs.
    pub fn from_env() -> Result<Self> {
        let endpoints = variable("RONDO_ENDPOINT").unwrap_or_else(|| "127.0.0.1:7700".into());
        let mut builder = Self::parse(&endpoints)?;

        if let Some(path) = path_variable("RONDO_CA_FILE") {
            let authorities = Authorities::of_file(path).map_err(|error| invalid_variable("RONDO_CA_FILE", &error))?;
            builder = builder.authorities(authorities);
        }

        if let Some(path) = path_variable("RONDO_TOKEN_FILE") {
            let file = TokenFile::open(path).map_err(|error| invalid_variable("RONDO_TOKEN_FILE", &error))?;
            builder = builder.shared_token_file(file);
        } else if let Some(token) = variable("RONDO_TOKEN") {
            builder = builder.token(&token);
        }

        Ok(builder)
    }

    /// Sets the access token.
    pub fn token(self, token: &str) -> Self {
        let token = parse_token(token).ok_or("an access token may contain only visible ASCII characters");
        self.tokens(move |_| Ok(Some(token.clone()?)))
    }

    /// Takes the access token from a file, which may be replaced while the client runs. [`build`](Self::build) fails if
    /// the file has no token.
    pub fn token_file(self, path: impl AsRef<Path>) -> Self {
        let token_source = match TokenFile::open(&path) {
            Ok(file) => Ok(TokenSource::File(file)),
            Err(error) => Err(Error::invalid(format!("{}: {error}", path.as_ref().display()))),
        };

        Self { token_source, ..self }
    }

    /// Like [`token_file`](Self::token_file), for a file that several clients use.
    pub fn shared_token_file(self, file: TokenFile) -> Self {
        Self { token_source: Ok(TokenSource::File(file)), ..self }
    }

    /// Sets a function that is called before each request to a node. It returns the access token, or a reason not to
    /// send the request.
    pub fn tokens(self, of: impl Fn(&Endpoint) -> Result<Option<String>, String> + Send + Sync + 'static) -> Self {
        Self { token_source: Ok(TokenSource::Function(Box::new(of))), ..self }
    }

    /// Sets a function that is called with each `Rondo-Warning`, by which a node reports a likely mistake in a request.
    /// It is also called when the token in a file is rejected and the client falls back on the previous one.
    pub fn on_warning(self, report: impl Fn(&str) + Send + Sync + 'static) -> Self {
        Self { on_warning: Box::new(report), ..self }
    }

    /// Trusts these certificate authorities instead of those of the system.
    pub fn authorities(self, authorities: Authorities) -> Self {
        Self { authorities: Some(authorities), ..self }
    }

    /// Sends requests straight to the replicas of a key, even if that bypasses a proxy or a load balancer among the
    /// endpoints. By default, the client does so only if all endpoints are members.
    pub fn with_routing(self) -> Self {
        Self { routing: Routing::Always, ..self }
    }

    /// Sends requests only to the endpoints, and never straight to the replicas of a key.
    pub fn without_routing(self) -> Self {
        Self { routing: Routing::Never, ..self }
    }

    /// Sends a request again only after an attempt has failed or timed out. By default, a slow attempt gets a *hedge*:
    /// a second attempt that runs beside it.
    pub fn without_hedging(self) -> Self {
        Self { is_hedging: false, ..self }
    }

    /// Creates the client. It connects when it is first used.
    pub fn build(self) -> Result<Client> {
        let Self { endpoints, authorities, on_warning, token_source, routing, is_hedging } = self;
        if endpoints.is_empty() {
            return Err(Error::invalid("at least one endpoint is required"));
        }

        let authorities = match authorities {
            Some(authorities) => authorities,
            None if endpoints.iter().any(Endpoint::is_tls) => Authorities::of_system(),
            None => Authorities::default(),
        };

        let shared = Shared {
            failed_at: Mutex::new(vec![None; endpoints.len()]),
            endpoints,
            transport: Arc::new(Transport::new(authorities)),
            router: Router::new(routing),
            hedging: Mutex::new(Hedging::default()),
            retries: AtomicU64::new(0),
            series: IdleSeries::default(),
            lacked_receipts_at: Mutex::new(None),
            on_warning,
            token_source: token_source?,
        };

        let settings = RetrySettings {
            time_limit: TimeLimit::Within(DEFAULT_TIMEOUT),
            attempt_timeout: DEFAULT_ATTEMPT_TIMEOUT,
            fails_fast: false,
            check_timeout: None,
            hedge_after: is_hedging.then_some(DELAY_MIN),
            needs_certainty: false,
        };

        Ok(Client { shared: Arc::new(shared), settings, preferred_endpoint: None, is_restoring: false })
    }
}

/// Reads an environment variable. A blank one counts as not set.
fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !rondo_text::trim(value).is_empty())
}

fn path_variable(name: &str) -> Option<PathBuf> {
    let path = variable(name)?;
    Some(PathBuf::from(path.trim_end_matches(['\r', '\n'])))
}

fn invalid_variable(name: &str, error: &Error) -> Error {
    Error::invalid(format!("{name}: {error}"))
}
