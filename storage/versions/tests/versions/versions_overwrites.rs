//! Plain overwrites that race each other (V8), and new TTLs (V9).

use rondo_ring::Random;
use rondo_storage_versions::{ActorId, CausalContext, Conflict, Dot, Metadata, Object, Sibling};

fn dot(actor: u64, counter: u64) -> Dot {
    Dot { actor: ActorId(actor), counter }
}

fn written(mut object: Object, seen: &CausalContext, dot: Dot, value: Option<&'static str>) -> Object {
    let metadata = Metadata { modified_us: dot.counter, expires_us: 100, ..Metadata::default() };
    object.update(seen, Sibling { dot, value: value.map(Into::into), metadata });
    object
}

fn first(actor: u64, at_us: u64, is_overwrite: bool) -> Object {
    let mut object = written(Object::default(), &CausalContext::default(), dot(actor, at_us), Some("v"));
    object.siblings[0].metadata.is_overwrite = is_overwrite;
    object
}

fn renewed(mut object: Object, renewal: Dot, expires_us: u64) -> Object {
    object.renew(object.siblings[0].dot, (0, renewal), renewal.counter, expires_us).unwrap();
    object
}

fn merged(one: &Object, other: &Object) -> Object {
    let mut merged = Object::decode(&one.encode()).unwrap();
    merged.merge(other.clone());
    merged
}

/// The actors of the versions that a reader gets.
fn shown(object: &Object, now_us: u64) -> Vec<u64> {
    object.shown(now_us, Conflict::Siblings).map(|version| version.dot.actor.0).collect()
}

#[test]
fn only_overwrites_that_race_each_other_are_hidden() {
    let raced = merged(&first(1, 20, true), &first(2, 10, true));
    assert_eq!([shown(&raced, 0), shown(&raced.clone().summary(), 0)], [[1], [1]]);
    assert_eq!(shown(&merged(&merged(&raced, &first(3, 5, false)), &first(4, 30, false)), 0), [1, 3, 4]);
    assert_eq!(shown(&merged(&raced, &first(3, 6_000_000, true)), 0), [1, 3]);
}

/// V17
#[test]
fn a_restored_version_yields_only_to_the_writes_that_race_it() {
    const RESTORED_US: u64 = 10_000_000;
    let mut restored = first(9, RESTORED_US, false);
    restored.siblings[0].metadata.is_restored = true;
    let deleted = |at_us| {
        let mut object = written(Object::default(), &CausalContext::default(), dot(1, at_us), None);
        object.siblings[0].metadata.expires_us = 0;
        object
    };
    let (before, after, long_before) = (RESTORED_US - 10, RESTORED_US + 10, 10);
    for (concurrent, with_siblings, with_lww) in [
        (first(1, before, true), &[1][..], &[1][..]),
        (first(1, after, true), &[1], &[1]),
        (first(1, before, false), &[1, 9], &[1]),
        (deleted(before), &[], &[]),
        (deleted(after), &[], &[]),
        (deleted(long_before), &[9], &[9]),
    ] {
        for raced in [merged(&restored, &concurrent), merged(&concurrent, &restored).summary()] {
            assert_eq!(shown(&raced, 0), with_siblings, "{concurrent:?}");
            assert_eq!(
                Vec::from_iter(raced.shown(0, Conflict::Lww).map(|it| it.dot.actor.0)),
                with_lww,
                "{concurrent:?}"
            );
        }
    }
}

#[test]
fn a_local_overwrite_hides_only_those_of_its_site() {
    let local = |actor, site| {
        let mut object = first(actor, actor, true);
        object.siblings[0].metadata.site = Some(Metadata::mark_of(site));
        object
    };
    let all = [local(1, "eu"), first(2, 2, true), local(3, "eu"), local(4, "us"), first(5, 5, true)];
    let raced = all.iter().fold(Object::default(), |raced, one| merged(&raced, one));
    assert_eq!([shown(&raced, 0), shown(&raced.summary(), 0)], [[3, 4, 5]; 2]);
}

#[test]
fn an_overwrite_that_has_expired_reveals_nothing() {
    let mut raced = merged(&first(1, 20, true), &renewed(first(2, 10, true), dot(2, 30), 900));
    assert!(shown(&raced, 100).is_empty() && raced.drop_expired(100) && shown(&raced, 100).is_empty());
}

#[test]
fn a_new_ttl_conflicts_with_no_write_and_outlives_no_delete() {
    let session = first(1, 10, false);
    let longer = renewed(session.clone(), dot(2, 50), 900);
    assert_eq!(longer.etag(500, Conflict::Siblings), session.etag(0, Conflict::Siblings));
    for (value, left) in [(Some("saved"), &[3][..]), (None, &[])] {
        for held in [&session, &longer] {
            let write = written(held.clone(), &session.context, dot(3, 20), value);
            assert_eq!(shown(&merged(&longer, &write), 0), left);
        }
    }
}

/// V1 and V5.
#[test]
fn ttls_merge_in_any_order() {
    let (mut random, mut replicas) = (Random::new(1), [(); 3].map(|()| first(9, 1, true)));
    for time in 2..1_000 {
        let (at, other) = (random.index(3), random.index(3));
        // Clocks differ, so two replicas can renew at the same time.
        let (renewal, now_us) = ((0, dot(at as u64 + 1, time)), time / 8);
        match random.below(3) {
            0 => replicas[at] = merged(&replicas[at], &replicas[other]),
            1 => drop(replicas[at].drop_expired(random.below(100))),
            _ if replicas[at].has_value() => {
                replicas[at].renew(dot(9, 1), renewal, now_us, 1 + random.below(400)).unwrap();
            }
            _ => replicas[at] = merged(&replicas[at], &renewed(first(9, 1, true), dot(4, time), 400)),
        }
        let [a, b, c] = &replicas;
        let all = merged(&merged(a, b), c);
        assert_eq!(all.encode(), merged(&merged(c, a), &merged(b, c)).encode());
        assert!(all.dominates(a) && a.dominates(&all) == (*a == all));
    }
}
