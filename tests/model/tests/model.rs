//! Short histories, each with an answer that the contract allows and one that it does not.

use std::time::Duration;

use rondo_model::Operation::{Add, Delete, Get, Patch, Put, Refresh};
use rondo_model::{
    Answer, Bucket, Call, Circumstances, KeyHistory, Kind, NEVER, Operation, Quorum, Request, Usage, Version, judge,
};
use serde_json::{Value, json};

/// A history in which call number n takes the first half of second n. Each method changes or adds the last call.
#[derive(Clone)]
struct Script(KeyHistory);

impl Script {
    fn new(kind: Kind, usage: Usage) -> Self {
        Self(KeyHistory { bucket: Bucket::of(kind), key: "k".into(), usage, calls: Vec::new() })
    }

    fn then(mut self, operation: Operation) -> Self {
        let (began, request) =
            (Duration::from_secs(self.0.calls.len() as u64), Request { operation, ..Default::default() });
        let ended = began + Duration::from_millis(500);
        self.0.calls.push(Call { request, began, ended, answer: Answer::Written(None), ..Call::default() });
        self
    }

    fn with(mut self, change: impl FnOnce(&mut Call)) -> Self {
        change(self.0.calls.last_mut().expect("a call"));
        self
    }

    fn context(self, source: usize) -> Self {
        self.with(|call| call.request.context = Some(source))
    }

    fn ttl(self, seconds: u64) -> Self {
        self.with(|call| call.request.ttl = Some(Duration::from_secs(seconds)))
    }

    fn weak(self) -> Self {
        self.with(|call| call.request.quorum = Quorum::One)
    }

    /// `values` is a list of the versions.
    fn returns(self, values: Value) -> Self {
        let values = values.as_array().into_iter().flatten().cloned();
        self.with(|call| {
            call.answer = Answer::Read(values.map(|value| Version { value, ..Default::default() }).collect())
        })
    }

    /// The last call is a read that may return `right`, and breaks the promise with `wrong`.
    #[track_caller]
    fn check(self, right: Value, wrong: Value, promise: &str) {
        let verdict =
            |values| judge(&self.clone().returns(values).0, &Circumstances::default()).map_err(|it| it.promise);
        assert_eq!((verdict(right), verdict(wrong)), (Ok(()), Err(promise)));
    }
}

const SINGLE_COPY: &str = "the key behaves like a single copy";
const RETURNS: &str = "nothing that was removed returns";
const LOST: &str = "no acknowledged write is lost";

#[test]
fn only_a_write_that_was_given_up_may_appear_after_a_delete() {
    for (kind, promise) in [(Kind::Siblings, RETURNS), (Kind::Linearizable, SINGLE_COPY)] {
        let written = Script::new(kind, Usage::Alone).then(Put(json!("a"))).then(Put(json!("b")));
        written.clone().then(Delete).then(Get).check(json!([]), json!(["b"]), SINGLE_COPY);
        let given_up = written.with(|call| (call.answer, call.ended) = (Answer::Unknown, NEVER));
        given_up.then(Delete).then(Get).check(json!(["b"]), json!(["a"]), promise);
    }
}

#[test]
fn a_patch_keeps_a_ttl_but_inherits_none_from_a_deleted_document() {
    let cart = || Script::new(Kind::Merge, Usage::Alone).then(Put(json!({ "a": "x" }))).ttl(2);
    let patch = || Patch(json!({ "a": "y" }));
    cart().then(Delete).then(patch()).then(Get).check(json!([{ "a": "y" }]), json!([]), SINGLE_COPY);
    let later = |call: &mut Call| (call.began, call.ended) = (Duration::from_secs(9), Duration::from_secs(10));
    cart().then(patch()).then(Get).with(later).check(json!([]), json!([{ "a": "y" }]), SINGLE_COPY);
}

#[test]
fn a_write_at_a_stale_node_erases_nothing_that_was_renewed() {
    let renewed = Script::new(Kind::Merge, Usage::Shared).then(Put(json!({ "a": "x" }))).ttl(2).then(Refresh).ttl(99);
    let read = renewed.then(Patch(json!({ "b": "y" }))).weak().then(Get);
    read.check(json!([{ "a": "x" }]), json!([{ "b": "y" }]), LOST);
}

#[test]
fn a_read_that_has_missed_a_renewal_passes_on_only_what_its_client_has_seen() {
    let renewed = Script::new(Kind::Siblings, Usage::Shared).then(Put(json!("a"))).ttl(2).then(Refresh).ttl(99);
    let stale = renewed.then(Get).weak().returns(json!([]));
    let write_after = |read: Script| read.then(Put(json!("b"))).context(2).then(Get);
    write_after(stale.clone().context(0)).check(json!(["b"]), json!(["a", "b"]), RETURNS);
    write_after(stale).check(json!(["a", "b"]), json!(["b"]), LOST);
}

#[test]
fn only_a_local_read_leaves_an_expired_value_out_of_its_context() {
    let may_stay = |quorum| {
        let stored = Script::new(Kind::Siblings, Usage::Shared).then(Put(json!("a"))).ttl(1);
        let read = stored.with(|it| it.request.quorum = Quorum::Each).then(Get).with(|it| it.request.quorum = quorum);
        let again = read.returns(json!([])).then(Put(json!("b"))).context(1).then(Get).returns(json!(["a", "b"]));
        judge(&again.0, &Circumstances { clock_error: Duration::from_secs(2), ..Circumstances::default() }).is_ok()
    };
    assert!(may_stay(Quorum::Local) && !may_stay(Quorum::Majority));
}

#[test]
fn a_renewed_field_outlasts_a_local_write_only_if_that_was_removed() {
    let local = |region| move |call: &mut Call| (call.request.quorum, call.region) = (Quorum::Local, region);
    let stored = Script::new(Kind::Merge, Usage::Shared).then(Put(json!({ "a": "x" }))).ttl(2).with(local(0));
    let patched = stored.then(Refresh).ttl(99).with(local(1)).then(Patch(json!({ "a": "y" }))).with(local(0));
    let deleted = patched.clone().then(Delete).context(2).with(local(0));
    let may_return = |script: &Script, allows_renewed_fields| {
        let read = script.clone().then(Get).with(local(0)).returns(json!([{ "a": "x" }]));
        judge(&read.0, &Circumstances { allows_renewed_fields, ..Circumstances::default() }).is_ok()
    };
    assert!(may_return(&deleted, true) && !may_return(&deleted, false) && !may_return(&patched, true));
}

#[test]
fn a_save_stores_a_deleted_document_whole_and_undoes_no_patch() {
    let (first, saved) = (json!({ "count": "x", "price": 1.5 }), json!({ "count": "y", "price": 1.5 }));
    let read = Script::new(Kind::Merge, Usage::Shared).then(Put(first.clone())).then(Get).returns(json!([first]));
    let save_after = |other| read.clone().then(other).then(Put(saved.clone())).context(1).then(Get);
    save_after(Delete).check(json!([saved]), json!([{ "count": "y" }]), "an object is whole or gone");
    save_after(Patch(json!({ "price": 2.5 }))).check(json!([{ "count": "y", "price": 2.5 }]), json!([saved]), RETURNS);
}

#[test]
fn a_reset_removes_exactly_the_increments_that_it_has_seen() {
    let read = Script::new(Kind::Merge, Usage::Shared).then(Add(String::new(), 1)).then(Get).returns(json!([1]));
    let reset = read.then(Add(String::new(), 4)).then(Put(json!(0))).context(1).then(Get);
    for (wrong, promise) in
        [(5, RETURNS), (0, LOST), (8, "each write counts once"), (20, "a read has only what clients wrote")]
    {
        reset.clone().check(json!([4]), json!([wrong]), promise);
    }
}

#[test]
fn a_version_vanishes_from_a_read_only_with_the_arrival_of_its_successor() {
    let empty = Script::new(Kind::Siblings, Usage::Shared).then(Get).returns(json!([]));
    let put = |script: Script, value: &str, source| script.then(Put(json!(value))).context(source).weak();
    let read = put(put(empty, "a", 0), "b", 1).then(Get).returns(json!(["a"]));
    let again = put(put(read, "c", 0), "d", 4).then(Get).context(3).weak();
    again.check(json!(["b", "d"]), json!(["d"]), "a read with a context never goes back");
}

#[test]
fn the_reads_of_a_survey_are_equal() {
    let written = Script::new(Kind::Merge, Usage::Counter).then(Add(String::new(), 1));
    let given_up = written.with(|call| (call.answer, call.ended) = (Answer::Unknown, NEVER));
    let survey = |script: Script| script.then(Get).with(|call| call.survey = Some(1));
    let second = survey(survey(given_up).returns(json!([1])));
    second.clone().check(json!([1]), json!([]), "all replicas converge");
    second.check(json!([1]), json!([2]), "each increment counts once");
}

#[test]
fn the_lines_of_a_batch_keep_their_order() {
    let second = Duration::from_secs(1);
    let line = |place| move |call: &mut Call| (call.began, call.ended, call.line) = (second, second, Some(place));
    for (usage, promise) in [(Usage::Alone, SINGLE_COPY), (Usage::Shared, RETURNS)] {
        let first = Script::new(Kind::Siblings, usage).then(Put(json!("a"))).with(line(0));
        first.then(Put(json!("b"))).with(line(1)).then(Get).check(json!(["b"]), json!(["a"]), promise);
    }
}

#[test]
fn a_local_write_binds_its_region_and_one_with_each_quorum_binds_all() {
    let may_be_missed = |quorum, region, lost: Option<usize>| {
        let written =
            Script::new(Kind::Siblings, Usage::Shared).then(Put(json!("a"))).with(|it| it.request.quorum = quorum);
        let read = written.then(Get).with(|it| (it.request.quorum, it.region) = (Quorum::Local, region));
        let lost_region = lost.map(|region| (region, Duration::from_millis(700)));
        judge(&read.returns(json!([])).0, &Circumstances { lost_region, ..Circumstances::default() }).is_ok()
    };
    for (region, lost, expected) in [(0, None, false), (1, None, true), (0, Some(0), true), (0, Some(1), false)] {
        assert_eq!(may_be_missed(Quorum::Local, region, lost), expected);
        assert!(!may_be_missed(Quorum::Each, region, lost));
    }
}
