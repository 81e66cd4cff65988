//! Many operations in one request. Only the lines that may still pass are repeated.

use std::borrow::Cow;
use std::collections::HashSet;

use bytes::Bytes;
use http::{Method, StatusCode};
use rondo_ring::Token;
use serde::Deserialize;

use super::keys::is_absence;
use super::operation::{Operation, Verb};
use super::stored::Stored;
use crate::error::Reach;
use crate::http::response::problem;
use crate::{Answer, Attempts, Call, Client, Entry, Error, ErrorKind, Request, Result};

/// A line without effect. It keeps the place of one that is done, because a node recognises a repeated write by the
/// `Idempotency-Key` and the number of its line.
const DONE: &[u8] = br#"{"end":true}"#;

/// An operation of a batch. Each [`Call`] turns into one.
#[derive(Debug)]
pub struct BatchLine(Result<Line>);

#[derive(Debug)]
struct Line {
    text: Bytes,
    verb: Verb,
    token: Token,
}

impl BatchLine {
    /// Takes a line of JSON as `POST /v1/batch` does, such as one of a dump.
    pub fn raw(text: impl Into<Bytes>) -> Self {
        #[derive(Deserialize)]
        struct Names<'a> {
            #[serde(borrow)]
            op: Cow<'a, str>,
            bucket: Cow<'a, str>,
            key: Cow<'a, str>,
        }

        let text: Bytes = text.into();
        let text = text.slice_ref(text.trim_ascii());
        let names = serde_json::from_slice(&text).ok().filter(|_| !text.contains(&b'\n'));
        let Some(Names { op, bucket, key }) = names else {
            return Self(Err(Error::invalid("a line of a batch is one line of JSON with op, bucket and key")));
        };
        let verb = match &*rondo_text::word(&op) {
            "get" => Verb::Get,
            "add" => Verb::Add,
            _ => Verb::Put,
        };
        Self(Ok(Line { token: Token::of(bucket.as_bytes(), key.as_bytes()), verb, text: text.clone() }))
    }

    pub(super) fn of(operation: Result<Operation>) -> Self {
        let token = |of: &Operation| Token::of(of.bucket.as_bytes(), of.key.as_bytes());
        Self(operation.map(|operation| Line { text: operation.line(), verb: operation.op, token: token(&operation) }))
    }
}

impl<K> From<Call<K>> for BatchLine {
    fn from(call: Call<K>) -> Self {
        Self::of(call.operation)
    }
}

/// A line during the attempts.
struct Slot {
    line: Line,
    result: Result<Entry>,
    is_open: bool,
}

impl Client {
    /// Carries out up to 10,000 operations with 64 MiB, and returns a result for each. It is no transaction. Operations on
    /// the same key keep their order. The entry of a write has no values, except that of an addition, which has the sum. An
    /// addition whose outcome is unknown is not repeated.
    ///
    /// # Errors
    /// If no node has answered any line.
    pub async fn batch(&self, lines: impl IntoIterator<Item = impl Into<BatchLine>>) -> Result<Vec<Result<Entry>>> {
        let slot = |line| Slot { line, result: Ok(Entry::default()), is_open: true };
        let mut slots = lines.into_iter().map(|line| line.into().0.map(slot)).collect::<Result<Vec<_>>>()?;
        let (mut request, mut has_results) = (request(&slots), false);
        let mut attempts = Attempts::new(self, &request);
        while slots.iter().any(|slot| slot.is_open) {
            request.body = body(&slots);
            let answer = attempts.attempt(&request).await.and_then(Answer::successful);
            let failure = match answer {
                Ok(answer) => {
                    has_results = true;
                    note_results(&mut slots, &answer.body)
                }
                Err(error) => {
                    slots.iter_mut().filter(|slot| slot.is_open).for_each(|slot| slot.note(Err(error.clone())));
                    Some(error.of_request(request.is_write))
                }
            };
            let Some(failure) = failure else { break };
            // Such a limit lets other keys through meanwhile, so it is no reason to give up.
            if failure.name() == Some("rate-limited") {
                attempts.extend();
            }
            let is_open = slots.iter().any(|slot| slot.is_open);
            match if is_open { attempts.failed(failure).await } else { Err(attempts.last(failure, &request)) } {
                Ok(()) => {}
                Err(_) if has_results => break,
                Err(error) => return Err(error),
            }
        }
        Ok(slots.into_iter().map(|slot| slot.result).collect())
    }
}

fn request(slots: &[Slot]) -> Request {
    let mut request = Request::new(Method::POST, "/v1/batch").header("Content-Type", "application/x-ndjson");
    request.is_write = slots.iter().any(|slot| slot.line.verb != Verb::Get);
    request.token =
        slots.first().map(|slot| slot.line.token).filter(|first| slots.iter().all(|s| s.line.token == *first));
    request
}

fn body(slots: &[Slot]) -> Bytes {
    let lines = slots.iter().map(|slot| if slot.is_open { &slot.line.text[..] } else { DONE });
    lines.collect::<Vec<_>>().join(&b'\n').into()
}

/// Gives the open lines their results. Returns the failure of one that stays open.
fn note_results(slots: &mut [Slot], body: &[u8]) -> Option<Error> {
    let mut answers = body.split(|&byte| byte == b'\n').map(|line| serde_json::from_slice::<Stored>(line).ok());
    let mut answered = Vec::new();
    for slot in slots.iter_mut() {
        let answer = answers.next().flatten().and_then(result_of);
        answered.push(answer.is_some());
        if slot.is_open {
            // The node has ended before it could answer.
            slot.note(
                answer.unwrap_or_else(|| Err(Error::unanswered(Reach::Sent, "the answer to its line is missing"))),
            );
        }
    }
    // A repetition must not come after a later line of its key.
    let mut overtaken = HashSet::new();
    for (slot, is_answered) in slots.iter_mut().zip(answered).rev() {
        slot.is_open &= !overtaken.contains(&slot.line.token);
        if is_answered && slot.result.as_ref().err().is_none_or(Error::maybe_applied) {
            overtaken.insert(slot.line.token);
        }
    }
    // If one line may have been carried out, the next attempt must be marked as a repetition.
    let failures = slots.iter().filter(|slot| slot.is_open).filter_map(|slot| slot.result.as_ref().err());
    failures.min_by_key(|failure| !failure.maybe_applied()).cloned()
}

fn result_of(mut stored: Stored) -> Option<Result<Entry>> {
    let status = StatusCode::from_u16(stored.status).ok()?;
    let error = (!status.is_success()).then(|| Error::from(problem(status, stored.error.take().unwrap_or_default())));
    Some(match error {
        Some(error) if !is_absence(&error) && error.kind() != ErrorKind::Conflict => Err(error),
        _ => stored.entry(),
    })
}

impl Slot {
    fn note(&mut self, result: Result<Entry>) {
        let maybe_applied = self.result.as_ref().is_err_and(Error::maybe_applied);
        self.result = result.map_err(|error| error.of_request(self.line.verb != Verb::Get).after(maybe_applied));
        let may_count_twice = |error: &Error| self.line.verb == Verb::Add && error.maybe_applied();
        self.is_open = self.result.as_ref().is_err_and(|error| error.may_pass() && !may_count_twice(error));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the lines that are repeated after these answers.
    fn repeated(lines: &[(&str, &str, &str)]) -> Vec<bool> {
        let line = |op, key| BatchLine::raw(format!(r#"{{"op":"{op}","bucket":"b","key":"{key}"}}"#)).0.unwrap();
        let slot = |&(op, key, _)| Slot { line: line(op, key), result: Ok(Entry::default()), is_open: true };
        let mut slots: Vec<_> = lines.iter().map(slot).collect();
        note_results(&mut slots, lines.iter().map(|line| line.2).collect::<Vec<_>>().join("\n").as_bytes());
        slots.iter().map(|slot| slot.is_open).collect()
    }

    #[test]
    fn a_line_is_repeated_only_if_that_is_safe() {
        let (done, refused, busy) = (r#"{"status":204}"#, r#"{"status":400}"#, r#"{"status":429}"#);
        let unknown = r#"{"status":503,"error":{"outcome":"unknown"}}"#;
        let puts = [("put", "a", done), ("put", "b", refused), ("put", "c", unknown), ("put", "d", "")];
        assert_eq!(repeated(&puts), [false, false, true, true]);
        assert_eq!(repeated(&[("add", "a", busy), ("add", "b", unknown), ("add", "c", "")]), [true, false, false]);
        assert_eq!(repeated(&[("put", "a", busy), ("put", "a", done)]), [false, false]);
        assert_eq!(repeated(&[("put", "a", busy), ("put", "a", unknown)]), [false, true]);
        assert_eq!(repeated(&[("put", "a", busy), ("put", "a", busy)]), [true, true]);
    }
}
