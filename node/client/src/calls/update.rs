//! Read-modify-write on one key: [`Client::update`] and [`Client::update_with_key`].
//!
//! An update reads the key, calls the caller's function, and writes the result on the condition that the key is
//! unchanged. If the condition fails, it starts over, but only if its write has certainly not been applied (K2). That
//! is the main path, in `run_update`.
//!
//! The rest of the file is for `update_with_key`, whose name refers to an *idempotency key*: an ID of the call, with
//! which a program may repeat the whole call, for example after a crash. Say a first call with the ID `job-1` has
//! changed 5 to 6. A second call with that ID reads the 6, computes a value, and writes it. The node recognises the ID
//! and stores nothing, in one of two ways:
//!
//! - The function adds 1, so the value is 7, and differs from the first call's. The node refuses it with
//!   `idempotency-key-reused`.
//! - The function always returns 6, so the value is the same. The node *replays* the first call's response, which looks
//!   like a success. `was_done_by_earlier_call` detects that.
//!
//! In both cases, the second call returns the entry that it reads, and not the value that it has computed.

use tokio::time::sleep;

use super::add::MIN_VERSION_HEADER;
use super::batch::WrittenLine;
use super::operation::Operation;
use crate::attempts::JitteredBackoff;
use crate::{Client, Entry, Error, ErrorKind, IdempotencyKey, IntoValue, Request, Result, Value, Version, encoded};

/// How often the caller's function is called at most.
pub(super) const ATTEMPTS_MAX: usize = 100;

/// The first cluster version whose nodes mark a replayed response as such.
const REPLAYS_VERSION: &str = "10";

/// The success of an update's write.
struct Written {
    version: Version,
    stored_by: StoredBy,
}

/// The call that has stored the value of an update.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StoredBy {
    ThisCall,

    /// An earlier call with the same idempotency key computed the same value, and the node has replayed its response.
    EarlierCall,

    /// The response does not tell.
    Unknown,
}

impl StoredBy {
    fn of(written: &WrittenLine) -> Self {
        if !written.is_replayed {
            return Self::ThisCall;
        }

        // This call has sent its write more than once, so the replayed response may be that of its own first attempt.
        if written.was_resent {
            return Self::Unknown;
        }

        Self::EarlierCall
    }
}

impl Client {
    /// Reads a key, passes its entry to `change`, and stores the result. If the key was written meanwhile, it starts
    /// over. The value keeps its media type, metadata and expiry time, unless `change` returns a whole [`Value`].
    ///
    /// # Errors
    /// - The error of `change`. Nothing has changed.
    /// - [`ErrorKind::Unavailable`] with [`Error::maybe_applied`], if a write got no response, the key has changed
    ///   since, and no node can rule out that the write was applied.
    pub async fn update<V: IntoValue>(
        &self,
        bucket: &str,
        key: &str,
        change: impl FnMut(&Entry) -> Result<V, Box<dyn std::error::Error + Send + Sync>>,
    ) -> Result<Entry> {
        self.run_update(None, bucket, key, change).await
    }

    /// Like [`update`](Self::update), but the change is made once, even if the call is made again with this idempotency
    /// key. Such a retry calls `change` too, but stores nothing and returns the current entry. The bucket must be
    /// linearizable.
    pub async fn update_with_key<V: IntoValue>(
        &self,
        idempotency_key: impl Into<IdempotencyKey>,
        bucket: &str,
        key: &str,
        change: impl FnMut(&Entry) -> Result<V, Box<dyn std::error::Error + Send + Sync>>,
    ) -> Result<Entry> {
        let idempotency_key = idempotency_key.into();

        // A repeated call builds on whatever it reads, which may include later writes of other clients. Only a
        // linearizable key still recognises such a write by its idempotency key.
        let properties = self.bucket_properties(bucket).await?;
        if properties["mode"] != "linearizable" {
            let why = format!("an update with an idempotency key needs the bucket {bucket} to be linearizable");
            return Err(Error::new(ErrorKind::Refused, why));
        }

        self.run_update(Some(idempotency_key), bucket, key, change).await
    }

    pub(super) async fn bucket_properties(&self, bucket: &str) -> Result<serde_json::Value> {
        let request = Request::get(format!("/v1/buckets/{}", encoded(bucket)));
        self.send(&request).await?.successful()?.json()
    }

    async fn run_update<V: IntoValue>(
        &self,
        idempotency_key: Option<IdempotencyKey>,
        bucket: &str,
        key: &str,
        mut change: impl FnMut(&Entry) -> Result<V, Box<dyn std::error::Error + Send + Sync>>,
    ) -> Result<Entry> {
        let mut backoff = JitteredBackoff::default();
        // `writer` is this client with one difference. A slow write may be sent to a second node too. If one of the two
        // rejects it, `writer` waits for the outcome at the other, because starting over is safe only if neither has
        // applied it.
        let writer = self.needing_certainty();

        for _ in 0..ATTEMPTS_MAX {
            let old = self.get(bucket, key).await?;
            let mut new = change(&old).map_err(Error::of_value)?.into_value()?;

            // `IS_WHOLE` means that `change` returns a `Value`, which has its own metadata and expiry. Otherwise it
            // returns only data, which gets those of the old value.
            let mut keeps_expiry = false;
            if !V::IS_WHOLE
                && let Some(old_value) = old.values.last()
            {
                new = with_metadata_of(new, old_value);
                keeps_expiry = true;
            }

            let put = writer.put(bucket, key, new.clone()).if_unchanged(&old);
            // With this flag, a value that had no expiry time gets none, even if the bucket has a default TTL.
            let put = put.set(|operation| operation.is_expiry_exact = keeps_expiry);
            let result = match &idempotency_key {
                Some(idempotency_key) => {
                    let operation = put.idempotency_key(idempotency_key.clone()).operation?;
                    writer.write_with_key(operation).await
                }
                None => put.await.map(|version| Written { version, stored_by: StoredBy::ThisCall }),
            };

            match result {
                Ok(written) if written.version.etag.is_some() => {
                    if self.was_done_by_earlier_call(bucket, key, &old, &written).await {
                        return Ok(old);
                    }
                    return Ok(Entry { version: written.version, values: vec![new] });
                }

                // Rare: the write has kept the old value's expiry time, and that time has passed since the read. The
                // result is a success without an ETag, and no value. Start over.
                Ok(_) => {}

                // An earlier call with this idempotency key has made the change, with another value than this call's.
                Err(error) if idempotency_key.is_some() && error.problem_name() == Some("idempotency-key-reused") => {
                    return self.get(bucket, key).await;
                }

                Err(error) if error.kind() != ErrorKind::ConditionFailed => return Err(error),

                // The condition has failed, but an earlier attempt to send this very write got no response, and may be
                // what has changed the key. Starting over could make the change twice.
                Err(error) if error.maybe_applied() => {
                    let why = format!("{bucket}/{key} has changed, perhaps by this update");
                    return Err(Error::new(ErrorKind::Unavailable, why).or_maybe_applied(true));
                }

                // Another client has written the key. Start over.
                Err(_) => {}
            }

            sleep(backoff.next_pause()).await;
        }

        let why = format!(
            "a concurrent write changed {bucket}/{key} before each of {ATTEMPTS_MAX} attempts; nothing has changed"
        );
        Err(Error::new(ErrorKind::Conflict, why))
    }

    /// Sends a write with the caller's idempotency key, always as a batch with one operation (a *line*).
    ///
    /// A value with an expiry time can be sent only as a line. All values use that form here, because a node does not
    /// recognise a line as the retry of a plain PUT.
    async fn write_with_key(&self, put: Operation) -> Result<Written> {
        // With this header, a cluster below that version refuses the write, and stores nothing.
        match self.write_line(put.clone(), &[(MIN_VERSION_HEADER, REPLAYS_VERSION)]).await {
            Ok(line) => Ok(Written { stored_by: StoredBy::of(&line), version: line.version }),

            // An older cluster does not mark replayed responses, so the absence of that mark means nothing.
            Err(error) if error.rejects_parameter(MIN_VERSION_HEADER) => {
                let line = self.write_line(put, &[]).await?;
                Ok(Written { version: line.version, stored_by: StoredBy::Unknown })
            }

            Err(error) => Err(error),
        }
    }

    /// Whether a successful write has stored nothing, because an earlier call with its idempotency key had made the
    /// change. `old` is the entry that this call has read.
    async fn was_done_by_earlier_call(&self, bucket: &str, key: &str, old: &Entry, written: &Written) -> bool {
        // The response names the very version that this call has read, so this call has not written it.
        if written.version.etag == old.version.etag {
            return true;
        }

        match written.stored_by {
            StoredBy::ThisCall => false,
            StoredBy::EarlierCall => true,

            // If the key still has the version that this call has read, this call has stored nothing. The write has
            // succeeded either way, so a failure of this read is not passed on.
            StoredBy::Unknown => {
                let current = self.get(bucket, key).await;
                current.is_ok_and(|current| current.version.etag == old.version.etag)
            }
        }
    }
}

/// Returns the data of `new` with the media type, metadata and expiry time of `old`.
fn with_metadata_of(new: Value, old: &Value) -> Value {
    // Only raw bytes can still have the old encoding, such as gzip. Text and JSON are not encoded.
    let is_raw_bytes = new.content_type == rondo_api::DEFAULT_TYPE;
    let content_encoding = if is_raw_bytes { old.content_encoding.clone() } else { None };

    Value { data: new.data, content_encoding, ..old.clone() }
}
