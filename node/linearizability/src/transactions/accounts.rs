//! Judges the accounts. Each balance, and the sum of all, must lie between what had certainly and what had possibly been added.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use super::{Anomaly, Kind, Outcome, Transaction};
use crate::Time;

/// The additions to one account, or to the sum of all.
#[derive(Default)]
struct Account {
    /// An addition may count from its begin on.
    begun: Totals,
    /// It must count from its end on.
    ended: Totals,
}

/// The amounts up to each time. Before [`Totals::accumulate`], each entry has only its own.
#[derive(Default)]
struct Totals(Vec<(Time, Amounts)>);

#[derive(Clone, Copy, Default)]
struct Amounts {
    deposited: i128,
    /// Not positive.
    withdrawn: i128,
}

impl Totals {
    fn push(&mut self, time: Time, amount: i128) {
        self.0.push((time, Amounts { deposited: amount.max(0), withdrawn: amount.min(0) }));
    }

    fn accumulate(&mut self) {
        self.0.sort_unstable_by_key(|(time, _)| *time);
        let mut total = Amounts::default();
        for (_, amounts) in &mut self.0 {
            total.deposited += amounts.deposited;
            total.withdrawn += amounts.withdrawn;
            *amounts = total;
        }
    }

    fn as_long_as(&self, counts: impl Fn(Time) -> bool) -> Amounts {
        let count = self.0.partition_point(|(time, _)| counts(*time));
        self.0[..count].last().map_or_else(Amounts::default, |(_, amounts)| *amounts)
    }
}

impl Account {
    fn add(&mut self, transaction: &Transaction, amount: i128) {
        self.begun.push(transaction.begin, amount);
        if let Some(end) = transaction.end() {
            self.ended.push(end, amount);
        }
    }

    /// The balances that a read between these times can find.
    fn possible(&self, begin: Time, end: Time) -> RangeInclusive<i128> {
        let certain = self.ended.as_long_as(|time| time < begin);
        let possible = self.begun.as_long_as(|time| time <= end);
        certain.deposited + possible.withdrawn..=possible.deposited + certain.withdrawn
    }
}

pub(super) fn check(history: &[Transaction]) -> Result<(), Anomaly> {
    let (accounts, all) = additions(history);
    for (index, transaction) in history.iter().enumerate() {
        let (Some(end), balances) = (transaction.end(), &transaction.balances) else { continue };
        let evaluate = |kind: Kind, what: &str, found: i128, account: &Account| {
            let possible = account.possible(transaction.begin, end);
            if possible.contains(&found) {
                return Ok(());
            }
            let (low, high) = possible.into_inner();
            let allowed = if low == high { low.to_string() } else { format!("{low} to {high}") };
            Err(Anomaly::new(kind, history, [(index, format!("has found {found} in {what}, instead of {allowed}"))]))
        };
        if accounts.len() > 1 && accounts.keys().all(|key| balances.contains_key(*key)) {
            evaluate(Kind::WrongSum, "all accounts", balances.values().copied().map(i128::from).sum(), &all)?;
        }
        for (key, &balance) in balances {
            evaluate(
                Kind::WrongBalance,
                key,
                balance.into(),
                accounts.get(key.as_str()).unwrap_or(&Account::default()),
            )?;
        }
    }
    Ok(())
}

/// Returns each account to which anything may have been added, and their sum as a further one.
fn additions(history: &[Transaction]) -> (BTreeMap<&str, Account>, Account) {
    let (mut accounts, mut all) = (BTreeMap::<&str, Account>::new(), Account::default());
    for transaction in history.iter().filter(|transaction| transaction.outcome != Outcome::NotApplied) {
        for (key, &amount) in &transaction.additions {
            accounts.entry(key.as_str()).or_default().add(transaction, amount.into());
        }
        all.add(transaction, transaction.additions.values().copied().map(i128::from).sum());
    }
    for account in accounts.values_mut().chain([&mut all]) {
        account.begun.accumulate();
        account.ended.accumulate();
    }
    (accounts, all)
}
