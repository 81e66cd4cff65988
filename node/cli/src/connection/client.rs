//! The client with which commands talk to a cluster.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use rondo_client::{Answer, Builder, Client, Endpoint, Lines, Problem, Request};

use crate::connection::credentials;
use crate::connection::tls;
use crate::terminal::failure::Failure;
use crate::terminal::output::say;

/// Time limit for a response that needs no quorum.
pub(crate) const PATIENCE: Duration = Duration::from_secs(10);
/// Longest wait for more of a stream. The server's own deadlines are up to 600 s.
const STREAM_PATIENCE: Duration = Duration::from_secs(630);
/// The time after which a silent node is left for another: its default deadline, and a second.
const SILENCE: Duration = Duration::from_secs(6);
/// The same if there is no other.
const SILENCE_ALONE: Duration = Duration::from_secs(30);
/// A short command has measured no latency. With less, it would send every request twice to a distant cluster.
const HEDGE_AFTER: Duration = Duration::from_millis(250);
/// How long a request is repeated.
const RETRY_FOR: Duration = Duration::from_secs(15);
/// Maximum number of different warnings that are printed.
const WARNINGS_MAX: usize = 100;

thread_local! {
    /// The last client with several endpoints. It knows which have failed, so a command waits only once for a frozen one.
    static LAST: RefCell<Option<(Vec<Endpoint>, Client)>> = const { RefCell::new(None) };
    static WARNED: RefCell<BTreeSet<String>> = const { RefCell::new(BTreeSet::new()) };
}

/// Prints a warning of a node once, although every retry and every batch of a load may bring it again.
fn warn(warning: &str) {
    // Only `rondo bucket reset` gets this one, and its name says that it deletes no keys.
    if warning.starts_with("keys-remain:") {
        return;
    }
    if WARNED.with_borrow_mut(|warned| warned.len() < WARNINGS_MAX && warned.insert(warning.into())) {
        say(&format!("rondo: warning: {warning}"));
    }
}

/// A client with the arguments' token and authorities. Commands talk only to the endpoints that they were given.
pub(crate) fn connect(endpoints: &[Endpoint]) -> Result<Client, Failure> {
    if let Some((_, client)) = LAST.with_borrow(Clone::clone).filter(|(known, _)| known == endpoints) {
        return Ok(client);
    }
    let builder = credentials::authorize(Builder::new(endpoints.iter().cloned())).without_routing();
    let builder = tls::given().into_iter().fold(builder.on_warning(warn), Builder::authorities);
    let client = builder.build()?.hedging_after(HEDGE_AFTER);
    if endpoints.len() > 1 {
        LAST.set(Some((endpoints.to_vec(), client.clone())));
    }
    Ok(client)
}

/// A client for the library's calls on keys.
pub(crate) fn for_keys(endpoints: &[Endpoint]) -> Result<Client, Failure> {
    Ok(connect(endpoints)?.with_timeout(RETRY_FOR).failing_fast())
}

/// The same for a call that names its deadline, so that a node may be silent for that long.
pub(crate) fn with_deadline(endpoints: &[Endpoint], timeout: Duration) -> Result<Client, Failure> {
    Ok(for_keys(endpoints)?.retrying_for(timeout).with_attempt_timeout(patience(endpoints, timeout)))
}

/// A client for batches. A rate limit may hold them up for any time.
pub(crate) fn for_batches(endpoints: &[Endpoint]) -> Result<Client, Failure> {
    Ok(for_keys(endpoints)?.retrying_for(RETRY_FOR).with_attempt_timeout(silence(endpoints)))
}

/// A client for responses that may take minutes. Only its check can tell in time that a node is frozen.
pub(crate) fn for_streams(endpoints: &[Endpoint]) -> Result<Client, Failure> {
    Ok(connect(endpoints)?.checking(silence(endpoints)).with_attempt_timeout(STREAM_PATIENCE))
}

/// The same for a query, which waits for an index that is being built. `timeout` is the deadline that it names.
pub(crate) fn for_queries(endpoints: &[Endpoint], timeout: Option<Duration>) -> Result<Client, Failure> {
    Ok(for_streams(endpoints)?.retrying_for(timeout.unwrap_or(RETRY_FOR)).failing_fast())
}

fn silence(endpoints: &[Endpoint]) -> Duration {
    if endpoints.len() > 1 { SILENCE } else { SILENCE_ALONE }
}

fn patience(endpoints: &[Endpoint], timeout: Duration) -> Duration {
    silence(endpoints).max(timeout.saturating_add(Duration::from_secs(1)))
}

/// Sends a request about the cluster to the first endpoint that answers and sees most members.
pub(crate) async fn call(endpoints: &[Endpoint], request: Request, patience: Duration) -> Result<Answer, Failure> {
    // A single endpoint is checked too, because it may be a load balancer.
    let check_within = if endpoints.len() > 1 { SILENCE } else { patience };
    let client = connect(endpoints)?.with_attempt_timeout(patience).checking(check_within);
    Ok(client.send_once_waiting(&request, RETRY_FOR).await?)
}

/// The same for a GET that must be a success.
pub(crate) async fn fetch(endpoints: &[Endpoint], path: &str) -> Result<Answer, Failure> {
    Ok(call(endpoints, Request::get(path), PATIENCE).await?.successful()?)
}

/// Sends a request on a key, or about the node that answers. `timeout` is the deadline that it names.
pub(crate) async fn call_unchecked(
    endpoints: &[Endpoint],
    request: Request,
    timeout: Option<Duration>,
) -> Result<Answer, Failure> {
    let mut client = connect(endpoints)?.with_attempt_timeout(patience(endpoints, timeout.unwrap_or_default()));

    // A frozen node must not get a conditional write. It could apply it later, so no rejection would be certain.
    if is_conditional_write(&request) {
        client = client.checking(silence(endpoints));
    }

    Ok(client.send_once_waiting(&request, timeout.unwrap_or(RETRY_FOR)).await?)
}

fn is_conditional_write(request: &Request) -> bool {
    let has_header = request.headers.iter().any(|(name, _)| name.to_ascii_lowercase().starts_with("if-"));
    !request.method.is_safe() && (has_header || request.path.contains("if_field="))
}

/// The next line of a stream that is not continued elsewhere.
pub(crate) async fn next_line(lines: &mut Lines) -> Result<Option<Bytes>, Failure> {
    lines.next().await.map_err(|error| Failure::Failed(format!("the response cannot be read: {error}")))
}

/// The problem with which a stream has ended.
pub(crate) fn in_short(problem: &Problem) -> String {
    format!("{}: {}", problem.title, problem.detail)
}
