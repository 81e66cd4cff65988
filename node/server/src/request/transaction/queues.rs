//! Makes the transactions of this node take turns on each key.
//!
//! The queues are not needed for correctness: the *intents*, with which a transaction locks its keys on the replicas,
//! keep transactions apart. But a transaction that meets an intent can only try again and again, each time with a round
//! of messages, and may never be the first. With these queues, only one transaction per node competes for a busy key.
//!
//! A transaction gets all its keys at once. If it held some while it waited for others, long chains would wait for one
//! slow transaction. While it waits, a later transaction may *overtake* it on a key that is free. After that has
//! happened once, no later transaction may, so it cannot starve. For example:
//!
//! 1. T1 holds the key `a`. T2 needs `a` and `b`, and waits.
//! 2. T3 needs only `b`, which is free, so it overtakes T2.
//! 3. T3 finishes, and T4 needs `b`. It waits although `b` is free, because T2 was overtaken already.
//! 4. T1 finishes. T2 gets both keys, and T4 follows it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::Mutex;
use rondo_storage::Key;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

/// Numbers the transactions in the order of their arrival.
type Ticket = u64;

/// The transactions of this node that wait for their turn, or have it.
#[derive(Default)]
pub(super) struct KeyQueues(Mutex<QueueTable>);

#[derive(Default)]
struct QueueTable {
    by_key: BTreeMap<Key, KeyQueue>,
    entries: BTreeMap<Ticket, QueueEntry>,
    next_ticket: Ticket,
}

/// The transactions that need one key.
#[derive(Default)]
struct KeyQueue {
    /// The transaction whose turn it is.
    holder: Option<Ticket>,
    waiting: BTreeSet<Ticket>,
}

/// One transaction in the queues. The entry exists until the transaction's `QueuePositions` is dropped, which is what
/// "a member stays until its place is dropped" means below.
struct QueueEntry {
    /// The keys that it holds or waits for.
    keys: Vec<Key>,
    was_overtaken: bool,
    /// Tells the transaction that its turn has come. It is `None` from then on.
    wake: Option<oneshot::Sender<()>>,
}

/// The place of one transaction in the queues of its keys. It leaves them when this is dropped.
pub(super) struct QueuePositions {
    queues: Arc<KeyQueues>,
    ticket: Ticket,
}

impl QueuePositions {
    /// Leaves the queues of all keys but this one. With `None`, leaves all queues.
    ///
    /// A transaction that has been decided keeps its turn only on the key that it unlocks last.
    pub(super) fn keep_only(&mut self, key: Option<&Key>) {
        self.queues.0.lock().leave(self.ticket, key);
    }
}

impl Drop for QueuePositions {
    fn drop(&mut self) {
        let mut table = self.queues.0.lock();
        table.leave(self.ticket, None);
        table.entries.remove(&self.ticket);
    }
}

impl KeyQueues {
    /// Like [`Self::wait`], but gives up when only a third of the time until the deadline is left. In a long queue,
    /// each turn would otherwise go to a transaction that has no time to finish, and none would succeed.
    pub(super) async fn wait_in_time(
        self: &Arc<Self>,
        keys: Vec<Key>,
        deadline: Instant,
        on_wait: impl FnOnce(),
    ) -> Option<QueuePositions> {
        let time_left = deadline.saturating_duration_since(Instant::now());
        timeout(time_left * 2 / 3, self.wait(keys, on_wait)).await.ok()
    }

    /// Waits for the turn at all keys. `on_wait` is called if another transaction is first.
    async fn wait(self: &Arc<Self>, keys: Vec<Key>, on_wait: impl FnOnce()) -> QueuePositions {
        let (wake, mut woken) = oneshot::channel();
        let ticket = self.0.lock().enter(keys, wake);
        let turns = QueuePositions { queues: self.clone(), ticket };

        if woken.try_recv().is_err() {
            on_wait();
            woken.await.expect("invariant: a member stays until its place is dropped");
        }
        turns
    }
}

impl QueueTable {
    /// Adds a transaction to the queues of its keys, and gives it its turn if it need not wait.
    fn enter(&mut self, keys: Vec<Key>, wake: oneshot::Sender<()>) -> Ticket {
        let ticket = self.next_ticket;
        self.next_ticket += 1;

        for key in &keys {
            self.by_key.entry(key.clone()).or_default().waiting.insert(ticket);
        }
        self.entries.insert(ticket, QueueEntry { keys, was_overtaken: false, wake: Some(wake) });

        if self.may_go(ticket) {
            self.give_turn(ticket);
        }
        ticket
    }

    /// Removes a transaction from the queues of all its keys except `kept`, and passes those keys on.
    fn leave(&mut self, ticket: Ticket, kept: Option<&Key>) {
        let left = Vec::from_iter(self.entry(ticket).keys.extract_if(.., |key| Some(&*key) != kept));
        for key in &left {
            let queue = queue_of(&mut self.by_key, key);
            if queue.holder == Some(ticket) {
                queue.holder = None;
            }
            queue.waiting.remove(&ticket);
        }

        // All keys are released before any is passed on, because the next transaction may need several of them.
        for key in &left {
            if let Some(next) = self.next_at(key) {
                self.give_turn(next);
            }

            let queue = &self.by_key[key];
            if queue.holder.is_none() && queue.waiting.is_empty() {
                self.by_key.remove(key);
            }
        }
    }

    /// The first transaction in the queue of this key that may go.
    fn next_at(&self, key: &Key) -> Option<Ticket> {
        let queue = &self.by_key[key];
        if queue.holder.is_some() {
            return None;
        }

        for &ticket in &queue.waiting {
            if self.may_go(ticket) {
                return Some(ticket);
            }

            // No later transaction may pass this one.
            if self.entries[&ticket].was_overtaken {
                break;
            }
        }
        None
    }

    /// Whether a waiting transaction may have its turn now.
    fn may_go(&self, ticket: Ticket) -> bool {
        let queues = || self.entries[&ticket].keys.iter().map(|key| &self.by_key[key]);
        if queues().any(|queue| queue.holder.is_some()) {
            return false;
        }

        // It would overtake the earlier transactions that wait for its keys, and none may be overtaken twice.
        let mut earlier = queues().flat_map(|queue| queue.waiting.range(..ticket));
        earlier.all(|other| !self.entries[other].was_overtaken)
    }

    /// Makes a transaction the holder of all its keys, and wakes it.
    fn give_turn(&mut self, ticket: Ticket) {
        let mut overtaken = Vec::new();
        for key in &self.entries[&ticket].keys {
            let queue = queue_of(&mut self.by_key, key);
            queue.holder = Some(ticket);
            queue.waiting.remove(&ticket);
            overtaken.extend(queue.waiting.range(..ticket).copied());
        }

        for other in overtaken {
            self.entry(other).was_overtaken = true;
        }

        // Sending fails if the transaction has given up and is about to leave.
        let wake = self.entry(ticket).wake.take().expect("invariant: a transaction gets one turn");
        let _ = wake.send(());
    }

    fn entry(&mut self, ticket: Ticket) -> &mut QueueEntry {
        self.entries.get_mut(&ticket).expect("invariant: a member stays until its place is dropped")
    }
}

fn queue_of<'a>(by_key: &'a mut BTreeMap<Key, KeyQueue>, key: &Key) -> &'a mut KeyQueue {
    by_key.get_mut(key).expect("invariant: a queue stays while it has a transaction")
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::time::Duration;

    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn transactions_get_a_key_in_the_order_of_their_arrival_and_leave_nothing_behind() {
        let (queues, waits) = (Arc::<KeyQueues>::default(), Cell::new(0));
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

        let state = queues.0.lock();
        assert_eq!((waits.get(), state.by_key.len(), state.entries.len()), (3, 0, 0));
    }

    #[tokio::test]
    async fn a_waiting_transaction_is_overtaken_only_once() {
        let queues = Arc::<KeyQueues>::default();
        let wait = |names: &[&str]| {
            let keys = Vec::from_iter(names.iter().map(|name| Key::new("b", name).unwrap()));
            Box::pin(queues.wait(keys, || ()))
        };
        let holder = wait(&["y"]).await;
        let mut waiter = wait(&["x", "y"]);
        assert!((&mut waiter).now_or_never().is_none());

        drop(wait(&["x"]).now_or_never().unwrap());
        let mut latecomer = wait(&["x"]);
        assert!((&mut latecomer).now_or_never().is_none());

        drop(holder);
        let mut turns = waiter.now_or_never().unwrap();
        assert!((&mut latecomer).now_or_never().is_none());
        turns.keep_only(Some(&Key::new("b", "y").unwrap()));
        assert!(latecomer.now_or_never().is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn a_turn_goes_to_no_transaction_with_less_than_a_third_of_its_time_left() {
        let queues = Arc::<KeyQueues>::default();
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
