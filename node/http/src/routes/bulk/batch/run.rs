//! Carries out several lines of a batch at a time, and sends their results in order.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use rondo_lines::batch::Line;
use rondo_server::panics::contained;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::BatchRequest;
use super::line::{self, ObjectName, Parsed};
use crate::admission::Class;
use crate::routes::bulk::stream::{BodySender, Stopped};
use crate::state::HttpState;
use crate::telemetry::metrics::Operation;
use crate::telemetry::request_timing::RequestTiming;
use crate::telemetry::slow;

/// Maximum number of lines in progress.
const CONCURRENT_MAX: usize = 32;
/// Maximum size of the results that wait for earlier ones. A larger value is read alone.
const WAITING_BYTES_MAX: usize = 8 << 20;
/// Results are sent once they have this many bytes, or when the next one is not ready.
const PIECE_BYTES: usize = 64 << 10;

/// A line in progress.
struct RunningLine {
    index: usize,
    /// Bucket and key, or `None` if the line could not be parsed.
    name: Option<ObjectName>,
    /// The result, or its size if there was no room for it to wait.
    answer: JoinHandle<Result<Bytes, usize>>,
}

struct Run {
    batch: Arc<BatchRequest>,
    state: Arc<HttpState>,
    pieces: BodySender,
    running: VecDeque<RunningLine>,
    /// [`WAITING_BYTES_MAX`], or less in a small node.
    waiting_max: usize,
    /// The size of the results that wait.
    waiting: Arc<AtomicUsize>,
    /// How many lines may be in progress. Large results lower it.
    concurrent: usize,
    out: Vec<u8>,
}

/// Stops when the client is gone, but completes lines that have begun.
pub(super) async fn run(batch: Arc<BatchRequest>, state: Arc<HttpState>, pieces: BodySender) {
    let waiting_max = WAITING_BYTES_MAX.min(state.limits().body_bytes_in_flight as usize / 8);
    let (running, waiting, out) = Default::default();
    let run = Run { batch, state, pieces, running, waiting_max, waiting, concurrent: CONCURRENT_MAX, out };
    // An error means that the client is gone.
    drop(run.all_lines().await);
}

impl Run {
    async fn all_lines(mut self) -> Result<(), Stopped> {
        for index in 0..self.batch.lines.len() {
            let line = Line::parse(&self.batch.lines[index]);
            let name = line::name(&line);
            // Lines on the same key wait for each other, because otherwise they would be concurrent writes.
            while self.running.len() >= self.concurrent
                || name.is_some() && self.running.iter().any(|other| other.name == name)
            {
                self.send_next_result().await?;
            }
            let waiting_max = if self.running.is_empty() { usize::MAX } else { self.waiting_max };
            let answer = self.begin(index, line, waiting_max);
            self.running.push_back(RunningLine { index, name, answer });
        }
        while !self.running.is_empty() {
            self.send_next_result().await?;
        }
        self.flush().await
    }

    /// The result of a read is dropped if the waiting results would have more than `waiting_max` bytes with it.
    fn begin(&self, index: usize, line: Parsed, waiting_max: usize) -> JoinHandle<Result<Bytes, usize>> {
        let (state, batch, waiting) = (self.state.clone(), self.batch.clone(), self.waiting.clone());
        tokio::spawn(async move {
            let BatchRequest { client, request_id, idempotency, trace, .. } = &*batch;
            let (name, operation, began) = (line::name(&line), line::metric(&line), Instant::now());
            let (idempotency, mut timing) =
                (idempotency.map(|key| key.of_line(index)), RequestTiming::of(trace.clone()));
            let (status, text) = contained(request_id, line::answer(&state, &batch, line, idempotency, &mut timing))
                .await
                .unwrap_or_else(|panicked| line::failed(name.as_ref(), panicked.into(), request_id));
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
            Ok(text)
        })
    }

    /// Waits for the oldest line's result and appends it to the output.
    async fn send_next_result(&mut self) -> Result<(), Stopped> {
        let Some(RunningLine { index, mut answer, .. }) = self.running.pop_front() else { return Ok(()) };
        if self.out.len() >= PIECE_BYTES || !answer.is_finished() {
            self.flush().await?;
        }
        let text = loop {
            let result = answer.await.expect("a line is contained and not cancelled");
            let bytes = result.as_ref().map_or_else(|bytes| *bytes, Bytes::len);
            self.concurrent = (self.waiting_max / bytes.max(1)).clamp(1, self.concurrent);
            match result {
                Ok(text) => break text,
                // It waits for no other line any more.
                Err(_) => answer = self.begin(index, Line::parse(&self.batch.lines[index]), usize::MAX),
            }
        };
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
