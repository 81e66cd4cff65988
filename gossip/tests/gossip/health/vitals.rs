//! The absolute limits for this node's disk and process.

use std::time::Duration;

use rondo_gossip::health::limits::Limits;
use rondo_gossip::health::{Cause, Finding, Totals, Verdict};

use super::world::{World, ms};

/// What happens in one second. Times are in ms.
#[derive(Clone, Copy, Debug)]
struct Second {
    syncs: u64,
    each: u64,
    paused: u64,
    log_wait: u64,
    read_wait: u64,
    /// The age of a sync that waits for the writer.
    queued: u64,
}

const QUICK: Second = syncs(900, 1);
const IDLE: Second = syncs(0, 0);

const fn syncs(syncs: u64, each: u64) -> Second {
    Second { syncs, each, paused: 0, log_wait: 0, read_wait: 0, queued: 0 }
}

fn waiting(log_wait: u64) -> Second {
    Second { log_wait, ..IDLE }
}

/// The process pauses in the middle of a sync.
fn pause(paused: u64) -> Second {
    Second { paused, ..syncs(1, paused) }
}

/// The verdict after a healthy time and these seconds. The node has no peers to compare itself with.
fn verdict(peer_timeout_min: Duration, seconds: &[Second]) -> Verdict {
    let mut world = World::with_limits(0, Limits::new(ms(50), peer_timeout_min));
    let mut totals = Totals::default();
    for second in [QUICK; 20].iter().chain(seconds) {
        world.run(990);
        totals.at = world.sample.now + ms(10);
        totals.paused += ms(second.paused);
        totals.syncs += second.syncs;
        totals.sync_time += ms(second.syncs * second.each);
        totals.log_wait = ms(second.log_wait);
        totals.read_wait = ms(second.read_wait);
        world.sample.totals = Some(totals);
        world.sample.disk.sync_age = ms(second.queued);
        world.step();
    }
    world.verdict
}

#[test]
fn each_cause_is_named_until_it_ends_unless_the_node_is_patient() {
    let slow = |time| Finding::SlowDisk { sync_time: ms(time), has_stepped_down: false };
    let blocked = Vec::from_iter((1..=6).map(|seconds| Second { queued: 1_000 * seconds, ..IDLE }));
    for (seconds, finding, cause) in [
        (vec![syncs(1, 3_000)], slow(3_000), None),
        (vec![syncs(5, 200); 2], slow(200), None),
        (vec![waiting(2_000)], slow(2_000), None),
        (vec![waiting(6_000)], Finding::HungDisk { wait: ms(6_000) }, Some(Cause::HungDisk)),
        (vec![Second { read_wait: 6_000, ..QUICK }], Finding::HungDisk { wait: ms(6_000) }, Some(Cause::HungDisk)),
        (blocked, Finding::HungDisk { wait: ms(6_000) }, Some(Cause::HungDisk)),
        (vec![pause(400); 6], Finding::Stalls { percent: 24 }, None),
    ] {
        let found = verdict(Duration::ZERO, &seconds);
        assert_eq!((found.findings, found.cannot_write), (vec![finding], cause));
        assert_eq!(verdict(Duration::from_secs(60), &seconds).findings, []);
        assert_eq!(verdict(Duration::ZERO, &[seconds, vec![IDLE; 10]].concat()).findings, []);
    }
}

#[test]
fn a_busy_disk_a_hiccup_and_a_single_pause_are_no_findings() {
    let long_queue = vec![Second { queued: 6_000, ..syncs(20, 50) }; 10];
    let paused_while_idle = [vec![IDLE; 9], vec![Second { paused: 8_000, queued: 8_000, ..IDLE }]].concat();
    for seconds in [long_queue, paused_while_idle, vec![syncs(1, 600)], vec![pause(8_000)], vec![pause(120); 4]] {
        assert_eq!(verdict(Duration::ZERO, &seconds).findings, [], "{seconds:?}");
    }
}
