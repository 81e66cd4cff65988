//! `rondo ls`: prints the keys of a bucket as they arrive.

use std::io::{IsTerminal, stdout};

use clap::Args;
use rondo_api::listing::Count;
use rondo_client::{Lines, Problem, Request, encoded};
use rondo_text::{counted, printable, printable_lines};
use serde::Deserialize;
use serde_json::value::RawValue;

use crate::arguments::Target;
use crate::connection::client::{for_queries, for_streams, in_short, next_line};
use crate::keys::object::name::{not_empty, one_too_many};
use crate::keys::query::QueryArgs;
use crate::terminal::failure::Failure;
use crate::terminal::output::{Output, print, print_bytes, print_json, say};

/// Size in bytes at which the output is written. It is also written before waiting for more lines.
const PIECE_BYTES: usize = 32 << 10;
/// Highest limit that a request can have. Above it, the command itself stops after enough keys.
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

/// A line of the stream: a key, the end, or an error.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Line {
    key: String,
    folder: Option<String>,
    /// Their number, or with `--values` a list of them.
    siblings: Option<Box<RawValue>>,
    bytes: u64,
    modified: String,
    end: bool,
    exact: Option<bool>,
    error: Option<Problem>,
}

pub(crate) async fn run(args: &LsArgs) -> Result<(), Failure> {
    let format = match args.target.output {
        Output::Json => Format::Json,
        Output::Table if args.values => Format::Json,
        Output::Table if stdout().is_terminal() => Format::Table,
        Output::Table => Format::Keys,
    };
    if args.count {
        return count(args).await;
    }
    let mut lines = open(args).await?;
    let mut out = String::new();
    if format == Format::Table {
        out.push_str(&row("BYTES", "SIBLINGS", "MODIFIED", "KEY"));
    }
    let listed = list(args.limit, format, &mut lines, &mut out).await;
    print_bytes(out.as_bytes())?;
    // It comes last, so that a long listing does not push it off the screen.
    warn_of_skipped(args, lines.skipped());
    listed.map(drop)
}

fn warn_of_skipped(args: &LsArgs, skipped: usize) {
    if skipped > 0 && !args.query.skipped {
        say(&format!("keys that exceed an index limit may be missing: {skipped}; --skipped lists them"));
    }
}

async fn count(args: &LsArgs) -> Result<(), Failure> {
    let total = if args.query.index.is_some() { count_hits(args).await? } else { count_keys(args).await? };
    match args.target.output {
        Output::Json => print_json(&serde_json::json!({ "count": total })),
        Output::Table => print(&total.to_string()),
    }
}

/// Counts the lines of one stream. Separate requests would miss or repeat the keys that move within the index meanwhile.
async fn count_hits(args: &LsArgs) -> Result<u64, Failure> {
    let mut lines = open(args).await?;
    let total = list(args.limit, Format::Nothing, &mut lines, &mut String::new()).await?;
    warn_of_skipped(args, lines.skipped());
    Ok(total)
}

/// Counts in parts, so that no request takes long however many keys there are.
async fn count_keys(args: &LsArgs) -> Result<u64, Failure> {
    let client = for_queries(&args.target.endpoint, args.timeout.as_deref().and_then(rondo_text::duration))?;
    let (mut part, mut total, mut cursor) = (args.clone(), 0_u64, None::<String>);
    loop {
        part.limit = Some(args.limit.map_or(LIMIT_MAX, |limit| LIMIT_MAX.min(limit - total)));
        let request = request(&part)?.flag("count", true).query("cursor", cursor.as_deref());
        let Count { count, next, .. } = client.send(&request).await?.successful()?.json()?;
        total += count;
        if next.is_none() || args.limit.is_some_and(|limit| total >= limit) {
            return Ok(total);
        }
        (part.after, cursor) = (None, next);
    }
}

async fn open(args: &LsArgs) -> Result<Lines, Failure> {
    let (endpoints, request) = (&args.target.endpoint, request(args)?);
    if args.query.index.is_none() {
        return Ok(for_streams(endpoints)?.open_once(&request).await?);
    }
    Ok(for_queries(endpoints, args.timeout.as_deref().and_then(rondo_text::duration))?.open(&request).await?)
}

/// Returns the number of keys and folders.
async fn list(limit: Option<u64>, format: Format, lines: &mut Lines, out: &mut String) -> Result<u64, Failure> {
    let mut count = 0;
    while limit.is_none_or(|limit| count < limit) {
        if out.len() >= PIECE_BYTES || !lines.has_next() {
            print_bytes(out.as_bytes())?;
            out.clear();
        }
        let Some(text) = next_line(lines).await? else {
            return Err(Failure::Failed(format!(
                "the listing was cut off after {count}",
                count = counted(count, "key", "keys")
            )));
        };
        let misread = |e| Failure::Failed(format!("the node's response has an unexpected format: {e}"));
        let line: Line = serde_json::from_slice(&text).map_err(misread)?;
        if let Some(problem) = line.error {
            let why = format!(
                "the listing failed after {count}: {}",
                in_short(&problem),
                count = counted(count, "key", "keys")
            );
            return Err(Failure::of_status(problem.status, why));
        }
        if line.end {
            lines.watch_id().inspect(|id| say(&format!("watch-id: {id}")));
            if line.exact == Some(false) {
                say("keys whose indexed fields changed during this long query may be missing or repeated");
            }
            return Ok(count);
        }
        match format {
            Format::Json => out.extend([&*printable_lines(&String::from_utf8_lossy(&text)), "\n"]),
            Format::Table => out.push_str(&line.row()),
            Format::Keys => out.extend([&*printable(line.folder.as_ref().unwrap_or(&line.key)), "\n"]),
            Format::Nothing => {}
        }
        count += 1;
    }
    Ok(count)
}

fn request(args: &LsArgs) -> Result<Request, Failure> {
    let (bucket, prefix) = scope(args)?;
    let limit = args.limit.filter(|limit| *limit <= LIMIT_MAX).map(|limit| limit.to_string());
    let parameters = [
        ("prefix", prefix.filter(|prefix| !prefix.is_empty())),
        ("limit", limit.as_deref()),
        ("delimiter", args.delimiter.as_deref()),
        ("after", args.after.as_deref()),
        ("end", args.end.as_deref()),
        ("reverse", args.reverse.then_some("true")),
        ("siblings", args.siblings.then_some("true")),
        ("values", args.values.then_some("true")),
        ("watch", args.watch_id.then_some("true")),
    ];
    let request = args.query.add_to(Request::get(format!("/v1/kv/{}", encoded(bucket))));
    Ok(parameters
        .into_iter()
        .fold(request, |request, (name, value)| request.query(name, value))
        .header("Accept", "application/x-ndjson")
        .optional("Prefer", args.values.then_some(if args.readable { "versions, readable" } else { "versions" }))
        .optional("Rondo-R", args.r.as_deref())
        .optional("Rondo-Quorum", args.quorum.as_deref())
        .optional("Rondo-Timeout", args.timeout.as_deref()))
}

/// Returns the bucket and the prefix. `BUCKET/PREFIX` is one argument, like `BUCKET/KEY` of the other commands.
fn scope(args: &LsArgs) -> Result<(&str, Option<&str>), Failure> {
    let (bucket, prefix) = match (args.bucket.split_once('/'), args.prefix.as_deref().or(args.named_prefix.as_deref()))
    {
        (None, prefix) => (&*args.bucket, prefix),
        (Some((bucket, prefix)), None) => (bucket, Some(prefix)),
        (Some(_), Some(extra)) => return Err(one_too_many(extra, &args.bucket)),
    };
    Ok((not_empty("bucket", bucket)?, prefix))
}

impl Line {
    fn row(&self) -> String {
        if let Some(folder) = &self.folder {
            return row("-", "-", "-", &printable(folder));
        }
        row(
            &self.bytes.to_string(),
            self.siblings.as_deref().map_or("0", RawValue::get),
            &self.modified,
            &printable(&self.key),
        )
    }
}

/// The key is the last column, because its width varies.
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
