//! One line of a transaction. It is checked like that of a batch, and becomes the same operation on its register.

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
use crate::routes::bulk::line::{self, ObjectName, Task};
use crate::routes::bulk::result;
use crate::routes::kv::objects::ObjectRequest;
use crate::routes::kv::operation::{Operation, Write, WriteKind};
use crate::routes::kv::request::Checked;
use crate::routes::kv::{quota, registers, ttl_guard};
use crate::state::HttpState;
use crate::telemetry::request_id::IdempotencyKey;

/// What all lines of a transaction have in common.
pub(super) struct Shared {
    pub(super) client: Client,
    pub(super) idempotency_key: Option<IdempotencyKey>,
    pub(super) timeout: Duration,
}

impl Shared {
    fn applied_to(&self, mut line: Checked) -> Checked {
        line.asked.idempotency_key = self.idempotency_key;
        line.asked.options.timeout = self.timeout;
        line
    }
}

/// What decides how a line is answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LineKind {
    Get,
    Check,
    Write(WriteKind),
    /// A put whose `expires` has passed. It is refused, unless it repeats one that has succeeded in time.
    ExpiredPut,
}

impl LineKind {
    pub(super) fn of_write(self) -> Option<WriteKind> {
        match self {
            Self::Get | Self::Check => None,
            Self::Write(kind) => Some(kind),
            Self::ExpiredPut => Some(WriteKind::Put),
        }
    }
}

/// What remains of a line for its result.
pub(super) struct CheckedLine {
    pub(super) asked: Box<ObjectRequest>,
    pub(super) kind: LineKind,
    /// The size of its value or patch.
    pub(super) bytes: usize,
    /// A hash of what it writes, if the transaction has an `Idempotency-Key`. Otherwise 0.
    fingerprint: u64,
}

impl CheckedLine {
    /// Checks the line with this index. A problem names it.
    pub(super) async fn read(
        state: &HttpState,
        shared: &Shared,
        index: usize,
        text: Bytes,
    ) -> Result<(Self, RegisterOperation), Problem> {
        let parsed = aside(text.len(), move || Line::parse(&text)).await;
        let name = line::name(&parsed);
        let checked = match parsed {
            Ok(Some(line)) => Self::check(state, shared, &line).await,
            Ok(None) => Err(Problem::new(Kind::BadRequest, "a transaction cannot contain an `end` line")),
            Err(error) => Err(error.into()),
        };
        checked.map_err(|problem| in_line(problem, index, name))
    }

    async fn check(state: &HttpState, shared: &Shared, line: &Line) -> Result<(Self, RegisterOperation), Problem> {
        line::check_scopes(line, &shared.client)?;
        line.check_for_transaction()?;
        check_bucket(&line.bucket).map_err(path::refused)?;
        let bucket = state.service().bucket(&line.bucket);
        if !bucket.is_linearizable() {
            return Err(failure::eventual(&line.bucket));
        }
        if line.is_check() {
            return Self::of_check(state, shared.applied_to(line::check_options(state, &shared.client, line)?));
        }
        let (checked, task) = line::check(state, &shared.client, line, state.value_bytes_max(&bucket, &shared.client))?;
        let Checked { mut asked, condition, .. } = shared.applied_to(checked);
        match task {
            Task::Get => Ok((Self { asked, kind: LineKind::Get, bytes: 0, fingerprint: 0 }, RegisterOperation::Read)),
            Task::Write(operation) => Self::of_write(state, asked, operation, condition).await,
            Task::ExpiredPut(put) => {
                let never = Condition::AnyOf([].into());
                asked.document.if_fields = Box::default();
                let (line, operation) = Self::of_write(state, asked, put, Some(never)).await?;
                Ok((Self { kind: LineKind::ExpiredPut, ..line }, operation))
            }
            Task::Replace(_) => unreachable!("invariant: a line of a transaction has no siblings"),
        }
    }

    fn of_check(state: &HttpState, checked: Checked) -> Result<(Self, RegisterOperation), Problem> {
        let Checked { asked, condition, .. } = checked;
        // A delete has nothing but its condition and its context.
        let change = Write::new(state, &asked, Operation::Delete, condition)?.change;
        if change.condition.is_none() && change.context.is_none() {
            return Err(Problem::new(Kind::BadRequest, "a check needs if_match, if_none_match, if_fields or context"));
        }
        Ok((Self { asked, kind: LineKind::Check, bytes: 0, fingerprint: 0 }, RegisterOperation::Check(change)))
    }

    async fn of_write(
        state: &HttpState,
        asked: Box<ObjectRequest>,
        operation: Operation,
        condition: Option<Condition>,
    ) -> Result<(Self, RegisterOperation), Problem> {
        let write = Write::of_body(state, &asked, operation, condition).await?;
        quota::check(state, &write)?;
        let fingerprint = write.name().map_or(0, |name| name.fingerprint.get());
        let Write { kind, mut change, .. } = write;
        change.attempt.guards_ttl = ttl_guard::is_needed(state, &asked, kind, &change);

        let line = Self { asked, kind: LineKind::Write(kind), bytes: change.value_bytes(), fingerprint };
        Ok((line, registers::operation(change, kind)))
    }

    pub(super) fn name(&self) -> ObjectName {
        (self.asked.key.bucket().into(), self.asked.key.key().into())
    }

    /// Stands for the key and what is written to it. As in a single write, neither the condition nor the `ttl` counts.
    pub(super) fn digest(&self) -> [u8; 8] {
        xxh3_64_with_seed(self.asked.key.row(), self.fingerprint).to_le_bytes()
    }
}

/// Counts each line towards the limits of its bucket and of the access token. Only the first line of each can be refused, so
/// that no transaction is too long for a limit. For the token, that was the request itself.
pub(super) fn count(state: &HttpState, lines: &mut [CheckedLine]) -> Result<(), Problem> {
    let (service, mut buckets) = (state.service(), BTreeSet::new());
    for (index, line) in lines.iter_mut().enumerate() {
        let (key, bucket, client) = (&line.asked.key, line.asked.key.bucket(), &line.asked.client);
        line.asked.rate = if buckets.insert(bucket.to_owned()) {
            state.admit_to_key(key, client).map_err(|problem| in_line(problem, index, Some(line.name())))?
        } else {
            service.count_operation(bucket, Some(key), client.token_name());
            service.buckets().rate_limits(bucket).inspect(|rate| rate.note_request(service.now()))
        };
        if let Some(sender) = line.asked.client.sender().filter(|_| index > 0) {
            sender.rate.note_request(service.now());
        }
    }
    Ok(())
}

/// Names the line with this index as the cause of a problem.
pub(super) fn in_line(problem: Problem, index: usize, name: Option<ObjectName>) -> Problem {
    let (bucket, key) = name.unzip();
    result::with_field_names(problem).in_line(&FailedLine { line: index + 1, bucket, key })
}
