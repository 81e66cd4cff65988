//! Draws the requests of a round, each with what it does if it succeeds.

use std::collections::BTreeMap;

use rondo_linearizability::transactions::Transaction;
use rondo_simulation::Random;
use serde_json::{Value, json};

use super::round::{BucketAndKey, Round};
use super::{BUCKETS, Data};

/// The lowest number in a list. All have four digits, so the size in a listing tells the length of a list.
const FIRST_ITEM: i64 = 1_000;
/// What each account gets at the beginning of a round.
const FUNDS: i64 = 20;
/// What the stock gets at the beginning of a round of jobs. The half of them that names no age must exceed what a key remembers.
pub(super) const STOCK: usize = 340;
/// A part of the key of each job.
const JOB: &str = "-job-";

/// What a client wants to do.
#[derive(Clone, Copy, Debug)]
pub(super) enum Task {
    Any,
    /// Writes some of the keys that it has just read, unless one of them has changed.
    Update,
    ReadAll,
    /// Follows `ReadAll`.
    WriteAll,
    List(&'static str),
    Query(&'static str),
}

#[derive(Clone, Debug)]
pub(super) enum Request {
    /// The lines of a transaction.
    Transaction(Vec<Value>),
    /// A single request, as the line of a batch.
    Single(Value),
    /// A listing of the keys of a round. `sizes` has the bytes that each value must have at least.
    Listing { bucket: &'static str, round: usize, has_index: bool, sizes: BTreeMap<String, usize> },
}

impl Request {
    pub(super) fn lines(&self) -> &[Value] {
        match self {
            Self::Transaction(lines) => lines,
            Self::Single(line) => std::slice::from_ref(line),
            Self::Listing { .. } => &[],
        }
    }

    /// Whether a line creates a key that no other request writes.
    pub(super) fn has_job(&self) -> bool {
        self.lines().iter().any(|line| key_in(line).contains(JOB))
    }

    pub(super) fn writes(&self) -> bool {
        self.lines().iter().any(|line| line["op"] != "get")
    }
}

pub(super) fn key_in(line: &Value) -> String {
    line["key"].as_str().unwrap_or_default().into()
}

/// The list in the result of a `get`.
pub(super) fn list_in(result: &Value) -> Vec<i64> {
    result["value"]["items"].as_array().into_iter().flatten().filter_map(Value::as_i64).collect()
}

/// The balance in the result of a `get`. An addition stores it as plain text.
pub(super) fn balance_in(result: &Value) -> i64 {
    result["value"].as_i64().or_else(|| result["text"].as_str()?.parse().ok()).unwrap_or(0)
}

/// The value of a list. The index has an entry for `last`, so each append changes it.
fn list_value(round: usize, items: &[i64]) -> Value {
    json!({ "items": items, "last": items.last(), "round": round })
}

/// A request in the making.
struct Draft<'a> {
    round: &'a Round,
    random: &'a mut Random,
    lines: Vec<Value>,
    effect: Transaction,
}

impl Round {
    /// `read` has the results of the client's last request.
    pub(super) fn draw(&self, task: Task, read: &[Value], random: &mut Random) -> (Request, Transaction) {
        let mut draft = Draft { round: self, random, lines: Vec::new(), effect: Transaction::default() };
        match (task, self.data) {
            (Task::List(bucket), _) => return (self.listing(bucket, false), draft.effect),
            (Task::Query(bucket), _) => return (self.listing(bucket, true), draft.effect),
            (Task::ReadAll, _) => draft.read(self.places.len()),
            (Task::WriteAll, Data::Lists) => read.iter().for_each(|result| draft.append_if_unchanged(result)),
            (Task::WriteAll, Data::Accounts | Data::Jobs) => draft.fund(),
            (Task::Update, Data::Lists) => draft.update_lists(read),
            (Task::Update, Data::Accounts) => draft.update_accounts(read),
            (Task::Update | Task::Any, Data::Jobs) => return draft.sell(),
            (Task::Any, Data::Lists) => draft.use_lists(),
            (Task::Any, Data::Accounts) => draft.use_accounts(),
        }
        draft.finish()
    }

    /// What a client does at once after this request has succeeded.
    pub(super) fn follow_up(&self, request: &Request, random: &mut Random) -> Option<Task> {
        match request {
            Request::Listing { .. } => None,
            _ if !request.writes() => random.chance(400).then_some(Task::Update),
            _ => (self.data == Data::Lists && random.chance(200)).then(|| Task::List(BUCKETS[random.index(2)])),
        }
    }

    fn listing(&self, bucket: &'static str, has_index: bool) -> Request {
        let lengths = self.places.iter().filter(|(of, _)| *of == bucket).map(|(_, key)| (key, self.appended(key)));
        let size = |length: usize| list_value(self.number, &vec![FIRST_ITEM; length]).to_string().len();
        let sizes = lengths.filter(|(_, length)| *length > 0).map(|(key, length)| (key.clone(), size(length)));
        Request::Listing { bucket, round: self.number, has_index, sizes: sizes.collect() }
    }
}

impl Draft<'_> {
    fn some_places(&mut self, count: usize) -> Vec<BucketAndKey> {
        let mut places = self.round.places.clone();
        self.random.shuffle(&mut places);
        places.truncate(count);
        places
    }

    fn push(&mut self, (bucket, key): &BucketAndKey, mut line: Value) {
        (line["bucket"], line["key"]) = (json!(bucket), json!(key));
        self.lines.push(line);
    }

    /// Adds a line with the condition that its key is as a `get` has found it.
    fn push_if_unchanged(&mut self, result: &Value, mut line: Value) {
        match result["etag"].as_str() {
            Some(etag) => line["if_match"] = etag.into(),
            None => line["if_none_match"] = "*".into(),
        }
        match self.round.data {
            Data::Lists => _ = self.effect.lists.insert(key_in(result), list_in(result)),
            Data::Accounts | Data::Jobs => _ = self.effect.balances.insert(key_in(result), balance_in(result)),
        }
        self.push(self.round.place(result), line);
    }

    fn read(&mut self, count: usize) {
        self.some_places(count).iter().for_each(|place| self.push(place, json!({ "op": "get" })));
    }

    fn use_lists(&mut self) {
        let count = [1, 1, 2, 2, 3, usize::MAX][self.random.index(6)];
        let mut places = self.some_places(count);
        // A JSON Patch needs a value.
        places.retain(|(_, key)| self.round.appended(key) > 0);
        if places.is_empty() || self.random.chance(600) {
            return self.read(count);
        }
        places.iter().for_each(|place| self.append(place));
    }

    fn update_lists(&mut self, read: &[Value]) {
        let certain = self.random.index(read.len());
        for (place, result) in read.iter().enumerate() {
            if place == certain || self.random.chance(300) {
                self.append_if_unchanged(result);
            } else {
                self.push_if_unchanged(result, json!({ "op": "check" }));
            }
        }
        for place in self.some_places(1) {
            if self.round.appended(&place.1) > 0 && !self.effect.lists.contains_key(&place.1) {
                self.append(&place);
            }
        }
    }

    fn item(&self) -> i64 {
        FIRST_ITEM + self.round.requests() as i64
    }

    fn append(&mut self, place: &BucketAndKey) {
        let steps = ["/items/-", "/last"].map(|path| json!({ "op": "add", "path": path, "value": self.item() }));
        self.push(place, json!({ "op": "patch", "json_patch": steps }));
        self.effect.appends.insert(place.1.clone(), self.item());
    }

    fn append_if_unchanged(&mut self, result: &Value) {
        let items = [list_in(result), vec![self.item()]].concat();
        self.push_if_unchanged(result, json!({ "op": "put", "value": list_value(self.round.number, &items) }));
        self.effect.appends.insert(key_in(result), self.item());
    }

    fn use_accounts(&mut self) {
        let amount = 1 + self.random.below(9) as i64;
        match self.random.below(100) {
            _ if self.round.requests() == 0 => self.fund(),
            0..35 => self.read(usize::MAX),
            35..42 => self.read(2),
            42..52 => self.read(1),
            52..62 => self.some_places(1).iter().for_each(|place| self.add(place, amount)),
            draw => {
                let places = self.some_places(if draw < 90 { 2 } else { 3 });
                self.add(&places[0], -amount * (places.len() as i64 - 1));
                places[1..].iter().for_each(|place| self.add(place, amount));
            }
        }
    }

    /// The key of the job sorts before or after the stock, and its line comes before or after that of the stock.
    fn sell(mut self) -> (Request, Transaction) {
        let (stock, number) = (self.round.places[0].clone(), self.round.requests());
        self.add(&stock, if number == 0 { STOCK as i64 } else { -1 });
        let job = (BUCKETS[self.random.index(2)], format!("r{}{JOB}{number}", self.round.number));
        self.push(&job, json!({ "op": "put", "value": 1, "if_none_match": "*" }));
        self.random.shuffle(&mut self.lines);
        (Request::Transaction(self.lines), self.effect)
    }

    fn fund(&mut self) {
        self.some_places(usize::MAX).iter().for_each(|place| self.add(place, FUNDS));
    }

    fn add(&mut self, place: &BucketAndKey, amount: i64) {
        self.push(place, json!({ "op": "add", "add": amount, "min": 0 }));
        self.effect.additions.insert(place.1.clone(), amount);
    }

    /// Transfers by overwriting. An account that is emptied is deleted, or expires soon.
    fn update_accounts(&mut self, read: &[Value]) {
        let [from, to, others @ ..] = read else { return self.use_accounts() };
        let amount = balance_in(from).min([3, i64::MAX][self.random.index(2)]);
        let debit = match balance_in(from) - amount {
            0 if amount > 0 && self.random.chance(500) => json!({ "op": "delete" }),
            0 => json!({ "op": "put", "value": 0, "ttl": 1 }),
            left => json!({ "op": "put", "value": left }),
        };
        self.push_if_unchanged(from, debit);
        self.push_if_unchanged(to, json!({ "op": "put", "value": balance_in(to) + amount }));
        self.effect.additions.extend([(key_in(from), -amount), (key_in(to), amount)]);
        others.iter().take(1).for_each(|result| self.push_if_unchanged(result, json!({ "op": "check" })));
    }

    /// Some transactions also get a key that never has a value, or one whose value expires soon. Both may be the lowest key.
    fn finish(mut self) -> (Request, Transaction) {
        if self.lines.len() == 1 && self.random.chance(800) {
            return (Request::Single(self.lines.remove(0)), self.effect);
        }
        let absent = ("absent", json!({ "op": "check", "if_none_match": "*" }));
        for (name, line) in [absent, ("brief", json!({ "op": "put", "value": 1, "ttl": 1 }))] {
            if self.lines.iter().any(|line| line["op"] != "get") && self.random.chance(150) {
                let place = (BUCKETS[self.random.index(2)], format!("r{}-{name}", self.round.number));
                self.push(&place, line);
            }
        }
        (Request::Transaction(self.lines), self.effect)
    }
}
