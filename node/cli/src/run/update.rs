//! `rondo update`: replaces a value by what a program makes of it.

use std::ffi::OsString;
use std::io::{self, Read, Write};
use std::process::{Command, Stdio};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use clap::Args;
use http::{Method, StatusCode};
use serde_json::{Value, json};
use tokio::time::sleep;

use super::keys::{Entry, Keys, PATIENCE, backoff};
use crate::arguments::Target;
use crate::client::{Answer, Request};
use crate::failure::Failure;
use crate::object::name::{ObjectName, one_too_many};
use crate::output::{Output, print, print_json};
use crate::problem::successful;

/// Most runs of the filter.
const ATTEMPTS_MAX: usize = 100;
/// The highest `limits.value_bytes` that a node can have.
const VALUE_BYTES_MAX: usize = 32 << 20;

/// `rondo update`.
#[derive(Clone, Debug, Args)]
pub(crate) struct UpdateArgs {
    /// Bucket and key. Without a slash: only the bucket
    #[arg(value_name = "BUCKET/KEY")]
    first: String,
    /// The key, if the first argument is only the bucket
    #[arg(value_name = "KEY")]
    second: Option<String>,
    /// Store an empty value if the filter prints nothing
    #[arg(long)]
    allow_empty: bool,
    #[command(flatten)]
    target: Target,
    /// A program that reads the old value and prints the new one. It runs again after a concurrent write
    #[arg(last = true, required = true)]
    filter: Vec<OsString>,
}

pub(crate) async fn run(args: &UpdateArgs) -> Result<(), Failure> {
    let name = match ObjectName::parse(&args.first, args.second.as_deref())? {
        (name, None) => name,
        (_, Some(extra)) => return Err(one_too_many(extra, &args.first)),
    };
    let keys = Keys::new(&args.target.endpoint);
    for failures in 0..ATTEMPTS_MAX {
        let old = match keys.read(name).await? {
            Entry::None => None,
            Entry::One(old) => Some(old),
            Entry::Several(count) => {
                let why = format!("{name} has {count} values; `rondo get` shows how to resolve them");
                return Err(Failure::Conflict(why));
            }
        };
        let new = args.changed(name, old.as_ref().map(|old| old.body.clone()))?;
        let request = Request::new(Method::POST, "/v1/batch").body(line(name, old.as_ref(), &new).to_string());
        let (answer, maybe_applied) = keys.attempts(request, PATIENCE).await?;
        if answer.status != StatusCode::PRECONDITION_FAILED {
            let written: Value = successful(answer)?.json()?;
            // Without an ETag, the value has expired meanwhile and nothing was written.
            match (written["etag"].as_str(), args.target.output) {
                (None, _) => {}
                (Some(_), Output::Json) => return print_json(&written),
                (Some(etag), Output::Table) => return print(&format!("etag: {etag}")),
            }
        } else if maybe_applied {
            // Another attempt could make the change twice.
            return Err(Failure::Unavailable(format!("{name} has changed, perhaps by this update")));
        }
        sleep(backoff(failures)).await;
    }
    Err(Failure::Conflict(format!("{name} was written before each of {ATTEMPTS_MAX} attempts; nothing has changed")))
}

/// The line of a batch that replaces exactly the old value. No header could say when the new one expires.
fn line(name: ObjectName<'_>, old: Option<&Answer>, new: &[u8]) -> Value {
    let mut line = json!({"op": "put", "bucket": name.bucket, "key": name.key, "base64": STANDARD.encode(new)});
    let Some(old) = old else {
        line["if_none_match"] = json!("*");
        return line;
    };
    line["if_match"] = json!(old.header("ETag").unwrap_or_default().trim_start_matches("W/").trim_matches('"'));
    line["expires"] = json!(old.header("Rondo-Expires"));
    for (header, value) in &old.headers {
        let text = value.to_str().map_or_else(|_| json!({"base64": STANDARD.encode(value)}), |text| json!(text));
        match (header.as_str(), header.as_str().strip_prefix("rondo-meta-")) {
            ("content-type", _) => line["content_type"] = text,
            ("content-encoding", _) => line["content_encoding"] = text,
            (_, Some(name)) => line["meta"][name] = text,
            _ => {}
        }
    }
    line
}

impl UpdateArgs {
    fn changed(&self, name: ObjectName<'_>, input: Option<Bytes>) -> Result<Bytes, Failure> {
        let failed = |why| Failure::Failed(format!("{}: {why}; nothing has changed", self.filter[0].display()));
        let new = self.filtered(input.clone().unwrap_or_default()).map_err(|error| failed(error.to_string()))?;
        // A pipeline whose first program fails prints nothing, and still succeeds.
        match input {
            _ if !new.is_empty() || self.allow_empty => Ok(new.into()),
            None => Err(Failure::NotFound(format!("{name} has no value, and the filter has printed none"))),
            Some(_) => Err(failed("it has printed nothing, which needs --allow-empty".into())),
        }
    }

    fn filtered(&self, input: Bytes) -> io::Result<Vec<u8>> {
        let mut command = Command::new(&self.filter[0]);
        let mut child = command.args(&self.filter[1..]).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let (mut stdin, stdout) = child.stdin.take().zip(child.stdout.take()).expect("invariant: both are pipes");
        // The filter need not read all of it.
        std::thread::spawn(move || stdin.write_all(&input));
        let mut output = Vec::new();
        stdout.take(VALUE_BYTES_MAX as u64 + 1).read_to_end(&mut output)?;
        if output.len() > VALUE_BYTES_MAX {
            child.kill()?;
            return Err(io::Error::other("it prints more than the 32 MiB that a value can have at most"));
        }
        let status = child.wait()?;
        if status.success() { Ok(output) } else { Err(io::Error::other(status.to_string())) }
    }
}
