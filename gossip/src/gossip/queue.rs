//! The updates that a node still has to pass on. Gossip takes a few from this queue for each heartbeat that it sends.
//!
//! Each update is sent a bounded number of times, and then dropped. Those that have been sent least often go first, and
//! among them the newest.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// An update's place in the queue. The lowest is sent first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    times_sent: u32,
    /// The number of the push that queued the update. It is reversed, so that the newest update is the lowest.
    sequence: Reverse<u64>,
}

/// A queue of the keys of updates, such as member ids. The caller looks up the content when it sends an update, so the
/// content is always current.
#[derive(Clone, Debug)]
pub(crate) struct UpdateQueue<K> {
    /// The keys, in the order in which they are sent.
    order: BTreeSet<(Rank, K)>,
    /// Finds a key in `order`.
    ranks: BTreeMap<K, Rank>,
    /// The number of pushes so far.
    pushes: u64,
}

impl<K> Default for UpdateQueue<K> {
    fn default() -> Self {
        Self { order: BTreeSet::new(), ranks: BTreeMap::new(), pushes: 0 }
    }
}

impl<K: Ord + Clone> UpdateQueue<K> {
    /// Adds a key. If it is queued already, it is counted as not sent yet, because its content is new.
    pub(crate) fn push(&mut self, key: K) {
        self.remove(&key);
        self.pushes += 1;
        self.insert(key, Rank { times_sent: 0, sequence: Reverse(self.pushes) });
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.ranks.is_empty()
    }

    fn insert(&mut self, key: K, rank: Rank) {
        self.order.insert((rank, key.clone()));
        self.ranks.insert(key, rank);
    }

    fn remove(&mut self, key: &K) {
        if let Some(rank) = self.ranks.remove(key) {
            self.order.remove(&(rank, key.clone()));
        }
    }

    /// Returns the next keys to send, whose updates have at most `bytes_max` bytes in total. `bytes_of` gives the size
    /// of each. A key stays in the queue until it has been returned `sends_max` times.
    pub(crate) fn take(&mut self, sends_max: u32, bytes_max: usize, bytes_of: impl Fn(&K) -> usize) -> Vec<K> {
        let mut taken = Vec::new();
        let mut bytes = 0;
        for (_, key) in &self.order {
            bytes += bytes_of(key);

            // The first key is taken whatever its size. Otherwise an update above the limit would never be sent.
            if bytes > bytes_max && !taken.is_empty() {
                break;
            }
            taken.push(key.clone());
        }

        for key in &taken {
            let mut rank = self.ranks[key];
            self.remove(key);

            rank.times_sent += 1;
            if rank.times_sent < sends_max {
                self.insert(key.clone(), rank);
            }
        }

        taken
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn everything_is_told_as_often_as_it_should_be_and_within_the_bytes() {
        let mut queue = UpdateQueue::default();
        (0..5).for_each(|key| queue.push(key));
        assert_eq!(queue.take(2, 30, |_| 10), [4, 3, 2], "the newest first");
        assert_eq!(queue.take(2, 30, |_| 10), [1, 0, 4], "keys that were not sent yet come first");
        queue.push(0);
        assert_eq!(queue.take(2, 10, |_| 99), [0], "a key with new content, larger than the limit");
        let mut times_sent: Vec<i32> =
            std::iter::from_fn(|| Some(queue.take(2, 30, |_| 10)).filter(|some| !some.is_empty())).flatten().collect();
        times_sent.sort_unstable();
        assert_eq!(times_sent, [0, 1, 2, 3]);
        assert!(queue.is_empty());
    }
}
