//! Calls on several keys of which all take effect, or none (docs/reference/api-transactions.md).

use std::borrow::Cow;

use bytes::Bytes;
use http::Method;
use rondo_api::transaction::{FailedLine, PATH};
use serde::Deserialize;

use super::batch::{Line, result_of};
use super::keys::kinds::Check;
use super::operation::{Operation, Verb};
use crate::{Attempts, BatchLine, Call, Client, Entry, Error, IdempotencyKey, Request, Result};

impl Client {
    /// A call for a [`transaction`](Self::transaction) that changes nothing. It needs a condition.
    pub fn check(&self, bucket: &str, key: &str) -> Call<Check> {
        self.call(Verb::Check, bucket, key, Ok(Operation::default()))
    }

    /// Carries out all of up to 100 calls in linearizable buckets, or none. Each key appears once. If one call is a `get`, all
    /// must be, and they read at one instant. Returns an entry for each call, as a [`batch`](Self::batch) does.
    ///
    /// # Errors
    /// Nothing has changed, unless [`Error::maybe_applied`] is true. [`Error::failed_line`] names the call that was refused.
    pub async fn transaction(&self, calls: impl IntoIterator<Item = impl Into<BatchLine>>) -> Result<Vec<Entry>> {
        self.commit(None, &lines(calls)?).await
    }

    /// Like [`transaction`](Self::transaction), but it counts once even if the same calls are sent again with this key.
    pub async fn transaction_with_key(
        &self,
        key: impl Into<IdempotencyKey>,
        calls: impl IntoIterator<Item = impl Into<BatchLine>>,
    ) -> Result<Vec<Entry>> {
        self.commit(Some(key.into()), &lines(calls)?).await
    }

    /// The same, with or without a key. Each result is a line of JSON as `POST /v1/transaction` answers it.
    pub async fn transaction_raw(&self, key: Option<IdempotencyKey>, calls: Vec<BatchLine>) -> Result<Vec<Bytes>> {
        self.send_lines(key, &lines(calls)?).await
    }

    pub(super) async fn commit(&self, key: Option<IdempotencyKey>, lines: &[Line]) -> Result<Vec<Entry>> {
        if lines.is_empty() {
            return Ok(Vec::new());
        }
        let answers = self.send_lines(key, lines).await?;
        let entry = |(line, answer): (&Line, &Bytes)| {
            let result = serde_json::from_slice(answer).ok().and_then(|stored| result_of(line, stored));
            let unreadable = || Err(Error::not_rondo("a line is not a result"));
            result.unwrap_or_else(unreadable).map_err(|error| error.after(line.verb != Verb::Get))
        };
        lines.iter().zip(&answers).map(entry).collect()
    }

    /// Every cluster that takes transactions keeps receipts. So all of them are repeated like a put, also those that add (K2).
    async fn send_lines(&self, key: Option<IdempotencyKey>, lines: &[Line]) -> Result<Vec<Bytes>> {
        let body = Vec::from_iter(lines.iter().map(|line| &line.text[..])).join(&b'\n');
        let mut request = Request::new(Method::POST, PATH).header("Content-Type", "application/x-ndjson").body(body);
        request.is_write = lines.iter().any(|line| line.verb != Verb::Get);
        request.may_overlap = true;
        request.keys = lines.len().max(1);
        request.token = primary(lines).map(|line| line.token);
        let request = key.into_iter().try_fold(request, Request::idempotency_key)?;
        let mut attempts = Attempts::new(self, &request);
        let body = attempts.succeed(&request).await?.body;
        let answers = body.split(|&byte| byte == b'\n').filter(|answer| !answer.is_empty());
        let answers = Vec::from_iter(answers.map(|answer| body.slice_ref(answer)));
        if answers.len() != lines.len() {
            let error = Error::not_rondo(format!("{} results for {} lines", answers.len(), lines.len()));
            return Err(attempts.last(error, &request));
        }
        Ok(answers)
    }
}

impl Error {
    /// The call because of which a transaction was refused.
    pub fn failed_line(&self) -> Option<FailedLine> {
        self.0.answer.as_ref()?.json().ok()
    }
}

/// The lines of a transaction.
pub(super) fn lines(calls: impl IntoIterator<Item = impl Into<BatchLine>>) -> Result<Vec<Line>> {
    calls.into_iter().map(|call| call.into().0.and_then(without_refusal_as_answer)).collect()
}

/// The line of the transaction's primary: the lowest key that is written, or else the lowest key. Its leader has most of the steps,
/// so a request that goes there needs the fewest messages.
fn primary(lines: &[Line]) -> Option<&Line> {
    #[derive(Deserialize)]
    struct Names<'a> {
        #[serde(borrow)]
        op: Cow<'a, str>,
        #[serde(borrow)]
        bucket: Cow<'a, str>,
        #[serde(borrow)]
        key: Cow<'a, str>,
    }

    let ranked = lines.iter().filter_map(|line| {
        let Names { op, bucket, key } = serde_json::from_slice(&line.text).ok()?;
        let only_reads = line.verb == Verb::Get || rondo_text::is_word(&op, "check");
        Some(((only_reads, bucket, key), line))
    });
    ranked.min_by(|(one, _), (other, _)| one.cmp(other)).map(|(_, line)| line)
}

/// Alone, the delete of a key that must be absent is a write whose refusal is its success. That would end a transaction.
fn without_refusal_as_answer(line: Line) -> Result<Line> {
    if !line.only_confirms_absence {
        return Ok(line);
    }
    let mut members = line.members()?;
    members.remove("if_match");
    Line::with_texts(members, &[("op", "check"), ("if_none_match", "*")])
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn place_of_primary(calls: &[(&str, &str, &str)]) -> Option<usize> {
        let line = |&(op, bucket, key): &(&str, &str, &str)| {
            Line::of_text(json!({"op": op, "bucket": bucket, "key": key}).to_string()).unwrap()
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
