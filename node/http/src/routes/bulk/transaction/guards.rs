//! The [TTL guards](crate::routes::kv::ttl_guard) of a transaction's increments.

use rondo_coordinator::Outcome;
use rondo_coordinator::transaction::{Cause, TransactionFailure, TransactionRequest};

use super::line::CheckedLine;
use crate::routes::kv::ttl_guard;

/// The request in which only the lines for strict buckets have guards. `None` if it is the same.
///
/// All others go at once, so that a transaction runs at most twice. Only the first line that removes a TTL gets the warning.
pub(super) fn without_guards(lines: &[CheckedLine], request: &TransactionRequest) -> Option<TransactionRequest> {
    let mut unguarded: Option<TransactionRequest> = None;
    for (index, line) in lines.iter().enumerate() {
        let has_guard = request.lines[index].operation.change().is_some_and(|change| change.attempt.guards_ttl);
        if has_guard && !line.asked.bucket.is_strict() {
            let copy = unguarded.get_or_insert_with(|| request.clone());
            let change = copy.lines[index].operation.change_mut().expect("invariant: a line with a guard has a change");
            change.attempt.guards_ttl = false;
        }
    }
    unguarded
}

/// Returns whether the transaction should run again without guards. If so, the line that has failed gets its warning.
pub(super) fn excuse(lines: &mut [CheckedLine], failed: &TransactionFailure) -> bool {
    let TransactionFailure { line: Some(index), cause: Cause::Key(failure), outcome: Outcome::NotApplied } = failed
    else {
        return false;
    };
    let asked = &mut lines[*index].asked;
    let Some(warning) = ttl_guard::excuse(failure, &asked.bucket) else { return false };

    asked.warning = Some(warning);
    true
}
