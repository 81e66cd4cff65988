//! Explains the failure of a request that needs a majority of all replicas, although its W asks for fewer.
//!
//! For example, a key has three replicas in each of two regions, and one region is down. A write with `w=local-quorum`
//! succeeds, but the same write with a condition fails, because a condition needs four of the six replicas. The error
//! counts replicas against W, so it does not show that cause (docs/guides/regions.md, "Local quorums").
//!
//! Handlers pass such errors through [`MajorityReason::explain`]. If the request would have succeeded without needing
//! the majority, that function replaces the message with one that names the cause and an alternative.

use rondo_coordinator::sites::site;
use rondo_coordinator::{Conditions, ConsistencyLevel, QuorumKind};
use rondo_ring::{Liveness, NodeId, View};

use crate::problem::{Kind, Problem};
use crate::request::params::RequestKind;
use crate::routes::kv::objects::{ObjectRequest, missing_replicas};
use crate::state::HttpState;

/// The part of a request that needs the majority. It is called `need` below.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MajorityReason {
    Condition,
    /// A batch line that puts a value whose `expires` has passed. It stores nothing, but checks that the key has no
    /// value.
    ExpiredPut,
    /// A change of the TTL alone, which is carried out as a conditional write.
    Renewal,
    /// The retry of an increment with the parameter `repeats`, which reads a majority to look for its first attempt.
    Retry,
    /// A batch line that reads the versions which it replaces.
    Replacement,
}

impl MajorityReason {
    /// Two phrases for the message "CAUSE needs 4 of the key's 6 replicas …; retry later, or ALTERNATIVE". The
    /// alternative is a request that needs only W.
    fn words(self) -> (&'static str, &'static str) {
        match self {
            Self::Condition => ("the condition", "write without the condition"),
            Self::ExpiredPut => {
                ("a put whose expires has passed is conditional, and", "omit the line, or delete the key")
            }
            Self::Renewal => ("a TTL change is conditional, and", "put the value again with the new TTL"),
            Self::Retry => ("repeats", "add without repeats, which may count twice"),
            Self::Replacement => ("replacing all versions", "use a plain put"),
        }
    }

    /// Whether a majority of the client's site is enough if W is `local-quorum`.
    fn can_stay_in_site(self, conditions: Conditions) -> bool {
        match self {
            Self::Condition | Self::ExpiredPut => conditions == Conditions::Regional,
            Self::Renewal | Self::Replacement => true,
            Self::Retry => false,
        }
    }

    /// Rewrites the message of an error if the need for a majority has caused it. Nothing else about the error changes.
    pub(crate) fn explain(self, state: &HttpState, request: &ObjectRequest, problem: Problem) -> Problem {
        let lacks_replicas = matches!(problem.kind(), Kind::Unavailable | Kind::TimedOut);

        // In a linearizable bucket, every request needs a majority, and the message says so already.
        if !lacks_replicas || request.bucket.is_linearizable() {
            return problem;
        }

        let Some(situation) = Situation::of(state, request) else { return problem };
        match situation.detail(self, problem.detail()) {
            Some(detail) => problem.with_detail(&detail),
            None => problem,
        }
    }
}

/// The size of a set of nodes, and how many of them this node can reach.
#[derive(Clone, Copy, Debug)]
struct Count {
    reachable: usize,
    all: usize,
}

impl Count {
    fn of(state: &HttpState, view: &View, nodes: &[NodeId]) -> Self {
        let is_reachable = |node: NodeId| view.liveness(node) != Liveness::Down && !state.service().is_failing(node);
        let reachable = nodes.iter().filter(|node| is_reachable(**node)).count();
        Self { reachable, all: nodes.len() }
    }

    fn majority(self) -> usize {
        self.all / 2 + 1
    }

    fn has_majority(self) -> bool {
        self.reachable >= self.majority()
    }
}

/// What a request has asked for, and what this node knows about the replicas of its key.
struct Situation {
    w: ConsistencyLevel,
    /// The number of reachable nodes that can stand in for replicas. Zero for a strict quorum.
    fallbacks: usize,
    /// The bucket property that says whether each site evaluates conditions by itself.
    conditions: Conditions,
    replicas: Count,
    /// The replicas in this node's site.
    local: Count,
    /// The cluster's voters. It takes a majority of them to change a bucket property.
    voters: Count,
    /// Such as `n4 is down, n5 is down`.
    missing: String,
}

impl Situation {
    fn of(state: &HttpState, request: &ObjectRequest) -> Option<Self> {
        let view = state.view().ok()?;
        let topology = view.topology();
        // The bucket's N in force, which the view derives from the N that the bucket was created with.
        let n = view.replication(request.key.bucket(), request.bucket.first_n());
        let placement = view.placement(request.key.token(), n);

        let mut local = placement.read_set().to_vec();
        local.retain(|node| site(topology, *node) == site(topology, view.this()));
        let fallbacks = Count::of(state, &view, &view.fallbacks(request.key.token(), n)).reachable;

        Some(Self {
            w: request.options.w,
            fallbacks: if request.options.quorum == QuorumKind::Sloppy { fallbacks } else { 0 },
            conditions: request.bucket.conditions,
            replicas: Count::of(state, &view, placement.read_set()),
            local: Count::of(state, &view, &local),
            voters: Count::of(state, &view, topology.voters()),
            missing: missing_replicas(state, request, RequestKind::Read).unwrap_or_default(),
        })
    }

    /// The message that replaces the original message `plain`, or `None` if `need` is not to blame for the failure.
    fn detail(&self, need: MajorityReason, plain: &str) -> Option<String> {
        // The request needed only a majority of its own site.
        if self.w == ConsistencyLevel::LocalQuorum && need.can_stay_in_site(self.conditions) {
            return None;
        }

        // The request would have failed even if it had needed only W.
        if !self.meets_w_without_majority() {
            return None;
        }

        let (cause, alternative) = need.words();
        let Count { reachable, all } = self.replicas;
        let rule =
            format!("{cause} needs {} of the key's {all} replicas even with w={}", self.replicas.majority(), self.w);

        // A majority seems reachable, so the need for it is only a possible cause: replicas may have failed without
        // this node knowing yet. The original message therefore stays. Only for a condition is the rule appended to it.
        if self.replicas.has_majority() {
            if need != MajorityReason::Condition {
                return None;
            }
            return Some(format!("{plain}; {rule}, unlike a write without a condition"));
        }

        let regional = self.regional_advice(need).unwrap_or_default();
        Some(format!(
            "{rule}, but only {reachable} can be reached: {}; retry later, or {alternative}{regional}",
            self.missing
        ))
    }

    /// Whether a plain write with this W can succeed now, and could do so without a majority of the replicas.
    fn meets_w_without_majority(&self) -> bool {
        let (needed, reachable) = match self.w {
            ConsistencyLevel::One => (1, self.replicas.reachable),
            ConsistencyLevel::Count(count) => (count.into(), self.replicas.reachable + self.fallbacks),
            ConsistencyLevel::Quorum => (self.replicas.majority(), self.replicas.reachable + self.fallbacks),
            ConsistencyLevel::LocalQuorum => (self.local.majority(), self.local.reachable),
            ConsistencyLevel::EachQuorum | ConsistencyLevel::All => return false,
        };

        // Fallbacks count towards a sloppy W, but not towards the majority. So a plain write needs `needed - fallbacks`
        // real replicas, which is compared with the majority here. For example, with N=3, W=2 and one fallback, a plain
        // write needs only one real replica, whereas a condition needs two.
        let can_meet_w = needed <= reachable;
        let needs_less_than_majority = needed < self.replicas.majority() + self.fallbacks;
        can_meet_w && needs_less_than_majority
    }

    /// Advice on how this site could evaluate the condition by itself, if enough of its own replicas are reachable.
    fn regional_advice(&self, need: MajorityReason) -> Option<String> {
        if need != MajorityReason::Condition || !self.local.has_majority() {
            return None;
        }

        let advice = "; with w=local-quorum and the bucket property conditions=regional, each site checks conditions \
             independently, so writes in two sites can both succeed";

        // The advice can be followed now if the property is set already, or if the voters can set it.
        let is_possible = self.conditions == Conditions::Regional || self.voters.has_majority();
        let obstacle =
            if is_possible { "" } else { "; the property cannot be set here until a majority of voters are reachable" };
        Some(format!("{advice}{obstacle}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Two regions with three replicas each, seen from the first one while the second one is down.
    fn outage() -> Situation {
        Situation {
            w: ConsistencyLevel::LocalQuorum,
            fallbacks: 0,
            conditions: Conditions::Global,
            replicas: Count { reachable: 3, all: 6 },
            local: Count { reachable: 3, all: 3 },
            voters: Count { reachable: 3, all: 3 },
            missing: "n4 is down".into(),
        }
    }

    #[test]
    fn a_condition_is_not_blamed_if_a_plain_write_needs_the_same_replicas() {
        for situation in [
            Situation { w: ConsistencyLevel::Quorum, ..outage() },
            Situation { w: ConsistencyLevel::EachQuorum, ..outage() },
            Situation { w: ConsistencyLevel::Count(4), ..outage() },
            Situation { conditions: Conditions::Regional, ..outage() },
            Situation { local: Count { reachable: 1, all: 3 }, ..outage() },
            Situation { local: Count { reachable: 0, all: 0 }, ..outage() },
        ] {
            assert_eq!(situation.detail(MajorityReason::Condition, ""), None);
        }
    }

    #[test]
    fn the_advice_fits_the_nodes_that_are_left() {
        let detail = |situation: Situation| situation.detail(MajorityReason::Condition, "too few").unwrap();
        let one = Count { reachable: 1, all: 3 };
        assert!(detail(outage()).ends_with("can both succeed"));
        assert!(detail(Situation { voters: one, ..outage() }).ends_with("until a majority of voters are reachable"));
        let single_site = || Situation { w: ConsistencyLevel::One, replicas: one, local: one, ..outage() };
        assert!(detail(single_site()).ends_with("or write without the condition"));
        let sloppy = Situation { w: ConsistencyLevel::Quorum, fallbacks: 1, ..single_site() };
        assert!(detail(sloppy).ends_with("or write without the condition"));
        let unnoticed = Situation { replicas: Count { reachable: 6, all: 6 }, ..outage() };
        assert!(detail(unnoticed).starts_with("too few; the condition needs 4 of the key's 6 replicas"));
    }
}
