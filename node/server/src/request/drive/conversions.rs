//! Keeps reads correct while their bucket is converted to another mode, for example from eventual to linearizable.
//!
//! A conversion begins a new generation of the bucket. The replicas switch to it at different times, and may lack keys
//! just after that. So a client's read that overlaps the switch fails instead of returning a wrong result.

use std::sync::Arc;

use rondo_coordinator::get::{Read, ReadRequest};
use rondo_coordinator::{Failure, Outcome, ReadAnswer};
use rondo_ring::{ReplicationFactor, View};

use super::Driver;
use crate::request::register::without_replicas;

impl Driver {
    /// Fails a read that has overlapped a conversion. Call it when the read ends, with the [`readable_since`] that the
    /// bucket had when the read began.
    ///
    /// That value changes with each conversion, and is `None` while a replica may be between two generations. So a read
    /// is valid only if the value is the same, and not `None`, before and after it.
    ///
    /// It is enough to check on this node. No replica begins the next generation until this node has confirmed the
    /// previous step of the conversion, so this node always knows of a switch first.
    ///
    /// [`readable_since`]: rondo_storage::store::BucketRule::readable_since
    pub(crate) fn check_unconverted(
        &self,
        bucket: &str,
        n: ReplicationFactor,
        since_at_start: Option<u64>,
    ) -> Result<(), Failure> {
        let since_now = self.local.store().buckets().rule_of(bucket).readable_since();
        let was_readable_throughout = since_now.is_some() && since_now == since_at_start;

        // The error says that no replica was available.
        if was_readable_throughout { Ok(()) } else { Err(without_replicas(n, Outcome::NotApplied)) }
    }

    /// Reads a key for the conversion itself. A register is read like any other object, because it has no leader while
    /// its bucket is being converted.
    pub(crate) async fn read_to_convert(
        self: &Arc<Self>,
        request: ReadRequest,
        view: &Arc<View>,
    ) -> Result<ReadAnswer, Failure> {
        let generation = self.local.store().buckets().generation_of(request.key.bucket());
        let now = self.clock.now();

        let read_p95 = |node| self.replicas.read_p95(node);
        let (machine, actions) = Read::start(request, view, read_p95, &self.options, now);
        let answer = self.run(machine, actions, None, now).await.result?;

        // Fails if a replica has sent an object of a later generation than the bucket had when the read began.
        answer.in_generation(generation)
    }
}
