//! Many operations in few requests. Only the lines that may still pass are repeated.

use std::borrow::Cow;
use std::collections::{BTreeMap, HashMap, HashSet};

use bytes::Bytes;
use http::{Method, StatusCode};
use rondo_ring::Token;
use serde::Deserialize;
use serde_json::json;
use serde_json::value::{RawValue, to_raw_value};

use super::keys::is_absence;
use super::operation::{Operation, Verb};
use super::stored::Stored;
use crate::error::Reach;
use crate::http::response::problem;
use crate::idempotency::{KEY, is_mark};
use crate::{
    Answer, Attempts, Call, Client, Entry, Error, ErrorKind, IdempotencyKey, Problem, Request, Result, Version,
};

/// A line without effect. It keeps the place of one that is done, because a node recognises a repeated write by the
/// `Idempotency-Key` and the number of its line.
const DONE: &[u8] = br#"{"end":true}"#;
const REQUEST_LINES_MAX: usize = 1_000;
/// A longer line goes alone.
const REQUEST_BYTES_MAX: usize = 4 << 20;

/// An operation of a batch or of a transaction. Each [`Call`] turns into one.
#[derive(Debug)]
pub struct BatchLine(pub(super) Result<Line>);

#[derive(Debug)]
pub(super) struct Line {
    pub(super) text: Bytes,
    pub(super) verb: Verb,
    pub(super) token: Token,
    /// Whether a failed condition is a success if the key has no value.
    pub(super) only_confirms_absence: bool,
}

/// The fields of a line, as they are written.
pub(super) type Members = BTreeMap<String, Box<RawValue>>;

impl Line {
    pub(super) fn of_text(text: String) -> Result<Self> {
        BatchLine::raw(text).0
    }

    pub(super) fn members(&self) -> Result<Members> {
        serde_json::from_slice(&self.text).map_err(Error::invalid)
    }

    /// The line with these fields, and with further ones that are texts.
    pub(super) fn with_texts(mut members: Members, texts: &[(&str, &str)]) -> Result<Self> {
        for (name, text) in texts {
            members.insert((*name).into(), to_raw_value(text).map_err(Error::invalid)?);
        }
        Self::of_text(serde_json::to_string(&members).map_err(Error::invalid)?)
    }
}

/// The headers with the caller's own idempotency key. There are none without one.
type Marks = [(String, String)];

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

        #[derive(Deserialize)]
        struct EndOfDump {
            end: bool,
        }

        let text: Bytes = text.into();
        let text = text.slice_ref(text.trim_ascii());
        let end = || serde_json::from_slice(&text).is_ok_and(|line: EndOfDump| line.end);
        let nothing = || end().then(|| Names { op: "get".into(), bucket: "".into(), key: "".into() });
        let names = serde_json::from_slice(&text).ok().or_else(nothing).filter(|_| !text.contains(&b'\n'));
        let Some(Names { op, bucket, key }) = names else {
            return Self(Err(Error::invalid(
                "each line of a batch must be a single line of JSON with op, bucket and key",
            )));
        };
        let verb = match &*rondo_text::word(&op) {
            "get" => Verb::Get,
            "add" => Verb::Add,
            _ => Verb::Put,
        };
        let token = Token::of(bucket.as_bytes(), key.as_bytes());
        Self(Ok(Line { token, verb, text: text.clone(), only_confirms_absence: false }))
    }

    /// Fails if a batch cannot have this line. That tells which line is at fault before any is sent.
    pub fn checked(self) -> Result<Self> {
        self.0.map(|line| Self(Ok(line)))
    }

    fn of(operation: Result<Operation>) -> Self {
        Self(operation.and_then(|operation| {
            if operation.headers.iter().any(|(name, _)| name.eq_ignore_ascii_case(KEY)) {
                return Err(Error::invalid(
                    "a call in a batch cannot have its own idempotency key; use batch_with_key",
                ));
            }
            if let Some(name) = operation.beyond_a_line() {
                return Err(Error::invalid(format!(
                    "{name} cannot be used in a batch, in a transaction or with an expiry time"
                )));
            }
            let token = Token::of(operation.bucket.as_bytes(), operation.key.as_bytes());
            let only_confirms_absence = operation.condition.only_confirms_absence(operation.op);
            Ok(Line { text: operation.line(), verb: operation.op, token, only_confirms_absence })
        }))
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
    /// The node's line from which the result is.
    answer: Option<Bytes>,
    is_open: bool,
    /// Whether the line was retried or hedged.
    was_resent: bool,
}

/// The success of a write that was sent as a line.
pub(super) struct WrittenLine {
    pub(super) version: Version,
    /// Whether the node has marked it as the answer of an earlier attempt.
    pub(super) is_replayed: bool,
    /// Whether this call has retried or hedged the write.
    pub(super) was_resent: bool,
}

impl Client {
    /// Carries out any number of operations, and returns a result for each. It is no [`transaction`](Self::transaction). Operations on the same
    /// key keep their order. The entry of a write has no values, except that of an addition, which has the sum.
    ///
    /// A request has up to 1,000 operations with 4 MiB. When one runs out of time, the remaining ones are not sent.
    ///
    /// # Errors
    /// If no node has answered any line.
    pub async fn batch(&self, lines: impl IntoIterator<Item = impl Into<BatchLine>>) -> Result<Vec<Result<Entry>>> {
        Ok(self.carry_out(slots(lines)?, &[]).await?.into_iter().map(|slot| slot.result).collect())
    }

    /// Like [`batch`](Self::batch), but each operation counts once even if the same batch is sent again with this key. The
    /// batch is one request, so it has at most 10,000 operations with 64 MiB. An operation that has failed is not repeated
    /// once a later one on its key is decided.
    pub async fn batch_with_key(
        &self,
        key: impl Into<IdempotencyKey>,
        lines: impl IntoIterator<Item = impl Into<BatchLine>>,
    ) -> Result<Vec<Result<Entry>>> {
        let (marks, slots) = (key.into().headers()?, slots(lines)?);
        Ok(self.carry_out(slots, &marks).await?.into_iter().map(|slot| slot.result).collect())
    }

    /// Like [`batch`](Self::batch), but each result is a line of JSON as `POST /v1/batch` answers it. An operation that may
    /// have been carried out without a clear answer has the status 503 and the `outcome` `unknown`.
    pub async fn batch_raw(&self, lines: Vec<BatchLine>) -> Result<Vec<Bytes>> {
        Ok(self.carry_out(slots(lines)?, &[]).await?.into_iter().map(Slot::into_text).collect())
    }

    /// Like [`batch_with_key`](Self::batch_with_key), with the results of [`batch_raw`](Self::batch_raw).
    pub async fn batch_raw_with_key(
        &self,
        key: impl Into<IdempotencyKey>,
        lines: Vec<BatchLine>,
    ) -> Result<Vec<Bytes>> {
        let (marks, slots) = (key.into().headers()?, slots(lines)?);
        Ok(self.carry_out(slots, &marks).await?.into_iter().map(Slot::into_text).collect())
    }

    /// Sends a write as a batch of one line, which takes over its idempotency key.
    pub(super) async fn write_line(&self, mut operation: Operation, headers: &[(&str, &str)]) -> Result<WrittenLine> {
        let mut marks = Vec::from_iter(operation.headers.extract_if(.., |(name, _)| is_mark(name)));
        marks.extend(headers.iter().map(|&(name, value)| (name.to_owned(), value.to_owned())));
        let slots = slots([BatchLine::of(Ok(operation))])?;
        let Slot { result, answer, was_resent, .. } = self.carry_out(slots, &marks).await?.remove(0);
        let answer = answer.and_then(|answer| serde_json::from_slice::<Stored>(&answer).ok());
        Ok(WrittenLine { version: result?.version, is_replayed: answer.is_some_and(|it| it.replayed), was_resent })
    }

    async fn carry_out(&self, mut slots: Vec<Slot>, marks: &Marks) -> Result<Vec<Slot>> {
        let (mut has_results, mut failure) = (false, None);
        // A node knows a line by the key of its request and its place in that, so a batch with a key is not divided.
        let is_divided = marks.is_empty() || slots.is_empty();
        let requests = if is_divided { requests(&mut slots) } else { vec![slots.iter_mut().collect()] };
        for mut request in requests {
            failure = match (failure, self.exchange(&mut request, marks, &mut has_results).await) {
                (Some(earlier), Err(error)) => Some(error.after(Error::maybe_applied(&earlier))),
                (earlier, result) => result.err().or(earlier),
            };
            // In an outage, each further request would take the whole timeout too.
            if request.iter().any(|slot| slot.is_open) {
                break;
            }
        }
        failure.filter(|_| !has_results).map_or(Ok(slots), Err)
    }

    /// Sends one request with its retries. Lines stay open if no node has decided on them in time.
    async fn exchange(&self, slots: &mut [&mut Slot], marks: &Marks, has_results: &mut bool) -> Result<()> {
        let mut attempts = Attempts::new(self, &request(slots, marks));
        let has_additions = slots.iter().any(|slot| slot.line.verb == Verb::Add);
        loop {
            let exact = has_additions.then(|| self.with_receipts(&request(slots, marks))).flatten();
            let has_receipts = exact.is_some();
            slots.iter_mut().for_each(|slot| slot.guard_addition(has_receipts));
            let mut request = exact.unwrap_or_else(|| request(slots, marks));
            request.may_overlap &= has_receipts || !has_additions;
            let result = attempts.attempt(&request).await;
            slots.iter_mut().filter(|slot| slot.is_open).for_each(|slot| slot.was_resent = attempts.has_resent());
            if let Some(doubt) = &attempts.loser_in_doubt {
                slots.iter_mut().filter(|slot| slot.is_open).for_each(|slot| slot.note(Err(doubt.clone()), None));
            }
            let failure = match result.and_then(Answer::successful) {
                Ok(answer) => {
                    *has_results = true;
                    let open_before = count_open(slots);
                    let Some(failure) = note_results(slots, &answer.body) else { return Ok(()) };
                    // A busy node may take only a few lines at a time.
                    if count_open(slots) < open_before {
                        attempts.extend();
                    }
                    failure
                }
                Err(error) if has_receipts && self.refuses_receipts(&error) => continue,
                Err(error) => {
                    slots.iter_mut().filter(|slot| slot.is_open).for_each(|slot| slot.note(Err(error.clone()), None));
                    error.of_request(request.is_write)
                }
            };
            slots.iter_mut().for_each(|slot| slot.guard_addition(has_receipts));
            give_up_overtaken(slots);
            if count_open(slots) == 0 {
                return Err(attempts.last(failure, &request));
            }
            // Such a limit lets other keys through meanwhile, so it is no reason to give up.
            if failure.name() == Some("rate-limited") {
                attempts.extend();
            }
            attempts.failed(failure).await?;
        }
    }
}

fn slots(lines: impl IntoIterator<Item = impl Into<BatchLine>>) -> Result<Vec<Slot>> {
    lines.into_iter().map(|line| line.into().0.map(Slot::new)).collect()
}

fn count_open(slots: &[&mut Slot]) -> usize {
    slots.iter().filter(|slot| slot.is_open).count()
}

/// In a batch that is not divided, the retry of a line must not come after the later lines on its key.
fn give_up_overtaken(slots: &mut [&mut Slot]) {
    let mut decided = HashSet::new();
    for slot in slots.iter_mut().rev() {
        slot.is_open &= !decided.contains(&slot.line.token);
        if !slot.is_open {
            decided.insert(slot.line.token);
        }
    }
}

/// No request has a key twice. A node goes on after a line that it refuses, so its retry would come after later ones.
fn requests(slots: &mut [Slot]) -> Vec<Vec<&mut Slot>> {
    let mut requests: Vec<(usize, Vec<&mut Slot>)> = Vec::new();
    // The first request that may take a further line of each key, and of any key.
    let (mut first_for, mut first) = (HashMap::new(), 0);
    for slot in slots {
        let (size, mut place) = (slot.line.text.len(), first.max(*first_for.get(&slot.line.token).unwrap_or(&0)));
        while requests
            .get(place)
            .is_some_and(|(bytes, lines)| bytes + size > REQUEST_BYTES_MAX || lines.len() == REQUEST_LINES_MAX)
        {
            place += 1;
            first = place;
        }
        requests.resize_with(requests.len().max(place + 1), Default::default);
        first_for.insert(slot.line.token, place + 1);
        requests[place].0 += size;
        requests[place].1.push(slot);
    }
    requests.into_iter().map(|(_, lines)| lines).collect()
}

fn request(slots: &[&mut Slot], marks: &Marks) -> Request {
    let lines = Vec::from_iter(slots.iter().map(|slot| if slot.is_open { &slot.line.text[..] } else { DONE }));
    let mut request = Request::new(Method::POST, "/v1/batch").header("Content-Type", "application/x-ndjson");
    request.is_write = slots.iter().any(|slot| slot.line.verb != Verb::Get);
    request.keys = slots.len().max(1);
    // With several lines on one key, one attempt could overtake the other.
    let mut keys = HashSet::new();
    request.may_overlap = slots.iter().all(|slot| keys.insert(slot.line.token));
    request.token = if let [only] = slots { Some(only.line.token) } else { None };
    request.with_headers(marks).body(lines.join(&b'\n'))
}

/// Gives the open lines their results. Returns the failure of one that stays open.
fn note_results(slots: &mut [&mut Slot], body: &Bytes) -> Option<Error> {
    let answers = body.split(|&byte| byte == b'\n').chain(std::iter::repeat(&[][..]));
    for (slot, answer) in slots.iter_mut().zip(answers).filter(|(slot, _)| slot.is_open) {
        let stored = serde_json::from_slice::<Stored>(answer).ok();
        if stored.as_ref().is_some_and(|stored| stored.is_final) {
            slot.clear_doubt();
        }

        match stored.and_then(|stored| result_of(&slot.line, stored)) {
            Some(result) => slot.note(result.map_err(Error::within_response), Some(body.slice_ref(answer))),
            // The node has ended before it could answer.
            None => {
                slot.note(Err(Error::unanswered(Reach::Sent, "the response has no result for this operation")), None)
            }
        }
    }
    // If one line may have been carried out, the next attempt must be marked as a retry.
    let failures = slots.iter().filter(|slot| slot.is_open).filter_map(|slot| slot.result.as_ref().err());
    failures.min_by_key(|failure| !failure.maybe_applied()).cloned()
}

pub(super) fn result_of(line: &Line, mut stored: Stored) -> Option<Result<Entry>> {
    let status = StatusCode::from_u16(stored.status).ok()?;
    let error = (!status.is_success()).then(|| Error::from(problem(status, stored.error.take().unwrap_or_default())));
    let is_answer = |error: &Error| match line.verb {
        Verb::Get => is_absence(error) || error.kind() == ErrorKind::Conflict,
        _ => line.only_confirms_absence && status == StatusCode::PRECONDITION_FAILED && stored.etag.is_none(),
    };
    Some(match error {
        Some(error) if !is_answer(&error) => Err(error),
        _ => stored.entry(),
    })
}

impl Slot {
    fn new(line: Line) -> Self {
        let unsent =
            Error::new(ErrorKind::Unavailable, "the operation was not sent, because earlier operations failed");
        Self { line, result: Err(unsent), answer: None, is_open: true, was_resent: false }
    }

    fn maybe_applied(&self) -> bool {
        self.result.as_ref().is_err_and(Error::maybe_applied)
    }

    fn clear_doubt(&mut self) {
        if let Err(error) = &mut self.result {
            error.0.maybe_applied = false;
        }
    }

    fn note(&mut self, result: Result<Entry>, answer: Option<Bytes>) {
        self.result = result.map_err(|error| {
            let mut error = error.of_request(true).after(self.maybe_applied());
            // The error may be that of a whole request, in which other lines write.
            error.0.maybe_applied &= self.line.verb != Verb::Get;
            error
        });
        (self.answer, self.is_open) = (answer, self.result.as_ref().is_err_and(Error::may_pass));
    }

    /// Gives up an addition whose retry could count twice (K2).
    fn guard_addition(&mut self, has_receipts: bool) {
        self.is_open &= has_receipts || self.line.verb != Verb::Add || !self.maybe_applied();
    }

    fn into_text(self) -> Bytes {
        let error = match self.result {
            Err(error) if error.maybe_applied() || self.answer.is_none() => error,
            _ => return self.answer.unwrap_or_default(),
        };
        let own =
            || problem(StatusCode::SERVICE_UNAVAILABLE, Problem { detail: error.to_string(), ..Problem::default() });
        let mut problem = error.problem().filter(|_| !error.maybe_applied()).cloned().unwrap_or_else(own);
        problem.outcome = Some(if error.maybe_applied() { "unknown" } else { "not-applied" }.into());
        json!({"status": problem.status, "error": problem}).to_string().into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn slot(op: &str, key: impl ToString, bytes: usize) -> Slot {
        let line = json!({"op": op, "bucket": "b", "key": key.to_string(), "text": "x".repeat(bytes)});
        Slot::new(BatchLine::raw(line.to_string()).0.unwrap())
    }

    #[test]
    fn a_line_is_repeated_only_if_that_is_safe() {
        let unknown = r#"{"status":503,"error":{"outcome":"unknown"}}"#;
        let answers = [r#"{"status":204}"#, r#"{"status":400}"#, r#"{"status":429}"#, unknown, ""];
        let repeated = |op, has_receipts| {
            answers.map(|answer| {
                let mut slot = slot(op, "k", 0);
                note_results(&mut [&mut slot], &answer.into());
                slot.guard_addition(has_receipts);
                slot.is_open
            })
        };
        assert_eq!([repeated("put", false), repeated("add", true)], [[false, false, true, true, true]; 2]);
        assert_eq!(repeated("add", false), [false, false, true, false, false]);
    }

    #[test]
    fn a_line_is_not_repeated_after_a_later_one_on_its_key() {
        let mut slots = Vec::from_iter("aaab".chars().map(|key| slot("put", key, 0)));
        let mut slots = Vec::from_iter(&mut slots);
        note_results(&mut slots, &[429, 204, 429, 429].map(|it| json!({"status": it}).to_string()).join("\n").into());
        give_up_overtaken(&mut slots);
        assert_eq!(Vec::from_iter(slots.iter().map(|slot| slot.is_open)), [false, false, true, true]);
    }

    #[test]
    fn a_request_is_limited_and_has_no_key_twice() {
        let sizes = |mut slots: Vec<Slot>| Vec::from_iter(requests(&mut slots).iter().map(Vec::len));
        assert_eq!(sizes("aabbca".chars().map(|key| slot("put", key, 0)).collect()), [3, 2, 1]);
        assert_eq!(sizes((0..=REQUEST_LINES_MAX).map(|key| slot("put", key, 0)).collect()), [REQUEST_LINES_MAX, 1]);
        let bytes = [REQUEST_BYTES_MAX, 0, 0, REQUEST_BYTES_MAX].into_iter().enumerate();
        assert_eq!(sizes(bytes.map(|(key, bytes)| slot("put", key, bytes)).collect()), [1, 2, 1]);
    }
}
