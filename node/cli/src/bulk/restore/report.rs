//! Prints the plan of a dry run (`dry_run`) or the outcome of a restore (`result`), as text or as JSON.
//!
//! A restore writes *saved* keys, from a backup or from old disks. Its `Plan` has an entry for each bucket. A bucket
//! that cannot be restored is *left out*, and the others are *included*. A *conditional* restore, such as `--missing`,
//! reads each key from the cluster first and skips some, which a `Comparison` counts by reason.
//!
//! Both functions end with `exit::check_complete`, which turns two lists of messages into the command's error:
//!
//! - *Problems* are failures, such as keys that the nodes rejected. They give exit code 1.
//! - *Conflicts* are left for the operator to decide. Without a problem, they give exit code 6.
//!
//! An error of printing is kept in `printed`, and returned only after that check. A closed pipe exits with 0, so
//! returning its error at once would hide a failed restore.

use std::time::Duration;

use rondo_api::backup::Transactions;
use rondo_text::counted;
use serde_json::{Value, json};

use super::compare::Comparison;
use super::plan::{BucketPlan, Plan};
use super::properties::{difference, difference_text};
use super::warnings::{self, KeyCounts};
use super::write::WriteTotals;
use super::{exit, transactions};
use crate::bulk::backup::arguments::RestoreArgs;
use crate::terminal::failure::Failure;
use crate::terminal::output::{Output, bytes, print, print_json, say, table};

/// What a restore has done.
pub(super) struct RestoreResult {
    /// The numbers of keys that were written, skipped, expired or refused, with messages about them.
    pub(super) written: WriteTotals,

    /// The number of access tokens that were restored.
    pub(super) tokens: usize,

    /// A message for each failure that does not concern a key.
    pub(super) problems: Vec<String>,

    /// The number of requests that were sent again.
    pub(super) retries: u64,
    pub(super) took: Duration,
}

/// Prints what the restore would do, and fails if it would not restore everything.
pub(super) fn dry_run(args: &RestoreArgs, plan: &Plan) -> Result<(), Failure> {
    let counts = planned_counts(plan);
    // This fails only with `--key`, if that one key has expired.
    exit::require_live_key(args, plan, counts.expired)?;

    warnings::about_unchanged_keys(args, plan, counts);
    let printed = print_plan(args, plan, counts);

    let mut problems = Vec::new();
    for bucket in plan.included_buckets() {
        // Predict rejections: compare the largest saved values and numbers of siblings with the limits that the bucket
        // will have while the keys are written.
        if !bucket.saved.fits(&bucket.properties.during) {
            let name = &bucket.name;
            problems.push(format!("bucket {name} rejects some keys: raise limits.value_bytes or max_siblings"));
        }
    }

    // The conflicts are the skipped keys that may need restoring after all, such as those that the cluster has either
    // lost or deleted.
    exit::check_complete(plan, problems, exit::undecided_keys(args, counts.skipped))?;
    printed
}

fn planned_counts(plan: &Plan) -> KeyCounts {
    let mut expired = 0;
    let mut skipped = Comparison::default();

    for bucket in plan.included_buckets() {
        expired += bucket.saved.expired;

        // Only a conditional restore skips keys. Any other also writes the keys that the cluster already has.
        if bucket.policy.is_conditional()
            && let Some(comparison) = bucket.comparison
        {
            skipped = skipped.plus(comparison);
        }
    }

    // `attempted` is the number of keys that the restore would try to write.
    let live = plan.keys() - expired;
    KeyCounts { attempted: live.saturating_sub(skipped.unwritten()), expired, skipped }
}

fn print_plan(args: &RestoreArgs, plan: &Plan, counts: KeyCounts) -> Result<(), Failure> {
    let summary = format!(
        "{} from {} would be restored{}; nothing was written",
        counted(counts.attempted, "key", "keys"),
        plan.origin,
        expired_remark(counts.expired)
    );

    // With `--diff`, stdout has the differing keys and nothing else.
    if args.diff {
        say(&summary);
        return Ok(());
    }

    let tokens: Vec<_> = plan.tokens.new.iter().map(|token| token.name.as_str()).collect();
    match args.target.output {
        Output::Table => {
            let rows: Vec<_> = plan.buckets.values().map(bucket_row).collect();
            let table = table(&["bucket", "keys", "size", "new", "replaced", "equal", "properties to set"], &rows);
            let tokens = if tokens.is_empty() { String::new() } else { format!("tokens: {}\n", tokens.join(", ")) };

            print(&format!("{table}\n{tokens}{summary}"))
        }
        Output::Json => print_json(&json!({
            "name": plan.backup,
            "keys": counts.attempted,
            "expired": counts.expired,
            "not_in_backup": plan.unsaved_keys,
            "buckets": Value::from_iter(plan.buckets.values().map(bucket_json)),
            "tokens": tokens,
            "damaged": plan.damage.files,
            "transactions": plan.transactions,
        })),
    }
}

/// Prints what the restore has done, and fails if it has not restored everything.
pub(super) fn result(args: &RestoreArgs, plan: &Plan, result: RestoreResult) -> Result<(), Failure> {
    let written = &result.written;
    for message in &written.skipped_messages {
        say(message);
    }

    let attempted = written.keys + written.refused;
    let counts = KeyCounts { attempted, expired: written.expired, skipped: written.skipped };
    warnings::about_unchanged_keys(args, plan, counts);
    // This fails only with `--key`, if that one key has expired.
    exit::require_live_key(args, plan, written.expired)?;

    let lacks_keys = !written.is_complete() || plan.has_failed_bucket();
    // Whether the restored keys contain each transaction in full. If the plan expected that but keys are lacking, this
    // call also prints a warning.
    let consistency = transactions::recheck_consistency_and_warn(plan.transactions, lacks_keys);
    let printed = match args.target.output {
        Output::Table => print(&result_text(args, plan, &result)),
        Output::Json => print_json(&result_json(plan, &result, consistency)),
    };

    let mut problems = result.problems;
    problems.extend(write_problems(result.written));

    // The conflicts are the skipped keys that may need restoring after all, and the buckets that still reject clients
    // because `rondo recover` closed them after a loss of keys.
    let mut conflicts = exit::undecided_keys(args, counts.skipped);
    conflicts.extend(exit::buckets_still_lost(plan));

    exit::check_complete(plan, problems, conflicts)?;
    printed
}

fn result_text(args: &RestoreArgs, plan: &Plan, result: &RestoreResult) -> String {
    let written = &result.written;

    let keys = counted(written.keys, "key", "keys");
    let size = bytes(written.bytes);
    let tokens =
        if args.tokens { format!(" and {}", counted(result.tokens, "token", "tokens")) } else { String::new() };
    let origin = &plan.origin;
    let verb = if written.keys == 1 && !args.tokens { "is" } else { "are" };
    let seconds = result.took.as_secs_f64();
    let known = match written.skipped.equal {
        0 => String::new(),
        count => format!("; {count} needed no write"),
    };
    let expired = expired_remark(written.expired);

    format!("{keys} ({size}){tokens} from {origin} {verb} restored after {seconds:.1} s{known}{expired}")
}

/// The result as JSON. Four fields count skipped keys: the cluster already has the saved value (`known`), has another
/// value or a delete (`diverged`), or has no trace of the key (`withheld`), or the saved value is too recent for
/// `--undo-from` (`too_late`). `not_in_backup` counts the keys whose writes `--undo-from` cannot undo, because the
/// backup lacks them.
fn result_json(plan: &Plan, result: &RestoreResult, consistency: Option<Transactions>) -> Value {
    let written = &result.written;

    json!({
        "name": plan.backup,
        "keys": written.keys,
        "bytes": written.bytes,
        "seconds": result.took.as_secs_f64(),
        "retries": result.retries,
        "refused": written.refused,
        "known": written.skipped.equal,
        "diverged": written.skipped.diverged,
        "withheld": written.skipped.withheld,
        "too_late": written.skipped.too_late,
        "not_in_backup": plan.unsaved_keys,
        "expired": written.expired,
        "tokens": result.tokens,
        "buckets": Value::from_iter(plan.buckets.values().map(bucket_json)),
        "damaged": plan.damage.files,
        "transactions": consistency,
    })
}

/// The messages about keys that could not be written.
fn write_problems(written: WriteTotals) -> Vec<String> {
    let mut problems = Vec::new();

    for (bucket, why) in &written.abandoned_buckets {
        problems.push(format!("bucket {bucket} is incomplete; run the restore again: {why}"));
    }

    problems.extend(written.refused_messages);
    if written.refused > 0 {
        problems.push(counted(
            written.refused,
            "key was not restored, because the nodes rejected it",
            "keys were not restored, because the nodes rejected them",
        ));
    }

    problems
}

fn expired_remark(keys: u64) -> String {
    if keys > 0 { format!("; {} expired", counted(keys, "has", "have")) } else { String::new() }
}

/// A row of the dry run's table. `saved` counts the backup's keys, and `comparison` how they differ from the cluster's.
fn bucket_row(bucket: &BucketPlan) -> Vec<String> {
    let BucketPlan { name, saved, properties, comparison, .. } = bucket;

    let new = comparison.map(|keys| keys.new.to_string()).unwrap_or_default();
    let replaced = comparison.map(|keys| keys.replaced.to_string()).unwrap_or_default();
    let equal = comparison.map(|keys| keys.equal.to_string()).unwrap_or_default();

    let properties_to_set =
        if bucket.is_included() { difference_text(&properties.before, &properties.after) } else { "(left out)".into() };

    vec![name.clone(), saved.keys.to_string(), bytes(saved.bytes), new, replaced, equal, properties_to_set]
}

/// A bucket as JSON. `lost` is an upper bound for the keys that cannot be read from a damaged backup, and `properties`
/// has those that the restore changes.
fn bucket_json(bucket: &BucketPlan) -> Value {
    json!({
        "name": bucket.name,
        "keys": bucket.saved.keys,
        "bytes": bucket.saved.bytes,
        "lost": bucket.saved.lost,
        "comparison": bucket.comparison,
        "properties": difference(&bucket.properties.before, &bucket.properties.after),
        "left_out": bucket.why_left_out(),
    })
}
