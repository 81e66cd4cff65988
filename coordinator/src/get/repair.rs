//! The merge of all replies to a read, and what each replica lacks.

use bytes::Bytes;
use rondo_storage::engine::Durability;
use rondo_storage::store::LARGE_ROW_BYTES;
use rondo_storage::versions::{CausalContext, Object, counted_siblings_bytes};
use smallvec::SmallVec;

use super::{Pending, Read};
use crate::message::ReplicaRequest;
use crate::{Action, Actions, Now, StepNumber};

/// What one replica is known to hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Held {
    /// The replica has not replied.
    NoReply,
    /// The replica holds nothing.
    Nothing,
    /// The replica holds an object with this digest.
    Digest(u64),
    /// The replica does not trust its copy. Carries the digest of what could be read, if anything.
    Untrusted(Option<u64>),
    /// The replica failed or refused. Its state is unknown, and it is not asked again.
    Failed,
}

/// The merge of all replies, and the digests of the states that it includes.
#[derive(Clone, Debug, Default)]
pub(crate) struct MergedReplies {
    /// The merge as an envelope, and the digest of that. `None` until an object was found.
    envelope: Option<(Bytes, u64)>,
    /// The same, decoded. `None` again once the answer has taken it.
    object: Option<Box<Object>>,
    included: SmallVec<u64, 4>,
    /// Objects that their replicas do not trust, by digest. An answer includes one only if a vote names the same state.
    untrusted: Vec<(u64, Bytes)>,
}

impl MergedReplies {
    /// Merges an envelope and returns its digest, or `None` if the bytes are not a valid object. Costs one decoding,
    /// and one encoding if there already is an object. A state that is already included costs nothing. `is_verified`: this
    /// node's store has just checked the envelope.
    pub(crate) fn add(&mut self, envelope: Bytes, is_verified: bool) -> Option<u64> {
        let digest = Object::digest(&envelope)?;
        if self.includes(digest) {
            return Some(digest);
        }
        let object = if is_verified { Object::decode_verified(&envelope) } else { Object::decode(&envelope) }.ok()?;
        self.included.push(digest);
        if self.envelope.is_none() {
            (self.object, self.envelope) = (Some(Box::new(object)), Some((envelope, digest)));
            return Some(digest);
        }
        let mut held = self.take_object();
        held.merge(object);
        let merged = held.encode();
        let merged_digest = Object::digest(&merged).expect("an encoded object is a valid envelope");
        if !self.includes(merged_digest) {
            self.included.push(merged_digest);
        }
        (self.object, self.envelope) = (Some(held), Some((merged, merged_digest)));
        Some(digest)
    }

    /// Keeps an object that its replica does not trust, and returns its digest.
    pub(crate) fn add_untrusted(&mut self, envelope: Bytes) -> Option<u64> {
        let digest = Object::digest(&envelope)?;
        self.untrusted.push((digest, envelope));
        Some(digest)
    }

    /// Merges the object with this digest if it was set aside. A vote names the same state, so it need not be fetched.
    pub(crate) fn confirm(&mut self, digest: u64) {
        if let Some(index) = self.untrusted.iter().position(|(aside, _)| *aside == digest) {
            self.add(self.untrusted[index].1.clone(), false);
        }
    }

    /// Merges all objects that were set aside, for the repair after the answer. An untrusted copy may be the last one
    /// of a write.
    pub(crate) fn merge_untrusted(&mut self) {
        for (_, envelope) in std::mem::take(&mut self.untrusted) {
            self.add(envelope, false);
        }
    }

    /// Returns true if the state with this digest is included.
    pub(crate) fn includes(&self, digest: u64) -> bool {
        self.included.contains(&digest)
    }

    /// Returns true if a replica in this state has all of the merge.
    pub(crate) fn is_held_by(&self, holds: Held) -> bool {
        self.envelope.as_ref().is_some_and(|(_, digest)| holds == Held::Digest(*digest))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.envelope.is_none()
    }

    /// The size of the merge and of the objects that were set aside.
    pub(crate) fn bytes(&self) -> usize {
        let aside = self.untrusted.iter().map(|(_, envelope)| envelope);
        self.envelope.iter().map(|(envelope, _)| envelope).chain(aside).map(Bytes::len).sum()
    }

    /// The size of the largest siblings that are held, if they count in the memory budget.
    pub(crate) fn siblings_bytes(&self) -> Option<usize> {
        let aside = self.untrusted.iter().map(|(_, envelope)| envelope);
        let envelopes = self.envelope.iter().map(|(envelope, _)| envelope).chain(aside);
        envelopes.filter_map(|envelope| counted_siblings_bytes(envelope)).max()
    }

    /// Returns the merge. The answer takes it without a copy, and a late reply, which is rare, has it decoded again.
    pub(crate) fn take_object(&mut self) -> Box<Object> {
        let decoded =
            |(envelope, _): &(Bytes, u64)| Object::decode_verified(envelope).expect("it was decoded or encoded here");
        self.object.take().unwrap_or_else(|| Box::new(self.envelope.as_ref().map(decoded).unwrap_or_default()))
    }

    /// Only before the answer.
    pub(crate) fn covers(&self, context: &CausalContext) -> bool {
        self.object.as_ref().map_or(context.is_empty(), |object| object.context.covers(context))
    }

    /// Returns true if the replica's state is included, so that its vote can count.
    pub(crate) fn accounts_for(&self, holds: Held) -> bool {
        match holds {
            Held::Nothing => true,
            Held::Digest(digest) => self.includes(digest),
            Held::NoReply | Held::Untrusted(_) | Held::Failed => false,
        }
    }

    /// Returns the merged envelope and its digest if the replica's state differs from it. A large row is left to
    /// anti-entropy: it would fill the queue that the writes of clients need.
    pub(crate) fn repair_for(&self, holds: Held) -> Option<(Bytes, u64)> {
        let (envelope, digest) = self.envelope.as_ref().filter(|(envelope, _)| envelope.len() <= LARGE_ROW_BYTES)?;
        let behind = match holds {
            Held::Nothing => true,
            Held::Digest(held) => held != *digest,
            Held::Untrusted(readable) => readable != Some(*digest),
            Held::NoReply | Held::Failed => false,
        };
        behind.then(|| (envelope.clone(), *digest))
    }
}

impl Read {
    /// Sends every replica that is behind what it lacks (C7), once every state that was seen has been merged.
    pub(super) fn repair(&mut self, now: Now, actions: &mut Actions) {
        if self.replicas.iter().any(|r| r.pending == Pending::Object && r.holds != Held::NoReply) {
            return;
        }
        for replica in &mut self.replicas {
            let Some((object, digest)) = self.merged.repair_for(replica.holds) else { continue };
            if replica.pending != Pending::Nothing || replica.is_fallback {
                continue;
            }
            (replica.holds, replica.pending) = (Held::Digest(digest), Pending::Repair);
            let (key, durability, to) = (self.request.key.clone(), Durability::Fsync, replica.node);
            if to == self.plan.this {
                actions.push(Action::MergeHere { step: StepNumber::default(), key, object, durability });
            } else {
                let request = ReplicaRequest::Merge { key, object, base: None, durability };
                actions.push(Action::Send {
                    step: StepNumber::default(),
                    to,
                    request,
                    deadline: now + self.timers.background(),
                });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rondo_storage::versions::{ActorId, Dot, Metadata, Sibling};

    fn written(base: &Object, actor: u64, counter: u64) -> Object {
        let mut object = base.clone();
        let dot = Dot { actor: ActorId(actor), counter };
        let value = Some(Bytes::from(format!("{actor}.{counter}")));
        object.update(&base.context.clone(), Sibling { dot, value, metadata: Metadata::default() });
        object
    }

    fn digest(object: &Object) -> u64 {
        Object::digest(&object.encode()).unwrap()
    }

    /// C7: exactly the replicas whose state differs from the merged state lack something.
    #[test]
    fn every_replica_that_differs_from_the_merged_state_lacks_it() {
        let first = written(&Object::default(), 1, 1);
        let (left, right) = (written(&first, 1, 2), written(&first, 2, 2));
        let mut gathered = MergedReplies::default();
        for object in [&left, &right, &left] {
            assert_eq!(gathered.add(object.encode(), false), Some(digest(object)));
        }
        let mut both = left.clone();
        both.merge(right.clone());
        assert_eq!([*gathered.take_object(), *gathered.take_object()], [both.clone(), both.clone()]);
        let lacking = |holds| gathered.repair_for(holds).map(|(envelope, _)| Object::decode(&envelope).unwrap());
        assert_eq!(lacking(Held::Digest(digest(&both))), None);
        assert_eq!(lacking(Held::Untrusted(Some(digest(&both)))), None);
        for holds in [Held::Nothing, Held::Untrusted(None), Held::Digest(digest(&first)), Held::Digest(digest(&left))] {
            assert_eq!(lacking(holds).as_ref(), Some(&both), "{holds:?}");
        }
        assert_eq!((lacking(Held::NoReply), lacking(Held::Failed)), (None, None));
        assert!(
            gathered.accounts_for(Held::Digest(digest(&both))) && !gathered.accounts_for(Held::Digest(digest(&first)))
        );
    }

    #[test]
    fn bytes_that_are_no_object_add_nothing() {
        let mut gathered = MergedReplies::default();
        let mut bad = written(&Object::default(), 1, 1).encode().to_vec();
        let last = bad.len() - 1;
        bad[last] ^= 1;
        assert_eq!(gathered.add(Bytes::from(bad), false), None);
        assert!(gathered.is_empty() && gathered.repair_for(Held::Nothing).is_none());
    }
}
