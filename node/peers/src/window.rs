//! How many bytes a batch may have. That shrinks while the link to a far peer carries less than it is given.
//!
//! What does not fit waits in the queue, where it fails at its deadline without having loaded the link.

use tokio::time::Instant;

/// The smallest window. A larger operation is still sent, alone.
const BYTES_MIN: usize = 4 << 10;

/// The limit of the bytes in flight, for each of a queue's usual connections.
pub(super) struct Window {
    bytes: usize,
    bytes_max: usize,
    narrowed_at: Option<Instant>,
}

impl Window {
    /// A window that is fully open, so that a link which keeps up never meets it.
    pub(super) fn new(bytes_max: usize) -> Self {
        Self { bytes: bytes_max, bytes_max, narrowed_at: None }
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Takes a batch that was in time. A full window grows by a quarter in each round trip.
    pub(super) fn widen(&mut self, batch_bytes: usize) {
        self.bytes = (self.bytes + batch_bytes / 4).min(self.bytes_max);
    }

    /// Takes a batch that was late, and halves what is in flight. One that left before the last halving says nothing about its effect.
    pub(super) fn narrow(&mut self, left_at: Instant, bytes_in_flight: usize) {
        if self.narrowed_at.is_none_or(|narrowed_at| left_at >= narrowed_at) {
            self.bytes = (self.bytes.min(bytes_in_flight) / 2).max(BYTES_MIN).min(self.bytes_max);
            self.narrowed_at = Some(Instant::now());
        }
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
