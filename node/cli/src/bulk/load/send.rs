//! Sends records over all endpoints, several at a time.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::Method;
use rondo_client::{BatchLine, Client, Endpoint, Request};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::task::JoinSet;
use xxhash_rust::xxh3::xxh3_64;

use super::lines::{BadLine, Lines, Totals};
use super::progress::Progress;
use super::record::{Record, RecordKind};
use crate::connection::client::connect;
use crate::terminal::failure::Failure;

/// Memory limit for values in KiB, at any concurrency.
const MEMORY_KIB_MAX: usize = 64 << 10;
/// Number of records that may wait for one worker.
const WAITING_MAX: usize = 4;
/// Time limit for a response. A node's own deadline is 5 s, so one that takes longer hangs.
const PATIENCE: Duration = Duration::from_secs(10);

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
    has_other_buckets: AtomicBool,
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
    let client = connect(&plan.endpoints)?.retrying_for(plan.retry_for).with_attempt_timeout(PATIENCE);
    let run = Arc::new(Run { plan, progress: Progress::new(expected), has_other_buckets: false.into() });
    let mut workers = JoinSet::new();
    let mut queues = Vec::new();
    for index in 0..run.plan.concurrency.into() {
        let (queue, jobs) = mpsc::channel(WAITING_MAX);
        queues.push(queue);
        workers.spawn(Arc::clone(&run).work(client.via(index), jobs));
    }
    let done = tokio::try_join!(run.deal(lines, queues), all(&mut workers));
    run.progress.finish();
    let totals = run.progress.totals();
    let stopped = |why| Failure::Failed(format!("{why}\nstopped after {} records were acknowledged", totals.records));
    let (incomplete, ()) = done.map_err(stopped)?;
    let retries = client.retries();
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

    async fn work(self: Arc<Self>, client: Client, mut jobs: mpsc::Receiver<Job>) -> Result<(), String> {
        while let Some(job) = jobs.recv().await {
            let record = &job.record;
            let place = record.bucket.as_ref().map(|bucket| format!(" in bucket {bucket}")).unwrap_or_default();
            let describe = |why| format!("line {}: key {:?}{place}: {why}", record.line, record.key);
            let started = Instant::now();
            self.put(&client, record).await.map_err(|error| match error.may_pass() {
                true => {
                    describe(format!("given up after {:.0} s; last error: {error}", started.elapsed().as_secs_f32()))
                }
                false => describe(error.message().into()),
            })?;
            self.progress.add(record.bytes);
        }
        Ok(())
    }

    async fn put(&self, client: &Client, record: &Record) -> rondo_client::Result<()> {
        let w = self.plan.w.as_deref();
        if record.kind == RecordKind::Operation {
            return client.batch([BatchLine::raw(with_w(&record.value, w))]).await?.remove(0).map(drop);
        }
        let request = Request::object(Method::PUT, &self.plan.bucket, &record.key).optional("Rondo-W", w);
        let request = request.header("Content-Type", "application/json").body(record.value.clone());
        client.send(&request).await?.successful().map(drop)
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
    fn a_line_gets_its_w() {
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
