//! The calls on one key, such as `get` and `put`, and their options.
//!
//! A [`Call`] collects its options in an `Operation`. Its type parameter is the *kind* of the call, which decides what
//! options it has and what it returns. Awaiting it sends the operation: reads in `read.rs`, additions in `add.rs`, and
//! other writes here.

use std::fmt::Display;
use std::marker::PhantomData;
use std::time::Duration;

use futures_util::future::BoxFuture;
use http::StatusCode;
use serde::Serialize;
use serde_json::value::to_raw_value;

use self::kinds::{Add, Delete, Edits, Get, HasField, Patch, Put, Renew, Replaces, Stores, Writes};
use super::operation::{Operation, Verb};
use crate::{Attempts, Client, Entry, Error, IdempotencyKey, IntoValue, Result, Version};

/// The `ttl` of a value that never expires.
const NO_TTL: &str = "none";

const NANOSECONDS_PER_SECOND: u128 = 1_000_000_000;

/// The kinds of a [`Call`]. Each enum is a kind, and each trait is a group of kinds that share some options.
#[allow(missing_docs, reason = "the methods of `Client` and `Call` describe them")]
pub mod kinds {
    /// Takes the list of groups, and then each kind with the groups that it belongs to. `Delete: Writes, Replaces`
    /// gives a `Call<Delete>` the options in the blocks `impl<K: Writes>` and `impl<K: Replaces>` below.
    macro_rules! kinds {
        ($($group:ident),+; $($kind:ident: $($of:ident),+;)+) => {
            $(pub trait $group {})+
            $(
                #[derive(Debug)]
                pub enum $kind {}
                $(impl $of for $kind {})+
            )+
        };
    }

    kinds! {
        Writes, Replaces, Stores, Edits, HasField;
        Get: HasField;
        Put: Writes, Replaces, Stores;
        Delete: Writes, Replaces;
        Patch: Writes, Replaces, Stores, Edits;
        Add: Writes, Replaces, Stores, Edits, HasField;
        Renew: Writes, Replaces;
        Check: Replaces;
    }

    /// The kinds that have the option `if_absent`: those that can create a key, and `Check`, which only tests a
    /// condition in a transaction.
    pub trait MayNeedAbsence {}
    impl<K: Stores> MayNeedAbsence for K {}
    impl MayNeedAbsence for Check {}
}

/// A call on one key. Its methods set options. Await it, or pass it to [`Client::batch`] or [`Client::transaction`].
#[derive(Debug)]
#[must_use = "a call does nothing until it is awaited"]
pub struct Call<K> {
    pub(super) client: Client,

    /// An error if an argument is invalid. The call returns it when it is awaited.
    pub(super) operation: Result<Operation>,

    kind: PhantomData<K>,
}

impl Client {
    /// Reads all values of a key. A key without a value gives an empty entry, and not an error.
    pub fn get(&self, bucket: &str, key: &str) -> Call<Get> {
        self.call(Verb::Get, bucket, key, Ok(Operation::default()))
    }

    /// Stores a value, and returns its [`Version`].
    pub fn put(&self, bucket: &str, key: &str, value: impl IntoValue) -> Call<Put> {
        let operation = value.into_value().map(|value| Operation { value: Some(value), ..Operation::default() });
        self.call(Verb::Put, bucket, key, operation)
    }

    /// Deletes a key. This also succeeds if the key has no value.
    pub fn delete(&self, bucket: &str, key: &str) -> Call<Delete> {
        self.call(Verb::Delete, bucket, key, Ok(Operation::default()))
    }

    /// Sets the fields of a document that `changes` has, and removes those that are `null` there (RFC 7396). The bucket
    /// needs `conflict=merge` or `mode=linearizable`.
    pub fn patch(&self, bucket: &str, key: &str, changes: impl Serialize) -> Call<Patch> {
        // Any other JSON would replace the whole document.
        let operation = patch_operation(changes, '{', "a patch must be a JSON object");
        self.call(Verb::Patch, bucket, key, operation)
    }

    /// Applies all steps of a JSON Patch (RFC 6902) in a linearizable bucket. If a `test` fails or a path is missing,
    /// it applies none, and fails with [`ConditionFailed`](crate::ErrorKind::ConditionFailed).
    pub fn json_patch(&self, bucket: &str, key: &str, steps: impl Serialize) -> Call<Patch> {
        let operation = patch_operation(steps, '[', "a JSON Patch must be an array");
        self.call(Verb::Patch, bucket, key, operation)
    }

    /// Gives a value a new TTL, counted from now and rounded up to whole seconds. Returns `None` if the key has no
    /// value. This call cannot be part of a batch.
    pub fn renew(&self, bucket: &str, key: &str, duration: Duration) -> Call<Renew> {
        let operation = Operation { ttl: Some(format_ttl(duration)), ..Operation::default() };
        self.call(Verb::Renew, bucket, key, Ok(operation))
    }

    /// Removes the TTL of a value, and is otherwise like [`renew`](Self::renew).
    pub fn persist(&self, bucket: &str, key: &str) -> Call<Renew> {
        let operation = Operation { ttl: Some(NO_TTL.into()), ..Operation::default() };
        self.call(Verb::Renew, bucket, key, Ok(operation))
    }

    /// Adds to a number, and returns the sum. The bucket needs `conflict=merge` or `mode=linearizable`.
    pub fn add(&self, bucket: &str, key: &str, amount: i64) -> Call<Add> {
        let operation = Operation { add: Some(amount), ..Operation::default() };
        self.call(Verb::Add, bucket, key, Ok(operation))
    }

    /// Creates a call. `operation` has the fields that are special to its kind, or the error of an argument.
    pub(super) fn call<K>(&self, op: Verb, bucket: &str, key: &str, operation: Result<Operation>) -> Call<K> {
        // Without a key, the path would be that of the whole bucket.
        let operation = if bucket.is_empty() || key.is_empty() {
            Err(Error::invalid("neither bucket nor key may be empty"))
        } else {
            operation.map(|rest| Operation { op, bucket: bucket.into(), key: key.into(), ..rest })
        };

        Call { client: self.clone(), operation, kind: PhantomData }
    }
}

/// Serializes a patch. Fails with `error_message` unless its JSON begins with `opening_bracket`.
fn patch_operation(patch: impl Serialize, opening_bracket: char, error_message: &str) -> Result<Operation> {
    let patch = to_raw_value(&patch).map_err(Error::of_value)?;
    if !patch.get().starts_with(opening_bracket) {
        return Err(Error::invalid(error_message));
    }

    Ok(Operation { patch: Some(patch), ..Operation::default() })
}

/// Formats a TTL as whole seconds, rounded up.
fn format_ttl(duration: Duration) -> String {
    duration.as_nanos().div_ceil(NANOSECONDS_PER_SECOND).to_string()
}

impl<K> Call<K> {
    /// Sets the kind of quorum: `"strict"` counts only the replicas, and `"sloppy"` also counts fallbacks. This sets a
    /// [`header`](Self::header), so the same restrictions apply.
    pub fn quorum(self, kind: &str) -> Self {
        self.header("Rondo-Quorum", kind)
    }

    /// Adds any header of the API, such as `Range`, `If-Unmodified-Since` or `traceparent`. A call in a batch cannot
    /// have headers, and neither can the put of a value with an expiry time.
    pub fn header(self, name: &str, value: &str) -> Self {
        self.set(|operation| operation.headers.push((name.into(), value.into())))
    }

    /// Changes the operation, unless the call has an error already.
    pub(super) fn set(mut self, change: impl FnOnce(&mut Operation)) -> Self {
        if let Ok(operation) = &mut self.operation {
            change(operation);
        }
        self
    }

    /// Sends a put, a patch, a delete or a renewal, with retries.
    async fn write(self) -> Result<Version> {
        let operation = self.operation?;

        // Some values, such as those with an expiry time, can be written only as a line of a batch.
        let Some(request) = operation.to_request() else {
            let written = self.client.write_line(operation, &[]).await?;
            return Ok(written.version);
        };

        let mut attempts = Attempts::new(&self.client, &request);
        let answer = attempts.send(&request).await?;

        // A delete or a renewal with `if_unchanged` may have seen no value. Its condition is then that the key is
        // absent, but nodes reject `If-None-Match` on these requests. They would have no effect on an absent key
        // anyway, so `to_request` has sent an `If-Match` that always fails. The 412 has an ETag only if the key has a
        // value, so a 412 without one means that the caller's condition holds.
        let is_absent = answer.status == StatusCode::PRECONDITION_FAILED && answer.etag().is_none();
        let confirms_absence = is_absent && operation.condition.only_confirms_absence(operation.op);

        let is_success = answer.status.is_success() || confirms_absence;
        let version = if is_success { Version::of_answer(&answer) } else { Err(answer.error()) };
        version.map_err(|error| attempts.final_error(error, &request))
    }
}

impl Call<Renew> {
    /// Sends the renewal. Returns `None` if the key has no value, which shows as a version without an ETag or as a 404.
    async fn renew(self) -> Result<Option<Version>> {
        match self.write().await {
            Ok(version) if version.etag.is_none() => Ok(None),
            Ok(version) => Ok(Some(version)),
            Err(error) if is_absence(&error) => Ok(None),
            Err(error) => Err(error),
        }
    }
}

/// Generates a unique key. Such keys sort by the time of their creation, like those of `POST /v1/kv/{bucket}`. Unlike
/// that request, a `put` under this key is safe to retry.
pub fn new_key() -> Result<String> {
    let random = getrandom::u64().map_err(|error| Error::invalid(format!("cannot get random bytes: {error}")))?;
    let microseconds = jiff::Timestamp::now().as_microsecond();

    Ok(format!("{microseconds:014x}{random:016x}"))
}

/// Whether the error says that a key or a field has no value. Not every 404 does: it can also come from a proxy or from
/// a wrong path.
pub(super) fn is_absence(error: &Error) -> bool {
    matches!(error.problem_name(), Some("no-such-key" | "deleted" | "no-such-field"))
}

impl<K: HasField> Call<K> {
    /// Selects a part of a JSON value by a JSON Pointer, such as `/items/tea`.
    pub fn field(self, pointer: &str) -> Self {
        self.set(|operation| operation.field = (!pointer.is_empty()).then(|| pointer.into()))
    }
}

impl<K: Writes> Call<K> {
    /// Sets how many replicas must acknowledge: a number, or a word such as `"all"`.
    pub fn w(self, replicas: impl Display) -> Self {
        self.set(|operation| operation.w = Some(replicas.to_string()))
    }

    /// Gives the write an idempotency key, so that it counts once even if any client makes the call again. A call in a
    /// batch cannot have its own: use [`Client::batch_with_key`].
    pub fn idempotency_key(self, key: impl Into<IdempotencyKey>) -> Self {
        match key.into().headers() {
            Ok(headers) => self.set(|operation| operation.headers.extend(headers)),
            Err(error) => Self { operation: Err(error), ..self },
        }
    }
}

impl<K: Replaces> Call<K> {
    /// Replaces only the values that an earlier call on this key has seen. Other values stay as siblings.
    pub fn after(self, seen: &impl AsRef<Version>) -> Self {
        self.set(|operation| operation.context.clone_from(&seen.as_ref().context))
    }

    /// Fails with [`ConditionFailed`](crate::ErrorKind::ConditionFailed) if the key was written after an earlier call
    /// saw it. If that call saw no value, the condition is that the key has none.
    pub fn if_unchanged(self, seen: &impl AsRef<Version>) -> Self {
        self.set(|operation| operation.condition.unchanged_since = Some(seen.as_ref().clone()))
    }

    /// Fails with [`ConditionFailed`](crate::ErrorKind::ConditionFailed) if the key has no value.
    pub fn if_exists(self) -> Self {
        self.set(|operation| operation.condition.needs_value = true)
    }

    /// Fails with [`ConditionFailed`](crate::ErrorKind::ConditionFailed) unless the field at this JSON Pointer has this
    /// value. Call it once for each field. The bucket must be linearizable.
    pub fn if_field(self, pointer: &str, value: impl Serialize) -> Self {
        match serde_json::to_string(&value) {
            Ok(json) => {
                // Raw JSON can have line breaks between its tokens, but an operation of a batch must be one line.
                let one_line = json.replace('\n', " ");
                self.set(|operation| operation.condition.fields.push((pointer.into(), one_line)))
            }
            Err(error) => Self { operation: Err(Error::of_value(error)), ..self },
        }
    }
}

impl<K: kinds::MayNeedAbsence> Call<K> {
    /// Fails with [`ConditionFailed`](crate::ErrorKind::ConditionFailed) if the key has a value.
    pub fn if_absent(self) -> Self {
        self.set(|operation| operation.condition.needs_absence = true)
    }
}

impl<K: Stores> Call<K> {
    /// Sets the TTL of the value. It is rounded up to whole seconds.
    pub fn ttl(self, duration: Duration) -> Self {
        self.set(|operation| operation.ttl = Some(format_ttl(duration)))
    }

    /// Stores the value without a TTL, even if it had one or its bucket has a default TTL.
    pub fn no_ttl(self) -> Self {
        self.set(|operation| operation.ttl = Some(NO_TTL.into()))
    }
}

impl<K: Edits> Call<K> {
    /// Applies the `ttl` only if the key is new. An existing key keeps its TTL.
    pub fn keep_ttl(self) -> Self {
        self.set(|operation| operation.keep_ttl = true)
    }
}

/// Makes each kind of call awaitable. `Kind => method -> Output` names the method that sends it, and its result.
macro_rules! awaitable {
    ($($kind:ident => $method:ident -> $output:ty,)+) => {$(
        impl IntoFuture for Call<$kind> {
            type Output = Result<$output>;
            type IntoFuture = BoxFuture<'static, Self::Output>;

            fn into_future(self) -> Self::IntoFuture {
                Box::pin(self.$method())
            }
        }
    )+};
}

awaitable! {
    Get => read -> Entry,
    Put => write -> Version,
    Delete => write -> Version,
    Patch => write -> Version,
    Renew => renew -> Option<Version>,
    Add => add_once -> i64,
}
