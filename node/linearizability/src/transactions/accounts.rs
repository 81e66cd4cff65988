//! Checks the balances that transactions read from *accounts*, the keys to which they add amounts.
//!
//! A read must include every addition that ended before it began, and may include any other that began before it
//! ended. That gives a range for each balance. The sum of all accounts is checked like one more account. A transfer
//! adds 0 to it, so its range stays narrow, and a read that sees half of a transfer falls outside.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use super::{Anomaly, Kind, Outcome, Transaction};
use crate::Time;

/// Checks each balance that a successful transaction has read.
pub(super) fn check(history: &[Transaction]) -> Result<(), Anomaly> {
    let Ledger { accounts, sum_of_all } = Ledger::of(history);
    let empty_account = Account::default();

    for (index, transaction) in history.iter().enumerate() {
        // Only a transaction that is known to have succeeded has an end.
        let Some(end) = transaction.end() else { continue };
        let balances = &transaction.balances;

        // The sum is known only to a transaction that reads every account. With one account, it says nothing new.
        if accounts.len() > 1 && accounts.keys().all(|key| balances.contains_key(*key)) {
            let sum = sum(balances);
            let possible = sum_of_all.possible_balances(transaction.begin, end);
            if !possible.contains(&sum) {
                return Err(Anomaly::new(Kind::WrongSum, history, [(index, remark("all accounts", sum, possible))]));
            }
        }

        for (key, &balance) in balances {
            let balance = i128::from(balance);
            let account = accounts.get(key.as_str()).unwrap_or(&empty_account);
            let possible = account.possible_balances(transaction.begin, end);
            if !possible.contains(&balance) {
                return Err(Anomaly::new(Kind::WrongBalance, history, [(index, remark(key, balance, possible))]));
            }
        }
    }

    Ok(())
}

fn sum(amounts: &BTreeMap<String, i64>) -> i128 {
    amounts.values().copied().map(i128::from).sum()
}

/// Describes a balance that lies outside its possible range.
fn remark(account: &str, found: i128, possible: RangeInclusive<i128>) -> String {
    let (low, high) = possible.into_inner();
    let allowed = if low == high { low.to_string() } else { format!("{low} to {high}") };

    format!("has found {found} in {account}, instead of {allowed}")
}

/// All additions of a history that may have happened.
#[derive(Default)]
struct Ledger<'a> {
    /// The accounts by key. An account without additions is missing.
    accounts: BTreeMap<&'a str, Account>,

    /// An account to which each transaction adds the sum of its amounts.
    sum_of_all: Account,
}

impl<'a> Ledger<'a> {
    fn of(history: &'a [Transaction]) -> Self {
        let mut ledger = Self::default();

        for transaction in history {
            if transaction.outcome == Outcome::NotApplied {
                continue;
            }

            for (key, &amount) in &transaction.additions {
                ledger.accounts.entry(key.as_str()).or_default().add(transaction, amount.into());
            }
            ledger.sum_of_all.add(transaction, sum(&transaction.additions));
        }

        for account in ledger.accounts.values_mut().chain([&mut ledger.sum_of_all]) {
            account.begun.accumulate();
            account.ended.accumulate();
        }
        ledger
    }
}

/// The additions to one account.
#[derive(Default)]
struct Account {
    /// The additions by their begins. From its begin on, an addition may count.
    begun: RunningTotals,

    /// The successful additions by their ends. From its end on, an addition must count.
    ended: RunningTotals,
}

impl Account {
    fn add(&mut self, transaction: &Transaction, amount: i128) {
        self.begun.push(transaction.begin, amount);
        if let Some(end) = transaction.end() {
            self.ended.push(end, amount);
        }
    }

    /// Returns the range of the balances that a read between these times can find.
    fn possible_balances(&self, begin: Time, end: Time) -> RangeInclusive<i128> {
        let certain = self.ended.total_while(|time| time < begin);
        let possible = self.begun.total_while(|time| time <= end);

        // Each concurrent addition may or may not count. If +100 is certain, and +5 and -20 are concurrent, the range
        // is 80 to 105. `possible` includes the certain additions.
        let lowest = certain.deposited + possible.withdrawn;
        let highest = possible.deposited + certain.withdrawn;
        lowest..=highest
    }
}

/// The total amounts up to each time. Until [`Self::accumulate`] is called, each entry has only its own amount.
#[derive(Default)]
struct RunningTotals(Vec<(Time, Amounts)>);

#[derive(Clone, Copy, Default)]
struct Amounts {
    /// The sum of the positive amounts.
    deposited: i128,

    /// The sum of the negative amounts, which is itself negative or 0.
    withdrawn: i128,
}

impl RunningTotals {
    fn push(&mut self, time: Time, amount: i128) {
        self.0.push((time, Amounts { deposited: amount.max(0), withdrawn: amount.min(0) }));
    }

    /// Sorts the entries by time, and adds to each the amounts of the earlier ones.
    fn accumulate(&mut self) {
        self.0.sort_unstable_by_key(|(time, _)| *time);

        let mut total = Amounts::default();
        for (_, amounts) in &mut self.0 {
            total.deposited += amounts.deposited;
            total.withdrawn += amounts.withdrawn;
            *amounts = total;
        }
    }

    /// Returns the total of the entries up to the first one whose time is not included.
    fn total_while(&self, is_included: impl Fn(Time) -> bool) -> Amounts {
        let count = self.0.partition_point(|(time, _)| is_included(*time));

        match self.0[..count].last() {
            Some((_, total)) => *total,
            None => Amounts::default(),
        }
    }
}
