//! Sends the records of a load.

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
use super::record::{Reading, Record, RecordKind};
use crate::arguments::BulkWrite;
use crate::bulk::input::fields::quoted;
use crate::bulk::nodes::Nodes;
use crate::bulk::sender::{BATCH_BYTES_MAX, Lane, Queue, in_batches};
use crate::terminal::failure::Failure;
use crate::terminal::progress::Progress;

/// Result of a load.
#[derive(Clone, Debug, Default)]
pub(crate) struct Summary {
    /// The records that were stored.
    pub(crate) totals: Totals,
    /// Those that the nodes have left out, because they have expired.
    pub(crate) expired: Totals,
    pub(crate) duration: Duration,
    pub(crate) retries: u64,
    /// Why records of a dump or an export were missing.
    pub(crate) incomplete: Option<String>,
    pub(crate) reading: Reading,
    /// Whether a record went to another bucket than plain records do.
    pub(crate) has_other_buckets: bool,
}

/// Sends every record. The run ends at the first record that is not acknowledged in time, and at the first one that is
/// refused. Records that were acknowledged stay stored, and so may those that were on their way.
///
/// `expected` is `None` if the lines cannot be read twice. `bucket` is that of plain records. The others name theirs.
pub(crate) async fn send(
    lines: Lines,
    expected: Option<Totals>,
    bucket: &str,
    endpoints: &[Endpoint],
    options: &BulkWrite,
) -> Result<Summary, Failure> {
    let (started, nodes) = (Instant::now(), Nodes::new(endpoints, options)?);
    let so_far = RefCell::new((Summary::default(), Progress::new(expected.map(|all| all.records), "records")));
    let write = async |lane: &Lane, records: Vec<Record>| {
        let began = Instant::now();
        let results = store(lane, &records, bucket, options.w.as_deref()).await;
        let results = results.map_err(|error| not_stored(&records[0], &error, began.elapsed()))?;
        let (summary, progress) = &mut *so_far.borrow_mut();
        let mut first_failure = None;
        for (record, result) in records.iter().zip(results) {
            match result {
                Ok(Stored::Yes) => summary.count(record, bucket),
                Ok(Stored::Expired) => summary.expired.add(record),
                Err(error) => {
                    first_failure.get_or_insert_with(|| not_stored(record, &error, began.elapsed()));
                }
            }
        }
        progress.set(summary.sent().records, Some(summary.totals.bytes));
        first_failure.map_or(Ok(()), Err)
    };
    let done = in_batches(&nodes, async |queue| read(lines, queue).await, write).await;
    let (summary, progress) = so_far.into_inner();
    progress.finish();
    let acknowledged = summary.totals.records;
    let stopped = format!(
        "stopped after {acknowledged} acknowledged; others may have been stored too",
        acknowledged = counted(acknowledged, "record was", "records were")
    );
    let lines = done.map_err(|failure| Failure::Failed(format!("{}\n{stopped}", failure.message())))?;
    let (incomplete, reading) = (lines.incomplete(), lines.reading());
    Ok(Summary { duration: started.elapsed(), retries: nodes.retries(), incomplete, reading, ..summary })
}

/// What the nodes have done with a record that they do not refuse.
enum Stored {
    Yes,
    Expired,
}

impl Summary {
    /// All records that were sent.
    pub(crate) fn sent(&self) -> Totals {
        Totals { records: self.totals.records + self.expired.records, bytes: self.totals.bytes + self.expired.bytes }
    }

    fn count(&mut self, record: &Record, plain_bucket: &str) {
        self.totals.add(record);
        self.has_other_buckets |= record.bucket.as_ref().is_some_and(|named| named != plain_bucket);
    }
}

/// Queues the records from a thread of its own, because stdin can make it wait. Returns the lines at their end.
async fn read(mut lines: Lines, queue: Queue<Record>) -> Result<Lines, Failure> {
    let (runtime, (ended, end)) = (Handle::current(), oneshot::channel());
    let read_all = move || {
        for record in &mut lines {
            let record = record.map_err(|error| Failure::Failed(error.to_string()))?;
            let (key, bytes) = (record.key.clone(), record.value.len() as u64);
            if !runtime.block_on(queue.push(&key, bytes, record)) {
                break;
            }
        }
        Ok(lines)
    };
    std::thread::spawn(move || drop(ended.send(read_all())));
    end.await.unwrap_or_else(|_| Err(Failure::Failed("the record reader crashed".into())))
}

/// Returns the result of each record. Fails if the request as a whole does.
async fn store(
    lane: &Lane,
    records: &[Record],
    bucket: &str,
    w: Option<&str>,
) -> Result<Vec<Result<Stored, Error>>, Error> {
    // A line is longer than its value, so the largest values that a node or a proxy accepts fit only into a PUT.
    if let [Record { kind: RecordKind::Value, key, value, .. }] = records
        && value.len() as u64 > BATCH_BYTES_MAX
    {
        let request = Request::object(Method::PUT, bucket, key).optional("Rondo-W", w);
        let request = request.header("Content-Type", "application/json").body(value.clone());
        return Ok(vec![lane.client.send(&request).await?.successful().map(|_| Stored::Yes)]);
    }
    let lines = Vec::from_iter(records.iter().map(|record| with_w(&line(record, bucket), w)));
    let stored = |result: Result<Entry, Error>| match result {
        // A put that has expired succeeds without a version if the key has no value.
        Ok(entry) if entry.version.context.is_none() => Ok(Stored::Expired),
        Err(error) if error.problem().is_some_and(Problem::is_expired_put) => Ok(Stored::Expired),
        result => result.map(|_| Stored::Yes),
    };
    Ok(lane.send(&lines).await?.into_iter().map(stored).collect())
}

/// The line of a batch that stores a record byte for byte.
fn line(record: &Record, bucket: &str) -> Bytes {
    if record.kind == RecordKind::Operation {
        return record.value.clone();
    }
    let (bucket, key, json) = (quoted(bucket), quoted(&record.key), String::from_utf8_lossy(&record.value));
    // The field `value` cannot have a line feed, and loses the white space around it.
    if json.contains('\n') || json.trim_ascii() != json {
        let text = quoted(&json);
        format!(r#"{{"op":"put","bucket":{bucket},"key":{key},"text":{text},"content_type":"application/json"}}"#)
            .into()
    } else {
        format!(r#"{{"op":"put","bucket":{bucket},"key":{key},"value":{json}}}"#).into()
    }
}

fn not_stored(record: &Record, error: &Error, took: Duration) -> Failure {
    let place = record.bucket.as_ref().map(|bucket| format!(" in bucket {bucket}")).unwrap_or_default();
    let given_up = format!("gave up after {:.0} s; last error: {error}", took.as_secs_f32());
    let why = if error.may_pass() { &given_up } else { error.message() };
    Failure::Failed(format!("line {}: key {:?}{place}: {why}", record.line, record.key))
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
        Lines::over("f", Box::new(Cursor::new(text.to_owned())), Some("b"), 1_000).unwrap()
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
