//! Read-modify-write on several keys: [`Client::transact`].
//!
//! It reads the keys, calls the caller's function, and sends the calls that this returns as one transaction. Each key
//! that was read gets the condition that it is unchanged. If a condition fails, it *starts over* with a new read.
//!
//! The client may also send one transaction several times, if a response is slow or lost. A *copy* is one such request.
//! `transact` starts over only if no copy of the rejected transaction can still be applied (K2).
//!
//! A *line* is one call of a transaction, as JSON. Say `transact` reads a, with the ETag 7, and b, which has no value.
//! If the function returns a put of a, the lines are:
//!
//! ```text
//! put    a   if_match 7
//! check  b   if_none_match *
//! ```

use serde_json::json;
use tokio::time::sleep;

use super::line::{Line, LineFields};
use super::operation::Verb;
use super::transaction::transaction_lines;
use super::update::ATTEMPTS_MAX;
use crate::attempts::JitteredBackoff;
use crate::{BatchLine, Client, Entry, Error, ErrorKind, Result};

/// The fields of a line that are conditions.
const CONDITIONS: [&str; 3] = ["if_match", "if_none_match", "if_fields"];

type BucketAndKey<'a> = (&'a str, &'a str);

impl Client {
    /// Reads a consistent snapshot of keys in linearizable buckets, and passes their entries to `decide`. The calls
    /// that it returns run as one [`transaction`](Self::transaction). Returns an entry for each call.
    ///
    /// The transaction is applied only if none of the keys has changed, including those that had no value and those
    /// that no call writes. Otherwise, `transact` starts over.
    ///
    /// A call on a key that was read must have no condition of its own. Calls on other keys may have one.
    ///
    /// # Errors
    /// - The error of `decide`, or that of a rejected call. Nothing has changed.
    /// - [`ErrorKind::Conflict`] after 100 attempts.
    /// - An error with [`Error::maybe_applied`]. The transaction may have been applied, so calling `transact` again
    ///   could apply it twice.
    pub async fn transact<L: IntoIterator<Item = C>, C: Into<BatchLine>>(
        &self,

        keys: &[(&str, &str)],
        mut decide: impl FnMut(&[Entry]) -> Result<L, Box<dyn std::error::Error + Send + Sync>>,
    ) -> Result<Vec<Entry>> {
        let reads = transaction_lines(keys.iter().map(|(bucket, key)| self.get(bucket, key)))?;
        let mut seen = self.run_transaction(None, &reads).await?;
        let mut backoff = JitteredBackoff::default();

        for _ in 0..ATTEMPTS_MAX {
            let calls = transaction_lines(decide(&seen).map_err(Error::of_value)?)?;

            // The keys were read at one instant, so there is nothing left to confirm.
            if calls.is_empty() {
                return Ok(Vec::new());
            }

            // Only a rejection (409 or 412) can be a reason to start over.
            let error = match self.commit_if_unchanged(calls, keys, &seen).await {
                Ok(results) => return Ok(results),
                Err(error) if error.has_status(409) || error.has_status(412) => error,
                Err(error) => return Err(error),
            };

            // In rare cases a copy of the rejected transaction is still on its way (`maybe_applied`). Starting over
            // could then apply the change twice. Say b had no value when it was read:
            //
            // 1. The first copy gets no response, because a node holds it up.
            // 2. Another client creates b, so the second copy is rejected.
            // 3. `transact` starts over, and commits.
            // 4. b is deleted. The first copy now finds b without a value, as it requires, and may commit too.
            //
            // That cannot happen if the changed key had an ETag when it was read (`has_lost_etag`). A replaced ETag
            // never returns, so every copy will be rejected. In all other cases, the caller gets the error.
            let changed = index_of_changed_key(&error, keys);
            let has_lost_etag = changed.is_some_and(|index| seen[index].version.etag.is_some());
            if error.maybe_applied() && !has_lost_etag {
                return Err(error.with_kind(ErrorKind::Unavailable));
            }

            sleep(backoff.next_pause()).await;
            let current = self.run_transaction(None, &reads).await?;

            // If the error names no key that was read, the node has rejected one of the caller's calls. But `decide`
            // may have derived that call from an outdated value, and a node names only one of the lines that fail. So
            // the error is returned only if all keys are still as they were read.
            if changed.is_none() && have_same_etags(&current, &seen) {
                return Err(error);
            }
            seen = current;
        }

        let why =
            format!("a concurrent write changed a key before each of {ATTEMPTS_MAX} attempts; nothing has changed");
        Err(Error::new(ErrorKind::Conflict, why))
    }

    /// Runs the calls as a transaction, on the condition that `keys` still have the entries in `seen`.
    async fn commit_if_unchanged(
        &self,

        calls: Vec<Line>,
        keys: &[BucketAndKey<'_>],
        seen: &[Entry],
    ) -> Result<Vec<Entry>> {
        let call_count = calls.len();
        let lines = with_conditions(calls, keys, seen)?;

        // The client sends a second copy of a slow request. If one copy is rejected, it normally waits only briefly for
        // the other, and then reports `maybe_applied`. If the changed key had no ETag, `transact` would have to give up
        // on that error. So if any key has none, `needing_certainty` makes the client wait a whole timeout for the
        // other copy's outcome.
        let lacks_etag = seen.iter().any(|entry| entry.version.etag.is_none());
        let client = if lacks_etag { &self.needing_certainty() } else { self };
        let mut results = client.run_transaction(None, &lines).await?;

        // The remaining results are those of the added checks.
        results.truncate(call_count);
        Ok(results)
    }
}

fn have_same_etags(current: &[Entry], seen: &[Entry]) -> bool {
    current.iter().zip(seen).all(|(current, seen)| current.version.etag == seen.version.etag)
}

/// Gives each key that was read the condition that it is unchanged: in the call that writes it, or else in a check
/// after all calls.
fn with_conditions(calls: Vec<Line>, keys: &[BucketAndKey<'_>], seen: &[Entry]) -> Result<Vec<Line>> {
    let mut unwritten = Vec::from_iter(keys.iter().zip(seen));
    let mut lines = Vec::new();

    for call in calls {
        if call.verb == Verb::Get {
            return Err(Error::invalid(
                "the function passed to transact must not return a get; add the key to the keys to read instead",
            ));
        }

        let fields = call.fields()?;
        let bucket = string_field(&fields, "bucket");
        let key = string_field(&fields, "key");

        // A call on a key that was not read stays as it is.
        let Some(index) = unwritten.iter().position(|(name, _)| **name == (bucket.as_str(), key.as_str())) else {
            lines.push(call);
            continue;
        };

        if has_condition(&fields) {
            return Err(Error::invalid(format!("{bucket}/{key} was read, so its call cannot have another condition")));
        }

        let (_, entry) = unwritten.remove(index);
        lines.push(require_unchanged(fields, entry)?);
    }

    for ((bucket, key), entry) in unwritten {
        let check = Line::parse(json!({"op": "check", "bucket": bucket, "key": key}).to_string())?;
        lines.push(require_unchanged(check.fields()?, entry)?);
    }

    Ok(lines)
}

fn has_condition(fields: &LineFields) -> bool {
    CONDITIONS.iter().any(|&name| fields.get(name).is_some_and(|json| json.get() != "null"))
}

/// Builds a line with these fields, and with the condition that its key still has this entry.
fn require_unchanged(fields: LineFields, entry: &Entry) -> Result<Line> {
    if let Some(etag) = &entry.version.etag {
        return Line::of_fields(fields, &[("if_match", etag.as_str())]);
    }

    // Deleting a key without a value has no effect, so a node rejects `if_none_match` on a delete. Send a check of that
    // condition instead.
    if rondo_text::is_word(&string_field(&fields, "op"), "delete") {
        return Line::of_fields(fields, &[("op", "check"), ("if_none_match", "*")]);
    }

    Line::of_fields(fields, &[("if_none_match", "*")])
}

/// Returns the value of a field, or an empty string if the field is missing or not a string.
fn string_field(fields: &LineFields, name: &str) -> String {
    fields.get(name).and_then(|json| serde_json::from_str(json.get()).ok()).unwrap_or_default()
}

/// If the transaction was rejected because one of the keys that were read has changed, returns its index in `keys`.
fn index_of_changed_key(error: &Error, keys: &[BucketAndKey<'_>]) -> Option<usize> {
    if error.problem_name() != Some("condition-failed") {
        return None;
    }

    // A put whose expiry time has passed gets this problem too, but with the name of a parameter. Its key has not
    // changed, so starting over would not help.
    if error.problem().is_some_and(|problem| problem.parameter.is_some()) {
        return None;
    }

    let line = error.failed_line()?;
    let bucket = line.bucket?;
    let key = line.key?;
    keys.iter().position(|name| *name == (bucket.as_str(), key.as_str()))
}
