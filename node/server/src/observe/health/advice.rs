//! Turns the cluster's problems into the text of its status, and shortens long lists. This is the last step in building
//! the status.
//!
//! The status describes the problems in three ways. For example, if n2 is down:
//!
//! - The *verdict* sums up the cluster in a sentence or two: "1 of 3 nodes is down; some keys are under-replicated."
//! - The *reasons* say why it is not healthy: one sentence says that n2 is down.
//! - The *advice* lists each problem with its remedy: what the operator can do about n2.
//!
//! `cluster.health` is already set, to "healthy", "degraded" or "unavailable". The text depends on the [`Audience`],
//! because a client may not be allowed to know the names of some buckets, keys and access tokens.
//!
//! A `Check` is the category under which a problem is reported, such as a slow disk. The advice leaves out a problem
//! that is only a *symptom* of another one.

use std::collections::{BTreeMap, BTreeSet};

use rondo_api::{Advice, Check, Cluster};
use rondo_text::{agreeing, counted};

use crate::observe::health::members_check::fails_any;
use crate::problem::{Absence, Audience, HIDDEN_BUCKET, MoveBlocker, Problem, bytes_in_words, delay_in_words};

/// The most entries in `reasons` and in `reaping_delays`, and the most buckets that `advice` names for one check.
const LISTED_MAX: usize = 10;

/// Fills in the fields that list the problems. `largest` has the names of the largest buckets, with their bytes.
pub(super) fn describe(
    cluster: &mut Cluster,
    problems: &[Problem],
    largest: &[(String, u64)],
    audience: &dyn Audience,
) {
    if cluster.health != "healthy" {
        cluster.reasons = reasons(problems, audience);
    }
    cluster.reaping_delays = reaping_delays(problems);
    cluster.advice = advice(cluster, problems, largest, audience);
}

/// One sentence for each problem that makes the cluster unhealthy (`is_reason`). A missing quorum is not among them,
/// because it is only the effect of others.
fn reasons(problems: &[Problem], audience: &dyn Audience) -> Vec<String> {
    let mut reasons = Vec::new();
    let mut seen = BTreeSet::new();
    for problem in problems.iter().filter(|problem| problem.is_reason()) {
        let sentence = problem.sentence(audience);
        if seen.insert(sentence.clone()) {
            reasons.push(sentence);
        }
    }

    // The last entry of a long list counts the reasons that are left out.
    if reasons.len() > LISTED_MAX {
        let more = reasons.split_off(LISTED_MAX - 1).len();
        reasons.push(format!("{more} more reasons"));
    }
    reasons
}

/// One text for each member that delays the removal of deleted and expired objects from disk.
fn reaping_delays(problems: &[Problem]) -> Vec<String> {
    let delays = problems.iter().filter_map(|problem| match problem {
        Problem::ReapingDelayed { member, delay } => Some(delay_in_words(member, *delay)),
        _ => None,
    });
    delays.take(LISTED_MAX).collect()
}

fn advice(cluster: &Cluster, problems: &[Problem], largest: &[(String, u64)], audience: &dyn Audience) -> Vec<Advice> {
    let mut list = Vec::new();
    let mut seen = BTreeSet::new();
    let mut counts = BTreeMap::<Check, usize>::new();
    let mut largest_buckets_text = largest_buckets(largest, audience);

    for problem in problems {
        if is_symptom(cluster, problem, problems) {
            continue;
        }

        // Several members can report the same problem, and problems with hidden names read the same.
        let mut advice = problem.advice(audience);
        if !seen.insert(advice.problem.clone()) {
            continue;
        }

        // A problem that can occur hundreds of times is listed `LISTED_MAX` times per check. The rest are only counted.
        if can_be_many(problem)
            && let Some(check) = problem.check()
        {
            let count = counts.entry(check).or_default();
            *count += 1;
            if *count > LISTED_MAX {
                continue;
            }
        }

        // The largest buckets are named only once, in the advice for the first full disk.
        if is_about_space(problem)
            && let Some(text) = largest_buckets_text.take()
        {
            advice.remedy += &text;
        }
        list.push(advice);
    }

    for (check, count) in counts {
        if count > LISTED_MAX {
            list.push(left_out(check, count - LISTED_MAX));
        }
    }
    list
}

/// Whether a single cause can give this problem to every bucket or every member.
fn can_be_many(problem: &Problem) -> bool {
    matches!(
        problem,
        Problem::BucketNTooHigh { .. }
            | Problem::BucketLost { .. }
            | Problem::BucketConverting { .. }
            | Problem::QuotaNear { .. }
            | Problem::QuotaReached { .. }
            | Problem::ReapingDelayed { .. }
            | Problem::NarrowPath { .. }
            | Problem::RepairsPaused { .. }
            | Problem::NoSpaceToTakeOver { .. }
    )
}

/// The entry that stands for `count` problems of a check that are not listed.
fn left_out(check: Check, count: usize) -> Advice {
    let problem = format!("the check {} has found {}", check.name(), counted(count, "more problem", "more problems"));
    check.advice(problem, "Resolve those that are listed to see the rest")
}

/// Whether another problem names the cause of this one, and has the better remedy.
fn is_symptom(cluster: &Cluster, problem: &Problem, all: &[Problem]) -> bool {
    let member_named = |name: &str| cluster.members.iter().find(|member| member.name == name);

    match problem {
        // `Absent` means that a member is down or fails requests. This one is running behind a network fault, so the
        // operator should neither start it nor remove it.
        Problem::Absent { member, .. } if all.iter().any(|other| cuts_off(other, member)) => true,

        // A region that is down gets one piece of advice for all its members.
        Problem::Absent { member, why: Absence::Down, .. } => {
            let its_region = member_named(member).and_then(|member| member.region.as_ref());
            cluster.regions.iter().any(|region| Some(&region.name) == its_region && region.up == 0)
        }

        // The member fails requests, and itself reports a likely cause: one of these checks fails there.
        Problem::Absent { member, why: Absence::Failing, .. } => {
            let causes = [Check::SlowDisk, Check::HungDisk, Check::Stalls];
            member_named(member).is_some_and(|member| fails_any(member, &causes))
        }

        // One member does not know why the move is stuck, but another reports that its own disk holds it up.
        Problem::MoveStuck { why: MoveBlocker::Unknown { .. }, .. } => {
            all.iter().any(|other| matches!(other, Problem::MoveStuck { why: MoveBlocker::NoSpace { .. }, .. }))
        }

        // A member that waits for a refill also reports the state of its disk, which is the cause.
        Problem::AwaitsRefill { .. } => true,

        _ => false,
    }
}

/// Whether a problem is a network fault that explains why a member is out of reach.
fn cuts_off(problem: &Problem, member: &str) -> bool {
    match problem {
        // A *narrow* path is one that loses large packets.
        Problem::NarrowPath { peer } => peer == member,
        // An isolated member has narrow paths to all its peers, so it cannot tell which of them are really down. This
        // affects only its own status: the peers see it as down, and do not collect its findings.
        Problem::Isolated { .. } => true,
        _ => false,
    }
}

/// Whether the problem is a disk that is full, or almost full.
pub(super) fn is_about_space(problem: &Problem) -> bool {
    matches!(problem, Problem::DiskAlmostFull { .. } | Problem::DiskFull { .. })
}

/// Lists the largest buckets, as text to append to a remedy. `None` if the audience may know none of them.
fn largest_buckets(largest: &[(String, u64)], audience: &dyn Audience) -> Option<String> {
    if !largest.iter().any(|(name, _)| audience.sees_bucket(name)) {
        return None;
    }

    let mut entries = Vec::new();
    for (name, bytes) in largest {
        if audience.sees_bucket(name) {
            entries.push(format!("{name} ({})", bytes_in_words(*bytes)));
        } else {
            entries.push(HIDDEN_BUCKET.into());
        }
    }
    Some(format!(". Largest buckets, counting all replicas: {}", entries.join(", ")))
}

/// The state of the cluster in a sentence or two. The cluster has `members` members, of which `down` are down.
/// `do_defaults_fail` says whether a bucket with the default N, R and W would lack its quorum. Call this after
/// `describe`, because it reads `cluster.advice`.
pub(super) fn verdict(cluster: &Cluster, down: usize, members: usize, do_defaults_fail: bool) -> Vec<String> {
    if cluster.health == "unavailable" || cluster.advice.iter().any(Advice::is_critical) {
        return vec!["Requests for some keys fail.".into()];
    }

    if cluster.health == "healthy" {
        if cluster.advice.is_empty() {
            return vec!["The cluster is healthy.".into()];
        }
        return vec!["All keys are fully replicated, but something needs attention.".into()];
    }

    let effect_on_requests = if do_defaults_fail {
        "All buckets work, but a new one with the default N, R and W would not."
    } else {
        "Requests with the default N, R and W still succeed."
    };
    vec![format!("{}.", degradation(cluster, down, members)), effect_on_requests.into()]
}

/// What is wrong with a degraded cluster. It can be degraded while every partition has its replicas: by a broken link
/// between regions, or by a bucket with an N above the number of members.
fn degradation(cluster: &Cluster, down: usize, members: usize) -> String {
    let nodes = counted(members, "node", "nodes");
    let verb = agreeing(down, "is", "are");
    // `all_owners` counts the partitions that have all their replicas.
    let is_under_replicated = cluster.partitions.all_owners < cluster.partitions.total;

    match (down, is_under_replicated) {
        (0, false) => "The cluster is degraded".into(),
        (0, true) => "Some keys are under-replicated".into(),
        (_, false) => format!("{down} of {nodes} {verb} down"),
        (_, true) => format!("{down} of {nodes} {verb} down; some keys are under-replicated"),
    }
}

#[cfg(test)]
mod tests;
