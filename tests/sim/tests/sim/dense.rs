//! Small clusters in which the rare events of a kind of run follow each other closely.

use rondo_gossip::upgrade::UpgradeOptions;
use rondo_sim::plan::faults::{Fault, Rates};
use rondo_sim::plan::members::MemberChange::{Join, Leave, Recover, Remove, Replace, Weight};
use rondo_sim::{BucketPlan, Setup, kinds};

use crate::scenes::{ms, quiet, slow_requests, with_changes, with_faults};

pub(crate) fn restarts(seed: u64) -> Setup {
    let mut setup = Setup { clients: 2, ..quiet(seed, 3, (3, 6), 35) };
    setup.plan.away_max = 2;
    with_faults(
        setup,
        &[Fault::PowerLoss, Fault::Restart, Fault::Pause, Fault::ClockJump, Fault::BlockedFile, Fault::Partition],
        Rates { disk: 20, ..Rates::default() },
    )
}

/// Each of two nodes is the only fallback of the other's keys, and their link is down for a moment again and again.
pub(crate) fn fallbacks(seed: u64) -> Setup {
    let buckets = vec![BucketPlan::new("fruit", 1, 12)];
    let setup = Setup { kind: "scene", nodes: 2, n: 2, buckets, clients: 6, think: ms(300), ..kinds::fallbacks(seed) };
    with_faults(setup, &[Fault::Flap], Rates::default())
}

/// Like [`fallbacks`], with cuts that last long enough for reads at a fallback alone.
pub(crate) fn lonely_fallbacks(seed: u64) -> Setup {
    let buckets = vec![BucketPlan::new("fruit", 1, 24)];
    with_faults(
        Setup { buckets, clients: 12, think: ms(400), ..fallbacks(seed) },
        &[Fault::Partition],
        Rates::default(),
    )
}

pub(crate) fn resizes(seed: u64) -> Setup {
    let mut setup = Setup { clients: 2, ..quiet(seed, 3, (3, 12), 36) };
    setup.buckets[0].resizes = (1..24).map(|step| (ms(1_500 * step), [3, 1, 3, 2][step as usize % 4])).collect();
    setup
}

/// The same through the default N, beside a bucket that keeps its own.
pub(crate) fn resizes_of_the_default(seed: u64) -> Setup {
    let mut setup = resizes(seed);
    setup.buckets[0].has_default_n = true;
    setup.buckets.push(BucketPlan::new("kept", 3, 6));
    setup
}

fn disks(seed: u64) -> Setup {
    Setup { clients: 3, ..quiet(seed, 3, (3, 6), 45) }
}

pub(crate) fn old_disks(seed: u64) -> Setup {
    let mut setup = Setup { plan: kinds::disks(0).plan, writes: 80, ..disks(seed) };
    setup.plan.faults[0].1 = ms(9_000);
    setup
}

pub(crate) fn lost_disks(seed: u64) -> Setup {
    Setup { plan: kinds::disks(1 + seed % 2).plan, clients: 2, ..disks(seed) }
}

pub(crate) fn joins_and_leaves(seed: u64) -> Setup {
    with_changes(Setup { clients: 2, ..quiet(seed, 3, (2, 6), 45) }, &[[Join, Leave]; 12].concat(), 1_800)
}

pub(crate) fn rushed(seed: u64) -> Setup {
    with_faults(Setup { clients: 8, think: ms(200), ..joins_and_leaves(seed) }, &[], slow_requests(200))
}

pub(crate) fn naps(seed: u64) -> Setup {
    let mut setup = with_changes(Setup { clients: 1, ..quiet(seed, 4, (2, 6), 60) }, &[Weight; 26], 2_200);
    setup.members.naps = 300;
    setup
}

pub(crate) fn reaping(seed: u64) -> Setup {
    let mut setup = Setup { nodes: 3, workload: None, ..kinds::reaping(seed) };
    let loss = [Fault::OldDisk, Fault::DiskLoss][seed as usize % 2];
    (setup.kind, setup.plan.faults) = ("scene", vec![(Fault::Pause, ms(7_000)), (loss, ms(3_000))]);
    setup
}

pub(crate) fn recoveries(seed: u64) -> Setup {
    let n = [1, 3][seed as usize % 2];
    with_changes(Setup { clients: 1, changes_catalogue: true, ..quiet(seed, 3, (n, 6), 85) }, &[Recover; 6], 0)
}

pub(crate) fn losses(seed: u64) -> Setup {
    let setup = Setup { clients: 1, think: ms(400), ..quiet(seed, 3, (3, 6), 135) };
    match seed % 2 {
        0 => with_changes(setup, &[Replace; 12], 0),
        _ => with_changes(setup, &[[Join, Remove]; 12].concat(), 5_000),
    }
}

pub(crate) fn missed_versions(seed: u64) -> Setup {
    let mut setup = Setup { think: ms(20), ..quiet(seed, 3, (3, 60), 8) };
    (setup.buckets[0].is_linearizable, setup.buckets[0].leases) = (true, true);
    with_faults(setup, &[Fault::Crash], Rates::default())
}

pub(crate) fn upgrade(seed: u64) -> Setup {
    let upgrade = Some(UpgradeOptions { settle_s: [0, 30, 30][seed as usize % 3], ..Default::default() });
    let mut setup = Setup { clients: 1, upgrade, ..quiet(seed, 3, (3, 3), 22) };
    setup.earlier_releases = kinds::earlier_releases(seed);
    setup.members.slow_files = 300;
    setup
}

pub(crate) fn moving_registers(seed: u64) -> Setup {
    let mut setup = Setup { think: ms(100), ..quiet(seed, 3, (3, 6), 16) };
    setup.buckets[0].is_linearizable = true;
    with_faults(with_changes(setup, &[[Join, Leave]; 3].concat(), 2_500), &[], slow_requests(200))
}

pub(crate) fn lost_registers(seed: u64) -> Setup {
    let mut setup = Setup { think: ms(100), ..quiet(seed, 3, (3, 6), 25) };
    setup.buckets[0].is_linearizable = true;
    with_faults(setup, &[Fault::DiskLoss, Fault::Partition], Rates::default())
}

pub(crate) fn crashes_around_a_lost_disk(seed: u64) -> Setup {
    let mut setup = Setup { clients: 1, ..quiet(seed, 3, (3, 3), 45) };
    setup.plan.faults = [vec![(Fault::Crash, ms(1)); 30], vec![(Fault::DiskLoss, ms(60_000))]].concat();
    setup
}
