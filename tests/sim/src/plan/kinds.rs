//! The kinds of run. Each draws a setup from a seed.

use std::ops::RangeInclusive;
use std::time::Duration;

use rondo_gossip::upgrade::UpgradeOptions;
use rondo_model::Kind::{Linearizable, Lww, Merge, Siblings};
use rondo_model::{Bucket, Usage, Workload};
use rondo_ring::{ClusterVersion, Random};

use crate::history::At;
use crate::plan::faults::{Fault, FaultPlan, Rates};
pub use crate::plan::geography::{interrupted, regions, relocating, zones};
pub use crate::plan::incidents::{advice, forks};
use crate::plan::members::{MemberChange, MemberPlan};
use crate::plan::resizing::resizes;
pub use crate::plan::resizing::{defaults, resizing};
use crate::plan::setup::{BucketPlan, Setup};
pub use crate::plan::transactions::transactions;
pub use crate::run::conditions::conditions;
pub use crate::run::deaths::deaths;
pub use crate::run::handover::handover;
pub use crate::run::pairs::pairs;
pub use crate::run::rankings::rankings;
pub use crate::run::sickness::{ailing, full, sick};
pub use crate::run::slowness::slow;
pub use crate::run::status::status;

/// A kind of run.
pub type Kind = fn(u64) -> Setup;

/// All kinds. Their setups have their names.
#[rustfmt::skip]
pub const ALL: [Kind; 39] = [
    mixed, fixed, disks, fallbacks, moving, losing, rushed, resizing, reaping, registers, links, upgrading, contract,
    racing, expiring, flapping, split, thresholds, advice, forks, zones, regions, relocating, querying, following,
    batches, interrupted, slow, defaults, transactions, deaths, sick, ailing, full, handover, status, pairs, rankings,
    conditions,
];

pub(crate) fn millis(random: &mut Random, low: u64, high: u64) -> Duration {
    random.duration(Duration::from_millis(low), Duration::from_millis(high))
}

/// The members stay the same.
#[must_use]
pub fn fixed(seed: u64) -> Setup {
    let mut random = Random::new(seed);
    let nodes = 3 + [0, 0, 0, 1, 2, 2, 3, 4, 6][random.index(9)];
    let n = match random.below(8) {
        0 if nodes >= 5 => 5,
        1 => 2,
        _ => 3,
    };
    Setup {
        kind: "fixed",
        seed,
        mutant: "",
        ends_with: "",
        compare_interval: Duration::from_secs(2),
        hint_bytes: None,
        is_readable: false,
        nodes,
        partitions: 16,
        zones: 1 + random.index(3),
        geography: None,
        n,
        reap_interval: Duration::from_secs(4),
        buckets: vec![BucketPlan::new("fruit", n, 3 + random.index(10))],
        clients: 3 + random.index(6),
        think: millis(&mut random, 30, 250),
        writes: 250 + random.below(600),
        deletes: random.below(300),
        sloppy: [0, 0, 200, 600][random.index(4)],
        writes_until: None,
        reads_back: 0,
        changes_catalogue: false,
        splits_registries: false,
        forks_catalogue: false,
        resets: 0,
        races: None,
        workload: None,
        outlasts_receipts: false,
        has_queries: false,
        follows_all: None,
        transactions: None,
        clock_error: Duration::from_secs(1),
        plan: FaultPlan::draw(&mut random, nodes),
        incidents: Vec::new(),
        members: MemberPlan::default(),
        upgrade: None,
        earlier_releases: &[ClusterVersion::LOWEST],
        heals_at: Duration::from_secs(45),
        rests_within: Duration::from_secs(300),
    }
}

/// Disks are put back, lost and damaged while other nodes die. There are few writes, so that an old value stays for a while.
#[must_use]
pub fn disks(seed: u64) -> Setup {
    let loss = [Fault::OldDisk, Fault::DiskLoss, Fault::Damage][seed as usize % 3];
    let faults = vec![(Fault::Crash, Duration::from_secs(12)), (loss, Duration::from_secs(1))];
    let plan = FaultPlan { faults, away_max: 2, ..FaultPlan::default() };
    Setup { kind: "disks", plan, writes: 80, think: Duration::from_millis(200), ..fixed(seed) }
}

/// The only replica of a key is cut off again and again. A fallback takes its writes, delivers them, forgets them, and then takes
/// writes for the same key once more.
#[must_use]
pub fn fallbacks(seed: u64) -> Setup {
    let plan = FaultPlan { faults: vec![(Fault::Partition, Duration::from_secs(1))], ..FaultPlan::default() };
    let (buckets, think) = (vec![BucketPlan::new("fruit", 1, 3)], Duration::from_millis(60));
    Setup {
        kind: "fallbacks",
        nodes: 4,
        n: 3,
        buckets,
        clients: 4,
        think,
        writes: 800,
        sloppy: 900,
        plan,
        ..fixed(seed)
    }
}

/// The members change. A third of these setups have only planned changes, and no faults.
#[must_use]
pub fn moving(seed: u64) -> Setup {
    let (mut random, mut drawn) = (Random::new(seed ^ 0x0e1a_571c), fixed(seed));
    let nodes = 3 + random.index(4);
    let n = if nodes > 5 && random.chance(200) { 5 } else { 3 };
    drawn.buckets[0].n = [1, 2, n, n, n, n][random.index(6)];
    let plan = if random.below(3) == 0 { FaultPlan::default() } else { FaultPlan::draw_moving(&mut random, nodes) };
    let members = MemberPlan::draw(&mut random, &plan, nodes > usize::from(n) && drawn.buckets[0].n == n);
    Setup { kind: "moving", nodes, n, think: millis(&mut random, 80, 400), plan, members, ..drawn }
}

/// One member after the other is lost with its disk, and some nodes sleep through several decisions.
#[must_use]
pub fn losing(seed: u64) -> Setup {
    let change = [MemberChange::Remove, MemberChange::Replace][seed as usize % 2];
    let members = MemberPlan { changes: vec![(At::from_secs(1), change); 4], naps: 12, ..MemberPlan::default() };
    let (nodes, plan) = ([6, 4][seed as usize % 2], FaultPlan { away_max: 2, ..FaultPlan::default() });
    let (buckets, think) = (vec![BucketPlan::new("fruit", 3, 12)], Duration::from_millis(400));
    Setup { kind: "losing", nodes, partitions: 8, clients: 3, n: 3, buckets, think, plan, members, ..fixed(seed) }
}

/// Partitions move all the time while many requests are late. A key has one or two replicas, so that each of them counts.
#[must_use]
pub fn rushed(seed: u64) -> Setup {
    let (mut random, mut drawn) = (Random::new(seed ^ 0x0d0d_ca11), fixed(seed));
    let rates = Rates { slow_requests: 200, slow_max: Duration::from_millis(1_900), ..Rates::default() };
    drawn.buckets[0].n = [1, 2, 2][random.index(3)];
    Setup {
        kind: "rushed",
        nodes: 4 + random.index(3),
        n: 3,
        clients: 8,
        think: Duration::from_millis(25),
        writes: 500,
        sloppy: 0,
        reads_back: 700,
        members: MemberPlan::draw_rushed(&mut random),
        plan: FaultPlan { rates, ..FaultPlan::default() },
        ..drawn
    }
}

/// Of few requests, many are deletes. So deleted objects leave the disks soon, while hints, late messages and old disks may
/// still have what they had replaced.
#[must_use]
pub fn reaping(seed: u64) -> Setup {
    let mut random = Random::new(seed ^ 0x5ca1_ab1e);
    let rates = Rates { late_requests: [0, 100, 300][random.index(3)], loss: random.below(5), ..Rates::default() };
    let kinds = [Fault::Crash, Fault::Pause, Fault::Partition, Fault::OldDisk, Fault::DiskLoss];
    let draw = |kind| random.chance(350).then(|| (kind, millis(&mut random, 6_000, 15_000)));
    let faults = kinds.into_iter().filter_map(draw).collect();
    Setup {
        kind: "reaping",
        nodes: 3 + random.index(3),
        n: 3,
        reap_interval: millis(&mut random, 1_000, 4_000),
        buckets: vec![BucketPlan::new("fruit", 3, 36)],
        clients: 8,
        think: millis(&mut random, 300, 1_500),
        writes: 500,
        deletes: 550,
        sloppy: [0, 500][random.index(2)],
        reads_back: 200,
        workload: (seed % 2 == 1).then(|| Workload::new(some_buckets(&mut random), (4, 1), Duration::from_secs(1))),
        partitions: 8,
        plan: FaultPlan { rates, faults, away_max: 1 },
        ..fixed(seed)
    }
}

/// The clients use registers. In half of these setups the members change.
#[must_use]
pub fn registers(seed: u64) -> Setup {
    let mut drawn = if seed.is_multiple_of(2) { fixed(seed) } else { moving(seed) };
    let mut random = Random::new(seed ^ 0x10c5);
    if !drawn.plan.is_calm() && random.chance(300) {
        // Replies that come while their request is at another step.
        let rates = &mut drawn.plan.rates;
        (rates.slow, rates.slow_commits, rates.slow_max) = (100, 300, Duration::from_millis(500));
    }
    // Without a second copy, a lost disk loses acknowledged writes.
    let n = drawn.buckets[0].n.max(if drawn.plan.is_calm() { 1 } else { 2 });
    let buckets = vec![linearizable(&mut random, "locks", n)];
    Setup { kind: "registers", buckets, think: millis(&mut random, 20, 150), ..drawn }
}

/// Clients contend for registers while the messages from one node to another are lost. No request may fail.
#[must_use]
pub fn links(seed: u64) -> Setup {
    let mut random = Random::new(seed ^ 0x11c5);
    let plan = FaultPlan { faults: vec![(Fault::BrokenLink, Duration::from_secs(60))], ..FaultPlan::default() };
    let (nodes, buckets) = (3 + random.index(2), vec![linearizable(&mut random, "locks", 3)]);
    let (think, heals_at) = (millis(&mut random, 5, 100), Duration::from_secs(8));
    Setup { kind: "links", nodes, n: 3, partitions: 8, buckets, think, plan, heals_at, ..fixed(seed) }
}

pub(super) fn linearizable(random: &mut Random, name: &'static str, n: u8) -> BucketPlan {
    BucketPlan { is_linearizable: true, leases: random.chance(500), ..BucketPlan::new(name, n, 1 + random.index(5)) }
}

/// The nodes get a new release, and some go back, while the members change.
#[must_use]
pub fn upgrading(seed: u64) -> Setup {
    let upgrade = UpgradeOptions { settle_s: (seed % 3) as u32, ..Default::default() };
    let (earlier_releases, think) = (earlier_releases(seed), Duration::from_millis(500));
    Setup { kind: "upgrading", upgrade: Some(upgrade), earlier_releases, think, ..moving(seed) }
}

/// An upgrade begins at any earlier release, or overtakes the upgrade from one of them to the next.
#[must_use]
pub fn earlier_releases(seed: u64) -> &'static [ClusterVersion] {
    match seed % 8 {
        0 | 4 => &[ClusterVersion::LOWEST],
        1 => &[ClusterVersion::UPGRADES],
        2 => &[ClusterVersion::UPGRADES, ClusterVersion::LOWEST],
        3 => &[ClusterVersion::EXACT_WRITES],
        5 if seed % 16 == 5 => &[ClusterVersion::EXACT_WRITES],
        5 => &[ClusterVersion::TRANSACTIONS],
        6 if seed % 16 == 6 => &[ClusterVersion::EXACT_WRITES, ClusterVersion::UPGRADES],
        6 if seed % 32 == 14 => &[ClusterVersion::PREVIOUS, ClusterVersion::TRANSACTIONS],
        6 => &[ClusterVersion::TRANSACTIONS, ClusterVersion::EXACT_WRITES],
        _ => &[ClusterVersion::PREVIOUS],
    }
}

/// Up to three of the model's buckets. The first one is strict.
pub(super) fn some_buckets(random: &mut Random) -> Vec<Bucket> {
    let mut buckets = Bucket::all();
    random.shuffle(&mut buckets);
    buckets.truncate(2);
    let strict = Bucket::of([Siblings, Lww, Merge, Merge, Linearizable][random.index(5)]);
    buckets.retain(|bucket| *bucket != strict);
    [vec![strict], buckets].concat()
}

/// Gives nearly all of a run's work to the clients of the reference model. With good clocks, it can judge short TTLs.
pub(super) fn with_workload(kind: &'static str, workload: Workload, drawn: Setup) -> Setup {
    let (buckets, think) = (vec![BucketPlan::new("fruit", drawn.n, 3)], drawn.heals_at / 30);
    let (workload, clock_error) =
        (Some(workload), Duration::from_millis([20, 20, 20, 400, 1_000][drawn.seed as usize % 5]));
    let outlasts_receipts = drawn.seed % 7 == 6;
    Setup {
        kind,
        outlasts_receipts,
        workload,
        clock_error,
        buckets,
        think,
        clients: 3,
        writes: 500,
        partitions: 8,
        ..drawn
    }
}

/// The clients of the reference model use any bucket in any way. In a third of these setups the members change, and in a third
/// some requests are a little late while nodes are cut off.
#[must_use]
pub fn contract(seed: u64) -> Setup {
    let random = &mut Random::new(seed ^ 0xc047_4ac7);
    let mut drawn = if seed % 3 == 2 { moving(seed) } else { fixed(seed) };
    if seed.is_multiple_of(3) {
        let rates = Rates { slow_requests: 300, slow_max: Duration::from_millis(200), ..Rates::default() };
        let plan = FaultPlan { rates, faults: vec![(Fault::Partition, Duration::from_secs(8))], away_max: 1 };
        drawn = Setup { nodes: 3 + random.index(2), n: 3, plan, heals_at: Duration::from_secs(20), ..drawn };
    }
    drawn.plan.faults.extend(random.chance(200).then_some((Fault::Flap, Duration::from_secs(3))));
    with_workload("contract", Workload::new(some_buckets(random), (6, 2), millis(random, 30, 300)), drawn)
}

/// Indexes come and go, and are queried, in any kind of run with the clients of the reference model.
#[must_use]
pub fn querying(seed: u64) -> Setup {
    let kinds: [Kind; 6] = [contract, racing, contract, expiring, regions, flapping];
    Setup {
        kind: "querying",
        seed,
        has_queries: true,
        ..kinds[seed as usize % 6](seed / 6 * 2 + u64::from(seed % 6 == 2))
    }
}

/// Every bucket has a follower, and its properties change, in any of these kinds of run. Where only members and disks change, further
/// buckets with other numbers of replicas stand beside the usual one.
#[must_use]
pub fn following(seed: u64) -> Setup {
    let kinds: [Kind; 11] =
        [contract, disks, regions, moving, expiring, relocating, mixed, losing, resizing, registers, reaping];
    let (mut setup, random) = (kinds[seed as usize % 11](seed / 11), &mut Random::new(seed ^ 0xf011));
    if ["disks", "moving"].contains(&setup.kind) {
        setup.buckets.extend([BucketPlan::new("single", 1, 6), BucketPlan::new("pairs", 2, 6)]);
    }
    let mut pause = || Some(Duration::from_secs([1, 4, 12, 60][random.index(4)]));
    setup.buckets.iter_mut().filter(|it| it.created_at.is_none()).for_each(|bucket| bucket.followed_every = pause());
    Setup { kind: "following", seed, follows_all: pause(), upgrade: None, outlasts_receipts: false, ..setup }
}

/// Many quick clients race in one bucket, while requests are late or lost and nodes are cut off.
#[must_use]
pub fn racing(seed: u64) -> Setup {
    let random = &mut Random::new(seed ^ 0x4ace);
    let slow_max = Duration::from_millis([40, 200, 1_500][random.index(3)]);
    let rates = Rates { broken: 50 * random.below(2), slow_requests: 100, slow_max, ..Rates::default() };
    let plan = FaultPlan { rates, faults: vec![(Fault::Partition, Duration::from_secs(2))], away_max: 1 };
    let bucket = Bucket::of([Merge, Siblings, Merge, Lww][seed as usize % 4]);
    let workload = Workload::new(vec![bucket], (4, 10), millis(random, 10, 60));
    let drawn = Setup { nodes: 3 + random.index(2), n: 3, plan, heals_at: Duration::from_secs(6), ..fixed(seed) };
    with_workload("racing", workload, drawn)
}

/// Clients send batches with several lines on one key, and send them again after a lost answer or a failed line. Requests are late
/// or lost, and nodes are cut off or crash.
#[must_use]
pub fn batches(seed: u64) -> Setup {
    let bucket = Bucket::of([Siblings, Linearizable, Merge, Lww][seed as usize % 4]);
    let workload = Workload::new(vec![bucket], (6, 3), Duration::from_millis(80));
    let mut drawn = racing(seed);
    drawn.plan.faults.extend((seed % 3 == 2).then_some((Fault::Crash, Duration::from_secs(2))));
    with_workload("batches", Workload { long_batches: 300, ..workload }, drawn)
}

/// Values live for seconds unless they are renewed. Nodes are cut off for longer, and take sloppy writes meanwhile.
#[must_use]
pub fn expiring(seed: u64) -> Setup {
    let (kind, ttl) = ([Merge, Siblings, Merge][seed as usize % 3], (seed % 3 < 2).then_some(Duration::from_secs(2)));
    let workload =
        Workload::new(vec![Bucket { ttl, is_sloppy: true, ..Bucket::of(kind) }], (0, 30), Duration::from_millis(1_200));
    with_workload("expiring", Workload { renews: ttl.is_none(), ..workload }, split(seed))
}

/// A fourth node joins while the link of another one drops and returns about every second.
#[must_use]
pub fn flapping(seed: u64) -> Setup {
    let random = &mut Random::new(seed ^ 0xf1a9);
    let plan = FaultPlan { faults: vec![(Fault::Flap, Duration::from_secs(2))], ..FaultPlan::default() };
    let members =
        MemberPlan { changes: vec![(millis(random, 2_000, 8_000), MemberChange::Join)], ..Default::default() };
    let workload = Workload::new(some_buckets(random), (6, 2), Duration::from_millis(80));
    let drawn = Setup { nodes: 3, n: 3, plan, members, heals_at: Duration::from_secs(18), ..fixed(seed) };
    with_workload("flapping", Workload { has_sessions: random.chance(500), ..workload }, drawn)
}

/// Five nodes split two against three. Clients reach both sides of a sloppy bucket, and mostly send their last context.
#[must_use]
pub fn split(seed: u64) -> Setup {
    let random = &mut Random::new(seed ^ 0x5917);
    let plan = FaultPlan { faults: vec![(Fault::Split, Duration::from_secs(4))], ..FaultPlan::default() };
    let bucket = Bucket { is_sloppy: true, ..Bucket::of([Siblings, Siblings, Lww, Merge][seed as usize % 4]) };
    let workload = Workload::new(vec![bucket], (0, 4), Duration::from_millis(150));
    let drawn = Setup { nodes: 5, n: 3, plan, heals_at: Duration::from_secs(20), ..fixed(seed) };
    with_workload("split", Workload { has_sessions: random.chance(700), ..workload }, drawn)
}

/// The run passes the thresholds of the product, in turn. A node is cut off for more than five minutes, and clients repeat
/// requests that late. A counter gets more than 4,096 increments while nodes crash and one is cut off. Values are large.
#[must_use]
pub fn thresholds(seed: u64) -> Setup {
    let (random, seconds) = (&mut Random::new(seed ^ 0x7435), Duration::from_secs);
    let outage = (Fault::Outage, seconds(1_000));
    let (workload, fault, heals_at) = match seed % 3 {
        0 => (
            Workload { pause_max: seconds(330), ..Workload::new(some_buckets(random), (9, 3), seconds(2)) },
            outage,
            360,
        ),
        1 => {
            let busy = Workload::new(
                vec![Bucket::of([Merge, Merge, Linearizable][random.index(3)])],
                (0, 0),
                Duration::from_millis(5),
            );
            let numbering = (seed / 3 % 4) as usize;
            (Workload { usages: vec![Usage::Counter], numbering, pause_max: seconds(20), ..busy }, outage, 70)
        }
        _ => {
            let small = Workload::new([Siblings, Lww].map(Bucket::of).into(), (1, 1), Duration::from_millis(400));
            (Workload { padding: 100_000 << random.below(5), ..small }, (Fault::Partition, seconds(4)), 15)
        }
    };
    let plan = FaultPlan { faults: vec![(Fault::Crash, seconds(60)), fault], away_max: 1, ..FaultPlan::default() };
    let drawn = Setup { nodes: 3 + random.index(2), n: 3, plan, heals_at: seconds(heals_at), ..fixed(seed) };
    with_workload("thresholds", workload, drawn)
}

/// A random subset of all features and faults (Groce et al., "Swarm Testing", 2012).
#[must_use]
pub fn mixed(seed: u64) -> Setup {
    let random = &mut Random::new(seed ^ 0x0005_3a43);
    let (nodes, heals_at) = ([1, 2, 3, 3, 3, 3, 4, 4, 4, 5, 5, 6][random.index(12)], Duration::from_secs(25));
    let mut plan = if random.chance(100) { FaultPlan::default() } else { FaultPlan::draw_mixed(random, nodes) };
    let mut members = MemberPlan::draw(random, &plan, false);
    let share = [0, 0, 400, 900][random.index(4)];
    members.changes.retain(|(at, _)| *at < heals_at && random.chance(share));
    // Only a write with a second copy survives a loss.
    let has_losses = nodes >= 3 && random.chance(700);
    plan.faults.retain(|(fault, _)| has_losses || !fault.loses_a_disk());
    members.changes.retain(|(_, change)| has_losses || !change.loses_a_disk());
    members.changes.extend((nodes..3).map(|_| (millis(random, 1_000, 12_000), MemberChange::Join)));
    if has_losses && random.chance(80) {
        members.changes.push((millis(random, 2_000, 15_000), MemberChange::DoubleLoss));
    }
    if nodes >= 3 && random.chance(150) {
        members.changes.push((millis(random, 2_000, 15_000), MemberChange::Recover));
    }
    members.nodes_max = Some(7);
    let factors = (1 + u8::from(has_losses))..=nodes.clamp(3, 5) as u8;
    let names = &["fruit", "locks", "nuts"][..1 + random.index(3)];
    let mut setup = Setup {
        kind: "mixed",
        nodes,
        partitions: 8,
        n: if random.chance(300) { *factors.start() } else { 3 },
        reap_interval: Duration::from_secs([4, 6, 60][random.index(3)]),
        buckets: names.iter().map(|name| any_bucket(random, name, factors.clone(), heals_at)).collect(),
        think: millis(random, 100, 700),
        deletes: random.below(600),
        reads_back: [0, 500][random.index(2)],
        changes_catalogue: random.chance(500),
        races: random.chance(300).then_some(Duration::from_secs(2)),
        resets: [0, 0, 4][random.index(3)],
        upgrade: random.chance(150).then(|| UpgradeOptions { settle_s: random.below(3) as u32, ..Default::default() }),
        earlier_releases: earlier_releases(seed),
        workload: random.chance(600).then(|| Workload::new(some_buckets(random), (2, 1), Duration::from_millis(300))),
        has_queries: seed % 3 != 1,
        plan,
        members,
        heals_at,
        ..fixed(seed)
    };
    for bucket in setup.buckets.iter_mut().filter(|it| it.created_at.is_none() && setup.upgrade.is_none()) {
        bucket.followed_every = random.chance(400).then(|| Duration::from_secs([1, 5, 60][random.index(3)]));
    }
    setup
}

fn any_bucket(random: &mut Random, name: &'static str, factors: RangeInclusive<u8>, until: At) -> BucketPlan {
    let n = if random.chance(400) { 3 } else { factors.start() + random.index(factors.len()) as u8 };
    if random.chance(400) {
        let created_at = random.chance(400).then(|| random.duration(At::ZERO, until / 2));
        return BucketPlan { created_at, ..linearizable(random, name, n) };
    }
    let resizes = if random.chance(300) { resizes(random, factors, until) } else { Vec::new() };
    BucketPlan { resizes, is_watched: random.chance(200), ..BucketPlan::new(name, n, [3, 8, 24][random.index(3)]) }
}
