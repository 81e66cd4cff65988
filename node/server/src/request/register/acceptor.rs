//! The replica's side of a linearizable bucket: serves the messages that other nodes send about registers.
//!
//! The keys of one partition with the same N form a *group*, which has one leader in each *round*. A node becomes the
//! leader once a majority of the replicas has *promised* its round, that is, to refuse all earlier rounds. The leader
//! then *consults* the replicas for their copies of a key, and asks them to *accept* new versions. This file has the
//! part that Paxos calls the acceptor.
//!
//! A replica that missed the election has not promised the round. It does so when the leader first contacts it.
//!
//! The same messages also carry requests that another node forwards to this one as the leader (`Propose`), and the
//! requests with which peers deal with a slow node (`Sync`, `StepDown`).
//!
//! Every message comes with `planned`, the epoch of the topology in which its sender looked up the replicas. If the
//! partition has moved since, the store refuses, and the reply names the present replicas. `driver.local` runs
//! operations on this node's store, and calls back with the result. The reply `Merged` is the plain acknowledgement.

use std::sync::Arc;

use bytes::Bytes;
use rondo_coordinator::register::{RegisterMessage, RegisterReply};
use rondo_coordinator::{MovedReplicas, Now, ReplicaReply, ReplicaValue, ReplyContent, ReplyTo, Trace};
use rondo_ring::{Epoch, NodeId, ReplicationFactor, Token, View};
use rondo_storage::Key;
use rondo_storage::engine::Durability;
use rondo_storage::store::{Candidacy, StoreError, StoredKey};
use rondo_storage::versions::{Object, Round};
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::lacks_promise;
use crate::request::drive::Driver;

/// How long a consultation waits for this replica's promise. Its reply shares a batch with the replies to reads, which
/// must not wait for a slow sync. The leader has the promises of a majority without this one.
const PROMISE_WAIT_MAX: Now = Now::from_millis(50);

/// Serves a message that was sent at most `age` ago, and planned for the epoch `planned`. Calls `reply` once.
pub(crate) fn serve(
    driver: &Arc<Driver>,
    view: Arc<View>,
    (from, message): (NodeId, RegisterMessage),
    age: Now,
    planned: Epoch,
    trace: Option<Arc<Trace>>,
    reply: ReplyTo,
) {
    if let Err(error) = note_leader(driver, from, &message) {
        return reply(Ok(RegisterReply::refused(&error)));
    }

    let driver = driver.clone();
    match message {
        RegisterMessage::Promise { group, round, .. } => {
            rondo_host::spawn(async move {
                // This node holds back its own elections in the group for a while, so that the sender can finish (L6).
                let is_known_partition = group.partition.0 < view.partitions().get();
                if is_known_partition {
                    driver.elections.competitors.lock().insert(group, driver.clock.now());
                }

                let promised = driver.promise(group, round, message.candidacy(), planned).await;
                // Any token of the partition serves to look up its replicas if it has moved. This is the first.
                let (token, _) = view.partitions().tokens(group.partition);
                reply(Ok(driver.reply_about_promise(promised, token, planned)));
            });
        }
        // The leader wants to serve reads alone. This replica agrees to promise no other round for a short time.
        RegisterMessage::Lease { group, round } => {
            let granted = driver.local.store().registers().grant_lease(group, round, planned);
            let (token, _) = view.partitions().tokens(group.partition);
            reply(Ok(driver.reply_about_promise(granted, token, planned)));
        }
        RegisterMessage::Consult { key, n, round, digest } => {
            rondo_host::spawn(async move {
                let stored = driver.copy_for_leader(&key, n, round, planned).await;
                let value = stored.map(|stored| ReplicaReply::Value(object_or_digest(stored, digest)));
                reply(Ok(driver.reply_about_register(value, key.token(), planned)));
            });
        }
        RegisterMessage::Accept { key, n, round, object, durability } => {
            accept(driver, NewVersion { key, n, round, object, durability }, planned, reply);
        }
        // Like `Accept`, but may use the disk's reserve of free space. The leader sends it after an `Accept` was
        // refused for lack of space, if the key would otherwise stay unreadable.
        RegisterMessage::AcceptIntoReserve { key, n, round, object } => {
            let token = key.token();
            driver.local.clone().accept_into_reserve(key, n, round, object, planned, move |accepted| {
                reply(Ok(driver.reply_about_write(accepted, token, planned)));
            });
        }
        // Like `Accept`, but only names a version that was sent before, by its dot. The reply is `Missing` if this
        // replica lacks the version (`Behind`), or has not promised its round.
        RegisterMessage::Confirm { key, n, dot, durability } => {
            let token = key.token();
            driver.local.clone().confirm(key, n, dot, durability, planned, move |confirmed| {
                if matches!(confirmed, Err(StoreError::Behind(_) | StoreError::NotPromised)) {
                    return reply(Ok(ReplicaReply::Value(ReplicaValue::Missing)));
                }
                reply(Ok(driver.reply_about_write(confirmed, token, planned)));
            });
        }
        // This node keeps stalling, and is asked to let other replicas lead for a while.
        RegisterMessage::StepDown => {
            driver.replicas.step_down();
            reply(Ok(ReplicaReply::Merged));
        }
        // The sender measures how long this node's disk takes to sync.
        RegisterMessage::Sync => {
            rondo_host::spawn(async move { reply(Ok(ReplicaReply::to_merge(driver.sync().await))) });
        }
        // A majority has already accepted this version, so it is stored without a promise.
        RegisterMessage::Learn { key, object } => {
            let token = key.token();
            driver.local.clone().learn(key, object, planned, move |learnt| {
                reply(Ok(driver.reply_about_write(learnt, token, planned)));
            });
        }
        // The sender forwards a request, which this node carries out as the leader.
        RegisterMessage::Propose(proposal) => match proposal.into_request(age, driver.clock.now()) {
            Err(refusal) => reply(Ok(ReplicaReply::Refused(refusal))),
            Ok(request) => {
                rondo_host::spawn(async move {
                    let answer = driver.register(request, view, trace).await.result;
                    reply(Ok(ReplicaReply::Register(RegisterReply::Answered(answer))));
                });
            }
        },
    }
}

/// A version that the leader of a round asks this replica to accept.
#[derive(Clone)]
struct NewVersion {
    key: Key,
    n: ReplicationFactor,
    round: Round,
    object: Bytes,
    durability: Durability,
}

/// Stores the leader's version, and replies when it is durable.
fn accept(driver: Arc<Driver>, version: NewVersion, planned: Epoch, reply: ReplyTo) {
    let NewVersion { key, n, round, object, durability } = version.clone();
    let token = key.token();

    driver.local.clone().accept(key, n, round, object, durability, planned, move |accepted| {
        if lacks_promise(&accepted) {
            // This replica has missed the election, so it promises the round first.
            //
            // `spawn` is safe here although this callback can also run on the engine's writer thread, which has no
            // runtime. That thread reports only on writes that were queued, and a write without a promise is refused
            // before that.
            rondo_host::spawn(promise_and_accept(driver, version, planned, reply));
            return;
        }

        reply(Ok(driver.reply_about_write(accepted, token, planned)));
    });
}

/// Promises the leader's round, and then tries once more to store its version.
async fn promise_and_accept(driver: Arc<Driver>, version: NewVersion, planned: Epoch, reply: ReplyTo) {
    let NewVersion { key, n, round, object, durability } = version;
    let token = key.token();

    if let Err(error) = driver.promise_to_leader(token, n, round, planned).await {
        return reply(Ok(driver.reply_about_write(Err(error), token, planned)));
    }

    let replying_driver = driver.clone();
    driver.local.accept(key, n, round, object, durability, planned, move |accepted| {
        reply(Ok(replying_driver.reply_about_write(accepted, token, planned)));
    });
}

/// Records the sender as the leader of the message's round, and fails if that round already has another leader here.
/// Replicas with old disks can elect a second leader in a round, and a replica must follow only one of the two (L7).
fn note_leader(driver: &Driver, from: NodeId, message: &RegisterMessage) -> Result<(), StoreError> {
    let registers = driver.local.store().registers();
    let group_of = |key: &Key, n| registers.group(key.token(), n).ok_or(StoreError::NotBegun);

    match message {
        RegisterMessage::Lease { group, round } => registers.note_leader(*group, *round, from),
        RegisterMessage::Consult { key, n, round, .. }
        | RegisterMessage::Accept { key, n, round, .. }
        | RegisterMessage::AcceptIntoReserve { key, n, round, .. } => {
            registers.note_leader(group_of(key, *n)?, *round, from)
        }
        RegisterMessage::Confirm { key, n, dot, .. } => {
            registers.note_leader(group_of(key, *n)?, Round::of(*dot), from)
        }
        RegisterMessage::Promise { .. }
        | RegisterMessage::Learn { .. }
        | RegisterMessage::Propose(_)
        | RegisterMessage::Sync
        | RegisterMessage::StepDown => Ok(()),
    }
}

/// Returns the stored object, or only its digest if the leader has the same object.
fn object_or_digest(stored: StoredKey, leaders_digest: Option<u64>) -> ReplicaValue {
    let value = ReplicaValue::of(stored, ReplyContent::Object);
    if let ReplicaValue::Object(object) = &value
        && let Some(digest) = leaders_digest
        && Object::digest(object) == Some(digest)
    {
        return ReplicaValue::Digest(digest);
    }

    value
}

impl Driver {
    /// The reply to a request for a promise or a lease.
    fn reply_about_promise(&self, result: Result<(), StoreError>, token: Token, planned: Epoch) -> ReplicaReply {
        self.reply_about_register(result.map(|()| ReplicaReply::Register(RegisterReply::Promised)), token, planned)
    }

    /// The reply to a request that stores a version.
    fn reply_about_write(&self, result: Result<(), StoreError>, token: Token, planned: Epoch) -> ReplicaReply {
        self.reply_about_register(result.map(|()| ReplicaReply::Merged), token, planned)
    }

    /// Turns an error of the store into a reply. If the partition has moved, the reply names its present replicas.
    fn reply_about_register(
        &self,
        result: Result<ReplicaReply, StoreError>,
        token: Token,
        planned: Epoch,
    ) -> ReplicaReply {
        // `view_if_moved` returns the newest view if the store has refused because the partition has moved.
        if let Some(view) = self.view_if_moved(&result) {
            return ReplicaReply::Moved(Box::new(MovedReplicas::new(&view, token, planned)));
        }

        result.unwrap_or_else(|error| RegisterReply::refused(&error))
    }

    /// Syncs the store to disk. This also fails if the disk is full.
    async fn sync(&self) -> Result<(), StoreError> {
        let (sender, synced) = oneshot::channel();
        self.local.store().sync(Box::new(move |result| drop(sender.send(result))))?;
        synced.await.map_err(|_| StoreError::GivenUp)??;

        if self.local.store().is_full() { Err(StoreError::LowDisk) } else { Ok(()) }
    }

    /// Promises the round of a leader that a majority has already elected.
    async fn promise_to_leader(
        &self,
        token: Token,
        n: ReplicationFactor,
        round: Round,
        planned: Epoch,
    ) -> Result<(), StoreError> {
        let group = self.local.store().registers().group(token, n).ok_or(StoreError::NotBegun)?;
        // `Elected` tells the store that the sender is already the leader, and not a candidate in an election.
        self.promise(group, round, Candidacy::Elected, planned).await
    }

    /// Reads this node's copy of a key for a `Consult`. The read happens under a promise of `round`, so that no earlier
    /// leader can change the copy afterwards.
    async fn copy_for_leader(
        self: &Arc<Self>,
        key: &Key,
        n: ReplicationFactor,
        round: Round,
        planned: Epoch,
    ) -> Result<StoredKey, StoreError> {
        let store = self.local.store();
        let group = store.registers().group(key.token(), n).ok_or(StoreError::NotBegun)?;

        // The promise ensures that everything from earlier rounds is on disk before the copy is read.
        match store.registers().check_completed_promise(group, round) {
            Ok(()) => {}
            Err(StoreError::NotPromised) => {
                // The promise has a task of its own, so it is completed even if this consultation gives up.
                let driver = self.clone();
                let token = key.token();
                let promising =
                    rondo_host::spawn(async move { driver.promise_to_leader(token, n, round, planned).await });

                let Ok(Ok(promised)) = timeout(PROMISE_WAIT_MAX, promising).await else {
                    return Err(StoreError::GivenUp);
                };
                promised?;
            }
            Err(error) => return Err(error),
        }

        let (sender, read) = oneshot::channel();
        self.local.read(key.clone(), planned, move |stored| drop(sender.send(stored)));
        let stored = read.await.map_err(|_| StoreError::GivenUp)??;

        // The copy is of no use if a later round has been promised meanwhile.
        store.registers().check_completed_promise(group, round)?;
        Ok(stored)
    }
}
