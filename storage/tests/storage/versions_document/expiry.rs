//! Owners that disagree on whether a document has expired.

use rondo_storage::versions::CausalContext;
use rondo_storage::versions::document::Action;
use serde_json::json;

use super::owners::{Owners, SECOND, patch, put, request};

/// D5.
#[test]
fn a_removal_at_an_owner_that_has_missed_a_renewal_tears_no_object() {
    let cart = |count: u8| json!({"line": {"count": count, "price": 5}});
    for removal in [request(Action::Delete), patch(json!({"line": null}))] {
        for has_later_life in [false, true] {
            let mut owners = Owners::after(&put(cart(1)));
            let read = owners.token(0);
            owners.write(0, &put(cart(2)).having(&read).lasting(10));
            owners.heal();
            owners.write(0, &request(Action::Refresh).lasting(1_000));
            owners.now_us += 20 * SECOND;
            if has_later_life {
                owners.write(2, &patch(json!({"tea": 1})));
            }
            owners.write(2, &removal.clone().having(&read));
            assert_eq!(owners.healed()["line"], cart(2)["line"], "{removal:?}, {has_later_life}");
        }
    }
}

/// D5.
#[test]
fn a_document_that_outlasts_a_concurrent_lifetime_has_the_writes_of_both_sides() {
    let mut owners = Owners::after(&put(json!({"count": 1, "price": 5})));
    owners.write(2, &request(Action::Refresh).lasting(1_000));
    owners.write(0, &patch(json!({"price": 6})).lasting(2));
    owners.now_us += 3 * SECOND;
    owners.write(2, &patch(json!({"tea": 1})));
    for at in 0..3 {
        assert_eq!(owners.healed(), json!({"count": 1, "price": 6, "tea": 1}));
        owners.agree();
        owners.write(at, &patch(json!({"tea": 1})));
    }
}

/// D4. A read without a majority leaves the expired document out of its context.
#[test]
fn a_client_that_was_told_of_the_expiry_begins_anew_at_a_slower_clock() {
    for write in [put(json!({"price": 6})), patch(json!({"price": 6}))] {
        for (is_renewed, expected) in [(false, json!({"price": 6})), (true, json!({"price": 6, "tea": 1}))] {
            let mut owners = Owners::new();
            owners.write(1, &put(json!({"price": 5, "tea": 1})).lasting(10));
            owners.now_us += 10 * SECOND + SECOND / 2;
            let told = (CausalContext::default(), owners.token(1).1);
            owners.now_us -= SECOND;
            if is_renewed {
                owners.write(1, &request(Action::Refresh).lasting(1));
            }
            owners.write(1, &write.clone().having(&told).lasting(1_000));
            assert_eq!(owners.healed(), expected);
            assert_eq!(owners.copies[0].conflicts().count(), usize::from(is_renewed));
        }
    }
}
