//! Serves messages about registers from other nodes.

use std::sync::Arc;

use rondo_coordinator::register::{RegisterMessage, RegisterReply};
use rondo_coordinator::{MovedReplicas, Now, ReplicaReply, ReplicaValue, ReplyTo, Trace, Want};
use rondo_ring::{Epoch, NodeId, ReplicationFactor, Token, View};
use rondo_storage::Key;
use rondo_storage::store::{Candidacy, StoreError, Stored};
use rondo_storage::versions::{Object, Round};
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::lacks_promise;
use crate::request::drive::Driver;

/// How long a consultation waits for this replica's promise. It travels with reads, which must not wait for a slow sync. The leader
/// has the promises of a majority without this one.
const PROMISE_WAIT_MAX: Now = Now::from_millis(50);

/// Serves a message that was sent at most `age` ago. Calls `reply` once.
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
        RegisterMessage::Promise { group, round, .. } => drop(rondo_host::spawn(async move {
            if group.partition.0 < view.partitions().get() {
                driver.elections.competitors.lock().insert(group, driver.clock.now());
            }
            let promised = driver.promise(group, round, message.candidacy(), planned).await;
            let (token, _) = view.partitions().tokens(group.partition);
            let promised = promised.map(|()| ReplicaReply::Register(RegisterReply::Promised));
            reply(Ok(driver.reply_about_register(promised, token, planned)));
        })),
        RegisterMessage::Lease { group, round } => {
            let granted = driver.local.store().registers().grant_lease(group, round, planned);
            let granted = granted.map(|()| ReplicaReply::Register(RegisterReply::Promised));
            let (token, _) = view.partitions().tokens(group.partition);
            reply(Ok(driver.reply_about_register(granted, token, planned)));
        }
        RegisterMessage::Consult { key, n, round, digest } => drop(rondo_host::spawn(async move {
            let copy = driver.copy_for_leader(&key, n, round, planned).await;
            let copy = copy.map(|stored| ReplicaReply::Value(unless_same(stored, digest)));
            reply(Ok(driver.reply_about_register(copy, key.token(), planned)));
        })),
        RegisterMessage::Accept { key, n, round, object, durability } => {
            let (local, token) = (driver.local.clone(), key.token());
            let (again, object_again) = (key.clone(), object.clone());
            local.accept(key, n, round, object, durability, planned, move |accepted| {
                if !lacks_promise(&accepted) {
                    let accepted = accepted.map(|()| ReplicaReply::Merged);
                    return reply(Ok(driver.reply_about_register(accepted, token, planned)));
                }
                // This is a worker or a disk thread. The engine's writer, which has no runtime, reports only queued writes.
                rondo_host::spawn(async move {
                    let promised = driver.promise_to_leader(token, n, round, planned).await;
                    if promised.is_err() {
                        let refused = promised.map(|()| ReplicaReply::Merged);
                        return reply(Ok(driver.reply_about_register(refused, token, planned)));
                    }
                    let accepting = driver.clone();
                    driver.local.accept(again, n, round, object_again, durability, planned, move |accepted| {
                        let accepted = accepted.map(|()| ReplicaReply::Merged);
                        reply(Ok(accepting.reply_about_register(accepted, token, planned)));
                    });
                });
            });
        }
        RegisterMessage::AcceptIntoReserve { key, n, round, object } => {
            let token = key.token();
            driver.local.clone().accept_into_reserve(key, n, round, object, planned, move |accepted| {
                let accepted = accepted.map(|()| ReplicaReply::Merged);
                reply(Ok(driver.reply_about_register(accepted, token, planned)));
            });
        }
        RegisterMessage::Confirm { key, n, dot, durability } => {
            let (local, token) = (driver.local.clone(), key.token());
            local.confirm(key, n, dot, durability, planned, move |confirmed| {
                let confirmed = match confirmed {
                    Err(StoreError::Behind(_) | StoreError::NotPromised) => {
                        Ok(ReplicaReply::Value(ReplicaValue::Missing))
                    }
                    confirmed => confirmed.map(|()| ReplicaReply::Merged),
                };
                reply(Ok(driver.reply_about_register(confirmed, token, planned)));
            });
        }
        RegisterMessage::StepDown => {
            driver.replicas.step_down();
            reply(Ok(ReplicaReply::Merged));
        }
        RegisterMessage::Sync => drop(rondo_host::spawn(async move {
            reply(Ok(ReplicaReply::to_merge(driver.sync().await)));
        })),
        RegisterMessage::Learn { key, object } => {
            let (local, token) = (driver.local.clone(), key.token());
            local.learn(key, object, planned, move |learnt| {
                let learnt = learnt.map(|()| ReplicaReply::Merged);
                reply(Ok(driver.reply_about_register(learnt, token, planned)));
            });
        }
        RegisterMessage::Propose(proposal) => match proposal.into_request(age, driver.clock.now()) {
            Err(refusal) => reply(Ok(ReplicaReply::Refused(refusal))),
            Ok(request) => drop(rondo_host::spawn(async move {
                let answer = driver.register(request, view, trace).await.result;
                reply(Ok(ReplicaReply::Register(RegisterReply::Answered(answer))));
            })),
        },
    }
}

/// Refuses the message of a round's second leader (L7).
fn note_leader(driver: &Driver, from: NodeId, message: &RegisterMessage) -> Result<(), StoreError> {
    let registers = driver.local.store().registers();
    let group = |key: &Key, n| registers.group(key.token(), n).ok_or(StoreError::NotBegun);
    match message {
        RegisterMessage::Lease { group, round } => registers.note_leader(*group, *round, from),
        RegisterMessage::Consult { key, n, round, .. }
        | RegisterMessage::Accept { key, n, round, .. }
        | RegisterMessage::AcceptIntoReserve { key, n, round, .. } => {
            registers.note_leader(group(key, *n)?, *round, from)
        }
        RegisterMessage::Confirm { key, n, dot, .. } => registers.note_leader(group(key, *n)?, Round::of(*dot), from),
        RegisterMessage::Promise { .. }
        | RegisterMessage::Learn { .. }
        | RegisterMessage::Propose(_)
        | RegisterMessage::Sync
        | RegisterMessage::StepDown => Ok(()),
    }
}

/// Replaces the object by its digest if the leader has the same.
fn unless_same(stored: Stored, digest: Option<u64>) -> ReplicaValue {
    match ReplicaValue::of(stored, Want::Object) {
        ReplicaValue::Object(object) if digest.is_some() && Object::digest(&object) == digest => {
            digest.map_or(ReplicaValue::Missing, ReplicaValue::Digest)
        }
        value => value,
    }
}

impl Driver {
    fn reply_about_register(
        &self,
        result: Result<ReplicaReply, StoreError>,
        token: Token,
        planned: Epoch,
    ) -> ReplicaReply {
        // The N of a linearizable bucket never changes within a generation.
        match (self.view_if_moved(&result), result) {
            (Some(view), _) => ReplicaReply::Moved(Box::new(MovedReplicas::new(&view, token, planned))),
            (None, Ok(reply)) => reply,
            (None, Err(error)) => RegisterReply::refused(&error),
        }
    }

    async fn sync(&self) -> Result<(), StoreError> {
        let (sender, synced) = oneshot::channel();
        self.local.store().sync(Box::new(move |result| drop(sender.send(result))))?;
        synced.await.map_err(|_| StoreError::GivenUp)??;
        if self.local.store().is_full() { Err(StoreError::LowDisk) } else { Ok(()) }
    }

    /// Promises its round to a leader that a majority has elected.
    async fn promise_to_leader(
        &self,
        token: Token,
        n: ReplicationFactor,
        round: Round,
        planned: Epoch,
    ) -> Result<(), StoreError> {
        let group = self.local.store().registers().group(token, n).ok_or(StoreError::NotBegun)?;
        self.promise(group, round, Candidacy::Elected, planned).await
    }

    /// What this node holds of a key, for a leader that may rely on it: everything from earlier rounds was on disk before
    /// the copy was read, and no later round was promised after that.
    async fn copy_for_leader(
        self: &Arc<Self>,
        key: &Key,
        n: ReplicationFactor,
        round: Round,
        planned: Epoch,
    ) -> Result<Stored, StoreError> {
        let store = self.local.store();
        let group = store.registers().group(key.token(), n).ok_or(StoreError::NotBegun)?;
        let promised = store.registers().has_promised(group, round);
        if lacks_promise(&promised) {
            let (driver, token) = (self.clone(), key.token());
            let promising = rondo_host::spawn(async move { driver.promise_to_leader(token, n, round, planned).await });
            timeout(PROMISE_WAIT_MAX, promising).await.ok().and_then(Result::ok).ok_or(StoreError::GivenUp)??;
        } else {
            promised?;
        }
        let (sender, read) = oneshot::channel();
        self.local.read(key.clone(), planned, move |stored| drop(sender.send(stored)));
        let stored = read.await.map_err(|_| StoreError::GivenUp)??;
        store.registers().has_promised(group, round)?;
        Ok(stored)
    }
}
