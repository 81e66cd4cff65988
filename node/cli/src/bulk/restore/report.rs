//! Prints the plan or the result of a restore, and chooses the exit code.

use std::time::Duration;

use serde_json::{Value, json};

use super::plan::{BucketPlan, Plan, Writing};
use super::properties::{Properties, difference, shown};
use super::write::Written;
use crate::bulk::backup::arguments::RestoreArgs;
use crate::terminal::failure::Failure;
use crate::terminal::output::{Output, bytes, print, print_json, table};

/// What a restore has done.
pub(super) struct Done {
    pub(super) written: Written,
    pub(super) tokens: usize,
    /// What has failed beside keys.
    pub(super) problems: Vec<String>,
    pub(super) retries: u64,
    pub(super) took: Duration,
}

/// What the operator should know, although it does not stop the restore.
pub(super) fn warnings(plan: &Plan) -> impl Iterator<Item = String> {
    let buckets = plan.buckets.values().filter(|bucket| bucket.obstacle().is_none()).flat_map(|bucket| {
        let (name, Properties { saved, after, .. }) = (&bucket.name, &bucket.properties);
        let kept = || format!("bucket {name} keeps {}; the backup has {}", shown(saved, after), shown(after, saved));
        let has_registers =
            matches!(bucket.writing, Writing::NewRegisters | Writing::OverRegisters) && bucket.content.keys > 0;
        let registers =
            || format!("bucket {name} gets the locks and counters of the backup: raise its fencing numbers");
        (saved != after).then(kept).into_iter().chain(has_registers.then(registers))
    });
    let tokens = plan
        .tokens
        .taken
        .iter()
        .map(|name| format!("token {name} is left out: the cluster has another one with this name or text"));
    let left_out = (!plan.tokens.left_out.is_empty()).then(|| {
        format!(
            "these access tokens are left out without --tokens, so their clients get a 401: {}",
            plan.tokens.left_out.join(", ")
        )
    });
    let place = plan.is_succession.then(|| {
        "the backup is of another cluster; for backups to go on in the same place, run `rondo backup` once with --take-over".into()
    });
    plan.damage.files.iter().cloned().chain(buckets).chain(tokens).chain(left_out).chain(place)
}

pub(super) fn planned(args: &RestoreArgs, plan: &Plan) -> Result<(), Failure> {
    let tokens: Vec<_> = plan.tokens.new.iter().map(|token| token.name.as_str()).collect();
    let expired: u64 = plan.contents().map(|content| content.expired).sum();
    require_live_key(args, plan, expired)?;
    let (keys, name) = (plan.keys() - expired, &plan.backup);
    let printed = match args.target.output {
        Output::Table => {
            let rows: Vec<_> = plan.buckets.values().map(row).collect();
            let table = table(&["bucket", "keys", "size", "new", "replaced", "equal", "properties to set"], &rows);
            let tokens = if tokens.is_empty() { String::new() } else { format!("tokens: {}\n", tokens.join(", ")) };
            let expired = mention_expired(expired);
            print(&format!(
                "{table}\n{tokens}{keys} keys of the backup {name} would be restored{expired}; nothing was written"
            ))
        }
        Output::Json => print_json(&json!({
            "name": name,
            "keys": keys,
            "expired": expired,
            "buckets": Value::from_iter(plan.buckets.values().map(bucket_json)),
            "tokens": tokens,
            "damaged": plan.damage.files,
        })),
    };
    let tight = plan
        .buckets
        .values()
        .filter(|bucket| bucket.obstacle().is_none() && !bucket.content.fits(&bucket.properties.during));
    let refusals =
        tight.map(|bucket| format!("bucket {} refuses keys: raise limits.value_bytes or max_siblings", bucket.name));
    verdict(plan, refusals.collect()).and(printed)
}

/// Fails if the one key that `--key` asks for has expired.
fn require_live_key(args: &RestoreArgs, plan: &Plan, expired: u64) -> Result<(), Failure> {
    let Some(key) = args.key.as_ref().filter(|_| expired > 0) else { return Ok(()) };
    Err(Failure::NotFound(format!("the value of {key:?} in the backup {} has expired", plan.backup)))
}

fn mention_expired(keys: u64) -> String {
    if keys > 0 { format!("; {keys} have expired") } else { String::new() }
}

fn row(bucket: &BucketPlan) -> Vec<String> {
    let BucketPlan { name, content, properties, comparison, .. } = bucket;
    let counts = comparison.map(|keys| [keys.new, keys.replaced, keys.equal].map(|count| count.to_string()));
    let [new, replaced, equal] = counts.unwrap_or_default();
    let change =
        bucket.obstacle().map_or_else(|| shown(&properties.before, &properties.after), |_| "(left out)".into());
    vec![name.clone(), content.keys.to_string(), bytes(content.bytes), new, replaced, equal, change]
}

fn bucket_json(bucket: &BucketPlan) -> Value {
    json!({
        "name": bucket.name,
        "keys": bucket.content.keys,
        "bytes": bucket.content.bytes,
        "lost": bucket.content.lost,
        "comparison": bucket.comparison,
        "properties": difference(&bucket.properties.before, &bucket.properties.after),
        "left_out": bucket.obstacle(),
    })
}

pub(super) fn done(args: &RestoreArgs, plan: &Plan, done: Done) -> Result<(), Failure> {
    let Done { written, tokens, mut problems, retries, took } = done;
    let Written { keys, bytes: size, expired, refused, named, given_up } = written;
    let (name, seconds) = (&plan.backup, took.as_secs_f64());
    require_live_key(args, plan, expired)?;
    let printed = match args.target.output {
        Output::Table => {
            let tokens = if args.tokens { format!(" and {tokens} tokens") } else { String::new() };
            let (expired, size) = (mention_expired(expired), bytes(size));
            print(&format!(
                "{keys} keys ({size}){tokens} of the backup {name} are restored after {seconds:.1} s{expired}"
            ))
        }
        Output::Json => print_json(&json!({
            "name": name,
            "keys": keys,
            "bytes": size,
            "seconds": seconds,
            "retries": retries,
            "refused": refused,
            "expired": expired,
            "tokens": tokens,
            "buckets": Value::from_iter(plan.buckets.values().map(bucket_json)),
            "damaged": plan.damage.files,
        })),
    };
    problems.extend(
        given_up.iter().map(|(bucket, why)| format!("bucket {bucket} is incomplete; run the restore again: {why}")),
    );
    problems.extend(named);
    problems.extend((refused > 0).then(|| format!("{refused} keys are not restored, because the nodes refuse them")));
    verdict(plan, problems).and(printed)
}

/// Fails unless everything comes back. It is a conflict if nothing else is wrong.
fn verdict(plan: &Plan, mut problems: Vec<String>) -> Result<(), Failure> {
    problems.extend(plan.losses());
    let has_failed = !problems.is_empty() || plan.buckets.values().any(|bucket| bucket.failure.is_some());
    let left_out = |bucket: &BucketPlan| Some(format!("bucket {} is left out: {}", bucket.name, bucket.obstacle()?));
    problems.extend(plan.buckets.values().filter_map(left_out));
    match problems.join("\n") {
        message if has_failed => Err(Failure::Failed(message)),
        message if message.is_empty() => Ok(()),
        message => Err(Failure::Conflict(message)),
    }
}
