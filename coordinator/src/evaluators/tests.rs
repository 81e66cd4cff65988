//! Random orders of the steps of competing writes, and the limits on what a node remembers.

use rondo_ring::Random;

use super::*;

const KEY: Token = Token(7);
const NODES: usize = 3;

fn id(node: usize) -> NodeId {
    NodeId(node as u128)
}

/// A write that creates the key. It reads its own node and one other, and so does the majority that stores it.
#[derive(Debug)]
struct Create {
    node: usize,
    next: Next,
    ticket: Option<Ticket>,
    asked: NodeList,
    has_seen_key: bool,
}

#[derive(Debug, PartialEq)]
enum Next {
    Read,
    RequestPermission,
    Ask(NodeList),
    Evaluate,
    Replicate,
    Nothing,
}

#[derive(Default)]
struct Replicas {
    evaluators: [Evaluators; NODES],
    has_key: [bool; NODES],
    winners: usize,
}

impl Replicas {
    fn step(&mut self, write: &mut Create, random: &mut Random) {
        let (node, now) = (write.node, Now::ZERO);
        let peer = (node + 1 + random.index(NODES - 1)) % NODES;

        write.next = match std::mem::replace(&mut write.next, Next::Nothing) {
            Next::Read => {
                let named = self.evaluators[peer].on_read(KEY, id(node), now);
                self.evaluators[node].on_named(KEY, &named, now);
                write.has_seen_key |= self.has_key[peer];
                Next::RequestPermission
            }
            Next::RequestPermission => {
                let ticket = *write.ticket.get_or_insert_with(|| self.evaluators[node].take_ticket(KEY));
                let asked = std::mem::take(&mut write.asked);
                let evaluation =
                    Evaluation { this: id(node), token: KEY, also_ask: NodeList::new(), asked, can_hand_over: true };
                match self.evaluators[node].permission_for(ticket, &evaluation, now) {
                    EvaluationPermission::Granted => Next::Evaluate,
                    EvaluationPermission::AskFirst { others, .. } => {
                        Next::Ask(others.iter().map(|other| other.node).collect())
                    }
                    EvaluationPermission::Stopping => panic!("no node stops"),
                }
            }
            Next::Ask(mut nodes) => {
                let index = random.index(nodes.len());
                let other = nodes[index];
                if self.evaluators[other.0 as usize].permits(other, KEY, (write.ticket.unwrap(), id(node)), now) {
                    write.asked.push(nodes.remove(index));
                }
                if nodes.is_empty() { Next::Read } else { Next::Ask(nodes) }
            }
            Next::Evaluate if write.has_seen_key || self.has_key[node] => self.finish(write),
            Next::Evaluate => {
                self.has_key[node] = true;
                self.winners += 1;
                Next::Replicate
            }
            Next::Replicate => {
                self.has_key[peer] = true;
                self.finish(write)
            }
            Next::Nothing => Next::Nothing,
        };
    }

    fn finish(&mut self, write: &Create) -> Next {
        self.evaluators[write.node].finish(KEY, write.ticket.unwrap());
        Next::Nothing
    }
}

#[test]
fn one_write_wins_and_all_end_whichever_nodes_evaluate_them() {
    for seed in 0..20_000 {
        let mut random = Random::new(seed);
        let mut replicas = Replicas::default();
        for evaluators in &mut replicas.evaluators {
            evaluators.highest_ticket = Ticket(random.below(3));
        }

        let create =
            |node| Create { node, next: Next::Read, ticket: None, asked: NodeList::new(), has_seen_key: false };
        let mut writes = Vec::from_iter((0..2 + seed % 3).map(|_| create(random.index(NODES))));
        for _ in 0..1_000 {
            let index = random.index(writes.len());
            replicas.step(&mut writes[index], &mut random);
            writes.retain(|write| write.next != Next::Nothing);
            if writes.is_empty() {
                break;
            }
        }

        assert!(writes.is_empty(), "seed {seed}: {writes:?}");
        assert_eq!(replicas.winners, 1, "seed {seed}");
        assert!(!replicas.evaluators.iter().any(Evaluators::has_writes), "seed {seed}");
    }
}

#[test]
fn an_evaluator_is_remembered_from_its_last_read_on() {
    let mut evaluators = Evaluators::default();
    let second = Duration::from_secs(1);
    evaluators.on_read(KEY, id(1), 4 * second);

    // An older read that another replica reports changes nothing.
    evaluators.on_named(KEY, &[Evaluator { node: id(1), idle: 3 * second }], 6 * second);

    assert_eq!(evaluators.on_read(KEY, id(2), 8 * second), [Evaluator { node: id(1), idle: 4 * second }]);
    assert!(evaluators.on_read(Token(8), id(2), 8 * second).is_empty());
    assert!(evaluators.on_read(KEY, id(2), 4 * second + REMEMBERED_FOR).is_empty());
}

#[test]
fn the_memory_is_bounded_at_any_rate() {
    let mut evaluators = Evaluators::default();
    for token in 0..3 * PERIOD_ENTRIES_MAX as u64 {
        evaluators.on_read(Token(token), id(1), Now::ZERO);
    }

    assert_eq!(evaluators.recent.current.len() + evaluators.recent.previous.len(), 2 * PERIOD_ENTRIES_MAX);
}
