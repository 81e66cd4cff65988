//! X3 and X7: keys move within the index between any two steps of a query. The replicas are real stores, and send pages of a few rows.

use rondo_coordinator::QueryProgress;
use rondo_simulation::Simulation;

use super::*;

const KEYS: usize = 12;
const SCORES: u64 = 40;

/// Three replicas with an index of scores, and all scores that each key has had since the query began.
struct Board {
    world: World,
    conflict: Conflict,
    scores: BTreeMap<String, Vec<Vec<u64>>>,
}

impl Board {
    fn new(conflict: Conflict) -> Self {
        let world = World { broken: None, ..replicas(conflict) };
        world.stores.values().for_each(|store| build(store, &fields(&["/y"])));
        Self { world, conflict, scores: BTreeMap::new() }
    }

    /// Replaces all versions of the key. The first of the replicas coordinates the write.
    fn write(&mut self, name: &str, scores: Vec<u64>, replicas: &[u128]) {
        let key = Key::new(BUCKET, name).unwrap();
        let coordinator = &self.world.stores[&NodeId(replicas[0])];
        for store in self.world.stores.values() {
            Store::decode(&store.stored(&key)).into_iter().for_each(|row| copy(coordinator, &key, &row.encode()));
        }

        self.write_concurrently(name, scores, replicas);
    }

    /// Replaces only the versions that the first of the replicas has.
    fn write_concurrently(&mut self, name: &str, scores: Vec<u64>, replicas: &[u128]) {
        let key = Key::new(BUCKET, name).unwrap();
        let coordinator = &self.world.stores[&NodeId(replicas[0])];
        let seen = Store::decode(&coordinator.stored(&key)).map(|object| object.context);
        let change = change(self.conflict, Some(&json!({ "y": scores })), seen);
        let done = || Some(Box::new(Result::unwrap) as _);
        let written = coordinator.update(&key, &change, &[], Epoch::ANY, IoMode::Blocking, done).unwrap();
        for replica in &replicas[1..] {
            copy(&self.world.stores[&NodeId(*replica)], &key, &written.object);
        }
        self.scores.entry(name.into()).or_default().push(scores);
    }

    /// Gives a key one to three new scores, at two of its replicas.
    fn move_key(&mut self, number: usize, dice: &mut Random) {
        let scores = Vec::from_iter((0..=dice.index(3)).map(|_| dice.below(SCORES)));
        let mut replicas = [1, 2, 3];
        dice.shuffle(&mut replicas);
        self.write(&format!("k{number:02}"), scores, &replicas[..2]);
    }

    /// Runs one answer. `before_page` is called before each page is read, and says whether the replica sends it.
    fn answer(
        &mut self,
        request: ListRequest,
        dice: &mut Random,
        before_page: &mut impl FnMut(&mut Self, NodeId, &mut Random) -> bool,
    ) -> Result<ListAnswer, Failure> {
        let view = view(3, 1, None);
        let (mut list, mut actions) = List::start(request, &view, &CoordinatorOptions::default(), Now::ZERO);
        let mut pending = VecDeque::new();
        loop {
            if let Some(answer) = carry_out(actions, &mut pending, &mut Now::default()) {
                return answer;
            }

            let (from, stream, query) = pending.remove(dice.index(pending.len())).unwrap();
            let is_sent = before_page(self, from, dice);
            let page = self.world.page(from, &query, 1 + dice.index(4)).filter(|_| is_sent);
            actions = list.on_event(ListEvent::Page { stream, page }, Now::ZERO);
        }
    }

    /// Checks that no key was passed over for one that was behind it all the time. `from`: the lowest score in the range.
    fn check(&self, found: &[String], is_complete: bool, order: Order, from: u64) -> Result<(), String> {
        let places = |key: &String| -> Vec<Option<(u64, String)>> {
            let first =
                |all: &Vec<u64>| all.iter().copied().filter(|it| *it >= from).min_by(|a, b| order.compare(a, b));
            self.scores[key].iter().map(|scores| Some((first(scores)?, key.clone()))).collect()
        };

        for key in self.scores.keys() {
            let own = places(key);
            let times = found.iter().filter(|it| *it == key).count();
            if times > usize::from(own.iter().any(Option::is_some)) {
                return Err(format!("{key} comes {times} times: {own:?}"));
            }

            let is_behind = |other: &String| {
                places(other).iter().flatten().all(|it| own.iter().flatten().all(|own| order.compare(own, it).is_lt()))
            };
            if times == 0 && own.iter().all(Option::is_some) && (is_complete || found.iter().any(is_behind)) {
                return Err(format!("{key} is missing: {own:?}"));
            }
        }
        Ok(())
    }
}

fn scores_from(from: u64) -> Search {
    let lower = Bound { meanings: vec![Literal::of_json(&from.to_string()).unwrap()], is_inclusive: true };
    Search::new(fields(&["/y"]), &[], &Range::Between(Some(lower), None))
}

#[test]
fn a_response_has_every_key_that_matches_throughout_exactly_once() {
    assert_eq!(query_moving_keys(), Ok(()));
}

#[test]
fn a_replica_that_takes_over_is_heard_from_the_beginning() {
    assert_eq!(take_over(), Ok(()));
}

#[test]
fn these_tests_find_the_mutants() {
    let is_found = |mutant, test: fn() -> Result<(), String>| {
        let simulation = Simulation { random: Random::new(0), mutant, reached: Default::default(), told: Vec::new() };
        rondo_simulation::replace(Some(simulation));
        let result = test();
        rondo_simulation::replace(None);
        result.is_err()
    };
    assert!(is_found("judges a key only where it was nominated", query_moving_keys));
    assert!(is_found("forgets where keys were", query_moving_keys));
    assert!(is_found("ignores late nominations", take_over));
}

/// A response consists of one or more answers, as a count does. In some runs a replica fails on the way.
fn query_moving_keys() -> Result<(), String> {
    for seed in 0..120 {
        let dice = &mut Random::new(seed);
        let mut board = Board::new([Conflict::Siblings, Conflict::Lww, Conflict::Merge][seed as usize % 3]);
        for number in (0..KEYS).chain(0..KEYS) {
            board.move_key(number, dice);
        }
        board.scores.values_mut().for_each(|scores| drop(scores.remove(0)));

        let (failing, mut pages_until_failure) = (NodeId(1 + u128::from(dice.below(3))), dice.index(12));
        let mut before_page = |board: &mut Board, node, dice: &mut Random| {
            if dice.chance(600) {
                board.move_key(dice.index(KEYS), dice);
            }
            pages_until_failure = pages_until_failure.saturating_sub(usize::from(node == failing));
            node != failing || pages_until_failure > 0
        };

        let (order, from) = ([Order::Ascending, Order::Descending][dice.index(2)], dice.below(2) * 10);
        let (limit, wanted) = (1 + dice.index(2 * KEYS), 1 + dice.index(2 * KEYS));
        let mut request = ListRequest { conflict: board.conflict, ..searching(scores_from(from), order, limit) };
        let (mut progress, mut found) = (QueryProgress::new(Now::ZERO, None), Vec::new());
        let is_complete = loop {
            let answer = board.answer(request.clone(), dice, &mut before_page).unwrap();
            assert!(answer.items.is_sorted_by(|a, b| order.compare(&a.position, &b.position).is_lt()), "seed {seed}");
            assert!(answer.items.len() == limit || answer.next.is_none(), "seed {seed}: a short page");

            found.extend(answer.items.iter().map(|item| item.key.clone()));
            if answer.next.is_none() || found.len() >= wanted {
                break answer.next.is_none();
            }

            progress.add(&answer, Duration::ZERO);
            request.after = answer.next;
            request.progress = Some(progress.clone().into());
        };
        board.check(&found, is_complete, order, from).map_err(|what| format!("seed {seed}: {what} in {found:?}"))?;
    }
    Ok(())
}

/// The story at `List::go_back_for`.
fn take_over() -> Result<(), String> {
    for (seed, failing, spare) in (0..8).flat_map(|seed| [(1, 2), (1, 3), (2, 1), (2, 3)].map(|(a, b)| (seed, a, b))) {
        let mut board = Board::new(Conflict::Siblings);
        board.write("ann", vec![90], &[failing]);
        board.write_concurrently("ann", vec![1], &[spare]);
        (10..40).for_each(|score| board.write(&format!("k{score}"), vec![score], &[1, 2, 3]));

        let mut pages = 0;
        let mut before_page = |_: &mut Board, node, _: &mut Random| {
            pages += usize::from(node == NodeId(failing));
            node != NodeId(failing) || pages < 4
        };
        let request = searching(scores_from(0), Order::Ascending, 100);
        let answer = board.answer(request, &mut Random::new(seed), &mut before_page).unwrap();
        if answer.items.len() != 31 {
            return Err(format!("seed {seed}: {} keys after {spare} took over from {failing}", answer.items.len()));
        }
    }
    Ok(())
}

/// The steady clocks of these replicas stand still, so they have just started.
#[test]
fn replicas_that_started_after_the_response_began_have_no_vote() {
    let board = Board::new(Conflict::Siblings);
    let view = view(3, 1, None);
    let progress = Some(QueryProgress::new(Now::ZERO, None).into());
    let request = ListRequest { progress, ..searching(scores_from(0), Order::Ascending, 100) };

    let now = Duration::from_secs(1);
    let (mut list, mut actions) = List::start(request, &view, &CoordinatorOptions::default(), now);
    let mut pending = VecDeque::new();
    let answer = loop {
        if let Some(answer) = carry_out(actions, &mut pending, &mut Now::default()) {
            break answer;
        }
        let (from, stream, query) = pending.pop_front().unwrap();
        actions = list.on_event(ListEvent::Page { stream, page: board.world.page(from, &query, 10) }, now);
    };
    assert_eq!(answer, Err(Failure::QueryTooOld));
}
