//! The memory budget that listings, batches, transactions and requests on large siblings share.
//!
//! Before a request loads data, it takes a [`Reservation`] for the size that it expects, and waits if there is no room.
//! It corrects the reservation when it knows the real size. The rules are:
//!
//! - A reservation *fits* if it leaves at least as much free as it takes. So large ones leave room for smaller ones.
//! - To fit, it must also keep the sum for its access token within three times what is left free. So one client leaves
//!   room for others.
//! - A small reservation, up to 64 KiB, never has to wait. The limit on requests in flight bounds their sum.
//! - One reservation at a time has the *overdraft*: it may grow to any size, and does not count against the others. The
//!   oldest waiter gets the overdraft next. So requests that wait while they hold memory cannot deadlock, and a request
//!   that is larger than the whole budget still runs.
//!
//! For example, with a budget of 100 MiB:
//!
//! 1. A asks for 40 MiB. That leaves 60, so it fits.
//! 2. B asks for 40 MiB. That would leave only 20, so B gets the overdraft, and 60 still count as free.
//! 3. C asks for 40 MiB. It does not fit and the overdraft is taken, so C waits until A or B is dropped.
//!
//! There are four ways to change a reservation's size. They differ if the new size does not fit:
//!
//! | method | if the size does not fit |
//! |---|---|
//! | `resize` | succeeds if it is small or can have the overdraft, and otherwise waits |
//! | `resize_at_once` | succeeds if it is small or can have the overdraft, and otherwise fails |
//! | `try_resize` | fails |
//! | `set` | succeeds |
//!
//! A request that holds a reservation for which it had to wait must not wait for a second one. The first may have the
//! overdraft, and the request would then be waiting for itself.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::timeout;

/// An access token may hold this many times what is still free.
const SHARE_FACTOR: usize = 3;
/// The upper limit of the [window](MemoryBudget::window), the bytes that one request works on at a time.
const WINDOW_BYTES_MAX: usize = 8 << 20;
/// The upper limit of the [reservation for a value of unknown size](MemoryBudget::unknown_value_bytes).
const UNKNOWN_VALUE_BYTES_MAX: usize = 512 << 10;

/// The budget of a node. All sizes are in bytes.
#[derive(Debug)]
pub struct MemoryBudget {
    state: Mutex<Ledger>,
    /// The size of the values that one request should work on at a time.
    window: usize,
}

/// A part of the budget. Dropping it frees that part.
#[derive(Debug)]
pub struct Reservation {
    budget: Arc<MemoryBudget>,
    id: ReservationId,
}

/// Identifies a reservation. Older ones sort first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct ReservationId {
    serial: u64,
    token: Option<u64>,
}

/// Who has reserved how much, and who is waiting.
#[derive(Debug, Default)]
struct Ledger {
    limit: usize,
    /// The serial number of the latest reservation.
    serial: u64,
    /// The size of each reservation that counts against the limit. That is every one except the overdraft.
    counted: BTreeMap<ReservationId, usize>,
    /// The sum of `counted`.
    used: usize,
    /// The same sum for each access token.
    used_by_token: BTreeMap<u64, usize>,
    /// The reservation that has the overdraft, and its size.
    overdraft: Option<(ReservationId, usize)>,
    /// The reservations that wait to grow, oldest first. The limit on requests in flight bounds their number.
    waiting: BTreeMap<ReservationId, Waiter>,
}

#[derive(Debug)]
struct Waiter {
    /// The size that the reservation wants.
    bytes: usize,
    /// Dropping this wakes the request.
    _wake: oneshot::Sender<()>,
}

impl MemoryBudget {
    /// The size of the largest reservation that never has to wait.
    pub const SMALL_BYTES: usize = 64 << 10;
    /// A row that is being written exists about this many times: for the log, and for the other replicas.
    pub const WRITE_COPIES: usize = 3;

    /// A budget of this size.
    pub fn new(limit: usize) -> Arc<Self> {
        let state = Mutex::new(Ledger { limit, ..Ledger::default() });
        Arc::new(Self { state, window: WINDOW_BYTES_MAX.min(limit / 8) })
    }

    /// An empty reservation. `token` identifies the client's access token.
    pub fn reservation(self: &Arc<Self>, token: Option<u64>) -> Reservation {
        let mut state = self.state.lock();
        state.serial += 1;
        Reservation { budget: self.clone(), id: ReservationId { serial: state.serial, token } }
    }

    /// The size of the values that one request should work on at a time.
    pub fn window(&self) -> usize {
        self.window
    }

    /// The minimum to reserve for reading a value of unknown size, even if earlier values were smaller. This limits the
    /// number of such reads that run at once.
    pub fn unknown_value_bytes(&self) -> usize {
        UNKNOWN_VALUE_BYTES_MAX.min(self.window / 8)
    }

    /// Whether optional reads of unknown size may begin. They stop when half of the budget is used, to leave room for
    /// values that turn out larger than expected.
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
    pub fn budget(&self) -> &MemoryBudget {
        &self.budget
    }

    /// Sets the size, whether it fits or not. For memory that is already in use.
    pub fn set(&self, bytes: usize) {
        self.budget.state.lock().set(self.id, bytes);
    }

    /// Sets the size if it fits now. This is for optional work, so even a small size must fit.
    #[must_use]
    pub fn try_resize(&self, bytes: usize) -> bool {
        let mut state = self.budget.state.lock();
        let fits = state.fits(self.id, bytes);
        if fits {
            state.set(self.id, bytes);
        }
        fits
    }

    /// Like [`resize`](Self::resize), but returns false instead of waiting.
    #[must_use]
    pub fn resize_at_once(&self, bytes: usize) -> bool {
        let mut state = self.budget.state.lock();
        // `None` means that the size is granted.
        if state.request(self.id, bytes).is_none() {
            return true;
        }

        // The reservation was queued, but may have got the overdraft at once. `stop_waiting` is true in that case.
        state.stop_waiting(self.id)
    }

    /// Keeps the reservation for as long as these bytes are in use.
    pub fn attach(self, bytes: Bytes) -> Bytes {
        Bytes::from_owner(ReservedBytes { bytes, _memory: self })
    }

    /// Sets the size once there is room. Returns false if that takes longer than `patience`.
    #[must_use]
    pub async fn resize(&self, bytes: usize, patience: Duration) -> bool {
        let Some(granted) = self.budget.state.lock().request(self.id, bytes) else { return true };

        // A grant can coincide with the timeout, so the timer's result is ignored. `stop_waiting` returns whether the
        // size was granted.
        drop(timeout(patience, granted).await);
        self.budget.state.lock().stop_waiting(self.id)
    }
}

/// Bytes that keep their reservation alive.
struct ReservedBytes {
    bytes: Bytes,
    _memory: Reservation,
}

impl AsRef<[u8]> for ReservedBytes {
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

impl Ledger {
    fn counted(&self, id: ReservationId) -> usize {
        self.counted.get(&id).copied().unwrap_or(0)
    }

    fn has_overdraft(&self, id: ReservationId) -> bool {
        self.overdraft.is_some_and(|(holder, _)| holder == id)
    }

    /// Whether a reservation can have this size without the overdraft.
    fn fits(&self, id: ReservationId, bytes: usize) -> bool {
        // A reservation may always shrink.
        let current = self.counted(id);
        if bytes <= current {
            return true;
        }

        // It must leave at least as much free as it takes.
        let free_afterwards = self.limit.saturating_sub(self.used - current + bytes);
        if bytes > free_afterwards {
            return false;
        }

        // Its access token must stay within its share.
        let used_by_token = id.token.and_then(|token| self.used_by_token.get(&token));
        let others_of_token = used_by_token.map_or(0, |used| used - current);
        others_of_token + bytes <= SHARE_FACTOR * free_afterwards
    }

    /// Grants the size at once and returns `None`, or queues the reservation and returns a signal for the grant. If the
    /// overdraft is free, that grant has already happened when this returns.
    fn request(&mut self, id: ReservationId, bytes: usize) -> Option<oneshot::Receiver<()>> {
        if bytes <= MemoryBudget::SMALL_BYTES || self.has_overdraft(id) || self.fits(id, bytes) {
            self.set(id, bytes);
            return None;
        }

        let (wake, granted) = oneshot::channel();
        self.waiting.insert(id, Waiter { bytes, _wake: wake });
        self.serve_waiters();
        Some(granted)
    }

    /// Takes a reservation out of the queue. Returns whether it had already left it, because its size was granted.
    fn stop_waiting(&mut self, id: ReservationId) -> bool {
        self.waiting.remove(&id).is_none()
    }

    /// Sets the size of a reservation, whether it fits or not.
    fn set(&mut self, id: ReservationId, bytes: usize) {
        // The holder of the overdraft gives it up as soon as its size is small or fits.
        let had_overdraft = self.has_overdraft(id);
        if had_overdraft {
            let still_needs_overdraft = bytes > MemoryBudget::SMALL_BYTES && !self.fits(id, bytes);
            if still_needs_overdraft {
                self.overdraft = Some((id, bytes));
                return;
            }
            self.overdraft = None;
        }

        let previous = self.count(id, bytes);

        // If the overdraft or some memory has become free, a waiter may be able to continue.
        if had_overdraft || bytes < previous {
            self.serve_waiters();
        }
    }

    /// Sets how much of a reservation counts against the limit. Returns the previous size.
    fn count(&mut self, id: ReservationId, bytes: usize) -> usize {
        let previous = if bytes == 0 { self.counted.remove(&id) } else { self.counted.insert(id, bytes) };
        let previous = previous.unwrap_or(0);
        self.used = self.used - previous + bytes;

        if let Some(token) = id.token {
            let used = self.used_by_token.remove(&token).unwrap_or(0) - previous + bytes;
            if used > 0 {
                self.used_by_token.insert(token, used);
            }
        }

        previous
    }

    /// Grants the size of each waiter that fits, oldest first. The first one that does not fit gets the overdraft, if
    /// that is free.
    fn serve_waiters(&mut self) {
        let waiters = Vec::from_iter(self.waiting.iter().map(|(id, waiter)| (*id, waiter.bytes)));

        for (id, bytes) in waiters {
            if self.fits(id, bytes) {
                self.count(id, bytes);
            } else if self.overdraft.is_none() {
                // The overdraft does not count against the limit, so what the waiter has held so far is freed.
                self.count(id, 0);
                self.overdraft = Some((id, bytes));
            } else {
                continue;
            }

            // Removing the waiter wakes its request.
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

    fn all_that_fit(budget: &Arc<MemoryBudget>, token: Option<u64>, bytes: usize) -> Vec<Reservation> {
        std::iter::repeat_with(|| budget.reservation(token)).take_while(|it| it.try_resize(bytes)).collect()
    }

    #[test]
    fn large_reservations_leave_room_for_smaller_ones_and_one_token_for_others() {
        let budget = MemoryBudget::new(16 * MIB);
        assert_eq!([4 * MIB, MIB].map(|bytes| all_that_fit(&budget, None, bytes)).map(|it| it.len()), [3, 3]);
        assert_eq!([1, 2].map(|token| all_that_fit(&budget, Some(token), MIB)).map(|it| it.len()), [12, 3]);
        assert_eq!(budget.reserved(), 0);
        assert!(budget.state.lock().used_by_token.is_empty());
    }

    #[test]
    fn a_caller_that_cannot_wait_gets_the_overdraft_until_its_bytes_are_dropped() {
        let budget = MemoryBudget::new(MIB);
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
        let budget = &MemoryBudget::new(16 * MIB);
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
        let budget = MemoryBudget::new(MIB);
        let [full, first, impatient, cancelled, older, younger, small] = [(); 7].map(|()| budget.reservation(None));
        full.set(MIB);
        assert!(first.resize(MIB, PATIENCE).await);
        assert!(!impatient.resize(MIB, PATIENCE).await);
        assert_eq!(cancelled.resize(MIB, PATIENCE).now_or_never(), None);
        drop(cancelled);
        assert!(!small.try_resize(1));
        assert_eq!(small.resize(MemoryBudget::SMALL_BYTES, PATIENCE).now_or_never(), Some(true));
        let ends = async { drop(first) };
        assert_eq!(tokio::join!(younger.resize(MIB, PATIENCE), older.resize(MIB, PATIENCE), ends), (false, true, ()));
    }
}
