//! `rondo update`: pipes a value through a program, the *filter*, and stores the output.
//!
//! The client library reads the key and writes the result conditionally. After a concurrent write, it runs the filter
//! again.

use std::ffi::OsString;
use std::io::{self, Read, Write};
use std::process::{Command, Stdio};

use bytes::Bytes;
use clap::Args;
use rondo_client::{Entry, Version};
use serde_json::json;

use crate::arguments::Target;
use crate::connection::client::for_keys;
use crate::keys::idempotency::Idempotency;
use crate::keys::object::name::{ObjectName, one_too_many};
use crate::terminal::failure::Failure;
use crate::terminal::output::{Output, print, print_json};

/// The highest `limits.value_bytes` that a node can have.
const VALUE_BYTES_MAX: usize = 32 << 20;

/// `rondo update`.
#[derive(Clone, Debug, Args)]
pub(crate) struct UpdateArgs {
    /// BUCKET/KEY, or just the bucket if there is no slash
    #[arg(value_name = "BUCKET/KEY")]
    first: String,

    /// The key, if the first argument is only the bucket
    #[arg(value_name = "KEY")]
    second: Option<String>,

    /// Store an empty value if the filter prints nothing
    #[arg(long)]
    allow_empty: bool,

    #[command(flatten)]
    idempotency: Idempotency,

    #[command(flatten)]
    target: Target,

    /// A program that reads the old value and prints the new one. It runs again after a concurrent write
    #[arg(last = true, required = true)]
    filter: Vec<OsString>,
}

pub(crate) async fn run(args: &UpdateArgs) -> Result<(), Failure> {
    let (name, extra) = ObjectName::parse(&args.first, args.second.as_deref())?;
    if let Some(extra) = extra {
        return Err(one_too_many(extra, &args.first));
    }

    // The library passes on only the message of an error from `change`. The failure is kept for its exit code.
    let mut filter_failure = None;
    let change = |old: &Entry| match args.new_value(name, old) {
        Ok(value) => Ok(value),
        Err(failure) => {
            let message = failure.message().into();
            filter_failure = Some(failure);
            Err(message)
        }
    };

    let client = for_keys(&args.target.endpoint)?;
    let result = match args.idempotency.key() {
        Some(key) => client.update_with_key(key, name.bucket, name.key, change).await,
        None => client.update(name.bucket, name.key, change).await,
    };
    let Version { etag, context } = match result {
        Ok(updated) => updated.version,
        Err(error) => return Err(filter_failure.unwrap_or_else(|| error.into())),
    };

    match args.target.output {
        Output::Json => print_json(
            &json!({"status": 204, "bucket": name.bucket, "key": name.key, "etag": etag, "context": context}),
        ),
        Output::Table => print(&format!("etag: {}", etag.unwrap_or_default())),
    }
}

impl UpdateArgs {
    /// Returns the filter's output for the current value. A key without a value gives the filter an empty input.
    fn new_value(&self, name: ObjectName<'_>, old: &Entry) -> Result<Bytes, Failure> {
        // `value` fails if the key has siblings.
        let Ok(old_value) = old.value() else {
            let message = format!("{name} has {} values; `rondo get` shows how to resolve them", old.values.len());
            return Err(Failure::Conflict(message));
        };

        let input = old_value.map(|value| value.data.clone()).unwrap_or_default();
        let output = self.run_filter(input).map_err(|error| self.filter_failure(&error.to_string()))?;
        if !output.is_empty() || self.allow_empty {
            return Ok(output.into());
        }

        // An empty output is refused: a pipeline whose first program fails prints nothing, and still succeeds.
        match old_value {
            None => Err(Failure::NotFound(format!("{name} has no value, and the filter printed nothing"))),
            Some(_) => Err(self.filter_failure("it printed nothing (use --allow-empty to store an empty value)")),
        }
    }

    fn run_filter(&self, input: Bytes) -> io::Result<Vec<u8>> {
        let mut command = Command::new(&self.filter[0]);
        command.args(&self.filter[1..]).stdin(Stdio::piped()).stdout(Stdio::piped());

        let mut child = command.spawn()?;
        let mut stdin = child.stdin.take().expect("invariant: both are pipes");
        let stdout = child.stdout.take().expect("invariant: both are pipes");

        // Another thread writes the input, so that two full pipes cannot deadlock. Its result is ignored, because the
        // filter need not read all of the input.
        std::thread::spawn(move || stdin.write_all(&input));

        let mut output = Vec::new();
        stdout.take(VALUE_BYTES_MAX as u64 + 1).read_to_end(&mut output)?;
        if output.len() > VALUE_BYTES_MAX {
            child.kill()?;
            return Err(io::Error::other("its output exceeds the maximum value size of 32 MiB"));
        }

        let status = child.wait()?;
        if !status.success() {
            return Err(io::Error::other(status.to_string()));
        }

        Ok(output)
    }

    fn filter_failure(&self, why: &str) -> Failure {
        Failure::Failed(format!("{}: {why}; nothing has changed", self.filter[0].display()))
    }
}
