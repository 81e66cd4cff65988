//! Single races between writes, and between replicas that have missed some.

use rondo_storage_versions::document::{Action, DocumentError};
use serde_json::{Value, json};

use super::replicas::{Replicas, SECOND, add, patch, put, request};

/// D4.
#[test]
fn a_replica_that_has_missed_a_renewal_erases_nothing() {
    for is_renewed in [true, false] {
        let mut replicas = Replicas::after(&put(json!({"tea": 1})).lasting(10));
        replicas.write(2, &add("n", 100));
        if is_renewed {
            replicas.write(0, &request(Action::Refresh).lasting(1_000));
        }
        replicas.now_us += 20 * SECOND;
        replicas.write(2, &add("n", 1));
        assert_eq!(replicas.json(2), json!({"n": 1}));
        replicas.write(2, &put(json!({"n": 1, "egg": 6})).having(&replicas.token(2)));
        let expected = if is_renewed { json!({"tea": 1, "n": 101, "egg": 6}) } else { json!({"n": 1, "egg": 6}) };
        assert_eq!(replicas.healed(), expected);
    }
}

/// D4. The third replica may have renewed the document later than the first one has shortened its TTL.
#[test]
fn a_replica_that_has_missed_a_shorter_ttl_brings_no_increments_back() {
    for (old, is_renewed) in [(add("n", 20), false), (add("n", 20).lasting(500), false), (add("n", 20), true)] {
        let mut replicas = Replicas::after(&old);
        replicas.write(2, &add("n", 100));
        replicas.heal();
        replicas.write(0, &request(Action::Refresh).lasting(1));
        assert_eq!(replicas.json(0), json!({"n": 120}));
        if is_renewed {
            replicas.write(1, &request(Action::Refresh).lasting(1_000));
        }
        replicas.now_us += 2 * SECOND;
        replicas.write(2, &add("n", 1));
        replicas.send(0, 2);
        assert_eq!(replicas.json(2), json!({"n": 1}));
        replicas.write(2, &add("n", 1));
        for added in 2..5 {
            assert_eq!(replicas.healed(), json!({"n": added + if is_renewed { 120 } else { 0 }}));
            replicas.agree();
            replicas.write(added % 3, &add("n", 1));
        }
        replicas.heal();
        replicas.write(0, &put(json!({"n": 0})).having(&replicas.token(0)));
        replicas.write(2, &add("n", 7));
        assert_eq!(replicas.healed(), json!({"n": 7}));
    }
}

/// D4.
#[test]
fn a_key_that_a_stale_replica_makes_anew_inherits_nothing() {
    for end in [request(Action::Delete), request(Action::Refresh).lasting(1)] {
        let mut old = put(json!({"guest": true})).lasting(10);
        old.metadata.user.push(("by".into(), "ann".into()));
        let mut replicas = Replicas::after(&old);
        replicas.write(0, &add("n", 100));
        replicas.heal();
        replicas.write(0, &end);
        replicas.now_us += 2 * SECOND;
        replicas.write(2, &add("n", 1));
        replicas.now_us += 20 * SECOND;
        assert_eq!(replicas.healed(), json!({"n": 1}));
        assert!(replicas.copies[0].siblings[0].metadata.user.is_empty());
    }
}

/// D4.
#[test]
fn ended_lives_are_bounded_and_go_by_agreement() {
    let mut replicas = Replicas::new();
    let window = |replicas: &mut Replicas| {
        replicas.now_us += 2 * SECOND;
        replicas.write(1, &add("n", 1).lasting(1));
        assert_eq!(replicas.json(1), json!({"n": 1}));
        replicas.copies[1].dots().count()
    };
    let sizes = Vec::from_iter((0..60).map(|_| window(&mut replicas)));
    assert_eq!(sizes[30], sizes[59]);
    replicas.agree();
    assert_eq!(window(&mut replicas), sizes[1]);
}

/// V11.
#[test]
fn two_writes_in_opposite_orders_leave_one() {
    let puts = [put(json!({"a": 1})), put(json!({"b": 2}))];
    for ([one, other], second) in [(puts, json!({"b": 2})), ([1, 2].map(|a| patch(json!({"a": a}))), json!({"a": 2}))] {
        let (mut replicas, one, other) = (Replicas::new(), one.keyed(1), other.keyed(2));
        for (at, write) in [(0, &one), (1, &other), (0, &other), (1, &one)] {
            replicas.write(at, write);
        }
        assert!([json!({"a": 1}), second].contains(&replicas.healed()), "{}", replicas.json(0));
        assert_eq!(replicas.copies[0].conflicts().count(), 0);
    }
}

/// D2.
#[test]
fn an_increment_counts_once_across_an_upgrade_and_after_its_receipts() {
    for versions in [[false, false], [false, true], [true, true]] {
        let mut replicas = Replicas::new();
        for (at, is_exact) in (1..).zip(versions) {
            replicas.is_exact = is_exact;
            replicas.write(at, &add("n", 100).keyed(1));
        }
        replicas.is_exact = true;
        for turn in 0..6 {
            assert_eq!(replicas.healed(), json!({"n": 100 + turn}));
            replicas.now_us += 400 * SECOND;
            replicas.agree();
            replicas.write(turn % 3, &add("n", 1));
        }
        assert_eq!(replicas.copies[0].receipts().iter().count(), 0);
    }
}

/// D2.
#[test]
fn crashes_do_not_grow_a_counter() {
    let mut replicas = Replicas::new();
    for _ in 0..30 {
        for at in 0..3 {
            replicas.write(at, &add("n", 1));
            replicas.crash(at);
        }
        replicas.agree();
        assert!(replicas.copies[0].dots().count() < 24);
    }
    assert_eq!(replicas.healed(), json!({"n": 90}));
}

/// D3. From 256 values on, a hash stands for a group.
#[test]
fn another_spelling_is_no_change() {
    let same = [
        ["9.90", "9.9"],
        ["10.0", "10"],
        ["1E3", "1000"],
        ["-0.0", "0"],
        ["0.00012", "1.2e-4"],
        ["1e400", "10e+399"],
        [r#""\u00e9\/""#, r#""é/""#],
        [r#""\uD800\u0041""#, r#""\ud800A""#],
        [r#"[1.50,{"b":2.0,"a":1}]"#, r#"[1.5, {"a":1,"b":2}]"#],
    ];
    let different =
        [["10", "100"], ["0.1", "0.01"], ["1.5", "-1.5"], [r#""1.0""#, r#""1""#], [r#"["\"1.0"]"#, r#"["\"1"]"#]];
    for (others, pairs, is_same) in [(0, &same[..], true), (600, &same[..], true), (0, &different[..], false)] {
        let others = String::from_iter((0..others).map(|name| format!(r#""{name}":0,"#)));
        for [stored, sent] in pairs {
            let mut replicas = Replicas::after(&put(format!(r#"{{{others}"v":{stored},"note":1}}"#)));
            let copy = &replicas.copies[0];
            let token = (copy.context.clone(), copy.seen_fields(&copy.context));
            replicas.write(0, &patch(json!({"v": null})));
            replicas.write(0, &put(format!(r#"{{{others}"v":{sent},"note":2}}"#)).having(&token));
            assert_eq!(replicas.json(0)["v"].is_null(), is_same, "{stored} and {sent}");
        }
    }
}

/// D3.
#[test]
fn a_large_document_is_merged_exactly_or_not_at_all() {
    let members = |value| Value::from_iter((0..1_000).map(|name| (format!("f{name}"), value)));
    let mut replicas = Replicas::after(&put(members(0)));
    let token = replicas.token(0);
    replicas.write(0, &patch(json!({"f1": null, "f2": 7})));
    assert_eq!(replicas.try_write(0, &put(members(1)).having(&token)), Err(DocumentError::ContextTooOld));
    let with =
        |change: Value| Value::from_iter([members(1), change].iter().flat_map(|it| it.as_object().unwrap().clone()));
    replicas.write(0, &put(with(json!({"f1": 0, "f2": 0, "new": 1}))).having(&token));
    let mut expected = with(json!({"f2": 7, "new": 1}));
    expected.as_object_mut().unwrap().remove("f1");
    assert_eq!(replicas.json(0), expected);
}

/// D3.
#[test]
fn a_context_without_hashes_is_refused_only_where_it_would_take_a_guess() {
    for (change, is_exact) in [(json!({"c": 1}), true), (json!({"a": 2}), false), (json!({"a": null}), false)] {
        let mut replicas = Replicas::new();
        let token = replicas.write(0, &patch(json!({"a": 1})));
        replicas.write(0, &patch(change));
        assert_eq!(replicas.try_write(0, &put(json!({"a": 1, "b": 1})).having(&token)).is_ok(), is_exact);
    }
}

/// D3 and D5.
#[test]
fn a_put_brings_back_only_the_removed_objects_that_it_changes() {
    let cart = |count| json!({"tea": {"count": count, "price": 3}, "jam": {"count": 1}});
    let only_tea = json!({"tea": cart(2)["tea"]});
    let cases = [
        (request(Action::Delete), 2, cart(2)),
        (request(Action::Delete), 1, Value::Null),
        (patch(json!({"tea": null, "jam": null})), 2, only_tea.clone()),
        (put(json!({"tea": cart(1)["tea"]})), 2, only_tea),
        (patch(json!({"tea": {"price": null}, "jam": null})), 2, json!({"tea": {"count": 2}})),
    ];
    for (removal, count, expected) in cases {
        let mut replicas = Replicas::after(&put(cart(1)));
        let token = replicas.token(0);
        replicas.write(0, &removal);
        replicas.write(0, &put(cart(count)).having(&token));
        assert_eq!(replicas.healed(), expected);
    }
}

/// V6.
#[test]
fn an_answer_does_not_cover_what_an_unseen_field_has_replaced() {
    let mut replicas = Replicas::after(&patch(json!({"x": "a"})));
    replicas.write(0, &patch(json!({"x": "b"})));
    let answer = replicas.write(0, &patch(json!({"y": "c"})).having(&Default::default()));
    replicas.write(1, &request(Action::Delete).having(&answer));
    assert_eq!([replicas.json(1), replicas.healed()], [json!({"x": "a"}), json!({"x": "b"})]);
}

/// D2.
#[test]
fn a_delete_that_cannot_take_the_increments_it_has_seen_is_refused() {
    let mut replicas = Replicas::after(&add("n", 1));
    replicas.write(1, &add("n", 1));
    replicas.heal();
    let in_the_middle = replicas.write(0, &add("n", 10).having(&Default::default()));
    replicas.write(0, &add("n", 100));
    let written = replicas.write(2, &add("n", 1_000));
    replicas.send(2, 1);
    replicas.write(1, &patch(json!({"n": null})));
    for token in [in_the_middle, written, replicas.token(2), replicas.token(1)] {
        assert_eq!(replicas.try_write(0, &request(Action::Delete).having(&token)), Err(DocumentError::ContextTooOld));
    }
}

/// D5.
#[test]
fn an_object_stays_whole_if_the_winner_of_its_conflict_is_deleted() {
    let (mut replicas, loser) = (Replicas::new(), json!({"count": 1, "price": 3}));
    replicas.write(1, &put(&loser));
    replicas.write(0, &put(json!({"price": 4})));
    replicas.send(0, 1);
    replicas.write(1, &put(replicas.json(1)).having(&replicas.token(1)));
    assert_eq!((replicas.json(1), replicas.copies[1].conflicts().count()), (json!({"count": 1, "price": 4}), 0));
    replicas.write(0, &request(Action::Delete));
    assert_eq!(replicas.healed(), loser);
}

/// D1 and D5.
#[test]
fn a_removal_that_leaves_a_saved_object_whole_still_takes_its_concurrent_version() {
    let mut replicas = Replicas::after(&put(json!({"line": {"count": 1, "price": 3}})));
    let saver = replicas.token(0);
    replicas.write(0, &patch(json!({"line": "rival"})).having(&Default::default()));
    let remover = replicas.token(0);
    replicas.write(0, &put(json!({"line": {"count": 2, "price": 3}})).having(&saver));
    replicas.write(0, &patch(json!({"line": null})).having(&remover));
    assert_eq!(
        (replicas.json(0), replicas.copies[0].conflicts().count()),
        (json!({"line": {"count": 2, "price": 3}}), 0)
    );
}

/// D4 and D5.
#[test]
fn a_renewed_document_stays_whole_if_a_stale_replica_makes_and_deletes_another() {
    let mut replicas = Replicas::after(&put(json!({"count": 1, "price": 3})).lasting(10));
    replicas.write(0, &request(Action::Refresh).lasting(1_000));
    replicas.now_us += 20 * SECOND;
    replicas.write(2, &patch(json!({"price": 4})));
    replicas.write(2, &request(Action::Delete).having(&replicas.token(2)));
    assert_eq!(replicas.healed(), json!({"count": 1, "price": 3}));
}

/// D2 and D4.
#[test]
fn a_put_after_an_expiry_does_not_store_the_total_of_an_absent_replica_again() {
    let mut replicas = Replicas::after(&put(json!({"a": 1})).lasting(10));
    replicas.write(0, &add("n", 100).lasting(1_000));
    replicas.now_us += 20 * SECOND;
    let save = put(json!({"a": "new", "n": 100})).having(&replicas.token(0));
    assert_eq!(replicas.try_write(2, &save), Err(DocumentError::ContextTooOld));
}

#[test]
fn a_save_brings_back_no_member_of_what_has_survived_a_delete() {
    for survivor in [add("n", 5), patch(json!({"n": 5}))] {
        let mut replicas = Replicas::after(&put(json!({"a": 1})));
        let old = replicas.token(0);
        replicas.write(0, &survivor);
        replicas.write(0, &request(Action::Delete).having(&old));
        assert_eq!(replicas.healed(), json!({"n": 5}));
        let save = put(json!({"n": 5, "m": 1})).having(&replicas.token(0));
        replicas.write(0, &patch(json!({"n": null})));
        assert_eq!(replicas.try_write(0, &save), Err(DocumentError::ContextTooOld));
        assert_eq!(replicas.json(0), json!({}));
        replicas.write(1, &request(Action::Delete));
        replicas.write(1, &save);
        assert_eq!(replicas.json(1), json!({"n": 5, "m": 1}));
    }
}

/// D5. The head that release 0.2 wrote claims all later writes, but they are no part of its life.
#[test]
fn a_reader_has_seen_the_removals_after_an_expired_life_of_an_earlier_release() {
    let mut replicas = Replicas::new();
    replicas.is_exact = false;
    replicas.write(0, &put(json!({"tea": 1})).lasting(10));
    (replicas.is_exact, replicas.now_us) = (true, replicas.now_us + 20 * SECOND);
    replicas.write(0, &patch(json!({"jam": 1})));
    replicas.write(0, &request(Action::Delete).having(&replicas.token(0)));
    let (actor, head) = replicas.copies[0].context.actors().next().unwrap();
    replicas.write(0, &patch(json!({"egg": 1})));
    assert!(replicas.token(0).0.contains(super::Dot { actor, counter: head - 1 }));
}

/// D3. While the key has an expired life, a reader's context has only the present one.
#[test]
fn a_removal_before_the_present_life_brings_no_field_back() {
    for is_in_the_expired_life in [true, false] {
        let mut replicas = Replicas::after(&put(json!({"line": {"old": 1}, "tea": 1})).lasting(10));
        if is_in_the_expired_life {
            replicas.write(0, &patch(json!({"line": null})));
        }
        replicas.now_us += 20 * SECOND;
        if !is_in_the_expired_life {
            replicas.write(0, &patch(json!({"jam": 1})));
            replicas.write(0, &request(Action::Delete).having(&replicas.token(0)));
        }
        replicas.write(0, &patch(json!({"line": {"a": 1, "b": 2}})));
        let read = replicas.token(0);
        replicas.write(0, &patch(json!({"line": {"b": null}})));
        replicas.write(0, &put(json!({"line": {"a": 1, "b": 2, "c": 3}})).having(&read));
        assert_eq!(replicas.healed(), json!({"line": {"a": 1, "c": 3}}), "{is_in_the_expired_life}");
    }
}

/// D5.
#[test]
fn the_fields_of_an_expired_life_make_no_object_whole() {
    let cart = |count: u8| json!({"line": {"count": count, "price": 5}});
    for (removal, without) in [(request(Action::Delete), json!(null)), (patch(json!({"line": null})), json!({}))] {
        for (at, expected) in [(0, cart(3)), (1, without)] {
            let mut replicas = Replicas::after(&put(cart(1)).lasting(10));
            replicas.now_us += 20 * SECOND;
            replicas.write(0, &patch(cart(2)));
            replicas.heal();
            let read = replicas.token(0);
            replicas.write(0, &put(cart(3)).having(&read));
            replicas.write(at, &removal.clone().having(&read));
            assert_eq!(replicas.healed(), expected, "{removal:?} at {at}");
        }
    }
}
