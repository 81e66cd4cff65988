//! Decides which member reports on which partitions, and adds up the reports. It does no I/O.
//!
//! Each partition is given to one of its replicas, so it counts once, whatever the N of a bucket is and also during a move.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rondo_coordinator::Now;
use rondo_ring::{Liveness, NodeId, PartitionSet, View};
use rondo_storage::store::SizeReport;

use super::{Answer, Question};

/// For this long, other replicas are asked in place of a member with a [`Fault`].
const AVOIDED_FOR: Duration = Duration::from_secs(10);

/// Why another replica is preferred. The lesser evil comes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Fault {
    Incomplete,
    Silent,
}

/// What a member has reported.
#[derive(Debug)]
struct Share {
    partitions: PartitionSet,
    since: u64,
    sizes: BTreeMap<String, u64>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Total {
    bytes: u64,
    /// The part of `bytes` that was in partitions whose replicas in this bucket are all away now.
    unseen: u64,
}

#[derive(Debug, Default)]
pub(super) struct Ledger {
    shares: BTreeMap<NodeId, Share>,
    /// With the time until which the member is avoided.
    faults: BTreeMap<NodeId, (Fault, Now)>,
    /// The most replicas of one partition that were passed over. A bucket whose N is no greater has keys that no member reports.
    passed_over: u8,
    totals: BTreeMap<String, Total>,
    /// What has happened since the totals were computed.
    changed: BTreeSet<String>,
    has_whole_report: bool,
    is_reassigned: bool,
}

impl Ledger {
    /// Returns the questions of the next round.
    pub(super) fn plan(&mut self, view: &View, now: Now) -> BTreeMap<NodeId, Question> {
        self.faults.retain(|_, (_, until)| now < *until);
        let (mut assigned, mut passed_over) = (BTreeMap::new(), 0);
        for partition in view.partitions().all() {
            // The first replicas are the same for every N.
            let replicas = view.placement_of(partition, view.topology().n()).read_set();
            let ranked = replicas.iter().zip(0..).map(|(replica, place)| (self.fault(view, *replica), place, *replica));
            let Some((_, place, replica)) = ranked.min().filter(|(fault, ..)| *fault != Some(Fault::Silent)) else {
                passed_over = u8::MAX;
                continue;
            };
            passed_over = passed_over.max(place);
            assigned.entry(replica).or_insert_with(|| PartitionSet::empty(view.partitions())).insert(partition);
        }
        let before = self.shares.len();
        self.shares.retain(|node, share| assigned.get(node) == Some(&share.partitions));
        self.is_reassigned |= self.shares.len() != before || assigned.len() != before;
        self.passed_over = passed_over;
        let question = |(node, partitions): (NodeId, PartitionSet)| {
            let share = self.shares.entry(node).or_insert(Share { partitions, since: 0, sizes: BTreeMap::new() });
            (node, Question { partitions: share.partitions.words().to_vec(), since: share.since })
        };
        assigned.into_iter().map(question).collect()
    }

    fn fault(&self, view: &View, node: NodeId) -> Option<Fault> {
        let is_away = node != view.this() && view.liveness(node) != Liveness::Up;
        if is_away { Some(Fault::Silent) } else { self.faults.get(&node).map(|(fault, _)| *fault) }
    }

    /// Takes the answers of a round, and returns the totals that have changed. `None` if other replicas have to be asked first.
    /// `n_of` returns the N of a bucket.
    pub(super) fn add_up(
        &mut self,
        answers: impl Iterator<Item = (NodeId, Option<Answer>)>,
        now: Now,
        n_of: impl Fn(&str) -> u8,
    ) -> Option<SizeReport> {
        let mut has_new_fault = false;
        for (node, answer) in answers {
            let fault = match answer {
                Some(Answer { report, is_incomplete }) => {
                    self.take(node, report);
                    is_incomplete.then_some(Fault::Incomplete)
                }
                None => Some(Fault::Silent),
            };
            if let Some(fault) = fault {
                let known = self.faults.insert(node, (fault, now + AVOIDED_FOR));
                has_new_fault |= known.is_none_or(|(known, _)| known != fault);
            }
        }
        (!has_new_fault).then(|| self.compute_totals(n_of))
    }

    fn take(&mut self, node: NodeId, SizeReport { sizes, is_whole, next }: SizeReport) {
        let Some(share) = self.shares.get_mut(&node) else { return };
        if is_whole {
            share.sizes.clear();
        }
        self.has_whole_report |= is_whole;
        self.changed.extend(sizes.keys().cloned());
        share.sizes.extend(sizes);
        share.since = next;
    }

    fn compute_totals(&mut self, n_of: impl Fn(&str) -> u8) -> SizeReport {
        let is_reassigned = std::mem::take(&mut self.is_reassigned);
        let is_whole = std::mem::take(&mut self.has_whole_report) || is_reassigned;
        let mut names = std::mem::take(&mut self.changed);
        if is_whole {
            names = self.shares.values().flat_map(|share| share.sizes.keys()).cloned().collect();
            self.totals.retain(|name, _| names.contains(name));
        }
        let mut sizes = BTreeMap::new();
        for name in names {
            let parts = self.shares.values().filter_map(|share| share.sizes.get(&name).copied());
            let (seen, total) = (parts.fold(0, u64::saturating_add), self.totals.entry(name.clone()).or_default());
            if n_of(&name) > self.passed_over {
                total.unseen = 0;
            } else if is_reassigned {
                total.unseen = total.bytes.saturating_sub(seen);
            }
            total.bytes = seen.saturating_add(total.unseen);
            sizes.insert(name, total.bytes);
        }
        SizeReport { sizes, is_whole, next: 0 }
    }
}
