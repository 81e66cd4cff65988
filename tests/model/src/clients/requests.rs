//! Draws the requests on a key.

use std::time::Duration;

use rondo_simulation::Random;
use serde_json::{Value, json};

use super::Workload;
use crate::concurrent::{COUNT, PRICE};
use crate::copy::patched;
use crate::history::{Call, Condition, KeyHistory, Kind, Operation, Quorum, Request, Usage};

/// The increments of one counter. Each takes two bits of the sum.
const INCREMENTS_MAX: usize = 30;

/// How often the clients of one key use each feature, per thousand. A key leaves out many of them: where clients delete all the
/// time, any missing value has an explanation (Groce et al., "Swarm Testing", 2012).
#[derive(Clone, Copy, Debug)]
pub(super) struct Habits {
    /// The number of calls after which the clients go on to a new key.
    pub(super) calls_max: usize,
    pub(super) lost_answers: u64,
    pub(super) long_pauses: u64,
    renews: bool,
    contexts: u64,
    conditions: u64,
    deletes: u64,
    ttls: u64,
    keys: u64,
    other_quorums: u64,
    /// Writes with `each-quorum`, if `local-quorum` takes the place of a majority.
    each_quorums: Option<u64>,
    increments: u64,
    /// Additions with bounds, and JSON Patches.
    guards: u64,
    batches: u64,
    /// The number of counters in a document. With 0, the whole value is one.
    counters: u64,
}

impl Habits {
    /// Habits for a client library. Random guards would often refuse, and a refusal after a failover has an unknown outcome.
    pub(super) const OF_A_LIBRARY: Self = Self {
        calls_max: usize::MAX,
        lost_answers: 0,
        long_pauses: 0,
        renews: false,
        contexts: 500,
        conditions: 400,
        deletes: 200,
        ttls: 400,
        keys: 1_000,
        other_quorums: 0,
        each_quorums: None,
        increments: 500,
        batches: 1_000,
        guards: 0,
        counters: 2,
    };

    pub(super) fn draw(random: &mut Random, history: &KeyHistory, workload: &Workload) -> Self {
        let mut one_of = |choices: &[u64]| choices[random.index(choices.len())];
        let may_be_weak = history.usage == Usage::Shared && history.bucket.kind != Kind::Linearizable;
        let may_guard = workload.has_guards && history.bucket.kind == Kind::Linearizable;
        let is_regional = workload.regions > 1 && history.bucket.kind != Kind::Linearizable;
        let habits = Self {
            calls_max: one_of(&[4, 8, 16, 32]) as usize * if history.usage == Usage::Alone { 1 } else { 3 },
            lost_answers: one_of(&[0, 0, 200]),
            long_pauses: one_of(&[0, 0, 0, 150]),
            contexts: one_of(&[0, 600, 600, 1_000, 1_000]),
            conditions: if workload.is_conditional { 1_000 } else { one_of(&[0, 0, 200]) },
            deletes: one_of(&[0, 0, 100, 300]),
            ttls: one_of(&[0, 0, 200, 600]),
            keys: if workload.is_conditional { 1_000 } else { one_of(&[0, 500, 1_000]) },
            other_quorums: one_of(&[0, 400]) * u64::from(may_be_weak),
            increments: one_of(&[0, 400, 900]),
            batches: workload.batches,
            renews: workload.renews,
            counters: one_of(&[0, 1, 2, 2, 14]),
            guards: if may_guard { one_of(&[0, 500, 900]) } else { 0 },
            each_quorums: is_regional.then(|| one_of(&[0, 0, 0, 200, 1_000])),
        };
        match history.usage {
            Usage::Counter => Self { calls_max: usize::MAX, lost_answers: 2, long_pauses: 0, ..habits },
            _ if workload.renews => Self { calls_max: 16, conditions: 0, deletes: 0, ttls: 0, ..habits },
            _ if workload.has_sessions => Self { contexts: 1_000, conditions: 0, deletes: 0, ttls: 0, ..habits },
            _ => habits,
        }
    }

    /// Draws the next request of a client.
    pub(super) fn request(&self, random: &mut Random, history: &KeyHistory, client: usize) -> Request {
        let mut request = self.request_without_regions(random, history, client);
        if let (Some(each_quorums), Quorum::Majority) = (self.each_quorums, request.quorum) {
            let needs_each = request.operation != Operation::Get && random.chance(each_quorums);
            request.quorum = if needs_each { Quorum::Each } else { Quorum::Local };
        }
        request
    }

    /// Draws a line for a batch with an `Idempotency-Key` and several lines on one key. Only the first can build on an answer.
    pub(super) fn line(&self, random: &mut Random, history: &KeyHistory, client: usize, place: usize) -> Request {
        let contexts = if place == 0 { 900 } else { 0 };
        let habits = Self { contexts, conditions: 400, keys: 1_000, batches: 1_000, other_quorums: 0, ..*self };
        let suits = |it: &Request| {
            let is_stale = place > 0 && matches!(it.condition, Some(Condition::Matches(_)));
            let may_miss_conflicts = it.operation == Operation::Get && history.bucket.kind == Kind::Merge;
            it.is_batched && !is_stale && !may_miss_conflicts
        };
        std::iter::repeat_with(|| habits.request(random, history, client)).find(suits).expect("the draws never end")
    }

    fn request_without_regions(&self, random: &mut Random, history: &KeyHistory, client: usize) -> Request {
        if history.usage == Usage::Counter {
            let operation = if random.chance(30) { Operation::Get } else { Operation::Add(String::new(), 1) };
            return Request {
                has_key: operation != Operation::Get && random.chance(900),
                operation,
                ..Request::default()
            };
        }
        let first = if self.counters == 0 { json!(0) } else { line(0) };
        let lasting = |operation, ttl| Request { operation, ttl: Some(Duration::from_secs(ttl)), ..Request::default() };
        match history.calls.len() {
            0 if self.renews => return lasting(Operation::Put(first), 3),
            5 if self.renews => return lasting(Operation::Refresh, 40_000),
            _ => {}
        }
        let last = last_answer(history, client);
        let context = last.filter(|_| random.chance(self.contexts));
        let operation = self.operation(random, history, context.map(|call| &history.calls[call]));
        let is_edit = matches!(operation, Operation::Patch(_) | Operation::Add(..));
        let is_guarded = is_edit && self.guards > 0 && random.chance(self.guards);
        let (operation, min, max) = match operation {
            // Small steps in a narrow range, so that clients race for the last one that is allowed.
            Operation::Add(field, _) if is_guarded => {
                let (amount, min, max) =
                    [(-1, Some(0), None), (1, None, Some(2)), (2, Some(0), Some(3))][random.index(3)];
                (Operation::Add(field, amount), min, max)
            }
            Operation::Patch(_) if is_guarded => (json_patch(random, history), None, None),
            operation => (operation, None, None),
        };
        let (is_read, is_refresh) = (operation == Operation::Get, operation == Operation::Refresh);
        let has_ttl = is_refresh || (is_edit || matches!(operation, Operation::Put(_))) && random.chance(self.ttls);
        let condition = match (random.below(3), last.filter(|&call| history.calls[call].etag.is_some())) {
            (0, _) if !is_refresh && operation != Operation::Delete => Condition::Absent,
            (1, _) | (_, None) => Condition::Present,
            (_, Some(call)) => Condition::Matches(call),
        };
        // A batch has no line for a refresh, and only counts the conflicts of a document.
        let may_conflict = history.usage == Usage::Shared || history.calls.iter().any(Call::is_given_up);
        let has_line = !(is_refresh || is_read && history.bucket.kind == Kind::Merge && may_conflict);
        let other_quorum = if random.chance(800) { Quorum::One } else { Quorum::All };
        Request {
            context,
            condition: (!is_read && random.chance(self.conditions)).then_some(condition),
            ttl: has_ttl.then(|| Duration::from_secs([1, 2, 3, 5, 40_000, 50_000, 60_000][random.index(7)])),
            keeps_ttl: is_edit && random.chance(self.ttls / 2),
            quorum: if random.chance(self.other_quorums) { other_quorum } else { Quorum::Majority },
            has_key: !is_read && random.chance(self.keys),
            is_batched: has_line && random.chance(self.batches),
            operation,
            min,
            max,
        }
    }

    /// `source` is the call whose context the request has.
    fn operation(&self, random: &mut Random, history: &KeyHistory, source: Option<&Call>) -> Operation {
        let name = history.calls.len();
        if random.chance(400) || self.contexts == 1_000 && source.is_none() {
            Operation::Get
        } else if random.chance(self.deletes) {
            Operation::Delete
        } else if random.chance(self.ttls / 2) {
            Operation::Refresh
        } else if matches!(history.bucket.kind, Kind::Siblings | Kind::Lww) {
            Operation::Put(text(name))
        } else if self.counters == 0 {
            if random.chance(200) { Operation::Put(json!(0)) } else { increment(history, String::new()) }
        } else if let Some(read) = source.and_then(|call| call.versions().first()).filter(|_| random.chance(800)) {
            Operation::Put(self.changed(random, &read.value, name))
        } else if random.chance(if name < 5 { 700 } else { self.deletes }) {
            let counters = (0..self.counters).map(|counter| (format!("n{counter}"), json!(0)));
            Operation::Put(patched(Some(line(name)), &counters.chain([("line".into(), line(name))]).collect()))
        } else if random.chance(self.increments) {
            increment(history, format!("/n{}", random.below(self.counters)))
        } else {
            Operation::Patch(self.patch(random, name))
        }
    }

    fn patch(&self, random: &mut Random, name: usize) -> Value {
        let field = ["a", "b"][random.index(2)];
        match random.below(10) {
            0 | 1 => json!({ field: text(name) }),
            2 | 3 => json!({ field: { format!("m{name}"): true } }),
            4 => json!({ field: null }),
            5 => json!({ "line": line(name) }),
            6 => json!({ "line": null }),
            7 => json!({ PRICE: line(name)[PRICE] }),
            8 => json!({ format!("n{}", random.below(self.counters)): null }),
            _ => json!({ format!("m{name}"): true }),
        }
    }

    /// Changes a part of a document that was read.
    fn changed(&self, random: &mut Random, document: &Value, name: usize) -> Value {
        let counters = document.as_object().into_iter().flatten().filter(|(_, value)| value.is_i64());
        // A member that a PUT only adds may reach a reader before older ones, as that of a patch does.
        let is_line = |object: &Value| object.get(COUNT).and(object.get(PRICE)).is_some();
        let change = match random.below(4) {
            0 if is_line(document) => json!({ COUNT: text(name) }),
            1 if is_line(&document["line"]) => json!({ "line": { COUNT: text(name) } }),
            2 if self.increments > 0 => counters.map(|(field, _)| (field.clone(), json!(0))).collect(),
            _ => self.patch(random, name),
        };
        patched(Some(document.clone()), &change)
    }
}

/// The client's last call that has succeeded. A refresh does not count where it leaves the version as it is.
fn last_answer(history: &KeyHistory, client: usize) -> Option<usize> {
    let counts = |call: &Call| call.request.operation != Operation::Refresh || history.bucket.kind == Kind::Merge;
    history.calls.iter().rposition(|call| call.client == client && call.context.is_some() && counts(call))
}

/// Changes a member if it is as the last read has shown it. The operation before the test must not stay if that fails.
fn json_patch(random: &mut Random, history: &KeyHistory) -> Operation {
    let read = history.calls.iter().rev().find_map(|call| call.versions().first());
    let (name, tested) = (history.calls.len(), [COUNT, COUNT, PRICE][random.index(3)]);
    let first = match random.below(6) {
        0 => json!({ "op": "remove", "path": "/a" }),
        1 => json!({ "op": "move", "from": "/a", "path": "/b" }),
        2 => json!({ "op": "copy", "from": format!("/{COUNT}"), "path": "/line/copy" }),
        _ => json!({ "op": "add", "path": "/a", "value": text(name) }),
    };
    Operation::JsonPatch(vec![
        first,
        json!({ "op": "test", "path": format!("/{tested}"), "value": read.map(|read| &read.value[tested]) }),
        json!({ "op": "replace", "path": format!("/{COUNT}"), "value": text(name) }),
    ])
}

fn text(name: usize) -> Value {
    json!(format!("w{name}"))
}

fn line(name: usize) -> Value {
    json!({ COUNT: text(name), PRICE: name as f64 + 0.5 })
}

fn increment(history: &KeyHistory, field: String) -> Operation {
    let is_earlier = |call: &&Call| matches!(&call.request.operation, Operation::Add(other, _) if *other == field);
    let digit = history.calls.iter().filter(is_earlier).count();
    if digit < INCREMENTS_MAX { Operation::Add(field, 1 << (2 * digit)) } else { Operation::Get }
}
