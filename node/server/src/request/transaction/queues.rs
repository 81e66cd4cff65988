//! Lets the transactions of this node take a key one after the other, in the order of their arrival.
//!
//! Only intents keep transactions apart. But a transaction that meets one can only ask again and again, each time with a round of
//! messages, and may never be the first. With these queues, a busy key has one such transaction for each node.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use rondo_storage::Key;
use tokio::sync::OwnedMutexGuard;
use tokio::time::{Instant, timeout};

type Queue = Arc<tokio::sync::Mutex<()>>;

/// The keys for which a transaction of this node waits or has its turn, each with the number of such transactions.
#[derive(Default)]
pub(super) struct Queues(Mutex<BTreeMap<Key, (Queue, usize)>>);

/// The places of one transaction in the queues of its keys.
pub(super) struct Turns(Vec<Place>);

/// A place in the queue of one key. The transaction leaves the queue when this is dropped.
struct Place {
    queues: Arc<Queues>,
    key: Key,
    turn: Option<OwnedMutexGuard<()>>,
}

impl Turns {
    /// Leaves the queues of all other keys.
    pub(super) fn keep_only(&mut self, key: Option<&Key>) {
        self.0.retain(|place| Some(&place.key) == key);
    }
}

impl Queues {
    /// Like [`Self::wait`], but gives up when only a third of the time until the deadline is left. In a long queue, each turn would
    /// otherwise go to a transaction that has no time to finish, and none would succeed.
    pub(super) async fn wait_in_time(
        self: &Arc<Self>,
        keys: Vec<Key>,
        deadline: Instant,
        on_wait: impl FnOnce(),
    ) -> Option<Turns> {
        timeout(deadline.saturating_duration_since(Instant::now()) * 2 / 3, self.wait(keys, on_wait)).await.ok()
    }

    /// Waits for the turn at each key. All take their keys in one order, so they never wait in a circle. `on_wait` is called if
    /// another transaction is first.
    async fn wait(self: &Arc<Self>, mut keys: Vec<Key>, on_wait: impl FnOnce()) -> Turns {
        keys.sort_unstable();
        let (mut places, mut on_wait) = (Vec::new(), Some(on_wait));
        for key in keys {
            let (queue, is_first) = self.enter(&key);
            let mut place = Place { queues: self.clone(), key, turn: None };
            if let Some(on_wait) = on_wait.take_if(|_| !is_first) {
                on_wait();
            }
            place.turn = Some(queue.lock_owned().await);
            places.push(place);
        }
        Turns(places)
    }

    fn enter(&self, key: &Key) -> (Queue, bool) {
        let mut queues = self.0.lock();
        let (queue, length) = queues.entry(key.clone()).or_default();
        *length += 1;
        (queue.clone(), *length == 1)
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        self.turn = None;
        let mut queues = self.queues.0.lock();
        let (_, length) = queues.get_mut(&self.key).expect("invariant: a queue stays while it has a transaction");
        *length -= 1;
        if *length == 0 {
            queues.remove(&self.key);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::time::Duration;

    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn transactions_get_a_key_in_the_order_of_their_arrival_and_leave_nothing_behind() {
        let (queues, waits) = (Arc::<Queues>::default(), Cell::new(0));
        let wait = |names: &[&str]| {
            let keys: Vec<Key> = names.iter().map(|name| Key::new("b", name).unwrap()).collect();
            Box::pin(queues.wait(keys, || waits.set(waits.get() + 1)))
        };
        let first = wait(&["x", "y"]).await;
        let (mut second, mut impatient, mut third) = (wait(&["y"]), wait(&["y"]), wait(&["y"]));
        assert!([&mut second, &mut impatient, &mut third].into_iter().all(|it| it.now_or_never().is_none()));
        drop((wait(&["z"]).await, impatient, first));
        assert!((&mut third).now_or_never().is_none());
        drop(second.await);
        drop(third.await);
        assert_eq!((waits.get(), queues.0.lock().len()), (3, 0));
    }

    #[tokio::test(start_paused = true)]
    async fn a_turn_goes_to_no_transaction_with_less_than_a_third_of_its_time_left() {
        let queues = Arc::<Queues>::default();
        let wait = |seconds| {
            let deadline = Instant::now() + Duration::from_secs(seconds);
            Box::pin(queues.wait_in_time(vec![Key::new("b", "hot").unwrap()], deadline, || ()))
        };
        let first = wait(3).await.unwrap();
        let (mut hurried, mut patient) = (wait(3), wait(6));
        assert!([&mut hurried, &mut patient].into_iter().all(|it| it.now_or_never().is_none()));
        let began = Instant::now();
        assert!(hurried.await.is_none());
        assert_eq!(began.elapsed().as_secs(), 2);
        drop(first);
        assert!(patient.await.is_some());
    }
}
