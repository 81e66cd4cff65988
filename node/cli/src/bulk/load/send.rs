//! Sends the records of a load.

use std::cell::RefCell;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use http::Method;
use rondo_api::Problem;
use rondo_client::{BatchLine, Endpoint, Request};
use rondo_text::counted;
use tokio::sync::{mpsc, oneshot};
use xxhash_rust::xxh3::xxh3_64;

use super::lines::{BadLine, Lines, Totals};
use super::record::{Reading, Record, RecordKind};
use crate::arguments::BulkWrite;
use crate::bulk::nodes::{Job, Nodes};
use crate::terminal::failure::Failure;
use crate::terminal::progress::Progress;

/// Number of records that are read ahead.
const WAITING_MAX: usize = 4;

/// Result of a load.
#[derive(Clone, Debug, Default)]
pub(crate) struct Summary {
    pub(crate) totals: Totals,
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
    let (mut records, end) = read(lines);
    let jobs = stream::poll_fn(|context| records.poll_recv(context)).map(|record| {
        let content = record.map_err(|error| Failure::Failed(error.to_string()))?;
        Ok(Job { bytes: content.value.len() as u64, lane: Some(lane(&content)), content })
    });
    let write = async |record: Record| {
        let began = Instant::now();
        put(&nodes, bucket, &record).await.map_err(|error| not_stored(&record, &error, began.elapsed()))?;
        let (Summary { totals, has_other_buckets, .. }, progress) = &mut *so_far.borrow_mut();
        *totals = Totals { records: totals.records + 1, bytes: totals.bytes + record.bytes };
        *has_other_buckets |= record.bucket.is_some_and(|named| named != bucket);
        progress.set(totals.records, Some(totals.bytes));
        Ok(())
    };
    let done = nodes.write_all(jobs, write).await;
    let (summary, progress) = so_far.into_inner();
    progress.finish();
    let acknowledged = summary.totals.records;
    let stopped = format!(
        "stopped after {acknowledged} acknowledged; others may be stored too",
        acknowledged = counted(acknowledged, "record was", "records were")
    );
    done.map_err(|failure| Failure::Failed(format!("{}\n{stopped}", failure.message())))?;
    let (incomplete, reading) = end.await.map(|lines| (lines.incomplete(), lines.reading())).unwrap_or_default();
    Ok(Summary { duration: started.elapsed(), retries: nodes.retries(), incomplete, reading, ..summary })
}

/// Reads the lines in a thread of its own, because stdin can make it wait. The second channel returns them at their end.
fn read(mut lines: Lines) -> (mpsc::Receiver<Result<Record, BadLine>>, oneshot::Receiver<Lines>) {
    let (records, received) = mpsc::channel(WAITING_MAX);
    let (ended, end) = oneshot::channel();
    std::thread::spawn(move || {
        // An error means that the load has failed.
        if lines.by_ref().all(|record| records.blocking_send(record).is_ok()) {
            let _ = ended.send(lines);
        }
    });
    (received, end)
}

fn lane(record: &Record) -> u16 {
    xxh3_64(record.key.as_bytes()) as u16
}

async fn put(nodes: &Nodes<'_>, bucket: &str, record: &Record) -> rondo_client::Result<()> {
    // The writes of a key go to one node. With W=1, another one might not know the previous write, and make a sibling.
    let (client, w) = (nodes.client.via(lane(record).into()), nodes.options.w.as_deref());
    if record.kind == RecordKind::Operation {
        return match client.batch([BatchLine::raw(with_w(&record.value, w))]).await?.remove(0) {
            Err(error) if error.problem().is_some_and(Problem::is_expired_put) => Ok(()),
            result => result.map(drop),
        };
    }
    let request = Request::object(Method::PUT, bucket, &record.key).optional("Rondo-W", w);
    let request = request.header("Content-Type", "application/json").body(record.value.clone());
    client.send(&request).await?.successful().map(drop)
}

fn not_stored(record: &Record, error: &rondo_client::Error, took: Duration) -> Failure {
    let place = record.bucket.as_ref().map(|bucket| format!(" in bucket {bucket}")).unwrap_or_default();
    let given_up = format!("given up after {:.0} s; last error: {error}", took.as_secs_f32());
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
        let mut endpoints = vec![gone, alive];
        // The key decides which is asked first.
        endpoints.rotate_left(xxh3_64(b"a") as usize % 2);
        let summary = load(endpoints, Duration::from_secs(30)).await.unwrap();
        assert_eq!((summary.totals.records, summary.retries), (1, 1));
    }

    #[tokio::test]
    async fn a_refused_record_ends_the_run_with_its_line() {
        let (endpoint, _serving) = node(vec!["413 Payload Too Large"]).await;
        let Failure::Failed(why) = load(vec![endpoint], Duration::from_secs(30)).await.unwrap_err() else {
            panic!("exit code 1")
        };
        assert!(why.starts_with("line 1: key \"a\": 413 Payload Too Large"), "{why}");
        assert!(why.ends_with("stopped after 0 records were acknowledged; others may be stored too"));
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
