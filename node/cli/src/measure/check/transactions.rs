//! The transactions of a history: their steps in a line, and what is said about an anomaly among them.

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

/// A number for each key.
pub(super) type Numbers = BTreeMap<String, i64>;

/// Makes a transaction of the fields `read`, `append` and `add`. It has no client and no times yet.
pub(super) fn steps(
    reads: BTreeMap<String, Value>,
    appends: Numbers,
    additions: Numbers,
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
    /// Each key has one use, because each use is judged by itself. The error begins with the number of the line.
    pub(super) fn check_keys(&self, has_other_operations: impl Fn(&str) -> bool) -> Result<(), String> {
        let mut uses = BTreeMap::new();
        for (transaction, line) in self.all.iter().zip(&self.lines) {
            let lists = transaction.lists.keys().chain(transaction.appends.keys()).map(|key| (key, "a list"));
            let accounts = transaction.balances.keys().chain(transaction.additions.keys());
            for (key, used_as) in lists.chain(accounts.map(|key| (key, "an account"))) {
                if has_other_operations(key) {
                    return Err(format!("{line}: {key} also has other operations: write them as transactions"));
                }
                let first = *uses.entry(key).or_insert(used_as);
                if first != used_as {
                    return Err(format!("{line}: {key} is used as {first} and as {used_as}"));
                }
            }
        }
        Ok(())
    }

    pub(super) fn in_words(&self, anomaly: &Anomaly) -> String {
        let lines = Vec::from_iter(anomaly.witnesses.iter().map(|witness| self.lines[witness.index].to_string()));
        format!("{} {}: {anomaly}\n", if lines.len() == 1 { "line" } else { "lines" }, lines.join(", "))
    }

    pub(super) fn as_json(&self, anomaly: &Anomaly) -> Value {
        let operation = |Witness { index, transaction, remark }: &Witness| {
            let (line, text) = (self.lines[*index], transaction.to_string());
            json!({ "line": line, "client": transaction.client, "operation": text, "remark": remark })
        };
        let operations: Vec<Value> = anomaly.witnesses.iter().map(operation).collect();
        json!({ "reason": anomaly.kind.to_string(), "operations": operations })
    }
}
