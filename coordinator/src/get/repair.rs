//! Merges the replies to a read, and repairs the replicas that are stale (C7).
//!
//! To save bandwidth, only one replica is asked for the object, and the others for its digest. A digest counts towards
//! R only once the copy that it stands for has been merged. For example, with R=2:
//!
//! 1. Replica A returns an object with the digest 11. [`MergedReplies`] now *includes* 11, so A's vote counts.
//! 2. B returns the digest 22. That is not included, so the read fetches B's object.
//! 3. The merge has the digest 33, and includes 11, 22 and 33. B's vote counts, and the client is answered.
//! 4. Neither A nor B holds 33, so `Read::repair` sends the merged object to both.
//!
//! A replica can report its copy as *untrusted*, for example after damage. Such a copy does not count towards R, and is
//! set aside. It enters the client's answer only if a trusted replica has the same digest. The repair after the answer
//! always includes it.

use bytes::Bytes;
use rondo_storage::engine::Durability;
use rondo_storage::store::LARGE_ROW_BYTES;
use rondo_storage::versions::{CausalContext, Object, counted_siblings_bytes};
use smallvec::SmallVec;

use super::{PendingRequest, Read};
use crate::message::ReplicaRequest;
use crate::{Action, Actions, Now, StepNumber};

/// What one replica is known to hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HeldCopy {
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

/// Whether the checksum of an envelope still has to be checked.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Checksum {
    /// This node's store has just checked it.
    Verified,
    Unverified,
}

/// The merge of all replies, and the digests of the copies that it includes.
#[derive(Clone, Debug, Default)]
pub(crate) struct MergedReplies {
    /// The merged object as an envelope, and its digest. `None` until an object was found.
    envelope: Option<(Bytes, u64)>,
    /// The merged object, decoded. `None` again once the answer has taken it.
    object: Option<Box<Object>>,
    /// The digests of all copies that were merged, and of the results of those merges.
    included: SmallVec<u64, 4>,
    /// Objects that their replicas do not trust, by digest. The client's answer includes such an object only if a
    /// trusted replica has the same digest.
    untrusted: Vec<(u64, Bytes)>,
}

impl MergedReplies {
    /// Merges an envelope and returns its digest, or `None` if the bytes are not a valid object. This costs one
    /// decoding, and one encoding if there already is an object. A copy that is already included costs nothing.
    pub(crate) fn add(&mut self, envelope: Bytes, checksum: Checksum) -> Option<u64> {
        let digest = Object::digest(&envelope)?;
        if self.includes(digest) {
            return Some(digest);
        }

        let object = match checksum {
            Checksum::Verified => Object::decode_verified(&envelope).ok()?,
            Checksum::Unverified => Object::decode(&envelope).ok()?,
        };
        self.included.push(digest);

        if self.envelope.is_none() {
            self.object = Some(Box::new(object));
            self.envelope = Some((envelope, digest));
        } else {
            self.merge(object);
        }
        Some(digest)
    }

    /// Merges a further object into the earlier ones, and encodes the result.
    fn merge(&mut self, object: Object) {
        let mut merged = self.take_object();
        merged.merge(object);

        let envelope = merged.encode();
        let digest = Object::digest(&envelope).expect("an encoded object is a valid envelope");
        if !self.includes(digest) {
            self.included.push(digest);
        }

        self.object = Some(merged);
        self.envelope = Some((envelope, digest));
    }

    /// Keeps an object that its replica does not trust, and returns its digest.
    pub(crate) fn add_untrusted(&mut self, envelope: Bytes) -> Option<u64> {
        let digest = Object::digest(&envelope)?;
        self.untrusted.push((digest, envelope));
        Some(digest)
    }

    /// Merges the object with this digest if it was set aside. Called when a trusted replica reports that digest, which
    /// saves fetching the object from that replica.
    pub(crate) fn confirm(&mut self, digest: u64) {
        if let Some(index) = self.untrusted.iter().position(|(aside, _)| *aside == digest) {
            self.add(self.untrusted[index].1.clone(), Checksum::Unverified);
        }
    }

    /// Merges all objects that were set aside, for the repair after the answer. An untrusted copy may be the last
    /// copy of a write.
    pub(crate) fn merge_untrusted(&mut self) {
        for (_, envelope) in std::mem::take(&mut self.untrusted) {
            self.add(envelope, Checksum::Unverified);
        }
    }

    /// Returns true if the copy with this digest is included.
    pub(crate) fn includes(&self, digest: u64) -> bool {
        self.included.contains(&digest)
    }

    /// Returns true if a replica with this copy has exactly the merged object.
    pub(crate) fn is_held_by(&self, holds: HeldCopy) -> bool {
        self.envelope.as_ref().is_some_and(|(_, digest)| holds == HeldCopy::Digest(*digest))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.envelope.is_none()
    }

    /// The envelopes that are held in memory: the merged one, and those that were set aside.
    fn envelopes(&self) -> impl Iterator<Item = &Bytes> {
        let merged = self.envelope.iter().map(|(envelope, _)| envelope);
        let set_aside = self.untrusted.iter().map(|(_, envelope)| envelope);
        merged.chain(set_aside)
    }

    /// The total size of the envelopes that are held.
    pub(crate) fn bytes(&self) -> usize {
        self.envelopes().map(Bytes::len).sum()
    }

    /// The size of the largest siblings that are held, or `None` if they are too small to count in the node's memory
    /// budget.
    pub(crate) fn siblings_bytes(&self) -> Option<usize> {
        self.envelopes().filter_map(|envelope| counted_siblings_bytes(envelope)).max()
    }

    /// Moves the merged object out, so that the answer needs no copy. A second call, needed only if a later reply
    /// differs, decodes the object from the envelope again.
    pub(crate) fn take_object(&mut self) -> Box<Object> {
        if let Some(object) = self.object.take() {
            return object;
        }

        match &self.envelope {
            Some((envelope, _)) => Box::new(Object::decode_verified(envelope).expect("it was decoded or encoded here")),
            None => Box::default(),
        }
    }

    /// Whether the merged object covers the context. Valid only until the answer has taken the object.
    pub(crate) fn covers(&self, context: &CausalContext) -> bool {
        match &self.object {
            Some(object) => object.context.covers(context),
            None => context.is_empty(),
        }
    }

    /// Returns true if the replica's copy is included, or if it holds nothing. Only then can its vote count.
    pub(crate) fn accounts_for(&self, holds: HeldCopy) -> bool {
        match holds {
            HeldCopy::Nothing => true,
            HeldCopy::Digest(digest) => self.includes(digest),
            HeldCopy::NoReply | HeldCopy::Untrusted(_) | HeldCopy::Failed => false,
        }
    }

    /// Returns the merged envelope and its digest, if a replica with this copy is to be repaired.
    pub(crate) fn repair_for(&self, holds: HeldCopy) -> Option<(Bytes, u64)> {
        let (envelope, digest) = self.envelope.as_ref()?;

        // A large row is left to anti-entropy. Its repair would fill the queue that the writes of clients need.
        if envelope.len() > LARGE_ROW_BYTES {
            return None;
        }

        let is_stale = match holds {
            HeldCopy::Nothing => true,
            HeldCopy::Digest(held) => held != *digest,
            HeldCopy::Untrusted(readable) => readable != Some(*digest),
            HeldCopy::NoReply | HeldCopy::Failed => false,
        };
        if is_stale { Some((envelope.clone(), *digest)) } else { None }
    }
}

impl Read {
    /// Sends the merged object to every stale replica (C7). The read's state machine calls this after each event once
    /// the client is answered, so that late replies lead to repairs too.
    pub(super) fn repair(&mut self, now: Now, actions: &mut Actions) {
        // A replica that has replied, and is now asked for its object, has sent a digest that is not included. The
        // merge is incomplete until that object arrives.
        let is_fetching = self
            .replicas
            .iter()
            .any(|replica| replica.pending == PendingRequest::Object && replica.holds != HeldCopy::NoReply);
        if is_fetching {
            return;
        }

        for replica in &mut self.replicas {
            // Skip a replica that was never asked, or has a request outstanding. Skip fallbacks too, which only keep
            // hints.
            if replica.pending != PendingRequest::Nothing || replica.is_fallback {
                continue;
            }
            let Some((object, digest)) = self.merged.repair_for(replica.holds) else { continue };

            // The replica counts as repaired from now on, so it is sent this object only once.
            replica.holds = HeldCopy::Digest(digest);
            replica.pending = PendingRequest::Repair;

            // Step numbers match events to actions. A read needs none, because it has one request per node at a time.
            let step = StepNumber::default();
            let key = self.request.key.clone();
            let durability = Durability::Fsync;
            if replica.node == self.plan.this {
                actions.push(Action::MergeHere { step, key, object, durability });
            } else {
                // `base` is a shortcut for the merge of a new write, and does not apply to a repair.
                let request = ReplicaRequest::Merge { key, object, base: None, durability };
                let deadline = now + self.timers.background();
                actions.push(Action::Send { step, to: replica.node, request, deadline });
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
            assert_eq!(gathered.add(object.encode(), Checksum::Unverified), Some(digest(object)));
        }
        let mut both = left.clone();
        both.merge(right.clone());
        assert_eq!([*gathered.take_object(), *gathered.take_object()], [both.clone(), both.clone()]);
        let lacking = |holds| gathered.repair_for(holds).map(|(envelope, _)| Object::decode(&envelope).unwrap());
        assert_eq!(lacking(HeldCopy::Digest(digest(&both))), None);
        assert_eq!(lacking(HeldCopy::Untrusted(Some(digest(&both)))), None);
        for holds in [
            HeldCopy::Nothing,
            HeldCopy::Untrusted(None),
            HeldCopy::Digest(digest(&first)),
            HeldCopy::Digest(digest(&left)),
        ] {
            assert_eq!(lacking(holds).as_ref(), Some(&both), "{holds:?}");
        }
        assert_eq!((lacking(HeldCopy::NoReply), lacking(HeldCopy::Failed)), (None, None));
        assert!(
            gathered.accounts_for(HeldCopy::Digest(digest(&both)))
                && !gathered.accounts_for(HeldCopy::Digest(digest(&first)))
        );
    }

    #[test]
    fn bytes_that_are_no_object_add_nothing() {
        let mut gathered = MergedReplies::default();
        let mut bad = written(&Object::default(), 1, 1).encode().to_vec();
        let last = bad.len() - 1;
        bad[last] ^= 1;
        assert_eq!(gathered.add(Bytes::from(bad), Checksum::Unverified), None);
        assert!(gathered.is_empty() && gathered.repair_for(HeldCopy::Nothing).is_none());
    }
}
