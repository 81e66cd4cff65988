//! Numbers a client's writes, so that nodes can forget those that it has the answer to (docs/internals/retries.md).

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};

use parking_lot::Mutex;
use rondo_ring::Token;

/// A row keeps a receipt for each series that has written it. So a key always uses the series of one pool, which has only as many
/// as its keys have had writes at once.
const POOLS: u64 = 1_024;

/// Writes of which each begins after the one before it was answered at its first attempt.
pub(crate) struct Series {
    name: u64,
    number: u32,
    pool: u64,
    has_ended: bool,
}

impl Series {
    /// The value of `Idempotency-Series`.
    pub(crate) fn header(&self) -> Option<String> {
        (self.number > 0).then(|| format!("{:x}:{}", self.name, self.number))
    }

    /// Makes the present write the last one, because it has several attempts. A replica that is cut off must not learn that it is
    /// over, and forget its attempt. The attempts still name the series, so that the key can forget the previous write.
    pub(crate) fn end(&mut self) {
        self.has_ended = true;
    }
}

/// The series without a write in progress, by pool.
#[derive(Default)]
pub(crate) struct IdleSeries(Mutex<HashMap<u64, Vec<Series>>>);

impl IdleSeries {
    /// Takes a series for a write of this key. Requests without a single key share a pool.
    pub(crate) fn take(&self, key: Option<Token>) -> Series {
        // The lower bits differ also within a group.
        let pool = key.map_or(POOLS, |token| token.0 % POOLS);
        let mut pools = self.0.lock();
        // The first write of a pool may be the only one. It stays outside any series, which protects it better in a partition.
        let number = u32::from(pools.contains_key(&pool));
        let idle = pools.entry(pool).or_default().pop();
        idle.unwrap_or_else(|| Series { name: RandomState::new().hash_one(0), number, pool, has_ended: false })
    }

    /// Takes a series back after a write that will not be repeated.
    pub(crate) fn give_back(&self, series: Series) {
        if series.has_ended {
            return;
        }
        let next = series.number.checked_add(1).map(|number| Series { number, ..series });
        self.0.lock().entry(series.pool).or_default().extend(next);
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
