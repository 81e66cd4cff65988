//! A client. It sends one request at a time to any node, with the context that it last saw for the key.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rondo_coordinator::{ReadAnswer, WriteAnswer};
use rondo_ring::Random;
use rondo_sim::history::{Acknowledged, Answer, ClientRequest, ListRecord, ReadRecord, WriteRecord};
use rondo_sim::invariants::read_your_writes;
use rondo_storage::Key;
use rondo_storage::versions::CausalContext;
use rondo_tests::Request;

use super::http_history;
use super::stage::{Misreport, Stage};
use super::world::stays;

/// Requests per thousand with a sloppy quorum.
const SLOPPY: u64 = 150;

/// What a client last saw of a key.
#[derive(Clone)]
struct SeenVersions {
    token: String,
    context: CausalContext,
}

pub(crate) struct Client {
    stage: Arc<Stage>,
    number: usize,
    random: Random,
    writes: u64,
    seen: BTreeMap<Key, SeenVersions>,
}

impl Client {
    pub(crate) fn new(stage: Arc<Stage>, number: usize, seed: u64) -> Self {
        Self { stage, number, random: Random::new(seed ^ (number as u64) << 32), writes: 0, seen: BTreeMap::new() }
    }

    /// Sends requests until the test ends.
    pub(crate) fn run(mut self) {
        for _ in rondo_tests::turns(&self.stage.clone().stop) {
            let key = self.stage.keys[self.random.index(self.stage.keys.len())].clone();
            match self.random.below(100) {
                0..45 => self.writes(key),
                45..97 => self.reads(key),
                _ => self.lists(),
            }
        }
    }

    /// Chooses a node, mostly one without a fault.
    fn node(&mut self) -> usize {
        let nodes = self.stage.addresses.len();
        let node = self.random.index(nodes);
        let well = |&node: &usize| !self.stage.has_fault(node);
        if self.random.chance(50) { node } else { (node..nodes).chain(0..node).find(well).unwrap_or(node) }
    }

    fn timeout(&mut self) -> Duration {
        Duration::from_millis(1_000 + self.random.below(2_000))
    }

    fn count(&mut self) -> u8 {
        match self.random.below(8) {
            0 => 1,
            1 => self.stage.n,
            _ => self.stage.n / 2 + 1,
        }
    }

    fn sloppy(&mut self, request: Request) -> Request {
        let kind = if self.random.chance(SLOPPY) { "sloppy" } else { "strict" };
        request.header("Rondo-Quorum", kind)
    }

    fn writes(&mut self, key: Key) {
        let (node, timeout, w) = (self.node(), self.timeout(), self.count());
        self.writes += 1;
        let label = Bytes::from(format!("text/c{}-{}", self.number, self.writes));
        let last_seen = self.seen.get(&key).cloned().filter(|_| self.random.chance(700));
        // A delete without a context replaces what its replica holds. The test would not know what that was if there is
        // no answer.
        let deletes = !stays(&key) && last_seen.is_some() && self.random.chance(250);
        let asked = WriteRecord {
            key: key.clone(),
            label: label.clone(),
            w,
            n: self.stage.n,
            durable: true,
            began: self.stage.now(),
            deletes,
            sloppy: false,
            conditional: !deletes && self.random.chance(50),
        };
        let claimed = if self.stage.misreport == Misreport::Quorums { 1 } else { w };
        let method = if deletes { "DELETE" } else { "PUT" };
        let mut request = http_history::object(method, self.stage.addresses[node], &key, timeout).w(claimed);
        request = self.sloppy(request);
        if !deletes {
            request = request.header("Content-Type", String::from_utf8_lossy(&label)).body(label.to_vec());
            if asked.conditional {
                request = request.header("If-None-Match", "*");
            }
        }
        request = last_seen.iter().fold(request, |request, seen| request.context(&seen.token));
        self.stage.will_replace(&label, last_seen.map(|seen| seen.context).unwrap_or_default());
        let op = self.stage.open(node, ClientRequest::Write(asked.clone()), timeout);
        let answer = match request.try_send() {
            Ok(answer) => answer,
            Err(why) => return self.stage.close(op, Err(&why)),
        };
        let mut written = http_history::written(&self.stage.tokens, &key, &answer);
        if self.stage.misreport == Misreport::Outcomes {
            written = written.map_err(|_| rondo_coordinator::Failure::Busy);
        }
        if let Ok(written) = &written {
            self.on_written(asked, written);
            self.seen.insert(key, SeenVersions { token: answer.context(), context: written.context.clone() });
        }
        self.stage.close(op, Ok(&Answer::Write(written)));
    }

    fn on_written(&self, asked: WriteRecord, written: &WriteAnswer) {
        let mut history = self.stage.history();
        let at = self.stage.now();
        let key = asked.key.clone();
        self.stage.has_dot(&mut history, &key, (&asked.label, asked.deletes), written.dot);
        // The answer says whether a fallback counted. If not, the write is as good as one with a strict quorum.
        let asked = WriteRecord { sloppy: written.sloppy, ..asked };
        if written.sloppy {
            history.count("sloppy acknowledgements");
        }
        if written.hinted > 0 {
            history.count("hinted acknowledgements");
        }
        history.key(&key).acknowledged.push(Acknowledged { write: asked, dot: written.dot, at });
    }

    fn reads(&mut self, key: Key) {
        let (node, timeout, r) = (self.node(), self.timeout(), self.count());
        let may_send = self.random.chance(250) && self.stage.misreport != Misreport::Keys;
        let last_seen = self.seen.get(&key).cloned().filter(|_| may_send);
        let claimed = if self.stage.misreport == Misreport::Quorums { 1 } else { r };
        let asked_of = match self.stage.misreport {
            Misreport::Keys => self.stage.keys.iter().find(|other| **other != key).unwrap().clone(),
            _ => key.clone(),
        };
        let request = http_history::object("GET", self.stage.addresses[node], &asked_of, timeout).r(claimed);
        let mut request = request.header("Accept", "application/vnd.rondo.siblings+json");
        request = self.sloppy(request);
        let must_cover = read_your_writes::must_cover(self.stage.history().key(&key), r);
        let at_least = last_seen.as_ref().map(|seen| seen.context.clone());
        let asked = ReadRecord { key: key.clone(), r, n: self.stage.n, at_least, must_cover };
        request = last_seen.iter().fold(request, |request, seen| request.context(&seen.token));
        let op = self.stage.open(node, ClientRequest::Read(asked), timeout);
        let answer = match request.try_send() {
            Ok(answer) => answer,
            Err(why) => return self.stage.close(op, Err(&why)),
        };
        let read = http_history::read(&self.stage.tokens, &asked_of, &answer);
        if let Ok(read) = &read {
            self.on_read(&key, &answer, read);
        }
        self.stage.close(op, Ok(&Answer::Read(read)));
    }

    fn on_read(&mut self, key: &Key, answer: &rondo_tests::Answer, read: &ReadAnswer) {
        self.stage.learn(&mut self.stage.history(), key, &read.object);
        let token = answer.header("Rondo-Context").filter(|_| self.stage.misreport != Misreport::Keys);
        if let Some(token) = token {
            let (token, context) = (token.to_string(), read.object.context.clone());
            self.seen.insert(key.clone(), SeenVersions { token, context });
        }
    }

    fn lists(&mut self) {
        let (node, timeout, r) = (self.node(), self.timeout(), self.stage.n / 2 + 1);
        let asked = ListRecord { bucket: self.stage.keys[0].bucket().into(), r, ..ListRecord::default() };
        let request = http_history::listing(self.stage.addresses[node], self.stage.keys[0].bucket(), r, timeout);
        let op = self.stage.open(node, ClientRequest::List(asked), timeout);
        match request.try_send() {
            Ok(answer) => self.stage.close(op, Ok(&Answer::List(http_history::listed(&answer)))),
            Err(why) => self.stage.close(op, Err(&why)),
        }
    }
}
