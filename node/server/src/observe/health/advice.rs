//! The last step of the status: the problems become text, and long lists are shortened.

use std::collections::{BTreeMap, BTreeSet};

use rondo_api::{Advice, Check, Cluster};
use rondo_text::{agreeing, counted};

use crate::observe::health::members_check::fails_any;
use crate::problem::{Absence, Audience, HIDDEN_BUCKET, MoveBlocker, Problem, bytes_in_words, delay_in_words};

/// The most entries in `reasons` and in `reaping_delays`, and the most buckets that `advice` names for one check.
const LISTED_MAX: usize = 10;

/// Fills in the fields that list the problems. `largest` has the largest buckets, with their bytes.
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

fn reasons(problems: &[Problem], audience: &dyn Audience) -> Vec<String> {
    let mut told = BTreeSet::new();
    let sentences = problems.iter().filter(|problem| problem.is_reason()).map(|problem| problem.sentence(audience));
    let mut reasons = Vec::from_iter(sentences.filter(|sentence| told.insert(sentence.clone())));

    if reasons.len() > LISTED_MAX {
        let more = reasons.split_off(LISTED_MAX - 1).len();
        reasons.push(format!("{more} more reasons"));
    }
    reasons
}

fn reaping_delays(problems: &[Problem]) -> Vec<String> {
    let delays = problems.iter().filter_map(|problem| match problem {
        Problem::ReapingDelayed { member, delay } => Some(delay_in_words(member, *delay)),
        _ => None,
    });
    delays.take(LISTED_MAX).collect()
}

fn advice(cluster: &Cluster, problems: &[Problem], largest: &[(String, u64)], audience: &dyn Audience) -> Vec<Advice> {
    let mut list = Vec::new();
    let mut told = BTreeSet::new();
    let mut counts = BTreeMap::<Check, usize>::new();
    let mut largest = largest_buckets(largest, audience);

    for problem in problems.iter().filter(|problem| !is_symptom(cluster, problem, problems)) {
        // Several members can report the same problem, and problems with hidden names read the same.
        let mut advice = problem.advice(audience);
        if !told.insert(advice.problem.clone()) {
            continue;
        }

        if let Some(check) = problem.check().filter(|_| can_be_many(problem)) {
            let count = counts.entry(check).or_default();
            *count += 1;
            if *count > LISTED_MAX {
                continue;
            }
        }

        if is_about_space(problem) {
            advice.remedy += &largest.take().unwrap_or_default();
        }
        list.push(advice);
    }

    let shortened = counts.into_iter().filter(|(_, count)| *count > LISTED_MAX);
    list.extend(shortened.map(|(check, count)| left_out(check, count - LISTED_MAX)));
    list
}

/// Whether one cause can give every bucket or member this problem.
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

fn left_out(check: Check, count: usize) -> Advice {
    let problem = format!("the check {} has found {}", check.name(), counted(count, "more problem", "more problems"));
    check.advice(problem, "Resolve those that are listed to see the rest")
}

/// Whether another problem names the cause of this one, and has the better remedy.
fn is_symptom(cluster: &Cluster, problem: &Problem, all: &[Problem]) -> bool {
    let member_named = |name: &str| cluster.members.iter().find(|member| member.name == name);
    match problem {
        // The member runs, so it must be neither started nor given up.
        Problem::Absent { member, .. } if all.iter().any(|other| cuts_off(other, member)) => true,
        // A region that is down gets one advice for all its members.
        Problem::Absent { member, why: Absence::Down, .. } => {
            let own = member_named(member).and_then(|member| member.region.as_ref());
            cluster.regions.iter().any(|region| Some(&region.name) == own && region.up == 0)
        }
        Problem::Absent { member, why: Absence::Failing, .. } => {
            let causes = [Check::SlowDisk, Check::HungDisk, Check::Stalls];
            member_named(member).is_some_and(|member| fails_any(member, &causes))
        }
        // The member whose disk holds up the move says so.
        Problem::MoveStuck { why: MoveBlocker::Unknown { .. }, .. } => {
            all.iter().any(|other| matches!(other, Problem::MoveStuck { why: MoveBlocker::NoSpace { .. }, .. }))
        }
        // The member reports the state of its disk itself.
        Problem::AwaitsRefill { .. } => true,
        _ => false,
    }
}

/// Whether a problem explains why a member is out of reach. An isolated member reaches no other one.
fn cuts_off(problem: &Problem, member: &str) -> bool {
    match problem {
        Problem::NarrowPath { peer } => peer == member,
        Problem::Isolated { .. } => true,
        _ => false,
    }
}

/// Whether the problem is a disk that is full, or almost full.
pub(super) fn is_about_space(problem: &Problem) -> bool {
    matches!(problem, Problem::DiskAlmostFull { .. } | Problem::DiskFull { .. })
}

/// The end of the remedy for the first full disk. `None` if the audience knows none of these buckets.
fn largest_buckets(largest: &[(String, u64)], audience: &dyn Audience) -> Option<String> {
    if !largest.iter().any(|(name, _)| audience.sees_bucket(name)) {
        return None;
    }

    let named = largest.iter().map(|(name, bytes)| match audience.sees_bucket(name) {
        true => format!("{name} ({})", bytes_in_words(*bytes)),
        false => HIDDEN_BUCKET.into(),
    });
    Some(format!(". Largest buckets, counting all replicas: {}", Vec::from_iter(named).join(", ")))
}

/// The state of the cluster in a sentence or two. `down` of its `members` are down. `do_defaults_fail`: whether a
/// bucket without properties would lack its quorum.
pub(super) fn verdict(cluster: &Cluster, down: usize, members: usize, do_defaults_fail: bool) -> Vec<String> {
    let do_requests_fail = cluster.health == "unavailable" || cluster.advice.iter().any(Advice::is_critical);
    let requests = match do_defaults_fail {
        true => "All buckets work, but a new one with the default N, R and W would not.",
        false => "Requests with the default N, R and W still succeed.",
    };
    match &*cluster.health {
        _ if do_requests_fail => vec!["Requests for some keys fail.".into()],
        "healthy" if cluster.advice.is_empty() => vec!["The cluster is healthy.".into()],
        "healthy" => vec!["All keys are fully replicated, but something needs attention.".into()],
        _ => vec![format!("{}.", degradation(cluster, down, members)), requests.into()],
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

#[cfg(test)]
mod tests;
