//! Replicas that disagree on whether a document has expired.

use rondo_storage_versions::CausalContext;
use rondo_storage_versions::document::{Action, DocumentError};
use serde_json::json;

use super::replicas::{Replicas, SECOND, Token, add, patch, put, request};

/// D5.
#[test]
fn a_removal_at_a_replica_that_has_missed_a_renewal_tears_no_object() {
    let cart = |count: u8| json!({"line": {"count": count, "price": 5}});
    for removal in [request(Action::Delete), patch(json!({"line": null}))] {
        for has_later_life in [false, true] {
            let mut replicas = Replicas::after(&put(cart(1)));
            let read = replicas.token(0);
            replicas.write(0, &put(cart(2)).having(&read).lasting(10));
            replicas.heal();
            replicas.write(0, &request(Action::Refresh).lasting(1_000));
            replicas.now_us += 20 * SECOND;
            if has_later_life {
                replicas.write(2, &patch(json!({"tea": 1})));
            }
            replicas.write(2, &removal.clone().having(&read));
            assert_eq!(replicas.healed()["line"], cart(2)["line"], "{removal:?}, {has_later_life}");
        }
    }
}

/// D5.
#[test]
fn a_document_that_outlasts_a_concurrent_ttl_has_the_writes_of_both_sides() {
    let mut replicas = Replicas::after(&put(json!({"count": 1, "price": 5})));
    replicas.write(2, &request(Action::Refresh).lasting(1_000));
    replicas.write(0, &patch(json!({"price": 6})).lasting(2));
    replicas.now_us += 3 * SECOND;
    replicas.write(2, &patch(json!({"tea": 1})));
    for at in 0..3 {
        assert_eq!(replicas.healed(), json!({"count": 1, "price": 6, "tea": 1}));
        replicas.agree();
        replicas.write(at, &patch(json!({"tea": 1})));
    }
}

/// D4. A read without a majority leaves the expired document out of its context.
#[test]
fn a_client_that_was_told_of_the_expiry_begins_anew_at_a_slower_clock() {
    for write in [put(json!({"price": 6})), patch(json!({"price": 6}))] {
        for (is_renewed, expected) in [(false, json!({"price": 6})), (true, json!({"price": 6, "tea": 1}))] {
            let mut replicas = Replicas::new();
            replicas.write(1, &put(json!({"price": 5, "tea": 1})).lasting(10));
            replicas.now_us += 10 * SECOND + SECOND / 2;
            let told = (CausalContext::default(), replicas.token(1).1);
            replicas.now_us -= SECOND;
            if is_renewed {
                replicas.write(1, &request(Action::Refresh).lasting(1));
            }
            replicas.write(1, &write.clone().having(&told).lasting(1_000));
            assert_eq!(replicas.healed(), expected);
            assert_eq!(replicas.copies[0].conflicts().count(), usize::from(is_renewed));
        }
    }
}

/// Lets the first replica renew the document unnoticed, and a client with this context meet the third one after the old expiry.
/// Returns the context of that answer, once the replicas have exchanged their data.
fn meet_a_new_life(replicas: &mut Replicas, earlier: &Token, makes_it: bool) -> Token {
    replicas.heal();
    replicas.write(0, &request(Action::Refresh).lasting(1_000));
    replicas.now_us += 20 * SECOND;
    let anew = patch(json!({"new": true}));
    let written = replicas.write(2, &if makes_it { anew.having(earlier) } else { anew });
    assert_eq!(replicas.json(2), json!({"new": true}));
    let token = if makes_it { written } else { replicas.token_after(2, Some(earlier)) };
    replicas.heal();
    token
}

/// D1.
#[test]
fn a_context_keeps_what_its_client_has_seen_before_the_document_was_made_anew() {
    let removals = [
        (patch(json!({"seen": null, "unseen": null})), json!({"new": true, "unseen": 2})),
        (request(Action::Delete), json!({"unseen": 2})),
    ];
    for (removal, expected) in removals {
        for makes_it in [false, true] {
            let mut replicas = Replicas::after(&put(json!({"seen": 1})).lasting(10));
            let earlier = replicas.token(0);
            replicas.write(1, &patch(json!({"unseen": 2})));
            let token = meet_a_new_life(&mut replicas, &earlier, makes_it);
            replicas.write(1, &removal.clone().having(&token));
            assert_eq!(replicas.healed(), expected, "{removal:?}, {makes_it}");
        }
    }
}

/// D2. The context has no totals of the earlier life.
#[test]
fn a_counter_from_before_the_document_was_made_anew_is_reset_exactly_or_not_at_all() {
    for (has_grown, makes_it) in [(false, false), (false, true), (true, false), (true, true)] {
        let mut replicas = Replicas::after(&add("views", 10).lasting(10));
        let earlier = replicas.token(0);
        if has_grown {
            replicas.write(0, &add("views", 1));
        }
        let token = meet_a_new_life(&mut replicas, &earlier, makes_it);
        let refusal = replicas.try_write(1, &patch(json!({"views": 0})).having(&token)).err();
        let expected = if has_grown { (Some(DocumentError::ContextTooOld), json!(11)) } else { (None, json!(0)) };
        assert_eq!((refusal, replicas.healed()["views"].take()), expected, "{has_grown}, {makes_it}");
    }
}

#[test]
fn a_counter_that_the_client_has_never_seen_makes_no_replica_refuse_its_write() {
    let writes =
        [(patch(json!({"stock": 5})), json!({"stock": 5, "late": true})), (request(Action::Delete), json!(null))];
    for (write, expected) in writes {
        let mut replicas = Replicas::after(&add("views", 10).lasting(10));
        replicas.now_us += 20 * SECOND;
        replicas.write(2, &patch(json!({"stock": 1})));
        replicas.heal();
        replicas.write(2, &patch(json!({"late": true})));
        let token = replicas.token(2);
        replicas.write(1, &write.clone().having(&token));
        assert_eq!(replicas.healed(), expected, "{write:?}");
    }
}

/// D5. The client has never had the old fields in the document that it has edited.
#[test]
fn a_put_of_a_document_that_was_made_anew_leaves_the_old_one_whole() {
    let cart = |count: u8| json!({"count": count, "price": 5, "line": {"count": count, "price": 5}, "views": 0});
    for knows_renewal in [false, true] {
        let mut replicas = Replicas::after(&put(cart(1)).lasting(10));
        replicas.write(0, &add("views", 3));
        replicas.heal();
        let earlier = replicas.token(0);
        replicas.write(1, &request(Action::Refresh).lasting(1_000));
        let change = put(json!({"count": 2, "price": 5, "line": {"count": 2, "price": 5}, "views": 3}));
        replicas.write(0, &change.having(&earlier));
        replicas.now_us += 20 * SECOND;
        replicas.write(2, &patch(json!({"new": 1, "gone": 1})));
        let mut token = replicas.token_after(2, Some(&earlier));
        if knows_renewal {
            replicas.send(1, 2);
        }
        for new in [2, 3] {
            token = replicas.write(2, &put(json!({"new": new})).having(&token));
        }
        let mut expected = cart(2);
        (expected["new"], expected["views"]) = (json!(3), json!(3));
        assert_eq!(replicas.healed(), expected, "{knows_renewal}");
    }
}

/// D5.
#[test]
fn an_object_is_not_torn_while_its_life_seems_to_have_ended() {
    let cart = |count: u8| json!({"line": {"count": count, "price": 5}, "tea": 1});
    for (from, to) in [(1, 2), (2, 1)] {
        let mut replicas = Replicas::after(&put(cart(1)).lasting(10));
        let read = replicas.token(0);
        replicas.write(1, &put(cart(2)).having(&read).lasting(10));
        replicas.write(0, &request(Action::Refresh).lasting(1_000));
        replicas.write(2, &patch(json!({"line": null})).having(&read));
        replicas.now_us += 20 * SECOND;
        replicas.write(1, &patch(json!({"new": true})));
        replicas.send(from, to);
        replicas.send(to, from);
        assert_eq!(replicas.healed(), json!({"new": true, "tea": 1}), "{from}");
    }
}

/// D5. A majority replaces the old members in a new life, and then removes the object there.
#[test]
fn an_object_that_was_removed_in_a_later_life_does_not_return_in_part() {
    let line = |count: u8, price: u8| json!({"line": {"count": count, "price": price}});
    let mut replicas = Replicas::after(&put(line(1, 5)).lasting(10));
    let read = replicas.token(0);
    replicas.write(1, &put(line(2, 5)).having(&read).lasting(30));
    replicas.now_us += 20 * SECOND;
    replicas.has_quorum = true;
    replicas.write(2, &patch(line(3, 6)).having(&read));
    replicas.write(2, &put(json!({"tea": 1})).having(&replicas.token(2)));
    replicas.now_us += 20 * SECOND;
    replicas.has_quorum = false;
    replicas.write(1, &patch(json!({"new": true})));
    let healed = replicas.healed();
    assert!(healed["line"].get("count").is_none(), "{healed}");
}

/// D4. The other replica has missed the sale, and writes before it or after it, even once the seat has expired there.
#[test]
fn a_removed_ttl_stays_removed_until_a_later_write_sets_one() {
    let (sale, renewal) = (patch(json!({"status": "sold"})).for_good(), request(Action::Refresh).lasting(30));
    let noted = json!({"status": "sold", "note": 1});
    for (concurrent, seconds_after_sale, expected) in [
        (renewal.clone(), -1, json!({"status": "sold"})),
        (renewal, 1, json!(null)),
        (patch(json!({"note": 1})), -1, noted.clone()),
        (patch(json!({"note": 1})), 1, noted.clone()),
        (patch(json!({"note": 1})), 20, noted),
    ] {
        let mut replicas = Replicas::after(&put(json!({"status": "held"})).lasting(10));
        let mut writes = [(2, 0, &sale), (2 + seconds_after_sale, 1, &concurrent)];
        writes.sort_by_key(|(second, ..): &(i64, _, _)| *second);
        let begin_us = replicas.now_us;
        for (second, replica, write) in writes {
            replicas.now_us = begin_us + second.unsigned_abs() * SECOND;
            replicas.write(replica, write);
        }
        replicas.now_us += 1_000 * SECOND;
        assert_eq!(replicas.healed(), expected, "{concurrent:?}, {seconds_after_sale} s after the sale");
    }
}
