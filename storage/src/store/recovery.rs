//! What follows a loss of data: finding it, distrusting the partitions that it concerns, and rebuilding.

pub(super) mod backoff;
pub(super) mod damage;
pub(super) mod disk_report;
pub(super) mod name_index;
pub(super) mod peer_disks;
pub(super) mod quarantine;
pub(super) mod read_eligibility;
pub(super) mod rebuild;
