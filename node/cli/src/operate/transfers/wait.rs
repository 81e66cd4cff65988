//! Waits until a change of the cluster is complete, and shows its progress. This implements `--wait` for the commands
//! that move partitions.
//!
//! The cluster is *idle* when no partitions move and no member joins or leaves. That alone does not prove completion,
//! because it is also idle before the change starts. So the caller passes a [`Goal`], which says how to recognise that
//! the voters have decided on its change.

use std::time::{Duration, Instant};

use rondo_api::transfers::Transfers;
use rondo_api::{Cluster, Member};
use rondo_client::Endpoint;
use tokio::time::sleep;

use super::progress::ProgressDisplay;
use crate::connection::client::fetch;
use crate::connection::credentials::token;
use crate::terminal::failure::Failure;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// How long it may take for partitions to start moving. The cluster first collects changes for up to 10 s.
const START_TIMEOUT: Duration = Duration::from_secs(12);

/// How long to wait for the voters' decision. The cluster drops a change that they could not decide on within 60 s.
const DECISION_TIMEOUT: Duration = Duration::from_secs(75);

/// How long polling may fail after it has succeeded once. The node that was responding may be the one that leaves.
const UNREACHABLE_TIMEOUT: Duration = Duration::from_secs(30);

/// What to wait for, in addition to an idle cluster.
#[derive(Clone, Copy)]
pub(crate) enum Goal<'a> {
    /// No particular change. If the cluster is idle from the start, the wait gives a change time to begin.
    Idle,

    /// The cluster as a whole passes this test.
    Cluster(&'a dyn Fn(&Cluster) -> bool),

    /// One member passes a test.
    Member {
        /// The member's id or name.
        member: &'a str,

        /// The test. Its argument is `None` if the cluster has no such member.
        is_as_requested: &'a dyn Fn(Option<&Member>) -> bool,
    },
}

/// The cluster and its transfers, as one poll found them.
#[derive(Debug)]
pub(crate) struct Observation {
    pub(crate) cluster: Cluster,
    pub(crate) transfers: Transfers,
}

/// Waits until the goal is reached. Fails if the cluster does not decide on the change, or if no node responds.
pub(crate) async fn until(given_endpoints: &[Endpoint], goal: Goal<'_>) -> Result<(), Failure> {
    let started = Instant::now();
    let mut display = ProgressDisplay::new();
    let mut tracker = GoalTracker { goal, has_seen_activity: false, last_as_requested: Duration::ZERO };
    let mut endpoints = given_endpoints.to_vec();
    let mut last_response: Option<Instant> = None;

    loop {
        match observe(&endpoints).await {
            Ok(observation) => {
                last_response = Some(Instant::now());
                endpoints = with_other_members(given_endpoints, &observation.cluster);

                display.update(&observation);
                if tracker.is_reached(&observation, started.elapsed())? {
                    display.finish();
                    return Ok(());
                }
            }
            Err(failure) => {
                let has_responded_recently = last_response.is_some_and(|at| at.elapsed() <= UNREACHABLE_TIMEOUT);
                if !has_responded_recently {
                    return Err(failure);
                }
            }
        }

        sleep(POLL_INTERVAL).await;
    }
}

pub(crate) async fn observe(endpoints: &[Endpoint]) -> Result<Observation, Failure> {
    let cluster = fetch(endpoints, "/v1/cluster").await?.json()?;
    let transfers = fetch(endpoints, "/v1/transfers").await?.json()?;
    Ok(Observation { cluster, transfers })
}

/// Returns the given endpoints, followed by those of the other members. Polling can then continue if a given node
/// leaves the cluster and exits.
fn with_other_members(given: &[Endpoint], cluster: &Cluster) -> Vec<Endpoint> {
    let others = member_endpoints(cluster, &given[0]).filter(|endpoint| !given.contains(endpoint));
    given.iter().cloned().chain(others).collect()
}

/// Returns the endpoints of the members that are neither down nor leaving, with the same scheme as `given`.
fn member_endpoints(cluster: &Cluster, given: &Endpoint) -> impl Iterator<Item = Endpoint> {
    let staying = cluster.members.iter().filter(|member| !matches!(member.state.as_str(), "down" | "leaving"));
    let endpoints = staying.filter_map(|member| given.beside(&member.client_addr));

    // An access token that is derived from the local node's secret is sent only to this machine. Members elsewhere
    // would get no token and respond with 401, so only the endpoints that get the same token as `given` are kept.
    endpoints.filter(|endpoint| token(endpoint) == token(given))
}

/// Decides from successive observations whether the wait is over.
struct GoalTracker<'a> {
    goal: Goal<'a>,

    /// Whether any observation has found the cluster not idle.
    has_seen_activity: bool,

    /// When the goal's test last passed, counted from the start of the wait. Zero if it has never passed.
    last_as_requested: Duration,
}

impl GoalTracker<'_> {
    /// Takes the next observation, made `elapsed` after the start of the wait. Fails if the change seems to be lost.
    fn is_reached(&mut self, observation: &Observation, elapsed: Duration) -> Result<bool, Failure> {
        let mut is_idle = observation.is_idle();

        // `Goal::Cluster` waits for a change of the regions. If only their order changes, no member receives or sends a
        // whole partition, so no transfers are listed. Only `cluster.moving` then shows that the change is under way.
        if matches!(self.goal, Goal::Cluster(_)) && observation.cluster.moving {
            is_idle = false;
        }

        if !is_idle {
            self.has_seen_activity = true;
        }

        let is_as_requested = match self.goal {
            Goal::Idle => {
                let may_still_start = !self.has_seen_activity && elapsed < START_TIMEOUT;
                return Ok(is_idle && !may_still_start);
            }
            Goal::Cluster(is_as_requested) => is_as_requested(&observation.cluster),
            Goal::Member { member, is_as_requested } => is_as_requested(observation.find_member(member)),
        };

        // The voters have decided, and the change is complete once its partitions have moved.
        if is_as_requested {
            self.last_as_requested = elapsed;
            return Ok(is_idle);
        }

        // The voters may still decide.
        if elapsed < self.last_as_requested + DECISION_TIMEOUT {
            return Ok(false);
        }

        let why = "the cluster has not applied the change: a majority of its voters may be down, or another change has \
             superseded it";
        Err(Failure::Failed(why.into()))
    }
}

impl Observation {
    /// Whether no partitions move, and no member joins or leaves.
    pub(super) fn is_idle(&self) -> bool {
        if !self.transfers.members.is_empty() {
            return false;
        }

        // A member that did not report its transfers may have some, unless it is down.
        if self.transfers.silent.iter().any(|name| !self.is_down(name)) {
            return false;
        }

        !self.cluster.members.iter().any(|member| matches!(member.state.as_str(), "joining" | "leaving"))
    }

    fn is_down(&self, name: &str) -> bool {
        self.cluster.members.iter().any(|member| member.name == name && member.state == "down")
    }

    fn find_member(&self, id_or_name: &str) -> Option<&Member> {
        self.cluster.members.iter().find(|member| member.id == id_or_name || member.name == id_or_name)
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
        let waiting = || GoalTracker { goal: Goal::Idle, has_seen_activity: false, last_as_requested: Duration::ZERO };
        let mut idle = waiting();
        assert!(!idle.is_reached(&resting, seconds(0)).unwrap() && idle.is_reached(&resting, START_TIMEOUT).unwrap());
        let mut busy = waiting();
        assert!(!busy.is_reached(&moving, seconds(60)).unwrap() && busy.is_reached(&resting, seconds(61)).unwrap());
    }

    #[test]
    fn a_change_is_complete_when_the_member_shows_it_and_nothing_moves() {
        let (moving, resting) = before_and_after();
        let is_member = |member: Option<&Member>| member.is_some();
        let waiting = |member| GoalTracker {
            goal: Goal::Member { member, is_as_requested: &is_member },
            has_seen_activity: false,
            last_as_requested: Duration::ZERO,
        };
        let mut present = waiting("n4");
        assert!(
            !present.is_reached(&moving, seconds(100)).unwrap() && present.is_reached(&resting, seconds(101)).unwrap()
        );
        let mut absent = waiting("n5");
        assert!(!absent.is_reached(&resting, seconds(74)).unwrap());
        assert!(matches!(absent.is_reached(&resting, seconds(75)), Err(Failure::Failed(_))));
    }

    #[test]
    fn a_silent_member_may_move_something_unless_it_is_down() {
        let (_, mut resting) = before_and_after();
        resting.transfers.silent = vec!["n2".into()];
        assert!(resting.is_idle(), "n2 is down");
        resting.transfers.silent = vec!["n1".into()];
        assert!(!resting.is_idle());
    }

    #[test]
    fn members_that_stay_can_be_asked_later() {
        let (moving, _) = before_and_after();
        assert_eq!(member_endpoints(&moving.cluster, &"n1:7700".parse().unwrap()).count(), 2, "n2 is down");
    }
}
