//! Finds the *lost* buckets, for the status of the cluster. A linearizable bucket is lost if a recovery has given up a
//! majority of the replicas of some of its keys. It then refuses requests.
//!
//! A *recovery* (`rondo recover`) continues the cluster without members that are permanently lost.

use rondo_ring::View;

use crate::catalogue::buckets::Buckets;
use crate::problem::Problem;

/// A problem for each lost bucket.
pub(super) fn problems(buckets: &Buckets, view: &View) -> impl Iterator<Item = Problem> {
    let lost = buckets.all().into_iter().filter(|(name, _)| buckets.is_lost_in(view, name));
    lost.map(|(bucket, _)| Problem::BucketLost { bucket })
}
