//! Carries out a received batch, and answers it.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hyper::StatusCode;
use rondo_coordinator::ReplicaError;
use rondo_ring::ClusterVersion;
use rondo_simulation::reached;
use tokio::time::Instant;

use super::batch_reply::BatchReply;
use super::{Denied, ProvedPeer, Session};
use crate::TrafficClass;
use crate::batch::{self, Received};
use crate::options::OP_BYTES_MAX;
use crate::serve::Arrival;
use crate::stats::OVERDUE_TRIPS;

/// Maximum time to wait for an operation, regardless of its deadline.
const REMAINING_MAX: Duration = Duration::from_secs(60);
/// How long a reply may exceed the operation's deadline. A later one indicates a fault in this node.
const GRACE: Duration = Duration::from_millis(100);
/// A larger batch is decoded on another thread, because that reads the JSON of forwarded edits. Batches of small values stay below it.
const DECODED_HERE_BYTES_MAX: usize = 512 << 10;
/// Size of an answer from which on further values in the same batch are refused.
const VALUES_BYTES_MAX: usize = OP_BYTES_MAX + (8 << 20);
/// The longest time for which the result of a forwarded write waits for the others in its batch (P10).
const PART_INTERVAL: Duration = Duration::from_millis(100);

/// A batch whose operations have begun.
pub(super) struct OpenBatch {
    reply: Arc<BatchReply>,
    /// When the operations that still run are given up.
    due: Instant,
    /// The time between two answers. `None` if the batch is answered as a whole.
    part_interval: Option<Duration>,
}

impl Session {
    pub(super) async fn operations(&self, peer: ProvedPeer, received: Bytes) -> Result<Bytes, Denied> {
        let batch::Request { sender, idle, ops } = if received.len() > DECODED_HERE_BYTES_MAX {
            let decoding = rondo_host::spawn_blocking(move || batch::decode_request(peer.wire, received));
            decoding.await.map_err(|_| Denied::Status(StatusCode::SERVICE_UNAVAILABLE))??
        } else {
            batch::decode_request(peer.wire, received)?
        };

        self.server.handler.epoch_seen(peer.node, sender.epoch);
        // This can reveal that the local disk is an older copy, so it comes before any read.
        self.server.network.on_disk_state(peer.node, &sender.disk);
        tracing::trace!(target: "rondo::step", "{} operations from {}", ops.len(), peer.node);

        let batch = self.begin(peer, ops, idle);
        Ok(self.next_answer(peer, batch).await)
    }

    pub(super) async fn rest_of_batch(&self, peer: ProvedPeer) -> Result<Bytes, Denied> {
        let batch = self.open_batch.lock().take().ok_or(Denied::Status(StatusCode::BAD_REQUEST))?;
        Ok(self.next_answer(peer, batch).await)
    }

    fn begin(&self, peer: ProvedPeer, ops: Vec<Received>, idle: Duration) -> OpenBatch {
        let part_interval = self.part_interval(peer, &ops);
        let reply = BatchReply::new(ops.len());
        let mut longest = Duration::ZERO;

        for (index, op) in ops.into_iter().enumerate() {
            longest = longest.max(op.remaining.min(REMAINING_MAX));
            let Some(request) = op.request else {
                reply.fill(index, Err(ReplicaError::NotSent));
                continue;
            };

            let travelled = self.travelled(idle);
            let arrival = Arrival { planned: op.planned, remaining: op.remaining, travelled, trace: op.trace };
            self.server.handler.replica(peer.node, request, arrival, reply.reply_to(index));
        }

        OpenBatch { reply, due: Instant::now() + longest + GRACE, part_interval }
    }

    /// Only forwarded writes are answered in parts. Other operations wait for the same thing, and must keep their order (P7).
    fn part_interval(&self, peer: ProvedPeer, ops: &[Received]) -> Option<Duration> {
        let mut requests = ops.iter().filter_map(|op| op.request.as_ref());
        let is_forwarded = requests.all(|request| TrafficClass::of(request).is_forward());
        if !is_forwarded || peer.wire < ClusterVersion::PARTIAL_ANSWERS.0 {
            return None;
        }

        // Each further part costs a round trip, which should be a small share of the wait.
        Some(PART_INTERVAL + self.server.network.distance(peer.node) * OVERDUE_TRIPS)
    }

    async fn next_answer(&self, peer: ProvedPeer, batch: OpenBatch) -> Bytes {
        self.wait_for_results(&batch).await;
        let results = batch.reply.take_results();

        let is_partial = results.iter().any(Option::is_none);
        if is_partial {
            reached("batches answered in parts");
        }
        *self.open_batch.lock() = is_partial.then_some(batch);

        let disk = self.server.network.disk_state_for(peer.node);
        batch::encode_replies(peer.wire, &disk, results, VALUES_BYTES_MAX)
    }

    async fn wait_for_results(&self, batch: &OpenBatch) {
        loop {
            let next_part = batch.part_interval.map_or(batch.due, |interval| Instant::now() + interval);
            if batch.reply.wait_for_all(next_part.min(batch.due)).await {
                return;
            }
            if Instant::now() >= batch.due {
                return batch.reply.time_out();
            }

            // A connection that is about to close could not carry the rest.
            if batch.reply.has_results() && !self.is_ending() {
                return;
            }
        }
    }
}
