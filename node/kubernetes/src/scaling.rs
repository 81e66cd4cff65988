//! Decides which members leave the cluster when their StatefulSet is scaled down.
//!
//! A member is *surplus* if the set no longer includes its pod. Surplus members leave, unless they are needed to keep N
//! copies of each key. For example, if five pods are scaled to two with N = 3, pods 2, 3 and 4 are surplus:
//!
//! - Pods 3 and 4 leave the cluster (`Step::Leave`).
//! - Pod 2 is needed as the third member. It takes their data (`Step::Receive`), and then stops (`Step::Stop`).
//!
//! The decision depends only on the present state of the set and the cluster, so all pods agree, in whatever order they
//! were told to stop.
//!
//! In the names from Kubernetes (`set.replicas()`, `NoReplicas`), *replicas* is the number of pods that the set should
//! have, and has nothing to do with N.

use super::{ScaleDown, StatefulSet, StayReason};

/// A member of the cluster. Members that were given up as lost are not included.
#[derive(Clone, Copy, Debug)]
pub struct Member {
    /// The ordinal of its pod. `None` if it does not belong to this set.
    pub ordinal: Option<u32>,

    /// Whether it is leaving the cluster.
    pub is_leaving: bool,

    /// Whether it is down.
    pub is_down: bool,
}

/// What the node of a pod that was told to stop does now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// It gives its data to the others, and leaves the cluster.
    Leave,

    /// It stays a member and goes on serving, because surplus members are moving their data to it.
    Receive,

    /// It stays a member, and stops as soon as the cluster can spare it.
    Stop,
}

/// The StatefulSet and the cluster at one moment.
#[derive(Clone, Debug)]
pub struct Scaling {
    /// The StatefulSet.
    pub set: StatefulSet,

    /// The members of this set's region.
    pub members: Vec<Member>,

    /// The fewest members that must remain: the greatest N of all buckets, or the number of the region's replica slots.
    pub members_needed: usize,
}

impl Scaling {
    /// The next step of the pod with this ordinal, which was told to stop.
    pub fn step(&self, ordinal: u32) -> Step {
        if self.may_leave(ordinal) {
            return Step::Leave;
        }

        // A surplus member that is needed to keep N must stay up, because the members that leave move their data to it.
        let is_another_leaving = self.pods().any(|(other, member)| self.may_leave(other) && !member.is_down);
        if self.is_surplus(ordinal) && is_another_leaving {
            return Step::Receive;
        }

        Step::Stop
    }

    /// Whether an autoscaler may remove one pod.
    pub fn can_shrink(&self) -> bool {
        // The cluster is already short of a member.
        if self.members.iter().any(|member| member.is_down || member.is_leaving) {
            return false;
        }

        // Too few members would remain.
        let members_outside_set = self.members.len() - self.pods().count();
        if self.set.replicas() as usize + members_outside_set <= self.members_needed {
            return false;
        }

        // A surplus member means that the previous scale-down is not complete.
        let has_surplus_member = self.pods().any(|(ordinal, _)| self.is_surplus(ordinal));
        !has_surplus_member
    }

    /// Returns a problem and its remedy, as texts, if some members are *stranded*: they are down, and the set no longer
    /// has pods for them. They are not removed automatically, because their volumes may hold the only copies of some
    /// data, and only an operator knows whether those volumes still exist.
    pub fn stranded(&self, namespace: &str, set: &str) -> Option<(String, String)> {
        let mut stranded = Vec::new();
        for (ordinal, member) in self.pods() {
            if member.is_down && self.is_surplus(ordinal) {
                stranded.push(ordinal);
            }
        }
        stranded.sort_unstable();
        let highest = *stranded.last()?;

        let names: Vec<String> = stranded.iter().map(|pod| format!("{set}-{pod}")).collect();
        let problem = format!(
            "the StatefulSet is scaled to {}, so these members have no pod: {}",
            self.set.replicas(),
            names.join(", ")
        );

        // The smallest size of the set that gives every stranded member a pod again.
        let replicas = self.set.replicas_to_include(highest);
        let then = if self.may_leave(highest) {
            "Once they are up, scale down again, and they will hand over their data".into()
        } else {
            format!("Each key needs {} replicas", self.members_needed)
        };
        let remedy = format!("Run `kubectl scale -n {namespace} statefulset/{set} --replicas={replicas}`. {then}");

        Some((problem, remedy))
    }

    /// The members that belong to this set, each with the ordinal of its pod.
    fn pods(&self) -> impl Iterator<Item = (u32, &Member)> {
        self.members.iter().filter_map(|member| Some((member.ordinal?, member)))
    }

    /// Whether the set has been scaled down so far that the pod with this ordinal will not return.
    fn is_surplus(&self, ordinal: u32) -> bool {
        match self.set.scale_down(ordinal) {
            ScaleDown::Leave => true,
            // A set that is scaled to zero pods is normally only switched off, and its members stay. The exception is a
            // region that is to store no keys: it needs no member, so all of them are surplus.
            ScaleDown::Stay(StayReason::NoReplicas) => self.members_needed == 0,
            // The pod may return with its volume: it is restarting or moving to another set, or the set is deleted.
            ScaleDown::Stay(_) => false,
        }
    }

    /// Whether the member with this ordinal is surplus, and enough members remain without it.
    fn may_leave(&self, ordinal: u32) -> bool {
        self.is_surplus(ordinal) && self.members_remaining_without(ordinal) >= self.members_needed
    }

    /// The number of members that remain if the pod with this ordinal and all higher ones leave. Members outside
    /// the set remain unless they are leaving.
    fn members_remaining_without(&self, ordinal: u32) -> usize {
        let remaining = self.members.iter().filter(|member| match member.ordinal {
            Some(other) => other < ordinal,
            None => !member.is_leaving,
        });
        remaining.count()
    }
}

#[cfg(test)]
mod tests {
    use super::Step::{Leave, Receive, Stop};
    use super::*;

    /// One letter for each pod: up, leaving or down.
    fn scaling(replicas: u32, members: &str) -> Scaling {
        let set = serde_json::from_value(serde_json::json!({"metadata": {}, "spec": {"replicas": replicas}})).unwrap();
        let member = |(pod, state)| Member { ordinal: Some(pod), is_leaving: state == 'l', is_down: state == 'd' };
        Scaling { set, members: (0..).zip(members.chars()).map(member).collect(), members_needed: 3 }
    }

    #[test]
    fn the_highest_pods_leave_unless_they_are_wanted_again() {
        for (replicas, members, steps) in [
            (3, "uuuuu", [Stop, Leave, Leave]),
            (2, "uuuuu", [Receive, Leave, Leave]),
            (2, "uulul", [Receive, Leave, Leave]),
            (2, "uuudd", [Stop, Leave, Leave]),
            (4, "uuull", [Stop, Stop, Leave]),
            (5, "uuull", [Stop, Stop, Stop]),
            (5, "uuuul", [Stop, Stop, Stop]),
            (0, "uuull", [Stop, Stop, Stop]),
        ] {
            assert_eq!([2, 3, 4].map(|pod| scaling(replicas, members).step(pod)), steps, "{replicas} for {members}");
        }
    }

    #[test]
    fn a_region_without_places_leaves_with_its_last_pod() {
        let steps = |replicas, members_needed| {
            [0, 1, 2].map(|pod| Scaling { members_needed, ..scaling(replicas, "uuu") }.step(pod))
        };
        assert_eq!(steps(0, 0), [Leave; 3]);
        assert_eq!(steps(0, 1), [Stop; 3]);
        assert_eq!(steps(3, 0), [Stop; 3]);
    }

    #[test]
    fn an_autoscaler_takes_one_pod_at_a_time_and_keeps_n() {
        for (replicas, members, can) in
            [(4, "uuuu", true), (5, "uuu", true), (3, "uuu", false), (4, "uuuuu", false), (4, "uduu", false)]
        {
            assert_eq!(scaling(replicas, members).can_shrink(), can, "{replicas} for {members}");
        }
    }

    #[test]
    fn members_without_a_pod_need_a_person() {
        assert_eq!(scaling(3, "udull").stranded("shop", "db"), None);
        let (problem, remedy) = scaling(3, "uuudd").stranded("shop", "db").unwrap();
        assert!(problem.ends_with("db-3, db-4") && remedy.contains("-n shop statefulset/db --replicas=5"), "{remedy}");
    }
}
