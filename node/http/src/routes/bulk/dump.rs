//! `GET /v1/kv/{bucket}?values=true`: sends a bucket's keys and values, as JSON lines that `POST /v1/batch` accepts.
//!
//! The listing calls [`send`] for each *page*, a run of consecutive keys. `send` reads up to 16 keys at a time, each as
//! a GET would, and sends their lines in the order of the keys:
//!
//! ```text
//! page:  a  b  |  c  d  e  |  f  g
//!        done     running     not begun
//! ```
//!
//! The line of `c` comes next, even if `d` is read sooner. The read of `f` begins once there is room, which the
//! finished reads free. The sizes in the page tell how much memory to reserve for each read.
//!
//! The first half of this file (`PageSender`) keeps that order. The second half gets the object of one key:
//!
//! ```text
//! send -> line_of -+-> admit_listed            the page carries the object already
//!                  +-> fetch -> fetch_once     the usual case: a read from the replicas, with retries
//!         read ------> fetch -> fetch_once     for watches and index queries, which need the object and no line
//! ```
//!
//! A page carries objects only if the listing is of one group, the keys that share a partition key.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use http::HeaderMap;
use rondo_api::push;
use rondo_coordinator::{Failure, ListAnswer, ReadAnswer, Trace};
use rondo_lines::{JsonSpelling, dump_line};
use rondo_server::panics::contained;
use rondo_server::{Reservation, aside};
use rondo_storage::Key;
use rondo_storage::store::Selection;
use rondo_storage::versions::{CausalContext, Conflict, Object};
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
use crate::routes::bulk::stream::{self, BodySender, StopReason};
use crate::routes::kv::get::Fetched;
use crate::routes::kv::objects::{ObjectRequest, failed};
use crate::routes::kv::{get, registers};
use crate::state::HttpState;
use crate::telemetry::request_timing::RequestTiming;

/// The maximum number of keys that a dump reads at a time.
pub(crate) const CONCURRENT_MAX: usize = 16;
/// Lines are sent once they add up to this many bytes, or when the next one is not ready.
const PIECE_BYTES: usize = 64 << 10;

/// What the lines contain.
///
/// A client that names NDJSON in its `Accept` header gets [a dump](Self::of_dump), as all released clients expect. Any
/// other client gets [`Self::HITS`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct LineForm {
    /// Whether values keep their exact bytes, or are written for easy reading.
    spelling: JsonSpelling,
    /// Whether a line has the ETag and the context of its key.
    has_version: bool,
}

impl LineForm {
    /// The form for search results: readable values, with the ETag and the context that a client needs to update them.
    pub(crate) const HITS: Self = Self { spelling: JsonSpelling::Readable, has_version: true };

    /// The form for a dump: exact values without versions, unless the `Prefer` header asks otherwise. Earlier releases
    /// ignore `Prefer`, so a client can send it to any node.
    pub(crate) fn of_dump(headers: &HeaderMap) -> Self {
        let spelling = if prefers(headers, "readable") { JsonSpelling::Readable } else { JsonSpelling::Exact };
        Self { spelling, has_version: prefers(headers, "versions") }
    }
}

/// A key that is being read. Dropping this cancels the read.
struct RunningRead {
    bytes: u64,
    /// Whether the key has several versions with a large total size, which is rare. Its line is then sent by itself,
    /// and its memory stays reserved until it has been sent.
    has_large_siblings: bool,
    /// Yields the key's line, which is empty if the key no longer has a value, or no longer matches the index query.
    line: JoinHandle<Result<Vec<u8>, Problem>>,
    _memory: Reservation,
}

impl Drop for RunningRead {
    fn drop(&mut self) {
        self.line.abort();
    }
}

/// Collects the lines of one page in the order of their keys, and sends them to the client.
struct PageSender<'a> {
    /// Sends the body of the response, a piece at a time.
    pieces: &'a BodySender,
    /// The oldest read is at the front.
    running: VecDeque<RunningRead>,
    /// The expected size of the values in `running`.
    running_bytes: u64,
    unsent: Vec<u8>,
    line_count: usize,
}

/// Reads the keys of a page and sends their lines. Returns the number of lines, and the last lines, which the caller
/// still has to send.
pub(crate) async fn send(
    state: &Arc<HttpState>,
    listing: &ListingRequest,
    page: &ListAnswer,
    form: LineForm,
    pieces: &BodySender,
) -> Result<(usize, Vec<u8>), StopReason> {
    let mut sender =
        PageSender { pieces, running: VecDeque::new(), running_bytes: 0, unsent: Vec::new(), line_count: 0 };
    let selection = Arc::new(listing.selection().clone());

    for item in &page.items {
        let bytes = value_memory(item) as u64;
        let has_large_siblings = ExpectedSiblings::of_versions(item.siblings, item.bytes as usize).is_some();
        let memory = sender.make_room(state, listing, bytes).await?;

        // An envelope is the key's encoded object, if the page carries it. It is ignored for a client that follows the
        // change feed (`waits_for_repairs`). That client needs values that cannot be lost with one replica, so it gets
        // a real read, which waits for its read repairs.
        let envelope = if listing.options.waits_for_repairs { None } else { page.envelopes.get(&item.key).cloned() };
        let key = Key::new(&listing.bucket, &item.key).map_err(|error| StopReason::Failed(path::refused(error)))?;

        let reading = line_of(
            state.clone(),
            listing.client.clone(),
            ListedKey { key, envelope, listed_us: page.now_us },
            listing.options,
            listing.trace.clone(),
            selection.clone(),
            form,
        );
        // `contained` turns a panic into an error, so the task always returns a result.
        let line = rondo_host::spawn(async { contained("a dump", reading).await? });

        sender.running_bytes += bytes;
        sender.running.push_back(RunningRead { bytes, has_large_siblings, line, _memory: memory });
    }

    while !sender.running.is_empty() {
        sender.finish_oldest().await?;
    }
    Ok((sender.line_count, sender.unsent))
}

impl PageSender<'_> {
    /// Finishes earlier reads until a value of this size may be read. Returns the memory for it.
    async fn make_room(
        &mut self,
        state: &HttpState,
        listing: &ListingRequest,
        bytes: u64,
    ) -> Result<Reservation, StopReason> {
        loop {
            // The window is how many bytes of values one request may work on at a time. A single value may exceed it.
            let fits_window =
                self.running.is_empty() || self.running_bytes + bytes <= state.shared.budget.window() as u64;
            // `reserve_value` always succeeds if no other read is running, so the loop ends.
            if fits_window
                && self.running.len() < CONCURRENT_MAX
                && let Some(memory) = listing.reserve_value(state, bytes, self.running.len())
            {
                return Ok(memory);
            }

            self.finish_oldest().await?;
        }
    }

    /// Waits for the oldest read, and adds its line to the output.
    async fn finish_oldest(&mut self) -> Result<(), StopReason> {
        let Some(oldest) = self.running.front_mut() else { return Ok(()) };
        let is_sent_alone = oldest.has_large_siblings;

        // Send the collected lines if there are enough, or before they would have to wait for this read.
        let should_flush = self.unsent.len() >= PIECE_BYTES || is_sent_alone || !oldest.line.is_finished();
        if should_flush && !self.unsent.is_empty() {
            let piece = std::mem::take(&mut self.unsent);
            self.pieces.send(piece.into()).await.map_err(|_| StopReason::Gone)?;
        }

        // A read can wait a long time for the rate limits of its bucket or token, so notice a disconnect meanwhile.
        let line = tokio::select! {
            line = &mut oldest.line => line.expect("a read is contained").map_err(StopReason::Failed)?,
            () = self.pieces.closed() => return Err(StopReason::Gone),
        };

        // `finished` holds the read's memory until this function returns.
        let finished = self.running.pop_front();
        if let Some(read) = &finished {
            self.running_bytes -= read.bytes;
        }
        if !line.is_empty() {
            self.line_count += 1;
        }

        if is_sent_alone && !line.is_empty() {
            // Keep the memory reserved until the line has been sent. Otherwise each slow client would keep an uncounted
            // copy of the siblings.
            stream::send_line_and_wait(self.pieces, line).await?;
        } else if self.unsent.is_empty() {
            self.unsent = line;
        } else {
            self.unsent.extend_from_slice(&line);
        }
        Ok(())
    }
}

/// A key of a page.
struct ListedKey {
    key: Key,
    /// The key's encoded object, if the page carries it.
    envelope: Option<Bytes>,
    /// When the listing of the page began, in µs since 1970. It decides what has expired in the envelope.
    listed_us: u64,
}

/// Reads a key, unless the page carries its object, and renders its line. Large values are rendered on another thread.
async fn line_of(
    state: Arc<HttpState>,
    client: Client,
    ListedKey { key, envelope, listed_us }: ListedKey,
    options: RequestOptions,
    trace: Option<Arc<Trace>>,
    selection: Arc<Selection>,
    form: LineForm,
) -> Result<Vec<u8>, Problem> {
    let (request, Fetched { read, began_us }) = match envelope.and_then(|envelope| Object::decode(&envelope).ok()) {
        Some(listed) => admit_listed(&state, &client, &key, options, listed, listed_us).await?,
        None => fetch(&state, &client, &key, options, None, trace).await?,
    };

    let bucket = state.service().bucket(key.bucket());

    // `aside` runs the closure on another thread if this size is large, and otherwise at once.
    let line = aside(read.object.values_bytes(), move || {
        let object: &Object = &read.object;
        if !still_matches(&selection, object, began_us, bucket.conflict) {
            return Vec::new();
        }

        let mut line = dump_line(&key, object, bucket.conflict, bucket.blind_put, began_us, form.spelling);
        if form.has_version
            && let Some(etag) = object.etag(began_us, bucket.conflict)
        {
            let context = get::context_of(&state, &request, &read, began_us);
            add_version(&mut line, etag.as_str(), &context);
        }
        line
    });
    Ok(line.await)
}

/// Whether an object still matches the listing's index query, if there is one. The key may have been written since the
/// query found it.
fn still_matches(selection: &Selection, object: &Object, now_us: u64, conflict: Conflict) -> bool {
    let Some(search) = &selection.search else { return true };

    // These are the two steps of any query: a replica reduces the row to what the query needs, and the coordinator
    // evaluates that.
    let row = search.reduce(object.clone(), selection.order);
    search.evaluate(row, selection.order, (now_us, conflict)).is_some()
}

/// Treats an object that came with the page as if it had been read: counts it towards the limits of the bucket and the
/// client, and prepares it as a read would.
async fn admit_listed(
    state: &HttpState,
    client: &Client,
    key: &Key,
    options: RequestOptions,
    object: Object,
    listed_us: u64,
) -> Result<(ObjectRequest, Fetched), Problem> {
    let request = ObjectRequest::for_bulk_request(state, client, key.clone(), options).await?;

    // The page does not tell how many replicas have reported the object. `acks: 0` makes `withhold_expired` assume that
    // it was no majority, which is always safe.
    let n = request.bucket.n.get();
    let mut read = ReadAnswer { object: Box::new(object), acks: 0, n, sloppy: false, is_unanimous: false, store: None };
    // Take expired versions out of the context. Another replica may have renewed them, and the client's next write
    // would then replace a value that it has not seen.
    read.withhold_expired(listed_us, None);
    if request.bucket.is_linearizable() {
        // For a register, the context names only the current version.
        registers::narrow_context(&mut read.object, listed_us);
    }
    // Builds a document's JSON from its stored fields.
    read.object.render();

    // Counts the values towards the limits on bytes per second.
    request.note_bytes(state, || read.object.values_bytes());
    Ok((request, Fetched { read, began_us: listed_us }))
}

/// Inserts the members `etag` and `context` before the closing brace of a line.
fn add_version(line: &mut Vec<u8>, etag: &str, context: &str) {
    let end = line.split_off(line.len() - b"}\n".len());
    for (name, text) in [("etag", etag), ("context", context)] {
        line.push(b',');
        push(line, name, &text);
    }
    line.extend(end);
}

/// Reads one of the many keys of a request. Unlike a GET, it waits for the rate limits of the bucket and the client
/// instead of being refused, and retries after a failure.
///
/// `reported` is `None` except in a watch, where it names the writes that the watch is about to report. The object
/// includes them, unless no replica that responds has them.
pub(crate) async fn read(
    state: &HttpState,
    client: &Client,
    key: &Key,
    options: RequestOptions,
    reported: Option<&CausalContext>,
    trace: Option<Arc<Trace>>,
) -> Result<Object, Problem> {
    let (_, fetched) = fetch(state, client, key, options, reported, trace).await?;
    Ok(*fetched.read.object)
}

/// Like [`read`], but also returns the request and the rest of its result, from which a context can be made.
async fn fetch(
    state: &HttpState,
    client: &Client,
    key: &Key,
    options: RequestOptions,
    reported: Option<&CausalContext>,
    trace: Option<Arc<Trace>>,
) -> Result<(ObjectRequest, Fetched), Problem> {
    let attempt = |options| fetch_once(state, client, key, options, reported, trace.clone());

    // Only a read within a group, in a bucket whose R is below a majority, has `preferred` options. It tries a majority
    // once, so as to miss no acknowledged write. If that fails, the bucket's own R is enough, because a group must be
    // readable whenever a GET would succeed.
    if let Some(preferred) = options.preferred()
        && let Ok(read) = attempt(preferred).await
    {
        return Ok(read);
    }
    retried(|| attempt(options)).await
}

/// One attempt of `fetch`. It waits for the rate limits, and then reads as a GET does (`get::fetch`).
async fn fetch_once(
    state: &HttpState,
    client: &Client,
    key: &Key,
    options: RequestOptions,
    reported: Option<&CausalContext>,
    trace: Option<Arc<Trace>>,
) -> Result<(ObjectRequest, Fetched), Problem> {
    let mut request = ObjectRequest::for_bulk_request(state, client, key.clone(), options).await?;
    let _admitted = state.admit(Class::Request, client)?;
    let mut timing = RequestTiming::of(trace);

    // A read with a context succeeds only if it finds the writes of that context.
    request.context = if request.bucket.is_linearizable() { None } else { reported.cloned() };
    let mut read = get::fetch(state, &request, &mut timing).await;

    // If no replica that responds has those writes, settle for what the replicas do have.
    if matches!(read, Err(Failure::ContextNotReached)) {
        request.context = None;
        request.deadline = state.service().now() + options.timeout;
        read = get::fetch(state, &request, &mut timing).await;
    }

    match read {
        Ok(read) => Ok((request, read)),
        Err(failure) => Err(failed(state, failure, &request, RequestKind::Read)),
    }
}
