//! Plain values, in each kind of eventual bucket.

use rondo_storage_versions::{ActorId, BlindPut, Dot, Object, Sibling};

use super::scenario::{AGREE, Bucket, DELETE, Expects, Op, READ, RESTART, Scenario, Step, step, wait};

const BUCKETS: [Bucket; 3] = [Bucket::DEFAULT, Bucket::SIBLINGS, Bucket::LWW];

fn put(value: &'static str) -> Step {
    step(Op::Put(value))
}

fn renew(until_s: u64) -> Step {
    step(Op::Renew).expecting(Expects::WhatWasRead).until(until_s)
}

/// V1 to V5, V7.
#[test]
fn a_write_replaces_exactly_what_its_client_has_seen() {
    for bucket in BUCKETS {
        Scenario::after(bucket, &[put("old")])
            .client(&[put("a")])
            .client(&[DELETE])
            .client(&[put("b").blind()])
            .check();
        Scenario::after(bucket, &[]).client(&[put("a"), DELETE.blind()]).client(&[READ, put("b")]).check();
    }
}

/// V6.
#[test]
fn an_answer_covers_nothing_that_an_unseen_write_has_replaced() {
    Scenario::after(Bucket::SIBLINGS, &[put("old")])
        .client(&[put("a")])
        .client(&[put("b").blind(), put("c")])
        .check_and_catch(&["answers with what others replaced"]);
}

/// V8.
#[test]
fn an_overwrite_hides_only_other_overwrites() {
    Scenario::after(Bucket::DEFAULT, &[put("old")])
        .client(&[put("with a context")])
        .client(&[put("a").overwriting()])
        .client(&[put("b").overwriting()])
        .check_and_catch(&["hides any write"]);
}

#[test]
fn a_condition_holds_for_one_request_and_for_its_retry() {
    let create = put("a").keyed(1).expecting(Expects::Nothing);
    Scenario::after(Bucket::DEFAULT, &[])
        .client(&[create.lost(), create.again()])
        .client(&[put("b").expecting(Expects::Nothing)])
        .client(&[READ, DELETE.expecting(Expects::WhatWasRead)])
        .check();
}

/// V10, V11.
#[test]
fn a_retry_undoes_nothing() {
    for bucket in BUCKETS {
        for first in [put("a").keyed(1), DELETE.keyed(1)] {
            let scenario = Scenario::after(bucket, &[put("old")]).client(&[first.lost(), first.again()]);
            scenario.client(&[READ, put("b")]).check();
        }
    }
}

/// V11, V14: one client reads an attempt and replaces it, before or after the other client repeats it.
#[test]
fn what_replaces_one_attempt_replaces_all() {
    for first in [put("a").keyed(1), put("a").forwarded(1)] {
        Scenario::after(Bucket::DEFAULT, &[])
            .client(&[first.lost(), first.again()])
            .client(&[READ, DELETE])
            .check_and_catch(&["recalls no request", "keeps replaced duplicates", "keeps no cited receipts"]);
    }
}

/// V11, V12: the replica with the first attempt takes another write long before it hears of the second attempt.
#[test]
fn a_replaced_value_does_not_return_with_a_replica_that_was_cut_off_for_long() {
    let (first, other) = (put("a").blind(), put("c").blind());
    for first in [first.forwarded(1), first.keyed(1)] {
        for bucket in [Bucket::DEFAULT, Bucket::SIBLINGS] {
            Scenario::after(bucket, &[])
                .client(&[first.lost(), first.again(), DELETE.blind(), wait(100), other])
                .check_and_catch(&["forgets first attempts early"]);
        }
    }
}

/// V14: the first attempt waits in a frozen node, and is carried out at any time.
#[test]
fn a_client_replaces_the_attempts_of_its_own_request() {
    let first = put("a").keyed(1);
    Scenario::after(Bucket::DEFAULT, &[])
        .client(&[first.lost()])
        .client(&[first.again(), put("b")])
        .check_and_catch(&["cites no retries"]);
}

/// Without receipts, the versions of two attempts still count as one.
#[test]
fn duplicates_are_one_sibling_at_version_7() {
    let first = put("a").keyed(1);
    Scenario::after(Bucket::SIBLINGS.at_version_7(), &[put("old")])
        .client(&[first.lost(), first])
        .client(&[put("b").blind()])
        .check();
}

/// V1, V11: each of two overwrites can come before and after the other one.
#[test]
fn writes_that_replace_each_other_in_a_circle_leave_a_value() {
    let keyed = [put("a").keyed(1), put("b").keyed(2)];
    let forwarded = [put("a").forwarded(1), put("b").forwarded(2)];
    for [a, b] in [keyed, forwarded].map(|writes| writes.map(Step::blind)) {
        Scenario::after(Bucket::DEFAULT, &[put("old")])
            .client(&[a.lost(), a.again()])
            .client(&[b.lost(), b.again()])
            .with_circles()
            .promising(|shown, known| !shown.values.is_empty() && (known.len() == 1) == (shown.values == ["old"]))
            .check();
    }
}

/// V9.
#[test]
fn a_renewal_makes_no_version_and_reaches_every_replica() {
    for bucket in [Bucket::DEFAULT, Bucket::DEFAULT.at_version_7()] {
        Scenario::after(bucket, &[put("old").until(10)])
            .client(&[renew(1_000), wait(20)])
            .client(&[put("a")])
            .check_and_catch(&["renews as a new version"]);
        Scenario::after(Bucket { blind: BlindPut::Sibling, ..bucket }, &[put("old").until(10)])
            .client(&[renew(1_000), wait(20)])
            .client(&[put("a").blind()])
            .check_and_catch(&["merges no TTLs"]);
    }
}

/// V9: no TTL is the longest one.
#[test]
fn the_removal_of_a_ttl_wins_over_a_concurrent_renewal() {
    let removal = step(Op::Renew).expecting(Expects::WhatWasRead);
    Scenario::after(Bucket::DEFAULT, &[put("old").until(10)]).client(&[removal, wait(20)]).check();
    let mut row = Object::default();
    let (version, value) = (Dot { actor: ActorId(1), counter: 1 }, Some("held".into()));
    row.update(&Default::default(), Sibling { dot: version, value, metadata: Default::default() });
    let renewed = |actor: u64, expires_us: u64| {
        let mut row = row.clone();
        row.renew(version, (0, Dot { actor: ActorId(actor), counter: 2 }), 0, expires_us);
        row
    };
    for [mut own, other] in [[renewed(2, 0), renewed(3, 30)], [renewed(3, 30), renewed(2, 0)]] {
        own.merge(other);
        assert_eq!(own.live(1_000).count(), 1);
    }
}

/// V9: the replica may have dropped the value already, and may need room for a sibling.
#[test]
fn a_replica_that_has_missed_a_renewal_erases_nothing() {
    for (siblings_max, write) in [(100, put("a")), (1, put("a")), (1, put("a").cut_off())] {
        Scenario::after(Bucket { siblings_max, ..Bucket::SIBLINGS }, &[put("old").until(10)])
            .client(&[renew(1_000)])
            .client(&[wait(100), write.blind()])
            .check_and_catch(&["trusts its own expiry"]);
    }
}

/// V10.
#[test]
fn a_repeated_renewal_does_not_undo_a_later_one() {
    let first = renew(30).keyed(1);
    Scenario::after(Bucket::DEFAULT, &[put("old").until(10)])
        .client(&[first.lost(), renew(1_000), first.again(), wait(40)])
        .check();
}

#[test]
fn nothing_comes_back_after_its_row_is_reaped() {
    for bucket in BUCKETS {
        Scenario::after(bucket, &[put("old")])
            .client(&[DELETE, RESTART, AGREE])
            .client(&[put("a")])
            .check_and_catch(&["takes what was replaced"]);
        Scenario::after(bucket, &[put("old").until(10)]).client(&[wait(100), AGREE, READ, put("a")]).check();
    }
}

/// V12: the row has forgotten the receipt, or was reaped with it.
#[test]
fn a_late_retry_is_recognised_or_refused() {
    let first = put("a").keyed(1);
    Scenario::after(Bucket::DEFAULT, &[])
        .client(&[first.lost(), wait(100), AGREE, first.again()])
        .client(&[DELETE.blind()])
        .check();
}

/// V11, V14: the fallback has handed the first attempt over when it gets the retry.
#[test]
fn a_write_that_one_fallback_applies_twice_counts_once() {
    for bucket in [Bucket::DEFAULT, Bucket::SIBLINGS] {
        for first in [put("a").keyed(1), put("a").keyed(1).blind(), put("a").forwarded(1)].map(Step::at_fallback) {
            Scenario::after(bucket, &[])
                .client(&[first.lost(), first.again()])
                .client(&[READ, put("b")])
                .check_and_catch(&["trusts the memory of a fallback"]);
        }
    }
}

/// V11: the second attempt has the latest clock, so with last writer wins it would hide the value that has replaced the first.
#[test]
fn a_second_attempt_at_one_fallback_hides_no_later_write() {
    for first in [put("a"), DELETE].map(|write| write.keyed(1).at_fallback()) {
        Scenario::after(Bucket::LWW, &[put("old")])
            .client(&[first.lost()])
            .client(&[READ, put("b")])
            .client(&[first.again()])
            .check_and_catch(&["trusts the memory of a fallback"]);
    }
}

/// V12: the search accepts no refusal within the first minute.
#[test]
fn a_retry_on_a_busy_key_gets_its_true_answer() {
    let first = put("a").keyed(1);
    for bucket in [Bucket::DEFAULT, Bucket::LWW] {
        Scenario::after(bucket, &[])
            .client(&[first.lost(), first.again()])
            .client(&[put("b").keyed(2).crowd()])
            .check_and_catch(&["keeps few receipts of a busy key"]);
    }
}
