//! The control connections to each address: those that are idle, and those that are being opened.
//!
//! Gossip and votes are sent on timers, whether or not earlier messages were answered. If each of them could begin a handshake, a
//! peer would get more work the slower it is (P9).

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
use crate::connection::opening::{CONNECT_TRIPS, Steps};

/// Maximum number of idle connections per address: as many as a node uses when it copies partitions.
const IDLE_PER_ADDRESS_MAX: usize = 8;
/// The same for a far or slow peer, with which more messages are in flight.
const IDLE_PER_FAR_ADDRESS_MAX: usize = 40;
/// Maximum number of addresses with idle connections. Further connections are not kept.
const ADDRESSES_MAX: usize = 1_024;
/// Maximum number of late handshakes per address that continue. A peer that wakes up has to complete each of them.
const LATE_DIALS_MAX: usize = 4;
/// The time between two attempts while an address accepts connections and completes no handshake. It is short, because a proxy
/// in front of a cut link does the same, and may never deliver the earlier attempts.
const SILENT_PAUSE: Duration = Duration::from_millis(250);

pub(super) struct Pool {
    pub(super) network: Arc<Network>,
    addresses: Mutex<BTreeMap<String, Connections>>,
}

/// How a message gets its connection.
pub(super) enum ConnectionChoice {
    Reuse(Connection),
    Dial,
}

/// The connections to one address.
#[derive(Default)]
struct Connections {
    idle: Vec<Connection>,
    /// Oldest first.
    dials: Vec<Dial>,
    /// If the last handshake was slow: the period of the same length that follows it.
    slow: Option<Range<Instant>>,
    distance: Duration,
    changed: watch::Sender<()>,
}

/// An attempt in progress.
struct Dial {
    began: Instant,
    steps: Arc<Steps>,
}

impl Connections {
    /// The time before which no further handshake may begin, unless one ends. `None` if the peer keeps up.
    fn paused_until(&self, connect_timeout: Duration) -> Option<Instant> {
        let now = Instant::now();
        let newest = self.dials.last()?.began;
        // An attempt that was not accepted has cost the peer nothing.
        let is_stuck = |dial: &Dial| dial.steps.is_accepted() && self.is_slow(now - dial.began, connect_timeout);
        match &self.slow {
            // One handshake begins for each one that ends.
            Some(slow) if slow.contains(&newest) && slow.contains(&now) => Some(slow.end),
            _ if self.dials.iter().any(is_stuck) => Some(newest + SILENT_PAUSE).filter(|next| now < *next),
            _ => None,
        }
    }

    fn is_slow(&self, handshake: Duration, connect_timeout: Duration) -> bool {
        handshake >= connect_timeout + CONNECT_TRIPS * self.distance
    }

    fn position(&self, steps: &Arc<Steps>) -> Option<usize> {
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

    /// Waits for an idle connection, or until a handshake with these steps may begin. `None` if that takes longer than a step may.
    /// After [`ConnectionChoice::Dial`], the caller must call [`on_dialled`](Self::on_dialled).
    pub(super) async fn turn(
        &self,
        address: &str,
        expects: Option<NodeId>,
        steps: &Arc<Steps>,
    ) -> Option<ConnectionChoice> {
        loop {
            let (mut changes, paused_until) = {
                let mut addresses = self.addresses.lock();
                let to = Self::entry(&mut addresses, address);
                // If a connection leads to another node than expected, a new one shows which node is there now.
                to.idle.retain(|idle| !idle.is_closed() && expects.is_none_or(|node| node == idle.node));
                if let Some(connection) = to.idle.pop() {
                    return Some(ConnectionChoice::Reuse(connection));
                }
                let Some(paused_until) = to.paused_until(self.network.options().connect_timeout) else {
                    to.dials.push(Dial { began: Instant::now(), steps: Arc::clone(steps) });
                    return Some(ConnectionChoice::Dial);
                };
                (to.changed.subscribe(), paused_until)
            };
            let _ = timeout_at(paused_until.min(steps.due()), changes.changed()).await;
            if Instant::now() >= steps.due() {
                return None;
            }
        }
    }

    /// Whether so many older attempts are in progress that this one is not worth continuing once it is late.
    pub(super) fn is_surplus(&self, address: &str, steps: &Arc<Steps>) -> bool {
        self.addresses
            .lock()
            .get(address)
            .and_then(|to| to.position(steps))
            .is_some_and(|older| older >= LATE_DIALS_MAX)
    }

    /// Notes the end of an attempt, with the node that it has reached.
    pub(super) fn on_dialled(&self, address: &str, steps: &Arc<Steps>, reached: Option<NodeId>) {
        let mut addresses = self.addresses.lock();
        let Some(to) = addresses.get_mut(address) else { return };
        let Some(index) = to.position(steps) else { return };
        let took = to.dials.remove(index).began.elapsed();
        if let Some(node) = reached {
            // The attempts that this one has overtaken may be lost, and say nothing about the peer.
            to.dials.drain(..index);
            to.distance = self.network.distance(node);
            let now = Instant::now();
            to.slow = to.is_slow(took, self.network.options().connect_timeout).then(|| now..now + took);
        }
        to.changed.send_replace(());
    }

    /// Keeps a connection for the next message, if there is room.
    pub(super) fn keep(&self, address: &str, connection: Connection) {
        let peer = self.network.health().get(connection.node);
        let is_prompt = peer.is_none_or(|peer| peer.round_trips.allowance().is_zero());
        let idle_max = if is_prompt { IDLE_PER_ADDRESS_MAX } else { IDLE_PER_FAR_ADDRESS_MAX };
        let mut addresses = self.addresses.lock();
        let has_room = addresses.len() <= ADDRESSES_MAX;
        let to = Self::entry(&mut addresses, address);
        if has_room && to.idle.len() < idle_max {
            to.idle.push(connection);
            to.changed.send_replace(());
        }
    }

    /// Drops the idle connections to a node, and those that are closed.
    pub(super) fn forget(&self, node: NodeId) {
        self.addresses.lock().retain(|_, to| {
            to.idle.retain(|connection| connection.node != node && !connection.is_closed());
            to.is_used()
        });
    }

    fn entry<'a>(addresses: &'a mut BTreeMap<String, Connections>, address: &str) -> &'a mut Connections {
        if addresses.len() > ADDRESSES_MAX {
            addresses.retain(|_, to| to.is_used());
        }
        addresses.entry(address.into()).or_default()
    }
}
