//! Tests of what the status finds in buckets with different replicas.

use std::sync::Arc;

use rondo_api::reports::Reach;
use rondo_ring::{Layout, Liveness, Member, PartitionCount, ReplicationFactor};

use super::*;
use crate::observe::health::tests::view;

const LOCAL: ConsistencyLevel = ConsistencyLevel::LocalQuorum;
const QUORUM: ConsistencyLevel = ConsistencyLevel::Quorum;

fn own(name: &str, n: u8, level: ConsistencyLevel) -> QuorumGroup {
    let n = ReplicationFactor::new(n).unwrap().into();
    let quorums = Quorums { n, r: level, w: level, is_sloppy: false, is_linearizable: false };
    QuorumGroup { quorums, has_defaults: false, is_used: true, names: vec![name.into()] }
}

pub(in crate::observe::health) fn defaults(n: u8) -> QuorumGroup {
    QuorumGroup { has_defaults: true, ..own("", n, QUORUM) }
}

/// The members 1 to 3 are in `eu`, 4 to 6 in `us`, and 7 is in `za`.
pub(in crate::observe::health) fn regions(this: u128, members: u8, down: &[u128]) -> View {
    let zone = |id| ["eu/a", "us/a", "za/a"][(id as usize - 1) / 3].into();
    let all = (1..=members.into()).map(|id| Member { id: NodeId(id), zone: zone(id), weight: 1 }).collect();
    let layout = Layout::bootstrap(all, PartitionCount::new(4).unwrap(), ReplicationFactor::new(members).unwrap());
    let liveness = |node: NodeId| if down.contains(&node.0) { Liveness::Down } else { Liveness::Up };
    View::of_layout(NodeId(this), Arc::new(layout.unwrap()), liveness)
}

/// The problems, whether the cluster is unavailable, and the partitions that are whole and below their quorum.
fn evaluated(
    view: &View,
    findings: &BTreeMap<NodeId, OwnFindings>,
    groups: &[QuorumGroup],
) -> (Vec<String>, bool, [u32; 2]) {
    let links = RegionLinks::of(view, findings);
    let presence = UsableMembers::new(view, findings, &links, |_| false);
    let (assessment, Partitions { all_owners, below_quorum, .. }) =
        (presence.evaluate(groups), presence.partitions(groups));
    let problems =
        assessment.problems.iter().cloned().chain(links.problems()).map(|problem| problem.to_string()).collect();
    (problems, assessment.is_unavailable(), [all_owners, below_quorum])
}

#[test]
fn a_replica_that_waits_for_its_refill_is_no_reader() {
    let with = |untrusted: &[u16], partly: &[(u16, u8)]| {
        let reach = Some(Reach { partly_trusted: partly.iter().copied().collect(), ..Reach::default() });
        let findings = [(NodeId(2), OwnFindings { untrusted: untrusted.into(), reach, ..OwnFindings::default() })];
        evaluated(&view(3, 3, &[3]), &findings.into(), &[defaults(3)]).0
    };
    assert_eq!(with(&[3, 9], &[(9, 2)]), ["2 of 16 partitions of buckets with the default N, R and W cannot be read"]);
    assert!(with(&[], &[]).is_empty() && with(&[3], &[(3, 3)]).is_empty());
}

/// The findings of members with full disks.
fn full(members: &[u128]) -> BTreeMap<NodeId, OwnFindings> {
    let problems = vec![Problem::DiskFull { member: "n".into() }];
    members
        .iter()
        .map(|id| (NodeId(*id), OwnFindings { problems: problems.clone(), ..OwnFindings::default() }))
        .collect()
}

#[test]
fn a_replica_that_stores_nothing_counts_for_reads_but_not_for_writes() {
    let with = |members| evaluated(&view(3, 3, &[]), &full(members), &[defaults(3)]);
    let problem = "16 of 16 partitions of buckets with the default N, R and W cannot be written";
    assert_eq!(with(&[2]), (vec![], false, [0, 0]));
    assert_eq!(with(&[2, 3]), (vec![problem.into()], true, [0, 16]));
    assert_eq!(with(&[1, 2, 3]), (vec![problem.into()], true, [0, 16]));
}

#[test]
fn every_kind_of_bucket_needs_enough_disks() {
    let strict = |n, level| own("b", n, level).quorums;
    let sloppy = |n, level| Quorums { is_sloppy: true, ..strict(n, level) };
    let linearizable = |n| Quorums { is_linearizable: true, ..strict(n, QUORUM) };
    let (one, all) = (ConsistencyLevel::One, ConsistencyLevel::All);

    // The members, those that are down, and the most others whose disks may be full.
    for (quorums, members, down, tolerated) in [
        (strict(3, one), 3, &[][..], 2),
        (strict(3, all), 3, &[], 0),
        (strict(1, one), 3, &[], 0),
        (strict(5, QUORUM), 5, &[], 2),
        (strict(5, QUORUM), 5, &[5], 1),
        (strict(3, QUORUM), 5, &[], 1),
        (sloppy(3, QUORUM), 3, &[], 1),
        (sloppy(3, QUORUM), 5, &[], 3),
        (sloppy(3, QUORUM), 5, &[5], 2),
        (sloppy(3, one), 5, &[], 4),
        (linearizable(3), 3, &[], 1),
        (linearizable(5), 5, &[], 2),
    ] {
        let view = view(members, members as u8, down);
        let group = QuorumGroup { quorums, ..own("b", 3, QUORUM) };
        let shortage = |count| {
            let (findings, links) = (full(&Vec::from_iter(1..=count)), RegionLinks::default());
            match UsableMembers::new(&view, &findings, &links, |_| false).worst_shortage(&group) {
                Some(Problem::NoQuorum { shortage, .. }) => Some(shortage),
                _ => None,
            }
        };
        assert_eq!([shortage(tolerated), shortage(tolerated + 1)], [None, Some(Shortage::Disks)], "{quorums:?}");
    }
}

#[test]
fn a_sloppy_write_fails_without_fallbacks() {
    let group = QuorumGroup { quorums: Quorums { is_sloppy: true, ..defaults(3).quorums }, ..own("b", 3, QUORUM) };
    let (problems, ..) = evaluated(&view(3, 3, &[2, 3]), &BTreeMap::new(), &[group]);
    assert_eq!(problems, ["16 of 16 partitions of bucket b cannot be written"]);
}

#[test]
fn full_disks_fail_the_local_quorums_of_their_own_region() {
    let (problems, ..) = evaluated(&regions(1, 6, &[]), &full(&[4, 5]), &[own("carts", 6, LOCAL)]);
    assert_eq!(problems, ["4 of 4 partitions of bucket carts cannot be written in us"]);
}

#[test]
fn replicas_beyond_the_default_n_are_missed_by_their_buckets() {
    let (view, none) = (regions(1, 6, &[4, 5, 6]), BTreeMap::new());
    assert_eq!(evaluated(&view, &none, &[defaults(3)]), (vec![], false, [4, 0]));
    assert_eq!(evaluated(&view, &none, &[defaults(3), own("carts", 6, LOCAL)]), (vec![], false, [0, 0]));
}

#[test]
fn unused_defaults_do_not_fail() {
    let (none, unused) = (BTreeMap::new(), |n| QuorumGroup { is_used: false, ..defaults(n) });
    for (view, n) in [(regions(1, 6, &[4, 5, 6]), 6), (regions(4, 6, &[1, 2, 3]), 3)] {
        assert_eq!(evaluated(&view, &none, &[unused(n), own("carts", 6, LOCAL)]), (vec![], false, [0, 0]));
        for groups in [[defaults(n), own("carts", 6, LOCAL)], [unused(n), own("carts", 6, QUORUM)]] {
            let (problems, is_unavailable, partitions) = evaluated(&view, &none, &groups);
            assert_eq!((problems.len(), is_unavailable, partitions), (1, true, [0, 4]));
        }
    }
}

#[test]
fn every_region_finds_the_broken_link_between_two() {
    for this in [1, 4, 7] {
        let view = regions(this, 7, &[]);
        let found = |id: u128| {
            let silent_regions =
                Vec::from_iter([Some("za"), None, Some("eu")][(id as usize - 1) / 3].map(String::from));
            let is_silent = silent_regions.iter().any(|region| view.region(view.this()) == Some(region));
            let reach = (!is_silent).then(|| Reach { silent_regions, ..Reach::default() });
            (NodeId(id), OwnFindings { is_silent, reach, ..OwnFindings::default() })
        };
        let groups = [defaults(7), own("home", 3, QUORUM)];
        let problems = ["4 of 4 partitions of bucket home cannot be read in za", "the link between eu and za is down"];
        assert_eq!(
            evaluated(&view, &(1..=7).map(found).collect(), &groups),
            (problems.map(String::from).into(), false, [0, 0])
        );
    }
}
