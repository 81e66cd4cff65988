//! Jobs for the disk threads, and the right to answer them. A job that is refused in time writes nothing.

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use rondo_ring::{Epoch, NodeId};
use rondo_storage::Key;
use rondo_storage::engine::{Durability, EngineError};
use rondo_storage::store::{Change, Found, IoMode, KeyHints, Store, StoreError, Stored, Updated, WriteCallback};
use rondo_storage::versions::ConcurrentDots;
use smallvec::SmallVec;

/// An operation that may have to wait for the disk.
pub(crate) trait Job: Send + Sync + 'static {
    /// The key whose row the job reads, if that is known.
    fn key(&self) -> Option<&Key> {
        None
    }

    /// The key, if the job may load the values of this node's own row.
    fn loaded_key(&self) -> Option<&Key> {
        self.key()
    }

    /// Whether the job may change that row.
    fn writes(&self) -> bool {
        true
    }

    /// Carries out the job and answers it, unless it has been refused.
    fn run(self: Arc<Self>, store: &Store);

    /// Answers with a refusal, unless the job is done or its write has begun. Returns whether it did.
    fn refuse(&self, why: StoreError) -> bool;
}

/// A reply that is sent once, by the first thread that takes it.
struct OnceReply<R>(Mutex<ReplyState<R>>);

enum ReplyState<R> {
    Open(R),
    /// The write has begun, so the job can no longer be refused.
    Claimed(R),
    Taken,
}

impl<R> OnceReply<R> {
    fn new(reply: R) -> Self {
        Self(Mutex::new(ReplyState::Open(reply)))
    }

    /// Takes the reply in order to refuse the job. `None` once the write has begun.
    fn open(&self) -> Option<R> {
        let mut right = self.0.lock();
        match std::mem::replace(&mut *right, ReplyState::Taken) {
            ReplyState::Open(reply) => Some(reply),
            other => {
                *right = other;
                None
            }
        }
    }

    /// Claims the right to write. Returns `false` if the job was refused.
    fn claim(&self) -> bool {
        let mut right = self.0.lock();
        *right = match std::mem::replace(&mut *right, ReplyState::Taken) {
            ReplyState::Open(reply) | ReplyState::Claimed(reply) => ReplyState::Claimed(reply),
            ReplyState::Taken => ReplyState::Taken,
        };
        matches!(*right, ReplyState::Claimed(_))
    }

    /// Takes the reply for the result.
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
pub(crate) struct ReadJob<F, R = Stored> {
    key: Key,
    planned: Epoch,
    read: fn(&Store, &Key, Epoch) -> Result<R, StoreError>,
    loads_values: bool,
    reply: OnceReply<F>,
}

impl<F: FnOnce(Result<Stored, StoreError>) + Send + 'static> ReadJob<F> {
    /// `reply` is called once.
    pub(crate) fn new(key: Key, planned: Epoch, reply: F) -> Self {
        Self { key, planned, read: Store::read, loads_values: true, reply: OnceReply::new(reply) }
    }
}

impl<F: FnOnce(Result<Found<u64>, StoreError>) + Send + 'static> ReadJob<F, Found<u64>> {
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
        self.loads_values.then_some(&self.key)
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
        self.reply.open().map(|reply| reply(Err(why))).is_some()
    }
}

/// A job that calls the store. The call must ask whether its result is still wanted before it writes.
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
        self.reply.open().map(|reply| reply(Err(why))).is_some()
    }
}

/// A job that merges an envelope.
pub(crate) struct MergeJob<F> {
    key: Key,
    object: Bytes,
    base: Option<u64>,
    durability: Durability,
    stored_for: StoredFor,
    planned: Epoch,
    reply: OnceReply<F>,
}

impl<F: FnOnce(Result<ConcurrentDots, StoreError>) + Send + 'static> MergeJob<F> {
    /// `reply` is called once. `Ok` means that the object is durable. It lists the versions that were kept beside it.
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
        let (stored_for, planned) = (StoredFor::Hint(target), Epoch::ANY);
        Self { key, object, base: None, durability, stored_for, planned, reply: OnceReply::new(reply) }
    }

    fn answer(&self, result: Result<ConcurrentDots, StoreError>) {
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
        (self.stored_for == StoredFor::ThisNode).then_some(&self.key)
    }

    fn run(self: Arc<Self>, store: &Store) {
        let claim = |concurrent| -> Option<WriteCallback> {
            let later = self.clone();
            self.reply.claim().then(|| -> WriteCallback {
                Box::new(move |result: Result<(), EngineError>| {
                    later.answer(result.map(|()| concurrent).map_err(StoreError::from));
                })
            })
        };
        let Self { key, object, base, durability, .. } = &*self;
        let merged = match self.stored_for {
            StoredFor::ThisNode => {
                store.merge_built_on(key, object, *base, *durability, self.planned, IoMode::Blocking, claim).map(|_| ())
            }
            StoredFor::Hint(target) => store.hints().keep(target, key, object, *durability, || claim(None)),
        };
        if let Err(error) = merged {
            self.answer(Err(error));
        }
    }

    fn refuse(&self, why: StoreError) -> bool {
        self.reply.open().map(|reply| reply(Err(why))).is_some()
    }
}

/// A job that carries out a client's write.
pub(crate) struct UpdateJob<F, D> {
    key: Key,
    change: Change,
    hint_for: SmallVec<NodeId, 1>,
    /// Whether only hints are written.
    hints_only: bool,
    planned: Epoch,
    /// Checked after the current object has been read. If `false`, nothing is written.
    may_begin: Box<dyn Fn() -> bool + Send + Sync>,
    reply: OnceReply<F>,
    durable: Mutex<DurableReply<D>>,
}

/// State of the second reply. It never precedes the first, even if the engine's writer is quicker.
enum DurableReply<D> {
    /// The first reply has not been sent.
    Held(D),
    /// The write has ended before the first reply was sent.
    Early(D, Result<(), EngineError>),
    /// The first reply has been sent.
    Free(D),
    Taken,
}

impl<F, D> UpdateJob<F, D>
where
    F: FnOnce(Result<Updated, StoreError>) + Send + 'static,
    D: FnOnce(Result<(), EngineError>) + Send + 'static,
{
    /// `reply` is called once, and after an `Ok` also `durable`. The result is also kept as a hint for `hint_for`.
    pub(crate) fn new(key: Key, change: Change, hint_for: SmallVec<NodeId, 1>, reply: F, durable: D) -> Self {
        let durable = Mutex::new(DurableReply::Held(durable));
        let may_begin = Box::new(|| true);
        let (hints_only, planned) = (false, Epoch::ANY);
        Self { key, change, hint_for, hints_only, planned, may_begin, reply: OnceReply::new(reply), durable }
    }

    /// Writes nothing if the fence of the key's partition refuses this epoch.
    pub(crate) fn planned(self, planned: Epoch) -> Self {
        Self { planned, ..self }
    }

    /// Writes nothing unless `may_begin` is true after the current object has been read.
    pub(crate) fn only_if(self, may_begin: impl Fn() -> bool + Send + Sync + 'static) -> Self {
        Self { may_begin: Box::new(may_begin), ..self }
    }

    /// Applies the change to the hints that are kept for the replicas. Writes only hints, for each of `hint_for`.
    pub(crate) fn hints(key: Key, change: Change, hint_for: SmallVec<NodeId, 1>, reply: F, durable: D) -> Self {
        Self { hints_only: true, ..Self::new(key, change, hint_for, reply, durable) }
    }

    fn done(&self, result: Result<(), EngineError>) {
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

    fn answered(&self) {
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
        (!self.hints_only).then_some(&self.key)
    }

    fn run(self: Arc<Self>, store: &Store) {
        let claim = || -> Option<WriteCallback> {
            let later = self.clone();
            let begins = (self.may_begin)() && self.reply.claim();
            begins.then(|| -> WriteCallback { Box::new(move |result| later.done(result)) })
        };
        let updated = match self.hints_only {
            false => store.update(&self.key, &self.change, &self.hint_for, self.planned, IoMode::Blocking, claim),
            true => store.hints().update(&self.key, &self.change, &self.hint_for, self.planned, claim),
        };
        if let Some(reply) = self.reply.take() {
            reply(updated);
            self.answered();
        }
    }

    fn refuse(&self, why: StoreError) -> bool {
        self.reply.open().map(|reply| reply(Err(why))).is_some()
    }
}
