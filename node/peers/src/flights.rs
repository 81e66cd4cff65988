//! Tracks the batches of one queue that are in flight, in the order in which they were sent.
//!
//! A queue with several connections can receive responses out of order. The task that sends a batch holds a [`Flight`]
//! for it, and can use that to deliver its replies only after those of all earlier batches (P7). The number, size and
//! age of the batches also decide when an extra connection to a far or slow peer is opened, and when the next batch may
//! leave.

use std::collections::VecDeque;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

/// The batches whose replies are not delivered yet.
#[derive(Default)]
pub(super) struct Flights {
    state: Mutex<FlightList>,
    /// Notified when a batch ends while others are still in flight.
    ended: Notify,
}

#[derive(Default)]
struct FlightList {
    /// The number of the batch that was sent last. Batches are numbered from 1.
    last_number: u64,
    /// Oldest first.
    in_flight: VecDeque<Departure>,
}

/// One batch in flight.
struct Departure {
    number: u64,
    bytes: usize,
    at: Instant,
}

/// A batch is in flight until this is dropped.
pub(super) struct Flight<'a> {
    flights: &'a Flights,
    number: u64,
}

impl Flights {
    /// Records that a batch of this size leaves at this time.
    pub(super) fn begin(&self, bytes: usize, at: Instant) -> Flight<'_> {
        let mut state = self.state.lock();
        state.last_number += 1;
        let number = state.last_number;

        state.in_flight.push_back(Departure { number, bytes, at });
        Flight { flights: self, number }
    }

    pub(super) fn count(&self) -> usize {
        self.state.lock().in_flight.len()
    }

    pub(super) fn bytes(&self) -> usize {
        self.state.lock().in_flight.iter().map(|departure| departure.bytes).sum()
    }

    /// When the oldest batch in flight was sent.
    pub(super) fn oldest(&self) -> Option<Instant> {
        self.state.lock().in_flight.front().map(|departure| departure.at)
    }

    /// When the newest batch in flight was sent.
    pub(super) fn newest(&self) -> Option<Instant> {
        self.state.lock().in_flight.back().map(|departure| departure.at)
    }
}

impl Flight<'_> {
    /// Whether no batch was sent after this one.
    pub(super) fn is_last(&self) -> bool {
        self.flights.state.lock().last_number == self.number
    }

    /// Returns once all earlier batches have ended.
    pub(super) async fn wait_for_earlier(&self) {
        loop {
            // Created before the check, so that a batch which ends in between is not missed.
            let ended = self.flights.ended.notified();

            let oldest = self.flights.state.lock().in_flight.front().map(|departure| departure.number);
            if oldest == Some(self.number) {
                return;
            }
            ended.await;
        }
    }
}

impl Drop for Flight<'_> {
    fn drop(&mut self) {
        let mut state = self.flights.state.lock();
        state.in_flight.retain(|departure| departure.number != self.number);

        if !state.in_flight.is_empty() {
            self.flights.ended.notify_waiters();
        }
    }
}
