//! Carries out a batch of replica operations that a peer has sent, and responds with their results.
//!
//! A `Session` is the accepting end of one connection, and a `ProvedPeer` is the node that has authenticated on it. The
//! session decodes the whole batch, passes each operation to the server's handler, and waits for the results. Most
//! batches get one response.
//!
//! The exception is a batch of *forwarded writes*: client writes that the peer has passed on for this node to
//! coordinate. One of them may wait a long time for its quorum, and must not hold up the others (invariant P10 of the
//! crate). So the batch is answered in parts:
//!
//! 1. The peer sends the writes A, B and C. A and C finish at once, but the replicas of B are down.
//! 2. After 100 ms, `operations` responds with the results of A and C, and keeps the batch in `open_batch`.
//! 3. The peer asks for the rest on the same connection. `rest_of_batch` responds when B has finished or timed out.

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
/// The longest time for which the result of a forwarded write waits for the others in its batch.
const PART_INTERVAL: Duration = Duration::from_millis(100);

/// A batch whose operations have begun.
pub(super) struct OpenBatch {
    /// Collects the results, in one slot for each operation.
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

        // Tell the server which version of the topology the sender has, which may be later than its own.
        self.server.handler.epoch_seen(peer.node, sender.epoch);

        // The sender reports how far it has seen this node's disk progress. If the disk is behind that, it has lost
        // writes, for example by being restored from an old snapshot. The store must learn this before it serves the
        // batch's reads.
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

    /// Passes each operation to the handler. `idle` is the time that the sender let pass between the last response on
    /// this connection and this batch.
    fn begin(&self, peer: ProvedPeer, ops: Vec<Received>, idle: Duration) -> OpenBatch {
        let part_interval = self.part_interval(peer, &ops);
        let reply = BatchReply::new(ops.len());
        let mut longest_remaining = Duration::ZERO;

        for (index, op) in ops.into_iter().enumerate() {
            // `remaining` is the time that the operation had left until its deadline when it was sent.
            longest_remaining = longest_remaining.max(op.remaining.min(REMAINING_MAX));

            // The operation could not be decoded. The others are still carried out.
            let Some(request) = op.request else {
                reply.fill(index, Err(ReplicaError::NotSent));
                continue;
            };

            // An upper bound of the batch's time in transit: the time since this node's last response, less `idle`. The
            // handler refuses a forwarded write that is too old, because the sender has asked another replica by then.
            let travelled = self.travelled(idle);
            // `planned` is the version of the topology from which the sender chose the replicas.
            let arrival = Arrival { planned: op.planned, remaining: op.remaining, travelled, trace: op.trace };
            self.server.handler.replica(peer.node, request, arrival, reply.reply_to(index));
        }

        OpenBatch { reply, due: Instant::now() + longest_remaining + GRACE, part_interval }
    }

    /// Returns the time between the parts of the response, or `None` if the batch is answered as a whole.
    ///
    /// Only forwarded writes are answered in parts. In any other batch, all operations wait for the same thing, such as
    /// a sync, and the sender may rely on getting the results in the order of the operations (P7).
    fn part_interval(&self, peer: ProvedPeer, ops: &[Received]) -> Option<Duration> {
        let mut requests = ops.iter().filter_map(|op| op.request.as_ref());
        let is_forwarded = requests.all(|request| TrafficClass::of(request).is_forward());
        // The connection's wire version shows whether the peer's release understands a response in parts.
        if !is_forwarded || peer.wire < ClusterVersion::PARTIAL_ANSWERS.0 {
            return None;
        }

        // Each further part costs a round trip, which should be a small share of the wait. So a far peer gets four
        // (`OVERDUE_TRIPS`) round trips on top. `distance` is the round trip time of a far peer, and zero for a near
        // one.
        Some(PART_INTERVAL + self.server.network.distance(peer.node) * OVERDUE_TRIPS)
    }

    /// Waits for results and encodes them. Keeps the batch open if some operations are still running.
    async fn next_answer(&self, peer: ProvedPeer, batch: OpenBatch) -> Bytes {
        self.wait_for_results(&batch).await;
        let results = batch.reply.take_results();

        // `None` stands for an operation that is still running.
        let is_partial = results.iter().any(Option::is_none);
        if is_partial {
            // Only tells the simulator that a test has covered this case.
            reached("batches answered in parts");
        }
        *self.open_batch.lock() = if is_partial { Some(batch) } else { None };

        // Each response carries a report on the disks, as each batch does.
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

            // Send the results so far as a part. But if the session is ending, as in a shutdown, keep waiting: the peer
            // could not ask for the rest on a closed connection.
            if batch.reply.has_results() && !self.is_ending() {
                return;
            }
        }
    }
}
