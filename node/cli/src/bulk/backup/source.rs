//! The cluster as the source of a backup, over HTTP.

use std::time::Duration;

use bytes::Bytes;
use http::{Method, StatusCode};
use parking_lot::Mutex;
use rondo_api::backup::{Definitions, LiveCount, PAGE_TYPE, PageRequest, encode};
use rondo_backup::Source;
use rondo_client::{Attempts, Client, Endpoint, Error, Request};

use crate::catalogue::buckets::Buckets;
use crate::connection::client::{call, for_streams};
use crate::terminal::failure::Failure;
use crate::terminal::output::say;
use crate::terminal::progress::Progress;

/// Time limit for a page from a new source, which may first have to fetch much from other nodes, for up to 120 s.
const FIRST_PATIENCE: Duration = Duration::from_secs(130);
/// Time limit for a further page. The nodes have 30 s for it.
const PATIENCE: Duration = Duration::from_secs(40);
/// How long to look for a node that continues.
const RETRY_FOR: Duration = Duration::from_secs(60);

pub(super) struct Nodes<'a> {
    endpoints: &'a [Endpoint],
    client: Client,
    shown: Mutex<(LiveCount, Progress)>,
}

impl<'a> Nodes<'a> {
    pub(super) async fn new(endpoints: &'a [Endpoint]) -> Result<Self, Failure> {
        let progress = Progress::new(Some(Buckets::read(endpoints).await?.live().keys), "keys");
        let client = for_streams(endpoints)?.retrying_for(RETRY_FOR);
        Ok(Self { endpoints, client, shown: Mutex::new((LiveCount::default(), progress)) })
    }
}

/// The bucket properties and the tokens of a cluster.
pub(crate) async fn definitions(endpoints: &[Endpoint]) -> Result<Definitions, Failure> {
    let answer = call(endpoints, Request::get("/v1/admin/backup/definitions"), PATIENCE).await?;
    // Release 0.1.0 takes this for the path of a partition.
    if answer.status == StatusCode::METHOD_NOT_ALLOWED {
        return Ok(Definitions { buckets: Buckets::read(endpoints).await?.own_properties(), tokens: None });
    }
    Ok(answer.successful()?.json()?)
}

fn incomplete(error: Error) -> Failure {
    let again = "the backup is incomplete; run the same command again to continue it";
    if error.may_pass() { Failure::Unavailable(format!("{error}\n{again}")) } else { error.into() }
}

impl Source for Nodes<'_> {
    type Error = Failure;

    async fn page(&self, reader: usize, partition: u16, mut wanted: PageRequest) -> Result<Bytes, Failure> {
        let request = Request::new(Method::POST, format!("/v1/admin/backup/{partition}")).only_reading();
        let request = request.header("Content-Type", PAGE_TYPE);
        let mut attempts = Attempts::new(&self.client.via(reader), &request);
        loop {
            attempts.set_attempt_timeout(if wanted.source.is_none() { FIRST_PATIENCE } else { PATIENCE });
            match attempts.attempt(&request.clone().body(encode(&wanted))).await {
                Ok(answer) => return Ok(answer.successful()?.body),
                Err(error) => attempts.failed(error).await.map_err(incomplete)?,
            }
            wanted.source = None;
        }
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
