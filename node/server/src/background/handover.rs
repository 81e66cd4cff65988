//! The handover of a drained node: it copies to other nodes the data that only it may have, so that it can stop and its
//! disk can be replaced (docs/internals/health.md#stopping-safely).
//!
//! For example, with W=1, n1 may have acknowledged a write that has not reached n2 and n3. Replacing n1's disk would
//! lose it.
//!
//! A handover has three steps, and reports its progress to the [`DrainState`]:
//!
//! 1. It waits until hinted handoff has delivered the hints that may be the only copies of their writes.
//! 2. It waits until this node has no *late writes*, which are rare. It acknowledged these while it was unaware of a
//!    change of their bucket's mode. They are set aside on its disk until they are copied to `rondo.late-writes`.
//! 3. It pushes each partition to one other replica.
//!
//! One pass is enough, even while clients keep writing. From the start of the drain, the node acknowledges no write
//! without a second copy (C30), and takes no further hints.

use std::collections::BTreeSet;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rondo_antientropy::handoff::{PAGE_BYTES_MAX, PAGE_ROWS_MAX};
use rondo_antientropy::round::PARTITIONS_MAX;
use rondo_api::backup::decode;
use rondo_api::reports::{NodeReport, ReportRequest};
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
        let job = HandoverJob { drain: &drain, number, anti_entropy: &anti_entropy };

        // After the handover, `pending` waits forever. So only the end of the drain completes the `select!`, and there
        // is one handover for each drain.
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

/// Whether a hint may be the only copy of its write. If not, this node also stores the write as a replica, and hands it
/// over with its partition. Waits for the disk.
pub(super) fn may_be_only_copy(store: &Store, view: &View, buckets: &Buckets, hint: &Hint) -> bool {
    // The bucket's present N, which the view derives from the N with which the bucket began.
    let n = view.replication(hint.key.bucket(), buckets.first_n(hint.key.bucket()));
    if !view.replicas(hint.key.token(), n).contains(&view.this()) {
        return true;
    }

    // This node is a replica too. Its stored row has the write if it *dominates* the hint, which means that merging the
    // hint would change nothing. If that cannot be checked, the hint may be the only copy.
    let Ok(Some(row)) = store.row(hint.key.row()) else { return true };
    match (Object::decode(&row), Object::decode(&hint.object)) {
        (Ok(row), Ok(hint)) => !row.dominates(&hint),
        _ => true,
    }
}

/// The handover of one drain.
struct HandoverJob<'a> {
    drain: &'a DrainState,
    /// Identifies the drain, so that a report cannot be taken for that of a later drain.
    number: DrainNumber,
    anti_entropy: &'a Arc<AntiEntropy>,
}

/// What a page of hints means for the handover.
enum HintPageCheck {
    /// A hint may be the only copy of a write, or the page cannot be read. The handover has to wait.
    MustWait,
    /// No hint on this page is an only copy. More hints follow after this row.
    ContinueAfter(Bytes),
    /// No hint on this page is an only copy, and it is the last page.
    Done,
}

impl HandoverJob<'_> {
    async fn hand_over(&self) {
        // Hints and late writes can go into this node's own partitions, so the partitions come last.
        self.await_hints().await;
        self.await_late_writes().await;

        // `mutant` is always false outside the simulator.
        if !mutant("stops with the only copies") {
            self.copy_partitions().await;
        }

        self.report(Handover::Done);
    }

    fn report(&self, handover: Handover) {
        self.drain.report(self.number, handover);
    }

    /// Waits until the hints that may be the only copies of their writes are gone. This delivers nothing itself: it
    /// reads each page of hints again until hinted handoff has delivered and removed all such hints on it.
    async fn await_hints(&self) {
        // The *targets* are the replicas for which this node keeps hints. They are unknown for as long as some hints
        // cannot be read.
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
                match self.check_hint_page(target, after.clone()).await {
                    HintPageCheck::MustWait => sleep(RETRY_AFTER).await,
                    HintPageCheck::ContinueAfter(last) => after = Some(last),
                    HintPageCheck::Done => break,
                }
            }
        }
    }

    async fn check_hint_page(&self, target: NodeId, after: Option<Bytes>) -> HintPageCheck {
        let anti_entropy = self.anti_entropy.clone();

        let checking = spawn_blocking(move || {
            let store = anti_entropy.store();
            let Ok(page) = store.hints().page(target, after.as_deref(), PAGE_ROWS_MAX, PAGE_BYTES_MAX) else {
                return HintPageCheck::MustWait;
            };
            let Some(view) = anti_entropy.view() else { return HintPageCheck::MustWait };

            if page.hints.iter().any(|hint| may_be_only_copy(store, &view, &anti_entropy.buckets, hint)) {
                return HintPageCheck::MustWait;
            }

            match page.last {
                Some(last) if !page.complete => HintPageCheck::ContinueAfter(last),
                _ => HintPageCheck::Done,
            }
        });

        checking.await.unwrap_or(HintPageCheck::MustWait)
    }

    /// Waits until `late_writes.rs` has moved all late writes of this node to `rondo.late-writes`.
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

    /// Returns once each key range has another replica that has all of this node's data in that range.
    async fn copy_partitions(&self) {
        let mut copied = BTreeSet::new();
        let mut has_failed = false;

        loop {
            // The ranges are found anew for each attempt, because partitions can move meanwhile.
            if let Some(view) = self.anti_entropy.view() {
                let mut left = self.shared_ranges(&view);
                left.retain(|range| !copied.contains(range));

                // Show the progress, but only on the first attempt. After a failure, the status stays `Refused` (no
                // other replica has taken the partitions) until a copy succeeds.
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
        // Every N that some bucket has.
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

    /// Pushes to a peer the ranges in `left` that it stores too, and moves each of them from `left` to `copied`. Stops
    /// at the first failure. A push sends only what the peer lacks, and returns true if the peer then has everything.
    async fn copy_to(
        &self,
        view: &Arc<View>,
        peer: NodeId,
        left: &mut BTreeSet<KeyRange>,
        copied: &mut BTreeSet<KeyRange>,
    ) {
        let is_shared = |&(partition, n): &KeyRange| view.placement_of(partition, n).read_set().contains(&peer);
        let shared = Vec::from_iter(left.iter().copied().filter(is_shared));

        // A push covers whole partitions, so the ranges of one partition stay together.
        let by_partition = Vec::from_iter(shared.chunk_by(|(one, _), (other, _)| one == other));

        for chunk in by_partition.chunks(PARTITIONS_MAX) {
            let partitions = chunk.iter().map(|ranges| ranges[0].0).collect();
            if !self.anti_entropy.push(view, peer, partitions).await {
                return;
            }
            if !self.will_keep_rows(peer).await {
                return;
            }

            for range in chunk.concat() {
                left.remove(&range);
                copied.insert(range);
            }
            self.report(Handover::Partitions { left: partitions_in(left) });
        }
    }

    /// Whether a peer that has just stored the rows will keep them. Without this check, rows could be lost:
    ///
    /// 1. n2 is drained, and finishes its own handover.
    /// 2. n1 copies rows to n2, and is allowed to stop too.
    /// 3. Both disks are replaced, and the rows are gone.
    ///
    /// So a drained peer does not count. One that is drained later hands these rows over itself.
    async fn will_keep_rows(&self, peer: NodeId) -> bool {
        let response = self.anti_entropy.peers.send::<OverviewMessage>(peer, &ReportRequest::Report).await;
        let report = response.and_then(|response| decode::<NodeReport>(&response));

        report.is_some_and(|report| !report.is_drained)
    }
}

/// The number of distinct partitions among the ranges.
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
