//! `rondo batch`: carries out the lines of `POST /v1/batch`, and prints the answer to each.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use clap::Args;
use rondo_client::BatchLine;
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
    /// Lines such as {"op":"get","bucket":"fruit","key":"fig"}. "-" stands for stdin
    #[arg(default_value = "-")]
    file: PathBuf,
    #[command(flatten)]
    idempotency: Idempotency,
    #[command(flatten)]
    target: Target,
}

pub(crate) async fn run(args: &BatchArgs) -> Result<(), Failure> {
    let lines = lines_in(&args.file)?;
    let client = for_batches(&args.target.endpoint)?;
    let answers = match args.idempotency.key() {
        Some(key) => client.batch_raw_with_key(key, lines).await?,
        None => client.batch_raw(lines).await?,
    };
    let printed = answers.iter().try_for_each(|answer| print_bytes(&[&answer[..], b"\n"].concat()));
    match answers.iter().filter(|answer| has_failed(answer)).count() {
        0 => printed,
        failed => {
            let (lines, verb) = (counted(answers.len(), "line", "lines"), agreeing(failed, "has", "have"));
            Err(Failure::Failed(format!("{failed} of {lines} {verb} failed")))
        }
    }
}

/// Reads the lines of a file, or of stdin for `-`.
pub(super) fn lines_in(path: &Path) -> Result<Vec<BatchLine>, Failure> {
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

fn lines(text: &Bytes) -> Result<Vec<BatchLine>, Failure> {
    let lines = (1..).zip(text.split(|&byte| byte == b'\n')).filter(|(_, line)| !line.trim_ascii().is_empty());
    if text.len() as u64 > BYTES_MAX || lines.clone().count() > LINES_MAX {
        let limits = format!("a batch has at most {LINES_MAX} lines and {} MiB", BYTES_MAX >> 20);
        return Err(Failure::Failed(format!("{limits}; nothing was done. `rondo load` stores files of any size")));
    }
    let checked = |(number, line): (u64, _)| {
        let invalid = |error| Failure::Failed(format!("line {number}: {error}; nothing was done"));
        BatchLine::raw(text.slice_ref(line)).checked().map_err(invalid)
    };
    lines.map(checked).collect()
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
