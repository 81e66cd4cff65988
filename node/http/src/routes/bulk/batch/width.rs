//! How many lines of a batch may be in progress.
//!
//! Writes that are in progress together share their syncs. So a batch goes beyond [`USUAL_LINES`] while its lines are
//! [light](is_light), are answered quickly, and find [spare room](crate::admission::spare_room).

use std::time::Duration;

use parking_lot::Mutex;
use rondo_coordinator::{Bucket, TrafficLimits};
use rondo_storage::store::BlindPut;
use tokio::sync::{Semaphore, SemaphorePermit};

use super::BatchRequest;
use super::line::Parsed;
use crate::admission::spare_room::{Room, SpareRoom};
use crate::routes::kv::write::has_frugal_reads;
use crate::state::HttpState;

/// This many lines of any kind may be in progress.
pub(super) const USUAL_LINES: usize = 32;
/// Maximum number of light lines in progress. One exchange with a replica takes them all.
const LIGHT_LINES_MAX: usize = 512;
/// The lines in progress are the work of this time at most.
const WORK_MAX: Duration = Duration::from_secs(1);
/// They are also this many times less than the work of their timeout.
const TIMEOUT_FACTOR: u32 = 4;
/// [`WORK_MAX`] while the node reads its disk. It refuses a job that has waited twice as long, also that of another client.
const DISK_WORK_MAX: Duration = Duration::from_millis(100);

/// How a line counts.
#[derive(Debug)]
pub(super) enum Weight {
    Heavy,
    Light,
    /// A light line beyond the usual number.
    Extra(#[expect(dead_code, reason = "held until the line ends")] Room),
}

/// How a line has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Ending {
    Done,
    /// It has written nothing, perhaps because a queue was full, or because the old value is large.
    TurnedAway,
    Failed,
}

/// Where the node has found the rows that it needed while a line was in progress.
#[derive(Clone, Copy, Debug)]
pub(super) enum Rows {
    InMemory,
    OnDisk,
}

/// Whether the size of a line tells what it costs. Reads, deletes, conditions, documents, registers and writes that leave siblings
/// all load values of unknown size. A write with an `Idempotency-Key` reads a quorum first, but as an extra line it is turned away if
/// that takes much memory. A limit on the rate would refuse lines that pass at the usual pace.
pub(super) fn is_light(state: &HttpState, batch: &BatchRequest, line: &Parsed) -> bool {
    let Ok(Some(line)) = line else { return false };
    let holds_little = line.is_blind_put() && (batch.idempotency.is_none() || has_frugal_reads(state));
    let is_paced = batch.client.sender().is_some_and(|sender| has_rate(&sender.grant.limits));
    holds_little && !is_paced && takes_light_lines(&state.service().bucket(&line.bucket))
}

fn takes_light_lines(bucket: &Bucket) -> bool {
    let only_overwrites =
        bucket.blind_put == BlindPut::Overwrite && !bucket.holds_documents() && !bucket.is_linearizable();
    only_overwrites && !has_rate(&bucket.limits)
}

fn has_rate(limits: &TrafficLimits) -> bool {
    limits.requests_per_second.is_some() || limits.bytes_per_second.is_some()
}

/// What the lines of one batch have shown so far.
#[derive(Debug)]
pub(super) struct Width {
    state: Mutex<State>,
    work_max: Duration,
    second_turns: Semaphore,
}

#[derive(Debug, Default)]
struct State {
    phase: Phase,
    /// The lines in progress.
    light: usize,
    heavy: usize,
    /// How many lines can be answered in time, by the latest answer.
    lines_max: usize,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    Usual,
    /// There have been extra lines.
    Widened,
    /// A line was refused after that, so there are no further ones.
    Narrowed,
}

/// A line in progress.
#[derive(Debug)]
pub(super) struct Begun {
    pub(super) weight: Weight,
    /// The light lines that were in progress at its beginning, with itself.
    place: usize,
}

impl Width {
    /// `timeout` is that of each line.
    pub(super) fn new(timeout: Duration) -> Self {
        let work_max = WORK_MAX.min(timeout / TIMEOUT_FACTOR);
        Self { state: Mutex::default(), work_max, second_turns: Semaphore::new(USUAL_LINES) }
    }

    /// Whether an extra line may join this many whose results are not sent yet.
    pub(super) fn allows_extra(&self, running: usize) -> bool {
        let state = self.state.lock();
        state.phase != Phase::Narrowed && state.heavy == 0 && running < state.lines_max
    }

    pub(super) fn begin(&self, weight: Weight) -> Begun {
        let mut state = self.state.lock();
        match weight {
            Weight::Heavy => state.heavy += 1,
            Weight::Light | Weight::Extra(_) => state.light += 1,
        }
        if matches!(weight, Weight::Extra(_)) && state.phase == Phase::Usual {
            state.phase = Phase::Widened;
        }
        Begun { weight, place: state.light }
    }

    /// Learns from an answer. Returns whether the line gets a [second turn](Self::second_turn), because it may have been
    /// refused for being an extra line, or by a queue that those have filled.
    pub(super) fn end(&self, Begun { weight, place }: Begun, ending: Ending, rows: Rows, took: Duration) -> bool {
        let mut state = self.state.lock();
        if matches!(weight, Weight::Heavy) {
            state.heavy -= 1;
            return false;
        }
        state.light -= 1;
        let work_max = match rows {
            Rows::InMemory => self.work_max,
            Rows::OnDisk => self.work_max.min(DISK_WORK_MAX),
        };
        // At worst, the time grows in proportion to the lines. That of a failure says nothing about a write.
        let in_time = place as u128 * work_max.as_micros() / took.as_micros().max(1);
        state.lines_max = if ending == Ending::Done { in_time.min(LIGHT_LINES_MAX as u128) as usize } else { 0 };
        let is_crowded_out = ending == Ending::TurnedAway && state.phase != Phase::Usual;
        if is_crowded_out {
            state.phase = Phase::Narrowed;
        }
        is_crowded_out
    }

    /// Waits until the node has no extra lines, and this line is one of the usual number.
    pub(super) async fn second_turn(&self, spare_room: &SpareRoom) -> SemaphorePermit<'_> {
        let turn = self.second_turns.acquire().await.expect("invariant: the semaphore is never closed");
        spare_room.emptied().await;
        turn
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::json;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(5);

    fn extra() -> Weight {
        Weight::Extra(Arc::new(Semaphore::new(1)).try_acquire_owned().unwrap())
    }

    /// Begins as many light lines as may be in progress, and ends them. Returns their number.
    fn wave(width: &Width, ending: Ending, took: impl Fn(usize) -> Duration) -> usize {
        let mut lines = Vec::from_iter((0..USUAL_LINES).map(|_| width.begin(Weight::Light)));
        while width.allows_extra(lines.len()) {
            lines.push(width.begin(extra()));
        }
        let count = lines.len();
        for line in lines {
            width.end(line, ending, Rows::InMemory, took(count));
        }
        count
    }

    fn waves(timeout: Duration, ending: Ending, took_ms: fn(usize) -> usize) -> [usize; 4] {
        let width = Width::new(timeout);
        [(); 4].map(|()| wave(&width, ending, |lines| Duration::from_millis(took_ms(lines) as u64)))
    }

    #[test]
    fn lines_that_wait_for_the_same_syncs_become_many() {
        assert_eq!(waves(TIMEOUT, Ending::Done, |_| 2), [32, 512, 512, 512]);
        assert_eq!(waves(TIMEOUT, Ending::Done, |_| 200), [32, 160, 512, 512]);
    }

    #[test]
    fn lines_that_wait_for_each_other_stay_far_from_their_timeout() {
        assert_eq!(waves(TIMEOUT, Ending::Done, |lines| 10 * lines), [32, 100, 100, 100]);
        assert_eq!(waves(Duration::from_secs(2), Ending::Done, |lines| 10 * lines), [32, 50, 50, 50]);
        assert_eq!(waves(TIMEOUT, Ending::Done, |_| 1_500), [USUAL_LINES; 4]);
    }

    #[test]
    fn lines_that_wait_for_reads_of_the_disk_stay_within_its_patience() {
        let width = Width::new(TIMEOUT);
        let lines = Vec::from_iter((0..USUAL_LINES).map(|_| width.begin(Weight::Light)));
        for line in lines {
            width.end(line, Ending::Done, Rows::OnDisk, Duration::from_millis(50));
        }
        assert!(width.allows_extra(63) && !width.allows_extra(64));
    }

    #[test]
    fn quick_failures_widen_nothing() {
        assert_eq!(waves(TIMEOUT, Ending::Failed, |_| 1), [USUAL_LINES; 4]);
    }

    #[test]
    fn no_extra_line_begins_beside_a_heavy_one() {
        let width = Width::new(TIMEOUT);
        wave(&width, Ending::Done, |_| Duration::ZERO);
        let heavy = width.begin(Weight::Heavy);
        assert!(!width.allows_extra(USUAL_LINES));
        width.end(heavy, Ending::Done, Rows::InMemory, Duration::ZERO);
        assert!(width.allows_extra(USUAL_LINES));
    }

    #[test]
    fn a_refusal_counts_at_once_unless_there_were_extra_lines_and_then_ends_them() {
        let width = Width::new(TIMEOUT);
        let gets_second_turn = |weight, ending| width.end(width.begin(weight), ending, Rows::InMemory, Duration::ZERO);
        assert!(!gets_second_turn(Weight::Light, Ending::TurnedAway));
        assert!(!gets_second_turn(extra(), Ending::Failed), "it may have been stored");
        assert!(gets_second_turn(extra(), Ending::TurnedAway) && gets_second_turn(Weight::Light, Ending::TurnedAway));
        assert_eq!([(); 2].map(|()| wave(&width, Ending::Done, |_| Duration::ZERO)), [USUAL_LINES; 2]);
    }

    #[test]
    fn only_buckets_that_overwrite_at_any_rate_take_light_lines() {
        for (properties, expected) in [
            (json!({}), true),
            (json!({"conflict": "lww"}), true),
            (json!({"limits": {"value_bytes": 100}}), true),
            (json!({"blind_put": "sibling"}), false),
            (json!({"conflict": "merge"}), false),
            (json!({"mode": "linearizable"}), false),
            (json!({"limits": {"requests_per_second": 100}}), false),
            (json!({"limits": {"bytes_per_second": 100_000}}), false),
        ] {
            let bucket = Bucket::default().changed(properties.as_object().unwrap()).unwrap();
            assert_eq!(takes_light_lines(&bucket), expected, "{properties}");
        }
    }
}
