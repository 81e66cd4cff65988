//! One run: a minute of virtual time, without faults in the last quarter. Then the checkers judge it.

use std::time::Duration;

use rondo_storage::store::{Store, Stored};
use rondo_storage::versions::Object;

use crate::faults::HEALS_AT;
use crate::history::{At, Violation};
use crate::invariants::{self, answers, hints, reaping};
use crate::mutant::Mutant;
use crate::node::Presence;
use crate::setup::Setup;
use crate::world::World;

/// Earliest time at which the simulator reads every key. All nodes are back by then, also the last that was stopped.
const READ_AT: At = Duration::from_secs(53);
/// Latest time. By then, every partition that can move has moved.
const AT_REST_MAX: At = Duration::from_secs(400);
/// Time from then until the end of the run.
const REST: Duration = Duration::from_secs(12);

/// Time after which no row of a deleted object may be left, if there are no faults: two attempts to settle partitions.
const REAPED: Duration = Duration::from_secs(10);

/// What kind of setup a seed draws.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// The members stay the same.
    Fixed,
    /// The members change.
    Moving,
    /// The members change all the time, and messages are late.
    Rushed,
    /// The bucket gets another N again and again.
    Resizing,
    /// Most objects are deleted soon, and their rows go.
    Reaping,
    /// The clients use registers, with faults and changes of the members.
    Registers,
    /// The nodes get a new release, and some go back.
    Upgrading,
}

/// The result of a run.
#[derive(Debug)]
pub struct Report {
    /// The seed.
    pub seed: u64,
    /// What kind of setup it drew.
    pub kind: Kind,
    /// The setup that the seed drew.
    pub setup: Setup,
    /// Violated invariants. Empty if the run is good.
    pub violations: Vec<Violation>,
    /// Number of events of each kind.
    pub happened: std::collections::BTreeMap<&'static str, u64>,
    /// Hash of all events.
    pub hash: u64,
    /// Number of events.
    pub events: u64,
    /// The events as text, if they were requested.
    pub lines: Vec<String>,
}

/// Runs a seed whose members stay the same.
#[must_use]
pub fn run(seed: u64, mutant: Mutant, readable: bool) -> Report {
    run_of(Setup::draw(seed), mutant, readable)
}

/// Runs a seed of this kind.
#[must_use]
pub fn run_kind(kind: Kind, seed: u64, mutant: Mutant, readable: bool) -> Report {
    let setup = match kind {
        Kind::Fixed => Setup::draw(seed),
        Kind::Moving => Setup::draw_moving(seed),
        Kind::Rushed => Setup::draw_rushed(seed),
        Kind::Resizing => Setup::draw_resizing(seed),
        Kind::Reaping => Setup::draw_reaping(seed),
        Kind::Upgrading => Setup::draw_upgrading(seed),
        Kind::Registers => Setup::draw_registers(seed),
    };
    Report { kind, ..run_of(setup, mutant, readable) }
}

/// Runs a given setup.
#[must_use]
pub fn run_of(setup: Setup, mutant: Mutant, readable: bool) -> Report {
    let mut world = World::new(setup, mutant, readable);
    world.run_until(HEALS_AT);
    world.heal();
    world.run_until(READ_AT);
    while !world.is_at_rest() && world.now < AT_REST_MAX {
        world.run_until(world.now + Duration::from_secs(1));
    }
    world.everything_is_read();
    world.run_until(world.now + REST);
    world.judge();
    if world.history.is_calm {
        // An expired value may be dropped during this time. Its row has had less than that.
        let dead = world.dead_rows();
        world.run_until(world.now + REAPED);
        let left: Vec<_> = world.dead_rows().into_iter().filter(|row| dead.contains(row)).collect();
        reaping::in_the_end(&mut world.history, &left, world.now);
    }
    let World { history, trace, setup, .. } = world;
    Report {
        seed: setup.seed,
        kind: if setup.members.changes.is_empty() { Kind::Fixed } else { Kind::Moving },
        violations: history.violations,
        happened: history.happened,
        hash: trace.hash(),
        events: trace.events(),
        lines: trace.lines().to_vec(),
        setup,
    }
}

impl World {
    /// The hints that are left, except those for nodes that stay away.
    pub(crate) fn kept_hints(&self) -> Vec<(usize, rondo_ring::NodeId, u64)> {
        let is_away = |target| self.nodes[self.index_of(target)].presence == Presence::Away;
        let of = |(node, process): (usize, &crate::node::Process)| {
            let counts = process.store.hint_counts().into_iter();
            let kept = counts.filter(|(target, kept)| kept.count > 0 && !is_away(*target));
            kept.map(|(target, kept)| (node, target, kept.count)).collect::<Vec<_>>()
        };
        self.running().flat_map(of).collect()
    }

    /// The keys of which nodes have a row without a value.
    fn dead_rows(&self) -> Vec<(usize, rondo_storage::Key)> {
        let mut left = Vec::new();
        for (node, process) in self.running() {
            for key in &self.setup.keys {
                let is_dead = |object: Object| !object.has_value();
                if Store::decode(&process.store.stored(key)).is_some_and(is_dead) {
                    left.push((node, key.clone()));
                }
            }
        }
        left
    }

    fn judge(&mut self) {
        let now = self.now;
        answers::in_the_end(&mut self.history, now);
        let kept = self.kept_hints();
        hints::in_the_end(&mut self.history, &kept, now);
        for key in self.setup.keys.clone() {
            let owners = self.owners(&key);
            let stored = |&id: &rondo_ring::NodeId| {
                let node = self.index_of(id);
                self.nodes[node].process.as_ref().map(|process| (node, process.store.stored(&key)))
            };
            let held: Vec<_> = owners.iter().filter_map(stored).collect();
            for (_, stored) in &held {
                if let Stored::Found(envelope) = stored {
                    self.history.add("bytes stored", key.row().len() + envelope.len());
                }
            }
            invariants::on_key_at_end(&mut self.history, &key, &held, now);
        }
        self.judge_registers();
        self.judge_moves();
        if self.awaits_upgrade() {
            self.history.violated(crate::upgrades::ENDS, now, "the cluster version has not risen".into());
        }
        self.check_coverage();
    }

    /// Reports a run that proves nothing, because a drawn fault never happened or no request succeeded. Of the faults
    /// that lose a disk one is enough: each waits until the last loss is refilled. While members change, a fault may have
    /// to wait for too long.
    fn check_coverage(&mut self) {
        let is_moving = !self.setup.members.changes.is_empty() || !self.setup.members.resizes.is_empty();
        let drawn = |loses: bool| {
            let faults = self.setup.plan.faults.iter().map(|(fault, _)| *fault).filter(move |_| !is_moving);
            faults.filter(move |fault| fault.loses_a_disk() == loses).map(Self::name_of)
        };
        let requests = match self.setup.registers.is_empty() {
            true => ["writes acknowledged", "reads answered"],
            false => ["registers written", "registers read"],
        };
        let wanted = drawn(false).chain(requests);
        let mut missing: Vec<_> = wanted.filter(|what| self.history.times(what) == 0).collect();
        if drawn(true).all(|what| self.history.times(what) == 0) {
            missing.extend(drawn(true));
        }
        for what in missing {
            self.history.violated("vacuous", self.now, format!("the run had no {what}"));
        }
    }
}

/// Adds the event counts of a report to `sum`.
pub fn add(sum: &mut std::collections::BTreeMap<&'static str, u64>, report: &Report) {
    report.happened.iter().for_each(|(what, times)| *sum.entry(what).or_default() += times);
}

impl Report {
    /// Returns the violations as text, with the command that repeats the run.
    #[must_use]
    pub fn complaint(&self) -> String {
        let lines: Vec<_> = self.violations.iter().map(|violation| format!("  {violation}")).collect();
        let kind = match self.kind {
            Kind::Fixed => "",
            Kind::Moving => " KIND=moving",
            Kind::Rushed => " KIND=rushed",
            Kind::Resizing => " KIND=resizing",
            Kind::Reaping => " KIND=reaping",
            Kind::Upgrading => " KIND=upgrading",
            Kind::Registers => " KIND=registers",
        };
        format!("seed {} (make sim SEED={}{kind}):\n{}", self.seed, self.seed, lines.join("\n"))
    }
}
