//! `rondo load`: stores the records of a file: JSON, a table, a dump, or the export of another store.
//!
//! A file is read twice. The first pass checks every record, so that a bad one is found before anything is written.
//! The second pass sends the records. Only the records in flight are in memory. Stdin and pipes can be read only once.

mod advice;
pub(crate) mod arguments;
mod cassandra;
mod dynamodb;
mod exports;
mod json;
mod key_parts;
mod keys;
pub(crate) mod lines;
mod numbers;
pub(crate) mod record;
mod rows;
mod sample;
pub(crate) mod send;
mod table;
mod types;

use std::io::{self, Seek, SeekFrom};
use std::path::Path;

use rondo_client::Request;
use rondo_text::counted;
use serde_json::json;

use self::arguments::LoadArgs;
use self::lines::{Lines, Totals};
use self::record::{DEFAULT_BUCKET, Reading};
use self::sample::{Recording, Sample};
use self::send::Summary;
use crate::bulk::input;
use crate::connection::client::{PATIENCE, call};
use crate::terminal::failure::Failure;
use crate::terminal::output::{Output, bytes, print, print_json, say};

const TTL_ADVICE: &str = "use --ttl to store them with another TTL, or with none";

pub(crate) async fn run(args: &LoadArgs) -> Result<(), Failure> {
    let (mut lines, totals) = open(args)?;
    if args.check {
        let totals = check(&mut lines, args)?;
        complete(lines.incomplete(), "nothing was written")?;
        return show_check(args, totals, lines.expired, &lines.reading());
    }
    // Fail before the progress bar appears if no node is reachable.
    call(&args.target.endpoint, Request::get("/livez"), PATIENCE).await?;
    let bucket = args.read.bucket.as_deref().unwrap_or(DEFAULT_BUCKET);
    let recording = lines.recording();
    let sent = send::send(lines, totals, bucket, &args.target.endpoint, &args.write).await;
    let summary = sent.map_err(|failure| with_advice(failure, &recording, args))?;
    show(args, &summary)?;
    let changed = totals.is_some_and(|checked| checked != summary.sent());
    if changed {
        return Err(Failure::Failed("the file has changed since it was checked; load it again".into()));
    }
    complete(summary.incomplete, "everything in it was loaded")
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
    let totals = check(&mut lines(file.try_clone().map_err(unreadable)?)?, args)?;
    file.seek(SeekFrom::Start(start)).map_err(unreadable)?;
    Ok((lines(file)?, Some(totals)))
}

fn check(lines: &mut Lines, args: &LoadArgs) -> Result<Totals, Failure> {
    lines.check().map_err(|failure| with_advice(failure, &lines.recording(), args))
}

/// Adds the flags with which the file can be read, if there are any.
fn with_advice(failure: Failure, recording: &Recording, args: &LoadArgs) -> Failure {
    // The reader may have stopped at the first bytes. Only a file can be asked for more without waiting.
    let file = args.file.is_file().then(|| input::open(&args.file).ok().flatten()).flatten();
    let sample = file.and_then(|file| input::text(file).and_then(Sample::of).ok());
    match (failure, advice::advise(&sample.unwrap_or_else(|| recording.sample()), &args.read)) {
        (Failure::Failed(why), Some(advice)) => Failure::Failed(format!("{why}\n{advice}")),
        (failure, _) => failure,
    }
}

/// Fails if there is a reason why records are missing.
fn complete(why_not: Option<String>, done: &str) -> Result<(), Failure> {
    why_not.map_or(Ok(()), |why| Err(Failure::Failed(format!("{why}, so it is incomplete; {done}"))))
}

fn show_check(args: &LoadArgs, all: Totals, expired: Totals, reading: &Reading) -> Result<(), Failure> {
    let (records, size) = (all.records - expired.records, all.bytes - expired.bytes);
    if expired.records > 0 {
        let records = counted(expired.records, "expired record", "expired records");
        say(&format!("warning: {records} would not be stored; {TTL_ADVICE}"));
    }
    let file = args.file.display().to_string();
    let words =
        format!("{file}: {records} ({}) can be loaded", bytes(size), records = counted(records, "record", "records"));
    report(
        args,
        reading,
        &words,
        json!({ "file": file, "records": records, "bytes": size, "expired": expired.records }),
    )
}

fn show(args: &LoadArgs, summary: &Summary) -> Result<(), Failure> {
    let fields = json!({
        "file": args.file.display().to_string(),
        "bucket": args.read.bucket.as_deref().or((!summary.has_other_buckets).then_some(DEFAULT_BUCKET)),
        "records": summary.totals.records,
        "bytes": summary.totals.bytes,
        "expired": summary.expired.records,
        "seconds": summary.duration.as_secs_f64(),
        "retries": summary.retries,
    });
    if summary.expired.records > 0 {
        let records = counted(summary.expired.records, "expired record was", "expired records were");
        say(&format!("warning: {records} not stored; {TTL_ADVICE}"));
    }
    report(args, &summary.reading, &in_words(summary, &args.file, args.read.bucket.as_deref()), fields)
}

/// Prints a result together with what the file was taken for.
fn report(args: &LoadArgs, reading: &Reading, words: &str, mut fields: serde_json::Value) -> Result<(), Failure> {
    for note in &reading.notes {
        say(&format!("rondo: {}: {note}", args.file.display()));
    }
    fields["format"] = reading.format.name().into();
    match args.target.output {
        Output::Table => print(&format!("{words}; read as {}", reading.format.in_words())),
        Output::Json => print_json(&fields),
    }
}

fn in_words(summary: &Summary, file: &Path, bucket: Option<&str>) -> String {
    let Summary { totals, duration, retries, .. } = summary;
    let place = bucket.map(|bucket| format!(" in bucket {bucket}")).unwrap_or_default();
    let seconds = duration.as_secs_f64().max(1e-6);
    format!(
        "{}: {} ({}){place} after {seconds:.1} s, {:.0} records/s, {retries}",
        file.display(),
        counted(totals.records, "record", "records"),
        bytes(totals.bytes),
        totals.records as f64 / seconds,
        retries = counted(retries, "retry", "retries")
    )
}

#[cfg(test)]
mod tests;
