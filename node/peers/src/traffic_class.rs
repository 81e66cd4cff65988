//! The queue of one traffic class to one peer. It does no I/O: the workers (`connection_worker.rs`) send its batches.

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use parking_lot::Mutex;
use rondo_coordinator::register::RegisterMessage;
use rondo_coordinator::{Now, ReplicaError, ReplicaRequest, Trace};
use rondo_host::workers;
use rondo_ring::Epoch;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::batch::Batch;
use super::options::{ClassOptions, OP_BYTES_MAX};
use super::reply::Reply;
use super::stats::PeerStats;
use super::window::Window;

/// A traffic class of replica operations. Classes do not share batches, because an operation waits for the others in its batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TrafficClass {
    /// Reads, answered at once from memory or disk.
    Read = 0,
    /// Durable merges, answered after an fsync.
    Write = 1,
    /// Forwarded writes, answered after the receiver has coordinated them.
    Forward = 2,
    /// Repair. Its own queue keeps it from delaying the other classes.
    Background = 3,
    /// Pages of listings, answered after hundreds of rows have been read.
    List = 4,
    /// Hints for a peer that is back after an absence. Separate for the same reason as repair.
    Hint = 5,
    /// Forwarded writes that wait for no other site. The others can take a long round trip, or their whole time in a cut.
    LocalForward = 6,
}

impl TrafficClass {
    /// All classes, in order.
    pub const ALL: [Self; 7] =
        [Self::Read, Self::Write, Self::Forward, Self::Background, Self::List, Self::Hint, Self::LocalForward];

    /// The class of an operation.
    pub fn of(request: &ReplicaRequest) -> Self {
        match request {
            ReplicaRequest::Read { .. }
            | ReplicaRequest::ReadForCondition { .. }
            | ReplicaRequest::MayEvaluate { .. } => Self::Read,
            // A hint replaces the write to an absent replica, so it is as urgent as a write.
            ReplicaRequest::Merge { .. } | ReplicaRequest::Hint { .. } => Self::Write,
            ReplicaRequest::Forward(write) if write.is_local => Self::LocalForward,
            ReplicaRequest::Forward(_) => Self::Forward,
            ReplicaRequest::List(_) => Self::List,
            ReplicaRequest::Deliver { .. } => Self::Hint,
            ReplicaRequest::Register(message) => match &**message {
                RegisterMessage::Consult { .. } | RegisterMessage::Lease { .. } | RegisterMessage::StepDown => {
                    Self::Read
                }
                RegisterMessage::Promise { .. }
                | RegisterMessage::Accept { .. }
                | RegisterMessage::AcceptIntoReserve { .. }
                | RegisterMessage::Confirm { .. }
                | RegisterMessage::Sync => Self::Write,
                RegisterMessage::Learn { .. } => Self::Background,
                // The leader may have to wait for other nodes.
                RegisterMessage::Propose(_) => Self::Forward,
            },
        }
    }

    /// Whether the receiver coordinates these operations, so that they wait for other nodes.
    pub(super) fn is_forward(self) -> bool {
        matches!(self, Self::Forward | Self::LocalForward)
    }

    /// Short name, for metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Write => "write",
            Self::Forward => "forward",
            Self::Background => "background",
            Self::List => "list",
            Self::Hint => "hint",
            Self::LocalForward => "local_forward",
        }
    }
}

impl fmt::Display for TrafficClass {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// Whether the queue accepts operations.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum QueueGate {
    /// The last attempt to connect succeeded, or there was none.
    Open,
    /// The last attempt to connect failed. Operations are refused until `retry_at`, or until the peer has answered or
    /// connected after `since`. The next operation then starts another attempt.
    Broken { since: Now, retry_at: Instant },
}

impl QueueGate {
    /// A peer that came back is tried at once. If it were left out until `retry_at` and another node failed, two nodes
    /// would be missing.
    fn refuses(self, peer: &PeerStats) -> bool {
        match self {
            Self::Open => false,
            Self::Broken { since, retry_at } => Instant::now() < retry_at && !peer.was_alive_since(since),
        }
    }
}

struct State {
    batches: VecDeque<Batch>,
    ops: usize,
    bytes: usize,
    /// The part of `bytes` that the other workers know of.
    shared_bytes: usize,
    gate: QueueGate,
    /// Slots with a connection.
    connections: usize,
    /// Consecutive failed connection attempts.
    failures: u32,
    /// Bytes of the last batch taken, used as the initial capacity of the next buffer.
    capacity: usize,
    window: Window,
}

/// A queue that is bounded in operations and in bytes.
pub(super) struct ClassQueue {
    class: TrafficClass,
    options: ClassOptions,
    stats: Arc<PeerStats>,
    state: Mutex<State>,
    arrivals: Notify,
}

impl ClassQueue {
    pub(super) fn new(class: TrafficClass, options: ClassOptions, stats: Arc<PeerStats>) -> Self {
        let state = State {
            batches: VecDeque::new(),
            ops: 0,
            bytes: 0,
            shared_bytes: 0,
            gate: QueueGate::Open,
            connections: 0,
            failures: 0,
            capacity: 0,
            window: Window::new(options.batch_bytes_max),
        };
        Self { class, options, stats, state: Mutex::new(state), arrivals: Notify::new() }
    }

    pub(super) fn options(&self) -> &ClassOptions {
        &self.options
    }

    pub(super) fn with_window<T>(&self, work: impl FnOnce(&mut Window) -> T) -> T {
        work(&mut self.state.lock().window)
    }

    /// Queues an operation. If it is refused, returns its reply.
    pub(super) fn push(
        &self,
        request: &ReplicaRequest,
        planned: Epoch,
        trace: Option<&Trace>,
        deadline: Instant,
        reply: Reply,
    ) -> Result<(), Reply> {
        let mut state = self.state.lock();
        let others = self.stats.queued_bytes[self.class as usize].load(Relaxed) as usize - state.shared_bytes;
        let full = state.ops >= self.options.queue_ops_max || state.bytes + others >= self.options.queue_bytes_max;
        if full || state.gate.refuses(&self.stats) {
            return Err(reply);
        }
        state.add(&self.options, request, planned, trace, deadline, reply)?;
        self.share_bytes(&mut state);
        drop(state);
        // The worker that began to wait last most likely has a connection.
        self.arrivals.notify_last();
        Ok(())
    }

    /// Tells the other workers what is queued here. It does so in steps, so that short queues write to no shared memory.
    fn share_bytes(&self, state: &mut State) {
        const STEP_BYTES: usize = 64 << 10;
        let bytes = state.bytes - state.bytes % STEP_BYTES;
        let before = std::mem::replace(&mut state.shared_bytes, bytes);
        if bytes != before {
            self.stats.queued_bytes[self.class as usize].fetch_add((bytes as u64).wrapping_sub(before as u64), Relaxed);
        }
    }

    /// Returns once an operation is queued.
    pub(super) async fn wait(&self) {
        while self.state.lock().batches.is_empty() {
            self.arrivals.notified().await;
        }
    }

    /// Wakes another worker to send the queued operations, because this one cannot.
    pub(super) fn wake_another(&self) {
        self.arrivals.notify_one();
    }

    /// The size of the oldest batch.
    pub(super) fn next_bytes(&self) -> Option<usize> {
        self.state.lock().batches.front().map(Batch::frames_bytes)
    }

    /// Removes and returns the oldest batch.
    pub(super) fn take(&self) -> Option<Batch> {
        let mut state = self.state.lock();
        let batch = state.batches.pop_front()?;
        state.ops -= batch.ops.len();
        state.bytes -= batch.frames_bytes();
        self.share_bytes(&mut state);
        state.capacity = batch.frames_bytes();
        // Once batches are full, only the queues of further workers can carry more.
        workers::note_strain(batch.ops.len() as f64 / self.options.batch_ops_max as f64);
        workers::note_strain(batch.frames_bytes() as f64 / state.window.bytes() as f64);
        if !state.batches.is_empty() {
            self.arrivals.notify_one();
        }
        Some(batch)
    }

    /// Puts an unsent batch back at the front of the queue.
    pub(super) fn restore(&self, batch: Batch) {
        let mut state = self.state.lock();
        state.ops += batch.ops.len();
        state.bytes += batch.frames_bytes();
        self.share_bytes(&mut state);
        state.batches.push_front(batch);
        drop(state);
        self.arrivals.notify_one();
    }

    /// Answers queued operations whose deadline has passed. Their bytes are removed when the batch is sealed.
    pub(super) fn expire(&self, now: Instant) {
        let mut late: Vec<Reply> = Vec::new();
        for op in self.state.lock().batches.iter_mut().flat_map(|batch| &mut batch.ops) {
            if op.deadline <= now {
                late.extend(op.reply.take());
            }
        }
        self.fail(late, ReplicaError::NotSent);
    }

    /// Records that a worker has connected, so the peer is reachable.
    pub(super) fn on_connected(&self) {
        let mut state = self.state.lock();
        state.connections += 1;
        state.failures = 0;
        state.gate = QueueGate::Open;
    }

    /// Records that a worker's connection has ended.
    pub(super) fn on_disconnected(&self) {
        self.state.lock().connections -= 1;
    }

    /// Whether any worker has a connection.
    pub(super) fn has_connection(&self) -> bool {
        self.connections() > 0
    }

    pub(super) fn connections(&self) -> usize {
        self.state.lock().connections
    }

    /// Whether the last connection or attempt failed.
    pub(super) fn is_broken(&self) -> bool {
        self.state.lock().gate != QueueGate::Open
    }

    /// Counts a failed attempt. Returns how many failed in a row.
    pub(super) fn count_failure(&self) -> u32 {
        let mut state = self.state.lock();
        state.failures = state.failures.saturating_add(1);
        state.failures
    }

    /// Refuses new operations until `retry_at`, and fails all queued ones.
    pub(super) fn refuse_until(&self, retry_at: Instant) {
        let batches = {
            let mut state = self.state.lock();
            state.gate = QueueGate::Broken { since: self.stats.now(), retry_at };
            (state.ops, state.bytes) = (0, 0);
            self.share_bytes(&mut state);
            std::mem::take(&mut state.batches)
        };
        self.fail(batches.into_iter().flat_map(|batch| batch.ops).filter_map(|op| op.reply), ReplicaError::NotSent);
    }

    /// Makes the next connection attempt count as one after a failure. Operations are accepted meanwhile.
    pub(super) fn mark_broken(&self) {
        self.state.lock().gate = QueueGate::Broken { since: self.stats.now(), retry_at: Instant::now() };
    }

    /// Answers with an error, and counts it. The caller must hold no lock: a reply can queue the next operation.
    pub(super) fn fail(&self, replies: impl IntoIterator<Item = Reply>, error: ReplicaError) {
        for reply in replies {
            self.stats.op_failed(self.class, error);
            reply.send(Err(error));
        }
    }
}

impl Drop for ClassQueue {
    fn drop(&mut self) {
        self.stats.queued_bytes[self.class as usize].fetch_sub(self.state.get_mut().shared_bytes as u64, Relaxed);
    }
}

impl State {
    #[allow(clippy::too_many_arguments, reason = "the parts of one operation, passed on")]
    fn add(
        &mut self,
        options: &ClassOptions,
        request: &ReplicaRequest,
        planned: Epoch,
        trace: Option<&Trace>,
        deadline: Instant,
        reply: Reply,
    ) -> Result<(), Reply> {
        let bytes_max = self.window.bytes();
        let full = |batch: &Batch| batch.ops.len() >= options.batch_ops_max || batch.frames_bytes() >= bytes_max;
        let mut batch = match self.batches.pop_back() {
            Some(batch) if !full(&batch) => batch,
            other => {
                self.batches.extend(other);
                Batch::new(self.capacity.min(bytes_max))
            }
        };
        let frame_bytes = batch.push(request, planned, trace, deadline, reply);
        let too_large = frame_bytes > OP_BYTES_MAX;
        let is_full = batch.ops.len() > 1 && batch.frames_bytes() > bytes_max;
        let moved = if too_large || is_full { batch.pop() } else { None };
        if !batch.ops.is_empty() {
            self.batches.push_back(batch);
        }
        if let Some((frame, op)) = moved {
            if too_large {
                return op.reply.map_or(Ok(()), Err);
            }
            let mut next = Batch::new(frame.len());
            next.append(&frame, op);
            self.batches.push_back(next);
        }
        self.ops += 1;
        self.bytes += frame_bytes;
        Ok(())
    }
}
