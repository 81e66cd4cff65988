//! Records what a request waited for, so that the log of slow requests can say why it was slow.
//!
//! The driver, which does the I/O of a request's state machine, notes each message and event as a step. Only if the
//! request turns out to be slow are the steps put into words, such as "asked n2 1.0 ms, local disk 3.0 ms, n2 did not
//! respond 900.0 ms". Each time (`after`) counts from the beginning of the request, and is not the length of the step.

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
    /// A request was sent to another node.
    Asked(NodeId),
    /// The other node responded.
    Answered(NodeId),
    /// The other node did not respond, or the connection broke.
    Failed(NodeId),
    /// The write has entered the queue of this node's own disk.
    Queued,
    /// An operation on this node's own disk has ended.
    Disk,
    /// This node has decided on a request as the leader of a linearizable key.
    Decided,
    /// The election of a leader has ended.
    Election,
    /// A timer of the request has fired (`Wake`), because responses were late. It is shown as "stopped waiting".
    Retried,
}

/// The steps of one request, with their times since it began.
#[derive(Debug, Default)]
pub(crate) struct RequestSteps(SmallVec<(Duration, Step), 6>);

impl RequestSteps {
    /// Notes that a request is sent to another node.
    pub(crate) fn note_request(&mut self, after: Duration, node: NodeId) {
        self.push(after, Step::Asked(node));
    }

    /// Notes an event of a request in an eventual bucket.
    pub(crate) fn note(&mut self, after: Duration, event: &Event) {
        match event {
            Event::Reply { from, result: Ok(_) } => self.push(after, Step::Answered(*from)),
            Event::Reply { from, result: Err(_) } => self.push(after, Step::Failed(*from)),
            // The local store has accepted the write, which is not durable yet.
            Event::Updated(Ok(_)) => self.push(after, Step::Queued),
            Event::Wake => self.push(after, Step::Retried),
            // These events are not shown.
            Event::MayHedge(_) | Event::Moved(_) | Event::CaughtUp(_) | Event::Permission(_) => {}
            // All others come from the local store: a read, write, merge or hint has ended, or was refused or given up.
            _ => self.push(after, Step::Disk),
        }
    }

    /// Notes an event of a request in a linearizable bucket.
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
        let mut text = String::new();
        for (index, (after, step)) in self.0.iter().enumerate() {
            let is_repeated = self.0[..index].iter().any(|(_, earlier)| earlier == step);
            let step = match *step {
                Step::Asked(node) if is_repeated => format!("asked {} again", name_of(node, topology)),
                Step::Asked(node) => format!("asked {}", name_of(node, topology)),
                Step::Answered(node) => format!("{} responded", name_of(node, topology)),
                Step::Failed(node) => format!("{} did not respond", name_of(node, topology)),
                Step::Queued => "queued for local disk".into(),
                Step::Disk => "local disk".into(),
                Step::Decided => "decided".into(),
                Step::Election => "election".into(),
                Step::Retried => "stopped waiting".into(),
            };

            let separator = if text.is_empty() { "" } else { ", " };
            let after_ms = after.as_secs_f64() * 1e3;
            write!(text, "{separator}{step} {:.1} ms", after_ms).expect("writing to a text cannot fail");
        }

        text.into()
    }
}

/// The name of a member, or the ID of a node that is not a member.
fn name_of(node: NodeId, topology: &Topology) -> String {
    match topology.member(node) {
        Some(member) => member.name.clone(),
        None => node.to_string(),
    }
}

impl Driver {
    /// Describes what a request waited for, if it was slow: it took at least `self.slow`, if that limit is set.
    pub(crate) fn slow_steps(&self, steps: &RequestSteps, took: Duration) -> Option<Box<str>> {
        let is_slow = self.slow.is_some_and(|limit| took >= limit);
        if !is_slow {
            return None;
        }

        let view = (self.newest_view)()?;
        Some(steps.describe(view.topology()))
    }
}

/// The result of a request, with the details for the log of slow requests.
#[derive(Debug)]
pub struct Answered<T> {
    /// The response, or why there is none.
    pub result: Result<T, Failure>,
    /// What the request waited for, if it was slow.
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
        let (ms, mut steps) = (Duration::from_millis, RequestSteps::default());
        steps.note_request(ms(1), NodeId(2));
        steps.note(ms(3), &Event::Durable(Ok(())));
        steps.note(ms(400), &Event::Wake);
        steps.note(ms(900), &Event::Reply { from: NodeId(2), result: Err(ReplicaError::TimedOut) });
        steps.note_request(ms(901), NodeId(2));
        let text = "asked n2 1.0 ms, local disk 3.0 ms, stopped waiting 400.0 ms, n2 did not respond 900.0 ms, \
                    asked n2 again 901.0 ms";
        assert_eq!(&*steps.describe(&topology), text);
        (0..1_000).for_each(|_| steps.note(ms(1), &Event::Wake));
        assert_eq!(steps.0.len(), STEPS_MAX);
    }
}
