//! Waits for the end of a change of the members, and shows the progress.

use std::time::{Duration, Instant};

use rondo_api::transfers::Transfers;
use rondo_api::{Cluster, Member};
use rondo_client::Endpoint;
use tokio::time::sleep;

use super::progress::Progress;
use crate::connection::client::fetch;
use crate::connection::credentials::token;
use crate::terminal::failure::Failure;

const INTERVAL: Duration = Duration::from_secs(1);
/// The cluster collects changes for up to 10 s before it begins to move partitions.
const BEGUN_WITHIN: Duration = Duration::from_secs(12);
/// The cluster forgets a change that its voters could not decide on within 60 s.
const DECIDED_WITHIN: Duration = Duration::from_secs(75);
/// How long all nodes may be unreachable. A node that leaves may have been the only one that was asked.
const ANSWERED_WITHIN: Duration = Duration::from_secs(30);

/// What to wait for. In any case, nothing may move, and no member may join or leave.
#[derive(Clone, Copy)]
pub(crate) enum Goal<'a> {
    /// Nothing more.
    Rest,
    /// The cluster as a whole is as requested.
    Cluster(&'a dyn Fn(&Cluster) -> bool),
    /// A member is as requested.
    Member {
        /// Its id or name.
        member: &'a str,
        /// `None`: it is not a member.
        is_as_requested: &'a dyn Fn(Option<&Member>) -> bool,
    },
}

/// The cluster and its transfers, as one node sees them.
#[derive(Debug)]
pub(crate) struct Observation {
    pub(crate) cluster: Cluster,
    pub(crate) transfers: Transfers,
}

/// Waits until the goal is reached. Fails if the cluster does not decide on the change, or if no node answers.
pub(crate) async fn until(endpoints: &[Endpoint], goal: Goal<'_>) -> Result<(), Failure> {
    let (begin, mut progress) = (Instant::now(), Progress::new());
    let mut waiting = Waiting { goal, has_begun: false, last_as_requested: Duration::ZERO };
    let (mut known, mut last_answer) = (endpoints.to_vec(), None);
    loop {
        match observe(&known).await {
            Ok(now) => {
                last_answer = Some(Instant::now());
                let others = addresses(&now.cluster, &known[0]).filter(|address| !endpoints.contains(address));
                known = endpoints.iter().cloned().chain(others).collect();
                progress.update(&now);
                if waiting.is_over(&now, begin.elapsed())? {
                    progress.finish();
                    return Ok(());
                }
            }
            Err(failure) if last_answer.is_none_or(|at| at.elapsed() > ANSWERED_WITHIN) => return Err(failure),
            Err(_) => {}
        }
        sleep(INTERVAL).await;
    }
}

pub(crate) async fn observe(endpoints: &[Endpoint]) -> Result<Observation, Failure> {
    let cluster = fetch(endpoints, "/v1/cluster").await?.json()?;
    Ok(Observation { cluster, transfers: fetch(endpoints, "/v1/transfers").await?.json()? })
}

/// The client addresses of the members that stay. They are reached like this endpoint.
fn addresses(cluster: &Cluster, one: &Endpoint) -> impl Iterator<Item = Endpoint> {
    let staying = cluster.members.iter().filter(|member| !["down", "leaving"].contains(&&*member.state));
    // The token of a node's secret goes to its own machine only. The other members would answer with a 401.
    staying.filter_map(|member| one.beside(&member.client_addr)).filter(|other| token(other) == token(one))
}

struct Waiting<'a> {
    goal: Goal<'a>,
    /// Whether something has moved since the start.
    has_begun: bool,
    /// When the member was last seen as requested, counted from the start.
    last_as_requested: Duration,
}

impl Waiting<'_> {
    /// `elapsed` is the time since the start.
    fn is_over(&mut self, now: &Observation, elapsed: Duration) -> Result<bool, Failure> {
        // If only the order of the regions changes, no member gets or gives a whole partition.
        let rests = now.rests() && !(matches!(self.goal, Goal::Cluster(_)) && now.cluster.moving);
        self.has_begun |= !rests;
        let is_as_requested = match self.goal {
            Goal::Rest => return Ok(rests && (self.has_begun || elapsed >= BEGUN_WITHIN)),
            Goal::Cluster(is_as_requested) => is_as_requested(&now.cluster),
            Goal::Member { member, is_as_requested } => {
                is_as_requested(now.cluster.members.iter().find(|m| m.id == member || m.name == member))
            }
        };
        if is_as_requested {
            self.last_as_requested = elapsed;
            return Ok(rests);
        }
        if elapsed < self.last_as_requested + DECIDED_WITHIN {
            return Ok(false);
        }
        let why = "the cluster has not applied the change: a majority of its voters may be down, or another change has \
             superseded it";
        Err(Failure::Failed(why.into()))
    }
}

impl Observation {
    /// Whether nothing moves, and no member joins or leaves. A member that is down cannot say what it moves.
    pub(super) fn rests(&self) -> bool {
        let changes = |member: &Member| ["joining", "leaving"].contains(&&*member.state);
        let is_down = |name: &String| self.cluster.members.iter().any(|m| m.name == *name && m.state == "down");
        let members = &self.cluster.members;
        self.transfers.members.is_empty() && self.transfers.silent.iter().all(is_down) && !members.iter().any(changes)
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::joining;
    use super::*;
    use serde_json::json;

    fn observation(transfers: Transfers, members: Vec<Member>) -> Observation {
        let cluster = json!({"cluster_id": "c", "health": "healthy", "epoch": 1, "n": 3, "members": [],
            "partitions": {"total": 256, "all_owners": 256, "quorum": 0, "below_quorum": 0}});
        let cluster = Cluster { members, ..serde_json::from_value(cluster).unwrap() };
        Observation { cluster, transfers }
    }

    /// While `n4` joins, and afterwards.
    fn before_and_after() -> (Observation, Observation) {
        let ((transfers, members), (_, mut all)) = (joining(), joining());
        all.iter_mut().filter(|member| member.name == "n4").for_each(|member| member.state = "up".into());
        (observation(transfers, members), observation(Transfers::default(), all))
    }

    fn seconds(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    #[test]
    fn rest_needs_time_to_begin_or_to_have_begun() {
        let (moving, resting) = before_and_after();
        let waiting = || Waiting { goal: Goal::Rest, has_begun: false, last_as_requested: Duration::ZERO };
        let mut idle = waiting();
        assert!(!idle.is_over(&resting, seconds(0)).unwrap() && idle.is_over(&resting, BEGUN_WITHIN).unwrap());
        let mut busy = waiting();
        assert!(!busy.is_over(&moving, seconds(60)).unwrap() && busy.is_over(&resting, seconds(61)).unwrap());
    }

    #[test]
    fn a_change_is_complete_when_the_member_shows_it_and_nothing_moves() {
        let (moving, resting) = before_and_after();
        let is_member = |member: Option<&Member>| member.is_some();
        let waiting = |member| Waiting {
            goal: Goal::Member { member, is_as_requested: &is_member },
            has_begun: false,
            last_as_requested: Duration::ZERO,
        };
        let mut present = waiting("n4");
        assert!(!present.is_over(&moving, seconds(100)).unwrap() && present.is_over(&resting, seconds(101)).unwrap());
        let mut absent = waiting("n5");
        assert!(!absent.is_over(&resting, seconds(74)).unwrap());
        assert!(matches!(absent.is_over(&resting, seconds(75)), Err(Failure::Failed(_))));
    }

    #[test]
    fn a_silent_member_may_move_something_unless_it_is_down() {
        let (_, mut resting) = before_and_after();
        resting.transfers.silent = vec!["n2".into()];
        assert!(resting.rests(), "n2 is down");
        resting.transfers.silent = vec!["n1".into()];
        assert!(!resting.rests());
    }

    #[test]
    fn members_that_stay_can_be_asked_later() {
        let (moving, _) = before_and_after();
        assert_eq!(addresses(&moving.cluster, &"n1:7700".parse().unwrap()).count(), 2, "n2 is down");
    }
}
