//! Sends records over all endpoints, several at a time.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::{Method, StatusCode};
use serde::Deserialize;
use serde_json::value::RawValue;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::task::JoinSet;
use xxhash_rust::xxh3::xxh3_64;

use super::lines::{BadLine, Lines, Totals};
use super::progress::Progress;
use super::record::{Record, RecordKind};
use crate::client::{Answer, CallError, Connection, Endpoint, Request};
use crate::failure::Failure;
use crate::problem::describe;

/// Memory limit for values in KiB, at any concurrency.
const MEMORY_KIB_MAX: usize = 64 << 10;
/// Number of records that may wait for one worker.
const WAITING_MAX: usize = 4;
/// Time limit for a response. A node's own deadline is 5 s, so one that takes longer hangs.
const PATIENCE: Duration = Duration::from_secs(10);
/// Pause before a retry. It doubles each time, up to the maximum.
const PAUSE: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// Parameters of a load.
#[derive(Clone, Debug)]
pub(crate) struct LoadPlan {
    pub(crate) endpoints: Vec<Endpoint>,
    /// The bucket of plain records. The others name theirs.
    pub(crate) bucket: String,
    pub(crate) w: Option<String>,
    pub(crate) concurrency: u16,
    /// How long to retry one record.
    pub(crate) retry_for: Duration,
}

/// Result of a load.
#[derive(Clone, Debug, Default)]
pub(crate) struct Summary {
    pub(crate) totals: Totals,
    pub(crate) duration: Duration,
    pub(crate) retries: u64,
    /// Why records of a dump or an export were missing.
    pub(crate) incomplete: Option<String>,
    /// Whether a record went to another bucket than that of the plan.
    pub(crate) has_other_buckets: bool,
}

/// State that the workers share.
struct Run {
    plan: LoadPlan,
    progress: Progress,
    /// Random id of this run. It is part of every `Idempotency-Key`, so that a node recognises a repeated record as the
    /// same write.
    id: u64,
    /// Number of requests made so far, without retries. A line can have many records, so its number names none.
    requests: AtomicU64,
    has_other_buckets: AtomicBool,
    retries: AtomicU64,
}

/// A record to send, with its part of the memory limit.
struct Job {
    record: Record,
    _memory: OwnedSemaphorePermit,
}

/// Sends every record. The run ends at the first record that is not acknowledged in time, and at the first one that is
/// refused. Records that were acknowledged stay stored.
///
/// Records with the same key go to the same worker, in their order. Two at a time would be concurrent writes.
/// `expected` is `None` if the lines cannot be read twice.
pub(crate) async fn send(lines: Lines, expected: Option<Totals>, plan: LoadPlan) -> Result<Summary, Failure> {
    let started = Instant::now();
    let id = getrandom::u64().map_err(|e| Failure::Failed(format!("cannot get random numbers: {e}")))?;
    let (requests, has_other_buckets, retries) = Default::default();
    let run = Arc::new(Run { plan, progress: Progress::new(expected), id, requests, has_other_buckets, retries });
    let mut workers = JoinSet::new();
    let mut queues = Vec::new();
    for index in 0..run.plan.concurrency.into() {
        let (queue, jobs) = mpsc::channel(WAITING_MAX);
        queues.push(queue);
        workers.spawn(Arc::clone(&run).work(index, jobs));
    }
    let done = tokio::try_join!(run.deal(lines, queues), all(&mut workers));
    run.progress.finish();
    let totals = run.progress.totals();
    let stopped = |why| Failure::Failed(format!("{why}\nstopped after {} records were acknowledged", totals.records));
    let (incomplete, ()) = done.map_err(stopped)?;
    let retries = run.retries.load(Ordering::Relaxed);
    let has_other_buckets = run.has_other_buckets.load(Ordering::Relaxed);
    Ok(Summary { totals, has_other_buckets, duration: started.elapsed(), retries, incomplete })
}

/// Reads the lines in a thread of its own, because stdin can make it wait. The second value is [`Lines::incomplete`].
fn read(mut lines: Lines) -> (mpsc::Receiver<Result<Record, BadLine>>, oneshot::Receiver<Option<String>>) {
    let (records, received) = mpsc::channel(WAITING_MAX);
    let (ended, end) = oneshot::channel();
    std::thread::spawn(move || {
        // An error means that the load has failed.
        if lines.by_ref().all(|record| records.blocking_send(record).is_ok()) {
            let _ = ended.send(lines.incomplete());
        }
    });
    (received, end)
}

async fn all(workers: &mut JoinSet<Result<(), String>>) -> Result<(), String> {
    while let Some(ended) = workers.join_next().await {
        ended.expect("a worker neither panics nor is cancelled")?;
    }
    Ok(())
}

impl Run {
    /// Passes each record to the worker of its key. Stops if a worker has ended: that worker returns the error.
    ///
    /// Returns [`Lines::incomplete`].
    async fn deal(&self, lines: Lines, queues: Vec<mpsc::Sender<Job>>) -> Result<Option<String>, String> {
        let memory = Arc::new(Semaphore::new(MEMORY_KIB_MAX));
        let (mut records, lines) = read(lines);
        while let Some(record) = records.recv().await {
            let record = record.map_err(|error| error.to_string())?;
            let is_elsewhere = record.bucket.as_ref().is_some_and(|bucket| *bucket != self.plan.bucket);
            self.has_other_buckets.fetch_or(is_elsewhere, Ordering::Relaxed);
            let kib = (record.value.len() / 1_024 + 1).min(MEMORY_KIB_MAX) as u32;
            let permit = Arc::clone(&memory).acquire_many_owned(kib).await.expect("the semaphore is never closed");
            let worker = xxh3_64(record.key.as_bytes()) as usize % queues.len();
            if queues[worker].send(Job { record, _memory: permit }).await.is_err() {
                return Ok(None);
            }
        }
        Ok(lines.await.unwrap_or_default())
    }

    async fn work(self: Arc<Self>, index: usize, mut jobs: mpsc::Receiver<Job>) -> Result<(), String> {
        let mut nodes = Nodes::new(&self.plan.endpoints, index);
        while let Some(job) = jobs.recv().await {
            let record = &job.record;
            let place = record.bucket.as_ref().map(|bucket| format!(" in bucket {bucket}")).unwrap_or_default();
            let describe = |why| format!("line {}: key {:?}{place}: {why}", record.line, record.key);
            self.put(&mut nodes, record).await.map_err(describe)?;
            self.progress.add(record.bytes);
        }
        Ok(())
    }

    /// Retries until the record is acknowledged. A retry is safe, because it has the same value and the same
    /// `Idempotency-Key`.
    async fn put(&self, nodes: &mut Nodes, record: &Record) -> Result<(), String> {
        let request = self.request(record);
        let started = Instant::now();
        let mut pause = PAUSE;
        loop {
            let result = nodes.current().send(&request, PATIENCE).await;
            let result = if record.kind == RecordKind::Operation { result.and_then(of_line) } else { result };
            let why = match classify(result) {
                PutResult::Acknowledged => return Ok(()),
                PutResult::Refused(why) => return Err(why),
                PutResult::Retry(why) => why,
            };
            let why = format!("{}: {why}", nodes.current().endpoint());
            if started.elapsed() + pause > self.plan.retry_for {
                let seconds = started.elapsed().as_secs_f32();
                return Err(format!("given up after {seconds:.0} s; last error: {why}"));
            }
            self.retries.fetch_add(1, Ordering::Relaxed);
            // Pause only after all nodes have been tried.
            if nodes.next() {
                tokio::time::sleep(pause).await;
                pause = PAUSE_MAX.min(2 * pause);
            }
        }
    }

    fn request(&self, record: &Record) -> Request {
        let request = match record.kind {
            RecordKind::Value => Request::object(Method::PUT, &self.plan.bucket, &record.key)
                .header("Content-Type", "application/json")
                .optional("Rondo-W", self.plan.w.as_deref())
                .body(record.value.clone()),
            RecordKind::Operation => Request::new(Method::POST, "/v1/batch")
                .header("Content-Type", "application/x-ndjson")
                .body(with_w(&record.value, self.plan.w.as_deref())),
        };
        request.header("Idempotency-Key", format!("{:016x}-{}", self.id, self.requests.fetch_add(1, Ordering::Relaxed)))
    }
}

/// Adds W to a line of a batch.
fn with_w(line: &Bytes, w: Option<&str>) -> Bytes {
    match (w, line.split_first()) {
        (Some(w), Some((b'{', rest))) => {
            [format!("{{\"w\":{},", serde_json::json!(w)).as_bytes(), rest].concat().into()
        }
        _ => line.clone(),
    }
}

/// The answer to the only line of a batch.
#[derive(Deserialize)]
struct LineAnswer {
    status: u16,
    error: Option<Box<RawValue>>,
}

/// Returns the answer that the line's own request would have had.
fn of_line(answer: Answer) -> Result<Answer, CallError> {
    if answer.status != StatusCode::OK {
        return Ok(answer);
    }
    let line: Option<LineAnswer> = serde_json::from_slice(&answer.body).ok();
    let parts = line.and_then(|line| Some((StatusCode::from_u16(line.status).ok()?, line.error)));
    // The node has ended before it could answer.
    let (status, error) = parts.ok_or_else(|| CallError::Broken("the answer to the line is missing".into()))?;
    let body = error.map(|error| String::from(Box::<str>::from(error)).into()).unwrap_or_default();
    Ok(Answer { status, body, ..answer })
}

enum PutResult {
    Acknowledged,
    /// The request would be refused again.
    Refused(String),
    /// Another node, or a later retry, may accept the request.
    Retry(String),
}

fn classify(result: Result<Answer, CallError>) -> PutResult {
    match result {
        Err(CallError::Unsendable(why)) => PutResult::Refused(why),
        Err(error) => PutResult::Retry(error.to_string()),
        Ok(answer) if answer.status.is_success() => PutResult::Acknowledged,
        Ok(answer) => match answer.status {
            StatusCode::TOO_MANY_REQUESTS
            | StatusCode::BAD_GATEWAY
            | StatusCode::SERVICE_UNAVAILABLE
            | StatusCode::GATEWAY_TIMEOUT
            | StatusCode::INSUFFICIENT_STORAGE => PutResult::Retry(describe(&answer)),
            _ => PutResult::Refused(describe(&answer)),
        },
    }
}

/// The connections of one worker. One of them is in use.
pub(crate) struct Nodes {
    connections: Vec<Connection>,
    current: usize,
    /// Number of nodes tried in the current round.
    tried: usize,
}

impl Nodes {
    /// Selects the first endpoint by the worker's number, which spreads the workers over the endpoints.
    pub(crate) fn new(endpoints: &[Endpoint], worker: usize) -> Self {
        let connections: Vec<_> = endpoints.iter().cloned().map(Connection::new).collect();
        Self { current: worker % connections.len(), connections, tried: 0 }
    }

    pub(crate) fn current(&mut self) -> &mut Connection {
        &mut self.connections[self.current]
    }

    /// Selects the next endpoint. Returns true if all have been tried.
    pub(crate) fn next(&mut self) -> bool {
        self.current = (self.current + 1) % self.connections.len();
        self.tried = (self.tried + 1) % self.connections.len();
        self.tried == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Cursor;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::{TcpListener, TcpStream};

    /// A server that gives these responses, one per connection, and then stops.
    async fn node(answers: Vec<&'static str>) -> (Endpoint, tokio::task::JoinHandle<Vec<String>>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint = listener.local_addr().unwrap().to_string().parse().unwrap();
        let serving = tokio::spawn(async move {
            let mut requests = Vec::new();
            for answer in answers {
                let (mut stream, _) = listener.accept().await.unwrap();
                requests.push(head_of(&mut stream).await);
                let text = format!("HTTP/1.1 {answer}\r\ncontent-length: 0\r\nconnection: close\r\n\r\n");
                stream.write_all(text.as_bytes()).await.unwrap();
            }
            requests
        });
        (endpoint, serving)
    }

    async fn head_of(stream: &mut TcpStream) -> String {
        let mut text = Vec::new();
        while !text.ends_with(b"1\n") && !text.ends_with(b"\r\n\r\n1") {
            let mut byte = [0];
            if stream.read(&mut byte).await.unwrap() == 0 {
                break;
            }
            text.push(byte[0]);
        }
        String::from_utf8(text).unwrap()
    }

    fn plan(endpoints: Vec<Endpoint>, retry_for: Duration) -> LoadPlan {
        let (bucket, w) = ("b".into(), Some("2".into()));
        LoadPlan { endpoints, bucket, w, concurrency: 1, retry_for }
    }

    fn lines(text: &str) -> Lines {
        Lines::over("f", Box::new(Cursor::new(text.to_owned())), Some("b"), 1_000).unwrap()
    }

    async fn load(endpoints: Vec<Endpoint>, retry_for: Duration) -> Result<Summary, Failure> {
        let expected = Some(Totals { records: 1, bytes: 1 });
        send(lines("{\"key\":\"a\",\"value\":1}\n"), expected, plan(endpoints, retry_for)).await
    }

    #[tokio::test]
    async fn what_may_pass_is_tried_again_under_the_same_name() {
        let answers = vec!["503 Service Unavailable", "429 Too Many Requests", "504 Gateway Timeout", "204 No Content"];
        let (endpoint, serving) = node(answers).await;
        let summary = load(vec![endpoint], Duration::from_secs(30)).await.unwrap();
        assert_eq!((summary.totals.records, summary.retries), (1, 3));
        let requests = serving.await.unwrap();
        assert_eq!(requests.len(), 4);
        assert!(requests[0].starts_with("PUT /v1/kv/b/a HTTP/1.1\r\n") && requests[0].contains("rondo-w: 2"));
        let name =
            |request: &String| request.lines().find(|line| line.starts_with("idempotency-key")).map(String::from);
        assert!(name(&requests[0]).is_some() && requests.iter().all(|r| name(r) == name(&requests[0])));
    }

    #[test]
    fn the_answer_to_a_line_is_that_of_its_request() {
        let answered = |body: &'static str| {
            of_line(Answer { status: StatusCode::OK, headers: Default::default(), body: body.into() })
        };
        assert!(matches!(classify(answered("{\"status\":204}\n")), PutResult::Acknowledged));
        let refused = classify(answered(r#"{"status":400,"error":{"title":"No","detail":"never"}}"#));
        assert!(matches!(refused, PutResult::Refused(why) if why.contains("No: never")));
        assert!(matches!(classify(answered(r#"{"status":503,"error":{}}"#)), PutResult::Retry(_)));
        assert!(matches!(classify(answered("")), PutResult::Retry(_)), "the node may have been killed");
        assert_eq!(with_w(&Bytes::from("{\"op\":1}"), Some("all")), "{\"w\":\"all\",\"op\":1}");
    }

    #[tokio::test]
    async fn a_node_that_is_gone_is_left_for_another() {
        let (gone, serving) = node(vec![]).await;
        serving.await.unwrap();
        let (alive, _serving) = node(vec!["204 No Content"]).await;
        let summary = load(vec![gone, alive], Duration::from_secs(30)).await.unwrap();
        assert_eq!((summary.totals.records, summary.retries), (1, 1));
    }

    #[tokio::test]
    async fn a_refused_record_ends_the_run_with_its_line() {
        let (endpoint, _serving) = node(vec!["413 Payload Too Large"]).await;
        let Failure::Failed(why) = load(vec![endpoint], Duration::from_secs(30)).await.unwrap_err() else {
            panic!("exit code 1")
        };
        assert!(why.starts_with("line 1: key \"a\": 413 Payload Too Large"), "{why}");
        assert!(why.ends_with("stopped after 0 records were acknowledged"));
    }

    #[tokio::test]
    async fn a_record_is_given_up_in_time() {
        let (gone, serving) = node(vec![]).await;
        serving.await.unwrap();
        let Failure::Failed(why) = load(vec![gone], Duration::from_millis(100)).await.unwrap_err() else {
            panic!("exit code 1")
        };
        assert!(
            why.contains("given up after 0 s; last error: http://127.0.0.1:") && why.contains("cannot connect"),
            "{why}"
        );
    }
}
