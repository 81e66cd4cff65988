//! What the check for resurrections makes of writes that have replaced each other in a circle.

use std::time::Duration;

use rondo_sim::history::{Coordinated, History};
use rondo_sim::invariants::resurrection;
use rondo_storage::Key;
use rondo_storage::versions::{ActorId, CausalContext, Dot, Metadata, Object, Sibling};

/// The name of a request, the dot of one of its attempts, and the dots that this attempt has replaced.
type Attempt = (&'static str, u64, &'static [u64]);

fn dot(number: u64) -> Dot {
    Dot { actor: ActorId(number), counter: 1 }
}

fn context(numbers: &[u64]) -> CausalContext {
    numbers.iter().copied().map(dot).collect()
}

/// Whether the check objects to a read that knows all attempts and shows the dot 1, of the request `b`.
fn is_reported(attempts: &[Attempt], covered_by_second_round: &[u64]) -> bool {
    is_reported_beside(&[], attempts, covered_by_second_round)
}

/// The same if the read shows further dots.
fn is_reported_beside(shown: &[u64], attempts: &[Attempt], covered_by_second_round: &[u64]) -> bool {
    let (mut history, key) = (History::default(), Key::new("fruit", "k").expect("a valid key"));
    let (of_key, mut object) = (history.key(&key), Object::default());
    for &(label, number, replaced) in [("b", 1, &[][..])].iter().chain(attempts) {
        let (label, replaces) = (label.into(), context(replaced));
        of_key.coordinated.push(Coordinated { label, dot: dot(number), replaces, deletes: false });
        object.context.insert(dot(number));
    }
    of_key.overwritten.push(("b".into(), context(covered_by_second_round)));
    for &number in [1].iter().chain(shown) {
        object.siblings.push(Sibling { dot: dot(number), value: Some("b".into()), metadata: Metadata::default() });
    }
    resurrection::on_object(&mut history, &key, &object, Duration::ZERO);
    !history.violations.is_empty()
}

#[test]
fn a_version_may_stay_only_if_it_comes_after_a_duplicate_of_what_replaced_it() {
    let duplicates: [Attempt; 3] = [("a", 2, &[]), ("c", 3, &[2]), ("a", 4, &[1])];
    assert!(!is_reported(&duplicates, &[3]));
    assert!(is_reported(&duplicates, &[]));

    let two_pairs: [Attempt; 4] = [("a", 2, &[]), ("c", 3, &[2]), ("c", 5, &[]), ("a", 4, &[1])];
    assert!(!is_reported(&two_pairs, &[5]));
}

#[test]
fn a_circle_excuses_neither_a_second_round_nor_another_request() {
    assert!(is_reported(&[("a", 2, &[]), ("a", 4, &[1, 2])], &[2]));
    assert!(is_reported(&[("a", 2, &[]), ("f", 3, &[1]), ("a", 4, &[1, 3])], &[2]));
}

#[test]
fn a_circle_excuses_only_its_last_value() {
    let attempts: [Attempt; 4] = [("a", 2, &[]), ("c", 3, &[2]), ("a", 4, &[1]), ("concurrent", 5, &[])];
    assert!(!is_reported_beside(&[5], &attempts, &[3]));
    assert!(is_reported_beside(&[3], &attempts, &[3]));
    assert!(is_reported_beside(&[4], &attempts, &[3]));
}

#[test]
fn two_attempts_that_have_both_seen_a_version_make_no_circle() {
    assert!(is_reported(&[("a", 2, &[1]), ("a", 4, &[1])], &[2]));
}
