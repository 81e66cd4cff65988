//! Numbers a client's writes, so that nodes can forget those that it has the answer to (docs/decisions/0080-receipts.md).

use std::hash::{BuildHasher, RandomState};

use parking_lot::Mutex;

/// Writes of which each begins after the one before it was answered at its first attempt.
pub(crate) struct Series {
    name: u64,
    number: u32,
}

impl Series {
    /// The value of `Idempotency-Series`. The first write has none, because it may be the only one.
    pub(crate) fn header(&self) -> Option<String> {
        (self.number > 0).then(|| format!("{:x}:{}", self.name, self.number))
    }
}

/// The series without a write in progress. There are at most as many as the client has had writes at once.
#[derive(Default)]
pub(crate) struct IdleSeries(Mutex<Vec<Series>>);

impl IdleSeries {
    pub(crate) fn take(&self) -> Series {
        self.0.lock().pop().unwrap_or_else(|| Series { name: RandomState::new().hash_one(0), number: 0 })
    }

    /// Takes a series back after a write that will not be repeated.
    pub(crate) fn give_back(&self, series: Series) {
        self.0.lock().extend(series.number.checked_add(1).map(|number| Series { number, ..series }));
    }
}
