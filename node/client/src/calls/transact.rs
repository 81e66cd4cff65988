//! Reads keys, and commits what a function makes of them unless one has changed (K2).

use serde_json::json;
use tokio::time::sleep;

use super::batch::{Line, Members};
use super::operation::Verb;
use super::transaction::lines;
use super::update::ATTEMPTS_MAX;
use crate::attempts::Pauses;
use crate::{BatchLine, Client, Entry, Error, ErrorKind, Result};

/// The fields of a line that are conditions.
const CONDITIONS: [&str; 3] = ["if_match", "if_none_match", "if_fields"];

/// A bucket and a key.
type Name<'a> = (&'a str, &'a str);

impl Client {
    /// Reads keys of linearizable buckets at one instant, and passes their entries to `decide`. The calls that it returns are one
    /// [`transaction`](Self::transaction), which happens only if none of these keys has changed. Otherwise it all begins again.
    /// That includes the keys that had no value, and those that no call writes. Returns an entry for each call.
    ///
    /// A call on a key that was read must have no condition of its own. Calls on other keys may have one.
    ///
    /// # Errors
    /// That of `decide` or of a refused call, after which nothing has changed. [`ErrorKind::Conflict`] after 100 attempts. With
    /// [`Error::maybe_applied`], the transaction may have happened, and a further call could make it twice.
    pub async fn transact<L: IntoIterator<Item = C>, C: Into<BatchLine>>(
        &self,
        keys: &[(&str, &str)],
        mut decide: impl FnMut(&[Entry]) -> Result<L, Box<dyn std::error::Error + Send + Sync>>,
    ) -> Result<Vec<Entry>> {
        let reads = lines(keys.iter().map(|(bucket, key)| self.get(bucket, key)))?;
        let (mut seen, mut pauses) = (self.commit(None, &reads).await?, Pauses::default());
        for _ in 0..ATTEMPTS_MAX {
            let calls = lines(decide(&seen).map_err(Error::of_value)?)?;
            // The keys were read at one instant, so there is nothing left to confirm.
            if calls.is_empty() {
                return Ok(Vec::new());
            }
            let count = calls.len();
            let lacks_etag = seen.iter().any(|entry| entry.version.etag.is_none());
            let client = if lacks_etag { &self.needing_certainty() } else { self };
            let error = match client.commit(None, &guarded(calls, keys, &seen)?).await {
                Ok(results) => return Ok(results.into_iter().take(count).collect()),
                Err(error) if error.problem().is_some_and(|problem| matches!(problem.status, 409 | 412)) => error,
                Err(error) => return Err(error),
            };
            let changed = changed_key(&error, keys).map(|place| &seen[place]);
            // An attempt without an answer may still be on its way. Only an ETag that has gone rules it out, because that never returns.
            if error.maybe_applied() && changed.is_none_or(|entry| entry.version.etag.is_none()) {
                return Err(error.with_kind(ErrorKind::Unavailable));
            }
            sleep(pauses.next()).await;
            let present = self.commit(None, &reads).await?;
            // A node names any one of the lines that fail. That may be a call that `decide` has made of an outdated value.
            let is_same = present.iter().zip(&seen).all(|(now, before)| now.version.etag == before.version.etag);
            if changed.is_none() && is_same {
                return Err(error);
            }
            seen = present;
        }
        let why =
            format!("a concurrent write changed a key before each of {ATTEMPTS_MAX} attempts; nothing has changed");
        Err(Error::new(ErrorKind::Conflict, why))
    }
}

/// Gives each key that was read the condition that it is unchanged: in the call that writes it, or in a check after all calls.
fn guarded(calls: Vec<Line>, keys: &[Name<'_>], seen: &[Entry]) -> Result<Vec<Line>> {
    let (mut unwritten, mut lines) = (Vec::from_iter(keys.iter().zip(seen)), Vec::new());
    for call in calls {
        if call.verb == Verb::Get {
            return Err(Error::invalid(
                "the function passed to transact must not return a get; add the key to the keys to read instead",
            ));
        }
        let members = call.members()?;
        let (bucket, key) = (text(&members, "bucket"), text(&members, "key"));
        let Some(place) = unwritten.iter().position(|(name, _)| **name == (bucket.as_str(), key.as_str())) else {
            lines.push(call);
            continue;
        };
        if CONDITIONS.iter().any(|name| members.get(*name).is_some_and(|json| json.get() != "null")) {
            return Err(Error::invalid(format!("{bucket}/{key} was read, so its call cannot have another condition")));
        }
        lines.push(unchanged(members, unwritten.remove(place).1)?);
    }
    for ((bucket, key), entry) in unwritten {
        let check = Line::of_text(json!({"op": "check", "bucket": bucket, "key": key}).to_string())?;
        lines.push(unchanged(check.members()?, entry)?);
    }
    Ok(lines)
}

fn unchanged(members: Members, entry: &Entry) -> Result<Line> {
    match &entry.version.etag {
        Some(etag) => Line::with_texts(members, &[("if_match", etag.as_str())]),
        // A node refuses this condition on a delete, which would have no effect under it.
        None if rondo_text::is_word(&text(&members, "op"), "delete") => {
            Line::with_texts(members, &[("op", "check"), ("if_none_match", "*")])
        }
        None => Line::with_texts(members, &[("if_none_match", "*")]),
    }
}

fn text(members: &Members, name: &str) -> String {
    members.get(name).and_then(|json| serde_json::from_str(json.get()).ok()).unwrap_or_default()
}

/// The place of the key that was read and whose condition has failed, if that is the cause of the error.
fn changed_key(error: &Error, keys: &[Name<'_>]) -> Option<usize> {
    let line = error.failed_line().filter(|_| error.name() == Some("condition-failed"))?;
    // A put whose time of expiry has passed gets this problem too, and would get it again.
    if error.problem().is_some_and(|problem| problem.parameter.is_some()) {
        return None;
    }
    let (bucket, key) = line.bucket.zip(line.key)?;
    keys.iter().position(|name| *name == (bucket.as_str(), key.as_str()))
}
