//! The bookkeeping behind quotas: decides which member reports the bucket sizes in which partitions, and adds up the
//! reports. It does no I/O. In each round, `quotas.rs` calls [`QuotaLedger::plan`], sends the requests, and passes the
//! responses to [`QuotaLedger::add_up`].
//!
//! Each partition is assigned to one of its replicas, so its keys count once, whatever the N of a bucket is, and also
//! while the partition moves. The partitions of one member are its *share*. A member's first report on its share is
//! *whole*, with every bucket. Later reports have only the sizes that have changed.
//!
//! Usually the first replica of each partition reports, and a bucket's total is simply the sum. The rest of this file
//! is about failures. For example, a partition has the replicas n1, n2, n3, and n1 goes down, so that n2 reports
//! instead:
//!
//! - A bucket with N=3 is also on n2, so its sum is still right.
//! - A bucket with N=1 is only on n1, so its sum falls, say from 100 bytes to 70. The ledger remembers the missing 30
//!   as `unseen`, and the total stays at 100.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rondo_coordinator::Now;
use rondo_ring::{Liveness, NodeId, PartitionId, PartitionSet, View};
use rondo_storage::store::SizeReport;

use super::{SizesRequest, SizesResponse};

/// For this long, other replicas are asked in place of a member with a [`Fault`].
const AVOIDED_FOR: Duration = Duration::from_secs(10);

/// Why another replica is preferred to a member. The order matters: the less serious fault comes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Fault {
    /// The member may lack writes. It is still asked if no replica is better.
    Incomplete,
    /// The member is not up, or has not responded. It is not asked.
    Silent,
}

/// The partitions that are assigned to a member, and what it has reported about them.
#[derive(Debug)]
struct Share {
    partitions: PartitionSet,
    /// The cursor from the member's last report. The next request carries it, to get only later changes. It is 0 before
    /// the first report.
    since: u64,
    /// The bytes of each bucket in these partitions.
    sizes: BTreeMap<String, u64>,
}

/// The size of a bucket in the whole cluster.
#[derive(Clone, Copy, Debug, Default)]
struct Total {
    bytes: u64,
    /// The part of `bytes` that no member reports now, because all replicas of those keys are away. It is carried over
    /// from the earlier total, so that the bucket does not seem to shrink.
    unseen: u64,
}

#[derive(Debug, Default)]
pub(super) struct QuotaLedger {
    shares: BTreeMap<NodeId, Share>,
    /// The members with a fault, each with the time until which it is avoided.
    faults: BTreeMap<NodeId, (Fault, Now)>,
    /// The largest number of replicas that precede the reporter in any partition's replica list. It is 0 without
    /// faults, and `u8::MAX` if a partition has no reporter.
    ///
    /// A bucket is stored on the first N replicas, so all its keys are reported only if its N is greater than this.
    skipped_replicas_max: u8,
    totals: BTreeMap<String, Total>,

    // The remaining fields describe what has happened since the totals were last computed.
    /// The buckets for which a new size was reported.
    changed: BTreeSet<String>,
    /// Whether some member has reported all buckets of its share, and not only the changes.
    has_whole_report: bool,
    /// Whether partitions were assigned to different members.
    is_reassigned: bool,
}

impl QuotaLedger {
    /// Assigns the partitions to members, and returns the requests of the next round.
    pub(super) fn plan(&mut self, view: &View, now: Now) -> BTreeMap<NodeId, SizesRequest> {
        self.faults.retain(|_, (_, until)| now < *until);

        let mut assigned = BTreeMap::new();
        self.skipped_replicas_max = 0;
        for partition in view.partitions().all() {
            let Some((replica, skipped)) = self.choose_reporter(view, partition) else {
                // This partition is not reported at all, which affects buckets of every N.
                self.skipped_replicas_max = u8::MAX;
                continue;
            };

            self.skipped_replicas_max = self.skipped_replicas_max.max(skipped);
            assigned.entry(replica).or_insert_with(|| PartitionSet::empty(view.partitions())).insert(partition);
        }

        // A member's earlier reports remain valid only if it keeps exactly the same partitions. The partitions
        // are reassigned if a share is dropped here, or if a member gets a share that had none.
        let shares_before = self.shares.len();
        self.shares.retain(|node, share| assigned.get(node) == Some(&share.partitions));
        if self.shares.len() != shares_before || assigned.len() != shares_before {
            self.is_reassigned = true;
        }

        let mut questions = BTreeMap::new();
        for (node, partitions) in assigned {
            let share = self.shares.entry(node).or_insert(Share { partitions, since: 0, sizes: BTreeMap::new() });
            questions.insert(node, SizesRequest { partitions: share.partitions.words().to_vec(), since: share.since });
        }
        questions
    }

    /// Chooses the replica that reports on a partition: the first one without a fault, or else the first incomplete
    /// one. Also returns how many replicas precede it. Returns `None` if all are silent.
    fn choose_reporter(&self, view: &View, partition: PartitionId) -> Option<(NodeId, u8)> {
        // A bucket is stored on the first N replicas of this list, so an earlier replica has the keys of more buckets.
        let replicas = view.placement_of(partition, view.topology().n()).read_set();

        // `None` sorts before any fault, so the minimum is the replica with the least fault, and of those the first.
        let ranked =
            replicas.iter().zip(0..).map(|(&replica, position)| (self.fault(view, replica), position, replica));
        let (fault, position, replica) = ranked.min()?;
        if fault == Some(Fault::Silent) {
            return None;
        }

        Some((replica, position))
    }

    fn fault(&self, view: &View, node: NodeId) -> Option<Fault> {
        let is_away = node != view.this() && view.liveness(node) != Liveness::Up;
        if is_away {
            return Some(Fault::Silent);
        }

        self.faults.get(&node).map(|(fault, _)| *fault)
    }

    /// Takes the responses of a round, and returns the totals that have changed. `n_of` returns the N of a bucket.
    ///
    /// Returns `None` if a member has shown a new fault. The reports are kept, but the totals wait for a further round,
    /// in which `plan` asks other replicas.
    pub(super) fn add_up(
        &mut self,
        answers: impl Iterator<Item = (NodeId, Option<SizesResponse>)>,
        now: Now,
        n_of: impl Fn(&str) -> u8,
    ) -> Option<SizeReport> {
        let mut has_new_fault = false;

        for (node, answer) in answers {
            let fault = match answer {
                Some(SizesResponse { report, is_incomplete }) => {
                    self.record_report(node, report);
                    if !is_incomplete {
                        continue;
                    }
                    Fault::Incomplete
                }
                None => Fault::Silent,
            };

            let previous = self.faults.insert(node, (fault, now + AVOIDED_FOR));
            if previous.is_none_or(|(previous_fault, _)| previous_fault != fault) {
                has_new_fault = true;
            }
        }

        if has_new_fault {
            return None;
        }
        Some(self.compute_totals(n_of))
    }

    fn record_report(&mut self, node: NodeId, SizeReport { sizes, is_whole, next }: SizeReport) {
        let Some(share) = self.shares.get_mut(&node) else { return };

        if is_whole {
            share.sizes.clear();
            self.has_whole_report = true;
        }

        self.changed.extend(sizes.keys().cloned());
        share.sizes.extend(sizes);
        share.since = next;
    }

    /// Recomputes the totals that may have changed, and returns them. The result has `is_whole` set if it names
    /// every bucket. Its cursor, `next`, is not used.
    fn compute_totals(&mut self, n_of: impl Fn(&str) -> u8) -> SizeReport {
        let is_reassigned = std::mem::take(&mut self.is_reassigned);
        let has_whole_report = std::mem::take(&mut self.has_whole_report);
        let mut names = std::mem::take(&mut self.changed);

        // If a share has been replaced, any bucket may have changed or disappeared.
        let is_whole = has_whole_report || is_reassigned;
        if is_whole {
            names = self.shares.values().flat_map(|share| share.sizes.keys()).cloned().collect();
            self.totals.retain(|name, _| names.contains(name));
        }

        let mut sizes = BTreeMap::new();
        for name in names {
            let parts = self.shares.values().filter_map(|share| share.sizes.get(&name).copied());
            let reported = parts.fold(0, u64::saturating_add);
            let total = self.totals.entry(name.clone()).or_default();

            let is_fully_reported = n_of(&name) > self.skipped_replicas_max;
            if is_fully_reported {
                total.unseen = 0;
            } else if is_reassigned {
                // What the new reporters lack of the old total is assumed to be on the skipped replicas. This estimate
                // stays until the next reassignment, so that the total follows the changes that they report.
                total.unseen = total.bytes.saturating_sub(reported);
            }

            total.bytes = reported.saturating_add(total.unseen);
            sizes.insert(name, total.bytes);
        }

        SizeReport { sizes, is_whole, next: 0 }
    }
}
