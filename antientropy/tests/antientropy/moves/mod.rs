//! A cluster whose partitions change hands: the nodes of a [`World`], and the decisions of their voters.

#![allow(clippy::unwrap_used, reason = "this module is only used by tests")]

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rondo_antientropy::responder::{Reply, reply_installed};
use rondo_antientropy::transfer::{Action, Event, Exchange, TransferAction, Transfers};
use rondo_antientropy::{AntiEntropyRequest, AntiEntropyResponse, PairState};
use rondo_ring::topology::{Change, Role, TopologyFacts};
use rondo_ring::{
    Epoch, Liveness, NodeId, PartitionCount, PartitionId, Placement, ReplicationFactor, Topology, TopologyMember, View,
};
use rondo_storage::Key;
use rondo_storage::engine::{Durability, Engine, Keyspace, Write};

use crate::world::{World, n_of};

/// What happens to a question, and to the rows that are merged while it is answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    None,
    QuestionLost,
    AnswerLost,
    MergeFailed,
    /// The other node is starting, and refuses every question.
    Refused,
}

/// The transfers of a node.
pub(crate) struct Mover {
    pub(crate) transfers: Transfers,
    /// The exchanges that have not ended, each with the event for its next step.
    running: Vec<(Exchange, Event)>,
}

pub(crate) struct Cluster {
    pub(crate) world: World,
    /// The last decision.
    pub(crate) topology: Arc<Topology>,
    pub(crate) movers: Vec<Mover>,
    pub(crate) down: BTreeSet<usize>,
    /// The nodes that are far from all others.
    pub(crate) far: Vec<usize>,
    /// The number of values in pages that were lost on the way, or whose rows were not merged.
    pub(crate) wasted: u64,
    /// Whether removals wait in `removals`.
    pub(crate) is_removing_later: bool,
    pub(crate) removals: Vec<(usize, PartitionId)>,
    now: Duration,
}

pub(crate) fn id(at: usize) -> NodeId {
    NodeId(at as u128 + 1)
}

pub(crate) fn index(id: NodeId) -> usize {
    id.0 as usize - 1
}

pub(crate) fn member(at: usize) -> TopologyMember {
    TopologyMember { id: id(at), name: format!("n{at}"), zone: "z".into(), weight: 1, role: Role::Normal }
}

pub(crate) fn partitions(topology: &Topology) -> impl Iterator<Item = PartitionId> + use<> {
    (0..topology.current().partitions().get()).map(PartitionId)
}

impl Cluster {
    /// The first nodes are members, with N = 3. The others can join.
    pub(crate) fn new(members: usize, nodes: usize, partitions: u16) -> Self {
        let (count, n) = (PartitionCount::new(partitions).unwrap(), ReplicationFactor::new(3).unwrap());
        let topology = Arc::new(Topology::bootstrap((0..members).map(member).collect(), count, n).unwrap());
        let mover = |at| Mover {
            transfers: Transfers::new(id(at), if at < members { topology.epoch() } else { Epoch(0) }),
            running: Vec::new(),
        };
        let mut cluster = Self {
            world: World::new(nodes as u128, partitions),
            movers: (0..nodes).map(mover).collect(),
            topology,
            down: BTreeSet::new(),
            far: Vec::new(),
            wasted: 0,
            is_removing_later: false,
            removals: Vec::new(),
            now: Duration::ZERO,
        };
        (0..nodes).for_each(|at| cluster.see_topology(at));
        cluster
    }

    fn see_topology(&mut self, at: usize) {
        let liveness = |id| if self.down.contains(&index(id)) { Liveness::Down } else { Liveness::Up };
        let distances = self.far.iter().map(|far| (id(*far), Duration::from_millis(150))).collect();
        self.world.nodes[at].view = View::new(id(at), self.topology.clone(), liveness).with_distances(distances);
    }

    pub(crate) fn installed(&self, at: usize) -> Epoch {
        self.world.nodes[at].view.topology().epoch()
    }

    /// The voters decide. Returns whether there was anything to decide.
    pub(crate) fn decide(&mut self, changes: &[Change]) -> bool {
        let copied = |(mover, node): (&Mover, &crate::world::Node)| mover.transfers.copied(&node.store);
        let facts = TopologyFacts {
            changes: changes.to_vec(),
            down: self.down.iter().map(|at| id(*at)).collect(),
            installed: (0..self.movers.len()).map(|at| (id(at), self.installed(at))).collect(),
            complete: self.movers.iter().zip(&self.world.nodes).flat_map(copied).collect(),
            ..TopologyFacts::default()
        };
        let next = self.topology.advance(&facts);
        next.inspect(|next| self.topology = Arc::new(next.clone())).is_some()
    }

    /// A node removes what it must, and installs the last decision.
    pub(crate) fn install(&mut self, at: usize) {
        while !self.movers[at].transfers.may_install(&self.topology, self.world.n_max) {
            match self.movers[at].transfers.next(self.now).expect("something prevents the installation") {
                TransferAction::Remove(partition) => self.remove(at, partition),
                step => self.begin(at, step),
            }
        }
        self.see_topology(at);
    }

    fn begin(&mut self, at: usize, step: TransferAction) {
        match step {
            TransferAction::Remove(partition) if self.is_removing_later => self.removals.push((at, partition)),
            TransferAction::Remove(partition) => self.remove(at, partition),
            TransferAction::Shed(..) => panic!("no node knows of a bucket with a smaller N"),
            TransferAction::Distrust(_) => panic!("a cluster without regions needs all sources"),
            TransferAction::Run(exchange) => self.movers[at].running.push((*exchange, Event::Continue)),
        }
    }

    /// Removes the rows of a partition. The node goes on as another storage instance.
    pub(crate) fn remove(&mut self, at: usize, partition: PartitionId) {
        let rows = self.rows_of(at, partition);
        let removed = |(key, _)| Write { keyspace: Keyspace::Objects, key, value: None };
        let engine = self.world.nodes[at].engine.clone();
        let batch = rows.into_iter().map(removed).collect();
        engine.submit(engine.generation(), batch, Durability::Fsync, Box::new(|removed| removed.unwrap())).unwrap();
        self.world.restart(at);
        self.world.build_trees(at);
        self.movers[at].transfers.on_removed(partition);
    }

    pub(crate) fn rows_of(&self, at: usize, partition: PartitionId) -> Vec<(Bytes, Bytes)> {
        let tokens = self.topology.current().partitions().tokens(partition);
        self.world.nodes[at].store.scan_tokens(tokens, None, usize::MAX, usize::MAX).unwrap().rows
    }

    /// The process ends and starts again. The node keeps its rows and its installed topology.
    pub(crate) fn restart(&mut self, at: usize) {
        self.world.restart(at);
        self.world.build_trees(at);
        self.movers[at] = Mover { transfers: Transfers::new(id(at), self.installed(at)), running: Vec::new() };
    }

    pub(crate) fn update(&mut self, at: usize) {
        let node = &self.world.nodes[at];
        self.movers[at].transfers.update(&node.store, &node.view, self.world.n_max);
    }

    /// Carries out what is due on a node, until everything has ended or waits.
    pub(crate) fn work(&mut self, at: usize, meanwhile: &mut impl FnMut(&mut Self, &AntiEntropyRequest) -> Fault) {
        while self.work_once(at, meanwhile) {}
    }

    /// Makes one step with each running exchange. Returns false if all of them wait.
    pub(crate) fn work_once(
        &mut self,
        at: usize,
        meanwhile: &mut impl FnMut(&mut Self, &AntiEntropyRequest) -> Fault,
    ) -> bool {
        self.update(at);
        while let Some(step) = self.movers[at].transfers.next(self.now) {
            self.begin(at, step);
        }
        let mut has_moved = false;
        for (mut exchange, event) in std::mem::take(&mut self.movers[at].running) {
            let to = index(exchange.peer());
            let action = exchange.step(event, &self.world.pair(at, to));
            self.movers[at].transfers.on_step(&mut exchange, self.now);
            has_moved |= !matches!(action, Action::Wait(_));
            let event = match action {
                Action::Move { request, rows } => self.move_rows(at, to, request, rows, meanwhile),
                Action::Sync => Event::Synced(true),
                Action::Wait(_) => Event::Continue,
                Action::Finish => continue,
            };
            self.movers[at].running.push((exchange, event));
        }
        has_moved
    }

    fn move_rows(
        &mut self,
        at: usize,
        to: usize,
        request: Option<AntiEntropyRequest>,
        rows: Vec<(Bytes, Bytes)>,
        meanwhile: &mut impl FnMut(&mut Self, &AntiEntropyRequest) -> Fault,
    ) -> Event {
        let fault = request.as_ref().map_or(Fault::None, |request| meanwhile(self, request));
        if fault == Fault::Refused {
            return Event::Moved {
                answer: Some(AntiEntropyResponse::Refused),
                merged: self.world.copy_all(at, &rows).is_some(),
            };
        }
        let before = self.world.values;
        let answer = request.filter(|_| fault != Fault::QuestionLost).and_then(|request| self.ask(at, to, &request));
        let answer = answer.filter(|_| fault != Fault::AnswerLost);
        if matches!(fault, Fault::AnswerLost | Fault::MergeFailed) {
            self.wasted += self.world.values - before;
        }
        Event::Moved { answer, merged: fault != Fault::MergeFailed && self.world.copy_all(at, &rows).is_some() }
    }

    fn ask(&mut self, from: usize, to: usize, request: &AntiEntropyRequest) -> Option<AntiEntropyResponse> {
        if self.down.contains(&to) {
            return None;
        }
        let request = AntiEntropyRequest::decode(&request.encode())?;
        if let AntiEntropyRequest::Keep(rows) = &request {
            self.world.values += rows.len() as u64;
        }
        let answer = match reply_installed(&self.world.pair(to, from), self.installed(to), request) {
            Reply::Answer(answer) => answer,
            Reply::Merge(rows) => {
                self.world.merge_all(to, rows).map_or(AntiEntropyResponse::Refused, |_| AntiEntropyResponse::Merged)
            }
            Reply::Standing(_) | Reply::CompleteRound(..) | Reply::JoinStable(..) | Reply::StartExchange => {
                panic!("a transfer does not ask for it")
            }
        };
        if let AntiEntropyResponse::Rows(page) = &answer {
            self.world.values += page.rows.len() as u64;
        }
        AntiEntropyResponse::decode(&answer.encode())
    }

    /// All nodes that are up do what is due, and the voters decide, until nothing is left to do.
    pub(crate) fn settle(&mut self, mut meanwhile: impl FnMut(&mut Self, &AntiEntropyRequest) -> Fault) {
        for _ in 0..1_000 {
            self.now += Duration::from_secs(10);
            let up: Vec<usize> = (0..self.movers.len()).filter(|at| !self.down.contains(at)).collect();
            up.iter().for_each(|&at| self.install(at));
            up.iter().for_each(|&at| self.work(at, &mut meanwhile));
            let progress = up.iter().map(|&at| self.movers[at].transfers.progress(self.now));
            let is_idle =
                progress.into_iter().all(|p| p.receiving.is_empty() && p.leaving.is_empty() && p.waiting == 0);
            if !self.decide(&[]) && is_idle {
                return;
            }
        }
        panic!("the moves never ended");
    }

    /// The nodes that are up compare their data until they agree.
    pub(crate) fn agree(&mut self) {
        let up: Vec<usize> = (0..self.movers.len()).filter(|at| !self.down.contains(at)).collect();
        let pairs: Vec<(usize, usize)> =
            up.iter().flat_map(|&from| up.iter().map(move |&to| (from, to))).filter(|(from, to)| from < to).collect();
        let agree = |world: &mut World, &(from, to): &(usize, usize)| {
            world.round(from, to, PairState::default()).pair_state.in_sync
        };
        for _ in 0..100 {
            if pairs.iter().filter(|pair| !agree(&mut self.world, pair)).count() == 0 {
                return;
            }
        }
        panic!("the nodes never agreed");
    }

    /// Writes a key as the last decision demands it, on all nodes that accept it except `missed`. Returns whether two
    /// nodes of each set of replicas have acknowledged it.
    pub(crate) fn put(&self, key: &Key, value: Option<&[u8]>, missed: Option<usize>) -> bool {
        let (planned, n) = (self.topology.epoch(), n_of(key.bucket()));
        let partition = self.topology.current().partition_of(key.token());
        let placement = self.topology.placement(partition, n);
        let accepts = |at: &usize| {
            let placement: Placement<'_> = self.world.nodes[*at].view.placement(key.token(), n);
            placement.accepts_write(id(*at), planned) && !self.down.contains(at) && Some(*at) != missed
        };
        let others = placement.other_set().into_iter().flatten().filter(|id| !placement.read_set().contains(id));
        let takers: Vec<usize> =
            placement.read_set().iter().chain(others).map(|id| index(*id)).filter(accepts).collect();
        self.world.put(&takers, key, value);
        let has_two = |set: &[NodeId]| set.iter().filter(|replica| takers.contains(&index(**replica))).count() >= 2;
        has_two(placement.read_set()) && placement.other_set().is_none_or(has_two)
    }

    /// The rows that a node should have, if every write had reached all replicas.
    pub(crate) fn owned(&self, at: usize) -> Vec<(Bytes, Bytes)> {
        let mut all = self.world.rows_of_all_writes();
        all.retain(|(row, _)| self.replicas(row).contains(&at));
        all
    }

    /// The replicas of a row, by the N of its bucket.
    pub(crate) fn replicas(&self, row: &Bytes) -> Vec<usize> {
        let key = Key::from_row(row.clone()).unwrap();
        let partition = self.topology.current().partition_of(key.token());
        let placement = self.topology.placement(partition, n_of(key.bucket()));
        placement.read_set().iter().map(|id| index(*id)).collect()
    }

    /// The number of rows on all nodes that are up.
    pub(crate) fn row_keys(&self) -> BTreeSet<(usize, Bytes)> {
        let up = (0..self.movers.len()).filter(|at| !self.down.contains(at));
        up.flat_map(|at| self.world.rows(at).into_iter().map(move |(row, _)| (at, row))).collect()
    }
}
