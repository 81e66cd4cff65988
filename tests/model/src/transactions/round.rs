//! The keys of one round, and what the clients have seen of them.

use rondo_linearizability::transactions::{Outcome, Transaction, check};
use serde_json::Value;

use super::requests::{Request, balance_in, key_in, list_in};
use super::{ANSWERED, BALANCED, BUCKETS, Call, Data, LISTED, Mix, SERIALIZABLE};

/// A bucket and a key. The key alone is unique.
pub(super) type BucketAndKey = (&'static str, String);

#[derive(Debug)]
pub(super) struct Round {
    pub(super) number: usize,
    pub(super) data: Data,
    pub(super) places: Vec<BucketAndKey>,
    /// Each request, with the moment at which its outcome became known.
    history: Vec<(Transaction, u64)>,
    /// The answers that are wrong by themselves: the moment, the promise and the explanation.
    complaints: Vec<(u64, &'static str, String)>,
}

impl Round {
    pub(super) fn new(number: usize, mix: &Mix) -> Self {
        let places = (0..mix.keys).map(|key| (BUCKETS[key % 2], format!("r{number}-k{key}"))).collect();
        Self { number, data: mix.data[number % mix.data.len()], places, history: Vec::new(), complaints: Vec::new() }
    }

    pub(super) fn requests(&self) -> usize {
        self.history.len()
    }

    /// The place of a line or of its result.
    pub(super) fn place(&self, line: &Value) -> &BucketAndKey {
        self.places.iter().find(|(_, key)| line["key"] == *key).expect("a result has the key of its line")
    }

    /// The number of acknowledged appends to a list.
    pub(super) fn appended(&self, key: &str) -> usize {
        self.history.iter().filter(|(it, _)| it.end().is_some() && it.appends.contains_key(key)).count()
    }

    /// Returns the place of the request in the history.
    pub(super) fn begin(&mut self, effect: Transaction) -> usize {
        self.history.push((effect, u64::MAX));
        self.history.len() - 1
    }

    pub(super) fn end(&mut self, index: usize, outcome: Outcome, moment: u64) {
        (self.history[index].0.outcome, self.history[index].1) = (outcome, moment);
    }

    pub(super) fn complain(&mut self, promise: &'static str, call: &Call, what: &str, moment: u64) {
        let Call { round, index, request, nodes, .. } = call;
        let lines = Vec::from_iter(request.lines().iter().map(Value::to_string)).join(" ");
        self.complaints.push((moment, promise, format!("r{round}-{index} at nodes {nodes:?} {what}: {lines}")));
    }

    pub(super) fn take_results(&mut self, call: &Call, results: &[Value], moment: u64) {
        if let Request::Listing { sizes, .. } = &call.request {
            for (key, &size) in sizes {
                let listed = results.iter().find(|item| item["key"] == *key).and_then(|item| item["bytes"].as_u64());
                if listed < Some(size as u64) {
                    self.complain(LISTED, call, &format!("lists {key} with {listed:?} of {size} bytes"), moment);
                }
            }
        }
        let transaction = &mut self.history[call.index].0;
        let is_repeated = transaction.end().is_some();
        let mut other_sums = Vec::new();
        for (line, result) in call.request.lines().iter().zip(results) {
            if let Some((sum, amount)) = result["value"].as_i64().zip(line["add"].as_i64()) {
                let before = *transaction.balances.entry(key_in(line)).or_insert(sum - amount);
                other_sums.extend((before != sum - amount).then_some(result));
            } else if line["op"] == "get" && self.data == Data::Lists {
                transaction.lists.insert(key_in(line), list_in(result));
            } else if line["op"] == "get" {
                transaction.balances.insert(key_in(line), balance_in(result));
            }
        }
        for result in other_sums {
            self.complain(BALANCED, call, &format!("gets another sum when it is repeated, in {result}"), moment);
        }
        for result in results.iter().filter(|result| balance_in(result) < 0) {
            self.complain(BALANCED, call, &format!("finds an overdrawn account in {result}"), moment);
        }
        if !is_repeated {
            self.end(call.index, Outcome::Done(moment), moment);
        }
    }

    pub(super) fn take_refusal(&mut self, call: &Call, problem: &Value, moment: u64) {
        if self.history[call.index].0.end().is_some() || !self.has_cause(call, problem) {
            return self.complain(ANSWERED, call, &format!("is refused with {problem}"), moment);
        }
        // A list never gets an earlier value back. An account can, and an earlier attempt may succeed then.
        if self.data == Data::Lists || !call.may_be_applied {
            return self.end(call.index, Outcome::NotApplied, moment);
        }
        // But `not-applied` says that none had succeeded when this one was sent.
        self.history[call.index].0.begin = call.sent;
    }

    /// Whether the refusal names a line that can fail. The condition on a list needs a further append for that.
    fn has_cause(&self, call: &Call, problem: &Value) -> bool {
        let number = problem["line"].as_u64().and_then(|number| (number as usize).checked_sub(1));
        let Some(line) = number.and_then(|number| call.request.lines().get(number)) else { return false };
        let (key, own) = (key_in(line), &self.history[call.index].0);
        let has_outdated = |list: &Vec<i64>| {
            let others = self.history.iter().enumerate().filter(|(index, _)| *index != call.index);
            let others = others.map(|(_, (other, _))| other).filter(|other| other.outcome != Outcome::NotApplied);
            others.filter_map(|other| other.appends.get(&key)).any(|item| !list.contains(item))
        };
        match problem["type"].as_str().and_then(|kind| kind.strip_prefix("urn:rondo:problem:")) {
            Some("out-of-bounds") => line["add"].as_i64().is_some_and(|amount| amount < 0),
            Some("condition-failed") => {
                own.balances.contains_key(&key) || own.lists.get(&key).is_some_and(has_outdated)
            }
            _ => false,
        }
    }

    pub(super) fn judge(&self, until: u64) -> Vec<(&'static str, String)> {
        let as_known = |(transaction, known_at): &(Transaction, u64)| {
            let outcome = if *known_at < until { transaction.outcome } else { Outcome::Unknown };
            Transaction { outcome, ..transaction.clone() }
        };
        let history = Vec::from_iter(self.history.iter().filter(|(it, _)| it.begin < until).map(as_known));
        let anomaly = check(&history).err().map(|anomaly| {
            let names = anomaly.witnesses.iter().map(|witness| format!("r{}-{}", self.number, witness.index));
            let promise = if self.data == Data::Lists { SERIALIZABLE } else { BALANCED };
            (promise, format!("{}: {anomaly}", Vec::from_iter(names).join(", ")))
        });
        let complaints = self.complaints.iter().filter(|(moment, ..)| *moment < until);
        anomaly.into_iter().chain(complaints.map(|(_, promise, what)| (*promise, what.clone()))).collect()
    }

    /// What became of each request with several keys.
    pub(super) fn fates(&self) -> Vec<&'static str> {
        let fate = |(it, _): &(Transaction, u64)| {
            let (writes, reads) = (it.appends.len() + it.additions.len(), it.lists.len() + it.balances.len());
            (writes.max(reads) > 1).then_some(match (it.outcome, self.data) {
                (Outcome::Unknown, _) => "transactions with an unknown outcome",
                (Outcome::NotApplied, _) => "transactions not applied",
                (Outcome::Done(_), Data::Lists) if writes > 0 => "transactions that appended",
                (Outcome::Done(_), Data::Lists) => "reads of several lists",
                (Outcome::Done(_), Data::Accounts | Data::Jobs) if writes > 0 => "transfers",
                (Outcome::Done(_), Data::Accounts | Data::Jobs) => "reads of several accounts",
            })
        };
        self.history.iter().filter_map(fate).collect()
    }
}
