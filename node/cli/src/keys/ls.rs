//! `rondo ls`: prints the keys of a bucket as they arrive, or counts them.
//!
//! A node streams the listing as JSON lines: one for each key, and a last one that reports the end or an error. With
//! `--index`, the listing is a query of a secondary index.

use std::io::{IsTerminal, stdout};
use std::time::Duration;

use clap::Args;
use rondo_api::listing::Count;
use rondo_client::{Lines, Problem, Request, encoded};
use rondo_text::{counted, printable, printable_lines};
use serde::Deserialize;
use serde_json::value::RawValue;

use crate::arguments::Target;
use crate::connection::client::{describe_problem, for_queries, for_streams, next_line};
use crate::keys::object::name::{not_empty, one_too_many};
use crate::keys::query::QueryArgs;
use crate::terminal::failure::Failure;
use crate::terminal::output::{Output, print, print_bytes, print_json, say};

/// The output is buffered up to this size. It is also written before waiting for more lines.
const BUFFER_BYTES: usize = 32 << 10;

/// The highest `limit` of a request. For a higher `--limit`, the command itself stops after enough keys.
const LIMIT_MAX: u64 = 10_000;

/// `rondo ls`.
#[derive(Clone, Debug, Args)]
pub(crate) struct LsArgs {
    /// Bucket name. BUCKET/PREFIX is the same as BUCKET PREFIX
    bucket: String,

    /// List only keys with this prefix
    prefix: Option<String>,

    /// Same as the PREFIX argument. With --index, it applies to the first field that --eq does not cover
    #[arg(long = "prefix", value_name = "TEXT", conflicts_with = "prefix")]
    named_prefix: Option<String>,

    #[command(flatten)]
    query: QueryArgs,

    /// Group keys into folders at this delimiter, such as /, where it occurs after the prefix
    #[arg(long, value_name = "TEXT")]
    delimiter: Option<String>,

    /// Start after this key
    #[arg(long, value_name = "KEY")]
    after: Option<String>,

    /// Stop before this key
    #[arg(long, value_name = "KEY")]
    end: Option<String>,

    /// List keys in reverse order
    #[arg(long)]
    reverse: bool,

    /// List only keys with siblings (concurrent versions)
    #[arg(long)]
    siblings: bool,

    /// Print each key with its values, ETag and context, as a line of JSON that `rondo load` accepts
    #[arg(long)]
    values: bool,

    /// With --values, print multi-line JSON values as single-line JSON instead of as exact strings
    #[arg(long, requires = "values")]
    readable: bool,

    /// Print only the number of keys and folders
    #[arg(long, conflicts_with_all = ["values", "watch_id"])]
    count: bool,

    /// Print an id to stderr from which `rondo watch --after` can continue without missing a change
    #[arg(long, conflicts_with = "limit")]
    watch_id: bool,

    /// Maximum number of keys to list
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u64).range(1..))]
    limit: Option<u64>,

    /// Replicas of each partition that must respond: a number, one, quorum, all, local-quorum or strong
    #[arg(long)]
    r: Option<String>,

    /// strict: only a partition's own replicas count; sloppy: within a group, fallback nodes stand in for unreachable
    /// replicas
    #[arg(long, value_name = "KIND")]
    quorum: Option<String>,

    /// Timeout for each part of the listing, such as 250ms or 2s. A query also waits this long for an index that is
    /// being built
    #[arg(long, value_name = "DURATION")]
    timeout: Option<String>,

    #[command(flatten)]
    target: Target,
}

impl LsArgs {
    /// Returns `--timeout`, if it is valid. The node rejects an invalid one.
    fn parsed_timeout(&self) -> Option<Duration> {
        self.timeout.as_deref().and_then(rondo_text::duration)
    }
}

/// What is printed of each key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Format {
    /// The line of the response.
    Json,

    /// A row of a table with a header, for a terminal.
    Table,

    /// Only the key, so that a script can read or count the lines.
    Keys,

    /// Nothing, because the keys are only counted.
    Nothing,
}

/// A line of the stream: a key, a folder, the end, or an error.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Line {
    key: String,

    /// With `--delimiter`, a prefix that stands for all keys that begin with it.
    folder: Option<String>,

    /// The number of siblings, or with `--values` a list of them.
    siblings: Option<Box<RawValue>>,

    bytes: u64,
    modified: String,

    /// Whether this is the last line of a complete listing.
    end: bool,

    /// On the last line of a query, false if keys that changed meanwhile may be missing or repeated.
    exact: Option<bool>,

    error: Option<Problem>,
}

pub(crate) async fn run(args: &LsArgs) -> Result<(), Failure> {
    if args.count {
        return print_count(args).await;
    }

    let format = match args.target.output {
        Output::Json => Format::Json,
        Output::Table if args.values => Format::Json,
        Output::Table if stdout().is_terminal() => Format::Table,
        Output::Table => Format::Keys,
    };

    let mut lines = open_stream(args).await?;
    let mut buffer = String::new();
    if format == Format::Table {
        buffer.push_str(&row("BYTES", "SIBLINGS", "MODIFIED", "KEY"));
    }

    // The keys that have arrived are printed even if the listing then fails.
    let result = print_keys(args.limit, format, &mut lines, &mut buffer).await;
    print_bytes(buffer.as_bytes())?;

    // The warning comes last, so that a long listing does not push it off the screen.
    warn_of_skipped(args, lines.skipped());

    result?;
    Ok(())
}

fn warn_of_skipped(args: &LsArgs, skipped: usize) {
    // An index leaves out keys that exceed one of its limits. `--skipped` lists those keys, so it needs no warning.
    if skipped > 0 && !args.query.skipped {
        say(&format!("keys that exceed an index limit may be missing: {skipped}; --skipped lists them"));
    }
}

async fn print_count(args: &LsArgs) -> Result<(), Failure> {
    let total = if args.query.index.is_some() { count_query_matches(args).await? } else { count_keys(args).await? };

    match args.target.output {
        Output::Json => print_json(&serde_json::json!({ "count": total })),
        Output::Table => print(&total.to_string()),
    }
}

/// Counts the matches of a query in a single stream. With one request per page, a key whose indexed field changes
/// between two requests could be missed or counted twice.
async fn count_query_matches(args: &LsArgs) -> Result<u64, Failure> {
    let mut lines = open_stream(args).await?;
    let total = print_keys(args.limit, Format::Nothing, &mut lines, &mut String::new()).await?;

    warn_of_skipped(args, lines.skipped());
    Ok(total)
}

/// Lets a node count the keys page by page, so that no request takes long however many keys there are.
async fn count_keys(args: &LsArgs) -> Result<u64, Failure> {
    let client = for_queries(&args.target.endpoint, args.parsed_timeout())?;

    let mut page_args = args.clone();
    let mut total = 0_u64;
    let mut cursor: Option<String> = None;

    loop {
        page_args.limit = match args.limit {
            Some(limit) => Some(LIMIT_MAX.min(limit - total)),
            None => Some(LIMIT_MAX),
        };

        let request = request(&page_args)?.flag("count", true).query("cursor", cursor.as_deref());
        let response = client.send(&request).await?.successful()?;
        let Count { count, next, .. } = response.json()?;
        total += count;

        let has_reached_limit = args.limit.is_some_and(|limit| total >= limit);
        if next.is_none() || has_reached_limit {
            return Ok(total);
        }

        // From the second page on, the cursor takes the place of `--after`.
        page_args.after = None;
        cursor = next;
    }
}

async fn open_stream(args: &LsArgs) -> Result<Lines, Failure> {
    let endpoints = &args.target.endpoint;
    let request = request(args)?;

    if args.query.index.is_none() {
        return Ok(for_streams(endpoints)?.open_once(&request).await?);
    }

    // A query is retried while its index is being built.
    Ok(for_queries(endpoints, args.parsed_timeout())?.open(&request).await?)
}

/// Prints the stream up to `limit`, and returns the number of keys and folders. The caller prints what remains in
/// `buffer`.
async fn print_keys(
    limit: Option<u64>,
    format: Format,
    lines: &mut Lines,
    buffer: &mut String,
) -> Result<u64, Failure> {
    let mut count = 0;

    while limit.is_none_or(|limit| count < limit) {
        if buffer.len() >= BUFFER_BYTES || !lines.has_next() {
            print_bytes(buffer.as_bytes())?;
            buffer.clear();
        }

        let Some(text) = next_line(lines).await? else {
            let count = counted(count, "key", "keys");
            return Err(Failure::Failed(format!("the listing was cut off after {count}")));
        };
        let line: Line = serde_json::from_slice(&text)
            .map_err(|e| Failure::Failed(format!("the node's response has an unexpected format: {e}")))?;

        if let Some(problem) = line.error {
            let count = counted(count, "key", "keys");
            let message = format!("the listing failed after {count}: {}", describe_problem(&problem));
            return Err(Failure::of_status(problem.status, message));
        }
        if line.end {
            report_end(&line, lines);
            return Ok(count);
        }

        match format {
            Format::Json => {
                buffer.push_str(&printable_lines(&String::from_utf8_lossy(&text)));
                buffer.push('\n');
            }
            Format::Table => buffer.push_str(&line.row()),
            Format::Keys => {
                buffer.push_str(&printable(line.folder.as_ref().unwrap_or(&line.key)));
                buffer.push('\n');
            }
            Format::Nothing => {}
        }
        count += 1;
    }

    Ok(count)
}

/// Prints the notes on a complete listing to stderr.
fn report_end(last_line: &Line, lines: &Lines) {
    if let Some(id) = lines.watch_id() {
        say(&format!("watch-id: {id}"));
    }

    if last_line.exact == Some(false) {
        say("keys whose indexed fields changed during this long query may be missing or repeated");
    }
}

fn request(args: &LsArgs) -> Result<Request, Failure> {
    let (bucket, prefix) = bucket_and_prefix(args)?;
    let prefix = prefix.filter(|prefix| !prefix.is_empty());
    let limit = args.limit.filter(|limit| *limit <= LIMIT_MAX).map(|limit| limit.to_string());

    let prefer = match (args.values, args.readable) {
        (false, _) => None,
        (true, false) => Some("versions"),
        (true, true) => Some("versions, readable"),
    };

    let request = Request::get(format!("/v1/kv/{}", encoded(bucket)));
    let request = args.query.add_to(request);

    Ok(request
        .query("prefix", prefix)
        .query("limit", limit.as_deref())
        .query("delimiter", args.delimiter.as_deref())
        .query("after", args.after.as_deref())
        .query("end", args.end.as_deref())
        .flag("reverse", args.reverse)
        .flag("siblings", args.siblings)
        .flag("values", args.values)
        .flag("watch", args.watch_id)
        .header("Accept", "application/x-ndjson")
        .optional("Prefer", prefer)
        .optional("Rondo-R", args.r.as_deref())
        .optional("Rondo-Quorum", args.quorum.as_deref())
        .optional("Rondo-Timeout", args.timeout.as_deref()))
}

/// Returns the bucket and the prefix. They can be one argument, `BUCKET/PREFIX`, like `BUCKET/KEY` in other commands.
fn bucket_and_prefix(args: &LsArgs) -> Result<(&str, Option<&str>), Failure> {
    let separate_prefix = args.prefix.as_deref().or(args.named_prefix.as_deref());

    let Some((bucket, prefix)) = args.bucket.split_once('/') else {
        return Ok((not_empty("bucket", &args.bucket)?, separate_prefix));
    };
    if let Some(extra) = separate_prefix {
        return Err(one_too_many(extra, &args.bucket));
    }

    Ok((not_empty("bucket", bucket)?, Some(prefix)))
}

impl Line {
    fn row(&self) -> String {
        if let Some(folder) = &self.folder {
            return row("-", "-", "-", &printable(folder));
        }

        let siblings = self.siblings.as_deref().map_or("0", RawValue::get);
        row(&self.bytes.to_string(), siblings, &self.modified, &printable(&self.key))
    }
}

/// Formats a row of the table. The key is the last column, because its width varies.
fn row(bytes: &str, siblings: &str, modified: &str, key: &str) -> String {
    format!("{bytes:>10}  {siblings:>8}  {modified:<27}  {key}\n")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::arguments::{Arguments, Command};
    use clap::Parser;

    fn asked(line: &str) -> Result<String, Failure> {
        let Command::Ls(args) = Arguments::parse_from(line.split(' ')).command else { panic!("ls") };
        request(&args).map(|request| request.path)
    }

    #[test]
    fn what_is_asked_for_is_in_the_path() {
        let path = |line: &str| asked(line).unwrap();
        assert_eq!(path("rondo ls b"), "/v1/kv/b");
        assert_eq!(path("rondo ls b a/é& --limit 5"), "/v1/kv/b?prefix=a%2F%C3%A9%26&limit=5");
        assert_eq!(path("rondo ls b --limit 10001"), "/v1/kv/b", "above the limit of a request");
    }

    #[test]
    fn a_prefix_may_follow_the_bucket_like_a_key() {
        assert_eq!(asked("rondo ls b/a/c").unwrap(), "/v1/kv/b?prefix=a%2Fc");
        assert_eq!(asked("rondo ls b/").unwrap(), "/v1/kv/b");
        for bad in ["rondo ls b/a c", "rondo ls /a", "rondo ls "] {
            assert!(matches!(asked(bad), Err(Failure::Usage(_))), "{bad:?}");
        }
    }

    #[test]
    fn a_key_stays_on_its_line() {
        assert_eq!(printable("a\nb\u{1b}[2Jé"), "a\\nb\\u{1b}[2Jé");
        let line = Line { key: "a\nb".into(), modified: "2026-01-31T12:00:00Z".into(), ..Line::default() };
        assert!(line.row().ends_with("  a\\nb\n") && line.row().lines().count() == 1);
    }
}
