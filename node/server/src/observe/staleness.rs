//! Estimates how stale reads with small quorums are, for `GET /v1/staleness`.
//!
//! The method is Probabilistically Bounded Staleness (Bailis et al., VLDB 2012). Each *trial* of a Monte Carlo
//! simulation draws four one-way delays for every replica. `rondo_coordinator::staleness` then counts the trials in
//! which the read sees the write. This file draws the delays from the latencies that this node has measured.
//!
//! ```text
//!                                                     with round trips of 2 ms (read) and 5 ms (write)
//! write_ms    until the write can be read there       4 ms
//! ack_ms      the acknowledgement travels back        1 ms
//! read_ms     the read travels to the replica         1 ms
//! answer_ms   its response travels back               1 ms
//! ```
//!
//! A node can measure only round trips. So the one-way delay to a replica is taken to be half the round trip of a read.
//! The rest of a write's round trip, which includes the commit, is the time until the write can be read there.
//! docs/internals/requests.md#estimating-staleness lists the other assumptions.
//!
//! A second simulation uses the same latencies to estimate how long a read or a write waits for 1 to N replicas. So a
//! report shows both what a larger quorum gains and what it costs.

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

/// Minimum number of writes measured per replica. A 99.9th percentile of fewer writes would mean nothing.
pub const SAMPLES_MIN: u64 = 1_000;
/// Minimum number of reads measured per replica. With fewer, its one-way delay counts as zero, so a write counts as
/// readable there only after its whole round trip. That makes the estimate pessimistic.
const READS_MIN: u64 = 100;
/// Number of trials. The resolution of a probability is 1 / `TRIALS`.
const TRIALS: usize = 20_000;
/// Number of trials for the time that a request waits.
const WAIT_TRIALS: usize = 4_000;
/// Fixed seed, so that the same measurements give the same estimate.
const SEED: u64 = 2012;
/// The ages of a write, in milliseconds, for which the probability that a read sees it is given.
pub const AGES_MS: [f64; 10] = [0.0, 1.0, 2.0, 5.0, 10.0, 25.0, 50.0, 100.0, 250.0, 1_000.0];
/// A pair of R and W is always estimated if neither exceeds this value. Any other pair is estimated only if R + W ≤ N,
/// because otherwise the quorums overlap, and no read is stale.
const QUORUM_MAX: usize = 2;
/// How long a report is reused. Frequent requests therefore cost no more than one a second.
const REUSE_FOR: Duration = Duration::from_secs(1);

/// An estimate, or the reason why nothing is estimated.
#[derive(Clone, Debug)]
pub struct StalenessReport {
    /// Replicas of a key.
    pub n: usize,
    /// Number of writes measured for the replica that has the fewest.
    pub samples: u64,
    /// How far back the measurements go.
    pub window: Duration,
    /// Replicas with too few measured writes. If there are any, nothing is estimated.
    pub too_few: Vec<(NodeId, u64)>,
    /// The estimates, sorted by R and then by W.
    pub estimates: Vec<Estimate>,
    /// How long a request waits for 1 to N replicas. Empty if `estimates` is.
    pub waits: Vec<QuorumWait>,
}

/// The estimate for one R and W.
#[derive(Clone, Debug)]
pub struct Estimate {
    /// Replicas that a read waits for.
    pub r: usize,
    /// Replicas that a write waits for.
    pub w: usize,
    /// Probability that a read sees a write, for each age in [`AGES_MS`].
    pub p_consistent: [f64; AGES_MS.len()],
    /// The time after a write until 99.9 % of reads see it, in milliseconds.
    pub t_999_ms: f64,
}

/// Makes reports from the measurements, and keeps the last one.
pub(crate) struct Estimator {
    network: Arc<Network>,
    /// Commit times of the local store, as each worker measures them.
    commits: Mutex<Vec<Arc<LatencyWindow>>>,
    /// The last report for each N, with the time at which it was made.
    last: tokio::sync::Mutex<BTreeMap<usize, (Now, Arc<StalenessReport>)>>,
}

impl Estimator {
    /// Creates an estimator without measurements.
    pub(crate) fn new(network: Arc<Network>) -> Self {
        Self { network, commits: Mutex::default(), last: tokio::sync::Mutex::default() }
    }

    /// Creates and registers a histogram, in which one worker thread records how long the local store takes to commit.
    pub(crate) fn shard(&self) -> Arc<LatencyWindow> {
        let shard = Arc::new(LatencyWindow::default());
        self.commits.lock().push(shard.clone());
        shard
    }

    /// Returns a report that is at most a second old. `this` is this node, and `others` are the other members. `now` is
    /// an instant on the monotonic clock.
    pub(crate) async fn report(&self, this: NodeId, others: &[NodeId], n: usize, now: Now) -> Arc<StalenessReport> {
        let mut last = self.last.lock().await;
        if let Some((made_at, report)) = last.get(&n)
            && now < *made_at + REUSE_FOR
        {
            return report.clone();
        }

        let commits = Latencies::of(self.commits.lock().iter().map(|shard| &**shard), now);
        let own = ReplicaLatencies { node: this, writes: commits, reads: Latencies::none() };
        let others: Vec<_> = others.iter().map(|&node| self.latencies_of(node, now)).collect();
        let window = LatencyWindow::window(now);

        // The trials take some milliseconds, so they run on another thread.
        let task = rondo_host::spawn_blocking(move || report(own, others, n, window));
        let report = Arc::new(task.await.expect("invariant: the model does not panic"));

        last.insert(n, (now, report.clone()));
        report
    }

    fn latencies_of(&self, node: NodeId, now: Now) -> ReplicaLatencies {
        let Some(stats) = self.network.health().get(node) else {
            return ReplicaLatencies { node, writes: Latencies::none(), reads: Latencies::none() };
        };

        let writes = stats.latencies(TrafficClass::Write, now);
        let reads = stats.latencies(TrafficClass::Read, now);
        ReplicaLatencies { node, writes, reads }
    }
}

/// The measurements of one replica.
#[derive(Clone, Debug)]
struct ReplicaLatencies {
    node: NodeId,
    /// Time until this node knew that a write it coordinated was durable at the replica.
    writes: Latencies,
    /// Time until this node had the response to a read. Empty for the local store.
    reads: Latencies,
}

impl ReplicaLatencies {
    fn has_too_few_writes(&self) -> bool {
        self.writes.count() < SAMPLES_MIN
    }
}

/// Runs the simulations, if this node and N − 1 others have enough measured writes.
fn report(own: ReplicaLatencies, mut others: Vec<ReplicaLatencies>, n: usize, window: Duration) -> StalenessReport {
    // In a cluster with fewer than N nodes, every node is a replica.
    let n = n.min(1 + others.len());

    // Only the N − 1 other nodes with the most measured writes have to reach the minimum.
    others.sort_by_key(|other| (Reverse(other.writes.count()), other.node));
    let best_measured = others[..n - 1].iter().map(|other| other.writes.count());
    let samples = best_measured.fold(own.writes.count(), u64::min);

    if samples < SAMPLES_MIN {
        let all = std::iter::once(&own).chain(&others);
        let lacking = all.filter(|replica| replica.has_too_few_writes());
        let too_few = lacking.map(|replica| (replica.node, replica.writes.count())).collect();
        return StalenessReport { n, samples, window, too_few, estimates: Vec::new(), waits: Vec::new() };
    }

    others.retain(|other| !other.has_too_few_writes());
    let estimates = estimates(&own, &others, n);
    let waits = waits(&own, &others, n);
    StalenessReport { n, samples, window, too_few: Vec::new(), estimates, waits }
}

/// Simulates how long a read and a write wait for 1 to N replicas.
fn waits(own: &ReplicaLatencies, others: &[ReplicaLatencies], n: usize) -> Vec<QuorumWait> {
    let mut random = SmallRng::seed_from_u64(SEED);
    let mut write_candidates: Vec<&ReplicaLatencies> = others.iter().collect();
    let read_candidates: Vec<_> = others.iter().filter(|other| other.reads.count() >= READS_MIN).collect();

    // The entry at index i has the waits for i + 1 replicas, one from each trial.
    let mut read_waits = vec![Vec::new(); n];
    let mut write_waits = vec![Vec::new(); n];
    for _ in 0..WAIT_TRIALS {
        add_write_trial(&mut write_waits, own, &mut write_candidates, &mut random);
        add_read_trial(&mut read_waits, &read_candidates, &mut random);
    }

    let mut waits = Vec::new();
    for (index, (reads, writes)) in read_waits.into_iter().zip(write_waits).enumerate() {
        if let Some(write) = quantiles(writes) {
            waits.push(QuorumWait { replicas: index + 1, read: quantiles(reads), write });
        }
    }
    waits
}

/// Simulates one write to this node and N − 1 random others. For each W, it appends the time of the W-th fastest
/// acknowledgement to `waits_ms[W - 1]`.
fn add_write_trial(
    waits_ms: &mut [Vec<f64>],
    own: &ReplicaLatencies,
    others: &mut [&ReplicaLatencies],
    random: &mut SmallRng,
) {
    let n = waits_ms.len();
    let (chosen, _) = others.partial_shuffle(random, n - 1);

    let mut times_ms = Vec::with_capacity(n);
    for other in chosen {
        // The quantile at a random fraction is a random draw from the measured latencies.
        times_ms.push(other.writes.quantile_ms(random.random()));
    }
    times_ms.push(own.writes.quantile_ms(random.random()));
    times_ms.sort_by(f64::total_cmp);

    for (waits_for_w, time_ms) in waits_ms.iter_mut().zip(times_ms) {
        waits_for_w.push(time_ms);
    }
}

/// Simulates one read. For each R, it appends the wait to `waits_ms[R - 1]`: the read has the local copy at once, and
/// waits for the slowest of R − 1 random others. An R for which too few nodes have measured reads gets no result.
fn add_read_trial(waits_ms: &mut [Vec<f64>], others: &[&ReplicaLatencies], random: &mut SmallRng) {
    let mut slowest_ms = 0.0;

    for waits_for_r in waits_ms.iter_mut().take(1 + others.len()) {
        waits_for_r.push(slowest_ms);

        // The next higher R waits for one more replica.
        if let Some(other) = others.choose(random) {
            let time_ms = other.reads.quantile_ms(random.random());
            slowest_ms = time_ms.max(slowest_ms);
        }
    }
}

/// The median and the 99th percentile, rounded to microseconds. `None` if there are no times.
fn quantiles(mut times_ms: Vec<f64>) -> Option<Quantiles> {
    times_ms.sort_by(f64::total_cmp);

    let percentile = |percent: usize| times_ms.get(times_ms.len() * percent / 100).map(|ms| (ms * 1e3).round() / 1e3);
    Some(Quantiles { p50_ms: percentile(50)?, p99_ms: percentile(99)? })
}

/// Draws the trials once, and evaluates them for each R and W of interest.
fn estimates(own: &ReplicaLatencies, others: &[ReplicaLatencies], n: usize) -> Vec<Estimate> {
    let mut random = SmallRng::seed_from_u64(SEED);
    let mut candidates: Vec<&ReplicaLatencies> = others.iter().collect();
    let trials = Trials::draw(n, TRIALS, |delays| draw_trial(own, &mut candidates, &mut random, delays));

    let mut estimates = Vec::new();
    for r in 1..=n {
        for w in 1..=n {
            let is_small = r.max(w) <= QUORUM_MAX;
            let can_be_stale = r + w <= n;
            if is_small || can_be_stale {
                // The read asks the R replicas that are nearest to its coordinator.
                let staleness = trials.staleness(r, w, ReadsFrom::Nearest);
                estimates.push(Estimate::of(r, w, &staleness));
            }
        }
    }
    estimates
}

impl Estimate {
    fn of(r: usize, w: usize, staleness: &Staleness) -> Self {
        let p_consistent = AGES_MS.map(|age| staleness.p_consistent(age));
        Self { r, w, p_consistent, t_999_ms: staleness.consistent_after_ms(0.999) }
    }
}

/// Draws the delays of each replica in one trial, and fills `delays` with them.
///
/// This node coordinates a write, to itself and N − 1 random other nodes. Then a random one of these replicas, the
/// *reader*, coordinates a read. So the write's delays are to and from this node, and the read's to and from the
/// reader.
fn draw_trial(own: &ReplicaLatencies, others: &mut [&ReplicaLatencies], random: &mut SmallRng, delays: &mut [Delays]) {
    let n = delays.len();

    // This moves N − 1 random nodes to the front. Replica 0 is this node, and replica i is `others[i - 1]`.
    for index in 0..n - 1 {
        others.swap(index, random.random_range(index..others.len()));
    }
    let reader = random.random_range(0..n);

    for (replica, of_replica) in delays.iter_mut().enumerate() {
        let read_ms = if replica == reader {
            // The reader has its own copy at once.
            0.0
        } else if replica == 0 {
            // The reader asks this node, which has measured the same path in the other direction.
            one_way_ms(others[reader - 1], random)
        } else {
            // The delay between two other nodes is not measured, so this node's delay to the replica is used instead.
            one_way_ms(others[replica - 1], random)
        };

        let (write_ms, ack_ms) = if replica == 0 {
            (own.writes.quantile_ms(random.random()), 0.0)
        } else {
            write_and_ack_ms(others[replica - 1], random)
        };

        *of_replica = Delays { write_ms, ack_ms, read_ms, answer_ms: read_ms };
    }

    // The model expects the reader to come first.
    delays.swap(0, reader);
}

/// Draws a one-way delay to a replica, which is half the round trip of a read.
fn one_way_ms(replica: &ReplicaLatencies, random: &mut SmallRng) -> f64 {
    if replica.reads.count() < READS_MIN {
        return 0.0;
    }

    replica.reads.quantile_ms(random.random()) / 2.0
}

/// Draws the round trip of a write to another node. Returns its two parts: the time until the write can be read there,
/// and the time that the acknowledgement travels back.
fn write_and_ack_ms(replica: &ReplicaLatencies, random: &mut SmallRng) -> (f64, f64) {
    let round_trip_ms = replica.writes.quantile_ms(random.random());
    let ack_ms = one_way_ms(replica, random).min(round_trip_ms);
    (round_trip_ms - ack_ms, ack_ms)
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
    fn known(n: usize) -> StalenessReport {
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
