//! What can happen next. The rules M1 to M6 are in `search.rs`.

use std::collections::BTreeMap;

use crate::configuration::Configuration;
use crate::outlook::Outlook;
use crate::slots::Slots;
use crate::step::{Effect, Guard, Moment, State, Step};

/// The open steps at a moment.
pub(crate) struct Now<'a> {
    pub(crate) steps: &'a [Step],
    pub(crate) outlook: &'a Outlook,
    pub(crate) moment: Moment,
    /// The steps that have an end, by slot.
    pub(crate) open: &'a [Option<usize>],
    /// How many steps without an end there are, by the first step of each kind.
    pub(crate) endless: &'a BTreeMap<u32, u32>,
}

/// A step with an end that is open and has not happened.
#[derive(Clone, Copy)]
struct Waiting<'a> {
    slot: usize,
    index: usize,
    step: &'a Step,
    /// Whether it rides along (M3).
    is_finished: bool,
}

/// Lets one step with an effect happen, in each way that could lead to the end of the step in the slot `ending`.
pub(crate) fn successors(now: &Now<'_>, from: &Configuration, ending: usize) -> Vec<Configuration> {
    let moves = Moves::new(now, from, ending);
    let endless = moves.endless().filter(|(_, step)| moves.is_awaited(step)).filter_map(|(kind, step)| {
        let mut next = moves.after(step, None)?;
        next.spent.add(kind);
        Some(next)
    });
    let waiting = moves.waiting.iter().filter(|one| moves.is_worth_trying(one)).filter_map(|one| {
        let mut next = moves.after(one.step, one.is_finished.then_some(one.index))?;
        next.done.insert(one.slot);
        Some(next)
    });
    endless.chain(waiting).filter(|next| !moves.is_dead_end(next, from.state)).chain(moves.without()).collect()
}

struct Moves<'a> {
    now: &'a Now<'a>,
    from: &'a Configuration,
    /// The step that ends now.
    ending: usize,
    waiting: Vec<Waiting<'a>>,
    /// What has happened after all finished writes have as well.
    with_riders: Slots,
}

impl<'a> Moves<'a> {
    fn new(now: &'a Now<'a>, from: &'a Configuration, ending: usize) -> Self {
        let open = now.open.iter().enumerate().filter_map(|(slot, index)| Some((slot, (*index)?)));
        let waiting = open.filter(|(slot, _)| !from.done.contains(*slot)).map(|(slot, index)| {
            let is_finished = now.outlook.is_finished(index, now.moment);
            Waiting { slot, index, step: &now.steps[index], is_finished }
        });
        let (waiting, ending) = (waiting.collect(), now.open[ending].expect("the step that ends is open"));
        let mut moves = Self { now, from, ending, waiting, with_riders: Slots::default() };
        moves.with_riders = moves.riding(None);
        moves
    }

    /// Returns what has happened after the finished writes have as well, with their followers and witnesses: M3. The
    /// leader is left out: it is the step that the others ride on.
    fn riding(&self, leader: Option<usize>) -> Slots {
        let mut done = self.from.done.clone();
        let riders = self.waiting.iter().filter(|one| one.is_finished && Some(one.index) != leader);
        for rider in riders.flat_map(|one| self.now.outlook.chain(one.index)) {
            self.waiting.iter().filter(|one| one.index == rider).for_each(|one| done.insert(one.slot));
            if let Some(state) = self.now.steps[rider].target() {
                self.witness(&mut done, state);
            }
        }
        done
    }

    /// Lets the steps happen that the state makes possible, and that do not change it: M1.
    fn witness(&self, done: &mut Slots, state: State) {
        let is_witness = |one: &&Waiting<'_>| one.step.effect == Effect::Keep && one.step.guard.accepts(state);
        self.waiting.iter().filter(is_witness).for_each(|one| done.insert(one.slot));
    }

    /// Returns the configuration after a step, without a note that it has happened.
    fn after(&self, step: &Step, leader: Option<usize>) -> Option<Configuration> {
        let state = step.apply(self.from.state).filter(|_| !self.is_preceded(step))?;
        let mut done = match (step.guard, leader) {
            (Guard::Anything, None) => self.with_riders.clone(),
            (Guard::Anything, leader) => self.riding(leader),
            _ => self.from.done.clone(),
        };
        self.witness(&mut done, state);
        Some(Configuration { state, done, spent: self.from.spent.clone() })
    }

    /// Returns true if another step should happen instead: M2.
    fn is_preceded(&self, step: &Step) -> bool {
        let state = self.from.state;
        self.waiting.iter().any(|other| {
            let is_alike = (other.step.guard, other.step.effect) == (step.guard, step.effect);
            let leads_there = || other.step.guard == Guard::Is(state) && other.step.apply(state) == step.apply(state);
            let is_earlier = !other.is_finished && other.step.end < step.end;
            is_earlier && (other.step.is_certain || !step.is_certain) && (is_alike || leads_there())
        })
    }

    /// Returns true if the rules M3 and M4 allow the step to happen by itself.
    fn is_worth_trying(&self, one: &Waiting<'_>) -> bool {
        match one.step.effect {
            Effect::Keep => false,
            _ if !one.step.is_certain => {
                let is_last_chance = one.index == self.ending;
                (is_last_chance && self.now.outlook.is_seen_later(one.index, self.now.moment))
                    || self.is_awaited(one.step)
            }
            _ if one.is_finished => self.now.outlook.chain(one.index).any(|step| self.is_part_of_end(step)),
            _ => true,
        }
    }

    /// Returns true if the step ends now, or if its state is what the ending step waits for.
    fn is_part_of_end(&self, step: usize) -> bool {
        let ending = &self.now.steps[self.ending];
        let is_witness = |state| ending.effect == Effect::Keep && ending.guard.accepts(state);
        step == self.ending || self.now.steps[step].target().is_some_and(is_witness)
    }

    /// Returns true if an open step with a condition accepts the state after this one.
    fn is_awaited(&self, step: &Step) -> bool {
        let Some(state) = step.apply(self.from.state) else { return false };
        let mut open = self.waiting.iter().map(|one| one.step).chain(self.endless().map(|(_, step)| step));
        open.any(|other| other.guard != Guard::Anything && other.guard.accepts(state))
    }

    /// The steps without an end that can still happen, one of each kind.
    fn endless(&self) -> impl Iterator<Item = (u32, &'a Step)> {
        let left = self.now.endless.iter().filter(|(kind, begun)| self.from.spent.of(**kind) < **begun);
        left.map(|(kind, _)| (*kind, &self.now.steps[*kind as usize]))
    }

    /// If the ending step need not happen, returns the configuration without it. There it counts as done.
    fn without(&self) -> Option<Configuration> {
        let ending = self.waiting.iter().find(|one| one.index == self.ending && !one.step.is_certain)?;
        let mut next = self.from.clone();
        next.done.insert(ending.slot);
        let is_lost = ending.step.target().is_some_and(|state| self.is_dead_end(&next, state));
        (!is_lost).then_some(next)
    }

    /// Returns true if a certain step requires a state that cannot come back: M6. `left` is that state. On a counter
    /// that only rises, it can be any lower number.
    fn is_dead_end(&self, next: &Configuration, left: State) -> bool {
        let (outlook, moment) = (self.now.outlook, self.now.moment);
        let waiting = || self.waiting.iter().filter(|one| !next.done.contains(one.slot)).map(|one| one.step);
        if outlook.is_rising(moment) {
            let Some(number) = next.state.number() else { return false };
            let required = waiting().filter(|step| step.is_certain).filter_map(|step| step.guard.number());
            return required.chain(outlook.lowest_required_later(moment)).any(|required| required < number);
        }
        let leads_back = |step: &Step| match step.effect {
            Effect::Keep => false,
            Effect::Set(state) => state == left,
            Effect::Add(_) => left.number().is_some(),
        };
        let is_required = outlook.is_required_later(left, moment)
            || waiting().any(|step| step.is_certain && step.guard == Guard::Is(left));
        let can_come_back = || {
            let mut open = waiting().chain(self.endless().map(|(_, step)| step));
            outlook.is_produced_later(left, moment) || open.any(leads_back)
        };
        next.state != left && is_required && !can_come_back()
    }
}
