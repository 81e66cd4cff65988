//! `rondo load`: stores the records of a file: JSON, a table, a dump, or the export of another store.
//!
//! A file is read twice. The first pass checks every record, so that a bad one is found before anything is written.
//! The second pass sends the records. Only the records in flight are in memory. Stdin and pipes can be read only once.

pub(crate) mod arguments;
mod dynamodb;
mod exports;
mod json;
pub(crate) mod lines;
pub(crate) mod record;
mod rows;
pub(crate) mod send;
mod table;

use std::io::{self, Seek, SeekFrom};
use std::path::Path;

use rondo_client::Request;
use serde_json::json;

use self::arguments::LoadArgs;
use self::lines::{Lines, Totals};
use self::record::DEFAULT_BUCKET;
use self::send::Summary;
use crate::bulk::input;
use crate::connection::client::{PATIENCE, call};
use crate::terminal::failure::Failure;
use crate::terminal::output::{Output, bytes, print, print_json};

pub(crate) async fn run(args: &LoadArgs) -> Result<(), Failure> {
    let (mut lines, totals) = open(args)?;
    if args.check {
        let totals = lines.check()?;
        complete(lines.incomplete(), "nothing was written")?;
        return show_check(args, totals);
    }
    // Fail before the progress bar appears if no node is reachable.
    call(&args.target.endpoint, Request::get("/livez"), PATIENCE).await?;
    let bucket = args.read.bucket.as_deref().unwrap_or(DEFAULT_BUCKET);
    let summary = send::send(lines, totals, bucket, &args.target.endpoint, &args.write).await?;
    show(args, &summary)?;
    let changed = totals.is_some_and(|checked| checked != summary.totals);
    if changed {
        return Err(Failure::Failed("the file has changed since it was checked; load it again".into()));
    }
    complete(summary.incomplete, "everything in it is loaded")
}

/// Opens the records. If they are to be sent and can be read twice, it checks them first and returns their totals.
fn open(args: &LoadArgs) -> Result<(Lines, Option<Totals>), Failure> {
    let name = args.file.display().to_string();
    let unreadable = |error: io::Error| Failure::Failed(format!("{name}: the file cannot be read: {error}"));
    let Some(mut file) = input::open(&args.file).map_err(unreadable)? else {
        return Ok((Lines::open("stdin", io::stdin(), args.read.clone()).map_err(unreadable)?, None));
    };
    let lines = |file| Lines::open(&name, file, args.read.clone()).map_err(unreadable);
    if args.check || !file.metadata().map_err(unreadable)?.is_file() {
        return Ok((lines(file)?, None));
    }
    let start = file.stream_position().map_err(unreadable)?;
    let totals = lines(file.try_clone().map_err(unreadable)?)?.check()?;
    file.seek(SeekFrom::Start(start)).map_err(unreadable)?;
    Ok((lines(file)?, Some(totals)))
}

/// Fails if there is a reason why records are missing.
fn complete(why_not: Option<String>, done: &str) -> Result<(), Failure> {
    why_not.map_or(Ok(()), |why| Err(Failure::Failed(format!("{why}, so it is incomplete; {done}"))))
}

fn show_check(args: &LoadArgs, Totals { records, bytes: size }: Totals) -> Result<(), Failure> {
    let file = args.file.display().to_string();
    match args.target.output {
        Output::Table => print(&format!("{file}: {records} records ({}) can be loaded", bytes(size))),
        Output::Json => print_json(&json!({ "file": file, "records": records, "bytes": size })),
    }
}

fn show(args: &LoadArgs, summary: &Summary) -> Result<(), Failure> {
    match args.target.output {
        Output::Table => print(&in_words(summary, &args.file, args.read.bucket.as_deref())),
        Output::Json => print_json(&json!({
            "file": args.file.display().to_string(),
            "bucket": args.read.bucket.as_deref().or((!summary.has_other_buckets).then_some(DEFAULT_BUCKET)),
            "records": summary.totals.records,
            "bytes": summary.totals.bytes,
            "seconds": summary.duration.as_secs_f64(),
            "retries": summary.retries,
        })),
    }
}

fn in_words(summary: &Summary, file: &Path, bucket: Option<&str>) -> String {
    let Summary { totals, duration, retries, .. } = summary;
    let place = bucket.map(|bucket| format!(" in bucket {bucket}")).unwrap_or_default();
    let seconds = duration.as_secs_f64().max(1e-6);
    format!(
        "{}: {} records ({}){place} after {seconds:.1} s, {:.0} records/s, {retries} retries",
        file.display(),
        totals.records,
        bytes(totals.bytes),
        totals.records as f64 / seconds,
    )
}

#[cfg(test)]
mod tests;
