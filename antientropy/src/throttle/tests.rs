//! The throttle in a loop with clients whose latency depends on the pause.

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng};

use super::*;

/// The classes of a node's histogram from 0.25 ms to 1 s.
const BOUNDS_MS: [f64; 12] = [0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 25.0, 50.0, 100.0, 250.0, 500.0, 1_000.0];
const REQUESTS: f64 = 2_000.0;

fn bounds() -> [Duration; 12] {
    BOUNDS_MS.map(|ms| Duration::from_secs_f64(ms / 1e3))
}

/// A window with this p99. An eighth as many requests take twice as long.
fn histogram(p99_ms: f64) -> Vec<u64> {
    let slower = |ms: f64| (REQUESTS * (0.01 * (p99_ms / ms).powi(3)).min(1.0)).round() as u64;
    let slower: Vec<u64> = [0.0].into_iter().chain(BOUNDS_MS).chain([f64::INFINITY]).map(slower).collect();
    slower.windows(2).map(|pair| pair[0] - pair[1]).collect()
}

/// A node whose p99 varies by a quarter from window to window.
struct Node {
    throttle: Throttle,
    totals: Vec<u64>,
    random: StdRng,
}

impl Node {
    /// A node whose transfers may raise p99 by half.
    fn new() -> Self {
        Self::of(&AntiEntropyOptions { transfer_p99_percent: 150, ..AntiEntropyOptions::default() })
    }

    fn of(options: &AntiEntropyOptions) -> Self {
        let totals = vec![0; BOUNDS_MS.len() + 1];
        Self { throttle: Throttle::new(options), totals, random: StdRng::seed_from_u64(1) }
    }

    /// A node that has had this p99 for a minute.
    fn with(p99_ms: f64) -> Self {
        let mut node = Self::new();
        node.serve(60, p99_ms);
        node
    }

    fn serve(&mut self, windows: usize, p99_ms: f64) {
        for _ in 0..windows {
            let window = histogram(p99_ms * self.random.random_range(0.8..1.25));
            self.totals.iter_mut().zip(window).for_each(|(total, count)| *total += count);
            self.throttle.observe(&bounds(), &self.totals);
        }
    }

    /// Returns the speed of a transfer in each window, from 0 to 1. `p99_ms` is the clients' latency at each speed.
    fn transfer(&mut self, windows: usize, p99_ms: impl Fn(f64) -> f64) -> Vec<f64> {
        let window = |_| {
            self.throttle.note_transfer();
            let speed = 0.0025 / (0.0025 + self.throttle.pause().as_secs_f64());
            self.serve(1, p99_ms(speed));
            speed
        };
        (0..windows).map(window).collect()
    }
}

fn mean(values: &[f64]) -> f64 {
    values.iter().sum::<f64>() / values.len() as f64
}

/// The usual latencies are at the beginning, in the middle and at the end of their classes.
#[test]
fn a_transfer_never_doubles_p99_and_uses_the_room_that_it_has() {
    for usual in [1.1, 2.4, 2.6, 4.0, 7.0, 9.9, 11.0, 24.0] {
        let p99_ms = |speed: f64| usual * (1.0 + 4.0 * speed);
        let speeds = Node::with(usual).transfer(3_600, p99_ms);
        let highest = speeds.iter().map(|speed| p99_ms(*speed)).fold(0.0, f64::max);
        assert!(highest <= 2.0 * usual, "p99 went from {usual} to {highest} ms");
        assert!(mean(&speeds) > 0.08, "an eighth of the speed fits at {usual} ms, but it was {}", mean(&speeds));
    }
}

/// The new node raises p99 by half before it copies anything, if it shares a machine or a disk with the others.
#[test]
fn by_default_a_transfer_has_a_quarter_of_its_speed_and_never_triples_p99() {
    for usual in [1.1, 2.4, 2.6, 4.0, 7.0, 9.9, 11.0, 24.0] {
        let (mut node, p99_ms) = (Node::of(&AntiEntropyOptions::default()), |speed: f64| usual * (1.5 + 2.5 * speed));
        node.serve(60, usual);
        let speeds = node.transfer(600, p99_ms);
        let highest = speeds.iter().map(|speed| p99_ms(*speed)).fold(0.0, f64::max);
        assert!(highest <= 3.0 * usual, "p99 went from {usual} to {highest} ms");
        assert!(mean(&speeds) > 0.25, "the speed was {} at {usual} ms", mean(&speeds));
    }
}

#[test]
fn the_longest_pause_of_copies_holds_against_both_nodes_and_not_for_other_work() {
    let mut node = Node::of(&AntiEntropyOptions { transfer_pause_ms_max: 8, ..AntiEntropyOptions::default() });
    assert_eq!(node.throttle.copy_pause_with(PAUSE_MAX, false), Duration::from_millis(8));
    node.serve(60, 2.0);
    node.transfer(10, |_| 50.0);
    assert_eq!(node.throttle.copy_pause_with(Duration::ZERO, false), Duration::from_millis(8));
    assert_eq!(node.throttle.pause_with(Duration::ZERO), PAUSE_MAX);
}

#[test]
fn small_partitions_get_short_pauses_until_a_large_one_or_the_next_transfer() {
    let mut node = Node::with(2.0);
    node.transfer(10, |_| 50.0);
    assert_eq!(node.throttle.first_page_pause(), PAUSE_MAX);

    for (fullness, pause) in [(0.5, PAUSE_MAX / 2), (1.0, PAUSE_MAX), (0.0, PAUSE_MAX / 4)] {
        node.throttle.note_first_page(fullness);
        assert_eq!(node.throttle.copy_pause_with(Duration::ZERO, true), pause);
        assert_eq!(node.throttle.copy_pause_with(Duration::ZERO, false), PAUSE_MAX, "a later page");
        assert_eq!(node.throttle.copy_pause_with(PAUSE_MAX, true), PAUSE_MAX, "the source had more to read");
    }

    node.serve(20, 50.0);
    node.throttle.note_transfer();
    assert!(node.throttle.first_page_pause() >= PAUSE_FIRST);
}

#[test]
fn a_transfer_that_does_no_harm_soon_has_its_full_speed() {
    let speeds = Node::with(7.0).transfer(60, |_| 7.0);
    assert!(speeds[0] < 0.1 && mean(&speeds[15..]) > 0.95, "{speeds:?}");
}

#[test]
fn a_transfer_has_its_full_speed_only_while_the_clients_are_away() {
    let mut node = Node::with(7.0);
    node.transfer(20, |_| 70.0);
    for _ in 0..8 {
        node.throttle.note_transfer();
        node.throttle.observe(&bounds(), &node.totals);
    }
    let speeds = node.transfer(2, |speed| 7.0 * (1.0 + 4.0 * speed));
    assert!(speeds[0] == 1.0 && speeds[1] < 0.1, "{speeds:?}");
}

#[test]
fn one_slow_window_before_a_transfer_does_not_count_as_usual_for_long() {
    let mut node = Node::new();
    node.serve(2, 80.0);
    let speeds = node.transfer(300, |speed| 5.0 * (1.0 + 4.0 * speed));
    assert!(node.throttle.usual < Some(Duration::from_millis(40)), "{:?} with {speeds:?}", node.throttle.usual);
}

#[test]
fn a_few_requests_do_not_slow_down_the_beginning_of_a_transfer() {
    let mut node = Node::with(7.0);
    node.totals[BOUNDS_MS.len()] += REQUESTS_MIN - 1;
    node.throttle.observe(&bounds(), &node.totals);
    node.throttle.note_transfer();
    assert_eq!(node.throttle.pause(), Duration::ZERO);
}

#[test]
fn the_first_clients_slow_down_a_transfer_that_is_under_way() {
    let p99_ms = |speed: f64| 5.0 * (1.0 + 4.0 * speed);
    let speeds = Node::new().transfer(60, p99_ms);
    // The node never sees the 5 ms without a transfer. It has to take the latency at the first pause for the usual one.
    let usual = p99_ms(speeds[2]);
    assert!(speeds[0] == 1.0 && speeds[2] < 0.1, "{speeds:?}");
    assert!(speeds[2..].iter().all(|speed| p99_ms(*speed) < 2.0 * usual), "{speeds:?}");
}

#[test]
fn other_work_pauses_while_requests_are_slow() {
    let mut node = Node::with(2.0);
    assert_eq!(node.throttle.pause(), Duration::ZERO);
    node.serve(10, 50.0);
    assert_eq!(node.throttle.pause(), PAUSE_MAX);
    node.serve(20, 2.0);
    assert_eq!(node.throttle.pause(), Duration::ZERO);
}

#[test]
fn a_latency_that_no_pause_lowers_becomes_the_usual_one() {
    let mut node = Node::with(2.0);
    node.serve(600, 10.0);
    assert_eq!(node.throttle.pause(), Duration::ZERO);
    // More clients arrive during a transfer. It goes on, and does not crawl until its end.
    let speeds = Node::with(2.0).transfer(1_800, |_| 10.0);
    assert!(mean(&speeds[1_500..]) > 0.5, "{}", mean(&speeds[1_500..]));
}

#[test]
fn a_peer_cannot_stop_the_work_by_a_long_pause() {
    assert_eq!(Node::new().throttle.pause_with(Duration::from_secs(60)), PAUSE_MAX);
}

#[test]
fn p99_is_found_within_its_class() {
    for real in [0.7, 1.1, 2.4, 2.6, 4.0, 7.0, 11.0, 24.0, 300.0] {
        let found = p99(&bounds(), &histogram(real)).unwrap().as_secs_f64() * 1e3;
        assert!((found / real - 1.0).abs() < 0.1, "{found} ms instead of {real}");
    }
    assert_eq!(p99(&bounds(), &histogram(0.01)), Some(bounds()[0]));
    assert_eq!(p99(&bounds(), &histogram(9_000.0)), Some(Duration::from_secs(1)));
}
