//! What a seed draws before the run: the cluster, its clients and its faults.

use std::time::Duration;

use rondo_gossip::upgrade::UpgradeOptions;
use rondo_gossip::{Founding, FoundingState, NodeInfo};
use rondo_ring::{ClusterVersion, Layout, NodeId, PartitionCount, Random, ReplicationFactor, Topology};
use rondo_storage::Key;

use crate::fault_plan::{Fault, FaultPlan, Rates};
use crate::member_plan::MemberPlan;
use crate::node::files::Files;
use crate::node::membership::info;
use crate::registers;

/// The bucket of all keys.
pub const BUCKET: &str = "fruit";
/// Partitions of the ring. There are enough that every node owns some keys but not all.
const PARTITIONS: u16 = 64;
/// Partitions of a ring whose members change. There are few, so that most of them have keys, and move soon.
const PARTITIONS_MOVING: u16 = 16;

/// Names of keys.
const NAMES: [&str; 12] =
    ["apple", "plum", "pear", "fig", "date", "lime", "kiwi", "quince", "cherry", "peach", "mango", "guava"];

fn key(name: &&str) -> Key {
    Key::new(BUCKET, name).expect("a valid key")
}

/// The setup of one run.
#[derive(Clone, Debug)]
pub struct Setup {
    /// The seed that all of this comes from.
    pub seed: u64,
    /// Number of nodes at the beginning, 3 to 9.
    pub nodes: usize,
    /// Number of partitions.
    pub partitions: u16,
    /// Number of zones, 1 to 3. Nodes are dealt to them in turn.
    pub zones: usize,
    /// N of the bucket.
    pub n: u8,
    /// The greatest N of all buckets, which is that of the table. The others have no keys here.
    pub n_max: u8,
    /// The keys. There are few, so that clients write to the same ones.
    pub keys: Vec<Key>,
    /// The registers. If there are any, the clients use only them.
    pub registers: Vec<Key>,
    /// Whether the leaders of registers have leases.
    pub leases: bool,
    /// Number of clients. Each has one request at a time.
    pub clients: usize,
    /// Mean time between an answer and the next request of a client.
    pub think: Duration,
    /// Writes per thousand requests. A tenth of the other requests are listings.
    pub writes: u64,
    /// The time at which the clients stop writing, and the data stays as it is. `None` in all drawn setups.
    pub writes_until: Option<Duration>,
    /// Deletes per thousand writes.
    pub deletes: u64,
    /// Reads and writes per thousand that use a sloppy quorum.
    pub sloppy: u64,
    /// Acknowledged writes, per thousand, that their client reads next, with the lowest R that must find them.
    pub reads_back: u64,
    /// The faults.
    pub plan: FaultPlan,
    /// The changes of the members. None in most setups.
    pub members: MemberPlan,
    /// The settings of the new release, if the nodes get one.
    pub upgrade: Option<UpgradeOptions>,
}

impl Setup {
    /// Draws a setup whose members stay the same.
    #[must_use]
    pub fn draw(seed: u64) -> Self {
        let mut random = Random::new(seed);
        let nodes = 3 + [0, 0, 0, 1, 2, 2, 3, 4, 6][random.index(9)];
        let n = match random.below(8) {
            0 if nodes >= 5 => 5,
            1 => 2,
            _ => 3,
        };
        let keys = 3 + random.index(NAMES.len() - 2);
        Self {
            seed,
            nodes,
            partitions: PARTITIONS,
            zones: 1 + random.index(3),
            n,
            n_max: n,
            keys: NAMES[..keys].iter().map(key).collect(),
            registers: Vec::new(),
            leases: false,
            clients: 3 + random.index(6),
            think: random.duration(Duration::from_millis(10), Duration::from_millis(250)),
            writes: 250 + random.below(600),
            deletes: random.below(300),
            sloppy: [0, 0, 200, 600][random.index(4)],
            writes_until: None,
            reads_back: 0,
            plan: FaultPlan::draw(&mut random, nodes),
            members: MemberPlan::default(),
            upgrade: None,
        }
    }

    /// Draws a setup whose members change. A third of these setups have only planned changes, and no faults.
    #[must_use]
    pub fn draw_moving(seed: u64) -> Self {
        let mut random = Random::new(seed ^ 0x0e1a_571c);
        let drawn = Self::draw(seed);
        let nodes = 3 + random.index(4);
        let n_max = if nodes > 5 && random.chance(200) { 5 } else { 3 };
        let n = [1, 2, n_max, n_max, n_max, n_max][random.index(6)];
        let is_calm = random.below(3) == 0;
        let plan = if is_calm { FaultPlan::default() } else { FaultPlan::draw_moving(&mut random, nodes) };
        let members = MemberPlan::draw(&mut random, &plan, nodes > usize::from(n_max) && n == n_max);
        let think = random.duration(Duration::from_millis(80), Duration::from_millis(400));
        Self { nodes, n, n_max, partitions: PARTITIONS_MOVING, think, plan, members, ..drawn }
    }

    /// Draws a setup in which the bucket gets another N every few seconds, while the members change as well. It begins
    /// with N = 3, and so does the table.
    #[must_use]
    pub fn draw_resizing(seed: u64) -> Self {
        let mut random = Random::new(seed ^ 0x04e5_12e5);
        let drawn = if seed % 4 == 3 { Self::draw_rushed(seed) } else { Self::draw_moving(seed) };
        let loses_disks = Fault::ALL.into_iter().any(|fault| fault.loses_a_disk() && drawn.plan.has(fault));
        let n_min = if loses_disks || random.chance(200) { 3 } else { 1 };
        let n_max = if n_min == 3 || random.chance(300) { 5 } else { 3 };
        let members = drawn.members.clone().with_resizes(&mut random, n_min..=n_max);
        Self { nodes: drawn.nodes.max(n_max.into()), n: 3, n_max, members, reads_back: 500, ..drawn }
    }

    /// Draws a setup in which partitions move all the time while many messages are late. A key has one or two owners, so
    /// that each of them counts.
    #[must_use]
    pub fn draw_rushed(seed: u64) -> Self {
        let mut random = Random::new(seed ^ 0x0d0d_ca11);
        let drawn = Self::draw(seed);
        let rates = Rates { slow_requests: 400, slow_max: Duration::from_millis(2_500), ..Rates::default() };
        let plan = FaultPlan { rates, ..FaultPlan::default() };
        Self {
            nodes: 4 + random.index(3),
            n: [1, 2, 2][random.index(3)],
            n_max: 3,
            partitions: PARTITIONS_MOVING,
            keys: drawn.keys.clone(),
            clients: 8,
            think: Duration::from_millis(25),
            writes: 500,
            sloppy: 0,
            reads_back: 700,
            members: MemberPlan::draw_rushed(&mut random),
            plan,
            ..drawn
        }
    }

    /// Draws a setup with few requests, of which many are deletes. So deleted objects leave the disks soon, while hints,
    /// late messages and old disks may still have what they had replaced.
    #[must_use]
    pub fn draw_reaping(seed: u64) -> Self {
        let mut random = Random::new(seed ^ 0x5ca1_ab1e);
        let drawn = Self::draw(seed);
        let rates = Rates { late: [0, 30, 100][random.index(3)], loss: random.below(10), ..Rates::default() };
        let kinds = [Fault::Crash, Fault::Pause, Fault::Partition, Fault::OldDisk, Fault::DiskLoss];
        let drawn_kinds = kinds.into_iter().filter(|_| random.chance(350)).collect::<Vec<_>>();
        let faults = drawn_kinds
            .into_iter()
            .map(|kind| (kind, random.duration(Duration::from_secs(6), Duration::from_secs(15))));
        let plan = FaultPlan { rates, faults: faults.collect(), away_max: 1 };
        Self {
            nodes: 3 + random.index(3),
            n: 3,
            n_max: 3,
            keys: NAMES.iter().map(key).collect(),
            clients: 4,
            think: random.duration(Duration::from_millis(500), Duration::from_millis(2_500)),
            writes: 350,
            deletes: 550,
            sloppy: [0, 500][random.index(2)],
            reads_back: 200,
            partitions: 8,
            plan,
            members: MemberPlan::default(),
            ..drawn
        }
    }

    /// Draws a setup whose clients use registers. In half of these setups the members change.
    #[must_use]
    pub fn draw_registers(seed: u64) -> Self {
        let drawn = if seed.is_multiple_of(2) { Self::draw(seed) } else { Self::draw_moving(seed) };
        let mut random = Random::new(seed ^ 0x10c5);
        let count = 1 + random.index(5);
        let register = |name: &&str| Key::new(registers::BUCKET, name).expect("a valid key");
        let think = random.duration(Duration::from_millis(5), Duration::from_millis(120));
        let mut plan = drawn.plan.clone();
        if !plan.is_calm() && random.chance(300) {
            // Replies that come while their request is at another step.
            (plan.rates.slow, plan.rates.slow_max) = (200, Duration::from_millis(500));
        }
        // Without a second copy, a lost disk loses acknowledged writes.
        let n = if drawn.plan.is_calm() { drawn.n } else { drawn.n.max(2) };
        let n_max = drawn.n_max.max(n);
        let registers = NAMES[..count].iter().map(register).collect();
        Self { registers, leases: random.chance(500), think, n, n_max, plan, keys: Vec::new(), ..drawn }
    }

    /// Draws a setup whose nodes get a new release while the members change.
    #[must_use]
    pub fn draw_upgrading(seed: u64) -> Self {
        let upgrade = UpgradeOptions { settle_s: (seed % 3) as u32, hold: false };
        Self { upgrade: Some(upgrade), think: Duration::from_millis(500), ..Self::draw_moving(seed) }
    }

    /// Returns whether the run has neither faults nor changes that lose a node. Then no request may fail.
    #[must_use]
    pub fn is_calm(&self) -> bool {
        self.plan.is_calm()
            && self.upgrade.is_none()
            && self.members.is_planned()
            && !(self.members.changes.is_empty() && self.members.resizes.is_empty())
    }

    /// Returns the records of the first members.
    fn infos(&self) -> Vec<NodeInfo> {
        (0..self.nodes).map(|index| info(index, Self::name(index), self.zone(index), 1)).collect()
    }

    fn founding(&self) -> Founding {
        let members = self.infos();
        let partitions = PartitionCount::new(self.partitions).expect("a power of two");
        let n = if self.members.resizes.is_empty() { self.replication_max() } else { self.replication() };
        let layout = Layout::found(members.iter().map(NodeInfo::member).collect(), partitions, n);
        // No member waits until the others have confirmed the founding.
        Founding {
            cluster: 1,
            proposer: NodeId(0),
            members,
            layout: layout.expect("distinct members"),
            version: ClusterVersion::FIRST,
        }
    }

    /// Returns the files of the first members.
    #[must_use]
    pub fn files(&self) -> Files {
        let founding = FoundingState::Formed(Box::new(self.founding()));
        Files { founding, members: self.infos(), ..Files::default() }
    }

    /// Returns the first topology of the cluster.
    #[must_use]
    pub fn topology(&self) -> Topology {
        self.founding().topology().expect("distinct members")
    }

    /// Returns the name of a node that takes no other one's place.
    #[must_use]
    pub fn name(index: usize) -> String {
        format!("n{index}")
    }

    /// Returns the keys that the clients use: ordinary ones, or registers.
    #[must_use]
    pub fn all_keys(&self) -> &[Key] {
        if self.registers.is_empty() { &self.keys } else { &self.registers }
    }

    /// Returns N of the bucket.
    #[must_use]
    pub fn replication(&self) -> ReplicationFactor {
        ReplicationFactor::new(self.n).expect("1 to 7")
    }

    /// Returns N of the table.
    #[must_use]
    pub fn replication_max(&self) -> ReplicationFactor {
        ReplicationFactor::new(self.n_max).expect("1 to 7")
    }

    /// Returns the id of the node with this index.
    #[must_use]
    pub fn id(index: usize) -> NodeId {
        NodeId(index as u128 + 1)
    }

    /// Returns the zone of the node with this index.
    #[must_use]
    pub fn zone(&self, index: usize) -> String {
        format!("z{}", index % self.zones)
    }

    /// Returns whether a key is never deleted and never expires. Once written, it must be in every listing.
    #[must_use]
    pub fn stays(&self, key: &Key) -> bool {
        self.writes_until.is_some() || self.keys.iter().position(|one| one == key).is_some_and(|place| place % 3 == 0)
    }
}
