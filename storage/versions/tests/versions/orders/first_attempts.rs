//! What a write with an `Idempotency-Key` must do before it stores a version (docs/internals/retries.md#receipts).
//!
//! The search takes each attempt apart: its read, its write and the arrival of its row can be any time apart, and a first attempt
//! can come after its retry. A request is acknowledged once two replicas have an attempt that is answered, and its client then
//! goes on. In every state, the merge of all rows must keep the scenario's promise for the acknowledged requests.

use std::collections::{HashSet, VecDeque};

use super::replicas::{Moment, REPLICAS, Replicas, RowId, Sent, TokenId};
use super::scenario::{Bucket, Op, Scenario, Shown, Step, step};

const ATTEMPTS_MAX: usize = 4;

/// What the coordinator does with an attempt that is not marked as a retry. A marked one always reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Rule {
    /// It reads one other replica, whichever that is. This is what nodes do.
    Reads,
    /// It writes on its own copy.
    Trusts,
    /// It makes the new row, and offers it. A replica stores that if it has the row on which it was built, and the coordinator
    /// once one of them has.
    Offers(Care),
}

/// How a coordinator protects a dot that it has offered, and has not stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Care {
    None,
    /// Other writes of the key wait until it stores the row or gives up.
    HoldsKey,
    /// If it gives up, it also goes on as another storage instance.
    HoldsKeyAndEndsInstance,
}

/// A row, and a bit for each attempt that has reached it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Replica {
    row: RowId,
    attempts: u8,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum Progress {
    #[default]
    OnItsWay,
    HasRead {
        replica: usize,
        learnt: RowId,
    },
    /// The offer can still arrive after its coordinator has given up.
    Offered {
        replica: usize,
        base: RowId,
        offer: Replica,
        is_awaited: bool,
    },
    Stored,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct State {
    replicas: [Replica; REPLICAS],
    progress: [Progress; ATTEMPTS_MAX],
    /// How many storage instances of each replica have ended.
    restarts: [u8; REPLICAS],
}

impl State {
    fn with(mut self, place: usize, progress: Progress) -> Self {
        self.progress[place] = progress;
        self
    }

    fn copies_of(&self, place: usize) -> usize {
        self.replicas.iter().filter(|replica| replica.attempts & 1 << place != 0).count()
    }
}

struct Search<'a> {
    scenario: &'a Scenario,
    rule: Rule,
    replicas: Replicas<'a>,
}

/// Returns what a reader gets in the nearest state that breaks the promise.
fn violation(scenario: &Scenario, rule: Rule) -> Option<Shown> {
    let mut search = Search { scenario, rule, replicas: Replicas::new(scenario) };
    let (mut open, mut known) = (VecDeque::from([State::default()]), HashSet::new());
    let (mut evaluated, promise) = (HashSet::new(), scenario.promise.unwrap());
    while let Some(state) = open.pop_front() {
        let healed = state.replicas.into_iter().reduce(|held, other| search.merged(held, other)).unwrap();
        let acknowledged = Vec::from_iter((0..scenario.steps.len()).map(|it| search.is_acknowledged(&state, it)));
        if evaluated.insert((healed.row, acknowledged.clone())) {
            let ops = scenario.steps.iter().zip(acknowledged).filter(|(_, is_done)| *is_done).map(|(step, _)| step.op);
            let shown = search.replicas.shown(healed.row, Moment::default());
            if !promise(&shown, &Vec::from_iter(ops)) {
                return Some(shown);
            }
        }
        open.extend(search.successors(state).into_iter().filter(|next| known.insert(*next)));
    }
    assert!(evaluated.iter().any(|(_, all)| !all.contains(&false)), "no order acknowledges all requests");
    None
}

impl Search<'_> {
    /// Whether the request at this place is acknowledged, by any of its attempts.
    fn is_acknowledged(&self, state: &State, place: usize) -> bool {
        let steps = &self.scenario.steps;
        let mut answered = (0..steps.len()).filter(|&it| steps[it].id == steps[place].id && steps[it].is_answered);
        answered.any(|it| state.progress[it] == Progress::Stored && state.copies_of(it) >= 2)
    }

    /// Whether the client has the answers to all its earlier requests.
    fn is_sent(&self, state: &State, place: usize) -> bool {
        let client = self.scenario.clients.iter().find(|places| places.contains(&place)).unwrap();
        (client.start..self.scenario.first_attempt(place)).all(|earlier| self.is_acknowledged(state, earlier))
    }

    fn successors(&mut self, state: State) -> Vec<State> {
        let mut next = Vec::new();
        for to in 0..REPLICAS {
            next.extend(state.replicas.map(|other| self.receive(state, to, other)));
        }
        for place in 0..self.scenario.steps.len() {
            match state.progress[place] {
                Progress::OnItsWay if self.is_sent(&state, place) => {
                    // The replicas are alike, so the first attempt needs only one of them.
                    let coordinators = if place == 0 { 0..1 } else { 0..REPLICAS };
                    coordinators.for_each(|replica| next.extend(self.begin(state, place, replica)));
                }
                Progress::HasRead { replica, learnt } => next.extend(self.store(state, place, replica, learnt)),
                Progress::Offered { replica, base, offer, is_awaited } => {
                    let agreeing = (0..REPLICAS).filter(|&to| to != replica && state.replicas[to].row == base);
                    next.extend(agreeing.map(|to| self.receive(state, to, offer)));
                    if is_awaited && state.copies_of(place) > 0 {
                        next.push(self.receive(state, replica, offer).with(place, Progress::Stored));
                    }
                    if is_awaited {
                        let mut after =
                            state.with(place, Progress::Offered { replica, base, offer, is_awaited: false });
                        after.restarts[replica] += u8::from(self.rule == Rule::Offers(Care::HoldsKeyAndEndsInstance));
                        next.push(after);
                    }
                }
                Progress::OnItsWay | Progress::Stored => {}
            }
        }
        next
    }

    fn begin(&mut self, state: State, place: usize, replica: usize) -> Vec<State> {
        let base = state.replicas[replica].row;
        match if self.scenario.steps[place].is_repeated { Rule::Reads } else { self.rule } {
            Rule::Reads => {
                let others = (0..REPLICAS).filter(|&other| other != replica).map(|other| state.replicas[other].row);
                others.map(|learnt| state.with(place, Progress::HasRead { replica, learnt })).collect()
            }
            Rule::Trusts => Vec::from_iter(self.store(state, place, replica, base)),
            Rule::Offers(_) => {
                let offered = |offer| state.with(place, Progress::Offered { replica, base, offer, is_awaited: true });
                Vec::from_iter(self.write(&state, place, replica, base).map(offered))
            }
        }
    }

    fn store(&mut self, mut state: State, place: usize, replica: usize, learnt: RowId) -> Option<State> {
        state.replicas[replica] = self.write(&state, place, replica, learnt)?;
        Some(state.with(place, Progress::Stored))
    }

    /// What the attempt makes of its coordinator's row. `None` while it has to wait for an offer.
    fn write(&mut self, state: &State, place: usize, replica: usize, learnt: RowId) -> Option<Replica> {
        let is_open =
            |it: &Progress| matches!(it, Progress::Offered { replica: its, is_awaited: true, .. } if *its == replica);
        if matches!(self.rule, Rule::Offers(care) if care >= Care::HoldsKey) && state.progress.iter().any(is_open) {
            return None;
        }
        let Replica { row, attempts } = state.replicas[replica];
        let moment = Moment { restarts: state.restarts[replica], ..Moment::default() };
        let sent = Sent { place, replica, row, learnt: Some(learnt), token: TokenId::default(), moment };
        Some(Replica { row: self.replicas.write(sent).unwrap().0, attempts: attempts | 1 << place })
    }

    fn receive(&mut self, mut state: State, to: usize, incoming: Replica) -> State {
        state.replicas[to] = self.merged(state.replicas[to], incoming);
        state
    }

    fn merged(&mut self, held: Replica, incoming: Replica) -> Replica {
        let row = self.replicas.merge(held.row, incoming.row, Moment::default());
        Replica { row, attempts: held.attempts | incoming.attempts }
    }
}

/// How a client repeats a request. The libraries mark a retry, and curl sends the same request again.
type Repeat = fn(Step) -> Step;
const REPEATS: [Repeat; 2] = [Step::again, |step| step];

/// A client puts "a" and then "b". Both first attempts wait in a frozen node.
fn overwrites(repeat: Repeat) -> Scenario {
    let [a, b] = [("a", 1), ("b", 2)].map(|(value, key)| step(Op::Put(value)).overwriting().keyed(key));
    Scenario::after(Bucket::DEFAULT, &[])
        .client(&[a.lost(), repeat(a), b.lost(), repeat(b)])
        .promising(|shown, acknowledged| !acknowledged.contains(&Op::Put("b")) || shown.values == ["b"])
}

/// One client adds 1 and repeats that, while another one adds 10.
fn increments(repeat: Repeat) -> Scenario {
    let [one, ten] = [(1, 1), (10, 2)].map(|(amount, key)| step(Op::Add(amount)).blind().keyed(key));
    let counts_once = |shown: &Shown, acknowledged: &[Op]| {
        let sum = shown.json["n"].as_i64().unwrap_or(0);
        let is_right = |(amount, times)| times == 1 || times == 0 && !acknowledged.contains(&Op::Add(amount));
        [(1, sum % 10), (10, sum / 10)].into_iter().all(is_right)
    };
    Scenario::after(Bucket::DOCUMENTS, &[]).client(&[one.lost(), repeat(one)]).client(&[ten]).promising(counts_once)
}

/// V10, V11.
#[test]
fn a_read_of_any_one_other_replica_is_enough() {
    for scenario in REPEATS.into_iter().flat_map(|repeat| [overwrites(repeat), increments(repeat)]) {
        let broken = violation(&scenario, Rule::Reads);
        assert!(broken.is_none(), "{broken:?} after {:?}", scenario.steps);
    }
}

/// The node wakes, and carries out "b" and then "a" on its stale copy.
#[test]
fn a_first_attempt_without_a_read_undoes_a_later_write() {
    assert_eq!(violation(&overwrites(Step::again), Rule::Trusts).unwrap().values, ["a"]);
}

/// A write covers all earlier dots of its storage instance, also one that the instance has only offered.
#[test]
fn an_offer_loses_an_increment_unless_it_holds_the_key_and_can_end_the_instance() {
    let sum = |care| violation(&increments(Step::again), Rule::Offers(care)).map(|shown| shown.json["n"].as_i64());
    // The retry is acknowledged, and erases the offered attempt. That looks like a removal of the counter, which voids the retry too.
    assert_eq!([Care::None, Care::HoldsKey].map(sum), [Some(Some(0)); 2]);
    assert_eq!(sum(Care::HoldsKeyAndEndsInstance), None);
}
