//! Scenes with followers. Most ask only in the end, when all that the scene is about has happened.

use rondo_sim::plan::faults::{Fault, FaultPlan, Rates};
use rondo_sim::plan::members::MemberChange::{Join, Leave};
use rondo_sim::{BucketPlan, Setup, kinds};

use crate::scenes::{ms, quiet, with_faults};

fn followed(mut setup: Setup, every_ms: u64) -> Setup {
    setup.buckets.iter_mut().for_each(|bucket| bucket.followed_every = Some(ms(every_ms)));
    setup
}

/// The clients write in the first two seconds only.
fn followed_later(setup: Setup) -> Setup {
    followed(Setup { writes_until: Some(ms(2_000)), ..setup }, 60_000)
}

/// The only replica of some keys leaves long after their last writes.
pub(crate) fn followed_moves(seed: u64) -> Setup {
    let mut setup = followed_later(Setup { reap_interval: ms(4_000), ..quiet(seed, 4, (1, 12), 20) });
    setup.members.changes = vec![(ms(15_000), Leave)];
    setup
}

/// A cluster doubles, and shrinks again. One of its buckets also gets more replicas.
pub(crate) fn followed_growth(seed: u64) -> Setup {
    let mut setup = quiet(seed, 3, (3, 24), 40);
    setup.buckets.push(BucketPlan::new("nuts", 1, 12));
    setup.buckets[1].resizes = vec![(ms(12_000), 3)];
    let changes = [(10, Join), (10, Join), (10, Join), (20, Leave), (26, Leave), (32, Leave)];
    setup.members.changes = changes.map(|(second, change)| (ms(1_000 * second), change)).into();
    followed_later(setup)
}

/// A bucket of the first region spreads to the second one.
pub(crate) fn followed_region(seed: u64) -> Setup {
    let mut setup =
        Setup { workload: None, plan: FaultPlan::default(), think: ms(100), ..kinds::regions(8 * seed + 2) };
    setup.members.changes.clear();
    setup.buckets = vec![BucketPlan::new("fruit", 3, 12)];
    setup.buckets[0].resizes = vec![(ms(12_000), 6)];
    followed_later(setup)
}

/// All disks are lost and refilled, one after the other.
pub(crate) fn followed_refills(seed: u64) -> Setup {
    let mut setup = with_faults(followed_later(quiet(seed, 3, (3, 12), 40)), &[Fault::DiskLoss], Rates::default());
    setup.plan.faults[0].1 = ms(3_000);
    setup
}

/// Disks are put back, which sets back a bucket with one replica, and not the one beside it.
pub(crate) fn followed_old_disks(seed: u64) -> Setup {
    let mut setup =
        with_faults(Setup { writes: 100, ..quiet(seed, 3, (3, 6), 30) }, &[Fault::OldDisk], Rates::default());
    setup.buckets.push(BucketPlan::new("single", 1, 24));
    followed(setup, 1_000)
}

/// A client follows a bucket of the first region while the regions are cut off from each other.
pub(crate) fn followed_cuts(seed: u64) -> Setup {
    followed(Setup { workload: None, ..kinds::regions(24 * seed + 12) }, 500)
}

/// A client follows kept changes while the clocks of all nodes jump.
pub(crate) fn followed_jumps(seed: u64) -> Setup {
    followed(with_faults(quiet(seed, 3, (3, 4), 20), &[Fault::ClockJump], Rates::default()), 60_000)
}
