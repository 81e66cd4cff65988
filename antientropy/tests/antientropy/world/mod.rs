//! A few nodes with stores in memory, and a network between them in which a test can cause faults.

#![allow(clippy::unwrap_used, reason = "this module is only used by tests")]
#![allow(dead_code, reason = "each test file uses only some of the helpers")]

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rondo_antientropy::refill::NextStep;
use rondo_antientropy::responder::{Reply, reply};
use rondo_antientropy::round::{Action, Event};
use rondo_antientropy::{
    AntiEntropyOptions, AntiEntropyRequest, AntiEntropyResponse, PairState, Refill, RepairRound, ReplicaPair,
    RoundOutcome,
};
use rondo_ring::{Epoch, Layout, Liveness, Member, NodeId, PartitionCount, PartitionId, ReplicationFactor, View};
use rondo_storage::Key;
use rondo_storage::engine::memory::CrashLoss;
use rondo_storage::engine::{Durability, MemoryEngine};
use rondo_storage::store::{BlindPut, Change, IoMode, MergeOutcome, StartHistory, Store, WallClock};
use rondo_storage::versions::{ActorId, Conflict, Metadata};

struct Clock;

impl WallClock for Clock {
    fn now_us(&self) -> u64 {
        1_750_000_000_000_000
    }
}

pub(crate) struct Node {
    pub(crate) engine: Arc<MemoryEngine>,
    pub(crate) store: Store,
    pub(crate) view: View,
}

pub(crate) struct World {
    pub(crate) nodes: Vec<Node>,
    partitions: PartitionCount,
    instances: u64,
    /// A store that receives every write.
    witness: Store,
    /// The largest N of any bucket.
    pub(crate) n_max: ReplicationFactor,
    /// Total size of all questions and answers, in bytes.
    pub(crate) wire_bytes: u64,
    /// Total number of values that were sent.
    pub(crate) values: u64,
}

/// The N of a bucket in these tests: 1 for `n1`, 2 for `n2` and so on, 3 for all others.
pub(crate) fn n_of(bucket: &str) -> ReplicationFactor {
    let n = bucket.strip_prefix('n').and_then(|n| n.parse().ok()).unwrap_or(3);
    ReplicationFactor::new(n).unwrap()
}

impl World {
    pub(crate) fn new(nodes: u128, partitions: u16) -> Self {
        let partitions = PartitionCount::new(partitions).unwrap();
        let member = |id| Member { id: NodeId(id), zone: "z".into(), weight: 1 };
        let members: Vec<Member> = (1..=nodes).map(member).collect();
        let layout = Arc::new(Layout::bootstrap(members, partitions, ReplicationFactor::new(3).unwrap()).unwrap());
        let witness = Store::over(Arc::new(MemoryEngine::new()), Arc::new(Clock), ActorId(u64::MAX), partitions);
        let mut world = Self {
            nodes: Vec::new(),
            partitions,
            instances: 0,
            witness,
            n_max: ReplicationFactor::new(3).unwrap(),
            wire_bytes: 0,
            values: 0,
        };
        for id in 1..=nodes {
            let (engine, view) =
                (Arc::new(MemoryEngine::new()), View::of_layout(NodeId(id), layout.clone(), |_| Liveness::Up));
            let store = world.open(&engine);
            world.nodes.push(Node { engine, store, view });
        }
        world
    }

    fn open(&mut self, engine: &Arc<MemoryEngine>) -> Store {
        self.instances += 1;
        Store::over(engine.clone(), Arc::new(Clock), ActorId(self.instances), self.partitions)
    }

    /// Restarts the process. The engine keeps what it had published. The trees must be rebuilt by a scan.
    pub(crate) fn restart(&mut self, at: usize) {
        let engine = self.nodes[at].engine.clone();
        self.nodes[at].store = self.open(&engine);
    }

    /// Replaces the disk by an empty one.
    pub(crate) fn wipe(&mut self, at: usize) {
        let engine = Arc::new(MemoryEngine::new());
        self.nodes[at].store = self.open(&engine);
        self.nodes[at].engine = engine;
    }

    /// Returns a copy of the disk for [`restore`](Self::restore), and restarts the node.
    pub(crate) fn snapshot(&mut self, at: usize) -> Arc<MemoryEngine> {
        let [copy, next] = [(); 2].map(|()| Arc::new(self.nodes[at].engine.crash(CrashLoss::Process)));
        self.nodes[at].engine = next;
        self.restart(at);
        self.build_trees(at);
        copy
    }

    /// Replaces the disk by another one, which is known to lack writes.
    pub(crate) fn restore(&mut self, at: usize, engine: Arc<MemoryEngine>) {
        self.instances += 1;
        let mut starts = StartHistory::default();
        starts.record_start(ActorId(self.instances));
        let all: Vec<_> = (0..self.partitions.get()).map(PartitionId).collect();
        self.nodes[at].store = Store::over_distrusting(engine.clone(), Arc::new(Clock), starts, self.partitions, &all);
        self.nodes[at].engine = engine;
    }

    /// Refills a node until it trusts all its partitions. `meanwhile` runs before each question, and returns whether
    /// the question is answered.
    pub(crate) fn refill(&mut self, at: usize, mut meanwhile: impl FnMut(&mut Self, &AntiEntropyRequest) -> bool) {
        let mut refill = Refill::new(&self.nodes[at].store, &self.nodes[at].view, self.n_max);
        let mut now = Duration::ZERO;
        for _ in 0..100_000 {
            match refill.next(now) {
                NextStep::Round(source, partitions) => {
                    let to = source.0 as usize - 1;
                    let round = RepairRound::refill(&self.pair(at, to), partitions.clone());
                    let outcome = self.run(round, at, to, &mut meanwhile);
                    refill.on_round_ended(source, &partitions, outcome.succeeded.then_some(outcome.sync_status), now);
                }
                NextStep::Trust(partitions, others) => {
                    self.nodes[at].store.recovery().trust(&partitions, others).unwrap()
                }
                NextStep::TrustPartly(partitions, n) => self.nodes[at].store.recovery().trust_partly(&partitions, n),
                NextStep::Wait(until) => now = until,
                NextStep::Finished => return,
            }
        }
        panic!("the refill never ended");
    }

    pub(crate) fn build_trees(&self, at: usize) {
        while self.nodes[at].store.recovery().rebuild() != rondo_storage::store::Rebuild::Finished {}
    }

    /// Coordinates a write on one node. Returns the envelope that the node would send to the other replicas.
    pub(crate) fn write(&self, at: usize, key: &Key, value: Option<&[u8]>) -> Bytes {
        let change = Change {
            context: None,
            blind: BlindPut::Overwrite,
            conflict: Conflict::Siblings,
            condition: None,
            value: value.map(Bytes::copy_from_slice),
            metadata: Metadata::default(),
            ttl: None,
            siblings_max: 100,
            edit: None,
            attempt: Default::default(),
            findings: Default::default(),
            further_versions: None,
            durability: Durability::Fsync,
        };
        let object = self.nodes[at]
            .store
            .update(key, &change, &[], Epoch::ANY, IoMode::Blocking, || Some(Box::new(|_| {})))
            .unwrap()
            .object;
        self.witness
            .merge(key, &object, Durability::Fsync, Epoch::ANY, IoMode::Blocking, |_| Some(Box::new(|_| {})))
            .unwrap();
        object
    }

    /// Makes a write that reaches the given replicas. The first of them coordinates it.
    pub(crate) fn put(&self, replicas: &[usize], key: &Key, value: Option<&[u8]>) {
        let object = self.write(replicas[0], key, value);
        for &at in &replicas[1..] {
            self.merge(at, key.row().clone(), &object);
        }
    }

    fn merge(&self, at: usize, row: Bytes, object: &Bytes) -> Option<bool> {
        let key = Key::from_row(row).ok()?;
        let merged = self.nodes[at]
            .store
            .merge(&key, object, Durability::Fsync, Epoch::ANY, IoMode::Blocking, |_| Some(Box::new(|_| {})))
            .ok()?;
        Some(merged == MergeOutcome::Queued)
    }

    /// Like [`merge_all`](Self::merge_all), for rows from the source of a copy.
    pub(crate) fn copy_all(&self, at: usize, rows: &[(Bytes, Bytes)]) -> Option<u64> {
        let copy = |(row, object): &(Bytes, Bytes)| {
            let key = Key::from_row(row.clone()).unwrap();
            let copied = self.nodes[at].store.merge_copy(&key, object, Durability::Fsync, Box::new(|_| {}));
            Some(u64::from(copied.ok()? == MergeOutcome::Queued))
        };
        rows.iter().map(copy).sum()
    }

    pub(crate) fn merge_all(&self, at: usize, rows: Vec<(Bytes, Bytes)>) -> Option<u64> {
        let mut changed = 0;
        for (row, object) in rows {
            changed += u64::from(self.merge(at, row, &object)?);
        }
        Some(changed)
    }

    pub(crate) fn pair(&self, at: usize, peer: usize) -> ReplicaPair<'_> {
        let Node { store, view, .. } = &self.nodes[at];
        ReplicaPair {
            store,
            view,
            peer: NodeId(peer as u128 + 1),
            n: &|bucket| n_of(bucket).into(),
            n_max: self.n_max,
            replication: 1,
        }
    }

    /// Makes a whole round without faults.
    pub(crate) fn round(&mut self, from: usize, to: usize, pair_state: PairState) -> RoundOutcome {
        self.spoiled_round(from, to, pair_state, |_, _| true)
    }

    /// Makes a round. `meanwhile` runs before each question, and returns whether the question is answered.
    pub(crate) fn spoiled_round(
        &mut self,
        from: usize,
        to: usize,
        pair_state: PairState,
        mut meanwhile: impl FnMut(&mut Self, &AntiEntropyRequest) -> bool,
    ) -> RoundOutcome {
        let round = RepairRound::new(&self.pair(from, to), pair_state, &AntiEntropyOptions::default());
        self.run(round, from, to, &mut meanwhile)
    }

    pub(crate) fn run(
        &mut self,
        mut round: RepairRound,
        from: usize,
        to: usize,
        meanwhile: &mut impl FnMut(&mut Self, &AntiEntropyRequest) -> bool,
    ) -> RoundOutcome {
        let mut event = Event::Begin;
        for _ in 0..1_000_000 {
            event = match round.step(event, &self.pair(from, to)) {
                Action::Ask(request) => {
                    if meanwhile(self, &request) {
                        self.ask(from, to, &request).map_or(Event::Failed, Event::Answered)
                    } else {
                        Event::Failed
                    }
                }
                Action::Wait(pause) => {
                    assert!(pause > Duration::ZERO);
                    Event::Waited
                }
                Action::Merge(rows) => self.merge_all(from, rows).map_or(Event::Failed, Event::Merged),
                Action::Copy(rows) => Event::Merged(self.copy_all(from, &rows).unwrap()),
                Action::Finish(outcome) => return outcome,
            };
        }
        panic!("the round never ended");
    }

    /// Sends a question and returns the answer, both in their encoded form.
    fn ask(&mut self, from: usize, to: usize, request: &AntiEntropyRequest) -> Option<AntiEntropyResponse> {
        let sent = request.encode();
        let request = AntiEntropyRequest::decode(&sent)?;
        if let AntiEntropyRequest::Merge(rows) = &request {
            self.values += rows.len() as u64;
        }
        let answer = match reply(&self.pair(to, from), request) {
            Reply::Answer(answer) => answer,
            Reply::Merge(rows) => match self.merge_all(to, rows) {
                Some(_) => AntiEntropyResponse::Merged,
                None => AntiEntropyResponse::Refused,
            },
            Reply::StartExchange => AntiEntropyResponse::Starting,
            Reply::Standing(_) | Reply::CompleteRound(..) | Reply::JoinStable(..) => AntiEntropyResponse::Refused,
        };
        if let AntiEntropyResponse::Values { rows, .. } = &answer {
            self.values += rows.len() as u64;
        }
        let received = answer.encode();
        self.wire_bytes += (sent.len() + received.len()) as u64;
        AntiEntropyResponse::decode(&received)
    }

    /// Makes rounds between all pairs until no pair differs. Returns how often all pairs were compared.
    pub(crate) fn settle(&mut self) -> usize {
        for rounds in 1..100 {
            let mut agreed = true;
            for from in 0..self.nodes.len() {
                for to in from + 1..self.nodes.len() {
                    agreed &= self.round(from, to, PairState::default()).pair_state.in_sync;
                }
            }
            if agreed {
                return rounds;
            }
        }
        panic!("the nodes never agreed");
    }

    /// All rows of a node, in order.
    pub(crate) fn rows(&self, at: usize) -> Vec<(Bytes, Bytes)> {
        self.rows_in(&self.nodes[at].store)
    }

    /// All rows of a node that had received every write.
    pub(crate) fn rows_of_all_writes(&self) -> Vec<(Bytes, Bytes)> {
        self.rows_in(&self.witness)
    }

    fn rows_in(&self, store: &Store) -> Vec<(Bytes, Bytes)> {
        let partitions = (0..self.partitions.get()).map(PartitionId);
        let page = |p| store.scan_tokens(self.partitions.tokens(p), None, usize::MAX, usize::MAX).unwrap().rows;
        partitions.flat_map(page).collect()
    }
}

pub(crate) fn key(number: u64) -> Key {
    Key::new("fruit", &format!("key-{number}")).unwrap()
}
