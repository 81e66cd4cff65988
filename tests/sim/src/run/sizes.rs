//! Measures what a cluster of many nodes sends while it is idle, lists, watches and grows, and what it reaps.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use rondo_config::Settings;
use rondo_coordinator::{ConsistencyLevel, ListRequest, QuorumKind};
use rondo_storage::engine::memory::CrashLoss;
use rondo_storage::store::{Selection, Store, WallClock};
use rondo_storage::versions::Conflict;

use super::{Report, SETTLING, run_with};
use crate::plan::faults::FaultPlan;
use crate::plan::setup::{BucketPlan, Setup};
use crate::world::World;
use crate::world::network::Traffic;

const BUCKET: &str = "fruit";
const KEYS: usize = 1_000;
/// The other nodes join them.
const INITIAL_MEMBERS: usize = 10;
/// Time for which a steady state is measured.
const WINDOW: Duration = Duration::from_secs(10);
const REAP_INTERVAL: Duration = Duration::from_secs(10);
const MOVES_WITHIN: Duration = Duration::from_secs(1_200);

/// Runs a cluster of this size, with N=3. Passes the name and the value of each figure to `show`.
#[must_use]
pub fn measure(nodes: usize, partitions: Option<u16>, show: impl Fn(&str, f64)) -> Report {
    let defaults = Settings::default();
    let setup = Setup {
        kind: "sizes",
        nodes: nodes.min(INITIAL_MEMBERS),
        partitions: partitions.unwrap_or(defaults.partitions.get()),
        zones: 1,
        n: 3,
        reap_interval: REAP_INTERVAL,
        compare_interval: Duration::from_millis(defaults.anti_entropy.interval_ms.into()),
        buckets: vec![BucketPlan::new(BUCKET, 3, KEYS)],
        clients: 8,
        think: Duration::from_millis(50),
        writes: 1_000,
        deletes: 1_000,
        sloppy: 0,
        plan: FaultPlan::default(),
        heals_at: Duration::ZERO,
        ..crate::kinds::fixed(0)
    };
    run_with(setup, async |world| {
        world.bootstrap().await;
        show("seconds to grow from the founders", world.grow_to(nodes).await);
        show("partitions of the fullest node, of the mean", world.imbalance());
        world.run_until(SETTLING, World::clients_are_stopped).await;
        world.everything_is_written();
        assert!(world.run_until(SETTLING, World::is_answered).await, "the keys are not written");
        world.run_for(WINDOW).await;

        let (idle, per_second) = (world.traffic_during(WINDOW).await, WINDOW.as_secs_f64());
        show("idle: messages of a node in a second", idle.messages as f64 / per_second / nodes as f64);
        show("idle: their bytes", idle.bytes as f64 / per_second / nodes as f64);
        show("a listing of 1,000 keys: messages", world.list_all().await as f64);

        let before = world.traffic;
        let seconds = world.grow_to(nodes + 1).await;
        let (all, rest) = (world.traffic.since(before), seconds / per_second);
        show("a join: seconds", seconds);
        show("a join: MB above the idle ones", (all.bytes as f64 - rest * idle.bytes as f64) / 1e6);

        world.run_for(WINDOW).await;
        let idle = world.traffic_during(WINDOW).await;
        world.wake_clients();
        world.watch(BUCKET);
        let watched = world.traffic_during(WINDOW).await;
        show("a quiet watch: messages in a second", (watched.messages as f64 - idle.messages as f64) / per_second);

        world.crash(nodes, CrashLoss::Process);
        let deleted = world.delete_many().await;
        world.run_for(3 * REAP_INTERVAL).await;
        show("tombstones left while a member is away", world.tombstones() as f64 / deleted as f64);
        world.start(nodes);
        world.run_for(4 * REAP_INTERVAL).await;
        show("tombstones left once it is back", world.tombstones() as f64 / deleted as f64);
    })
}

impl World {
    /// Starts the missing nodes at once. Returns the seconds until everything has moved.
    async fn grow_to(&mut self, nodes: usize) -> f64 {
        let began = self.now;
        while self.nodes.len() < nodes {
            let new = self.add_node();
            self.start(new);
        }
        let is_grown = |world: &Self| world.topology().current().members().len() == nodes && world.is_at_rest();
        assert!(self.run_until(MOVES_WITHIN, is_grown).await, "the cluster does not grow to {nodes} nodes");
        (self.now - began).as_secs_f64()
    }

    fn imbalance(&self) -> f64 {
        let layout = self.topology().current();
        let owned: Vec<_> = layout.members().iter().map(|member| layout.owned_partitions(member.id)).collect();
        (owned.iter().max().unwrap_or(&0) * owned.len()) as f64 / owned.iter().sum::<usize>() as f64
    }

    async fn traffic_during(&mut self, time: Duration) -> Traffic {
        let before = self.traffic;
        self.run_for(time).await;
        self.traffic.since(before)
    }

    /// Lists all keys with a quorum. Returns the messages with operations that this took.
    async fn list_all(&mut self) -> u64 {
        let (n, deadline) = self.n_and_deadline(0, &self.setup.buckets[0].keys[0], SETTLING);
        let request = ListRequest {
            bucket: BUCKET.into(),
            selection: Selection::default(),
            only_siblings: false,
            progress: None,
            after: None,
            limit: KEYS as _,
            n,
            r: ConsistencyLevel::Quorum,
            quorum: QuorumKind::Strict,
            conflict: Conflict::Siblings,
            now_us: self.nodes[0].wall.now_us(),
            deadline,
        };
        let (before, is_listed) = (self.traffic, Arc::new(AtomicBool::new(false)));
        let listed = is_listed.clone();
        self.ask(
            0,
            |service| async move { service.list(request, None).await },
            move |_, answer| listed.store(answer.is_ok_and(|page| page.items.len() == KEYS), Ordering::Relaxed),
        );
        assert!(self.run_until(SETTLING, |_| is_listed.load(Ordering::Relaxed)).await, "the listing lacks keys");
        self.traffic.since(before).with_operations
    }

    /// Clients work until shortly after the end of the faults, so this moves that end to the present.
    fn wake_clients(&mut self) {
        self.setup.heals_at = self.now;
    }

    /// Lets the clients delete keys for a while. Returns the number of tombstones.
    async fn delete_many(&mut self) -> usize {
        self.wake_clients();
        (0..self.setup.clients).for_each(|client| self.next_turn(client));
        self.run_until(SETTLING, |world| world.clients_are_stopped() && world.is_answered()).await;
        self.tombstones()
    }

    fn tombstones(&self) -> usize {
        let rows = self.setup.keys().into_iter().flat_map(|key| self.held(&key));
        rows.filter(|(_, stored)| Store::decode(stored).is_some_and(|object| !object.has_value())).count()
    }
}
