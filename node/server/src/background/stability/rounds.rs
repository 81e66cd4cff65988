//! Waits for the complete rounds of anti-entropy that precede reaping.
//!
//! In a *complete* round, a replica fetches everything that another one has. A partition's first replica (the *leader*)
//! asks each replica, including itself, to run such rounds. No fixed time limit suits them. While clients write and
//! values expire, the replicas differ in most leaves of their Merkle trees, so a round reads most of the data, which
//! can take minutes. The leader's own rounds cover the same partitions, so the time limit for the other replicas is
//! derived from their duration.

use std::time::Duration;

use rondo_antientropy::AntiEntropyResponse;
use rondo_ring::NodeId;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout_at};

/// The rounds of other members may take this many times as long as the leader's own, plus some spare time.
const SLOWER_MAX: u32 = 3;

/// A member that runs a round, and the task that waits for its response.
pub(super) type PendingRound = (NodeId, JoinHandle<Option<AntiEntropyResponse>>);

/// Returns the responses in the order of `rounds`, with `None` for a member that takes too long.
pub(super) async fn answers(
    leader: NodeId,
    mut rounds: Vec<PendingRound>,
    spare_time: Duration,
) -> Vec<Option<AntiEntropyResponse>> {
    let began = Instant::now();
    let mut answers = vec![None; rounds.len()];

    // The leader's own rounds have no time limit.
    for ((member, round), answer) in rounds.iter_mut().zip(&mut answers) {
        if *member == leader {
            *answer = round.await.ok().flatten();
        }
    }

    let leaders_time = began.elapsed();
    let deadline = began + leaders_time * SLOWER_MAX + spare_time;

    for ((member, round), answer) in rounds.iter_mut().zip(&mut answers) {
        if *member == leader {
            continue;
        }
        match timeout_at(deadline, &mut *round).await {
            Ok(answered) => *answer = answered.ok().flatten(),
            Err(_) => round.abort(),
        }
    }

    answers
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Takes the seconds that each member's round needs, with the leader's last. Returns which are answered, and the seconds waited.
    async fn answered(seconds: [u64; 3]) -> (Vec<bool>, u64) {
        let round = |seconds| async move {
            // The clock is paused, so this takes no real time.
            let _ = tokio::time::timeout(Duration::from_secs(seconds), std::future::pending::<()>()).await;
            Some(AntiEntropyResponse::Merged)
        };
        let rounds = (1..).zip(seconds).map(|(member, seconds)| (NodeId(member), rondo_host::spawn(round(seconds))));

        let began = Instant::now();
        let answers = answers(NodeId(3), rounds.collect(), Duration::from_secs(10)).await;
        (answers.iter().map(Option::is_some).collect(), began.elapsed().as_secs())
    }

    #[tokio::test(start_paused = true)]
    async fn long_rounds_are_awaited_if_the_leader_needs_long_too() {
        assert_eq!(answered([200, 50, 80]).await, (vec![true, true, true], 200));
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_member_does_not_hold_up_the_next_attempt() {
        assert_eq!(answered([9_999, 5, 0]).await, (vec![false, true, true], 10));
        assert_eq!(answered([9_999, 5, 80]).await, (vec![false, true, true], 250));
    }
}
