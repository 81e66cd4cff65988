//! Decides when a late attempt gets a *hedge*, a second attempt that runs beside it, and which of the two wins this
//! *race*.
//!
//! An attempt is late if it is much slower than similar requests. Hedges must not add much load to a cluster that is
//! slow as a whole, so they are paid from a *budget*, which responses refill. For example:
//!
//! 1. GETs in one bucket take up to 40 ms (the 90th percentile), so an attempt is late after 80 ms (`delay`).
//! 2. The node n1 freezes. After 80 ms, the caller pays for a hedge (`try_pay_for_hedge`) and sends it to n2.
//! 3. n2 responds with a success, which wins the race (`Verdict`).
//! 4. For 10 s, n1 is *avoided* (`avoid`): requests prefer other nodes, and hedges of attempts at n1 are free.
//!
//! This module does no I/O: `attempts/race.rs` runs the attempts. The clients in all languages follow these rules
//! (docs/clients/overview.md#failover).

use std::collections::{HashMap, VecDeque};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::{Duration, Instant};

use crate::error::is_unavailable;
use crate::{Endpoint, Request};

/// The shortest delay before a hedge. It leaves a node time to hedge among the replicas, which is cheaper.
pub(crate) const DELAY_MIN: Duration = Duration::from_millis(50);

/// The delay before the first response of a kind has been measured.
const DELAY_UNMEASURED: Duration = Duration::from_millis(100);

/// How many latencies are kept for each kind of request.
const SAMPLES_MAX: usize = 64;

/// How many kinds of requests, and how many nodes, are remembered.
const TABLE_ENTRIES_MAX: usize = 1024;

/// The budget is counted in responses: this many pay for one hedge.
const HEDGE_COST: u32 = 64;

const BUDGET_MAX: u32 = 4 * HEDGE_COST;

/// An *overdraft* is a hedge that is sent although the budget cannot pay for it. The attempt must have run for at least
/// this long, and the attempts at one node get at most one overdraft per interval.
const OVERDRAFT_INTERVAL: Duration = Duration::from_millis(250);

/// How long a node is avoided after it has lost a race against a hedge.
const AVOIDED_FOR: Duration = Duration::from_secs(10);

/// The usual minimum time for which a race waits for its second attempt, if the first to finish has not succeeded. A
/// conditional PUT, for example, can get a 412 from one node while its other attempt is being applied.
pub(crate) const GRACE_MIN: Duration = Duration::from_millis(300);

// A request above either of these limits is slow because of its size, so it is not hedged.
const BODY_BYTES_MAX: usize = 64 << 10;
const KEYS_MAX: usize = 100;

/// The paths under which reads are hedged.
const HEDGED_READS: [&str; 3] = ["/v1/kv/", "/v1/buckets/", "/v1/partitions"];

/// The number of segments in `/v1/kv/{bucket}`, including the empty one before the first slash.
const SEGMENTS_THROUGH_BUCKET: usize = 4;

/// Identifies requests with similar latency. It is a hash of their method, their route and their bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct RequestKind(u64);

impl RequestKind {
    /// Returns the kind of a request, or `None` if the request must not be hedged.
    pub(crate) fn of(request: &Request) -> Option<Self> {
        let (route, query) = request.path.split_once('?').unwrap_or((&request.path, ""));

        // Apart from these reads, only a request with `may_overlap` is hedged. The call that builds a request sets that
        // flag if two attempts of it may safely run at once.
        let is_hedged_read = request.method.is_safe() && HEDGED_READS.iter().any(|prefix| route.starts_with(prefix));
        if !is_hedged_read && !request.may_overlap {
            return None;
        }

        if request.body.len() > BODY_BYTES_MAX || request.keys > KEYS_MAX {
            return None;
        }

        // Of `/v1/kv/carts/alice`, only `/v1/kv/carts` is hashed, so all keys of a bucket share their latencies.
        let mut hasher = DefaultHasher::new();
        let mut segments = route.split('/');
        for segment in segments.by_ref().take(SEGMENTS_THROUGH_BUCKET) {
            segment.hash(&mut hasher);
        }

        // On one bucket, a read of a key, a listing and a count are three kinds.
        let has_key = segments.next().is_some();
        let is_count = query.contains("count=");
        (&request.method, has_key, is_count).hash(&mut hasher);

        Some(Self(hasher.finish()))
    }
}

/// What a client has measured, and how many hedges it may still send.
pub(crate) struct Hedging {
    /// The latest latencies of each kind, newest first.
    latencies: HashMap<RequestKind, VecDeque<Duration>>,

    nodes: HashMap<Endpoint, NodeHistory>,
    budget: u32,
}

#[derive(Clone, Copy, Default)]
struct NodeHistory {
    /// When the node last lost a race. `None` if it has won one since.
    lost_at: Option<Instant>,

    /// When an attempt at the node was last hedged on an empty budget.
    overdrawn_at: Option<Instant>,
}

/// An attempt that has been silent for its `delay`.
pub(crate) struct LateAttempt<'a> {
    pub(crate) node: &'a Endpoint,
    pub(crate) began: Instant,
    pub(crate) delay: Duration,
}

impl Default for Hedging {
    fn default() -> Self {
        Self { latencies: HashMap::new(), nodes: HashMap::new(), budget: BUDGET_MAX }
    }
}

impl Hedging {
    /// Returns the time after which a silent attempt is late: twice the 90th percentile of its kind.
    pub(crate) fn delay(&self, kind: RequestKind) -> Duration {
        let Some(samples) = self.latencies.get(&kind) else { return DELAY_UNMEASURED };

        let mut samples = Vec::from_iter(samples.iter().copied());
        let rank = (samples.len() - 1) * 9 / 10;
        let (_, percentile_90, _) = samples.select_nth_unstable(rank);

        DELAY_MIN.max(2 * *percentile_90)
    }

    /// Records the latency of a response, and credits the response to the budget.
    pub(crate) fn record(&mut self, kind: RequestKind, latency: Duration) {
        let samples = bounded_entry(&mut self.latencies, &kind);
        samples.truncate(SAMPLES_MAX - 1);
        samples.push_front(latency);

        self.budget = BUDGET_MAX.min(self.budget + 1);
    }

    /// Records that a node has lost a race.
    pub(crate) fn avoid(&mut self, node: &Endpoint, now: Instant) {
        bounded_entry(&mut self.nodes, node).lost_at = Some(now);
    }

    /// Records that a late attempt at this node got its response before the hedge did. The node is then not to blame
    /// for the delay, so it is not avoided, and hedging its attempts costs budget.
    pub(crate) fn stop_avoiding(&mut self, node: &Endpoint) {
        bounded_entry(&mut self.nodes, node).lost_at = None;
    }

    /// When the node last lost a race.
    pub(crate) fn lost_at(&self, node: &Endpoint) -> Option<Instant> {
        self.nodes.get(node)?.lost_at
    }

    pub(crate) fn is_avoided(&self, node: &Endpoint, now: Instant) -> bool {
        self.lost_at(node).is_some_and(|at| now - at < AVOIDED_FOR)
    }

    /// Returns whether a late attempt may be hedged, and pays for the hedge if so. After a refusal, the caller keeps
    /// asking while the attempt stays silent.
    pub(crate) fn try_pay_for_hedge(&mut self, late: &LateAttempt<'_>, now: Instant) -> bool {
        // The hedge is free if the node has recently lost a race. That has shown that this node is slow, and not the
        // whole cluster.
        if self.is_avoided(late.node, now) {
            return true;
        }

        if self.budget >= HEDGE_COST {
            self.budget -= HEDGE_COST;
            return true;
        }

        // If all callers wait for a frozen node, no response refills the budget. So one of them gets an overdraft. If
        // its hedge wins, the node is avoided, and the hedges of the others are free.
        let is_stuck = now - late.began >= OVERDRAFT_INTERVAL.max(2 * late.delay);
        let history = bounded_entry(&mut self.nodes, late.node);
        let may_overdraw = history.overdrawn_at.is_none_or(|at| now - at >= OVERDRAFT_INTERVAL);
        if is_stuck && may_overdraw {
            history.overdrawn_at = Some(now);
            return true;
        }

        false
    }
}

/// Returns the entry for a key, which is created if necessary. A full table is emptied to make room for it.
fn bounded_entry<'a, K: Clone + Eq + Hash, V: Default>(table: &'a mut HashMap<K, V>, key: &K) -> &'a mut V {
    if table.len() >= TABLE_ENTRIES_MAX && !table.contains_key(key) {
        table.clear();
    }

    table.entry(key.clone()).or_default()
}

/// How good the result of one attempt is. The higher verdict wins a race.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Verdict {
    /// The node did not respond, or could not serve the request.
    Failure,

    /// The node rejected the request, for example because of its condition.
    Rejection,

    Success,
}

impl Verdict {
    /// Rates an attempt by its worst status. A batch has a status for each line, and an attempt without a response has
    /// none.
    pub(crate) fn of(request: &Request, statuses: &[u16]) -> Self {
        let verdicts = statuses.iter().map(|&status| Self::of_status(request, status));
        verdicts.min().unwrap_or(Self::Failure)
    }

    fn of_status(request: &Request, status: u16) -> Self {
        match status {
            ..400 => Self::Success,
            // An absent key and siblings are ordinary results of a read.
            404 | 409 if !request.is_write => Self::Success,
            // `is_unavailable` adds 408 (timeout) and 429 (too many requests).
            _ if status >= 500 || is_unavailable(status) => Self::Failure,
            _ => Self::Rejection,
        }
    }
}

#[cfg(test)]
mod tests {
    use http::Method;

    use super::*;

    const KIND: RequestKind = RequestKind(0);

    fn nodes() -> [Endpoint; 2] {
        ["a:1", "b:1"].map(|text| text.parse().unwrap())
    }

    #[test]
    fn the_delay_follows_the_latency_of_its_kind() {
        let mut hedging = Hedging::default();
        for (responses, latency_ms, delay_ms) in [(64, 1, 50), (1, 5_000, 50), (8, 200, 400), (64, 40, 80)] {
            (0..responses).for_each(|_| hedging.record(KIND, Duration::from_millis(latency_ms)));
            assert_eq!(hedging.delay(KIND), Duration::from_millis(delay_ms));
        }
        assert_eq!(hedging.delay(RequestKind(1)), DELAY_UNMEASURED);
    }

    #[test]
    fn hedges_that_do_not_help_stay_under_two_percent() {
        let [node, _] = nodes();
        let start = Instant::now();
        let mut hedging = Hedging::default();

        let hedges = (0..6_400).map(|tick| start + tick * DELAY_MIN).filter(|&began| {
            hedging.record(KIND, DELAY_MIN);
            hedging.stop_avoiding(&node);
            hedging.try_pay_for_hedge(&LateAttempt { node: &node, began, delay: DELAY_MIN }, began + 2 * DELAY_MIN)
        });
        assert_eq!(hedges.count(), 103);
    }

    #[test]
    fn without_a_budget_one_hedge_frees_all_callers_of_a_frozen_node() {
        let [node, other] = nodes();
        let late = LateAttempt { node: &node, began: Instant::now(), delay: DELAY_MIN };
        let now = late.began + OVERDRAFT_INTERVAL;
        let mut hedging = Hedging { budget: 0, ..Hedging::default() };
        let admitted = |hedging: &mut Hedging| (0..64).filter(|_| hedging.try_pay_for_hedge(&late, now)).count();

        assert!(
            hedging.try_pay_for_hedge(&LateAttempt { node: &other, ..late }, now),
            "each node has its own overdraft"
        );
        assert_eq!(admitted(&mut hedging), 1);

        hedging.avoid(&node, now);
        assert_eq!(admitted(&mut hedging), 64);
        assert!(!hedging.is_avoided(&node, now + AVOIDED_FOR));

        hedging.stop_avoiding(&node);
        assert_eq!(admitted(&mut hedging), 0);
    }

    #[test]
    fn only_small_requests_that_are_safe_to_overlap_are_hedged() {
        let put = Request::object(Method::PUT, "b", "k");
        assert!(RequestKind::of(&put).is_some());
        for request in [
            put.body(vec![0; BODY_BYTES_MAX + 1]),
            Request::get("/v1/watch/b"),
            Request::new(Method::DELETE, "/v1/kv/b?prefix=a"),
            Request::object(Method::POST, "b", "k").query("add", Some("1")),
        ] {
            assert_eq!(RequestKind::of(&request), None, "{}", request.path);
        }
    }
}
