//! Checks the laws V1 to V6 with random histories of three replicas: old contexts, blind writes, deletes, requests
//! coordinated twice, and replicas that lose writes.

mod world;

use bytes::Bytes;
use proptest::prelude::*;
use rondo_storage_versions::{ActorId, CausalContext, Dot, Metadata, Object, Sibling};
use world::{Answer, Dots, Replica, World, steps};

fn run(steps: &[world::Step]) -> World {
    let mut world = World::new();
    steps.iter().for_each(|step| world.step(step));
    world
}

fn merged(a: &Object, b: &Object) -> Object {
    let mut object = a.clone();
    object.merge(b.clone());
    object
}

/// The dots in the history that the context covers.
fn covered(world: &World, context: &CausalContext) -> Dots {
    world.history.keys().filter(|dot| context.contains(**dot)).copied().collect()
}

/// V3: a version that a replica has seen and no longer has was a tombstone, or the client of some write had read it or
/// a duplicate of it.
fn check_nothing_falsely_replaced(world: &World, replica: &Replica) {
    let gone = replica.model.seen.iter().filter(|dot| !replica.model.siblings.contains_key(dot));
    for dot in gone.filter(|dot| !world.history[dot].tombstone) {
        let shown = world.history.values().any(|write| write.shown.iter().any(|seen| world.is_duplicate(seen, dot)));
        assert!(shown, "{dot:?} was replaced, but no client had read it");
    }
}

/// V4: no version is a sibling of one that its client had read.
fn check_no_false_sibling(world: &World, replica: &Replica) {
    for dot in replica.object.dots() {
        let shown = &world.history[&dot].shown;
        assert!(
            replica.object.dots().all(|other| !shown.contains(&other)),
            "{dot:?} is a sibling of a version that it replaced"
        );
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 400, ..ProptestConfig::default() })]

    /// Checks V2, V3 and V4 after every step of a history.
    #[test]
    fn objects_are_what_the_model_says(steps in steps()) {
        let mut world = World::new();
        for step in &steps {
            world.step(step);
            for replica in &world.replicas {
                prop_assert_eq!(replica.object.dots().collect::<Vec<_>>(), replica.model.visible());
                prop_assert_eq!(covered(&world, &replica.object.context), replica.model.seen.clone());
                check_nothing_falsely_replaced(&world, replica);
                check_no_false_sibling(&world, replica);
            }
        }
    }

    /// V6: the context in a response covers what the client had seen and its own write, and no other sibling.
    #[test]
    fn answers_cover_what_was_seen_and_nothing_else(steps in steps()) {
        let world = run(&steps);
        for Answer { context, covered: exactly, shown } in &world.answers {
            prop_assert_eq!(&covered(&world, context), exactly);
            prop_assert!(shown.is_subset(exactly));
        }
    }

    /// Checks V1 and V5 on states from the middle of histories, some older than others. Each replica drops expired
    /// values at a time of its own.
    #[test]
    fn merge_is_commutative_associative_and_idempotent(
        steps in steps(),
        picks in any::<[prop::sample::Index; 3]>(),
        times in [0..4_u64, 0..4, 0..4],
    ) {
        let world = run(&steps);
        let state = |which: usize| {
            let earlier = &world.replicas[which].earlier;
            let mut object = earlier[picks[which].index(earlier.len())].0.clone();
            object.drop_expired(times[which]);
            object
        };
        let (a, b, c) = (&state(0), &state(1), &state(2));
        prop_assert_eq!(merged(a, a).encode(), a.encode());
        prop_assert_eq!(merged(a, b).encode(), merged(b, a).encode());
        prop_assert_eq!(merged(&merged(a, b), c).encode(), merged(a, &merged(b, c)).encode());
        prop_assert_eq!(merged(&merged(a, b), a).encode(), merged(a, b).encode());
        prop_assert!(merged(a, b).dominates(a) && merged(a, b).dominates(b));
        prop_assert_eq!(a.dominates(b), merged(a, b) == *a);
    }

    /// V5: equal states have equal bytes, whatever the order of the writes, and the bytes decode to the same state.
    #[test]
    fn equal_states_are_equal_bytes(steps in steps()) {
        let world = run(&steps);
        let objects = || world.replicas.iter().map(|replica| &replica.object);
        let forwards = objects().fold(Object::default(), |sum, next| merged(&sum, next));
        let backwards = objects().rev().fold(Object::default(), |sum, next| merged(&sum, next));
        prop_assert_eq!(&forwards, &backwards);
        prop_assert_eq!(forwards.encode(), backwards.encode());
        for object in objects() {
            let bytes = object.encode();
            prop_assert_eq!(&Object::decode(&bytes).unwrap(), object);
            let same_bytes = bytes == forwards.encode();
            prop_assert_eq!(Object::digest(&bytes) == Object::digest(&forwards.encode()), same_bytes);
            prop_assert_eq!(object == &forwards, same_bytes);
        }
    }
}

fn write(object: &mut Object, seen: &CausalContext, dot: Dot) -> CausalContext {
    object.update(seen, Sibling { dot, value: Some(Bytes::from_static(b"v")), metadata: Metadata::default() });
    object.answer_context(seen, dot)
}

fn dot(actor: u64, counter: u64) -> Dot {
    Dot { actor: ActorId(actor), counter }
}

/// Two clients that never see each other's last write leave two siblings, however many writes they make. With plain
/// version vectors each write would leave one.
#[test]
fn interleaved_clients_one_behind_leave_two_siblings() {
    let mut object = Object::default();
    let mut contexts = [CausalContext::default(), CausalContext::default()];
    for round in 1..=1_000u64 {
        let client = (round % 2) as usize;
        contexts[client] = write(&mut object, &contexts[client], dot(1, round * 10));
        assert!(object.siblings.len() <= 2, "{} siblings after {round} writes", object.siblings.len());
        assert!(contexts[client].len() <= 65, "the context grows without a limit");
        let mut of_other = (1..round).rev().step_by(2).map(|round| dot(1, round * 10));
        assert!(!of_other.any(|dot| contexts[client].contains(dot)), "V6: it covers a write of the other client");
    }
    assert_eq!((object.siblings.len(), object.context.len()), (2, 1));
}

/// There are at most as many siblings as concurrent writers, even with several coordinators.
#[test]
fn siblings_never_outnumber_the_concurrent_writers() {
    let mut replicas = [Object::default(), Object::default(), Object::default()];
    let mut contexts = vec![CausalContext::default(); 5];
    for round in 1..=500usize {
        let (client, at) = (round * 7 % 5, round * 11 % 3);
        contexts[client] = write(&mut replicas[at], &contexts[client], dot(at as u64, round as u64));
        let object = replicas[at].clone();
        replicas.iter_mut().for_each(|replica| replica.merge(object.clone()));
        assert!(replicas[at].siblings.len() <= 5);
    }
    assert_eq!(replicas[0].siblings.len(), 5);
}

/// The token of a client that only writes, next to a sibling that it has never seen, keeps its size.
#[test]
fn a_client_that_never_reads_has_a_context_that_does_not_grow() {
    let mut object = Object::default();
    write(&mut object, &CausalContext::default(), dot(1, 10));
    let mut context = CausalContext::default();
    for counter in 11..2_000 {
        context = write(&mut object, &context, dot(1, counter));
    }
    assert_eq!(object.siblings.len(), 2);
    assert_eq!(context.len(), 1, "one range above the unseen sibling");
    assert!(!context.contains(dot(1, 10)) && !context.contains(dot(1, 9)) && context.contains(dot(1, 1_999)));
}

/// A request coordinated twice is shown once, with its latest dot. A client that has seen it with the other dot
/// replaces it too.
#[test]
fn a_request_coordinated_twice_is_one_version() {
    let forwarded = |dot| Sibling {
        dot,
        value: Some(Bytes::from_static(b"v")),
        metadata: Metadata { write_id: 9, ..Metadata::default() },
    };
    let nothing = CausalContext::default();
    let (mut a, mut b) = (Object::default(), Object::default());
    a.update(&nothing, forwarded(dot(1, 20)));
    b.update(&nothing, forwarded(dot(2, 10)));
    let seen_at_b = b.context.clone();
    b.merge(a.clone());
    a.merge(b.clone());
    assert_eq!(a, b);
    assert_eq!(a.dots().collect::<Vec<_>>(), [dot(1, 20)]);
    assert!(a.context.contains(dot(2, 10)));

    write(&mut a, &seen_at_b, dot(1, 30));
    assert_eq!(a.dots().collect::<Vec<_>>(), [dot(1, 30)]);
    b.merge(a.clone());
    assert_eq!(a, b);
}

/// Concurrent deletes do not pile up: any later write of the replica replaces a tombstone.
#[test]
fn tombstones_do_not_pile_up() {
    let mut object = Object::default();
    let mut counter = 0;
    for _ in 0..100 {
        counter += 2;
        let seen = write(&mut object, &CausalContext::default(), dot(1, counter));
        let tombstone = Sibling { dot: dot(1, counter + 1), value: None, metadata: Metadata::default() };
        object.update(&seen, tombstone);
        assert_eq!(object.siblings.len(), 1);
        assert_eq!(object.live(0).count(), 0);
    }
}

#[test]
fn expired_siblings_are_not_live() {
    let mut object = Object::default();
    let metadata = Metadata { expires_us: 100, ..Metadata::default() };
    object.update(&CausalContext::default(), Sibling { dot: dot(1, 1), value: Some(Bytes::new()), metadata });
    assert_eq!((object.live(99).count(), object.live(100).count()), (1, 0));
    assert_eq!(object.dots().count(), 1);
}

#[test]
fn instances_that_write_no_more_are_forgotten_unless_they_have_a_version() {
    let mut object = Object::default();
    for actor in 1..=5 {
        let seen = if actor == 5 { CausalContext::default() } else { object.context.clone() };
        write(&mut object, &seen, dot(actor, 10 * actor));
    }
    assert_eq!(object.dots().collect::<Vec<_>>(), [dot(4, 40), dot(5, 50)]);
    let known: CausalContext = {
        let mut known = CausalContext::default();
        [dot(1, 10), dot(2, 19), dot(4, 40)].into_iter().for_each(|dot| known.insert_range(0, dot));
        known
    };
    let gone: Vec<ActorId> = (1..=4).map(ActorId).collect();
    assert!(object.forget_actors(&gone, &known, &Object::default()));
    let left: Vec<u64> = object.context.actors().map(|(actor, _)| actor.0).collect();
    assert_eq!(left, [2, 3, 4, 5], "the writes of 2 and 3 are not all known, and 4 has a version");
    assert!(!object.forget_actors(&gone, &known, &Object::default()));
    assert_eq!(Object::decode(&object.encode()).unwrap(), object);
}

#[test]
fn a_version_that_a_replica_has_seen_and_not_kept_is_dropped() {
    let (mut late, mut held) = (Object::default(), Object::default());
    write(&mut late, &CausalContext::default(), dot(1, 10));
    write(&mut late, &CausalContext::default(), dot(2, 20));
    write(&mut held, &CausalContext::default(), dot(2, 20));
    let mut known = CausalContext::default();
    [dot(1, 10), dot(2, 20)].into_iter().for_each(|dot| known.insert_range(0, dot));
    assert!(late.drop_replaced(&known, &held) && !late.drop_replaced(&known, &held));
    assert_eq!(late.dots().collect::<Vec<_>>(), [dot(2, 20)]);
    assert!(late.drop_replaced(&known, &Object::default()));
    assert_eq!(late.dots().count(), 0);
}

/// A delete covers a value that another replica kept beside it. A third replica may still have what that value had
/// replaced.
#[test]
fn what_a_concurrent_value_had_replaced_stays_gone() {
    let mut object = Object::default();
    write(&mut object, &CausalContext::default(), dot(1, 10));
    let late = object.clone();
    let seen = object.context.clone();
    write(&mut object, &seen, dot(1, 11));
    let mut deleted = Object::default();
    deleted.update(&CausalContext::default(), Sibling { dot: dot(2, 20), value: None, metadata: Metadata::default() });
    object.merge(deleted.clone());
    deleted.cover(&object.unseen_by_write(&deleted).unwrap().dots);
    deleted.merge(late);
    assert_eq!(deleted.dots().collect::<Vec<_>>(), [dot(2, 20)]);
}
