//! The registry, which holds the bucket properties and access tokens of a cluster that has no catalogue yet.
//!
//! Below cluster version 7, the voters do not decide on these entries. Any member changes an entry, gossip spreads it,
//! and the highest version wins. After the upgrade, the catalogue imports the entries and the registry is emptied.
//!
//! A change comes from a client ([`Member::edit_registry`]) or from another node ([`Member::merge_registry_entries`]).
//! It is on this node's disk before it takes effect here and is passed on. Only the revocation of a token takes effect
//! at once.
//!
//! There are two copies in memory: `gossip` has the registry as it is on disk, and `RegistryState` has the newest one.
//! For example, a client changes the bucket `carts`:
//!
//! 1. `edit_registry` changes `newest`, notes the name `carts` as unsaved, and calls `once_durable`.
//! 2. That calls `unsaved`, at the end of this file, and has the file thread write the copy that it makes.
//! 3. If the write succeeds, `on_stored` puts the copy into force and gives it to gossip. If not, `withdraw` resets
//!    `newest` to gossip's copy.
//! 4. The callback of `once_durable` responds to the client.
//!
//! A change from another node uses `store` instead, which does the same without a callback.

use std::collections::BTreeSet;

use rondo_gossip::catalogue::{Edit, EditError};
use rondo_gossip::registry::RegistryError;
use rondo_gossip::{Entry, Registry};
use rondo_storage::store::WallClock;

use super::catalogue::{CatalogueChain, PendingEdit};
use super::durable::{DurableState, HasDurableState, Save, Writes};
use super::member::Member;
use crate::catalogue::access;
use crate::catalogue::error::BucketError;
use crate::time::SystemClock;

/// Maximum number of buckets that have or had properties. The rest of the registry is for access tokens.
const BUCKETS_MAX: usize = Registry::ENTRIES_MAX - access::TOKENS_MAX;

/// The registry, and its changes on the way to the disk.
pub(super) struct RegistryState {
    /// The registry with every change, including those that are not durable yet.
    newest: Registry,
    /// The entries that have changed since the last write began.
    unsaved: ChangedNames,
    /// The write under way, and the callbacks that wait for the next. Its `durable` is `None` except on entry to
    /// `on_stored`, which takes the snapshot out.
    writes: Writes<RegistrySnapshot, Member>,
}

/// The names of changed entries, by the origin of the change.
#[derive(Default, PartialEq)]
struct ChangedNames {
    from_peers: BTreeSet<String>,
    from_clients: Vec<String>,
}

/// The registry as one write stores it, and the entries that are new in that write.
pub(super) struct RegistrySnapshot {
    registry: Registry,
    changed: ChangedNames,
}

impl RegistryState {
    pub(super) fn new(registry: Registry) -> Self {
        Self { newest: registry, unsaved: ChangedNames::default(), writes: Writes::new(None) }
    }

    pub(super) fn newest(&self) -> &Registry {
        &self.newest
    }
}

impl Member {
    /// Applies a client's edit to the newest entries. The client gets its response once the edit is durable and in
    /// force on this node. Other members do not confirm it, so the set of members in the response is empty.
    pub(super) fn edit_registry(&mut self, mut edit: PendingEdit) {
        let mut names = Vec::new();
        // `apply` leaves the registry as it is. It returns the entries to set, or to delete if the value is `None`.
        for (name, value) in edit.apply(&self.registry.newest) {
            if let Err(error) = self.set_entry(&name, value) {
                let _ = edit.reply.send(Err(error));
                return;
            }
            names.push(name);
        }

        if names.is_empty() {
            let _ = edit.reply.send(Ok(BTreeSet::new()));
            return;
        }

        self.registry.unsaved.from_clients.extend(names);
        // This revokes the tokens that the newest registry lacks, without waiting for the disk.
        self.task.access.revoke_missing(&self.registry.newest);
        self.once_durable::<RegistrySnapshot>(|_, written| {
            let result = written.map(|()| BTreeSet::new()).map_err(BucketError::Storage);
            let _ = edit.reply.send(result);
        });
    }

    /// Sets an entry of the newest registry. `None` deletes it.
    fn set_entry(&mut self, name: &str, value: Option<String>) -> Result<(), BucketError> {
        // Too many responses already wait for the disk.
        if self.registry.writes.is_full() {
            return Err(BucketError::Undecided(EditError::Busy));
        }

        let registry = &mut self.registry.newest;
        let bucket_count = registry.entries().filter(|entry| !access::is_token(&entry.name)).count();
        let is_new_bucket = registry.get(name).is_none() && !access::is_token(name);
        if is_new_bucket && bucket_count >= BUCKETS_MAX {
            return Err(BucketError::TooMany(BUCKETS_MAX));
        }

        match registry.set(name, value, self.task.this.id, SystemClock.now_us()) {
            Ok(_) => Ok(()),
            Err(RegistryError::Full(entries_max)) => Err(BucketError::TooMany(entries_max)),
            Err(error @ RegistryError::TooLarge(_)) => Err(BucketError::Storage(error.to_string())),
        }
    }

    /// Merges entries that another node has sent.
    pub(super) fn merge_registry_entries(&mut self, entries: Vec<Entry>) {
        if self.has_registry_ended() {
            return;
        }

        let changed = self.registry.newest.merge(entries, SystemClock.now_us());
        self.registry.unsaved.from_peers.extend(changed);
        self.task.access.revoke_missing(&self.registry.newest);
        self.store::<RegistrySnapshot>();
    }

    /// Empties the registry once the catalogue is in force, so that its tokens can never become valid again.
    pub(super) fn end_registry(&mut self) {
        let ended = std::mem::take(&mut self.registry.newest);
        let had_entries = ended.entries().next().is_some();
        if had_entries {
            // If this write fails, the next start repeats it.
            self.write(|files| files.save_registry(&[]), |_, _| {});
        }
    }

    /// Whether the catalogue has replaced the registry.
    fn has_registry_ended(&self) -> bool {
        self.catalogue.as_ref().is_some_and(CatalogueChain::is_complete)
    }
}

impl DurableState<Member> for RegistrySnapshot {
    const NAME: &str = "bucket properties";

    fn writes(member: &mut Member) -> &mut Writes<Self, Member> {
        &mut member.registry.writes
    }

    /// Returns the job that writes the newest registry, and clears the unsaved names. `None` if there are none.
    fn unsaved(member: &mut Member) -> Option<Save<Self>> {
        let changed = std::mem::take(&mut member.registry.unsaved);
        if changed == ChangedNames::default() {
            return None;
        }

        let snapshot = Self { registry: member.registry.newest.clone(), changed };
        Some(Box::new(move |files| {
            files.save_registry(&Vec::from_iter(snapshot.registry.entries()))?;
            Ok(snapshot)
        }))
    }

    /// Puts the stored registry into force, and moves it to gossip, which keeps it from now on and spreads the changes.
    fn on_stored(member: &mut Member, _: Option<Self>) {
        let Some(Self { registry, changed }) = member.registry.writes.durable.take() else { return };
        if member.has_registry_ended() {
            return;
        }

        // These calls replace the bucket properties and the access tokens that requests use. During an upgrade, the
        // newest entries can be those of a complete catalogue that is not on disk yet.
        member.task.buckets.adopt_entries(&registry, &member.task.store);
        match &member.catalogue {
            Some(catalogue) if catalogue.machine.state().known.is_complete() => {
                member.task.access.take(&registry, &catalogue.machine.table());
            }
            _ => member.task.access.take(&registry, &member.registry.newest),
        }

        // Both calls replace gossip's copy, and send the named entries with the next exchanges. `publish` also sends
        // them to some members at once.
        member.gossip.adopt(registry.clone(), changed.from_peers.into_iter().collect());
        member.gossip.publish(registry, changed.from_clients);
    }

    /// Goes back to the registry on disk after a failed write, and returns true so that the write is not retried. The
    /// changes of other nodes are not lost, because they are sent again.
    fn withdraw(member: &mut Member) -> bool {
        member.registry.newest = member.gossip.registry().clone();
        member.registry.unsaved = ChangedNames::default();
        true
    }
}
