//! Congestion control for one queue: the window limits how many bytes a batch may have.
//!
//! After each batch, `connection_worker.rs` narrows the window if the link to a far peer is congested, and widens it
//! otherwise. Operations that do not fit wait in the queue, where they can fail at their deadline without having added
//! to the load on the link.

use tokio::time::Instant;

/// The smallest window. A larger operation is still sent, alone.
const BYTES_MIN: usize = 4 << 10;

/// The limit of the bytes in flight, for each of a queue's regular connections.
pub(super) struct Window {
    bytes: usize,
    bytes_max: usize,
    narrowed_at: Option<Instant>,
}

impl Window {
    /// A window that is fully open, so that a link which keeps up is never limited.
    pub(super) fn new(bytes_max: usize) -> Self {
        Self { bytes: bytes_max, bytes_max, narrowed_at: None }
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Grows the window after a batch that was in time. If batches fill the window, it grows by a quarter in each round
    /// trip.
    pub(super) fn widen(&mut self, batch_bytes: usize) {
        self.bytes = (self.bytes + batch_bytes / 4).min(self.bytes_max);
    }

    /// Shrinks the window after a batch that was late: to half of its size, or of `bytes_in_flight` if that is less.
    pub(super) fn narrow(&mut self, sent_at: Instant, bytes_in_flight: usize) {
        // A batch that left before the last halving says nothing about whether that halving has helped.
        if self.narrowed_at.is_some_and(|narrowed_at| sent_at < narrowed_at) {
            return;
        }

        let halved = self.bytes.min(bytes_in_flight) / 2;
        self.bytes = halved.max(BYTES_MIN).min(self.bytes_max);
        self.narrowed_at = Some(Instant::now());
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn it_halves_once_for_batches_that_left_together_and_opens_again() {
        let (mut window, before) = (Window::new(4 << 20), Instant::now() - Duration::from_secs(1));
        (0..3).for_each(|_| window.narrow(before, 100_000));
        assert_eq!(window.bytes(), 50_000);
        (0..9).for_each(|_| window.narrow(Instant::now(), 100_000));
        assert_eq!(window.bytes(), BYTES_MIN);
        (0..32).for_each(|_| window.widen(window.bytes()));
        assert_eq!(window.bytes(), 4 << 20);
    }
}
