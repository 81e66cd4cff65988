//! `GET /v1/kv/{bucket}?values=true`: the keys of a bucket with their values, as lines that `POST /v1/batch` takes
//! back.
//!
//! Several keys are read at a time, and their lines are sent in the order of the keys. The values in memory are bounded
//! by the sizes in the listing.

use std::collections::VecDeque;
use std::sync::Arc;

use rondo_coordinator::{ListItem, Trace};
use rondo_lines::dump_line;
use rondo_server::panics::contained;
use rondo_storage::Key;
use rondo_storage::index::Search;
use rondo_storage::store::Selection;
use rondo_storage::versions::Object;
use tokio::task::JoinHandle;

use crate::admission::Class;
use crate::auth::access::Client;
use crate::problem::Problem;
use crate::request::params::{RequestKind, RequestOptions};
use crate::request::path;
use crate::request::retry::retried;
use crate::routes::bulk::listing::ListingRequest;
use crate::routes::bulk::stream::{BodySender, Stopped};
use crate::routes::kv::get;
use crate::routes::kv::objects::{ObjectRequest, failed};
use crate::state::HttpState;
use crate::telemetry::request_timing::RequestTiming;

/// Maximum number of keys that a dump reads at a time.
pub(crate) const CONCURRENT_MAX: usize = 16;
/// Maximum size of the values that a dump reads at a time. A larger value is read alone.
pub(crate) const BYTES_MAX: u64 = 8 << 20;
/// Lines are sent once they have this many bytes, or when the next one is not ready.
const PIECE_BYTES: usize = 64 << 10;

/// A key that is being read. Its line is empty if it has no value any more, or none that a query finds.
struct RunningRead {
    bytes: u64,
    line: JoinHandle<Result<Vec<u8>, Problem>>,
}

impl Drop for RunningRead {
    fn drop(&mut self) {
        self.line.abort();
    }
}

/// The lines of one page, on their way to the client.
struct Lines<'a> {
    pieces: &'a BodySender,
    running: VecDeque<RunningRead>,
    bytes: u64,
    out: Vec<u8>,
    count: usize,
}

/// Reads these keys and sends their lines. Returns the number of lines, and those that are not sent yet.
pub(crate) async fn send(
    state: &Arc<HttpState>,
    listing: &ListingRequest,
    items: &[ListItem],
    pieces: &BodySender,
) -> Result<(usize, Vec<u8>), Stopped> {
    let mut lines = Lines { pieces, running: VecDeque::new(), bytes: 0, out: Vec::new(), count: 0 };
    let selection = Arc::new(listing.selection().clone());
    for ListItem { key, bytes, .. } in items {
        while lines.running.len() >= CONCURRENT_MAX || lines.bytes > 0 && lines.bytes + bytes > BYTES_MAX {
            lines.next().await?;
        }
        let key = Key::new(&listing.bucket, key).map_err(|error| Stopped::Failed(path::refused(error)))?;
        let (client, trace, selection) = (listing.client.clone(), listing.trace.clone(), selection.clone());
        let reading = line_of(state.clone(), client, key, listing.options, trace, selection);
        let line = tokio::spawn(async { contained("a dump", reading).await? });
        lines.bytes += bytes;
        lines.running.push_back(RunningRead { bytes: *bytes, line });
    }
    while !lines.running.is_empty() {
        lines.next().await?;
    }
    Ok((lines.count, lines.out))
}

impl Lines<'_> {
    /// Waits for the line of the first key that is being read.
    async fn next(&mut self) -> Result<(), Stopped> {
        let Some(RunningRead { line, .. }) = self.running.front_mut() else { return Ok(()) };
        if !self.out.is_empty() && (self.out.len() >= PIECE_BYTES || !line.is_finished()) {
            let piece = std::mem::take(&mut self.out);
            self.pieces.send(piece.into()).await.map_err(|_| Stopped::Gone)?;
        }
        // A read can wait long for the limits of its bucket or token.
        let line = tokio::select! {
            line = line => line.expect("a read is contained").map_err(Stopped::Failed)?,
            () = self.pieces.closed() => return Err(Stopped::Gone),
        };
        self.bytes -= self.running.pop_front().map_or(0, |read| read.bytes);
        self.count += usize::from(!line.is_empty());
        if self.out.is_empty() {
            self.out = line;
        } else {
            self.out.extend_from_slice(&line);
        }
        Ok(())
    }
}

async fn line_of(
    state: Arc<HttpState>,
    client: Client,
    key: Key,
    options: RequestOptions,
    trace: Option<Arc<Trace>>,
    selection: Arc<Selection>,
) -> Result<Vec<u8>, Problem> {
    let object = read(&state, &client, &key, options, trace).await?;
    let (bucket, now_us) = (state.service().bucket(key.bucket()), state.service().wall_us());
    // The key may have been written since the query found it.
    let (order, moment) = (selection.order, (now_us, bucket.conflict));
    let is_hit = |search: &Search| search.judge(search.reduce(object.clone(), order), None, order, moment).is_some();
    if !selection.search.as_deref().is_none_or(is_hit) {
        return Ok(Vec::new());
    }
    Ok(dump_line(&key, &object, bucket.conflict, bucket.blind_put, now_us))
}

/// Reads one of many keys. Waits for the limits of the bucket and the client, and tries again after a failure.
pub(crate) async fn read(
    state: &HttpState,
    client: &Client,
    key: &Key,
    options: RequestOptions,
    trace: Option<Arc<Trace>>,
) -> Result<Object, Problem> {
    let read = retried(|| async {
        let asked = ObjectRequest::of_many(state, client, key.clone(), options).await?;
        let _admitted = state.admit(Class::Request, client)?;
        let read = get::fetch(state, &asked, &mut RequestTiming::of(trace.clone())).await;
        read.map_err(|failure| failed(state, failure, &asked, RequestKind::Read))
    });
    Ok(*read.await?.object)
}
