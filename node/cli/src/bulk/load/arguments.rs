//! The arguments of `rondo load`. The doc comments on fields and variants are its `--help`.

use std::path::PathBuf;

use clap::{ArgGroup, Args, ValueEnum};

use super::key_parts::Pad;
use super::numbers::DecimalMark;
use super::types::ColumnTypes;
use crate::arguments::{BulkWrite, Target};
use crate::bulk::ttl::NewTtl;
use crate::terminal::output::shell_word;
use crate::terminal::typed;

/// `rondo load`.
#[derive(Clone, Debug, Args)]
pub(crate) struct LoadArgs {
    /// Input file, plain or gzipped, or - for stdin. Records from stdin or a pipe are not validated in advance
    pub(super) file: PathBuf,

    /// Validate the file without loading it: check every record, and that a dump or export is complete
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
#[command(group = ArgGroup::new("numbers").args(["types", "pad"]).multiple(true))]
pub(super) struct ReadOptions {
    /// Bucket to load the records into [default: the bucket named in each line of a dump, otherwise default]
    #[arg(long)]
    pub(super) bucket: Option<String>,

    /// Format of the file [default: detected from its content]
    #[arg(long, value_enum)]
    pub(super) format: Option<Format>,

    /// JSON Pointer to the array or object that contains the records, such as /data/users. '' means the whole document
    #[arg(long, value_name = "POINTER", conflicts_with_all = ["delimiter", "columns"])]
    pub(super) records: Option<String>,

    /// Column, field or JSON Pointer to use as the key. If you give several, their values are joined with /
    #[arg(long, value_name = "NAME,…", value_delimiter = ',')]
    pub(super) key: Vec<String>,

    /// Pad numbers in these parts of --key with zeros, such as id=10, so that the keys sort in numeric order
    #[arg(long, value_name = "NAME=DIGITS,…", value_delimiter = ',', value_parser = Pad::parse, requires = "key")]
    pub(super) pad: Vec<Pad>,

    /// Column, field or JSON Pointer to use as the value [default with --key: the whole row, as a JSON object]
    #[arg(long, value_name = "NAME")]
    pub(super) value: Option<String>,

    /// Allow rows with the same --key. They are written in file order
    #[arg(long)]
    pub(super) allow_duplicates: bool,

    /// Column names for a table without a header
    #[arg(long, value_name = "NAME,…", value_delimiter = ',')]
    pub(super) columns: Vec<String>,

    /// Column types, such as amount=number,paid=boolean,tags=json [default: text]
    #[arg(long, value_name = "NAME=TYPE,…", value_parser = ColumnTypes::parse)]
    pub(super) types: Vec<ColumnTypes>,

    /// Decimal mark in number columns. The other mark is then accepted as a thousands separator
    #[arg(long, value_name = "MARK", value_enum, requires = "numbers")]
    pub(super) decimal: Option<DecimalMark>,

    /// Character that separates the cells of a table, or "tab" [default: detected from the header]
    #[arg(long, value_name = "CHARACTER", value_parser = parse_delimiter)]
    pub(super) delimiter: Option<u8>,

    /// Treat quotes in a table as ordinary characters
    #[arg(long)]
    pub(super) no_quotes: bool,

    /// Remove whitespace around the cells of a table
    #[arg(long)]
    pub(super) trim: bool,

    /// Give every record this TTL, such as 30d or none, instead of its own expiry. Expired records are then stored too
    #[arg(long, value_name = "DURATION")]
    pub(super) ttl: Option<NewTtl>,

    /// Maximum value size that the nodes accept, such as 65536 or 8MiB
    #[arg(long, value_name = "BYTES", default_value_t = rondo_config::HttpLimits::default().value_bytes)]
    #[arg(value_parser = typed::size)]
    pub(super) value_bytes_max: u64,
}

/// What a file is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(super) enum Format {
    /// JSON objects, in sequence or in an array
    #[value(alias = "jsonl", alias = "ndjson")]
    #[default]
    Json,

    /// The output of `rondo dump`, including its end line
    Dump,

    /// A CSV table with a header
    Csv,

    /// A tab-separated table with a header
    Tsv,

    /// The output of `etcdctl get -w json`
    Etcd,

    /// The output of `consul kv export`
    Consul,

    /// An export to S3 in DynamoDB JSON, or the output of `aws dynamodb scan`
    Dynamodb,

    /// CSV from `COPY … TO` in Cassandra or ScyllaDB, with backslash escapes
    #[value(alias = "scylla", alias = "cqlsh")]
    Cassandra,

    /// Like cassandra, but from cqlsh on a Python version before 3.10
    CassandraOld,
}

impl Format {
    /// Returns the value of `--format` that selects this format.
    pub(super) fn name(self) -> String {
        self.to_possible_value().map(|value| value.get_name().into()).unwrap_or_default()
    }

    pub(super) fn is_table(self) -> bool {
        matches!(self, Self::Csv | Self::Tsv | Self::Cassandra | Self::CassandraOld)
    }

    /// Returns the format as a message names it, as in "read as a dump".
    pub(super) fn in_words(self) -> &'static str {
        match self {
            Self::Json => "plain JSON",
            Self::Dump => "a dump",
            Self::Csv => "CSV",
            Self::Tsv => "TSV",
            Self::Etcd => "an etcd export",
            Self::Consul => "a Consul export",
            Self::Dynamodb => "a DynamoDB export",
            Self::Cassandra | Self::CassandraOld => "a Cassandra export",
        }
    }
}

impl ReadOptions {
    /// Returns the flags that control how the file is parsed, as they would be typed in a shell.
    pub(super) fn flags(&self) -> String {
        let pads: Vec<_> = self.pad.iter().map(Pad::as_typed).collect();
        let types: Vec<_> = self.types.iter().map(|types| types.as_typed.clone()).collect();
        let decimal = self.decimal.and_then(|mark| mark.to_possible_value());
        let delimiter = self.delimiter.map(|byte| char::from(byte).to_string().replace('\t', "tab"));

        let values = [
            ("--format", self.format.map(Format::name)),
            ("--records", self.records.clone()),
            ("--columns", comma_list(&self.columns)),
            ("--key", comma_list(&self.key)),
            ("--pad", comma_list(&pads)),
            ("--value", self.value.clone()),
            ("--types", comma_list(&types)),
            ("--decimal", decimal.map(|mark| mark.get_name().into())),
            ("--delimiter", delimiter),
        ];
        let switches =
            [("--allow-duplicates", self.allow_duplicates), ("--no-quotes", self.no_quotes), ("--trim", self.trim)];

        let mut flags = Vec::new();
        for (flag, value) in values {
            if let Some(value) = value {
                flags.push(format!("{flag}{}{}", separator_before(&value), shell_word(&value)));
            }
        }
        for (flag, is_set) in switches {
            if is_set {
                flags.push(flag.into());
            }
        }

        flags.join(" ")
    }

    /// Returns the names of the columns or fields that make up the key.
    pub(super) fn key_names(&self) -> Vec<&str> {
        if self.key.is_empty() {
            return vec!["key"];
        }

        self.key.iter().map(String::as_str).collect()
    }

    /// Whether `--key` or `--value` is given.
    pub(super) fn has_key_or_value(&self) -> bool {
        !self.key.is_empty() || self.value.is_some()
    }
}

/// Returns the character to put between a flag and this value. After a space, a value that begins with `-` would be
/// parsed as another flag.
pub(super) fn separator_before(value: &str) -> char {
    if value.starts_with('-') { '=' } else { ' ' }
}

/// Joins the values of a flag. Returns `None` if there are none.
fn comma_list(values: &[String]) -> Option<String> {
    if values.is_empty() { None } else { Some(values.join(",")) }
}

fn parse_delimiter(text: &str) -> Result<u8, &'static str> {
    match text.to_ascii_lowercase().as_bytes() {
        b"tab" | b"\\t" => Ok(b'\t'),
        [byte] if !byte.is_ascii_alphanumeric() && !b"\"\r\n".contains(byte) => Ok(*byte),
        _ => Err("expected one ASCII character such as ; or |, or tab"),
    }
}
