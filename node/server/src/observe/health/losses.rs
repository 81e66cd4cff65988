//! Finds the linearizable buckets that have lost most copies of some keys.

use rondo_api::{Advice, Check};
use rondo_ring::View;

use crate::catalogue::buckets::Buckets;

/// The number of lost buckets that the status names.
const NAMED_MAX: usize = 10;

/// The findings for the buckets that refuse requests. They name only those that the client may know.
pub(super) fn advice(buckets: &Buckets, view: &View, is_shown: impl Fn(&str) -> bool) -> impl Iterator<Item = Advice> {
    let lost = buckets.all().into_iter().filter(|(name, _)| buckets.is_lost_in(view, name));
    lost.take(NAMED_MAX).map(move |(name, _)| {
        let (what, name) =
            if is_shown(&name) { (format!("bucket {name}"), &*name) } else { ("a bucket".into(), "BUCKET") };
        let remedy = format!(
            "Restore the keys with rondo restore, from a backup or with --disks. Or accept that the bucket's counters \
             may go backwards: rondo bucket accept-loss {name}"
        );
        Check::Quorum.advice(
            format!("{what} refuses requests: some of its keys lost a majority of their replicas in a recovery"),
            remedy,
        )
    })
}
