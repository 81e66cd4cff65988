//! The registry: properties of buckets and access tokens below cluster version 7, until the catalogue has taken them over.
//! A change is durable here before it takes effect and is passed on. Only the revocation of a token takes effect at once.

use std::collections::BTreeSet;

use rondo_gossip::catalogue::{Edit, EditError};
use rondo_gossip::registry::RegistryError;
use rondo_gossip::{Entry, Registry};
use rondo_storage::store::{DirectoryError, WallClock};

use super::catalogue::{CatalogueChain, PendingEdit};
use super::task::Task;
use crate::BucketError;
use crate::catalogue::access;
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
    edit: PendingEdit,
}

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
    /// Applies an edit to the newest entries. The client is answered when it is durable and in force here.
    pub(super) fn edit_registry(&mut self, mut edit: PendingEdit) {
        let writes = edit.apply(&self.properties.newest);
        let set = writes.into_iter().map(|(name, value)| self.set_entry(&name, value).map(|()| name));
        match set.collect::<Result<Vec<_>, _>>() {
            Ok(names) if !names.is_empty() => self.properties.next.set.push(SetEntries { names, edit }),
            result => drop(edit.reply.send(result.map(|_| BTreeSet::new()))),
        }
        self.write_properties();
    }

    /// Empties the registry once the catalogue is in force, so that its tokens can never count again.
    pub(super) fn end_registry(&mut self) {
        if std::mem::take(&mut self.properties.newest).entries().next().is_some() {
            // If this fails, the next start repeats it.
            self.write(|files| files.save_registry(&[]), |_, _| {});
        }
    }

    fn has_registry_ended(&self) -> bool {
        self.catalogue.as_ref().is_some_and(CatalogueChain::is_complete)
    }

    fn set_entry(&mut self, name: &str, value: Option<String>) -> Result<(), BucketError> {
        if self.properties.next.set.len() >= WAITING_MAX {
            return Err(BucketError::Undecided(EditError::Busy));
        }
        let registry = &mut self.properties.newest;
        let buckets = registry.entries().filter(|entry| !access::is_token(&entry.name)).count();
        if buckets >= BUCKETS_MAX && registry.get(name).is_none() && !access::is_token(name) {
            return Err(BucketError::TooMany(BUCKETS_MAX));
        }
        let set = registry.set(name, value, self.this.id, SystemClock.now_us());
        set.map(drop).map_err(|error| match error {
            RegistryError::Full(most) => BucketError::TooMany(most),
            RegistryError::TooLarge(_) => BucketError::Storage(error.to_string()),
        })
    }

    /// Merges entries that another node has sent.
    pub(super) fn take_entries(&mut self, entries: Vec<Entry>) {
        if self.has_registry_ended() {
            return;
        }
        let changed = self.properties.newest.merge(entries, SystemClock.now_us());
        self.properties.next.from_peers.extend(changed);
        self.write_properties();
    }

    fn write_properties(&mut self) {
        let has_ended = self.has_registry_ended();
        let properties = &mut self.properties;
        if properties.next.is_empty() {
            return;
        }
        if !has_ended {
            self.access.revoke_missing(&properties.newest);
        }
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
        if !self.has_registry_ended()
            && let Some(gossip) = &mut self.gossip
        {
            self.buckets.take(registry, &self.store);
            self.access.take(registry);
            gossip.adopt(registry.clone(), changes.from_peers.into_iter().collect());
            gossip.publish(registry.clone(), changes.set.iter().flat_map(|set| set.names.clone()).collect());
        }
        changes.set.into_iter().for_each(|set| drop(set.edit.reply.send(Ok(BTreeSet::new()))));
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
            drop(set.edit.reply.send(Err(BucketError::Storage(error.to_string()))));
        }
    }
}
