//! The calls on one key.

use std::fmt::Display;
use std::marker::PhantomData;
use std::time::Duration;

use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};
use serde_json::value::to_raw_value;
use tokio::time::sleep;

use self::kinds::{Add, Delete, Edits, Get, HasField, Patch, Put, Replaces, Stores, Writes};
use super::operation::{Operation, Verb};
use crate::attempts::Pauses;
use crate::{Answer, Attempts, BatchLine, Client, Entry, Error, ErrorKind, IntoValue, Request, Result, Value, Version};

/// How often a read begins again because a sibling was replaced meanwhile.
const READS_MAX: usize = 20;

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
        Add: Writes, Stores, Edits, HasField;
    }
}

/// A call on one key. Its methods set options. Await it, or pass it to [`Client::batch`].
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
        let operation =
            to_raw_value(&changes).map_err(Error::of_value).and_then(|patch| match patch.get().starts_with('{') {
                true => Ok(Operation { patch: Some(patch), ..Operation::default() }),
                // Any other JSON would replace the whole document.
                false => Err(Error::invalid("a patch is a JSON object")),
            });
        self.call(Verb::Patch, bucket, key, operation)
    }

    /// Adds to a number in such a bucket, and returns the sum. It reads the key first, so that a repetition never counts
    /// twice.
    pub fn add(&self, bucket: &str, key: &str, amount: i64) -> Call<Add> {
        self.call(Verb::Add, bucket, key, Ok(Operation { add: Some(amount), ..Operation::default() }))
    }

    fn call<K>(&self, op: Verb, bucket: &str, key: &str, operation: Result<Operation>) -> Call<K> {
        // Without a key, the path would be that of the whole bucket.
        let operation = match bucket.is_empty() || key.is_empty() {
            true => Err(Error::invalid("neither bucket nor key may be empty")),
            false => operation.map(|rest| Operation { op, bucket: bucket.into(), key: key.into(), ..rest }),
        };
        Call { client: self.clone(), operation, kind: PhantomData }
    }
}

impl<K> Call<K> {
    pub(super) fn set(mut self, change: impl FnOnce(&mut Operation)) -> Self {
        self.operation.iter_mut().next().map(change);
        self
    }

    async fn write(self) -> Result<Version> {
        let operation = self.operation?;
        let Some(request) = operation.request() else {
            return Ok(self.client.batch([BatchLine::of(Ok(operation))]).await?.remove(0)?.version);
        };
        let mut attempts = Attempts::new(&self.client, &request);
        Version::of_answer(&attempts.succeed(&request).await?).map_err(|error| attempts.last(error, &request))
    }
}

impl Call<Get> {
    /// Sets how many owners must answer: a number, or a word such as `"all"`.
    pub fn r(self, owners: impl Display) -> Self {
        self.set(|operation| operation.r = Some(owners.to_string()))
    }

    /// Returns nothing older than what an earlier call on this key has seen.
    pub fn not_before(self, seen: &impl AsRef<Version>) -> Self {
        self.set(|operation| operation.context.clone_from(&seen.as_ref().context))
    }

    async fn read(self) -> Result<Entry> {
        let (operation, mut pauses) = (self.operation?, Pauses::default());
        let request = operation.without_value();
        for _ in 0..READS_MAX {
            let answer = self.client.send(&request).await?;
            let values = match answer.clone().successful() {
                Ok(answer) => Some(vec![Value::of_answer(&answer)?]),
                Err(error) if is_absence(&error) => Some(Vec::new()),
                Err(error) if error.kind() == ErrorKind::Conflict && operation.field.is_none() => {
                    siblings(&self.client, &request, &answer).await?
                }
                Err(error) => return Err(error),
            };
            if let Some(values) = values {
                return Ok(Entry { version: Version::of_answer(&answer)?, values });
            }
            sleep(pauses.next()).await;
        }
        Err(Error::new(ErrorKind::Unavailable, "the values of the key change faster than they can be read"))
    }
}

/// Whether a 404 is for a key without a value. That of a proxy or of a wrong path is not.
pub(super) fn is_absence(error: &Error) -> bool {
    matches!(error.name(), Some("no-such-key" | "deleted" | "no-such-field"))
}

/// Reads each sibling, because the conflict does not have JSON byte for byte. `None` if one is gone by now.
async fn siblings(client: &Client, request: &Request, conflict: &Answer) -> Result<Option<Vec<Value>>> {
    /// Skips the values, which may be JSON that is too deep or too exact to be built.
    #[derive(Deserialize)]
    struct Named {
        #[serde(default)]
        etag: String,
        #[serde(default)]
        siblings: Vec<Named>,
    }

    let mut values = Vec::new();
    for Named { etag, .. } in conflict.json::<Named>()?.siblings {
        match client.send(&request.clone().query("sibling", Some(&etag))).await?.successful() {
            Ok(answer) => values.push(Value::of_answer(&answer)?),
            Err(error) if is_absence(&error) || error.name() == Some("no-such-version") => return Ok(None),
            Err(error) => return Err(error),
        }
    }
    Ok(Some(values))
}

impl<K: HasField> Call<K> {
    /// Selects a part of a JSON value by a JSON Pointer, such as `/items/tea`.
    pub fn field(self, pointer: &str) -> Self {
        self.set(|operation| operation.field = (!pointer.is_empty()).then(|| pointer.into()))
    }
}

impl<K: Writes> Call<K> {
    /// Sets how many owners must acknowledge: a number, or a word such as `"all"`.
    pub fn w(self, owners: impl Display) -> Self {
        self.set(|operation| operation.w = Some(owners.to_string()))
    }
}

impl<K: Replaces> Call<K> {
    /// Replaces only what an earlier call on this key has seen. Other values stay as siblings.
    pub fn after(self, seen: &impl AsRef<Version>) -> Self {
        self.set(|operation| operation.context.clone_from(&seen.as_ref().context))
    }

    /// Fails with [`ErrorKind::ConditionFailed`] if the key was written since an earlier call has seen it.
    pub fn if_unchanged(self, seen: &impl AsRef<Version>) -> Self {
        let etag = seen.as_ref().etag.clone();
        self.set(|operation| (operation.if_none_match, operation.if_match) = (etag.is_none().then_some("*"), etag))
    }
}

impl Call<Put> {
    /// Fails with [`ErrorKind::ConditionFailed`] if the key has a value.
    pub fn if_absent(self) -> Self {
        self.if_unchanged(&Version::default())
    }
}

impl<K: Stores> Call<K> {
    /// Sets the lifetime of the value. It is rounded up to whole seconds.
    pub fn ttl(self, lifetime: Duration) -> Self {
        self.set(|operation| operation.ttl = Some(lifetime.as_nanos().div_ceil(1_000_000_000).to_string()))
    }
}

impl<K: Edits> Call<K> {
    /// Gives the `ttl` only to a new key. An existing one keeps its lifetime.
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
    Add => add_once -> i64,
}
