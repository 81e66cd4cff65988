//! What a request waited for. The log of slow requests shows it.

use std::fmt::Write as _;
use std::time::Duration;

use rondo_coordinator::register::RegisterEvent;
use rondo_coordinator::{Event, Failure};
use rondo_ring::{NodeId, Topology};
use smallvec::SmallVec;

use crate::request::drive::Driver;

/// The maximum number of steps that are kept. A request that has more is stuck, and the first ones say why.
const STEPS_MAX: usize = 32;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Asked(NodeId),
    Answered(NodeId),
    /// The other node did not answer, or the connection broke.
    Failed(NodeId),
    /// The write has entered the queue of this node's own disk.
    Queued,
    /// This node's own disk answered.
    Disk,
    /// This node has decided on a request as its leader.
    Decided,
    /// The election of a leader has ended.
    Election,
    /// The request has tried something else, because the answers were late.
    Retried,
}

/// The steps of one request, with their times since it began.
#[derive(Debug, Default)]
pub(crate) struct Steps(SmallVec<(Duration, Step), 6>);

impl Steps {
    /// Notes that another node is asked.
    pub(crate) fn ask(&mut self, after: Duration, node: NodeId) {
        self.push(after, Step::Asked(node));
    }

    /// Notes what has happened.
    pub(crate) fn note(&mut self, after: Duration, event: &Event) {
        match event {
            Event::Reply { from, result: Ok(_) } => self.push(after, Step::Answered(*from)),
            Event::Reply { from, result: Err(_) } => self.push(after, Step::Failed(*from)),
            Event::Updated(Ok(_)) => self.push(after, Step::Queued),
            Event::Wake => self.push(after, Step::Retried),
            Event::MayHedge(_) | Event::Moved(_) | Event::CaughtUp(_) | Event::Permission(_) => {}
            _ => self.push(after, Step::Disk),
        }
    }

    /// Notes what has happened to a request on a linearizable bucket.
    pub(crate) fn note_of_register(&mut self, after: Duration, event: &RegisterEvent) {
        let step = match event {
            RegisterEvent::Reply { from, result: Ok(_) } => Step::Answered(*from),
            RegisterEvent::Reply { from, result: Err(_) } => Step::Failed(*from),
            RegisterEvent::ReadHere(_) | RegisterEvent::Durable(_) => Step::Disk,
            RegisterEvent::Proposed(_) => Step::Decided,
            RegisterEvent::Elected(_) => Step::Election,
            RegisterEvent::Wake => Step::Retried,
        };
        self.push(after, step);
    }

    fn push(&mut self, after: Duration, step: Step) {
        if self.0.len() < STEPS_MAX {
            self.0.push((after, step));
        }
    }

    /// The steps in words.
    fn describe(&self, topology: &Topology) -> Box<str> {
        let name = |node: NodeId| topology.member(node).map_or_else(|| node.to_string(), |member| member.name.clone());
        let mut text = String::new();
        for (at, (after, step)) in self.0.iter().enumerate() {
            let is_repeated = self.0[..at].iter().any(|(_, earlier)| earlier == step);
            let step = match step {
                Step::Asked(node) if is_repeated => format!("asked {} again", name(*node)),
                Step::Asked(node) => format!("asked {}", name(*node)),
                Step::Answered(node) => format!("{} responded", name(*node)),
                Step::Failed(node) => format!("{} did not respond", name(*node)),
                Step::Queued => "queued for local disk".into(),
                Step::Disk => "local disk".into(),
                Step::Decided => "decided".into(),
                Step::Election => "election".into(),
                Step::Retried => "stopped waiting".into(),
            };
            let separator = if text.is_empty() { "" } else { ", " };
            let written = write!(text, "{separator}{step} {:.1} ms", after.as_secs_f64() * 1e3);
            written.expect("writing to a text cannot fail");
        }
        text.into()
    }
}

impl Driver {
    /// What a request waited for, if it was slow.
    pub(crate) fn slow_steps(&self, steps: &Steps, took: Duration) -> Option<Box<str>> {
        let is_slow = self.slow.is_some_and(|limit| took >= limit);
        let view = is_slow.then(|| (self.newest_view)()).flatten()?;
        Some(steps.describe(view.topology()))
    }
}

/// The end of a request.
#[derive(Debug)]
pub struct Answered<T> {
    /// The answer, or why there is none.
    pub result: Result<T, Failure>,
    /// What it waited for, if it was slow.
    pub steps: Option<Box<str>>,
}

impl<T> From<Failure> for Answered<T> {
    fn from(failure: Failure) -> Self {
        Self { result: Err(failure), steps: None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rondo_coordinator::ReplicaError;
    use rondo_ring::topology::Role;
    use rondo_ring::{PartitionCount, ReplicationFactor, TopologyMember};

    #[test]
    fn the_steps_name_who_was_late() {
        let member = |id: u128| TopologyMember {
            id: NodeId(id),
            name: format!("n{id}"),
            zone: "a".into(),
            weight: 1,
            role: Role::Normal,
        };
        let (partitions, n) = (PartitionCount::new(8).unwrap(), ReplicationFactor::new(1).unwrap());
        let topology = Topology::bootstrap((1..=3).map(member).collect(), partitions, n).unwrap();
        let (ms, mut steps) = (Duration::from_millis, Steps::default());
        steps.ask(ms(1), NodeId(2));
        steps.note(ms(3), &Event::Durable(Ok(())));
        steps.note(ms(400), &Event::Wake);
        steps.note(ms(900), &Event::Reply { from: NodeId(2), result: Err(ReplicaError::TimedOut) });
        steps.ask(ms(901), NodeId(2));
        let text = "asked n2 1.0 ms, local disk 3.0 ms, stopped waiting 400.0 ms, n2 did not respond 900.0 ms, \
                    asked n2 again 901.0 ms";
        assert_eq!(&*steps.describe(&topology), text);
        (0..1_000).for_each(|_| steps.note(ms(1), &Event::Wake));
        assert_eq!(steps.0.len(), STEPS_MAX);
    }
}
