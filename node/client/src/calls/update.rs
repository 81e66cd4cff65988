//! Replaces a value by what a function makes of it (K2).

use tokio::time::sleep;

use super::add::{MIN_VERSION, refuses_min_version};
use super::batch::WrittenLine;
use super::operation::Operation;
use crate::attempts::Pauses;
use crate::{Client, Entry, Error, ErrorKind, IdempotencyKey, IntoValue, Request, Result, Value, Version, encoded};

/// Most calls of the function.
pub(super) const ATTEMPTS_MAX: usize = 100;
/// From this cluster version on, nodes mark the answer to a retry as replayed.
const REPLAYS_VERSION: &str = "10";

/// The call that has stored the value of an update.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StoredBy {
    ThisCall,
    /// A call with the same idempotency key has computed the same value before, and this one has got its answer.
    EarlierCall,
    /// The answer does not tell.
    Either,
}

impl StoredBy {
    fn of(written: &WrittenLine) -> Self {
        match (written.is_replayed, written.was_resent) {
            (false, _) => Self::ThisCall,
            (true, false) => Self::EarlierCall,
            // The answer may be that of this call's own first attempt.
            (true, true) => Self::Either,
        }
    }
}

impl Client {
    /// Passes a key's entry to `change`, and stores the result unless the key was written meanwhile. Then it begins again.
    /// Type, metadata and time of expiry stay, unless the result is a whole [`Value`].
    ///
    /// # Errors
    /// That of `change`, after which nothing has changed. [`ErrorKind::Unavailable`] with [`Error::maybe_applied`] if a write
    /// got no answer, the key has changed since, and no node can rule out that the write was applied.
    pub async fn update<V: IntoValue>(
        &self,
        bucket: &str,
        key: &str,
        change: impl FnMut(&Entry) -> Result<V, Box<dyn std::error::Error + Send + Sync>>,
    ) -> Result<Entry> {
        self.update_as(None, bucket, key, change).await
    }

    /// Like [`update`](Self::update), but the change is made once even if the call is made again with this idempotency key.
    /// Such a retry calls `change` too, stores nothing, and returns the present entry. The bucket must be linearizable.
    pub async fn update_with_key<V: IntoValue>(
        &self,
        idempotency_key: impl Into<IdempotencyKey>,
        bucket: &str,
        key: &str,
        change: impl FnMut(&Entry) -> Result<V, Box<dyn std::error::Error + Send + Sync>>,
    ) -> Result<Entry> {
        let name = idempotency_key.into();
        // A retry writes another value than the first call. Only a register then knows the key after later writes.
        if self.properties(bucket).await?["mode"] != "linearizable" {
            let why = format!("an update with an idempotency key needs the bucket {bucket} to be linearizable");
            return Err(Error::new(ErrorKind::Refused, why));
        }
        self.update_as(Some(name), bucket, key, change).await
    }

    pub(super) async fn properties(&self, bucket: &str) -> Result<serde_json::Value> {
        self.send(&Request::get(format!("/v1/buckets/{}", encoded(bucket)))).await?.successful()?.json()
    }

    /// Writes under the caller's idempotency key. That is always a line, because a node does not take a line for the retry
    /// of a plain request.
    async fn write_with_key(&self, put: Operation) -> Result<(Version, StoredBy)> {
        match self.write_line(put.clone(), &[(MIN_VERSION, REPLAYS_VERSION)]).await {
            Ok(written) => Ok((written.version.clone(), StoredBy::of(&written))),
            // Below that version, the absence of the mark means nothing.
            Err(error) if refuses_min_version(&error) => {
                Ok((self.write_line(put, &[]).await?.version, StoredBy::Either))
            }
            Err(error) => Err(error),
        }
    }

    /// The write has succeeded, so a failure of this read is not passed on.
    async fn still_holds(&self, bucket: &str, key: &str, old: &Entry) -> bool {
        self.get(bucket, key).await.is_ok_and(|present| present.version.etag == old.version.etag)
    }

    async fn update_as<V: IntoValue>(
        &self,
        name: Option<IdempotencyKey>,
        bucket: &str,
        key: &str,
        mut change: impl FnMut(&Entry) -> Result<V, Box<dyn std::error::Error + Send + Sync>>,
    ) -> Result<Entry> {
        let mut pauses = Pauses::default();
        let writer = self.needing_certainty();
        for _ in 0..ATTEMPTS_MAX {
            let old = self.get(bucket, key).await?;
            let new = change(&old).map_err(Error::of_value)?.into_value()?;
            let kept = old.values.last().filter(|_| !V::IS_WHOLE);
            let new = kept.into_iter().fold(new, in_place_of);
            let put = writer.put(bucket, key, new.clone()).if_unchanged(&old);
            let put = put.set(|operation| operation.is_expiry_exact = kept.is_some());
            let written = match &name {
                Some(name) => writer.write_with_key(put.idempotency_key(name.clone()).operation?).await,
                None => put.await.map(|version| (version, StoredBy::ThisCall)),
            };
            match written {
                Ok((version, stored_by)) if version.etag.is_some() => {
                    let is_retry = match stored_by {
                        // This call has read the very version that it is told of, so it has not written that.
                        _ if version.etag == old.version.etag => true,
                        StoredBy::ThisCall => false,
                        StoredBy::EarlierCall => true,
                        StoredBy::Either => self.still_holds(bucket, key, &old).await,
                    };
                    return Ok(if is_retry { old } else { Entry { version, values: vec![new] } });
                }
                // The value has expired meanwhile, and nothing was written.
                Ok(_) => {}
                Err(error) if name.is_some() && error.name() == Some("idempotency-key-reused") => {
                    return self.get(bucket, key).await;
                }
                Err(error) if error.kind() != ErrorKind::ConditionFailed => return Err(error),
                Err(error) if error.maybe_applied() => {
                    let why = format!("{bucket}/{key} has changed, perhaps by this update");
                    return Err(Error::new(ErrorKind::Unavailable, why).after(true));
                }
                Err(_) => {}
            }
            sleep(pauses.next()).await;
        }
        let why = format!(
            "a concurrent write changed {bucket}/{key} before each of {ATTEMPTS_MAX} attempts; nothing has changed"
        );
        Err(Error::new(ErrorKind::Conflict, why))
    }
}

/// Only bytes can still have the encoding of the old value.
fn in_place_of(new: Value, old: &Value) -> Value {
    let content_encoding = old.content_encoding.clone().filter(|_| new.content_type == rondo_api::DEFAULT_TYPE);
    Value { data: new.data, content_encoding, ..old.clone() }
}
