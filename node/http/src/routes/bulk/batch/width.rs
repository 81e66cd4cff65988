//! Decides how many lines of a batch may run at the same time: the batch's *width*.
//!
//! Any batch may run [`USUAL_LINES`] lines. But concurrent writes share their disk syncs, so a bulk load gains from
//! running many more. The batch's scheduler therefore starts *extra* lines while all of these hold:
//!
//! - All running lines are [*light*](is_light): plain overwrites, whose cost is known. Any other line is *heavy*.
//! - Lines finish quickly enough that more of them would still finish well within their timeout.
//! - The node has [spare room](crate::admission::spare_room), a separate allowance that takes nothing from other
//!   clients.
//!
//! For example, a load of 10,000 PUTs begins with 32 lines. One of them ends after 100 ms, so 320 should end within the
//! limit of 1 s, and the scheduler starts extra lines until 320 are running. Each light line that ends updates this
//! estimate.
//!
//! Rarely, a light line is *turned away*: refused without writing anything. If the batch has had extra lines, they may
//! be the cause. The line then runs again, in a *second turn*, and the batch starts no more extra lines.

use std::time::Duration;

use parking_lot::Mutex;
use rondo_coordinator::{Bucket, TrafficLimits};
use rondo_storage::store::BlindPut;
use tokio::sync::{Semaphore, SemaphorePermit};

use super::BatchRequest;
use super::line::ParsedLine;
use crate::admission::spare_room::{LineRoom, SpareRoom};
use crate::routes::kv::write::supports_extra_lines;
use crate::state::HttpState;

/// This many lines of any kind may run at the same time.
pub(super) const USUAL_LINES: usize = 32;
/// The maximum number of light lines that run at the same time. They all fit into one request to a replica.
const LIGHT_LINES_MAX: usize = 512;
/// Extra lines start only if all running lines are expected to finish within this time.
const WORK_MAX: Duration = Duration::from_secs(1);
/// They must also be expected to finish within their timeout divided by this factor.
const TIMEOUT_FACTOR: u32 = 4;
/// Replaces [`WORK_MAX`] while the node reads from its disk. The node refuses any disk job that has waited twice this
/// long, including the jobs of other clients.
const DISK_WORK_MAX: Duration = Duration::from_millis(100);

/// How a line counts towards the width.
#[derive(Debug)]
pub(super) enum LineWeight {
    Heavy,
    Light,
    /// A light line beyond the usual number. The scheduler has asked `Width::allows_extra`, and has taken this share of
    /// the node's spare room for it.
    Extra(#[expect(dead_code, reason = "held until the line ends")] LineRoom),
}

/// How a line has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LineOutcome {
    Done,
    /// It was refused and has written nothing, perhaps because a queue was full, or because the old value is large.
    TurnedAway,
    /// It failed in another way, and may have been stored.
    Failed,
}

/// Whether the node had to read from its disk while a line was running, for this line or for any other request.
#[derive(Clone, Copy, Debug)]
pub(super) enum Rows {
    InMemory,
    OnDisk,
}

/// Whether a line is light, which means that its own size tells what it costs.
pub(super) fn is_light(state: &HttpState, batch: &BatchRequest, line: &ParsedLine) -> bool {
    // An invalid line counts as heavy, and so does the `end` line of a dump (`None`).
    let Ok(Some(line)) = line else { return false };

    // Reads, deletes and conditional writes load values of unknown size.
    if !line.is_blind_put() {
        return false;
    }

    // A write with an `Idempotency-Key` first reads the old value, which may be large. From release 0.4.0 on, replicas
    // refuse an extra line rather than load a large value for it (`supports_extra_lines`). Older ones do not.
    if batch.idempotency.is_some() && !supports_extra_lines(state) {
        return false;
    }

    // A rate limit on the client's access token would refuse extra lines that succeed at the usual width.
    if batch.client.sender().is_some_and(|sender| has_rate_limit(&sender.grant.limits)) {
        return false;
    }

    takes_light_lines(&state.service().bucket(&line.bucket))
}

/// Whether a blind put to this bucket is light. Writes that leave siblings, and writes to documents or registers, load
/// values of unknown size.
fn takes_light_lines(bucket: &Bucket) -> bool {
    let only_overwrites =
        bucket.blind_put == BlindPut::Overwrite && !bucket.holds_documents() && !bucket.is_linearizable();
    only_overwrites && !has_rate_limit(&bucket.limits)
}

fn has_rate_limit(limits: &TrafficLimits) -> bool {
    limits.requests_per_second.is_some() || limits.bytes_per_second.is_some()
}

/// Adapts the width of one batch to how its lines have fared so far.
#[derive(Debug)]
pub(super) struct Width {
    state: Mutex<WidthState>,
    /// The time within which all running lines should finish.
    work_max: Duration,
    /// Limits the lines in their second turn to the usual number.
    second_turns: Semaphore,
}

#[derive(Debug, Default)]
struct WidthState {
    phase: Phase,
    light_running: usize,
    heavy_running: usize,
    /// How many lines can finish in time, as estimated from the light line that ended last. It is 0, which allows no
    /// extra line, before the first one ends and if the last one did not succeed.
    lines_max: usize,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Phase {
    /// There have been no extra lines yet.
    #[default]
    Usual,
    /// There have been extra lines.
    Widened,
    /// A line was turned away after the batch had widened, so no more extra lines start.
    Narrowed,
}

/// A running line. [`Width::begin`] returns it, and [`Width::end`] takes it back.
#[derive(Debug)]
pub(super) struct StartedLine {
    pub(super) weight: LineWeight,
    /// The number of light lines that were running when it started, including itself.
    light_at_start: usize,
}

impl Width {
    /// `timeout` is the timeout of each line.
    pub(super) fn new(timeout: Duration) -> Self {
        let work_max = WORK_MAX.min(timeout / TIMEOUT_FACTOR);
        Self { state: Mutex::default(), work_max, second_turns: Semaphore::new(USUAL_LINES) }
    }

    /// Whether an extra line may start.
    ///
    /// `running` is the number of started lines whose results have not been sent. Unlike `light_running`, it includes
    /// lines that have ended and wait for earlier ones, because results are sent in order.
    pub(super) fn allows_extra(&self, running: usize) -> bool {
        let state = self.state.lock();
        state.phase != Phase::Narrowed && state.heavy_running == 0 && running < state.lines_max
    }

    /// Records that a line starts.
    pub(super) fn begin(&self, weight: LineWeight) -> StartedLine {
        let mut state = self.state.lock();
        match weight {
            LineWeight::Heavy => state.heavy_running += 1,
            LineWeight::Light | LineWeight::Extra(_) => state.light_running += 1,
        }

        if matches!(weight, LineWeight::Extra(_)) && state.phase == Phase::Usual {
            state.phase = Phase::Widened;
        }
        StartedLine { weight, light_at_start: state.light_running }
    }

    /// Records that a line has ended, and adapts the width. Returns whether the line gets a
    /// [second turn](Self::second_turn).
    pub(super) fn end(&self, line: StartedLine, ending: LineOutcome, rows: Rows, took: Duration) -> bool {
        let mut state = self.state.lock();
        if matches!(line.weight, LineWeight::Heavy) {
            state.heavy_running -= 1;
            return false;
        }
        state.light_running -= 1;

        state.lines_max = match ending {
            LineOutcome::Done => self.lines_in_time(line.light_at_start, took, rows),
            // The duration of a failure says nothing about the duration of a write.
            LineOutcome::TurnedAway | LineOutcome::Failed => 0,
        };

        // The line may have been turned away for being an extra line, or by a queue that extra lines have filled.
        let is_crowded_out = ending == LineOutcome::TurnedAway && state.phase != Phase::Usual;
        if is_crowded_out {
            state.phase = Phase::Narrowed;
        }
        is_crowded_out
    }

    /// How many lines can finish in time, if one of `lines` concurrent lines took this long. Assumes the worst case, in
    /// which the time grows in proportion to the number of lines.
    ///
    /// For example, if one of 32 lines took 100 ms and the limit is 1 s, then 320 lines can finish in time.
    fn lines_in_time(&self, lines: usize, took: Duration, rows: Rows) -> usize {
        let work_max = match rows {
            Rows::InMemory => self.work_max,
            Rows::OnDisk => self.work_max.min(DISK_WORK_MAX),
        };

        let in_time = lines as u128 * work_max.as_micros() / took.as_micros().max(1);
        in_time.min(LIGHT_LINES_MAX as u128) as usize
    }

    /// Waits until a line may run again: fewer than [`USUAL_LINES`] are in their second turn, and no extra line is
    /// running on the node. The caller holds the permit while the line runs.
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

    fn extra() -> LineWeight {
        LineWeight::Extra(Arc::new(Semaphore::new(1)).try_acquire_owned().unwrap())
    }

    /// Begins as many light lines as may be in progress, and ends them. Returns their number.
    fn wave(width: &Width, ending: LineOutcome, took: impl Fn(usize) -> Duration) -> usize {
        let mut lines = Vec::from_iter((0..USUAL_LINES).map(|_| width.begin(LineWeight::Light)));
        while width.allows_extra(lines.len()) {
            lines.push(width.begin(extra()));
        }
        let count = lines.len();
        for line in lines {
            width.end(line, ending, Rows::InMemory, took(count));
        }
        count
    }

    fn waves(timeout: Duration, ending: LineOutcome, took_ms: fn(usize) -> usize) -> [usize; 4] {
        let width = Width::new(timeout);
        [(); 4].map(|()| wave(&width, ending, |lines| Duration::from_millis(took_ms(lines) as u64)))
    }

    #[test]
    fn lines_that_wait_for_the_same_syncs_become_many() {
        assert_eq!(waves(TIMEOUT, LineOutcome::Done, |_| 2), [32, 512, 512, 512]);
        assert_eq!(waves(TIMEOUT, LineOutcome::Done, |_| 200), [32, 160, 512, 512]);
    }

    #[test]
    fn lines_that_wait_for_each_other_stay_far_from_their_timeout() {
        assert_eq!(waves(TIMEOUT, LineOutcome::Done, |lines| 10 * lines), [32, 100, 100, 100]);
        assert_eq!(waves(Duration::from_secs(2), LineOutcome::Done, |lines| 10 * lines), [32, 50, 50, 50]);
        assert_eq!(waves(TIMEOUT, LineOutcome::Done, |_| 1_500), [USUAL_LINES; 4]);
    }

    #[test]
    fn lines_that_wait_for_reads_of_the_disk_stay_within_its_patience() {
        let width = Width::new(TIMEOUT);
        let lines = Vec::from_iter((0..USUAL_LINES).map(|_| width.begin(LineWeight::Light)));
        for line in lines {
            width.end(line, LineOutcome::Done, Rows::OnDisk, Duration::from_millis(50));
        }
        assert!(width.allows_extra(63) && !width.allows_extra(64));
    }

    #[test]
    fn quick_failures_widen_nothing() {
        assert_eq!(waves(TIMEOUT, LineOutcome::Failed, |_| 1), [USUAL_LINES; 4]);
    }

    #[test]
    fn no_extra_line_begins_beside_a_heavy_one() {
        let width = Width::new(TIMEOUT);
        wave(&width, LineOutcome::Done, |_| Duration::ZERO);
        let heavy = width.begin(LineWeight::Heavy);
        assert!(!width.allows_extra(USUAL_LINES));
        width.end(heavy, LineOutcome::Done, Rows::InMemory, Duration::ZERO);
        assert!(width.allows_extra(USUAL_LINES));
    }

    #[test]
    fn a_refusal_counts_at_once_unless_there_were_extra_lines_and_then_ends_them() {
        let width = Width::new(TIMEOUT);
        let gets_second_turn = |weight, ending| width.end(width.begin(weight), ending, Rows::InMemory, Duration::ZERO);
        assert!(!gets_second_turn(LineWeight::Light, LineOutcome::TurnedAway));
        assert!(!gets_second_turn(extra(), LineOutcome::Failed), "it may have been stored");
        assert!(
            gets_second_turn(extra(), LineOutcome::TurnedAway)
                && gets_second_turn(LineWeight::Light, LineOutcome::TurnedAway)
        );
        assert_eq!([(); 2].map(|()| wave(&width, LineOutcome::Done, |_| Duration::ZERO)), [USUAL_LINES; 2]);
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
