//! `rondo add`: adds to a number.

use std::time::Duration;

use clap::Args;
use serde_json::json;

use crate::arguments::Target;
use crate::connection::client::for_keys;
use crate::keys::object::name::{ObjectName, one_too_many};
use crate::terminal::failure::Failure;
use crate::terminal::output::{Output, print, print_json};

/// `rondo add`.
#[derive(Clone, Debug, Args)]
#[command(override_usage = "rondo add [OPTIONS] BUCKET/KEY [AMOUNT]\n       rondo add [OPTIONS] BUCKET KEY [AMOUNT]")]
pub(crate) struct AddArgs {
    /// Bucket and key. Without a slash: only the bucket
    #[arg(value_name = "BUCKET/KEY")]
    first: String,
    /// The key, if the first argument is only the bucket
    #[arg(value_name = "KEY", allow_negative_numbers = true)]
    second: Option<String>,
    /// A whole number [default: 1]
    #[arg(value_name = "AMOUNT", allow_negative_numbers = true)]
    third: Option<String>,
    /// Lifetime of the number, in seconds or with a unit: 90s, 15m, 1h, 7d [default: the bucket's]
    #[arg(long, value_name = "DURATION", value_parser = lifetime)]
    ttl: Option<Duration>,
    /// Give --ttl only to a new key. An existing one keeps its lifetime
    #[arg(long)]
    keep_ttl: bool,
    /// Add to this field of a JSON document, such as /views
    #[arg(long, value_name = "POINTER")]
    field: Option<String>,
    /// Replicas that must acknowledge the write, in a bucket with conflict=merge
    #[arg(long)]
    w: Option<String>,
    #[command(flatten)]
    target: Target,
}

/// The node checks the range.
fn lifetime(text: &str) -> Result<Duration, &'static str> {
    let lifetime = rondo_text::duration_in(text, Duration::from_secs(1));
    lifetime.filter(|time| time.subsec_nanos() == 0).ok_or("whole seconds are allowed, as in 90, 15m or 7d")
}

pub(crate) async fn run(args: &AddArgs) -> Result<(), Failure> {
    let (name, rest) = ObjectName::parse(&args.first, args.second.as_deref())?;
    let amount = match (rest, args.third.as_deref()) {
        (Some(_), Some(extra)) => return Err(one_too_many(extra, &args.first)),
        (amount, None) | (None, amount) => amount.unwrap_or("1"),
    };
    let invalid = |_| Failure::Usage(format!("the amount {amount:?} is not a whole number of 64 bits"));
    let amount: i64 = rondo_text::trim(amount).parse().map_err(invalid)?;
    let add = for_keys(&args.target.endpoint)?.add(name.bucket, name.key, amount);
    let add = args.ttl.into_iter().fold(add.field(args.field.as_deref().unwrap_or_default()), |add, ttl| add.ttl(ttl));
    let add = args.w.iter().fold(add, |add, w| add.w(w));
    let sum = if args.keep_ttl { add.keep_ttl() } else { add }.await?;
    match args.target.output {
        Output::Json => print_json(&json!({"bucket": name.bucket, "key": name.key, "value": sum})),
        Output::Table => print(&sum.to_string()),
    }
}
