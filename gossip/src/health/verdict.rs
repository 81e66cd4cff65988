//! Builds the health monitor's verdict: whether this node can write, how requests are routed, and what the operator is
//! told.
//!
//! At the end of each check, the health monitor collects the results of its rules in a [`NodeCondition`]. Two things
//! follow from it: a [`Cause`], which makes the node *step down* and leave the coordination of writes to other
//! replicas, and the [`Finding`]s, which appear in the status.
//!
//! ```text
//! condition                             steps down    finding
//! disk full, failed or hung; isolated   at once       at once
//! disk far slower than the peers'       at once       after 4 s
//! asked by a peer to step down          at once       after 4 s
//! disk slow by the absolute limit       no            at once
//! process keeps stalling                no            at once
//! ```
//!
//! In this file, "cannot write" covers the first three rows, although a merely slow node still stores writes as a
//! replica. A node that cannot write for five seconds always has a finding (G28).

use std::collections::BTreeSet;
use std::time::Duration;

use rondo_ring::{Measurements, NodeId, Responsiveness};

use super::limits::{REPORT_AFTER, REPORT_LASTS, STUCK_AFTER};

/// Why a node cannot write. The node then *steps down*: it lets other replicas coordinate its clients' writes, evaluate
/// conditions and lead linearizable keys, unless those replicas need its vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// Its disk is full. It stores no new values.
    FullDisk,
    /// Its writes end with an error. It stores nothing.
    FailedDisk,
    /// A write or a sync does not return. It stores nothing.
    HungDisk,
    /// Large packets are lost between it and all of its peers. It gets no writes from them, and cannot send them its
    /// own.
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
    /// Large packets to or from the named member are lost, and small ones arrive. If the member is this node itself,
    /// all of its paths are affected.
    NarrowPath(NodeId),
}

/// What a node has found out about itself and its peers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Verdict {
    /// Why this node cannot write. `None` if it can.
    pub cannot_write: Option<Cause>,
    /// What the routing of requests needs, such as which nodes are lagging and should be avoided. It goes into the
    /// [`View`](rondo_ring::View).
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
        // Requests avoid a node that cannot write in the same way as a stalled peer.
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
pub(super) struct NodeCondition {
    /// Whether the disk is full.
    pub(super) is_full: bool,
    /// Whether the last write to the disk has failed.
    pub(super) has_failed: bool,
    /// For how long a call to the disk has not returned, if the disk hangs.
    pub(super) hung_for: Option<Duration>,
    /// Whether large packets are lost between this node and all of its peers.
    pub(super) is_isolated: bool,
    /// The time of a sync, if it is far longer than at the peers. The node then steps down.
    pub(super) slower_than_peers: Option<Duration>,
    /// Whether a peer's request to step down is still in force.
    pub(super) is_asked_to_step_down: bool,
    /// The time of a sync, if it is long by the absolute limit. This is only reported.
    pub(super) slow_sync_time: Option<Duration>,
    /// The percentage of the time in which the process does not run, if it keeps stalling. This is only reported.
    pub(super) stalled_percent: Option<u8>,
    /// The nodes whose network loses large packets. An isolated node is in this list itself.
    pub(super) blamed_for_paths: Vec<NodeId>,
}

impl NodeCondition {
    /// Why this node cannot write, or `None` if it can. Of several causes, it returns the one that may explain the
    /// others.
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
        if self.is_asked_to_step_down {
            return Some(Cause::AskedToStepDown);
        }
        None
    }

    /// Whether this node is *stuck*: it gets no write done in time. That is worse than stepping down, because even a
    /// slow peer is then the better choice.
    pub(super) fn is_stuck(&self) -> bool {
        match self.cannot_write() {
            Some(Cause::FullDisk | Cause::FailedDisk | Cause::HungDisk | Cause::Isolated) => true,
            Some(Cause::SlowDisk) => self.slower_than_peers.is_some_and(|sync_time| sync_time >= STUCK_AFTER),
            Some(Cause::AskedToStepDown) | None => false,
        }
    }

    /// Lists what the operator is told. A full, failed or hung disk and a narrow path are reported at once. That the
    /// node has stepped down for mere slowness is reported only after some seconds, through the `step_down_finding` of
    /// the [`StepDownReport`].
    pub(super) fn findings(&self, step_down_finding: Option<Finding>) -> Vec<Finding> {
        let mut findings = Vec::new();

        if self.is_full {
            findings.push(Finding::FullDisk);
        } else if self.has_failed {
            findings.push(Finding::FailedDisk);
        }
        if let Some(finding) = self.disk_speed_finding(step_down_finding) {
            findings.push(finding);
        }

        if let Some(percent) = self.stalled_percent {
            findings.push(Finding::Stalls { percent });
        }
        if step_down_finding == Some(Finding::AskedToStepDown) {
            findings.push(Finding::AskedToStepDown);
        }

        for &node in &self.blamed_for_paths {
            findings.push(Finding::NarrowPath(node));
        }

        findings
    }

    /// The worst finding about the disk's speed. A disk can hang, be slower than the peers' disks, and be slow by the
    /// absolute limit, all at once.
    fn disk_speed_finding(&self, step_down_finding: Option<Finding>) -> Option<Finding> {
        if let Some(wait) = self.hung_for {
            return Some(Finding::HungDisk { wait });
        }
        if let Some(Finding::SlowDisk { .. }) = step_down_finding {
            return step_down_finding;
        }
        self.slow_sync_time.map(|sync_time| Finding::SlowDisk { sync_time, has_stepped_down: false })
    }

    /// The finding for a node that has stepped down merely because it is slow. `None` for any other cause.
    fn slowness_finding(&self) -> Option<Finding> {
        match self.cannot_write()? {
            Cause::SlowDisk => {
                let sync_time = self.slower_than_peers?;
                Some(Finding::SlowDisk { sync_time, has_stepped_down: true })
            }
            Cause::AskedToStepDown => Some(Finding::AskedToStepDown),
            Cause::FullDisk | Cause::FailedDisk | Cause::HungDisk | Cause::Isolated => None,
        }
    }
}

/// Decides when the operator is told that this node has stepped down because it is slow.
///
/// Under ordinary load, a node may step down for a moment, which is not worth reporting. So the report begins only
/// after [`REPORT_AFTER`]. It outlasts its cause by [`REPORT_LASTS`], so that it does not flap.
#[derive(Debug, Default)]
pub(super) struct StepDownReport {
    /// The instant since which the node has been unable to write, for whatever causes. `None` while it can write.
    unable_since: Option<Duration>,
    /// The finding that is being reported, and when it was last true.
    reported: Option<(Finding, Duration)>,
}

impl StepDownReport {
    /// Takes the node's present condition, and returns the finding to report.
    pub(super) fn update(&mut self, condition: &NodeCondition, now: Duration) -> Option<Finding> {
        if condition.cannot_write().is_none() {
            self.unable_since = None;
        } else if self.unable_since.is_none() {
            self.unable_since = Some(now);
        }

        if let Some((_, last_true_at)) = self.reported
            && now >= last_true_at + REPORT_LASTS
        {
            self.reported = None;
        }

        // A report that is still showing is renewed without a further wait.
        let has_lasted = self.unable_since.is_some_and(|since| now >= since + REPORT_AFTER);
        if let Some(finding) = condition.slowness_finding()
            && (has_lasted || self.reported.is_some())
        {
            self.reported = Some((finding, now));
        }

        self.reported.map(|(finding, _)| finding)
    }
}
