//! The time that the members agree on. A single wrong clock must not decide that a value has expired.
//!
//! A clock is kept as its origin: what it showed at the zero of this node's monotonic clock, in µs since 1970.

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

/// A member that was paused can tell an old time. So an earlier origin counts only if it lasts this long.
const CONFIRM_AFTER: Duration = Duration::from_secs(2);
/// Clocks agree if they are at most this far apart, in µs: each may be wrong by a second.
const AGREEMENT_US: u64 = 2_000_000;
/// An answer that takes longer says too little about the time, in µs.
const ANSWER_US_MAX: u64 = 1_000_000;

/// The wall clocks of the other members, as they told them.
#[derive(Debug, Default)]
pub(super) struct MemberClocks {
    told: BTreeMap<NodeId, Told>,
    /// The origin on which a majority has agreed, as this node has seen or another member has told it.
    confirmed_us: Option<u64>,
    next_ask: Duration,
}

#[derive(Debug, Default)]
struct Told {
    origin_us: u64,
    /// Since when all answers have proved an earlier origin, and the latest of these origins.
    earlier: Option<(Duration, u64)>,
}

fn origin_us(wall_us: u64, now: Duration) -> u64 {
    wall_us.saturating_sub(now.as_micros() as u64)
}

fn time_us(origin_us: u64, now: Duration) -> u64 {
    origin_us.saturating_add(now.as_micros() as u64)
}

impl MemberClocks {
    /// Notes the wall clock of a member. A member that has just started may not tell it yet.
    ///
    /// A late message looks like a clock that was set back. So only an answer can show that, because it is no older than
    /// its `round_trip_us`.
    pub(super) fn hear(&mut self, from: NodeId, wall_us: u64, round_trip_us: Option<u64>, now: Duration) {
        if wall_us == 0 {
            return;
        }
        let (told, least_us) = (self.told.entry(from).or_default(), origin_us(wall_us, now));
        if least_us.saturating_add(round_trip_us.unwrap_or(0)) >= told.origin_us {
            *told = Told { origin_us: told.origin_us.max(least_us), earlier: None };
        } else if round_trip_us.is_some() {
            let (since, latest_us) = told.earlier.take().unwrap_or((now, 0));
            if now >= since + CONFIRM_AFTER {
                told.origin_us = latest_us.max(least_us);
            } else {
                told.earlier = Some((since, latest_us.max(least_us)));
            }
        }
    }

    /// Returns the time to follow. Once most members have told their clocks, also returns a time that they and this node have
    /// reached. `others` is sorted.
    ///
    /// Of the clocks that may be the median of all, this node follows the one that is nearest to the confirmed time. So
    /// only a majority moves that time.
    fn agree(&mut self, others: &[NodeId], own_us: u64, now: Duration) -> (ClusterTime, Option<u64>) {
        self.told.retain(|node, _| others.binary_search(node).is_ok());
        let mut origins = Vec::from_iter(self.told.values().map(|told| told.origin_us).chain([origin_us(own_us, now)]));
        origins.sort_unstable();
        let majority = others.len().div_ceil(2) + 1;
        let medians = origins.len().checked_sub(majority).map(|spare| &origins[spare..majority]);
        let possible = medians.unwrap_or(&origins);
        let (earliest, latest) = (possible[0], possible[possible.len() - 1]);
        if let Some(medians) = medians {
            let agreed = (latest - earliest <= AGREEMENT_US).then(|| medians[(medians.len() - 1) / 2]);
            let before =
                if mutant("follows the earlier clock") { Some(earliest) } else { self.confirmed_us.or(agreed) };
            self.confirmed_us = before.and_then(|before| medians.iter().copied().min_by_key(|it| it.abs_diff(before)));
        }
        let time = match self.confirmed_us {
            _ if others.is_empty() => ClusterTime::Own,
            Some(origin_us) => ClusterTime::Confirmed(time_us(origin_us, now)),
            None if self.told.is_empty() => ClusterTime::Unknown,
            None => ClusterTime::Between(time_us(earliest, now), time_us(latest, now)),
        };
        (time, medians.map(|_| own_us.min(time_us(earliest, now))))
    }
}

impl Member {
    /// Puts the time of most members into force.
    pub(super) fn agree_on_time(&mut self) {
        let members = self.chain.in_force.members().iter().map(|member| member.id);
        let others = Vec::from_iter(members.filter(|&id| id != self.task.this.id));
        let (now, store) = (self.now(), &self.task.store);
        let (time, reached_us) = self.clocks.agree(&others, SystemClock.now_us(), now);
        reached_us.into_iter().for_each(|reached_us| store.set_agreed_time(reached_us));
        store.clock().follow(time);
        let slowest_us = self.clocks.told.values().map(|told| told.origin_us).min();
        store.clock().note_slowest(slowest_us.map_or(u64::MAX, |origin_us| time_us(origin_us, now)));
        let fastest_us = self.clocks.told.values().map(|told| told.origin_us).max();
        // The others count this machine's clock even if this node corrects it, and all must find the same time.
        let fastest_us = fastest_us.map_or(0, |origin_us| time_us(origin_us, now)).max(SystemClock.now_us());
        store.clock().note_fastest(fastest_us);
    }

    /// Whether this node has no confirmed time, and can ask for one.
    pub(super) fn seeks_time(&self) -> bool {
        self.clocks.confirmed_us.is_none() && self.topology().cluster_version() >= ClusterVersion::CONFIRMED_TIME
    }

    /// Asks other members for the time until it is confirmed. Must be called often.
    pub(super) fn ask_for_time(&mut self, now: Duration) {
        if self.seeks_time() && now >= self.clocks.next_ask {
            self.clocks.next_ask = now + ASK_INTERVAL;
            for member in self.chain.members_to_ask(self.task.this.id) {
                self.call_member(member, Message::AskTime(now.as_micros() as u64));
            }
        }
    }

    pub(super) fn answer_time(&self) -> Message {
        let confirmed_us = self.clocks.confirmed_us.map(|origin_us| time_us(origin_us, self.now()));
        Message::Time { wall_us: SystemClock.now_us(), confirmed_us }
    }

    /// Takes the answer to a question that this node has asked at `asked_us`.
    pub(super) fn on_time(&mut self, from: NodeId, asked_us: u64, answer: &Message) {
        let (now, &Message::Time { wall_us, confirmed_us }) = (self.now(), answer) else { return };
        let round_trip_us = (now.as_micros() as u64).saturating_sub(asked_us);
        if round_trip_us > ANSWER_US_MAX {
            return;
        }
        if let (None, Some(confirmed_us)) = (self.clocks.confirmed_us, confirmed_us) {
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
            NOW_US - clocks.told[&NodeId(2)].origin_us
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
        assert_eq!(clocks.told[&NodeId(2)].origin_us, NOW_US);
    }

    #[test]
    fn a_node_alone_has_only_its_own_clock_and_members_that_left_do_not_count() {
        let mut clocks = MemberClocks::default();
        clocks.hear(NodeId(2), 5, None, START);
        assert_eq!(clocks.agree(&[], DAY_US, START), (ClusterTime::Own, Some(DAY_US)));
    }
}
