//! When a late request is also sent to a second node, and which response counts.
//!
//! This module does no I/O. `_hedging.py` of the Python client has the same rules, and docs/decisions/0010 explains them.

use std::collections::{HashMap, VecDeque};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::{Duration, Instant};

use crate::error::is_unavailable;
use crate::{Endpoint, Request};

/// Leaves a node time for its own hedge, which is cheaper.
const DELAY_MIN: Duration = Duration::from_millis(50);
const DELAY_UNMEASURED: Duration = Duration::from_millis(100);
const SAMPLES_MAX: usize = 64;
const TABLE_ENTRIES_MAX: usize = 1024;
/// The budget is counted in responses: this many pay for one hedge.
const HEDGE_COST: i32 = 64;
const BUDGET_MAX: i32 = 4 * HEDGE_COST;
const OVERDRAFT_INTERVAL: Duration = Duration::from_secs(1);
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
    budget: i32,
}

#[derive(Clone, Copy, Default)]
struct Standing {
    answered_at: Option<Instant>,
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

    pub(crate) fn record(&mut self, kind: Kind, node: &Endpoint, began: Instant, now: Instant) {
        let samples = entry(&mut self.latencies, &kind);
        samples.truncate(SAMPLES_MAX - 1);
        samples.push_front(now - began);
        entry(&mut self.nodes, node).answered_at = Some(now);
        self.budget = BUDGET_MAX.min(self.budget + 1);
    }

    pub(crate) fn avoid(&mut self, node: &Endpoint, now: Instant) {
        entry(&mut self.nodes, node).lost_at = Some(now);
    }

    /// When the node last lost a race.
    pub(crate) fn lost_at(&self, node: &Endpoint) -> Option<Instant> {
        self.nodes.get(node)?.lost_at
    }

    pub(crate) fn is_avoided(&self, node: &Endpoint, now: Instant) -> bool {
        self.lost_at(node).is_some_and(|at| now - at < AVOIDED_FOR)
    }

    /// Whether a late request may also go to a spare node. Charges the budget if so.
    pub(crate) fn admit(&mut self, late: &Late<'_>, spare: &Endpoint, now: Instant) -> bool {
        let standing = self.nodes.get(late.node).copied().unwrap_or_default();
        let is_silent = standing.answered_at.is_none_or(|at| now - at >= late.delay);
        // Another hedge has shown that the node is at fault. It does no work, so replacing it adds no load.
        if is_silent && self.is_avoided(late.node, now) && !self.is_avoided(spare, now) {
            return true;
        }
        if self.budget < HEDGE_COST {
            // If all callers wait for a frozen node, no response refills the budget.
            let is_stuck = is_silent && now - late.began >= 2 * late.delay;
            if !is_stuck || standing.overdrawn_at.is_some_and(|at| now - at < OVERDRAFT_INTERVAL) {
                return false;
            }
            entry(&mut self.nodes, late.node).overdrawn_at = Some(now);
        }
        self.budget = (self.budget - HEDGE_COST).max(-BUDGET_MAX);
        true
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
        let [node, _] = nodes();
        let now = Instant::now();
        let mut hedging = Hedging::default();
        for (responses, latency_ms, delay_ms) in [(64, 1, 50), (1, 5_000, 50), (8, 200, 400), (64, 40, 80)] {
            (0..responses).for_each(|_| hedging.record(KIND, &node, now, now + Duration::from_millis(latency_ms)));
            assert_eq!(hedging.delay(KIND), Duration::from_millis(delay_ms));
        }
        assert_eq!(hedging.delay(Kind(1)), DELAY_UNMEASURED);
    }

    #[test]
    fn a_slow_node_that_answers_causes_under_two_percent_of_hedges() {
        let [node, spare] = nodes();
        let late = Late { node: &node, began: Instant::now(), delay: DELAY_MIN };
        let mut hedging = Hedging::default();
        let hedges = (0..6_400).map(|tick| late.began + tick * DELAY_MIN).filter(|&now| {
            hedging.record(KIND, &node, late.began, now);
            hedging.avoid(&node, now);
            hedging.admit(&late, &spare, now)
        });
        assert_eq!(hedges.count(), 103);
    }

    #[test]
    fn without_a_budget_one_hedge_frees_all_callers_of_a_frozen_node() {
        let [node, spare] = nodes();
        let late = Late { node: &node, began: Instant::now(), delay: DELAY_MIN };
        let now = late.began + 2 * DELAY_MIN;
        let mut hedging = Hedging { budget: 0, ..Hedging::default() };
        let admitted = |hedging: &mut Hedging| (0..64).filter(|_| hedging.admit(&late, &spare, now)).count();
        assert!(hedging.admit(&Late { node: &spare, ..late }, &node, now), "each node has its own overdraft");
        assert_eq!(admitted(&mut hedging), 1);
        hedging.avoid(&node, now);
        assert_eq!(admitted(&mut hedging), 64);
        hedging.avoid(&spare, now);
        assert_eq!(admitted(&mut hedging), 0);
        assert!(!hedging.is_avoided(&node, now + AVOIDED_FOR));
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
