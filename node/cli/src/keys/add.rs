//! `rondo add`: increments a number, and prints the result.

use std::time::Duration;

use clap::Args;
use serde_json::json;

use crate::connection::client::{for_keys, for_keys_with_timeout};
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

/// The value of `--ttl`.
#[derive(Clone, Copy, Debug)]
enum TtlArgument {
    Limited(Duration),
    Unlimited,
}

/// Parses `--ttl`. The node checks that the TTL is within its limits.
fn parse_ttl(text: &str) -> Result<TtlArgument, &'static str> {
    if rondo_text::is_word(text, "none") {
        return Ok(TtlArgument::Unlimited);
    }

    match rondo_text::duration_in(text, Duration::from_secs(1)) {
        Some(ttl) if ttl.subsec_nanos() == 0 => Ok(TtlArgument::Limited(ttl)),
        _ => Err("expected whole seconds, such as 90, 15m or 7d, or none"),
    }
}

pub(crate) async fn run(args: &AddArgs) -> Result<(), Failure> {
    let (name, amount) = args.object.name_and_value(args.third.as_deref())?;
    let amount = parse_amount(amount.unwrap_or("1"))?;

    let target = &args.object.target;
    let client = match args.object.parsed_timeout() {
        Some(timeout) => for_keys_with_timeout(&target.endpoint, timeout)?,
        None => for_keys(&target.endpoint)?,
    };

    let mut add = client.add(name.bucket, name.key, amount);
    for (header, value) in args.object.headers() {
        add = add.header(header, value);
    }

    // The conditions.
    if let Some(etags) = args.condition.if_match() {
        add = add.header("If-Match", etags);
    }
    if let Some(min) = args.min {
        add = add.min(min);
    }
    if let Some(max) = args.max {
        add = add.max(max);
    }
    if args.if_none_match {
        add = add.if_absent();
    }
    for test in &args.condition.if_field {
        add = add.if_field(&test.pointer, &test.value);
    }

    // The empty JSON Pointer stands for the whole value.
    add = add.field(args.field.as_deref().unwrap_or_default());

    // The options of the write.
    match args.ttl {
        Some(TtlArgument::Limited(ttl)) => add = add.ttl(ttl),
        Some(TtlArgument::Unlimited) => add = add.no_ttl(),
        None => {}
    }
    if let Some(w) = &args.w {
        add = add.w(w);
    }
    if let Some(key) = args.idempotency.key() {
        add = add.idempotency_key(key);
    }
    if args.keep_ttl {
        add = add.keep_ttl();
    }

    let sum = add.await.map_err(Failure::of_write)?;
    match target.output {
        Output::Json => print_json(&json!({"bucket": name.bucket, "key": name.key, "value": sum})),
        Output::Table => print(&sum.to_string()),
    }
}

fn parse_amount(amount: &str) -> Result<i64, Failure> {
    let invalid = |_| Failure::Usage(format!("the amount {amount:?} is not a 64-bit integer"));
    rondo_text::trim(amount).parse().map_err(invalid)
}
