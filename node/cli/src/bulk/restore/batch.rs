//! Writes versions with `POST /v1/batch`.

use bytes::Bytes;
use rondo_api::{Problem, push};
use rondo_client::{Entry, Error, Version};
use rondo_lines::{Spelling, push_version};
use rondo_storage::store::BlindPut;
use rondo_storage::versions::Sibling;

use super::plan::{BucketPlan, Writing};
use super::policy::Fate;
use crate::bulk::nodes::given_up;
use crate::bulk::sender::Lane;
use crate::terminal::failure::Failure;

/// What became of a line.
#[derive(Clone, Debug)]
pub(super) enum Outcome {
    /// With the ETag and the context of the write.
    Stored(Version),
    Expired,
    /// Its condition does not hold, because a client was faster.
    Overtaken(String),
    /// The nodes will never take it.
    Refused(String),
    /// They have not taken it so far.
    Unavailable(String),
    /// The key is left as it is in the cluster.
    Spared(Fate),
}

/// What a line replaces.
#[derive(Clone, Copy)]
pub(super) enum Replacing<'a> {
    Everything,
    /// What this context covers.
    Context(&'a str),
    /// What this context covers, and only if the key has this ETag. Without one, the key must have no value.
    Unchanged {
        context: &'a str,
        etag: Option<&'a str>,
    },
}

/// The line that writes a version.
pub(super) fn line(bucket: &BucketPlan, key: &str, version: &Sibling, replacing: Replacing<'_>) -> Bytes {
    let mut out = vec![b'{'];
    let mut field = |name, value: &str| {
        push(&mut out, name, &value);
        out.push(b',');
    };
    field("op", "put");
    field("bucket", &bucket.name);
    field("key", key);
    let context = match replacing {
        Replacing::Everything => None,
        Replacing::Context(context) => Some(context),
        Replacing::Unchanged { context, etag } => {
            match etag {
                Some(etag) => field("if_match", etag),
                None => field("if_none_match", "*"),
            }
            Some(context)
        }
    };
    context.into_iter().for_each(|context| field("context", context));
    match bucket.writing {
        Writing::Eventual(w) => {
            field("w", &w.to_string());
            // The bucket's own R may be more than this cluster has nodes.
            field("r", "quorum");
        }
        Writing::NewRegisters => field("if_none_match", "*"),
        Writing::OverRegisters | Writing::Needless => {}
    }
    // Without `siblings`, a write into such a bucket would be a sibling of what is there.
    let is_list = context.is_none() && bucket.properties.during.blind_put == BlindPut::Sibling;
    out.extend_from_slice(if is_list { b"\"siblings\":[{" } else { b"" });
    push_version(&mut out, version, Spelling::Exact);
    out.extend_from_slice(if is_list { b"}]}\n" } else { b"}\n" });
    out.into()
}

/// Returns an outcome for each line. Fails if no node takes the batch.
pub(super) async fn send(lane: &Lane, lines: &[Bytes]) -> Result<Vec<Outcome>, Failure> {
    Ok(lane.send(lines).await.map_err(given_up)?.into_iter().map(outcome).collect())
}

fn outcome(result: Result<Entry, Error>) -> Outcome {
    match result {
        Ok(entry) if entry.version.context.is_none() => Outcome::Expired,
        Ok(entry) => Outcome::Stored(entry.version),
        Err(error) if error.problem().is_some_and(Problem::is_expired_put) => Outcome::Expired,
        Err(error) if error.problem().is_some_and(|it| it.status == 412) => Outcome::Overtaken(error.message().into()),
        Err(error) if error.may_pass() => Outcome::Unavailable(error.message().into()),
        Err(error) => Outcome::Refused(error.message().into()),
    }
}
