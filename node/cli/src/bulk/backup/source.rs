//! Reads the data for a backup from the cluster, over HTTP.
//!
//! The crate `rondo-backup` decides what to read, and calls the [`Source`] that is implemented here. It asks for:
//!
//! - *pages*: the rows of a partition, a part at a time, from one replica;
//! - *surveys*: for each of some partitions, a replica that has caught up with the others;
//! - *marks*: a number for each member that changes whenever the member stores an intent of a transaction;
//! - a *snapshot* of the linearizable buckets;
//! - *definitions*: the bucket properties and the access tokens.
//!
//! Pages are at `/v1/admin/backup/{partition}`. An earlier release that lacks an endpoint such as `…/backup/snapshot`
//! therefore treats the request as one for a page, and responds with 400 or 405 instead of 404.

use std::cell::Cell;
use std::time::Duration;

use bytes::Bytes;
use http::{Method, StatusCode};
use parking_lot::Mutex;
use rondo_api::backup::{
    Definitions, Finding, Late, LiveCount, Marks, MarksRequest, PAGE_TYPE, PageRequest, PartitionSurvey,
    SnapshotAnswer, SnapshotRequest, SurveyRequest, decode, encode,
};
use rondo_backup::Source;
use rondo_client::{Answer, Attempts, Client, Endpoint, Error, Request};
use serde::de::DeserializeOwned;

use crate::catalogue::buckets::Buckets;
use crate::connection::client::{call, for_streams};
use crate::terminal::failure::Failure;
use crate::terminal::output::say;
use crate::terminal::progress::Progress;

/// How long a node may be silent while a replica catches up, for a survey or for its first page of a partition. Earlier
/// releases send nothing during that time, for up to 120 s.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(130);

/// How long a node may be silent otherwise. Earlier releases take up to 30 s for a further page.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(40);

/// Timeout for the marks or a snapshot, which take a node up to 4 s. It is short so that the request can be retried on
/// another node before the snapshot expires.
const MARKS_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a request is retried.
const RETRY_FOR: Duration = Duration::from_secs(60);

/// The endpoint that is tried first for everything but pages.
const FIRST_ENDPOINT: usize = 0;

/// The cluster, as the source of a backup.
pub(super) struct ClusterSource<'a> {
    endpoints: &'a [Endpoint],
    client: Client,
    progress: Mutex<CopyProgress>,

    /// A problem with the backup's location, which `rondo status` should show once the backup has ended.
    finding: Cell<Option<Finding>>,
}

struct CopyProgress {
    copied: LiveCount,
    bar: Progress,
}

/// One attempt to send a request.
struct Attempt {
    body: Vec<u8>,
    timeout: Duration,
}

impl<'a> ClusterSource<'a> {
    /// `expected_keys` is the total for the progress bar.
    pub(super) fn new(endpoints: &'a [Endpoint], expected_keys: u64) -> Result<Self, Failure> {
        let progress = CopyProgress { copied: LiveCount::default(), bar: Progress::new(Some(expected_keys), "keys") };
        let client = for_streams(endpoints)?.retrying_for(RETRY_FOR);

        Ok(Self { endpoints, client, progress: Mutex::new(progress), finding: Cell::default() })
    }

    /// Removes the progress bar, and returns the finding to report to the cluster.
    pub(super) fn into_finding(self) -> Option<Finding> {
        self.finding.get()
    }

    /// Retries a request until a node responds, starting at the endpoint with this number.
    async fn post(
        &self,
        endpoint: usize,
        path: &str,
        mut next_attempt: impl FnMut() -> Attempt,
    ) -> Result<Answer, Failure> {
        let request = Request::new(Method::POST, format!("/v1/admin/backup/{path}"))
            .only_reading()
            .header("Content-Type", PAGE_TYPE)
            .header("Prefer", Late::PREFERENCE);

        let mut attempts = Attempts::new(&self.client.via(endpoint), &request);
        loop {
            let Attempt { body, timeout } = next_attempt();
            attempts.set_attempt_timeout(timeout);

            let response = attempts.attempt(&request.clone().body(body)).await;
            match response.and_then(unwrap_late_response) {
                Ok(response) => return Ok(response),
                Err(error) => attempts.failed(error).await.map_err(failure_after_retries)?,
            }
        }
    }
}

/// Turns a late response into the response that a quicker node would have sent.
///
/// A node that needs a long time sends a *late response*, which the `Prefer` header allows: the status 202, filler
/// bytes to show that it is still working, and at last the result or the error.
fn unwrap_late_response(response: Answer) -> Result<Answer, Error> {
    if response.status != StatusCode::ACCEPTED {
        return Ok(response);
    }

    let problem = match Late::read(&response.body) {
        Some(Late::Done(body)) => {
            return Ok(Answer { status: StatusCode::OK, body: response.body.slice_ref(body), ..response });
        }
        Some(Late::Failed(problem)) => response.body.slice_ref(problem),
        None => Bytes::new(),
    };

    // An invalid request fails at once. So a late failure may be transient, and is retried on another node.
    Err(Answer { status: StatusCode::SERVICE_UNAVAILABLE, body: problem, ..response }.error())
}

/// Reads the bucket properties and the access tokens of a cluster.
pub(crate) async fn definitions(endpoints: &[Endpoint]) -> Result<Definitions, Failure> {
    let response = call(endpoints, Request::get("/v1/admin/backup/definitions"), REQUEST_TIMEOUT).await?;

    // Release 0.1.0 lacks this endpoint. Its bucket properties come from the list of buckets.
    if response.status == StatusCode::METHOD_NOT_ALLOWED {
        let buckets = Buckets::read(endpoints).await?.own_properties();
        return Ok(Definitions { buckets, ..Definitions::default() });
    }

    Ok(response.successful()?.json()?)
}

/// Whether a member of the cluster has seen a transaction.
pub(crate) async fn has_seen_transactions(endpoints: &[Endpoint]) -> Result<bool, Failure> {
    let request = Request::new(Method::POST, "/v1/admin/backup/transactions")
        .only_reading()
        .header("Content-Type", PAGE_TYPE)
        .body(encode(&MarksRequest::default()));

    let response = call(endpoints, request, REQUEST_TIMEOUT).await?;
    let marks = decode_marks(response)?;
    Ok(marks.is_some_and(|marks| marks.has_any()))
}

fn decode_marks(response: Answer) -> Result<Option<Marks>, Failure> {
    // Releases without transactions lack this endpoint.
    if response.status == StatusCode::BAD_REQUEST {
        return Ok(None);
    }

    decode_body(response)
}

/// Decodes the binary body of a successful response.
fn decode_body<T: DeserializeOwned>(response: Answer) -> Result<T, Failure> {
    let body = response.successful()?.body;
    let decoded = decode(&body).ok_or(rondo_backup::Error::UnknownPage)?;
    Ok(decoded)
}

/// Converts the error with which the client has stopped retrying.
fn failure_after_retries(error: Error) -> Failure {
    let is_transient = error.may_pass();
    if is_transient {
        let advice = "the backup is incomplete; run the same command again to resume it";
        return Failure::Unavailable(format!("{error}\n{advice}"));
    }

    error.into()
}

impl Source for ClusterSource<'_> {
    type Error = Failure;

    async fn page(&self, reader: usize, partition: u16, mut request: PageRequest) -> Result<Bytes, Failure> {
        let next_attempt = || {
            let body = request.encode();

            // Only the first attempt names the replica that sent the previous page. A retry may use another replica,
            // which first has to catch up.
            let previous_replica = request.source.take();
            let timeout = if previous_replica.is_some() { REQUEST_TIMEOUT } else { CATCH_UP_TIMEOUT };

            Attempt { body, timeout }
        };

        // Partitions that are read at the same time have different readers, and so spread over the endpoints.
        let response = self.post(reader, &partition.to_string(), next_attempt).await?;
        Ok(response.successful()?.body)
    }

    async fn survey(&self, request: SurveyRequest) -> Result<Vec<Option<PartitionSurvey>>, Failure> {
        let attempt = || Attempt { body: encode(&request), timeout: CATCH_UP_TIMEOUT };
        let response = self.post(FIRST_ENDPOINT, "survey", attempt).await?;
        decode_body(response)
    }

    async fn marks(&self, request: MarksRequest) -> Result<Option<Marks>, Failure> {
        let attempt = || Attempt { body: encode(&request), timeout: MARKS_TIMEOUT };
        let response = self.post(FIRST_ENDPOINT, "transactions", attempt).await?;
        decode_marks(response)
    }

    async fn snapshot(&self, request: SnapshotRequest) -> Result<SnapshotAnswer, Failure> {
        let attempt = || Attempt { body: encode(&request), timeout: MARKS_TIMEOUT };
        let response = self.post(FIRST_ENDPOINT, "snapshot", attempt).await?;

        // Releases without snapshots lack this endpoint.
        if response.status == StatusCode::BAD_REQUEST {
            return Ok(SnapshotAnswer::Unsupported);
        }

        decode_body(response)
    }

    fn found(&self, finding: Finding) {
        self.finding.set(Some(finding));
    }

    async fn definitions(&self) -> Result<Definitions, Failure> {
        definitions(self.endpoints).await
    }

    fn notice(&self, text: &str) {
        say(text);
    }

    fn copied(&self, more: LiveCount) {
        let CopyProgress { copied, bar } = &mut *self.progress.lock();
        copied.add(more);
        bar.set(copied.keys, Some(copied.bytes));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn late(body: &'static [u8]) -> Result<Answer, Error> {
        unwrap_late_response(Answer { status: StatusCode::ACCEPTED, headers: Default::default(), body: body.into() })
    }

    #[test]
    fn a_late_response_ends_with_its_result_or_is_retried() {
        let done = late(b"\0\0\x01\0page").unwrap();
        assert_eq!((done.status, &done.body[..]), (StatusCode::OK, &b"\0page"[..]));

        let failed = late(b"\0\x02{\"title\":\"Unavailable\",\"detail\":\"n2 is missing\"}").unwrap_err();
        assert!(failed.may_pass() && failed.to_string().contains("n2 is missing"), "{failed}");

        assert!(late(b"\0\0").unwrap_err().may_pass());
    }
}
