//! `rondo dump`: writes the keys of a bucket with their values, as lines that `rondo load` takes back.
//!
//! If a node dies or fails, the dump continues on the next one, after the last complete line. An interrupted dump to a
//! file is continued in the same way.

mod file;

use std::time::Duration;

use bytes::Bytes;
use rondo_text::counted;
use serde_json::json;

use self::file::{Contents, DumpFile};
use crate::arguments::DumpArgs;
use crate::catalogue::buckets::Buckets;
use crate::connection::client::{fetch, for_streams};
use crate::terminal::failure::Failure;
use crate::terminal::output::{Output, bytes, print, print_bytes, print_json, say};
use crate::terminal::progress::Progress;

/// How long to look for a node that continues the dump.
const RETRY_FOR: Duration = Duration::from_secs(60);
/// Size at which lines are written to stdout. They are also written before waiting for more.
const PIECE_BYTES: usize = 64 << 10;

/// How far a dump is.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Written {
    records: u64,
    bytes: u64,
    /// The last key of an earlier run.
    last_key: Option<String>,
}

/// Where the lines go.
enum Target {
    File(DumpFile),
    /// Stdout, with lines that are not written yet.
    Stdout(Vec<u8>),
}

struct Dump<'a> {
    args: &'a DumpArgs,
    target: Target,
    written: Written,
    progress: Progress,
}

pub(crate) async fn run(args: &DumpArgs) -> Result<(), Failure> {
    let (target, written) = match &args.file {
        Some(path) => {
            let cluster = cluster(args).await?;
            let contents = Contents { cluster: &cluster, bucket: &args.bucket, prefix: &args.prefix };
            let (file, written) = DumpFile::open(path, contents, args.force)?;
            (Target::File(file), written)
        }
        None => (Target::Stdout(Vec::new()), Written::default()),
    };
    if written.records > 0 {
        say(&format!("continuing after {}", counted(written.records, "record", "records")));
    }
    let progress = Progress::new(expected(args).await, "records");
    let mut dump = Dump { args, target, written, progress };
    let copied = dump.copy().await;
    dump.progress.finish();
    copied?;
    dump.finish()
}

/// Returns the id of the cluster.
async fn cluster(args: &DumpArgs) -> Result<String, Failure> {
    let answer = fetch(&args.target.endpoint, "/v1/cluster").await?;
    Ok(answer.json::<serde_json::Value>()?["cluster_id"].as_str().unwrap_or_default().to_owned())
}

/// Returns the number of keys in the bucket, if a node knows it.
async fn expected(args: &DumpArgs) -> Option<u64> {
    if !args.prefix.is_empty() {
        return None;
    }
    let all = Buckets::read(&args.target.endpoint).await.ok()?;
    all.buckets.iter().find(|bucket| bucket.name == args.bucket).map(|bucket| bucket.keys).filter(|keys| *keys > 0)
}

impl Dump<'_> {
    /// Copies all lines but the last one.
    async fn copy(&mut self) -> Result<(), Failure> {
        let client = for_streams(&self.args.target.endpoint)?.retrying_for(RETRY_FOR);
        let listing = client.list(&self.args.bucket, &self.args.prefix);
        let listing = self.written.last_key.iter().fold(listing, |listing, key| listing.after(key));
        let listing = self.args.quorum.iter().fold(listing, |listing, kind| listing.quorum(kind));
        let mut lines = self.args.r.iter().fold(listing, |listing, r| listing.r(r)).dump();
        loop {
            if !lines.has_next() {
                self.flush()?;
            }
            let Some(line) = lines.next().await.map_err(|error| self.given_up(error))? else { return Ok(()) };
            self.write(&line.text)?;
            self.written.records += 1;
            self.written.bytes += line.text.len() as u64 + 1;
            self.progress.set(self.written.records, Some(self.written.bytes));
        }
    }

    fn write(&mut self, line: &Bytes) -> Result<(), Failure> {
        match &mut self.target {
            Target::File(file) => file.write(line),
            Target::Stdout(out) => {
                out.extend_from_slice(line);
                out.push(b'\n');
                if out.len() < PIECE_BYTES {
                    return Ok(());
                }
                print_bytes(&std::mem::take(out))
            }
        }
    }

    /// Shows the reader of stdout everything that has arrived.
    fn flush(&mut self) -> Result<(), Failure> {
        match &mut self.target {
            Target::Stdout(out) if !out.is_empty() => print_bytes(&std::mem::take(out)),
            _ => Ok(()),
        }
    }

    fn given_up(&self, why: rondo_client::Error) -> Failure {
        if !why.may_pass() {
            return why.into();
        }
        let again = if self.args.file.is_some() { "\nrun the command again to resume the dump" } else { "" };
        Failure::Failed(format!(
            "the dump is incomplete after {}: {why}{again}",
            counted(self.written.records, "record", "records")
        ))
    }

    /// Writes the last line, which makes the dump complete.
    fn finish(self) -> Result<(), Failure> {
        let Written { records, bytes: size, .. } = self.written;
        let end = format!("{}\n", json!({"end": true, "count": records}));
        match self.target {
            Target::File(file) => file.finish(end.as_bytes())?,
            Target::Stdout(out) => return print_bytes(&[&out, end.as_bytes()].concat()),
        }
        let name = self.args.file.as_deref().unwrap_or_else(|| "".as_ref()).display().to_string();
        match self.args.target.output {
            Output::Table => print(&format!(
                "{name}: {records} ({}) of bucket {}",
                bytes(size),
                self.args.bucket,
                records = counted(records, "record", "records")
            )),
            Output::Json => {
                print_json(&json!({"file": name, "bucket": self.args.bucket, "records": records, "bytes": size}))
            }
        }
    }
}
