//! Checks one line of a transaction: a JSON object with one operation on one key.
//!
//! A transaction works only on linearizable keys (*registers*). All its lines are checked before any of them runs. Most
//! of the checks are those of a batch, in the module `bulk::line`, which `line::` below refers to. Each line gives two
//! things: a `RegisterOperation`, which the coordinator runs, and a `CheckedLine`, which the handler keeps to render
//! the result.
//!
//! Besides reads and writes, a transaction can have `check` lines, which change nothing and only require a condition to
//! hold. For example, these two lines become `RegisterOperation::Check` and a write:
//!
//! ```text
//! check   rooms/42      if_match: "a1"
//! put     bookings/7    {"room":42}
//! ```
//!
//! Once all lines are valid, `count_towards_limits` applies the rate limits to them.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use rondo_api::transaction::FailedLine;
use rondo_lines::batch::Line;
use rondo_server::aside;
use rondo_storage::key::check_bucket;
use rondo_storage::store::{Condition, Operation as RegisterOperation};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::failure;
use crate::auth::access::Client;
use crate::problem::{Kind, Problem};
use crate::request::path;
use crate::routes::bulk::line::{self, LineTask, ObjectName};
use crate::routes::bulk::result;
use crate::routes::kv::objects::ObjectRequest;
use crate::routes::kv::operation::{Operation, Write, WriteKind};
use crate::routes::kv::request::CheckedRequest;
use crate::routes::kv::{quota, registers, ttl_guard};
use crate::state::HttpState;
use crate::telemetry::request_id::IdempotencyKey;

/// What all lines of a transaction take from the request as a whole.
pub(super) struct CommonOptions {
    pub(super) client: Client,
    pub(super) idempotency_key: Option<IdempotencyKey>,
    pub(super) timeout: Duration,
}

impl CommonOptions {
    fn applied_to(&self, mut line: CheckedRequest) -> CheckedRequest {
        line.request.idempotency_key = self.idempotency_key;
        line.request.options.timeout = self.timeout;
        line
    }
}

/// What a line does, as far as that affects its result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LineKind {
    Get,
    Check,
    Write(WriteKind),
    /// A put whose `expires` time has passed. It is refused, unless it is the retry of one that succeeded in time.
    ExpiredPut,
}

impl LineKind {
    /// `None` if the line does not write.
    pub(super) fn write_kind(self) -> Option<WriteKind> {
        match self {
            Self::Get | Self::Check => None,
            Self::Write(kind) => Some(kind),
            Self::ExpiredPut => Some(WriteKind::Put),
        }
    }
}

/// What the handler keeps of a line in order to render its result. The line's operation goes to the coordinator.
pub(super) struct CheckedLine {
    pub(super) request: Box<ObjectRequest>,
    pub(super) kind: LineKind,
    /// The size of its value or patch.
    pub(super) bytes: usize,
    /// A hash of what it writes, if the transaction has an `Idempotency-Key`. Otherwise 0.
    fingerprint: u64,
}

impl CheckedLine {
    /// Parses and checks the line with this index. An error names the line.
    pub(super) async fn read(
        state: &HttpState,
        common: &CommonOptions,
        index: usize,
        text: Bytes,
    ) -> Result<(Self, RegisterOperation), Problem> {
        // `aside` parses a large line on another thread. `name` is the line's bucket and key, if it has them.
        let parsed = aside(text.len(), move || Line::parse(&text)).await;
        let name = line::name(&parsed);

        let checked = match parsed {
            Ok(Some(line)) => Self::check(state, common, &line).await,
            Ok(None) => Err(Problem::new(Kind::BadRequest, "a transaction cannot contain an `end` line")),
            Err(error) => Err(error.into()),
        };
        checked.map_err(|problem| in_line(problem, index, name))
    }

    /// Validates a parsed line of any kind. (`of_check` is the part for a `check` line.)
    async fn check(
        state: &HttpState,
        common: &CommonOptions,
        line: &Line,
    ) -> Result<(Self, RegisterOperation), Problem> {
        // Checks that the access token permits the line, and that it has only options that a transaction supports.
        line::check_scopes(line, &common.client)?;
        line.check_for_transaction()?;
        check_bucket(&line.bucket).map_err(path::refused)?;

        let bucket = state.service().bucket(&line.bucket);
        if !bucket.is_linearizable() {
            return Err(failure::eventual(&line.bucket));
        }

        if line.is_check() {
            let checked = line::check_options(state, &common.client, line)?;
            return Self::of_check(state, common.applied_to(checked));
        }

        let value_bytes_max = state.value_bytes_max(&bucket, &common.client);
        let (checked, task) = line::check(state, &common.client, line, value_bytes_max)?;
        let CheckedRequest { mut request, condition, .. } = common.applied_to(checked);

        match task {
            LineTask::Get => {
                let line = Self { request, kind: LineKind::Get, bytes: 0, fingerprint: 0 };
                Ok((line, RegisterOperation::Read))
            }
            LineTask::Write(operation) => Self::of_write(state, request, operation, condition).await,
            LineTask::ExpiredPut(put) => {
                // Rare: the put's `expires` time has passed, so it must not be stored. But it cannot be refused here:
                //
                // 1. A transaction with this put commits in time, and its response is lost.
                // 2. The client retries after the `expires` time, and must get the earlier result.
                //
                // So the put is sent with a condition that never holds: a match with one of no ETags. A retry is
                // recognised before that is evaluated. The condition replaces the line's own, including those on JSON
                // fields.
                let never = Condition::AnyOf([].into());
                request.document.if_fields = Box::default();

                let (line, operation) = Self::of_write(state, request, put, Some(never)).await?;
                Ok((Self { kind: LineKind::ExpiredPut, ..line }, operation))
            }
            LineTask::Replace(_) => unreachable!("invariant: a line of a transaction has no siblings"),
        }
    }

    fn of_check(state: &HttpState, checked: CheckedRequest) -> Result<(Self, RegisterOperation), Problem> {
        let CheckedRequest { request, condition, .. } = checked;

        // A check needs only a condition or a context. A delete consists of just these, so its constructor is reused.
        // Nothing is deleted, because the result is sent as `RegisterOperation::Check`.
        let change = Write::new(state, &request, Operation::Delete, condition)?.change;
        if change.condition.is_none() && change.context.is_none() {
            return Err(Problem::new(Kind::BadRequest, "a check needs if_match, if_none_match, if_fields or context"));
        }

        let line = Self { request, kind: LineKind::Check, bytes: 0, fingerprint: 0 };
        Ok((line, RegisterOperation::Check(change)))
    }

    async fn of_write(
        state: &HttpState,
        request: Box<ObjectRequest>,
        operation: Operation,
        condition: Option<Condition>,
    ) -> Result<(Self, RegisterOperation), Problem> {
        let write = Write::of_body(state, &request, operation, condition).await?;
        // Refuses the write if its bucket has reached its quota.
        quota::check(state, &write)?;

        // `write.name()` is not the key's name, but what identifies the write to its retries, including a hash of its
        // content. It is `None` without an `Idempotency-Key`.
        let fingerprint = write.name().map_or(0, |name| name.fingerprint.get());
        // A plain increment replaces the whole value, and so would remove a TTL that the client has said nothing about.
        // `is_needed` is true only for such an increment, and `guards_ttl` then makes it fail on a key with a TTL. In a
        // `strict` bucket, the client gets that error. Otherwise the handler runs the transaction again without the
        // flag, and adds a warning.
        let Write { kind, mut change, .. } = write;
        change.attempt.guards_ttl = ttl_guard::is_needed(state, &request, kind, &change);

        let line = Self { request, kind: LineKind::Write(kind), bytes: change.value_bytes(), fingerprint };
        Ok((line, registers::operation(change, kind)))
    }

    /// The line's bucket and key.
    pub(super) fn name(&self) -> ObjectName {
        (self.request.key.bucket().into(), self.request.key.key().into())
    }

    /// A hash of the key and of what is written to it, by which a retry of the transaction is recognised. As in a
    /// single write, it covers neither the condition nor the `ttl`.
    pub(super) fn digest(&self) -> [u8; 8] {
        xxh3_64_with_seed(self.request.key.row(), self.fingerprint).to_le_bytes()
    }
}

/// Counts each line towards the rate limits of its bucket and of the access token.
///
/// A limit can refuse only the first line that it applies to. The later ones are counted without a check. Otherwise a
/// transaction with 20 lines could never pass a limit of 10 a second.
pub(super) fn count_towards_limits(state: &HttpState, lines: &mut [CheckedLine]) -> Result<(), Problem> {
    let service = state.service();
    let mut seen_buckets = BTreeSet::new();

    for (index, line) in lines.iter_mut().enumerate() {
        let ObjectRequest { key, client, .. } = &*line.request;
        let bucket = key.bucket();

        let is_first_in_bucket = seen_buckets.insert(bucket.to_owned());
        // Both branches count the line, for the usage statistics and for the bucket's rate limiter. They return that
        // limiter, if there is one, which the request keeps in `rate`. Only `admit_to_key` can refuse the line.
        line.request.rate = if is_first_in_bucket {
            state.admit_to_key(key, client).map_err(|problem| in_line(problem, index, Some(line.name())))?
        } else {
            service.count_operation(bucket, Some(key), client.token_name());
            let rate = service.buckets().rate_limits(bucket);
            if let Some(rate) = &rate {
                rate.note_request(service.now());
            }
            rate
        };

        // Count the line towards the limit of the access token (`sender`). The first line is left out, because the HTTP
        // request has been counted already.
        if index > 0
            && let Some(sender) = line.request.client.sender()
        {
            sender.rate.note_request(service.now());
        }
    }
    Ok(())
}

/// Names the line with this index as the cause of a problem. Clients count lines from 1.
pub(super) fn in_line(problem: Problem, index: usize, name: Option<ObjectName>) -> Problem {
    let (bucket, key) = name.unzip();
    result::with_field_names(problem).in_line(&FailedLine { line: index + 1, bucket, key })
}
