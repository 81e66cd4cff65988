//! Calls the rules of a row as a store does, without one.

use std::cell::Cell;

use rondo_storage_engine::Durability;
use rondo_storage_versions::row::{self, BaseRow, LazyFacts, MergeSender, MergedRow, Row, WriteFacts};
use rondo_storage_versions::{ActorId, BlindPut, Change, Conflict, Metadata, Object, StableContext};

pub(crate) const SECOND: u64 = 1_000_000;

/// A storage instance on a node that keeps no hints, in a cluster whose clocks agree.
pub(crate) struct Instance {
    pub actor: ActorId,
    /// The highest counter that it has used.
    pub last: Cell<u64>,
}

impl Instance {
    pub(crate) fn new(actor: u64, last: u64) -> Self {
        Self { actor: ActorId(actor), last: Cell::new(last) }
    }

    /// The facts of a replica at the highest cluster version.
    pub(crate) fn facts<'a>(&'a self, now_us: u64, stable: &'a StableContext) -> WriteFacts<'a> {
        WriteFacts {
            now_us,
            actor: self.actor,
            knows_after: 0,
            stable,
            expected: None,
            has_exact_writes: true,
            has_fallback_receipts: true,
            is_trusted: true,
            node: self,
        }
    }
}

impl LazyFacts for Instance {
    fn next_counter(&self, above: u64, now_us: u64) -> Option<u64> {
        self.last.set((self.last.get().max(above) + 1).max(now_us));
        Some(self.last.get())
    }

    fn ttl_begins_us(&self, now_us: u64) -> u64 {
        now_us
    }

    fn fastest_us(&self, now_us: u64) -> u64 {
        now_us
    }

    fn keeps_hints(&self) -> bool {
        false
    }

    fn removed_until_us(&self, reapable_us: u64) -> u64 {
        reapable_us
    }

    fn has_ended_request(&self, _: u64) -> bool {
        false
    }
}

/// A write of this value, or a delete, without a context or an option.
pub(crate) fn change(value: Option<&str>) -> Change {
    Change {
        context: None,
        blind: BlindPut::Overwrite,
        conflict: Conflict::Siblings,
        condition: None,
        value: value.map(|value| value.to_owned().into()),
        metadata: Metadata::default(),
        ttl: None,
        siblings_max: 100,
        edit: None,
        durability: Durability::Fsync,
        attempt: Default::default(),
        findings: Default::default(),
        further_versions: None,
    }
}

/// The id of a request with this `Idempotency-Key`.
pub(crate) fn id_of_key(key: u64) -> u64 {
    1 << 63 | key << Metadata::CONTENT_BITS
}

/// The row after an object has arrived from another node. An empty object stands for a key without a row.
pub(crate) fn received(held: &Object, incoming: Object, stable: &StableContext) -> Object {
    let row = if *held == Object::default() { Row::Missing } else { Row::Found(held.clone()) };
    match row::merge(row, incoming, MergeSender::Any, BaseRow::Unknown, stable, None).unwrap() {
        MergedRow::Missing | MergedRow::Unchanged { .. } => held.clone(),
        MergedRow::Replaced { row, .. } | MergedRow::Joined { row, .. } => row,
    }
}

/// Runs a search with the real rules, which must pass, and with each of these defects, which it must find.
pub(crate) fn check_and_catch<T>(mutants: &[&'static str], search: impl Fn() -> Result<T, String>) {
    if let Err(violation) = search() {
        panic!("{violation}");
    }
    for &mutant in mutants {
        let (random, reached, told) = (rondo_simulation::Random::new(0), Default::default(), Vec::new());
        rondo_simulation::replace(Some(rondo_simulation::Simulation { random, mutant, reached, told }));
        let outcome = search();
        rondo_simulation::replace(None);
        assert!(outcome.is_err(), "the mutant {mutant:?} was not found");
    }
}
