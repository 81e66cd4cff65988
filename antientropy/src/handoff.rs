//! The delivery of hints to the nodes that they are kept for (Dynamo, SOSP 2007, section 4.6).
//!
//! - **O1** A hint is removed only after a node has durably acknowledged exactly that version.
//! - **O2** Everything is bounded: [`TARGETS_MAX`] targets at a time, and for each of them [`WINDOW_MAX`] hints and
//!   [`BYTES_MAX`] in flight. A far target gets up to [`FAR_WINDOW_MAX`] hints.
//! - **O3** A target that is slow, or busy with client requests, gets fewer hints at a time, down to one.
//! - **O4** A delivery that is interrupted, by a crash on either side or by the network, is repeated from the hints
//!   that are still stored.
//!
//! A pass covers all hints of a target, page by page. New hints, and those that failed, are left to the next pass.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use rondo_backoff::Backoff;
use rondo_ring::{Epoch, NodeId};

/// Maximum number of targets that are served at the same time.
pub const TARGETS_MAX: usize = 4;
/// Maximum number of hints in flight to one target.
pub const WINDOW_MAX: usize = 64;
/// The same for a far target, whose answers take long however idle it is.
pub const FAR_WINDOW_MAX: usize = 256;
/// Maximum bytes of hints in flight to one target. A single larger hint is sent alone.
pub const BYTES_MAX: usize = 4 << 20;
/// Maximum number of hints in a page.
pub const PAGE_ROWS_MAX: usize = 256;
/// Size after which a page ends, in bytes.
pub const PAGE_BYTES_MAX: usize = 1 << 20;

/// Number of hints in flight at the beginning of a pass.
const WINDOW_FIRST: usize = 8;
/// A target that takes longer than this and two round trips for a hint gets fewer at a time.
const SLOW: Duration = Duration::from_millis(150);
/// How long nothing is sent to a busy target.
const BUSY_PAUSE: Duration = Duration::from_millis(100);
/// Minimum pause after a pass that failed, or that sent nothing to a reachable target. Each further one that delivers
/// nothing doubles it.
const RETRY_MIN: Duration = Duration::from_millis(200);
/// Maximum pause after such passes.
const RETRY_MAX: Duration = Duration::from_secs(5);
/// Pause after a pass that found nothing to deliver to nodes other than the target.
const IDLE_PAUSE: Duration = Duration::from_secs(30);

/// A hint and its receiver.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AddressedHint {
    /// The row key.
    pub row: Bytes,
    /// The envelope of the object.
    pub object: Bytes,
    /// The digest of the envelope.
    pub digest: u64,
    /// The node that must acknowledge the hint: its target, or a replica if the target is away for good or for too long.
    pub to: NodeId,
    /// The round trip to that node, if it is far away. Otherwise zero.
    pub distance: Duration,
    /// The epoch of the topology in which that node owns the key. A node that knows a later move of the key refuses the
    /// hint.
    pub planned: Epoch,
}

/// A page of a target's hints. Hints that cannot be sent at the moment are left out.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AddressedHints {
    /// The hints, in the order of their rows.
    pub hints: Vec<AddressedHint>,
    /// The row after which the next page begins.
    pub last: Option<Bytes>,
    /// Whether this is the last page.
    pub complete: bool,
}

/// Where the hints for a target can be sent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum DeliveryRoute {
    /// The hints cannot be sent at the moment.
    #[default]
    None,
    /// Some of the hints can be sent to other nodes, because the target is away for good or for too long.
    OtherReplicas,
    /// The hints can be sent to the target.
    Target,
}

/// The result of sending a hint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SendResult {
    /// The receiver has made the hint durable.
    Stored,
    /// The receiver has refused the hint for now.
    Busy,
    /// The result is unknown, or the receiver refused the hint for a lasting reason.
    Failed,
}

/// What the driver must do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Read a page. [`Handoff::on_page`] must follow.
    Read {
        /// The node that the hints are kept for.
        target: NodeId,
        /// The row after which the page begins; `None` for the first page.
        after: Option<Bytes>,
    },
    /// Send a hint. [`Handoff::on_sent`] must follow.
    Send {
        /// The node that the hint is kept for.
        target: NodeId,
        /// The hint and its receiver.
        hint: AddressedHint,
    },
    /// Remove the hint if it is still this version. [`Handoff::on_removed`] must follow once that is durable or
    /// skipped.
    Remove {
        /// The node that the hint is kept for.
        target: NodeId,
        /// The row key of the hint.
        row: Bytes,
        /// The digest of the version.
        digest: u64,
    },
}

/// The state of the delivery to one target.
#[derive(Clone, Debug, PartialEq, Eq)]
enum DeliveryPhase {
    /// No pass begins before this time.
    Resting(Duration),
    /// A page is being read.
    Reading,
    /// The hints that were read are being sent. The next page begins after `next`; `None` if there is none.
    Sending { next: Option<Bytes> },
}

/// A hint in flight.
#[derive(Clone, Debug)]
struct InFlightHint {
    hint: AddressedHint,
    since: Duration,
}

#[derive(Clone, Debug)]
struct Delivery {
    phase: DeliveryPhase,
    queue: VecDeque<AddressedHint>,
    in_flight: BTreeMap<Bytes, InFlightHint>,
    in_flight_bytes: usize,
    /// Number of hints that are acknowledged and not removed yet.
    removing: usize,
    window: usize,
    /// When the window was last reduced. Slow answers to hints that were sent before do not reduce it again.
    narrowed_at: Duration,
    /// Nothing is sent before this time, because the target was busy.
    paused_until: Duration,
    backoff: Backoff,
    delivered: usize,
    failed: bool,
    route: DeliveryRoute,
}

impl Default for Delivery {
    fn default() -> Self {
        Self {
            phase: DeliveryPhase::Resting(Duration::ZERO),
            queue: VecDeque::new(),
            in_flight: BTreeMap::new(),
            in_flight_bytes: 0,
            removing: 0,
            window: WINDOW_FIRST,
            narrowed_at: Duration::ZERO,
            paused_until: Duration::ZERO,
            backoff: Backoff::new(RETRY_MIN, RETRY_MAX),
            delivered: 0,
            failed: false,
            route: DeliveryRoute::None,
        }
    }
}

/// The state machine that delivers the hints for all targets of one node.
#[derive(Clone, Debug, Default)]
pub struct Handoff {
    deliveries: BTreeMap<NodeId, Delivery>,
}

impl Handoff {
    /// Starts the deliveries that are due. `targets` are the nodes that hints are kept for, and where these can be sent
    /// now. Must be called often, and at once when a node comes back.
    pub fn begin_due(&mut self, targets: &[(NodeId, DeliveryRoute)], now: Duration) -> Vec<Action> {
        self.deliveries.retain(|target, delivery| {
            targets.iter().any(|(kept, _)| kept == target) || !matches!(delivery.phase, DeliveryPhase::Resting(_))
        });
        let mut actions = Vec::new();
        for &(target, reach) in targets {
            let active = self.active();
            let delivery = self.deliveries.entry(target).or_default();
            if reach > delivery.route {
                // The target can be reached again, so earlier failures no longer matter.
                delivery.backoff.reset();
                delivery.paused_until = now;
                if matches!(delivery.phase, DeliveryPhase::Resting(_)) {
                    delivery.phase = DeliveryPhase::Resting(now);
                }
            }
            delivery.route = reach;
            let due = matches!(delivery.phase, DeliveryPhase::Resting(until) if until <= now);
            if reach > DeliveryRoute::None && due && active < TARGETS_MAX {
                delivery.begin(target, &mut actions);
            }
            delivery.send(target, now, &mut actions);
        }
        actions
    }

    /// The number of targets that are being served.
    pub fn active(&self) -> usize {
        self.deliveries.values().filter(|delivery| !matches!(delivery.phase, DeliveryPhase::Resting(_))).count()
    }

    /// The number of hints in flight.
    pub fn in_flight(&self) -> usize {
        self.deliveries.values().map(|delivery| delivery.in_flight.len()).sum()
    }

    /// Takes a page that was read, or `None` if that failed.
    pub fn on_page(&mut self, target: NodeId, page: Option<AddressedHints>, now: Duration) -> Vec<Action> {
        let mut actions = Vec::new();
        let Some(delivery) = self.deliveries.get_mut(&target).filter(|d| d.phase == DeliveryPhase::Reading) else {
            return actions;
        };
        let next = match page {
            Some(page) => {
                delivery.queue.extend(page.hints);
                page.last.filter(|_| !page.complete)
            }
            None => {
                delivery.failed = true;
                None
            }
        };
        delivery.phase = DeliveryPhase::Sending { next };
        delivery.advance(target, now, &mut actions);
        actions
    }

    /// Takes the result of sending a hint. Only the version that was sent is removed (O1).
    pub fn on_sent(&mut self, target: NodeId, row: &Bytes, sent: SendResult, now: Duration) -> Vec<Action> {
        let mut actions = Vec::new();
        let Some(delivery) = self.deliveries.get_mut(&target) else { return actions };
        let Some(InFlightHint { hint, since }) = delivery.in_flight.remove(row) else { return actions };
        delivery.in_flight_bytes -= hint.object.len();
        match sent {
            SendResult::Stored => {
                delivery.adapt(since, hint.distance, now);
                delivery.delivered += 1;
                delivery.removing += 1;
                actions.push(Action::Remove { target, row: hint.row, digest: hint.digest });
            }
            SendResult::Busy => {
                delivery.narrow(now);
                delivery.paused_until = now + BUSY_PAUSE;
                delivery.queue.push_front(hint);
            }
            SendResult::Failed => {
                delivery.failed = true;
                delivery.queue.clear();
            }
        }
        delivery.advance(target, now, &mut actions);
        actions
    }

    /// Notes that a removal is durable, or that it was not made.
    pub fn on_removed(&mut self, target: NodeId, now: Duration) -> Vec<Action> {
        let mut actions = Vec::new();
        if let Some(delivery) = self.deliveries.get_mut(&target) {
            delivery.removing = delivery.removing.saturating_sub(1);
            delivery.advance(target, now, &mut actions);
        }
        actions
    }
}

impl Delivery {
    fn begin(&mut self, target: NodeId, actions: &mut Vec<Action>) {
        (self.delivered, self.failed, self.window) = (0, false, WINDOW_FIRST);
        self.phase = DeliveryPhase::Reading;
        actions.push(Action::Read { target, after: None });
    }

    /// Sends as many hints as allowed. Then reads the next page, or ends the pass after the last one.
    fn advance(&mut self, target: NodeId, now: Duration, actions: &mut Vec<Action>) {
        if self.failed || self.route == DeliveryRoute::None {
            self.queue.clear();
        }
        self.send(target, now, actions);
        let DeliveryPhase::Sending { next } = &mut self.phase else { return };
        if !self.queue.is_empty() {
            return;
        }
        match next.take() {
            Some(after) if !self.failed && self.route > DeliveryRoute::None => {
                self.phase = DeliveryPhase::Reading;
                actions.push(Action::Read { target, after: Some(after) });
            }
            // Wait until the last removal is on disk. Otherwise the next pass would find hints that were delivered.
            _ if self.in_flight.is_empty() && self.removing == 0 => self.rest(now),
            _ => {}
        }
    }

    fn rest(&mut self, now: Duration) {
        let pause = match (self.failed, self.delivered) {
            (false, 1..) => {
                self.backoff.reset();
                Duration::ZERO
            }
            (false, 0) if self.route != DeliveryRoute::Target => IDLE_PAUSE,
            // Nothing was sent although the target is reachable. Either its hints are not readable yet, or the target
            // was away while the page was read.
            (_, delivered) => {
                if delivered > 0 {
                    // The target answers, so what failed is tried again soon.
                    self.backoff.reset();
                }
                self.backoff.next_pause()
            }
        };
        self.phase = DeliveryPhase::Resting(now + pause);
    }

    fn send(&mut self, target: NodeId, now: Duration, actions: &mut Vec<Action>) {
        if self.route == DeliveryRoute::None || self.failed || now < self.paused_until {
            return;
        }
        while self.in_flight.len() < self.window
            && let Some(hint) = self.queue.front()
            && (self.in_flight.is_empty() || self.in_flight_bytes + hint.object.len() <= BYTES_MAX)
        {
            let Some(hint) = self.queue.pop_front() else { break };
            self.in_flight_bytes += hint.object.len();
            self.in_flight.insert(hint.row.clone(), InFlightHint { hint: hint.clone(), since: now });
            actions.push(Action::Send { target, hint });
        }
    }

    /// Allows one more hint in flight after a quick answer, and half as many after a slow one (O3).
    fn adapt(&mut self, since: Duration, distance: Duration, now: Duration) {
        if now.saturating_sub(since) <= SLOW + 2 * distance {
            self.window = (self.window + 1).min(if distance.is_zero() { WINDOW_MAX } else { FAR_WINDOW_MAX });
        } else if since >= self.narrowed_at {
            self.narrow(now);
        }
    }

    fn narrow(&mut self, now: Duration) {
        self.window = (self.window / 2).max(1);
        self.narrowed_at = now;
    }
}
