//! Visits every state that the clients and the replicas of a scenario can reach, the nearest first.

use std::collections::HashSet;

use rondo_storage_versions::document::DocumentError;
use rondo_storage_versions::row::Refusal;

use super::model::{History, Model, Told};
use super::replicas::{Moment, REPLICAS, Replicas, RowId, Sent, TokenId};
use super::scenario::{CROWD_SECONDS, Expects, Op, Scenario};

const CLIENTS_MAX: usize = 3;
/// A scenario that grows beyond this takes too long for every run of the tests.
const STATES_MAX: usize = 200_000;

/// A row, and the requests that have reached it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Replica {
    row: RowId,
    history: History,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Client {
    /// The number of steps that it has taken.
    steps: u8,
    token: TokenId,
    told: Told,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct State {
    replicas: [Replica; REPLICAS],
    clients: [Client; CLIENTS_MAX],
    moment: Moment,
    /// The number of replicas that have coordinated a write. The others are alike, so only the first of them is tried.
    coordinators: u8,
}

#[derive(Clone, Copy, Debug)]
enum Move {
    /// A client takes the step at this place of the scenario.
    Step {
        client: usize,
        place: usize,
        replica: usize,
    },
    Merge {
        from: usize,
        to: usize,
    },
    /// A hint with the first state arrives.
    OldHint {
        to: usize,
    },
    /// The replica drops expired values, and reaps its row if it may.
    Tidy {
        replica: usize,
    },
}

/// Returns the number of states, or the shortest way to a violation.
pub(super) fn every_order(scenario: &Scenario) -> Result<usize, String> {
    let (replicas, model, evaluated) = (Replicas::new(scenario), Model(scenario), HashSet::new());
    let mut search = Search { scenario, replicas, model, evaluated, first: Replica::default(), accepted: 0 };
    let first = search.first_state()?;
    // Each state has the one before it, and the move between them.
    let (mut states, mut known) = (vec![(first, None)], HashSet::from([first]));
    let mut visited = 0;
    while let Some(&(state, _)) = states.get(visited) {
        search.evaluate(&state).map_err(|violation| search.explain(&states, visited, None, &violation))?;
        for next in search.moves(&state) {
            let after = search.make(state, next).map_err(|it| search.explain(&states, visited, Some(next), &it))?;
            if after != state && known.insert(after) {
                states.push((after, Some((visited, next))));
            }
        }
        visited += 1;
        assert!(states.len() <= STATES_MAX, "the scenario has too many states");
    }
    let is_request = |op| !matches!(op, Op::Read | Op::Wait(_) | Op::Agree | Op::Restart);
    for (place, step) in scenario.steps.iter().enumerate().filter(|(_, step)| is_request(step.op)) {
        assert!(search.accepted & 1 << scenario.first_attempt(place) != 0, "no order accepts {step:?}");
    }
    Ok(states.len())
}

struct Search<'a> {
    scenario: &'a Scenario,
    replicas: Replicas<'a>,
    model: Model<'a>,
    /// What all replicas had at the beginning.
    first: Replica,
    evaluated: HashSet<(Replica, u64)>,
    /// The requests that some order has accepted.
    accepted: u16,
}

impl Search<'_> {
    fn first_state(&mut self) -> Result<State, String> {
        let (mut state, mut client) = (State::default(), Client::default());
        for place in 0..self.scenario.first_steps {
            self.send(&mut state, &mut client, place, 0)?;
        }
        self.first = state.replicas[0];
        self.read(&state, &mut client, 0);
        Ok(State { replicas: [self.first; REPLICAS], clients: [client; CLIENTS_MAX], ..state })
    }

    fn moves(&self, state: &State) -> Vec<Move> {
        let mut moves = Vec::new();
        for (client, places) in self.scenario.clients.iter().enumerate() {
            let Some(place) = places.clone().nth(state.clients[client].steps.into()) else { continue };
            let replicas = match self.scenario.steps[place].op {
                Op::Wait(_) | Op::Agree | Op::Restart => 1,
                Op::Read => REPLICAS,
                _ => REPLICAS.min(usize::from(state.coordinators) + 1),
            };
            moves.extend((0..replicas).map(|replica| Move::Step { client, place, replica }));
        }
        for to in 0..REPLICAS {
            let others = (0..REPLICAS).filter(|from| state.replicas[*from] != state.replicas[to]);
            moves.extend(others.map(|from| Move::Merge { from, to }));
            moves.extend([Move::OldHint { to }, Move::Tidy { replica: to }]);
        }
        moves
    }

    fn make(&mut self, mut state: State, next: Move) -> Result<State, String> {
        let (replicas, moment) = (&mut state.replicas, state.moment);
        match next {
            Move::Merge { from, to } => replicas[to] = self.merged(replicas[to], replicas[from], moment),
            Move::OldHint { to } => replicas[to] = self.merged(replicas[to], self.first, moment),
            Move::Tidy { replica } => replicas[replica].row = self.replicas.tidy(replicas[replica].row, moment),
            Move::Step { client: number, place, replica } => {
                let mut client = state.clients[number];
                self.take_step(&mut state, &mut client, place, replica)?;
                client.steps += 1;
                // What a client knows at its end makes no difference.
                let has_ended = place + 1 == self.scenario.clients[number].end;
                state.clients[number] =
                    if has_ended { Client { steps: client.steps, ..Client::default() } } else { client };
            }
        }
        Ok(state)
    }

    fn take_step(
        &mut self,
        state: &mut State,
        client: &mut Client,
        place: usize,
        replica: usize,
    ) -> Result<(), String> {
        match self.scenario.steps[place].op {
            Op::Read => self.read(state, client, replica),
            Op::Wait(seconds) => state.moment.second += seconds,
            Op::Restart => state.moment.restarts += 1,
            Op::Agree => {
                assert_eq!(state.moment.agreement, None, "a scenario has one agreement");
                state.replicas = self.healed(state, [0, 1, 2]);
                state.moment.agreement = Some((state.replicas[0].row, state.moment.second, state.moment.restarts));
            }
            Op::Save(..) if !self.replicas.has_document(client.token) => {}
            _ => self.send(state, client, place, replica)?,
        }
        Ok(())
    }

    fn read(&mut self, state: &State, client: &mut Client, replica: usize) {
        let Replica { row, history } = state.replicas[replica];
        client.token = self.replicas.read(row, client.token, state.moment);
        client.told = self.model.read(history, state.moment.second, client.told);
    }

    /// Like a coordinator, it reads the other replicas before it judges a condition, or if the rules ask for that.
    fn send(&mut self, state: &mut State, client: &mut Client, place: usize, replica: usize) -> Result<(), String> {
        let (step, moment) = (self.scenario.steps[place], state.moment);
        let Replica { row, mut history } =
            if step.is_at_fallback { Replica::default() } else { state.replicas[replica] };
        let sent = Sent { place, replica, row, learnt: None, token: client.token, moment };
        let alone = (step.expects == Expects::Anything).then(|| self.replicas.write(sent));
        let outcome = match alone {
            None | Some(Err(Refusal::Behind(_))) => {
                let all = self.healed(state, [0, 1, 2])[0];
                history = history.joined(all.history);
                self.replicas.write(Sent { learnt: Some(all.row), ..sent })
            }
            Some(outcome) => outcome,
        };
        let holds = self.model.condition_holds(history, place, client.told, moment.second);
        match outcome {
            Ok(_) if !holds => Err("the request was accepted although its condition does not hold".into()),
            Ok((row, token)) => {
                let (history, told) = self.model.write(history, place, client.told);
                let written = Replica { row, history };
                state.replicas[replica] =
                    if step.is_at_fallback { self.merged(state.replicas[replica], written, moment) } else { written };
                if step.is_crowd {
                    state.moment.second += CROWD_SECONDS;
                }
                state.coordinators = state.coordinators.max(replica as u8 + 1);
                self.accepted |= 1 << self.scenario.first_attempt(place);
                if step.is_answered {
                    (client.token, client.told) = (token, told);
                }
                Ok(())
            }
            Err(Refusal::ConditionFailed { .. }) if !holds => Ok(()),
            // V12: a request is recognised for a minute.
            Err(Refusal::OutcomeForgotten) if step.is_repeated && moment.second >= 60 => Ok(()),
            Err(Refusal::TooManySiblings { count, max, .. }) if count > usize::from(max) => Ok(()),
            // The client is told to read again.
            Err(Refusal::Document(DocumentError::ContextTooOld)) if !step.is_blind => Ok(()),
            Err(Refusal::Document(DocumentError::Missing)) if step.op == Op::Renew => Ok(()),
            Err(refusal) => Err(format!("the request was refused: {refusal:?}")),
        }
    }

    fn merged(&mut self, held: Replica, incoming: Replica, moment: Moment) -> Replica {
        Replica {
            row: self.replicas.merge(held.row, incoming.row, moment),
            history: held.history.joined(incoming.history),
        }
    }

    /// The replicas after anti-entropy: the first replica gets the rows of the two others in this order, and they get the result.
    fn healed(&mut self, state: &State, [first, second, third]: [usize; REPLICAS]) -> [Replica; REPLICAS] {
        let mut replicas = state.replicas;
        let round = [(second, first), (third, first), (first, second), (first, third)];
        // A replica that has reaped its row gets the context of the others only once they have dropped the dead versions.
        let rounds = if state.moment.agreement.is_some() { 2 } else { 1 };
        for (from, to) in std::iter::repeat_n(round, rounds).flatten() {
            let (held, theirs) = (replicas[to], replicas[from]);
            let row = self.replicas.repair(held.row, theirs.row, state.moment);
            replicas[to] = Replica { row, history: held.history.joined(theirs.history) };
        }
        replicas
    }

    fn evaluate(&mut self, state: &State) -> Result<(), String> {
        let Moment { second, .. } = state.moment;
        for (replica, held) in state.replicas.into_iter().enumerate() {
            if self.evaluated.insert((held, second)) {
                let shown = self.replicas.shown(held.row, state.moment);
                let verdict = self.model.evaluate(&shown, held.history, second);
                verdict.map_err(|violation| {
                    format!("{violation}; owner {replica} shows {:?} in {}", shown.values, shown.json)
                })?;
            }
        }
        let [one, other] = [[0, 1, 2], [2, 1, 0]]
            .map(|order| self.healed(state, order).map(|held| self.replicas.tidy(held.row, state.moment)));
        if one != [one[0]; REPLICAS] || other != [other[0]; REPLICAS] {
            return Err("the owners do not converge to the same bytes (V5)".into());
        }
        // After an agreement, a merge also forgets instances. That leaves no trace for a reader.
        let is_plain_merge = state.moment.agreement.is_none() && !self.scenario.has_circles;
        if one != other && is_plain_merge {
            return Err("the result depends on the order of the merges (V1)".into());
        }
        Ok(())
    }

    fn explain(
        &self,
        states: &[(State, Option<(usize, Move)>)],
        at: usize,
        last: Option<Move>,
        violation: &str,
    ) -> String {
        let before = std::iter::successors(states[at].1, |(before, _)| states[*before].1).map(|(_, made)| made);
        let mut moves = Vec::from_iter(last.into_iter().chain(before));
        moves.reverse();
        let line = |made: &Move| match *made {
            Move::Step { client, place, replica } => {
                let step = self.scenario.steps[place];
                format!(
                    "client {client}: {:?}{} at owner {replica}",
                    step.op,
                    if step.is_repeated { " again" } else { "" }
                )
            }
            Move::Merge { from, to } => format!("owner {to} merges the row of owner {from}"),
            Move::OldHint { to } => format!("owner {to} gets an old hint"),
            Move::Tidy { replica } => format!("owner {replica} drops expired values or reaps its row"),
        };
        format!("{:?}\n{}\n{violation}", self.scenario.bucket, Vec::from_iter(moves.iter().map(line)).join("\n"))
    }
}
