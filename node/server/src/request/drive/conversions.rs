//! Reads of a bucket that is being converted. Its replicas change generation at different times, and then lack keys.

use std::sync::Arc;

use rondo_coordinator::get::{Read, ReadRequest};
use rondo_coordinator::{Failure, Outcome, ReadAnswer};
use rondo_ring::{ReplicationFactor, View};

use super::Driver;
use crate::request::register::without_replicas;

impl Driver {
    /// Fails a read that has overlapped a conversion. `before` is the [`readable_since`] of its bucket when it began.
    ///
    /// No replica begins the next generation until this node has confirmed the step before. So it is enough to look here.
    ///
    /// [`readable_since`]: rondo_storage::store::BucketRule::readable_since
    pub(crate) fn check_unconverted(
        &self,
        bucket: &str,
        n: ReplicationFactor,
        before: Option<u64>,
    ) -> Result<(), Failure> {
        let since = self.local.store().buckets().rule_of(bucket).readable_since();
        let is_valid = since.is_some() && since == before;
        if is_valid { Ok(()) } else { Err(without_replicas(n, Outcome::NotApplied)) }
    }

    /// Reads a key for the conversion of its bucket. A register is read like any other object, because it has no leader then.
    pub(crate) async fn read_to_convert(
        self: &Arc<Self>,
        request: ReadRequest,
        view: &Arc<View>,
    ) -> Result<ReadAnswer, Failure> {
        let generation = self.local.store().buckets().generation_of(request.key.bucket());
        let now = self.clock.now();
        let (machine, actions) = Read::start(request, view, |node| self.replicas.read_p95(node), &self.options, now);
        self.run(machine, actions, None, now).await.result?.in_generation(generation)
    }
}
