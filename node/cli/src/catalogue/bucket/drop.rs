//! `rondo bucket drop`: deletes the keys of a bucket.

use clap::Args;
use http::Method;
use rondo_client::{Lines, Problem, Request, encoded};
use rondo_text::counted;
use serde::Deserialize;
use serde_json::json;

use crate::arguments::Target;
use crate::connection::client::{for_streams, in_short, next_line};
use crate::terminal::confirmation::agrees;
use crate::terminal::failure::Failure;
use crate::terminal::output::{Output, print, print_json};
use crate::terminal::progress::Progress;

/// `rondo bucket drop`.
#[derive(Clone, Debug, Args)]
pub(crate) struct DropArgs {
    /// Bucket name
    bucket: String,
    /// Delete only keys with this prefix. A strict bucket rejects an empty prefix
    #[arg(long)]
    prefix: Option<String>,
    /// Delete all keys. This is the default without --prefix
    #[arg(long, conflicts_with = "prefix")]
    all: bool,
    /// Delete only keys that sort after this key
    #[arg(long, value_name = "KEY")]
    after: Option<String>,
    /// Delete only keys that sort before this key
    #[arg(long, value_name = "KEY")]
    end: Option<String>,
    /// Replicas of each partition that must list their keys [default: at least a majority; within a group, a majority
    /// is preferred but not required]
    #[arg(long)]
    r: Option<String>,
    /// strict: only a partition's own replicas count; sloppy: within a group, fallback nodes stand in for unreachable
    /// replicas
    #[arg(long, value_name = "KIND")]
    quorum: Option<String>,
    /// Do not ask for confirmation. Required without a terminal
    #[arg(long)]
    yes: bool,
    /// Replicas that must acknowledge each delete [default: the bucket's W]
    #[arg(long)]
    w: Option<String>,
    #[command(flatten)]
    target: Target,
}

/// A line of the response. Only the last one has `end`, or an error.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Line {
    end: bool,
    deleted: u64,
    error: Option<Problem>,
}

pub(super) async fn run(args: &DropArgs) -> Result<(), Failure> {
    let what = described(args);
    let is_agreed = args.yes || agrees(&format!("This permanently deletes {what}. Type \"yes\" to continue:"))?;
    if !is_agreed {
        return Err(Failure::Failed(format!("nothing was deleted; --yes deletes {what}")));
    }
    let mut lines = open(args).await?;
    let mut progress = Progress::new(None, "keys deleted");
    let deleted = follow(&mut lines, &mut progress).await;
    progress.finish();
    let deleted = deleted?;
    let prefix = args.prefix.as_deref().unwrap_or_default();
    match args.target.output {
        Output::Table => print(&counted(deleted, "key deleted", "keys deleted")),
        Output::Json => print_json(&json!({"bucket": args.bucket, "prefix": prefix, "deleted": deleted})),
    }
}

async fn open(args: &DropArgs) -> Result<Lines, Failure> {
    let client = for_streams(&args.target.endpoint)?;
    match client.open_once(&request(args)).await {
        // Nodes before release 0.5.0 know only the empty prefix.
        Err(error) if error.problem().is_some_and(|problem| problem.parameter.as_deref() == Some("all")) => {
            Ok(client.open_once(&request(&DropArgs { prefix: Some(String::new()), ..args.clone() })).await?)
        }
        opened => Ok(opened?),
    }
}

/// Reads the response to its end. Returns the number of deleted keys.
async fn follow(lines: &mut Lines, progress: &mut Progress) -> Result<u64, Failure> {
    let mut deleted = 0;
    let stopped = |deleted, why: &str| {
        format!(
            "stopped after {deleted} deleted: {why}\nrun the command again to delete the rest",
            deleted = counted(deleted, "key was", "keys were")
        )
    };
    loop {
        let text = match next_line(lines).await {
            Ok(Some(text)) => text,
            Ok(None) => return Err(Failure::Failed(stopped(deleted, "the response was cut off"))),
            Err(failure) => return Err(Failure::Failed(stopped(deleted, failure.message()))),
        };
        let misread = |e| Failure::Failed(format!("the node's response has an unexpected format: {e}"));
        let line: Line = serde_json::from_slice(&text).map_err(misread)?;
        if let Some(problem) = line.error {
            return Err(Failure::of_status(problem.status, stopped(deleted, &in_short(&problem))));
        }
        deleted = line.deleted;
        progress.set(deleted, None);
        if line.end {
            return Ok(deleted);
        }
    }
}

fn described(args: &DropArgs) -> String {
    let keys = match args.prefix.as_deref().unwrap_or_default() {
        "" => format!("all keys in the bucket {}", args.bucket),
        prefix => format!("the keys in the bucket {} that start with {prefix:?}", args.bucket),
    };
    let bounds = [("after", &args.after), ("before", &args.end)];
    keys + &String::from_iter(bounds.iter().filter_map(|(word, key)| Some(format!(" {word} {:?}", key.as_ref()?))))
}

fn request(args: &DropArgs) -> Request {
    Request::new(Method::DELETE, format!("/v1/kv/{}", encoded(&args.bucket)))
        .query("prefix", args.prefix.as_deref())
        .flag("all", args.prefix.is_none())
        .query("after", args.after.as_deref())
        .query("end", args.end.as_deref())
        .optional("Rondo-R", args.r.as_deref())
        .optional("Rondo-W", args.w.as_deref())
        .optional("Rondo-Quorum", args.quorum.as_deref())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::arguments::{Arguments, BucketCommand, Command};
    use clap::Parser;

    fn parsed(line: &str) -> DropArgs {
        let Command::Bucket(BucketCommand::Drop(args)) = Arguments::parse_from(line.split(' ')).command else {
            panic!("bucket drop")
        };
        args
    }

    #[test]
    fn an_absent_prefix_means_all_keys() {
        let args = parsed("rondo bucket drop b --yes");
        assert_eq!(
            (request(&args).path, described(&args)),
            ("/v1/kv/b?all=true".into(), "all keys in the bucket b".into())
        );
        let args = parsed("rondo bucket drop b --prefix a/é&");
        assert_eq!(request(&args).path, "/v1/kv/b?prefix=a%2F%C3%A9%26");
        assert_eq!(described(&args), "the keys in the bucket b that start with \"a/é&\"");
    }
}
