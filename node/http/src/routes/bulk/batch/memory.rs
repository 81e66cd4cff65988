//! What the lines of a batch reserve in the [memory budget](crate::admission::budget): first the size of the stored value, and then
//! that of the result. Their own text counts among the uploads.

use std::time::Duration;

use bytes::Bytes;
use rondo_server::{Budget, Reservation};

use crate::admission::budget::{self, OPERATION_BYTES};
use crate::auth::access::Client;
use crate::problem::Problem;
use crate::state::HttpState;

/// The memory of one line.
pub(super) struct LineMemory {
    reservation: Reservation,
    pub(super) value_bytes: usize,
    /// Set for the oldest line in progress. No other one waits for memory.
    patience: Option<Duration>,
}

impl LineMemory {
    /// For a line that has no earlier one in progress.
    pub(super) fn of_oldest(state: &HttpState, client: &Client, value_bytes: usize, patience: Duration) -> Self {
        Self { reservation: state.reservation(client), value_bytes, patience: Some(patience) }
    }

    /// For a further line, if there is room now.
    pub(super) fn of_further(state: &HttpState, client: &Client, value_bytes: usize) -> Option<Self> {
        Some(Self { reservation: state.try_reserve(client, value_bytes)?, value_bytes, patience: None })
    }

    /// Waits until the line may begin, or returns a 429.
    pub(super) async fn granted(&self) -> Result<(), Problem> {
        let Some(patience) = self.patience else { return Ok(()) };
        budget::reserve(&self.reservation, OPERATION_BYTES + self.value_bytes, patience).await
    }

    /// Whether the result of a read may wait for earlier lines. Base64 and escapes make it somewhat larger than its value.
    pub(super) fn may_keep(&self, bytes: usize) -> bool {
        let is_expected = bytes <= Budget::SMALL_BYTES.max(2 * self.value_bytes);
        is_expected || self.patience.is_some() || self.reservation.try_resize(bytes)
    }

    /// Counts the result until it is sent.
    pub(super) fn keep(self, result: Vec<u8>) -> Bytes {
        budget::until_sent(self.reservation, result)
    }
}
