//! Updates that are waiting to be sent. Each is sent a bounded number of times: the least sent first, then the newest.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// Keys of the updates to send. The content is looked up when it is sent, so it is always current.
#[derive(Clone, Debug)]
pub(crate) struct UpdateQueue<K> {
    order: BTreeSet<(u32, Reverse<u64>, K)>,
    places: BTreeMap<K, (u32, Reverse<u64>)>,
    pushed: u64,
}

impl<K> Default for UpdateQueue<K> {
    fn default() -> Self {
        Self { order: BTreeSet::new(), places: BTreeMap::new(), pushed: 0 }
    }
}

impl<K: Ord + Clone> UpdateQueue<K> {
    /// Adds a key. If it is queued already, it is counted as not sent yet, because its content is new.
    pub(crate) fn push(&mut self, key: K) {
        self.remove(&key);
        self.pushed += 1;
        self.insert(key, 0, Reverse(self.pushed));
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.places.is_empty()
    }

    fn insert(&mut self, key: K, times_sent: u32, age: Reverse<u64>) {
        self.order.insert((times_sent, age, key.clone()));
        self.places.insert(key, (times_sent, age));
    }

    fn remove(&mut self, key: &K) {
        if let Some((times_sent, age)) = self.places.remove(key) {
            self.order.remove(&(times_sent, age, key.clone()));
        }
    }

    /// Takes the next keys to send, with at most `bytes_max` bytes in total. `bytes_of` gives the size of each. A key
    /// that has been sent `times` times is removed. The first key is taken whatever its size, because a larger one
    /// would otherwise never be sent.
    pub(crate) fn take(&mut self, times: u32, bytes_max: usize, bytes_of: impl Fn(&K) -> usize) -> Vec<K> {
        let (mut taken, mut bytes) = (Vec::new(), 0);
        for (_, _, key) in &self.order {
            bytes += bytes_of(key);
            if bytes > bytes_max && !taken.is_empty() {
                break;
            }
            taken.push(key.clone());
        }
        for key in &taken {
            let (times_sent, age) = self.places[key];
            self.remove(key);
            if times_sent + 1 < times {
                self.insert(key.clone(), times_sent + 1, age);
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
