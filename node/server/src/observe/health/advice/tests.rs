//! Tests of the text of the status.

use rondo_antientropy::ReapingDelay;
use rondo_api::{Disk, Member, Partitions};

use super::*;
use crate::observe::health::members_check::{all_disks_slow, mixed_releases};
use crate::problem::{ReplicaCapacity, WayOut};

/// May know everything but the bucket `secret`.
struct Reader;

impl Audience for Reader {
    fn sees_bucket(&self, bucket: &str) -> bool {
        bucket != "secret"
    }

    fn sees_keys(&self, bucket: &str) -> bool {
        bucket != "secret"
    }

    fn sees_tokens(&self) -> bool {
        true
    }
}

fn cluster(health: &str, state: &str) -> Cluster {
    let member = Member {
        id: "1".into(),
        name: "n1".into(),
        region: None,
        zone: "a".into(),
        weight: 1,
        state: state.into(),
        client_addr: "a:1".into(),
        peer_addr: "a:2".into(),
        owned_partitions: 1,
        share: 1.0,
        version: "0.1.0".into(),
        disk: Disk { used_bytes: 10, available_bytes: 90 },
        failing_checks: Vec::new(),
        behind: None,
    };
    Cluster {
        cluster_id: "1".into(),
        health: health.into(),
        reasons: Vec::new(),
        verdict: String::new(),
        verdict_sentences: Vec::new(),
        advice: Vec::new(),
        epoch: 1,
        voters: Vec::new(),
        recoveries: 0,
        n: 3,
        insecure: Vec::new(),
        workers: Vec::new(),
        moving: false,
        reaping_delays: Vec::new(),
        upgrade: None,
        partitions: Partitions::default(),
        regions: Vec::new(),
        members: vec![member],
    }
}

fn described(mut cluster: Cluster, problems: &[Problem]) -> Cluster {
    describe(&mut cluster, problems, &[("secret".into(), 3_000_000_000), ("logs".into(), 2_500_000)], &Reader);
    cluster
}

/// The verdict, and each problem with its remedy.
fn advised(cluster: Cluster, problems: &[Problem]) -> String {
    let cluster = described(cluster, problems);
    let down = usize::from(cluster.members[0].state == "down");
    let lines = cluster.advice.iter().map(|advice| format!("\n{}: {}", advice.problem, advice.remedy));
    lines.fold(verdict(&cluster, down, cluster.members.len(), false).join(" "), |text, line| text + &line)
}

fn absent(why: Absence, way_out: WayOut) -> Problem {
    Problem::Absent { member: "n1".into(), why, way_out, down: vec!["n1".into()] }
}

fn too_wide(bucket: &str, is_linearizable: bool) -> Problem {
    Problem::BucketNTooHigh { bucket: bucket.into(), n: 6, is_linearizable, room: ReplicaCapacity::Members(1) }
}

#[test]
fn a_healthy_cluster_needs_nothing() {
    assert_eq!(advised(cluster("healthy", "up"), &[]), "The cluster is healthy.");
}

#[test]
fn a_degraded_cluster_counts_its_nodes_that_are_down() {
    let says = |down, quorum, do_defaults_fail| {
        let partitions = Partitions { total: 16, all_owners: 16 - quorum, quorum, below_quorum: 0 };
        verdict(&Cluster { partitions, ..cluster("degraded", "up") }, down, 4, do_defaults_fail).join(" ")
    };
    for (down, quorum, state) in [
        (1, 12, "1 of 4 nodes is down; some keys are under-replicated"),
        (2, 16, "2 of 4 nodes are down; some keys are under-replicated"),
        (1, 0, "1 of 4 nodes is down"),
        (0, 12, "Some keys are under-replicated"),
        (0, 0, "The cluster is degraded"),
    ] {
        let expected = format!("{state}. Requests with the default N, R and W still succeed.");
        assert_eq!(says(down, quorum, false), expected);
    }
    assert!(says(2, 16, true).ends_with("a new one with the default N, R and W would not."));
}

#[test]
fn an_n_without_room_gets_the_command_that_lowers_it() {
    for (problem, remedy) in [
        (Problem::DefaultNTooHigh { n: 6, room: ReplicaCapacity::Members(1) }, "rondo bucket defaults n=1"),
        (too_wide("carts", false), "rondo bucket set carts n=1"),
        (too_wide("secret", false), "rondo bucket set BUCKET n=1"),
        (too_wide("locks", true), "rondo bucket convert locks n=1"),
    ] {
        let text = advised(cluster("degraded", "up"), &[problem]);
        assert!(text.ends_with(remedy), "{text}");
    }
}

#[test]
fn the_summary_of_a_long_list_is_no_problem_of_a_member() {
    let problems = Vec::from_iter((0..12).map(|number| too_wide(&format!("b{number}"), false)));
    let Cluster { reasons, advice, .. } = described(cluster("degraded", "up"), &problems);

    assert_eq!((reasons.len(), reasons[9].as_str()), (LISTED_MAX, "3 more reasons"));
    assert_eq!((advice.len(), advice[10].problem.as_str()), (11, "the check owners has found 2 more problems"));
    assert!(advice.iter().all(|advice| advice.check == "owners" && !advice.remedy.contains("resolves itself")));
}

#[test]
fn many_full_buckets_hide_no_warning() {
    let reached = (0..30).map(|number| Problem::QuotaReached { bucket: format!("b{number}"), quota_bytes: 1 });
    let near = Problem::QuotaNear { bucket: "secret".into(), quota_bytes: 10, percent: 90 };
    let advice = described(cluster("healthy", "up"), &Vec::from_iter(reached.chain([near]))).advice;

    let expected = [
        "a bucket that this access token may not see is close to its quota",
        "the check quota_reached has found 20 more problems",
    ];
    assert_eq!(Vec::from_iter(advice[LISTED_MAX..].iter().map(|advice| &*advice.problem)), expected);
}

#[test]
fn the_first_full_disk_names_the_largest_buckets() {
    let problems = ["n1", "n2"].map(|member| Problem::DiskFull { member: member.into() });
    let Cluster { reasons, advice, .. } = described(cluster("degraded", "up"), &problems);

    let largest = format!(". Largest buckets, counting all replicas: {HIDDEN_BUCKET}, logs (2.5 MB)");
    assert_eq!(advice[0].remedy, advice[1].remedy.clone() + &largest);
    assert_eq!(reasons, problems.map(|problem| problem.to_string()));
}

#[test]
fn a_reason_keeps_the_remedy_of_its_check() {
    let cut = described(cluster("degraded", "up"), &[Problem::LinkDown { one: "eu".into(), other: "us".into() }]);
    assert_eq!(cut.reasons, ["the link between eu and us is down"]);
    assert!(cut.advice.len() == 1 && cut.advice[0].remedy.starts_with("Fix the network"), "{:?}", cut.advice);
}

#[test]
fn a_cause_replaces_its_symptom_and_a_common_cause_is_named() {
    let mut two = cluster("degraded", "suspect");
    two.members.push(Member { name: "n2".into(), ..two.members[0].clone() });
    let says = |cluster: &Cluster| {
        let mut problems = vec![absent(Absence::Failing, WayOut::Remove)];
        problems.extend(all_disks_slow(&cluster.members));
        let text = advised(cluster.clone(), &problems);
        ["n1 is not responding", "the disks of all members"].map(|part| text.contains(part))
    };

    two.members[1].failing_checks.push("slow_disk".into());
    assert_eq!(says(&two), [true, false]);
    two.members[0].failing_checks.push("hung_disk".into());
    assert_eq!(says(&two), [false, true]);
}

#[test]
fn half_an_upgrade_is_not_all_right() {
    let mut mixed = cluster("healthy", "up");
    mixed.members.push(Member { version: "0.2.0".into(), ..mixed.members[0].clone() });
    let problems = Vec::from_iter(mixed_releases(&mixed.members));
    let text = advised(mixed, &problems);
    assert!(text.contains("different releases: 0.1.0, 0.2.0"), "{text}");
}

#[test]
fn each_problem_has_a_remedy() {
    let delay = Problem::ReapingDelayed { member: "n3".into(), delay: ReapingDelay::NoAnswer };
    let problems = [absent(Absence::Down, WayOut::Replace), delay];
    assert_eq!(described(cluster("degraded", "down"), &problems).reaping_delays, ["n3 is not responding"]);

    let text = advised(cluster("degraded", "down"), &problems);
    let same_name = "start an empty node with the same name";
    for part in ["n1 is down: Start it again", same_name, "n3 is not responding: They are cleaned up"] {
        assert!(text.contains(part), "{part}: {text}");
    }

    let text = advised(cluster("degraded", "down"), &[absent(Absence::Down, WayOut::Remove)]);
    assert!(text.contains("rondo remove n1"), "{text}");
    let text = advised(cluster("unavailable", "down"), &[absent(Absence::Down, WayOut::Recover)]);
    assert!(text.starts_with("Requests for some keys fail.") && text.contains("recover --lost n1"), "{text}");
}
