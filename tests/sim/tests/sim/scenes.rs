//! Short runs in which one situation is frequent. A few seeds of a scene are enough to find its mutants, also after a change of the node.

use std::time::Duration;

use rondo_model::{Bucket, Kind, Usage, Workload};
pub(crate) use rondo_sim::kinds::{batches, deaths, forks, full, links, racing, rankings, split};
use rondo_sim::plan::faults::{Fault, FaultPlan, Rates};
use rondo_sim::plan::members::MemberChange::{
    self, Absence, DoubleLoss, Join, Leave, Replace, Restore, Return, TwoDamages, Weight,
};
use rondo_sim::{BucketPlan, Setup, kinds};

pub(crate) use crate::advice::death_at_the_admission;
pub(crate) use crate::conditions::{races_beside_a_full_disk, races_through_restarts};
pub(crate) use crate::distance::{far_concurrent_versions, far_zones, replaced_in_a_cut};
pub(crate) use crate::followers::scenes::*;
pub(crate) use crate::sick_nodes::{dead_and_slow, hung_disk, slow_and_hung, stutter};
pub(crate) use crate::transactions::{busy_stock, contended_accounts, contended_lists, delayed_lists};

pub(crate) fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// No faults, and one bucket with this N and this many keys.
pub(crate) fn quiet(seed: u64, nodes: usize, (n, keys): (u8, usize), seconds: u64) -> Setup {
    Setup {
        kind: "scene",
        nodes,
        zones: 1,
        n: 3,
        partitions: 8,
        buckets: vec![BucketPlan::new("fruit", n, keys)],
        clients: 8,
        think: ms(200),
        writes: 500,
        deletes: 300,
        sloppy: 0,
        reads_back: 500,
        plan: FaultPlan { away_max: 1, ..FaultPlan::default() },
        heals_at: Duration::from_secs(seconds),
        ..kinds::fixed(seed)
    }
}

/// Adds faults that follow each other closely.
pub(crate) fn with_faults(mut setup: Setup, faults: &[Fault], rates: Rates) -> Setup {
    (setup.plan.faults, setup.plan.rates) = (faults.iter().map(|&fault| (fault, ms(1_000))).collect(), rates);
    setup
}

/// Adds changes of the members at this interval.
pub(crate) fn with_changes(mut setup: Setup, changes: &[MemberChange], interval_ms: u64) -> Setup {
    setup.members.changes = (0..).map(|step| ms(1_000 + step * interval_ms)).zip(changes.iter().copied()).collect();
    setup
}

pub(crate) fn slow_requests(per_mille: u64) -> Rates {
    Rates { slow_requests: per_mille, slow_max: ms(1_500), ..Rates::default() }
}

pub(crate) fn cut_off(seed: u64) -> Setup {
    let setup = Setup { think: ms(60), ..quiet(seed, 4, (3, 6), 6) };
    with_faults(setup, &[Fault::Partition], Rates { broken: 100, ..Rates::default() })
}

/// Buckets get another N while clients write their first keys.
pub(crate) fn first_writes(seed: u64) -> Setup {
    let bucket = |index: usize| {
        let (before, after) = [(1, 3), (3, 1), (2, 3)][index % 3];
        let mut bucket = BucketPlan::new(format!("b{index}").leak(), before, 2);
        bucket.resizes = vec![(ms(0), after)];
        bucket
    };
    Setup {
        buckets: (0..12).map(bucket).collect(),
        think: ms(150),
        deletes: 0,
        reads_back: 1_000,
        ..quiet(seed, 4, (3, 1), 3)
    }
}

/// The same on slow links, so that nodes learn of the new N at different times. Each bucket goes from N=3 to N=1.
pub(crate) fn first_writes_on_slow_links(seed: u64) -> Setup {
    let bucket = |index: usize| {
        let mut bucket = BucketPlan::new(format!("b{index}").leak(), 3, 2);
        bucket.resizes = vec![(ms(0), 1)];
        bucket
    };

    let mut setup = Setup { buckets: (0..12).map(bucket).collect(), ..first_writes(seed) };
    setup.plan.rates = Rates { slow: 700, slow_max: ms(80), ..Rates::default() };
    setup
}

/// The kind `slow` with its slowest disks. With faster ones, a request ends before any node would give up on another.
pub(crate) fn all_disks_slow(seed: u64) -> Setup {
    let mut setup = rondo_sim::kinds::slow(seed);
    (setup.plan.rates.slow_syncs, setup.plan.rates.starved_for) = (Some((ms(300), ms(400))), None);
    setup
}

/// Clients replace forwarded writes whose first replica is slow to reach the others, or is cut off.
pub(crate) fn stranded_attempts(seed: u64) -> Setup {
    let workload = Workload::new(vec![Bucket::of(Kind::Siblings)], (0, 40), ms(40));
    let workload = Some(Workload { has_sessions: true, pause_max: ms(100), ..workload });
    with_faults(
        Setup { workload, ..edits(seed) },
        &[Fault::Partition],
        Rates { slow_max: ms(600), ..slow_requests(300) },
    )
}

/// Clients read and PUT documents that expire on one side of a split, while the other side renews them.
pub(crate) fn split_lives(seed: u64) -> Setup {
    let bucket = Bucket { ttl: Some(ms(2_000)), is_sloppy: true, ..Bucket::of(Kind::Merge) };
    let workload = Workload::new(vec![bucket], (0, 60), ms(500));
    Setup {
        kind: "scene",
        workload: Some(Workload { has_sessions: true, pause_max: ms(100), ..workload }),
        ..split(seed)
    }
}

/// Many clients write one key, and nothing fails.
pub(crate) fn hot_key(seed: u64) -> Setup {
    Setup { clients: 16, think: ms(5), writes: 700, deletes: 0, ..quiet(seed, 4, (3, 1), 1) }
}

/// Forwarded writes take so long that they may not begin a second round.
pub(crate) fn late_overwrites(seed: u64) -> Setup {
    let setup = Setup { clients: 40, think: ms(30), writes: 800, deletes: 0, ..quiet(seed, 6, (3, 40), 5) };
    with_faults(setup, &[], slow_requests(300))
}

/// Clients race with bounds and JSON Patches, while leaders crash or are cut off.
pub(crate) fn guarded_edits(seed: u64) -> Setup {
    let workload = Workload::new(vec![Bucket::of(Kind::Linearizable)], (4, 10), ms(40));
    let setup = Setup { workload: Some(workload), ..edits(seed) };
    with_faults(setup, &[Fault::Partition, Fault::Crash], Rates { broken: 20, ..slow_requests(20) })
}

/// Clients race for linearizable keys, and many of their attempts are lost or late.
pub(crate) fn lost_races(seed: u64) -> Setup {
    let workload = Workload::new(vec![Bucket::of(Kind::Linearizable)], (0, 20), ms(20));
    let setup = Setup { workload: Some(Workload { is_conditional: true, ..workload }), ..edits(seed) };
    let faults = [[Fault::Pause], [Fault::Partition], [Fault::Crash]][seed as usize % 3];
    with_faults(setup, &faults, Rates { broken: 50, ..slow_requests(100) })
}

/// Clients repeat batches in a linearizable bucket.
pub(crate) fn register_batches(seed: u64) -> Setup {
    batches(4 * seed + 1)
}

pub(crate) fn renewals(seed: u64) -> Setup {
    Setup { workload: Some(Workload::new(vec![Bucket::of(Kind::Siblings)], (12, 2), ms(60))), ..edits(seed) }
}

/// Clients read and replace forwarded writes whose first replica is slow to reach the others.
pub(crate) fn read_attempts(seed: u64) -> Setup {
    let workload = Workload::new(vec![Bucket::of(Kind::Lww)], (0, 60), ms(10));
    let workload = Some(Workload { has_sessions: true, pause_max: ms(100), ..workload });
    with_faults(Setup { nodes: 6, workload, ..edits(seed) }, &[], slow_requests(200))
}

/// Nodes start while another one is away, and a clock is wrong.
pub(crate) fn starting_clocks(seed: u64) -> Setup {
    let mut setup =
        with_faults(Setup { nodes: 3, heals_at: ms(12_000), ..renewals(seed) }, &[Fault::Crash], Rates::default());
    setup.plan.faults.push((Fault::ClockJump, ms(600_000)));
    setup.plan.away_max = 2;
    setup
}

pub(crate) fn edits(seed: u64) -> Setup {
    let workload = Some(Workload::new(vec![Bucket::of(Kind::Merge)], (6, 8), ms(40)));
    let setup = Setup { clients: 2, workload, clock_error: ms(20), ..quiet(seed, 4, (3, 1), 5) };
    with_faults(setup, &[Fault::Partition], Rates { broken: 50, ..slow_requests(50) })
}

/// Clients query documents that the replicas hold in different states.
pub(crate) fn queried_edits(seed: u64) -> Setup {
    let workload = Some(Workload::new(vec![Bucket::of(Kind::Merge)], (6, 8), ms(300)));
    Setup { workload, has_queries: true, heals_at: Duration::from_secs(12), ..edits(seed) }
}

/// The seeds of `rankings` whose boards take several pages from each replica.
pub(crate) fn large_rankings(seed: u64) -> Setup {
    rankings(28 * seed + 8 + seed % 4)
}

/// Below cluster version 8, a counter has receipts of its own.
pub(crate) fn upgraded_counters(seed: u64) -> Setup {
    let workload = Workload::new(vec![Bucket::of(Kind::Merge)], (0, 0), ms(40));
    let workload = Some(Workload { usages: vec![Usage::Counter; 12], ..workload });
    Setup {
        workload,
        upgrade: kinds::upgrading(1).upgrade,
        earlier_releases: kinds::earlier_releases(1),
        ..edits(seed)
    }
}

/// Hundreds of increments pass while a client waits for a frozen node.
pub(crate) fn busy_counter(kind: Kind, numbering: usize, seed: u64) -> Setup {
    let workload = Workload::new(vec![Bucket::of(kind)], (0, 0), ms(2));
    let workload = Some(Workload { usages: vec![Usage::Counter], numbering, ..workload });
    with_faults(Setup { clients: 1, workload, ..quiet(seed, 3, (3, 1), 8) }, &[Fault::Pause], Rates::default())
}

/// The same without series, so that the key forgets attempts while their retries wait in a frozen node.
pub(crate) fn forgetful_counter(seed: u64) -> Setup {
    busy_counter(Kind::Merge, 0, seed)
}

pub(crate) fn edits_and_failing_commits(seed: u64) -> Setup {
    with_faults(edits(seed), &[Fault::Crash], Rates { disk: 100, slow_commits: 300, ..slow_requests(50) })
}

pub(crate) fn slow_replicas(seed: u64) -> Setup {
    with_faults(
        Setup { clients: 30, think: ms(30), deletes: 0, reads_back: 0, writes: 300, ..quiet(seed, 3, (3, 3), 5) },
        &[],
        slow_requests(300),
    )
}

pub(crate) fn failing_commits(seed: u64) -> Setup {
    with_faults(quiet(seed, 3, (1, 90), 5), &[], Rates { disk: 100, ..Rates::default() })
}

pub(crate) fn old_disks(seed: u64) -> Setup {
    with_faults(Setup { writes: 200, ..quiet(seed, 3, (2, 40), 15) }, &[Fault::OldDisk], Rates::default())
}

pub(crate) fn join(seed: u64) -> Setup {
    with_changes(Setup { think: ms(100), ..quiet(seed, 3, (1, 40), 5) }, &[Join], 0)
}

/// The old replica hands over what the new one lacks soon after the move, so only frequent reads notice a missing copy.
pub(crate) fn join_with_many_reads(seed: u64) -> Setup {
    Setup { think: ms(15), writes: 200, deletes: 0, reads_back: 0, ..join(seed) }
}

pub(crate) fn slow_join(seed: u64) -> Setup {
    let mut setup = with_changes(
        Setup { think: ms(60), writes: 900, deletes: 0, reads_back: 0, ..quiet(seed, 3, (1, 200), 5) },
        &[Join, Join],
        0,
    );
    setup.members.slow_pages = 1_000;
    with_faults(setup, &[], Rates { slow_commits: 5, ..Rates::default() })
}

pub(crate) fn busy_leave(seed: u64) -> Setup {
    with_changes(Setup { think: ms(12), writes: 20, ..quiet(seed, 4, (1, 20), 2) }, &[Leave], 0)
}

pub(crate) fn join_during_an_absence(seed: u64) -> Setup {
    with_changes(Setup { clients: 1, partitions: 16, ..quiet(seed, 5, (3, 6), 12) }, &[Absence, Join], 8_000)
}

pub(crate) fn split_voters(seed: u64) -> Setup {
    let setup = with_changes(Setup { clients: 1, ..quiet(seed, 3, (3, 3), 30) }, &[Weight; 60], 500);
    with_faults(setup, &[Fault::Partition], Rates::default())
}

pub(crate) fn hurried_moves(seed: u64) -> Setup {
    let setup = Setup { clients: 40, think: ms(150), deletes: 0, reads_back: 1_000, ..quiet(seed, 3, (2, 60), 12) };
    with_faults(with_changes(setup, &[Join, Leave, Join, Leave], 2_500), &[], slow_requests(150))
}

pub(crate) fn hurried_moves_of_one_replica(seed: u64) -> Setup {
    Setup { buckets: vec![BucketPlan::new("fruit", 1, 60)], ..hurried_moves(seed) }
}

pub(crate) fn shrinking(seed: u64) -> Setup {
    let mut setup = quiet(seed, 3, (3, 20), 4);
    setup.buckets[0].resizes = vec![(ms(2_000), 1)];
    setup
}

pub(crate) fn narrower_table(seed: u64) -> Setup {
    let mut setup = Setup { clients: 2, ..quiet(seed, 4, (4, 20), 4) };
    setup.buckets[0].resizes = vec![(ms(2_000), 3)];
    setup
}

pub(crate) fn widening(seed: u64) -> Setup {
    let mut setup = Setup { think: ms(50), deletes: 0, writes_until: Some(ms(2_000)), ..quiet(seed, 3, (1, 200), 4) };
    (setup.buckets[0].resizes, setup.members.slow_pages) = (vec![(ms(2_000), 3)], 1_000);
    with_faults(setup, &[], Rates { slow_commits: 5, ..Rates::default() })
}

pub(crate) fn late_writes(seed: u64) -> Setup {
    let setup = Setup { clients: 30, think: ms(1_000), writes: 1_000, deletes: 600, ..quiet(seed, 3, (3, 18), 22) };
    let setup = Setup { reads_back: 0, writes_until: Some(ms(7_000)), reap_interval: ms(1_000), ..setup };
    with_faults(setup, &[], Rates { late_requests: 80, ..Rates::default() })
}

pub(crate) fn missed_writes(seed: u64) -> Setup {
    let setup = Setup {
        clients: 30,
        deletes: 0,
        reap_interval: ms(1_000),
        compare_interval: ms(8_000),
        ..quiet(seed, 3, (3, 200), 8)
    };
    with_faults(Setup { reads_back: 0, ..setup }, &[], Rates { slow_max: ms(1_900), ..slow_requests(500) })
}

pub(crate) fn old_disks_after_reaping(seed: u64) -> Setup {
    let setup = Setup {
        heals_at: ms(24_000),
        clients: 20,
        buckets: vec![BucketPlan::new("fruit", 3, 40)],
        ..late_writes(seed)
    };
    with_faults(setup, &[Fault::OldDisk], Rates::default())
}

pub(crate) fn competing_leaders(seed: u64) -> Setup {
    let mut setup = Setup { think: ms(20), ..quiet(seed, 3, (3, 1), 20) };
    setup.buckets[0].is_linearizable = true;
    with_faults(setup, &[], Rates { slow: 50, slow_max: ms(800), slow_commits: 400, broken: 100, ..Rates::default() })
}

pub(crate) fn leaders_cut_off(seed: u64) -> Setup {
    let mut setup = Setup { clients: 100, think: ms(500), partitions: 64, ..quiet(seed, 3, (3, 20), 8) };
    (setup.buckets[0].is_linearizable, setup.buckets[0].leases) = (true, true);
    with_faults(setup, &[Fault::Partition], Rates::default())
}

pub(crate) fn upgrade(seed: u64) -> Setup {
    let mut setup = Setup { clients: 1, upgrade: kinds::upgrading(0).upgrade, ..quiet(seed, 4, (3, 3), 20) };
    setup.members.slow_files = 300;
    setup
}

pub(crate) fn wider_table(seed: u64) -> Setup {
    let mut setup = Setup { clients: 120, think: ms(300), compare_interval: ms(8_000), ..quiet(seed, 5, (5, 100), 8) };
    (setup.buckets[0].is_linearizable, setup.buckets[0].created_at) = (true, Some(ms(0)));
    with_faults(setup, &[], Rates { broken: 60, late_requests: 100, ..Rates::default() })
}

pub(crate) fn double_loss(seed: u64) -> Setup {
    let mut setup = with_changes(Setup { clients: 1, ..quiet(seed, 3, (3, 4), 12) }, &[DoubleLoss], 0);
    setup.buckets[0].is_linearizable = true;
    setup
}

pub(crate) fn removal_of_an_only_replica(seed: u64) -> Setup {
    with_changes(
        Setup { writes_until: Some(ms(1_000)), writes: 1_000, deletes: 0, ..quiet(seed, 4, (1, 40), 14) },
        &[Return],
        0,
    )
}

pub(crate) fn old_disks_after_a_resize(seed: u64) -> Setup {
    let mut setup = old_disks_after_reaping(seed);
    let resizes = vec![(ms(12_000), 3)];
    setup.buckets.push(BucketPlan::new("nuts", 2, 20));
    setup.buckets[1].resizes = resizes;
    setup
}

pub(crate) fn reaped_registers(seed: u64) -> Setup {
    let mut setup = Setup { think: ms(100), ..quiet(seed, 3, (3, 20), 16) };
    setup.buckets.push(BucketPlan::new("nuts", 2, 20));
    setup.buckets.iter_mut().for_each(|bucket| bucket.is_linearizable = true);
    with_faults(setup, &[], Rates { broken: 20, ..Rates::default() })
}

pub(crate) fn competing_operators(seed: u64) -> Setup {
    let setup = Setup { clients: 1, changes_catalogue: true, ..quiet(seed, 3, (3, 3), 12) };
    with_faults(setup, &[Fault::Partition, Fault::ClockJump], Rates::default())
}

pub(crate) fn new_modes(seed: u64) -> Setup {
    let setup = Setup { clients: 1, races: Some(ms(150)), ..quiet(seed, 3, (3, 3), 10) };
    with_faults(setup, &[Fault::Partition], Rates::default())
}

/// Few races put a write between the new mode on one node and on the next.
pub(crate) fn frequent_new_modes(seed: u64) -> Setup {
    Setup { races: Some(ms(60)), ..new_modes(seed) }
}

pub(crate) fn interrupted_new_modes(seed: u64) -> Setup {
    with_faults(Setup { heals_at: ms(6_000), ..new_modes(seed) }, &[Fault::Crash], slow_requests(200))
}

pub(crate) fn new_modes_and_a_loss(seed: u64) -> Setup {
    let setup = Setup { races: Some(ms(100)), ..new_modes(seed) };
    with_changes(with_faults(setup, &[], slow_requests(200)), &[Replace], 0)
}

pub(crate) fn restored_registers(seed: u64) -> Setup {
    let mut setup = quiet(seed, 3, (3, 3), 4);
    (setup.buckets[0].is_linearizable, setup.members.changes) = (true, vec![(ms(0), Restore)]);
    setup
}

pub(crate) fn deleted_registers(seed: u64) -> Setup {
    let mut setup = with_changes(quiet(seed, 3, (3, 30), 2), &[Weight], 0);
    setup.buckets[0].is_linearizable = true;
    setup
}

pub(crate) fn resets(seed: u64) -> Setup {
    Setup { clients: 1, resets: 140, ..quiet(seed, 1, (3, 3), 12) }
}

pub(crate) fn upgraded_registers(seed: u64) -> Setup {
    let mut setup = Setup { clients: 2, upgrade: kinds::upgrading(0).upgrade, ..quiet(seed, 3, (3, 3), 4) };
    setup.buckets[0].is_linearizable = true;
    setup
}

pub(crate) fn split_registries(seed: u64) -> Setup {
    Setup { clients: 1, splits_registries: true, upgrade: kinds::upgrading(0).upgrade, ..quiet(seed, 3, (3, 3), 4) }
}

pub(crate) fn forked_catalogue(seed: u64) -> Setup {
    Setup { clients: 1, forks_catalogue: true, ..quiet(seed, 3, (3, 3), 2) }
}

pub(crate) fn two_damages(seed: u64) -> Setup {
    with_changes(Setup { think: ms(100), deletes: 0, ..quiet(seed, 5, (3, 12), 15) }, &[TwoDamages], 0)
}

pub(crate) fn old_disks_before_a_join(seed: u64) -> Setup {
    let mut setup =
        with_faults(Setup { clients: 3, ..quiet(seed, 3, (3, 6), 16) }, &[Fault::OldDisk], Rates::default());
    setup.members.changes = vec![(ms(15_000), Join)];
    setup
}

pub(crate) fn leaders_behind_a_broken_link(seed: u64) -> Setup {
    let mut setup = Setup { clients: 40, think: ms(200), plan: links(seed).plan, ..quiet(seed, 3, (3, 12), 5) };
    setup.buckets[0].is_linearizable = true;
    setup
}

pub(crate) fn writes_during_a_leave(seed: u64) -> Setup {
    let mut setup = Setup { clients: 16, think: ms(10), writes: 1_000, reads_back: 0, ..quiet(seed, 4, (2, 8), 1) };
    setup.members.changes = vec![(ms(0), Leave)];
    setup
}

/// Members that leave are the fallbacks of keys with one replica, and are restarted before they can deliver their hints.
pub(crate) fn restarted_leavers(seed: u64) -> Setup {
    let setup = Setup { think: ms(100), writes: 900, sloppy: 1_000, deletes: 0, ..quiet(seed, 6, (1, 60), 14) };
    let mut setup = with_faults(with_changes(setup, &[Leave; 3], 2_500), &[Fault::Crash], Rates::default());
    setup.plan.away_max = 2;
    setup
}
