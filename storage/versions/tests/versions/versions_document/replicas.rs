//! Three replicas of one document, with clocks of their own. A test decides what each of them learns, and when.

use std::sync::Arc;

use rondo_storage_versions::document::{Action, DocumentError, Edit, Fields, Path, note_counters};
use rondo_storage_versions::row::{self, AppliedWrite, Refusal, WriteFacts};
use rondo_storage_versions::{CausalContext, Change, Conflict, Metadata, Object, ReadFindings, StableContext, Ttl};
use serde_json::Value;

pub(super) use crate::rows::SECOND;
use crate::rows::{Instance, change, id_of_key, received};

/// A context with its sight.
pub(super) type Token = (CausalContext, Vec<u8>);

#[derive(Clone, Debug)]
pub(super) struct Request {
    pub edit: Edit,
    pub seen: Option<CausalContext>,
    pub metadata: Metadata,
    pub ttl_s: Option<u64>,
}

pub(super) fn request(action: Action) -> Request {
    Request { edit: Edit::new(action), seen: None, metadata: Metadata::default(), ttl_s: None }
}

pub(super) fn put(json: impl ToString) -> Request {
    request(Action::Replace(Fields::of_document(json.to_string().as_bytes()).unwrap()))
}

pub(super) fn patch(json: impl ToString) -> Request {
    request(Action::Patch(Fields::of_patch(json.to_string().as_bytes()).unwrap()))
}

pub(super) fn add(name: &str, amount: i64) -> Request {
    request(Action::Add(Path::new(&[name.into()]).unwrap(), amount))
}

impl Request {
    pub(super) fn having(mut self, (seen, seen_fields): &Token) -> Self {
        (self.seen, self.edit.seen_fields) = (Some(seen.clone()), seen_fields.clone().into());
        self
    }

    pub(super) fn keyed(mut self, key: u64) -> Self {
        self.metadata.write_id = id_of_key(key);
        self
    }

    pub(super) fn for_good(mut self) -> Self {
        (self.ttl_s, self.edit.keeps_ttl) = (None, false);
        self
    }

    pub(super) fn lasting(mut self, seconds: u64) -> Self {
        (self.ttl_s, self.edit.keeps_ttl) = (Some(seconds), false);
        self
    }
}

pub(super) struct Replicas {
    pub copies: [Object; 3],
    pub now_us: u64,
    /// The cluster version is 8.
    pub is_exact: bool,
    pub has_quorum: bool,
    instances: [Instance; 3],
    stable: StableContext,
}

impl Replicas {
    /// The clocks are some milliseconds apart. That of the first replica was once a day ahead, and its counters still are.
    pub(super) fn new() -> Self {
        let now_us = 1 << 50;
        let instances = [Instance::new(1, now_us + 86_400 * SECOND), Instance::new(2, 0), Instance::new(3, 0)];
        Self {
            copies: Default::default(),
            now_us,
            is_exact: true,
            has_quorum: false,
            instances,
            stable: StableContext::default(),
        }
    }

    /// Replicas that all have this write.
    pub(super) fn after(request: &Request) -> Self {
        let mut replicas = Self::new();
        replicas.write(0, request);
        replicas.heal();
        replicas
    }

    /// Carries out a request at one replica, with what that holds.
    pub(super) fn try_write(&mut self, at: usize, request: &Request) -> Result<Token, DocumentError> {
        self.now_us += 10_000;
        let change = Change {
            context: request.seen.clone(),
            conflict: Conflict::Merge,
            metadata: request.metadata.clone(),
            ttl: request.ttl_s.map(|seconds| Ttl::new(seconds).unwrap().into()),
            edit: Some(Box::new(request.edit.clone())),
            findings: ReadFindings {
                learnt: self.has_quorum.then(Arc::default),
                is_final: true,
                ..ReadFindings::default()
            },
            ..change(Some(""))
        };
        let facts = self.instances[at].facts(self.now_us + 3_000 * at as u64, &self.stable);
        let facts = WriteFacts { has_exact_writes: self.is_exact, ..facts };
        let AppliedWrite { row, updated, .. } = match row::apply(self.copies[at].clone(), &change, &facts) {
            Ok(applied) => applied,
            Err(Refusal::Document(error)) => return Err(error),
            Err(refusal) => panic!("{refusal:?}"),
        };
        self.copies[at] = row;
        let mut seen_fields =
            if let Action::Replace(fields) = &request.edit.action { fields.seen_fields() } else { Vec::new() };
        if updated.has_counters {
            note_counters(&mut seen_fields);
        }
        Ok((updated.context, seen_fields))
    }

    #[track_caller]
    pub(super) fn write(&mut self, at: usize, request: &Request) -> Token {
        self.try_write(at, request).unwrap()
    }

    pub(super) fn send(&mut self, from: usize, to: usize) {
        let (held, mut sent) = (self.copies[to].clone(), Object::decode(&self.copies[from].encode()).unwrap());
        self.copies[to] = received(&held, sent.clone(), &self.stable);
        // V1.
        sent.drop_replaced(&self.stable.seen, &held);
        let reverse = super::merged(&sent, &held);
        assert!(super::merged(&held, &sent) == reverse && reverse.dominates(&sent));
    }

    pub(super) fn heal(&mut self) {
        [(0, 1), (1, 2), (2, 0), (2, 1)].into_iter().for_each(|(from, to)| self.send(from, to));
        assert!(self.copies.iter().all(|copy| *copy == self.copies[0]));
    }

    /// Lets the replicas agree on what they have seen.
    pub(super) fn agree(&mut self) {
        self.heal();
        let seen = self.copies[0].context.clone();
        let gone =
            seen.actors().map(|(actor, _)| actor).filter(|actor| self.instances.iter().all(|it| it.actor != *actor));
        self.stable.join(&StableContext { gone: gone.collect(), seen, expired_us: self.now_us });
    }

    /// Gives a replica a new storage instance.
    pub(super) fn crash(&mut self, at: usize) {
        self.instances[at].actor.0 += 3;
    }

    /// The document at a replica, or `null`.
    pub(super) fn json(&self, at: usize) -> Value {
        let text = super::text(&self.copies[at], self.now_us);
        if text.is_empty() { Value::Null } else { serde_json::from_str(&text).unwrap() }
    }

    pub(super) fn healed(&mut self) -> Value {
        self.heal();
        self.json(0)
    }

    /// What a GET at this replica gives a client beside the document.
    pub(super) fn token(&self, at: usize) -> Token {
        self.token_after(at, None)
    }

    /// The same for a GET that may have a context.
    pub(super) fn token_after(&self, at: usize, earlier: Option<&Token>) -> Token {
        let copy = &self.copies[at];
        let expiry = copy.seen_fields_of_expiry(self.now_us).unwrap_or_default();
        let context = copy.seen_after(earlier.map(|(context, _)| context)).into_owned();
        let seen_fields = if self.json(at).is_null() { expiry } else { copy.seen_fields(&context) };
        (context, seen_fields)
    }
}
