//! Translates the findings of the [health monitor](rondo_gossip::health) into problems for the status of the cluster.
//!
//! The monitor watches this node's disk, process and network. A node *steps down* by handing its writes to other
//! replicas. A *narrow path* is a route between two nodes that loses large packets.

use rondo_gossip::health::Finding;
use rondo_ring::View;

use crate::background::backup::name_of;
use crate::problem::Problem;

/// The problem that this node reports for a finding.
pub(super) fn problem(view: &View, finding: Finding) -> Problem {
    let member = name_of(view, view.this());
    match finding {
        Finding::FullDisk => Problem::DiskFull { member },
        Finding::FailedDisk => Problem::DiskFailed { member },
        Finding::HungDisk { wait } => Problem::DiskHung { member, wait },
        Finding::SlowDisk { sync_time, has_stepped_down: false } => Problem::DiskSlow { member, sync: sync_time },
        Finding::SlowDisk { sync_time, has_stepped_down: true } => Problem::DiskSlower { member, sync: sync_time },
        Finding::Stalls { percent } => Problem::Stalls { member, percent },
        Finding::AskedToStepDown => Problem::AskedToStepDown { member },
        // The monitor names this node itself if the paths to all its peers are narrow.
        Finding::NarrowPath(node) if node == view.this() => Problem::Isolated { member },
        Finding::NarrowPath(node) => Problem::NarrowPath { peer: name_of(view, node) },
    }
}
