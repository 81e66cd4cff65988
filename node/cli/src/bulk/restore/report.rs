//! Prints the plan or the result of a restore, and chooses the exit code.

use std::time::Duration;

use rondo_text::counted;
use serde_json::{Value, json};

use super::compare::Comparison;
use super::plan::{BucketPlan, Plan, Writing};
use super::policy::Policy;
use super::properties::{Properties, difference, shown};
use super::transactions;
use super::write::Written;
use crate::bulk::backup::arguments::RestoreArgs;
use crate::terminal::failure::Failure;
use crate::terminal::output::{Output, bytes, print, print_json, say, table};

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
        let has_registers = matches!(bucket.writing, Writing::NewRegisters | Writing::OverRegisters)
            && bucket.content.keys > 0
            && plan.backup.is_some();
        let registers =
            || format!("bucket {name} gets its locks and counters from the backup: raise its fencing numbers");
        (saved != after).then(kept).into_iter().chain(has_registers.then(registers))
    });
    let tokens = plan
        .tokens
        .taken
        .iter()
        .map(|name| format!("token {name} is skipped: the cluster has another token with the same name or text"));
    let left_out = (!plan.tokens.left_out.is_empty()).then(|| {
        format!(
            "without --tokens, these access tokens are not restored, so their clients will get a 401: {}",
            plan.tokens.left_out.join(", ")
        )
    });
    let place = plan.is_succession.then(|| {
        "the backup is from another cluster; to continue backing up to the same location, run `rondo backup` once \
         with --take-over"
            .into()
    });
    plan.damage.files.iter().cloned().chain(buckets).chain(tokens).chain(left_out).chain(place)
}

pub(super) fn planned(args: &RestoreArgs, plan: &Plan) -> Result<(), Failure> {
    let tokens: Vec<_> = plan.tokens.new.iter().map(|token| token.name.as_str()).collect();
    let expired: u64 = plan.contents().map(|content| content.expired).sum();
    require_live_key(args, plan, expired)?;
    let conditional = plan.buckets.values().filter(|it| it.policy.is_conditional() && it.obstacle().is_none());
    let spared = conditional.filter_map(|bucket| bucket.comparison).fold(Comparison::default(), Comparison::plus);
    let keys = (plan.keys() - expired).saturating_sub(spared.spared());
    let (name, origin) = (&plan.backup, &plan.origin);
    say_what_stays(args, plan, Left { written: keys, expired, spared });
    let summary = format!(
        "{} from {origin} would be restored{}; nothing was written",
        counted(keys, "key", "keys"),
        mention_expired(expired)
    );
    let printed = match args.target.output {
        // Stdout has the keys, and nothing else.
        _ if args.diff => {
            say(&summary);
            Ok(())
        }
        Output::Table => {
            let rows: Vec<_> = plan.buckets.values().map(row).collect();
            let table = table(&["bucket", "keys", "size", "new", "replaced", "equal", "properties to set"], &rows);
            let tokens = if tokens.is_empty() { String::new() } else { format!("tokens: {}\n", tokens.join(", ")) };
            print(&format!("{table}\n{tokens}{summary}"))
        }
        Output::Json => print_json(&json!({
            "name": name,
            "keys": keys,
            "expired": expired,
            "not_in_backup": plan.unsaved,
            "buckets": Value::from_iter(plan.buckets.values().map(bucket_json)),
            "tokens": tokens,
            "damaged": plan.damage.files,
            "transactions": plan.transactions,
        })),
    };
    let tight = plan
        .buckets
        .values()
        .filter(|bucket| bucket.obstacle().is_none() && !bucket.content.fits(&bucket.properties.during));
    let refusals = tight
        .map(|bucket| format!("bucket {} rejects some keys: raise limits.value_bytes or max_siblings", bucket.name));
    verdict(plan, refusals.collect(), left_out(args, spared).collect()).and(printed)
}

/// Fails if the one key that `--key` asks for has expired.
fn require_live_key(args: &RestoreArgs, plan: &Plan, expired: u64) -> Result<(), Failure> {
    let Some(key) = args.key.as_ref().filter(|_| expired > 0) else { return Ok(()) };
    Err(Failure::NotFound(format!(
        "the value of {key:?} in {} has expired; --ttl restores it with another TTL",
        plan.origin
    )))
}

/// How many keys a restore tries to write, and how many it does not.
struct Left {
    written: u64,
    expired: u64,
    spared: Comparison,
}

/// Says which keys stay as they are, although the restore has done what it was asked to.
fn say_what_stays(args: &RestoreArgs, plan: &Plan, Left { written, expired, spared }: Left) {
    let lists = if args.diff { "" } else { "; --dry-run --diff lists such keys" };
    if spared.diverged > 0 {
        let keys = counted(
            spared.diverged,
            "key keeps a different value or stays deleted",
            "keys keep a different value or stay deleted",
        );
        let why = if args.undo_from.is_some() { ", because of a write outside the window" } else { "" };
        say(&format!("{keys}{why}{lists}"));
    }
    if plan.unsaved > 0 {
        let keys = counted(plan.unsaved, "key is kept that was", "keys are kept that were");
        say(&format!("{keys} written in the window but not found in the backup{lists}"));
    }
    if expired > 0 && args.key.is_none() {
        say("expired values are left out; use --bucket with --ttl to restore them with another TTL, or with none");
    }
    if Policy::chosen(args) == Some(Policy::Missing) && written == 0 && spared.spared() > 0 {
        say(&format!("no key from {} is missing; for keys that were deleted earlier, add --at", plan.origin));
    }
}

/// The keys that the restore should perhaps have written, but could not decide on.
fn left_out(args: &RestoreArgs, Comparison { withheld, too_late, .. }: Comparison) -> impl Iterator<Item = String> {
    let no_trace = match args.undo_from {
        Some(_) => {
            "the cluster no longer knows when they were deleted. --missing restores such keys even if they were \
             deleted outside the window; use --bucket and --prefix to narrow the selection"
        }
        None => {
            "the cluster has no trace of them: they were either lost or deleted later. --missing restores both \
             kinds; use --bucket, --prefix and --written-after to narrow the selection"
        }
    };
    let late = "the values in the backup do not predate the window; choose an earlier backup";
    let causes = [(withheld, no_trace), (too_late, late)].into_iter().filter(|(keys, _)| *keys > 0);
    causes.map(|(keys, why)| format!("{} left out, because {why}", counted(keys, "key is", "keys are")))
}

fn still_lost(plan: &Plan) -> impl Iterator<Item = String> {
    plan.buckets.values().filter(|bucket| bucket.is_lost).map(|BucketPlan { name, content, .. }| {
        if content.keys == 0 {
            return format!(
                "bucket {name} still rejects requests, and none of its keys was found: use --at to choose a backup \
                 from before the loss, or run `rondo bucket accept-loss {name}`"
            );
        }
        format!(
            "bucket {name} still rejects requests, because its counters may be behind their latest values. Raise \
             them using the header `Rondo-Restoring: true`, then run `rondo bucket accept-loss {name}`"
        )
    })
}

fn mention_expired(keys: u64) -> String {
    if keys > 0 { format!("; {} expired", counted(keys, "has", "have")) } else { String::new() }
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
    let Written { keys, bytes: size, expired, refused, named, spared, named_spared, given_up } = written;
    let (name, origin, seconds) = (&plan.backup, &plan.origin, took.as_secs_f64());
    named_spared.iter().for_each(|line| say(line));
    say_what_stays(args, plan, Left { written: keys + refused, expired, spared });
    require_live_key(args, plan, expired)?;
    let lacks_keys = refused > 0 || !given_up.is_empty() || plan.buckets.values().any(|it| it.failure.is_some());
    let transactions = transactions::after(plan.transactions, lacks_keys);
    let printed = match args.target.output {
        Output::Table => {
            let tokens =
                if args.tokens { format!(" and {}", counted(tokens, "token", "tokens")) } else { String::new() };
            let (expired, size) = (mention_expired(expired), bytes(size));
            let known = if spared.equal > 0 { format!("; {} needed no write", spared.equal) } else { String::new() };
            let verb = if keys == 1 && !args.tokens { "is" } else { "are" };
            let keys = counted(keys, "key", "keys");
            print(&format!(
                "{keys} ({size}){tokens} from {origin} {verb} restored after {seconds:.1} s{known}{expired}"
            ))
        }
        Output::Json => print_json(&json!({
            "name": name,
            "keys": keys,
            "bytes": size,
            "seconds": seconds,
            "retries": retries,
            "refused": refused,
            "known": spared.equal,
            "diverged": spared.diverged,
            "withheld": spared.withheld,
            "too_late": spared.too_late,
            "not_in_backup": plan.unsaved,
            "expired": expired,
            "tokens": tokens,
            "buckets": Value::from_iter(plan.buckets.values().map(bucket_json)),
            "damaged": plan.damage.files,
            "transactions": transactions,
        })),
    };
    problems.extend(
        given_up.iter().map(|(bucket, why)| format!("bucket {bucket} is incomplete; run the restore again: {why}")),
    );
    problems.extend(named);
    problems.extend((refused > 0).then(|| {
        counted(
            refused,
            "key was not restored, because the nodes rejected it",
            "keys were not restored, because the nodes rejected them",
        )
    }));
    verdict(plan, problems, left_out(args, spared).chain(still_lost(plan)).collect()).and(printed)
}

/// Fails unless everything comes back. It is a conflict if nothing else is wrong.
fn verdict(plan: &Plan, mut problems: Vec<String>, conflicts: Vec<String>) -> Result<(), Failure> {
    problems.extend(plan.losses());
    let has_failed = !problems.is_empty() || plan.buckets.values().any(|bucket| bucket.failure.is_some());
    let left_out = |bucket: &BucketPlan| Some(format!("bucket {} is left out: {}", bucket.name, bucket.obstacle()?));
    problems.extend(plan.buckets.values().filter_map(left_out).chain(conflicts));
    match problems.join("\n") {
        message if has_failed => Err(Failure::Failed(message)),
        message if message.is_empty() => Ok(()),
        message => Err(Failure::Conflict(message)),
    }
}
