//! Sends calls on several keys of which all take effect, or none (docs/app/transactions.md).
//!
//! The request's body has one *line* of JSON for each call, as in a batch, and the response has one for each result.
//! Unlike a batch, a transaction is always one request, and is retried as a whole.

use std::borrow::Cow;

use bytes::Bytes;
use http::Method;
use rondo_api::transaction::{FailedLine, PATH};
use serde::Deserialize;

use super::keys::kinds::Check;
use super::line::Line;
use super::operation::{Operation, Verb};
use crate::{Attempts, BatchLine, Call, Client, Entry, Error, IdempotencyKey, Request, Result};

impl Client {
    /// Creates a call for a [`transaction`](Self::transaction) that only tests a condition, and changes nothing. Set
    /// the condition with a method such as [`Call::if_unchanged`].
    pub fn check(&self, bucket: &str, key: &str) -> Call<Check> {
        self.call(Verb::Check, bucket, key, Ok(Operation::default()))
    }

    /// Applies all of these calls, or none. Returns an entry for each call, as [`batch`](Self::batch) does.
    ///
    /// A transaction has up to 100 calls, on different keys in linearizable buckets. If one call is a `get`, all must
    /// be, and they read a consistent snapshot.
    ///
    /// # Errors
    /// After an error, nothing has changed unless [`Error::maybe_applied`] is true. [`Error::failed_line`] identifies
    /// the call that was rejected.
    pub async fn transaction(&self, calls: impl IntoIterator<Item = impl Into<BatchLine>>) -> Result<Vec<Entry>> {
        let lines = transaction_lines(calls)?;
        self.run_transaction(None, &lines).await
    }

    /// Like [`transaction`](Self::transaction), but it counts once, even if the same calls are sent again with this
    /// idempotency key.
    pub async fn transaction_with_key(
        &self,
        key: impl Into<IdempotencyKey>,
        calls: impl IntoIterator<Item = impl Into<BatchLine>>,
    ) -> Result<Vec<Entry>> {
        let key = key.into();
        let lines = transaction_lines(calls)?;
        self.run_transaction(Some(key), &lines).await
    }

    /// Like [`transaction`](Self::transaction), with or without an idempotency key. Each result is a line of JSON, as
    /// in the response of `POST /v1/transaction`.
    pub async fn transaction_raw(&self, key: Option<IdempotencyKey>, calls: Vec<BatchLine>) -> Result<Vec<Bytes>> {
        let lines = transaction_lines(calls)?;
        self.send_transaction(key, &lines).await
    }

    pub(super) async fn run_transaction(&self, key: Option<IdempotencyKey>, lines: &[Line]) -> Result<Vec<Entry>> {
        if lines.is_empty() {
            return Ok(Vec::new());
        }

        let results = self.send_transaction(key, lines).await?;
        lines.iter().zip(&results).map(|(line, result)| parse_result(line, result)).collect()
    }

    /// Sends a transaction, and returns the result of each line as JSON.
    ///
    /// A retry must not apply a transaction twice (the client's invariant K2). Every write gets an `Idempotency-Key`, a
    /// generated one if `key` is `None`, and every cluster that has transactions recognises retries by it. So a
    /// transaction can always be retried, even if it adds to a counter.
    async fn send_transaction(&self, key: Option<IdempotencyKey>, lines: &[Line]) -> Result<Vec<Bytes>> {
        let body = Vec::from_iter(lines.iter().map(|line| &line.text[..])).join(&b'\n');

        let mut request = Request::new(Method::POST, PATH).header("Content-Type", "application/x-ndjson").body(body);
        request.is_write = lines.iter().any(|line| line.verb != Verb::Get);
        // The idempotency key also makes it safe to start a second attempt while a slow one is still running.
        request.may_overlap = true;
        request.keys = lines.len().max(1);
        // The request is routed to a replica of the key with this hash.
        request.token = primary(lines).map(|line| line.token);
        if let Some(key) = key {
            request = request.idempotency_key(key)?;
        }

        let mut attempts = Attempts::new(self, &request);
        let body = attempts.send_expecting_success(&request).await?.body;

        let results = body.split(|&byte| byte == b'\n').filter(|result| !result.is_empty());
        let results = Vec::from_iter(results.map(|result| body.slice_ref(result)));
        if results.len() != lines.len() {
            let error = Error::not_rondo(format!("{} results for {} lines", results.len(), lines.len()));
            return Err(attempts.final_error(error, &request));
        }

        Ok(results)
    }
}

impl Error {
    /// If a transaction was rejected, returns the call that caused the rejection.
    pub fn failed_line(&self) -> Option<FailedLine> {
        self.0.answer.as_ref()?.json().ok()
    }
}

/// Reads the result of one line from the response to a successful transaction.
fn parse_result(line: &Line, json: &[u8]) -> Result<Entry> {
    let stored = serde_json::from_slice(json).ok();
    let result = match stored.and_then(|stored| line.interpret_result(stored)) {
        Some(result) => result,
        None => Err(Error::not_rondo("a line is not a result")),
    };

    // The response was a success, so an error here must not suggest that a write was not applied.
    let is_write = line.verb != Verb::Get;
    result.map_err(|error| error.or_maybe_applied(is_write))
}

pub(super) fn transaction_lines(calls: impl IntoIterator<Item = impl Into<BatchLine>>) -> Result<Vec<Line>> {
    calls.into_iter().map(|call| call.into().0.and_then(adapt_to_transaction)).collect()
}

/// Turns a delete or a renewal on the condition that the key has no value into a check of that condition.
///
/// Such a write changes nothing even if its condition holds, so nodes do not accept it. For a batch, the line was
/// therefore built with an `if_match` that always fails: a rejection without an ETag shows that the key has no value.
/// In a transaction, that rejection would abort all other lines.
fn adapt_to_transaction(line: Line) -> Result<Line> {
    if !line.only_confirms_absence {
        return Ok(line);
    }

    let mut fields = line.fields()?;
    fields.remove("if_match");
    Line::of_fields(fields, &[("op", "check"), ("if_none_match", "*")])
}

/// Returns the line of the transaction's *primary*, the key that records its decision. That is the lowest key that is
/// written, or else the lowest key. Its leader runs most of the steps, so a request that goes there needs the fewest
/// messages.
fn primary(lines: &[Line]) -> Option<&Line> {
    let ranked = lines.iter().filter_map(|line| Some((PrimaryRank::of(line)?, line)));
    let (_, line) = ranked.min_by(|(one, _), (other, _)| one.cmp(other))?;

    Some(line)
}

/// Orders the lines of a transaction so that the primary comes first: writes before reads, then by bucket and key.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct PrimaryRank<'a> {
    only_reads: bool,
    bucket: Cow<'a, str>,
    key: Cow<'a, str>,
}

impl<'a> PrimaryRank<'a> {
    fn of(line: &'a Line) -> Option<Self> {
        #[derive(Deserialize)]
        struct Fields<'a> {
            #[serde(borrow)]
            op: Cow<'a, str>,
            #[serde(borrow)]
            bucket: Cow<'a, str>,
            #[serde(borrow)]
            key: Cow<'a, str>,
        }

        let Fields { op, bucket, key } = serde_json::from_slice(&line.text).ok()?;
        // A check that was built from JSON has `Verb::Put`, so only its `op` identifies it.
        let only_reads = line.verb == Verb::Get || rondo_text::is_word(&op, "check");

        Some(Self { only_reads, bucket, key })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn place_of_primary(calls: &[(&str, &str, &str)]) -> Option<usize> {
        let line = |&(op, bucket, key): &(&str, &str, &str)| {
            Line::parse(json!({"op": op, "bucket": bucket, "key": key}).to_string()).unwrap()
        };
        let lines = Vec::from_iter(calls.iter().map(line));
        let token = primary(&lines)?.token;
        lines.iter().position(|line| line.token == token)
    }

    #[test]
    fn the_primary_is_the_lowest_key_that_is_written() {
        assert_eq!(place_of_primary(&[("check", "a", "a"), ("put", "b", "é"), ("add", "b", "z")]), Some(2));
        assert_eq!(place_of_primary(&[("put", "a-b", "a"), ("delete", "a", "z")]), Some(1));
        assert_eq!(place_of_primary(&[("get", "b", "b"), ("get", "b", "a")]), Some(1));
        assert_eq!(place_of_primary(&[("check", "b", "b"), ("check", "b", "a")]), Some(1));
    }
}
