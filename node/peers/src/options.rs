//! Limits and timeouts of the communication between nodes, with their defaults.
//!
//! [`PeerOptions`] is fixed when the node's `Network` is created. It has one [`ClassOptions`] for each kind of replica
//! operation (a traffic class), the timeouts for connecting, and the [`ServerOptions`] of the accepting side.
//!
//! Each *worker*, a thread that serves requests, has its own queue for each peer and class, from which it sends
//! operations in batches. For example, this is what the defaults do to a batch of reads that a peer leaves unanswered:
//!
//! ```text
//! after 50 ms at the earliest   failover_delay_min   a waiting request turns to another replica
//! after 300 ms                  suspect_after        new requests prefer other replicas
//! after 2 s                     batch_timeout        the connection is closed
//! ```

use std::time::Duration;

use rondo_coordinator::wire::OBJECT_BYTES_MAX;

use super::TrafficClass;

/// Maximum size of one operation: an object with its key and frame.
pub(super) const OP_BYTES_MAX: usize = OBJECT_BYTES_MAX + (256 << 10);
/// Maximum size of one *control message*: any message that is not a replica operation, such as gossip. The largest are
/// those of anti-entropy, with 2 MiB plus one object.
pub(super) const CONTROL_BYTES_MAX: usize = OP_BYTES_MAX + (3 << 20);
/// Maximum number of operations in a batch that a server accepts.
pub(super) const BATCH_OPS_MAX: usize = 4_096;
/// How long a peer may stay silent before the connection of an overdue handshake or control message is closed.
///
/// The caller gets its timeout earlier, but the connection is kept for reuse. Otherwise each retry would cost a slow
/// peer another handshake (P9).
pub(super) const LATE_MAX: Duration = Duration::from_secs(10);
/// `with_queues_of` shrinks batches so that a queue has room for this many full ones.
const BATCHES_PER_QUEUE: usize = 16;

/// Options of one traffic class, from one worker to one peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClassOptions {
    /// The number of regular connections, at least 1. Each has one batch in flight. A far or slow peer gets further
    /// ones.
    pub connections: usize,
    /// Maximum number of operations in a batch: 1 to 4,096.
    pub batch_ops_max: usize,
    /// Maximum size of a batch in bytes. A larger single operation is sent alone.
    pub batch_bytes_max: usize,
    /// Maximum number of queued operations. Further ones fail at once with `NotSent`, the error which guarantees that
    /// the peer has not begun the operation.
    pub queue_ops_max: usize,
    /// Once the queues of all workers together hold this many bytes, further operations fail with `NotSent` at once.
    pub queue_bytes_max: usize,
    /// An unanswered batch ends its connection if no bytes have moved for this long.
    pub batch_timeout: Duration,
    /// A batch without a response for this long makes the peer suspect, so that requests prefer other replicas.
    pub suspect_after: Duration,
}

impl ClassOptions {
    /// The options for operations that a client waits for. The other defaults are derived from them.
    const FOREGROUND: Self = Self {
        connections: 1,
        batch_ops_max: 256,
        batch_bytes_max: 4 << 20,
        queue_ops_max: 4_096,
        queue_bytes_max: 64 << 20,
        batch_timeout: Duration::from_secs(2),
        suspect_after: Duration::from_millis(300),
    };
}

/// Options of the peer transport.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerOptions {
    /// Reads of single keys.
    pub read: ClassOptions,
    /// Writes that the replica merges into its row, and acknowledges after a sync.
    pub write: ClassOptions,
    /// Clients' writes that are forwarded for the peer to coordinate. A batch holds its connection until its slowest
    /// write ends, so several batches are in flight.
    pub forward: ClassOptions,
    /// Background work, such as repair.
    pub background: ClassOptions,
    /// Pages of listings. A batch has few of them, because they are large and a batch is answered as a whole.
    pub list: ClassOptions,
    /// Delivery of hints. Batches are small, so that a busy peer's response comes soon.
    pub hint: ClassOptions,
    /// How long a sender waits for each step of a new connection: name lookup with TCP, TLS, and the two requests of
    /// the handshake, in which the nodes introduce themselves and prove that they know the cluster's secret.
    pub connect_timeout: Duration,
    /// The shortest time limit of a control message. A caller that names a shorter limit gets this one.
    pub control_timeout_min: Duration,
    /// The shortest time that a request waits for a silent peer before it turns to another. A healthy process on a busy
    /// machine can be silent for nearly this long.
    pub failover_delay_min: Duration,
    /// How long operations wait for a connection after a failed attempt. Then they fail with `NotSent`.
    pub reconnect_patience: Duration,
    /// Shortest pause after a failed connection attempt. Each further failure doubles it, with jitter.
    pub backoff_min: Duration,
    /// Longest pause after a failed connection attempt.
    pub backoff_max: Duration,
    /// Options of the accepting side.
    pub server: ServerOptions,
}

impl PeerOptions {
    /// Limits the queue of each traffic class to this number of bytes, and its batches in proportion.
    #[must_use]
    pub fn with_queues_of(mut self, bytes: usize) -> Self {
        for class in self.classes_mut() {
            class.queue_bytes_max = class.queue_bytes_max.min(bytes);
            class.batch_bytes_max = class.batch_bytes_max.min(bytes / BATCHES_PER_QUEUE);
        }
        self
    }

    /// Raises each timeout that is shorter than `least`. `suspect_after` stays, so that requests still turn from a slow
    /// peer to other replicas just as early.
    #[must_use]
    pub fn with_timeouts_of_at_least(mut self, least: Duration) -> Self {
        let raise = |timeout: &mut Duration| *timeout = least.max(*timeout);

        for class in self.classes_mut() {
            raise(&mut class.batch_timeout);
        }

        raise(&mut self.connect_timeout);
        raise(&mut self.control_timeout_min);
        raise(&mut self.server.handshake_timeout);
        raise(&mut self.server.body_timeout);
        self
    }

    fn classes_mut(&mut self) -> [&mut ClassOptions; 6] {
        [&mut self.read, &mut self.write, &mut self.forward, &mut self.background, &mut self.list, &mut self.hint]
    }

    /// The options of a traffic class.
    pub(crate) fn class(&self, class: TrafficClass) -> &ClassOptions {
        match class {
            TrafficClass::Read => &self.read,
            TrafficClass::Write => &self.write,
            TrafficClass::Forward | TrafficClass::LocalForward => &self.forward,
            TrafficClass::Background => &self.background,
            TrafficClass::List => &self.list,
            TrafficClass::Hint => &self.hint,
        }
    }
}

impl Default for PeerOptions {
    fn default() -> Self {
        let forward = ClassOptions {
            connections: 8,
            batch_timeout: Duration::from_secs(10),
            suspect_after: Duration::from_secs(1),
            ..ClassOptions::FOREGROUND
        };

        let background = ClassOptions {
            queue_ops_max: 1_024,
            batch_timeout: Duration::from_secs(10),
            suspect_after: Duration::from_secs(5),
            ..ClassOptions::FOREGROUND
        };

        let list = ClassOptions {
            connections: 2,
            batch_ops_max: 4,
            queue_ops_max: 256,
            batch_timeout: Duration::from_secs(5),
            suspect_after: Duration::from_secs(2),
            ..ClassOptions::FOREGROUND
        };

        let hint = ClassOptions {
            batch_ops_max: 64,
            batch_bytes_max: 1 << 20,
            queue_ops_max: 256,
            batch_timeout: Duration::from_secs(5),
            suspect_after: Duration::from_secs(5),
            ..ClassOptions::FOREGROUND
        };

        Self {
            read: ClassOptions::FOREGROUND,
            // Each batch waits for a sync. So it has room for all the writes that a client's batch request has in
            // progress, which then share that sync.
            write: ClassOptions { batch_ops_max: 512, ..ClassOptions::FOREGROUND },
            forward,
            background,
            list,
            hint,
            connect_timeout: Duration::from_secs(1),
            control_timeout_min: Duration::ZERO,
            failover_delay_min: Duration::from_millis(50),
            reconnect_patience: Duration::from_millis(100),
            backoff_min: Duration::from_millis(50),
            backoff_max: Duration::from_secs(1),
            server: ServerOptions::default(),
        }
    }
}

/// Options of the accepting side.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerOptions {
    /// Maximum number of connections. Further ones are closed at once.
    pub connections_max: usize,
    /// Maximum number of connections whose handshake is not complete.
    pub handshakes_max: usize,
    /// Time limit for TLS, and for each of the handshake's two requests. If it passes, the connection is closed.
    pub handshake_timeout: Duration,
    /// A connection without a complete request for this long is closed.
    pub idle_timeout: Duration,
    /// Longest pause while a body is received.
    pub body_timeout: Duration,
    /// Maximum size of a batch in bytes.
    pub batch_bytes_max: usize,
}

impl Default for ServerOptions {
    fn default() -> Self {
        Self {
            connections_max: 4_096,
            handshakes_max: 128,
            handshake_timeout: Duration::from_secs(5),
            idle_timeout: Duration::from_secs(120),
            body_timeout: Duration::from_secs(10),
            batch_bytes_max: OP_BYTES_MAX + (8 << 20),
        }
    }
}
