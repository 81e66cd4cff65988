//! Slows background work down while client requests take longer than usual.
//!
//! Background work moves rows in pages, and asks [`Throttle`] how long to pause between two pages. About once a second,
//! the server passes in its histogram of client latencies. The requests between two such calls form a *window*. The
//! throttle estimates the window's 99th percentile (p99), and multiplies the pause by the ratio of that p99 to a
//! target. The target is a multiple of the *usual* p99, which is a moving average of what clients see without
//! background work.
//!
//! Say the usual p99 is 4 ms, so that the target is 6 ms, and the pause is 10 ms. A window with a p99 of 9 ms raises
//! the pause to 15 ms, and one with 3 ms lowers it to 5 ms. A window without clients halves it.
//!
//! Dynamo's admission controller uses the same kind of feedback (section 6.5 of the paper). The reasons for the details
//! are in `docs/internals/ring.md#the-pace-of-a-move`.
//!
//! A *transfer*, which moves a partition's rows to a new replica, has rules of its own. The operator sets its target,
//! it begins with a pause if there are clients, and the usual p99 hardly rises while it lasts. If partitions fill only
//! part of a page, the pause before each of them is shorter by the same factor.

use std::time::Duration;

use crate::AntiEntropyOptions;

/// Minimum number of requests in a window. Fewer are not representative.
const REQUESTS_MIN: u64 = 20;
/// Maximum pause between two pages. Eight full pages a second are 4 MiB/s.
const PAUSE_MAX: Duration = Duration::from_millis(125);
/// From this pause on, the work is *crawling*, and costs almost nothing. If requests are still slow, the cause lies
/// elsewhere, such as more clients.
const PAUSE_LONG: Duration = Duration::from_millis(62);
/// Minimum pause. A shorter one becomes zero.
const PAUSE_MIN: Duration = Duration::from_millis(1);
/// The pause with which a partition transfer begins while there are clients. At full speed, the transfer would slow
/// them down until the feedback takes effect.
const PAUSE_FIRST: Duration = Duration::from_millis(32);
/// Even an empty page counts as this share of a full one. Every partition also costs several requests and its part in
/// the changes of the topology, and clients would notice those with a shorter pause.
const FULLNESS_MIN: f64 = 0.25;
/// A transfer counts as ended after this many windows without a page.
const TRANSFER_WINDOWS: u8 = 10;
/// The target for p99 outside a transfer, as a multiple of the usual p99. Individual windows exceed the target, and
/// should still stay below twice the usual p99.
const TARGET: f64 = 1.5;
/// A lower p99 is rounded up to this. No page is processed quickly enough to meet a lower target.
const USUAL_MIN: Duration = Duration::from_millis(1);
/// The weight of one window in the usual p99.
const WEIGHT: f64 = 1.0 / 8.0;
/// During a transfer, the usual p99 grows only by this factor, in each window in which a long pause does not help. It
/// doubles in 140 such windows. If it grew faster, the latency that the transfer causes would soon count as usual.
const DRIFT: f64 = 1.005;

/// Decides the pause between two pages. It needs the distribution of client latencies about once a second.
#[derive(Clone, Debug)]
pub struct Throttle {
    /// The target for p99 during a transfer, as a multiple of the usual p99.
    transfer_target: f64,
    /// The operator's limit on the pause between two pages of a transfer.
    copy_pause_max: Duration,
    /// The histogram's counts at the end of the previous window.
    counts: Vec<u64>,
    /// The p99 that clients would have without background work. `None` until a window has been measured.
    usual: Option<Duration>,
    /// Whether the last window had at least `REQUESTS_MIN` requests.
    has_clients: bool,
    /// The number of windows until the current transfer counts as ended; 0 if there is no transfer.
    transfer_windows: u8,
    /// How full the first page of the latest partition was. The next partition is expected to be similar.
    first_page_fullness: f64,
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
            first_page_fullness: 1.0,
            pause: Duration::ZERO,
        }
    }

    /// Ends a window and adjusts the pause. The arguments are a histogram of client latencies: the upper bounds of its
    /// classes, and the number of requests in each class so far. `counts` has one more class, without an upper bound.
    pub fn observe(&mut self, bounds: &[Duration], counts: &[u64]) {
        let window = self.counts_since_last_window(counts);
        self.counts = counts.to_vec();
        self.transfer_windows = self.transfer_windows.saturating_sub(1);

        let p99 = p99(bounds, &window);
        let had_clients = self.has_clients;
        self.has_clients = p99.is_some();

        let is_transfer_at_full_speed = self.is_in_transfer() && self.pause.is_zero();
        match p99 {
            None => self.pause /= 2,
            // The clients have arrived during a transfer at full speed, so this window does not show their usual p99.
            Some(_) if !had_clients && is_transfer_at_full_speed => self.pause = PAUSE_FIRST,
            Some(p99) => self.adjust(p99.max(USUAL_MIN)),
        }

        if self.pause < PAUSE_MIN {
            self.pause = Duration::ZERO;
        }
    }

    fn counts_since_last_window(&self, counts: &[u64]) -> Vec<u64> {
        // The first call has no earlier counts to subtract.
        if self.counts.len() != counts.len() {
            return vec![0; counts.len()];
        }

        counts.iter().zip(&self.counts).map(|(now, before)| now.saturating_sub(*before)).collect()
    }

    /// Notes that this node takes part in the transfer of a partition. Call it for each page.
    pub fn note_transfer(&mut self) {
        let is_new_transfer = !self.is_in_transfer();
        self.transfer_windows = TRANSFER_WINDOWS;
        if !is_new_transfer {
            return;
        }

        // The partitions may have grown since the last transfer.
        self.first_page_fullness = 1.0;
        if self.has_clients {
            self.pause = self.pause.max(PAUSE_FIRST);
        }
    }

    /// Notes how full the first page of a partition was, from 0 to 1.
    pub fn note_first_page(&mut self, fullness: f64) {
        self.first_page_fullness = fullness.max(FULLNESS_MIN);
    }

    fn is_in_transfer(&self) -> bool {
        self.transfer_windows > 0
    }

    /// Whether the last window had enough requests to estimate their p99.
    pub fn has_clients(&self) -> bool {
        self.has_clients
    }

    /// How long to wait before the next page.
    pub fn pause(&self) -> Duration {
        self.pause
    }

    /// How long to wait before the first page of a partition. With the whole pause, a move of 1,000 partitions could
    /// take two minutes even if they were empty.
    pub fn first_page_pause(&self) -> Duration {
        self.pause.mul_f64(self.first_page_fullness)
    }

    /// How long to wait before a page from or to another node, whose own throttle asks for `peers_pause`.
    pub fn pause_with(&self, peers_pause: Duration) -> Duration {
        self.pause.max(peers_pause.min(PAUSE_MAX))
    }

    /// Like [`pause_with`](Self::pause_with), for a page of a partition that is being transferred.
    pub fn copy_pause_with(&self, peers_pause: Duration, is_first_page: bool) -> Duration {
        let own_pause = if is_first_page { self.first_page_pause() } else { self.pause };
        let longer_pause = own_pause.max(peers_pause.min(PAUSE_MAX));

        longer_pause.min(self.copy_pause_max)
    }

    /// Updates the usual p99 and the pause from the p99 of a window.
    fn adjust(&mut self, p99: Duration) {
        let target = if self.is_in_transfer() { self.transfer_target } else { TARGET };
        let usual = self.usual.unwrap_or(p99);
        let ratio_to_target = ratio(p99, usual.mul_f64(target));
        let is_above_target = ratio_to_target > 1.0;

        let usual_factor = self.usual_factor(p99, usual, is_above_target);
        self.usual = Some(usual.mul_f64(usual_factor));

        // Multiplication alone would never raise a pause of zero.
        let pause_min = if is_above_target { PAUSE_MIN } else { Duration::ZERO };
        self.pause = self.pause.mul_f64(ratio_to_target).clamp(pause_min, PAUSE_MAX);
    }

    /// The factor by which a window changes the usual p99. It is 1 for a window whose latency background work may have
    /// caused: otherwise the target would rise with that latency, and the throttle would stop reacting.
    fn usual_factor(&self, p99: Duration, usual: Duration, is_above_target: bool) -> f64 {
        // A geometric moving average: a p99 of twice the usual one gives the factor 2^(1/8), which is about 1.09.
        let towards_p99 = ratio(p99, usual).powf(WEIGHT);
        let is_crawling = self.pause >= PAUSE_LONG;

        // Outside a transfer, a window counts only if background work cannot explain its latency: the work has needed
        // no pause, or has almost stopped.
        if !self.is_in_transfer() {
            return if self.pause.is_zero() || is_crawling { towards_p99 } else { 1.0 };
        }

        // During a transfer, a window counts if it is far below the usual p99. The usual p99 must then have been
        // measured while requests were unusually slow.
        if p99 < usual / 2 {
            return towards_p99;
        }

        // A long pause does not help, so the load from clients has probably risen.
        if is_crawling && is_above_target {
            return DRIFT;
        }

        1.0
    }
}

/// The ratio of two latencies, clamped to between a half and two so that one window with a stall changes little.
fn ratio(latency: Duration, to: Duration) -> f64 {
    latency.div_duration_f64(to).clamp(0.5, 2.0)
}

/// Estimates the latency that one request in a hundred exceeds. Returns `None` if there are too few requests.
///
/// The histogram's classes are wider than the changes that matter, so the result is interpolated within its class. This
/// assumes that the number of slower requests falls as a power of the latency, which is a straight line on log-log
/// axes.
fn p99(bounds: &[Duration], counts: &[u64]) -> Option<Duration> {
    let total: u64 = counts.iter().sum();
    if total < REQUESTS_MIN {
        return None;
    }

    let one_percent = total as f64 / 100.0;
    let slower_than = |class: usize| counts.iter().skip(class + 1).sum::<u64>() as f64;

    // Find the class that contains p99. The first and the last class have only one bound, so that bound is the result.
    let Some(class) = (0..bounds.len()).find(|class| slower_than(*class) <= one_percent) else {
        return bounds.last().copied();
    };
    if class == 0 {
        return Some(bounds[0]);
    }

    let lower_bound = bounds[class - 1];
    let upper_bound = bounds[class];
    let above_lower = slower_than(class - 1);
    // The logarithm needs a number above zero.
    let above_upper = slower_than(class).max(one_percent / 10.0);

    // On a log scale, how far the number of slower requests must fall to reach 1%, relative to its fall over the whole
    // class. This is 0 at the lower bound, and 1 at the upper one.
    let position_in_class = (above_lower / one_percent).ln() / (above_lower / above_upper).ln();
    let factor = upper_bound.div_duration_f64(lower_bound).powf(position_in_class);
    Some(lower_bound.mul_f64(factor))
}

#[cfg(test)]
mod tests;
