//! The invariants of every run, checked as soon as possible.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use rondo_coordinator::{Failure, Now, Outcome, ReadAnswer, ReplicaRequest, Want, WriteAnswer};
use rondo_storage::Key;
use rondo_storage::versions::{CausalContext, Dot, Object};

use super::Node;

/// A write that an owner carried out in its store.
pub struct Coordinated {
    pub key: Key,
    /// The label of the client's request. Each request has its own.
    pub label: Bytes,
    pub deletes: bool,
    pub dot: Dot,
    pub replaces: CausalContext,
}

/// A client that waits for an answer.
struct Client {
    key: Key,
    deadline: Now,
    /// The label, for a write.
    label: Bytes,
    /// W, for a write.
    required: u8,
    /// The dots that a read must have seen.
    must_cover: Vec<Dot>,
    at_least: Option<CausalContext>,
}

/// A write that was reported to its client as successful.
pub struct Acknowledged {
    pub key: Key,
    pub label: Bytes,
    pub dot: Dot,
    pub required: u8,
}

#[derive(Default)]
pub struct Checks {
    clients: BTreeMap<u64, Client>,
    /// Clients whose node was stopped. Their answers may be late.
    stalled: BTreeSet<u64>,
    coordinated: Vec<Coordinated>,
    pub acknowledged: Vec<Acknowledged>,
    /// Labels of writes that were reported as not applied.
    nowhere: BTreeSet<Bytes>,
    pub seen: Vec<(Key, CausalContext)>,
    pub damaged_nodes: usize,
    /// True if partitions move. Former owners then remove what they have acknowledged.
    pub moves: bool,
    /// Operations that were refused because they were planned for other owners.
    pub refused: u64,
    /// The latency of each answered request in ms, and its result.
    pub answers: Vec<(u64, Result<(), Failure>)>,
    begun_at: BTreeMap<u64, Now>,
    pub repairs: u64,
    pub hedges: u64,
    pub fetches: u64,
    pub forwards: u64,
    pub siblings: u64,
    /// The number of writes that had a second round.
    pub covered: u64,
}

impl Checks {
    pub fn write_begins(&mut self, id: u64, key: &Key, label: &Bytes, required: u8, times: (Now, Now)) {
        self.begins(id, key, label.clone(), required, times, Vec::new(), None);
    }

    /// `r` is the number of votes. The read must cover every write that was acknowledged by more than `n - r` owners.
    pub fn read_begins(
        &mut self,
        id: u64,
        key: &Key,
        (r, n): (u8, u8),
        at_least: Option<CausalContext>,
        times: (Now, Now),
    ) {
        let overlaps = |a: &&Acknowledged| a.key == *key && a.required + r > n;
        let must_cover = self.acknowledged.iter().filter(overlaps).map(|a| a.dot).collect();
        self.begins(id, key, Bytes::new(), 0, times, must_cover, at_least);
    }

    #[allow(clippy::too_many_arguments)]
    fn begins(
        &mut self,
        id: u64,
        key: &Key,
        label: Bytes,
        required: u8,
        (now, deadline): (Now, Now),
        must_cover: Vec<Dot>,
        at_least: Option<CausalContext>,
    ) {
        self.begun_at.insert(id, now);
        let client = Client { key: key.clone(), deadline, label, required, must_cover, at_least };
        assert!(self.clients.insert(id, client).is_none());
    }

    pub fn clients_lost(&mut self, gone: &BTreeSet<u64>) {
        self.clients.retain(|id, _| !gone.contains(id));
    }

    pub fn clients_stalled(&mut self, stopped: &BTreeSet<u64>) {
        self.stalled.extend(stopped);
    }

    pub fn sent(&mut self, request: &ReplicaRequest) {
        match request {
            ReplicaRequest::Read { want: Want::Object, .. } => self.fetches += 1,
            ReplicaRequest::Forward(_) => self.forwards += 1,
            ReplicaRequest::Merge { .. }
            | ReplicaRequest::Read { want: Want::Digest | Want::Hinted, .. }
            | ReplicaRequest::Hint { .. }
            | ReplicaRequest::Deliver { .. }
            | ReplicaRequest::Register(_)
            | ReplicaRequest::List(_) => {}
        }
    }

    pub fn coordinated(&mut self, write: Coordinated) {
        assert!(!self.nowhere.contains(&write.label), "C3: {:?} was reported as not applied", write.label);
        self.coordinated.push(write);
    }

    pub fn committed(&self, object: &Object) {
        let mut labels = BTreeSet::new();
        for sibling in &object.siblings {
            let label = &sibling.metadata.content_type;
            assert!(labels.insert(label), "C1: two siblings of one request {label:?}");
            assert!(!self.nowhere.contains(label), "C3: {label:?} was reported as not applied");
        }
    }

    /// C6: each client gets one answer, in time.
    fn takes_answer(&mut self, id: u64, now: Now) -> Client {
        let client = self.clients.remove(&id).expect("C6: a second answer for a client");
        assert!(self.stalled.contains(&id) || now <= client.deadline, "C6: answered after the deadline");
        client
    }

    fn note(&mut self, id: u64, now: Now, result: Result<(), Failure>) {
        let begun_at = self.begun_at[&id];
        self.answers.push(((now - begun_at).as_millis() as u64, result));
    }

    pub fn write_answered(
        &mut self,
        id: u64,
        now: Now,
        result: &Result<WriteAnswer, Failure>,
        nodes: &[Node],
        from_client: bool,
    ) {
        if let Ok(answer) = result {
            let holds = |node: &&Node| node.store.durable.values().any(|o| o.context.contains(answer.dot));
            let holders = nodes.iter().filter(holds).count() + self.damaged_nodes;
            assert!(self.moves || holders >= usize::from(answer.acks), "C2: {} acks, {holders} holders", answer.acks);
        }
        if !from_client {
            return;
        }
        let client = self.takes_answer(id, now);
        self.note(id, now, result.as_ref().map(|_| ()).map_err(Clone::clone));
        match result {
            Ok(answer) => {
                assert!(answer.acks >= client.required, "C2");
                assert!(answer.context.contains(answer.dot));
                self.seen.push((client.key.clone(), answer.context.clone()));
                let Client { key, label, required, .. } = client;
                self.acknowledged.push(Acknowledged { key, label, dot: answer.dot, required });
            }
            Err(
                Failure::Unavailable { outcome: Outcome::Unknown, .. }
                | Failure::TimedOut { outcome: Outcome::Unknown, .. },
            ) => {}
            Err(_) => self.said_nowhere(&client.label, nodes),
        }
    }

    fn said_nowhere(&mut self, label: &Bytes, nodes: &[Node]) {
        let there = |o: &Object| o.siblings.iter().any(|s| s.metadata.content_type == *label);
        let found = nodes.iter().any(|node| node.store.durable.values().any(there));
        assert!(!found, "C3: {label:?} is reported as not applied, but a node has it");
        self.nowhere.insert(label.clone());
    }

    pub fn read_answered(&mut self, id: u64, now: Now, result: Result<ReadAnswer, Failure>) {
        let client = self.takes_answer(id, now);
        if let Ok(answer) = &result {
            self.committed(&answer.object);
            for dot in &client.must_cover {
                assert!(answer.object.context.contains(*dot), "R + W > N: {:?} lacks {dot:?}", client.key);
            }
            let covered = client.at_least.as_ref().is_none_or(|c| answer.object.context.covers(c));
            assert!(covered, "an answer older than what the client has seen");
            self.seen.push((client.key.clone(), answer.object.context.clone()));
        }
        self.note(id, now, result.map(|_| ()));
    }

    /// Records that a blind write also replaces versions that its coordinator did not hold.
    pub fn covers(&mut self, envelope: &Bytes) {
        self.covered += 1;
        let object = Object::decode(envelope).expect("a coordinator has encoded the object");
        for write in self.coordinated.iter_mut().filter(|write| object.dots().any(|dot| dot == write.dot)) {
            write.replaces.join(&object.context);
        }
    }

    /// Checks that no acknowledged write is lost: each is still there, or was replaced by a write that had seen it.
    pub fn nothing_lost(&self, key: &Key, merged: &Object) {
        // A write that only the damaged node acknowledged may be lost with its row.
        let kept = |write: &&Acknowledged| write.key == *key && usize::from(write.required) > self.damaged_nodes;
        for write in self.acknowledged.iter().filter(kept) {
            assert!(merged.context.contains(write.dot), "{:?} is unknown to every replica", write.label);
            let mine: Vec<_> = self.coordinated.iter().filter(|c| c.label == write.label).collect();
            let there = merged.siblings.iter().any(|s| s.metadata.content_type == write.label);
            let replaced = self.coordinated.iter().any(|other| {
                other.key == *key && other.label != write.label && mine.iter().any(|c| other.replaces.contains(c.dot))
            });
            let deletes = mine.iter().any(|c| c.deletes);
            assert!(there || replaced || deletes, "{:?} was lost", write.label);
        }
    }

    pub fn no_client_waits(&self) {
        assert!(self.clients.is_empty(), "C6: a client without an answer");
    }
}
