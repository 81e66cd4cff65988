//! Carries out a batch of replica operations that a peer has sent, and responds with their results.
//!
//! The session decodes the whole batch, passes each operation to the server's handler, and waits for the results. Most
//! batches get one response. A forwarded write, however, may wait a long time for its quorum, and must not hold up the
//! others in its batch (P10). A batch of forwarded writes is therefore answered in parts: a response has the results so
//! far, and the peer asks for the rest with further requests on the same connection.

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
/// A larger batch is decoded on another thread, because decoding parses the JSON of forwarded edits. Batches of small
/// values stay below this size.
const DECODED_HERE_BYTES_MAX: usize = 512 << 10;
/// Once a response has reached this size, further values in the same batch are refused.
const VALUES_BYTES_MAX: usize = OP_BYTES_MAX + (8 << 20);
/// The longest time for which the result of a forwarded write waits for the others in its batch (P10).
const PART_INTERVAL: Duration = Duration::from_millis(100);

/// A batch whose operations have begun.
pub(super) struct OpenBatch {
    reply: Arc<BatchReply>,
    /// When the operations that still run are given up.
    due: Instant,
    /// The time between two parts of the response. `None` if the batch is answered as a whole.
    part_interval: Option<Duration>,
}

impl Session {
    /// Begins the operations of a batch, and returns the first response, which is usually the only one.
    pub(super) async fn operations(&self, peer: ProvedPeer, received: Bytes) -> Result<Bytes, Denied> {
        let batch::Request { sender, idle, ops } = if received.len() > DECODED_HERE_BYTES_MAX {
            let decoding = rondo_host::spawn_blocking(move || batch::decode_request(peer.wire, received));
            let decoded = decoding.await.map_err(|_| Denied::Status(StatusCode::SERVICE_UNAVAILABLE))?;
            decoded?
        } else {
            batch::decode_request(peer.wire, received)?
        };

        self.server.handler.epoch_seen(peer.node, sender.epoch);

        // The sender reports what it remembers of this node's disk. That can reveal that the disk is an older copy, so
        // the report is handled before any read.
        self.server.network.on_disk_state(peer.node, &sender.disk);
        tracing::trace!(target: "rondo::step", "{} operations from {}", ops.len(), peer.node);

        let batch = self.begin(peer, ops, idle);
        Ok(self.next_answer(peer, batch).await)
    }

    /// Returns the next response for the batch that has been answered only in part.
    pub(super) async fn rest_of_batch(&self, peer: ProvedPeer) -> Result<Bytes, Denied> {
        let batch = self.open_batch.lock().take().ok_or(Denied::Status(StatusCode::BAD_REQUEST))?;
        Ok(self.next_answer(peer, batch).await)
    }

    /// Passes each operation to the handler. `idle` is how long the sender had been idle on this connection.
    fn begin(&self, peer: ProvedPeer, ops: Vec<Received>, idle: Duration) -> OpenBatch {
        let part_interval = self.part_interval(peer, &ops);
        let reply = BatchReply::new(ops.len());
        let mut longest_remaining = Duration::ZERO;

        for (index, op) in ops.into_iter().enumerate() {
            longest_remaining = longest_remaining.max(op.remaining.min(REMAINING_MAX));

            // The operation could not be decoded. The others are still carried out.
            let Some(request) = op.request else {
                reply.fill(index, Err(ReplicaError::NotSent));
                continue;
            };

            // An upper bound of the time that the batch was in transit.
            let travelled = self.travelled(idle);
            let arrival = Arrival { planned: op.planned, remaining: op.remaining, travelled, trace: op.trace };
            self.server.handler.replica(peer.node, request, arrival, reply.reply_to(index));
        }

        OpenBatch { reply, due: Instant::now() + longest_remaining + GRACE, part_interval }
    }

    /// Returns the time between the parts of the response, or `None` if the batch is answered as a whole.
    ///
    /// Only forwarded writes are answered in parts. In any other batch, all operations wait for the same thing, such as
    /// a sync, and their replies must keep their order (P7).
    fn part_interval(&self, peer: ProvedPeer, ops: &[Received]) -> Option<Duration> {
        let mut requests = ops.iter().filter_map(|op| op.request.as_ref());
        let is_forwarded = requests.all(|request| TrafficClass::of(request).is_forward());
        // The connection's wire version shows whether the peer's release understands a response in parts.
        if !is_forwarded || peer.wire < ClusterVersion::PARTIAL_ANSWERS.0 {
            return None;
        }

        // Each further part costs a round trip, which should be a small share of the wait. So the interval grows by a
        // few round trips for a far peer. The distance of a near one is zero.
        Some(PART_INTERVAL + self.server.network.distance(peer.node) * OVERDUE_TRIPS)
    }

    /// Waits for results and encodes them. Keeps the batch open if some operations are still running.
    async fn next_answer(&self, peer: ProvedPeer, batch: OpenBatch) -> Bytes {
        self.wait_for_results(&batch).await;
        let results = batch.reply.take_results();

        let is_partial = results.iter().any(Option::is_none);
        if is_partial {
            reached("batches answered in parts");
        }
        *self.open_batch.lock() = if is_partial { Some(batch) } else { None };

        let disk = self.server.network.disk_state_for(peer.node);
        batch::encode_replies(peer.wire, &disk, results, VALUES_BYTES_MAX)
    }

    /// Waits until all operations have finished, the batch is due, or there are results to send as a part.
    async fn wait_for_results(&self, batch: &OpenBatch) {
        loop {
            let next_part = match batch.part_interval {
                Some(interval) => Instant::now() + interval,
                None => batch.due,
            };
            if batch.reply.wait_for_all(next_part.min(batch.due)).await {
                return;
            }

            if Instant::now() >= batch.due {
                batch.reply.time_out();
                return;
            }

            // Send the results so far as a part, unless the connection is about to close and could not carry the rest.
            if batch.reply.has_results() && !self.is_ending() {
                return;
            }
        }
    }
}
