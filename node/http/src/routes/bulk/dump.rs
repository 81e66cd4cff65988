//! `GET /v1/kv/{bucket}?values=true`: the keys of a bucket with their values, as lines that `POST /v1/batch` takes
//! back.
//!
//! Several keys are read at a time, and their lines are sent in the order of the keys. Their memory is reserved
//! by the sizes in the listing. In a group, the listing has brought most values already.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use http::HeaderMap;
use rondo_api::push;
use rondo_coordinator::{Failure, ListAnswer, ListItem, ReadAnswer, Trace};
use rondo_lines::{Spelling, dump_line};
use rondo_server::panics::contained;
use rondo_server::{Reservation, aside};
use rondo_storage::Key;
use rondo_storage::index::Search;
use rondo_storage::store::Selection;
use rondo_storage::versions::{CausalContext, Object};
use tokio::task::JoinHandle;

use crate::admission::Class;
use crate::admission::siblings::ExpectedSiblings;
use crate::auth::access::Client;
use crate::problem::Problem;
use crate::request::conditions::prefers;
use crate::request::params::{RequestKind, RequestOptions};
use crate::request::path;
use crate::request::retry::retried;
use crate::routes::bulk::listing::ListingRequest;
use crate::routes::bulk::listing::memory::value_memory;
use crate::routes::bulk::stream::{self, BodySender, Stopped};
use crate::routes::kv::objects::{ObjectRequest, failed};
use crate::routes::kv::{get, registers};
use crate::state::HttpState;
use crate::telemetry::request_timing::RequestTiming;

/// Maximum number of keys that a dump reads at a time.
pub(crate) const CONCURRENT_MAX: usize = 16;
/// Lines are sent once they have this many bytes, or when the next one is not ready.
const PIECE_BYTES: usize = 64 << 10;

/// What the lines have. A client that accepts NDJSON by name gets a dump, as all released ones expect, and any other gets hits.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LineForm {
    spelling: Spelling,
    /// Whether a line has the ETag and the context of its key.
    has_version: bool,
}

impl LineForm {
    pub(crate) const HITS: Self = Self { spelling: Spelling::Readable, has_version: true };

    /// A dump, with what the client prefers of hits. Earlier releases ignore `Prefer`, so a client can send it to any node.
    pub(crate) fn of_dump(headers: &HeaderMap) -> Self {
        let spelling = if prefers(headers, "readable") { Spelling::Readable } else { Spelling::Exact };
        Self { spelling, has_version: prefers(headers, "versions") }
    }
}

/// A key that is being read. Its line is empty if it has no value any more, or none that a query finds.
struct RunningRead {
    bytes: u64,
    has_large_siblings: bool,
    line: JoinHandle<Result<Vec<u8>, Problem>>,
    _memory: Reservation,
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
    page: &ListAnswer,
    form: LineForm,
    pieces: &BodySender,
) -> Result<(usize, Vec<u8>), Stopped> {
    let mut lines = Lines { pieces, running: VecDeque::new(), bytes: 0, out: Vec::new(), count: 0 };
    let selection = Arc::new(listing.selection().clone());
    for item @ ListItem { key, .. } in &page.items {
        let bytes = value_memory(item) as u64;
        let has_large_siblings = ExpectedSiblings::of_versions(item.siblings, item.bytes as usize).is_some();
        let memory = lines.make_room(state, listing, bytes).await?;
        // A follower gets only what a read has settled.
        let envelope = page.envelopes.get(key).filter(|_| !listing.options.is_settled).cloned();
        let key = Key::new(&listing.bucket, key).map_err(|error| Stopped::Failed(path::refused(error)))?;
        let (client, trace, selection) = (listing.client.clone(), listing.trace.clone(), selection.clone());
        let reading = line_of(state.clone(), client, (key, envelope), listing.options, trace, selection, form);
        let line = rondo_host::spawn(async { contained("a dump", reading).await? });
        lines.bytes += bytes;
        lines.running.push_back(RunningRead { bytes, has_large_siblings, line, _memory: memory });
    }
    while !lines.running.is_empty() {
        lines.next().await?;
    }
    Ok((lines.count, lines.out))
}

impl Lines<'_> {
    /// Sends earlier lines until a value of this size may be read.
    async fn make_room(
        &mut self,
        state: &HttpState,
        listing: &ListingRequest,
        bytes: u64,
    ) -> Result<Reservation, Stopped> {
        loop {
            let fits_window = self.running.is_empty() || self.bytes + bytes <= state.shared.budget.window() as u64;
            if fits_window
                && self.running.len() < CONCURRENT_MAX
                && let Some(memory) = listing.reserve_value(state, bytes, self.running.len())
            {
                return Ok(memory);
            }
            self.next().await?;
        }
    }

    /// Waits for the line of the first key that is being read.
    async fn next(&mut self) -> Result<(), Stopped> {
        let Some(RunningRead { line, has_large_siblings, .. }) = self.running.front_mut() else { return Ok(()) };
        let is_sent_alone = *has_large_siblings;
        if !self.out.is_empty() && (self.out.len() >= PIECE_BYTES || is_sent_alone || !line.is_finished()) {
            let piece = std::mem::take(&mut self.out);
            self.pieces.send(piece.into()).await.map_err(|_| Stopped::Gone)?;
        }
        // A read can wait long for the limits of its bucket or token.
        let line = tokio::select! {
            line = line => line.expect("a read is contained").map_err(Stopped::Failed)?,
            () = self.pieces.closed() => return Err(Stopped::Gone),
        };
        let read = self.running.pop_front();
        self.bytes -= read.as_ref().map_or(0, |read| read.bytes);
        self.count += usize::from(!line.is_empty());
        if is_sent_alone && !line.is_empty() {
            // The memory stays reserved meanwhile. Otherwise each slow client would keep a copy of the siblings.
            stream::send_line_and_wait(self.pieces, line).await?;
        } else if self.out.is_empty() {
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
    (key, envelope): (Key, Option<Bytes>),
    options: RequestOptions,
    trace: Option<Arc<Trace>>,
    selection: Arc<Selection>,
    form: LineForm,
) -> Result<Vec<u8>, Problem> {
    let (asked, read) = match envelope.and_then(|envelope| Object::decode(&envelope).ok()) {
        Some(listed) => admitted(&state, &client, &key, options, listed).await?,
        None => fetch(&state, &client, &key, options, None, trace).await?,
    };
    let (bucket, now_us) = (state.service().bucket(key.bucket()), state.service().wall_us());
    let bytes = read.object.values_bytes();
    let line = move || {
        let object: &Object = &read.object;
        // The key may have been written since the query found it.
        let (order, moment) = (selection.order, (now_us, bucket.conflict));
        let is_hit = |search: &Search| search.evaluate(search.reduce(object.clone(), order), order, moment).is_some();
        if !selection.search.as_deref().is_none_or(is_hit) {
            return Vec::new();
        }
        let mut line = dump_line(&key, object, bucket.conflict, bucket.blind_put, now_us, form.spelling);
        if let Some(etag) = object.etag(now_us, bucket.conflict).filter(|_| form.has_version) {
            add_version(&mut line, etag.as_str(), &get::context_of(&state, &asked, &read, now_us));
        }
        line
    };
    Ok(aside(bytes, line).await)
}

/// Counts an object from a listing towards the limits of the bucket and the client, like one that was read.
async fn admitted(
    state: &HttpState,
    client: &Client,
    key: &Key,
    options: RequestOptions,
    object: Object,
) -> Result<(ObjectRequest, ReadAnswer), Problem> {
    let asked = ObjectRequest::of_many(state, client, key.clone(), options).await?;
    // The listing does not tell how many replicas have it, so its context is the one that is safe for any number.
    let (object, n, now_us) = (Box::new(object), asked.bucket.n.get(), state.service().wall_us());
    let mut read = ReadAnswer { object, acks: 0, n, sloppy: false, is_unanimous: false, store: None };
    read.withhold_expired(now_us, None);
    if asked.bucket.is_linearizable() {
        registers::narrow_context(&mut read.object, now_us);
    }
    read.object.render();
    asked.note_bytes(state, || read.object.values_bytes());
    Ok((asked, read))
}

/// Puts the two members before the end of a line.
fn add_version(line: &mut Vec<u8>, etag: &str, context: &str) {
    let end = line.split_off(line.len() - b"}\n".len());
    for (name, text) in [("etag", etag), ("context", context)] {
        line.push(b',');
        push(line, name, &text);
    }
    line.extend(end);
}

/// Reads one of many keys. Waits for the limits of the bucket and the client, and tries again after a failure.
/// The answer has the writes of `reported`, unless no replica that answers has them.
pub(crate) async fn read(
    state: &HttpState,
    client: &Client,
    key: &Key,
    options: RequestOptions,
    reported: Option<&CausalContext>,
    trace: Option<Arc<Trace>>,
) -> Result<Object, Problem> {
    Ok(*fetch(state, client, key, options, reported, trace).await?.1.object)
}

async fn fetch(
    state: &HttpState,
    client: &Client,
    key: &Key,
    options: RequestOptions,
    reported: Option<&CausalContext>,
    trace: Option<Arc<Trace>>,
) -> Result<(ObjectRequest, ReadAnswer), Problem> {
    let attempt = |options: RequestOptions| {
        let trace = trace.clone();
        async move {
            let mut asked = ObjectRequest::of_many(state, client, key.clone(), options).await?;
            let (_admitted, mut timing) = (state.admit(Class::Request, client)?, RequestTiming::of(trace));
            asked.context = reported.filter(|_| !asked.bucket.is_linearizable()).cloned();
            let mut read = get::fetch(state, &asked, &mut timing).await;
            if matches!(read, Err(Failure::ContextNotReached)) {
                (asked.context, asked.deadline) = (None, state.service().now() + options.timeout);
                read = get::fetch(state, &asked, &mut timing).await;
            }
            match read {
                Ok(read) => Ok((asked, read)),
                Err(failure) => Err(failed(state, failure, &asked, RequestKind::Read)),
            }
        }
    };
    if let Some(preferred) = options.preferred()
        && let Ok(read) = attempt(preferred).await
    {
        return Ok(read);
    }
    retried(|| attempt(options)).await
}
