//! Runs the lines (operations) of a batch, several at a time, and sends their results in the order of the lines.
//!
//! Each line runs in a task of its own, and counts as *running* until its result is sent. The scheduler starts the
//! lines in order. The next one needs three things, and while one is missing, the scheduler waits for the oldest
//! running line, sends its result, and checks again:
//!
//! 1. Its key. No running line may have the same one.
//! 2. Memory for the stored value that it will load, from the node's budget. Only the oldest line waits in the budget's
//!    queue. Any other takes memory only if it is free at once.
//! 3. A slot. Any [`USUAL_LINES`] lines may run at the same time.
//!
//! For example, a batch has `put a`, `put b` and `get a`. The two puts start at once. The get has the key of the first
//! put, so it starts when the result of that put has been sent.
//!
//! # Extra lines
//! Concurrent writes share their disk syncs, so a bulk load gains from more slots. A line's *weight* is one of these:
//!
//! - *Heavy*: a read, a delete or a conditional write, in one of the usual slots.
//! - *Light*: a plain overwrite, whose cost is known from its own size, in one of the usual slots.
//! - *Extra*: a light line that starts although the usual slots are taken. [`width`] allows that if all running lines
//!   are light and finish quickly. The line must also get *spare room*, the node's allowance for the extra lines of all
//!   batches.
//!
//! # Lines that run again
//! Both cases are rare:
//!
//! - Extra lines may fill a queue, so that a light line is refused without having written anything. Its task waits
//!   until the node has no extra lines, and runs it again: the *second turn*.
//! - A line may find a larger value than it has memory for. Its task ends with `NeedsMemory`. When the line has become
//!   the oldest, the scheduler starts a new task for it, which waits for the right amount.

use std::collections::{HashSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::StatusCode;
use rondo_coordinator::Outcome;
use rondo_lines::batch::Line;
use rondo_server::aside;
use rondo_server::panics::{Panicked, contained};
use rondo_simulation::reached;
use rondo_storage::Key;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::BatchRequest;
use super::line::{self, LineResult, ObjectName, ParsedLine};
use super::memory::{LineMemory, ValueSize};
use super::names::{LineIdempotency, LineKeys};
use super::width::{self, LineOutcome, LineWeight, Rows, USUAL_LINES, Width};
use crate::admission::spare_room::LineRoom;
use crate::problem::Kind;
use crate::routes::bulk::stream::{BodySender, StopReason};
use crate::state::HttpState;
use crate::telemetry::metrics::Operation;
use crate::telemetry::request_timing::RequestTiming;
use crate::telemetry::slow;

/// Results are sent once they add up to this many bytes, or when the next one is not ready.
const PIECE_BYTES: usize = 64 << 10;

/// A line that has started, and whose result has not been sent.
struct RunningLine {
    index: usize,
    /// The bucket and the key, or `None` if the line could not be parsed.
    name: Option<ObjectName>,
    /// The line's idempotency key, if any, which is kept in case the line has to run again.
    idempotency: LineIdempotency,
    /// The line's share of [`Scheduler::running_bytes`].
    value_bytes: usize,
    task: JoinHandle<TaskOutcome>,
}

/// How the task of a line has ended.
enum TaskOutcome {
    Finished {
        status: u16,
        text: Bytes,
    },
    /// The line had too little memory. It must run again, with memory for a value of this size.
    NeedsMemory(ValueSize),
}

/// Starts the lines of one batch, and collects their results.
struct Scheduler {
    batch: Arc<BatchRequest>,
    state: Arc<HttpState>,
    /// Sends the body of the response, a piece at a time.
    pieces: BodySender,
    /// Derives each line's idempotency key from that of the batch.
    idempotency_keys: LineKeys,
    /// The oldest line is at the front.
    running: VecDeque<RunningLine>,
    running_names: HashSet<ObjectName>,
    /// The expected size of the values of the running lines.
    running_bytes: usize,
    /// For reads: the size of the largest recent result. It is the estimate if the value has an unknown size.
    recent_bytes: Option<usize>,
    /// For writes: the last known size of a stored value. It is the estimate if the old value has an unknown size.
    measured_bytes: usize,
    /// Whether the last result was a 429. The next line then does not wait for memory. Otherwise, on a node that stays
    /// out of memory, each of thousands of lines would wait for its whole timeout.
    was_refused: bool,
    /// Decides the *width*, the number of lines that may run at once, from how quickly they finish.
    width: Arc<Width>,
    /// Results that have not been sent yet.
    out: Vec<u8>,
}

/// Runs a batch to its end. If the client disconnects, no more lines start, but those that have started complete.
pub(super) async fn run(batch: Arc<BatchRequest>, state: Arc<HttpState>, pieces: BodySender) {
    let scheduler = Scheduler {
        idempotency_keys: LineKeys::new(batch.idempotency),
        width: Arc::new(Width::new(line_timeout(&state))),
        batch,
        state,
        pieces,
        running: VecDeque::new(),
        running_names: HashSet::new(),
        running_bytes: 0,
        recent_bytes: None,
        measured_bytes: 0,
        was_refused: false,
        out: Vec::new(),
    };

    // An error means that the client is gone.
    drop(scheduler.run_all_lines().await);
}

fn line_timeout(state: &HttpState) -> Duration {
    Duration::from_millis(state.limits().timeout_default_ms)
}

/// Parses a line, on another thread if it is large.
async fn parse(batch: &BatchRequest, index: usize) -> ParsedLine {
    let text = batch.lines[index].clone();
    aside(text.len(), move || Line::parse(&text)).await
}

impl Scheduler {
    async fn run_all_lines(mut self) -> Result<(), StopReason> {
        for index in 0..self.batch.lines.len() {
            let line = parse(&self.batch, index).await;
            let name = line::name(&line);
            let (weight, memory) = self.wait_for_turn(index, &line, name.as_ref()).await?;

            let value_bytes = memory.size.expected();
            let cluster_version = self.state.view().ok().map(|view| view.cluster_version());
            let idempotency = self.idempotency_keys.next(index, &line, cluster_version);
            let task = self.spawn_line(index, line, idempotency, weight, memory);

            self.running_bytes += value_bytes;
            if let Some(name) = &name {
                self.running_names.insert(name.clone());
            }
            self.running.push_back(RunningLine { index, name, idempotency, value_bytes, task });
        }

        while !self.running.is_empty() {
            self.send_next_result().await?;
        }
        self.flush().await
    }

    /// Sends the results of earlier lines until this one may start: its key is free, and it has memory and a slot.
    /// Returns the line's weight, and its reservation of memory. This precedes every line, and has nothing to do with a
    /// second turn.
    async fn wait_for_turn(
        &mut self,
        index: usize,
        line: &ParsedLine,
        name: Option<&ObjectName>,
    ) -> Result<(LineWeight, LineMemory), StopReason> {
        // Lines on the same key wait for each other, because otherwise they would be concurrent writes.
        while name.is_some_and(|name| self.running_names.contains(name)) {
            self.send_next_result().await?;
        }

        // Memory comes before the slot, because the slot of an extra line takes spare room. The other order could
        // deadlock:
        // 1. This line takes spare room, finds no memory, and waits for the result of an earlier line.
        // 2. That line was refused and must run again, for which it waits until all spare room is free.
        let is_light = width::is_light(&self.state, &self.batch, line);
        let memory = self.wait_for_memory(index, line, is_light).await?;
        let weight = self.wait_for_width(index, is_light).await?;
        Ok((weight, memory))
    }

    /// Sends the results of earlier lines until fewer than [`USUAL_LINES`] are running, or this line may be an extra
    /// one.
    async fn wait_for_width(&mut self, index: usize, is_light: bool) -> Result<LineWeight, StopReason> {
        // Only in a simulation.
        if is_light && let Some(room) = self.room_by_chance(index) {
            return Ok(LineWeight::Extra(room));
        }

        while self.running.len() >= USUAL_LINES {
            if is_light
                && self.width.allows_extra(self.running.len())
                && let Some(room) = self.state.spare_room(self.batch.lines[index].len())
            {
                return Ok(LineWeight::Extra(room));
            }
            self.send_next_result().await?;
        }
        Ok(if is_light { LineWeight::Light } else { LineWeight::Heavy })
    }

    /// Sends the results of earlier lines until there is memory for this one, or it is the oldest.
    async fn wait_for_memory(
        &mut self,
        index: usize,
        line: &ParsedLine,
        is_light: bool,
    ) -> Result<LineMemory, StopReason> {
        let known_size = self.value_size(index, line, is_light).await;

        loop {
            let budget = &self.state.shared.budget;
            let estimate = self.recent_bytes.unwrap_or(budget.unknown_value_bytes());
            let size = known_size.unwrap_or(ValueSize::Estimated(estimate));

            // No earlier line is left that could free memory, so this one starts, and waits in its own task.
            if self.running.is_empty() {
                return Ok(self.memory_for_oldest(size));
            }

            // The window is how many bytes of values one request may work on at a time.
            let fits_window = self.running_bytes + size.expected() <= budget.window();
            if fits_window && let Some(memory) = LineMemory::try_reserve(&self.state, &self.batch.client, size) {
                return Ok(memory);
            }

            self.send_next_result().await?;
        }
    }

    /// Returns a reservation that is still empty. The line's task fills it, in `wait_until_granted`.
    fn memory_for_oldest(&self, size: ValueSize) -> LineMemory {
        let wait_max = if self.was_refused { Duration::ZERO } else { line_timeout(&self.state) };
        LineMemory::for_oldest(&self.state, &self.batch.client, size, wait_max)
    }

    /// The size of the stored value that a line loads, for which it needs memory. `None` for a read of unknown size.
    ///
    /// For a write, even a guess is returned as `Known`. `Siblings` is the rare case of a key with large siblings.
    async fn value_size(&mut self, index: usize, line: &ParsedLine, is_light: bool) -> Option<ValueSize> {
        const LOADS_NOTHING: Option<ValueSize> = Some(ValueSize::Known(0));
        let Ok(Some(line)) = line else { return LOADS_NOTHING };

        // A light line, which is a plain overwrite, reads the stored value only if it has an `Idempotency-Key`, to
        // recognise a retry.
        if is_light && self.batch.idempotency.is_none() {
            return LOADS_NOTHING;
        }

        let Ok(key) = Key::new(&line.bucket, &line.key) else { return LOADS_NOTHING };
        // The node remembers the keys on which it has lately met large siblings, and their size.
        if let Some(siblings) = self.state.expected_siblings(&key) {
            return Some(ValueSize::Siblings(siblings));
        }

        // Only one line in `USUAL_LINES` looks on disk, because a wait here delays the start of all later lines.
        // `measure` may read the disk. `stored_bytes` returns only a size that is known without doing so.
        let measured = if index.is_multiple_of(USUAL_LINES) {
            self.state.service().measure(&key).await
        } else {
            self.state.service().stored_bytes(&key)
        };
        if let Some(bytes) = measured {
            self.measured_bytes = bytes;
        }

        // If the size was not found, a write is assumed to load as much as the last value that was measured.
        if line.is_read() { measured.map(ValueSize::Known) } else { Some(ValueSize::Known(self.measured_bytes)) }
    }

    /// In a simulation, makes half of the light lines extra ones. The batches of simulated clients are too short to
    /// have extra lines otherwise.
    fn room_by_chance(&self, index: usize) -> Option<LineRoom> {
        if !rondo_simulation::is_running() || rondo_simulation::random()?.is_multiple_of(2) {
            return None;
        }

        // `reached` counts the situation, so that the simulator's tests can check that their runs get here.
        reached("extra lines");
        self.state.spare_room(self.batch.lines[index].len())
    }

    /// Starts the task that runs a line, including its second turn if it gets one.
    fn spawn_line(
        &self,
        index: usize,
        line: ParsedLine,
        idempotency: LineIdempotency,
        weight: LineWeight,
        memory: LineMemory,
    ) -> JoinHandle<TaskOutcome> {
        let state = self.state.clone();
        let batch = self.batch.clone();
        let width = self.width.clone();
        // `started` holds the weight, and with it the spare room of an extra line, until it is passed to `width.end`.
        let started = self.width.begin(weight);

        rondo_host::spawn(async move {
            let BatchRequest { request_id, trace, .. } = &*batch;
            let name = line::name(&line);
            let operation = line::metric(&line);
            let began = Instant::now();
            let mut timing = RequestTiming::of(trace.clone());
            let disk_jobs_before = state.service().disk_jobs_total();

            let failed = |problem| Ok(LineResult::failed(name.as_ref(), problem, request_id, LineOutcome::Failed));
            let panicked = |panicked: Panicked| failed(panicked.into());
            // The size of the siblings that the line has memory for. Rarely, the key has larger ones. `line::run` then
            // returns their size as its `Err`, and the line must run again. Any other failure is an `Ok` that holds the
            // error response, as built by `failed`.
            let siblings = memory.size.siblings();

            // The first run of the line, which is usually the only one. Only the oldest line may still wait for memory.
            let first_turn = async {
                if let Err(refused) = memory.wait_until_granted().await {
                    return failed(refused.outcome(Outcome::NotApplied));
                }
                line::run(&state, &batch, line, idempotency, &started.weight, siblings, &mut timing).await
            };
            // `contained` catches a panic, so that it fails only this line.
            let mut result = contained(request_id, first_turn).await.unwrap_or_else(panicked);

            // Report to `width` how the line has ended.
            let ending = result.as_ref().map_or(LineOutcome::Failed, |result| result.ending);
            // Fewer extra lines start while the node reads from its disk, whichever request caused the read.
            let has_read_disk = state.service().disk_jobs_total() != disk_jobs_before;
            let rows = if has_read_disk { Rows::OnDisk } else { Rows::InMemory };
            // `end` frees the line's spare room, and adapts the number of extra lines to its duration. Rarely it
            // returns true, and the line must run again: it is light and was refused without writing anything, in a
            // batch that has had extra lines.
            let gets_second_turn = width.end(started, ending, rows, began.elapsed());

            if gets_second_turn {
                reached("second turns of lines");
                // Waits until no extra line is running on the node.
                let _turn = width.second_turn(&state.shared.spare_room).await;
                let line = parse(&batch, index).await;

                // Boxed, so that the future of every other line stays small.
                let second_turn =
                    Box::pin(line::run(&state, &batch, line, idempotency, &LineWeight::Light, siblings, &mut timing));
                result = contained(request_id, second_turn).await.unwrap_or_else(panicked);
            }

            let LineResult { status, text, .. } = match result {
                Ok(result) => result,
                Err(larger_siblings) => return TaskOutcome::NeedsMemory(ValueSize::Siblings(larger_siblings)),
            };

            // Rare: a result stays in memory until all earlier ones are sent, and the budget may have no room for an
            // unexpectedly large one. The result of a read is then dropped. The read runs again later, and is counted
            // in the metrics then. A write cannot be repeated, so its result is always kept.
            if operation == Operation::Get && !memory.may_keep(text.len()) {
                return TaskOutcome::NeedsMemory(ValueSize::Known(text.len()));
            }

            let took = began.elapsed();
            state.shard.record_line(operation, status, took);
            slow::log(&state, request_id, operation, status, took, &timing);
            // `keep` ties the reservation to the bytes, so that they count in the budget until they are dropped.
            TaskOutcome::Finished { status, text: memory.keep(text) }
        })
    }

    /// Waits for the oldest line's result, and appends it to the output. If the line needs more memory, runs it again
    /// first.
    async fn send_next_result(&mut self) -> Result<(), StopReason> {
        let Some(RunningLine { index, name, idempotency, value_bytes, mut task }) = self.running.pop_front() else {
            return Ok(());
        };
        if self.out.len() >= PIECE_BYTES || !task.is_finished() {
            self.flush().await?;
        }

        let (status, text) = loop {
            match task.await.expect("a line is contained and not cancelled") {
                TaskOutcome::Finished { status, text } => break (status, text),
                // The line is now the oldest, so it may wait for the memory that it needs.
                TaskOutcome::NeedsMemory(size) => {
                    let line = parse(&self.batch, index).await;
                    let memory = self.memory_for_oldest(size);
                    task = self.spawn_line(index, line, idempotency, LineWeight::Heavy, memory);
                }
            }
        };

        if let Some(name) = name {
            self.running_names.remove(&name);
            // This status means that a batch with other content has used the same `Idempotency-Key` on this key.
            // `note_reuse` makes the later lines on the key fail too.
            if status == Kind::IdempotencyKeyReused.status() {
                self.idempotency_keys.note_reuse(&name);
            }
        }
        self.running_bytes -= value_bytes;
        self.was_refused = status == StatusCode::TOO_MANY_REQUESTS;

        // The estimate rises at once after a large result, and falls by an eighth with each smaller one.
        let decayed_bytes = self.recent_bytes.unwrap_or(0) / 8 * 7;
        self.recent_bytes = Some(text.len().max(decayed_bytes));

        if text.len() < PIECE_BYTES {
            self.out.extend_from_slice(&text);
        } else {
            // A large result counts in the budget until it is sent. A copy in `out` would not.
            self.flush().await?;
            self.pieces.send(text).await.map_err(|_| StopReason::Gone)?;
        }
        self.out.push(b'\n');
        Ok(())
    }

    async fn flush(&mut self) -> Result<(), StopReason> {
        if self.out.is_empty() {
            return Ok(());
        }

        let piece = std::mem::take(&mut self.out);
        self.pieces.send(piece.into()).await.map_err(|_| StopReason::Gone)
    }
}
