//! Clients without I/O. The caller sends each attempt to a node, hands back the response, and waits as long as it is told.

pub(crate) mod caller;
pub(crate) mod http;
mod requests;

use std::time::Duration;

use rondo_simulation::Random;

use crate::history::{Answer, Bucket, Call, KeyHistory, Kind, NEVER, Quorum, Request, Time, Usage};
use http::{Codec, HttpRequest, HttpResponse, Reply};
use requests::Habits;

/// The attempts after which a client gives up.
const ATTEMPTS_MAX: usize = 8;
/// The number of clients of a key that is not used alone.
const TEAM: usize = 3;
/// After this many writes with an unknown outcome the clients leave a key, because these would explain almost any answer.
const GIVEN_UP_MAX: usize = 2;
/// The most lines of a batch.
const LINES_MAX: usize = 4;
/// The batches of several lines whose first answer is lost, per thousand.
const LOST_BATCHES: u64 = 400;

/// What the clients do.
#[derive(Clone, Debug)]
pub struct Workload {
    /// The buckets, which the caller creates. Each usage needs one that suits it.
    pub buckets: Vec<Bucket>,
    /// The keys that are in use at a time. After some calls, a new key takes the place of each.
    pub usages: Vec<Usage>,
    /// The mean time between an answer and the next request.
    pub think: Duration,
    /// The longest time that a client waits now and then, also before it repeats a request.
    pub pause_max: Duration,
    /// Whether clients always send their last context, and only their writes remove values.
    pub has_sessions: bool,
    /// Whether a key gets a short TTL at first, and clients renew it for good just in time.
    pub renews: bool,
    /// Whether clients of linearizable buckets send bounds and JSON Patches, which need cluster version 8.
    pub has_guards: bool,
    /// Whether all writes have a condition and an idempotency key.
    pub is_conditional: bool,
    /// The requests that go into a batch, per thousand.
    pub batches: u64,
    /// The requests that are a batch with several lines on their key, per thousand. Their order needs cluster version 9.
    pub long_batches: u64,
    /// The bytes by which each plain value is longer.
    pub padding: usize,
    /// How many of three clients number their writes, as the libraries do.
    pub numbering: usize,
    /// The number of regions with clients. With several, the caller gives eventual buckets the R and W `local-quorum`.
    pub regions: usize,
}

impl Workload {
    /// Keys with one client and with several, this many of each, with small values and without batches.
    pub fn new(buckets: Vec<Bucket>, (alone, shared): (usize, usize), think: Duration) -> Self {
        let usages = [vec![Usage::Alone; alone], vec![Usage::Shared; shared]].concat();
        Self {
            buckets,
            usages,
            think,
            pause_max: Duration::from_secs(6),
            has_sessions: false,
            renews: false,
            has_guards: false,
            is_conditional: false,
            batches: 0,
            long_batches: 0,
            padding: 0,
            numbering: 2,
            regions: 1,
        }
    }
}

#[derive(Debug)]
struct Client {
    /// The index of its usage in the workload. `None` if it only reads a key for a survey.
    team: Option<usize>,
    /// Its present call, or the lines of its present batch.
    open: Vec<OpenCall>,
    /// The number of its retries. Each ends its series.
    retries: usize,
}

#[derive(Clone, Copy, Debug)]
struct OpenCall {
    key: usize,
    call: usize,
    /// Whether an attempt has succeeded, or had an unknown outcome.
    may_be_applied: bool,
    /// Whether that is more than a response which the client has lost on purpose. Such an attempt may still be under way.
    may_be_running: bool,
}

/// All clients of a cluster. They are numbered from 0.
#[derive(Debug)]
pub struct Clients {
    workload: Workload,
    random: Random,
    codec: Codec,
    clients: Vec<Client>,
    /// The index of the present key of each team.
    keys: Vec<usize>,
    histories: Vec<KeyHistory>,
    habits: Vec<Habits>,
    surveys: usize,
    is_stopped: bool,
}

impl Clients {
    /// The time after which the caller leaves a node that does not respond.
    pub const SILENCE: Duration = Duration::from_secs(2);

    /// `epoch` is the time since 1970 from which the caller counts.
    pub fn new(workload: Workload, seed: u64, epoch: Duration) -> Self {
        let mut all = Self {
            random: Random::new(seed),
            codec: Codec { epoch, padding: ".".repeat(workload.padding) },
            clients: Vec::new(),
            keys: Vec::new(),
            histories: Vec::new(),
            habits: Vec::new(),
            surveys: 0,
            is_stopped: false,
            workload,
        };
        for (team, usage) in all.workload.usages.clone().into_iter().enumerate() {
            let (key, size) = (all.new_key(usage), if usage == Usage::Alone { 1 } else { TEAM });
            all.keys.push(key);
            all.clients.extend((0..size).map(|_| Client { team: Some(team), open: Vec::new(), retries: 0 }));
        }
        all
    }

    /// The number of clients.
    pub fn count(&self) -> usize {
        self.clients.len()
    }

    /// The region whose nodes a client must ask. Every other team is in one region, and the rest are spread over all.
    pub fn region_of(&self, client: usize) -> usize {
        self.clients[client].team.map_or(0, |team| if team % 2 == 0 { team / 2 } else { client })
            % self.workload.regions
    }

    /// The histories of all keys so far.
    pub fn histories(&self) -> &[KeyHistory] {
        &self.histories
    }

    /// Lets the clients finish their calls, and begin no new ones.
    pub fn stop(&mut self) {
        self.is_stopped = true;
    }

    /// Whether no call is in progress.
    pub fn are_idle(&self) -> bool {
        self.clients.iter().all(|client| client.open.is_empty())
    }

    /// Begins a survey of a cluster at rest: each key is read at each of its `nodes` with R=1, which repairs nothing. Returns a
    /// new client for each read, and the node that it must ask.
    pub fn survey(&mut self, nodes: impl Fn(&KeyHistory) -> Vec<usize>, now: Time) -> Vec<(usize, usize)> {
        self.surveys += 1;
        let mut readers = Vec::new();
        for key in 0..self.histories.len() {
            let is_linearizable = self.histories[key].bucket.kind == Kind::Linearizable;
            let quorum = if is_linearizable { Quorum::Majority } else { Quorum::One };
            for node in nodes(&self.histories[key]) {
                let client = self.clients.len();
                self.clients.push(Client { team: None, open: Vec::new(), retries: 0 });
                self.begin(client, key, Request { quorum, ..Request::default() }, now).survey = Some(self.surveys);
                readers.push((client, node));
            }
        }
        readers
    }

    /// Returns the next attempt of a client, and the one of `nodes` that gets it. `None` once the client has finished.
    pub fn attempt(&mut self, client: usize, nodes: &[usize], now: Time) -> Option<(usize, HttpRequest)> {
        if self.clients[client].open.is_empty() {
            let key = self.key_of(self.clients[client].team.filter(|_| !self.is_stopped)?);
            self.draw(client, key, now);
        }
        let open = &self.clients[client].open;
        let (OpenCall { key, call, .. }, may_be_applied) = (open[0], open.iter().any(|it| it.may_be_applied));
        let (history, calls) = (&mut self.histories[key], call..call + open.len());
        let last = history.calls[call].nodes.last();
        let others: Vec<usize> = nodes.iter().copied().filter(|node| last != Some(node)).collect();
        let node = *self.random.pick(&others).or(nodes.first())?;
        history.calls[calls.clone()].iter_mut().for_each(|call| call.nodes.push(node));
        let (mut http, age) = (self.codec.request(history, calls), now - history.calls[call].began);
        http.headers.extend(may_be_applied.then(|| ("Idempotency-Age", age.as_millis().to_string())));
        if may_be_applied {
            self.clients[client].retries += 1;
        } else if (client + key) % TEAM < self.workload.numbering {
            let series = format!("{client}-{key}-{}:{}", self.clients[client].retries, call + 1);
            http.headers.push(("Idempotency-Series", series));
        }
        Some((node, http))
    }

    /// Takes the response to the last attempt of a client, or `None` if none has come. Returns the pause before its next one. If
    /// any line of a batch has failed, the client sends the whole batch again.
    pub fn receive(&mut self, client: usize, response: Option<&HttpResponse>, now: Time) -> Duration {
        let mut open = std::mem::take(&mut self.clients[client].open);
        let OpenCall { key, call: first, .. } = *open.first().expect("the client has made an attempt");
        let (history, habits) = (&self.histories[key], &self.habits[key]);
        let calls = &history.calls[first..first + open.len()];
        let (has_key, attempts) = (calls.iter().any(|call| call.request.has_key), calls[0].nodes.len());
        let lost_answers = if calls.len() > 1 { LOST_BATCHES } else { habits.lost_answers };
        let is_lost = has_key && attempts == 1 && self.random.chance(lost_answers);
        let is_long = !self.is_stopped && self.random.chance(if is_lost { 200 } else { habits.long_pauses });
        let reply_to = |call| response.map(|it| self.codec.reply(history, call, it)).unwrap_or_default();
        let mut replies = Vec::from_iter(calls.iter().map(reply_to));
        for (open, reply) in open.iter_mut().zip(&mut replies) {
            let call = &mut self.histories[key].calls[open.call];
            if reply.is_replayed && !(has_key && attempts > 1) {
                // This answer is not lost on purpose, so that the judge sees it.
                reply.answer = Answer::Unexpected("a replayed answer to a request that is no retry".into());
                continue;
            }
            open.may_be_running |= reply.answer == Answer::Unknown;
            if is_lost {
                call.is_first_answer_lost |= !matches!(reply.answer, Answer::NotApplied | Answer::Unknown);
                *reply = Reply::default();
            }
            open.may_be_applied |= matches!(reply.answer, Answer::Unknown | Answer::Written(_)) && call.is_given_up();
        }
        let may_repeat = attempts < ATTEMPTS_MAX && (has_key || !open[0].may_be_applied);
        if may_repeat && replies.iter().any(Reply::may_pass) {
            self.clients[client].open = open;
        } else {
            open.into_iter().zip(replies).for_each(|(open, reply)| self.end(open, reply, now));
        }
        let most = if is_long { self.workload.pause_max } else { 2 * self.workload.think };
        self.random.duration(Duration::from_millis(1), most)
    }

    /// Begins the next call of a client, or a batch of several.
    fn draw(&mut self, client: usize, key: usize, now: Time) {
        let may_be_long = self.workload.long_batches > 0 && self.histories[key].usage != Usage::Counter;
        if !may_be_long || !self.random.chance(self.workload.long_batches) {
            let request = self.habits[key].request(&mut self.random, &self.histories[key], client);
            self.begin(client, key, request, now);
            return;
        }
        for place in 0..2 + self.random.index(LINES_MAX - 1) {
            let request = self.habits[key].line(&mut self.random, &self.histories[key], client, place);
            self.begin(client, key, request, now).line = Some(place);
        }
    }

    fn begin(&mut self, client: usize, key: usize, request: Request, began: Time) -> &mut Call {
        let (region, calls) = (self.region_of(client), &mut self.histories[key].calls);
        let call = calls.len();
        self.clients[client].open.push(OpenCall { key, call, may_be_applied: false, may_be_running: false });
        calls.push(Call { client, region, request, began, ended: NEVER, ..Call::default() });
        &mut calls[call]
    }

    fn end(&mut self, open: OpenCall, reply: Reply, now: Time) {
        let history = &mut self.histories[open.key];
        let is_single_copy = history.usage == Usage::Alone || history.bucket.kind == Kind::Linearizable;
        // An earlier attempt may pass later. In an eventual bucket, it may also have passed at a replica that is away now.
        let is_refusal_final = !open.may_be_applied || is_single_copy && !open.may_be_running;
        let is_final = match reply.answer {
            Answer::Read(_) | Answer::Written(_) | Answer::Unexpected(_) => true,
            Answer::Refused(_) => is_refusal_final || reply.is_final,
            Answer::NotApplied if reply.is_overtaken => is_refusal_final,
            Answer::NotApplied | Answer::Unknown => !open.may_be_applied,
        };
        if is_final {
            let (call, Reply { answer, context, etag, is_sloppy, .. }) = (&mut history.calls[open.call], reply);
            *call = Call { answer, context, etag, is_sloppy, ended: now, ..std::mem::take(call) };
        }
    }

    /// The key on which a team makes its next call.
    fn key_of(&mut self, team: usize) -> usize {
        let key = self.keys[team];
        let KeyHistory { calls, usage, .. } = &self.histories[key];
        let is_open = |call| self.clients.iter().flat_map(|it| &it.open).any(|it| (it.key, it.call) == (key, call));
        let given_up = (0..calls.len()).filter(|&call| calls[call].is_given_up() && !is_open(call));
        if *usage != Usage::Counter && (calls.len() >= self.habits[key].calls_max || given_up.count() >= GIVEN_UP_MAX) {
            self.keys[team] = self.new_key(*usage);
        }
        self.keys[team]
    }

    fn new_key(&mut self, usage: Usage) -> usize {
        let suits = |bucket: &Bucket| match usage {
            Usage::Alone => !bucket.is_sloppy,
            Usage::Shared => true,
            Usage::Counter => bucket.ttl.is_none() && matches!(bucket.kind, Kind::Merge | Kind::Linearizable),
        };
        let buckets: Vec<Bucket> = self.workload.buckets.iter().copied().filter(suits).collect();
        let bucket = *self.random.pick(&buckets).expect("the workload has a bucket for each usage");
        let history = KeyHistory { bucket, key: bucket.key(self.histories.len()), usage, calls: Vec::new() };
        self.habits.push(Habits::draw(&mut self.random, &history, &self.workload));
        self.histories.push(history);
        self.histories.len() - 1
    }
}
