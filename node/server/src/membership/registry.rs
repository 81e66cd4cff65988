//! The registry: properties of buckets and access tokens below cluster version 7, until the catalogue has taken them over.
//! A change is durable here before it takes effect and is passed on. Only the revocation of a token takes effect at once.

use std::collections::BTreeSet;

use rondo_gossip::catalogue::{Edit, EditError};
use rondo_gossip::registry::RegistryError;
use rondo_gossip::{Entry, Registry};
use rondo_storage::store::WallClock;

use super::catalogue::{CatalogueChain, PendingEdit};
use super::durable::{Durable, HasDurableState, Save, Writes};
use super::member::Member;
use crate::catalogue::access;
use crate::catalogue::error::BucketError;
use crate::time::SystemClock;

/// Maximum number of buckets that have or had properties. The rest of the registry is for access tokens.
const BUCKETS_MAX: usize = Registry::ENTRIES_MAX - access::TOKENS_MAX;

/// The registry, and its changes on the way to the disk.
pub(super) struct Properties {
    /// The registry with every change, including those that are not durable yet.
    newest: Registry,
    /// Changes since the last write began.
    next: Changes,
    writes: Writes<RegistryChanges, Member>,
}

/// Names of the entries that other nodes have changed, and of those that clients have set here.
#[derive(Default, PartialEq)]
struct Changes {
    from_peers: BTreeSet<String>,
    set: Vec<String>,
}

/// A registry, and what is new in it.
pub(super) struct RegistryChanges(Registry, Changes);

impl Properties {
    pub(super) fn new(registry: Registry) -> Self {
        Self { newest: registry, next: Changes::default(), writes: Writes::new(None) }
    }

    pub(super) fn newest(&self) -> &Registry {
        &self.newest
    }
}

impl Member {
    /// Applies an edit to the newest entries. The client is answered when it is durable and in force here.
    pub(super) fn edit_registry(&mut self, mut edit: PendingEdit) {
        let writes = edit.apply(&self.properties.newest);
        let set = writes.into_iter().map(|(name, value)| self.set_entry(&name, value).map(|()| name));
        match set.collect::<Result<Vec<_>, _>>() {
            Ok(names) if !names.is_empty() => self.properties.next.set.extend(names),
            result => return drop(edit.reply.send(result.map(|_| BTreeSet::new()))),
        }
        self.task.access.revoke_missing(&self.properties.newest);
        self.once_durable::<RegistryChanges>(|_, written| {
            let _ = edit.reply.send(written.map(|()| BTreeSet::new()).map_err(BucketError::Storage));
        });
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
        if self.properties.writes.is_full() {
            return Err(BucketError::Undecided(EditError::Busy));
        }
        let registry = &mut self.properties.newest;
        let buckets = registry.entries().filter(|entry| !access::is_token(&entry.name)).count();
        if buckets >= BUCKETS_MAX && registry.get(name).is_none() && !access::is_token(name) {
            return Err(BucketError::TooMany(BUCKETS_MAX));
        }
        let set = registry.set(name, value, self.task.this.id, SystemClock.now_us());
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
        self.task.access.revoke_missing(&self.properties.newest);
        self.store::<RegistryChanges>();
    }
}

impl Durable<Member> for RegistryChanges {
    const NAME: &str = "bucket properties";

    fn writes(member: &mut Member) -> &mut Writes<Self, Member> {
        &mut member.properties.writes
    }

    fn unsaved(member: &mut Member) -> Option<Save<Self>> {
        let changes = Some(std::mem::take(&mut member.properties.next)).filter(|next| *next != Changes::default())?;
        let state = Self(member.properties.newest.clone(), changes);
        Some(Box::new(move |files| files.save_registry(&Vec::from_iter(state.0.entries())).map(|()| state)))
    }

    /// From here on, gossip keeps the registry that is on disk.
    fn on_stored(member: &mut Member, _: Option<Self>) {
        let stored = member.properties.writes.durable.take();
        let Some(Self(registry, changes)) = stored.filter(|_| !member.has_registry_ended()) else { return };
        member.task.buckets.take(&registry, &member.task.store);
        member.task.access.take(&registry);
        member.gossip.adopt(registry.clone(), changes.from_peers.into_iter().collect());
        member.gossip.publish(registry, changes.set);
    }

    /// Other nodes send their changes again.
    fn withdraw(member: &mut Member) -> bool {
        (member.properties.newest, member.properties.next) = (member.gossip.registry().clone(), Changes::default());
        true
    }
}
