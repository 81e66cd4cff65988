//! Hinted handoff: delivers hints to the nodes that they are kept for (Dynamo, SOSP 2007, section 4.6).
//!
//! The node that a hint is kept for is its *target*. A *pass* goes through all hints of one target: it reads a page of
//! them from the store, sends each hint, and removes those that were acknowledged. New hints, and hints that failed,
//! are left to the next pass. For example, with 300 hints for n2:
//!
//! ```text
//! Resting    n2 is back, so a pass begins
//! Reading    the first page has 256 hints
//! Sending    8 are sent at once; each acknowledgement removes a hint, and lets more be sent
//! Reading    begins once all 256 have been sent, while the last of them are still in flight
//! Sending    the other 44
//! Resting    begins once every hint has its result, and every removal is on disk
//! ```
//!
//! A hint's *receiver* is almost always its target. Only if the target is away for good or for too long does the hint
//! go to another replica of its key. A node is *far* if its round trip is long, as it is to another region.
//!
//! `now`, `until` and the fields that end in `_at` or `_until` are instants on the node's monotonic clock.
//!
//! [`Handoff`] only decides. The server calls [`Handoff::begin_due`] regularly, carries out the returned [`Action`]s,
//! and reports the result of each.
//!
//! - **O1** A hint is removed only after a node has durably acknowledged exactly that version.
//! - **O2** Everything is bounded: [`TARGETS_MAX`] targets at a time, and for each of them [`WINDOW_MAX`] hints and
//!   [`BYTES_MAX`] in flight. A far target gets up to [`FAR_WINDOW_MAX`] hints.
//! - **O3** A target that is slow, or busy with client requests, gets fewer hints at a time, down to one.
//! - **O4** A delivery that is interrupted, by a crash on either side or by the network, is repeated from the hints
//!   that are still stored.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use rondo_backoff::Backoff;
use rondo_ring::{Epoch, NodeId};

/// Maximum number of targets that are served at the same time.
pub const TARGETS_MAX: usize = 4;
/// Maximum number of hints in flight to one target.
pub const WINDOW_MAX: usize = 64;
/// Maximum number of hints in flight to a far target, whose responses take long even when it is idle.
pub const FAR_WINDOW_MAX: usize = 256;
/// Maximum bytes of hints in flight to one target. A single larger hint is sent alone.
pub const BYTES_MAX: usize = 4 << 20;
/// Maximum number of hints in a page.
pub const PAGE_ROWS_MAX: usize = 256;
/// Size after which a page ends, in bytes.
pub const PAGE_BYTES_MAX: usize = 1 << 20;

/// Number of hints in flight at the beginning of a pass.
const WINDOW_FIRST: usize = 8;
/// A response is slow if it takes longer than this plus two round trips. The target then gets fewer hints at a time.
const SLOW: Duration = Duration::from_millis(150);
/// How long nothing is sent to a busy target.
const BUSY_PAUSE: Duration = Duration::from_millis(100);
/// Minimum pause after a pass that failed, or that sent nothing to a reachable target. The pause doubles with each
/// further pass that delivers nothing.
const RETRY_MIN: Duration = Duration::from_millis(200);
/// Maximum pause after such passes.
const RETRY_MAX: Duration = Duration::from_secs(5);
/// The pause after a pass in which the target was unreachable, and no hint could go to another replica instead.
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
    /// The node that must acknowledge the hint: its target, or a replica if the target is away for good or for too
    /// long.
    pub to: NodeId,
    /// The round-trip time to that node, if it is far away. Otherwise zero.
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

/// Where the hints for a target can be sent. The variants are ordered from worst to best.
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
    /// No pass is running, and none begins before `until`.
    Resting { until: Duration },
    /// A page is being read.
    Reading,
    /// The hints that were read are being sent. The next page begins after the row `next`; `None` if there is no next
    /// page.
    Sending { next: Option<Bytes> },
}

#[derive(Clone, Debug)]
struct InFlightHint {
    hint: AddressedHint,
    sent_at: Duration,
}

/// The delivery of the hints for one target, over any number of passes.
#[derive(Clone, Debug)]
struct Delivery {
    phase: DeliveryPhase,
    /// The hints that were read and are waiting to be sent.
    queue: VecDeque<AddressedHint>,
    /// The hints that were sent and have no result yet, by row key.
    in_flight: BTreeMap<Bytes, InFlightHint>,
    in_flight_bytes: usize,
    /// The number of hints that are acknowledged and not removed yet.
    removing: usize,
    /// The number of hints that may be in flight at once. It grows by one with each quick response, and is halved after
    /// a slow or busy one.
    window: usize,
    /// When the window was last reduced. Slow responses to hints that were sent earlier do not reduce it again.
    narrowed_at: Duration,
    /// Nothing is sent before this time, because the target was busy.
    paused_until: Duration,
    backoff: Backoff,
    /// The number of hints that the current pass has delivered.
    delivered: usize,
    /// Whether a read or a send has failed in the current pass. The pass then sends no more hints.
    failed: bool,
    /// Where the target's hints can be sent, as last given to `begin_due`.
    route: DeliveryRoute,
}

impl Default for Delivery {
    fn default() -> Self {
        Self {
            phase: DeliveryPhase::Resting { until: Duration::ZERO },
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
    /// Starts the deliveries that are due. `targets` lists the nodes that hints are kept for, each with where its hints
    /// can be sent now. Must be called often, and immediately when a node comes back.
    pub fn begin_due(&mut self, targets: &[(NodeId, DeliveryRoute)], now: Duration) -> Vec<Action> {
        // Forget the targets that have no hints left, unless their pass is still running.
        self.deliveries.retain(|target, delivery| {
            let has_hints = targets.iter().any(|(listed, _)| listed == target);
            has_hints || !delivery.is_resting()
        });

        let mut actions = Vec::new();
        for &(target, route) in targets {
            let has_room = self.active() < TARGETS_MAX;
            let delivery = self.deliveries.entry(target).or_default();
            delivery.set_route(route, now);

            let is_due = matches!(delivery.phase, DeliveryPhase::Resting { until } if until <= now);
            if route != DeliveryRoute::None && is_due && has_room {
                delivery.begin_pass(target, &mut actions);
            }

            // This resumes a pass that was paused because the target was busy.
            delivery.send(target, now, &mut actions);
        }

        actions
    }

    /// The number of targets that are being served.
    pub fn active(&self) -> usize {
        self.deliveries.values().filter(|delivery| !delivery.is_resting()).count()
    }

    /// The number of hints in flight.
    pub fn in_flight(&self) -> usize {
        self.deliveries.values().map(|delivery| delivery.in_flight.len()).sum()
    }

    /// Handles a page that was read, or `None` if the read failed.
    pub fn on_page(&mut self, target: NodeId, page: Option<AddressedHints>, now: Duration) -> Vec<Action> {
        let mut actions = Vec::new();
        let Some(delivery) = self.deliveries.get_mut(&target) else { return actions };
        if delivery.phase != DeliveryPhase::Reading {
            return actions;
        }

        let next = match page {
            Some(page) => {
                delivery.queue.extend(page.hints);
                if page.complete { None } else { page.last }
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

    /// Handles the result of sending a hint. Only the version that was sent is removed (O1).
    pub fn on_sent(&mut self, target: NodeId, row: &Bytes, sent: SendResult, now: Duration) -> Vec<Action> {
        let mut actions = Vec::new();
        let Some(delivery) = self.deliveries.get_mut(&target) else { return actions };
        let Some(InFlightHint { hint, sent_at }) = delivery.in_flight.remove(row) else { return actions };
        delivery.in_flight_bytes -= hint.object.len();

        match sent {
            SendResult::Stored => {
                delivery.adapt_window(sent_at, hint.distance, now);
                delivery.delivered += 1;
                delivery.removing += 1;
                actions.push(Action::Remove { target, row: hint.row, digest: hint.digest });
            }
            SendResult::Busy => {
                delivery.halve_window(now);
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

    /// Notes that the removal of a hint is durable, or that it was skipped.
    pub fn on_removed(&mut self, target: NodeId, now: Duration) -> Vec<Action> {
        let mut actions = Vec::new();
        let Some(delivery) = self.deliveries.get_mut(&target) else { return actions };

        delivery.removing = delivery.removing.saturating_sub(1);
        delivery.advance(target, now, &mut actions);
        actions
    }
}

impl Delivery {
    fn is_resting(&self) -> bool {
        matches!(self.phase, DeliveryPhase::Resting { .. })
    }

    /// Whether the current pass may send further hints.
    fn can_continue(&self) -> bool {
        !self.failed && self.route != DeliveryRoute::None
    }

    fn set_route(&mut self, route: DeliveryRoute, now: Duration) {
        // When the route improves, for example because the target is back, earlier failures no longer matter.
        if route > self.route {
            self.backoff.reset();
            self.paused_until = now;
            if self.is_resting() {
                self.phase = DeliveryPhase::Resting { until: now };
            }
        }

        self.route = route;
    }

    fn begin_pass(&mut self, target: NodeId, actions: &mut Vec<Action>) {
        self.delivered = 0;
        self.failed = false;
        self.window = WINDOW_FIRST;

        self.phase = DeliveryPhase::Reading;
        actions.push(Action::Read { target, after: None });
    }

    /// Sends as many hints as allowed. Then reads the next page, or ends the pass after the last one.
    fn advance(&mut self, target: NodeId, now: Duration, actions: &mut Vec<Action>) {
        if !self.can_continue() {
            self.queue.clear();
        }
        self.send(target, now, actions);

        let DeliveryPhase::Sending { next } = &mut self.phase else { return };
        if !self.queue.is_empty() {
            return;
        }

        // All hints of this page have been sent or dropped from the queue. A pass that cannot continue reads no more.
        if let Some(after) = next.take()
            && self.can_continue()
        {
            self.phase = DeliveryPhase::Reading;
            actions.push(Action::Read { target, after: Some(after) });
            return;
        }

        // Wait until the last removal is on disk. Otherwise the next pass would find hints that were delivered.
        if self.in_flight.is_empty() && self.removing == 0 {
            self.end_pass(now);
        }
    }

    fn end_pass(&mut self, now: Duration) {
        // The receiver has stored some hints, so it is reachable, and any failed ones are retried soon.
        if self.delivered > 0 {
            self.backoff.reset();
        }

        let pause = if self.failed {
            self.backoff.next_pause()
        } else if self.delivered > 0 {
            // The usual case. The next pass looks for hints that were added meanwhile.
            Duration::ZERO
        } else if self.route == DeliveryRoute::Target {
            // Rare: nothing was sent although the target is reachable. Either its hints are not readable yet, or the
            // target was away while the page was read.
            self.backoff.next_pause()
        } else {
            // The target is away, and no hint could go to another replica.
            IDLE_PAUSE
        };

        self.phase = DeliveryPhase::Resting { until: now + pause };
    }

    /// Sends queued hints until the window is full or [`BYTES_MAX`] is reached.
    fn send(&mut self, target: NodeId, now: Duration, actions: &mut Vec<Action>) {
        if !self.can_continue() || now < self.paused_until {
            return;
        }

        while self.has_room_for_next_hint()
            && let Some(hint) = self.queue.pop_front()
        {
            self.in_flight_bytes += hint.object.len();
            self.in_flight.insert(hint.row.clone(), InFlightHint { hint: hint.clone(), sent_at: now });
            actions.push(Action::Send { target, hint });
        }
    }

    fn has_room_for_next_hint(&self) -> bool {
        let Some(hint) = self.queue.front() else { return false };
        if self.in_flight.len() >= self.window {
            return false;
        }

        // A hint that is larger than the limit is sent alone.
        self.in_flight.is_empty() || self.in_flight_bytes + hint.object.len() <= BYTES_MAX
    }

    /// Allows one more hint in flight after a quick response, and half as many after a slow one (O3). `distance` is the
    /// round trip to a far receiver, and otherwise zero.
    fn adapt_window(&mut self, sent_at: Duration, distance: Duration, now: Duration) {
        let is_quick = now.saturating_sub(sent_at) <= SLOW + 2 * distance;

        if is_quick {
            let window_max = if distance.is_zero() { WINDOW_MAX } else { FAR_WINDOW_MAX };
            self.window = (self.window + 1).min(window_max);
        } else if sent_at >= self.narrowed_at {
            self.halve_window(now);
        }
    }

    fn halve_window(&mut self, now: Duration) {
        self.window = (self.window / 2).max(1);
        self.narrowed_at = now;
    }
}
