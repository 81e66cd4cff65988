//! The time that the members agree on. A single wrong clock must not decide that a value has expired.
//!
//! A clock is kept as its origin: what it showed at the zero of this node's monotonic clock, in µs since 1970.

use std::collections::BTreeMap;
use std::time::Duration;

use rondo_ring::NodeId;
use rondo_storage::store::WallClock;

use super::durable::Owner;
use super::member::Member;
use crate::time::SystemClock;

/// A late message looks like a clock that was set back. So an earlier origin counts only if it lasts this long.
const CONFIRM_AFTER: Duration = Duration::from_secs(2);

/// The wall clocks of the other members, as they told them.
#[derive(Debug, Default)]
pub(super) struct MemberClocks {
    told: BTreeMap<NodeId, Told>,
    /// The origin that lifetimes follow. `None` while no other member has told its clock.
    followed_us: Option<u64>,
}

#[derive(Debug, Default)]
struct Told {
    origin_us: u64,
    /// Since when all messages have had earlier origins, and the latest of these origins.
    earlier: Option<(Duration, u64)>,
}

fn origin_us(wall_us: u64, now: Duration) -> u64 {
    wall_us.saturating_sub(now.as_micros() as u64)
}

impl MemberClocks {
    /// Notes the wall clock of a member. A member that has just started may not tell it yet.
    pub(super) fn hear(&mut self, from: NodeId, wall_us: u64, now: Duration) {
        if wall_us == 0 {
            return;
        }
        let told = self.told.entry(from).or_default();
        let (since, latest_us) = told.earlier.take().unwrap_or((now, 0));
        let latest_us = latest_us.max(origin_us(wall_us, now));
        if latest_us >= told.origin_us || now >= since + CONFIRM_AFTER {
            told.origin_us = latest_us;
        } else {
            told.earlier = Some((since, latest_us));
        }
    }

    /// Follows the median of all clocks. Of two in the middle, that is the one that has not jumped, or at first the
    /// earlier one. Returns a time that this node and most members have reached, once most have told theirs. `others`
    /// is sorted.
    fn agree(&mut self, others: &[NodeId], own_us: u64, now: Duration) -> Option<u64> {
        self.told.retain(|node, _| others.binary_search(node).is_ok());
        let mut origins = Vec::from_iter(self.told.values().map(|told| told.origin_us).chain([origin_us(own_us, now)]));
        origins.sort_unstable();
        let (earlier, later) = (origins[(origins.len() - 1) / 2], origins[origins.len() / 2]);
        let before = self.followed_us.unwrap_or(earlier);
        let nearer = if later.abs_diff(before) < earlier.abs_diff(before) { later } else { earlier };
        self.followed_us = (origins.len() > 1).then_some(nearer);
        (2 * origins.len() > others.len() + 1).then(|| own_us.min(earlier.saturating_add(now.as_micros() as u64)))
    }
}

impl Member {
    /// Puts the time of most members into force.
    pub(super) fn agree_on_time(&mut self) {
        let members = self.chain.in_force.members().iter().map(|member| member.id);
        let others = Vec::from_iter(members.filter(|&id| id != self.task.this.id));
        if let Some(agreed_us) = self.clocks.agree(&others, SystemClock.now_us(), self.now()) {
            self.task.store.set_agreed_time(agreed_us);
        }
        let by_now = |origin_us: u64| origin_us.saturating_add(self.now().as_micros() as u64);
        self.task.store.clock().follow(self.clocks.followed_us.map(by_now));
        let slowest_us = self.clocks.told.values().map(|told| told.origin_us).min();
        self.task.store.clock().note_slowest(slowest_us.map_or(u64::MAX, by_now));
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
        assert_eq!(clocks.agree(&OTHERS, NOW_US, START), None, "no other member has told its clock");
        clocks.hear(NodeId(2), 0, START);
        assert_eq!(clocks.agree(&OTHERS, NOW_US, START), None, "0 is no time");
        for member in OTHERS {
            clocks.hear(member, NOW_US, START);
            for own_us in [NOW_US + DAY_US, NOW_US, NOW_US - DAY_US] {
                assert_eq!(clocks.agree(&OTHERS, own_us, START), Some(own_us.min(NOW_US)));
                assert_eq!(clocks.followed_us, Some(NOW_US));
            }
        }
        // The others are not heard again before it matters.
        assert_eq!(clocks.agree(&OTHERS, NOW_US + DAY_US, Duration::from_secs(10)), Some(NOW_US + 10_000_000));
    }

    #[test]
    fn late_messages_set_no_clock_back_but_a_lasting_change_does() {
        let mut clocks = MemberClocks::default();
        let messages = [(0, 0), (1, 1), (60, 59_000_000), (61, 0), (62, DAY_US), (63, DAY_US), (64, DAY_US)];
        let behind = messages.map(|(second, behind_us)| {
            clocks.hear(NodeId(2), NOW_US + second * 1_000_000 - behind_us, Duration::from_secs(second));
            NOW_US - clocks.told[&NodeId(2)].origin_us
        });
        assert_eq!(behind, [0, 0, 1, 0, 0, 0, DAY_US]);
    }

    #[test]
    fn a_node_alone_has_only_its_own_clock_and_members_that_left_do_not_count() {
        let mut clocks = MemberClocks::default();
        clocks.hear(NodeId(2), 5, START);
        assert_eq!((clocks.agree(&[], DAY_US, START), clocks.followed_us), (Some(DAY_US), None));
    }
}
