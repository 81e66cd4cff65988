//! Estimates how stale reads are: the model of `rondo_coordinator::staleness` over this node's own measurements.
//!
//! The node measures the round trips of reads and of merges. Those of merges include the commit at the other replica. A
//! one-way delay is taken to be half a round trip of a read. The rest of a merge's round trip is the time until the
//! write can be read there. docs/internals/staleness.md lists the other assumptions.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rand::rngs::SmallRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};
use rondo_api::{Quantiles, QuorumWait};
use rondo_coordinator::Now;
use rondo_coordinator::staleness::{Delays, ReadsFrom, Staleness, Trials};
use rondo_peers::{Latencies, LatencyWindow, Network, TrafficClass};
use rondo_ring::NodeId;

/// Minimum number of writes measured per replica. A 99.9th percentile of fewer would mean nothing.
pub const SAMPLES_MIN: u64 = 1_000;
/// Minimum number of reads measured per replica. With fewer, its one-way delay counts as zero, and writes seem to
/// arrive only with their acknowledgement. That makes the estimate pessimistic.
const READS_MIN: u64 = 100;
/// Number of trials. The resolution of a probability is 1 / `TRIALS`.
const TRIALS: usize = 20_000;
/// Number of trials for the time that a request waits.
const WAIT_TRIALS: usize = 4_000;
/// Fixed seed, so that the same measurements give the same estimate.
const SEED: u64 = 2012;
/// Ages of a write for which the probability is given, ms.
pub const AGES_MS: [f64; 10] = [0.0, 1.0, 2.0, 5.0, 10.0, 25.0, 50.0, 100.0, 250.0, 1_000.0];
/// Up to this r and w, all pairs are estimated. Of the larger ones, only those whose quorums need not overlap.
const QUORUM_MAX: usize = 2;
/// How long a report is reused. Frequent requests therefore cost no more than one a second.
const REUSE_FOR: Duration = Duration::from_secs(1);

/// An estimate, or the reason why nothing is estimated.
#[derive(Clone, Debug)]
pub struct Report {
    /// Replicas of a key.
    pub n: usize,
    /// Number of writes measured for the replica that has the fewest.
    pub samples: u64,
    /// How far back the measurements go.
    pub window: Duration,
    /// Replicas with too few measured writes. If there are any, nothing is estimated.
    pub too_few: Vec<(NodeId, u64)>,
    /// Estimates in the order of r, then w.
    pub estimates: Vec<Estimate>,
    /// How long a request waits for 1 to n replicas. Empty like `estimates`.
    pub waits: Vec<QuorumWait>,
}

/// The estimate for one r and w.
#[derive(Clone, Debug)]
pub struct Estimate {
    /// Replicas that a read waits for.
    pub r: usize,
    /// Replicas that a write waits for.
    pub w: usize,
    /// Probability that a read sees a write, for each age in [`AGES_MS`].
    pub p_consistent: [f64; AGES_MS.len()],
    /// Age of a write from which on 99.9 % of the reads see it, ms.
    pub t_999_ms: f64,
}

/// Makes reports from the measurements, and keeps the last one.
pub(crate) struct Estimator {
    network: Arc<Network>,
    /// Commit times of the local store, as each worker measures them.
    commits: Mutex<Vec<Arc<LatencyWindow>>>,
    /// The last report for each N.
    last: tokio::sync::Mutex<BTreeMap<usize, (Now, Arc<Report>)>>,
}

impl Estimator {
    /// Creates an estimator without measurements.
    pub(crate) fn new(network: Arc<Network>) -> Self {
        Self { network, commits: Mutex::default(), last: tokio::sync::Mutex::default() }
    }

    /// A histogram in which one worker records its commit times.
    pub(crate) fn shard(&self) -> Arc<LatencyWindow> {
        let shard = Arc::new(LatencyWindow::default());
        self.commits.lock().push(shard.clone());
        shard
    }

    /// Returns a report that is at most a second old. A new one takes another thread some milliseconds.
    pub(crate) async fn report(&self, this: NodeId, others: &[NodeId], n: usize, now: Now) -> Arc<Report> {
        let mut last = self.last.lock().await;
        if let Some((_, report)) = last.get(&n).filter(|(made, _)| now < *made + REUSE_FOR) {
            return report.clone();
        }
        let own = Latencies::of(self.commits.lock().iter().map(|shard| &**shard), now);
        let own = ReplicaLatencies { node: this, writes: own, reads: Latencies::none() };
        let others: Vec<_> = others.iter().map(|&node| self.replica(node, now)).collect();
        let window = LatencyWindow::window(now);
        let making = rondo_host::spawn_blocking(move || report(own, others, n, window));
        let report = Arc::new(making.await.expect("invariant: the model does not panic"));
        last.insert(n, (now, report.clone()));
        report
    }

    fn replica(&self, node: NodeId, now: Now) -> ReplicaLatencies {
        let stats = self.network.health().get(node);
        let times = |class| stats.as_ref().map_or_else(Latencies::none, |stats| stats.latencies(class, now));
        ReplicaLatencies { node, writes: times(TrafficClass::Write), reads: times(TrafficClass::Read) }
    }
}

/// The measurements of one replica.
#[derive(Clone, Debug)]
struct ReplicaLatencies {
    node: NodeId,
    /// Time until this node knew that a write it coordinated was durable at the replica.
    writes: Latencies,
    /// Time until this node had the answer to a read. Empty for the local store.
    reads: Latencies,
}

impl ReplicaLatencies {
    fn has_too_few(&self) -> bool {
        self.writes.count() < SAMPLES_MIN
    }
}

fn report(own: ReplicaLatencies, mut others: Vec<ReplicaLatencies>, n: usize, window: Duration) -> Report {
    let n = n.min(1 + others.len());
    others.sort_by_key(|other| (Reverse(other.writes.count()), other.node));
    let fewest = others[..n - 1].iter().chain([&own]).map(|replica| replica.writes.count()).min();
    let samples = fewest.unwrap_or_default();
    let too_few = |replica: &&ReplicaLatencies| samples < SAMPLES_MIN && replica.has_too_few();
    let too_few = [&own].into_iter().chain(&others).filter(too_few).map(|r| (r.node, r.writes.count())).collect();
    others.retain(|other| !other.has_too_few());
    let known = (samples >= SAMPLES_MIN).then(|| (estimates(&own, &others, n), waits(&own, &others, n)));
    let (estimates, waits) = known.unwrap_or_default();
    Report { n, samples, window, too_few, estimates, waits }
}

/// A write goes to all replicas, and waits for the fastest w. A read has its own copy, and waits for r − 1 others.
fn waits(own: &ReplicaLatencies, others: &[ReplicaLatencies], n: usize) -> Vec<QuorumWait> {
    let mut random = SmallRng::seed_from_u64(SEED);
    let mut turn: Vec<&ReplicaLatencies> = others.iter().collect();
    let read_from: Vec<_> = others.iter().filter(|other| other.reads.count() >= READS_MIN).collect();
    let (mut reads, mut writes) = (vec![Vec::new(); n], vec![Vec::new(); n]);
    for _ in 0..WAIT_TRIALS {
        let replica_ids = turn.partial_shuffle(&mut random, n - 1).0.iter().copied().chain([own]);
        let mut times: Vec<f64> = replica_ids.map(|replica| replica.writes.quantile_ms(random.random())).collect();
        times.sort_by(f64::total_cmp);
        writes.iter_mut().zip(times).for_each(|(all, time)| all.push(time));
        let mut slowest = 0.0;
        for all in reads.iter_mut().take(1 + read_from.len()) {
            all.push(slowest);
            let next = read_from.choose(&mut random).map(|other| other.reads.quantile_ms(random.random()));
            slowest = next.map_or(slowest, |time| time.max(slowest));
        }
    }
    let wait =
        |(replicas, (reads, writes))| Some(QuorumWait { replicas, read: quantiles(reads), write: quantiles(writes)? });
    (1..).zip(reads.into_iter().zip(writes)).filter_map(wait).collect()
}

fn quantiles(mut times_ms: Vec<f64>) -> Option<Quantiles> {
    times_ms.sort_by(f64::total_cmp);
    let at = |percent: usize| times_ms.get(times_ms.len() * percent / 100).map(|ms| (ms * 1e3).round() / 1e3);
    Some(Quantiles { p50_ms: at(50)?, p99_ms: at(99)? })
}

fn estimates(own: &ReplicaLatencies, others: &[ReplicaLatencies], n: usize) -> Vec<Estimate> {
    let mut random = SmallRng::seed_from_u64(SEED);
    let mut turn: Vec<&ReplicaLatencies> = others.iter().collect();
    let trials = Trials::draw(n, TRIALS, |replicas| draw(own, &mut turn, &mut random, replicas));
    let quorums = (1..=n).flat_map(|r| (1..=n).map(move |w| (r, w)));
    let quorums = quorums.filter(|&(r, w)| r.max(w) <= QUORUM_MAX || r + w <= n);
    quorums.map(|(r, w)| Estimate::of(r, w, &trials.staleness(r, w, ReadsFrom::Nearest))).collect()
}

impl Estimate {
    fn of(r: usize, w: usize, staleness: &Staleness) -> Self {
        let p_consistent = AGES_MS.map(|age| staleness.p_consistent(age));
        Self { r, w, p_consistent, t_999_ms: staleness.consistent_after_ms(0.999) }
    }
}

/// Draws the delays of one trial: a write that this node coordinates with random other replicas, and a read that a random
/// replica coordinates. That replica reads its own copy at once.
fn draw(own: &ReplicaLatencies, others: &mut [&ReplicaLatencies], random: &mut SmallRng, replicas: &mut [Delays]) {
    let n = replicas.len();
    for index in 0..n - 1 {
        others.swap(index, random.random_range(index..others.len()));
    }
    let reader = random.random_range(0..n);
    for (index, delays) in replicas.iter_mut().enumerate() {
        // Two other nodes are assumed to be as far from each other as from this node.
        let read = match (index == reader, index.checked_sub(1).or(reader.checked_sub(1))) {
            (false, Some(other)) => one_way(others[other], random),
            _ => 0.0,
        };
        let (write, ack) = match index.checked_sub(1) {
            None => (own.writes.quantile_ms(random.random()), 0.0),
            Some(other) => merge_legs(others[other], random),
        };
        *delays = Delays { write_ms: write, ack_ms: ack, read_ms: read, answer_ms: read };
    }
    replicas.swap(0, reader);
}

/// One-way delay: half a round trip of a read, ms.
fn one_way(replica: &ReplicaLatencies, random: &mut SmallRng) -> f64 {
    if replica.reads.count() < READS_MIN { 0.0 } else { replica.reads.quantile_ms(random.random()) / 2.0 }
}

/// Delays of a merge and its acknowledgement, ms. The second is at most the whole round trip.
fn merge_legs(replica: &ReplicaLatencies, random: &mut SmallRng) -> (f64, f64) {
    let round_trip = replica.writes.quantile_ms(random.random());
    let back = one_way(replica, random).min(round_trip);
    (round_trip - back, back)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn times(count: u32, ms: f64) -> Latencies {
        let recent = LatencyWindow::default();
        recent.record(Now::ZERO, Duration::from_secs_f64(ms / 1e3), count);
        Latencies::of([&recent], Now::ZERO)
    }

    fn replica(node: u128, writes: Latencies, reads: Latencies) -> ReplicaLatencies {
        ReplicaLatencies { node: NodeId(node), writes, reads }
    }

    /// Writes are durable here after 1 ms. Round trips take 3 ms for a merge and 1 ms for a read.
    fn known(n: usize) -> Report {
        let other = |node| replica(node, times(5_000, 3.0), times(500, 1.0));
        report(replica(1, times(2_000, 1.0), Latencies::none()), vec![other(2), other(3)], n, Duration::from_secs(7))
    }

    #[track_caller]
    fn near(found: f64, right: f64, within: f64) {
        assert!((found - right).abs() <= within, "{found}, not {right}");
    }

    #[test]
    fn a_known_distribution_has_the_known_staleness() {
        let report = known(3);
        assert_eq!((report.n, report.samples, report.too_few.len(), report.estimates.len()), (3, 2_000, 0, 4));
        let at = |r, w, age_ms| {
            let estimate = report.estimates.iter().find(|e| (e.r, e.w) == (r, w)).unwrap();
            let age = AGES_MS.iter().position(|&age| age == age_ms).unwrap();
            (estimate.p_consistent[age], estimate.t_999_ms)
        };
        // W = 1 is reached after 1 ms, when only this node has the write. The other nodes have it 1.5 ms later.
        near(at(1, 1, 0.0).0, 1.0 / 3.0, 0.02);
        near(at(1, 1, 1.0).0, 1.0 / 3.0, 0.02);
        near(at(1, 1, 2.0).0, 1.0, 0.0);
        near(at(1, 1, 0.0).1, 1.5, 0.4);
        // With R = 2, a read is stale if one of the other nodes coordinates it and asks the third node: half of two
        // thirds of the reads. The third node is asked half a millisecond later.
        near(at(2, 1, 0.0).0, 2.0 / 3.0, 0.02);
        near(at(2, 1, 0.0).1, 1.0, 0.4);
        // W = 2 waits for an acknowledgement that is in transit for half a millisecond.
        near(at(1, 2, 0.0).0, 1.0, 0.02);
        assert_eq!(at(2, 2, 0.0), (1.0, 0.0));
    }

    #[test]
    fn every_quorum_that_may_be_stale_is_estimated() {
        let of = |node| replica(node, times(2_000, 3.0), Latencies::none());
        let four = report(of(1), vec![of(2), of(3), of(4)], 4, Duration::ZERO);
        let quorums: Vec<_> = four.estimates.iter().map(|estimate| (estimate.r, estimate.w)).collect();
        assert_eq!(quorums, [(1, 1), (1, 2), (1, 3), (2, 1), (2, 2), (3, 1)]);
    }

    #[test]
    fn a_request_waits_for_the_last_replica_of_its_quorum() {
        let others = [replica(2, times(2_000, 40.0), times(5, 1.0)), replica(3, times(2_000, 10.0), times(500, 3.0))];
        let waits = waits(&replica(1, times(2_000, 2.0), Latencies::none()), &others, 3);
        for (wait, ms) in waits.iter().zip([2.0, 10.0, 40.0]) {
            near(wait.write.p50_ms, ms, ms / 5.0);
        }
        near(waits[1].read.unwrap().p50_ms, 3.0, 0.6);
        assert_eq!((waits[0].read.unwrap().p99_ms, waits[2].read), (0.0, None), "too few reads of one replica");
    }

    #[test]
    fn of_two_replicas_both_may_be_waited_for() {
        let report = known(2);
        let fresh: Vec<_> = report.estimates.iter().map(|e| (e.r, e.w, e.p_consistent[0] == 1.0)).collect();
        assert_eq!(fresh, [(1, 1, false), (1, 2, true), (2, 1, true), (2, 2, true)]);
        assert_eq!(known(1).estimates.iter().map(|e| (e.r, e.w, e.t_999_ms)).collect::<Vec<_>>(), [(1, 1, 0.0)]);
    }

    #[test]
    fn a_cluster_smaller_than_n_has_as_many_replicas_as_nodes() {
        assert_eq!(known(5).n, 3);
    }

    #[test]
    fn without_measured_reads_a_write_arrives_with_its_acknowledgement() {
        let other = |node| replica(node, times(5_000, 3.0), times(5, 1.0));
        let others = vec![other(2), other(3)];
        let report = report(replica(1, times(2_000, 1.0), Latencies::none()), others, 3, Duration::ZERO);
        near(report.estimates[0].t_999_ms, 2.0, 0.4);
    }

    #[test]
    fn of_too_few_samples_nothing_is_made_up() {
        let (many, few) = (|node| replica(node, times(5_000, 3.0), Latencies::none()), times(999, 3.0));
        let quiet = replica(3, few.clone(), Latencies::none());
        let three = report(many(1), vec![many(2), quiet.clone()], 3, Duration::ZERO);
        assert_eq!((three.samples, three.estimates.len()), (999, 0));
        assert_eq!(three.too_few, [(NodeId(3), 999)]);
        let own = report(replica(1, few, Latencies::none()), vec![many(2), many(3)], 3, Duration::ZERO);
        assert_eq!((own.too_few, own.estimates.len()), (vec![(NodeId(1), 999)], 0));
        // With a fourth node there are enough replicas without the quiet one.
        let four = report(many(1), vec![quiet, many(2), many(4)], 3, Duration::ZERO);
        assert_eq!((four.samples, four.too_few.len(), four.estimates.len()), (5_000, 0, 4));
    }
}
