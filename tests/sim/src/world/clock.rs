//! The wall clock of a node. It is off by an amount that the seed draws, and a fault can set it at any time. The clock for
//! leases is too fast or too slow.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use rondo_ring::Random;
use rondo_storage::store::WallClock;
use tokio::time::Instant;

use crate::world::World;
use crate::world::process::Process;

/// Wall-clock time at the beginning of a run, in µs since 1970: a day in 2025.
const EPOCH_US: u64 = 1_750_000_000_000_000;
/// How often the time of a starting node is checked while a clock is wrong.
const CHECK_INTERVAL: Duration = Duration::from_millis(5);

/// The wall clock of one node.
#[derive(Debug, Default)]
pub(crate) struct Wall {
    origin: Option<Instant>,
    offset_us: AtomicI64,
    /// By how much the steady clock is too fast, in thousandths.
    too_fast: i64,
}

impl Wall {
    /// Draws the clock of a well-kept machine, which is off by less than `error`.
    pub(crate) fn draw(origin: Instant, error: Duration, random: &mut Random) -> Arc<Self> {
        let error_us = error.as_micros() as u64;
        let (offset_us, too_fast) = (random.below(2 * error_us) as i64 - error_us as i64, random.below(41) as i64 - 20);
        Arc::new(Self { origin: Some(origin), offset_us: offset_us.into(), too_fast })
    }

    /// Moves the clock forward or back by `by_us` µs.
    pub(crate) fn jump(&self, by_us: i64) {
        self.offset_us.fetch_add(by_us, Ordering::Relaxed);
    }

    /// Sets the clock to the true time.
    pub(crate) fn synchronise(&self) {
        self.offset_us.store(0, Ordering::Relaxed);
    }

    fn elapsed_us(&self) -> u64 {
        self.origin.map_or(0, |origin| origin.elapsed().as_micros() as u64)
    }
}

impl WallClock for Wall {
    fn now_us(&self) -> u64 {
        (EPOCH_US + self.elapsed_us()).saturating_add_signed(self.offset_us.load(Ordering::Relaxed))
    }

    fn steady(&self) -> Duration {
        Duration::from_nanos(self.elapsed_us() * (1_000 + self.too_fast) as u64)
    }
}

impl World {
    /// The time since 1970 that a perfect clock would show.
    pub(crate) fn true_time(&self) -> Duration {
        Duration::from_micros(EPOCH_US) + self.created.elapsed()
    }

    /// How far the time that a node goes by may be from the true one. It may follow other clocks, which it knows only from
    /// messages, and ignores a jump of up to a second.
    pub(crate) fn clock_error(&self) -> Duration {
        let may_follow = self.history.times("clock jumps") > 0 || self.setup.clock_error > Duration::from_millis(500);
        self.setup.clock_error + Duration::from_secs(may_follow.into())
    }

    /// Notes when the right clocks cannot outvote the wrong ones any more: they are no majority, or a node has to serve before it
    /// has heard enough of them.
    pub(crate) fn check_clocks(&mut self) {
        let error_us = |node: usize| self.nodes[node].wall.offset_us.load(Ordering::Relaxed).unsigned_abs();
        let wrong =
            (0..self.nodes.len()).filter(|&it| Duration::from_micros(error_us(it)) > self.setup.clock_error).count();
        if wrong == 0 || self.clocks_are_wrong_from.is_some() {
            return;
        }
        let serves = |process: &Process| process.service.view().is_some();
        let is_unsure = self.running().any(|(_, process)| serves(process) && !process.store.clock().is_confirmed());
        if 2 * wrong >= self.topology().members().len() {
            self.clocks_are_wrong_from = Some(self.now);
        } else if is_unsure {
            self.clocks_are_wrong_from = Some(self.now.saturating_sub(CHECK_INTERVAL));
        } else if self.running().any(|(_, process)| !serves(process)) {
            self.after(CHECK_INTERVAL, Self::check_clocks);
        }
    }
}
