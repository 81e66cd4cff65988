//! The kinds of run in which N changes.

use std::ops::RangeInclusive;

use rondo_ring::Random;

use crate::history::At;
use crate::plan::kinds::{linearizable, millis, moving, rushed};
use crate::plan::members::MemberChange;
use crate::plan::setup::{BucketPlan, Setup};

/// The bucket gets another N every few seconds, while the members change as well. It begins with 3, as the table does.
#[must_use]
pub fn resizing(seed: u64) -> Setup {
    let mut random = Random::new(seed ^ 0x04e5_12e5);
    let mut drawn = if seed % 4 == 3 { rushed(seed) } else { moving(seed) };
    let n_min = if drawn.plan.loses_disks() || random.chance(200) { 3 } else { 1 };
    let n_max = if n_min == 3 || random.chance(300) { 5 } else { 3 };
    // With an N below 3, a member that is lost may have the only copy of a write.
    let is_allowed = |change: MemberChange| change.is_planned() || n_min >= 3 && change.loses_a_disk();
    drawn.members.changes.retain(|(_, change)| is_allowed(*change) && random.chance(500));
    (drawn.buckets[0].n, drawn.buckets[0].resizes) = (3, resizes(&mut random, n_min..=n_max, At::from_secs(36)));
    Setup { kind: "resizing", nodes: drawn.nodes.max(n_max.into()), n: 3, reads_back: 500, ..drawn }
}

/// The same through the default N, for a bucket that has none of its own. Two other buckets keep the founders' N.
#[must_use]
pub fn defaults(seed: u64) -> Setup {
    let (mut setup, random) = (Setup { kind: "defaults", ..resizing(seed) }, &mut Random::new(seed ^ 0xdefa));
    setup.buckets.truncate(1);
    setup.buckets[0].has_default_n = true;
    let created_at = random.chance(500).then(|| millis(random, 0, 15_000));
    setup
        .buckets
        .extend([BucketPlan::new("kept", 3, 8), BucketPlan { created_at, ..linearizable(random, "locks", 3) }]);
    setup
}

pub(super) fn resizes(random: &mut Random, factors: RangeInclusive<u8>, until: At) -> Vec<(At, u8)> {
    let (mut at, factors, mut resizes) = (millis(random, 1_000, 8_000), Vec::from_iter(factors), Vec::new());
    while at < until {
        resizes.extend(random.pick(&factors).map(|&n| (at, n)));
        at += millis(random, 500, 10_000);
    }
    resizes
}
