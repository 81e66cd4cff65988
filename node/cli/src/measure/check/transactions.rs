//! Validates the transactions in the input of `rondo check`, and formats an anomaly among them.
//!
//! A transaction uses each key either as a *list*, to which it appends a number, or as an *account*, to which it adds
//! an amount. An *anomaly* is a violation of strict serializability, and its *witnesses* are the transactions that show
//! it.

use std::collections::BTreeMap;

use rondo_linearizability::transactions::{Anomaly, Transaction, Witness};
use serde::Deserialize;
use serde_json::{Value, json};

/// The transactions of a file, each with the number of its line.
#[derive(Debug, Default)]
pub(super) struct Transactions {
    pub(super) all: Vec<Transaction>,
    pub(super) lines: Vec<u64>,
}

pub(super) type NumberByKey = BTreeMap<String, i64>;

/// Builds a transaction from the fields `read`, `append` and `add` of a line. The caller adds its client and its times.
pub(super) fn from_fields(
    reads: BTreeMap<String, Value>,
    appends: NumberByKey,
    additions: NumberByKey,
) -> Result<Transaction, String> {
    if reads.is_empty() && appends.is_empty() && additions.is_empty() {
        return Err("a transaction needs `read`, `append` or `add`".into());
    }

    let mut transaction = Transaction { appends, additions, ..Transaction::default() };
    for (key, found) in reads {
        if let Some(balance) = found.as_i64() {
            transaction.balances.insert(key, balance);
        } else if let Ok(list) = Vec::<i64>::deserialize(&found) {
            transaction.lists.insert(key, list);
        } else {
            return Err(format!("`read` has {found} for {key}: expected an integer or a list of integers"));
        }
    }

    Ok(transaction)
}

impl Transactions {
    /// Checks that each key is used in one way only: as a list, as an account, or outside transactions. Each of these
    /// has its own checker, which would miss the other writes to the key.
    ///
    /// An error begins with the number of its line.
    pub(super) fn check_key_uses(&self, has_other_operations: impl Fn(&str) -> bool) -> Result<(), String> {
        let mut first_uses = BTreeMap::new();

        for (transaction, line) in self.all.iter().zip(&self.lines) {
            let lists = transaction.lists.keys().chain(transaction.appends.keys());
            let accounts = transaction.balances.keys().chain(transaction.additions.keys());
            let list_uses = lists.map(|key| (key, "a list"));
            let account_uses = accounts.map(|key| (key, "an account"));

            for (key, used_as) in list_uses.chain(account_uses) {
                if has_other_operations(key) {
                    return Err(format!("{line}: {key} also has other operations: write them as transactions"));
                }

                let first = *first_uses.entry(key).or_insert(used_as);
                if first != used_as {
                    return Err(format!("{line}: {key} is used as {first} and as {used_as}"));
                }
            }
        }

        Ok(())
    }

    pub(super) fn anomaly_to_text(&self, anomaly: &Anomaly) -> String {
        let lines: Vec<_> = anomaly.witnesses.iter().map(|witness| self.lines[witness.index].to_string()).collect();
        let noun = if lines.len() == 1 { "line" } else { "lines" };

        format!("{} {}: {anomaly}\n", noun, lines.join(", "))
    }

    pub(super) fn anomaly_to_json(&self, anomaly: &Anomaly) -> Value {
        let mut operations = Vec::new();
        for Witness { index, transaction, remark } in &anomaly.witnesses {
            operations.push(json!({
                "line": self.lines[*index],
                "client": transaction.client,
                "operation": transaction.to_string(),
                "remark": remark,
            }));
        }

        json!({ "reason": anomaly.kind.to_string(), "operations": operations })
    }
}
