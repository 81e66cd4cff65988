//! Sends requests at fixed times, whatever became of earlier ones.
//!
//! Latency counts from when a request was due. A client that waited for each response would send almost nothing during a
//! stall, and so hide it (coordinated omission).

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::time::{sleep_until, timeout_at};

use super::workload::Kind;
use crate::Result;

/// A source of requests.
pub(super) trait Client: Send + Sync + 'static {
    const NAME: &str;
    /// The requests of one tick.
    const KINDS: &[Kind] = &Kind::ALL;
    /// The node for a request. `None` if a library chooses it.
    type Node: Copy + Send + Into<Option<usize>>;

    /// Consecutive turns go to different nodes.
    fn choose(&self, turn: u32) -> Self::Node;

    fn send(&self, node: Self::Node, kind: Kind, tick: u32) -> impl Future<Output = Result<()>> + Send;
}

/// The outcome of one request.
pub(super) struct Sample {
    pub(super) kind: Kind,
    pub(super) node: Option<usize>,
    /// Seconds since the start of the fault, negative before it.
    pub(super) due_s: f64,
    /// The part of the latency that passed before the generator sent the request.
    pub(super) lag_ms: f64,
    pub(super) latency_ms: f64,
    pub(super) error: Option<String>,
}

/// The requests of one client, in the order in which they were due.
pub(super) struct Series {
    pub(super) client: &'static str,
    pub(super) samples: Vec<Sample>,
}

#[derive(Clone, Copy)]
pub(super) struct Schedule {
    /// How long the fault lasts.
    pub(super) fault: Duration,
    /// Ticks per second. In each tick, a client sends one request of each kind.
    pub(super) rate: u32,
}

impl Schedule {
    /// The time with requests before the fault.
    pub(super) const LEAD: Duration = Duration::from_millis(500);
    /// The time with requests after the fault, because the return of a node can hurt too.
    const RECOVERY: Duration = Duration::from_millis(2_500);
    /// A request that takes this long has failed.
    pub(super) const TIMEOUT: Duration = Duration::from_secs(10);

    pub(super) fn length(self) -> Duration {
        Self::LEAD + self.fault + Self::RECOVERY
    }

    pub(super) fn ticks(self) -> u32 {
        (self.length() * self.rate).as_secs() as u32
    }

    pub(super) async fn run<C: Client>(self, start: Instant, client: Arc<C>) -> Result<Series> {
        let interval = Duration::from_secs(1) / (self.rate * C::KINDS.len() as u32);
        let mut requests = Vec::new();
        for tick in 0..self.ticks() {
            for (turn, &kind) in (tick..).zip(C::KINDS) {
                let due = start + interval * requests.len() as u32;
                sleep_until(due.into()).await;
                requests.push(tokio::spawn(Slot { start, due, kind, tick, turn }.time(client.clone())));
            }
        }
        let mut samples = Vec::new();
        for request in requests {
            samples.push(request.await?);
        }
        Ok(Series { client: C::NAME, samples })
    }
}

/// The place of one request in the schedule.
struct Slot {
    start: Instant,
    due: Instant,
    kind: Kind,
    tick: u32,
    turn: u32,
}

impl Slot {
    async fn time(self, client: Arc<impl Client>) -> Sample {
        let elapsed_ms = || self.due.elapsed().as_secs_f64() * 1e3;
        let lag_ms = elapsed_ms();
        let node = client.choose(self.turn);
        let deadline = self.due + Schedule::TIMEOUT;
        let error = match timeout_at(deadline.into(), client.send(node, self.kind, self.tick)).await {
            Ok(result) => result.err().map(|error| error.to_string()),
            Err(_) => Some("no response".into()),
        };
        let due_s = (self.due - self.start).as_secs_f64() - Schedule::LEAD.as_secs_f64();
        Sample { kind: self.kind, node: node.into(), due_s, lag_ms, latency_ms: elapsed_ms(), error }
    }
}
