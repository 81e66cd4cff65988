//! Finds the problems that show only when all members are seen together, such as mixed releases, for the status of the
//! cluster.

use std::collections::{BTreeMap, BTreeSet};

use rondo_api::{Check, Member};
use rondo_ring::{NodeId, View};

use crate::background::stability::ReapingStatus;
use crate::observe::health::{OwnFindings, present};
use crate::problem::Problem;

/// Whether a member reports that one of these checks fails.
pub(super) fn fails_any(member: &Member, checks: &[Check]) -> bool {
    checks.iter().any(|check| member.failing_checks.iter().any(|name| name == check.name()))
}

/// Reports that every member has a slow disk. No replica can then make up for another, and the cause is probably a
/// common one.
pub(super) fn all_disks_slow(members: &[Member]) -> Option<Problem> {
    let is_slow = |member| fails_any(member, &[Check::SlowDisk, Check::HungDisk]);

    if members.len() > 1 && members.iter().all(is_slow) { Some(Problem::AllDisksSlow) } else { None }
}

/// Reports that the members that are up run different releases.
pub(super) fn mixed_releases(members: &[Member]) -> Option<Problem> {
    let running = members.iter().filter(|member| member.state == "up" && !member.version.is_empty());
    let releases = BTreeSet::from_iter(running.map(|member| member.version.clone()));
    if releases.len() <= 1 {
        return None;
    }

    Some(Problem::MixedReleases { releases: Vec::from_iter(releases) })
}

/// A problem for each member that delays the reaping of deleted and expired objects.
pub(super) fn reaping_delays(status: &ReapingStatus, view: &View) -> Vec<Problem> {
    let mut problems = Vec::new();
    for (node, delay) in status.delays.iter() {
        if let Some(member) = present(view, *node) {
            problems.push(Problem::ReapingDelayed { member: member.name.clone(), delay: *delay });
        }
    }
    problems
}

/// A problem for each member whose reads do not count in some partitions until it has been refilled.
pub(super) fn awaiting_refill(view: &View, findings: &BTreeMap<NodeId, OwnFindings>) -> Vec<Problem> {
    // `untrusted` lists the partitions in which a member waits for a refill. `present` leaves out lost members.
    let waiting = findings.iter().filter(|(_, found)| !found.untrusted.is_empty());
    let members = waiting.filter_map(|(node, _)| present(view, *node));
    members.map(|member| Problem::AwaitsRefill { member: member.name.clone() }).collect()
}
