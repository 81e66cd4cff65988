//! The memory budget that listings, batches, transactions and requests on large siblings share.
//!
//! A request reserves what it expects to load, and corrects its [`Reservation`] when it knows the real size.
//!
//! - A reservation fits if it leaves as much free as it takes, so large ones leave room for smaller ones. One access token may hold
//!   three times what is still free.
//! - A small reservation never has to wait. The limit on requests bounds their sum.
//! - One reservation at a time has the *overdraft*: it may grow to any size, and does not count against the others. The oldest
//!   waiter gets it next. So requests that wait while they hold memory cannot deadlock, and one that exceeds the budget still runs.
//!
//! A request must not wait for one reservation while it keeps another that has waited, because that one may have the overdraft.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::timeout;

/// An access token may hold this many times what is still free.
const SHARE_FACTOR: usize = 3;
/// The [window](Budget::window) in a large node.
const WINDOW_BYTES_MAX: usize = 8 << 20;
/// The [reservation for a value of unknown size](Budget::unknown_value_bytes) in a large node.
const UNKNOWN_VALUE_BYTES_MAX: usize = 512 << 10;

/// The budget of a node. All sizes are in bytes.
#[derive(Debug)]
pub struct Budget {
    state: Mutex<State>,
    window: usize,
}

/// A part of the budget, until this is dropped.
#[derive(Debug)]
pub struct Reservation {
    budget: Arc<Budget>,
    id: Id,
}

/// Sorts by age.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Id {
    serial: u64,
    token: Option<u64>,
}

#[derive(Debug, Default)]
struct State {
    limit: usize,
    serial: u64,
    /// The reservations that count against the limit, their sum, and the sum for each access token.
    counted: BTreeMap<Id, usize>,
    used: usize,
    used_by_token: BTreeMap<u64, usize>,
    overdraft: Option<(Id, usize)>,
    /// The size that each waiter wants. The limit on requests bounds their number.
    waiting: BTreeMap<Id, (usize, oneshot::Sender<()>)>,
}

impl Budget {
    /// The size of the largest reservation that never has to wait.
    pub const SMALL_BYTES: usize = 64 << 10;
    /// A row that is being written exists about this many times: for the log, and for the other replicas.
    pub const WRITE_COPIES: usize = 3;

    /// A budget of this size.
    pub fn new(limit: usize) -> Arc<Self> {
        let state = Mutex::new(State { limit, ..State::default() });
        Arc::new(Self { state, window: WINDOW_BYTES_MAX.min(limit / 8) })
    }

    /// An empty reservation. `token` identifies the client's access token.
    pub fn reservation(self: &Arc<Self>, token: Option<u64>) -> Reservation {
        let mut state = self.state.lock();
        state.serial += 1;
        Reservation { budget: self.clone(), id: Id { serial: state.serial, token } }
    }

    /// The size of the values that one request should work on at a time.
    pub fn window(&self) -> usize {
        self.window
    }

    /// The least to reserve for reading a value of unknown size, however small other values were. This limits the number of
    /// such reads in the node.
    pub fn unknown_value_bytes(&self) -> usize {
        UNKNOWN_VALUE_BYTES_MAX.min(self.window / 8)
    }

    /// Whether optional reads of unknown size may begin. They leave half of the budget for values that turn out to be larger.
    pub fn has_room_for_unknown(&self) -> bool {
        let state = self.state.lock();
        state.used <= state.limit / 2
    }

    /// The sum of all reservations.
    pub fn reserved(&self) -> usize {
        let state = self.state.lock();
        state.used + state.overdraft.map_or(0, |(_, bytes)| bytes)
    }
}

impl Reservation {
    /// The budget that this is a part of.
    pub fn budget(&self) -> &Budget {
        &self.budget
    }

    /// Sets the size, whether it fits or not. For memory that is already in use.
    pub fn set(&self, bytes: usize) {
        self.budget.state.lock().set(self.id, bytes);
    }

    /// Sets the size if it fits now. For optional work, so small sizes are no exception.
    #[must_use]
    pub fn try_resize(&self, bytes: usize) -> bool {
        let mut state = self.budget.state.lock();
        let fits = state.fits(self.id, bytes);
        if fits {
            state.set(self.id, bytes);
        }
        fits
    }

    /// Like [`resize`](Self::resize), for a caller that cannot wait.
    #[must_use]
    pub fn resize_at_once(&self, bytes: usize) -> bool {
        let mut state = self.budget.state.lock();
        state.request(self.id, bytes).is_none() || state.waiting.remove(&self.id).is_none()
    }

    /// Keeps the reservation for as long as these bytes are in use.
    pub fn attach(self, bytes: Bytes) -> Bytes {
        Bytes::from_owner(Counted { bytes, _memory: self })
    }

    /// Sets the size once there is room. Returns false if that takes longer than `patience`.
    #[must_use]
    pub async fn resize(&self, bytes: usize, patience: Duration) -> bool {
        let Some(granted) = self.budget.state.lock().request(self.id, bytes) else { return true };
        // The queue decides, because a grant can coincide with the timeout.
        drop(timeout(patience, granted).await);
        self.budget.state.lock().waiting.remove(&self.id).is_none()
    }
}

struct Counted {
    bytes: Bytes,
    _memory: Reservation,
}

impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        let mut state = self.budget.state.lock();
        state.waiting.remove(&self.id);
        state.set(self.id, 0);
    }
}

impl State {
    fn counted(&self, id: Id) -> usize {
        self.counted.get(&id).copied().unwrap_or(0)
    }

    fn has_overdraft(&self, id: Id) -> bool {
        self.overdraft.is_some_and(|(holder, _)| holder == id)
    }

    fn fits(&self, id: Id, bytes: usize) -> bool {
        let own = self.counted(id);
        let free = self.limit.saturating_sub(self.used - own + bytes);
        let of_token = id.token.and_then(|token| self.used_by_token.get(&token)).map_or(0, |used| used - own);
        bytes <= own || bytes <= free && of_token + bytes <= SHARE_FACTOR * free
    }

    /// Grants the size at once, or returns the signal that it is granted.
    fn request(&mut self, id: Id, bytes: usize) -> Option<oneshot::Receiver<()>> {
        if bytes <= Budget::SMALL_BYTES || self.has_overdraft(id) || self.fits(id, bytes) {
            self.set(id, bytes);
            return None;
        }
        let (grant, granted) = oneshot::channel();
        self.waiting.insert(id, (bytes, grant));
        self.serve_waiters();
        Some(granted)
    }

    fn set(&mut self, id: Id, bytes: usize) {
        let had_overdraft = self.has_overdraft(id);
        if had_overdraft {
            let needs_it = bytes > Budget::SMALL_BYTES && !self.fits(id, bytes);
            self.overdraft = needs_it.then_some((id, bytes));
            if needs_it {
                return;
            }
        }
        let before = self.count(id, bytes);
        if had_overdraft || bytes < before {
            self.serve_waiters();
        }
    }

    /// Returns the previous size.
    fn count(&mut self, id: Id, bytes: usize) -> usize {
        let before = if bytes == 0 { self.counted.remove(&id) } else { self.counted.insert(id, bytes) }.unwrap_or(0);
        self.used = self.used - before + bytes;
        if let Some(token) = id.token {
            let used = self.used_by_token.remove(&token).unwrap_or(0) - before + bytes;
            self.used_by_token.extend((used > 0).then_some((token, used)));
        }
        before
    }

    fn serve_waiters(&mut self) {
        for (id, bytes) in Vec::from_iter(self.waiting.iter().map(|(id, (bytes, _))| (*id, *bytes))) {
            if self.fits(id, bytes) {
                self.count(id, bytes);
            } else if self.overdraft.is_none() {
                self.count(id, 0);
                self.overdraft = Some((id, bytes));
            } else {
                continue;
            }
            // Dropping the sender wakes the waiter.
            self.waiting.remove(&id);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use futures_util::future::join_all;

    use super::*;

    const MIB: usize = 1 << 20;
    const PATIENCE: Duration = Duration::from_secs(1);

    fn all_that_fit(budget: &Arc<Budget>, token: Option<u64>, bytes: usize) -> Vec<Reservation> {
        std::iter::repeat_with(|| budget.reservation(token)).take_while(|it| it.try_resize(bytes)).collect()
    }

    #[test]
    fn large_reservations_leave_room_for_smaller_ones_and_one_token_for_others() {
        let budget = Budget::new(16 * MIB);
        assert_eq!([4 * MIB, MIB].map(|bytes| all_that_fit(&budget, None, bytes)).map(|it| it.len()), [3, 3]);
        assert_eq!([1, 2].map(|token| all_that_fit(&budget, Some(token), MIB)).map(|it| it.len()), [12, 3]);
        assert_eq!(budget.reserved(), 0);
        assert!(budget.state.lock().used_by_token.is_empty());
    }

    #[test]
    fn a_caller_that_cannot_wait_gets_the_overdraft_until_its_bytes_are_dropped() {
        let budget = Budget::new(MIB);
        let [first, second] = [(); 2].map(|()| budget.reservation(None));
        assert!(first.resize_at_once(9 * MIB));
        let reply = first.attach(Bytes::from_static(b"reply"));
        assert!(!second.resize_at_once(9 * MIB));

        drop(reply);
        assert_eq!(budget.reserved(), 0);
        assert!(second.resize_at_once(9 * MIB));
    }

    #[tokio::test(start_paused = true)]
    async fn requests_that_each_grow_beyond_the_budget_all_finish_and_only_one_exceeds_it() {
        let budget = &Budget::new(16 * MIB);
        let request = |number: u64| async move {
            let memory = budget.reservation(Some(number % 3));
            for step in 1..=30 {
                assert!(memory.resize(step * MIB, PATIENCE).await);
                assert!(budget.reserved() <= (16 + 30) * MIB);
                tokio::task::yield_now().await;
            }
        };
        join_all((0..24).map(request)).await;
        assert_eq!(budget.reserved(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn a_full_budget_admits_small_reservations_and_then_the_oldest_that_still_waits() {
        let budget = Budget::new(MIB);
        let [full, first, impatient, cancelled, older, younger, small] = [(); 7].map(|()| budget.reservation(None));
        full.set(MIB);
        assert!(first.resize(MIB, PATIENCE).await);
        assert!(!impatient.resize(MIB, PATIENCE).await);
        assert_eq!(cancelled.resize(MIB, PATIENCE).now_or_never(), None);
        drop(cancelled);
        assert!(!small.try_resize(1));
        assert_eq!(small.resize(Budget::SMALL_BYTES, PATIENCE).now_or_never(), Some(true));
        let ends = async { drop(first) };
        assert_eq!(tokio::join!(younger.resize(MIB, PATIENCE), older.resize(MIB, PATIENCE), ends), (false, true, ()));
    }
}
