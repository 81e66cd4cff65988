//! Turns what a client asks for, an [`Operation`], into a [`Write`] that is ready for the coordinator.
//!
//! Single requests, the lines of batches and transactions, bulk deletes and Terraform all build their writes here, so
//! the same rules apply to all of them. An operation is refused if its bucket or the cluster version does not support
//! it.
//!
//! A write either stores its value as it is, or carries an [`Edit`]: an instruction that the replica applies to the
//! stored JSON. That depends on the kind of bucket:
//!
//! ```text
//!               plain eventual   documents (conflict=merge)   linearizable
//! put, delete   no edit          edit                         no edit
//! renew         no edit          edit                         no edit
//! merge patch   refused          edit                         edit
//! JSON Patch    refused          refused                      edit
//! add           refused          edit                         edit with `field` or `keep_ttl`
//! ```
//!
//! Despite its name, `request.document` is used in every kind of bucket. It has the options for JSON values, such as
//! `field` and `keep_ttl`.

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

/// How error messages name the buckets that support patches and increments.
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

/// The result of parsing the JSON body of an edit.
type ParsedAction = Result<Action, DocumentError>;

impl Operation {
    /// If the body must be parsed as an edit, returns its size and a function that parses it. The caller decides on
    /// which thread to run that function.
    fn json_parser(&self, request: &ObjectRequest) -> Option<(usize, impl FnOnce() -> ParsedAction + use<>)> {
        let (json, parse): (_, fn(&[u8]) -> ParsedAction) = match self {
            Self::Put(json, _) if request.bucket.holds_documents() => {
                (json, |json| Fields::of_document(json).map(Action::Replace))
            }
            Self::Patch(json) => (json, |json| Fields::of_patch(json).map(Action::Patch)),
            Self::JsonPatch(json) => (json, |json| JsonPatch::parse(json).map(Action::JsonPatch)),
            _ => return None,
        };

        let json = json.clone();
        Some((json.len(), move || parse(&json)))
    }
}

/// The kind of a write, which decides how it is carried out and what its reply contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WriteKind {
    Put,
    /// A merge patch or a JSON Patch. The renewal of a document is also a `Patch`, which changes no field.
    Patch,
    /// An increment by this amount, whose sum must stay within these bounds.
    Add(i64, Bounds),
    Renew,
    Delete,
}

/// A value with its metadata. A delete or a renewal has no value.
#[derive(Default)]
pub(super) struct Content {
    pub(super) value: Option<Bytes>,
    pub(super) metadata: Metadata,
}

impl Content {
    fn new(value: Bytes, metadata: Metadata) -> Self {
        Self { value: Some(value), metadata }
    }
}

/// An operation, combined with the options of its request and the properties of its bucket.
pub(crate) struct Write<'a> {
    /// The key, the quorums, the deadline and the `Idempotency-Key`.
    pub(super) request: &'a ObjectRequest,
    pub(crate) kind: WriteKind,
    /// The value or the edit, with the context, the condition and the TTL.
    pub(crate) change: Box<Change>,
    /// Whether the client has asked, with `Prefer`, to get the value back.
    pub(super) preferred: PreferredReturn,
}

impl<'a> Write<'a> {
    /// Parses the operation, and refuses it if its bucket or the cluster cannot carry it out. If the operation may have
    /// a large body, call [`of_body`](Self::of_body) instead.
    pub(crate) fn new(
        state: &HttpState,
        request: &'a ObjectRequest,
        operation: Operation,
        condition: Option<Condition>,
    ) -> Result<Self, Problem> {
        let action = operation.json_parser(request).map(|(_, parse)| parse());
        Self::build(state, request, operation, action, condition)
    }

    /// Like [`new`](Self::new), but parses large JSON on another thread.
    pub(crate) async fn of_body(
        state: &HttpState,
        request: &'a ObjectRequest,
        operation: Operation,
        condition: Option<Condition>,
    ) -> Result<Self, Problem> {
        let action = match operation.json_parser(request) {
            Some((bytes, parse)) => Some(aside(bytes, parse).await),
            None => None,
        };
        Self::build(state, request, operation, action, condition)
    }

    /// `action` is the parsed body, if the operation has a [parser](Operation::json_parser).
    fn build(
        state: &HttpState,
        request: &'a ObjectRequest,
        operation: Operation,
        action: Option<ParsedAction>,
        condition: Option<Condition>,
    ) -> Result<Self, Problem> {
        // `condition` is on the ETag. If the request has conditions on JSON fields instead, those are used. It cannot
        // have both kinds.
        let condition = field_conditions::combined_condition(request, condition)?;
        let Effect { kind, content, edit } = effect_of(state, request, operation, action)?;

        let edit = edit.map(|edit| {
            // The replica that applies the edit needs the limit on the result's size, and the record from the client's
            // context of the fields that it has seen.
            let bytes_max = u32::try_from(request.value_bytes_max(state)).unwrap_or(u32::MAX);
            Box::new(Edit { bytes_max, seen_fields: request.document.seen_fields.clone(), ..edit })
        });

        let bucket = &request.bucket;
        let change = Box::new(Change {
            context: request.context.clone(),
            blind: bucket.blind_put,
            conflict: bucket.conflict,
            condition,
            value: content.value,
            metadata: content.metadata,
            ttl: request.options.ttl,
            siblings_max: bucket.max_siblings,
            edit,
            attempt: Attempt::default(),
            findings: Default::default(),
            further_versions: None,
            durability: bucket.durability,
        });
        Ok(Self { request, kind, change, preferred: PreferredReturn::Nothing })
    }

    /// The name by which replicas recognise all attempts of this write, if it has an `Idempotency-Key`.
    ///
    /// A name has two hashes: the write id, which is stored with the version, and a fingerprint, which is stored in the
    /// receipt and shows if the key is reused for other content. They are derived from that key, the content and the
    /// kind of write. The TTL is left out, because a client may compute for each attempt how much time is left.
    pub(crate) fn name(&self) -> Option<WriteName> {
        let key = self.request.idempotency_key?;

        // These numbers must not change, because receipts on disk depend on them.
        let kind = match self.kind {
            WriteKind::Renew => return Some(key.renewal_write_name()),
            WriteKind::Put => 0,
            WriteKind::Patch => 1,
            WriteKind::Add(..) => 2,
            WriteKind::Delete => 3,
        };
        Some(key.write_name_for(self.change.value.as_ref(), &self.change.metadata).of_kind(kind))
    }

    /// Makes this put replace all versions of the key, and store `versions` as [siblings](Change::further_versions) of
    /// its own. This is how one batch line stores several siblings at once.
    pub(crate) fn with_further_versions(mut self, versions: Box<[Change]>) -> Self {
        self.change.further_versions = Some(versions);
        self
    }

    /// Turns this put into a sibling that another put can store through [`with_further_versions`](Self::with_further_versions).
    ///
    /// It is not sent as a write of its own, so it gets its write id and fingerprint here: from its name, or a new id
    /// if it has no `Idempotency-Key`.
    pub(crate) fn into_version(self, state: &HttpState) -> Change {
        let name = self.name();
        let write_id = match name {
            Some(name) => name.id,
            None => state.ids().write_id(),
        };

        let mut version = *self.change;
        version.metadata.write_id = write_id.get();
        version.attempt.fingerprint = name.map(|name| name.fingerprint);
        version
    }
}

/// The parts of a write that depend on its operation.
struct Effect {
    kind: WriteKind,
    content: Content,
    edit: Option<Edit>,
}

impl Effect {
    fn of_patch(body: Bytes, edit: Edit) -> Self {
        Self { kind: WriteKind::Patch, content: Content::new(body, of_type(JSON)), edit: Some(edit) }
    }
}

/// Works out what an operation does in the request's bucket, or refuses it.
#[inline]
fn effect_of(
    state: &HttpState,
    request: &ObjectRequest,
    operation: Operation,
    action: Option<ParsedAction>,
) -> Result<Effect, Problem> {
    // Only the arms whose operation has a `json_parser` call this.
    let action = || action.expect("invariant: the JSON of an edit has been read");
    let is_document = request.bucket.holds_documents();

    match operation {
        Operation::Put(json, metadata) if is_document => replace_document(json, metadata, action()),
        Operation::Put(value, metadata) => {
            Ok(Effect { kind: WriteKind::Put, content: Content::new(value, metadata), edit: None })
        }
        Operation::Patch(patch) => {
            let edit = partial_edit(state, request, action())?;
            Ok(Effect::of_patch(patch, edit))
        }
        Operation::JsonPatch(patch) => json_patch(state, request, patch, action()),
        Operation::Add(addition) => increment(state, request, &addition),
        // `Refresh` is an edit that changes only the TTL.
        Operation::Renew if is_document => {
            let edit = partial_edit(state, request, Ok(Action::Refresh))?;
            Ok(Effect::of_patch(Bytes::new(), edit))
        }
        Operation::Renew => Ok(Effect { kind: WriteKind::Renew, content: Content::default(), edit: None }),
        Operation::Delete => {
            // The replica applies a delete to a document as an edit, like any other write to it.
            let edit = if is_document { Some(Edit::new(Action::Delete)) } else { None };
            Ok(Effect { kind: WriteKind::Delete, content: Content::default(), edit })
        }
    }
}

/// The PUT of a document.
fn replace_document(json: Bytes, metadata: Metadata, action: ParsedAction) -> Result<Effect, Problem> {
    if !metadata.content_encoding.is_empty() {
        let encoding = String::from_utf8_lossy(&metadata.content_encoding);
        let allowed = "no Content-Encoding in a bucket with conflict=merge";
        return Err(Problem::parameter("Content-Encoding", &encoding, allowed));
    }

    let edit = Edit::new(action.map_err(not_applied)?);
    let content = Content::new(json, Metadata { content_type: JSON.into(), ..metadata });
    Ok(Effect { kind: WriteKind::Put, content, edit: Some(edit) })
}

/// A JSON Patch, which only a linearizable bucket supports. `can_edit` is also true for a bucket of documents, so that
/// kind is refused separately.
fn json_patch(
    state: &HttpState,
    request: &ObjectRequest,
    patch: Bytes,
    action: ParsedAction,
) -> Result<Effect, Problem> {
    if !request.can_edit() {
        let detail =
            format!("a JSON Patch needs a linearizable bucket; {}", how_to_convert(request, "mode=linearizable"));
        return Err(Problem::new(Kind::BadRequest, detail));
    }
    if request.bucket.holds_documents() {
        return Err(not_applied(DocumentError::NeedsRegister));
    }

    if state.view()?.cluster_version() < ClusterVersion::GUARDED_EDITS {
        return Err(Problem::new(Kind::MediaType, "a JSON Patch works once the upgrade of the cluster is finished"));
    }

    // The extensions are Rondo's own operations `rondo-add` and `rondo-max`, which compute numbers.
    let has_extensions = matches!(&action, Ok(Action::JsonPatch(steps)) if steps.has_extensions());
    if has_extensions && state.view()?.cluster_version() < ClusterVersion::RICH_UPDATES {
        let detail = "rondo-add and rondo-max work once the upgrade of the cluster is finished";
        return Err(Problem::new(Kind::BadRequest, detail).outcome(Outcome::NotApplied));
    }

    let edit = partial_edit(state, request, action)?;
    Ok(Effect::of_patch(patch, edit))
}

/// An increment of the whole value, or of one of its fields.
fn increment(state: &HttpState, request: &ObjectRequest, addition: &Addition) -> Result<Effect, Problem> {
    let text = &addition.amount;
    let amount = whole_number("add", text)?;
    let bounds = parse_bounds(state, request, addition)?;

    if !request.can_edit() {
        let detail = format!(
            "{} is an eventual bucket; adding to a number needs {EDITING_BUCKETS}; {}",
            request.key.bucket(),
            how_to_convert(request, "conflict=merge")
        );
        return Err(Problem::new(Kind::BadParameter, detail).naming("add", text).allowing(EDITING_BUCKETS));
    }

    let path = Path::new(&request.document.field)?;
    let is_whole_value = request.document.field.is_empty();

    // An increment has no body, so a description of the request stands in as its value. The write's name is derived
    // from the value, which keeps an `Idempotency-Key` from being reused for a different increment.
    let range = if bounds == Bounds::NONE { String::new() } else { format!(" {} {}", bounds.min, bounds.max) };
    let description = format!("{text}{range}{}", path.pointer());
    let content_type = if is_whole_value { "text/plain" } else { JSON };
    let content = Content::new(description.into(), of_type(content_type));

    // Only a register's increment of its whole value, without `keep_ttl`, needs no edit. That case therefore works at
    // every cluster version.
    let needs_edit = !request.bucket.is_linearizable() || !is_whole_value || request.document.keeps_ttl;
    let edit = if needs_edit { Some(partial_edit(state, request, Ok(Action::Add(path, amount)))?) } else { None };

    Ok(Effect { kind: WriteKind::Add(amount, bounds), content, edit })
}

/// Parses the `min` and `max` of an increment.
fn parse_bounds(state: &HttpState, request: &ObjectRequest, addition: &Addition) -> Result<Bounds, Problem> {
    let min = parse_bound(state, request, "min", addition.min.as_deref())?.unwrap_or(i64::MIN);
    let max = parse_bound(state, request, "max", addition.max.as_deref())?.unwrap_or(i64::MAX);

    if min > max {
        let allowed = format!("a number no higher than max, which is {max}");
        return Err(Problem::parameter("min", &min.to_string(), allowed));
    }
    Ok(Bounds { min, max })
}

fn parse_bound(
    state: &HttpState,
    request: &ObjectRequest,
    name: &str,
    text: Option<&str>,
) -> Result<Option<i64>, Problem> {
    let Some(text) = text else { return Ok(None) };

    // In an eventual bucket, two replicas could each allow an increment, and cross the bound together.
    if !request.bucket.is_linearizable() {
        return Err(Problem::parameter(name, text, "min and max in a linearizable bucket only"));
    }
    if state.view()?.cluster_version() < ClusterVersion::GUARDED_EDITS {
        return Err(Problem::parameter(name, text, "min and max once the upgrade of the cluster is finished"));
    }

    whole_number(name, text).map(Some)
}

fn whole_number(name: &str, text: &str) -> Result<i64, Problem> {
    text.parse().map_err(|_| Problem::parameter(name, text, format!("an integer from {} to {}", i64::MIN, i64::MAX)))
}

/// An edit that builds on the stored value. The value keeps its TTL unless the request sets one.
fn partial_edit(state: &HttpState, request: &ObjectRequest, action: ParsedAction) -> Result<Edit, Problem> {
    if !request.can_edit() {
        let detail = format!("a patch needs {EDITING_BUCKETS}; {}", how_to_convert(request, "conflict=merge"));
        return Err(Problem::new(Kind::BadRequest, detail));
    }
    if state.view()?.cluster_version() < ClusterVersion::DOCUMENTS {
        let detail = "patches, field and keep_ttl work once the upgrade of the cluster is finished";
        return Err(Problem::new(Kind::BadRequest, detail));
    }

    let action = action.map_err(not_applied)?;
    let keeps_ttl = request.document.keeps_ttl || !request.document.sets_ttl;
    Ok(Edit { keeps_ttl, ..Edit::new(action) })
}

/// The advice that ends the error for an operation which needs another kind of bucket.
pub(super) fn how_to_convert(request: &ObjectRequest, kind: &str) -> String {
    format!("to change the bucket's kind, run `rondo bucket convert {} {kind}`", request.key.bucket())
}

fn not_applied(error: DocumentError) -> Problem {
    Problem::from(error).outcome(Outcome::NotApplied)
}

/// Metadata that has only a content type.
pub(super) fn of_type(content_type: &'static str) -> Metadata {
    Metadata { content_type: content_type.into(), ..Metadata::default() }
}
