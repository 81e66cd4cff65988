//! `rondo dump`: writes the keys of a bucket with their values, as lines of JSON that `rondo load` can read.
//!
//! If a node dies or fails, the client resumes the dump on the next node, after the last complete line. If a dump to a
//! file is interrupted, the next run of the command resumes it in the same way. An *end line* with the number of
//! records marks a dump as complete.

mod file;

use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use rondo_text::counted;
use serde_json::json;

use self::file::{DumpFile, DumpIdentity};
use crate::arguments::DumpArgs;
use crate::catalogue::buckets::Buckets;
use crate::connection::client::{fetch, for_streams};
use crate::terminal::failure::Failure;
use crate::terminal::output::{Output, bytes, print, print_bytes, print_json, say};
use crate::terminal::progress::Progress;

/// How long to look for a node that resumes the dump.
const RETRY_FOR: Duration = Duration::from_secs(60);

/// Size at which buffered lines are written to stdout. They are also written before the dump waits for more.
const STDOUT_BUFFER_BYTES: usize = 64 << 10;

/// How much of a dump has been written.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Written {
    records: u64,
    bytes: u64,

    /// The last key that an interrupted run has written. This run resumes after it.
    last_key: Option<String>,
}

/// Where the lines go.
enum Destination {
    File(DumpFile),
    Stdout { buffer: Vec<u8> },
}

/// A running dump.
struct Dump<'a> {
    args: &'a DumpArgs,
    destination: Destination,
    written: Written,
    progress: Progress,
}

pub(crate) async fn run(args: &DumpArgs) -> Result<(), Failure> {
    let (destination, written) = open_destination(args).await?;
    if written.records > 0 {
        say(&format!("continuing after {}", counted(written.records, "record", "records")));
    }

    let progress = Progress::new(expected_records(args).await, "records");
    let mut dump = Dump { args, destination, written, progress };

    let copied = dump.copy_records().await;
    dump.progress.finish();
    copied?;

    dump.finish()
}

/// Opens the file or stdout. Also returns what an interrupted run has already written there.
async fn open_destination(args: &DumpArgs) -> Result<(Destination, Written), Failure> {
    let Some(path) = &args.file else {
        return Ok((Destination::Stdout { buffer: Vec::new() }, Written::default()));
    };

    let cluster = cluster_id(args).await?;
    let identity = DumpIdentity { cluster: &cluster, bucket: &args.bucket, prefix: &args.prefix };
    let (file, written) = DumpFile::open(path, identity, args.force)?;
    Ok((Destination::File(file), written))
}

async fn cluster_id(args: &DumpArgs) -> Result<String, Failure> {
    let cluster: serde_json::Value = fetch(&args.target.endpoint, "/v1/cluster").await?.json()?;
    Ok(cluster["cluster_id"].as_str().unwrap_or_default().to_owned())
}

/// Returns the total for the progress bar, if it is known.
async fn expected_records(args: &DumpArgs) -> Option<u64> {
    // Nodes count the keys of whole buckets only.
    if !args.prefix.is_empty() {
        return None;
    }

    let listed = Buckets::read(&args.target.endpoint).await.ok()?;
    let bucket = listed.buckets.iter().find(|bucket| bucket.name == args.bucket)?;
    (bucket.keys > 0).then_some(bucket.keys)
}

impl Dump<'_> {
    /// Copies every line but the end line from the cluster to the destination.
    async fn copy_records(&mut self) -> Result<(), Failure> {
        let client = for_streams(&self.args.target.endpoint)?.retrying_for(RETRY_FOR);

        let mut listing = client.list(&self.args.bucket, &self.args.prefix);
        if let Some(key) = &self.written.last_key {
            listing = listing.after(key);
        }
        if let Some(kind) = &self.args.quorum {
            listing = listing.quorum(kind);
        }
        if let Some(r) = &self.args.r {
            listing = listing.r(r);
        }

        let mut lines = listing.dump();
        loop {
            // The next line has not arrived yet, so the reader of stdout gets the buffered ones in the meantime.
            if !lines.has_next() {
                self.flush_stdout()?;
            }

            let next = lines.next().await.map_err(|error| self.failure_after_retries(error))?;
            let Some(line) = next else { return Ok(()) };
            self.write_line(&line.text)?;

            let bytes_with_newline = line.text.len() as u64 + 1;
            self.written.records += 1;
            self.written.bytes += bytes_with_newline;
            self.progress.set(self.written.records, Some(self.written.bytes));
        }
    }

    fn write_line(&mut self, line: &Bytes) -> Result<(), Failure> {
        match &mut self.destination {
            Destination::File(file) => file.write(line),
            Destination::Stdout { buffer } => {
                buffer.extend_from_slice(line);
                buffer.push(b'\n');

                if buffer.len() >= STDOUT_BUFFER_BYTES {
                    self.flush_stdout()?;
                }
                Ok(())
            }
        }
    }

    fn flush_stdout(&mut self) -> Result<(), Failure> {
        if let Destination::Stdout { buffer } = &mut self.destination
            && !buffer.is_empty()
        {
            print_bytes(&std::mem::take(buffer))?;
        }
        Ok(())
    }

    /// Converts the error with which the client has stopped retrying.
    fn failure_after_retries(&self, why: rondo_client::Error) -> Failure {
        let is_transient = why.may_pass();
        if !is_transient {
            return why.into();
        }

        let records = counted(self.written.records, "record", "records");
        let advice = if self.args.file.is_some() { "\nrun the command again to resume the dump" } else { "" };
        Failure::Failed(format!("the dump is incomplete after {records}: {why}{advice}"))
    }

    /// Writes the end line. A dump to a file also prints a summary.
    fn finish(self) -> Result<(), Failure> {
        let end_line = format!("{}\n", json!({"end": true, "count": self.written.records}));

        match self.destination {
            Destination::File(file) => {
                file.finish(end_line.as_bytes())?;
                print_summary(self.args, &self.written)
            }
            Destination::Stdout { buffer } => print_bytes(&[&buffer, end_line.as_bytes()].concat()),
        }
    }
}

fn print_summary(args: &DumpArgs, written: &Written) -> Result<(), Failure> {
    let name = args.file.as_deref().unwrap_or(Path::new("")).display().to_string();

    match args.target.output {
        Output::Table => {
            let records = counted(written.records, "record", "records");
            print(&format!("{name}: {records} ({}) of bucket {}", bytes(written.bytes), args.bucket))
        }
        Output::Json => print_json(&json!({
            "file": name,
            "bucket": args.bucket,
            "records": written.records,
            "bytes": written.bytes,
        })),
    }
}
