//! Encodes the versions that `rondo restore` writes as lines of `POST /v1/batch`, and interprets their results.
//!
//! The requests go through a `Lane`, a client that has one batch in flight at a time, and retries transient errors.

use bytes::Bytes;
use http::StatusCode;
use rondo_api::{Problem, push};
use rondo_client::{Entry, Error, Version};
use rondo_lines::{JsonSpelling, push_version};
use rondo_storage::store::BlindPut;
use rondo_storage::versions::Sibling;

use super::plan::{BucketPlan, WriteMode};
use super::policy::Decision;
use crate::bulk::nodes::failure_after_retries;
use crate::bulk::sender::Lane;
use crate::terminal::failure::Failure;

/// The result of restoring a version or a whole key. The strings are the node's error messages.
#[derive(Clone, Debug)]
pub(super) enum Outcome {
    /// The write has succeeded, with this ETag and context.
    Stored(Version),

    /// The value has expired, and was not stored.
    Expired,

    /// The write's condition does not hold, because a client has written the key first.
    ConditionFailed(String),

    /// The nodes have rejected the write, and a retry would not help.
    Refused(String),

    /// The write has failed with a transient error until the client stopped retrying.
    Unavailable(String),

    /// A conditional restore, which reads each key before it writes, has decided to leave the key as it is.
    Skipped(Decision),
}

/// Which of the key's current versions a write replaces.
#[derive(Clone, Copy)]
pub(super) enum Replacing<'a> {
    /// All of them.
    Everything,

    /// The versions that this context covers.
    Context(&'a str),

    /// The versions that this context covers, on the condition that the key has this ETag. Without an ETag, the
    /// condition is that the key has no value.
    IfUnchanged { context: &'a str, etag: Option<&'a str> },
}

/// Encodes the line that writes one version of a key. It begins like `{"op":"put","bucket":"carts","key":"ann",`, and
/// ends with the version's value and metadata.
pub(super) fn line(bucket: &BucketPlan, key: &str, version: &Sibling, replacing: Replacing<'_>) -> Bytes {
    let mut out = vec![b'{'];
    push_field(&mut out, "op", "put");
    push_field(&mut out, "bucket", &bucket.name);
    push_field(&mut out, "key", key);

    match replacing {
        Replacing::Everything => {}
        Replacing::Context(context) => push_field(&mut out, "context", context),
        Replacing::IfUnchanged { context, etag } => {
            match etag {
                Some(etag) => push_field(&mut out, "if_match", etag),
                None => push_field(&mut out, "if_none_match", "*"),
            }
            push_field(&mut out, "context", context);
        }
    }

    match bucket.write_mode {
        WriteMode::Eventual(w) => {
            push_field(&mut out, "w", &w.to_string());

            // R is set too, because the bucket's own R may exceed the number of nodes in this cluster.
            push_field(&mut out, "r", "quorum");
        }
        // The two `…Registers` modes are for linearizable buckets, which need no W. This one writes only keys without a
        // value, so a client that writes first wins.
        WriteMode::CreateRegisters => push_field(&mut out, "if_none_match", "*"),
        WriteMode::OverwriteRegisters | WriteMode::NothingToWrite => {}
    }

    // `Replacing::Everything` sends no context. In a bucket with `BlindPut::Sibling`, such a put would be added beside
    // the current versions. A put with a list of `siblings` replaces them, so the version is wrapped in one.
    // `properties.during` are the bucket's properties while the restore runs.
    let is_blind = matches!(replacing, Replacing::Everything);
    if is_blind && bucket.properties.during.blind_put == BlindPut::Sibling {
        out.extend_from_slice(b"\"siblings\":[{");
        push_version(&mut out, version, JsonSpelling::Exact);
        out.extend_from_slice(b"}]");
    } else {
        push_version(&mut out, version, JsonSpelling::Exact);
    }

    out.extend_from_slice(b"}\n");
    out.into()
}

/// Appends `"name":"value",`.
fn push_field(out: &mut Vec<u8>, name: &str, value: &str) {
    push(out, name, &value);
    out.push(b',');
}

/// Sends a batch, and returns an outcome for each line. Fails if no node accepts the batch.
pub(super) async fn send(lane: &Lane, lines: &[Bytes]) -> Result<Vec<Outcome>, Failure> {
    let results = lane.send(lines).await.map_err(failure_after_retries)?;
    Ok(results.into_iter().map(outcome_of).collect())
}

/// Sends a batch of one line.
pub(super) async fn send_one(lane: &Lane, line: Bytes) -> Result<Outcome, Failure> {
    let mut outcomes = send(lane, &[line]).await?;
    Ok(outcomes.remove(0))
}

fn outcome_of(result: Result<Entry, Error>) -> Outcome {
    let error = match result {
        // If the value has expired and the key has none, the node stores nothing, and responds without a context.
        Ok(entry) if entry.version.context.is_none() => return Outcome::Expired,
        Ok(entry) => return Outcome::Stored(entry.version),
        Err(error) => error,
    };

    if error.problem().is_some_and(Problem::is_expired_put) {
        return Outcome::Expired;
    }

    let message = error.message().into();
    if error.problem().is_some_and(|problem| problem.status == StatusCode::PRECONDITION_FAILED) {
        return Outcome::ConditionFailed(message);
    }

    let is_transient = error.may_pass();
    if is_transient { Outcome::Unavailable(message) } else { Outcome::Refused(message) }
}
