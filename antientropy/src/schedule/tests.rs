//! Tests of the schedule.

use super::*;

const SMALL: NodeId = NodeId(1);
const THIS: NodeId = NodeId(2);
const GREAT: NodeId = NodeId(3);
const MS: Duration = Duration::from_millis(1);

fn schedule(peers: &[(NodeId, bool)]) -> Schedule {
    let mut schedule = Schedule::new(THIS, AntiEntropyOptions::default());
    schedule.set_peers(peers, 1, Duration::ZERO);
    schedule
}

fn succeeded(in_sync: bool, keys_differing: u64, fingerprint: u64) -> RoundOutcome {
    let pair_state = PairState { in_sync, ..PairState::default() };
    RoundOutcome { succeeded: true, complete: true, pair_state, keys_differing, fingerprint, ..RoundOutcome::default() }
}

/// Makes a round with this outcome. Returns the time until the next one is due.
fn next_after(schedule: &mut Schedule, outcome: RoundOutcome, now: Duration) -> Duration {
    assert_eq!(schedule.next(now).map(|(peer, _)| peer), Some(GREAT));
    assert_eq!(schedule.next(now), None, "one exchange of a pair at a time");
    schedule.on_round_ended(GREAT, outcome, now);
    schedule.wake_at().unwrap() - now
}

#[test]
fn the_smaller_one_begins_and_only_with_those_that_answer() {
    let mut schedule = schedule(&[(SMALL, true), (GREAT, false)]);
    assert_eq!((schedule.next(MS), schedule.wake_at()), (None, None));
    schedule.set_peers(&[(SMALL, true), (GREAT, true)], 1, 5 * MS);
    assert_eq!(schedule.wake_at(), Some(5 * MS));
    assert_eq!(schedule.initiating_peers(), [SMALL]);
    assert_eq!(schedule.next(5 * MS).map(|(peer, _)| peer), Some(GREAT));
}

#[test]
fn a_difference_is_followed_up_and_no_progress_is_waited_out() {
    let mut schedule = schedule(&[(GREAT, true)]);
    let interval = AntiEntropyOptions::default().interval();
    assert_eq!(next_after(&mut schedule, succeeded(true, 0, 0), MS), interval);
    let mut now = MS + interval;
    assert_eq!(next_after(&mut schedule, succeeded(false, 5, 77), now), Duration::ZERO);
    for times in [2, 4, 8, 16, 32, 64, 64] {
        assert_eq!(next_after(&mut schedule, succeeded(false, 5, 77), now), interval * times);
        now += interval * times;
    }
    assert_eq!(next_after(&mut schedule, succeeded(true, 0, 0), now), interval);
}

#[test]
fn a_failure_is_tried_again_sooner_and_a_return_ends_the_wait() {
    let mut schedule = schedule(&[(GREAT, true)]);
    let mut now = Duration::ZERO;
    for times in [2, 4, 8, 16, 32, 64, 64] {
        let wait = next_after(&mut schedule, RoundOutcome::default(), now);
        assert_eq!(wait, RETRY_AFTER * times);
        now += wait;
    }
    schedule.on_round_ended(GREAT, RoundOutcome::default(), now);
    schedule.set_peers(&[(GREAT, false)], 1, now);
    schedule.set_peers(&[(GREAT, true)], 1, now);
    assert_eq!(schedule.wake_at(), Some(now));
}

#[test]
fn what_could_not_be_compared_is_looked_at_again_soon() {
    let mut schedule = schedule(&[(GREAT, true)]);
    let interval = AntiEntropyOptions::default().interval();
    let mut now = Duration::ZERO;
    for times in [2, 4, 8, 16, 32] {
        let incomplete = RoundOutcome { complete: false, ..succeeded(false, 0, 0) };
        let wait = next_after(&mut schedule, incomplete, now);
        assert_eq!(wait, (RETRY_AFTER * times).min(interval));
        now += wait;
    }
    assert_eq!(next_after(&mut schedule, succeeded(true, 0, 0), now), interval);
}

/// The other node may start an exchange before this one has learned that they share keys.
#[test]
fn what_is_heard_of_a_pair_before_it_is_known_stays() {
    let mut schedule = Schedule::new(THIS, AntiEntropyOptions::default());
    schedule.on_peer_exchange(SMALL, true, MS);
    schedule.set_peers(&[(SMALL, true)], 1, 2 * MS);
    let sync_status = schedule.sync_statuses().next().map(|(_, sync_status)| sync_status);
    assert_eq!(sync_status, Some(PeerSyncStatus { in_sync: true, last_success: Some(MS) }));
}

#[test]
fn explanations_end_with_the_configuration_they_were_found_under() {
    let mut schedule = schedule(&[(GREAT, true)]);
    let pair_state = PairState { explained: [(rondo_ring::PartitionId(3), 9)].into(), ..PairState::default() };
    schedule.next(Duration::ZERO).unwrap();
    schedule.on_round_ended(
        GREAT,
        RoundOutcome { succeeded: true, pair_state: pair_state.clone(), ..RoundOutcome::default() },
        Duration::ZERO,
    );
    schedule.set_peers(&[(GREAT, true)], 1, Duration::ZERO);
    let later = Duration::from_secs(100);
    assert_eq!(schedule.next(later), Some((GREAT, pair_state.clone())));
    schedule.on_round_ended(GREAT, RoundOutcome { succeeded: true, pair_state, ..RoundOutcome::default() }, later);
    schedule.set_peers(&[(GREAT, true)], 2, later);
    assert_eq!(schedule.next(2 * later), Some((GREAT, PairState::default())));
}

fn with_far(peers: &[NodeId]) -> Schedule {
    let mut schedule = schedule(&Vec::from_iter(peers.iter().map(|&id| (id, true))));
    schedule.set_distances(&peers.iter().map(|&id| (id, 150 * MS)).collect());
    schedule
}

#[test]
fn a_far_pair_compares_less_often_and_lets_hints_go_first() {
    let (mut schedule, interval) = (with_far(&[GREAT]), AntiEntropyOptions::default().interval());
    assert_eq!(next_after(&mut schedule, succeeded(false, 5, 77), MS), Duration::ZERO, "a repair goes on");
    assert_eq!(next_after(&mut schedule, succeeded(true, 0, 0), MS), 4 * interval);
    let back = 100 * interval;
    schedule.set_peers(&[(GREAT, false)], 1, back);
    schedule.set_peers(&[(GREAT, true)], 1, back);
    assert!((4 * interval..8 * interval).contains(&(schedule.wake_at().unwrap() - back)));
    schedule.expedite(GREAT, back);
    assert_eq!(schedule.wake_at(), Some(back));
}

#[test]
fn rows_come_from_one_far_node_at_a_time_but_no_pair_waits_for_ever() {
    let mut schedule = with_far(&[SMALL, GREAT, NodeId(4)]);
    for now in (0..30).map(Duration::from_secs) {
        schedule.on_rows(CatchUpMethod::Round(SMALL), now);
        assert!(!schedule.puts_off(SMALL, now) && schedule.next(now).is_none(), "{now:?}");
    }
    assert!(schedule.next(PUT_OFF_MAX).is_some() && schedule.next(PUT_OFF_MAX).is_none());
    schedule.on_rows(CatchUpMethod::Hints, PUT_OFF_MAX);
    assert!(schedule.puts_off(SMALL, PUT_OFF_MAX) && !schedule.puts_off(SMALL, PUT_OFF_MAX + ARRIVING_FOR));
}

#[test]
fn many_hints_go_first_for_as_long_as_they_make_progress() {
    let mut schedule = schedule(&[(GREAT, true)]);
    let mut has_round = |second, mebibytes: u64| {
        let now = Duration::from_secs(second);
        schedule.set_hints(|_| mebibytes << 20, now);
        schedule.next(now).is_some()
    };

    for (second, mebibytes) in [(0, 9), (20, 8), (45, 7), (60, 9), (74, 8)] {
        assert!(!has_round(second, mebibytes), "{second}");
    }
    assert!(has_round(75, 8));
}

#[test]
fn many_roots_are_compared_less_often() {
    let mut schedule = schedule(&[(GREAT, true)]);
    let outcome = RoundOutcome { roots: 16_384, ..succeeded(false, 0, 0) };
    assert_eq!(next_after(&mut schedule, outcome, MS), Duration::from_secs(16));
}

#[test]
fn both_sides_know_how_they_stand() {
    let mut schedule = schedule(&[(SMALL, true)]);
    let sync_status = |schedule: &Schedule| schedule.sync_statuses().next().unwrap().1;
    assert_eq!(sync_status(&schedule), PeerSyncStatus::default());
    schedule.on_peer_exchange(SMALL, true, MS);
    schedule.on_peer_exchange(SMALL, false, 2 * MS);
    assert_eq!(sync_status(&schedule), PeerSyncStatus { in_sync: false, last_success: Some(MS) });
}
