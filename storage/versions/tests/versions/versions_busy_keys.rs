//! V12 on a key that unrelated clients write at a steady rate: which retries get their true answer, and what the row costs.
//!
//! `--nocapture` prints the figures of `docs/internals/retries.md`.

use std::collections::BTreeMap;
use std::num::NonZeroU64;

use rondo_simulation::Random;
use rondo_storage_versions::document::{Action, Edit, Path};
use rondo_storage_versions::register::Bounds;
use rondo_storage_versions::row::register::{Operation, RegisterOutcome, RegisterVerdict, evaluate};
use rondo_storage_versions::row::{self, Refusal};
use rondo_storage_versions::{Change, Conflict, Dot, Object, Receipts, Round, StableContext};

use crate::rows::{Instance, SECOND, change, check_and_catch, id_of_key};

const START_US: u64 = 1 << 50;
/// What a node adds to the age of a retry: 10 s, and a little for its pauses.
const TRANSIT_US: u64 = 12 * SECOND;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Siblings,
    Lww,
    Documents,
    Linearizable,
}

const KINDS: [Kind; 4] = [Kind::Siblings, Kind::Lww, Kind::Documents, Kind::Linearizable];

/// The only replica of a key. Values are overwritten, and documents and registers count.
struct Replica {
    kind: Kind,
    row: Object,
    instance: Instance,
    versions: u32,
}

impl Replica {
    /// Returns the dot that the client is told. A retry has the time of its first attempt.
    fn send(&mut self, request: u64, first_us: Option<u64>, now_us: u64) -> Result<Dot, Refusal> {
        let mut write = change(Some("value"));
        write.metadata.write_id = id_of_key(request);
        write.attempt.fingerprint = NonZeroU64::new(request);
        write.attempt.is_retry = first_us.is_some();
        write.attempt.since_us = first_us.map_or(now_us, |first_us| first_us - TRANSIT_US);

        // The replicas agree once a minute, on what they had a minute before.
        let stable = StableContext { expired_us: now_us - 90 * SECOND, ..StableContext::default() };
        let facts = self.instance.facts(now_us, &stable);
        match self.kind {
            Kind::Siblings => {}
            Kind::Lww => write.conflict = Conflict::Lww,
            Kind::Documents => {
                let edit = Edit::new(Action::Add(Path::new(&["n".into()]).unwrap(), 1));
                write = Change { conflict: Conflict::Merge, edit: Some(Box::new(edit)), ..write };
            }
            Kind::Linearizable => {
                self.versions += 1;
                let addition = Operation::Add(1, Bounds::NONE, Box::new(write));
                let outcome = match evaluate(&self.row, &addition, None, &facts)? {
                    RegisterVerdict::Keep(kept) => kept.outcome,
                    RegisterVerdict::Write(next) => next.write(&mut self.row, Round(1).dot(self.versions)),
                };
                let (RegisterOutcome::Written { dot, .. } | RegisterOutcome::Replayed { dot, .. }) = outcome else {
                    panic!("{outcome:?}")
                };
                return Ok(dot);
            }
        }

        let applied = row::apply(self.row.clone(), &write, &facts)?;
        self.row = applied.row;
        Ok(applied.updated.dot)
    }
}

#[derive(Debug, Default)]
struct Figures {
    retries: usize,
    refused: usize,
    /// The size of the row and the number of its receipts after the last first attempt.
    row_bytes: usize,
    receipts: usize,
}

/// A retry that is still to come.
struct Retry {
    request: u64,
    first_us: u64,
    /// The dot of its first attempt, if that has reached the key.
    applied_as: Option<Dot>,
}

/// Sends this many writes at random times. One in 20 is retried within `delay_max_us`, and half of those were applied before.
/// Panics if a retry gets a wrong answer.
fn run(kind: Kind, writes_a_minute: u64, writes: u64, delay_max_us: u64) -> Figures {
    let mut replica = Replica { kind, row: Object::default(), instance: Instance::new(1, 0), versions: 0 };
    let (mut random, mut figures) = (Random::new(1), Figures::default());
    let mut pending = BTreeMap::new();
    let mut now_us = START_US;

    for request in 1..=writes {
        now_us += 1 + random.bits() % (2 * 60 * SECOND / writes_a_minute);
        retry_until(now_us, &mut pending, &mut replica, &mut figures);

        let is_retried = request % 20 == 0;
        let is_lost_on_its_way = request % 40 == 0;
        let applied_as = (!is_lost_on_its_way).then(|| replica.send(request, None, now_us).unwrap());
        if is_retried {
            let retry_us = now_us + 1 + random.bits() % delay_max_us;
            pending.insert((retry_us, request), Retry { request, first_us: now_us, applied_as });
        }
    }

    figures.row_bytes = replica.row.encode().len();
    figures.receipts = replica.row.receipts().iter().count();
    retry_until(u64::MAX, &mut pending, &mut replica, &mut figures);
    figures
}

fn retry_until(until_us: u64, pending: &mut BTreeMap<(u64, u64), Retry>, replica: &mut Replica, figures: &mut Figures) {
    let later = pending.split_off(&(until_us, 0));
    let due = std::mem::replace(pending, later);

    for ((now_us, _), retry) in due {
        figures.retries += 1;
        let before = replica.row.context.clone();
        match (replica.send(retry.request, Some(retry.first_us), now_us), retry.applied_as) {
            (Ok(dot), Some(first)) => assert_eq!(dot, first, "request {} counts twice", retry.request),
            (Ok(dot), None) => assert!(!before.contains(dot), "request {} is lost", retry.request),
            (Err(Refusal::OutcomeForgotten), _) => figures.refused += 1,
            (Err(refusal), _) => panic!("{refusal:?}"),
        }
    }
}

#[test]
fn at_100_writes_a_second_every_retry_within_5_s_gets_its_true_answer() {
    for kind in KINDS {
        check_and_catch(&["keeps few receipts of a busy key"], || {
            let figures = run(kind, 6_000, 2_400, 5 * SECOND);
            println!("{kind:?}: {figures:?}");
            if figures.refused == 0 { Ok(()) } else { Err(format!("{kind:?}: {figures:?}")) }
        });
    }
}

#[test]
fn a_retry_that_comes_too_late_is_refused_and_never_counts_twice() {
    for kind in KINDS {
        let figures = run(kind, 1_200, 1_000, 40 * SECOND);
        assert!(0 < figures.refused && figures.refused < figures.retries, "{kind:?}: {figures:?}");
    }
}

/// Each row has writes a minute, the number of writes, and the most receipts. Those of retries come on top.
#[test]
fn only_a_moderately_busy_key_keeps_more_receipts() {
    let rates = [
        (1, 40, 17),
        (300, 400, Receipts::KEPT + 1),
        (1_800, 800, 630),
        (9_000, 2_600, Receipts::KEPT_MAX + 1),
        (60_000, 1_000, 170),
        (600_000, 1_000, 135),
    ];
    for (writes_a_minute, writes, receipts_max) in rates {
        let figures = run(Kind::Linearizable, writes_a_minute, writes, SECOND);
        println!("{writes_a_minute} writes a minute: {figures:?}");
        assert!(figures.receipts <= receipts_max + figures.retries, "{writes_a_minute} a minute: {figures:?}");
    }
}
