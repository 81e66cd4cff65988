//! C18 under virtual time, for every way to cut a cluster. Messages across the cut vanish, and all nodes are believed to be up.

use std::collections::BTreeMap;

use super::*;

const ROUND_TRIP: Now = Now::from_millis(10);
const SECOND: Now = Now::from_secs(1);

/// The nodes on the client's side of the cut.
struct Side<'a> {
    world: &'a World,
    nodes: Vec<NodeId>,
    /// The further time that an owner takes for a reply.
    owner_delay: Now,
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

    fn carry_out(&self, node: NodeId, action: Action, now: Now) -> (Now, Vec<Event>) {
        match action {
            Action::MayHedge { .. } => (now, vec![Event::MayHedge(false)]),
            Action::Send { to, .. } if !self.nodes.contains(&to) => (now, Vec::new()),
            Action::Send { to, request: ReplicaRequest::Forward(write), .. } => {
                let (at, result) = self.write(to, write.into_request(Now::ZERO, now).unwrap(), now);
                (at + ROUND_TRIP, vec![Event::Reply { from: to, result: Ok(ReplicaReply::Forwarded(result)) }])
            }
            Action::Send { to, request, .. } => {
                let at = now + ROUND_TRIP + self.owner_delay * self.world.owners().contains(&to).into();
                (at, vec![Event::Reply { from: to, result: Ok(self.world.serve(to, request)) }])
            }
            Action::CatchUp(_, mut read) => {
                let ran = self.run(node, now, read.begin(now), |_, event, now| read.on_event(event, now));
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
            n: n(),
            r,
            quorum: SLOPPY,
            at_least: None,
            unsettled: None,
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
    for (size, votes) in [(5, 1), (5, 2), (5, 3), (7, 2)] {
        for members in (0..1_u32 << size).filter(|members| members.count_ones() >= votes.into()) {
            let nodes = Vec::from_iter((1..=size).filter(|node| members >> (node - 1) & 1 == 1).map(NodeId));
            let side = Side { world: &World::new(size), nodes, owner_delay: Now::ZERO };
            for (&node, has_key) in side.nodes.iter().flat_map(|node| [(node, false), (node, true)]) {
                let what = format!("{votes} of {:?} at {node:?}, owners {:?}", side.nodes, side.world.owners());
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
fn fallbacks_without_the_key_do_not_fail_a_read_of_slow_owners() {
    let world = &World::new(5);
    world.put(world.owners()[0], 3, STRICT, "red").unwrap();
    let side = Side { world, nodes: (1..=5).map(NodeId).collect(), owner_delay: SECOND };
    for r in 1..=3 {
        assert_eq!(side.read(world.fallbacks()[0], r).1, Ok(vec!["red".into()]));
    }
}
