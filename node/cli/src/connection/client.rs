//! The client with which commands talk to a cluster.

use std::time::Duration;

use bytes::Bytes;
use rondo_client::{Answer, Builder, Client, Endpoint, Lines, Problem, Request};

use crate::connection::credentials;
use crate::connection::tls;
use crate::terminal::failure::Failure;

/// Longest wait for more of a stream. The server's own deadlines are up to 600 s.
pub(crate) const STREAM_PATIENCE: Duration = Duration::from_secs(630);

/// A client with the arguments' token and authorities. Commands talk only to the endpoints that they were given.
pub(crate) fn connect(endpoints: &[Endpoint]) -> Result<Client, Failure> {
    let builder = Builder::new(endpoints.iter().cloned()).tokens(credentials::token).without_routing();
    Ok(tls::given().into_iter().fold(builder, Builder::authorities).build()?)
}

/// A client for requests on keys that survive a node.
pub(crate) fn for_keys(endpoints: &[Endpoint]) -> Result<Client, Failure> {
    Ok(connect(endpoints)?.with_timeout(Duration::from_secs(15)).failing_fast())
}

/// Sends a request to the first endpoint that serves. No endpoint is asked twice.
pub(crate) async fn call(endpoints: &[Endpoint], request: Request, patience: Duration) -> Result<Answer, Failure> {
    Ok(connect(endpoints)?.with_attempt_timeout(patience).send_once(&request).await?)
}

/// The same for a response that is read line by line.
pub(crate) async fn open(endpoints: &[Endpoint], request: &Request) -> Result<Lines, Failure> {
    Ok(connect(endpoints)?.with_attempt_timeout(STREAM_PATIENCE).open_once(request).await?)
}

/// The next line of a stream that is not continued elsewhere.
pub(crate) async fn next_line(lines: &mut Lines) -> Result<Option<Bytes>, Failure> {
    lines.next().await.map_err(|error| Failure::Failed(format!("the response cannot be read: {error}")))
}

/// The problem with which a stream has ended.
pub(crate) fn in_short(problem: &Problem) -> String {
    format!("{}: {}", problem.title, problem.detail)
}
