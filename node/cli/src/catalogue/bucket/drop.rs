//! `rondo bucket drop`: deletes the keys of a bucket, or a range of them.
//!
//! A node does the deleting, and streams its progress as JSON lines.

use clap::Args;
use http::Method;
use rondo_client::{Lines, Problem, Request, encoded};
use rondo_text::counted;
use serde::Deserialize;
use serde_json::json;

use crate::arguments::Target;
use crate::connection::client::{describe_problem, for_streams, next_line};
use crate::terminal::confirmation::confirm;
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

    /// The number of keys deleted so far.
    deleted: u64,

    error: Option<Problem>,
}

pub(super) async fn run(args: &DropArgs) -> Result<(), Failure> {
    let what = describe_keys(args);
    if !args.yes && !confirm(&format!("This permanently deletes {what}. Type \"yes\" to continue:"))? {
        return Err(Failure::Failed(format!("nothing was deleted; --yes deletes {what}")));
    }

    let mut lines = start_deleting(args).await?;

    let mut progress = Progress::new(None, "keys deleted");
    let result = follow_progress(&mut lines, &mut progress).await;
    progress.finish();
    let deleted = result?;

    let prefix = args.prefix.as_deref().unwrap_or_default();
    match args.target.output {
        Output::Table => print(&counted(deleted, "key deleted", "keys deleted")),
        Output::Json => print_json(&json!({"bucket": args.bucket, "prefix": prefix, "deleted": deleted})),
    }
}

async fn start_deleting(args: &DropArgs) -> Result<Lines, Failure> {
    let client = for_streams(&args.target.endpoint)?;

    let error = match client.open_once(&request(args)).await {
        Ok(lines) => return Ok(lines),
        Err(error) => error,
    };

    // Nodes before release 0.5.0 refuse the parameter `all`. They delete all keys for an empty prefix.
    let refuses_all = error.problem().is_some_and(|problem| problem.parameter.as_deref() == Some("all"));
    if refuses_all {
        let with_empty_prefix = DropArgs { prefix: Some(String::new()), ..args.clone() };
        return Ok(client.open_once(&request(&with_empty_prefix)).await?);
    }

    Err(error.into())
}

/// Reads the response to its end. Returns the number of deleted keys.
async fn follow_progress(lines: &mut Lines, progress: &mut Progress) -> Result<u64, Failure> {
    let mut deleted = 0;

    loop {
        let text = match next_line(lines).await {
            Ok(Some(text)) => text,
            Ok(None) => return Err(Failure::Failed(stopped_message(deleted, "the response was cut off"))),
            Err(failure) => return Err(Failure::Failed(stopped_message(deleted, failure.message()))),
        };
        let line: Line = serde_json::from_slice(&text)
            .map_err(|e| Failure::Failed(format!("the node's response has an unexpected format: {e}")))?;

        if let Some(problem) = line.error {
            let message = stopped_message(deleted, &describe_problem(&problem));
            return Err(Failure::of_status(problem.status, message));
        }

        deleted = line.deleted;
        progress.set(deleted, None);

        if line.end {
            return Ok(deleted);
        }
    }
}

fn stopped_message(deleted: u64, why: &str) -> String {
    let deleted = counted(deleted, "key was", "keys were");
    format!("stopped after {deleted} deleted: {why}\nrun the command again to delete the rest")
}

/// Describes the keys that the command deletes.
fn describe_keys(args: &DropArgs) -> String {
    let mut description = match args.prefix.as_deref().unwrap_or_default() {
        "" => format!("all keys in the bucket {}", args.bucket),
        prefix => format!("the keys in the bucket {} that start with {prefix:?}", args.bucket),
    };

    if let Some(key) = &args.after {
        description += &format!(" after {key:?}");
    }
    if let Some(key) = &args.end {
        description += &format!(" before {key:?}");
    }

    description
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
            (request(&args).path, describe_keys(&args)),
            ("/v1/kv/b?all=true".into(), "all keys in the bucket b".into())
        );
        let args = parsed("rondo bucket drop b --prefix a/é&");
        assert_eq!(request(&args).path, "/v1/kv/b?prefix=a%2F%C3%A9%26");
        assert_eq!(describe_keys(&args), "the keys in the bucket b that start with \"a/é&\"");
    }
}
