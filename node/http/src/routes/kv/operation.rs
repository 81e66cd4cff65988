//! A write of one key, checked and ready to be carried out. Single requests, lines of a batch, deletes of many keys and
//! Terraform all build one, so the same rules apply to them.

use bytes::Bytes;
use rondo_coordinator::Outcome;
use rondo_lines::batch::Addition;
use rondo_ring::ClusterVersion;
use rondo_server::aside;
use rondo_storage::store::{Attempt, Change, Condition};
use rondo_storage::versions::Metadata;
use rondo_storage::versions::document::{Action, DocumentError, Edit, Fields, JsonPatch, Path};
use rondo_storage::versions::register::Bounds;

use crate::problem::{Kind, Problem};
use crate::request::conditions::PreferredReturn;
use crate::request::field_conditions;
use crate::routes::kv::objects::{JSON, ObjectRequest};
use crate::state::HttpState;
use crate::telemetry::request_id::WriteName;

/// The buckets in which a write can build on the stored value, for messages.
const EDITING_BUCKETS: &str = "a linearizable bucket, or one with conflict=merge";

/// What a client asks for.
pub(crate) enum Operation {
    /// Stores a value.
    Put(Bytes, Metadata),
    /// Applies a JSON Merge Patch.
    Patch(Bytes),
    /// Applies a JSON Patch.
    JsonPatch(Bytes),
    /// Adds to a number.
    Add(Addition),
    /// Gives the value a new TTL.
    Renew,
    Delete,
}

/// The edit in the JSON of an operation, or why it has none.
type Reading = Result<Action, DocumentError>;

impl Operation {
    /// If the operation has an edit as JSON: its size, and the work of reading it.
    fn json(&self, asked: &ObjectRequest) -> Option<(usize, impl FnOnce() -> Reading + use<>)> {
        let (json, read): (_, fn(&[u8]) -> Reading) = match self {
            Self::Put(json, _) if asked.bucket.holds_documents() => {
                (json, |it| Fields::of_document(it).map(Action::Replace))
            }
            Self::Patch(json) => (json, |it| Fields::of_patch(it).map(Action::Patch)),
            Self::JsonPatch(json) => (json, |it| JsonPatch::parse(it).map(Action::JsonPatch)),
            _ => return None,
        };
        let json = json.clone();
        Some((json.len(), move || read(&json)))
    }
}

/// What decides how a write is carried out and answered. The renewal of a document is a `Patch` that changes no field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WriteKind {
    Put,
    Patch,
    Add(i64, Bounds),
    Renew,
    Delete,
}

/// An operation with all that its request and its bucket say about it.
pub(crate) struct Write<'a> {
    /// The key, the quorums, the deadline and the `Idempotency-Key`.
    pub(super) asked: &'a ObjectRequest,
    pub(crate) kind: WriteKind,
    /// The value or the edit, with the context, the condition and the TTL.
    pub(crate) change: Box<Change>,
    pub(super) preferred: PreferredReturn,
}

impl<'a> Write<'a> {
    /// Parses the operation, and refuses it if its bucket or the cluster cannot carry it out. For one that may have a large body,
    /// call [`of_body`](Self::of_body).
    pub(crate) fn new(
        state: &HttpState,
        asked: &'a ObjectRequest,
        operation: Operation,
        condition: Option<Condition>,
    ) -> Result<Self, Problem> {
        let reading = operation.json(asked).map(|(_, read)| read());
        Self::checked(state, asked, (operation, reading), condition)
    }

    /// Like [`new`](Self::new), but much JSON is read on another thread.
    pub(crate) async fn of_body(
        state: &HttpState,
        asked: &'a ObjectRequest,
        operation: Operation,
        condition: Option<Condition>,
    ) -> Result<Self, Problem> {
        let reading = match operation.json(asked) {
            Some((bytes, read)) => Some(aside(bytes, read).await),
            None => None,
        };
        Self::checked(state, asked, (operation, reading), condition)
    }

    fn checked(
        state: &HttpState,
        asked: &'a ObjectRequest,
        (operation, reading): (Operation, Option<Reading>),
        condition: Option<Condition>,
    ) -> Result<Self, Problem> {
        let condition = field_conditions::or(asked, condition)?;
        let action = || reading.expect("invariant: the JSON of an edit has been read");
        let (bucket, is_document) = (&asked.bucket, asked.bucket.holds_documents());
        let (kind, content, edit) = match operation {
            Operation::Put(json, metadata) if is_document => replacement(json, metadata, action())?,
            Operation::Put(value, metadata) => (WriteKind::Put, Some((value, metadata)), None),
            Operation::Patch(patch) => {
                let edit = partial_edit(state, asked, action)?;
                (WriteKind::Patch, Some((patch, of_type(JSON))), Some(edit))
            }
            Operation::JsonPatch(patch) => json_patch(state, asked, patch, action())?,
            Operation::Add(sent) => addition(state, asked, &sent)?,
            Operation::Renew if is_document => {
                let edit = partial_edit(state, asked, || Ok(Action::Refresh))?;
                (WriteKind::Patch, Some((Bytes::new(), of_type(JSON))), Some(edit))
            }
            Operation::Renew => (WriteKind::Renew, None, None),
            Operation::Delete => (WriteKind::Delete, None, is_document.then(|| Edit::new(Action::Delete))),
        };
        let edit = edit.map(|edit| {
            let bytes_max = u32::try_from(asked.value_bytes_max(state)).unwrap_or(u32::MAX);
            Box::new(Edit { bytes_max, seen_fields: asked.document.seen_fields.clone(), ..edit })
        });
        let (value, metadata) = content.unzip();
        let change = Box::new(Change {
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
            findings: Default::default(),
            beside: None,
            durability: bucket.durability,
        });
        Ok(Self { asked, kind, change, preferred: PreferredReturn::Nothing })
    }

    /// The name that all attempts of the write share, if it has an `Idempotency-Key`. The `ttl` is no part of it, because a client may
    /// compute for each attempt how much time is left.
    pub(crate) fn name(&self) -> Option<WriteName> {
        let key = self.asked.idempotency_key?;
        // Receipts on disk depend on these numbers.
        let kind = match self.kind {
            WriteKind::Renew => return Some(key.of_renewal()),
            WriteKind::Put => 0,
            WriteKind::Patch => 1,
            WriteKind::Add(..) => 2,
            WriteKind::Delete => 3,
        };
        Some(key.of(self.change.value.as_ref(), &self.change.metadata).of_kind(kind))
    }

    /// Makes this put replace all that the key has, and store these versions [beside](Change::beside) its own.
    pub(crate) fn with_beside(mut self, versions: Box<[Change]>) -> Self {
        self.change.beside = Some(versions);
        self
    }

    /// Turns this put into a version that another one stores beside its own.
    pub(crate) fn into_version(self, state: &HttpState) -> Change {
        let name = self.name();
        let mut version = *self.change;
        version.metadata.write_id = name.map_or_else(|| state.ids().write_id(), |name| name.id).get();
        version.attempt.fingerprint = name.map(|name| name.fingerprint);
        version
    }
}

/// The kind of an operation, its value, and its edit of a JSON value.
type Parsed = (WriteKind, Option<(Bytes, Metadata)>, Option<Edit>);

/// Parses the PUT of a document.
fn replacement(json: Bytes, metadata: Metadata, action: Reading) -> Result<Parsed, Problem> {
    if !metadata.content_encoding.is_empty() {
        let encoding = String::from_utf8_lossy(&metadata.content_encoding);
        return Err(Problem::parameter(
            "Content-Encoding",
            &encoding,
            "no Content-Encoding in a bucket with conflict=merge",
        ));
    }
    let edit = Edit::new(action.map_err(not_applied)?);
    Ok((WriteKind::Put, Some((json, Metadata { content_type: JSON.into(), ..metadata })), Some(edit)))
}

fn json_patch(state: &HttpState, asked: &ObjectRequest, patch: Bytes, action: Reading) -> Result<Parsed, Problem> {
    if !asked.can_edit() {
        return Err(Problem::new(
            Kind::BadRequest,
            format!("a JSON Patch needs a linearizable bucket; {}", how_to_convert(asked, "mode=linearizable")),
        ));
    }
    if asked.bucket.holds_documents() {
        return Err(not_applied(DocumentError::NeedsRegister));
    }
    if state.view()?.cluster_version() < ClusterVersion::GUARDED_EDITS {
        return Err(Problem::new(Kind::MediaType, "a JSON Patch works once the upgrade of the cluster is finished"));
    }
    let has_extensions = matches!(&action, Ok(Action::JsonPatch(steps)) if steps.has_extensions());
    if has_extensions && state.view()?.cluster_version() < ClusterVersion::RICH_UPDATES {
        let detail = "rondo-add and rondo-max work once the upgrade of the cluster is finished";
        return Err(Problem::new(Kind::BadRequest, detail).outcome(Outcome::NotApplied));
    }
    let edit = partial_edit(state, asked, || action)?;
    Ok((WriteKind::Patch, Some((patch, of_type(JSON))), Some(edit)))
}

fn addition(state: &HttpState, asked: &ObjectRequest, sent: &Addition) -> Result<Parsed, Problem> {
    let text = &sent.amount;
    let (amount, bounds) = (whole_number("add", text)?, bounds(state, asked, sent)?);
    if !asked.can_edit() {
        let detail = format!(
            "{} is an eventual bucket; adding to a number needs {EDITING_BUCKETS}; {}",
            asked.key.bucket(),
            how_to_convert(asked, "conflict=merge")
        );
        return Err(Problem::new(Kind::BadParameter, detail).naming("add", text).allowing(EDITING_BUCKETS));
    }
    let (path, is_whole) = (Path::new(&asked.document.field)?, asked.document.field.is_empty());
    // The value is that of the request, so that an Idempotency-Key cannot be used for another one.
    let range = if bounds == Bounds::NONE { String::new() } else { format!(" {} {}", bounds.min, bounds.max) };
    let content =
        (format!("{text}{range}{}", path.pointer()).into(), of_type(if is_whole { "text/plain" } else { JSON }));
    // A register adds to its whole value without an edit, so that works at every cluster version.
    let needs_edit = !asked.bucket.is_linearizable() || !is_whole || asked.document.keeps_ttl;
    let edit = needs_edit.then(|| partial_edit(state, asked, || Ok(Action::Add(path, amount)))).transpose()?;
    Ok((WriteKind::Add(amount, bounds), Some(content), edit))
}

/// Parses `min` and `max`. In an eventual bucket, two replicas could each allow an addition, and cross a bound together.
fn bounds(state: &HttpState, asked: &ObjectRequest, sent: &Addition) -> Result<Bounds, Problem> {
    let bound = |name: &str, text: Option<&str>, default: i64| {
        let Some(text) = text else { return Ok(default) };
        if !asked.bucket.is_linearizable() {
            return Err(Problem::parameter(name, text, "min and max in a linearizable bucket only"));
        }
        if state.view()?.cluster_version() < ClusterVersion::GUARDED_EDITS {
            return Err(Problem::parameter(name, text, "min and max once the upgrade of the cluster is finished"));
        }
        whole_number(name, text)
    };
    let (min, max) = (bound("min", sent.min.as_deref(), i64::MIN)?, bound("max", sent.max.as_deref(), i64::MAX)?);
    if min > max {
        return Err(Problem::parameter(
            "min",
            &min.to_string(),
            format!("a number no higher than max, which is {max}"),
        ));
    }
    Ok(Bounds { min, max })
}

fn whole_number(name: &str, text: &str) -> Result<i64, Problem> {
    text.parse().map_err(|_| Problem::parameter(name, text, format!("an integer from {} to {}", i64::MIN, i64::MAX)))
}

/// An edit that builds on the stored value. The value keeps its TTL unless the request sets one.
fn partial_edit(
    state: &HttpState,
    asked: &ObjectRequest,
    action: impl FnOnce() -> Result<Action, DocumentError>,
) -> Result<Edit, Problem> {
    if !asked.can_edit() {
        return Err(Problem::new(
            Kind::BadRequest,
            format!("a patch needs {EDITING_BUCKETS}; {}", how_to_convert(asked, "conflict=merge")),
        ));
    }
    if state.view()?.cluster_version() < ClusterVersion::DOCUMENTS {
        let detail = "patches, field and keep_ttl work once the upgrade of the cluster is finished";
        return Err(Problem::new(Kind::BadRequest, detail));
    }
    let keeps_ttl = asked.document.keeps_ttl || !asked.document.sets_ttl;
    Ok(Edit { keeps_ttl, ..Edit::new(action().map_err(not_applied)?) })
}

/// The end of an error for an operation that only another kind of bucket has.
pub(super) fn how_to_convert(asked: &ObjectRequest, kind: &str) -> String {
    format!("to change the bucket's kind, run `rondo bucket convert {} {kind}`", asked.key.bucket())
}

fn not_applied(error: DocumentError) -> Problem {
    Problem::from(error).outcome(Outcome::NotApplied)
}

pub(super) fn of_type(content_type: &'static str) -> Metadata {
    Metadata { content_type: content_type.into(), ..Metadata::default() }
}
