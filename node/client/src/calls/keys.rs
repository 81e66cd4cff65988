//! The calls on one key.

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

/// The `ttl` of a value that is not to expire.
const NO_TTL: &str = "none";

/// The kinds of a [`Call`], and the groups of them that share options.
#[allow(missing_docs, reason = "the methods of `Client` and `Call` describe them")]
pub mod kinds {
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

    pub trait MayNeedAbsence {}
    impl<K: Stores> MayNeedAbsence for K {}
    impl MayNeedAbsence for Check {}
}

/// A call on one key. Its methods set options. Await it, or pass it to [`Client::batch`] or [`Client::transaction`].
#[derive(Debug)]
#[must_use = "a call does nothing until it is awaited"]
pub struct Call<K> {
    pub(super) client: Client,
    pub(super) operation: Result<Operation>,
    kind: PhantomData<K>,
}

impl Client {
    /// Reads all values of a key. A key without one is no error.
    pub fn get(&self, bucket: &str, key: &str) -> Call<Get> {
        self.call(Verb::Get, bucket, key, Ok(Operation::default()))
    }

    /// Stores a value, and returns its [`Version`].
    pub fn put(&self, bucket: &str, key: &str, value: impl IntoValue) -> Call<Put> {
        let operation = value.into_value().map(|value| Operation { value: Some(value), ..Operation::default() });
        self.call(Verb::Put, bucket, key, operation)
    }

    /// Deletes a key, also one without a value.
    pub fn delete(&self, bucket: &str, key: &str) -> Call<Delete> {
        self.call(Verb::Delete, bucket, key, Ok(Operation::default()))
    }

    /// Sets the fields of a document that `changes` has, and removes those that are `null` there (RFC 7396). The bucket
    /// needs `conflict=merge` or `mode=linearizable`.
    pub fn patch(&self, bucket: &str, key: &str, changes: impl Serialize) -> Call<Patch> {
        // Any other JSON would replace the whole document.
        self.call(Verb::Patch, bucket, key, patching(changes, '{', "a patch must be a JSON object"))
    }

    /// Applies all steps of a JSON Patch (RFC 6902) in a linearizable bucket. If a `test` fails or a path is missing, it
    /// applies none, and fails with [`ConditionFailed`](crate::ErrorKind::ConditionFailed).
    pub fn json_patch(&self, bucket: &str, key: &str, steps: impl Serialize) -> Call<Patch> {
        self.call(Verb::Patch, bucket, key, patching(steps, '[', "a JSON Patch must be an array"))
    }

    /// Gives a value a new TTL, counted from now and rounded up to whole seconds. Returns `None` if the key has no
    /// value. A batch cannot have this call.
    pub fn renew(&self, bucket: &str, key: &str, duration: Duration) -> Call<Renew> {
        self.call(Verb::Renew, bucket, key, Ok(Operation { ttl: Some(seconds(duration)), ..Operation::default() }))
    }

    /// Removes the TTL of a value, and is otherwise like [`renew`](Self::renew).
    pub fn persist(&self, bucket: &str, key: &str) -> Call<Renew> {
        self.call(Verb::Renew, bucket, key, Ok(Operation { ttl: Some(NO_TTL.into()), ..Operation::default() }))
    }

    /// Adds to a number, and returns the sum. The bucket needs `conflict=merge` or `mode=linearizable`.
    pub fn add(&self, bucket: &str, key: &str, amount: i64) -> Call<Add> {
        self.call(Verb::Add, bucket, key, Ok(Operation { add: Some(amount), ..Operation::default() }))
    }

    pub(super) fn call<K>(&self, op: Verb, bucket: &str, key: &str, operation: Result<Operation>) -> Call<K> {
        // Without a key, the path would be that of the whole bucket.
        let operation = match bucket.is_empty() || key.is_empty() {
            true => Err(Error::invalid("neither bucket nor key may be empty")),
            false => operation.map(|rest| Operation { op, bucket: bucket.into(), key: key.into(), ..rest }),
        };
        Call { client: self.clone(), operation, kind: PhantomData }
    }
}

fn patching(patch: impl Serialize, first: char, otherwise: &str) -> Result<Operation> {
    let patch = Some(to_raw_value(&patch).map_err(Error::of_value)?).filter(|patch| patch.get().starts_with(first));
    Ok(Operation { patch: Some(patch.ok_or_else(|| Error::invalid(otherwise))?), ..Operation::default() })
}

fn seconds(duration: Duration) -> String {
    duration.as_nanos().div_ceil(1_000_000_000).to_string()
}

impl<K> Call<K> {
    /// Sets whether only the replicas count, `"strict"`, or also fallbacks, `"sloppy"`. This is a [`header`](Self::header).
    pub fn quorum(self, kind: &str) -> Self {
        self.header("Rondo-Quorum", kind)
    }

    /// Adds any header of the API, such as `Range`, `If-Unmodified-Since` or `traceparent`. Neither a call in a batch nor
    /// a value with a time of expiry can have one.
    pub fn header(self, name: &str, value: &str) -> Self {
        self.set(|operation| operation.headers.push((name.into(), value.into())))
    }

    pub(super) fn set(mut self, change: impl FnOnce(&mut Operation)) -> Self {
        self.operation.iter_mut().next().map(change);
        self
    }

    async fn write(self) -> Result<Version> {
        let operation = self.operation?;
        let Some(request) = operation.request() else {
            return Ok(self.client.write_line(operation, &[]).await?.version);
        };
        let mut attempts = Attempts::new(&self.client, &request);
        let answer = attempts.send(&request).await?;
        let is_absent = answer.status == StatusCode::PRECONDITION_FAILED && answer.etag().is_none();
        let is_confirmed = is_absent && operation.condition.only_confirms_absence(operation.op);
        let answer = if is_confirmed { Ok(answer) } else { answer.successful() };
        answer.and_then(|answer| Version::of_answer(&answer)).map_err(|error| attempts.last(error, &request))
    }
}

impl Call<Renew> {
    async fn renew(self) -> Result<Option<Version>> {
        match self.write().await {
            Ok(version) => Ok(version.etag.is_some().then_some(version)),
            Err(error) if is_absence(&error) => Ok(None),
            Err(error) => Err(error),
        }
    }
}

/// Makes a key that no other client has. Such keys sort by the time at which they were made, like those of
/// `POST /v1/kv/{bucket}`. Unlike that request, a `put` under this key can be repeated.
pub fn new_key() -> Result<String> {
    let random = getrandom::u64().map_err(|error| Error::invalid(format!("cannot get random bytes: {error}")))?;
    Ok(format!("{:014x}{random:016x}", jiff::Timestamp::now().as_microsecond()))
}

/// Whether a 404 is for a key without a value. That of a proxy or of a wrong path is not.
pub(super) fn is_absence(error: &Error) -> bool {
    matches!(error.name(), Some("no-such-key" | "deleted" | "no-such-field"))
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

    /// Names the write, so that it counts once even if the call is made again, by any client. A call in a batch has no key
    /// of its own: use [`Client::batch_with_key`].
    pub fn idempotency_key(self, key: impl Into<IdempotencyKey>) -> Self {
        match key.into().headers() {
            Ok(headers) => self.set(|operation| operation.headers.extend(headers)),
            Err(error) => Self { operation: Err(error), ..self },
        }
    }
}

impl<K: Replaces> Call<K> {
    /// Replaces only what an earlier call on this key has seen. Other values stay as siblings.
    pub fn after(self, seen: &impl AsRef<Version>) -> Self {
        self.set(|operation| operation.context.clone_from(&seen.as_ref().context))
    }

    /// Fails with [`ConditionFailed`](crate::ErrorKind::ConditionFailed) if the key was written since an earlier call has seen it.
    /// If that call has seen no value, the condition is that the key has none.
    pub fn if_unchanged(self, seen: &impl AsRef<Version>) -> Self {
        self.set(|operation| operation.condition.unchanged_since = Some(seen.as_ref().clone()))
    }

    /// Fails with [`ConditionFailed`](crate::ErrorKind::ConditionFailed) if the key has no value.
    pub fn if_exists(self) -> Self {
        self.set(|operation| operation.condition.needs_value = true)
    }

    /// Fails with [`ConditionFailed`](crate::ErrorKind::ConditionFailed) unless the field at this JSON Pointer has this value. Call
    /// it once for each field. The bucket must be linearizable.
    pub fn if_field(self, pointer: &str, value: impl Serialize) -> Self {
        match serde_json::to_string(&value) {
            // Raw JSON can have line ends between its tokens.
            Ok(json) => {
                self.set(|operation| operation.condition.fields.push((pointer.into(), json.replace('\n', " "))))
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
        self.set(|operation| operation.ttl = Some(seconds(duration)))
    }

    /// Lets the value stay for good, whatever TTL it has had or its bucket gives.
    pub fn no_ttl(self) -> Self {
        self.set(|operation| operation.ttl = Some(NO_TTL.into()))
    }
}

impl<K: Edits> Call<K> {
    /// Gives the `ttl` only to a new key. An existing one keeps its TTL.
    pub fn keep_ttl(self) -> Self {
        self.set(|operation| operation.keep_ttl = true)
    }
}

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
