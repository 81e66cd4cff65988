//! The registry: properties of buckets, and access tokens. A change is durable here before it takes effect and is passed on.
//! Only the revocation of a token takes effect at once.

use std::collections::BTreeSet;

use rondo_coordinator::Bucket;
use rondo_gossip::registry::RegistryError;
use rondo_gossip::{Entry, Registry};
use rondo_storage::store::{DirectoryError, WallClock};
use tokio::sync::oneshot;

use super::task::Task;
use crate::access::{self, TokenChange};
use crate::buckets::entry_value;
use crate::service::{BucketChange, BucketError};
use crate::time::SystemClock;

/// Maximum number of buckets that have or had properties. The rest of the registry is for access tokens.
const BUCKETS_MAX: usize = Registry::ENTRIES_MAX - access::TOKENS_MAX;
/// Maximum number of changes that clients wait for at once.
const WAITING_MAX: usize = 256;

/// The registry, and their changes on the way to the disk. One write is in progress at a time. Changes that
/// arrive meanwhile go together in the next one.
pub(super) struct Properties {
    /// The registry with every change, including those that are not durable yet.
    newest: Registry,
    /// Changes since the last write began.
    next: Changes,
    is_writing: bool,
}

/// Changes that are written together.
#[derive(Default)]
struct Changes {
    /// Names of entries that another node changed.
    from_peers: BTreeSet<String>,
    /// Entries that clients set here.
    set: Vec<SetEntries>,
}

/// Entries that a client has set.
struct SetEntries {
    names: Vec<String>,
    /// Answers the client, once the change is in force or has failed.
    reply: Box<dyn FnOnce(Result<(), BucketError>) + Send>,
}

/// Answers the client that waits for a bucket to be set.
pub(super) type BucketReply = oneshot::Sender<Result<Bucket, BucketError>>;
/// Answers the client that changes an access token: whether there was anything to change.
pub(super) type TokenReply = oneshot::Sender<Result<bool, BucketError>>;

impl Changes {
    fn is_empty(&self) -> bool {
        self.from_peers.is_empty() && self.set.is_empty()
    }
}

impl Properties {
    pub(super) fn new(registry: Registry) -> Self {
        Self { newest: registry, next: Changes::default(), is_writing: false }
    }

    pub(super) fn newest(&self) -> &Registry {
        &self.newest
    }
}

impl Task {
    /// Changes fields of a bucket, or resets it. The client is answered when the change is durable and in force here.
    pub(super) fn set_bucket(&mut self, name: String, change: &BucketChange, reply: BucketReply) {
        match self.apply(&name, change) {
            Ok(bucket) => self.write_entries(vec![name], move |written| drop(reply.send(written.map(|()| bucket)))),
            Err(error) => drop(reply.send(Err(error))),
        }
    }

    /// Creates or revokes an access token. Answers false, and changes nothing, if there is such a token already, or none to
    /// revoke.
    pub(super) fn change_token(&mut self, change: TokenChange, reply: TokenReply) {
        let random = rondo_host::random();
        let set = change.entries(&self.properties.newest, random).and_then(|entries| {
            let set = entries.into_iter().map(|(name, value)| self.set_entry(&name, value).map(|()| name));
            set.collect::<Result<Vec<_>, _>>()
        });
        match set {
            Ok(names) if names.is_empty() => drop(reply.send(Ok(false))),
            Ok(names) => self.write_entries(names, move |written| drop(reply.send(written.map(|()| true)))),
            Err(error) => drop(reply.send(Err(error))),
        }
    }

    fn write_entries(&mut self, names: Vec<String>, reply: impl FnOnce(Result<(), BucketError>) + Send + 'static) {
        self.properties.next.set.push(SetEntries { names, reply: Box::new(reply) });
        self.write_properties();
    }

    fn set_entry(&mut self, name: &str, value: Option<String>) -> Result<(), BucketError> {
        if self.properties.next.set.len() >= WAITING_MAX {
            return Err(BucketError::Waiting(WAITING_MAX));
        }
        let registry = &mut self.properties.newest;
        let buckets = registry.entries().filter(|entry| !access::is_token(entry)).count();
        if buckets >= BUCKETS_MAX && registry.get(name).is_none() && !name.starts_with(access::ENTRY) {
            return Err(BucketError::TooMany(BUCKETS_MAX));
        }
        let set = registry.set(name, value, self.this.id, SystemClock.now_us());
        set.map(drop).map_err(|error| match error {
            RegistryError::Full(most) => BucketError::TooMany(most),
            RegistryError::TooLarge(_) => BucketError::Storage(error.to_string()),
        })
    }

    /// Applies the fields to the newest properties of the bucket, even if those are not in force yet. So two clients
    /// that change different fields both succeed.
    fn apply(&mut self, name: &str, change: &BucketChange) -> Result<Bucket, BucketError> {
        let defaults = self.buckets.defaults();
        let current = self.properties.newest.get(name).and_then(|entry| self.buckets.read(entry));
        let current = current.as_ref().unwrap_or(&defaults);
        let mut bucket = match &change.fields {
            Some(fields) => current.changed(fields).map_err(BucketError::Refused)?,
            // The N of a linearizable bucket is remembered.
            None => {
                let register_n = current.register_n.or(current.is_linearizable().then_some(current.n));
                Bucket { register_n, ..Bucket::clone(&defaults) }
            }
        };
        let needs_resize = bucket.n != current.n && !change.is_empty;
        bucket.resized_from = current.resized_from.or(needs_resize.then_some(current.n));
        let value = (change.fields.is_some() || bucket != *defaults).then(|| entry_value(&bucket));
        self.set_entry(name, value).map(|()| bucket)
    }

    /// Merges entries that another node has sent.
    pub(super) fn take_entries(&mut self, entries: Vec<Entry>) {
        let changed = self.properties.newest.merge(entries, SystemClock.now_us());
        self.properties.next.from_peers.extend(changed);
        self.write_properties();
    }

    fn write_properties(&mut self) {
        let properties = &mut self.properties;
        if properties.next.is_empty() {
            return;
        }
        self.access.revoke_missing(&properties.newest);
        if properties.is_writing {
            return;
        }
        properties.is_writing = true;
        let (registry, changes) = (properties.newest.clone(), std::mem::take(&mut properties.next));
        self.write(
            move |files| files.save_registry(&registry.entries().collect::<Vec<_>>()).map(|()| registry),
            move |task, written| {
                task.properties.is_writing = false;
                match written {
                    Ok(registry) => task.put_in_force(&registry, changes),
                    Err(error) => task.withdraw(changes, &error),
                }
                task.write_properties();
            },
        );
    }

    fn put_in_force(&mut self, registry: &Registry, changes: Changes) {
        self.buckets.take(registry.entries(), &self.store);
        self.access.take(registry.entries());
        if let Some(gossip) = &mut self.gossip {
            gossip.adopt(registry.clone(), changes.from_peers.into_iter().collect());
            gossip.publish(registry.clone(), changes.set.iter().flat_map(|set| set.names.clone()).collect());
        }
        changes.set.into_iter().for_each(|set| (set.reply)(Ok(())));
    }

    /// Withdraws changes that could not be written, and later ones, which build on them. Other nodes send theirs again.
    fn withdraw(&mut self, changes: Changes, error: &DirectoryError) {
        tracing::warn!(%error, "bucket properties could not be stored");
        let properties = &mut self.properties;
        let later = std::mem::take(&mut properties.next);
        if let Some(gossip) = &self.gossip {
            properties.newest = gossip.registry().clone();
        }
        for set in changes.set.into_iter().chain(later.set) {
            (set.reply)(Err(BucketError::Storage(error.to_string())));
        }
    }
}
