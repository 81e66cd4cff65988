//! The checks of what every node sees, and the verdict: for `rondo status`, the console and the alerts.

use std::collections::BTreeSet;

use rondo_api::{Advice, Check, Cluster, Member, Subject};
use rondo_text::{agreeing, counted};

use crate::observe::health::regions;
use crate::observe::health::way_out::WayOut;

/// Adds the problems to what is known about the cluster, and what to do about each. `down` names the members
/// that are down, and `found` has the findings of other checks.
pub(super) fn add_advice(
    cluster: &mut Cluster,
    down: &[&str],
    way_out: WayOut,
    found: impl IntoIterator<Item = Advice>,
) {
    let (mut told, found) = (BTreeSet::new(), Vec::from_iter(found));
    let all = problems(cluster, down, way_out, &found).into_iter().chain(found);
    cluster.advice = all.filter(|advice| told.insert(advice.problem.clone())).collect();
}

/// The state of the cluster in a sentence or two. `down` of its `members` are down. `do_defaults_fail`: whether a
/// bucket without properties would lack its quorum.
pub(super) fn verdict(cluster: &Cluster, down: usize, members: usize, do_defaults_fail: bool) -> String {
    let do_requests_fail = cluster.health == "unavailable" || cluster.advice.iter().any(Advice::is_critical);
    let requests = match do_defaults_fail {
        true => "All buckets work, but a new one with the default N, R and W would not.",
        false => "Requests with the default N, R and W still succeed.",
    };
    match &*cluster.health {
        _ if do_requests_fail => "Requests for some keys fail.".into(),
        "healthy" if cluster.advice.is_empty() => "The cluster is healthy.".into(),
        "healthy" => "All keys are fully replicated, but something needs attention.".into(),
        _ => format!("{}. {requests}", degradation(cluster, down, members)),
    }
}

/// What is wrong with a degraded cluster. It can be degraded while every partition has its replicas: by a broken link
/// between regions, or by a bucket with an N above the number of members.
fn degradation(cluster: &Cluster, down: usize, members: usize) -> String {
    let (nodes, verb) = (counted(members, "node", "nodes"), agreeing(down, "is", "are"));
    match (down, cluster.partitions.all_owners < cluster.partitions.total) {
        (0, false) => "The cluster is degraded".into(),
        (0, true) => "Some keys are under-replicated".into(),
        (_, false) => format!("{down} of {nodes} {verb} down"),
        (_, true) => format!("{down} of {nodes} {verb} down; some keys are under-replicated"),
    }
}

/// A member's finding, without the names that the client may not know. The finding itself stays, so that the verdict is the
/// same for every client.
pub(super) fn shown(advice: &Advice, may_know: impl Fn(Subject<'_>) -> bool) -> Advice {
    let problem = match advice.subject().filter(|subject| !may_know(*subject)) {
        Some(Subject::Key { .. }) => "a key that this access token may not read is very large, or was damaged",
        Some(Subject::Group { .. }) => "a group that this access token may not read is disproportionately large",
        Some(Subject::Index { .. }) => "an index of another bucket is being built",
        Some(Subject::Token) => {
            "an access token that is in use has expired or expires soon; an administrator can see its name"
        }
        None => &advice.problem,
    };
    Advice { problem: problem.into(), ..advice.clone() }
}

/// Whether the whole region of a member is down. It then gets one advice for all.
fn is_region_away(cluster: &Cluster, name: &str) -> bool {
    let own = cluster.members.iter().find(|member| member.name == name).and_then(|member| member.region.as_ref());
    cluster.regions.iter().any(|region| Some(&region.name) == own && region.up == 0)
}

/// What helps if the reason is an N for which the cluster is too small.
fn more_room(cluster: &Cluster, reason: &str) -> Option<String> {
    let filled = cluster.regions.iter().map(|region| region.members.min(region.places.into())).sum();
    let (add, room) = match cluster.regions.is_empty() {
        true => ("Add nodes", cluster.members.len()),
        false => ("Add nodes and replica slots (rondo regions)", filled),
    };
    match Vec::from_iter(reason.split(' '))[..] {
        ["n", "is", ..] => Some(format!("{add}, or lower the default N: rondo bucket defaults n={room}")),
        ["bucket", name, "has", ..] => Some(format!("{add}, or lower its N: rondo bucket set {name} n={room}")),
        ["linearizable", "bucket", ..] => Some(format!("{add}. The N of a linearizable bucket cannot change")),
        _ => None,
    }
}

fn fails_any(member: &Member, checks: &[Check]) -> bool {
    checks.iter().any(|check| member.failing_checks.iter().any(|name| name == check.name()))
}

/// Whether the reason is the silence of a member that has reported the cause itself.
fn is_symptom(cluster: &Cluster, reason: &str) -> bool {
    let causes = [Check::SlowDisk, Check::HungDisk, Check::Stalls];
    let silent = reason.strip_suffix(" is not responding");
    cluster.members.iter().any(|member| silent == Some(&member.name) && fails_any(member, &causes))
}

/// If every disk is slow, no replica can make up for another, and the cause is probably a common one.
fn all_disks_slow(members: &[Member]) -> Option<Advice> {
    let is_slow = |member| fails_any(member, &[Check::SlowDisk, Check::HungDisk]);
    (members.len() > 1 && members.iter().all(is_slow)).then(|| {
        let remedy = "Check their shared storage, or reduce the write load";
        Check::SlowDisk.advice("the disks of all members are slow, so writes are slow too", remedy)
    })
}

/// A reason that is `explained` has its own remedy there.
fn problems(cluster: &Cluster, down: &[&str], way_out: WayOut, explained: &[Advice]) -> Vec<Advice> {
    let mut found = Vec::from_iter(cluster.regions.iter().filter_map(regions::advice));
    found.extend(all_disks_slow(&cluster.members));
    let mut add = |check: Check, problem: String, remedy: String| found.push(check.advice(problem, remedy));
    let lost = down.join(",");
    for name in down.iter().filter(|name| !is_region_away(cluster, name)) {
        let otherwise = match way_out {
            WayOut::Recover => {
                format!("If the disks of all down nodes are permanently lost: rondo recover --lost {lost}")
            }
            WayOut::Remove => format!("If it will not come back: rondo remove {name}"),
            WayOut::Replace => "If its disk is lost, start an empty node with the same name".into(),
        };
        add(Check::Member, format!("{name} is down"), format!("Start it again, and it will catch up. {otherwise}"));
    }
    for reason in cluster.reasons.iter().filter(|reason| !reason.ends_with("is down")) {
        let (check, remedy) = match more_room(cluster, reason) {
            Some(remedy) => (Check::Owners, remedy),
            None if explained.iter().any(|advice| advice.problem == *reason) => continue,
            None if is_symptom(cluster, reason) => continue,
            None => (Check::Member, "This usually resolves itself. Run rondo events to see what happened".into()),
        };
        add(check, reason.clone(), remedy);
    }
    for delay in &cluster.reaping_delays {
        let remedy = match delay.ends_with("is not responding") || delay.ends_with("was down") {
            true => "They are cleaned up once that member responds or is removed",
            false => "This usually resolves itself within minutes",
        };
        add(Check::Reaping, format!("deleted objects stay on disk: {delay}"), remedy.into());
    }
    let running = cluster.members.iter().filter(|member| member.state == "up" && !member.version.is_empty());
    let versions = Vec::from_iter(BTreeSet::from_iter(running.map(|member| &*member.version)));
    if versions.len() > 1 {
        let problem = format!("the nodes run different releases: {}", versions.join(", "));
        add(
            Check::Releases,
            problem,
            "Upgrade the remaining nodes: new features are enabled only when all nodes run the new release".into(),
        );
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use rondo_api::{Disk, Partitions};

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
        };
        Cluster {
            cluster_id: "1".into(),
            health: health.into(),
            reasons: Vec::new(),
            verdict: String::new(),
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

    fn advised(mut cluster: Cluster, way_out: WayOut, found: &[Advice]) -> String {
        let down = Vec::from_iter((cluster.members[0].state == "down").then_some("n1"));
        add_advice(&mut cluster, &down, way_out, found.to_vec());
        let lines = cluster.advice.iter().map(|advice| format!("\n{}: {}", advice.problem, advice.remedy));
        lines.fold(verdict(&cluster, down.len(), cluster.members.len(), false), |text, line| text + &line)
    }

    #[test]
    fn a_healthy_cluster_needs_nothing() {
        assert_eq!(advised(cluster("healthy", "up"), WayOut::Remove, &[]), "The cluster is healthy.");
    }

    #[test]
    fn a_degraded_cluster_counts_its_nodes_that_are_down() {
        let says = |down, quorum, do_defaults_fail| {
            let partitions = Partitions { total: 16, all_owners: 16 - quorum, quorum, below_quorum: 0 };
            verdict(&Cluster { partitions, ..cluster("degraded", "up") }, down, 4, do_defaults_fail)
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
    fn a_finding_keeps_its_check_and_loses_the_names_that_the_client_may_not_know() {
        let key = Check::Keys.advice("key \"ann\" in bucket payroll was damaged on n1", "Restore it");
        let index = Check::Index.advice("n1 has built 7 % of the index of /ann in bucket payroll", "Wait");
        for found in [key, index] {
            assert_eq!(shown(&found, |_| true), found);
            let hidden = shown(&found, |_| false);
            assert!(
                hidden.check == found.check && !["ann", "payroll"].iter().any(|name| hidden.problem.contains(name))
            );
        }
    }

    #[test]
    fn an_n_without_room_gets_the_command_that_lowers_it() {
        for (reason, remedy) in [
            ("n is 6, but the cluster has only 1 member", "rondo bucket defaults n=1"),
            ("bucket carts has n=6, but the cluster has only 1 member", "rondo bucket set carts n=1"),
            ("linearizable bucket locks has n=6, but the cluster has only 1 member", "cannot change"),
        ] {
            let small = Cluster { reasons: vec![reason.into()], ..cluster("degraded", "up") };
            assert!(advised(small, WayOut::Remove, &[]).ends_with(remedy), "{reason}");
        }
    }

    #[test]
    fn a_reason_keeps_the_remedy_of_its_check() {
        let link = [Check::Regions.advice("eu cannot reach us", "Mend the link")];
        let cut = Cluster { reasons: vec![link[0].problem.clone()], ..cluster("degraded", "up") };
        let text = advised(cut, WayOut::Remove, &link);
        assert!(text.ends_with("eu cannot reach us: Mend the link") && !text.contains("resolves itself"), "{text}");
    }

    #[test]
    fn a_cause_replaces_its_symptom_and_a_common_cause_is_named() {
        let mut two = Cluster { reasons: vec!["n1 is not responding".into()], ..cluster("degraded", "suspect") };
        two.members.push(Member { name: "n2".into(), ..two.members[0].clone() });
        let says = |cluster: &Cluster| {
            let text = advised(cluster.clone(), WayOut::Remove, &[]);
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
        let text = advised(mixed, WayOut::Remove, &[]);
        assert!(text.contains("different releases: 0.1.0, 0.2.0"), "{text}");
    }

    #[test]
    fn each_problem_has_a_remedy() {
        let mut troubled = cluster("degraded", "down");
        troubled.reaping_delays.push("n3 is not responding".into());
        let own = [Check::Disk.advice("a write failed", "Look")];
        let text = advised(troubled, WayOut::Replace, &own);
        let same_name = "start an empty node with the same name";
        for part in ["n1 is down: Start it again", same_name, "n3 is not responding", "a write failed"] {
            assert!(text.contains(part), "{part}: {text}");
        }
        assert!(advised(cluster("degraded", "down"), WayOut::Remove, &[]).contains("rondo remove n1"));
        let text = advised(cluster("unavailable", "down"), WayOut::Recover, &[]);
        assert!(text.starts_with("Requests for some keys fail.") && text.contains("recover --lost n1"), "{text}");
    }
}
