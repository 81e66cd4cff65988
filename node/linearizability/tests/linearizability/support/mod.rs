//! Histories for the tests: of a real register with random delays, and judged by trying every order.

#![allow(dead_code, reason = "not every test uses everything")]

use rondo_linearizability::{Action, CasAnswer, Condition, Operation, Time};

/// Random numbers that depend only on a seed (SplitMix64).
pub(crate) struct Dice(u64);

impl Dice {
    pub(crate) fn new(seed: u64) -> Self {
        Self(seed.wrapping_mul(0xd134_2543_de82_ef95))
    }

    /// Returns a number below `end`.
    pub(crate) fn below(&mut self, end: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ (mixed >> 31)) % end
    }

    pub(crate) fn chance(&mut self, per_mille: u64) -> bool {
        self.below(1_000) < per_mille
    }
}

/// Weights of reads, writes, deletes, compare-and-set and additions.
pub(crate) type Mix = [u64; 5];

/// Different ways to use a key.
pub(crate) const MIXES: [Mix; 6] =
    [[1, 1, 0, 0, 0], [3, 2, 1, 0, 0], [2, 0, 0, 3, 0], [3, 2, 1, 3, 0], [1, 0, 0, 0, 4], [3, 2, 1, 1, 3]];

/// How clients use a key.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Load {
    pub(crate) clients: usize,
    pub(crate) operations: usize,
    /// Number of different values. `None`: each write has its own.
    pub(crate) values: Option<u64>,
    pub(crate) mix: Mix,
    /// Share of the operations whose answer is lost, in a thousand.
    pub(crate) lost: u64,
}

/// Returns the state after an operation, or `None` if its answer is wrong in this state.
pub(crate) fn apply(operation: &Operation, state: &Option<String>) -> Option<Option<String>> {
    let is_answered = operation.end.is_some();
    let holds = |condition: &Condition| match condition {
        Condition::Is(value) => value == state,
        Condition::Exists => state.is_some(),
    };
    match &operation.action {
        Action::Read(value) => (!is_answered || value == state).then(|| state.clone()),
        Action::Write(value) => Some(value.clone()),
        Action::Cas { condition, value, answer } => {
            let is_right = !is_answered || holds(condition) == (*answer == CasAnswer::Done);
            is_right.then(|| if holds(condition) { value.clone() } else { state.clone() })
        }
        Action::Add { amount, sum } => {
            let before: i64 = state.as_deref().unwrap_or("0").parse().ok()?;
            let after = before + amount;
            (!is_answered || after == *sum).then(|| Some(after.to_string()))
        }
    }
}

/// Tries every order of the operations. Those without an answer may be missing.
pub(crate) fn has_order(history: &[Operation]) -> bool {
    fn continues(left: &[&Operation], state: &Option<String>) -> bool {
        let may_be_next = |one: &Operation| !left.iter().any(|other| other.end.is_some_and(|end| end < one.begin));
        let goes_on = |index: usize| {
            let rest = [&left[..index], &left[index + 1..]].concat();
            may_be_next(left[index]) && apply(left[index], state).is_some_and(|next| continues(&rest, &next))
        };
        left.iter().all(|operation| operation.end.is_none()) || (0..left.len()).any(goes_on)
    }
    continues(&history.iter().collect::<Vec<_>>(), &None)
}

/// An operation that has not happened yet.
struct Planned {
    client: usize,
    begin: Time,
    /// `None`: it never happens.
    happens: Option<Time>,
    end: Option<Time>,
}

/// Records clients of one atomic register. Each sends one request after the other.
pub(crate) fn record(load: Load, dice: &mut Dice) -> Vec<Operation> {
    let mut free = vec![0; load.clients];
    let mut plan: Vec<Planned> = Vec::new();
    for _ in 0..load.operations {
        let client = dice.below(load.clients as u64) as usize;
        let begin = free[client] + dice.below(20);
        let happens = begin + dice.below(50);
        let end = happens + dice.below(50);
        free[client] = end + 1;
        let is_lost = dice.chance(load.lost);
        let late = if dice.chance(500) { Some(happens + dice.below(500)) } else { None };
        plan.push(Planned {
            client,
            begin,
            happens: if is_lost { late } else { Some(happens) },
            end: (!is_lost).then_some(end),
        });
    }
    plan.sort_by_key(|planned| planned.happens.unwrap_or(Time::MAX));
    let (mut states, mut history) = (vec![None], Vec::new());
    for (number, planned) in plan.into_iter().enumerate() {
        let action = action(load, dice, number, &states);
        let operation =
            Operation { client: planned.client.to_string(), action, begin: planned.begin, end: planned.end };
        if planned.happens.is_some() {
            let done = Operation { end: None, ..operation.clone() };
            states.extend(apply(&done, &states[states.len() - 1]));
        }
        history.push(operation);
    }
    history.sort_by_key(|operation| operation.begin);
    history
}

/// Chooses a request, with the right answer for the last of these states.
fn action(load: Load, dice: &mut Dice, number: usize, states: &[Option<String>]) -> Action {
    let state = &states[states.len() - 1];
    let value = |dice: &mut Dice| match load.values {
        Some(values) => dice.below(values).to_string(),
        None => format!("v{number}"),
    };
    let mut choice = dice.below(load.mix.iter().sum());
    let mut kind = 0;
    while choice >= load.mix[kind] {
        choice -= load.mix[kind];
        kind += 1;
    }
    match kind {
        0 => Action::Read(state.clone()),
        1 => Action::Write(Some(value(dice))),
        2 => Action::Write(None),
        3 => {
            let condition = match dice.below(10) {
                0 => Condition::Exists,
                1 => Condition::Is(None),
                // Another client may have been faster.
                _ => Condition::Is(states[states.len() - 1 - dice.below(4.min(states.len() as u64)) as usize].clone()),
            };
            let holds = match &condition {
                Condition::Is(value) => value == state,
                Condition::Exists => state.is_some(),
            };
            let answer = if holds { CasAnswer::Done } else { CasAnswer::Refused };
            Action::Cas { condition, value: (!dice.chance(100)).then(|| value(dice)), answer }
        }
        _ => {
            let amount = 1 + dice.below(if load.mix[1] == 0 { 1 } else { 3 }) as i64;
            let before = state.as_deref().unwrap_or("0").parse::<i64>();
            // An addition to a text is refused, which says no more than a read.
            before.map_or_else(|_| Action::Read(state.clone()), |before| Action::Add { amount, sum: before + amount })
        }
    }
}

/// Changes the answer of one operation.
pub(crate) fn spoil(history: &mut [Operation], dice: &mut Dice) {
    let index = dice.below(history.len() as u64) as usize;
    match &mut history[index].action {
        Action::Read(value) | Action::Write(value) | Action::Cas { condition: Condition::Is(value), .. } => {
            *value = (!dice.chance(200)).then(|| dice.below(4).to_string());
        }
        Action::Cas { answer, .. } => {
            *answer = if *answer == CasAnswer::Done { CasAnswer::Refused } else { CasAnswer::Done };
        }
        Action::Add { sum, .. } => *sum += 1 - 2 * dice.below(2) as i64,
    }
}
