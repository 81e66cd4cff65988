//! Tests of O1 to O4, with a network that loses messages and nodes that crash. No hint is removed before its target has
//! it, and in the end all hints are delivered.

#![allow(clippy::unwrap_used, reason = "test helpers")]

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use rondo_antientropy::handoff::{
    Action, AddressedHint, AddressedHints, BYTES_MAX, DeliveryRoute, FAR_WINDOW_MAX, Handoff, PAGE_ROWS_MAX,
    SendResult, TARGETS_MAX, WINDOW_MAX,
};
use rondo_ring::{Epoch, NodeId, Random};

const A: NodeId = NodeId(0xa);
const UP: DeliveryRoute = DeliveryRoute::Target;
const AWAY: DeliveryRoute = DeliveryRoute::None;

fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

fn row(i: u64) -> Bytes {
    Bytes::from(i.to_be_bytes().to_vec())
}

fn hint(i: u64, digest: u64, bytes: usize) -> AddressedHint {
    AddressedHint {
        row: row(i),
        object: Bytes::from(vec![0; bytes]),
        digest,
        to: A,
        distance: ms(0),
        planned: Epoch(1),
    }
}

fn page_of(hints: impl IntoIterator<Item = AddressedHint>) -> Option<AddressedHints> {
    let hints: Vec<_> = hints.into_iter().collect();
    Some(AddressedHints { last: hints.last().map(|p| p.row.clone()), hints, complete: true })
}

fn sends(actions: &[Action]) -> Vec<u64> {
    let number = |row: &Bytes| u64::from_be_bytes(row[..].try_into().unwrap());
    actions
        .iter()
        .filter_map(|a| if let Action::Send { hint, .. } = a { Some(number(&hint.row)) } else { None })
        .collect()
}

fn begun(handoff: &mut Handoff) {
    let read = Action::Read { target: A, after: None };
    assert_eq!(handoff.begin_due(&[(A, UP)], ms(0)), [read]);
}

#[test]
fn a_hint_is_forgotten_as_the_version_that_was_acknowledged() {
    let mut handoff = Handoff::default();
    assert!(handoff.begin_due(&[(A, AWAY)], ms(0)).is_empty());
    begun(&mut handoff);
    let actions = handoff.on_page(A, page_of([hint(1, 77, 10)]), ms(1));
    assert_eq!(sends(&actions), [1]);
    let actions = handoff.on_sent(A, &row(1), SendResult::Stored, ms(2));
    assert_eq!(actions, [Action::Remove { target: A, row: row(1), digest: 77 }]);
    assert!(handoff.begin_due(&[(A, UP)], ms(3)).is_empty(), "no new pass before the removal is durable");
    assert!(handoff.on_removed(A, ms(4)).is_empty());
    assert_eq!(handoff.begin_due(&[(A, UP)], ms(5)), [Action::Read { target: A, after: None }], "a pass for new hints");
    assert!(handoff.on_page(A, page_of([]), ms(6)).is_empty());
    assert!(handoff.begin_due(&[(A, UP)], ms(205)).is_empty(), "a pass that found nothing is not repeated at once");
    assert!(handoff.begin_due(&[], ms(205)).is_empty());
    begun(&mut handoff);
}

/// Hints can be counted before they can be read. So if a pass finds none for a reachable target, the next one follows
/// soon, and not after half a minute.
#[test]
fn a_pass_that_found_nothing_for_a_node_that_is_there_is_repeated_soon() {
    let mut handoff = Handoff::default();
    begun(&mut handoff);
    let mut now = 0;
    for pause in [200, 400, 800, 1_600, 3_200, 5_000, 5_000] {
        assert!(handoff.on_page(A, page_of([]), ms(now)).is_empty());
        assert!(handoff.begin_due(&[(A, UP)], ms(now + pause - 1)).is_empty());
        now += pause;
        assert_eq!(handoff.begin_due(&[(A, UP)], ms(now)), [Action::Read { target: A, after: None }]);
    }
}

#[test]
fn a_failed_pass_is_begun_again_after_a_pause_and_at_once_when_the_target_is_back() {
    let mut handoff = Handoff::default();
    begun(&mut handoff);
    assert_eq!(sends(&handoff.on_page(A, page_of((0..20).map(|i| hint(i, i, 10))), ms(1))).len(), 8);
    for i in 0..8 {
        assert!(handoff.on_sent(A, &row(i), SendResult::Failed, ms(2)).is_empty());
    }
    assert_eq!((handoff.active(), handoff.in_flight()), (0, 0));
    assert!(handoff.begin_due(&[(A, UP)], ms(100)).is_empty());
    assert!(handoff.begin_due(&[(A, AWAY)], ms(101)).is_empty());
    assert_eq!(handoff.begin_due(&[(A, UP)], ms(102)).len(), 1);
}

/// Hints that are too old for an absent target go to other nodes, with long pauses between passes. When the target
/// comes back, such a pause ends.
#[test]
fn a_target_that_comes_back_ends_the_rest_of_what_went_to_others() {
    let mut handoff = Handoff::default();
    assert_eq!(handoff.begin_due(&[(A, DeliveryRoute::OtherReplicas)], ms(0)).len(), 1);
    assert!(handoff.on_page(A, page_of([]), ms(1)).is_empty());
    assert!(handoff.begin_due(&[(A, DeliveryRoute::OtherReplicas)], ms(5_000)).is_empty(), "no hint could be sent");
    assert_eq!(handoff.begin_due(&[(A, UP)], ms(5_001)).len(), 1);
}

#[test]
fn a_far_target_is_not_taken_for_a_slow_one() {
    let mut handoff = Handoff::default();
    begun(&mut handoff);
    let far = (0..1_000).map(|i| AddressedHint { distance: ms(300), ..hint(i, i, 10) });
    let mut travelling = sends(&handoff.on_page(A, page_of(far), ms(0)));
    for trip in 1..=6 {
        let answer = |i| sends(&handoff.on_sent(A, &row(i), SendResult::Stored, ms(320 * trip)));
        travelling = travelling.into_iter().flat_map(answer).collect();
    }
    assert_eq!(travelling.len(), FAR_WINDOW_MAX);
}

/// O2, O3.
#[test]
fn what_travels_follows_the_targets_answers() {
    let mut handoff = Handoff::default();
    begun(&mut handoff);
    let actions = handoff.on_page(A, page_of((0..200).map(|i| hint(i, i, 10))), ms(0));
    let mut travelling = VecDeque::from(sends(&actions));
    assert_eq!(travelling.len(), 8);
    for _ in 0..100 {
        let next = travelling.pop_front().unwrap();
        travelling.extend(sends(&handoff.on_sent(A, &row(next), SendResult::Stored, ms(1))));
    }
    assert_eq!((travelling.len(), handoff.in_flight()), (WINDOW_MAX, WINDOW_MAX));
    let slow = travelling.pop_front().unwrap();
    let actions = handoff.on_sent(A, &row(slow), SendResult::Stored, ms(1_000));
    assert!(sends(&actions).is_empty(), "only half as many hints may be in flight from now on");
    let busy = travelling.pop_front().unwrap();
    assert!(sends(&handoff.on_sent(A, &row(busy), SendResult::Busy, ms(1_001))).is_empty());
    while let Some(next) = travelling.pop_front() {
        assert!(
            sends(&handoff.on_sent(A, &row(next), SendResult::Stored, ms(1_002))).is_empty(),
            "nothing is sent to a busy target"
        );
    }
    assert_eq!(sends(&handoff.begin_due(&[(A, UP)], ms(1_102))).first(), Some(&busy), "the hint is sent again");
}

/// O2.
#[test]
fn large_hints_travel_alone_and_few_targets_are_served_at_once() {
    let mut handoff = Handoff::default();
    begun(&mut handoff);
    let large = (0..4).map(|i| hint(i, i, BYTES_MAX / 2 + 1));
    assert_eq!(sends(&handoff.on_page(A, page_of(large), ms(0))), [0]);
    let targets: Vec<_> = (1..=6).map(|i| (NodeId(i), UP)).collect();
    let actions = handoff.begin_due(&[&[(A, UP)], &targets[..]].concat(), ms(1));
    let reads = actions.iter().filter(|action| matches!(action, Action::Read { .. })).count();
    assert_eq!((reads, handoff.active()), (TARGETS_MAX - 1, TARGETS_MAX));
}

/// The disks of the holder and of the target, and the network between them.
#[derive(Default)]
struct World {
    kept: BTreeMap<Bytes, u64>,
    /// Every version that the target has made durable.
    target: BTreeSet<(Bytes, u64)>,
    /// Events with the time at which they happen.
    due: Vec<(Duration, Due)>,
    delivered: usize,
    repeated: usize,
}

enum Due {
    Page(Option<Bytes>),
    Arrives(AddressedHint),
    /// A hint that was sent by a process that has crashed since. Its acknowledgement is ignored.
    Stray(AddressedHint),
    Reply(Bytes, SendResult),
    Forget(Bytes, u64),
    Forgotten,
}

impl World {
    fn carry_out(&mut self, actions: Vec<Action>, now: Duration, dice: &mut Random) {
        for action in actions {
            let delay = ms(1 + dice.below(40));
            let due = match action {
                Action::Read { after, .. } => Due::Page(after),
                Action::Send { hint, .. } if dice.chance(100) => Due::Reply(hint.row, SendResult::Failed),
                Action::Send { hint, .. } => Due::Arrives(hint),
                Action::Remove { row, digest, .. } => Due::Forget(row, digest),
            };
            self.due.push((now + delay, due));
        }
    }

    fn page(&self, after: Option<&Bytes>) -> Option<AddressedHints> {
        let left: Vec<_> = self.kept.iter().filter(|(row, _)| after.is_none_or(|after| *row > after)).collect();
        let hints: Vec<_> = left
            .iter()
            .take(7)
            .map(|&(row, &digest)| AddressedHint {
                row: row.clone(),
                object: Bytes::from_static(b"o"),
                digest,
                to: A,
                distance: ms(0),
                planned: Epoch(1),
            })
            .collect();
        let last = hints.last().map(|hint| hint.row.clone());
        Some(AddressedHints { complete: left.len() <= 7, hints, last })
    }

    fn happen(&mut self, due: Due, handoff: &mut Handoff, (up, now): (bool, Duration), dice: &mut Random) {
        let delay = ms(1 + dice.below(40));
        let actions = match due {
            Due::Page(after) => handoff.on_page(A, self.page(after.as_ref()), now),
            Due::Arrives(hint) => {
                let sent = match (up, dice.below(10)) {
                    (true, 0) => SendResult::Busy,
                    (true, _) => {
                        self.repeated += usize::from(!self.target.insert((hint.row.clone(), hint.digest)));
                        // The acknowledgement may be lost.
                        if dice.chance(100) { SendResult::Failed } else { SendResult::Stored }
                    }
                    (false, _) => SendResult::Failed,
                };
                self.due.push((now + delay, Due::Reply(hint.row, sent)));
                return;
            }
            Due::Stray(hint) => {
                if up {
                    self.target.insert((hint.row, hint.digest));
                }
                return;
            }
            Due::Reply(row, sent) => handoff.on_sent(A, &row, sent, now),
            Due::Forget(row, digest) => {
                assert!(self.target.contains(&(row.clone(), digest)), "O1");
                if self.kept.get(&row) == Some(&digest) {
                    self.kept.remove(&row);
                    self.delivered += 1;
                }
                self.due.push((now + delay, Due::Forgotten));
                return;
            }
            Due::Forgotten => handoff.on_removed(A, now),
        };
        self.carry_out(actions, now, dice);
    }
}

#[test]
fn whatever_is_lost_or_crashes_all_hints_arrive() {
    let (mut delivered, mut repeated) = (0, 0);
    for seed in 1..=300 {
        let mut dice = Random::new(seed);
        let (mut world, mut handoff) = (World::default(), Handoff::default());
        let (mut up, mut version) = (false, 0);
        let mut written = BTreeMap::new();
        for tick in 0..6_000_u64 {
            let (now, faults) = (ms(tick * 10), tick < 3_000);
            if faults && dice.chance(200) {
                version += 1;
                let key = row(dice.below(40));
                world.kept.insert(key.clone(), version);
                written.insert(key, version);
            }
            if faults && dice.chance(10) {
                up = !up;
            }
            if faults && dice.below(400) == 0 {
                // The holder crashes. It forgets the state of the delivery, but hints in flight may still arrive.
                handoff = Handoff::default();
                let strays = std::mem::take(&mut world.due).into_iter().filter_map(|(at, due)| match due {
                    Due::Arrives(hint) => Some((at, Due::Stray(hint))),
                    _ => None,
                });
                world.due = strays.collect();
            }
            up |= !faults;
            let count = usize::from(!world.kept.is_empty());
            let actions = handoff.begin_due(&[(A, if up { UP } else { AWAY })][..count], now);
            world.carry_out(actions, now, &mut dice);
            let (happens, later) = std::mem::take(&mut world.due).into_iter().partition(|(at, _)| *at <= now);
            world.due = later;
            let happens: Vec<_> = happens;
            for (_, due) in happens {
                world.happen(due, &mut handoff, (up, now), &mut dice);
            }
            assert!(handoff.in_flight() <= WINDOW_MAX && PAGE_ROWS_MAX > 0);
        }
        assert!(world.kept.is_empty(), "seed {seed}: {} are left", world.kept.len());
        for (key, version) in written {
            assert!(world.target.contains(&(key, version)), "seed {seed}: the target lacks the last version of a hint");
        }
        delivered += world.delivered;
        repeated += world.repeated;
    }
    assert!(delivered > 10_000 && repeated > 0, "vacuous: {delivered} delivered, {repeated} of them again");
}
