//! Tests of the backlog, with a model of a node.

use std::collections::VecDeque;

use super::*;

const STEP: Duration = Duration::from_millis(10);
const STEPS_PER_SECOND: usize = 100;
const TIMEOUT: Duration = Duration::from_secs(5);
const QUEUE_BYTES: u64 = 64 << 20;

/// What became of the writes in some time.
#[derive(Debug, Default)]
struct Seen {
    completed: usize,
    timed_out: usize,
    refused: usize,
}

/// A node that completes writes in the order of their arrival.
struct Node {
    backlog: Arc<Backlog>,
    now: Now,
    /// The writes with their times of arrival. One that has timed out is no longer admitted.
    queue: VecDeque<(Now, Option<Admitted>)>,
    /// The time that a write takes even without a queue.
    latency: Duration,
    /// Whether writes that have timed out leave the queue. Otherwise the node carries them out in vain.
    drops_late_writes: bool,
}

impl Node {
    fn new() -> Self {
        Self {
            backlog: Backlog::of_writes(QUEUE_BYTES),
            now: Duration::from_secs(100),
            queue: VecDeque::new(),
            latency: Duration::ZERO,
            drops_late_writes: true,
        }
    }

    fn admit(&self, bytes: usize, timeout: Duration) -> Option<Admitted> {
        self.backlog.admit(RequestWork { bytes, now: self.now, deadline: self.now + timeout }, &Client::ANYONE)
    }

    /// In each step of 10 ms, `arriving` writes arrive, and up to `capacity` are carried out.
    fn run(&mut self, seconds: usize, arriving: usize, capacity: usize) -> Seen {
        let mut seen = Seen::default();
        for _ in 0..seconds * STEPS_PER_SECOND {
            for _ in 0..arriving {
                match self.admit(1_000, TIMEOUT) {
                    Some(write) => self.queue.push_back((self.now, Some(write))),
                    None => seen.refused += 1,
                }
            }

            self.now += STEP;
            seen.timed_out += self.time_out();
            seen.completed += self.complete(capacity);
        }
        seen
    }

    fn time_out(&mut self) -> usize {
        let late = self.queue.partition_point(|(arrived, _)| *arrived + TIMEOUT <= self.now);
        let mut count = 0;
        for write in self.queue.range_mut(..late).rev().map_while(|(_, write)| write.take()) {
            write.end(RequestOutcome::Failed, self.now);
            count += 1;
        }

        if self.drops_late_writes {
            self.queue.drain(..late);
        }
        count
    }

    fn complete(&mut self, capacity: usize) -> usize {
        let ready = self.queue.partition_point(|(arrived, _)| *arrived + self.latency <= self.now);
        let mut count = 0;
        for write in self.queue.drain(..ready.min(capacity)).filter_map(|(_, write)| write) {
            write.end(RequestOutcome::Completed, self.now);
            count += 1;
        }
        count
    }
}

#[test]
fn a_slow_node_refuses_nothing_that_fits_even_if_the_load_jumps() {
    for latency_ms in [300, 900, 1_800, 3_200] {
        let mut node = Node { latency: Duration::from_millis(latency_ms), ..Node::new() };
        for arriving in [2, 0, 1, 40, 3] {
            let seen = node.run(15, arriving, usize::MAX);
            assert_eq!((seen.refused, seen.timed_out), (0, 0), "{latency_ms} ms, {arriving} in a step");
        }
    }
}

#[test]
fn in_an_overload_the_node_stays_busy_and_no_write_times_out() {
    for drops_late_writes in [true, false] {
        for (arriving, latency_ms) in [(6, 0), (10, 0), (40, 0), (40, 1_800)] {
            let mut node = Node { drops_late_writes, latency: Duration::from_millis(latency_ms), ..Node::new() };
            node.run(60, arriving, 5);

            let seen = node.run(60, arriving, 5);
            let case = format!("{arriving} in a step, {latency_ms} ms, {drops_late_writes}: {seen:?}");
            assert_eq!(seen.timed_out, 0, "{case}");
            assert!(seen.completed >= 60 * STEPS_PER_SECOND * 5 * 99 / 100, "{case}");

            node.run(15, 1, 5);
            assert_eq!(node.run(10, 4, 5).refused, 0, "after the overload, {case}");
        }
    }
}

#[test]
fn each_request_is_judged_by_its_own_timeout() {
    let mut node = Node::new();
    node.run(30, 10, 5);

    assert!(node.admit(0, TIMEOUT / 2).is_none());
    assert!(node.admit(0, TIMEOUT * 2).is_some());
}

#[test]
fn an_impatient_client_keeps_no_other_one_out() {
    let mut node = Node { latency: Duration::from_secs(2), ..Node::new() };
    let impatient = node.admit(0, Duration::from_secs(1)).unwrap();
    node.run(1, 10, usize::MAX);
    impatient.end(RequestOutcome::Failed, node.now);

    assert!(node.admit(0, Duration::from_secs(1)).is_none());
    assert_eq!(node.run(10, 10, usize::MAX).refused, 0);
}

#[test]
fn an_impatient_client_does_not_prolong_an_overload() {
    let mut node = Node { latency: Duration::from_millis(500), ..Node::new() };
    node.run(5, 5, 0);

    for _ in 0..15 {
        node.run(1, 5, usize::MAX);
        assert!(node.admit(0, Duration::from_millis(300)).is_none());
    }
    assert_eq!(node.run(1, 500, usize::MAX).refused, 0);
}

/// The disk commits nothing between two syncs, so a write that gives up before the next one sees no progress.
#[test]
fn a_write_with_a_short_timeout_does_not_measure_the_pace() {
    let mut node = Node { latency: Duration::from_millis(500), ..Node::new() };
    node.run(5, 5, 0);
    node.run(3, 5, usize::MAX);

    let impatient = node.admit(0, TIMEOUT).unwrap();
    node.now += Duration::from_millis(300);
    impatient.end(RequestOutcome::Failed, node.now);
    assert!(node.admit(0, TIMEOUT).is_some());
}

#[test]
fn a_burst_and_a_stall_are_no_overload() {
    let mut node = Node::new();
    assert_eq!(node.run(1, 100, 50).refused + node.run(5, 10, 50).refused, 0, "twice the capacity for a second");
    assert_eq!(node.run(3, 10, 0).refused + node.run(5, 10, 50).refused, 0, "a stall of 3 s");
}

#[test]
fn writes_that_hang_do_not_keep_out_fast_ones() {
    let mut node = Node::new();
    let mut hanging = VecDeque::new();

    for second in 0..30 {
        hanging.push_back(Vec::from_iter((0..500).map_while(|_| node.admit(1 << 20, TIMEOUT))));
        assert_eq!(node.run(1, 1, 1).refused, 0);

        if second >= 4 {
            for write in hanging.pop_front().unwrap() {
                write.end(RequestOutcome::Failed, node.now);
            }
        }
    }
}

#[test]
fn a_node_that_completes_nothing_admits_the_minimum_until_it_recovers() {
    let mut node = Node::new();
    node.run(15, 5, 0);

    let seen = node.run(20, 5, 0);
    assert!(seen.timed_out > 0 && seen.timed_out < 500, "{seen:?}");

    node.run(1, 5, 50);
    assert_eq!(node.run(5, 40, 50).refused, 0);
}

#[test]
fn an_old_overload_does_not_condemn_a_later_burst() {
    let mut node = Node::new();
    assert!(node.run(12, 5, 0).refused > 0);
    node.run(15, 0, 0);

    assert_eq!(node.run(1, 500, 0).refused, 0);
}

#[test]
fn a_few_large_writes_are_always_admitted() {
    let mut node = Node::new();
    node.run(1, 1, 0);
    node.run(5, 0, 0);

    let held = Vec::from_iter((0..OBJECTS_MIN).map(|_| node.admit(8 << 20, TIMEOUT).unwrap()));
    assert!(node.admit(0, TIMEOUT).is_none());

    drop(held);
    assert!(node.admit(0, TIMEOUT).is_some());
}

#[test]
fn large_writes_are_refused_before_they_fill_the_queues() {
    let node = Node::new();

    let mut held = Vec::from_iter((0..8_000).map_while(|_| node.admit(32 << 10, TIMEOUT)));
    assert_eq!(held.len() as u64 * (32 << 10), QUEUE_BYTES / 2);

    held.pop();
    assert!(node.admit(32 << 10, TIMEOUT).is_some());
}

#[test]
fn small_writes_count_in_the_queues_with_their_own_size() {
    let node = Node { backlog: Backlog::of_writes(1 << 20), ..Node::new() };

    let held = Vec::from_iter((0..5_000).map_while(|_| node.admit(100, TIMEOUT)));
    assert_eq!(held.len(), 5_000);
    assert!(node.admit(32 << 10, TIMEOUT).is_some());
}
