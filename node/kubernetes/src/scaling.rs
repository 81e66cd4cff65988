//! The rule by which the members follow their StatefulSet (docs/decisions/0063-one-cluster.md).
//!
//! A member is surplus if the set was scaled down below its pod. Surplus members leave, except for the lowest ones that are
//! needed to keep N. The rule depends only on the present state, so all pods agree, in whatever order they were stopped.

use super::{ScaleDown, StatefulSet, StayReason};

/// A member of the cluster that is not lost.
#[derive(Clone, Copy, Debug)]
pub struct Member {
    /// The ordinal of its pod. `None` if it is not of this set.
    pub ordinal: Option<u32>,
    /// Whether it hands over its data.
    pub is_leaving: bool,
    /// Whether it is down.
    pub is_down: bool,
}

/// What the node of a pod that was told to stop does now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// It gives its data to the others.
    Leave,
    /// It stays a member and goes on serving, because surplus members hand their data to it.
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
    /// The greatest N of all buckets, or the places of the region.
    pub members_needed: usize,
}

impl Scaling {
    /// The next step of the pod with this ordinal.
    pub fn step(&self, ordinal: u32) -> Step {
        if self.may_leave(ordinal) {
            return Step::Leave;
        }

        let is_handoff_due = self.pods().any(|(other, member)| self.may_leave(other) && !member.is_down);
        if self.is_surplus(ordinal) && is_handoff_due {
            return Step::Receive;
        }
        Step::Stop
    }

    /// Whether an autoscaler may take one pod away: N remain, all members are there, and the last one has gone.
    pub fn can_shrink(&self) -> bool {
        let elsewhere = self.members.len() - self.pods().count();
        let is_calm = self.members.iter().all(|member| !member.is_down && !member.is_leaving);
        is_calm
            && self.set.replicas() as usize + elsewhere > self.members_needed
            && !self.pods().any(|(pod, _)| self.is_surplus(pod))
    }

    /// Returns the problem and the remedy if members have data but no pod. Only a person knows whether their volumes exist.
    pub fn stranded(&self, namespace: &str, set: &str) -> Option<(String, String)> {
        let mut gone: Vec<u32> =
            self.pods().filter(|(pod, member)| member.is_down && self.is_surplus(*pod)).map(|(pod, _)| pod).collect();
        gone.sort_unstable();
        let highest = *gone.last()?;
        let names: Vec<String> = gone.iter().map(|pod| format!("{set}-{pod}")).collect();
        let problem = format!(
            "the StatefulSet is scaled to {}, so these members have no pod: {}",
            self.set.replicas(),
            names.join(", ")
        );
        let then = match self.may_leave(highest) {
            true => "Once they are up, scale down again, and they will hand over their data".into(),
            false => format!("Each key needs {} replicas", self.members_needed),
        };
        let replicas = self.set.replicas_with(highest);
        Some((problem, format!("Run `kubectl scale -n {namespace} statefulset/{set} --replicas={replicas}`. {then}")))
    }

    fn pods(&self) -> impl Iterator<Item = (u32, &Member)> {
        self.members.iter().filter_map(|member| Some((member.ordinal?, member)))
    }

    fn is_surplus(&self, ordinal: u32) -> bool {
        match self.set.scale_down(ordinal) {
            ScaleDown::Leave => true,
            // A region without places needs no member, so its set can shrink to nothing. Any other is only switched off.
            ScaleDown::Stay(reason) => reason == StayReason::NoReplicas && self.members_needed == 0,
        }
    }

    fn may_leave(&self, ordinal: u32) -> bool {
        let remains = |member: &&Member| member.ordinal.map_or(!member.is_leaving, |other| other < ordinal);
        self.is_surplus(ordinal) && self.members.iter().filter(remains).count() >= self.members_needed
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
