//! The verdict: whether this node can write, how requests are routed, and what the operator is told.

use std::collections::BTreeSet;
use std::time::Duration;

use rondo_ring::{Measurements, NodeId, Responsiveness};

use super::limits::{REPORT_AFTER, REPORT_LASTS, STUCK_AFTER};

/// Why a node cannot write. It then *steps down*: it leaves its clients' writes, conditions and the lead to other replicas, unless
/// they need its vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// Its disk is full. It stores no new values.
    FullDisk,
    /// Its writes end with an error. It stores nothing.
    FailedDisk,
    /// A write or a sync does not return. It stores nothing.
    HungDisk,
    /// Large packets are lost between it and all of its peers. It gets no writes from them, and cannot send them its own.
    Isolated,
    /// Its disk is far slower than those of its peers. It still counts for a quorum.
    SlowDisk,
    /// A peer has found that it keeps stalling, or is far slower than the others. It still counts for a quorum.
    AskedToStepDown,
}

/// Something that the operator should know.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Finding {
    /// This node's disk is full.
    FullDisk,
    /// The last write to this node's disk has failed.
    FailedDisk,
    /// This node's disk hangs.
    HungDisk {
        /// For how long a read, write or sync has not returned.
        wait: Duration,
    },
    /// This node's disk is slow.
    SlowDisk {
        /// The time of a sync.
        sync_time: Duration,
        /// Whether the disk is also far slower than those of the peers.
        has_stepped_down: bool,
    },
    /// This process keeps stalling.
    Stalls {
        /// The share of the time in which it does not run.
        percent: u8,
    },
    /// The peers keep asking this node to step down.
    AskedToStepDown,
    /// Large packets to or from this member are lost, and small ones arrive. It may be this node.
    NarrowPath(NodeId),
}

/// What a node has found out about itself and its peers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Verdict {
    /// Why this node cannot write. `None` if it can.
    pub cannot_write: Option<Cause>,
    /// The part that goes into the [`View`](rondo_ring::View), for the routing of requests.
    pub routing: Measurements,
    /// The peers whose paths lose large packets. [Gossip](crate::Gossip::set_cut_off) treats such a path as cut.
    pub narrow_paths: BTreeSet<NodeId>,
    /// What the status shows.
    pub findings: Vec<Finding>,
}

impl Verdict {
    pub(super) fn new(
        this: NodeId,
        cannot_write: Option<Cause>,
        mut routing: Measurements,
        narrow_paths: BTreeSet<NodeId>,
        findings: Vec<Finding>,
    ) -> Self {
        if cannot_write.is_some() {
            routing.lagging.insert(this, Responsiveness::Stalled);
        }
        Self { cannot_write, routing, narrow_paths, findings }
    }

    /// Whether a call to this node's disk hangs, whatever else is wrong with it.
    pub fn has_hung_disk(&self) -> bool {
        self.findings.iter().any(|finding| matches!(finding, Finding::HungDisk { .. }))
    }

    /// Whether large packets are lost between the node `this` and all of its peers, whatever else is wrong with it.
    pub fn is_isolated(&self, this: NodeId) -> bool {
        self.findings.contains(&Finding::NarrowPath(this))
    }
}

/// The results of all rules about this node.
#[derive(Debug)]
pub(super) struct Condition {
    pub(super) is_full: bool,
    pub(super) has_failed: bool,
    pub(super) hung_for: Option<Duration>,
    pub(super) is_isolated: bool,
    /// The time of a sync, if it is far longer than at the peers.
    pub(super) slower_than_peers: Option<Duration>,
    pub(super) is_asked_to_step_down: bool,
    /// The time of a sync, if it is long by the absolute limit.
    pub(super) slow_sync_time: Option<Duration>,
    pub(super) stalled_percent: Option<u8>,
    pub(super) blamed_for_paths: Vec<NodeId>,
}

impl Condition {
    /// Decides whether this node can write. Of several causes, it returns the one that may explain the others.
    pub(super) fn cannot_write(&self) -> Option<Cause> {
        if self.is_full {
            return Some(Cause::FullDisk);
        }
        if self.has_failed {
            return Some(Cause::FailedDisk);
        }
        if self.hung_for.is_some() {
            return Some(Cause::HungDisk);
        }
        if self.is_isolated {
            return Some(Cause::Isolated);
        }
        if self.slower_than_peers.is_some() {
            return Some(Cause::SlowDisk);
        }
        self.is_asked_to_step_down.then_some(Cause::AskedToStepDown)
    }

    /// See [`Measurements::stuck`].
    pub(super) fn is_stuck(&self) -> bool {
        match self.cannot_write() {
            Some(Cause::FullDisk | Cause::FailedDisk | Cause::HungDisk | Cause::Isolated) => true,
            Some(Cause::SlowDisk) => self.slower_than_peers >= Some(STUCK_AFTER),
            Some(Cause::AskedToStepDown) | None => false,
        }
    }

    /// A cause under which the node stores nothing is reported at once. `step_down` reports the other causes.
    pub(super) fn findings(&self, step_down: Option<Finding>) -> Vec<Finding> {
        let mut findings = Vec::new();
        if self.is_full {
            findings.push(Finding::FullDisk);
        } else if self.has_failed {
            findings.push(Finding::FailedDisk);
        }
        findings.extend(self.disk_speed(step_down));
        findings.extend(self.stalled_percent.map(|percent| Finding::Stalls { percent }));
        findings.extend(step_down.filter(|finding| *finding == Finding::AskedToStepDown));
        findings.extend(self.blamed_for_paths.iter().copied().map(Finding::NarrowPath));
        findings
    }

    /// A disk that hangs is slow too, and a slow one may exceed both limits. Only the worst of these is reported.
    fn disk_speed(&self, step_down: Option<Finding>) -> Option<Finding> {
        if let Some(wait) = self.hung_for {
            return Some(Finding::HungDisk { wait });
        }
        if let Some(Finding::SlowDisk { .. }) = step_down {
            return step_down;
        }
        self.slow_sync_time.map(|sync_time| Finding::SlowDisk { sync_time, has_stepped_down: false })
    }
}

/// Reports a node that is merely slow. Under ordinary load a node may step down for a moment, which is no news.
#[derive(Debug, Default)]
pub(super) struct StepDownReport {
    /// Since when the node has been unable to write, for whatever causes.
    since: Option<Duration>,
    /// The finding, and when it last held.
    reported: Option<(Finding, Duration)>,
}

impl StepDownReport {
    pub(super) fn update(&mut self, condition: &Condition, now: Duration) -> Option<Finding> {
        let cause = condition.cannot_write();
        self.since = cause.map(|_| self.since.unwrap_or(now));
        self.reported.take_if(|(_, at)| now >= *at + REPORT_LASTS);

        let finding = match (cause, condition.slower_than_peers) {
            (Some(Cause::SlowDisk), Some(sync_time)) => Some(Finding::SlowDisk { sync_time, has_stepped_down: true }),
            (Some(Cause::AskedToStepDown), _) => Some(Finding::AskedToStepDown),
            _ => None,
        };
        let has_lasted = self.since.is_some_and(|since| now >= since + REPORT_AFTER);
        if let Some(finding) = finding
            && (has_lasted || self.reported.is_some())
        {
            self.reported = Some((finding, now));
        }
        self.reported.map(|(finding, _)| finding)
    }
}
