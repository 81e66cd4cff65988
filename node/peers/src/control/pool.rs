//! The pool of connections for control messages, such as gossip and votes. For each address it keeps the idle
//! connections, and tracks the *dials*, which are the attempts to connect that are in progress.
//!
//! Control messages are sent on timers, whether or not earlier messages got a response. If each message could begin a
//! handshake, a peer would get more work the slower it is (P9). So the pool holds new dials back in two cases:
//!
//! - The last handshake succeeded, but was slow. Say that it took 3 s, and ended at 0:10. One new dial may then begin,
//!   and further ones wait until 0:13. If a dial ends meanwhile, the rule is evaluated again, so about one dial begins
//!   for each one that ends.
//! - A dial is stuck: the peer's operating system has *accepted* its TCP connection, but the handshake is overdue. New
//!   dials are then `SILENT_PAUSE` apart.
//!
//! A message that is held back waits for an idle connection, or until it may dial.
//!
//! Each dial has `ConnectSteps`, which track the time limit of its current step (TCP, TLS or a request of the
//! handshake). An accepted dial that misses a limit is *late*. Its message fails, but the handshake may continue, so
//! that the next message need not begin another.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rondo_ring::NodeId;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use crate::client::Network;
use crate::connection::Connection;
use crate::connection::opening::{CONNECT_TRIPS, ConnectSteps};

/// Maximum number of idle connections per address: as many as a node uses when it copies partitions.
const IDLE_PER_ADDRESS_MAX: usize = 8;
/// Maximum number of idle connections to a far or slow peer, which has more messages in flight.
const IDLE_PER_FAR_ADDRESS_MAX: usize = 40;
/// Maximum number of addresses with idle connections. Further connections are not kept.
const ADDRESSES_MAX: usize = 1_024;
/// Maximum number of late handshakes per address that continue. A peer that wakes up has to complete each of them.
const LATE_DIALS_MAX: usize = 4;
/// The time between two dials while an address accepts connections but completes no handshake. It is short, because a
/// proxy in front of a cut link behaves in the same way, and may never deliver the earlier attempts.
const SILENT_PAUSE: Duration = Duration::from_millis(250);

pub(super) struct Pool {
    pub(super) network: Arc<Network>,
    addresses: Mutex<BTreeMap<String, Connections>>,
}

/// How a message gets its connection.
pub(super) enum ConnectionChoice {
    Reuse(Connection),
    /// Open a new connection.
    Dial,
}

/// The connections to one address.
#[derive(Default)]
struct Connections {
    idle: Vec<Connection>,
    /// Oldest first.
    dials: Vec<Dial>,
    /// Set if the last handshake was slow. The period begins at the end of that handshake, and lasts as long as it
    /// took.
    slow_period: Option<Range<Instant>>,
    /// The round trip to the node that was last reached here, if it is far away. Otherwise zero.
    distance: Duration,
    /// Wakes waiting messages when a dial ends or a connection becomes idle.
    changed: watch::Sender<()>,
}

/// An attempt in progress.
struct Dial {
    began: Instant,
    steps: Arc<ConnectSteps>,
}

impl Connections {
    /// The time before which no further handshake may begin, unless one ends. `None` if the peer keeps up.
    fn paused_until(&self, connect_timeout: Duration) -> Option<Instant> {
        let now = Instant::now();
        let newest_began = self.dials.last()?.began;

        // After a slow handshake, one dial begins for each one that ends. Each slow dial that succeeds starts a new
        // period, so pause if a dial has already begun in the current one.
        if let Some(period) = &self.slow_period
            && period.contains(&newest_began)
            && period.contains(&now)
        {
            return Some(period.end);
        }

        // A dial that was not accepted has cost the peer nothing, so it holds no other back.
        let is_stuck = |dial: &Dial| dial.steps.is_accepted() && self.is_slow(now - dial.began, connect_timeout);
        if !self.dials.iter().any(is_stuck) {
            return None;
        }

        let next_dial_at = newest_began + SILENT_PAUSE;
        if now < next_dial_at { Some(next_dial_at) } else { None }
    }

    /// Whether a handshake of this duration is slow, after allowing for its round trips to a distant peer.
    fn is_slow(&self, handshake: Duration, connect_timeout: Duration) -> bool {
        handshake >= connect_timeout + CONNECT_TRIPS * self.distance
    }

    /// The index of a dial, which is also the number of older dials. A dial is identified by its steps.
    fn position(&self, steps: &Arc<ConnectSteps>) -> Option<usize> {
        self.dials.iter().position(|dial| Arc::ptr_eq(&dial.steps, steps))
    }

    fn is_used(&self) -> bool {
        !self.dials.is_empty() || self.idle.iter().any(|connection| !connection.is_closed())
    }
}

impl Pool {
    pub(super) fn new(network: &Arc<Network>) -> Self {
        Self { network: Arc::clone(network), addresses: Mutex::default() }
    }

    /// Waits for an idle connection, or until a dial may begin. Returns `None` if the time limit in `steps` passes
    /// first. `expects` is the node that should be at this address, if the caller knows it.
    ///
    /// [`ConnectionChoice::Dial`] registers the dial, so the caller must then call [`on_dialled`](Self::on_dialled).
    pub(super) async fn choose_connection(
        &self,
        address: &str,
        expects: Option<NodeId>,
        steps: &Arc<ConnectSteps>,
    ) -> Option<ConnectionChoice> {
        loop {
            let (mut changes, paused_until) = {
                let mut addresses = self.addresses.lock();
                let connections = Self::entry(&mut addresses, address);

                // A connection to an unexpected node is dropped. A new one shows which node is there now.
                connections.idle.retain(|idle| !idle.is_closed() && expects.is_none_or(|node| node == idle.node));
                if let Some(connection) = connections.idle.pop() {
                    return Some(ConnectionChoice::Reuse(connection));
                }

                let Some(paused_until) = connections.paused_until(self.network.options().connect_timeout) else {
                    connections.dials.push(Dial { began: Instant::now(), steps: Arc::clone(steps) });
                    return Some(ConnectionChoice::Dial);
                };
                (connections.changed.subscribe(), paused_until)
            };

            let _ = timeout_at(paused_until.min(steps.due()), changes.changed()).await;
            if Instant::now() >= steps.due() {
                return None;
            }
        }
    }

    /// Whether so many older attempts are in progress that this one is not worth continuing once it is late.
    pub(super) fn is_beyond_late_limit(&self, address: &str, steps: &Arc<ConnectSteps>) -> bool {
        let addresses = self.addresses.lock();
        let older_dials = addresses.get(address).and_then(|connections| connections.position(steps));
        older_dials.is_some_and(|older| older >= LATE_DIALS_MAX)
    }

    /// Notes the end of a dial. `reached` is the node that it has connected to, or `None` if it has failed.
    pub(super) fn on_dialled(&self, address: &str, steps: &Arc<ConnectSteps>, reached: Option<NodeId>) {
        let mut addresses = self.addresses.lock();
        let Some(connections) = addresses.get_mut(address) else { return };
        let Some(index) = connections.position(steps) else { return };

        let took = connections.dials.remove(index).began.elapsed();
        if let Some(node) = reached {
            // Stop tracking the older dials, which this one has overtaken. Their packets may be lost, so they must not
            // hold back new dials.
            connections.dials.drain(..index);
            connections.distance = self.network.distance(node);

            let now = Instant::now();
            let was_slow = connections.is_slow(took, self.network.options().connect_timeout);
            connections.slow_period = if was_slow { Some(now..now + took) } else { None };
        }

        connections.changed.send_replace(());
    }

    /// Keeps a connection for the next message, if there is room.
    pub(super) fn keep(&self, address: &str, connection: Connection) {
        let peer = self.network.health().get(connection.node);
        // The allowance is the extra time that requests get because of the peer's distance or a congested link.
        let is_near_and_quick = peer.is_none_or(|peer| peer.round_trips.allowance().is_zero());
        let idle_max = if is_near_and_quick { IDLE_PER_ADDRESS_MAX } else { IDLE_PER_FAR_ADDRESS_MAX };

        let mut addresses = self.addresses.lock();
        let has_room = addresses.len() <= ADDRESSES_MAX;
        let connections = Self::entry(&mut addresses, address);
        if has_room && connections.idle.len() < idle_max {
            connections.idle.push(connection);
            connections.changed.send_replace(());
        }
    }

    /// Drops the idle connections to a node, and all connections that are closed.
    pub(super) fn forget(&self, node: NodeId) {
        self.addresses.lock().retain(|_, connections| {
            connections.idle.retain(|connection| connection.node != node && !connection.is_closed());
            connections.is_used()
        });
    }

    /// The connections to an address. If there are too many addresses, the unused ones are removed first.
    fn entry<'a>(addresses: &'a mut BTreeMap<String, Connections>, address: &str) -> &'a mut Connections {
        if addresses.len() > ADDRESSES_MAX {
            addresses.retain(|_, connections| connections.is_used());
        }
        addresses.entry(address.into()).or_default()
    }
}
