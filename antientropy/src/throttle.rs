//! The throttle of background work. It slows the work down while clients have to wait longer than usual.
//!
//! Dynamo's admission controller does the same (section 6.5 of the paper): it watches the latency of client requests
//! over a trailing window, and adjusts the share of the background tasks by feedback. Here the pause between two pages
//! grows and shrinks in each window by the ratio of p99 to its target (`docs/decisions/0046-the-pace-of-a-join.md`).

use std::time::Duration;

use crate::AntiEntropyOptions;

/// Minimum number of requests in a window. Fewer are not representative.
const REQUESTS_MIN: u64 = 20;
/// Maximum pause between two pages. Eight full pages a second are 4 MiB/s.
const PAUSE_MAX: Duration = Duration::from_millis(125);
/// With this pause the work hardly costs anything. If requests are still slow, the cause is another, such as more clients.
const PAUSE_LONG: Duration = Duration::from_millis(62);
/// Minimum pause. A shorter one becomes zero.
const PAUSE_MIN: Duration = Duration::from_millis(1);
/// The pause with which a transfer begins while there are clients. At full speed it would hurt them until the feedback acts.
const PAUSE_FIRST: Duration = Duration::from_millis(32);
/// A transfer has ended after this many windows without a page.
const TRANSFER_WINDOWS: u8 = 10;
/// The target of p99 without a transfer, as a multiple of the usual one. Single windows are above it, and should stay below
/// twice the usual.
const TARGET: f64 = 1.5;
/// A usual p99 below this counts as this. No page is so short that it could keep a lower target.
const USUAL_MIN: Duration = Duration::from_millis(1);
/// The weight of one window in the usual p99.
const WEIGHT: f64 = 1.0 / 8.0;
/// During a transfer the usual p99 only grows by this factor, in each window in which a long pause does not help. It doubles
/// in 140 such windows. Otherwise the latency that the transfer causes would soon count as usual.
const DRIFT: f64 = 1.005;

/// The throttle. It needs the distribution of client latencies once in each window of about a second.
#[derive(Clone, Debug)]
pub struct Throttle {
    /// The target of p99 during a transfer.
    transfer_target: f64,
    copy_pause_max: Duration,
    counts: Vec<u64>,
    /// The p99 that clients would have without background work.
    usual: Option<Duration>,
    has_clients: bool,
    /// The windows until a transfer counts as ended.
    transfer_windows: u8,
    pause: Duration,
}

impl Throttle {
    /// Creates a throttle that has seen no clients yet.
    pub fn new(options: &AntiEntropyOptions) -> Self {
        Self {
            transfer_target: f64::from(options.transfer_p99_percent) / 100.0,
            copy_pause_max: Duration::from_millis(options.transfer_pause_ms_max.into()),
            counts: Vec::new(),
            usual: None,
            has_clients: false,
            transfer_windows: 0,
            pause: Duration::ZERO,
        }
    }

    /// Takes a histogram of client latencies: the upper bounds of its classes, and the total number of requests in
    /// each. There is one more class, which has no bound.
    pub fn observe(&mut self, bounds: &[Duration], counts: &[u64]) {
        let window: Vec<u64> = match self.counts.len() == counts.len() {
            true => counts.iter().zip(&self.counts).map(|(now, before)| now.saturating_sub(*before)).collect(),
            false => vec![0; counts.len()],
        };
        self.counts = counts.to_vec();
        self.transfer_windows = self.transfer_windows.saturating_sub(1);
        let p99 = p99(bounds, &window);
        let had_clients = std::mem::replace(&mut self.has_clients, p99.is_some());
        match p99 {
            None => self.pause /= 2,
            // The clients have met a transfer at full speed, so this window does not show what is usual for them.
            Some(_) if !had_clients && self.transfer_windows > 0 && self.pause.is_zero() => self.pause = PAUSE_FIRST,
            Some(p99) => self.adjust(p99.max(USUAL_MIN)),
        }
        if self.pause < PAUSE_MIN {
            self.pause = Duration::ZERO;
        }
    }

    /// Notes that this node takes part in the transfer of a partition. Call it for each page.
    pub fn note_transfer(&mut self) {
        let begins = std::mem::replace(&mut self.transfer_windows, TRANSFER_WINDOWS) == 0;
        if begins && self.has_clients {
            self.pause = self.pause.max(PAUSE_FIRST);
        }
    }

    /// Whether the last window had enough requests to judge them.
    pub fn has_clients(&self) -> bool {
        self.has_clients
    }

    /// How long to wait before the next page.
    pub fn pause(&self) -> Duration {
        self.pause
    }

    /// How long to wait before a page from or to a node that asks for `peers_pause`.
    pub fn pause_with(&self, peers_pause: Duration) -> Duration {
        self.pause.max(peers_pause.min(PAUSE_MAX))
    }

    /// Like [`pause_with`](Self::pause_with), for a page of a partition that changes hands.
    pub fn copy_pause_with(&self, peers_pause: Duration) -> Duration {
        self.pause_with(peers_pause).min(self.copy_pause_max)
    }

    fn adjust(&mut self, p99: Duration) {
        let target = if self.transfer_windows > 0 { self.transfer_target } else { TARGET };
        let usual = self.usual.get_or_insert(p99);
        let excess = ratio(p99, usual.mul_f64(target));
        let is_crawling = self.pause >= PAUSE_LONG;
        *usual = usual.mul_f64(match self.transfer_windows > 0 {
            false if self.pause.is_zero() || is_crawling => ratio(p99, *usual).powf(WEIGHT),
            // The transfer began when requests were unusually slow.
            true if p99 < *usual / 2 => ratio(p99, *usual).powf(WEIGHT),
            true if is_crawling && excess > 1.0 => DRIFT,
            _ => 1.0,
        });
        let pause_min = if excess > 1.0 { PAUSE_MIN } else { Duration::ZERO };
        self.pause = self.pause.mul_f64(excess).clamp(pause_min, PAUSE_MAX);
    }
}

/// The ratio of two latencies, from a half to two. So one window with a stall changes little.
fn ratio(latency: Duration, to: Duration) -> f64 {
    latency.div_duration_f64(to).clamp(0.5, 2.0)
}

/// Estimates the latency that one request in a hundred exceeds. The classes are wider than the changes that matter. Within
/// a class, the number of slower requests is taken to fall as a power of the latency.
fn p99(bounds: &[Duration], counts: &[u64]) -> Option<Duration> {
    let total: u64 = counts.iter().sum();
    if total < REQUESTS_MIN {
        return None;
    }
    let hundredth = total as f64 / 100.0;
    let slower_than = |class: usize| counts.iter().skip(class + 1).sum::<u64>() as f64;
    let Some(class) = (0..bounds.len()).find(|class| slower_than(*class) <= hundredth) else {
        return bounds.last().copied();
    };
    let Some(before) = class.checked_sub(1) else { return Some(bounds[class]) };
    // The logarithm needs a number above zero.
    let (many, few) = (slower_than(before), slower_than(class).max(hundredth / 10.0));
    let share = (many / hundredth).ln() / (many / few).ln();
    Some(bounds[before].mul_f64(bounds[class].div_duration_f64(bounds[before]).powf(share)))
}

#[cfg(test)]
mod tests;
