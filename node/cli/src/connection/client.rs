//! Builds the HTTP clients with which commands talk to a cluster, each with the timeouts for one kind of request.
//!
//! An *endpoint* is a node's address from `--endpoint`. The *attempt timeout* is how long a node may be silent before
//! the client tries another endpoint. A client that *checks* a node first asks it which members it sees. It skips a
//! node that does not respond, and tries a node that is cut off from most members last.
//!
//! ```text
//! function         is for                          checks the node first
//! for_keys         the library's calls on keys     no
//! for_batches      batches and transactions        no
//! for_streams      responses that take minutes     yes
//! for_queries      index queries                   yes
//! call, fetch      one request about the cluster   yes
//! call_unchecked   one request on a key or node    only for a conditional write
//! ```
//!
//! The `for_…` functions return a client, and the others send the request themselves. All build on `connect`.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use rondo_client::{Answer, Builder, Client, Endpoint, Lines, Problem, Request};

use crate::connection::credentials;
use crate::connection::tls;
use crate::terminal::failure::Failure;
use crate::terminal::output::say;

/// The attempt timeout for a request that needs no quorum.
pub(crate) const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(10);

/// The longest wait for more data of a stream. The server's own deadlines are up to 600 s.
const STREAM_TIMEOUT: Duration = Duration::from_secs(630);

/// The attempt timeout if there are several endpoints: a node's default deadline, plus a second.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(6);

/// The attempt timeout if there is no other endpoint to try.
const SINGLE_ENDPOINT_TIMEOUT: Duration = Duration::from_secs(30);

/// The minimum wait before a request is hedged, that is, also sent to another node. A short command has no measured
/// latency to go by, and with the library's lower default it would send every request twice to a distant cluster.
const HEDGE_AFTER: Duration = Duration::from_millis(250);

/// How long a request is retried.
const RETRY_FOR: Duration = Duration::from_secs(15);

/// The maximum number of different warnings that are printed.
const WARNINGS_MAX: usize = 100;

thread_local! {
    /// The most recent client with several endpoints. It remembers which of them have failed, so a command that reuses
    /// it waits only once for a frozen node.
    static CACHED_CLIENT: RefCell<Option<CachedClient>> = const { RefCell::new(None) };

    static PRINTED_WARNINGS: RefCell<BTreeSet<String>> = const { RefCell::new(BTreeSet::new()) };
}

#[derive(Clone)]
struct CachedClient {
    endpoints: Vec<Endpoint>,
    client: Client,
}

/// Returns a client with the access token and the CA certificates of this process. It talks only to these endpoints,
/// and never directly to a key's replicas.
pub(crate) fn connect(endpoints: &[Endpoint]) -> Result<Client, Failure> {
    if let Some(cached) = CACHED_CLIENT.with_borrow(Clone::clone)
        && cached.endpoints == endpoints
    {
        return Ok(cached.client);
    }

    let builder = Builder::new(endpoints.iter().cloned());
    let mut builder = credentials::authorize(builder).without_routing().on_warning(warn_once);
    if let Some(authorities) = tls::configured_authorities() {
        builder = builder.authorities(authorities);
    }
    let client = builder.build()?.hedging_after(HEDGE_AFTER);

    if endpoints.len() > 1 {
        CACHED_CLIENT.set(Some(CachedClient { endpoints: endpoints.to_vec(), client: client.clone() }));
    }

    Ok(client)
}

/// Prints a node's warning once, although every retry and every batch of a load may bring it again.
fn warn_once(warning: &str) {
    // Only `rondo bucket reset` gets this warning, and the command's name already says that it deletes no keys.
    if warning.starts_with("keys-remain:") {
        return;
    }

    let is_new =
        PRINTED_WARNINGS.with_borrow_mut(|printed| printed.len() < WARNINGS_MAX && printed.insert(warning.into()));
    if is_new {
        say(&format!("rondo: warning: {warning}"));
    }
}

/// Returns a client for the library's calls on keys. A call has `RETRY_FOR` for all its attempts, but gives up at once
/// if no endpoint accepts a connection (`failing_fast`).
pub(crate) fn for_keys(endpoints: &[Endpoint]) -> Result<Client, Failure> {
    let client = connect(endpoints)?;
    Ok(client.with_timeout(RETRY_FOR).failing_fast())
}

/// Like [`for_keys`], for a call with a `--timeout`. A node may be silent for that long, and the call is retried until
/// it has made no progress for that long.
pub(crate) fn for_keys_with_timeout(endpoints: &[Endpoint], timeout: Duration) -> Result<Client, Failure> {
    let client = for_keys(endpoints)?;
    Ok(client.retrying_for(timeout).with_attempt_timeout(attempt_timeout(endpoints, timeout)))
}

/// Returns a client for batches. It has no overall timeout, because a rate limit may delay a batch for any time.
pub(crate) fn for_batches(endpoints: &[Endpoint]) -> Result<Client, Failure> {
    let client = for_keys(endpoints)?;
    // Unlike `with_timeout`, `retrying_for` gives up only after this long without progress.
    Ok(client.retrying_for(RETRY_FOR).with_attempt_timeout(default_attempt_timeout(endpoints)))
}

/// Returns a client for responses that may take minutes. Its attempt timeout is too long to detect a frozen node, so
/// it checks each node first.
pub(crate) fn for_streams(endpoints: &[Endpoint]) -> Result<Client, Failure> {
    let client = connect(endpoints)?;
    Ok(client.checking(default_attempt_timeout(endpoints)).with_attempt_timeout(STREAM_TIMEOUT))
}

/// Like [`for_streams`], for a query, which is retried while its index is being built. `timeout` is its `--timeout`.
pub(crate) fn for_queries(endpoints: &[Endpoint], timeout: Option<Duration>) -> Result<Client, Failure> {
    let client = for_streams(endpoints)?;
    Ok(client.retrying_for(timeout.unwrap_or(RETRY_FOR)).failing_fast())
}

fn default_attempt_timeout(endpoints: &[Endpoint]) -> Duration {
    if endpoints.len() > 1 { FAILOVER_TIMEOUT } else { SINGLE_ENDPOINT_TIMEOUT }
}

/// Returns an attempt timeout that lets a node use all of the request's own timeout, and then respond.
fn attempt_timeout(endpoints: &[Endpoint], request_timeout: Duration) -> Duration {
    let time_to_respond = request_timeout.saturating_add(Duration::from_secs(1));
    default_attempt_timeout(endpoints).max(time_to_respond)
}

/// Sends a request about the cluster to the first endpoint that responds and sees most members. If the node responds
/// with `Retry-After`, the request is retried for up to `RETRY_FOR`.
pub(crate) async fn call(
    endpoints: &[Endpoint],
    request: Request,
    attempt_timeout: Duration,
) -> Result<Answer, Failure> {
    // A single endpoint is checked too, because it may be a load balancer in front of several nodes.
    let check_timeout = if endpoints.len() > 1 { FAILOVER_TIMEOUT } else { attempt_timeout };
    let client = connect(endpoints)?.with_attempt_timeout(attempt_timeout).checking(check_timeout);

    Ok(client.send_once_waiting(&request, RETRY_FOR).await?)
}

/// Like [`call`], for a GET. Fails unless the response is a success.
pub(crate) async fn fetch(endpoints: &[Endpoint], path: &str) -> Result<Answer, Failure> {
    let response = call(endpoints, Request::get(path), ATTEMPT_TIMEOUT).await?;
    Ok(response.successful()?)
}

/// Sends a request on a key, or about the node that responds. Unlike [`call`], it checks the node first only for a
/// conditional write. `timeout` is the request's `--timeout`.
pub(crate) async fn call_unchecked(
    endpoints: &[Endpoint],
    request: Request,
    timeout: Option<Duration>,
) -> Result<Answer, Failure> {
    let mut client = connect(endpoints)?.with_attempt_timeout(attempt_timeout(endpoints, timeout.unwrap_or_default()));

    // A frozen node must not get a conditional write. It could apply the write when it wakes up, so a rejection by
    // another node would not prove that nothing was written.
    if is_conditional_write(&request) {
        client = client.checking(default_attempt_timeout(endpoints));
    }

    Ok(client.send_once_waiting(&request, timeout.unwrap_or(RETRY_FOR)).await?)
}

/// Whether the request is a write with an `If-…` header, or with a condition on a field in its query.
fn is_conditional_write(request: &Request) -> bool {
    if request.method.is_safe() {
        return false;
    }

    let has_if_header = request.headers.iter().any(|(name, _)| name.to_ascii_lowercase().starts_with("if-"));
    has_if_header || request.path.contains("if_field=")
}

/// Returns the next line of a streamed response. A stream that breaks is not resumed at another node.
pub(crate) async fn next_line(lines: &mut Lines) -> Result<Option<Bytes>, Failure> {
    lines.next().await.map_err(|error| Failure::Failed(format!("the response cannot be read: {error}")))
}

/// Describes the error with which a node has ended a stream.
pub(crate) fn describe_problem(problem: &Problem) -> String {
    format!("{}: {}", problem.title, problem.detail)
}
