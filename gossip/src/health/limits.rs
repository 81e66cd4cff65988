//! Every threshold of the health monitor, with its reason. `docs/start/guarantees.md` has those that an operator
//! notices.
//!
//! The monitor judges this node's disk and process, its peers, and the network paths to them. A node that cannot write
//! in time *steps down*: it lets other replicas coordinate writes and lead keys.
//!
//! These are the states that the limits define:
//!
//! ```text
//! subject        state      meaning
//! this disk      slow       its syncs take 16 times as long as those of peers; the node steps down
//!                stuck      it is slow, and its syncs take at least 1 s
//! this process   paused     it does not run, for example because of a CPU limit
//! a peer         stalled    it is silent while other peers answer
//!                sluggish   it answers, but its writes take 6 times as long as those of every other peer
//! a path         narrow     it loses large packets, but delivers small ones
//! ```
//!
//! The status also reports on this disk and this process by absolute limits, which involve no peer. The names of those
//! limits use `SLOW` and `STALLED` in another sense, which their section explains.

use std::time::Duration;

/// The limits that follow from the settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The shortest *failover delay*, the time for which a request waits for a silent peer before it turns to another.
    /// A healthy process on a busy machine can be silent for nearly this long.
    pub(super) failover_delay_min: Duration,
    /// A disk sync, or a pause in which this process did not run, counts as long from this duration on. The operator is
    /// not told of shorter ones.
    pub(super) long_delay: Duration,
}

impl Limits {
    /// Derives the limits from two settings.
    pub fn new(failover_delay_min: Duration, peer_timeout_min: Duration) -> Self {
        // An operator who raises `peer_timeout_min` expects an overloaded machine, so the absolute limits rise with it.
        let long_delay = LONG_DELAY_MIN.max(peer_timeout_min / 5);
        Self { failover_delay_min, long_delay }
    }

    /// The sync time from which this node compares its disk with the peers' disks.
    pub(super) fn late_sync(self) -> Duration {
        self.failover_delay_min / 2
    }

    /// The write time from which a peer can count as *sluggish*, that is, far slower than the others. Below it, it does
    /// not matter how quick the others are.
    pub(super) fn noticeable_write(self) -> Duration {
        self.failover_delay_min * 3 / 4
    }
}

// Checks: in each, the monitor evaluates the latest measurements

/// The time between two checks. It is half of the period in which Linux enforces a CPU limit, so that the timer cannot
/// miss the throttling.
pub const TICK: Duration = Duration::from_millis(50);
/// The time between two checks while the monitor has doubts about a peer or the disk.
pub const ALERT_INTERVAL: Duration = Duration::from_millis(10);
/// The deadline of a *probe*, a small request that measures a peer.
pub const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// The number of peers that are probed as *witnesses*: a node that seems slow is compared with them.
pub(super) const WITNESSES: usize = 3;

// Pauses: times in which this process did not run

/// A shorter pause is normal on a busy machine, and is not added to the total of pauses.
pub(super) const PAUSE_MIN: Duration = Duration::from_millis(35);
/// The longest time, in seconds, that a client's request is assumed to take to get here, not counting pauses. The node
/// needs this bound to tell how old a retry can be. The client libraries give up on an attempt sooner.
pub(super) const TRANSIT_SECONDS: usize = 10;

// This disk, compared with those of the peers

/// A disk becomes slow when a sync takes this many times as long as at the witnesses. The factor is high because
/// equal disks vary a lot.
pub(super) const SLOW_FACTOR: u32 = 16;
/// The lower factor, which replaces `SLOW_FACTOR` in two cases:
///
/// - The disk is already slow. It stays so until it is within this factor, so that leadership does not move back and
///   forth.
/// - Its syncs take at least `STUCK_AFTER`. It then becomes slow at this factor.
pub(super) const STILL_SLOW_FACTOR: u32 = 2;
/// With syncs this long, a request with several steps would time out. If such a disk is also slow compared with the
/// witnesses, its node is *stuck*: it steps down even in favour of a peer that is slow itself.
pub(super) const STUCK_AFTER: Duration = Duration::from_secs(1);
/// For how long a witness's sync time is used before it is measured again.
pub(super) const COMPARISON_INTERVAL: Duration = Duration::from_secs(1);
/// If a peer leaves a write unanswered for this long, this node measures its own disk, to learn whether all disks are
/// slow. This is sooner than gossip would suspect the peer.
pub(super) const WRITE_LATE_AFTER: Duration = Duration::from_millis(100);

// This disk and this process, by absolute limits
//
// These tell the operator of trouble even if all nodes have it. A sync or a pause is *long* if it takes at least
// `Limits::long_delay`.

/// The counters of syncs and pauses are read about once a second, and this many of the intervals are evaluated. So the
/// status shows a problem for at most that long after its cause has gone.
pub(super) const INTERVALS_MAX: usize = 10;
/// A sync or a pause of this length is long enough for clients to notice.
const LONG_DELAY_MIN: Duration = Duration::from_millis(100);
/// The status reports a disk as slow if its long syncs in the evaluated intervals add up to this.
pub(super) const SLOW_TOTAL: Duration = Duration::from_secs(1);
/// A disk hangs if one call takes this long.
pub(super) const HUNG_AFTER: Duration = Duration::from_secs(5);
/// This process is reported for its pauses if it has long ones in this many intervals. A single pause, however long,
/// does not count, because it is over. (`STALLED` here refers to these pauses, not to a silent peer.)
pub(super) const STALLED_INTERVALS_MIN: usize = 3;
/// The pauses must also take this share of the time.
pub(super) const STALLED_SHARE_MIN: f64 = 0.2;

// Peers
//
// A peer has *stalled* if it is silent for the failover delay while others answer. It is *sluggish* if it does answer,
// but keeps taking far longer than the others.

/// The failover delay, in multiples of the *usual p95*. That is the median, over the peers in this data centre, of the
/// 95th percentile of their response times.
pub(super) const DELAY_P95S: u32 = 3;
/// The longest failover delay, in multiples of the shortest failover delay.
pub(super) const DELAY_GROWTH_MAX: u32 = 8;
/// A silent peer is probed once a batch of requests to it has waited for this many times the usual p95 of its kind.
pub(super) const LATE_P95S: u32 = 2;
/// A peer has stalled only if it is silent for this many times the *pace* of the other nodes: the time that they
/// currently take for their work.
pub(super) const SILENCE_PACES: u32 = 3;
/// A peer is sluggish if its writes keep taking this many times as long as those of every other peer.
pub(super) const SLUGGISH_FACTOR: u32 = 6;
/// A sluggish peer's writes must also take this many times the pace of the other nodes, which includes this node's
/// own pauses and syncs.
pub(super) const SLUGGISH_PACES: u32 = 2;
/// How often a peer that has reported itself as stuck is probed, to learn whether it has recovered.
pub(super) const STUCK_RECHECK: Duration = Duration::from_millis(250);
/// For how long after a stall requests try a peer last. If it stalls again within this time, it is asked to step down.
pub(super) const RECOVERY: Duration = Duration::from_secs(5);
/// For how long a node steps down when it is asked to.
pub(super) const STEP_DOWN: Duration = Duration::from_secs(3);
/// The request to step down is repeated this often, so that one late request does not let the node lead in between.
pub(super) const STEP_DOWN_RENEWAL: Duration = Duration::from_millis(750);

// Paths
//
// A path to a peer is *narrow* if it loses large packets but delivers small ones, and *open* if it delivers both. It is
// tested with *echoes*, messages that the peer sends back unchanged.

/// The size of a large echo to a peer in this data centre. It fills a jumbo frame of 9,000 bytes.
pub(super) const NEAR_ECHO_BYTES: usize = 9_000;
/// The size of a large echo to a *far* peer, one in another data centre. Links between data centres rarely have jumbo
/// frames, and their traffic costs money.
pub(super) const FAR_ECHO_BYTES: usize = 1_500;
/// A node tests one path in this time, whatever the size of the cluster. A path to a suspect peer is tested as often.
pub(super) const PATH_TEST_INTERVAL: Duration = Duration::from_secs(5);
/// The pause between two tests of a narrow path.
pub(super) const NARROW_TEST_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of paths that are tested at once. Each lost echo ties up a connection for some seconds.
pub(super) const PATH_TESTS_MAX: usize = 16;
/// How long a test waits for an echo. This is long enough for TCP to resend a packet.
pub(super) const ECHO_TIMEOUT: Duration = Duration::from_millis(500);
/// The round trips that are added to [`ECHO_TIMEOUT`] for a far peer. A new connection with TLS takes four.
pub(super) const ECHO_TRIPS: u32 = 5;
/// A path is narrow once this many large echoes in a row are lost, although a small one came back promptly after each.
pub(super) const NARROW_AFTER_LOSSES: u8 = 6;
/// After this many lost echoes, the other paths are tested too. If they are all narrow, the fault is this node's.
pub(super) const DOUBT_AFTER_LOSSES: u8 = 2;
/// A narrow path is open again once this many large echoes in a row have come back. With several routes, a single one
/// may be lucky.
pub(super) const OPEN_AFTER_PASSES: u8 = 3;
/// A path stops being narrow if no small echo has come back for this long. The peer is then simply down.
pub(super) const NARROW_EXPIRES_AFTER: Duration = Duration::from_secs(10);

// The operator

/// The status names a node that has stepped down for this long. A single stall or slow sync has shorter effects.
pub(super) const REPORT_AFTER: Duration = Duration::from_secs(4);
/// The status goes on naming the node for this long, so that it does not flap with a node that is close to a limit.
pub(super) const REPORT_LASTS: Duration = Duration::from_secs(5);
