//! `rondo batch`: sends many operations with `POST /v1/batch`, and prints the result of each.
//!
//! An operation is called a *line*. The input is either JSON lines or one JSON array, which is its *framing*. The
//! results are printed in the same framing. `rondo transaction` shares the reading and the printing.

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

// The input is limited, because all lines and their results are held in memory.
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
    let (framing, lines) = read_lines(&args.file)?;

    let client = for_batches(&args.target.endpoint)?;
    let results = match args.idempotency.key() {
        Some(key) => client.batch_raw_with_key(key, lines).await?,
        None => client.batch_raw(lines).await?,
    };

    // Failed lines take precedence over an error in printing. A closed pipe would otherwise turn them into exit code 0.
    let printed = print_results(framing, &results);

    let failed = results.iter().filter(|result| has_failed(result)).count();
    if failed > 0 {
        let lines = counted(results.len(), "line", "lines");
        let verb = agreeing(failed, "has", "have");
        return Err(Failure::Failed(format!("{failed} of {lines} {verb} failed")));
    }

    printed
}

/// Reads and checks the lines of a file, or of stdin for `-`.
pub(super) fn read_lines(path: &Path) -> Result<(Framing, Vec<BatchLine>), Failure> {
    let unreadable = |e| Failure::Failed(format!("{}: the lines cannot be read: {e}", path.display()));
    let text = read_text(path).map_err(unreadable)?;

    parse_lines(&text)
}

/// Reads at most one byte more than the limit, which is enough to tell that the input is too large.
fn read_text(path: &Path) -> io::Result<Bytes> {
    let source: Box<dyn Read> =
        if path.as_os_str() == "-" { Box::new(io::stdin()) } else { Box::new(File::open(path)?) };

    let mut text = Vec::new();
    rondo_text::Reader::new(source).take(BYTES_MAX + 1).read_to_end(&mut text)?;
    Ok(text.into())
}

fn parse_lines(text: &Bytes) -> Result<(Framing, Vec<BatchLine>), Failure> {
    if text.len() as u64 > BYTES_MAX {
        return Err(too_large());
    }

    let Operations { framing, texts } = Operations::split(text, LINES_MAX).map_err(|error| match error {
        FramingError::TooMany(_) => too_large(),
        FramingError::Syntax(_) => Failure::Failed(format!("the input {error}; nothing was done")),
    })?;

    let mut lines = Vec::new();
    for operation in &texts {
        match BatchLine::raw(without_line_breaks(operation)).checked() {
            Ok(line) => lines.push(line),
            Err(error) => {
                let number = line_number(text, operation);
                return Err(Failure::Failed(format!("line {}: {error}; nothing was done", number)));
            }
        }
    }

    Ok((framing, lines))
}

fn too_large() -> Failure {
    let limits = format!("a batch is limited to {LINES_MAX} lines and {} MiB", BYTES_MAX >> 20);
    Failure::Failed(format!("{limits}; nothing was done. `rondo load` stores files of any size"))
}

/// Returns the number of the line, counted from 1, on which `part` begins. `part` must be a slice of `text`.
fn line_number(text: &[u8], part: &[u8]) -> usize {
    let offset = part.as_ptr().addr() - text.as_ptr().addr();
    text[..offset].split(|&byte| byte == b'\n').count()
}

/// Puts JSON on one line. That changes no value, because valid JSON has line breaks only between its tokens.
fn without_line_breaks(json: &Bytes) -> Bytes {
    if !json.contains(&b'\n') {
        return json.clone();
    }

    json.iter().copied().filter(|byte| !b"\r\n".contains(byte)).collect()
}

/// Prints the results in the framing of the input.
pub(super) fn print_results(framing: Framing, results: &[Bytes]) -> Result<(), Failure> {
    match framing {
        Framing::Lines => {
            for result in results {
                print_bytes(&[&result[..], b"\n"].concat())?;
            }
            Ok(())
        }
        Framing::Array => {
            let items = results.join(&b",\n"[..]);
            print_bytes(&[b"[", &items[..], b"]\n"].concat())
        }
    }
}

fn has_failed(result: &[u8]) -> bool {
    #[derive(Deserialize)]
    struct LineResult {
        error: Option<rondo_client::Problem>,
    }

    let Ok(LineResult { error: Some(problem) }) = serde_json::from_slice(result) else {
        return false;
    };

    // A read that finds no value, or finds siblings, has not failed.
    !matches!(problem.name(), Some("no-such-key" | "no-such-field" | "deleted" | "siblings"))
}
