//! What the clients of a scenario do.

use rondo_storage_versions::{BlindPut, Conflict};
use serde_json::Value;

use super::search;
use crate::rows::{check_and_catch, id_of_key};

/// The field of a document that is a counter.
pub(super) const COUNTER: &str = "/n";

/// For how long a crowd writes. That is more than a key remembers at any rate.
pub(super) const CROWD_SECONDS: u64 = 2;

/// What a step does. Fields are JSON pointers. Every request of a scenario writes another value or amount.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Op {
    Put(&'static str),
    Delete,
    /// Gives the scenario's first value, or the document, another TTL.
    Renew,
    /// A merge patch that sets one field.
    Set(&'static str, &'static str),
    /// A merge patch that removes one field.
    Remove(&'static str),
    /// A PUT of the document that the client has read, with one field changed. After a 404, the client sends nothing.
    Save(&'static str, &'static str),
    Add(i64),
    /// A merge patch that sets the counter.
    Reset(i64),
    /// A GET at one replica.
    Read,
    /// This many seconds pass.
    Wait(u64),
    /// The replicas exchange their rows and agree on a stable context. A scenario has this at most once.
    Agree,
    /// Every replica goes on as another storage instance.
    Restart,
}

/// The condition of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Expects {
    Anything,
    /// `If-None-Match: *`.
    Nothing,
    /// `If-Match` with the ETag of the client's last answer.
    WhatWasRead,
}

/// One step of a client. Unless it is blind, a request has the context of the client's last answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Step {
    pub op: Op,
    /// Steps with the same id are attempts of one request. 0 means none.
    pub id: u64,
    pub expects: Expects,
    /// The second of the scenario in which the value expires.
    pub until_s: Option<u64>,
    pub is_blind: bool,
    pub is_overwrite: bool,
    pub is_answered: bool,
    pub is_repeated: bool,
    pub reaches_others: bool,
    pub is_at_fallback: bool,
    pub is_crowd: bool,
}

pub(super) const fn step(op: Op) -> Step {
    Step {
        op,
        id: 0,
        expects: Expects::Anything,
        until_s: None,
        is_blind: false,
        is_overwrite: false,
        is_answered: true,
        is_repeated: false,
        reaches_others: true,
        is_at_fallback: false,
        is_crowd: false,
    }
}

pub(super) const DELETE: Step = step(Op::Delete);
pub(super) const READ: Step = step(Op::Read);
pub(super) const AGREE: Step = step(Op::Agree);
pub(super) const RESTART: Step = step(Op::Restart);

pub(super) fn wait(seconds: u64) -> Step {
    step(Op::Wait(seconds))
}

impl Step {
    pub(super) fn blind(self) -> Self {
        Self { is_blind: true, ..self }
    }

    /// A blind PUT that is marked as a plain overwrite (V8).
    pub(super) fn overwriting(self) -> Self {
        Self { is_overwrite: true, ..self.blind() }
    }

    pub(super) fn expecting(self, expects: Expects) -> Self {
        Self { expects, ..self }
    }

    pub(super) fn until(self, second: u64) -> Self {
        Self { until_s: Some(second), ..self }
    }

    /// With this `Idempotency-Key`.
    pub(super) fn keyed(self, key: u64) -> Self {
        Self { id: id_of_key(key), ..self }
    }

    /// With the id that a forwarding node gives it.
    pub(super) fn forwarded(self, id: u64) -> Self {
        Self { id, ..self }
    }

    /// The client gets no answer.
    pub(super) fn lost(self) -> Self {
        Self { is_answered: false, ..self }
    }

    /// Marked as a retry.
    pub(super) fn again(self) -> Self {
        Self { is_repeated: true, ..self }
    }

    /// Its coordinator cannot read the other replicas, even if the rules ask for that.
    pub(super) fn cut_off(self) -> Self {
        Self { reaches_others: false, ..self }
    }

    /// The scenario's one fallback takes it, and hands it over to a replica. It has forgotten its earlier writes.
    pub(super) fn at_fallback(self) -> Self {
        Self { is_at_fallback: true, ..self.cut_off() }
    }

    /// Unrelated clients send this write for [`CROWD_SECONDS`], 100 times a second. The model takes them for one request.
    pub(super) fn crowd(self) -> Self {
        Self { is_crowd: true, ..self.blind() }
    }
}

/// The properties of a bucket and of its cluster.
#[derive(Clone, Copy, Debug)]
pub(super) struct Bucket {
    pub conflict: Conflict,
    pub blind: BlindPut,
    pub siblings_max: u16,
    /// False for a cluster that is held at version 7.
    pub has_exact_writes: bool,
    /// Whether dead rows stay, as they do for kept changes.
    pub keeps_changes: bool,
}

impl Bucket {
    pub(super) const DEFAULT: Self = Self {
        conflict: Conflict::Siblings,
        blind: BlindPut::Overwrite,
        siblings_max: 100,
        has_exact_writes: true,
        keeps_changes: false,
    };
    pub(super) const SIBLINGS: Self = Self { blind: BlindPut::Sibling, ..Self::DEFAULT };
    pub(super) const LWW: Self = Self { conflict: Conflict::Lww, ..Self::DEFAULT };
    pub(super) const DOCUMENTS: Self = Self { conflict: Conflict::Merge, ..Self::DEFAULT };

    pub(super) const fn at_version_7(self) -> Self {
        Self { has_exact_writes: false, ..self }
    }

    pub(super) const fn keeping_changes(self) -> Self {
        Self { keeps_changes: true, ..self }
    }

    pub(super) fn holds_documents(self) -> bool {
        self.conflict == Conflict::Merge
    }
}

/// What a reader gets at one replica.
#[derive(Debug)]
pub(super) struct Shown {
    /// The plain values. For a document its strings, also those of its conflicts. Sorted.
    pub values: Vec<String>,
    /// The document, or `null`.
    pub json: Value,
}

/// Judges what a reader gets. The second argument has the requests that have reached the reader's replica.
pub(super) type Promise = fn(&Shown, &[Op]) -> bool;

/// A few clients of one key.
#[derive(Clone)]
pub(super) struct Scenario {
    pub bucket: Bucket,
    /// The steps of all clients, after those that make the first state. Each has its place here as its name.
    pub steps: Vec<Step>,
    /// The number of steps that make the first state.
    pub first_steps: usize,
    /// The places of each client's steps.
    pub clients: Vec<std::ops::Range<usize>>,
    /// Takes the place of the model, where more than one outcome is right.
    pub promise: Option<Promise>,
    /// Whether writes can replace each other in a circle. Then the order of merges decides which one stays (V1).
    pub has_circles: bool,
}

impl Scenario {
    /// All replicas have these writes at the beginning, and all clients have read them. An old hint with them can arrive at any time.
    pub(super) fn after(bucket: Bucket, writes: &[Step]) -> Self {
        let steps = Vec::from_iter(writes.iter().map(|write| write.blind()));
        Self { bucket, first_steps: steps.len(), steps, clients: Vec::new(), promise: None, has_circles: false }
    }

    pub(super) fn client(mut self, steps: &[Step]) -> Self {
        self.clients.push(self.steps.len()..self.steps.len() + steps.len());
        self.steps.extend(steps);
        self
    }

    pub(super) fn promising(self, promise: Promise) -> Self {
        Self { promise: Some(promise), ..self }
    }

    pub(super) fn with_circles(self) -> Self {
        Self { has_circles: true, ..self }
    }

    /// The place of the first attempt of the request at this place.
    pub(super) fn first_attempt(&self, place: usize) -> usize {
        let id = self.steps[place].id;
        self.steps.iter().position(|step| id != 0 && step.id == id).unwrap_or(place)
    }

    /// Tries every order.
    pub(super) fn check(&self) {
        self.check_and_catch(&[]);
    }

    /// Tries every order with the real rules, and then with each of these mutants, which must fail.
    pub(super) fn check_and_catch(&self, mutants: &[&'static str]) {
        check_and_catch(mutants, || search::every_order(self));
    }
}
