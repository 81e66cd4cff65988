//! Tests of what a problem hides, and of what it keeps on its way between releases.

use rondo_api::reports::ReportedProblem;

use super::wire::RestrictedAudience;
use super::*;

/// A key or field that looks like the end of a sentence.
const MISLEADING: &str = "/ann in bucket shop b";

/// May know the bucket of this name, and its keys.
struct Tenant(&'static str);

impl Audience for Tenant {
    fn sees_bucket(&self, bucket: &str) -> bool {
        bucket == self.0
    }

    fn sees_keys(&self, bucket: &str) -> bool {
        bucket == self.0
    }

    fn sees_tokens(&self) -> bool {
        false
    }
}

fn n1() -> String {
    "n1".into()
}

fn payroll() -> String {
    "payroll".into()
}

/// The problems that members report about the data of a bucket.
fn of_data() -> [Problem; 4] {
    [
        Problem::LargeKey { member: n1(), bucket: payroll(), key: MISLEADING.into(), mebibytes: 64 },
        Problem::DamagedKey { member: n1(), bucket: payroll(), key: MISLEADING.into() },
        Problem::IndexUnfinished { member: n1(), bucket: payroll(), fields: vec![MISLEADING.into()], percent: 7 },
        Problem::LargeGroup { member: n1(), bucket: payroll(), group: MISLEADING.into(), keys: 9, bytes: 9 },
    ]
}

fn of_buckets() -> [Problem; 7] {
    let buckets = BucketSet::Named(vec![payroll()]);
    [
        Problem::NoQuorum { buckets, shortage: Shortage::Readers, failing: 1, partitions: 2, sites: Vec::new() },
        Problem::BucketLost { bucket: payroll() },
        Problem::BucketConverting { bucket: payroll(), copied: 7, written: None, waits_for: None },
        Problem::BucketNTooHigh { bucket: payroll(), n: 5, is_linearizable: false, room: ReplicaCapacity::Members(3) },
        Problem::OnlyOneRegion { region: "eu".into(), buckets: vec![payroll()], default_n: 3 },
        Problem::QuotaNear { bucket: payroll(), quota_bytes: 9, percent: 90 },
        Problem::QuotaReached { bucket: payroll(), quota_bytes: 9 },
    ]
}

fn of_disks() -> [(Problem, bool); 8] {
    let time = Duration::from_secs(6);
    [
        (Problem::DiskFull { member: n1() }, true),
        (Problem::DiskFailed { member: n1() }, true),
        (Problem::DiskHung { member: n1(), wait: time }, true),
        (Problem::DiskSlow { member: n1(), sync: time }, false),
        (Problem::DiskSlower { member: n1(), sync: time }, false),
        (Problem::AskedToStepDown { member: n1() }, false),
        (Problem::DiskAlmostFull { member: n1(), relief: None }, false),
        (Problem::DiskTrouble { member: n1(), trouble: "damaged key ranges awaiting repair: 1".into() }, false),
    ]
}

/// The problem as a member receives it below cluster version 11.
fn sent_as_text(problem: &Problem) -> Problem {
    Problem::from_advice("n1", problem.advice(&FullAudience)).remove(0)
}

/// The problem as a member receives it that does not know the variant.
fn sent_by_a_later_release(problem: &Problem) -> Problem {
    Problem::from_reported(ReportedProblem { value: r#"{"Later":{"member":"n1"}}"#.into(), ..problem.reported() })
}

fn names_a_secret(advice: &Advice) -> bool {
    ["ann ", "payroll"].iter().any(|name| advice.problem.contains(name) || advice.remedy.contains(name))
}

#[test]
fn a_problem_keeps_its_check_and_loses_the_names_that_the_client_may_not_know() {
    for problem in of_data().into_iter().chain(of_buckets()) {
        let shown = problem.advice(&Tenant("payroll"));
        let hidden = problem.advice(&Tenant("shop"));
        assert!(names_a_secret(&shown) && !names_a_secret(&hidden), "{shown:?}, {hidden:?}");
        assert_eq!(shown.check, hidden.check);
    }
}

#[test]
fn text_tells_its_bucket_whatever_its_keys_and_fields_are_called() {
    let token = Problem::TokenExpires { token: payroll(), at_s: 0, has_expired: true };
    for problem in of_data().into_iter().chain([token]) {
        for audience in [&Tenant("payroll") as &dyn Audience, &Tenant("shop"), &FullAudience] {
            assert_eq!(sent_as_text(&problem).advice(audience), problem.advice(audience));
        }
    }
}

#[test]
fn a_disk_that_stores_nothing_is_known_as_such_from_every_release() {
    for (problem, stores_nothing) in of_disks() {
        assert_eq!(Problem::from_reported(problem.reported()), problem);
        for received in [problem.clone(), sent_as_text(&problem), sent_by_a_later_release(&problem)] {
            assert_eq!((received.stores_nothing(), received.degrades()), (stores_nothing, stores_nothing), "{problem}");
            assert_eq!(received.advice(&RestrictedAudience), problem.advice(&RestrictedAudience));
        }
    }
}

#[test]
fn a_full_disk_of_an_earlier_release_keeps_its_other_troubles() {
    let sentence = "the disk of n1 has a problem: the disk is nearly full, and writes are refused; a; b";
    let problems = Problem::from_advice("n1", Check::Disk.advice(sentence, "Its log has more: rondo log"));
    let trouble = Problem::DiskTrouble { member: n1(), trouble: "a; b".into() };
    assert_eq!(problems, [Problem::DiskFull { member: n1() }, trouble]);
}

#[test]
fn only_an_administrator_sees_the_names_in_a_problem_of_a_later_release() {
    for problem in of_data().into_iter().chain(of_buckets()) {
        let received = sent_by_a_later_release(&problem);
        assert_eq!(received.advice(&FullAudience), problem.advice(&FullAudience));
        assert!(!names_a_secret(&received.advice(&Tenant("shop"))), "{problem}");
    }
}

#[test]
fn a_check_of_a_later_release_keeps_its_name_and_severity() {
    let advice = Advice { check: "later".into(), severity: "critical".into(), ..Check::Disk.advice("a", "b") };
    let reported = ReportedProblem { advice: advice.clone(), degrades: true, ..ReportedProblem::default() };
    let received = Problem::from_reported(reported);
    assert_eq!(received.advice(&RestrictedAudience), advice);
    assert!(received.check().is_none() && received.is_reason());
}

#[test]
fn a_later_release_may_add_fields() {
    let value = r#"{"DiskFull":{"member":"n1","free_bytes":7}}"#.into();
    let reported = ReportedProblem { value, ..ReportedProblem::default() };
    assert_eq!(Problem::from_reported(reported), Problem::DiskFull { member: n1() });
}
