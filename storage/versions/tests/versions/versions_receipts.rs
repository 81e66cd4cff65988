//! The receipts that a write leaves in its row.

use std::num::NonZeroU32;

use rondo_simulation::Random;
use rondo_storage_versions::document::{Action, Edit, Path};
use rondo_storage_versions::row::{self, BaseRow, MergeSender, MergedRow, Row, WriteFacts};
use rondo_storage_versions::{Change, Conflict, Object, ReadFindings, Series, StableContext};

use crate::rows::{Instance, SECOND, change, id_of_key, received};

/// V5, V13. If a replica dropped a receipt that the coordinator keeps, their digests would differ. The next read of the key would
/// take a further round trip, and a repair.
#[test]
fn the_other_replicas_store_the_row_of_a_numbered_write_as_it_was_sent() {
    let (instance, stable) = (Instance::new(1, 0), StableContext::default());
    let mut held = Object::default();
    // Series 1 goes on only after series 2 has made the row forget answered requests.
    for (place, name) in (1..).zip([1, 2, 2, 2, 2, 2, 2, 2, 2, 1, 2]) {
        let mut write = change(Some("value"));
        write.metadata.write_id = id_of_key(place.into());
        write.attempt.series = Some(Series { name, number: NonZeroU32::new(place).unwrap() });
        let sent = row::apply(held.clone(), &write, &instance.facts(SECOND + u64::from(place), &stable)).unwrap().row;
        let merged =
            row::merge(Row::Found(held), sent.clone(), MergeSender::Any, BaseRow::Unknown, &stable, None).unwrap();
        assert!(matches!(merged, MergedRow::Replaced { is_as_sent: true, .. }), "write {place}: {merged:?}");
        held = sent;
    }
}

/// A replica that has the old row stores the new one without a proof. Two replicas with different clocks take the writes here, so
/// the receipts of a series are not in the order of its requests, and forgotten requests come again.
#[test]
fn a_write_that_claims_to_include_the_old_receipts_does() {
    let (mut random, mut claims) = (Random::new(1), 0);
    for _ in 0..20 {
        let instances = [Instance::new(1, 0), Instance::new(2, 0)];
        let (mut rows, mut now_us) = ([Object::default(), Object::default()], 1_000 * SECOND);
        for number in 1..=100_u32 {
            now_us += random.index(6) as u64 * SECOND;
            let stable = StableContext { expired_us: now_us - 30 * SECOND, ..StableContext::default() };
            let (at, mut write) = (random.index(2), change(Some("value")));
            if random.chance(200) {
                write.metadata.write_id = id_of_key(1 + random.index(number as usize) as u64);
            } else {
                write.metadata.write_id = id_of_key(number.into());
                write.attempt.series = Series::from_bits(u64::from(number) << 32 | random.index(4) as u64);
            }
            let facts = instances[at].facts(now_us + at as u64 * 20 * SECOND, &stable);
            let Ok(applied) = row::apply(rows[at].clone(), &write, &facts) else { continue };
            claims += usize::from(applied.includes_old_receipts);
            assert!(!applied.includes_old_receipts || applied.row.dominates(&rows[at]), "{rows:?}, {applied:?}");
            rows[at] = applied.row;
            if random.chance(500) {
                rows[1 - at] = received(&rows[1 - at], rows[at].clone(), &stable);
            }
        }
    }
    assert!(claims > 500, "only {claims} of 2,000 writes");
}

/// D2. A fallback removes a write once it has handed it over, so it does not recognise the retry.
#[test]
fn an_increment_that_one_fallback_applies_twice_counts_once() {
    let (fallback, stable) = (Instance::new(1, 0), StableContext::default());
    let edit = Edit::new(Action::Add(Path::new(&["n".into()]).unwrap(), 5));
    let mut increment = Change { conflict: Conflict::Merge, edit: Some(Box::new(edit)), ..change(Some("")) };
    increment.metadata.write_id = id_of_key(1);
    let attempt = |now_us, knows_after| {
        let facts = WriteFacts { knows_after, ..fallback.facts(now_us, &stable) };
        row::apply(Object::default(), &increment, &facts).unwrap().row
    };
    let (first, retry) = (attempt(SECOND, 0), attempt(3 * SECOND, 2 * SECOND));
    for (held, incoming) in [(&first, &retry), (&retry, &first)] {
        let mut merged = received(held, incoming.clone(), &stable);
        merged.render();
        assert_eq!(merged.siblings[0].value.as_deref(), Some(br#"{"n":5}"#.as_slice()));
    }
}

/// V11. The second round replaces the first on purpose, so the two are no duplicates.
#[test]
fn an_overwrite_stays_if_its_fallback_hands_the_first_round_over_before_the_second() {
    let (fallback, replica, stable) = (Instance::new(1, 0), Instance::new(2, 0), StableContext::default());
    let mut overwrite = change(Some("new"));
    overwrite.metadata.write_id = 7;
    let first = row::apply(Object::default(), &overwrite, &fallback.facts(SECOND, &stable)).unwrap();

    overwrite.context = Some(first.updated.context);
    overwrite.findings = ReadFindings { first_round: Some(first.updated.dot), ..ReadFindings::default() };
    let facts = WriteFacts { knows_after: 2 * SECOND, ..fallback.facts(3 * SECOND, &stable) };
    let second = row::apply(Object::default(), &overwrite, &facts).unwrap();

    let other = row::apply(Object::default(), &change(Some("other")), &replica.facts(SECOND, &stable)).unwrap();
    let merged = received(&received(&other.row, first.row, &stable), second.row, &stable);
    let dots = Vec::from_iter(merged.dots());
    assert_eq!(dots, [second.updated.dot, other.updated.dot]);
}

/// The previous release would take a row with a further part for one without receipts.
#[test]
fn a_fallback_stores_what_it_has_forgotten_only_from_cluster_version_11_on() {
    let stable = StableContext::default();
    let mut write = change(Some("value"));
    write.metadata.write_id = id_of_key(1);
    for (has_fallback_receipts, stored) in [(false, 0), (true, SECOND)] {
        let fallback = Instance::new(1, 0);
        let facts = WriteFacts { knows_after: SECOND, has_fallback_receipts, ..fallback.facts(2 * SECOND, &stable) };
        let envelope = row::apply(Object::default(), &write, &facts).unwrap().updated.object;
        assert_eq!(Object::decode(&envelope).unwrap().receipts().of(id_of_key(1)).unwrap().knows_after, stored);
    }
}
