//! The traffic classes, and the queue of one class from one worker thread to one peer.
//!
//! An operation waits for the others in its batch. So operations that wait for different things, such as reads and
//! synced writes, belong to different classes ([`TrafficClass`]), each with its own queue and connections.
//!
//! [`ClassQueue`] does no I/O. `client.rs` pushes operations, which are encoded into batches as they arrive. The task
//! of each connection (`connection_worker.rs`) takes whole batches and sends them:
//!
//! ```text
//! push -> [op8 op7] [op6 op5 op4] [op3 op2 op1] -> take
//!          filling       full          full
//! ```
//!
//! A batch is full at a fixed number of operations, or at a number of bytes called the *window*. A batch that is not
//! full can be taken too. The queue refuses operations at once while it is full, or while the peer is known to be
//! unreachable (P5).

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

/// A kind of replica operation. Operations of different classes never share a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TrafficClass {
    /// Reads, answered at once from memory or disk.
    Read = 0,
    /// Writes that the replica merges into its row, answered after an fsync.
    Write = 1,
    /// Forwarded writes, answered after the receiver has coordinated them.
    Forward = 2,
    /// Repair. Its own queue keeps it from delaying the other classes.
    Background = 3,
    /// Pages of listings, answered after hundreds of rows have been read.
    List = 4,
    /// Hints for a peer that is back after an absence. They have their own queue for the same reason as repair.
    Hint = 5,
    /// Forwarded writes that the receiver can complete within its own region or zone. They are kept apart from the
    /// other forwarded writes, which can take a long round trip, or their whole timeout during a network partition.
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
            // The messages for linearizable keys are divided by what they wait for: `Read` if they are answered at
            // once, and `Write` if they can wait for a sync. `Learn` only spreads a version that a majority has
            // already accepted, so it is not urgent.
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
    /// The last attempt to connect failed at `since`. Operations are refused until `retry_at`, or until the peer
    /// responds or connects. The next operation then starts another attempt.
    Broken { since: Now, retry_at: Instant },
}

impl QueueGate {
    /// Whether new operations are refused: until `retry_at`, unless the peer has shown a sign of life since the
    /// failure.
    ///
    /// Without that exception, a peer that is back would stay unused. If another node failed meanwhile, requests would
    /// lack two replicas although only one is down.
    fn refuses(self, peer: &PeerStats) -> bool {
        match self {
            Self::Open => false,
            Self::Broken { since, retry_at } => Instant::now() < retry_at && !peer.was_alive_since(since),
        }
    }
}

struct QueueState {
    /// Oldest first. New operations go into the last batch.
    batches: VecDeque<Batch>,
    /// The number of operations in `batches`.
    ops: usize,
    /// The size of their frames. A frame is one encoded operation.
    bytes: usize,
    /// The part of `bytes` that is counted in the peer's statistics, where other worker threads see it.
    published_bytes: usize,
    gate: QueueGate,
    /// The number of open connections.
    connections: usize,
    /// Consecutive failed connection attempts.
    failures: u32,
    /// The size of the last batch that was taken. The next buffer starts with this capacity.
    last_batch_bytes: usize,
    /// The limit on a batch's bytes, which shrinks while the link is congested.
    window: Window,
}

/// A queue that is bounded in operations and in bytes.
pub(super) struct ClassQueue {
    class: TrafficClass,
    options: ClassOptions,
    stats: Arc<PeerStats>,
    state: Mutex<QueueState>,
    /// Wakes the task of a connection when there is a batch to send.
    arrivals: Notify,
}

impl ClassQueue {
    pub(super) fn new(class: TrafficClass, options: ClassOptions, stats: Arc<PeerStats>) -> Self {
        let state = QueueState {
            batches: VecDeque::new(),
            ops: 0,
            bytes: 0,
            published_bytes: 0,
            gate: QueueGate::Open,
            connections: 0,
            failures: 0,
            last_batch_bytes: 0,
            window: Window::new(options.batch_bytes_max),
        };
        Self { class, options, stats, state: Mutex::new(state), arrivals: Notify::new() }
    }

    pub(super) fn options(&self) -> &ClassOptions {
        &self.options
    }

    /// Runs `work` on the window, which limits the size of batches, while the queue is locked.
    pub(super) fn with_window<T>(&self, work: impl FnOnce(&mut Window) -> T) -> T {
        work(&mut self.state.lock().window)
    }

    /// Queues an operation. If it is refused, returns its reply callback, which the caller must fail. `planned` is the
    /// epoch of the topology from which the operation's replicas were chosen.
    pub(super) fn push(
        &self,
        request: &ReplicaRequest,
        planned: Epoch,
        trace: Option<&Trace>,
        deadline: Instant,
        reply: Reply,
    ) -> Result<(), Reply> {
        let mut state = self.state.lock();

        // The limit in bytes applies to the queues of all worker threads together.
        let published_by_all = self.stats.queued_bytes[self.class as usize].load(Relaxed) as usize;
        let bytes_of_others = published_by_all - state.published_bytes;
        let is_full =
            state.ops >= self.options.queue_ops_max || state.bytes + bytes_of_others >= self.options.queue_bytes_max;
        if is_full || state.gate.refuses(&self.stats) {
            return Err(reply);
        }

        state.add(&self.options, request, planned, trace, deadline, reply)?;
        self.publish_bytes(&mut state);
        drop(state);

        // Each connection has a task, which connects only when it gets work. Wake the one that began to wait last: it
        // has worked most recently, so it is the most likely to be connected already.
        self.arrivals.notify_last();
        Ok(())
    }

    /// Tells the other worker threads how many bytes are queued here. The number is rounded down to a step, so that
    /// short queues never write to shared memory.
    fn publish_bytes(&self, state: &mut QueueState) {
        const STEP_BYTES: usize = 64 << 10;
        let rounded = state.bytes - state.bytes % STEP_BYTES;
        let before = std::mem::replace(&mut state.published_bytes, rounded);

        if rounded != before {
            // One addition handles both directions: in wrapping arithmetic, adding `rounded - before` subtracts if the
            // queue has shrunk.
            let change = (rounded as u64).wrapping_sub(before as u64);
            self.stats.queued_bytes[self.class as usize].fetch_add(change, Relaxed);
        }
    }

    /// Returns once an operation is queued.
    pub(super) async fn wait(&self) {
        while self.state.lock().batches.is_empty() {
            self.arrivals.notified().await;
        }
    }

    /// Wakes the task of another connection to send the queued operations, because the caller cannot.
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
        self.publish_bytes(&mut state);
        state.last_batch_bytes = batch.frames_bytes();

        // The node starts to use more worker threads when they report a *strain* near 1. Report how full the batch is:
        // once batches are full, only further threads, with queues of their own, can carry more.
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
        self.publish_bytes(&mut state);
        state.batches.push_front(batch);
        drop(state);

        self.arrivals.notify_one();
    }

    /// Fails the queued operations whose deadline has passed. They stay in their batch without a callback, and are
    /// removed just before it is sent.
    pub(super) fn expire(&self, now: Instant) {
        let mut late: Vec<Reply> = Vec::new();
        for op in self.state.lock().batches.iter_mut().flat_map(|batch| &mut batch.ops) {
            if op.deadline <= now {
                late.extend(op.reply.take());
            }
        }

        self.fail(late, ReplicaError::NotSent);
    }

    /// Records that a connection has opened, so the peer is reachable.
    pub(super) fn on_connected(&self) {
        let mut state = self.state.lock();
        state.connections += 1;
        state.failures = 0;
        state.gate = QueueGate::Open;
    }

    /// Records that a connection has ended.
    pub(super) fn on_disconnected(&self) {
        self.state.lock().connections -= 1;
    }

    /// Whether the queue has an open connection.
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
            state.ops = 0;
            state.bytes = 0;
            self.publish_bytes(&mut state);
            std::mem::take(&mut state.batches)
        };

        let replies = batches.into_iter().flat_map(|batch| batch.ops).filter_map(|op| op.reply);
        self.fail(replies, ReplicaError::NotSent);
    }

    /// Records that a connection has broken, for `is_broken`. Unlike after `refuse_until`, new operations are accepted.
    pub(super) fn mark_broken(&self) {
        self.state.lock().gate = QueueGate::Broken { since: self.stats.now(), retry_at: Instant::now() };
    }

    /// Gives each operation the error, and counts it. The caller must hold no lock, because a reply callback can queue
    /// the next operation.
    pub(super) fn fail(&self, replies: impl IntoIterator<Item = Reply>, error: ReplicaError) {
        for reply in replies {
            self.stats.op_failed(self.class, error);
            reply.send(Err(error));
        }
    }
}

impl Drop for ClassQueue {
    fn drop(&mut self) {
        let published = self.state.get_mut().published_bytes as u64;
        self.stats.queued_bytes[self.class as usize].fetch_sub(published, Relaxed);
    }
}

impl QueueState {
    /// Encodes an operation into the newest batch, or into a new one if it does not fit. Returns the reply callback if
    /// the operation is too large for any batch.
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
        let mut batch = self.take_batch_with_room(options.batch_ops_max, bytes_max);

        // The size of an operation is known only once it is encoded. So it is added first, and removed if it does not
        // fit. An operation that is alone in its batch may exceed the window.
        let frame_bytes = batch.push(request, planned, trace, deadline, reply);
        let is_too_large = frame_bytes > OP_BYTES_MAX;
        let overfills_batch = batch.ops.len() > 1 && batch.frames_bytes() > bytes_max;
        let removed = if is_too_large || overfills_batch { batch.pop() } else { None };

        if !batch.ops.is_empty() {
            self.batches.push_back(batch);
        }

        if let Some((frame, op)) = removed {
            if is_too_large {
                // The operation was pushed just above, so it still has its callback.
                return match op.reply {
                    Some(reply) => Err(reply),
                    None => Ok(()),
                };
            }

            let mut next = Batch::new(frame.len());
            next.append(&frame, op);
            self.batches.push_back(next);
        }

        self.ops += 1;
        self.bytes += frame_bytes;
        Ok(())
    }

    /// Takes the newest batch out of the queue if it has room, and otherwise returns a new one.
    #[inline]
    fn take_batch_with_room(&mut self, ops_max: usize, bytes_max: usize) -> Batch {
        let has_room = |batch: &mut Batch| batch.ops.len() < ops_max && batch.frames_bytes() < bytes_max;

        match self.batches.pop_back_if(has_room) {
            Some(batch) => batch,
            None => Batch::new(self.last_batch_bytes.min(bytes_max)),
        }
    }
}
