//! Lets a transaction run again after one of its increments has failed on a [TTL guard](crate::routes::kv::ttl_guard).
//!
//! An increment that says nothing about the TTL removes its key's TTL, which is probably a mistake. Such a line is sent
//! with a *guard*, which makes the transaction fail if the key has a TTL. If the bucket has the property `strict`, the
//! client gets that failure. In any other bucket, the transaction runs again without guards, and the client gets a
//! warning.

use rondo_coordinator::Outcome;
use rondo_coordinator::transaction::{Cause, TransactionFailure, TransactionRequest};

use super::line::CheckedLine;
use crate::routes::kv::ttl_guard;

/// A copy of the request for the second run, in which only the lines for strict buckets keep their guards. `None` if
/// there is no guard to remove.
///
/// All other guards are removed at once, so that a transaction runs at most twice. As a result, only the first line
/// that removes a TTL gets the warning.
pub(super) fn without_guards(lines: &[CheckedLine], request: &TransactionRequest) -> Option<TransactionRequest> {
    let mut unguarded: Option<TransactionRequest> = None;

    for (index, line) in lines.iter().enumerate() {
        let has_guard = request.lines[index].operation.change().is_some_and(|change| change.attempt.guards_ttl);
        if has_guard && !line.request.bucket.is_strict() {
            let copy = unguarded.get_or_insert_with(|| request.clone());
            let change = copy.lines[index].operation.change_mut().expect("invariant: a line with a guard has a change");
            change.attempt.guards_ttl = false;
        }
    }
    unguarded
}

/// If the transaction has failed on a guard in a bucket that is not strict, gives that line its warning and returns
/// true. The caller should then run the transaction again without guards.
pub(super) fn downgrade_to_warning(lines: &mut [CheckedLine], failed: &TransactionFailure) -> bool {
    let TransactionFailure { line: Some(index), cause: Cause::Key(failure), outcome: Outcome::NotApplied } = failed
    else {
        return false;
    };

    let request = &mut lines[*index].request;
    // `None` if the failure has another cause than a guard, or the bucket is strict.
    let Some(warning) = ttl_guard::excuse(failure, &request.bucket) else { return false };

    request.warning = Some(warning);
    true
}
