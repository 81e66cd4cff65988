//! Adds up the reports of the members into what the console and `rondo top` show: request rates, latencies, the
//! busiest buckets and keys, and the progress of background work.
//!
//! A report has counts for a *window* of a few seconds. The windows of the members differ, so each count becomes a rate
//! before it is added to the others. The numbers come from other nodes and could be anything, so sums saturate instead
//! of overflowing.
//!
//! The file also builds the console's charts of the last hour. For those, each member sends its history as *steps* of
//! ten seconds, with its requests and its *vitals*: its CPU time, the time for which it was stalled, and its disk
//! syncs.

use std::collections::BTreeMap;
use std::time::Duration;

use rondo_api::nodes::{
    Activity, HotBucket, HotKey, HotToken, Job, NodeActivity, NodePoint, Nodes, Point, Requests, Traffic, Work,
};
use rondo_api::reports::{BOUNDS_US, Backlog, Histogram, NodeReport, RequestCounts, Seen, Vitals};
use rondo_ring::topology::Role;
use rondo_ring::{NodeId, TopologyMember, View};

use super::Reports;
use super::history::{STEP_SECONDS, STEPS_MAX, StepRequests};
use super::vitals::sync_latency;
use crate::problem::Audience;

/// The most buckets, keys and access tokens that are named, for each of the three.
const HOT_MAX: usize = 10;
/// The most points in the histories of all members together.
const NODE_POINTS_MAX: usize = 10 * STEPS_MAX;

/// The overview of a cluster. It names only the buckets, keys and access tokens that the audience, which is the client
/// that asks, may know.
pub(super) fn of(view: &View, reports: &Reports, audience: &impl Audience) -> Nodes {
    let topology = view.topology();
    let mut members: Vec<_> = topology.members().iter().filter(|member| member.role != Role::Lost).collect();
    members.sort_by_key(|member| &member.name);

    let mut nodes = Vec::new();
    for member in &members {
        nodes.push(NodeActivity {
            name: member.name.clone(),
            seen_up_by: 0,
            suspected_by: Vec::new(),
            seen_down_by: Vec::new(),
            report: reports.get(&member.id).map(|report| activity(report, members.len())),
            history: None,
        });
    }
    add_peer_reports(&mut nodes, &members, reports);

    let reports: Vec<&NodeReport> = reports.values().collect();
    let hot_buckets = hottest(&reports, |report| &report.buckets, |name| audience.sees_bucket(name))
        .map(|(name, operations_per_second)| HotBucket { name, operations_per_second })
        .collect();
    let hot_keys = hottest(&reports, |report| &report.hot.keys, |(bucket, _)| audience.sees_keys(bucket))
        .map(|((bucket, key), operations_per_second)| HotKey { bucket, key, operations_per_second })
        .collect();
    let hot_tokens = hottest(&reports, |report| &report.hot.tokens, |_| audience.sees_tokens())
        .map(|(name, operations_per_second)| HotToken { name, operations_per_second })
        .collect();

    Nodes {
        answered_by: topology.member(view.this()).map(|this| this.name.clone()).unwrap_or_default(),
        traffic: traffic(&reports),
        hot_buckets,
        hot_keys,
        hot_tokens,
        work: background_work(&reports, view.partitions().get().into()),
        nodes,
        history: None,
    }
}

/// Adds up the ten-second steps of all members' histories into the points of one chart, the oldest point first.
pub(super) fn history(steps: impl Iterator<Item = StepRequests>) -> Vec<Point> {
    let mut by_end = BTreeMap::<u64, Vec<RequestCounts>>::new();
    for (end, requests) in steps {
        by_end.entry(end).or_default().push(requests);
    }

    let excess = by_end.len().saturating_sub(STEPS_MAX);
    by_end.into_iter().skip(excess).map(|(end, requests)| point(end, requests)).collect()
}

/// Joins the requests and the vitals of each member into the points of its chart. A member that runs an earlier release
/// has no vitals.
pub(super) fn node_histories(
    view: &View,
    mut requests: BTreeMap<NodeId, Vec<StepRequests>>,
    mut vitals: BTreeMap<NodeId, Vec<(u64, Vitals)>>,
) -> BTreeMap<String, Vec<NodePoint>> {
    let members = view.topology().members();

    let mut histories = BTreeMap::new();
    for member in members {
        let Some(steps) = requests.remove(&member.id) else { continue };
        let vitals_by_end = BTreeMap::from_iter(vitals.remove(&member.id).unwrap_or_default());

        // In a large cluster, each member's history is cut down to its most recent steps.
        let excess = steps.len().saturating_sub(NODE_POINTS_MAX / members.len());
        let recent_steps = steps.into_iter().skip(excess);

        let points = recent_steps.map(|(end, counts)| node_point(end, counts, vitals_by_end.get(&end)));
        histories.insert(member.name.clone(), points.collect());
    }
    histories
}

/// The point for the step that ends at `end`, in seconds since 1970, with the requests of each member in that step.
fn point(end: u64, of_members: impl IntoIterator<Item = RequestCounts>) -> Point {
    // A step is treated as a report whose window is the length of the step.
    let window = Duration::from_secs(STEP_SECONDS);
    let as_report = |requests| NodeReport { window, requests, ..NodeReport::default() };
    let reports = Vec::from_iter(of_members.into_iter().map(as_report));
    let Traffic { all, errors_per_second, .. } = traffic(&Vec::from_iter(&reports));

    let end_us = end.saturating_mul(1_000_000);
    Point { at: rondo_api::rfc3339(end_us), all, errors_per_second }
}

fn node_point(end: u64, requests: RequestCounts, vitals: Option<&Vitals>) -> NodePoint {
    let requests = point(end, [requests]);

    match vitals {
        Some(vitals) if !vitals.window.is_zero() => NodePoint {
            requests,
            cpu: Some(rounded(vitals.cpu.div_duration_f64(vitals.window))),
            stalled: Some(rounded(vitals.stalled.div_duration_f64(vitals.window).min(1.0))),
            sync_ms: sync_latency(vitals).map(|time| rounded(time.as_secs_f64() * 1e3)),
        },
        _ => NodePoint { requests, cpu: None, stalled: None, sync_ms: None },
    }
}

/// The activity of one member. Its round-trip times are filled in by [`add_peer_reports`].
fn activity(report: &NodeReport, member_count: usize) -> Activity {
    Activity {
        traffic: traffic(&[report]),
        cpu: rounded(rate(report, report.cpu.as_secs_f64())),
        memory_bytes: report.memory_bytes,
        uptime_seconds: report.uptime.as_secs(),
        drained: report.is_drained,
        hints: report.hints.left,
        round_trips_ms: vec![None; member_count],
    }
}

/// Adds what each member knows about the others: whether they are up, and the round-trip times to them. `nodes` and
/// `members` have the same order.
fn add_peer_reports(nodes: &mut [NodeActivity], members: &[&TopologyMember], reports: &Reports) {
    let index_by_id = BTreeMap::from_iter(members.iter().enumerate().map(|(index, member)| (member.id.0, index)));

    for (from, member) in members.iter().enumerate() {
        let Some(report) = reports.get(&member.id) else { continue };

        for peer in &report.peers {
            let Some(&to) = index_by_id.get(&peer.node) else { continue };
            match peer.seen {
                Seen::Up => nodes[to].seen_up_by += 1,
                Seen::Suspect => nodes[to].suspected_by.push(member.name.clone()),
                Seen::Down => nodes[to].seen_down_by.push(member.name.clone()),
            }

            if peer.seen != Seen::Down
                && let Some(activity) = &mut nodes[from].report
            {
                activity.round_trips_ms[to] = peer.round_trip_us.map(|took_us| f64::from(took_us) / 1e3);
            }
        }
    }
}

/// Turns an amount within the window of a report into a rate per second.
fn rate(report: &NodeReport, amount: f64) -> f64 {
    if report.window.is_zero() { 0.0 } else { amount / report.window.as_secs_f64() }
}

/// The rates and latencies of the client requests in all these reports together.
fn traffic(reports: &[&NodeReport]) -> Traffic {
    let reads = rates_by_class(reports, |report| &report.requests.reads);
    let writes = rates_by_class(reports, |report| &report.requests.writes);
    let all: Vec<f64> = reads.iter().zip(&writes).map(|(reads, writes)| reads + writes).collect();
    let errors = reports.iter().map(|report| rate(report, report.requests.errors as f64)).sum();

    Traffic {
        all: rate_and_latencies(&all),
        reads: rate_and_latencies(&reads),
        writes: rate_and_latencies(&writes),
        errors_per_second: rounded(errors),
    }
}

/// Adds up a latency histogram of each report. The result has the requests per second in each *class*, which is a range
/// of latencies. [`BOUNDS_US`] has the upper bounds of all classes but the last, which has none.
fn rates_by_class(reports: &[&NodeReport], histogram: fn(&NodeReport) -> &Histogram) -> Vec<f64> {
    let rate_in = |class: usize| reports.iter().map(|report| rate(report, histogram(report)[class] as f64)).sum();
    (0..=BOUNDS_US.len()).map(rate_in).collect()
}

fn rate_and_latencies(rates: &[f64]) -> Requests {
    Requests {
        per_second: rounded(rates.iter().sum()),
        p50_ms: quantile_ms(rates, 0.5),
        p99_ms: quantile_ms(rates, 0.99),
    }
}

/// A quantile of a histogram. It is interpolated within its class, as Prometheus's `histogram_quantile` does.
fn quantile_ms(rates: &[f64], quantile: f64) -> Option<f64> {
    let cumulative: Vec<f64> = (1..=rates.len()).map(|end| rates[..end].iter().sum()).collect();
    // The class that contains the quantile, and how far into that class it lies, from 0 to 1.
    let (class, fraction_of_class) = rondo_peers::quantile_place(&cumulative, quantile)?;

    let lower_us = if class == 0 { 0 } else { BOUNDS_US[class - 1] };
    let width_us = match BOUNDS_US.get(class) {
        Some(upper_us) => upper_us - lower_us,
        // The last class has no upper bound, so its lower bound is reported.
        None => 0,
    };

    let quantile_us = lower_us as f64 + width_us as f64 * fraction_of_class;
    Some(rounded(quantile_us / 1e3))
}

/// The `HOT_MAX` names with the most operations in all reports together, and their rates. `counts` selects the buckets,
/// keys or access tokens of a report.
fn hottest<'a, Name: Clone + Ord + 'a>(
    reports: &[&'a NodeReport],
    counts: fn(&NodeReport) -> &BTreeMap<Name, u64>,
    is_shown: impl Fn(&Name) -> bool,
) -> impl Iterator<Item = (Name, f64)> {
    let mut sums = BTreeMap::<&Name, f64>::new();
    for report in reports {
        for (name, count) in counts(report).iter().filter(|(name, _)| is_shown(name)) {
            *sums.entry(name).or_default() += rate(report, *count as f64);
        }
    }

    let mut ranking = Vec::from_iter(sums);
    ranking.sort_by(|(_, one), (_, other)| other.total_cmp(one));
    ranking.into_iter().take(HOT_MAX).map(|(name, rate)| (name.clone(), rounded(rate)))
}

fn background_work(reports: &[&NodeReport], partitions: u64) -> Work {
    Work {
        hints: job(reports, |report| report.hints),
        refill: job(reports, |report| report.refill),
        repair: job(reports, |report| report.repair),
        keys_repaired: sum(reports, |report| report.keys_repaired),
        reaping: reports.iter().map(|report| reaping(report)).max_by_key(|job| job.left).unwrap_or_default(),
        rows_reaped: sum(reports, |report| report.rows_reaped),
        backup: backup(reports, partitions),
    }
}

fn sum(reports: &[&NodeReport], number: impl Fn(&NodeReport) -> u64) -> u64 {
    reports.iter().map(|report| number(report)).fold(0, u64::saturating_add)
}

/// The progress of one kind of background work in the whole cluster. `backlog` selects that work in a report.
fn job(reports: &[&NodeReport], backlog: fn(&NodeReport) -> Backlog) -> Job {
    Job {
        left: sum(reports, |report| backlog(report).left),
        total: sum(reports, |report| backlog(report).total),
        eta_seconds: seconds_left(reports, backlog),
    }
}

/// The members work in parallel, so the slowest one decides the time left. `None` if no work is left, or if a member
/// makes no progress with its share.
fn seconds_left(reports: &[&NodeReport], backlog: fn(&NodeReport) -> Backlog) -> Option<u64> {
    let mut times = Vec::new();
    for report in reports {
        // `fallen` is the amount by which `left` has shrunk within the report's window.
        let Backlog { left, fallen, .. } = backlog(report);
        if left == 0 {
            continue;
        }

        let done_per_second = rate(report, fallen as f64);
        if done_per_second <= 0.0 {
            return None;
        }
        times.push((left as f64 / done_per_second).ceil() as u64);
    }

    times.into_iter().max()
}

/// Reaping runs in rounds at a fixed interval, so it is shown as the seconds until a member's next round.
fn reaping(report: &NodeReport) -> Job {
    let left = report.reaping_interval.saturating_sub(report.reaping_age).as_secs();
    let eta_seconds = if left > 0 { Some(left) } else { None };
    Job { left, total: report.reaping_interval.as_secs(), eta_seconds }
}

/// The progress of a backup of `total` partitions, which can pass through several members. `None` if none is running.
fn backup(reports: &[&NodeReport], total: u64) -> Option<Job> {
    let age = reports.iter().filter_map(|report| Some(report.backup?.age)).max()?;
    let begun = sum(reports, |report| report.backup.map_or(0, |share| share.partitions.into()));
    let left = total.saturating_sub(begun);

    // The remaining partitions are assumed to take as long as the others have so far.
    let seconds = age.as_secs_f64() * left as f64 / begun.max(1) as f64;
    let eta_seconds = if left > 0 { Some(seconds.ceil() as u64) } else { None };
    Some(Job { left, total, eta_seconds })
}

/// Rounds to three decimal places.
fn rounded(value: f64) -> f64 {
    (value * 1e3).round() / 1e3
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rondo_api::reports::BackupShare;

    use super::*;

    fn over(seconds: u64) -> NodeReport {
        NodeReport { window: Duration::from_secs(seconds), ..NodeReport::default() }
    }

    #[test]
    fn quantiles_are_those_of_all_requests_together() {
        let (mut fast, mut slow) = (over(5), over(2));
        // 90 a second between 0.5 and 1 ms, and 10 a second between 50 and 100 ms.
        (fast.requests.reads[3], slow.requests.writes[9], slow.requests.errors) = (450, 20, 1);
        let both = traffic(&[&fast, &slow, &over(0)]);
        assert_eq!(both.all, Requests { per_second: 100.0, p50_ms: Some(0.778), p99_ms: Some(95.0) });
        assert_eq!((both.reads.per_second, both.writes.p50_ms, both.errors_per_second), (90.0, Some(75.0), 0.5));
        assert_eq!(traffic(&[&over(5)]), Traffic::default());
    }

    #[test]
    fn the_slowest_member_decides_the_time_left() {
        let with = |left, fallen| NodeReport { hints: Backlog { left, total: 100, fallen }, ..over(5) };
        let hints = |reports: &[&NodeReport]| job(reports, |report| report.hints);
        let expected = Job { left: 70, total: 300, eta_seconds: Some(10) };
        assert_eq!(hints(&[&with(50, 50), &with(20, 10), &with(0, 0)]), expected);
        assert_eq!(hints(&[&with(50, 50), &with(20, 0)]).eta_seconds, None, "one does not get on");
        assert_eq!(hints(&[&with(u64::MAX, 1), &with(u64::MAX, 1)]).left, u64::MAX);
    }

    #[test]
    fn a_backup_goes_through_several_nodes() {
        let with = |partitions, seconds| {
            let backup = Some(BackupShare { partitions, age: Duration::from_secs(seconds) });
            NodeReport { backup, ..over(5) }
        };
        let expected = Job { left: 192, total: 256, eta_seconds: Some(30) };
        assert_eq!(backup(&[&with(40, 10), &with(24, 9), &over(5)], 256), Some(expected));
        assert_eq!(backup(&[&over(5)], 256), None);
    }
}
