//! A write of one key, checked and ready to be carried out. Single requests, lines of a batch, deletes of many keys and
//! Terraform all build one, so the same rules apply to them.

use bytes::Bytes;
use rondo_coordinator::Outcome;
use rondo_ring::ClusterVersion;
use rondo_storage::store::{Attempt, Change, Condition};
use rondo_storage::versions::Metadata;
use rondo_storage::versions::document::{Action, DocumentError, Edit, Fields, Path};

use crate::problem::{Kind, Problem};
use crate::request::conditions::PreferredReturn;
use crate::routes::kv::objects::{JSON, ObjectRequest};
use crate::state::HttpState;

/// The buckets in which a write can build on the stored value, for messages.
const EDITING_BUCKETS: &str = "a linearizable bucket, or one with conflict=merge";

/// What a client asks for.
pub(crate) enum Operation<'a> {
    /// Stores a value.
    Put(Bytes, Metadata),
    /// Applies a JSON Merge Patch.
    Patch(Bytes),
    /// Adds the number in this text.
    Add(&'a str),
    /// Gives the value a new lifetime.
    Renew,
    Delete,
}

/// What decides how a write is carried out and answered. The renewal of a document is a `Patch` that changes no field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WriteKind {
    Put,
    Patch,
    Add(i64),
    Renew,
    Delete,
}

/// An operation with all that its request and its bucket say about it.
pub(crate) struct Write<'a> {
    /// The key, the quorums, the deadline and the `Idempotency-Key`.
    pub(super) asked: &'a ObjectRequest,
    pub(super) kind: WriteKind,
    /// The value or the edit, with the context, the condition and the lifetime.
    pub(super) change: Change,
    pub(super) preferred: PreferredReturn,
}

impl<'a> Write<'a> {
    /// Parses the operation, and refuses it if its bucket or the cluster cannot carry it out.
    pub(crate) fn new(
        state: &HttpState,
        asked: &'a ObjectRequest,
        operation: Operation<'_>,
        condition: Option<Condition>,
    ) -> Result<Self, Problem> {
        let (bucket, is_document) = (&asked.bucket, asked.bucket.holds_documents());
        let (kind, content, edit) = match operation {
            Operation::Put(json, metadata) if is_document => replacement(json, metadata)?,
            Operation::Put(value, metadata) => (WriteKind::Put, Some((value, metadata)), None),
            Operation::Patch(patch) => {
                let edit = partial_edit(state, asked, || Fields::of_patch(&patch).map(Action::Patch))?;
                (WriteKind::Patch, Some((patch, of_type(JSON))), Some(edit))
            }
            Operation::Add(text) => addition(state, asked, text)?,
            Operation::Renew if is_document => {
                let edit = partial_edit(state, asked, || Ok(Action::Refresh))?;
                (WriteKind::Patch, Some((Bytes::new(), of_type(JSON))), Some(edit))
            }
            Operation::Renew => (WriteKind::Renew, None, None),
            Operation::Delete => (WriteKind::Delete, None, is_document.then(|| Edit::new(Action::Delete))),
        };
        let edit = edit.map(|edit| {
            let bytes_max = u32::try_from(asked.value_bytes_max(state)).unwrap_or(u32::MAX);
            Box::new(Edit { bytes_max, sight: asked.document.sight.clone(), ..edit })
        });
        let (value, metadata) = content.unzip();
        let change = Change {
            context: asked.context.clone(),
            blind: bucket.blind_put,
            conflict: bucket.conflict,
            condition,
            value,
            metadata: metadata.unwrap_or_default(),
            ttl: asked.options.ttl,
            siblings_max: bucket.max_siblings,
            edit,
            attempt: Attempt::default(),
            durability: bucket.durability,
        };
        Ok(Self { asked, kind, change, preferred: PreferredReturn::Nothing })
    }
}

/// The kind of an operation, its value, and its edit of a JSON value.
type Parsed = (WriteKind, Option<(Bytes, Metadata)>, Option<Edit>);

/// Parses the PUT of a document.
fn replacement(json: Bytes, metadata: Metadata) -> Result<Parsed, Problem> {
    if !metadata.content_encoding.is_empty() {
        let encoding = String::from_utf8_lossy(&metadata.content_encoding);
        return Err(Problem::parameter("Content-Encoding", &encoding, "none in a bucket with conflict=merge"));
    }
    let edit = Edit::new(Action::Replace(Fields::of_document(&json).map_err(not_applied)?));
    Ok((WriteKind::Put, Some((json, Metadata { content_type: JSON.into(), ..metadata })), Some(edit)))
}

fn addition(state: &HttpState, asked: &ObjectRequest, text: &str) -> Result<Parsed, Problem> {
    let refused = |_| Problem::parameter("add", text, format!("a whole number from {} to {}", i64::MIN, i64::MAX));
    let amount = text.parse::<i64>().map_err(refused)?;
    if !asked.can_edit() {
        let detail =
            format!("{} is an eventual bucket; adding to a number needs {EDITING_BUCKETS}", asked.key.bucket());
        return Err(Problem::new(Kind::BadParameter, detail).naming("add", text).allowing(EDITING_BUCKETS));
    }
    let (path, is_whole) = (Path::new(&asked.document.field)?, asked.document.field.is_empty());
    // The value is that of the request, so that an Idempotency-Key cannot be used for another one.
    let content = (format!("{text}{}", path.pointer()).into(), of_type(if is_whole { "text/plain" } else { JSON }));
    // A register adds to its whole value without an edit, so that works at every cluster version.
    let needs_edit = !asked.bucket.is_linearizable() || !is_whole || asked.document.keeps_lifetime;
    let edit = needs_edit.then(|| partial_edit(state, asked, || Ok(Action::Add(path, amount)))).transpose()?;
    Ok((WriteKind::Add(amount), Some(content), edit))
}

/// An edit that builds on the stored value. The value keeps its lifetime unless the request sets one.
fn partial_edit(
    state: &HttpState,
    asked: &ObjectRequest,
    action: impl FnOnce() -> Result<Action, DocumentError>,
) -> Result<Edit, Problem> {
    if !asked.can_edit() {
        return Err(Problem::new(Kind::BadRequest, format!("a patch needs {EDITING_BUCKETS}")));
    }
    if state.view()?.cluster_version() < ClusterVersion::DOCUMENTS {
        let detail = "patches, field and keep_ttl work once the upgrade of the cluster is finished";
        return Err(Problem::new(Kind::BadRequest, detail));
    }
    let keeps_lifetime = asked.document.keeps_lifetime || !asked.document.sets_lifetime;
    Ok(Edit { keeps_lifetime, ..Edit::new(action().map_err(not_applied)?) })
}

fn not_applied(error: DocumentError) -> Problem {
    Problem::from(error).outcome(Outcome::NotApplied)
}

pub(super) fn of_type(content_type: &'static str) -> Metadata {
    Metadata { content_type: content_type.into(), ..Metadata::default() }
}
