//! `rondo update`: replaces a value by what a program makes of it.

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
    let name = match ObjectName::parse(&args.first, args.second.as_deref())? {
        (name, None) => name,
        (_, Some(extra)) => return Err(one_too_many(extra, &args.first)),
    };
    let mut failure = None;
    let change = |old: &Entry| args.changed(name, old).map_err(|why| failure.insert(why).message().into());
    let client = for_keys(&args.target.endpoint)?;
    let updated = match args.idempotency.key() {
        Some(key) => client.update_with_key(key, name.bucket, name.key, change).await,
        None => client.update(name.bucket, name.key, change).await,
    };
    let Version { etag, context } = updated.map_err(|error| failure.unwrap_or_else(|| error.into()))?.version;
    match args.target.output {
        Output::Json => print_json(
            &json!({"status": 204, "bucket": name.bucket, "key": name.key, "etag": etag, "context": context}),
        ),
        Output::Table => print(&format!("etag: {}", etag.unwrap_or_default())),
    }
}

impl UpdateArgs {
    fn changed(&self, name: ObjectName<'_>, old: &Entry) -> Result<Bytes, Failure> {
        let several = |_| format!("{name} has {} values; `rondo get` shows how to resolve them", old.values.len());
        let input = old.value().map_err(several).map_err(Failure::Conflict)?.map(|old| old.data.clone());
        let failed = |why| Failure::Failed(format!("{}: {why}; nothing has changed", self.filter[0].display()));
        let new = self.filtered(input.clone().unwrap_or_default()).map_err(|error| failed(error.to_string()))?;
        // A pipeline whose first program fails prints nothing, and still succeeds.
        match input {
            _ if !new.is_empty() || self.allow_empty => Ok(new.into()),
            None => Err(Failure::NotFound(format!("{name} has no value, and the filter printed nothing"))),
            Some(_) => Err(failed("it printed nothing (use --allow-empty to store an empty value)".into())),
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
            return Err(io::Error::other("its output exceeds the maximum value size of 32 MiB"));
        }
        let status = child.wait()?;
        if status.success() { Ok(output) } else { Err(io::Error::other(status.to_string())) }
    }
}
