//! A drained node copies to other nodes what only it may have, so that its disk can be replaced
//! (docs/decisions/0101-stopping-safely.md).
//!
//! One pass is enough, however many writes go on. From the start of the drain, the node acknowledges no write without
//! a second copy (C30), and takes no further hints.

use std::collections::BTreeSet;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rondo_antientropy::handoff::{PAGE_BYTES_MAX, PAGE_ROWS_MAX};
use rondo_antientropy::round::PARTITIONS_MAX;
use rondo_api::backup::decode;
use rondo_api::reports::{NodeReport, Question};
use rondo_host::spawn_blocking;
use rondo_ring::{Liveness, NodeId, PartitionId, Replication, View};
use rondo_simulation::mutant;
use rondo_storage::store::{Hint, Store};
use rondo_storage::versions::Object;
use tokio::time::sleep;

use crate::background::anti_entropy::AntiEntropy;
use crate::base::drain::{DrainNumber, DrainState, Handover};
use crate::base::workers::Worker;
use crate::catalogue::buckets::Buckets;
use crate::control::messages::OverviewMessage;
use crate::time::Clock;

/// The pause before a step is tried again.
const RETRY_AFTER: Duration = Duration::from_millis(250);

/// The keys of one partition, in the buckets with one N. They all have the same replicas.
type KeyRange = (PartitionId, Replication);

/// Carries out a handover whenever this node is drained, for as long as the process lives.
pub(crate) async fn run(drain: Arc<DrainState>, anti_entropy: Arc<AntiEntropy>, clock: Clock, worker: Worker) {
    loop {
        let number = drain.until_drained().await;
        let job = Job { drain: &drain, number, anti_entropy: &anti_entropy };

        let handing_over = async {
            worker.work(job.hand_over()).await;
            pending().await
        };

        tokio::select! {
            biased;
            () = drain.until_ended(number, clock) => {}
            () = handing_over => {}
        }
    }
}

/// Whether a hint may be the only copy of its write. Otherwise this node has the write as a replica too, and hands it over
/// with its partition. Waits for the disk.
pub(super) fn may_be_only_copy(store: &Store, view: &View, buckets: &Buckets, hint: &Hint) -> bool {
    let n = view.replication(hint.key.bucket(), buckets.first_n(hint.key.bucket()));
    if !view.replicas(hint.key.token(), n).contains(&view.this()) {
        return true;
    }

    let Ok(Some(row)) = store.row(hint.key.row()) else { return true };
    match (Object::decode(&row), Object::decode(&hint.object)) {
        (Ok(row), Ok(hint)) => !row.dominates(&hint),
        _ => true,
    }
}

/// The handover of one drain.
struct Job<'a> {
    drain: &'a DrainState,
    number: DrainNumber,
    anti_entropy: &'a Arc<AntiEntropy>,
}

/// What a page of hints shows.
enum HintsSeen {
    /// One of them may be the only copy of a write, or they cannot be read.
    Needed,
    /// None of them is needed, and more follow after this row.
    Spare(Bytes),
    /// None of them is needed, and no more follow.
    End,
}

impl Job<'_> {
    async fn hand_over(&self) {
        // Hints and late writes can go into this node's own partitions, so the partitions come last.
        self.await_hints().await;
        self.await_late_writes().await;

        if !mutant("stops with the only copies") {
            self.copy_partitions().await;
        }

        self.report(Handover::Done);
    }

    fn report(&self, handover: Handover) {
        self.drain.report(self.number, handover);
    }

    /// Waits until handoff has delivered the hints that may be the only copies of their writes.
    async fn await_hints(&self) {
        let targets = loop {
            if let Some(targets) = self.anti_entropy.store().hints().targets() {
                break targets;
            }
            sleep(RETRY_AFTER).await;
        };

        for target in targets {
            self.report(Handover::Hints { target: target.0 });

            let mut after = None;
            loop {
                match self.read_hints(target, after.clone()).await {
                    HintsSeen::Needed => sleep(RETRY_AFTER).await,
                    HintsSeen::Spare(last) => after = Some(last),
                    HintsSeen::End => break,
                }
            }
        }
    }

    async fn read_hints(&self, target: NodeId, after: Option<Bytes>) -> HintsSeen {
        let anti_entropy = self.anti_entropy.clone();

        let reading = spawn_blocking(move || {
            let store = anti_entropy.store();
            let page = store.hints().page(target, after.as_deref(), PAGE_ROWS_MAX, PAGE_BYTES_MAX);
            let (Ok(page), Some(view)) = (page, anti_entropy.view()) else { return HintsSeen::Needed };

            if page.hints.iter().any(|hint| may_be_only_copy(store, &view, &anti_entropy.buckets, hint)) {
                return HintsSeen::Needed;
            }

            match page.last {
                Some(last) if !page.complete => HintsSeen::Spare(last),
                _ => HintsSeen::End,
            }
        });

        reading.await.unwrap_or(HintsSeen::Needed)
    }

    /// Waits until `late_writes.rs` has moved them to their bucket.
    async fn await_late_writes(&self) {
        loop {
            let store = self.anti_entropy.store().clone();
            let first = spawn_blocking(move || store.buckets().late_writes(None, 1)).await;
            if matches!(first, Ok(Ok(writes)) if writes.is_empty()) {
                return;
            }

            self.report(Handover::LateWrites);
            sleep(RETRY_AFTER).await;
        }
    }

    /// Returns once each key range has another replica with everything that this node has of it.
    async fn copy_partitions(&self) {
        let mut copied = BTreeSet::new();
        let mut has_failed = false;

        loop {
            // The ranges are found anew for each attempt, because partitions can move meanwhile.
            if let Some(view) = self.anti_entropy.view() {
                let mut left = self.shared_ranges(&view);
                left.retain(|range| !copied.contains(range));

                if !has_failed {
                    self.report(Handover::Partitions { left: partitions_in(&left) });
                }

                for peer in peers_by_distance(&view) {
                    self.copy_to(&view, peer, &mut left, &mut copied).await;
                }

                if left.is_empty() {
                    return;
                }

                has_failed = true;
                self.report(Handover::Refused { left: partitions_in(&left) });
            }

            sleep(RETRY_AFTER).await;
        }
    }

    /// The key ranges of which this node is a replica, but not the only one.
    fn shared_ranges(&self, view: &View) -> BTreeSet<KeyRange> {
        let factors = BTreeSet::from_iter(self.anti_entropy.buckets.by_quorums(view).keys().map(|quorums| quorums.n));
        let mut ranges = BTreeSet::new();

        for partition in view.partitions().all() {
            for &n in &factors {
                let replicas = view.placement_of(partition, n).read_set();
                if replicas.len() > 1 && replicas.contains(&view.this()) {
                    ranges.insert((partition, n));
                }
            }
        }

        ranges
    }

    /// Copies those of the ranges that a peer stores too, until that fails. Moves each from `left` to `copied`.
    async fn copy_to(
        &self,
        view: &Arc<View>,
        peer: NodeId,
        left: &mut BTreeSet<KeyRange>,
        copied: &mut BTreeSet<KeyRange>,
    ) {
        let is_shared = |&(partition, n): &KeyRange| view.placement_of(partition, n).read_set().contains(&peer);
        let shared = Vec::from_iter(left.iter().copied().filter(is_shared));
        let by_partition = Vec::from_iter(shared.chunk_by(|a, b| a.0 == b.0));

        for chunk in by_partition.chunks(PARTITIONS_MAX) {
            let partitions = chunk.iter().map(|ranges| ranges[0].0).collect();
            if !self.anti_entropy.push(view, peer, partitions).await || !self.stays(peer).await {
                return;
            }

            for range in chunk.concat() {
                left.remove(&range);
                copied.insert(range);
            }
            self.report(Handover::Partitions { left: partitions_in(left) });
        }
    }

    /// Whether a peer that has just stored the rows will keep them.
    ///
    /// 1. n2 is drained, and finishes its own handover.
    /// 2. n1 copies rows to n2, and is released too.
    /// 3. Both disks are replaced, and the rows are gone.
    ///
    /// So a drained peer does not count. One that is drained later hands these rows over itself.
    async fn stays(&self, peer: NodeId) -> bool {
        let answer = self.anti_entropy.peers.send::<OverviewMessage>(peer, &Question::Report).await;
        let report = answer.and_then(|answer| decode::<NodeReport>(&answer));

        report.is_some_and(|report| !report.is_drained)
    }
}

fn partitions_in(ranges: &BTreeSet<KeyRange>) -> u32 {
    BTreeSet::from_iter(ranges.iter().map(|(partition, _)| partition)).len() as u32
}

/// The other members that are up, the nearest first.
fn peers_by_distance(view: &View) -> Vec<NodeId> {
    let members = view.topology().members().iter().map(|member| member.id);
    let mut peers = Vec::from_iter(members.filter(|&node| node != view.this() && view.liveness(node) == Liveness::Up));

    peers.sort_by_key(|&peer| view.distance(peer));
    peers
}
