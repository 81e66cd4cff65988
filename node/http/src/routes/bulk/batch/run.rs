//! Carries out several lines of a batch at a time, and sends their results in order.

use std::collections::{HashSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use rondo_lines::batch::Line;
use rondo_server::aside;
use rondo_server::panics::{Panicked, contained};
use rondo_simulation::reached;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::BatchRequest;
use super::line::{self, ObjectName, Parsed};
use super::names::{LineName, Names};
use super::width::{self, Ending, Rows, USUAL_LINES, Weight, Width};
use crate::admission::Class;
use crate::admission::spare_room::Room;
use crate::problem::Kind;
use crate::routes::bulk::stream::{BodySender, Stopped};
use crate::state::HttpState;
use crate::telemetry::metrics::Operation;
use crate::telemetry::request_timing::RequestTiming;
use crate::telemetry::slow;

/// Maximum size of the results that wait for earlier ones. A larger value is read alone.
const WAITING_BYTES_MAX: usize = 8 << 20;
/// Results are sent once they have this many bytes, or when the next one is not ready.
const PIECE_BYTES: usize = 64 << 10;

/// A line in progress.
struct RunningLine {
    index: usize,
    /// Bucket and key, or `None` if the line could not be parsed.
    name: Option<ObjectName>,
    line_name: LineName,
    answer: JoinHandle<Answer>,
}

/// The status and the result of a line, or the size of the result if there was no room for it to wait.
type Answer = Result<(u16, Bytes), usize>;

struct Run {
    batch: Arc<BatchRequest>,
    state: Arc<HttpState>,
    pieces: BodySender,
    names: Names,
    running: VecDeque<RunningLine>,
    running_names: HashSet<ObjectName>,
    /// [`WAITING_BYTES_MAX`], or less in a small node.
    waiting_max: usize,
    /// The size of the results that wait.
    waiting: Arc<AtomicUsize>,
    /// How many lines of any kind may be in progress. Large results lower it.
    concurrent: usize,
    width: Arc<Width>,
    out: Vec<u8>,
}

/// Stops when the client is gone, but completes lines that have begun.
pub(super) async fn run(batch: Arc<BatchRequest>, state: Arc<HttpState>, pieces: BodySender) {
    let waiting_max = WAITING_BYTES_MAX.min(state.limits().body_bytes_in_flight as usize / 8);
    let (running, running_names, waiting, out) = Default::default();
    let names = Names::new(batch.idempotency);
    let timeout = Duration::from_millis(state.limits().timeout_default_ms);
    let (concurrent, width) = (USUAL_LINES, Arc::new(Width::new(timeout)));
    let run = Run { batch, state, pieces, names, running, running_names, waiting_max, waiting, concurrent, width, out };
    // An error means that the client is gone.
    drop(run.all_lines().await);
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
            let weight = self.wait_for_turn(index, &line, name.as_ref()).await?;
            let waiting_max = if self.running.is_empty() { usize::MAX } else { self.waiting_max };
            let line_name = self.names.next(index, &line, self.state.view().ok().map(|view| view.cluster_version()));
            let answer = self.begin(index, line, line_name, weight, waiting_max);
            self.running_names.extend(name.clone());
            self.running.push_back(RunningLine { index, name, line_name, answer });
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
    ) -> Result<Weight, Stopped> {
        // Lines on the same key wait for each other, because otherwise they would be concurrent writes.
        while name.is_some_and(|name| self.running_names.contains(name)) {
            self.send_next_result().await?;
        }
        if let Some(room) = self.room_by_chance(index, line) {
            return Ok(Weight::Extra(room));
        }
        let is_light = self.batch.lines.len() > USUAL_LINES && width::is_light(&self.state, &self.batch, line);
        while self.running.len() >= self.concurrent {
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

    /// The batches of simulated clients are too short to have extra lines. So in a simulation, half of the light lines count as such.
    fn room_by_chance(&self, index: usize, line: &Parsed) -> Option<Room> {
        let is_candidate = rondo_simulation::is_running() && width::is_light(&self.state, &self.batch, line);
        if !is_candidate || rondo_simulation::random()?.is_multiple_of(2) {
            return None;
        }
        reached("extra lines");
        self.state.spare_room(self.batch.lines[index].len())
    }

    /// The result of a read is dropped if the waiting results would have more than `waiting_max` bytes with it.
    fn begin(
        &self,
        index: usize,
        line: Parsed,
        line_name: LineName,
        weight: Weight,
        waiting_max: usize,
    ) -> JoinHandle<Answer> {
        let (state, batch, waiting) = (self.state.clone(), self.batch.clone(), self.waiting.clone());
        let (width, begun) = (self.width.clone(), self.width.begin(weight));
        rondo_host::spawn(async move {
            let BatchRequest { client, request_id, trace, .. } = &*batch;
            let (name, operation, began) = (line::name(&line), line::metric(&line), Instant::now());
            let mut timing = RequestTiming::of(trace.clone());
            let disk_jobs = state.service().disk_jobs_total();
            let failed =
                |panicked: Panicked| (line::failed(name.as_ref(), panicked.into(), request_id), Ending::Failed);
            let first = line::answer(&state, &batch, line, line_name, &begun.weight, &mut timing);
            let ((mut status, mut text), ending) = contained(request_id, first).await.unwrap_or_else(failed);
            let rows = if state.service().disk_jobs_total() == disk_jobs { Rows::InMemory } else { Rows::OnDisk };
            if width.end(begun, ending, rows, began.elapsed()) {
                reached("second turns of lines");
                let _turn = width.second_turn(&state.shared.spare_room).await;
                let line = parse(&batch, index).await;
                // Boxed, so that the future of every other line stays small.
                let second = Box::pin(line::answer(&state, &batch, line, line_name, &Weight::Light, &mut timing));
                (status, text) = contained(request_id, second).await.unwrap_or_else(failed).0;
            }
            let (status, text) = match operation == Operation::Get {
                // The result of a write must arrive in any case.
                false => (status, text.into()),
                // The line is read again, and counted then.
                true if waiting.load(Ordering::Relaxed) + text.len() > waiting_max => return Err(text.len()),
                true => match state.admit(Class::Response(text.len()), client) {
                    Ok(permit) => (status, permit.attach(text.into())),
                    Err(problem) => {
                        let (status, text) = line::failed(name.as_ref(), problem, request_id);
                        (status, text.into())
                    }
                },
            };
            let took = began.elapsed();
            state.shard.record_line(operation, status, took);
            slow::log(&state, request_id, operation, status, took, &timing);
            waiting.fetch_add(Bytes::len(&text), Ordering::Relaxed);
            Ok((status, text))
        })
    }

    /// Waits for the oldest line's result and appends it to the output.
    async fn send_next_result(&mut self) -> Result<(), Stopped> {
        let Some(RunningLine { index, name, line_name, mut answer }) = self.running.pop_front() else { return Ok(()) };
        if self.out.len() >= PIECE_BYTES || !answer.is_finished() {
            self.flush().await?;
        }
        let (status, text) = loop {
            let result = answer.await.expect("a line is contained and not cancelled");
            let bytes = result.as_ref().map_or_else(|bytes| *bytes, |(_, text)| text.len());
            self.concurrent = (self.waiting_max / bytes.max(1)).clamp(1, self.concurrent);
            match result {
                Ok(answered) => break answered,
                // It waits for no other line any more.
                Err(_) => {
                    let line = parse(&self.batch, index).await;
                    answer = self.begin(index, line, line_name, Weight::Heavy, usize::MAX);
                }
            }
        };
        if let Some(name) = name {
            self.running_names.remove(&name);
            if status == Kind::IdempotencyKeyReused.parts().0 {
                self.names.note_reuse(&name);
            }
        }
        self.waiting.fetch_sub(text.len(), Ordering::Relaxed);
        if text.len() < PIECE_BYTES {
            self.out.extend_from_slice(&text);
        } else {
            // A large result counts among the responses in flight until it is sent. A copy would not.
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
