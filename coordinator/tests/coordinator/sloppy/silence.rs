//! C18 under virtual time, for every way to cut a cluster. Messages across the cut vanish or fail, and all nodes are believed to be up.

use std::collections::BTreeMap;

use super::*;

const ROUND_TRIP: Now = Now::from_millis(10);
const SECOND: Now = Now::from_secs(1);

/// The nodes on the client's side of the cut.
struct Side<'a> {
    world: &'a World,
    nodes: Vec<NodeId>,
    /// The further time that a replica takes for a reply.
    replica_delay: Now,
    /// The messages across the cut that fail instead of vanishing. Each kind has its own connections, with their own time limits.
    failing: Failing,
}

#[derive(Clone, Copy, Debug, Default)]
struct Failing {
    reads: Option<ReplicaError>,
    writes: Option<ReplicaError>,
    forwards: Option<ReplicaError>,
}

impl Failing {
    /// In the order in which a cut ends the connections.
    fn stages() -> [Self; 5] {
        let (lost, not_sent) = (Some(ReplicaError::Lost), Some(ReplicaError::NotSent));
        [
            Self::default(),
            Self { reads: lost, writes: None, forwards: None },
            Self { reads: not_sent, writes: lost, forwards: None },
            Self { reads: not_sent, writes: not_sent, forwards: lost },
            Self { reads: not_sent, writes: not_sent, forwards: not_sent },
        ]
    }

    fn of(&self, request: &ReplicaRequest) -> Option<ReplicaError> {
        match request {
            ReplicaRequest::Read { .. } => self.reads,
            ReplicaRequest::Forward(_) => self.forwards,
            _ => self.writes,
        }
    }
}

impl Side<'_> {
    /// Runs a machine until its answer. No hedge is granted.
    fn run(
        &self,
        node: NodeId,
        mut now: Now,
        mut actions: Actions,
        mut on_event: impl FnMut(StepNumber, Event, Now) -> Actions,
    ) -> (Now, Action) {
        let (mut events, mut order, mut wake_at) = (BTreeMap::new(), 0.., Now::MAX);
        loop {
            for action in actions {
                match action {
                    Action::AnswerRead(_) | Action::AnswerWrite(_) => return (now, action),
                    Action::WakeAt(at) => wake_at = at,
                    action => {
                        let step = action.step();
                        let (at, results) = self.carry_out(node, action, now);
                        events.extend(results.into_iter().map(|event| ((at, order.next()), (step, event))));
                    }
                }
            }
            let next = events.first_entry().filter(|next| next.key().0 < wake_at);
            now = next.as_ref().map_or_else(|| std::mem::replace(&mut wake_at, Now::MAX), |next| next.key().0);
            let (step, event) = next.map_or((StepNumber::default(), Event::Wake), |next| next.remove());
            actions = on_event(step, event, now);
        }
    }

    fn reply_time(&self, from: NodeId) -> Now {
        ROUND_TRIP + self.replica_delay * self.world.replicas().contains(&from).into()
    }

    fn carry_out(&self, node: NodeId, action: Action, now: Now) -> (Now, Vec<Event>) {
        match action {
            Action::MayHedge { .. } => (now, vec![Event::MayHedge(false)]),
            Action::Send { to, request, .. } if !self.nodes.contains(&to) => {
                let failed = self.failing.of(&request).map(|error| Event::Reply { from: to, result: Err(error) });
                (now + ROUND_TRIP, Vec::from_iter(failed))
            }
            Action::Send { to, request: ReplicaRequest::Forward(write), .. } => {
                let (at, result) = self.write(to, write.into_request(Now::ZERO, now).unwrap(), now);
                (at + self.reply_time(to), vec![Event::Reply { from: to, result: Ok(ReplicaReply::Forwarded(result)) }])
            }
            Action::Send { to, request, .. } => {
                let at = now + self.reply_time(to);
                (at, vec![Event::Reply { from: to, result: Ok(self.world.serve(to, request)) }])
            }
            Action::CatchUp(_, mut read) => {
                let ran = self.run(node, now, read.begin(|_| Some(Now::from_millis(1)), now), |_, event, now| {
                    read.on_event(event, now)
                });
                let (at, Action::AnswerRead(result)) = ran else { unreachable!() };
                (at, vec![Event::CaughtUp(Box::new(result))])
            }
            local => {
                let events = self.world.carry_out(node, Actions::from_iter([local]), &mut drop);
                (now, events.into_iter().map(|(_, event)| event).collect())
            }
        }
    }

    fn write(&self, node: NodeId, request: WriteRequest, now: Now) -> (Now, Result<WriteAnswer, Failure>) {
        let (mut write, actions) = Write::start(request, &self.world.view(node), &CoordinatorOptions::default(), now);
        let ran = self.run(node, now, actions, |step, event, now| write.on_event(step, event, now));
        let (at, Action::AnswerWrite(result)) = ran else { unreachable!() };
        (at, result)
    }

    fn read(&self, node: NodeId, r: u8) -> (Now, Result<Vec<String>, Failure>) {
        let (r, options) = (ConsistencyLevel::Count(r), CoordinatorOptions::default());
        let request = ReadRequest {
            key: key(),
            n: n().into(),
            r,
            quorum: SLOPPY,
            at_least: None,
            unsettled: None,
            siblings_bytes_max: None,
            deadline: 5 * SECOND,
        };
        let (mut read, actions) = Read::start(request, &self.world.view(node), |_| None, &options, Now::ZERO);
        let ran = self.run(node, Now::ZERO, actions, |_, event, now| read.on_event(event, now));
        let (at, Action::AnswerRead(result)) = ran else { unreachable!() };
        (at, result.map(|answer| texts(&answer.object)))
    }
}

#[test]
fn every_side_with_enough_nodes_writes_and_reads_within_a_second() {
    Failing::stages().into_iter().for_each(write_and_read_on_every_side);
}

fn write_and_read_on_every_side(failing: Failing) {
    for (size, votes) in [(5, 1), (5, 2), (5, 3), (7, 2)] {
        for members in (0..1_u32 << size).filter(|members| members.count_ones() >= votes.into()) {
            let nodes = Vec::from_iter((1..=size).filter(|node| members >> (node - 1) & 1 == 1).map(NodeId));
            let side = Side { world: &World::new(size), nodes, replica_delay: Now::ZERO, failing };
            for (&node, has_key) in side.nodes.iter().flat_map(|node| [(node, false), (node, true)]) {
                let replicas = side.world.replicas();
                let what = format!("{votes} of {:?} at {node:?}, owners {replicas:?}, {failing:?}", side.nodes);
                let write_id = NonZeroU64::new(u64::from(has_key) << 63 | (node.0 as u64) << 32).unwrap();
                let value = write_id.to_string();
                let mut put = WriteRequest {
                    origin: Origin::Client { write_id },
                    ..request(votes, SLOPPY, change(Some(&value)))
                };
                put.change.metadata.write_id = if has_key { write_id.get() } else { 0 };
                let (took, written) = side.write(node, put, Now::ZERO);
                assert!(took < SECOND && written.is_ok(), "{what}: {written:?} after {took:?}");
                let (took, read) = side.read(node, votes);
                let is_found = read.as_ref().is_ok_and(|values| values.contains(&value));
                assert!(took < SECOND && is_found, "{what}: {read:?} after {took:?}");
            }
        }
    }
}

#[test]
fn fallbacks_without_the_key_do_not_fail_a_read_of_slow_replicas() {
    let world = &World::new(5);
    world.put(world.replicas()[0], 3, STRICT, "red").unwrap();
    let side = Side { world, nodes: (1..=5).map(NodeId).collect(), replica_delay: SECOND, failing: Failing::default() };
    for r in 1..=3 {
        assert_eq!(side.read(world.fallbacks()[0], r).1, Ok(vec!["red".into()]));
    }
}

/// The only replica that is up is slow, and the fallback that the client has asked cannot reach W without it.
#[test]
fn a_fallback_does_not_fail_a_write_that_a_slow_replica_carries_out() {
    let mut world = World::new(5);
    let (replicas, fallbacks) = (world.replicas(), world.fallbacks());
    world.lose(&[replicas[1], replicas[2], fallbacks[1]]);
    let nodes = vec![replicas[0], fallbacks[0]];
    let side = Side { world: &world, nodes, replica_delay: SECOND, failing: Failing::default() };
    let (_, written) = side.write(fallbacks[0], request(2, SLOPPY, change(Some("red"))), Now::ZERO);
    assert!(written.is_ok(), "{written:?}");
}
