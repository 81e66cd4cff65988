//! One run: nodes found a cluster, clients use it during faults, everything heals, and the checkers judge it.

pub mod advised;
pub mod aftermath;
pub mod busy_keys;
pub mod conditions;
pub mod conversions;
mod coverage;
pub mod crowds;
pub mod deaths;
pub mod groups;
pub mod handover;
pub mod late_reads;
pub mod maintenance;
pub mod many;
pub mod narrow_paths;
pub mod pairs;
pub mod panics;
pub mod quotas;
pub mod rankings;
pub mod restores;
pub mod sickness;
pub mod sizes;
pub mod slow_link;
pub mod slowness;
pub mod snapshots;
pub mod starvation;
pub mod status;
mod topology;

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use rondo_ring::Random;
use rondo_server::Readiness;
use rondo_simulation::{self as simulation, Simulation};
use rondo_storage::Key;
use rondo_storage::store::{Store, StoredKey, WallClock};

use crate::exclusions;
use crate::history::{History, Violation};
use crate::invariants::{self, answers, convergence, hints, reaping};
use crate::operator::{catalogue, upgrades};
use crate::plan::setup::{BucketPlan, Setup};
use crate::world::World;
use crate::world::trace;

/// Time after the end of the faults by which all nodes run, and no old message is on its way.
const HEALING: Duration = Duration::from_secs(4);
/// Time in which a cluster at rest answers requests, makes its replicas equal and spreads news.
const SETTLING: Duration = Duration::from_secs(12);
/// The time in which a table that is too wide begins to change.
const NARROWING: Duration = Duration::from_secs(90);
/// The longest time for which a deleted key remembers a request.
const RECEIPT_AGE_MAX: Duration = Duration::from_secs(300);

/// The result of a run.
#[derive(Debug)]
pub struct Report {
    /// The setup that the seed drew.
    pub setup: Setup,
    /// Violated invariants. Empty if the run is good.
    pub violations: Vec<Violation>,
    /// Number of events of each kind.
    pub happened: BTreeMap<&'static str, u64>,
    /// Hash of all events.
    pub hash: u64,
    /// A hash of the bytes of all messages and responses, which shows whether a refactoring has changed any. It differs between
    /// runs of one seed if a node reports on its real data directory, such as its path or its free space.
    pub digest: u64,
    /// Number of events in the hash.
    pub events: u64,
    /// The events as text, if they were requested.
    pub lines: Vec<String>,
}

/// Runs a setup on this thread.
#[must_use]
pub fn run(setup: Setup) -> Report {
    match setup.kind {
        conditions::KIND => run_with(setup, World::live_with_racing_conditions),
        deaths::KIND => run_with(setup, World::live_through_deaths),
        maintenance::KIND => run_with(setup, World::live_through_maintenance),
        pairs::KIND => run_with(setup, World::live_beside_two_sick_nodes),
        rankings::KIND => run_with(setup, World::live_with_a_leaderboard),
        sickness::KIND => run_with(setup, World::live_beside_sick_node),
        sickness::FULL_KIND => run_with(setup, World::live_with_full_disks),
        handover::KIND => run_with(setup, World::live_through_handover),
        status::KIND => run_with(setup, World::live_under_observation),
        slowness::KIND => run_with(setup, World::live_slowly),
        _ if setup.incidents.is_empty() => run_with(setup, World::live),
        _ => run_with(setup, World::live_on_advice),
    }
}

fn run_with(setup: Setup, live: impl AsyncFnOnce(&mut World)) -> Report {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    let runtime = runtime.expect("a runtime without sockets needs nothing of the system");
    let (_entered, _log) = (runtime.enter(), setup.is_readable.then(trace::collect_logs));
    let random = Random::new(setup.seed ^ 0x0de5);
    simulation::replace(Some(Simulation { random, mutant: setup.mutant, reached: BTreeMap::new(), told: Vec::new() }));
    let mut world = World::new(setup);
    let living = tokio::task::unconstrained(live(&mut world));
    if let Err(panic) = catch_unwind(AssertUnwindSafe(|| runtime.block_on(living))) {
        let text = panic.downcast_ref::<String>().map(String::as_str).or(panic.downcast_ref::<&str>().copied());
        world.violated("nothing panics", [text.unwrap_or_default().into()]);
    }
    world.end();
    let World { mut history, trace, setup, .. } = world;
    history.happened.extend(simulation::replace(None).into_iter().flat_map(|ended| ended.reached));
    Report {
        setup,
        violations: history.violations,
        happened: history.happened,
        hash: trace.hash,
        digest: trace.digest,
        events: trace.events,
        lines: trace.lines,
    }
}

impl World {
    async fn live(&mut self) {
        self.bootstrap().await;
        self.begin();
        self.change_regions().await;
        let is_found = |world: &Self| world.history.violations.iter().any(|it| it.invariant == world.setup.ends_with);
        if self.run_until(self.setup.heals_at.saturating_sub(self.now) + HEALING, is_found).await {
            return;
        }
        if self.run_until(self.setup.rests_within, Self::is_at_rest).await {
            self.judge_intents().await;
            self.everything_is_read();
            self.run_until(SETTLING, |world| world.is_answered() && world.has_converged()).await;
            // The table becomes narrower long after a resize.
            self.run_until(NARROWING, Self::has_narrowest_table).await;
            self.run_until(self.setup.rests_within, Self::is_at_rest).await;
            self.run_until(SETTLING, Self::has_converged).await;
        }
        self.judge();
        self.judge_coverage();
        self.judge_followers().await;
        self.survey().await;
        if !exclusions::ABSENT_MEMBER.applies_if(!self.are_all_members_here()) && self.setup.reap_interval < SETTLING {
            self.judge_reaping().await;
        }
        // This comes last, because new writes hide lost ones.
        let since = self.now;
        self.everything_is_written();
        self.judge_watchers(since, SETTLING).await;
        answers::in_the_end(&mut self.history, self.now);
        self.judge_registers();
        self.judge_transactions().await;
        self.judge_races().await;
        self.judge_contract().await;
    }

    /// Starts the first nodes, and waits until they are a cluster that has its buckets.
    async fn bootstrap(&mut self) {
        let initial_members: Vec<_> = (0..self.setup.nodes).map(|_| self.add_node()).collect();
        for &node in &initial_members {
            let after = self.random.duration(Duration::ZERO, Duration::from_millis(200));
            self.start_later(node, after);
        }
        let ready = |world: &Self| world.running().filter(|(_, it)| it.service.readiness() == Readiness::Ready).count();
        assert!(self.run_until(SETTLING, |world| ready(world) == initial_members.len()).await, "no cluster is founded");
        let view = self.process(0).service.view().expect("a node that is ready serves");
        self.note_topology(0, view.topology());
        for index in 0..self.setup.buckets.len() {
            let plan = BucketPlan { resizes: Vec::new(), ..self.setup.buckets[index].clone() };
            if plan.created_at.is_none() {
                self.create_bucket(index);
                let is_known = |world: &Self| initial_members.iter().all(|&node| world.shows(node, &plan));
                let exists =
                    |world: &Self| world.setup.buckets[index].exists && is_known(world) && world.has_replicas(&plan);
                assert!(self.run_until(3 * SETTLING, exists).await, "{plan:?} is not created");
            }
        }
        self.create_contract_buckets().await;
        self.create_transaction_buckets().await;
        if self.setup.splits_registries {
            self.split_registries().await;
        }
        if self.setup.forks_catalogue {
            self.fork_catalogue().await;
        }
        self.begin_followers().await;
        self.reset_time();
    }

    /// Schedules what the setup has planned.
    fn begin(&mut self) {
        self.begin_faults();
        self.start_following();
        (0..self.clients.len()).for_each(|client| self.next_turn(client));
        for (at, change) in self.setup.members.changes.clone() {
            self.at(at, move |world| world.change_members(change));
        }
        for (index, bucket) in self.setup.buckets.clone().into_iter().enumerate() {
            if let Some(at) = bucket.created_at {
                self.at(at, move |world| world.create_bucket(index));
            }
            if !bucket.resizes.is_empty() {
                self.resize_bucket(index);
            }
            if bucket.is_watched {
                self.watch(bucket.name);
            }
        }
        if let Some(interval) = self.setup.races {
            self.race(interval);
        }
        self.begin_contract();
        self.begin_transactions();
        if self.setup.changes_catalogue {
            self.change_catalogue();
        }
        self.after(Duration::from_secs(2), |world| world.reset_buckets(world.setup.resets));
        if self.setup.upgrade.is_some() {
            self.after(Duration::from_secs(2), Self::steer_upgrade);
        }
    }

    pub(crate) fn violated(&mut self, invariant: &'static str, found: impl IntoIterator<Item = String>) {
        found.into_iter().for_each(|what| self.history.violated(invariant, self.now, what));
    }

    /// What each replica that runs holds of a key.
    pub(crate) fn held(&self, key: &Key) -> Vec<(usize, StoredKey)> {
        let replicas = self.replicas(key).into_iter();
        replicas.filter_map(|node| Some((node, self.nodes[node].process.as_ref()?.store.stored(key)))).collect()
    }

    fn has_converged(&self) -> bool {
        let mut trial = History::default();
        for key in self.setup.buckets.iter().flat_map(|bucket| &bucket.keys) {
            convergence::in_the_end(&mut trial, key, &self.held(key), self.now);
        }
        trial.violations.is_empty() && self.lost_changes().is_empty()
    }

    fn judge(&mut self) {
        let (now, kept) = (self.now, self.kept_hints());
        hints::in_the_end(&mut self.history, &kept, now);
        for key in self.setup.keys() {
            let held = self.held(&key);
            for (_, stored) in &held {
                if let StoredKey::Found(envelope) = stored {
                    self.history.add("bytes stored", key.row().len() + envelope.len());
                }
            }
            invariants::on_key_at_end(&mut self.history, &key, &held, now);
        }
        for key in self.setup.registers() {
            let held = self.held(&key);
            convergence::in_the_end(&mut self.history, &key, &held, now);
        }
        let reaped: u64 = self.running().map(|(_, process)| process.store.status().reaped_total).sum();
        self.history.add("rows reaped", reaped as usize);
        self.count_only_copies();
        self.judge_moves();
        self.violated(catalogue::NAME, self.lost_changes());
        self.violated(upgrades::ENDS, self.awaits_upgrade().then(|| "the cluster version has not risen".into()));
    }

    /// Checks that the rows without a value go. Others may expire meanwhile.
    async fn judge_reaping(&mut self) {
        let is_dead = |world: &Self, (node, key): &(usize, Key)| {
            // A node that has left may exit meanwhile.
            let stored = world.nodes[*node].process.as_ref().map(|process| process.store.stored(key));
            stored.as_ref().and_then(Store::decode).is_some_and(|object| !object.has_value())
        };
        let keys = self.setup.buckets.iter().filter(|it| it.followed_every.is_none()).flat_map(|it| it.keys.clone());
        let keys = keys.chain(self.contract_keys().into_iter().filter(|_| self.setup.outlasts_receipts));
        let rows = keys.flat_map(|key| self.held(&key).into_iter().map(move |(node, _)| (node, key.clone())));
        let mut dead: Vec<_> = rows.filter(|row| is_dead(self, row)).collect();
        let patience = 2 * SETTLING + if self.setup.outlasts_receipts { RECEIPT_AGE_MAX } else { Duration::ZERO };
        self.run_until(patience, |world| !dead.iter().any(|row| is_dead(world, row))).await;
        dead.retain(|row| is_dead(self, row));
        let slowest_us = self.running().map(|(node, _)| self.nodes[node].wall.now_us()).min().unwrap_or(0);
        let agreed_us = slowest_us.saturating_sub(SETTLING.as_micros() as u64);
        let awaits_clocks = |(node, key): &(usize, Key)| {
            Store::decode(&self.process(*node).store.stored(key))
                .is_some_and(|it| it.receipts().iter().next().is_some() || !it.is_dead(agreed_us))
        };
        let has_jumped = self.history.times("clock jumps") > 0;
        dead.retain(|row| !exclusions::REAPING_WAITS.applies_if(has_jumped && awaits_clocks(row)));
        reaping::in_the_end(&mut self.history, &dead, self.now);
    }
}

impl Report {
    /// Returns the violations as text, with the command that repeats the run.
    #[must_use]
    pub fn complaint(&self) -> String {
        let lines: Vec<_> = self.violations.iter().map(|violation| format!("  {violation}")).collect();
        let Setup { seed, kind, .. } = self.setup;
        let repeat = match kind {
            "scene" => "a scene; with `is_readable`, its report has the events".to_owned(),
            _ => format!("make sim KIND={kind} SEED={seed}"),
        };
        format!("seed {seed} ({repeat}):\n{}", lines.join("\n"))
    }
}
