//! Parses and checks a request on one key, before its value is read.
//!
//! A single HTTP request has its options in headers and parameters, whereas a line of a batch or a transaction has them
//! in JSON. Both are first collected into a [`KeyRequest`], so that the same [check](KeyRequest::check) applies to
//! them. The check fills in the bucket's defaults, and returns a [`CheckedRequest`], which the handlers carry out.
//!
//! The check also looks for a likely *mistake*: a write that names a condition but leaves it empty. For example, a
//! program that has failed to get an ETag sends a line with `"if_match": null`, which would write unconditionally. A
//! bucket with the property `strict` refuses such a write. Any other carries it out, with a warning in the response.

use std::sync::Arc;

use bytes::Bytes;
use rondo_config::HttpLimits;
use rondo_coordinator::{Bucket, Now};
use rondo_lines::batch::{Line, Options};
use rondo_ring::ClusterVersion;
use rondo_storage::Key;
use rondo_storage::store::Condition;
use rondo_storage::versions::document::{FieldTest, Path};
use rondo_storage::versions::{CausalContext, ContextTokens};

use crate::auth::access::Client;
use crate::mistake::Mistake;
use crate::problem::{Kind, Problem};
use crate::request::conditions::Preconditions;
use crate::request::field_conditions;
use crate::request::params::{NO_TTL, RequestKind, RondoHeaders, refuse_metadata};
use crate::request::query::Query;
use crate::request::read_conditions::ReadConditions;
use crate::routes::Call;
use crate::routes::kv::objects::{DocumentOptions, ObjectRequest};
use crate::state::HttpState;
use crate::telemetry::request_id::IdempotencyKey;

/// How much of an invalid context token an error quotes.
const QUOTED_TOKEN_CHARS_MAX: usize = 100;

/// What the check needs to know about the node. It is a trait so that the fuzz targets can run without a cluster.
pub(crate) trait NodeFacts {
    fn bucket(&self, name: &str) -> Arc<Bucket>;
    fn http_limits(&self) -> &HttpLimits;
    fn context_tokens(&self) -> Result<Arc<ContextTokens>, Problem>;
    fn cluster_version(&self) -> Result<ClusterVersion, Problem>;
    fn now(&self) -> Now;
    fn wall_us(&self) -> u64;
}

impl NodeFacts for HttpState {
    fn bucket(&self, name: &str) -> Arc<Bucket> {
        self.service().bucket(name)
    }

    fn http_limits(&self) -> &HttpLimits {
        self.limits()
    }

    fn context_tokens(&self) -> Result<Arc<ContextTokens>, Problem> {
        self.tokens()
    }

    fn cluster_version(&self) -> Result<ClusterVersion, Problem> {
        Ok(self.view()?.cluster_version())
    }

    fn now(&self) -> Now {
        self.service().now()
    }

    fn wall_us(&self) -> u64 {
        self.service().wall_us()
    }
}

/// What a request does, as far as that is known before its body is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verb {
    Get,
    Put,
    /// A patch, an increment or a renewal.
    Edit,
    Delete,
    /// A transaction's line that has only a condition.
    Check,
}

impl Verb {
    pub(crate) fn kind(self) -> RequestKind {
        if self == Self::Get { RequestKind::Read } else { RequestKind::Write }
    }
}

/// A request as it was sent, without its value.
pub(crate) struct KeyRequest<'a, 'q> {
    verb: Verb,
    key: Key,
    options: RondoHeaders<'a>,
    /// The query string, which can also set options. For a line, it is empty.
    query: &'a Query<'q>,
    /// `If-Match` and `If-None-Match`.
    conditions: Preconditions<'a>,
    /// The conditions on fields of the stored JSON.
    if_fields: Vec<FieldTest>,
    /// The name of a condition that a line has set to `null`, which may be a [mistake](Self::mistake).
    null_condition: Option<&'static str>,
    /// The JSON Pointer to the field that is read or incremented.
    field: Option<&'a str>,
    keeps_ttl: bool,
    idempotency_key: Option<IdempotencyKey>,
    names: &'static OptionNames,
}

/// The names of two options in errors and warnings. They are spelt differently in a single request and in a line.
struct OptionNames {
    if_fields: &'static str,
    context: &'static str,
}

/// A valid request, with the defaults of its bucket.
pub(crate) struct CheckedRequest {
    pub(crate) request: Box<ObjectRequest>,
    /// A write's `If-Match` or `If-None-Match`. Conditions on fields are in `request`.
    pub(crate) condition: Option<Condition>,
    /// A read's `If-Match` and `If-None-Match`.
    pub(crate) read_conditions: ReadConditions,
}

impl CheckedRequest {
    /// Parses and checks an HTTP request before its body is read, and counts it towards its bucket's rate limits.
    pub(crate) fn of_call(call: &Call<'_>, verb: Verb, key: Key, query: &Query<'_>) -> Result<Self, Problem> {
        let key_request = KeyRequest::of_call(call, verb, key, query)?;
        let mut checked = key_request.check(&**call.state, Client::of(&call.parts.extensions))?;
        checked.request.admit(call.state, verb.kind())?;
        Ok(checked)
    }
}

impl<'a, 'q> KeyRequest<'a, 'q> {
    /// Collects the options of a single HTTP request.
    fn of_call(call: &'a Call<'_>, verb: Verb, key: Key, query: &'a Query<'q>) -> Result<Self, Problem> {
        if verb != Verb::Put {
            // Only a put can have `Rondo-Meta-…` headers. `rare` is where rarely used headers are looked up: the
            // request's header map, or an empty one if the request has none of them.
            refuse_metadata(call.rare)?;
        }

        let has_field_tests = query.has("if_field") || query.has("eq");
        Ok(Self {
            verb,
            key,
            query,
            conditions: Preconditions::read(call.rare)?,
            options: RondoHeaders::read(&call.parts.headers)?,
            if_fields: if has_field_tests { field_conditions::of_query(query)? } else { Vec::new() },
            null_condition: None,
            names: &OptionNames { if_fields: "if_field", context: "Rondo-Context" },
            field: query.get("field"),
            keeps_ttl: query.has("keep_ttl"),
            idempotency_key: IdempotencyKey::read(call.rare)?,
        })
    }

    /// Collects the options of a line, which are in `sent`. `line` tells which fields were sent as `null` or empty
    /// (`has_blank`). The caller passes an empty `query`.
    pub(crate) fn of_line(line: &Line, verb: Verb, key: Key, sent: &'a Options, query: &'a Query<'q>) -> Self {
        let conditions = Preconditions {
            if_match: sent.if_match.as_deref().into_iter().collect(),
            if_none_match: sent.if_none_match.as_deref().into_iter().collect(),
        };
        let options = RondoHeaders {
            r: sent.r.as_deref(),
            w: sent.w.as_deref(),
            ttl: sent.ttl.as_deref(),
            context: sent.context.as_deref(),
            has_empty_context: line.has_blank("context"),
            ..RondoHeaders::default()
        };

        Self {
            verb,
            key,
            query,
            conditions,
            options,
            if_fields: sent.if_fields.clone(),
            null_condition: ["if_match", "if_none_match", "if_fields"].into_iter().find(|name| line.has_blank(name)),
            names: &OptionNames { if_fields: "if_fields", context: "context" },
            field: sent.field.as_deref(),
            keeps_ttl: sent.keep_ttl,
            idempotency_key: None,
        }
    }

    /// Refuses what the verb, the bucket, the cluster version or the access token does not allow.
    ///
    /// This applies no rate limit, and leaves the result's `rate` unset. The caller does that.
    pub(crate) fn check(self, node: &impl NodeFacts, client: Client) -> Result<CheckedRequest, Problem> {
        // The verb determines which conditions are allowed, and whether a TTL is. `of_change` refuses `If-None-Match`.
        let (condition, read_conditions) = match self.verb {
            Verb::Get => (None, ReadConditions::read(&self.conditions)?),
            Verb::Delete => (self.conditions.of_change()?, ReadConditions::default()),
            Verb::Put | Verb::Edit | Verb::Check => (self.conditions.of_put()?, ReadConditions::default()),
        };
        if !matches!(self.verb, Verb::Put | Verb::Edit) {
            self.options.refuse_ttl()?;
        }

        let bucket = node.bucket(self.key.bucket());
        let options = self.options.request_options(self.query, &bucket, node.http_limits())?;

        let tokens = node.context_tokens()?;
        let (context, seen_fields) = match self.options.context {
            Some(token) => {
                let (context, seen_fields) = open_token(&tokens, &self.key, token)?;
                (Some(context), seen_fields)
            }
            None => (None, Bytes::new()),
        };
        let document = self.document_options(seen_fields)?;

        // A request that names a TTL but ends up without one has sent `ttl=none`. That needs all members to run release
        // 0.4.0 or later, which the cluster version `RICH_UPDATES` guarantees.
        let removes_ttl = document.sets_ttl && options.ttl.is_none();
        if removes_ttl && node.cluster_version()? < ClusterVersion::RICH_UPDATES {
            let name = if self.query.has("ttl") { "ttl" } else { "Rondo-Ttl" };
            return Err(Problem::parameter(name, NO_TTL, "none once the upgrade of the cluster is finished"));
        }

        // A strict bucket refuses a likely mistake. In any other, the client gets a warning.
        let warning = match self.mistake(&bucket) {
            Some(mistake) => Some(mistake.check(&bucket)?),
            None => None,
        };

        let mut request = Box::new(ObjectRequest {
            key: self.key,
            bucket,
            tokens,
            options,
            context,
            idempotency_key: self.idempotency_key,
            deadline: node.now() + options.timeout,
            rate: None,
            client,
            has_spare_room: false,
            document,
            warning,
        });
        // Stores the conditions on fields in `request`, or refuses them, for example in an eventual bucket.
        field_conditions::set(node, &mut request, self.names.if_fields, &self.if_fields)?;

        Ok(CheckedRequest { request, condition, read_conditions })
    }

    /// Detects a write that is probably unconditional by accident: it names a condition, but leaves it `null` or empty.
    pub(crate) fn mistake(&self, bucket: &Bucket) -> Option<Mistake> {
        // In a linearizable bucket, a write with a context succeeds only if the key has not changed since.
        let context_is_condition = bucket.is_linearizable();

        let empty_condition = match self.null_condition {
            Some(name) => name,
            None if self.options.has_empty_context && context_is_condition => self.names.context,
            None => return None,
        };

        if self.verb == Verb::Get {
            return None;
        }

        // Beside a real condition, an empty one is just a field that the client does not use.
        let has_context_condition = self.options.context.is_some() && context_is_condition;
        if has_context_condition || !self.conditions.is_empty() || !self.if_fields.is_empty() {
            return None;
        }

        Some(Mistake::EmptyCondition(empty_condition))
    }

    fn document_options(&self, seen_fields: Bytes) -> Result<DocumentOptions, Problem> {
        let wants_conflicts = self.query.has("conflicts");
        if wants_conflicts && self.field.is_some() {
            return Err(Problem::parameter("conflicts", "true", "conflicts or field, not both"));
        }

        let field = match self.field {
            Some(pointer) => parse_pointer(pointer)?,
            None => Vec::new(),
        };

        Ok(DocumentOptions {
            seen_fields,
            sets_ttl: self.options.ttl.is_some() || self.query.has("ttl"),
            keeps_ttl: self.keeps_ttl,
            field,
            wants_conflicts,
            ..DocumentOptions::default()
        })
    }
}

/// Splits the option `field` into the names that lead to the field.
fn parse_pointer(pointer: &str) -> Result<Vec<String>, Problem> {
    let allowed = "a JSON Pointer such as /items/tea, with ~1 for / and ~0 for ~";
    Path::names_of(pointer).ok_or_else(|| Problem::parameter("field", pointer, allowed))
}

/// Decodes the token from `Rondo-Context` into the causal context and the [bytes that travel with
/// it](DocumentOptions::seen_fields). This file only passes those bytes on.
fn open_token(tokens: &ContextTokens, key: &Key, token: &str) -> Result<(CausalContext, Bytes), Problem> {
    tokens.open_with_seen_fields(key, token).map_err(|error| {
        let shown: String = token.chars().take(QUOTED_TOKEN_CHARS_MAX).collect();
        let detail = format!("Rondo-Context: {error}");
        Problem::new(Kind::BadContext, detail)
            .naming("Rondo-Context", &shown)
            .allowing("a context from a response for this key")
    })
}
