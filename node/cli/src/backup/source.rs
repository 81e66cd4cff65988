//! The cluster as the source of a backup, over HTTP.

use std::time::Duration;

use bytes::Bytes;
use http::{Method, StatusCode};
use parking_lot::Mutex;
use rondo_api::backup::{Definitions, LiveCount, PAGE_TYPE, PageRequest, encode};
use rondo_backup::{PageError, Source};

use crate::buckets::Buckets;
use crate::client::{CallError, Endpoint, Request, call};
use crate::failure::Failure;
use crate::output::say;
use crate::pool::Pool;
use crate::problem::{describe, refusal, successful};
use crate::progress::Progress;

/// Time limit for a page from a new source, which may first have to fetch much from other nodes, for up to 120 s.
const FIRST_PATIENCE: Duration = Duration::from_secs(130);
/// Time limit for a further page. The nodes have 30 s for it.
const PATIENCE: Duration = Duration::from_secs(40);

pub(super) struct Nodes<'a> {
    pool: Pool<'a>,
    shown: Mutex<(LiveCount, Progress)>,
}

impl<'a> Nodes<'a> {
    pub(super) async fn new(endpoints: &'a [Endpoint]) -> Result<Self, Failure> {
        let progress = Progress::new(Some(Buckets::read(endpoints).await?.live().keys), "keys");
        Ok(Self { pool: Pool::new(endpoints), shown: Mutex::new((LiveCount::default(), progress)) })
    }
}

/// The bucket properties and the tokens of a cluster.
pub(crate) async fn definitions(endpoints: &[Endpoint]) -> Result<Definitions, Failure> {
    let answer = call(endpoints, Request::get("/v1/admin/backup/definitions"), crate::cluster::PATIENCE).await?;
    // Release 0.1.0 takes this for the path of a partition.
    if answer.status == StatusCode::METHOD_NOT_ALLOWED {
        return Ok(Definitions { buckets: Buckets::read(endpoints).await?.own_properties(), tokens: None });
    }
    successful(answer)?.json()
}

impl Source for Nodes<'_> {
    type Error = Failure;

    fn nodes(&self) -> usize {
        self.pool.endpoints.len()
    }

    async fn page(&self, node: usize, partition: u16, wanted: &PageRequest) -> Result<Bytes, PageError<Failure>> {
        let patience = if wanted.source.is_none() { FIRST_PATIENCE } else { PATIENCE };
        let request = Request::new(Method::POST, format!("/v1/admin/backup/{partition}"));
        let request = request.header("Content-Type", PAGE_TYPE).body(encode(wanted));
        let again = "the backup is incomplete; run the same command again to continue it";
        let incomplete = |why| Failure::Unavailable(format!("{}: {why}\n{again}", self.pool.endpoints[node]));
        match self.pool.send(node, &request, patience).await {
            Ok(answer) if answer.status.is_success() => Ok(answer.body),
            Ok(answer) if answer.status.is_client_error() && answer.status != 429 => {
                Err(PageError::Refused(refusal(&answer)))
            }
            Ok(answer) => Err(PageError::Unavailable(incomplete(describe(&answer)))),
            Err(CallError::Unsendable(why)) => Err(PageError::Refused(Failure::Usage(why))),
            Err(error) => Err(PageError::Silent(incomplete(error.to_string()))),
        }
    }

    async fn definitions(&self) -> Result<Definitions, Failure> {
        definitions(self.pool.endpoints).await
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
