//! The clients. Each has one request at a time, remembers the contexts it has seen, and asks any node that serves.

use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::time::Duration;

use bytes::Bytes;
use rondo_coordinator::{ConsistencyLevel, ListRequest, Now, Origin, QuorumKind, ReadRequest, WriteRequest};
use rondo_ring::{FirstN, Random};
use rondo_simulation::mutant;
use rondo_storage::Key;
use rondo_storage::engine::Durability;
use rondo_storage::store::{BlindPut, Change, Condition, WallClock};
use rondo_storage::versions::{CausalContext, Conflict, Metadata};

use crate::exclusions;
use crate::history::{Acknowledged, Answer, ClientRequest, ListRecord, Op, ReadRecord, WriteRecord};
use crate::invariants::{self, listings, planned, read_your_writes};
use crate::world::World;

/// Name of the invariant that no request fails once the cluster is at rest.
pub(crate) const AVAILABLE: &str = "every key can be read and written in the end";
/// The timeout of those requests.
pub(crate) const LAST_TIMEOUT: Duration = Duration::from_secs(5);

/// The state of one client.
#[derive(Clone, Debug, Default)]
pub(crate) struct Client {
    /// The last context seen for each key.
    seen: BTreeMap<Key, CausalContext>,
    /// The number of its request in progress.
    pub(crate) waiting: Option<u64>,
    /// What it reads next: the key that it has written, and the lowest R that must find the write.
    reads_back: Option<(Key, u8)>,
    /// Whether it has only one request, after all faults, which must succeed.
    pub(crate) is_last: bool,
}

/// The parameters of a read.
struct ReadOptions {
    r: (ConsistencyLevel, u8),
    quorum: QuorumKind,
    at_least: Option<CausalContext>,
    timeout: Duration,
}

impl World {
    pub(crate) fn client_acts(&mut self, client: usize) {
        if self.clients[client].waiting.is_some() || self.clients_are_stopped() {
            return;
        }
        let Some(node) = self.any_answering() else { return self.next_turn(client) };
        let (key, turn) = (self.any_key(), self.random.below(1_000));
        if let Some((key, r)) = self.clients[client].reads_back.take() {
            let (r, timeout) = (self.level(&key, r), self.timeout());
            self.reads(client, node, key, ReadOptions { r, quorum: QuorumKind::Strict, at_least: None, timeout });
        } else if self.setup.bucket(&key).is_linearizable {
            self.client_uses_register(client, node, key);
        } else if self.setup.writes_until.is_some_and(|until| self.now >= until) {
            self.client_reads(client, node, key);
        } else if turn < self.setup.writes {
            self.client_writes(client, node, key);
        } else if turn < self.setup.writes + (1_000 - self.setup.writes) / 10 {
            self.client_lists(client, node, &key);
        } else {
            self.client_reads(client, node, key);
        }
    }

    /// Lets a client think, and then send its next request.
    pub(crate) fn next_turn(&mut self, client: usize) {
        self.clients[client].waiting = None;
        let think = self.random.around(self.setup.think);
        self.after(think, move |world| world.client_acts(client));
    }

    /// Whether no client waits for an answer.
    pub(crate) fn is_answered(&self) -> bool {
        self.clients.iter().all(|client| client.waiting.is_none())
    }

    /// Adds a client for one of the last requests.
    pub(crate) fn last_client(&mut self) -> usize {
        self.clients.push(Client { is_last: true, ..Client::default() });
        self.clients.len() - 1
    }

    pub(crate) fn any_key(&mut self) -> Key {
        let keys = &self.setup.buckets[self.random.index(self.setup.buckets.len())].keys;
        keys[self.random.index(keys.len())].clone()
    }

    pub(crate) fn timeout(&mut self) -> Duration {
        let for_distance = self.setup.geography.map_or(Duration::ZERO, |geography| 10 * geography.round_trip);
        self.random.duration(Duration::from_millis(300), Duration::from_secs(4)) + for_distance
    }

    /// Draws R or W. Some draws use a word instead of a number.
    fn quorum(&mut self, key: &Key) -> (ConsistencyLevel, u8) {
        let n = self.n(key);
        match self.random.below(8) {
            0 => (ConsistencyLevel::One, 1),
            1 => (ConsistencyLevel::All, n),
            2 => {
                let count = 1 + self.random.below(n.into()) as u8;
                self.level(key, count)
            }
            _ => (ConsistencyLevel::Quorum, n / 2 + 1),
        }
    }

    /// The N with which the checkers count. If the number of replicas changes, they take 1, 2 and 3 for one, a quorum and all.
    fn n(&self, key: &Key) -> u8 {
        self.setup.fixed_n(key).unwrap_or(3)
    }

    /// The level for this number of replicas, and the number.
    fn level(&self, key: &Key, count: u8) -> (ConsistencyLevel, u8) {
        let level = match count {
            _ if self.setup.fixed_n(key).is_some() => ConsistencyLevel::Count(count),
            1 => ConsistencyLevel::One,
            2 => ConsistencyLevel::Quorum,
            _ => ConsistencyLevel::All,
        };
        (level, count)
    }

    fn quorum_kind(&mut self) -> QuorumKind {
        if self.random.chance(self.setup.sloppy) { QuorumKind::Sloppy } else { QuorumKind::Strict }
    }

    fn open_op(&mut self, client: usize, node: usize, request: ClientRequest, timeout: Duration) -> u64 {
        let id = self.serial();
        self.trace.event(self.now, node, "asked", id, || format!("client {client}: {}", shown(&request)));
        let (began, deadline) = (self.now, self.now + timeout);
        let op = Op { node, request, began, deadline, stopped_until: None, ended: None, answers: 0, orphaned: false };
        self.history.ops.insert(id, op);
        self.clients[client].waiting = Some(id);
        id
    }

    fn client_writes(&mut self, client: usize, node: usize, key: Key) {
        let label = Bytes::from(format!("c{client}-{}", self.serial()));
        let ((mut w, mut required), mut timeout) = (self.quorum(&key), self.timeout());
        let mut change = self.change(client, &key, &label);
        if self.clients[client].is_last {
            (w, required, timeout) = (ConsistencyLevel::Quorum, self.n(&key) / 2 + 1, LAST_TIMEOUT);
            change = Change { condition: None, blind: BlindPut::Overwrite, value: Some(label.clone()), ..change };
        }
        let asked = WriteRecord {
            key: key.clone(),
            label: label.clone(),
            w: required,
            n: self.n(&key),
            durable: change.durability == Durability::Fsync,
            began: self.now,
            deletes: change.value.is_none(),
            sloppy: false,
            conditional: change.condition.is_some(),
        };
        self.history.key(&key).writes.insert(label.clone(), asked.clone());
        let op = self.open_op(client, node, ClientRequest::Write(asked), timeout);
        let write_id = NonZeroU64::new(self.random.bits() >> 1 | 1).expect("an odd number is not 0");
        let (n, deadline) = self.n_and_deadline(node, &key, timeout);
        let (quorum, origin) = (self.quorum_kind(), Origin::Client { write_id });
        let is_blind = change.context.is_none() && change.condition.is_none() && change.blind == BlindPut::Overwrite;
        let has_majority = required > self.n(&key) / 2;
        if is_blind && quorum == QuorumKind::Strict && (has_majority || self.setup.fixed_n(&key).is_none()) {
            self.history.key(&key).overwrites.insert(label, has_majority);
        }
        let request = WriteRequest { key, change, n, w, quorum, deadline, origin, locality: Default::default() };
        self.ask(
            node,
            |service| service.write(request, None),
            move |world, it| world.answer(op, &Answer::Write(it.result)),
        );
    }

    /// What the HTTP server of a node adds to a request.
    pub(crate) fn n_and_deadline(&self, node: usize, key: &Key, timeout: Duration) -> (FirstN, Now) {
        let service = &self.process(node).service;
        (service.bucket(key.bucket()).first_n(), service.now() + timeout)
    }

    fn change(&mut self, client: usize, key: &Key, label: &Bytes) -> Change {
        let stays = self.setup.stays(key);
        let context = self.clients[client].seen.get(key).cloned().filter(|_| self.random.chance(600));
        let blind = if self.random.chance(300) { BlindPut::Sibling } else { BlindPut::Overwrite };
        let condition = match self.random.below(20) {
            0 => Some(Condition::Absent),
            1 => Some(Condition::Present),
            _ => None,
        };
        let deletes = !stays && self.random.chance(self.setup.deletes);
        Change {
            context,
            blind,
            conflict: Conflict::Siblings,
            condition,
            value: (!deletes).then(|| label.clone()),
            metadata: Metadata { content_type: label.clone(), ..Metadata::default() },
            ttl: None,
            siblings_max: 12,
            edit: None,
            attempt: Default::default(),
            findings: Default::default(),
            further_versions: None,
            durability: if self.random.chance(100) { Durability::Interval } else { Durability::Fsync },
        }
    }

    fn client_reads(&mut self, client: usize, node: usize, key: Key) {
        let (r, timeout) = (self.quorum(&key), self.timeout());
        let at_least = self.clients[client].seen.get(&key).cloned().filter(|_| self.random.chance(300));
        let quorum = self.quorum_kind();
        self.reads(client, node, key, ReadOptions { r, quorum, at_least, timeout });
    }

    /// Reads every key from all replicas. A damaged row is noticed and repaired only when its replica reads it, and the
    /// clients may not have read it.
    pub(crate) fn everything_is_read(&mut self) {
        for key in self.setup.keys() {
            let Some(node) = self.any_answering() else { return };
            let are_all_up = self.replicas(&key).iter().all(|&replica| self.nodes[replica].process.is_some());
            let r = self.level(&key, if are_all_up { self.n(&key) } else { self.n(&key) / 2 + 1 });
            let client = self.last_client();
            self.reads(
                client,
                node,
                key,
                ReadOptions { r, quorum: QuorumKind::Strict, at_least: None, timeout: LAST_TIMEOUT },
            );
        }
        self.every_register_is_read();
    }

    /// Writes every key with a quorum.
    pub(crate) fn everything_is_written(&mut self) {
        for key in self.setup.keys() {
            let (Some(node), client) = (self.any_answering(), self.last_client()) else { return };
            self.client_writes(client, node, key);
        }
        self.every_register_is_written();
    }

    fn reads(&mut self, client: usize, node: usize, key: Key, reading: ReadOptions) {
        let ReadOptions { r: (r, required), quorum, at_least, timeout } = reading;
        let votes = self.informed_votes(node, required);
        let must_cover = read_your_writes::must_cover(self.history.key(&key), votes);
        let asked =
            ReadRecord { key: key.clone(), r: required, n: self.n(&key), at_least: at_least.clone(), must_cover };
        let op = self.open_op(client, node, ClientRequest::Read(asked), timeout);
        let (n, deadline) = self.n_and_deadline(node, &key, timeout);
        let r = if mutant("reads one") { ConsistencyLevel::One } else { r };
        let at_least = at_least.filter(|_| !mutant("ignores contexts"));
        let request = ReadRequest { key, n, r, quorum, at_least, unsettled: None, siblings_bytes_max: None, deadline };
        self.ask(
            node,
            |service| service.read(request, None),
            move |world, it| world.answer(op, &Answer::Read(it.result)),
        );
    }

    /// How many of the R votes for a read at this node come from replicas that know all that they have acknowledged. A read with
    /// several votes learns from the others that a replica has an old disk, or was removed.
    fn informed_votes(&self, node: usize, r: u8) -> u8 {
        let may_be_stale = r == 1 && (self.has_unnoticed_old_disk(node) || self.counts_on_a_removed_member(node));
        if exclusions::STALE_VOTE.applies_if(may_be_stale) { 0 } else { r }
    }

    /// Lists the bucket of a key, often in several pages.
    fn client_lists(&mut self, client: usize, node: usize, key: &Key) {
        let ((r, required), timeout) = (self.quorum(key), self.timeout());
        let random = &mut Random::new(self.history.ops.len() as u64);
        let asked = listings::draw(random, key, self.informed_votes(node, required));
        let limit = self.setup.bucket(key).keys.len() / [1, 1, 3][random.index(3)] + 1;
        let quorum = if random.chance(self.setup.sloppy) { QuorumKind::Sloppy } else { QuorumKind::Strict };
        let ListRecord { selection, only_siblings, .. } = asked.clone();
        let op = self.open_op(client, node, ClientRequest::List(asked), timeout);
        let (n, deadline) = self.n_and_deadline(node, key, timeout);
        let request = ListRequest {
            bucket: key.bucket().into(),
            selection,
            only_siblings,
            after: None,
            progress: None,
            limit,
            n,
            r,
            quorum,
            conflict: Conflict::Siblings,
            now_us: self.nodes[node].wall.now_us(),
            deadline,
        };
        self.ask(
            node,
            |service| async move { listings::list(&service, request).await },
            move |world, it| world.answer(op, &Answer::List(it)),
        );
    }

    /// Passes the answer of a node to its client.
    pub(crate) fn answer(&mut self, id: u64, answer: &Answer) {
        if mutant("answers twice") && self.random.chance(20) {
            self.on_answer(id, answer);
        }
        if !(mutant("swallows answers") && self.random.chance(20)) {
            self.on_answer(id, answer);
        }
    }

    fn on_answer(&mut self, id: u64, answer: &Answer) {
        let now = self.now;
        let Some(op) = self.history.ops.get_mut(&id) else { return };
        op.answers += 1;
        op.ended.get_or_insert(now);
        let op = op.clone();
        let mut answer = answer.clone();
        if mutant("denies writes") {
            deny(&mut answer);
        }
        self.trace.event(now, op.node, "answers", id, || format!("{}: {}", shown(&op.request), outcome(&answer)));
        self.history.count(answer.kind());
        let has_left = self.nodes[op.node].id.and_then(|id| self.topology().member(id)).is_none();
        planned::on_answer(&mut self.history, &op, &answer, has_left, now);
        invariants::on_answer(&mut self.history, &op, &answer, now);
        self.remember(id, &op, &answer);
        if let Some(client) = self.clients.iter().position(|client| client.waiting == Some(id)) {
            if self.clients[client].is_last && matches!(answer, Answer::Read(Err(_)) | Answer::Write(Err(_))) {
                self.violated(AVAILABLE, [format!("{}: {}", shown(&op.request), outcome(&answer))]);
            }
            self.next_turn(client);
        }
    }

    /// Records what the client has seen, and which writes were acknowledged.
    fn remember(&mut self, id: u64, op: &Op, answer: &Answer) {
        let client = self.clients.iter().position(|client| client.waiting == Some(id));
        let (key, context) = match (&op.request, answer) {
            (ClientRequest::Write(asked), Answer::Write(Ok(written))) => {
                let (dot, at) = (written.dot, self.now);
                // The answer says whether a fallback counted. If not, the write is as good as one with a strict quorum.
                let asked_as = WriteRecord { sloppy: written.sloppy, ..asked.clone() };
                if written.sloppy {
                    self.history.count("sloppy acknowledgements");
                }
                self.history.key(&asked.key).writes.insert(asked.label.clone(), asked_as.clone());
                let acknowledged = Acknowledged { write: asked_as, dot, at };
                self.history.key(&asked.key).acknowledged.push(acknowledged);
                if let Some(client) = client.filter(|_| self.random.chance(self.setup.reads_back)) {
                    self.clients[client].reads_back = Some((asked.key.clone(), asked.n + 1 - asked.w));
                }
                (&asked.key, written.context.clone())
            }
            (ClientRequest::Read(asked), Answer::Read(Ok(read))) => (&asked.key, read.object.context.clone()),
            _ => return,
        };
        if let Some(client) = client {
            self.clients[client].seen.insert(key.clone(), context);
        }
    }

    /// The clients of a dead node notice that their connection broke.
    pub(crate) fn drop_requests_to(&mut self, node: usize) {
        for client in 0..self.clients.len() {
            let Some(id) = self.clients[client].waiting else { continue };
            if self.registers.was_sent_to(id, node) {
                self.next_turn(client);
                continue;
            }
            let Some(op) = self.history.ops.get_mut(&id).filter(|op| op.node == node) else { continue };
            op.orphaned = true;
            self.history.count("requests whose node died");
            self.next_turn(client);
        }
    }

    /// The clients of a stopped node wait until it resumes.
    pub(crate) fn clients_wait_for(&mut self, node: usize) {
        let until = self.nodes[node].paused_until + Duration::from_millis(5);
        for op in self.history.ops.values_mut().filter(|op| op.node == node && op.ended.is_none()) {
            op.stopped_until = op.stopped_until.max(Some(until));
        }
    }
}

/// Turns every failed write into one that was not applied.
fn deny(answer: &mut Answer) {
    use rondo_coordinator::{Failure, Outcome};
    if let Answer::Write(Err(Failure::Unavailable { outcome, .. } | Failure::TimedOut { outcome, .. })) = answer {
        *outcome = Outcome::NotApplied;
    }
}

fn shown(asked: &ClientRequest) -> String {
    match asked {
        ClientRequest::Write(write) => {
            let what = if write.deletes { "deletes" } else { "puts" };
            let durable = if write.durable { "" } else { ", interval" };
            format!("{what} {:?} as {} W={}{durable}", write.key, String::from_utf8_lossy(&write.label), write.w)
        }
        ClientRequest::Read(read) => {
            format!("gets {:?} R={} context {}", read.key, read.r, read.at_least.is_some())
        }
        ClientRequest::List(list) => format!("lists {} R={}", list.bucket, list.r),
    }
}

fn outcome(answer: &Answer) -> String {
    match answer {
        Answer::Write(Ok(answer)) => format!("{:?}, {} acks", answer.dot, answer.acks),
        Answer::Write(Err(failure)) | Answer::Read(Err(failure)) | Answer::List(Err(failure)) => format!("{failure:?}"),
        Answer::Read(Ok(answer)) => {
            let labels: Vec<_> = answer
                .object
                .siblings
                .iter()
                .map(|s| format!("{}{:?}", String::from_utf8_lossy(&s.metadata.content_type), s.dot))
                .collect();
            format!("{labels:?} of {:?}", answer.object.context)
        }
        Answer::List(Ok(answer)) => format!("{} keys", answer.items.len()),
    }
}
