//! Reserves memory for one line (operation) of a batch in the node's [memory budget](crate::admission::budget).
//!
//! While a line runs, it holds memory for the stored value that it loads. Afterwards it holds memory for its result,
//! until that is sent. The line's own text is not counted here, but among the uploads.
//!
//! Lines run concurrently, but their results are sent in order. So only the oldest running line waits for memory, and
//! any other starts only if the budget has room for it at once. For example:
//!
//! 1. Line 1 is running. Line 2, a read that is expected to be small, gets its memory and starts.
//! 2. Line 2 finds 5 MB, which would have to stay in memory until line 1 has finished.
//! 3. The budget has no room for that, so `may_keep` returns false, and the caller drops the result.
//! 4. Line 2 runs again when it is the oldest. Its size is known by then, and it may wait for the memory.

use std::time::Duration;

use bytes::Bytes;
use rondo_server::{MemoryBudget, Reservation};

use crate::admission::budget::{self, OPERATION_BYTES};
use crate::admission::siblings::ExpectedSiblings;
use crate::auth::access::Client;
use crate::problem::Problem;
use crate::state::HttpState;

/// The size of the stored value that a line loads, in bytes.
#[derive(Clone, Copy)]
pub(super) enum ValueSize {
    Known(usize),
    /// A guess from the results of earlier lines. The value may be much larger.
    Estimated(usize),
    /// The key is known to have large siblings, of this total size.
    Siblings(ExpectedSiblings),
}

impl ValueSize {
    /// The number of bytes that the line will probably need.
    pub(super) fn expected(self) -> usize {
        match self {
            Self::Known(bytes) | Self::Estimated(bytes) => bytes,
            Self::Siblings(siblings) => siblings.memory_bytes(),
        }
    }

    /// The size of the siblings that the reservation covers. The default stands for a key without large siblings.
    pub(super) fn siblings(self) -> ExpectedSiblings {
        match self {
            Self::Siblings(siblings) => siblings,
            Self::Known(_) | Self::Estimated(_) => ExpectedSiblings::default(),
        }
    }

    /// The number of bytes to reserve. A guess is raised to the budget's allowance for a value of unknown size.
    fn to_reserve(self, budget: &MemoryBudget) -> usize {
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
    /// How long the oldest running line may wait for its memory. `None` for any other line, which has its memory
    /// already.
    wait_max: Option<Duration>,
}

impl LineMemory {
    /// An empty reservation for the oldest running line. [`Self::wait_until_granted`] fills it.
    pub(super) fn for_oldest(state: &HttpState, client: &Client, size: ValueSize, wait_max: Duration) -> Self {
        Self { reservation: state.reservation(client), size, wait_max: Some(wait_max) }
    }

    /// Reserves memory for a line that runs beside earlier ones. `None` if the budget has no room now.
    pub(super) fn try_reserve(state: &HttpState, client: &Client, size: ValueSize) -> Option<Self> {
        let budget = &state.shared.budget;
        // Reads of unknown size leave half of the budget free, for values that turn out to be larger than expected.
        if matches!(size, ValueSize::Estimated(_)) && !budget.has_room_for_unknown() {
            return None;
        }

        let reservation = state.try_reserve(client, size.to_reserve(budget))?;
        Some(Self { reservation, size, wait_max: None })
    }

    /// Waits until the line has its memory, or returns a 429.
    pub(super) async fn wait_until_granted(&self) -> Result<(), Problem> {
        let Some(wait_max) = self.wait_max else { return Ok(()) };

        let value_bytes = self.size.to_reserve(self.reservation.budget());
        // `OPERATION_BYTES` is the memory that any running operation needs besides its value.
        budget::reserve(&self.reservation, OPERATION_BYTES + value_bytes, wait_max).await
    }

    /// Whether the result of a read, which has this many bytes, may stay in memory until earlier results are sent.
    /// Enlarges the reservation if that is necessary.
    pub(super) fn may_keep(&self, bytes: usize) -> bool {
        // Twice the value's size is still as expected, because Base64 and escapes make a result larger than its value.
        // A result of up to `SMALL_BYTES` always stays, because the budget grants that much without a wait.
        let expected_bytes_max = MemoryBudget::SMALL_BYTES.max(2 * self.size.expected());
        if bytes <= expected_bytes_max {
            return true;
        }

        // The oldest line has no earlier results to wait for.
        let is_oldest = self.wait_max.is_some();
        is_oldest || self.reservation.try_resize(bytes)
    }

    /// Ties the reservation to the result, which then counts in the budget until the returned bytes are dropped.
    pub(super) fn keep(self, result: Vec<u8>) -> Bytes {
        budget::until_sent(self.reservation, result)
    }
}
