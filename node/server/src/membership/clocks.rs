//! Finds the time that the members agree on, so that a single wrong clock cannot decide that a value has expired.
//!
//! Members report their wall clocks in every gossip exchange. [`Member::agree_on_time`] then picks the median of all
//! clocks and passes it to the store. If three members show 12:00:00, 12:00:01 and 15:00:00, the time is 12:00:01, also
//! on the third.
//!
//! The store gets two times from that:
//!
//! - The time to *follow*, as its own clock. It is first *confirmed* when this node knows the clocks of a majority, and
//!   all that could be the median agree. A node without a confirmed time also asks the other members for theirs
//!   ([`Member::ask_for_time`]).
//! - The time that is *reached*, both by a majority and by this node. It is the more cautious one, and the store drops
//!   only values that have expired by then.
//!
//! A clock is stored as its *origin*: the time that it showed when this node's monotonic clock was zero, in µs since
//! 1970. A clock that shows 12:00:10 at monotonic second 10 has the origin 12:00:00. An origin stays constant while the
//! clock runs, so reports from different moments can be compared, and a member that has gone silent still counts.

use std::collections::BTreeMap;
use std::time::Duration;

use rondo_gossip::Message;
use rondo_ring::{ClusterVersion, NodeId};
use rondo_simulation::{mutant, reached};
use rondo_storage::store::{ClusterTime, WallClock};

use super::durable::HasDurableState;
use super::member::Member;
use super::topology::ASK_INTERVAL;
use crate::time::SystemClock;

/// A member that was paused can report an old time. So a clock counts as set back only if it stays back for this long.
const SET_BACK_AFTER: Duration = Duration::from_secs(2);
/// Clocks agree if they are at most this far apart, in µs: each may be wrong by a second.
const AGREEMENT_US: u64 = 2_000_000;
/// A response with a longer round trip says too little about the time, in µs.
const ROUND_TRIP_US_MAX: u64 = 1_000_000;

/// The wall clocks of the other members, as they have reported them.
#[derive(Debug, Default)]
pub(super) struct MemberClocks {
    reported: BTreeMap<NodeId, ReportedClock>,
    /// The origin of the confirmed time. This node has either seen a majority agree on it, or heard it from a member.
    /// Once set, it stays set.
    confirmed_us: Option<u64>,
    next_ask: Duration,
}

/// The wall clock of one member.
#[derive(Debug, Default)]
struct ReportedClock {
    origin_us: u64,
    /// Set while the clock seems to have been set back, until [`SET_BACK_AFTER`] has passed.
    set_back: Option<SetBack>,
}

/// An unbroken series of responses that have each shown the clock to be earlier than `ReportedClock::origin_us` says.
#[derive(Debug)]
struct SetBack {
    since: Duration,
    /// The latest of the origins in these responses.
    origin_us: u64,
}

/// The origin of a clock that shows `wall_us` at the monotonic time `now`.
fn origin_us(wall_us: u64, now: Duration) -> u64 {
    wall_us.saturating_sub(now.as_micros() as u64)
}

/// What a clock with this origin shows at the monotonic time `now`.
fn time_us(origin_us: u64, now: Duration) -> u64 {
    origin_us.saturating_add(now.as_micros() as u64)
}

impl MemberClocks {
    /// Notes the wall clock of a member. `round_trip_us` is set if the message is a response to this node's request.
    ///
    /// A message that took 300 ms gives an origin that is 300 ms too early. So the latest origin heard is the best one,
    /// and an earlier one usually just means a delay. Only a response can show that the clock was really set back,
    /// because its delay is at most its round trip.
    pub(super) fn hear(&mut self, from: NodeId, wall_us: u64, round_trip_us: Option<u64>, now: Duration) {
        // A member that has just started may not report its clock yet.
        if wall_us == 0 {
            return;
        }
        let clock = self.reported.entry(from).or_default();

        // The true origin is `heard_us` plus the message's delay. Usually the report fits: it is no earlier than the
        // known origin, or the round trip explains the difference. A member's first report always fits, because the
        // known origin is then 0.
        let heard_us = origin_us(wall_us, now);
        let fits_known_origin = heard_us.saturating_add(round_trip_us.unwrap_or(0)) >= clock.origin_us;
        if fits_known_origin {
            clock.origin_us = clock.origin_us.max(heard_us);
            clock.set_back = None;
            return;
        }

        // The clock seems to have gone back. A request proves nothing, because it may have been delayed for any time.
        if round_trip_us.is_none() {
            return;
        }

        // A response proves it. The earlier origin is adopted once such responses have lasted for `SET_BACK_AFTER`.
        let mut set_back = clock.set_back.take().unwrap_or(SetBack { since: now, origin_us: 0 });
        set_back.origin_us = set_back.origin_us.max(heard_us);
        if now >= set_back.since + SET_BACK_AFTER {
            clock.origin_us = set_back.origin_us;
        } else {
            clock.set_back = Some(set_back);
        }
    }

    /// Returns the time that this node should follow. Once it knows the clocks of a majority, it also returns a time
    /// that both that majority and this node have reached.
    ///
    /// `others` are the other members, sorted, and `own_us` is this node's wall clock.
    fn agree(&mut self, others: &[NodeId], own_us: u64, now: Duration) -> (ClusterTime, Option<u64>) {
        self.reported.retain(|node, _| others.binary_search(node).is_ok());
        let own_origin_us = origin_us(own_us, now);
        let mut origins = Vec::from_iter(self.origins().chain([own_origin_us]));
        origins.sort_unstable();

        // The unknown clocks could lie on either side of the known ones, so several clocks may be the median of all.
        // Each known clock beyond a majority rules out one more at each end. Without a majority, none is ruled out.
        // For example, with 5 members the majority is 3. If 3 clocks are known, any of them may be the median. If 4 are
        // known, only the middle two may be, and if all 5 are known, only the middle one.
        let majority = others.len().div_ceil(2) + 1;
        let knows_majority = origins.len() >= majority;
        let candidates = if knows_majority { &origins[origins.len() - majority..majority] } else { &origins[..] };
        let earliest = candidates[0];
        let latest = candidates[candidates.len() - 1];

        let mut reached_us = None;
        if knows_majority {
            self.update_confirmed(candidates);
            // A majority of the clocks are at `earliest` or later.
            reached_us = Some(own_us.min(time_us(earliest, now)));
        }

        // `Confirmed` is the usual case. A node without other members uses its machine's clock (`Own`). Until a time is
        // confirmed, `Between` has the earliest and the latest time that may be right.
        let time = if others.is_empty() {
            ClusterTime::Own
        } else if let Some(confirmed_us) = self.confirmed_us {
            ClusterTime::Confirmed(time_us(confirmed_us, now))
        } else if self.reported.is_empty() {
            ClusterTime::Unknown
        } else {
            ClusterTime::Between(time_us(earliest, now), time_us(latest, now))
        };
        (time, reached_us)
    }

    /// Confirms a time, or keeps the confirmed time up to date. `candidates` are the sorted origins that may be the
    /// median of all clocks.
    ///
    /// The confirmed origin moves to the nearest candidate. Say 12:00:00 is confirmed, and of two known clocks in a
    /// cluster of three, one jumps to 15:00:00. Both are candidates, and the time stays with the nearer one. It moves
    /// to 15:00:00 only if all candidates are there, which takes a majority.
    fn update_confirmed(&mut self, candidates: &[u64]) {
        let earliest = candidates[0];
        let latest = candidates[candidates.len() - 1];

        // Without a confirmed time, take the middle candidate, but only if all candidates agree.
        let mut target_us = self.confirmed_us;
        if target_us.is_none() && latest - earliest <= AGREEMENT_US {
            target_us = Some(candidates[(candidates.len() - 1) / 2]);
        }
        // A deliberate defect, which only the simulator can turn on.
        if mutant("follows the earlier clock") {
            target_us = Some(earliest);
        }

        if let Some(target_us) = target_us {
            self.confirmed_us = candidates.iter().copied().min_by_key(|origin_us| origin_us.abs_diff(target_us));
        }
    }

    /// The origins of the other members' clocks.
    fn origins(&self) -> impl Iterator<Item = u64> {
        self.reported.values().map(|clock| clock.origin_us)
    }
}

impl Member {
    /// Tells the store the time that most members agree on, and the times of the slowest and the fastest clock.
    ///
    /// The store's clock provides the last two to code that compares times from different nodes, such as the age of a
    /// retry or of a transaction's intent.
    pub(super) fn agree_on_time(&mut self) {
        // `chain.in_force` is the current topology.
        let members = self.chain.in_force.members().iter().map(|member| member.id);
        let others = Vec::from_iter(members.filter(|&id| id != self.task.this.id));
        let now = self.now();
        let store = &self.task.store;

        let (time, reached_us) = self.clocks.agree(&others, SystemClock.now_us(), now);
        // The store's "agreed time" is the time that a majority and this node have reached. It drops only values that
        // have expired by then.
        if let Some(reached_us) = reached_us {
            store.set_agreed_time(reached_us);
        }
        store.clock().follow(time);

        let slowest_us = self.clocks.origins().min().map(|origin_us| time_us(origin_us, now));
        store.clock().note_slowest(slowest_us.unwrap_or(u64::MAX));

        // All members must find the same fastest clock. The others see this machine's uncorrected clock
        // (`SystemClock`), so this node includes that clock too, even while its store follows the confirmed time
        // instead.
        let fastest_other_us = self.clocks.origins().max().map(|origin_us| time_us(origin_us, now));
        let fastest_us = fastest_other_us.unwrap_or(0).max(SystemClock.now_us());
        store.clock().note_fastest(fastest_us);
    }

    /// Whether this node has no confirmed time, and the cluster version lets it ask for one.
    ///
    /// `ClusterVersion::CONFIRMED_TIME` is the first in which members respond to `Message::AskTime`.
    pub(super) fn seeks_time(&self) -> bool {
        self.clocks.confirmed_us.is_none() && self.topology().cluster_version() >= ClusterVersion::CONFIRMED_TIME
    }

    /// Asks other members for the time until it is confirmed. Must be called often.
    pub(super) fn ask_for_time(&mut self, now: Duration) {
        if !self.seeks_time() || now < self.clocks.next_ask {
            return;
        }

        self.clocks.next_ask = now + ASK_INTERVAL;
        for member in self.chain.members_to_ask(self.task.this.id) {
            self.call_member(member, Message::AskTime(now.as_micros() as u64));
        }
    }

    /// Responds to a member that asks for the time.
    pub(super) fn answer_time(&self) -> Message {
        let confirmed_us = self.clocks.confirmed_us.map(|origin_us| time_us(origin_us, self.now()));
        Message::Time { wall_us: SystemClock.now_us(), confirmed_us }
    }

    /// Takes the response to a request for the time, which this node sent at the monotonic time `asked_us`.
    pub(super) fn on_time_response(&mut self, from: NodeId, asked_us: u64, response: &Message) {
        let now = self.now();
        let &Message::Time { wall_us, confirmed_us } = response else { return };
        let round_trip_us = (now.as_micros() as u64).saturating_sub(asked_us);
        if round_trip_us > ROUND_TRIP_US_MAX {
            return;
        }

        if self.clocks.confirmed_us.is_none()
            && let Some(confirmed_us) = confirmed_us
        {
            // Only counts the event for the simulator's coverage.
            reached("confirmed times taken over");
            self.clocks.confirmed_us = Some(origin_us(confirmed_us, now));
        }

        self.clocks.hear(from, wall_us, Some(round_trip_us), now);
        self.agree_on_time();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY_US: u64 = 24 * 60 * 60 * 1_000_000;
    const NOW_US: u64 = 1_000 * DAY_US;
    const OTHERS: [NodeId; 2] = [NodeId(2), NodeId(3)];
    const START: Duration = Duration::ZERO;

    #[test]
    fn one_wrong_clock_decides_nothing() {
        let mut clocks = MemberClocks::default();
        assert_eq!(
            clocks.agree(&OTHERS, NOW_US, START),
            (ClusterTime::Unknown, None),
            "no other member has told its clock"
        );
        clocks.hear(NodeId(2), 0, None, START);
        assert_eq!(clocks.agree(&OTHERS, NOW_US, START), (ClusterTime::Unknown, None), "0 is no time");
        for member in OTHERS {
            clocks.hear(member, NOW_US, None, START);
            for own_us in [NOW_US, NOW_US + DAY_US, NOW_US - DAY_US] {
                let expected = (ClusterTime::Confirmed(NOW_US), Some(own_us.min(NOW_US)));
                assert_eq!(clocks.agree(&OTHERS, own_us, START), expected);
            }
        }
        // The others are not heard again before it matters.
        assert_eq!(clocks.agree(&OTHERS, NOW_US + DAY_US, Duration::from_secs(10)).1, Some(NOW_US + 10_000_000));
    }

    /// Tries every minority of wrong clocks, and hears the members one by one.
    #[test]
    fn a_minority_of_wrong_clocks_never_excludes_the_true_time() {
        for (members, code) in (3..=7).flat_map(|members| (0..3_u64.pow(members)).map(move |code| (members, code))) {
            let walls = Vec::from_iter((0..members).map(|at| NOW_US - DAY_US + code / 3_u64.pow(at) % 3 * DAY_US));
            if 2 * walls.iter().filter(|wall| **wall != NOW_US).count() >= walls.len() {
                continue;
            }
            let others = Vec::from_iter((1..members.into()).map(NodeId));
            for confirmed_us in [None, Some(NOW_US)] {
                let mut clocks = MemberClocks { confirmed_us, ..MemberClocks::default() };
                for heard in 1..walls.len() {
                    clocks.hear(others[heard - 1], walls[heard], None, START);
                    match clocks.agree(&others, walls[0], START).0 {
                        ClusterTime::Between(earliest, latest) if confirmed_us.is_none() && heard < others.len() => {
                            let has_right_one = walls[..=heard].contains(&NOW_US);
                            assert!((earliest..=latest).contains(&NOW_US) || !has_right_one, "{walls:?}");
                        }
                        time => assert_eq!(time, ClusterTime::Confirmed(NOW_US), "{walls:?}"),
                    }
                }
            }
        }
    }

    #[test]
    fn late_messages_set_no_clock_back_but_a_lasting_change_does() {
        let mut clocks = MemberClocks::default();
        let messages = [(0, 0), (1, 1), (60, 59_000_000), (61, 0), (62, DAY_US), (63, DAY_US), (64, DAY_US)];
        let behind = messages.map(|(second, behind_us)| {
            clocks.hear(NodeId(2), NOW_US + second * 1_000_000 - behind_us, Some(0), Duration::from_secs(second));
            NOW_US - clocks.reported[&NodeId(2)].origin_us
        });
        assert_eq!(behind, [0, 0, 1, 0, 0, 0, DAY_US]);
    }

    #[test]
    fn a_slow_link_sets_no_clock_back_however_long_it_lasts() {
        let mut clocks = MemberClocks::default();
        clocks.hear(NodeId(2), NOW_US, None, START);
        for second in 3..60 {
            let round_trip_us = (second > 30).then_some(3_100_000);
            clocks.hear(NodeId(2), NOW_US + (second - 3) * 1_000_000, round_trip_us, Duration::from_secs(second));
        }
        assert_eq!(clocks.reported[&NodeId(2)].origin_us, NOW_US);
    }

    #[test]
    fn a_node_alone_has_only_its_own_clock_and_members_that_left_do_not_count() {
        let mut clocks = MemberClocks::default();
        clocks.hear(NodeId(2), 5, None, START);
        assert_eq!(clocks.agree(&[], DAY_US, START), (ClusterTime::Own, Some(DAY_US)));
    }
}
