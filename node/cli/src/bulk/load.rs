//! `rondo load` stores the records of a file: JSON, a table, a dump, or the export of another store.
//!
//! A file is read twice. The first pass checks every record, so that a bad one is found before anything is written.
//! The second pass sends the records. Only the records in flight are in memory. Stdin and pipes can be read only once,
//! so their records are checked as they are sent.
//!
//! `lines.rs` picks the reader for a file (`json.rs` or `table.rs`) and iterates over its records. `send.rs` stores
//! them. If a file is rejected, `advice.rs` looks for flags with which it would load.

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
use self::record::{DEFAULT_BUCKET, Interpretation};
use self::sample::{Recording, Sample};
use self::send::Summary;
use crate::bulk::input;
use crate::connection::client::{ATTEMPT_TIMEOUT, call};
use crate::terminal::failure::Failure;
use crate::terminal::output::{Output, bytes, print, print_json, say};

const TTL_ADVICE: &str = "use --ttl to store them with another TTL, or with none";

/// The shortest duration that a summary assumes, so that its rate is finite.
const SECONDS_MIN: f64 = 1e-6;

/// An input file, positioned at its first record.
struct OpenedInput {
    /// An iterator that parses and checks the records.
    lines: Lines,

    /// The result of the first pass, if there was one.
    checked_totals: Option<Totals>,
}

pub(crate) async fn run(args: &LoadArgs) -> Result<(), Failure> {
    let OpenedInput { mut lines, checked_totals } = open(args)?;

    if args.check {
        let totals = check(&mut lines, args)?;
        require_complete(lines.incomplete(), "nothing was written")?;
        return show_check(args, totals, lines.expired, &lines.interpretation());
    }

    // Fail before the progress bar appears if no node is reachable.
    call(&args.target.endpoint, Request::get("/livez"), ATTEMPT_TIMEOUT).await?;

    let bucket = args.read.bucket.as_deref().unwrap_or(DEFAULT_BUCKET);
    // The recording is a copy of the start of the input. After a failure, other flags are tried on it.
    let recording = lines.recording();
    let sent = send::send(lines, checked_totals, bucket, &args.target.endpoint, &args.write).await;
    let summary = sent.map_err(|failure| with_advice(failure, &recording, args))?;
    show_load(args, &summary)?;

    if checked_totals.is_some_and(|checked| checked != summary.sent()) {
        return Err(Failure::Failed("the file has changed since it was checked; load it again".into()));
    }

    require_complete(summary.incomplete, "everything in it was loaded")
}

/// Opens the input. If its records are to be sent and it can be read twice, this also runs the first pass.
fn open(args: &LoadArgs) -> Result<OpenedInput, Failure> {
    let name = args.file.display().to_string();
    let unreadable = |error: io::Error| Failure::Failed(format!("{name}: the file cannot be read: {error}"));
    let open_lines = |file| Lines::open(&name, file, args.read.clone()).map_err(unreadable);

    let Some(mut file) = input::open(&args.file).map_err(unreadable)? else {
        let lines = Lines::open("stdin", io::stdin(), args.read.clone()).map_err(unreadable)?;
        return Ok(OpenedInput { lines, checked_totals: None });
    };

    // `--check` needs only one pass, and a pipe allows only one.
    if args.check || !file.metadata().map_err(unreadable)?.is_file() {
        return Ok(OpenedInput { lines: open_lines(file)?, checked_totals: None });
    }

    // The clone shares its position with `file`, which therefore has to be rewound after the first pass.
    let start = file.stream_position().map_err(unreadable)?;
    let clone = file.try_clone().map_err(unreadable)?;
    let totals = check(&mut open_lines(clone)?, args)?;
    file.seek(SeekFrom::Start(start)).map_err(unreadable)?;

    Ok(OpenedInput { lines: open_lines(file)?, checked_totals: Some(totals) })
}

fn check(lines: &mut Lines, args: &LoadArgs) -> Result<Totals, Failure> {
    lines.check().map_err(|failure| with_advice(failure, &lines.recording(), args))
}

/// Adds to a failure the flags with which the file can be read, if there are any. They are tried on a sample: the
/// start of the file.
fn with_advice(failure: Failure, recording: &Recording, args: &LoadArgs) -> Failure {
    // The recording has only what the reader consumed, which may be just the first bytes. A fresh sample is better.
    let sample = sample_of_regular_file(&args.file).unwrap_or_else(|| recording.sample());
    let advice = advice::advise(&sample, &args.read);

    match (failure, advice) {
        (Failure::Failed(why), Some(advice)) => Failure::Failed(format!("{why}\n{advice}")),
        (failure, _) => failure,
    }
}

fn sample_of_regular_file(path: &Path) -> Option<Sample> {
    // Reading more from stdin or a pipe could block.
    if !path.is_file() {
        return None;
    }

    let Ok(Some(file)) = input::open(path) else { return None };
    let text = input::text(file).ok()?;
    Sample::read(text).ok()
}

/// Fails if a dump or an export lacks records. `done` tells the user what has happened to the records that it has.
fn require_complete(why_incomplete: Option<String>, done: &str) -> Result<(), Failure> {
    match why_incomplete {
        Some(why) => Err(Failure::Failed(format!("{why}, so it is incomplete; {done}"))),
        None => Ok(()),
    }
}

/// Prints the result of `--check`. `all` includes the expired records.
fn show_check(args: &LoadArgs, all: Totals, expired: Totals, interpretation: &Interpretation) -> Result<(), Failure> {
    let records = all.records - expired.records;
    let size = all.bytes - expired.bytes;

    if expired.records > 0 {
        let records = counted(expired.records, "expired record", "expired records");
        say(&format!("warning: {records} would not be stored; {TTL_ADVICE}"));
    }

    let file = args.file.display().to_string();
    let words =
        format!("{file}: {records} ({}) can be loaded", bytes(size), records = counted(records, "record", "records"));
    let fields = json!({ "file": file, "records": records, "bytes": size, "expired": expired.records });

    report(args, interpretation, &words, fields)
}

/// Prints the result of a load.
fn show_load(args: &LoadArgs, summary: &Summary) -> Result<(), Failure> {
    let given_bucket = args.read.bucket.as_deref();
    // The bucket that has received all records, or `None` if some records have named other buckets.
    let only_bucket = match given_bucket {
        Some(bucket) => Some(bucket),
        None if summary.has_other_buckets => None,
        None => Some(DEFAULT_BUCKET),
    };

    let fields = json!({
        "file": args.file.display().to_string(),
        "bucket": only_bucket,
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

    let words = in_words(summary, &args.file, given_bucket);
    report(args, &summary.interpretation, &words, fields)
}

/// Prints a result as a sentence or as JSON, with the format in which the file was read and the reader's notes.
fn report(
    args: &LoadArgs,
    interpretation: &Interpretation,
    words: &str,
    mut fields: serde_json::Value,
) -> Result<(), Failure> {
    for note in &interpretation.notes {
        say(&format!("rondo: {}: {note}", args.file.display()));
    }

    fields["format"] = interpretation.format.name().into();

    match args.target.output {
        Output::Table => print(&format!("{words}; read as {}", interpretation.format.in_words())),
        Output::Json => print_json(&fields),
    }
}

/// Describes a finished load in one line.
fn in_words(summary: &Summary, file: &Path, bucket: Option<&str>) -> String {
    let Summary { totals, duration, retries, .. } = summary;
    let place = bucket.map(|bucket| format!(" in bucket {bucket}")).unwrap_or_default();
    let seconds = duration.as_secs_f64().max(SECONDS_MIN);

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
