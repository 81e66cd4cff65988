//! The cluster as the source of a backup, over HTTP.

use std::cell::Cell;
use std::time::Duration;

use bytes::Bytes;
use http::{Method, StatusCode};
use parking_lot::Mutex;
use rondo_api::backup::{
    Definitions, Finding, Late, LiveCount, Marks, MarksRequest, PAGE_TYPE, PageRequest, SnapshotAnswer,
    SnapshotRequest, SurveyRequest, Surveyed, decode, encode,
};
use rondo_backup::Source;
use rondo_client::{Answer, Attempts, Client, Endpoint, Error, Request};

use crate::catalogue::buckets::Buckets;
use crate::connection::client::{call, for_streams};
use crate::terminal::failure::Failure;
use crate::terminal::output::say;
use crate::terminal::progress::Progress;

/// How long a node may be silent before a page from a new source. Earlier releases say nothing while they fetch rows, for up to 120 s.
const FIRST_PATIENCE: Duration = Duration::from_secs(130);
/// The same for a further page, for which those releases take up to 30 s.
const PATIENCE: Duration = Duration::from_secs(40);
/// Time limit for the marks or a snapshot, which take a node up to 4 s. Another node must be asked before a snapshot expires.
const MARKS_PATIENCE: Duration = Duration::from_secs(5);
/// How long to look for a node that continues.
const RETRY_FOR: Duration = Duration::from_secs(60);

pub(super) struct Nodes<'a> {
    endpoints: &'a [Endpoint],
    client: Client,
    shown: Mutex<(LiveCount, Progress)>,
    finding: Cell<Option<Finding>>,
}

impl<'a> Nodes<'a> {
    /// `keys`: about how many the cluster has.
    pub(super) fn new(endpoints: &'a [Endpoint], keys: u64) -> Result<Self, Failure> {
        let shown = Mutex::new((LiveCount::default(), Progress::new(Some(keys), "keys")));
        Ok(Self { endpoints, client: for_streams(endpoints)?.retrying_for(RETRY_FOR), shown, finding: Cell::default() })
    }

    /// Ends the display of the progress.
    pub(super) fn into_finding(self) -> Option<Finding> {
        self.finding.get()
    }

    /// Sends a request until a node answers. `next` returns the body and the time limit of each attempt.
    async fn ask(
        &self,
        reader: usize,
        path: &str,
        mut next: impl FnMut() -> (Vec<u8>, Duration),
    ) -> Result<Answer, Failure> {
        let request = Request::new(Method::POST, format!("/v1/admin/backup/{path}")).only_reading();
        let request = request.header("Content-Type", PAGE_TYPE).header("Prefer", Late::PREFERENCE);
        let mut attempts = Attempts::new(&self.client.via(reader), &request);
        loop {
            let (body, patience) = next();
            attempts.set_attempt_timeout(patience);
            match attempts.attempt(&request.clone().body(body)).await.and_then(as_if_prompt) {
                Ok(answer) => return Ok(answer),
                Err(error) => attempts.failed(error).await.map_err(incomplete)?,
            }
        }
    }
}

/// Turns a late response into the one that a quicker node would have sent.
fn as_if_prompt(answer: Answer) -> Result<Answer, Error> {
    if answer.status != StatusCode::ACCEPTED {
        return Ok(answer);
    }

    let problem = match Late::read(&answer.body) {
        Some(Late::Done(body)) => {
            return Ok(Answer { status: StatusCode::OK, body: answer.body.slice_ref(body), ..answer });
        }
        Some(Late::Failed(problem)) => answer.body.slice_ref(problem),
        None => Bytes::new(),
    };

    // A request that is wrong fails at once. So this failure may pass, and another node is asked.
    Err(Answer { status: StatusCode::SERVICE_UNAVAILABLE, body: problem, ..answer }.error())
}

/// The bucket properties and the tokens of a cluster.
pub(crate) async fn definitions(endpoints: &[Endpoint]) -> Result<Definitions, Failure> {
    let answer = call(endpoints, Request::get("/v1/admin/backup/definitions"), PATIENCE).await?;
    // Release 0.1.0 takes this for the path of a partition.
    if answer.status == StatusCode::METHOD_NOT_ALLOWED {
        return Ok(Definitions { buckets: Buckets::read(endpoints).await?.own_properties(), ..Definitions::default() });
    }
    Ok(answer.successful()?.json()?)
}

/// Whether a member of the cluster has seen a transaction.
pub(crate) async fn has_seen_transactions(endpoints: &[Endpoint]) -> Result<bool, Failure> {
    let request = Request::new(Method::POST, "/v1/admin/backup/transactions").only_reading();
    let request = request.header("Content-Type", PAGE_TYPE).body(encode(&MarksRequest::default()));
    Ok(marks_in(call(endpoints, request, PATIENCE).await?)?.is_some_and(|marks| marks.has_any()))
}

fn marks_in(answer: Answer) -> Result<Option<Marks>, Failure> {
    // Releases without transactions take the path for that of a partition.
    if answer.status == StatusCode::BAD_REQUEST {
        return Ok(None);
    }
    Ok(decode(&answer.successful()?.body).ok_or(rondo_backup::Error::UnknownPage)?)
}

fn incomplete(error: Error) -> Failure {
    let again = "the backup is incomplete; run the same command again to resume it";
    if error.may_pass() { Failure::Unavailable(format!("{error}\n{again}")) } else { error.into() }
}

impl Source for Nodes<'_> {
    type Error = Failure;

    async fn page(&self, reader: usize, partition: u16, mut wanted: PageRequest) -> Result<Bytes, Failure> {
        let next = || (wanted.encode(), if wanted.source.take().is_none() { FIRST_PATIENCE } else { PATIENCE });
        Ok(self.ask(reader, &partition.to_string(), next).await?.successful()?.body)
    }

    async fn survey(&self, wanted: SurveyRequest) -> Result<Vec<Option<Surveyed>>, Failure> {
        let answer = self.ask(0, "survey", || (encode(&wanted), FIRST_PATIENCE)).await?;
        Ok(decode(&answer.successful()?.body).ok_or(rondo_backup::Error::UnknownPage)?)
    }

    async fn marks(&self, wanted: MarksRequest) -> Result<Option<Marks>, Failure> {
        marks_in(self.ask(0, "transactions", || (encode(&wanted), MARKS_PATIENCE)).await?)
    }

    async fn snapshot(&self, wanted: SnapshotRequest) -> Result<SnapshotAnswer, Failure> {
        let answer = self.ask(0, "snapshot", || (encode(&wanted), MARKS_PATIENCE)).await?;
        // Earlier releases take the path for that of a partition.
        if answer.status == StatusCode::BAD_REQUEST {
            return Ok(SnapshotAnswer::Unsupported);
        }
        Ok(decode(&answer.successful()?.body).ok_or(rondo_backup::Error::UnknownPage)?)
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
        let (live, progress) = &mut *self.shown.lock();
        live.add(more);
        progress.set(live.keys, Some(live.bytes));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn late(body: &'static [u8]) -> Result<Answer, Error> {
        as_if_prompt(Answer { status: StatusCode::ACCEPTED, headers: Default::default(), body: body.into() })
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
