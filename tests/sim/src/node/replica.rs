//! Answers requests to a replica, as `node/server/src/replica.rs` does.

use std::time::Duration;

use rondo_coordinator::{ListQuery, MovedOwners, Refusal, ReplicaReply, ReplicaRequest, ReplicaValue, Want};
use rondo_ring::{Epoch, Token};
use rondo_storage::Key;
use rondo_storage::engine::Durability;
use rondo_storage::store::{IoMode, StoreError, Stored};
use rondo_storage::versions::{CausalContext, Object};

use super::disk::Waiting;
use super::packet::Body;
use super::requests::AnswerTo;
use crate::mutant::Mutant;
use crate::world::{ProcessEvent, World};

/// Most bytes in a page of a listing.
const PAGE_BYTES_MAX: usize = 512 << 10;
/// Longest write queue at which a replica takes delivered hints (`node/server/src/replica.rs`).
const BACKLOG_MAX: usize = 512;

/// An envelope that another node has sent.
#[derive(Clone, Debug)]
pub struct Merge {
    key: Key,
    object: bytes::Bytes,
    durability: Durability,
    planned: Epoch,
}

/// A merge that begins after its fence was compared: the sender, its call, its process, and the envelope.
pub type LateMerge = (usize, u64, u64, Merge);

/// Longest time between the two, for [`Mutant::ComparesFenceFirst`].
const LATE_MAX: Duration = Duration::from_millis(1_500);

impl World {
    pub(crate) fn serve_replica(
        &mut self,
        node: usize,
        from: usize,
        (call, life): (u64, u64),
        age: Duration,
        (planned, request): (Epoch, ReplicaRequest),
    ) {
        let Some(view) = self.nodes[node].running().view.clone() else {
            let refused = ReplicaReply::Refused(Refusal::Storage);
            return self.reply(node, from, (call, life), Body::Replied(Box::new(refused)));
        };
        match request {
            ReplicaRequest::Merge { key, object, durability } => {
                let coordinator = self.nodes[from].id;
                self.nodes[node].running().store.note_peer_write(coordinator, &key);
                self.serve_merge(node, from, (call, life), Merge { key, object, durability, planned });
            }
            ReplicaRequest::Hint { target, key, object, durability } => {
                self.nodes[node].running().accepted_hints.push(&key, &object, self.now);
                let (store, done) = self.store_and_done(node, Waiting::Peer(from, call, life, None));
                if let Err(error) = store.keep_hint(target, &key, &object, durability, || Some(done)) {
                    let refused = ReplicaReply::to_merge(Err(error));
                    self.reply(node, from, (call, life), Body::Replied(Box::new(refused)));
                }
            }
            // Writes of clients go before delivered hints.
            ReplicaRequest::Deliver { .. } if self.nodes[node].running().store.backlog() > BACKLOG_MAX => {
                let refused = ReplicaReply::Refused(Refusal::Busy);
                self.reply(node, from, (call, life), Body::Replied(Box::new(refused)));
            }
            // The hint was read when this node was an owner. The sender reads it again, and chooses another receiver.
            ReplicaRequest::Deliver { key, .. } if !view.may_hold(key.bucket(), key.token()) => {
                let refused = ReplicaReply::Refused(Refusal::NotOwner);
                self.reply(node, from, (call, life), Body::Replied(Box::new(refused)));
            }
            ReplicaRequest::Deliver { key, object } => {
                let merge = Merge { key, object, durability: Durability::Fsync, planned };
                self.serve_merge(node, from, (call, life), merge);
            }
            ReplicaRequest::Read { key, want: Want::Hinted } => {
                let hinted = self.nodes[node].running().store.hinted(&key);
                let value = ReplicaValue::of(hinted.stored, Want::Hinted);
                self.reply(node, from, (call, life), Body::Replied(Box::new(ReplicaReply::Value(value))));
            }
            ReplicaRequest::Read { key, want } => {
                let value = self.value_of(node, &key, want, planned);
                let reply = value.map_or_else(|()| self.moved(node, &key, planned), ReplicaReply::Value);
                self.reply(node, from, (call, life), Body::Replied(Box::new(reply)));
            }
            ReplicaRequest::List(query) => {
                let page = self.page_of(node, &query, planned).map_or_else(ReplicaReply::Refused, ReplicaReply::Listed);
                let is_refused = query.has_moved(&view, planned) && self.mutant != Mutant::RefusesMoved;
                let owners = || Box::new(MovedOwners::new(&view, Token(0), planned));
                let reply = if is_refused { ReplicaReply::Moved(owners()) } else { page };
                self.reply(node, from, (call, life), Body::Replied(Box::new(reply)));
            }
            ReplicaRequest::Register(message) => {
                self.serve_register(node, from, (call, life), age, planned, *message);
            }
            ReplicaRequest::Forward(write) => match write.into_request(age, self.clock(node)) {
                Ok(request) => self.begin_write(node, request, AnswerTo::Peer(from, call, life)),
                Err(refusal) => {
                    let refused = ReplicaReply::Refused(refusal);
                    self.reply(node, from, (call, life), Body::Replied(Box::new(refused)));
                }
            },
        }
    }

    fn serve_merge(&mut self, node: usize, from: usize, (call, life): (u64, u64), merge: Merge) {
        if self.mutant == Mutant::ComparesFenceFirst && merge.planned != Epoch::ANY {
            return self.merge_later(node, (from, call, life, merge));
        }
        let Merge { key, mut object, durability, planned } = merge;
        if self.mutant == Mutant::ForgetsWhatWasReplaced
            && let Ok(decoded) = Object::decode(&object)
        {
            let mut bare = Object::default();
            bare.context = decoded.dots().collect::<CausalContext>();
            bare.siblings = decoded.siblings;
            object = bare.encode();
        }
        let (store, done) = self.store_and_later(node);
        let done = |beside| Some(done(Waiting::Peer(from, call, life, beside)));
        let merged = match self.mutant {
            Mutant::TakesWhatWasReplaced => {
                done(None).map_or(Err(StoreError::GivenUp), |done| store.merge_copy(&key, &object, durability, done))
            }
            _ => store.merge(&key, &object, durability, planned, IoMode::Blocking, done),
        };
        if let Err(error) = merged {
            let refused = match error {
                StoreError::Moved => self.moved(node, &key, planned),
                error => ReplicaReply::to_merge(Err(error)),
            };
            self.reply(node, from, (call, life), Body::Replied(Box::new(refused)));
        }
    }

    /// Compares the fence now, and begins the merge later. The store does both in the opposite order.
    fn merge_later(&mut self, node: usize, (from, call, life, merge): LateMerge) {
        let process = self.nodes[node].running();
        if process.store.read(&merge.key, merge.planned).is_err() {
            let moved = self.moved(node, &merge.key, merge.planned);
            return self.reply(node, from, (call, life), Body::Replied(Box::new(moved)));
        }
        let late = (from, call, life, Merge { planned: Epoch::ANY, ..merge });
        let (number, after) = (self.serial(), self.random.duration(Duration::ZERO, LATE_MAX));
        self.nodes[node].running().late_merges.insert(number, late);
        self.at_node(self.now + after, node, ProcessEvent::LateMerge { number });
    }

    pub(crate) fn begin_late_merge(&mut self, node: usize, number: u64) {
        if let Some((from, call, life, merge)) = self.nodes[node].running().late_merges.remove(&number) {
            self.serve_merge(node, from, (call, life), merge);
        }
    }

    /// Names the present owners of a key to a coordinator that has planned with others.
    fn moved(&mut self, node: usize, key: &Key, planned: Epoch) -> ReplicaReply {
        self.history.count("operations refused as moved");
        let view = self.nodes[node].running().view.clone().filter(|_| self.mutant != Mutant::RefusesMoved);
        let owners = view.map(|view| Box::new(MovedOwners::of_key(&view, key, planned)));
        owners.map_or(ReplicaReply::Refused(Refusal::Storage), ReplicaReply::Moved)
    }

    /// Returns what the node answers to a read, or an error if the key's partition has moved.
    fn value_of(&mut self, node: usize, key: &Key, want: Want, planned: Epoch) -> Result<ReplicaValue, ()> {
        let store = self.nodes[node].running().store.clone();
        let planned = if self.mutant == Mutant::ServesOldReaders { Epoch::ANY } else { planned };
        let mut stored = store.read(key, planned).map_err(drop)?;
        match (self.mutant, &stored) {
            (Mutant::FiltersTombstones, Stored::Found(envelope)) => {
                let object = Object::decode(envelope).unwrap_or_default();
                if object.siblings.iter().all(|sibling| sibling.value.is_none()) {
                    stored = Stored::Missing;
                }
            }
            (Mutant::MixesUpKeys, Stored::Found(_)) if self.random.chance(50) => {
                let other = self.random.index(self.setup.keys.len());
                stored = store.stored(&self.setup.keys[other]);
            }
            _ => {}
        }
        Ok(ReplicaValue::of(stored, want))
    }

    pub(crate) fn page_of(
        &mut self,
        node: usize,
        query: &ListQuery,
        planned: Epoch,
    ) -> Result<Box<rondo_storage::store::ListPage>, Refusal> {
        let store = self.nodes[node].running().store.clone();
        let page =
            store.list(&query.range, planned, query.rows_max as usize, PAGE_BYTES_MAX).map_err(|_| Refusal::Storage)?;
        let mut page = Box::new(page);
        if self.mutant == Mutant::ListsTooLittle {
            page.rows.pop();
        }
        Ok(page)
    }
}
