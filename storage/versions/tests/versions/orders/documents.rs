//! Documents and their counters.

use super::scenario::{AGREE, Bucket, DELETE, Op, READ, RESTART, Scenario, Shown, Step, step, wait};

const VERSIONS: [Bucket; 2] = [Bucket::DOCUMENTS, Bucket::DOCUMENTS.at_version_7()];

fn set(field: &'static str, value: &'static str) -> Step {
    step(Op::Set(field, value))
}

fn remove(field: &'static str) -> Step {
    step(Op::Remove(field))
}

fn save(field: &'static str, value: &'static str) -> Step {
    step(Op::Save(field, value))
}

fn add(amount: i64) -> Step {
    step(Op::Add(amount)).blind()
}

/// D1.
#[test]
fn an_edit_replaces_exactly_the_fields_that_its_client_has_seen() {
    for bucket in VERSIONS {
        Scenario::after(bucket, &[set("/a", "old"), set("/b", "other")])
            .client(&[set("/a", "value")])
            .client(&[set("/a/x", "member")])
            .client(&[DELETE])
            .check_and_catch(&["unites documents", "replaces unseen fields", "keeps values above a field"]);
    }
}

/// D1, V6.
#[test]
fn a_client_removes_what_it_has_read_or_written() {
    Scenario::after(Bucket::DOCUMENTS, &[])
        .client(&[set("/a", "first"), remove("/a")])
        .client(&[READ, set("/a", "second")])
        .check();
}

/// D3.
#[test]
fn a_put_writes_only_what_its_client_has_changed() {
    for bucket in VERSIONS {
        Scenario::after(bucket, &[set("/a", "old a"), set("/b", "old b")])
            .client(&[save("/a", "new a")])
            .client(&[save("/b", "new b")])
            .client(&[set("/b", "patched b").blind()])
            .check_and_catch(&["writes unchanged fields"]);
    }
}

/// V10, V11.
#[test]
fn what_replaces_one_attempt_of_an_edit_replaces_all() {
    let first = set("/a", "first").keyed(1);
    Scenario::after(Bucket::DOCUMENTS, &[set("/b", "other")])
        .client(&[first.lost(), first.again()])
        .client(&[READ, remove("/a")])
        .check_and_catch(&["recalls no request", "keeps replaced duplicates"]);
}

/// V11, V12: the replica with the first attempt takes another write long before it hears of the second attempt.
#[test]
fn a_removed_field_does_not_return_with_a_replica_that_was_cut_off_for_long() {
    let (first, other) = (set("/a/x", "first").blind(), set("/b", "other").blind().cut_off());
    for first in [first.forwarded(1), first.keyed(1)] {
        for later in [set("/a", "later"), remove("/a")] {
            Scenario::after(Bucket::DOCUMENTS, &[])
                .client(&[first.lost(), first.again(), later.blind(), wait(100), other])
                .check_and_catch(&["forgets first attempts early"]);
        }
    }
}

/// D2.
#[test]
fn an_increment_counts_until_a_write_that_has_seen_it_sets_the_counter() {
    for bucket in VERSIONS {
        Scenario::after(bucket, &[add(1)])
            .client(&[add(10)])
            .client(&[add(100)])
            .client(&[step(Op::Reset(1_000))])
            .check_and_catch(&["continues the tallies of others", "notes nothing taken"]);
    }
}

/// D2, V11.
#[test]
fn a_repeated_increment_counts_once() {
    let first = add(1).keyed(1);
    let retrying = |bucket| Scenario::after(bucket, &[]).client(&[first.lost(), first.again()]);
    retrying(Bucket::DOCUMENTS).client(&[add(10)]).check_and_catch(&["counts duplicates twice"]);
    retrying(Bucket::DOCUMENTS).client(&[READ, remove("/n")]).check();
    retrying(Bucket::DOCUMENTS.at_version_7()).client(&[add(10)]).check_and_catch(&["forgets receipts at once"]);
}

/// D2: the totals of instances that write no more are folded into one.
#[test]
fn a_counter_keeps_its_sum_when_instances_end() {
    Scenario::after(Bucket::DOCUMENTS, &[add(1)])
        .client(&[add(10), RESTART, AGREE, add(100)])
        .client(&[add(1_000)])
        .check();
}

/// Clients write a count only beside a price.
fn has_no_fragment(shown: &Shown, _: &[Op]) -> bool {
    shown.json["line"]["count"].is_null() || !shown.json["line"]["price"].is_null()
}

/// D5.
#[test]
fn an_object_is_whole_or_gone() {
    for removal in [remove("/line"), DELETE, DELETE.blind()] {
        Scenario::after(Bucket::DOCUMENTS, &[set("/line/price", "5"), set("/line/count", "1")])
            .client(&[save("/line/count", "2")])
            .client(&[removal, set("/tea", "1")])
            .promising(has_no_fragment)
            .check_and_catch(&["keeps fragments", "restores no objects"]);
    }
}

/// D4: a replica takes the document for expired, and a client makes a new one there. No client removes the price.
#[test]
fn a_replica_that_has_missed_a_renewal_erases_no_field() {
    Scenario::after(Bucket::DOCUMENTS, &[set("/price", "5").until(10)])
        .client(&[step(Op::Renew).blind().until(1_000), wait(20), set("/new", "1").cut_off()])
        .promising(|shown, known| !known.contains(&Op::Renew) || shown.json["price"] == "5")
        .check_and_catch(&["trusts its own expiry"]);
}

/// D4, D5: the client has seen the price in the first life, but not in the document that it saves.
#[test]
fn a_put_of_a_document_that_was_made_anew_leaves_the_renewed_one_whole() {
    let renewal = step(Op::Renew).blind().until(1_000).lost();
    let anew = set("/new", "1").blind().cut_off().lost();
    Scenario::after(Bucket::DOCUMENTS, &[set("/price", "5").until(10)])
        .client(&[renewal, wait(20), anew, READ, save("/new", "2").until(1_000).cut_off()])
        .promising(|shown, known| !known.contains(&Op::Renew) || shown.json["price"] == "5")
        .check_and_catch(&["saves over ended lives"]);
}

/// D4.
#[test]
fn a_document_that_is_made_anew_inherits_nothing() {
    Scenario::after(Bucket::DOCUMENTS, &[add(1), set("/old", "1").until(10)])
        .client(&[wait(20), add(10), AGREE, set("/new", "2").blind().cut_off()])
        .promising(|shown, known| !known.contains(&Op::Add(10)) || shown.json["n"] == 10 && shown.json["old"].is_null())
        .check();
}

/// D4.
#[test]
fn a_document_that_has_shrunk_passes_nothing_on() {
    for bucket in VERSIONS.map(Bucket::keeping_changes) {
        Scenario::after(bucket, &[add(1), set("/old", "1").until(10)])
            .client(&[wait(20), AGREE, add(10), set("/new", "2").blind().cut_off()])
            .promising(|shown, known| {
                !known.contains(&Op::Add(10)) || shown.json["n"] == 10 && shown.json["old"].is_null()
            })
            .check();
    }
    Scenario::after(Bucket::DOCUMENTS.keeping_changes(), &[set("/a", "old"), add(1)])
        .client(&[DELETE, RESTART, AGREE])
        .client(&[add(10)])
        .check();
}

/// D4: the renewal reaches the other replicas only after the document has expired there.
#[test]
fn a_document_does_not_shrink_while_a_renewal_is_on_its_way() {
    let renewal = step(Op::Renew).blind().until(1_000).cut_off();
    Scenario::after(Bucket::DOCUMENTS.keeping_changes(), &[set("/price", "5").until(10)])
        .client(&[renewal, wait(100), AGREE])
        .promising(|shown, known| !known.contains(&Op::Renew) || shown.json["price"] == "5")
        .check_and_catch(&["shrinks before the agreement"]);
}

#[test]
fn no_field_comes_back_after_its_row_is_reaped() {
    Scenario::after(Bucket::DOCUMENTS, &[set("/a", "old"), add(1)])
        .client(&[DELETE, RESTART, AGREE])
        .client(&[add(10)])
        .check_and_catch(&["takes what was replaced"]);
}

/// V11: the fallback has handed the first attempt over when it gets the retry.
#[test]
fn an_edit_that_one_fallback_applies_twice_counts_once() {
    let retrying = |first: Step| {
        let first = first.keyed(1).blind().at_fallback();
        Scenario::after(Bucket::DOCUMENTS, &[]).client(&[first.lost(), first.again()])
    };
    for later in [set("/a", "later"), remove("/a"), DELETE] {
        retrying(set("/a", "first")).client(&[READ, later]).check_and_catch(&["trusts the memory of a fallback"]);
    }
    retrying(add(1)).client(&[add(10)]).check();
    retrying(add(1)).client(&[READ, remove("/n")]).check();
}

/// V12: the search accepts no refusal within the first minute.
#[test]
fn a_retried_increment_on_a_busy_key_gets_its_true_answer() {
    let first = add(1).keyed(1);
    Scenario::after(Bucket::DOCUMENTS, &[])
        .client(&[first.lost(), first.again()])
        .client(&[add(0).keyed(2).crowd()])
        .check_and_catch(&["keeps few receipts of a busy key"]);
}
