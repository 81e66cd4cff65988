//! The arguments of `rondo get`, `put`, `patch`, `del` and `renew`, some of which `rondo add` shares.
//!
//! An object's name takes one positional argument (`BUCKET/KEY`) or two (`BUCKET KEY`), so clap cannot know which one
//! is the value. The fields are therefore called `first`, `second` and `third`, and the methods sort them out.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use http::{HeaderName, HeaderValue};
use rondo_client::Request;
use serde_json::value::{RawValue, to_raw_value};

use super::name::{ObjectName, not_empty, one_too_many};
use crate::arguments::Target;
use crate::keys::idempotency::Idempotency;
use crate::terminal::failure::{EXIT_CODES, Failure};

/// How the arguments name the object, for `--help`.
const NAMING: &str = "If the first argument contains a slash, it is BUCKET/KEY: the text after the first slash is the \
                      key.\nOtherwise it is the bucket, and the second argument is the key.\n\
                      With --bucket, the first argument is the whole key.";

/// Arguments that the commands on one key share.
#[derive(Clone, Debug, Args)]
#[command(after_help = format!("{NAMING}\n\n{EXIT_CODES}"))]
pub(crate) struct ObjectArgs {
    /// BUCKET/KEY, or just the bucket if there is no slash
    #[arg(value_name = "BUCKET/KEY")]
    first: String,

    /// The key, if the first argument is only the bucket
    #[arg(value_name = "KEY", allow_negative_numbers = true)]
    second: Option<String>,

    /// Bucket name. The first argument is then the key, even if it contains a slash
    #[arg(long)]
    bucket: Option<String>,

    /// Causal context from an earlier response. An empty context is ignored
    #[arg(long)]
    pub(crate) context: Option<String>,

    /// strict: only the key's own replicas count; sloppy: fallback nodes stand in for unreachable replicas
    #[arg(long, value_name = "KIND")]
    pub(crate) quorum: Option<String>,

    /// Request timeout, such as 250ms or 2s
    #[arg(long, value_name = "DURATION")]
    pub(crate) timeout: Option<String>,

    /// Send an additional API header, such as "Range: bytes=0-99". Can be repeated
    #[arg(long, value_name = "NAME: VALUE", value_parser = parse_header)]
    header: Vec<(String, String)>,

    #[command(flatten)]
    pub(crate) target: Target,
}

/// What a write expects of the present value.
#[derive(Clone, Debug, Args)]
pub(crate) struct Condition {
    /// Write only if the current value has this ETag. "*" matches any existing value
    #[arg(long, value_name = "ETAG", value_parser = parse_etags)]
    if_match: Option<String>,

    /// Write only if the key has a value
    #[arg(long, conflicts_with = "if_match")]
    if_exists: bool,

    /// Write only if a field has this value, as in /status=held. A value that is not valid JSON is treated as a string.
    /// Can be repeated. Requires a linearizable bucket
    #[arg(long, value_name = "POINTER=VALUE", value_parser = parse_field_test, conflicts_with_all = ["if_match", "if_exists"])]
    pub(crate) if_field: Vec<FieldTest>,
}

/// One `--if-field`: the value that the field at a JSON Pointer must have.
#[derive(Clone, Debug)]
pub(crate) struct FieldTest {
    pub(crate) pointer: String,
    pub(crate) value: Box<RawValue>,
}

/// `rondo get`.
#[derive(Clone, Debug, Args)]
#[command(override_usage = "rondo get [OPTIONS] BUCKET/KEY\n       rondo get [OPTIONS] BUCKET KEY")]
pub(crate) struct GetArgs {
    #[command(flatten)]
    pub(crate) object: ObjectArgs,

    /// Replicas that must respond: a number, one, quorum, all, local-quorum or strong
    #[arg(long)]
    pub(crate) r: Option<String>,

    /// If the key has siblings (concurrent versions), return the sibling with this ETag
    #[arg(long, value_name = "ETAG")]
    pub(crate) sibling: Option<String>,

    /// Return only this field of a JSON value, such as /items/tea
    #[arg(long, value_name = "POINTER", conflicts_with = "sibling")]
    pub(crate) field: Option<String>,

    /// Return a document together with the concurrent values that are normally hidden
    #[arg(long, conflicts_with = "sibling")]
    pub(crate) conflicts: bool,

    /// Print nothing and exit with code 6 if the value still has this ETag
    #[arg(long, value_name = "ETAG", value_parser = parse_etags)]
    pub(crate) if_none_match: Option<String>,

    /// Print the value's metadata and size as JSON instead of the value
    #[arg(long)]
    pub(crate) head: bool,
}

/// `rondo put`.
#[derive(Clone, Debug, Args)]
#[command(override_usage = "rondo put [OPTIONS] BUCKET/KEY [VALUE]\n       rondo put [OPTIONS] BUCKET KEY [VALUE]")]
pub(crate) struct PutArgs {
    #[command(flatten)]
    pub(crate) object: ObjectArgs,

    /// The value. If omitted or "-", it is read from stdin
    #[arg(value_name = "VALUE", allow_negative_numbers = true)]
    third: Option<String>,

    /// Generate a unique key and print it. The first argument is then just the bucket
    #[arg(long, conflicts_with_all = ["bucket", "third", "idempotency_key"])]
    pub(crate) new_key: bool,

    /// Read the value from a file
    #[arg(long)]
    pub(crate) file: Option<PathBuf>,

    /// Media type of the value [default: text/plain for an argument, otherwise application/octet-stream]
    #[arg(long, value_name = "TYPE")]
    pub(crate) content_type: Option<String>,

    /// Metadata to store with the value, sent as the Rondo-Meta-NAME header. Can be repeated
    #[arg(long, value_name = "NAME=VALUE", value_parser = parse_metadata)]
    pub(crate) meta: Vec<(String, String)>,

    /// Replicas that must acknowledge the write: a number, one, quorum, all, local-quorum, each-quorum or strong
    #[arg(long)]
    pub(crate) w: Option<String>,

    /// TTL of the value: seconds, a duration such as 90s, 15m, 1h or 7d, or none [default: the bucket's TTL]
    #[arg(long, value_name = "DURATION")]
    pub(crate) ttl: Option<String>,

    #[command(flatten)]
    pub(crate) condition: Condition,

    #[command(flatten)]
    pub(crate) idempotency: Idempotency,

    /// Write only if the key has no value
    #[arg(long, value_name = "*", num_args = 0..=1, require_equals = true, default_missing_value = "*")]
    #[arg(value_parser = ["*"], hide_possible_values = true, conflicts_with_all = ["if_match", "if_exists"])]
    pub(crate) if_none_match: Option<String>,
}

/// `rondo patch`.
#[derive(Clone, Debug, Args)]
#[command(override_usage = "rondo patch [OPTIONS] BUCKET/KEY [JSON]\n       rondo patch [OPTIONS] BUCKET KEY [JSON]")]
pub(crate) struct PatchArgs {
    #[command(flatten)]
    pub(crate) object: ObjectArgs,

    /// The fields to set; null removes a field. If omitted or "-", the JSON is read from stdin
    #[arg(value_name = "JSON")]
    pub(crate) third: Option<String>,

    /// Replicas that must acknowledge the write, in a bucket with conflict=merge
    #[arg(long)]
    pub(crate) w: Option<String>,

    /// New TTL: seconds, a duration such as 90s, 15m, 1h or 7d, or none [default: unchanged]
    #[arg(long, value_name = "DURATION")]
    pub(crate) ttl: Option<String>,

    /// Apply --ttl only if the key is new
    #[arg(long)]
    pub(crate) keep_ttl: bool,

    #[command(flatten)]
    pub(crate) condition: Condition,

    #[command(flatten)]
    pub(crate) idempotency: Idempotency,

    /// Write only if the key has no value
    #[arg(long, conflicts_with_all = ["if_match", "if_exists"])]
    pub(crate) if_none_match: bool,

    /// Treat the JSON as a list of JSON Patch operations (RFC 6902), applied atomically. Requires a linearizable bucket
    #[arg(long)]
    pub(crate) json_patch: bool,
}

/// `rondo del`.
#[derive(Clone, Debug, Args)]
#[command(override_usage = "rondo del [OPTIONS] BUCKET/KEY\n       rondo del [OPTIONS] BUCKET KEY")]
pub(crate) struct DelArgs {
    #[command(flatten)]
    pub(crate) object: ObjectArgs,

    /// Replicas that must acknowledge the delete: a number, one, quorum, all, local-quorum, each-quorum or strong
    #[arg(long)]
    pub(crate) w: Option<String>,

    #[command(flatten)]
    pub(crate) condition: Condition,

    #[command(flatten)]
    pub(crate) idempotency: Idempotency,
}

/// `rondo renew`.
#[derive(Clone, Debug, Args)]
#[command(
    override_usage = "rondo renew [OPTIONS] --ttl DURATION BUCKET/KEY\n       rondo renew [OPTIONS] --ttl DURATION BUCKET KEY"
)]
pub(crate) struct RenewArgs {
    #[command(flatten)]
    pub(crate) object: ObjectArgs,

    /// New TTL: seconds, a duration such as 90s, 15m, 1h or 7d, or none
    #[arg(long, value_name = "DURATION")]
    pub(crate) ttl: String,

    /// Replicas that must acknowledge the write: a number, one, quorum, all, local-quorum, each-quorum or strong
    #[arg(long)]
    pub(crate) w: Option<String>,

    #[command(flatten)]
    pub(crate) condition: Condition,

    #[command(flatten)]
    pub(crate) idempotency: Idempotency,
}

impl Condition {
    /// Returns the value of the `If-Match` header.
    pub(crate) fn if_match(&self) -> Option<&str> {
        match &self.if_match {
            Some(etags) => Some(etags),
            None if self.if_exists => Some("*"),
            None => None,
        }
    }

    /// Adds the condition to a request.
    pub(crate) fn add_to(&self, mut request: Request) -> Request {
        for FieldTest { pointer, value } in &self.if_field {
            request = request.query("if_field", Some(pointer.as_str())).query("eq", Some(value.get()));
        }

        // With `typed`, the node reads each `eq` as JSON.
        request.flag("typed", !self.if_field.is_empty()).optional("If-Match", self.if_match())
    }
}

impl ObjectArgs {
    /// Returns the names and values of the request headers that these arguments stand for.
    pub(crate) fn headers(&self) -> impl Iterator<Item = (&str, &str)> {
        let flags =
            [("Rondo-Context", &self.context), ("Rondo-Quorum", &self.quorum), ("Rondo-Timeout", &self.timeout)];
        let from_flags = flags.into_iter().filter_map(|(name, value)| Some((name, value.as_deref()?)));
        let additional = self.header.iter().map(|(name, value)| (name.as_str(), value.as_str()));

        from_flags.chain(additional)
    }

    /// Returns `--timeout`, if it is valid. The node rejects an invalid one.
    pub(crate) fn parsed_timeout(&self) -> Option<Duration> {
        self.timeout.as_deref().and_then(rondo_text::duration)
    }

    /// Returns the object's name, for a command that takes no value.
    pub(crate) fn name(&self) -> Result<ObjectName<'_>, Failure> {
        match self.name_and_rest()? {
            (name, None) => Ok(name),
            (_, Some(extra)) => Err(self.one_too_many(extra)),
        }
    }

    /// Returns the object's name, and the argument after it if there is one. `third` is the command's third argument.
    pub(crate) fn name_and_value<'a>(
        &'a self,
        third: Option<&'a str>,
    ) -> Result<(ObjectName<'a>, Option<&'a str>), Failure> {
        let (name, rest) = self.name_and_rest()?;

        if let (Some(_), Some(extra)) = (rest, third) {
            return Err(self.one_too_many(extra));
        }

        Ok((name, rest.or(third)))
    }

    /// Returns the object's name, and the second argument unless it is part of the name.
    fn name_and_rest(&self) -> Result<(ObjectName<'_>, Option<&str>), Failure> {
        let second = self.second.as_deref();

        match &self.bucket {
            Some(bucket) => Ok((ObjectName::new(bucket, &self.first)?, second)),
            None => ObjectName::parse(&self.first, second),
        }
    }

    fn one_too_many(&self, extra: &str) -> Failure {
        let first = &self.first;
        if self.bucket.is_some() {
            return Failure::Usage(format!("{extra:?} is one argument too many: with --bucket, {first:?} is the key"));
        }

        one_too_many(extra, first)
    }
}

impl PutArgs {
    /// Returns the object's name, and the value if it is an argument.
    pub(crate) fn name_and_value(&self) -> Result<(ObjectName<'_>, Option<&str>), Failure> {
        self.object.name_and_value(self.third.as_deref())
    }

    /// Like [`Self::name_and_value`], for a key that `--new-key` has generated. The arguments are `BUCKET [VALUE]`.
    pub(crate) fn name_and_value_with_key<'a>(
        &'a self,
        key: &'a str,
    ) -> Result<(ObjectName<'a>, Option<&'a str>), Failure> {
        let bucket = not_empty("bucket", &self.object.first)?;
        if bucket.contains('/') {
            return Err(Failure::Usage(format!("{bucket:?} has a key, but --new-key takes only a bucket")));
        }

        Ok((ObjectName { bucket, key }, self.object.second.as_deref()))
    }

    /// Returns whether there are just two words, as in `rondo put colour blue`. They look like a key and a value, but
    /// are a bucket and a key.
    pub(crate) fn resembles_key_and_value(&self) -> bool {
        if self.object.second.is_none() || self.new_key {
            return false;
        }

        matches!(self.name_and_value(), Ok((_, None)))
    }
}

/// Parses a list of ETags, and adds the quotes that `If-Match` requires. The commands print ETags without quotes,
/// because a shell would remove them.
fn parse_etags(text: &str) -> Result<String, String> {
    let mut etags = Vec::new();

    for etag in text.split(',') {
        let etag = match etag.trim() {
            // Without this error, a shell variable that is not set would make the write unconditional.
            "" => return Err("the ETag is empty, so nothing was sent; is a shell variable unset?".to_owned()),
            "*" => "*".to_owned(),
            quoted if quoted.contains('"') => quoted.to_owned(),
            bare => format!("\"{bare}\""),
        };
        etags.push(etag);
    }

    Ok(etags.join(", "))
}

/// Splits `POINTER=VALUE` at the first `=`.
fn parse_field_test(text: &str) -> Result<FieldTest, String> {
    let (pointer, value) = text.split_once('=').ok_or("expected POINTER=VALUE, as in /status=held")?;

    let value = match RawValue::from_string(value.to_owned()) {
        Ok(json) => json,
        // A value that is not valid JSON is a string.
        Err(_) => to_raw_value(value).map_err(|error| error.to_string())?,
    };

    Ok(FieldTest { pointer: pointer.to_owned(), value })
}

/// Splits `NAME: VALUE`. An empty value is refused, because the nodes would treat the header as absent.
fn parse_header(text: &str) -> Result<(String, String), &'static str> {
    match text.split_once(':') {
        Some((name, value)) if !value.trim().is_empty() => Ok((name.trim().into(), value.trim().into())),
        _ => Err("expected NAME: VALUE"),
    }
}

/// Splits `NAME=VALUE` at the first `=`. Returns the name of the header, and its value.
fn parse_metadata(text: &str) -> Result<(String, String), String> {
    let (name, value) = text.split_once('=').filter(|(name, _)| !name.is_empty()).ok_or("expected NAME=VALUE")?;

    let header = format!("Rondo-Meta-{name}");
    if HeaderName::from_bytes(header.as_bytes()).is_err() {
        return Err(format!("the name {name:?} is not valid in a header name: use letters, digits, - and _"));
    }
    if HeaderValue::from_bytes(value.as_bytes()).is_err() {
        return Err("the value contains a control character, such as a line break".into());
    }

    Ok((header, value.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::arguments::{Arguments, Command};
    use clap::Parser;

    fn put(line: &str) -> Result<PutArgs, clap::Error> {
        let arguments = Arguments::try_parse_from(format!("rondo put {line}").split(' '))?;
        let Command::Put(args) = arguments.command else { panic!("put") };
        Ok(args)
    }

    #[test]
    fn the_value_comes_after_the_name() {
        let parsed = |line: &str| {
            let args = put(line).unwrap();
            let (name, value) = args.name_and_value().unwrap();
            (name.bucket.to_owned(), name.key.to_owned(), value.map(String::from))
        };
        let expected = |key: &str, value: Option<&str>| ("b".to_owned(), key.to_owned(), value.map(String::from));
        assert_eq!(parsed("b/k v"), expected("k", Some("v")));
        assert_eq!(parsed("b k v"), expected("k", Some("v")));
        assert_eq!(parsed("b/k"), expected("k", None));
        assert_eq!(parsed("b k"), expected("k", None));
        assert_eq!(parsed("b a/c v/w"), expected("a/c", Some("v/w")));
        assert_eq!(parsed("b --ttl 1h k --w 2 v"), expected("k", Some("v")));
        assert_eq!((parsed("b/k -5"), parsed("b k -1.5")), (expected("k", Some("-5")), expected("k", Some("-1.5"))));
    }

    #[test]
    fn an_argument_that_has_no_place_is_named() {
        let refused = |result: Result<(), Failure>| match result {
            Err(Failure::Usage(why)) => why,
            other => panic!("{other:?}"),
        };
        let why = refused(put("b/k v w").unwrap().name_and_value().map(drop));
        assert_eq!(why, "\"w\" is one argument too many: \"b/k\" contains a slash, so it is the whole name");
        let why = refused(put("b/k v").unwrap().object.name().map(drop));
        assert!(why.starts_with("\"v\" is one argument too many"), "{why}");
        assert_eq!(put("b k v w").unwrap_err().exit_code(), 2);
    }

    #[test]
    fn a_condition_without_a_value_does_not_swallow_the_key() {
        let args = put("--if-none-match b/k v").unwrap();
        assert_eq!((&*args.object.first, args.if_none_match.as_deref()), ("b/k", Some("*")));
    }

    #[test]
    fn etags_get_their_quotes() {
        assert_eq!(parse_etags("a-1").unwrap(), "\"a-1\"");
        assert_eq!(parse_etags("a-1,\"b-2\"").unwrap(), "\"a-1\", \"b-2\"");
        assert_eq!((&*parse_etags("*").unwrap(), &*parse_etags("W/\"a-1\"").unwrap()), ("*", "W/\"a-1\""));
        for empty in ["", " ", "a-1,", ","] {
            assert!(parse_etags(empty).unwrap_err().contains("is empty"), "{empty:?}");
        }
    }

    #[test]
    fn metadata_is_a_header() {
        assert_eq!(parse_metadata("owner=a=b").unwrap(), ("Rondo-Meta-owner".into(), "a=b".into()));
        assert_eq!(parse_metadata("owner=").unwrap(), ("Rondo-Meta-owner".into(), String::new()));
        for bad in ["owner", "=me", "", "the owner=me", "é=me", "owner=a\nb"] {
            assert!(parse_metadata(bad).is_err(), "{bad:?}");
        }
    }
}
