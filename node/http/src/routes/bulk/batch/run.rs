//! Carries out several lines of a batch at a time, and sends their results in order.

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
use super::line::{self, ObjectName, Parsed};
use super::memory::{LineMemory, ValueSize};
use super::names::{LineName, Names};
use super::width::{self, Ending, Rows, USUAL_LINES, Weight, Width};
use crate::admission::spare_room::Room;
use crate::problem::{Kind, Problem};
use crate::routes::bulk::stream::{BodySender, Stopped};
use crate::state::HttpState;
use crate::telemetry::metrics::Operation;
use crate::telemetry::request_timing::RequestTiming;
use crate::telemetry::slow;

/// Results are sent once they have this many bytes, or when the next one is not ready.
const PIECE_BYTES: usize = 64 << 10;

/// A line in progress.
struct RunningLine {
    index: usize,
    /// Bucket and key, or `None` if the line could not be parsed.
    name: Option<ObjectName>,
    line_name: LineName,
    value_bytes: usize,
    answer: JoinHandle<Answer>,
}

/// The status and the result of a line, or what to reserve for another attempt if it had too little memory.
type Answer = Result<(u16, Bytes), ValueSize>;

struct Run {
    batch: Arc<BatchRequest>,
    state: Arc<HttpState>,
    pieces: BodySender,
    names: Names,
    running: VecDeque<RunningLine>,
    running_names: HashSet<ObjectName>,
    /// The expected size of the values of the running lines.
    running_bytes: usize,
    /// The size of the largest recent result, which stands for reads of unknown size.
    recent_bytes: Option<usize>,
    /// The last known size of a stored value, which does so for writes.
    measured_bytes: usize,
    /// Whether the last line got a 429. The next one then does not wait for memory, or a batch could wait for hours.
    was_refused: bool,
    width: Arc<Width>,
    out: Vec<u8>,
}

/// Stops when the client is gone, but completes lines that have begun.
pub(super) async fn run(batch: Arc<BatchRequest>, state: Arc<HttpState>, pieces: BodySender) {
    let run = Run {
        names: Names::new(batch.idempotency),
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
    drop(run.all_lines().await);
}

fn line_timeout(state: &HttpState) -> Duration {
    Duration::from_millis(state.limits().timeout_default_ms)
}

async fn parse(batch: &BatchRequest, index: usize) -> Parsed {
    let text = batch.lines[index].clone();
    aside(text.len(), move || Line::parse(&text)).await
}

impl Run {
    async fn all_lines(mut self) -> Result<(), Stopped> {
        for index in 0..self.batch.lines.len() {
            let line = parse(&self.batch, index).await;
            let name = line::name(&line);
            let (weight, memory) = self.wait_for_turn(index, &line, name.as_ref()).await?;
            let value_bytes = memory.size.expected();
            let line_name = self.names.next(index, &line, self.state.view().ok().map(|view| view.cluster_version()));
            let answer = self.begin(index, line, line_name, weight, memory);
            self.running_bytes += value_bytes;
            self.running_names.extend(name.clone());
            self.running.push_back(RunningLine { index, name, line_name, value_bytes, answer });
        }
        while !self.running.is_empty() {
            self.send_next_result().await?;
        }
        self.flush().await
    }

    /// Sends the results of earlier lines until this one may begin.
    async fn wait_for_turn(
        &mut self,
        index: usize,
        line: &Parsed,
        name: Option<&ObjectName>,
    ) -> Result<(Weight, LineMemory), Stopped> {
        // Lines on the same key wait for each other, because otherwise they would be concurrent writes.
        while name.is_some_and(|name| self.running_names.contains(name)) {
            self.send_next_result().await?;
        }
        let is_light = width::is_light(&self.state, &self.batch, line);
        // Memory comes first: a line with spare room must not wait for earlier ones, whose second turns wait for that room.
        let memory = self.wait_for_memory(index, line, is_light).await?;
        Ok((self.wait_for_width(index, is_light).await?, memory))
    }

    async fn wait_for_width(&mut self, index: usize, is_light: bool) -> Result<Weight, Stopped> {
        if is_light && let Some(room) = self.room_by_chance(index) {
            return Ok(Weight::Extra(room));
        }
        while self.running.len() >= USUAL_LINES {
            if is_light
                && self.width.allows_extra(self.running.len())
                && let Some(room) = self.state.spare_room(self.batch.lines[index].len())
            {
                return Ok(Weight::Extra(room));
            }
            self.send_next_result().await?;
        }
        Ok(if is_light { Weight::Light } else { Weight::Heavy })
    }

    /// Sends the results of earlier lines until there is memory for this one, or it is the oldest.
    async fn wait_for_memory(&mut self, index: usize, line: &Parsed, is_light: bool) -> Result<LineMemory, Stopped> {
        let known = self.value_size(index, line, is_light).await;
        loop {
            let budget = &self.state.shared.budget;
            let estimate = self.recent_bytes.unwrap_or(budget.unknown_value_bytes());
            let size = known.unwrap_or(ValueSize::Estimated(estimate));
            if self.running.is_empty() {
                return Ok(self.memory_of_oldest(size));
            }
            if self.running_bytes + size.expected() <= budget.window()
                && let Some(memory) = LineMemory::of_further(&self.state, &self.batch.client, size)
            {
                return Ok(memory);
            }
            self.send_next_result().await?;
        }
    }

    fn memory_of_oldest(&self, size: ValueSize) -> LineMemory {
        let patience = if self.was_refused { Duration::ZERO } else { line_timeout(&self.state) };
        LineMemory::of_oldest(&self.state, &self.batch.client, size, patience)
    }

    /// The size of the stored value that a line loads. `None` for a read of unknown size.
    async fn value_size(&mut self, index: usize, line: &Parsed, is_light: bool) -> Option<ValueSize> {
        let nothing = Some(ValueSize::Known(0));
        let Ok(Some(line)) = line else { return nothing };
        if is_light && self.batch.idempotency.is_none() {
            return nothing;
        }
        let Ok(key) = Key::new(&line.bucket, &line.key) else { return nothing };
        if let Some(siblings) = self.state.expected_siblings(&key) {
            return Some(ValueSize::Siblings(siblings));
        }

        // If each line waited for the disk here, they would no longer run at the same time.
        let measured = match index.is_multiple_of(USUAL_LINES) {
            true => self.state.service().measure(&key).await,
            false => self.state.service().stored_bytes(&key),
        };
        self.measured_bytes = measured.unwrap_or(self.measured_bytes);
        if line.is_read() { measured.map(ValueSize::Known) } else { Some(ValueSize::Known(self.measured_bytes)) }
    }

    /// The batches of simulated clients are too short to have extra lines. So in a simulation, half of the light lines count as such.
    fn room_by_chance(&self, index: usize) -> Option<Room> {
        if !rondo_simulation::is_running() || rondo_simulation::random()?.is_multiple_of(2) {
            return None;
        }
        reached("extra lines");
        self.state.spare_room(self.batch.lines[index].len())
    }

    /// The result of a read is dropped if it is larger than expected, and the budget has no room for it.
    fn begin(
        &self,
        index: usize,
        line: Parsed,
        line_name: LineName,
        weight: Weight,
        memory: LineMemory,
    ) -> JoinHandle<Answer> {
        let (state, batch) = (self.state.clone(), self.batch.clone());
        let (width, begun) = (self.width.clone(), self.width.begin(weight));
        rondo_host::spawn(async move {
            let BatchRequest { request_id, trace, .. } = &*batch;
            let (name, operation, began) = (line::name(&line), line::metric(&line), Instant::now());
            let mut timing = RequestTiming::of(trace.clone());
            let disk_jobs = state.service().disk_jobs_total();
            let failed = |problem: Problem| Ok((line::failed(name.as_ref(), problem, request_id), Ending::Failed));
            let panicked = |panicked: Panicked| failed(panicked.into());
            let siblings = memory.size.siblings();
            let first = async {
                match memory.granted().await {
                    Ok(()) => line::answer(&state, &batch, line, line_name, &begun.weight, siblings, &mut timing).await,
                    Err(refused) => failed(refused.outcome(Outcome::NotApplied)),
                }
            };
            let mut answered = contained(request_id, first).await.unwrap_or_else(panicked);
            let ending = answered.as_ref().map_or(Ending::Failed, |(_, ending)| *ending);
            let rows = if state.service().disk_jobs_total() == disk_jobs { Rows::InMemory } else { Rows::OnDisk };
            if width.end(begun, ending, rows, began.elapsed()) {
                reached("second turns of lines");
                let _turn = width.second_turn(&state.shared.spare_room).await;
                let line = parse(&batch, index).await;
                // Boxed, so that the future of every other line stays small.
                let second =
                    Box::pin(line::answer(&state, &batch, line, line_name, &Weight::Light, siblings, &mut timing));
                answered = contained(request_id, second).await.unwrap_or_else(panicked);
            }
            let ((status, text), _) = answered.map_err(ValueSize::Siblings)?;
            // The line is read again, and counted then. The result of a write must arrive in any case.
            if operation == Operation::Get && !memory.may_keep(text.len()) {
                return Err(ValueSize::Known(text.len()));
            }
            let took = began.elapsed();
            state.shard.record_line(operation, status, took);
            slow::log(&state, request_id, operation, status, took, &timing);
            Ok((status, memory.keep(text)))
        })
    }

    /// Waits for the oldest line's result and appends it to the output.
    async fn send_next_result(&mut self) -> Result<(), Stopped> {
        let Some(RunningLine { index, name, line_name, value_bytes, mut answer }) = self.running.pop_front() else {
            return Ok(());
        };
        if self.out.len() >= PIECE_BYTES || !answer.is_finished() {
            self.flush().await?;
        }
        let (status, text) = loop {
            match answer.await.expect("a line is contained and not cancelled") {
                Ok(answered) => break answered,
                // It waits for no other line any more.
                Err(size) => {
                    let line = parse(&self.batch, index).await;
                    let memory = self.memory_of_oldest(size);
                    answer = self.begin(index, line, line_name, Weight::Heavy, memory);
                }
            }
        };
        if let Some(name) = name {
            self.running_names.remove(&name);
            if status == Kind::IdempotencyKeyReused.parts().0 {
                self.names.note_reuse(&name);
            }
        }
        self.running_bytes -= value_bytes;
        self.recent_bytes = Some(text.len().max(self.recent_bytes.unwrap_or(0) / 8 * 7));
        self.was_refused = status == StatusCode::TOO_MANY_REQUESTS;
        if text.len() < PIECE_BYTES {
            self.out.extend_from_slice(&text);
        } else {
            // A large result counts in the budget until it is sent. A copy would not.
            self.flush().await?;
            self.pieces.send(text).await.map_err(|_| Stopped::Gone)?;
        }
        self.out.push(b'\n');
        Ok(())
    }

    async fn flush(&mut self) -> Result<(), Stopped> {
        if self.out.is_empty() {
            return Ok(());
        }
        self.pieces.send(std::mem::take(&mut self.out).into()).await.map_err(|_| Stopped::Gone)
    }
}
