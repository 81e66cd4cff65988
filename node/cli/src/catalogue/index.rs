//! `rondo index ls | add | drop`: the indexes of a bucket, one at a time.

use clap::{Args, Subcommand};
use http::{Method, StatusCode};
use rondo_api::indexes::{DROPPED_HEADER, Index, IndexList};
use rondo_client::{Answer, Request, encoded};
use serde_json::{Value, json};

use crate::arguments::Target;
use crate::connection::client::{PATIENCE, call, fetch};
use crate::terminal::failure::Failure;
use crate::terminal::output::{Output, print, print_json, table};

/// `rondo index`.
#[derive(Debug, Subcommand)]
pub(crate) enum IndexCommand {
    /// List the indexes of a bucket
    Ls {
        /// Bucket name
        bucket: String,
        #[command(flatten)]
        target: Target,
    },
    /// Add an index without changing the others
    Add(AddArgs),
    /// Drop an index
    Drop(Named),
}

#[derive(Debug, Args)]
pub(crate) struct Named {
    /// Bucket name
    bucket: String,
    /// Index name
    name: String,
    #[command(flatten)]
    target: Target,
}

#[derive(Debug, Args)]
pub(crate) struct AddArgs {
    #[command(flatten)]
    index: Named,
    /// One to three JSON Pointers, such as /status /due. In a grouped bucket, the word group may come first
    #[arg(required = true, value_name = "FIELD")]
    fields: Vec<String>,
    /// Compare strings case-insensitively
    #[arg(long)]
    ignore_case: bool,
    /// Do not index keys that are missing the second or third field
    #[arg(long)]
    skip_missing: bool,
    /// Do not follow the pointers into arrays
    #[arg(long)]
    no_arrays: bool,
    /// Replace an existing index that has the same name but a different definition
    #[arg(long)]
    replace: bool,
}

pub(crate) async fn run(command: &IndexCommand) -> Result<(), Failure> {
    match command {
        IndexCommand::Ls { bucket, target } => ls(bucket, target).await,
        IndexCommand::Add(args) => add(args).await,
        IndexCommand::Drop(index) => index.report("dropped", &index.send(index.request(Method::DELETE)).await?),
    }
}

/// The indexes that a change of a bucket has dropped or redefined.
pub(crate) fn dropped_by(answer: &Answer) -> Vec<String> {
    answer
        .header(DROPPED_HEADER)
        .into_iter()
        .flat_map(|names| names.split(','))
        .map(|name| name.trim().into())
        .collect()
}

async fn ls(bucket: &str, target: &Target) -> Result<(), Failure> {
    let answer = fetch(&target.endpoint, &format!("/v1/buckets/{}/indexes", encoded(bucket))).await?;
    if target.output == Output::Json {
        return print_json(&answer.json::<Value>()?);
    }
    let row = |index: &Index| vec![index.name.clone(), fields(index), options(index)];
    let rows = Vec::from_iter(answer.json::<IndexList>()?.indexes.iter().map(row));
    print(&table(&["index", "fields", "options"], &rows))
}

async fn add(args: &AddArgs) -> Result<(), Failure> {
    let AddArgs { index, fields, ignore_case, skip_missing, no_arrays, replace } = args;
    let definition = json!({"fields": fields, "keep_missing": !skip_missing, "ignore_case": ignore_case, "through_arrays": !no_arrays});
    let request = index.request(Method::PUT).flag("replace", *replace).header("Content-Type", "application/json");
    let answer = index.send(request.body(definition.to_string())).await?;
    let outcome = match answer.status {
        StatusCode::CREATED => "added",
        _ if dropped_by(&answer).is_empty() => "unchanged",
        _ => "replaced",
    };
    index.report(outcome, &answer)
}

impl Named {
    fn request(&self, method: Method) -> Request {
        Request::new(method, format!("/v1/buckets/{}/indexes/{}", encoded(&self.bucket), encoded(&self.name)))
    }

    async fn send(&self, request: Request) -> Result<Answer, Failure> {
        Ok(call(&self.target.endpoint, request, PATIENCE).await?.successful()?)
    }

    fn report(&self, outcome: &str, answer: &Answer) -> Result<(), Failure> {
        if self.target.output == Output::Json {
            return print_json(&answer.json::<Value>()?);
        }
        let index: Index = answer.json()?;
        print(&format!("index {}: {outcome} ({}; options: {})", index.name, fields(&index), options(&index)))
    }
}

fn fields(index: &Index) -> String {
    Vec::from_iter(index.fields.iter().map(|field| if field.is_empty() { "\"\"" } else { field.as_str() })).join(" ")
}

fn options(index: &Index) -> String {
    let all = [
        ("keep_missing", index.keep_missing),
        ("ignore_case", index.ignore_case),
        ("through_arrays", index.through_arrays),
    ];
    let names = Vec::from_iter(all.into_iter().filter_map(|(name, is_on)| is_on.then_some(name)));
    if names.is_empty() { "-".into() } else { names.join(" ") }
}
