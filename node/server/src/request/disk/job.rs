//! The jobs that disk threads run for requests, when a read or write of a key has to wait for the disk.
//!
//! | job | what it does | when it replies |
//! |---|---|---|
//! | `ReadJob` | reads a key, its digest or its hints | when the read ends |
//! | `MergeJob` | merges an object that another write has made | when that is durable |
//! | `UpdateJob` | applies a client's change, which makes a new version | when it is queued, and when it is durable |
//! | `CallJob` | calls any other function on the store | when the function returns |
//!
//! In each of them, `F` is the type of the callback that takes the reply.
//!
//! Rarely, a job takes too long. A watchdog task then refuses it, while its thread may still be waiting for the disk.
//! The caller is told that nothing was written, so the following must not happen:
//!
//! 1. A disk thread begins a write, and waits while the current object is read.
//! 2. The watchdog refuses the job.
//! 3. The read ends, and the thread writes after all.
//!
//! Each job therefore keeps its callback in a [`OnceReply`]. The thread *claims* it just before it writes. If the
//! refusal came first, the claim fails and nothing is written. If the claim came first, the job cannot be refused.
//!
//! Most jobs carry `planned`, the epoch of the topology for which the request chose its replicas. The store refuses the
//! job if the key's partition has moved since then. `Epoch::ANY` is never refused.

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use rondo_ring::{Epoch, NodeId};
use rondo_storage::Key;
use rondo_storage::engine::{Durability, EngineError};
use rondo_storage::store::{Change, HeadRead, IoMode, KeyHints, Store, StoreError, StoredKey, Updated, WriteCallback};
use rondo_storage::versions::ConcurrentDots;
use smallvec::SmallVec;

/// An operation that may have to wait for the disk.
pub(crate) trait Job: Send + Sync + 'static {
    /// The key whose row the job reads, if that is known.
    fn key(&self) -> Option<&Key> {
        None
    }

    /// The key, if the job may load the values of this node's own row, rather than only a digest or a hint. The pool
    /// limits how many jobs load a large row at once.
    fn loaded_key(&self) -> Option<&Key> {
        self.key()
    }

    /// Whether the job may change that row.
    fn writes(&self) -> bool {
        true
    }

    /// Carries out the job and replies with its result, unless it has been refused.
    fn run(self: Arc<Self>, store: &Store);

    /// Replies with a refusal, unless the job is done or its write has begun. Returns whether it did.
    fn refuse(&self, why: StoreError) -> bool;
}

/// A reply that is sent once, by the first thread that takes it.
struct OnceReply<R>(Mutex<ReplyState<R>>);

enum ReplyState<R> {
    /// The job can still be refused.
    Open(R),
    /// The write has begun, so the job can no longer be refused.
    Claimed(R),
    /// The result or a refusal has been sent.
    Taken,
}

impl<R> OnceReply<R> {
    fn new(reply: R) -> Self {
        Self(Mutex::new(ReplyState::Open(reply)))
    }

    /// Sends a refusal, unless the write has begun or the reply has been sent. Returns whether it did.
    fn refuse<T>(&self, why: StoreError) -> bool
    where
        R: FnOnce(Result<T, StoreError>),
    {
        let Some(reply) = self.take_if_unclaimed() else { return false };
        reply(Err(why));
        true
    }

    fn take_if_unclaimed(&self) -> Option<R> {
        let mut state = self.0.lock();
        match std::mem::replace(&mut *state, ReplyState::Taken) {
            ReplyState::Open(reply) => Some(reply),
            other => {
                *state = other;
                None
            }
        }
    }

    /// Claims the right to write. Returns `false` if the job was refused.
    fn claim(&self) -> bool {
        let mut state = self.0.lock();
        match std::mem::replace(&mut *state, ReplyState::Taken) {
            ReplyState::Open(reply) | ReplyState::Claimed(reply) => {
                *state = ReplyState::Claimed(reply);
                true
            }
            ReplyState::Taken => false,
        }
    }

    /// Takes the reply in order to send the result. Returns `None` if the job was refused.
    fn take(&self) -> Option<R> {
        match std::mem::replace(&mut *self.0.lock(), ReplyState::Taken) {
            ReplyState::Open(reply) | ReplyState::Claimed(reply) => Some(reply),
            ReplyState::Taken => None,
        }
    }
}

/// The node that a value is stored for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StoredFor {
    /// This node.
    ThisNode,
    /// Another node, for which the value is kept as a hint.
    Hint(NodeId),
}

/// A job that reads a key.
pub(crate) struct ReadJob<F, R = StoredKey> {
    key: Key,
    planned: Epoch,
    read: fn(&Store, &Key, Epoch) -> Result<R, StoreError>,
    /// Whether `read` loads the values of this node's own row.
    loads_values: bool,
    reply: OnceReply<F>,
}

impl<F: FnOnce(Result<StoredKey, StoreError>) + Send + 'static> ReadJob<F> {
    /// `reply` is called once.
    pub(crate) fn new(key: Key, planned: Epoch, reply: F) -> Self {
        Self { key, planned, read: Store::read, loads_values: true, reply: OnceReply::new(reply) }
    }
}

impl<F: FnOnce(Result<HeadRead<u64>, StoreError>) + Send + 'static> ReadJob<F, HeadRead<u64>> {
    /// Reads the digest of the key. `reply` is called once.
    pub(crate) fn digest(key: Key, planned: Epoch, reply: F) -> Self {
        let read = |store: &Store, key: &Key, planned| store.read_digest(key, planned, IoMode::Blocking);
        Self { key, planned, read, loads_values: false, reply: OnceReply::new(reply) }
    }
}

impl<F: FnOnce(Result<KeyHints, StoreError>) + Send + 'static> ReadJob<F, KeyHints> {
    /// Reads the hints that are kept for the key. `reply` is called once.
    pub(crate) fn hinted(key: Key, reply: F) -> Self {
        Self {
            key,
            planned: Epoch::ANY,
            read: |store, key, planned| store.hints().read(key, planned),
            loads_values: false,
            reply: OnceReply::new(reply),
        }
    }
}

impl<R: 'static, F: FnOnce(Result<R, StoreError>) + Send + 'static> Job for ReadJob<F, R> {
    fn key(&self) -> Option<&Key> {
        Some(&self.key)
    }

    fn loaded_key(&self) -> Option<&Key> {
        if self.loads_values { Some(&self.key) } else { None }
    }

    fn writes(&self) -> bool {
        false
    }

    fn run(self: Arc<Self>, store: &Store) {
        let result = (self.read)(store, &self.key, self.planned);
        if let Some(reply) = self.reply.take() {
            reply(result);
        }
    }

    fn refuse(&self, why: StoreError) -> bool {
        self.reply.refuse(why)
    }
}

/// A job that calls a function, `C`, on the store.
///
/// The function gets a closure as its last argument, with which it must claim the right to write before any write. The
/// closure returns `false` if the job has been refused.
pub(crate) struct CallJob<C, F> {
    key: Option<Key>,
    call: C,
    reply: OnceReply<F>,
}

impl<C, F> CallJob<C, F> {
    /// `reply` is called once.
    pub(crate) fn new(call: C, reply: F) -> Self {
        Self { key: None, call, reply: OnceReply::new(reply) }
    }

    /// Names the key that the call works on.
    pub(crate) fn on(self, key: Key) -> Self {
        Self { key: Some(key), ..self }
    }
}

impl<R, C, F> Job for CallJob<C, F>
where
    R: 'static,
    C: Fn(&Store, IoMode, &dyn Fn() -> bool) -> Result<R, StoreError> + Send + Sync + 'static,
    F: FnOnce(Result<R, StoreError>) + Send + 'static,
{
    fn key(&self) -> Option<&Key> {
        self.key.as_ref()
    }

    fn run(self: Arc<Self>, store: &Store) {
        let result = (self.call)(store, IoMode::Blocking, &|| self.reply.claim());
        if let Some(reply) = self.reply.take() {
            reply(result);
        }
    }

    fn refuse(&self, why: StoreError) -> bool {
        self.reply.refuse(why)
    }
}

/// A job that merges an envelope into this node's row, or into a hint.
pub(crate) struct MergeJob<F> {
    key: Key,
    object: Bytes,
    /// The digest of the row that the coordinator's write replaced. This is only an optimisation: if this node's row
    /// has the same digest, the store can merge without decoding the row's records of earlier requests.
    base: Option<u64>,
    durability: Durability,
    stored_for: StoredFor,
    planned: Epoch,
    reply: OnceReply<F>,
}

impl<F: FnOnce(Result<ConcurrentDots, StoreError>) + Send + 'static> MergeJob<F> {
    /// `reply` is called once. `Ok` means that the object is durable. It lists the concurrent versions that remain as
    /// siblings.
    pub(crate) fn new(
        key: Key,
        object: Bytes,
        base: Option<u64>,
        durability: Durability,
        planned: Epoch,
        reply: F,
    ) -> Self {
        Self { key, object, base, durability, stored_for: StoredFor::ThisNode, planned, reply: OnceReply::new(reply) }
    }

    /// Keeps the envelope as a hint for another node.
    pub(crate) fn hint(target: NodeId, key: Key, object: Bytes, durability: Durability, reply: F) -> Self {
        Self { stored_for: StoredFor::Hint(target), ..Self::new(key, object, None, durability, Epoch::ANY, reply) }
    }

    fn send_reply(&self, result: Result<ConcurrentDots, StoreError>) {
        if let Some(reply) = self.reply.take() {
            reply(result);
        }
    }
}

impl<F: FnOnce(Result<ConcurrentDots, StoreError>) + Send + 'static> Job for MergeJob<F> {
    fn key(&self) -> Option<&Key> {
        Some(&self.key)
    }

    fn loaded_key(&self) -> Option<&Key> {
        match self.stored_for {
            StoredFor::ThisNode => Some(&self.key),
            StoredFor::Hint(_) => None,
        }
    }

    fn run(self: Arc<Self>, store: &Store) {
        // The store calls this just before it writes, and calls the returned callback when the write has ended.
        // `concurrent` has the stored versions that the merged object does not replace, and is usually `None`.
        let claim = |concurrent| -> Option<WriteCallback> {
            if !self.reply.claim() {
                return None;
            }

            let job = self.clone();
            Some(Box::new(move |result: Result<(), EngineError>| {
                job.send_reply(result.map(|()| concurrent).map_err(StoreError::from));
            }))
        };

        let Self { key, object, base, durability, .. } = &*self;
        let queued = match self.stored_for {
            StoredFor::ThisNode => {
                store.merge_built_on(key, object, *base, *durability, self.planned, IoMode::Blocking, claim).map(|_| ())
            }
            // A hint reports no concurrent versions, hence `None`.
            StoredFor::Hint(target) => store.hints().keep(target, key, object, *durability, || claim(None)),
        };

        if let Err(error) = queued {
            self.send_reply(Err(error));
        }
    }

    fn refuse(&self, why: StoreError) -> bool {
        self.reply.refuse(why)
    }
}

/// A job that carries out a client's write. It replies twice: first with the updated object, as soon as the write is
/// queued, and then when the write is durable.
pub(crate) struct UpdateJob<F, D> {
    key: Key,
    change: Change,
    /// The unreachable replicas for which the result is also kept as a hint.
    hint_for: SmallVec<NodeId, 1>,
    /// Whether only hints are written.
    hints_only: bool,
    planned: Epoch,
    /// Checked after the current object has been read. If `false`, nothing is written.
    may_begin: Box<dyn Fn() -> bool + Send + Sync>,
    reply: OnceReply<F>,
    durable: Mutex<DurableReply<D>>,
}

/// The state of an [`UpdateJob`]'s second reply, whose callback is `D`.
///
/// The disk thread sends the first reply, and the engine's writer reports the end of the write. Either can come first,
/// but the second reply never precedes the first:
///
/// ```text
/// Held --first reply--> Free  --write ends---> Taken
/// Held --write ends---> Early --first reply--> Taken
/// ```
enum DurableReply<D> {
    /// The first reply has not been sent.
    Held(D),
    /// The write has ended before the first reply was sent.
    Early(D, Result<(), EngineError>),
    /// The first reply has been sent.
    Free(D),
    /// The second reply has been sent.
    Taken,
}

impl<F, D> UpdateJob<F, D>
where
    F: FnOnce(Result<Updated, StoreError>) + Send + 'static,
    D: FnOnce(Result<(), EngineError>) + Send + 'static,
{
    /// `reply` is called once, and after an `Ok` also `durable`. The result is also kept as a hint for `hint_for`.
    pub(crate) fn new(key: Key, change: Change, hint_for: SmallVec<NodeId, 1>, reply: F, durable: D) -> Self {
        Self {
            key,
            change,
            hint_for,
            hints_only: false,
            planned: Epoch::ANY,
            may_begin: Box::new(|| true),
            reply: OnceReply::new(reply),
            durable: Mutex::new(DurableReply::Held(durable)),
        }
    }

    /// Writes nothing if the key's partition has moved since this epoch.
    pub(crate) fn planned(self, planned: Epoch) -> Self {
        Self { planned, ..self }
    }

    /// Writes nothing unless `may_begin` is true after the current object has been read.
    pub(crate) fn only_if(self, may_begin: impl Fn() -> bool + Send + Sync + 'static) -> Self {
        Self { may_begin: Box::new(may_begin), ..self }
    }

    /// A write on a fallback, when no replica can be reached. It applies the change to the hints that this node keeps
    /// for the key, and stores the result as a hint for each of `hint_for`.
    pub(crate) fn hints(key: Key, change: Change, hint_for: SmallVec<NodeId, 1>, reply: F, durable: D) -> Self {
        Self { hints_only: true, ..Self::new(key, change, hint_for, reply, durable) }
    }

    /// Sends the second reply, or keeps the result until the first reply has been sent.
    fn on_write_ended(&self, result: Result<(), EngineError>) {
        let mut durable = self.durable.lock();
        match std::mem::replace(&mut *durable, DurableReply::Taken) {
            DurableReply::Held(reply) => *durable = DurableReply::Early(reply, result),
            DurableReply::Free(reply) => {
                drop(durable);
                reply(result);
            }
            DurableReply::Early(..) | DurableReply::Taken => {}
        }
    }

    /// Allows the second reply, and sends it if the write has already ended.
    fn on_first_reply_sent(&self) {
        let mut durable = self.durable.lock();
        match std::mem::replace(&mut *durable, DurableReply::Taken) {
            DurableReply::Held(reply) => *durable = DurableReply::Free(reply),
            DurableReply::Early(reply, result) => {
                drop(durable);
                reply(result);
            }
            DurableReply::Free(_) | DurableReply::Taken => {}
        }
    }
}

impl<F, D> Job for UpdateJob<F, D>
where
    F: FnOnce(Result<Updated, StoreError>) + Send + 'static,
    D: FnOnce(Result<(), EngineError>) + Send + 'static,
{
    fn key(&self) -> Option<&Key> {
        Some(&self.key)
    }

    fn loaded_key(&self) -> Option<&Key> {
        if self.hints_only { None } else { Some(&self.key) }
    }

    fn run(self: Arc<Self>, store: &Store) {
        // The store calls this just before it writes, and calls the returned callback when the write has ended.
        let claim = || -> Option<WriteCallback> {
            if !(self.may_begin)() || !self.reply.claim() {
                return None;
            }

            let job = self.clone();
            Some(Box::new(move |result| job.on_write_ended(result)))
        };

        let updated = if self.hints_only {
            store.hints().update(&self.key, &self.change, &self.hint_for, self.planned, claim)
        } else {
            store.update(&self.key, &self.change, &self.hint_for, self.planned, IoMode::Blocking, claim)
        };

        if let Some(reply) = self.reply.take() {
            reply(updated);
            self.on_first_reply_sent();
        }
    }

    fn refuse(&self, why: StoreError) -> bool {
        self.reply.refuse(why)
    }
}
