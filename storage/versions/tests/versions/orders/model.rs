//! What a reader must get, from the requests alone. The model knows no dot, context or receipt.
//!
//! A request replaces the requests that its client has seen, as far as they have written the same place. A reader gets the values
//! of all others that have reached its replica, each once. So no acknowledged value is lost (V3, D1), none comes back or stays as a
//! false sibling (V4), and a request counts once however often it is attempted (V10, V11, D2).

use rondo_storage_versions::{BlindPut, Conflict};

use super::scenario::{COUNTER, Expects, Op, Scenario, Shown};

/// A set of requests. Each is the bit of its first attempt's place in the scenario.
pub(super) type Requests = u16;

/// What has reached a replica.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct History {
    /// The requests that it has carried out or got from other replicas, and those that these have replaced.
    pub known: Requests,
    replaced: Requests,
}

impl History {
    pub(super) fn joined(self, other: Self) -> Self {
        Self { known: self.known | other.known, replaced: self.replaced | other.replaced }
    }

    fn remaining(self) -> Requests {
        self.known & !self.replaced
    }
}

/// What a client knows from its last answer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Told {
    seen: Requests,
    /// The values that its ETag stands for.
    named: Requests,
}

pub(super) struct Model<'a>(pub &'a Scenario);

impl Model<'_> {
    /// The history of a replica that has accepted a request, and what its answer tells the client.
    pub(super) fn write(&self, mut history: History, place: usize, told: Told) -> (History, Told) {
        let (step, own) = (self.0.steps[place], 1 << self.0.first_attempt(place));
        let mut seen = if step.is_blind { 0 } else { told.seen };
        if history.known & own == 0 {
            seen |= self.counts_as_seen(history, place);
            let mut replaced = seen & self.all(|other| overlaps(step.op, other));
            if !self.0.bucket.holds_documents() && step.op != Op::Renew {
                replaced |= history.known & self.all(|other| other == Op::Delete);
            }
            history = history.joined(History { known: own | replaced, replaced });
        }
        seen |= own;
        // V6: beside a version that the client has not seen, the answer tells nothing else.
        if history.remaining() & !seen & self.all(|op| op != Op::Renew) == 0 {
            seen |= history.known;
        }
        (history, Told { seen, named: if step.op == Op::Renew { told.named } else { own } })
    }

    /// What a request replaces at this replica although its client may not have seen it.
    fn counts_as_seen(&self, history: History, place: usize) -> Requests {
        let (step, bucket) = (self.0.steps[place], self.0.bucket);
        let adds_sibling = bucket.blind == BlindPut::Sibling && step.op != Op::Delete;
        match bucket.conflict {
            // A retry leaves alone what was written since its first attempt, by the clocks.
            Conflict::Lww if step.is_repeated => history.known & ((1 << self.0.first_attempt(place)) - 1),
            Conflict::Lww => history.known,
            _ if step.is_blind && !adds_sibling => history.known,
            _ => 0,
        }
    }

    /// What a GET at this replica tells a client. It has not seen a value that has expired there, unless it had before.
    pub(super) fn read(&self, history: History, second: u64, earlier: Told) -> Told {
        let live = self.live(history, second);
        let expired = history.remaining() & self.all(|op| value(op).is_some()) & !live;
        let seen = if expired == 0 { history.known } else { history.known & !expired | earlier.seen };
        Told { seen, named: live }
    }

    /// Whether the replica must accept a request with a condition. It also accepts one that it has carried out before.
    pub(super) fn condition_holds(&self, history: History, place: usize, told: Told, second: u64) -> bool {
        let holds = match self.0.steps[place].expects {
            Expects::Anything => true,
            Expects::Nothing => self.live(history, second) == 0,
            Expects::WhatWasRead => self.live(history, second) == told.named,
        };
        holds || history.known & 1 << self.0.first_attempt(place) != 0
    }

    /// Compares what a reader gets with the history of its replica.
    pub(super) fn evaluate(&self, shown: &Shown, history: History, second: u64) -> Result<(), String> {
        if let Some(promise) = self.0.promise {
            let known = Vec::from_iter(self.ops(history.known));
            return if promise(shown, &known) { Ok(()) } else { Err(format!("the promise is broken after {known:?}")) };
        }
        let live = self.live(history, second);
        let is_shown = |op| value(op).is_some_and(|value| shown.values.iter().any(|it| it == value));
        let got = self.all(is_shown);
        if got.count_ones() as usize != shown.values.len() {
            return Err("a value is there twice".into());
        }
        if let Some(op) = self.ops(got & !live).next() {
            return Err(format!("{op:?} was replaced or has expired"));
        }
        let concurrent_versions = self.concurrent_versions() & history.remaining();
        if let Some(op) = self.ops(live & !concurrent_versions & !got).next() {
            return Err(format!("{op:?} is lost"));
        }
        // V7, V8: one rival wins. If that may be a delete or an expired value, the reader may get none.
        match (got & concurrent_versions).count_ones() {
            0 if concurrent_versions != 0 && concurrent_versions & !live == 0 => {
                return Err("all rivals are lost".into());
            }
            0 | 1 => {}
            _ => return Err("more than one rival is shown".into()),
        }
        let sum: i64 = self.ops(history.remaining()).map(amount).sum();
        let counted = shown.json.pointer(COUNTER).map_or(Some(0), |number| number.as_i64());
        if counted == Some(sum) { Ok(()) } else { Err(format!("the counter should be {sum}")) }
    }

    /// The requests of which readers get only one if they are concurrent.
    fn concurrent_versions(&self) -> Requests {
        let is_concurrent = |place: &usize| match self.0.bucket.conflict {
            Conflict::Lww => self.0.steps[*place].op != Op::Renew,
            _ => self.0.steps[*place].is_overwrite,
        };
        (0..self.0.steps.len()).filter(is_concurrent).map(|place| 1 << place).sum()
    }

    /// The requests whose values are neither replaced nor expired.
    fn live(&self, history: History, second: u64) -> Requests {
        let steps = &self.0.steps;
        let last_renewal = self.places(history.known).filter(|place| steps[*place].op == Op::Renew).last();
        let is_live = |place: &usize| {
            let ttl = last_renewal.filter(|_| *place == 0).unwrap_or(*place);
            value(steps[*place].op).is_some() && steps[ttl].until_s.is_none_or(|until_s| until_s > second)
        };
        self.places(history.remaining()).filter(is_live).map(|place| 1 << place).sum()
    }

    fn all(&self, is_wanted: impl Fn(Op) -> bool) -> Requests {
        let requests = (0..self.0.steps.len()).filter(|place| self.0.first_attempt(*place) == *place);
        requests.filter(|place| is_wanted(self.0.steps[*place].op)).map(|place| 1 << place).sum()
    }

    fn places(&self, requests: Requests) -> impl Iterator<Item = usize> {
        (0..self.0.steps.len()).filter(move |place| requests & 1 << place != 0)
    }

    fn ops(&self, requests: Requests) -> impl Iterator<Item = Op> {
        self.places(requests).map(|place| self.0.steps[place].op)
    }
}

fn value(op: Op) -> Option<&'static str> {
    match op {
        Op::Put(value) | Op::Set(_, value) | Op::Save(_, value) => Some(value),
        _ => None,
    }
}

fn amount(op: Op) -> i64 {
    if let Op::Add(amount) | Op::Reset(amount) = op { amount } else { 0 }
}

/// The place that a request writes, as a JSON pointer. A PUT with a context writes only what its client has changed (D3).
fn target(op: Op) -> Option<&'static str> {
    match op {
        Op::Put(_) | Op::Delete => Some(""),
        Op::Set(field, _) | Op::Remove(field) | Op::Save(field, _) => Some(field),
        Op::Add(_) | Op::Reset(_) => Some(COUNTER),
        Op::Renew | Op::Read | Op::Wait(_) | Op::Agree | Op::Restart => None,
    }
}

/// Whether a request replaces an earlier one that its client has seen: at its place, below it or above it (D1).
fn overlaps(op: Op, earlier: Op) -> bool {
    match (op, target(op).zip(target(earlier))) {
        (Op::Add(_), _) | (_, None) => false,
        (_, Some((own, other))) => own.starts_with(other) || other.starts_with(own),
    }
}
