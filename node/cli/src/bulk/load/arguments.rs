//! Arguments of `rondo load`.

use std::path::PathBuf;

use clap::{Args, ValueEnum};

use crate::arguments::{BulkWrite, Target};
use crate::terminal::typed;

/// `rondo load`.
#[derive(Clone, Debug, Args)]
pub(crate) struct LoadArgs {
    /// The file, plain or gzip. - reads stdin. The records of stdin or a pipe are not checked beforehand
    pub(super) file: PathBuf,
    /// Only check the file: every record, and whether a dump or an export is complete
    #[arg(long)]
    pub(super) check: bool,
    #[command(flatten)]
    pub(super) read: ReadOptions,
    #[command(flatten)]
    pub(super) write: BulkWrite,
    #[command(flatten)]
    pub(super) target: Target,
}

/// How a file becomes records.
#[derive(Clone, Debug, Default, Args)]
pub(super) struct ReadOptions {
    /// Bucket for the records [default: the bucket in the line of a dump, otherwise default]
    #[arg(long)]
    pub(super) bucket: Option<String>,
    /// What the file must be [default: recognised by its content]
    #[arg(long, value_enum)]
    pub(super) format: Option<Format>,
    /// Column, field or attribute that has the key. The values of several are joined with /
    #[arg(long, value_name = "NAME,…", value_delimiter = ',')]
    pub(super) key: Vec<String>,
    /// Column, field or attribute that has the value [default with --key: the whole row, as a JSON object]
    #[arg(long, value_name = "NAME")]
    pub(super) value: Option<String>,
    /// Allow rows with the same --key. They are written in their order
    #[arg(long)]
    pub(super) allow_duplicates: bool,
    /// Character between the cells of a table, or "tab" [default: the one in the header]
    #[arg(long, value_name = "CHARACTER", value_parser = delimiter)]
    pub(super) delimiter: Option<u8>,
    /// Take quotes in a table as ordinary characters
    #[arg(long)]
    pub(super) no_quotes: bool,
    /// Remove white space around the cells of a table
    #[arg(long)]
    pub(super) trim: bool,
    /// Largest value that the nodes accept, such as 65536 or 8MiB
    #[arg(long, value_name = "BYTES", default_value_t = rondo_config::HttpLimits::default().value_bytes)]
    #[arg(value_parser = typed::size)]
    pub(super) value_bytes_max: u64,
}

/// What a file is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Format {
    /// JSON objects, one after the other or in an array
    #[value(alias = "jsonl", alias = "ndjson")]
    Json,
    /// The output of `rondo dump`, up to its end line
    Dump,
    /// A table with a header
    Csv,
    /// A table with a header, and tabs between its cells
    Tsv,
    /// The output of `etcdctl get -w json`
    Etcd,
    /// The output of `consul kv export`
    Consul,
    /// An export to S3 in DynamoDB JSON, or the output of `aws dynamodb scan`
    Dynamodb,
}

impl ReadOptions {
    /// The columns or fields that make the key.
    pub(super) fn key_names(&self) -> Vec<&str> {
        if self.key.is_empty() { vec!["key"] } else { self.key.iter().map(String::as_str).collect() }
    }

    /// Whether `--key` or `--value` is given.
    pub(super) fn names_fields(&self) -> bool {
        !self.key.is_empty() || self.value.is_some()
    }
}

fn delimiter(text: &str) -> Result<u8, &'static str> {
    match text.to_ascii_lowercase().as_bytes() {
        b"tab" | b"\\t" => Ok(b'\t'),
        [byte] if !byte.is_ascii_alphanumeric() && !b"\"\r\n".contains(byte) => Ok(*byte),
        _ => Err("one ASCII character such as ; or | is allowed, or tab"),
    }
}
