//! The checker of transactions finds each kind of anomaly, and agrees with a search of every order.

use std::collections::BTreeMap;

use rondo_linearizability::Time;
use rondo_linearizability::transactions::{Kind, Outcome, Transaction, check};

use crate::support::Dice;

fn done(begin: Time, end: Time) -> Transaction {
    Transaction { client: "ann".into(), begin, outcome: Outcome::Done(end), ..Transaction::default() }
}

fn unknown(begin: Time) -> Transaction {
    Transaction { outcome: Outcome::Unknown, ..done(begin, begin) }
}

fn not_applied(begin: Time) -> Transaction {
    Transaction { outcome: Outcome::NotApplied, ..done(begin, begin) }
}

trait Steps {
    fn reads(self, key: &str, list: &[i64]) -> Self;
    fn appends(self, key: &str, item: i64) -> Self;
    fn finds(self, key: &str, balance: i64) -> Self;
    fn adds(self, key: &str, amount: i64) -> Self;
}

impl Steps for Transaction {
    fn reads(mut self, key: &str, list: &[i64]) -> Self {
        self.lists.insert(key.into(), list.into());
        self
    }

    fn appends(mut self, key: &str, item: i64) -> Self {
        self.appends.insert(key.into(), item);
        self
    }

    fn finds(mut self, key: &str, balance: i64) -> Self {
        self.balances.insert(key.into(), balance);
        self
    }

    fn adds(mut self, key: &str, amount: i64) -> Self {
        self.additions.insert(key.into(), amount);
        self
    }
}

/// The kind of the anomaly, and the indexes of its transactions.
fn found(history: &[Transaction]) -> Option<(Kind, Vec<usize>)> {
    check(history).err().map(|anomaly| (anomaly.kind, anomaly.witnesses.iter().map(|it| it.index).collect()))
}

#[test]
fn a_read_of_half_a_transaction_is_a_cycle() {
    let both = done(1, 9).appends("a", 1).appends("b", 1);
    let anomaly = check(&[both, done(2, 3).reads("a", &[1]).reads("b", &[])]).unwrap_err();
    let expected = "no order of these transactions explains their results
  client ann  append 1 to a, append 1 to b
    comes before the next, which has seen its append to a
  client ann  read a → [1], read b → []
    comes before the next, whose append to b it has not seen
  cycle: each must come before the next, and the last before the first
";
    assert_eq!(anomaly.to_string(), expected);
}

#[test]
fn appends_in_opposite_orders_are_a_cycle() {
    let both = |item| done(1, 9).appends("a", item).appends("b", item);
    let read = |key, list| done(10, 11).reads(key, list);
    assert_eq!(found(&[both(1), both(2), read("a", &[1, 2]), read("b", &[1, 2])]), None);
    assert_eq!(found(&[both(1), both(2), read("a", &[1, 2]), read("b", &[2, 1])]), Some((Kind::Cycle, vec![0, 1])));
}

#[test]
fn write_skew_and_lost_updates_are_cycles_even_without_a_later_read() {
    let one = || done(1, 9).reads("a", &[]);
    assert_eq!(found(&[one().appends("a", 1), done(1, 9).appends("a", 2)]), None);
    assert_eq!(found(&[one().appends("a", 1), one().appends("a", 2)]), Some((Kind::Cycle, vec![0, 1])));
    let other = done(1, 9).reads("b", &[]).appends("a", 1);
    assert_eq!(found(&[one().appends("b", 1), other]), Some((Kind::Cycle, vec![0, 1])));
}

#[test]
fn real_time_orders_transactions_on_different_keys() {
    let history = |begin| {
        [done(1, 2).appends("a", 1), done(begin, 4).appends("b", 1), done(0, 9).reads("a", &[]).reads("b", &[1])]
    };
    assert_eq!(found(&history(2)), None);
    assert_eq!(found(&history(3)), Some((Kind::Cycle, vec![0, 1, 2])));
}

#[test]
fn a_transaction_with_an_unknown_outcome_happens_late_or_never_but_as_a_whole() {
    let open = || unknown(5).appends("a", 1).appends("b", 1);
    let read = |at, key, list| done(at, at + 1).reads(key, list);
    assert_eq!(found(&[open(), read(10, "a", &[]), read(20, "b", &[1])]), None);
    assert_eq!(found(&[open(), read(10, "a", &[1]), read(20, "b", &[])]), Some((Kind::Cycle, vec![0, 1, 2])));
    assert_eq!(found(&[open(), read(1, "a", &[1])]), Some((Kind::Cycle, vec![0, 1])));

    let outdated = || [done(1, 2).appends("c", 1), open().reads("c", &[])].to_vec();
    assert_eq!(found(&outdated()), None);
    assert_eq!(found(&[outdated(), vec![read(10, "a", &[1])]].concat()), Some((Kind::Cycle, vec![0, 1])));
}

#[test]
fn a_list_has_each_applied_number_once_and_no_other() {
    let (append, read) = (|item| done(1, 9).appends("a", item), |list| done(2, 9).reads("a", list));
    assert_eq!(found(&[append(1), read(&[2])]), Some((Kind::Phantom, vec![1])));
    assert_eq!(found(&[append(1), read(&[1, 1])]), Some((Kind::Duplicate, vec![0, 1])));
    assert_eq!(found(&[append(1), append(2), read(&[1]), read(&[2])]), Some((Kind::Fork, vec![2, 3])));
    assert_eq!(found(&[append(1), append(1)]), Some((Kind::Ambiguous, vec![0, 1])));

    let refused = || not_applied(0).appends("a", 1);
    assert_eq!(found(&[refused(), read(&[1])]), Some((Kind::AbortedRead, vec![0, 1])));
    assert_eq!(found(&[refused(), append(1), refused(), read(&[1])]), None);
}

#[test]
fn every_read_of_all_accounts_has_the_sum_of_the_deposits() {
    let history = |outcome, (ann, bob)| {
        let transfer = Transaction { outcome, ..done(3, 3) }.adds("ann", -30).adds("bob", 30);
        found(&[done(1, 2).adds("ann", 100), transfer, done(5, 6).finds("ann", ann).finds("bob", bob)])
    };
    let (before, after) = ((100, 0), (70, 30));
    for open in [Outcome::Done(5), Outcome::Unknown] {
        assert_eq!([history(open, before), history(open, after)], [None, None]);
        assert_eq!(history(open, (70, 0)), Some((Kind::WrongSum, vec![2])));
        assert_eq!(history(open, (40, 60)), Some((Kind::WrongBalance, vec![2])));
    }
    assert_eq!(history(Outcome::Done(4), before), Some((Kind::WrongBalance, vec![2])));
    assert_eq!(history(Outcome::NotApplied, after), Some((Kind::WrongBalance, vec![2])));
    assert_eq!(found(&[done(1, 2).finds("ann", 1)]), Some((Kind::WrongBalance, vec![0])));
}

type Lists = BTreeMap<String, Vec<i64>>;

fn apply(transaction: &Transaction, lists: &mut Lists) {
    for (key, &item) in &transaction.appends {
        lists.entry(key.clone()).or_default().push(item);
    }
}

/// Whether some order of the remaining transactions explains their reads. Those with an unknown outcome may be left over.
fn has_order(remaining: &[&Transaction], lists: &Lists) -> bool {
    let may_be_next = |place: usize| {
        let next = remaining[place];
        let is_overdue = remaining.iter().any(|other| other.end().is_some_and(|end| end < next.begin));
        let reads_fit = next.lists.iter().all(|(key, list)| *list == lists.get(key).cloned().unwrap_or_default());
        let (mut others, mut lists) = (remaining.to_vec(), lists.clone());
        apply(others.remove(place), &mut lists);
        next.outcome != Outcome::NotApplied && !is_overdue && reads_fit && has_order(&others, &lists)
    };
    remaining.iter().all(|transaction| transaction.end().is_none()) || (0..remaining.len()).any(may_be_next)
}

/// A store runs the transactions one after the other. This many of a thousand reads and times are wrong.
fn history(dice: &mut Dice, length: u64, wrong: u64) -> Vec<Transaction> {
    let mut lists = Lists::new();
    let next = |number: u64| {
        let moment = 100 + 10 * if dice.chance(wrong) { dice.below(length) } else { number };
        let (begin, end) = (moment - dice.below(30), moment + dice.below(30));
        let mut transaction = if dice.chance(200) { unknown(begin) } else { done(begin, end) };
        for key in ["a", "b", "c"] {
            if dice.chance(400) {
                let list = lists.get(key).map_or(&[][..], |list| &list[..]);
                let missing = usize::from(dice.chance(wrong));
                transaction = transaction.reads(key, &list[..list.len().saturating_sub(missing)]);
            }
            if dice.chance(400) {
                transaction = transaction.appends(key, number as i64);
            }
        }
        if transaction.end().is_some() || dice.chance(500) {
            apply(&transaction, &mut lists);
        }
        transaction
    };
    (0..length).map(next).collect()
}

#[test]
fn the_graph_has_a_cycle_exactly_if_no_order_explains_the_history() {
    let mut anomalies = 0;
    for seed in 0..2_000 {
        let history = history(&mut Dice::new(seed), 6, 150);
        let verdict = check(&history);
        assert_eq!(verdict.is_ok(), has_order(&Vec::from_iter(&history), &Lists::new()), "{history:#?}\n{verdict:?}");
        anomalies += usize::from(verdict.is_err());
    }
    assert!((200..1_800).contains(&anomalies), "{anomalies}");
}

#[test]
fn a_long_history_shows_only_the_few_transactions_of_a_stale_read() {
    let mut history = Vec::from_iter((0..20_000).map(|at| done(2 * at, 2 * at + 1).appends("a", at as i64)));
    assert_eq!(found(&history), None);
    history.push(done(50_000, 50_001).reads("a", &Vec::from_iter(0..19_999)));
    assert_eq!(found(&history), Some((Kind::Cycle, vec![19_999, 20_000])));
}
