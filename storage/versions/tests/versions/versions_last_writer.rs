//! V7: which version wins if an overwrite is written again in its second round.

#![allow(clippy::unwrap_used, reason = "a helper's panic fails its test")]

use rondo_storage_versions::{Change, Conflict, Object, StableContext, Updated, row};

use crate::rows::{Instance, SECOND, change, received};

const START_US: u64 = 1_000 * SECOND;

fn write(replica: &Instance, held: &Object, second: u64, change: Change) -> (Object, Updated) {
    let (change, stable) = (Change { conflict: Conflict::Lww, ..change }, StableContext::default());
    let applied = row::apply(held.clone(), &change, &replica.facts(START_US + second * SECOND, &stable)).unwrap();
    (applied.row, applied.updated)
}

/// The second round of the write of "x", which has met the versions of `concurrent`.
fn second_round(first: &Updated, concurrent: &Updated) -> Change {
    let (mut context, mut change) = (first.context.clone(), change(Some("x")));
    context.join(&concurrent.context);
    (change.context, change.findings.first_round) = (Some(context), Some(first.dot));
    change
}

fn merged(held: &Object, other: &Object) -> Object {
    received(held, other.clone(), &StableContext::default())
}

fn shown(held: &Object) -> Option<&str> {
    let version = held.shown(START_US, Conflict::Lww).next()?;
    version.value.as_deref().map(|value| std::str::from_utf8(value).unwrap())
}

#[test]
fn a_second_round_replaces_a_concurrent_version_whose_clock_is_ahead() {
    let [a, b] = [1, 2].map(|actor| Instance::new(actor, 0));
    let (at_b, concurrent) = write(&b, &Object::default(), 30, change(Some("rival")));
    let (at_a, first) = write(&a, &Object::default(), 1, change(Some("x")));
    for held in [at_a.clone(), merged(&at_a, &at_b)] {
        let (at_a, _) = write(&a, &held, 2, second_round(&first, &concurrent));
        assert_eq!(shown(&merged(&at_b, &at_a)), Some("x"));
    }
}

#[test]
fn a_second_round_loses_to_a_write_that_has_replaced_its_first() {
    for (later, arrives_before) in [(Some("later"), false), (Some("later"), true), (None, false), (None, true)] {
        let [a, b] = [1, 2].map(|actor| Instance::new(actor, 0));
        let (at_a, first) = write(&a, &Object::default(), 1, change(Some("x")));
        let (at_b, concurrent) = write(&b, &Object::default(), 2, change(Some("rival")));
        let (at_b, _) = write(&b, &at_b, 3, Change { context: Some(first.context.clone()), ..change(later) });
        let at_a = if arrives_before { merged(&at_a, &at_b) } else { at_a };
        let (at_a, _) = write(&a, &at_a, 4, second_round(&first, &concurrent));
        for healed in [merged(&at_a, &at_b), merged(&at_b, &at_a)] {
            assert_eq!(shown(&healed), later, "it arrives before the second round: {arrives_before}");
        }
    }
}
