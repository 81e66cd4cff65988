//! Runs the health checks that a node makes of itself. Their results are its [`OwnFindings`], which
//! `overview/collection.rs` collects from all members for the status of the cluster.
//!
//! Each check looks at the present state, so a problem disappears as soon as its cause does. The checks for work that
//! is stuck also need to know for how long nothing has changed, which a [`Standstill`] remembers between two calls.
//!
//! For example, the check of hints passes it the number of hints delivered so far. If that stays at 120 for 30 s while
//! hints wait for a member that is up, they are stuck. Votes and *moves* are checked in the same way. A move copies
//! partitions to new replicas after the members or an N have changed.
//!
//! The checks are methods of `Reporter`, the one object in each node that reports on its state. Its field `parts` holds
//! the node's components, and `checks` is the `Checks` below.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use rondo_api::reports::{Lags, Reach};
use rondo_coordinator::Now;
use rondo_ring::{Epoch, Liveness, NodeId, View};
use rondo_storage::store::{KeyTrouble, StoreStatus};

use super::lag::Outages;
use super::{Reporter, others, verdict};
use crate::background::backup::name_of;
use crate::background::usage::GroupUsage;
use crate::base::memory;
use crate::observe::health::OwnFindings;
use crate::observe::transactions::stuck_intents;
use crate::problem::{MoveBlocker, Problem};

/// Hints, votes, and a move with a known obstacle are stuck after this time without progress.
const STUCK_AFTER: Duration = Duration::from_secs(30);
/// A move without a known obstacle gets much longer, because another member may be copying a large partition.
const MOVE_STUCK_AFTER: Duration = Duration::from_secs(30 * 60);
/// The maximum number of large or damaged keys, and of unfinished indexes, that a node names at a time.
const NAMED_MAX: usize = 5;

/// A check of something outside this crate.
type AddedCheck = Box<dyn Fn() -> Option<Problem> + Send>;

/// What the checks remember from one call to the next.
#[derive(Default)]
pub(super) struct Checks {
    added: Mutex<Vec<AddedCheck>>,
    /// Follows the number of delivered hints, while there are hints for a member that is up.
    hints: Mutex<Standstill<u64>>,
    /// Follows the progress of a move, while there is one.
    moves: Mutex<Standstill<MoveMark>>,
    /// Follows the epoch, while this node may not vote.
    votes: Mutex<Standstill<Epoch>>,
    /// Since when each other region has been unreachable.
    outages: Mutex<Outages>,
    /// The last findings of the other members, and when they were complete. Locked while new ones are collected.
    pub(super) collected: tokio::sync::Mutex<Option<(Now, BTreeMap<NodeId, OwnFindings>)>>,
}

/// How far a move has come. It makes progress as long as any of these values changes.
#[derive(PartialEq)]
struct MoveMark {
    epoch: Epoch,
    copied_bytes: u64,
    partitions_to_remove: usize,
}

/// Measures for how long some work has made no progress. A *mark* is any value that changes with progress. This keeps
/// the last mark, and when it was first seen.
struct Standstill<Mark>(Option<(Mark, Now)>);

impl<Mark> Default for Standstill<Mark> {
    fn default() -> Self {
        Self(None)
    }
}

impl<Mark: PartialEq> Standstill<Mark> {
    /// Records the present mark, and returns for how long it has been the same. A mark of `None` means that there is
    /// no work, and the result is then zero.
    fn note(&mut self, mark: Option<Mark>, now: Now) -> Duration {
        if let Some((last_mark, since)) = &self.0
            && mark.as_ref() == Some(last_mark)
        {
            return now.saturating_sub(*since);
        }

        self.0 = mark.map(|mark| (mark, now));
        Duration::ZERO
    }
}

impl Reporter {
    /// Adds a check to those that this node makes of itself. The check must not block.
    pub(crate) fn add_check(&self, check: impl Fn() -> Option<Problem> + Send + 'static) {
        self.checks.added.lock().push(Box::new(check));
    }

    /// Runs all checks. Must be called every second, to notice work that stands still.
    pub(super) fn findings(&self) -> OwnFindings {
        let Some(view) = self.view() else { return OwnFindings::default() };

        OwnFindings {
            problems: self.problems(&view),
            // The partitions that wait for a refill, so that this node's reads there do not count for a quorum.
            untrusted: self.parts.store.recovery().untrusted().iter().map(|partition| partition.0).collect(),
            // Only the node that collects the findings sets this, for a member that does not respond.
            is_silent: false,
            lags: self.lags(),
            // The regions that this node cannot reach, and the exceptions to `untrusted`.
            reach: Some(self.reach()),
            // The replicas that this node knows to lack writes.
            backlogs: self.parts.anti_entropy.backlog_report().backlogs,
        }
    }

    fn problems(&self, view: &View) -> Vec<Problem> {
        let own_name = name_of(view, view.this());
        let store = self.parts.store.status();

        // The disk, the network and the process, beginning with what the health monitor has found, such as a slow
        // disk or a path that loses large packets.
        let own_health = self.parts.membership.health.verdict();
        let mut problems = Vec::from_iter(own_health.findings.iter().map(|found| verdict::problem(view, *found)));
        if let Some(trouble) = store.data_trouble() {
            problems.push(Problem::DiskTrouble { member: own_name.clone(), trouble });
        }
        for (host, error) in self.parts.peers.network.resolver().unresolved() {
            problems.push(Problem::Unresolved { host, error });
        }
        if memory::is_scarce() {
            problems.push(Problem::LowMemory { member: own_name.clone() });
        }
        if view.topology().member(view.this()).is_none() {
            problems.push(Problem::NoLongerMember);
        }

        // The data and the access tokens.
        problems.extend(self.troubled_keys(&own_name));
        problems.extend(self.unfinished_indexes(&own_name));
        problems.extend(self.parts.tokens.expiring(self.unix_seconds()));
        problems.extend(self.parts.usage.large_groups().iter().map(|group| large_group(&own_name, group)));
        problems.extend(unreaped_documents(view, &own_name, &store));

        // The machine.
        problems.extend(self.wrong_clock(&own_name));
        // Other members on this machine that have replicas of the same keys.
        problems.extend(self.machines.problem(view));

        // Work that is stuck, or would get stuck.
        problems.extend(self.stuck_votes(view, &own_name));
        problems.extend(self.stuck_copies(view, &own_name, &store));
        // No room for this node's share of the data of the members that are down.
        problems.extend(self.parts.forecaster.takeover_problem(view));
        problems.extend(self.stuck_hints(view, &own_name, store.hints_delivered_total));
        problems.extend(stuck_intents(&own_name, &self.parts.transactions));

        problems.extend(self.parts.backups.problems(&own_name));
        problems.extend(self.checks.added.lock().iter().filter_map(|check| check()));
        problems
    }

    /// The regions that do not respond to this node, and the partitions that it trusts only in part.
    ///
    /// A partition is *untrusted* while it waits for a refill, and this node's reads then do not count for a quorum. In
    /// a partly trusted one they still count for buckets up to some N.
    pub(super) fn reach(&self) -> Reach {
        let by_partition = self.parts.store.recovery().partly_trusted();
        let partly_trusted = by_partition.into_iter().map(|(partition, n_max)| (partition.0, n_max)).collect();
        Reach { silent_regions: self.parts.regions.silent(), partly_trusted }
    }

    /// How many seconds each other region is behind this node. The call also records when a region stops responding.
    pub(super) fn lags(&self) -> Lags {
        let Some(view) = self.view() else { return Lags::new() };

        // For each node, the age of the oldest write that it has missed.
        let missed = self.parts.anti_entropy.missed_writes(&view);
        let missed_ages = BTreeMap::from_iter(missed.into_iter().map(|(node, missed)| (node, missed.age.as_secs())));
        self.checks.outages.lock().lags(&view, &missed_ages, &self.parts.regions.silent(), self.parts.clock.now())
    }

    /// The keys that are very large, or cannot be decoded.
    fn troubled_keys(&self, own_name: &str) -> impl Iterator<Item = Problem> {
        let keys = self.parts.store.recovery().troubled_keys().into_iter().take(NAMED_MAX);
        let mebibytes = self.parts.store.recovery().large_key_bytes() >> 20;

        keys.map(move |(key, trouble)| {
            let member = own_name.into();
            let bucket = key.bucket().into();
            let key = key.key().into();
            match trouble {
                KeyTrouble::Large => Problem::LargeKey { member, bucket, key, mebibytes },
                KeyTrouble::Undecodable => Problem::DamagedKey { member, bucket, key },
            }
        })
    }

    fn unfinished_indexes(&self, own_name: &str) -> impl Iterator<Item = Problem> {
        let indexes = self.parts.store.indexes().unfinished().into_iter().take(NAMED_MAX);
        indexes.map(move |(index, percent)| Problem::IndexUnfinished {
            member: own_name.into(),
            bucket: index.bucket.to_string(),
            fields: index.fields.pointers().map(String::from).collect(),
            percent,
        })
    }

    fn wrong_clock(&self, own_name: &str) -> Option<Problem> {
        // How far the machine's clock is ahead (or behind, if negative). It is 0 within the tolerance.
        let error_us = self.parts.store.clock().error_us();
        if error_us == 0 {
            return None;
        }

        Some(Problem::WrongClock { member: own_name.into(), error_us })
    }

    /// Reports that this node has been unable to vote for a while, because members are down.
    ///
    /// A node whose disk is an old copy may have forgotten its votes, and so must not vote (`lacks_votes`, G14). It may
    /// vote again once the other voters, or all members, have made a decision. A member that is down can prevent both.
    fn stuck_votes(&self, view: &View, own_name: &str) -> Option<Problem> {
        let lacks_votes = self.parts.membership.now().lacks_votes;
        let mark = if lacks_votes { Some(view.topology().epoch()) } else { None };
        let unchanged_for = self.checks.votes.lock().note(mark, self.parts.clock.now());

        let down = Vec::from_iter(down_members(view).map(|node| name_of(view, node)));
        if unchanged_for < STUCK_AFTER || down.is_empty() {
            return None;
        }

        Some(Problem::VotesStuck { member: own_name.into(), down })
    }

    /// Hints are stuck if some are for a member that is up, and yet no hint at all is delivered.
    fn stuck_hints(&self, view: &View, own_name: &str, delivered_total: u64) -> Option<Problem> {
        let mut hints_by_target = self.parts.store.hints().counts().into_iter();
        let deliverable = hints_by_target.find(|(node, hints)| hints.count > 0 && view.liveness(*node) == Liveness::Up);

        let mark = if deliverable.is_some() { Some(delivered_total) } else { None };
        let unchanged_for = self.checks.hints.lock().note(mark, self.parts.clock.now());
        if unchanged_for < STUCK_AFTER {
            return None;
        }

        let (target, _) = deliverable?;
        Some(Problem::HintsStuck { member: own_name.into(), target: name_of(view, target) })
    }

    /// Reports a move that is stuck, and copies that are paused for lack of disk space.
    fn stuck_copies(&self, view: &View, own_name: &str, store: &StoreStatus) -> Vec<Problem> {
        let stuck = self.stuck_move(view, own_name);
        let paused = self.parts.forecaster.paused_copies(own_name, store);

        // `paused` is itself a `MoveStuck` if the lack of space holds up a move. It then replaces `stuck`, which would
        // report the same move without naming that cause.
        if matches!(paused, Some(Problem::MoveStuck { .. })) {
            return Vec::from_iter(paused);
        }

        [stuck, paused].into_iter().flatten().collect()
    }

    /// Reports a move that has made no progress for `STUCK_AFTER` if there is a likely cause: a blocked copy, or a
    /// member that is down. Without one, it is reported only after `MOVE_STUCK_AFTER`.
    fn stuck_move(&self, view: &View, own_name: &str) -> Option<Problem> {
        let topology = view.topology();
        let progress = self.parts.transfers.progress();
        // Look for an obstacle among the partitions that this node is receiving or giving up.
        let mut partitions = progress.receiving.iter().chain(&progress.leaving);
        let blocked_copy = partitions.find_map(|partition| Some((partition.obstacle?, partition.peer)));

        // `next` is the layout to which the partitions are moving. A resize changes an N.
        let has_work = topology.next().is_some() || topology.is_resizing() || blocked_copy.is_some();
        let mark = MoveMark {
            epoch: topology.epoch(),
            copied_bytes: progress.bytes,
            partitions_to_remove: progress.leaving.len(),
        };
        let unchanged_for = self.checks.moves.lock().note(has_work.then_some(mark), self.parts.clock.now());
        if unchanged_for < STUCK_AFTER {
            return None;
        }

        let why = if let Some((obstacle, peer)) = blocked_copy {
            MoveBlocker::Copy { obstacle, peer: peer.map(|peer| name_of(view, peer)) }
        } else if let Some(down) = down_members(view).next() {
            MoveBlocker::Down { member: name_of(view, down) }
        } else if unchanged_for >= MOVE_STUCK_AFTER {
            MoveBlocker::Unknown { minutes: MOVE_STUCK_AFTER.as_secs() / 60 }
        } else {
            return None;
        };
        Some(Problem::MoveStuck { member: own_name.into(), why })
    }
}

/// The other members that are down.
fn down_members(view: &View) -> impl Iterator<Item = NodeId> {
    others(view).filter(|node| view.liveness(*node) == Liveness::Down)
}

fn large_group(own_name: &str, group: &GroupUsage) -> Problem {
    Problem::LargeGroup {
        member: own_name.into(),
        bucket: group.bucket.clone(),
        group: group.name.clone(),
        keys: group.usage.keys,
        bytes: group.usage.bytes,
    }
}

/// Reports expired documents that this node cannot reap because another member is down.
fn unreaped_documents(view: &View, own_name: &str, store: &StoreStatus) -> Option<Problem> {
    if store.expired_documents == 0 {
        return None;
    }

    let down = down_members(view).next()?;
    Some(Problem::DocumentsKept {
        member: own_name.into(),
        documents: store.expired_documents,
        bytes: store.expired_documents_bytes,
        down: name_of(view, down),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_and_the_end_of_the_work_end_a_standstill() {
        let mut work = Standstill::default();
        let marks = [(None, 0), (None, 50), (Some(1), 60), (Some(1), 95), (Some(2), 96), (None, 150), (Some(2), 200)];
        let stood = marks.map(|(mark, at)| work.note(mark, Duration::from_secs(at)).as_secs());
        assert_eq!(stood, [0, 0, 0, 35, 0, 0, 0]);
    }
}
