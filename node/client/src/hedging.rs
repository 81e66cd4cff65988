//! When a late request is sent a second time, and which response counts.
//!
//! This module does no I/O. All clients follow these rules (docs/reference/failover.md), and docs/decisions/0010 explains them.

use std::collections::{HashMap, VecDeque};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::{Duration, Instant};

use crate::error::is_unavailable;
use crate::{Endpoint, Request};

/// Leaves a node time for its own hedge, which is cheaper.
pub(crate) const DELAY_MIN: Duration = Duration::from_millis(50);
const DELAY_UNMEASURED: Duration = Duration::from_millis(100);
const SAMPLES_MAX: usize = 64;
const TABLE_ENTRIES_MAX: usize = 1024;
/// The budget is counted in responses: this many pay for one hedge.
const HEDGE_COST: u32 = 64;
const BUDGET_MAX: u32 = 4 * HEDGE_COST;
/// Without a budget, an attempt must be silent for this long, and an endpoint gets one hedge in this time.
const OVERDRAFT_INTERVAL: Duration = Duration::from_millis(250);
const AVOIDED_FOR: Duration = Duration::from_secs(10);
/// How long a refusal waits for the other attempt, which may still succeed.
pub(crate) const GRACE_MIN: Duration = Duration::from_millis(300);
/// A larger request is slow because of its size.
const BODY_BYTES_MAX: usize = 64 << 10;
const KEYS_MAX: usize = 100;
const HEDGED_READS: [&str; 3] = ["/v1/kv/", "/v1/buckets/", "/v1/partitions"];

/// Requests of one kind have similar latency: they share the method, the route and the bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Kind(u64);

impl Kind {
    /// `None` for a request that must not be hedged.
    pub(crate) fn of(request: &Request) -> Option<Self> {
        let (route, query) = request.path.split_once('?').unwrap_or((&request.path, ""));
        let is_read = request.method.is_safe() && HEDGED_READS.iter().any(|prefix| route.starts_with(prefix));
        let is_safe = is_read || request.may_overlap;
        let is_small = request.body.len() <= BODY_BYTES_MAX && request.keys <= KEYS_MAX;
        let mut hasher = DefaultHasher::new();
        let mut segments = route.split('/');
        segments.by_ref().take(4).for_each(|segment| segment.hash(&mut hasher));
        let has_key = segments.next().is_some();
        (&request.method, has_key, query.contains("count=")).hash(&mut hasher);
        (is_safe && is_small).then(|| Self(hasher.finish()))
    }
}

/// What a client has measured, and how many hedges it may still send.
pub(crate) struct Hedging {
    latencies: HashMap<Kind, VecDeque<Duration>>,
    nodes: HashMap<Endpoint, Standing>,
    budget: u32,
}

#[derive(Clone, Copy, Default)]
struct Standing {
    lost_at: Option<Instant>,
    overdrawn_at: Option<Instant>,
}

/// An attempt that has been silent for its delay.
pub(crate) struct Late<'a> {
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
    /// The silence after which a request is late: twice the 90th percentile of its kind.
    pub(crate) fn delay(&self, kind: Kind) -> Duration {
        let Some(samples) = self.latencies.get(&kind) else { return DELAY_UNMEASURED };
        let mut samples = Vec::from_iter(samples.iter().copied());
        let rank = (samples.len() - 1) * 9 / 10;
        DELAY_MIN.max(2 * *samples.select_nth_unstable(rank).1)
    }

    pub(crate) fn record(&mut self, kind: Kind, latency: Duration) {
        let samples = entry(&mut self.latencies, &kind);
        samples.truncate(SAMPLES_MAX - 1);
        samples.push_front(latency);
        self.budget = BUDGET_MAX.min(self.budget + 1);
    }

    pub(crate) fn avoid(&mut self, node: &Endpoint, now: Instant) {
        entry(&mut self.nodes, node).lost_at = Some(now);
    }

    /// Notes that a node was faster than the hedge. So it is not to blame for the delay, and its hedges cost budget again.
    pub(crate) fn acquit(&mut self, node: &Endpoint) {
        entry(&mut self.nodes, node).lost_at = None;
    }

    /// When the node last lost a race.
    pub(crate) fn lost_at(&self, node: &Endpoint) -> Option<Instant> {
        self.nodes.get(node)?.lost_at
    }

    pub(crate) fn is_avoided(&self, node: &Endpoint, now: Instant) -> bool {
        self.lost_at(node).is_some_and(|at| now - at < AVOIDED_FOR)
    }

    /// Whether a late attempt may be hedged. Charges the budget if so.
    pub(crate) fn admit(&mut self, late: &Late<'_>, now: Instant) -> bool {
        // Another hedge has shown that a node or a connection is at fault, and that hedges help.
        if self.is_avoided(late.node, now) {
            return true;
        }

        if self.budget >= HEDGE_COST {
            self.budget -= HEDGE_COST;
            return true;
        }

        // If all callers wait for a frozen node, no response refills the budget. One of them must find the way out.
        let is_stuck = now - late.began >= OVERDRAFT_INTERVAL.max(2 * late.delay);
        let standing = entry(&mut self.nodes, late.node);
        if is_stuck && standing.overdrawn_at.is_none_or(|at| now - at >= OVERDRAFT_INTERVAL) {
            standing.overdrawn_at = Some(now);
            return true;
        }

        false
    }
}

fn entry<'a, K: Clone + Eq + Hash, V: Default>(table: &'a mut HashMap<K, V>, key: &K) -> &'a mut V {
    if table.len() >= TABLE_ENTRIES_MAX && !table.contains_key(key) {
        table.clear();
    }
    table.entry(key.clone()).or_default()
}

/// What the result of one attempt is worth. The higher one wins a race.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Verdict {
    Failure,
    Refusal,
    Success,
}

impl Verdict {
    /// A batch has a status for each line, and an attempt without a response has none.
    pub(crate) fn of(request: &Request, statuses: &[u16]) -> Self {
        let of_status = |&status| match status {
            ..400 => Self::Success,
            // An absent key and siblings are ordinary results of a read.
            404 | 409 if !request.is_write => Self::Success,
            _ if status >= 500 || is_unavailable(status) => Self::Failure,
            _ => Self::Refusal,
        };
        statuses.iter().map(of_status).min().unwrap_or(Self::Failure)
    }
}

#[cfg(test)]
mod tests {
    use http::Method;

    use super::*;

    const KIND: Kind = Kind(0);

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
        assert_eq!(hedging.delay(Kind(1)), DELAY_UNMEASURED);
    }

    #[test]
    fn hedges_that_do_not_help_stay_under_two_percent() {
        let [node, _] = nodes();
        let start = Instant::now();
        let mut hedging = Hedging::default();

        let hedges = (0..6_400).map(|tick| start + tick * DELAY_MIN).filter(|&began| {
            hedging.record(KIND, DELAY_MIN);
            hedging.acquit(&node);
            hedging.admit(&Late { node: &node, began, delay: DELAY_MIN }, began + 2 * DELAY_MIN)
        });
        assert_eq!(hedges.count(), 103);
    }

    #[test]
    fn without_a_budget_one_hedge_frees_all_callers_of_a_frozen_node() {
        let [node, other] = nodes();
        let late = Late { node: &node, began: Instant::now(), delay: DELAY_MIN };
        let now = late.began + OVERDRAFT_INTERVAL;
        let mut hedging = Hedging { budget: 0, ..Hedging::default() };
        let admitted = |hedging: &mut Hedging| (0..64).filter(|_| hedging.admit(&late, now)).count();

        assert!(hedging.admit(&Late { node: &other, ..late }, now), "each node has its own overdraft");
        assert_eq!(admitted(&mut hedging), 1);

        hedging.avoid(&node, now);
        assert_eq!(admitted(&mut hedging), 64);
        assert!(!hedging.is_avoided(&node, now + AVOIDED_FOR));

        hedging.acquit(&node);
        assert_eq!(admitted(&mut hedging), 0);
    }

    #[test]
    fn only_small_requests_that_are_safe_to_overlap_are_hedged() {
        let put = Request::object(Method::PUT, "b", "k");
        assert!(Kind::of(&put).is_some());
        for request in [
            put.body(vec![0; BODY_BYTES_MAX + 1]),
            Request::get("/v1/watch/b"),
            Request::new(Method::DELETE, "/v1/kv/b?prefix=a"),
            Request::object(Method::POST, "b", "k").query("add", Some("1")),
        ] {
            assert_eq!(Kind::of(&request), None, "{}", request.path);
        }
    }
}
