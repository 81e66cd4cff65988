//! Sends the records of a load to the cluster, and sums up the results.
//!
//! A thread reads the records and queues them. `in_batches` spreads them over *lanes*, each of which has one batch in
//! flight, and calls `write_batch` to store each batch. `Lines` is the iterator over the file's records.
//!
//! A record's `kind` says what its field `value` holds:
//!
//! - `Value`: only a JSON value, such as `{"age":30}`. This file builds a `put` line of a batch around it.
//! - `Operation`: a whole `put` line, which can also have a bucket, metadata and an expiry time.

use std::cell::RefCell;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::Method;
use rondo_api::Problem;
use rondo_client::{Endpoint, Entry, Error, Request};
use rondo_text::counted;
use tokio::runtime::Handle;
use tokio::sync::oneshot;

use super::lines::{Lines, Totals};
use super::record::{Interpretation, Record, RecordKind};
use crate::arguments::BulkWrite;
use crate::bulk::input::fields::json_string;
use crate::bulk::nodes::BulkClient;
use crate::bulk::sender::{BATCH_BYTES_MAX, Lane, Queue, in_batches};
use crate::terminal::failure::Failure;
use crate::terminal::progress::Progress;

/// The result of a load.
#[derive(Clone, Debug, Default)]
pub(crate) struct Summary {
    /// The records that were stored.
    pub(crate) totals: Totals,

    /// The records that the nodes did not store because they had expired.
    pub(crate) expired: Totals,

    pub(crate) duration: Duration,

    pub(crate) retries: u64,

    /// The reason why a dump or an export is incomplete.
    pub(crate) incomplete: Option<String>,

    /// The format in which the file was read, and the reader's notes.
    pub(crate) interpretation: Interpretation,

    /// Whether a record named a bucket other than the one that was passed to [`send`].
    pub(crate) has_other_buckets: bool,
}

impl Summary {
    /// Returns all records that were sent, whether stored or expired.
    pub(crate) fn sent(&self) -> Totals {
        Totals { records: self.totals.records + self.expired.records, bytes: self.totals.bytes + self.expired.bytes }
    }

    fn count_stored(&mut self, record: &Record, default_bucket: &str) {
        self.totals.add(record);

        if record.bucket.as_ref().is_some_and(|bucket| bucket != default_bucket) {
            self.has_other_buckets = true;
        }
    }
}

/// What the nodes have done with a record that they accepted.
enum Outcome {
    Stored,
    Expired,
}

/// The results so far, which all lanes share.
struct Tally {
    summary: Summary,
    progress: Progress,
}

/// Sends every record. The load ends at the first record that is rejected, or is not acknowledged in time. Records that
/// were acknowledged stay stored, and so may those that were in flight.
///
/// `expected` is the result of the first pass over the file, if there was one. `bucket` is for the records that do not
/// name their own.
pub(crate) async fn send(
    lines: Lines,
    expected: Option<Totals>,
    bucket: &str,
    endpoints: &[Endpoint],
    options: &BulkWrite,
) -> Result<Summary, Failure> {
    let started = Instant::now();
    let nodes = BulkClient::new(endpoints, options)?;
    let progress = Progress::new(expected.map(|all| all.records), "records");
    let tally = RefCell::new(Tally { summary: Summary::default(), progress });

    let w = options.w.as_deref();
    // `in_batches` runs `feed` once to fill its queue, and returns its result. It runs `write` for each batch.
    let feed = async |queue| read_in_thread(lines, queue).await;
    let write = async |lane: &Lane, records: Vec<Record>| write_batch(lane, &records, bucket, w, &tally).await;
    let result = in_batches(&nodes, feed, write).await;

    let Tally { summary, progress } = tally.into_inner();
    progress.finish();
    let lines = result.map_err(|failure| with_acknowledged_count(&failure, summary.totals.records))?;

    Ok(Summary {
        incomplete: lines.incomplete(),
        interpretation: lines.interpretation(),
        duration: started.elapsed(),
        retries: nodes.retries(),
        ..summary
    })
}

fn with_acknowledged_count(failure: &Failure, records: u64) -> Failure {
    let acknowledged = counted(records, "record was", "records were");
    let stopped = format!("stopped after {acknowledged} acknowledged; others may have been stored too");

    Failure::Failed(format!("{}\n{stopped}", failure.message()))
}

/// Queues the records from a separate thread, because reading stdin can block. Returns `lines` after the last record.
async fn read_in_thread(lines: Lines, queue: Queue<Record>) -> Result<Lines, Failure> {
    let runtime = Handle::current();
    let (sender, receiver) = oneshot::channel();

    std::thread::spawn(move || {
        let result = queue_records(lines, queue, &runtime);

        // The receiver is gone if a write has failed.
        drop(sender.send(result));
    });

    receiver.await.unwrap_or_else(|_| Err(Failure::Failed("the record reader crashed".into())))
}

fn queue_records(mut lines: Lines, queue: Queue<Record>, runtime: &Handle) -> Result<Lines, Failure> {
    for record in &mut lines {
        let record = record.map_err(|error| Failure::Failed(error.to_string()))?;
        let key = record.key.clone();
        let bytes = record.value.len() as u64;

        // The queue closes once a write has failed.
        let is_queued = runtime.block_on(queue.push(&key, bytes, record));
        if !is_queued {
            break;
        }
    }

    Ok(lines)
}

/// Stores one batch, and counts its results. Fails with the first record that was not stored.
async fn write_batch(
    lane: &Lane,
    records: &[Record],
    bucket: &str,
    w: Option<&str>,
    tally: &RefCell<Tally>,
) -> Result<(), Failure> {
    let began = Instant::now();
    let results = match store(lane, records, bucket, w).await {
        Ok(results) => results,
        Err(error) => return Err(not_stored(&records[0], &error, began.elapsed())),
    };

    // The records after a failed one are counted too, because the error message says how many were acknowledged.
    let Tally { summary, progress } = &mut *tally.borrow_mut();
    let mut first_failure = None;
    for (record, result) in records.iter().zip(results) {
        match result {
            Ok(Outcome::Stored) => summary.count_stored(record, bucket),
            Ok(Outcome::Expired) => summary.expired.add(record),
            Err(error) => {
                first_failure.get_or_insert_with(|| not_stored(record, &error, began.elapsed()));
            }
        }
    }
    progress.set(summary.sent().records, Some(summary.totals.bytes));

    match first_failure {
        Some(failure) => Err(failure),
        None => Ok(()),
    }
}

/// Returns the result of each record. Fails if the request as a whole does.
async fn store(
    lane: &Lane,
    records: &[Record],
    bucket: &str,
    w: Option<&str>,
) -> Result<Vec<Result<Outcome, Error>>, Error> {
    // Rare: a large value is sent as a plain PUT. A batch line is longer than its value, so it could exceed the limit
    // of a node or a proxy although the value fits. A record of this size is always alone in its batch.
    if let [Record { kind: RecordKind::Value, key, value, .. }] = records
        && value.len() as u64 > BATCH_BYTES_MAX
    {
        let request = Request::object(Method::PUT, bucket, key)
            .optional("Rondo-W", w)
            .header("Content-Type", "application/json")
            .body(value.clone());
        let response = lane.client.send(&request).await?;
        return Ok(vec![response.successful().map(|_| Outcome::Stored)]);
    }

    let lines: Vec<_> = records.iter().map(|record| with_w(&batch_line(record, bucket), w)).collect();
    let results = lane.send(&lines).await?;

    Ok(results.into_iter().map(outcome_of_line).collect())
}

fn outcome_of_line(result: Result<Entry, Error>) -> Result<Outcome, Error> {
    match result {
        // A record from a dump can have expired since. A node reports that in two ways. If the key has no value, the
        // node stores nothing and responds with success, but without a context. Otherwise it sends the error below.
        Ok(entry) if entry.version.context.is_none() => Ok(Outcome::Expired),
        Ok(_) => Ok(Outcome::Stored),
        Err(error) if error.problem().is_some_and(Problem::is_expired_put) => Ok(Outcome::Expired),
        Err(error) => Err(error),
    }
}

/// Returns the line of a batch that stores a record byte for byte.
fn batch_line(record: &Record, bucket: &str) -> Bytes {
    if record.kind == RecordKind::Operation {
        // The record is already a whole `put` line.
        return record.value.clone();
    }

    let bucket = json_string(bucket);
    let key = json_string(&record.key);
    let json = String::from_utf8_lossy(&record.value);

    // In the line's field `value`, a line feed would end the line, and white space around the JSON would be lost. Such
    // JSON is sent as a string in the field `text` instead.
    let line = if json.contains('\n') || json.trim_ascii() != json {
        let text = json_string(&json);
        format!(r#"{{"op":"put","bucket":{bucket},"key":{key},"text":{text},"content_type":"application/json"}}"#)
    } else {
        format!(r#"{{"op":"put","bucket":{bucket},"key":{key},"value":{json}}}"#)
    };

    line.into()
}

/// Adds W as the first field to a line of a batch.
fn with_w(line: &Bytes, w: Option<&str>) -> Bytes {
    let Some(w) = w else { return line.clone() };
    let Some((b'{', other_fields)) = line.split_first() else { return line.clone() };

    let start = format!("{{\"w\":{},", serde_json::json!(w));
    [start.as_bytes(), other_fields].concat().into()
}

fn not_stored(record: &Record, error: &Error, took: Duration) -> Failure {
    let place = record.bucket.as_ref().map(|bucket| format!(" in bucket {bucket}")).unwrap_or_default();

    // The client has already retried a transient error, for as long as `--retry-for` allows.
    let why = if error.may_pass() {
        &format!("gave up after {:.0} s; last error: {error}", took.as_secs_f32())
    } else {
        error.message()
    };

    Failure::Failed(format!("line {}: key {:?}{place}: {why}", record.line, record.key))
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
                let body = if answer == "200 OK" { r#"{"status":204,"etag":"a-1","context":"AQ"}"# } else { "" };
                let length = body.len();
                let text = format!("HTTP/1.1 {answer}\r\ncontent-length: {length}\r\nconnection: close\r\n\r\n{body}");
                stream.write_all(text.as_bytes()).await.unwrap();
            }
            requests
        });
        (endpoint, serving)
    }

    async fn head_of(stream: &mut TcpStream) -> String {
        let mut text = Vec::new();
        while !text.ends_with(br#""value":1}"#) {
            let mut byte = [0];
            if stream.read(&mut byte).await.unwrap() == 0 {
                break;
            }
            text.push(byte[0]);
        }
        String::from_utf8(text).unwrap()
    }

    fn lines(text: &str) -> Lines {
        Lines::from_native_json("f", Box::new(Cursor::new(text.to_owned())), Some("b"), 1_000).unwrap()
    }

    async fn load(endpoints: Vec<Endpoint>, retry_for: Duration) -> Result<Summary, Failure> {
        let expected = Some(Totals { records: 1, bytes: 1 });
        let options = BulkWrite { w: Some("2".into()), concurrency: 1, retry_for };
        send(lines("{\"key\":\"a\",\"value\":1}\n"), expected, "b", &endpoints, &options).await
    }

    #[tokio::test]
    async fn what_may_pass_is_tried_again_under_the_same_name() {
        let answers = vec!["503 Service Unavailable", "429 Too Many Requests", "504 Gateway Timeout", "200 OK"];
        let (endpoint, serving) = node(answers).await;
        let summary = load(vec![endpoint], Duration::from_secs(30)).await.unwrap();
        assert_eq!((summary.totals.records, summary.retries), (1, 3));
        let requests = serving.await.unwrap();
        assert_eq!(requests.len(), 4);
        assert!(requests[0].starts_with("POST /v1/batch") && requests[0].contains(r#""w":"2""#));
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
        let (alive, _serving) = node(vec!["200 OK"]).await;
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
        assert!(why.ends_with("stopped after 0 records were acknowledged; others may have been stored too"));
    }

    #[tokio::test]
    async fn a_record_is_given_up_in_time() {
        let (gone, serving) = node(vec![]).await;
        serving.await.unwrap();
        let Failure::Failed(why) = load(vec![gone], Duration::from_millis(100)).await.unwrap_err() else {
            panic!("exit code 1")
        };
        assert!(
            why.contains("gave up after 0 s; last error: http://127.0.0.1:") && why.contains("cannot connect"),
            "{why}"
        );
    }
}
