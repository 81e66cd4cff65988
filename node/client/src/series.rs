//! Numbers a client's writes, so that nodes can forget those that are finished (docs/internals/retries.md).
//!
//! To recognise a retry, a key keeps a *receipt* of each recent write. A busy key has no room for all of them. So the
//! client sends its writes in *series*, one write of a series at a time. The header `Idempotency-Series: NAME:12` tells
//! the nodes that writes 1 to 11 of that series will not be retried, so their receipts can go early.
//!
//! The client's retry loop takes an idle series for each write, and gives it back afterwards. For example, with writes
//! to one key:
//!
//! 1. The first write creates the series A, but is sent without the header.
//! 2. The next two writes are `A:1` and `A:2`.
//! 3. Another write begins while `A:2` is in progress. It creates the series B, and is `B:1`.
//! 4. `A:2` has to be retried. That ends A, and the next write is `B:2`.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};

use parking_lot::Mutex;
use rondo_ring::Token;

/// The number of pools into which the series are divided. A key stores a receipt for each series that has written it,
/// so few series should write it. Each key therefore always uses the same pool, and a pool gets a new series only when
/// all of its series are in use.
const POOLS: u64 = 1_024;

/// The extra pool for requests that have no single key.
const KEYLESS_POOL: u64 = POOLS;

/// The number of a write that is sent without the header. The next write of its series has the number 1.
const UNNUMBERED: u32 = 0;

/// A sequence of writes, each of which begins after the previous one got a final response at its first attempt.
pub(crate) struct Series {
    name: u64,

    /// The number of the write that has taken the series, or that will take it next.
    number: u32,

    pool: u64,
    has_ended: bool,
}

impl Series {
    /// The value of `Idempotency-Series`.
    pub(crate) fn header(&self) -> Option<String> {
        if self.number == UNNUMBERED {
            return None;
        }

        Some(format!("{:x}:{}", self.name, self.number))
    }

    /// Makes the current write the last of its series, because it has several attempts.
    ///
    /// A replica that is cut off may have applied one attempt, and the other replicas another. When it returns, only
    /// the receipt shows that the two are the same write. A later write of the series would let the replicas forget
    /// that receipt. The attempts still name the series, so that the key can forget the previous write.
    pub(crate) fn end(&mut self) {
        self.has_ended = true;
    }
}

/// The series without a write in progress, by pool.
#[derive(Default)]
pub(crate) struct IdleSeries(Mutex<HashMap<u64, Vec<Series>>>);

impl IdleSeries {
    /// Takes a series for a write of the key with this token, which is its hash on the ring.
    pub(crate) fn take(&self, key: Option<Token>) -> Series {
        let pool = match key {
            // The low bits of a token differ even among the keys of one group.
            Some(token) => token.0 % POOLS,
            None => KEYLESS_POOL,
        };

        let mut pools = self.0.lock();
        let is_first_write = !pools.contains_key(&pool);
        if let Some(idle) = pools.entry(pool).or_default().pop() {
            return idle;
        }

        // The first write of a pool may be the only one, and a series gains nothing without a second write. It is sent
        // outside any series, so its receipt is never dropped early.
        let number = if is_first_write { UNNUMBERED } else { 1 };
        let random_name = RandomState::new().hash_one(0);

        Series { name: random_name, number, pool, has_ended: false }
    }

    /// Takes a series back after a write that will not be retried.
    pub(crate) fn give_back(&self, series: Series) {
        if series.has_ended {
            return;
        }
        let Some(number) = series.number.checked_add(1) else { return };

        self.0.lock().entry(series.pool).or_default().push(Series { number, ..series });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_keeps_its_series_while_other_keys_are_written() {
        let idle = IdleSeries::default();
        let round = || {
            let taken = Vec::from_iter((0..64).map(|key| idle.take(Some(Token(key)))));
            let names = Vec::from_iter(taken.iter().map(|series| series.name));
            taken.into_iter().for_each(|series| idle.give_back(series));
            names
        };
        assert_eq!(round(), round());
        let [one, other] = [(); 2].map(|()| idle.take(Some(Token(0))));
        assert!(one.name != other.name && one.number == 2, "concurrent writes of a key need a series each");
        assert!(other.header().is_some(), "the key could not forget this write after its answer");
    }
}
