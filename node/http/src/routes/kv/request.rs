//! A request on one key. An HTTP request and a line of a batch or a transaction both parse into a [`KeyRequest`], so
//! [one check](KeyRequest::check) applies to all three.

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

/// What the check needs from the node. The fuzz targets implement it without a cluster.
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
    /// A patch, an addition, or a change of the TTL.
    Edit,
    Delete,
    /// The line of a transaction that only has a condition.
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
    /// Parameters can also set the options. A line has none.
    query: &'a Query<'q>,
    conditions: Preconditions<'a>,
    if_fields: Vec<FieldTest>,
    /// A condition that was sent as `null`.
    null_condition: Option<&'static str>,
    field: Option<&'a str>,
    keeps_ttl: bool,
    idempotency_key: Option<IdempotencyKey>,
    names: &'static Names,
}

/// What errors and warnings call the parts of a request.
struct Names {
    if_fields: &'static str,
    context: &'static str,
}

/// A valid request, with the defaults of its bucket.
pub(crate) struct Checked {
    pub(crate) asked: Box<ObjectRequest>,
    /// The condition of a write on ETags.
    pub(crate) condition: Option<Condition>,
    pub(crate) read_conditions: ReadConditions,
}

impl Checked {
    /// Parses, checks and admits an HTTP request, before its body is read.
    pub(crate) fn of_call(call: &Call<'_>, verb: Verb, key: Key, query: &Query<'_>) -> Result<Self, Problem> {
        let request = KeyRequest::of_call(call, verb, key, query)?;
        let mut checked = request.check(&**call.state, Client::of(&call.parts.extensions))?;
        checked.asked.admit(call.state, verb.kind())?;
        Ok(checked)
    }
}

impl<'a, 'q> KeyRequest<'a, 'q> {
    fn of_call(call: &'a Call<'_>, verb: Verb, key: Key, query: &'a Query<'q>) -> Result<Self, Problem> {
        if verb != Verb::Put {
            refuse_metadata(call.rare)?;
        }
        let has_tests = query.has("if_field") || query.has("eq");
        Ok(Self {
            verb,
            key,
            query,
            conditions: Preconditions::read(call.rare)?,
            options: RondoHeaders::read(&call.parts.headers)?,
            if_fields: if has_tests { field_conditions::of_query(query)? } else { Vec::new() },
            null_condition: None,
            names: &Names { if_fields: "if_field", context: "Rondo-Context" },
            field: query.get("field"),
            keeps_ttl: query.has("keep_ttl"),
            idempotency_key: IdempotencyKey::read(call.rare)?,
        })
    }

    /// `sent` are the options of this line, and `query` is empty.
    pub(crate) fn of_line(line: &Line, verb: Verb, key: Key, sent: &'a Options, query: &'a Query<'q>) -> Self {
        Self {
            verb,
            key,
            query,
            conditions: Preconditions {
                if_match: sent.if_match.as_deref().into_iter().collect(),
                if_none_match: sent.if_none_match.as_deref().into_iter().collect(),
            },
            options: RondoHeaders {
                r: sent.r.as_deref(),
                w: sent.w.as_deref(),
                ttl: sent.ttl.as_deref(),
                context: sent.context.as_deref(),
                has_empty_context: line.has_blank("context"),
                ..RondoHeaders::default()
            },
            if_fields: sent.if_fields.clone(),
            null_condition: ["if_match", "if_none_match", "if_fields"].into_iter().find(|name| line.has_blank(name)),
            names: &Names { if_fields: "if_fields", context: "context" },
            field: sent.field.as_deref(),
            keeps_ttl: sent.keep_ttl,
            idempotency_key: None,
        }
    }

    /// Refuses what the verb, the bucket, the cluster version or the access token does not allow.
    pub(crate) fn check(self, node: &impl NodeFacts, client: Client) -> Result<Checked, Problem> {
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
        let (context, seen_fields) =
            self.options.context.map(|token| opened(&tokens, &self.key, token)).transpose()?.unzip();
        let document = self.document_options(seen_fields.unwrap_or_default())?;
        let removes_ttl = document.sets_ttl && options.ttl.is_none();
        if removes_ttl && node.cluster_version()? < ClusterVersion::RICH_UPDATES {
            let name = if self.query.has("ttl") { "ttl" } else { "Rondo-Ttl" };
            return Err(Problem::parameter(name, NO_TTL, "none once the upgrade of the cluster is finished"));
        }
        let warning = self.mistake(&bucket).map(|mistake| mistake.check(&bucket)).transpose()?;
        let mut asked = Box::new(ObjectRequest {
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
        field_conditions::set(node, &mut asked, self.names.if_fields, &self.if_fields)?;
        Ok(Checked { asked, condition, read_conditions })
    }

    /// Finds a write that names a condition, but has none. Beside another condition, a `null` is just a field that is not in use.
    pub(crate) fn mistake(&self, bucket: &Bucket) -> Option<Mistake> {
        // Only in a linearizable bucket is a context a condition.
        let has_empty_context = self.options.has_empty_context && bucket.is_linearizable();
        let name = self.null_condition.or(has_empty_context.then_some(self.names.context))?;
        let has_context = self.options.context.is_some() && bucket.is_linearizable();
        let has_condition = has_context || !self.conditions.is_empty() || !self.if_fields.is_empty();
        (self.verb != Verb::Get && !has_condition).then_some(Mistake::EmptyCondition(name))
    }

    fn document_options(&self, seen_fields: Bytes) -> Result<DocumentOptions, Problem> {
        let wants_conflicts = self.query.has("conflicts");
        if wants_conflicts && self.field.is_some() {
            return Err(Problem::parameter("conflicts", "true", "conflicts or field, not both"));
        }
        let allowed = "a JSON Pointer such as /items/tea, with ~1 for / and ~0 for ~";
        let names = |pointer| Path::names_of(pointer).ok_or_else(|| Problem::parameter("field", pointer, allowed));
        Ok(DocumentOptions {
            seen_fields,
            sets_ttl: self.options.ttl.is_some() || self.query.has("ttl"),
            keeps_ttl: self.keeps_ttl,
            field: self.field.map(names).transpose()?.unwrap_or_default(),
            wants_conflicts,
            ..DocumentOptions::default()
        })
    }
}

fn opened(tokens: &ContextTokens, key: &Key, token: &str) -> Result<(CausalContext, Bytes), Problem> {
    tokens.open_with_seen_fields(key, token).map_err(|error| {
        let shown: String = token.chars().take(100).collect();
        let detail = format!("Rondo-Context: {error}");
        Problem::new(Kind::BadContext, detail)
            .naming("Rondo-Context", &shown)
            .allowing("a context from a response for this key")
    })
}
