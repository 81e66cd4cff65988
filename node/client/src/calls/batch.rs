//! Sends many operations in few requests to `POST /v1/batch`.
//!
//! Each operation is a *line* of JSON, and gets its own result. A [`Slot`] holds a line and its result so far. The line
//! is *open* while it has no result, or only a temporary failure. A retry sends only the open lines. To *close* a line
//! is to stop retrying it, so that its last failure becomes its result.
//!
//! Operations on one key must keep their order, even if one of them is retried. So they go into separate requests, each
//! of which is finished before the next begins. For the batch `put a`, `put b`, `delete a`:
//!
//! ```text
//! request 1:         put a, put b          a succeeds, b fails for now
//! retry of 1:        placeholder, put b    b succeeds
//! request 2:         delete a
//! ```
//!
//! The public methods all call `run_batch`, which splits the lines into requests. `send_with_retries` then runs the
//! attempts of each request.
//!
//! A "key" in this file is the key of an object, identified by `line.token`, its hash on the ring. An *idempotency key*
//! is something else: the id of a request, by which a node recognises its retry.

mod slot;

use std::collections::{HashMap, HashSet};

use bytes::Bytes;
use http::Method;

use super::line::Line;
use super::operation::{Operation, Verb};
use super::stored::Stored;
use crate::error::Delivery;
use crate::idempotency::is_idempotency_header;
use crate::{Answer, Attempts, BatchLine, Client, Entry, Error, IdempotencyKey, Request, Result, Version};
use slot::Slot;

/// A line without effect. In a retry, it stands in for a line that is finished. The other lines must keep their
/// positions, because a node recognises a retried write by the `Idempotency-Key` and the number of its line.
const PLACEHOLDER_LINE: &[u8] = br#"{"end":true}"#;

const REQUEST_LINES_MAX: usize = 1_000;

/// The most bytes of lines in one request. A longer line gets a request of its own.
const REQUEST_BYTES_MAX: usize = 4 << 20;

/// The headers of the whole batch, such as the caller's own idempotency key. Usually there are none.
type BatchHeaders = [(String, String)];

/// The success of a write that was sent as a line.
pub(super) struct WrittenLine {
    pub(super) version: Version,

    /// Whether the node has marked the result as that of an earlier attempt.
    pub(super) is_replayed: bool,

    /// Whether this call has sent the write more than once.
    pub(super) was_resent: bool,
}

/// The request for one attempt.
struct PreparedRequest {
    request: Request,

    /// Whether the request is marked so that a cluster without receipts rejects it. See `prepare_request`.
    requires_receipts: bool,
}

impl Client {
    /// Runs any number of operations, and returns a result for each. Unlike in a [`transaction`](Self::transaction),
    /// some can succeed while others fail. Operations on the same key keep their order. The entry of a write has no
    /// values, except that of an addition, which has the sum.
    ///
    /// The operations are sent in requests of up to 1,000 operations and 4 MiB. If a request times out, the remaining
    /// ones are not sent.
    ///
    /// # Errors
    /// Fails as a whole if an operation is invalid, or if no node has returned a result for any operation.
    pub async fn batch(&self, lines: impl IntoIterator<Item = impl Into<BatchLine>>) -> Result<Vec<Result<Entry>>> {
        let slots = into_slots(lines)?;
        let slots = self.run_batch(slots, &[]).await?;

        Ok(slots.into_iter().map(|slot| slot.result).collect())
    }

    /// Like [`batch`](Self::batch), but each operation counts once, even if the same batch is sent again with this
    /// idempotency key.
    ///
    /// The batch is one request, so it is limited to 10,000 operations and 64 MiB. An operation that has failed is not
    /// retried once a later one on the same key has its final result.
    pub async fn batch_with_key(
        &self,
        key: impl Into<IdempotencyKey>,
        lines: impl IntoIterator<Item = impl Into<BatchLine>>,
    ) -> Result<Vec<Result<Entry>>> {
        let headers = key.into().headers()?;
        let slots = into_slots(lines)?;
        let slots = self.run_batch(slots, &headers).await?;

        Ok(slots.into_iter().map(|slot| slot.result).collect())
    }

    /// Like [`batch`](Self::batch), but each result is a line of JSON, as in the response of `POST /v1/batch`. An
    /// operation that failed but may have been applied has the status 503 and the `outcome` `unknown`.
    pub async fn batch_raw(&self, lines: Vec<BatchLine>) -> Result<Vec<Bytes>> {
        let slots = into_slots(lines)?;
        let slots = self.run_batch(slots, &[]).await?;

        Ok(slots.into_iter().map(Slot::into_text).collect())
    }

    /// Like [`batch_with_key`](Self::batch_with_key), with the results of [`batch_raw`](Self::batch_raw).
    pub async fn batch_raw_with_key(
        &self,
        key: impl Into<IdempotencyKey>,
        lines: Vec<BatchLine>,
    ) -> Result<Vec<Bytes>> {
        let headers = key.into().headers()?;
        let slots = into_slots(lines)?;
        let slots = self.run_batch(slots, &headers).await?;

        Ok(slots.into_iter().map(Slot::into_text).collect())
    }

    /// Sends a write as a batch of one line. The write's idempotency key becomes that of the batch.
    pub(super) async fn write_line(
        &self,
        mut operation: Operation,
        extra_headers: &[(&str, &str)],
    ) -> Result<WrittenLine> {
        let mut headers = Vec::from_iter(operation.headers.extract_if(.., |(name, _)| is_idempotency_header(name)));
        headers.extend(extra_headers.iter().map(|&(name, value)| (name.to_owned(), value.to_owned())));

        let slot = Slot::new(Line::of_operation(operation)?);
        let slot = self.run_batch(vec![slot], &headers).await?.remove(0);

        let stored = slot.response_line.and_then(|line| serde_json::from_slice::<Stored>(&line).ok());
        Ok(WrittenLine {
            version: slot.result?.version,
            is_replayed: stored.is_some_and(|stored| stored.replayed),
            was_resent: slot.was_resent,
        })
    }

    /// Sends all lines, one request after another, and returns the slots with their results.
    async fn run_batch(&self, mut slots: Vec<Slot>, headers: &BatchHeaders) -> Result<Vec<Slot>> {
        // A batch with headers is taken to have the caller's own idempotency key.
        let requests = if headers.is_empty() || slots.is_empty() {
            split_into_requests(&mut slots)
        } else {
            // A node recognises a retried line by the request's idempotency key and the line's number. So such a batch
            // must be one request.
            vec![slots.iter_mut().collect()]
        };

        let mut has_results = false;
        let mut failure: Option<Error> = None;

        for mut request_slots in requests {
            if let Err(error) = self.send_with_retries(&mut request_slots, headers, &mut has_results).await {
                // Keep the latest error, but do not lose the fact that an earlier request may have been applied.
                let earlier_maybe_applied = failure.as_ref().is_some_and(Error::maybe_applied);
                failure = Some(error.or_maybe_applied(earlier_maybe_applied));
            }

            // Lines that are still open have run out of time. In an outage, each further request would take the whole
            // timeout too.
            if request_slots.iter().any(|slot| slot.is_open) {
                break;
            }
        }

        // Once any line has a result, the caller needs all of them, and finds the failure in the lines that it
        // affected.
        match failure {
            Some(error) if !has_results => Err(error),
            _ => Ok(slots),
        }
    }

    /// Sends one request, and retries its open lines. They stay open if they get no final result in time.
    ///
    /// The results go into `slots`. `Ok` means that a response has left no line open, although lines may have failed
    /// for good. Sets `has_results` as soon as a node responds with results.
    async fn send_with_retries(
        &self,
        slots: &mut [&mut Slot],
        headers: &BatchHeaders,
        has_results: &mut bool,
    ) -> Result<()> {
        // `Attempts` tracks the nodes to try and the time limit. The request that it gets here is not sent, and only
        // supplies properties such as `is_write`.
        let mut attempts = Attempts::new(self, &build_request(slots, headers));

        loop {
            let PreparedRequest { request, requires_receipts } = self.prepare_request(slots, headers);
            // Sends the request to one node. If that is slow and `request.may_overlap` is set, this can also send a
            // *hedge*: a second copy, which races the first.
            let result = attempts.attempt(&request).await;
            record_duplicate_attempts(slots, &attempts);

            let failure = match result.and_then(Answer::successful) {
                Ok(answer) => {
                    *has_results = true;

                    let open_before = count_open(slots);
                    let Some(failure) = record_results(slots, &answer.body) else { return Ok(()) };

                    // A busy node may take only a few lines at a time. That is still progress.
                    if count_open(slots) < open_before {
                        attempts.restart_time_limit();
                    }
                    failure
                }

                // Rare: the cluster is of an early release, and has rejected the request for lack of receipts.
                // `detect_missing_receipts` remembers that, so the next request does not require them.
                Err(error) if requires_receipts && self.detect_missing_receipts(&error) => continue,

                Err(error) => {
                    fail_open_lines(slots, &error);
                    // Marks the error as `maybe_applied` if it leaves the outcome of a write unknown.
                    error.infer_outcome(request.is_write)
                }
            };

            for slot in slots.iter_mut() {
                // Closes an addition that may have been applied, unless this request has required receipts. All other
                // lines are unaffected.
                slot.close_if_unsafe_to_retry(requires_receipts);
            }
            give_up_overtaken(slots);

            if count_open(slots) == 0 {
                return Err(attempts.final_error(failure, &request));
            }

            // A rate limit is no reason to give up: the cluster is working, and lets other keys through meanwhile.
            if failure.problem_name() == Some("rate-limited") {
                attempts.restart_time_limit();
            }
            // Prepares the next attempt, or returns an error if it is time to give up.
            attempts.failed(failure).await?;
        }
    }

    /// Builds the request for the next attempt, so that no addition can count twice. This may close lines.
    ///
    /// An *addition* increments a counter. A node recognises its retry by a *receipt*, a key's record of a recent
    /// write. Clusters below version 8 keep none, so a request with additions has a header that makes them reject it.
    fn prepare_request(&self, slots: &mut [&mut Slot], headers: &BatchHeaders) -> PreparedRequest {
        let has_additions = slots.iter().any(|slot| slot.line.verb == Verb::Add);
        if !has_additions {
            return PreparedRequest { request: build_request(slots, headers), requires_receipts: false };
        }

        // The usual case. `requiring_receipts` adds that header, or returns `None` if the cluster has recently rejected
        // it.
        if let Some(request) = self.requiring_receipts(&build_request(slots, headers)) {
            return PreparedRequest { request, requires_receipts: true };
        }

        // The cluster has no receipts (the `false` below). An addition that may have been applied is then closed, and
        // the request is never sent to two nodes at once.
        for slot in slots.iter_mut() {
            slot.close_if_unsafe_to_retry(false);
        }

        let mut request = build_request(slots, headers);
        request.may_overlap = false;
        PreparedRequest { request, requires_receipts: false }
    }
}

fn into_slots(lines: impl IntoIterator<Item = impl Into<BatchLine>>) -> Result<Vec<Slot>> {
    lines.into_iter().map(|line| line.into().0.map(Slot::new)).collect()
}

fn count_open(slots: &[&mut Slot]) -> usize {
    slots.iter().filter(|slot| slot.is_open).count()
}

/// Closes each line that is followed by a finished line on the same key, because its retry would reverse their order.
///
/// Say `put a` fails for now, and the `delete a` after it succeeds. A retry of the put would bring `a` back. This can
/// happen only in a batch with the caller's own idempotency key, which is not split into requests.
fn give_up_overtaken(slots: &mut [&mut Slot]) {
    let mut finished_keys = HashSet::new();

    for slot in slots.iter_mut().rev() {
        if finished_keys.contains(&slot.line.token) {
            slot.is_open = false;
        }

        if !slot.is_open {
            finished_keys.insert(slot.line.token);
        }
    }
}

/// The lines that [`split_into_requests`] has assigned to one request so far.
#[derive(Default)]
struct PlannedRequest<'a> {
    bytes: usize,
    slots: Vec<&'a mut Slot>,
}

impl PlannedRequest<'_> {
    fn has_room_for(&self, line_bytes: usize) -> bool {
        self.bytes + line_bytes <= REQUEST_BYTES_MAX && self.slots.len() < REQUEST_LINES_MAX
    }
}

/// Distributes the lines over requests, so that no request is too large or has a key twice.
///
/// With two lines on one key in a request, the first could fail and the second succeed. The retry of the first would
/// then reverse their order.
fn split_into_requests(slots: &mut [Slot]) -> Vec<Vec<&mut Slot>> {
    let mut requests: Vec<PlannedRequest<'_>> = Vec::new();

    // Where the search for room begins. Once a line has not fitted into a request, that request and all before it count
    // as full.
    let mut first_with_room = 0;
    // For each key, the index of the request after the one that has its latest line.
    let mut first_for_key = HashMap::new();

    for slot in slots {
        let line_bytes = slot.line.text.len();
        let after_same_key = first_for_key.get(&slot.line.token).copied().unwrap_or(0);
        let mut index = first_with_room.max(after_same_key);

        while index < requests.len() && !requests[index].has_room_for(line_bytes) {
            index += 1;
            first_with_room = index;
        }
        if index == requests.len() {
            requests.push(PlannedRequest::default());
        }

        first_for_key.insert(slot.line.token, index + 1);
        requests[index].bytes += line_bytes;
        requests[index].slots.push(slot);
    }

    requests.into_iter().map(|request| request.slots).collect()
}

fn build_request(slots: &[&mut Slot], headers: &BatchHeaders) -> Request {
    let mut request = Request::new(Method::POST, "/v1/batch").header("Content-Type", "application/x-ndjson");
    request.is_write = slots.iter().any(|slot| slot.line.verb != Verb::Get);
    request.keys = slots.len().max(1);

    // `may_overlap` allows two attempts to run at once. That is safe only if all keys differ: with several lines on one
    // key, an earlier line of the slower attempt could be applied after a later line of the faster one.
    let mut keys = HashSet::new();
    request.may_overlap = slots.iter().all(|slot| keys.insert(slot.line.token));

    // A single line can go straight to a replica of its key.
    if let [only] = slots {
        request.token = Some(only.line.token);
    }

    let lines = slots.iter().map(|slot| if slot.is_open { &slot.line.text[..] } else { PLACEHOLDER_LINE });
    let body = Vec::from_iter(lines).join(&b'\n');

    request.with_headers(headers).body(body)
}

/// Records in the open lines whether they were sent more than once, and what the loser of a hedge may have done.
///
/// A hedge is a second copy of a slow request. Only the first response, the winner's, is used. If the loser may have
/// written too, `loser_in_doubt` has an error that says so. The lines get that error before their real results. A slot
/// remembers that its line may have been applied, so a failure in the winner's response then says so too.
fn record_duplicate_attempts(slots: &mut [&mut Slot], attempts: &Attempts) {
    for slot in slots.iter_mut().filter(|slot| slot.is_open) {
        slot.was_resent = attempts.has_resent();
    }

    if let Some(error) = &attempts.loser_in_doubt {
        fail_open_lines(slots, error);
    }
}

/// Gives each open line the error of the whole request. `Slot::record` closes the line, unless the error is temporary.
fn fail_open_lines(slots: &mut [&mut Slot], error: &Error) {
    for slot in slots.iter_mut().filter(|slot| slot.is_open) {
        slot.record(Err(error.clone()), None);
    }
}

/// Gives the open lines their results from a response, which closes all but those with a temporary failure. If any line
/// stays open, returns the failure of one.
fn record_results(slots: &mut [&mut Slot], body: &Bytes) -> Option<Error> {
    let mut response_lines = body.split(|&byte| byte == b'\n');

    for slot in slots.iter_mut() {
        let response_line = response_lines.next().unwrap_or_default();
        if !slot.is_open {
            continue;
        }

        // `Stored` is one parsed line of the response.
        let stored = serde_json::from_slice::<Stored>(response_line).ok();

        // A final rejection guarantees that no attempt of the line was applied.
        if stored.as_ref().is_some_and(|stored| stored.is_final) {
            slot.clear_maybe_applied();
        }

        match stored.and_then(|stored| slot.line.interpret_result(stored)) {
            Some(result) => slot.record(result.map_err(Error::within_response), Some(body.slice_ref(response_line))),
            // The node stopped before it got to this line.
            None => {
                let error = Error::no_response(Delivery::Sent, "the response has no result for this operation");
                slot.record(Err(error), None);
            }
        }
    }

    // Prefer the failure of a line that may have been applied, so that the next attempt is marked as a retry.
    let failures = slots.iter().filter(|slot| slot.is_open).filter_map(|slot| slot.result.as_ref().err());
    failures.min_by_key(|failure| !failure.maybe_applied()).cloned()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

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
                record_results(&mut [&mut slot], &answer.into());
                slot.close_if_unsafe_to_retry(has_receipts);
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
        record_results(&mut slots, &[429, 204, 429, 429].map(|it| json!({"status": it}).to_string()).join("\n").into());
        give_up_overtaken(&mut slots);
        assert_eq!(Vec::from_iter(slots.iter().map(|slot| slot.is_open)), [false, false, true, true]);
    }

    #[test]
    fn a_request_is_limited_and_has_no_key_twice() {
        let sizes = |mut slots: Vec<Slot>| Vec::from_iter(split_into_requests(&mut slots).iter().map(Vec::len));
        assert_eq!(sizes("aabbca".chars().map(|key| slot("put", key, 0)).collect()), [3, 2, 1]);
        assert_eq!(sizes((0..=REQUEST_LINES_MAX).map(|key| slot("put", key, 0)).collect()), [REQUEST_LINES_MAX, 1]);
        let bytes = [REQUEST_BYTES_MAX, 0, 0, REQUEST_BYTES_MAX].into_iter().enumerate();
        assert_eq!(sizes(bytes.map(|(key, bytes)| slot("put", key, bytes)).collect()), [1, 2, 1]);
    }
}
