//! `rondo add`: adds to a number.

use std::time::Duration;

use clap::Args;
use serde_json::json;

use crate::connection::client::{for_keys, with_deadline};
use crate::keys::idempotency::Idempotency;
use crate::keys::object::arguments::{Condition, ObjectArgs};
use crate::terminal::failure::Failure;
use crate::terminal::output::{Output, print, print_json};

/// `rondo add`.
#[derive(Clone, Debug, Args)]
#[command(override_usage = "rondo add [OPTIONS] BUCKET/KEY [AMOUNT]\n       rondo add [OPTIONS] BUCKET KEY [AMOUNT]")]
pub(crate) struct AddArgs {
    #[command(flatten)]
    object: ObjectArgs,
    /// The integer to add [default: 1]
    #[arg(value_name = "AMOUNT", allow_negative_numbers = true)]
    third: Option<String>,
    /// TTL of the counter: seconds, a duration such as 90s, 15m, 1h or 7d, or none [default: the bucket's TTL]
    #[arg(long, value_name = "DURATION", value_parser = parse_ttl)]
    ttl: Option<TtlArgument>,
    /// Apply --ttl only if the key is new. An existing key keeps its TTL
    #[arg(long)]
    keep_ttl: bool,
    /// Add to this field of a JSON document, such as /views
    #[arg(long, value_name = "POINTER")]
    field: Option<String>,
    /// Replicas that must acknowledge the write, in a bucket with conflict=merge
    #[arg(long)]
    w: Option<String>,
    /// Change nothing and exit with code 6 if the result would be below this number. Requires a linearizable bucket
    #[arg(long, value_name = "NUMBER", allow_negative_numbers = true)]
    min: Option<i64>,
    /// Like --min, but for a result above this number
    #[arg(long, value_name = "NUMBER", allow_negative_numbers = true)]
    max: Option<i64>,
    #[command(flatten)]
    condition: Condition,
    #[command(flatten)]
    idempotency: Idempotency,
    /// Write only if the key has no value
    #[arg(long, conflicts_with_all = ["if_match", "if_exists"])]
    if_none_match: bool,
}

#[derive(Clone, Copy, Debug)]
enum TtlArgument {
    Of(Duration),
    Unlimited,
}

/// The node checks the range.
fn parse_ttl(text: &str) -> Result<TtlArgument, &'static str> {
    if rondo_text::is_word(text, "none") {
        return Ok(TtlArgument::Unlimited);
    }
    let ttl = rondo_text::duration_in(text, Duration::from_secs(1)).filter(|time| time.subsec_nanos() == 0);
    ttl.map(TtlArgument::Of).ok_or("expected whole seconds, such as 90, 15m or 7d, or none")
}

pub(crate) async fn run(args: &AddArgs) -> Result<(), Failure> {
    let (name, amount) = args.object.name_and(args.third.as_deref())?;
    let (amount, target) = (amount.unwrap_or("1"), &args.object.target);
    let invalid = |_| Failure::Usage(format!("the amount {amount:?} is not a 64-bit integer"));
    let amount: i64 = rondo_text::trim(amount).parse().map_err(invalid)?;
    let client = match args.object.timeout.as_deref().and_then(rondo_text::duration) {
        Some(timeout) => with_deadline(&target.endpoint, timeout)?,
        None => for_keys(&target.endpoint)?,
    };
    let headers = args.object.headers().chain(args.condition.if_match().map(|etags| ("If-Match", etags)));
    let add = headers.fold(client.add(name.bucket, name.key, amount), |add, (name, value)| add.header(name, value));
    let add = args.min.into_iter().fold(add, |add, lowest| add.min(lowest));
    let add = args.max.into_iter().fold(add, |add, highest| add.max(highest));
    let add = if args.if_none_match { add.if_absent() } else { add };
    let add = args.condition.if_field.iter().fold(add, |add, test| add.if_field(&test.pointer, &test.value));
    let add = add.field(args.field.as_deref().unwrap_or_default());
    let add = match args.ttl {
        Some(TtlArgument::Of(time)) => add.ttl(time),
        Some(TtlArgument::Unlimited) => add.no_ttl(),
        None => add,
    };
    let add = args.w.iter().fold(add, |add, w| add.w(w));
    let add = args.idempotency.key().into_iter().fold(add, |add, key| add.idempotency_key(key));
    let sum = if args.keep_ttl { add.keep_ttl() } else { add }.await.map_err(Failure::of_write)?;
    match target.output {
        Output::Json => print_json(&json!({"bucket": name.bucket, "key": name.key, "value": sum})),
        Output::Table => print(&sum.to_string()),
    }
}
