//! The kind of run in which clients use transactions.

use std::time::Duration;

use rondo_model::transactions::{Data, Mix};
use rondo_ring::Random;

use crate::plan::kinds::{
    Kind, defaults, disks, links, losing, millis, mixed, reaping, regions, registers, relocating,
};
use crate::plan::setup::Setup;

/// The clients of transactions in a run. They have buckets of their own.
#[derive(Clone, Copy, Debug)]
pub struct TransactionPlan {
    /// What they do.
    pub mix: Mix,
    /// If their buckets keep their changes, the mean time between two requests of a follower.
    pub followed_every: Option<Duration>,
    /// Whether coordinators drop some transactions at any step, until the faults end.
    pub are_abandoned: bool,
    /// The memory budget of each node, if it is not the default.
    pub budget_bytes: Option<u64>,
}

/// Clients use lists and accounts in the clusters and under the faults of other kinds. The clients of those kinds do little.
#[must_use]
pub fn transactions(seed: u64) -> Setup {
    let kinds: [Kind; 13] = [
        registers, mixed, registers, reaping, regions, registers, links, disks, registers, relocating, mixed, losing,
        defaults,
    ];
    let (drawn, random) = (kinds[seed as usize % 13](seed), &mut Random::new(seed ^ 0x7ac7));
    let for_distance = drawn.geography.map_or(Duration::ZERO, |geography| 30 * geography.round_trip);
    let mix = Mix {
        data: [&[Data::Lists, Data::Accounts], &[Data::Accounts, Data::Lists]][random.index(2)],
        clients: 3 + random.index(4),
        keys: 3 + random.index(4),
        think: drawn.heals_at / (60 + random.below(240) as u32),
        timeout: millis(random, 4_000, 6_000) + for_distance,
    };
    let followed_every = random.chance(400).then(|| Duration::from_secs([1, 5, 60][random.index(3)]));
    let are_abandoned = random.chance(300) && !drawn.plan.is_calm() && !drawn.has_only_broken_links();
    Setup {
        kind: "transactions",
        transactions: Some(TransactionPlan { mix, followed_every, are_abandoned, budget_bytes: None }),
        clients: 3,
        think: drawn.think.max(drawn.heals_at / 100),
        workload: None,
        has_queries: false,
        // Transactions need the highest cluster version.
        upgrade: None,
        ..drawn
    }
}
