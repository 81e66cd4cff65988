//! `rondo batch`: carries out the lines of `POST /v1/batch`, and prints the answer to each.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use clap::Args;
use rondo_client::BatchLine;
use rondo_lines::framing::{Framing, FramingError, Operations};
use rondo_text::{agreeing, counted};
use serde::Deserialize;

use crate::arguments::Target;
use crate::connection::client::for_batches;
use crate::keys::idempotency::Idempotency;
use crate::terminal::failure::Failure;
use crate::terminal::output::print_bytes;

/// The lines and their answers are in memory as a whole.
const BYTES_MAX: u64 = 64 << 20;
const LINES_MAX: usize = 10_000;

/// `rondo batch`.
#[derive(Clone, Debug, Args)]
pub(crate) struct BatchArgs {
    /// File with lines such as {"op":"get","bucket":"fruit","key":"fig"}, or "-" for stdin
    #[arg(default_value = "-")]
    file: PathBuf,
    #[command(flatten)]
    idempotency: Idempotency,
    #[command(flatten)]
    target: Target,
}

pub(crate) async fn run(args: &BatchArgs) -> Result<(), Failure> {
    let (framing, lines) = lines_in(&args.file)?;
    let client = for_batches(&args.target.endpoint)?;
    let answers = match args.idempotency.key() {
        Some(key) => client.batch_raw_with_key(key, lines).await?,
        None => client.batch_raw(lines).await?,
    };
    let printed = print_results(framing, &answers);
    match answers.iter().filter(|answer| has_failed(answer)).count() {
        0 => printed,
        failed => {
            let (lines, verb) = (counted(answers.len(), "line", "lines"), agreeing(failed, "has", "have"));
            Err(Failure::Failed(format!("{failed} of {lines} {verb} failed")))
        }
    }
}

/// Reads the lines of a file, or of stdin for `-`.
pub(super) fn lines_in(path: &Path) -> Result<(Framing, Vec<BatchLine>), Failure> {
    let unreadable = |e| Failure::Failed(format!("{}: the lines cannot be read: {e}", path.display()));
    lines(&read(path).map_err(unreadable)?)
}

fn read(path: &Path) -> io::Result<Bytes> {
    let source: Box<dyn Read> =
        if path.as_os_str() == "-" { Box::new(io::stdin()) } else { Box::new(File::open(path)?) };
    let mut text = Vec::new();
    rondo_text::Reader::new(source).take(BYTES_MAX + 1).read_to_end(&mut text)?;
    Ok(text.into())
}

fn lines(text: &Bytes) -> Result<(Framing, Vec<BatchLine>), Failure> {
    let too_large = || {
        let limits = format!("a batch is limited to {LINES_MAX} lines and {} MiB", BYTES_MAX >> 20);
        Failure::Failed(format!("{limits}; nothing was done. `rondo load` stores files of any size"))
    };
    if text.len() as u64 > BYTES_MAX {
        return Err(too_large());
    }
    let Operations { framing, texts } = Operations::split(text, LINES_MAX).map_err(|error| match error {
        FramingError::TooMany(_) => too_large(),
        FramingError::Syntax(_) => Failure::Failed(format!("the input {error}; nothing was done")),
    })?;
    let checked = |operation: &Bytes| {
        let invalid =
            |error| Failure::Failed(format!("line {}: {error}; nothing was done", line_number(text, operation)));
        BatchLine::raw(on_one_line(operation)).checked().map_err(invalid)
    };
    Ok((framing, texts.iter().map(checked).collect::<Result<_, _>>()?))
}

/// The line of `text` on which its slice `part` begins.
fn line_number(text: &[u8], part: &[u8]) -> usize {
    let offset = part.as_ptr().addr() - text.as_ptr().addr();
    text[..offset].split(|&byte| byte == b'\n').count()
}

/// Valid JSON has line ends only between its tokens.
fn on_one_line(json: &Bytes) -> Bytes {
    match json.contains(&b'\n') {
        true => json.iter().copied().filter(|byte| !b"\r\n".contains(byte)).collect(),
        false => json.clone(),
    }
}

/// Prints the results in the format of the input.
pub(super) fn print_results(framing: Framing, results: &[Bytes]) -> Result<(), Failure> {
    match framing {
        Framing::Lines => results.iter().try_for_each(|result| print_bytes(&[&result[..], b"\n"].concat())),
        Framing::Array => print_bytes(&[b"[", &results.join(&b",\n"[..])[..], b"]\n"].concat()),
    }
}

/// A read that finds no value, or several, has not failed.
fn has_failed(answer: &[u8]) -> bool {
    #[derive(Deserialize)]
    struct Answered {
        error: Option<rondo_client::Problem>,
    }

    let problem = serde_json::from_slice(answer).ok().and_then(|line: Answered| line.error);
    problem.is_some_and(|problem| {
        !matches!(problem.name(), Some("no-such-key" | "no-such-field" | "deleted" | "siblings"))
    })
}
