//! What a replica does with a request, a merge and a read, by the real rules.
//!
//! Many orders lead to the same rows. So each row and each token gets a number, and each result is computed once.

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::Arc;

use bytes::Bytes;
use rondo_storage_versions::document::{Action, Edit, Fields, Path, note_counters};
use rondo_storage_versions::row::{self, AppliedWrite, Refusal, WriteFacts};
use rondo_storage_versions::{
    Attempt, CausalContext, Change, Citations, Condition, Dot, ETag, Expiration, Metadata, Object, ReadFindings,
    StableContext,
};
use serde_json::{Value, json};

use super::scenario::{COUNTER, CROWD_SECONDS, Expects, Op, Scenario, Shown, Step};
use crate::rows::{Instance, SECOND, change, id_of_key, received};

pub(super) const REPLICAS: usize = 3;
const FALLBACK: u64 = 100;
const START_US: u64 = 1 << 50;

/// The number of a row. The default is that of a key without a row.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct RowId(u32);

/// The number of a token. The default is that of a client without any answer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct TokenId(u32);

/// What a client keeps of an answer.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Token {
    context: Bytes,
    /// The citations, or for a document what the context tells of its values.
    notes: Bytes,
    /// The versions that its ETag names.
    names: Vec<Dot>,
    document: Value,
}

/// What is the same for all replicas.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Moment {
    pub second: u64,
    pub restarts: u8,
    /// The row that all replicas had when they agreed, and the second and the restarts at that time.
    pub agreement: Option<(RowId, u64, u8)>,
}

impl Moment {
    /// The time by the slowest clock.
    fn now_us(self) -> u64 {
        START_US + self.second * SECOND
    }

    /// The clock of the node that takes a step. It depends on the step alone, so in most orders some clocks are behind others.
    fn clock_us(self, place: usize) -> u64 {
        self.now_us() + 10_000 * (place as u64 + 1)
    }
}

/// One attempt of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Sent {
    pub place: usize,
    pub replica: usize,
    pub row: RowId,
    /// What the coordinator has read from the other replicas.
    pub learnt: Option<RowId>,
    pub token: TokenId,
    pub moment: Moment,
}

/// Numbers values, beginning with the default.
struct Table<T> {
    values: Vec<T>,
    numbers: HashMap<T, u32>,
}

impl<T: Clone + Default + Eq + Hash> Table<T> {
    fn new() -> Self {
        Self { values: vec![T::default()], numbers: HashMap::from([(T::default(), 0)]) }
    }

    fn number(&mut self, value: T) -> u32 {
        *self.numbers.entry(value).or_insert_with_key(|value| {
            self.values.push(value.clone());
            self.values.len() as u32 - 1
        })
    }
}

pub(super) struct Replicas<'a> {
    scenario: &'a Scenario,
    envelopes: Table<Bytes>,
    tokens: Table<Token>,
    writes: HashMap<Sent, Result<(RowId, TokenId), Refusal>>,
    merges: HashMap<(RowId, RowId, Moment), RowId>,
    repairs: HashMap<(RowId, RowId, Moment), RowId>,
    reads: HashMap<(RowId, TokenId, Moment), TokenId>,
    tidied: HashMap<(RowId, Moment), RowId>,
}

impl<'a> Replicas<'a> {
    pub(super) fn new(scenario: &'a Scenario) -> Self {
        let (writes, merges, repairs, reads, tidied) = Default::default();
        Self { scenario, envelopes: Table::new(), tokens: Table::new(), writes, merges, repairs, reads, tidied }
    }

    /// The new row, and the token of the answer.
    pub(super) fn write(&mut self, sent: Sent) -> Result<(RowId, TokenId), Refusal> {
        if let Some(known) = self.writes.get(&sent) {
            return known.clone();
        }
        let outcome = self.carry_out(sent);
        self.writes.insert(sent, outcome.clone());
        outcome
    }

    fn carry_out(&mut self, sent: Sent) -> Result<(RowId, TokenId), Refusal> {
        let (mut change, stable) = (self.change(sent), self.stable(sent.moment));
        let (step, mut now_us) = (self.scenario.steps[sent.place], sent.moment.clock_us(sent.place));
        let actor = if step.is_at_fallback { FALLBACK } else { actor(sent.replica, sent.moment.restarts) };
        let mut instance = Instance::new(actor, 0);
        // Its counters go on above those of a row that was reaped.
        *instance.last.get_mut() = stable.seen.highest(instance.actor);
        let facts = WriteFacts {
            has_exact_writes: self.scenario.bucket.has_exact_writes,
            has_fallback_receipts: self.scenario.bucket.has_exact_writes,
            knows_after: if step.is_at_fallback { now_us - 1 } else { 0 },
            ..instance.facts(now_us, &stable)
        };
        let mut applied = row::apply(self.object(sent.row), &change, &facts)?;
        if step.is_crowd {
            for client in 1..100 * CROWD_SECONDS {
                now_us += SECOND / 100;
                change.metadata.write_id = id_of_key(1_000 + client);
                applied = row::apply(applied.row, &change, &WriteFacts { now_us, ..facts })?;
            }
        }
        let AppliedWrite { row, updated, .. } = applied;
        assert_eq!(updated.object, row.encode());
        let mut notes = match change.edit.as_ref().map(|edit| &edit.action) {
            Some(Action::Replace(fields)) => fields.seen_fields(),
            Some(_) => Vec::new(),
            // No other replica has acknowledged the write, so the answer also cites what the request has cited.
            None => updated.citations.with(&change.attempt.citations).0.into(),
        };
        if updated.has_counters {
            note_counters(&mut notes);
        }
        let (context, names) = ((&updated.context).into(), vec![updated.dot]);
        let token = Token { context, notes: notes.into(), names, document: Value::Null };
        Ok((self.number(&row), TokenId(self.tokens.number(token))))
    }

    fn change(&self, Sent { place, learnt, token, moment, .. }: Sent) -> Change {
        let (step, bucket) = (self.scenario.steps[place], self.scenario.bucket);
        let token = if step.is_blind { &Token::default() } else { &self.tokens.values[token.0 as usize] };
        let edit = bucket.holds_documents().then(|| Box::new(edit(step, token)));
        let value = match step.op {
            Op::Put(value) => Some(value),
            Op::Delete => None,
            // A renewal has the value that it renews.
            _ => Some(if let Op::Put(first) = self.scenario.steps[0].op { first } else { "" }),
        };
        let etag = ETag::of(token.names.iter().copied());
        let condition = match (step.op, step.expects) {
            (_, Expects::Anything) => None,
            (_, Expects::Nothing) => Some(Condition::Absent),
            (Op::Renew, Expects::WhatWasRead) => Some(Condition::Renewing(etag.unwrap())),
            (_, Expects::WhatWasRead) => Some(etag.map_or(Condition::Absent, |etag| Condition::AnyOf([etag].into()))),
        };
        let attempt = Attempt {
            is_retry: step.is_repeated && bucket.has_exact_writes,
            since_us: Moment::default().clock_us(self.scenario.first_attempt(place)),
            citations: if bucket.holds_documents() { Bytes::new() } else { token.notes.clone() },
            ..Attempt::default()
        };
        let findings = ReadFindings {
            learnt: learnt.map(|learnt| Arc::new(self.object(learnt))),
            is_weak: learnt.is_none(),
            is_final: learnt.is_some() || !step.reaches_others,
            ..ReadFindings::default()
        };
        let expiration = |second| Expiration::until(Moment { second, ..moment }.now_us(), START_US).unwrap();
        Change {
            context: (!step.is_blind).then(|| context_of(token)),
            blind: bucket.blind,
            conflict: bucket.conflict,
            condition,
            metadata: Metadata { write_id: step.id, is_overwrite: step.is_overwrite, ..Metadata::default() },
            ttl: step.until_s.map(expiration),
            siblings_max: bucket.siblings_max,
            edit,
            attempt,
            findings,
            ..change(value)
        }
    }

    /// The row `held` after `incoming` has arrived.
    pub(super) fn merge(&mut self, held: RowId, incoming: RowId, moment: Moment) -> RowId {
        if let Some(known) = self.merges.get(&(held, incoming, moment)) {
            return *known;
        }
        let mut object = self.object(incoming);
        object.drop_expired(dropped_until_us(moment));
        let merged = self.number(&received(&self.object(held), object, &self.stable(moment)));
        self.merges.insert((held, incoming, moment), merged);
        merged
    }

    /// Like [`merge`](Self::merge), for anti-entropy. It also removes the versions that the other replica has reaped.
    pub(super) fn repair(&mut self, held: RowId, theirs: RowId, moment: Moment) -> RowId {
        if moment.agreement.is_none() {
            return self.merge(held, theirs, moment);
        }
        if let Some(known) = self.repairs.get(&(held, theirs, moment)) {
            return *known;
        }
        let mut object = self.object(theirs);
        object.cover_replaced(&self.object(held), &self.stable(moment).seen);
        let covering = self.number(&object);
        let repaired = self.merge(held, covering, moment);
        self.repairs.insert((held, theirs, moment), repaired);
        repaired
    }

    /// Whether the client got a document with this token.
    pub(super) fn has_document(&self, token: TokenId) -> bool {
        !self.tokens.values[token.0 as usize].document.is_null()
    }

    /// The row after its replica has dropped expired values, and has reaped or shrunk it if it may.
    pub(super) fn tidy(&mut self, row: RowId, moment: Moment) -> RowId {
        if let Some(known) = self.tidied.get(&(row, moment)) {
            return *known;
        }
        let mut object = self.object(row);
        object.drop_expired(dropped_until_us(moment));
        let (stable, may_go) = (self.stable(moment), !object.awaits_retry(moment.now_us()));
        let is_kept = self.scenario.bucket.keeps_changes;
        if may_go && is_kept {
            stable.shrink(&mut object);
        }
        let is_reaped = may_go && !is_kept && stable.can_reap(&object);
        let tidied = if is_reaped { RowId::default() } else { self.number(&object) };
        self.tidied.insert((row, moment), tidied);
        tidied
    }

    /// The token of a GET that only this replica answers. The client sends its `earlier` one.
    pub(super) fn read(&mut self, row: RowId, earlier: TokenId, moment: Moment) -> TokenId {
        if let Some(known) = self.reads.get(&(row, earlier, moment)) {
            return *known;
        }
        let (object, now_us) = (self.object(row), moment.now_us());
        let seen = context_of(&self.tokens.values[earlier.0 as usize]);
        let mut context = object.seen_after(Some(&seen)).into_owned();
        // Another replica may have renewed what has expired here.
        for expired in object.siblings.iter().filter(|version| version.has_expired(now_us)) {
            object.withhold(expired.dot, &mut context);
            context.join(&seen);
        }
        let document = self.shown(row, moment).json;
        let Citations(citations) = object.weak_citations(now_us);
        let notes = match document {
            Value::Null => object.seen_fields_of_expiry(now_us).unwrap_or(citations.into()),
            _ => object.seen_fields(&context),
        };
        let names = object.shown(now_us, self.scenario.bucket.conflict).map(|version| version.name()).collect();
        let token = Token { context: (&context).into(), notes: notes.into(), names, document };
        let token = TokenId(self.tokens.number(token));
        self.reads.insert((row, earlier, moment), token);
        token
    }

    pub(super) fn shown(&self, row: RowId, moment: Moment) -> Shown {
        let mut object = self.object(row);
        object.render();
        let versions = object.shown(moment.now_us(), self.scenario.bucket.conflict);
        let texts = versions.map(|version| String::from_utf8(version.value.clone().unwrap().into()).unwrap());
        let mut shown = Shown { values: texts.collect(), json: Value::Null };
        if let Some(text) = shown.values.pop_if(|_| object.is_document()) {
            shown.json = serde_json::from_str(&text).unwrap();
            let conflicts = object.conflicts().0.into_iter().flat_map(|(_, values)| values);
            let conflicts = conflicts.map(|text| serde_json::from_slice(&text).unwrap());
            shown.values = conflicts.chain([shown.json.clone()]).flat_map(strings).collect();
        }
        shown.values.sort();
        shown
    }

    fn stable(&self, moment: Moment) -> StableContext {
        let Some((row, second, restarts)) = moment.agreement else { return StableContext::default() };
        let seen = self.object(row).context;
        let gone = seen.actors().map(|(instance, _)| instance).filter(|instance| instance.0 < actor(0, restarts));
        StableContext { gone: gone.collect(), expired_us: Moment { second, ..moment }.now_us(), seen }
    }

    fn object(&self, row: RowId) -> Object {
        let envelope = &self.envelopes.values[row.0 as usize];
        if envelope.is_empty() { Object::default() } else { Object::decode(envelope).unwrap() }
    }

    fn number(&mut self, object: &Object) -> RowId {
        if *object == Object::default() { RowId::default() } else { RowId(self.envelopes.number(object.encode())) }
    }
}

fn actor(replica: usize, restarts: u8) -> u64 {
    (1 + replica + REPLICAS * usize::from(restarts)) as u64
}

/// A store drops a value a minute after it has expired.
fn dropped_until_us(moment: Moment) -> u64 {
    moment.now_us() - 60 * SECOND
}

fn context_of(token: &Token) -> CausalContext {
    if token.context.is_empty() { CausalContext::default() } else { CausalContext::decode(&token.context).unwrap() }
}

fn edit(step: Step, token: &Token) -> Edit {
    let patch = |field, value| {
        let patch = with_field(Value::Null, field, value).to_string();
        Action::Patch(Fields::of_patch(patch.as_bytes()).unwrap())
    };
    let action = match step.op {
        Op::Set(field, value) => patch(field, json!(value)),
        Op::Remove(field) => patch(field, Value::Null),
        Op::Reset(number) => patch(COUNTER, json!(number)),
        Op::Save(field, value) => {
            let document = with_field(token.document.clone(), field, json!(value)).to_string();
            Action::Replace(Fields::of_document(document.as_bytes()).unwrap())
        }
        Op::Add(amount) => Action::Add(Path::new(&[COUNTER[1..].into()]).unwrap(), amount),
        Op::Renew => Action::Refresh,
        Op::Delete => Action::Delete,
        other => panic!("{other:?} is no edit"),
    };
    let edit = Edit::new(action);
    Edit { keeps_ttl: edit.keeps_ttl && step.until_s.is_none(), seen_fields: token.notes.clone(), ..edit }
}

fn with_field(mut document: Value, field: &str, value: Value) -> Value {
    *field.split('/').skip(1).fold(&mut document, |object, name| &mut object[name]) = value;
    document
}

fn strings(json: Value) -> Vec<String> {
    match json {
        Value::String(text) => vec![text],
        Value::Object(members) => members.into_values().flat_map(strings).collect(),
        _ => Vec::new(),
    }
}
