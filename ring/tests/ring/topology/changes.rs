//! T1 and T8: voters, and which changes are refused.

use std::collections::BTreeSet;

use rondo_ring::topology::{Change, Role, TopologyFacts};
use rondo_ring::{ClusterVersion, NodeId, Topology, TopologyMember};

use super::{all_done, cluster, member, settle};
use crate::common::{n, node, partitions, q};

fn after(topology: &Topology, changes: &[Change], down: &[usize]) -> Topology {
    let down = down.iter().map(|number| node(*number)).collect();
    let facts = TopologyFacts { changes: changes.to_vec(), down, ..all_done(topology) };
    topology.advance(&facts).unwrap_or_else(|| topology.clone())
}

fn refusal(topology: &Topology, change: Change) -> String {
    topology.check(&change).expect_err("refused").to_string()
}

fn found(zones: &[&str]) -> Topology {
    let members = zones.iter().enumerate().map(|(number, zone)| member(number, zone)).collect();
    Topology::bootstrap(members, q(16), n(3)).unwrap()
}

fn voter_zones(topology: &Topology) -> Vec<&str> {
    let zone = |id: &NodeId| topology.member(*id).unwrap().zone.as_str();
    let mut zones: Vec<&str> = topology.voters().iter().map(zone).collect();
    zones.sort_unstable();
    zones
}

#[test]
fn t1_voters_are_in_distinct_zones_where_there_are_such() {
    assert_eq!(voter_zones(&found(&["a", "a"])), ["a"]);
    assert_eq!(voter_zones(&found(&["a", "a", "b", "c"])), ["a", "b", "c"]);
    assert_eq!(voter_zones(&found(&["a", "a", "a", "a", "b", "b"])), ["a", "a", "a", "b", "b"]);
    assert_eq!(voter_zones(&found(&["a", "a", "a", "a", "b", "c", "d", "e"])), ["a", "b", "c", "d", "e"]);
}

#[test]
fn t1_voters_that_leave_or_are_lost_are_replaced_and_others_stay() {
    let start = found(&["here"; 9]);
    let voters: BTreeSet<NodeId> = start.voters().iter().copied().collect();
    let number = |id: NodeId| (0..9).find(|number| node(*number) == id).unwrap();
    let (gone, down) = (number(start.voters()[0]), number(start.voters()[1]));
    for change in [Change::Leave(node(gone)), Change::Remove(node(gone))] {
        let next = after(&start, &[change], &[gone, down]);
        let now: BTreeSet<NodeId> = next.voters().iter().copied().collect();
        assert_eq!(voters.difference(&now).collect::<Vec<_>>(), [&node(gone)], "the one that is only down stays");
        assert_eq!(now.len(), 5);
    }
}

#[test]
fn a_leaver_is_a_member_until_it_owns_nothing() {
    let start = cluster(5, 16);
    let leaving = after(&start, &[Change::Leave(node(2)), Change::Leave(node(2))], &[]);
    assert_eq!(leaving.member(node(2)).unwrap().role, Role::Leaving);
    let steps = settle(leaving);
    assert_eq!(steps.last().unwrap().member(node(2)), None);
    // One that comes back in time keeps its place.
    let stayed = after(&steps[1], &[Change::Stay(node(2))], &[]);
    assert_eq!(settle(stayed).last().unwrap().members(), start.members());
}

#[test]
fn a_leaver_that_is_down_is_a_member_until_it_is_removed() {
    let leaving = after(&cluster(5, 16), &[Change::Leave(node(2))], &[]);
    let before_release = settle(leaving).into_iter().rfind(|topology| topology.member(node(2)).is_some());
    let next = |now: &Topology| now.advance(&TopologyFacts { down: [node(2)].into(), ..all_done(now) });
    let waiting = std::iter::successors(before_release, next).last().unwrap();
    assert!(waiting.next().is_none(), "it owns nothing");
    assert_eq!(waiting.member(node(2)).map(|member| member.role), Some(Role::Leaving));
    assert_eq!(after(&waiting, &[Change::Remove(node(2))], &[2]).member(node(2)), None);
}

#[test]
fn a_replacement_gets_the_places_of_the_lost_member() {
    let start = cluster(5, 64);
    let by = TopologyMember { name: "n2".into(), ..member(7, "here") };
    assert!(refusal(&start, Change::Join(by.clone())).starts_with("the name \"n2\" belongs to a member"));
    let change = Change::Replace { lost: node(2), by };
    assert_eq!(
        start.advance(&TopologyFacts { changes: vec![change.clone()], ..all_done(&start) }),
        None,
        "n2 is not down"
    );
    let end = settle(after(&start, &[change], &[2])).pop().unwrap();
    let places = |topology: &Topology, id: NodeId| topology.current().owned_partitions(id);
    assert_eq!((places(&end, node(7)), places(&end, node(2))), (places(&start, node(2)), 0));
    assert!([0, 1, 3, 4].iter().all(|other| places(&end, node(*other)) == places(&start, node(*other))));
}

#[test]
fn t8_too_few_members_never_remain() {
    let start = cluster(4, 16);
    let text = "2 members would remain, but a bucket has 3 replicas: replace the member, or add another one first";
    let leaving = after(&start, &[Change::Leave(node(0)), Change::Leave(node(1))], &[]);
    assert_eq!(leaving.members().iter().filter(|m| m.role == Role::Leaving).count(), 1, "the second is refused");
    for refused in [Change::Leave(node(1)), Change::Remove(node(1))] {
        assert_eq!(refusal(&leaving, refused), text);
    }
    // A member that joins in the same decision counts.
    let both = after(&leaving, &[Change::Leave(node(1)), Change::Join(member(4, "here"))], &[]);
    assert_eq!(both.member(node(1)).unwrap().role, Role::Leaving);
    // The table may get more replicas than there are members, as a founding one does.
    let wide = settle(after(&start, &[Change::Replicas(n(5))], &[])).pop().unwrap();
    assert_eq!(wide.current().replicas(rondo_ring::PartitionId(0)).len(), 4);
    assert!(refusal(&wide, Change::Leave(node(0))).starts_with("3 members would remain, but a bucket has 5 replicas"));
}

#[test]
fn t8_no_change_gives_up_most_replicas_of_a_partition() {
    let start = settle(after(&cluster(7, 64), &[Change::Replicas(n(5))], &[])).pop().unwrap();
    let replicas = start.current().replicas(rondo_ring::PartitionId(0));
    let replace = |place: usize| Change::Replace { lost: replicas[place], by: member(10 + place, "here") };
    let changes = [replace(0), Change::Remove(replicas[1]), replace(2)];
    for (smallest, allowed) in [(1, 0), (2, 1), (3, 1), (4, 2), (5, 2)] {
        let factors_in_force = BTreeSet::from([n(smallest), n(5)]);
        let is_allowed = |at: &usize| start.check_majorities(&changes[..*at], &changes[*at], &factors_in_force).is_ok();
        assert_eq!((0..3).take_while(is_allowed).count(), allowed, "one node is asked, n={smallest}");
        let (changes, down) = (changes[..=allowed].to_vec(), replicas[..3].iter().copied().collect());
        let next = start.advance(&TopologyFacts { changes, down, factors_in_force, ..all_done(&start) });
        let lost = next.iter().flat_map(Topology::members).filter(|member| member.role == Role::Lost);
        assert_eq!(lost.count(), allowed, "several nodes are asked, n={smallest}");
    }
}

#[test]
fn a_table_with_fewer_replicas_keeps_the_first_ones() {
    let wide = settle(after(&cluster(6, 64), &[Change::Replicas(n(5))], &[])).pop().unwrap();
    let narrow = settle(after(&wide, &[Change::Replicas(n(3))], &[])).pop().unwrap();
    let kept = |p| wide.current().replicas(p)[..3] == *narrow.current().replicas(p);
    let kept = partitions(wide.current()).filter(|p| kept(*p)).count();
    assert!(kept > 48 && narrow.n() == n(3), "{kept} of 64 partitions stay");
}

#[test]
fn refused_changes_say_what_is_allowed() {
    let start = cluster(4, 16);
    let join = |member: TopologyMember| refusal(&start, Change::Join(member));
    assert!(refusal(&start, Change::Leave(node(9))).ends_with("is not a member: `rondo status` lists the members"));
    assert!(join(member(1, "here")).ends_with("is already a member"));
    assert_eq!(
        join(TopologyMember { name: String::new(), ..member(9, "a") }),
        "a name of 0 bytes: 1 to 255 are allowed"
    );
    assert!(join(member(9, "")).ends_with("has a name of 0 bytes: 1 to 255 are allowed"));
    assert!(refusal(&start, Change::Weight(node(1), 0)).ends_with("must be from 1 to 1,000"));
    let lost = after(&start, &[Change::Remove(node(1))], &[1]);
    assert!(refusal(&lost, Change::Stay(node(1))).contains("can rejoin only as a new member"));
    let full = cluster(1_000, 1);
    assert_eq!(refusal(&full, Change::Join(member(1_000, "a"))), "1001 members: 1 to 1,000 are allowed");
}

#[test]
fn a_plan_says_what_each_node_gets_and_gives() {
    let start = cluster(5, 64);
    let plan = start.plan(&[Change::Leave(node(0)), Change::Join(member(5, "here"))], &[n(3)].into()).unwrap();
    let of = |number: usize| plan.nodes.iter().find(|plan| plan.node == node(number)).unwrap();
    let share = start.current().owned_partitions(node(0));
    assert_eq!((of(0).receives, of(0).gives, of(0).owns), (0, share, 0));
    assert_eq!((of(5).receives, of(5).gives, of(5).owns), (share, 0, share));
    assert_eq!(plan.nodes.iter().map(|plan| plan.receives).sum::<usize>(), share);
    assert!(start.plan(&[Change::Leave(node(9))], &[n(3)].into()).is_err());
    assert!(start.plan(&[], &[n(3)].into()).unwrap().nodes.iter().all(|plan| plan.receives + plan.gives == 0));
}

#[test]
fn a_removed_member_is_never_taken_for_a_forgotten_one() {
    let changed = |topology: &Topology, change, down| settle(after(topology, &[change], &[down])).pop().unwrap();
    let join = |topology: &Topology, number| changed(topology, Change::Join(member(number, "here")), number);
    let remove = |topology: &Topology, number| changed(topology, Change::Remove(node(number)), number);
    let before_upgrade = cluster(4, 8);
    let mut start = remove(&before_upgrade, 3);
    start.set_cluster_version(ClusterVersion::FORMER_MEMBERS);
    assert!(!start.has_forgotten(node(3), &before_upgrade));

    let joined = join(&start, 4);
    assert!(join(&start, 5).has_forgotten(node(4), &joined), "that is another history");
    let mut later = remove(&joined, 4);
    for number in 5..75 {
        assert!(!later.has_forgotten(node(4), &joined));
        later = remove(&join(&later, number), number);
    }
    assert_eq!(later.former_members().len(), 64);
}
