//! Clients of transactions, mixed with single requests on the same keys. [`rondo_linearizability::transactions`] judges what they see.
//!
//! Like the other clients of the model, they do no I/O. They repeat a request at another node with its `Idempotency-Key`: after a
//! failure, after a success, and while its first attempt still runs. They work in rounds with new keys. So lists stay short, and
//! no client meets an intent that is left on the keys of an earlier round.

mod http;
mod requests;
mod round;

use std::collections::VecDeque;
use std::time::Duration;

use rondo_linearizability::transactions::Outcome;
use rondo_simulation::Random;
use serde_json::{Value, json};

use self::http::Reply;
use self::requests::{Request, Task};
use self::round::Round;
use crate::{HttpRequest, HttpResponse, Time};

/// The linearizable buckets of the keys.
pub const BUCKETS: [&str; 2] = ["ledger-a", "ledger-b"];

/// The promise that the lists show.
pub const SERIALIZABLE: &str = "transactions on lists are strictly serializable";
/// The promise that the accounts show.
pub const BALANCED: &str = "accounts keep their sum, and count each transfer once";
/// The promise about statuses and refusals.
pub const ANSWERED: &str = "a transaction gets a proper answer";
/// The promise about listings and indexes.
pub const LISTED: &str = "a listing has every acknowledged transaction";

/// The requests of a round. A key remembers more, so a first attempt that is very late still finds its receipt.
const ROUND_REQUESTS: usize = 80;
/// A job is delivered again after so many further requests. By then the stock has sold out, and has forgotten the early jobs.
const REDELIVERY_REQUESTS: usize = requests::STOCK;
/// A key that is written once remembers that for longer, wherever it moves.
const REMEMBERED: Duration = Duration::from_secs(30);
/// For how long a job has waited before its first attempt. With the transit, that is longer than a busy stock remembers.
const QUEUED: Duration = Duration::from_secs(15);
/// After so many attempts a client gives up.
const ATTEMPTS_MAX: usize = 12;
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// A hurried client, or a hurried node, gives an attempt up to so long. That is about the time of a transaction.
const HURRY: Duration = Duration::from_millis(40);

/// What the keys of a round hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Data {
    /// Lists, to which clients append.
    Lists,
    /// Accounts, between which they move money. Empty ones are deleted or expire.
    Accounts,
    /// Accounts, of which the first is a stock that sells out. Each sale also creates the key of its job, and is delivered
    /// again much later. The round does not end.
    Jobs,
}

/// What the clients do.
#[derive(Clone, Copy, Debug)]
pub struct Mix {
    /// The data of the rounds, in turn.
    pub data: &'static [Data],
    /// The number of clients.
    pub clients: usize,
    /// The number of keys of a round, at least 2.
    pub keys: usize,
    /// The mean time between two requests of a client.
    pub think: Duration,
    /// The deadline of most attempts.
    pub timeout: Duration,
}

/// One attempt of a request.
#[derive(Debug)]
pub struct Attempt {
    /// The node to ask.
    pub node: usize,
    /// What to send.
    pub request: HttpRequest,
    /// How long the client waits for the response.
    pub patience: Duration,
    /// Whether even a healthy cluster may fail it: it has hardly any time, or needs an index that may not be built yet.
    pub may_fail: bool,
}

/// The clients, and their history.
#[derive(Debug)]
pub struct Clients {
    mix: Mix,
    random: Random,
    clients: Vec<Client>,
    rounds: Vec<Round>,
    /// The jobs that are done, and will be delivered again.
    redeliveries: VecDeque<Call>,
    /// The last moment that was handed out, in ns.
    moment: u64,
    is_stopped: bool,
}

#[derive(Debug, Default)]
struct Client {
    call: Option<Call>,
    /// What it does next, each with the number of its round.
    tasks: VecDeque<(usize, Task)>,
    /// The results of its last request.
    results: Vec<Value>,
    /// Whether it belongs to the survey. It then has only its tasks, and all of them must succeed.
    is_last: bool,
}

/// A request with its attempts.
#[derive(Clone, Debug)]
struct Call {
    round: usize,
    /// Its place in the history of the round.
    index: usize,
    request: Request,
    began: Time,
    is_keyed: bool,
    nodes: Vec<usize>,
    may_be_applied: bool,
    /// Whether its attempts have an `Idempotency-Age`.
    tells_age: bool,
    /// The moment at which its last attempt was sent.
    sent: u64,
}

impl Call {
    /// What is wrong with a failure, whatever the history is. [`Round::take_refusal`] judges refusals.
    fn mistake(&self, reply: &Reply, response: &HttpResponse, now: Time) -> Option<&'static str> {
        let is_marked = self.is_keyed && self.tells_age && matches!(self.request, Request::Transaction(_));
        match reply {
            Reply::NotApplied if is_marked && response.body.contains("not-applied") => {
                Some("is told not-applied, although no key was asked about its earlier attempts")
            }
            Reply::Forgotten if self.request.has_job() && now - self.began < REMEMBERED => {
                Some("is told outcome-forgotten, although the key of its job remembers")
            }
            _ => None,
        }
    }
}

/// The properties that each of the [`BUCKETS`] needs.
#[must_use]
pub fn properties() -> Value {
    json!({ "mode": "linearizable", "indexes": { "last": ["/round", "/last"] } })
}

impl Clients {
    /// Creates the clients. They have the numbers below [`Mix::clients`].
    #[must_use]
    pub fn new(mix: Mix, seed: u64) -> Self {
        let (clients, rounds) = ((0..mix.clients).map(|_| Client::default()).collect(), vec![Round::new(0, &mix)]);
        Self {
            mix,
            random: Random::new(seed),
            clients,
            rounds,
            redeliveries: VecDeque::new(),
            moment: 0,
            is_stopped: false,
        }
    }

    /// Lets the clients end their requests, and begin no further ones.
    pub fn stop(&mut self) {
        self.is_stopped = true;
    }

    /// Whether no client has a request in progress or planned.
    #[must_use]
    pub fn are_idle(&self) -> bool {
        self.clients.iter().all(|client| client.call.is_none() && client.tasks.is_empty())
    }

    /// The buckets and keys of all rounds so far.
    pub fn keys(&self) -> impl Iterator<Item = (&'static str, &str)> {
        self.rounds.iter().flat_map(|round| &round.places).map(|(bucket, key)| (*bucket, key.as_str()))
    }

    /// Adds a client for each round, which reads, queries and writes all its keys. Returns their numbers.
    pub fn survey(&mut self) -> std::ops::Range<usize> {
        let first = self.clients.len();
        for (number, round) in self.rounds.iter().enumerate() {
            let queries = BUCKETS.map(Task::Query).into_iter().filter(|_| round.data == Data::Lists);
            let tasks = queries.chain([Task::ReadAll, Task::WriteAll, Task::ReadAll]).map(|task| (number, task));
            self.clients.push(Client { tasks: tasks.collect(), is_last: true, ..Client::default() });
        }
        first..self.clients.len()
    }

    /// Returns the next attempt of a client, for one of these nodes. `None` if the client has finished.
    pub fn attempt(&mut self, client: usize, nodes: &[usize], now: Time) -> Option<Attempt> {
        let mut call = self.clients[client].call.take().or_else(|| self.begin(client, now))?;
        let others: Vec<usize> = nodes.iter().copied().filter(|node| call.nodes.last() != Some(node)).collect();
        let node = *self.random.pick(&others).unwrap_or(&nodes[0]);
        let (mut timeout, mut patience) = (self.mix.timeout, self.mix.timeout + Duration::from_secs(1));
        let hurry = Duration::from_millis(1) + self.random.duration(Duration::ZERO, HURRY);
        match self.random.below(100) {
            _ if self.clients[client].is_last => {}
            0..5 => timeout = hurry,
            5..15 if call.is_keyed => patience = hurry,
            _ => {}
        }
        let mut request = http::request(&call.request, timeout);
        if call.is_keyed {
            request.headers.push(("Idempotency-Key", format!("r{}-{}", call.round, call.index)));
            let queued = if call.request.has_job() { QUEUED } else { Duration::ZERO };
            let age = (now - call.began + queued).as_millis();
            request.headers.extend(call.tells_age.then(|| ("Idempotency-Age", age.to_string())));
        }
        let may_fail = timeout < self.mix.timeout || matches!(call.request, Request::Listing { has_index: true, .. });
        call.nodes.push(node);
        call.sent = self.moment(now);
        self.clients[client].call = Some(call);
        Some(Attempt { node, request, patience, may_fail })
    }

    fn begin(&mut self, client: usize, now: Time) -> Option<Call> {
        let (round, task) = match self.clients[client].tasks.pop_front() {
            Some(planned) => planned,
            None if self.is_stopped || self.clients[client].is_last => return None,
            None if self.is_redelivery_due() => return self.redeliveries.pop_front(),
            None => (self.current_round(), Task::Any),
        };
        let (request, mut effect) = self.rounds[round].draw(task, &self.clients[client].results, &mut self.random);
        (effect.client, effect.begin) = (client.to_string(), self.moment(now));
        // A deposit with an unknown outcome would blur the sum for the rest of the round.
        let must_end = self.clients[client].is_last || effect.additions.values().sum::<i64>() != 0;
        let is_keyed = request.writes() && (must_end || request.has_job() || self.random.chance(850));
        let index = self.rounds[round].begin(effect);
        // A job has waited in a queue, and its worker cannot tell whether it is the first.
        let tells_age = self.rounds[round].data == Data::Jobs && self.random.chance(500);
        let (nodes, may_be_applied) = (Vec::new(), false);
        Some(Call { round, index, request, began: now, is_keyed, nodes, may_be_applied, tells_age, sent: 0 })
    }

    fn is_redelivery_due(&self) -> bool {
        let is_due = |job: &Call| self.rounds[job.round].requests() >= job.index + REDELIVERY_REQUESTS;
        self.redeliveries.front().is_some_and(is_due)
    }

    fn current_round(&mut self) -> usize {
        if self.rounds.last().is_some_and(|round| round.data != Data::Jobs && round.requests() >= ROUND_REQUESTS) {
            self.rounds.push(Round::new(self.rounds.len(), &self.mix));
        }
        self.rounds.len() - 1
    }

    /// The time in ns. Events of the same instant keep their order.
    fn moment(&mut self, now: Time) -> u64 {
        self.moment = (self.moment + 1).max(now.as_nanos() as u64);
        self.moment
    }

    /// Takes the response to a client's attempt, or `None` if there was none. Returns the pause before its next attempt.
    pub fn receive(&mut self, client: usize, response: Option<&HttpResponse>, now: Time) -> Duration {
        let mut call = self.clients[client].call.take().expect("the client has made an attempt");
        let (moment, is_last) = (self.moment(now), self.clients[client].is_last);
        let round = &mut self.rounds[call.round];
        self.clients[client].results.clear();
        let reply = response.map_or(Reply::Unknown, |response| http::reply(&call.request, response));
        if let Some(mistake) = response.and_then(|response| call.mistake(&reply, response, now)) {
            round.complain(ANSWERED, &call, mistake, moment);
        }
        let repeats_after = match reply {
            Reply::Done(results) => {
                round.take_results(&call, &results, moment);
                if call.request.has_job() && call.nodes.len() == 1 {
                    self.redeliveries.push_back(Call { may_be_applied: true, ..call.clone() });
                }
                (call.may_be_applied, call.tells_age) = (true, true);
                let repeats = call.is_keyed && !is_last && self.random.chance(80);
                if !repeats && !is_last && !self.is_stopped {
                    let next = round.follow_up(&call.request, &mut self.random);
                    self.clients[client].tasks.extend(next.map(|task| (call.round, task)));
                }
                self.clients[client].results = results;
                repeats.then_some(Duration::ZERO)
            }
            Reply::Refused(problem) => {
                round.take_refusal(&call, &problem, moment);
                None
            }
            Reply::Unexpected(what) => {
                round.complain(ANSWERED, &call, &what, moment);
                None
            }
            failure @ (Reply::NotApplied | Reply::Unknown | Reply::Forgotten) => {
                call.may_be_applied |= !matches!(failure, Reply::NotApplied);
                call.tells_age |= call.may_be_applied;
                let is_safe = call.is_keyed || !call.may_be_applied || !call.request.writes();
                let is_worthwhile = call.nodes.len() < ATTEMPTS_MAX && !matches!(failure, Reply::Forgotten);
                let repeats = is_safe && is_worthwhile && (is_last || !self.is_stopped);
                if !repeats && is_last {
                    round.complain(ANSWERED, &call, &format!("fails in the end: {response:?}"), moment);
                } else if !repeats && !call.may_be_applied {
                    round.end(call.index, Outcome::NotApplied, moment);
                }
                let has_waited = response.is_none() && call.nodes.len() == 1;
                repeats.then(|| if has_waited { Duration::ZERO } else { RETRY_PAUSE * call.nodes.len() as u32 })
            }
        };
        self.clients[client].call = repeats_after.map(|_| call);
        let has_task = !self.clients[client].tasks.is_empty();
        repeats_after.unwrap_or_else(|| if has_task { Duration::ZERO } else { self.random.around(self.mix.think) })
    }

    /// Judges the history as it was known at this time. Returns each broken promise with its explanation.
    #[must_use]
    pub fn judge(&self, until: Time) -> Vec<(&'static str, String)> {
        let until = u64::try_from(until.as_nanos()).unwrap_or(u64::MAX);
        self.rounds.iter().flat_map(|round| round.judge(until)).collect()
    }

    /// Counts the requests with several keys by what became of them.
    #[must_use]
    pub fn counts(&self) -> Vec<(&'static str, usize)> {
        let mut counts = std::collections::BTreeMap::new();
        self.rounds.iter().flat_map(Round::fates).for_each(|fate| *counts.entry(fate).or_default() += 1);
        counts.into_iter().collect()
    }
}
