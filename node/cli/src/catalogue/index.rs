//! `rondo index`: lists the secondary indexes of a bucket, and adds or drops one without changing the others.

use clap::{Args, Subcommand};
use http::{Method, StatusCode};
use rondo_api::indexes::{DROPPED_HEADER, Index, IndexList};
use rondo_client::{Answer, Request, encoded};
use serde_json::{Value, json};

use crate::arguments::Target;
use crate::connection::client::{ATTEMPT_TIMEOUT, call, fetch};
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
    Drop(IndexArgs),
}

#[derive(Debug, Args)]
pub(crate) struct IndexArgs {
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
    index: IndexArgs,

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
        IndexCommand::Drop(index) => {
            let response = index.send(index.request(Method::DELETE)).await?;
            index.print_result("dropped", &response)
        }
    }
}

/// Returns the names of the indexes that a change of a bucket has dropped or redefined, according to its response.
pub(crate) fn dropped_by(response: &Answer) -> Vec<String> {
    match response.header(DROPPED_HEADER) {
        Some(names) => names.split(',').map(|name| name.trim().into()).collect(),
        None => Vec::new(),
    }
}

async fn ls(bucket: &str, target: &Target) -> Result<(), Failure> {
    let path = format!("/v1/buckets/{}/indexes", encoded(bucket));
    let response = fetch(&target.endpoint, &path).await?;
    if target.output == Output::Json {
        return print_json(&response.json::<Value>()?);
    }

    let list: IndexList = response.json()?;
    let row = |index: &Index| vec![index.name.clone(), format_fields(index), format_options(index)];
    let rows: Vec<_> = list.indexes.iter().map(row).collect();

    print(&table(&["index", "fields", "options"], &rows))
}

async fn add(args: &AddArgs) -> Result<(), Failure> {
    let AddArgs { index, fields, ignore_case, skip_missing, no_arrays, replace } = args;

    let definition = json!({
        "fields": fields,
        "keep_missing": !skip_missing,
        "ignore_case": ignore_case,
        "through_arrays": !no_arrays,
    });
    let request = index
        .request(Method::PUT)
        .flag("replace", *replace)
        .header("Content-Type", "application/json")
        .body(definition.to_string());
    let response = index.send(request).await?;

    let outcome = if response.status == StatusCode::CREATED {
        "added"
    } else if dropped_by(&response).is_empty() {
        "unchanged"
    } else {
        "replaced"
    };
    index.print_result(outcome, &response)
}

impl IndexArgs {
    fn request(&self, method: Method) -> Request {
        Request::new(method, format!("/v1/buckets/{}/indexes/{}", encoded(&self.bucket), encoded(&self.name)))
    }

    async fn send(&self, request: Request) -> Result<Answer, Failure> {
        let response = call(&self.target.endpoint, request, ATTEMPT_TIMEOUT).await?;
        Ok(response.successful()?)
    }

    fn print_result(&self, outcome: &str, response: &Answer) -> Result<(), Failure> {
        if self.target.output == Output::Json {
            return print_json(&response.json::<Value>()?);
        }

        let index: Index = response.json()?;
        let fields = format_fields(&index);
        let options = format_options(&index);
        print(&format!("index {}: {outcome} ({}; options: {})", index.name, fields, options))
    }
}

/// Formats the JSON Pointers of an index. The empty pointer, which stands for the whole value, is shown in quotes.
fn format_fields(index: &Index) -> String {
    let fields: Vec<_> =
        index.fields.iter().map(|field| if field.is_empty() { "\"\"" } else { field.as_str() }).collect();
    fields.join(" ")
}

/// Formats the options of an index that are turned on.
fn format_options(index: &Index) -> String {
    let mut names = Vec::new();
    if index.keep_missing {
        names.push("keep_missing");
    }
    if index.ignore_case {
        names.push("ignore_case");
    }
    if index.through_arrays {
        names.push("through_arrays");
    }

    if names.is_empty() { "-".into() } else { names.join(" ") }
}
