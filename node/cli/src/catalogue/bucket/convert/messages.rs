//! The longer messages of `rondo bucket convert`.
//!
//! A conversion changes the N or the *kind* of a bucket that has data: its mode, or the way it resolves conflicts. One
//! node copies all keys aside, changes the bucket's properties, and writes the keys back in their new form.
//!
//! A `ConversionPlan` is a node's forecast of that. Its `from` and `to` give the old and the new kind as text that ends
//! with the N, such as `conflict=merge n=3` or `mode=linearizable n=5`.

use rondo_api::conversions::{ConversionPlan, RunningConversion};
use rondo_text::counted;

use crate::terminal::output::bytes;

/// Describes what the conversion would do, before the user confirms it.
pub(super) fn consequences(bucket: &str, plan: &ConversionPlan) -> String {
    let keys = counted(plan.keys, "key", "keys");
    let mut lines = vec![
        format!("Converting {bucket} from {} to {} rewrites {keys} ({}).", plan.from, plan.to, bytes(plan.bytes)),
        "- The bucket rejects all requests with a retryable 503 until the conversion has ended.".into(),
        "- Values, metadata, expiry times and indexes stay.".into(),
        "- Every key gets a new ETag and modification time. Lock holders lose their locks, and watchers get a gap."
            .into(),
    ];
    lines.push(placement(plan));

    if plan.to.starts_with("conflict=merge") {
        lines.push("- Values become JSON documents, with sorted fields and the type application/json.".into());
    }
    if !plan.dropped.is_empty() {
        lines.push(format!(
            "- These properties do not apply to the new kind, and are reset: {}.",
            plan.dropped.join(", ")
        ));
    }

    lines.join("\n")
}

/// Describes how many replicas each key will have, and whether that falls short of the new N.
fn placement(plan: &ConversionPlan) -> String {
    let mut line = format!("- Each key will have {}", counted(plan.replicas as u64, "replica", "replicas"));
    if !plan.regions.is_empty() {
        line += &format!(", in {}", plan.regions.join(", "));
    }

    let reaches_n = plan.to.ends_with(&format!(" n={}", plan.replicas));
    if reaches_n {
        return line + ".";
    }

    let remedy = if plan.regions.is_empty() { "members" } else { "members or slots (see `rondo regions`)" };
    format!("{line}: the cluster has no room for more. `rondo status` will report that until you add {remedy}.")
}

/// Lists the keys that prevent the conversion.
pub(super) fn refused_keys(bucket: &str, plan: &ConversionPlan) -> String {
    let keys = counted(plan.refused_keys, "key", "keys");
    let mut lines = vec![format!("{keys} of {bucket} cannot be converted to {}:", plan.to)];

    for refused in &plan.refused {
        lines.push(format!("  {:?}: {}", refused.key, refused.reason));
    }

    // `refused_keys` counts all such keys, but `refused` names only some.
    let unnamed = plan.refused_keys.saturating_sub(plan.refused.len() as u64);
    if unnamed > 0 {
        lines.push(format!("  and {unnamed} more"));
    }

    lines.push("nothing has changed; overwrite or delete these keys, and run the command again".into());
    lines.join("\n")
}

/// Warns that a cancellation loses the keys that have been copied aside, but not written back yet.
pub(super) fn risk_of_cancelling(bucket: &str, running: &RunningConversion) -> String {
    let unwritten = running.copied.saturating_sub(running.written);
    let keys = counted(running.copied, "key", "keys");
    let alternative = match &running.waits_for {
        Some(what) => format!("The conversion waits for {what}. If it can finish, no key is lost."),
        None => "If the conversion finishes, no key is lost.".into(),
    };

    format!("Cancelling permanently loses up to {unwritten} of the {keys} of {bucket}.\n{alternative}")
}

/// Reports that a cancellation has lost keys.
pub(super) fn lost_keys(bucket: &str, lost_keys: u64) -> String {
    let keys = counted(lost_keys, "key", "keys");
    format!(
        "the conversion was cancelled, and {bucket} has lost up to {keys}; `rondo restore` brings them back from a backup"
    )
}
