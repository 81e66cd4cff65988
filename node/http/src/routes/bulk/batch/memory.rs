//! What the lines of a batch reserve in the [memory budget](crate::admission::budget): first the size of the stored value, and then
//! that of the result. Their own text counts among the uploads.

use std::time::Duration;

use bytes::Bytes;
use rondo_server::{Budget, Reservation};

use crate::admission::budget::{self, OPERATION_BYTES};
use crate::admission::siblings::ExpectedSiblings;
use crate::auth::access::Client;
use crate::problem::Problem;
use crate::state::HttpState;

/// The size of the stored value that a line loads, in bytes.
#[derive(Clone, Copy)]
pub(super) enum ValueSize {
    Known(usize),
    /// From the results of earlier lines, so the value may be much larger.
    Estimated(usize),
    /// The key has large siblings.
    Siblings(ExpectedSiblings),
}

impl ValueSize {
    pub(super) fn expected(self) -> usize {
        match self {
            Self::Known(bytes) | Self::Estimated(bytes) => bytes,
            Self::Siblings(siblings) => siblings.memory_bytes(),
        }
    }

    /// The siblings that the reservation covers.
    pub(super) fn siblings(self) -> ExpectedSiblings {
        if let Self::Siblings(siblings) = self { siblings } else { ExpectedSiblings::default() }
    }

    fn to_reserve(self, budget: &Budget) -> usize {
        match self {
            Self::Known(_) | Self::Siblings(_) => self.expected(),
            Self::Estimated(bytes) => bytes.max(budget.unknown_value_bytes()),
        }
    }
}

/// The memory of one line.
pub(super) struct LineMemory {
    reservation: Reservation,
    pub(super) size: ValueSize,
    /// Set for the oldest line in progress. No other one waits for memory.
    patience: Option<Duration>,
}

impl LineMemory {
    /// For a line that has no earlier one in progress.
    pub(super) fn of_oldest(state: &HttpState, client: &Client, size: ValueSize, patience: Duration) -> Self {
        Self { reservation: state.reservation(client), size, patience: Some(patience) }
    }

    /// For a further line, if there is room now.
    pub(super) fn of_further(state: &HttpState, client: &Client, size: ValueSize) -> Option<Self> {
        let budget = &state.shared.budget;
        if matches!(size, ValueSize::Estimated(_)) && !budget.has_room_for_unknown() {
            return None;
        }
        Some(Self { reservation: state.try_reserve(client, size.to_reserve(budget))?, size, patience: None })
    }

    /// Waits until the line may begin, or returns a 429.
    pub(super) async fn granted(&self) -> Result<(), Problem> {
        let Some(patience) = self.patience else { return Ok(()) };
        let value_bytes = self.size.to_reserve(self.reservation.budget());
        budget::reserve(&self.reservation, OPERATION_BYTES + value_bytes, patience).await
    }

    /// Whether the result of a read may wait for earlier lines. Base64 and escapes make it somewhat larger than its value.
    pub(super) fn may_keep(&self, bytes: usize) -> bool {
        let is_expected = bytes <= Budget::SMALL_BYTES.max(2 * self.size.expected());
        is_expected || self.patience.is_some() || self.reservation.try_resize(bytes)
    }

    /// Counts the result until it is sent.
    pub(super) fn keep(self, result: Vec<u8>) -> Bytes {
        budget::until_sent(self.reservation, result)
    }
}
