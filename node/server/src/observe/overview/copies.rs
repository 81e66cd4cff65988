//! Collects what each member's disk holds of one key, so that an operator can compare the replicas. The copies are
//! returned as they are stored, and are neither merged nor repaired.

use std::collections::BTreeMap;
use std::time::Duration;

use rondo_api::reports::{BoundedCopy, KeyCopy, ReportRequest};
use rondo_ring::{ClusterVersion, Epoch, NodeId, View};
use rondo_storage::Key;
use rondo_storage::store::StoredKey;
use tokio::sync::oneshot;

use super::{Overview, others};
use crate::base::panics::vital;
use crate::request::local_store::LocalStore;

/// The maximum number of keys whose copies are collected at the same time. Each copy may be several MiB in size.
pub(super) const INSPECTIONS_MAX: usize = 4;
/// How long a further request waits for its turn.
const INSPECTION_WAIT_MAX: Duration = Duration::from_secs(3);

/// Reads what this disk holds of a key: the stored object, or else the hints for it. `None` if the disk is too slow.
pub(super) async fn read_copy(local: &LocalStore, key: Key) -> Option<KeyCopy> {
    let (object_sender, object_receiver) = oneshot::channel();
    let (hints_sender, hints_receiver) = oneshot::channel();

    // The receivers are gone if the request was cancelled, so a failure to send is ignored.
    // With `Epoch::ANY`, the store reads the key whether or not this node is still one of its replicas.
    local.read(key.clone(), Epoch::ANY, move |read| drop(object_sender.send(read)));
    local.read_hints(key, move |read| drop(hints_sender.send(read)));
    let object = object_receiver.await.ok()?.ok()?;
    let hints = hints_receiver.await.ok()?.ok()?;

    // `Unknown` means that the row cannot be read, or that the disk may lack writes. It has the envelope, if that could
    // be read.
    let is_damaged = matches!(object, StoredKey::Unknown(_)) || matches!(hints.stored, StoredKey::Unknown(_));
    let hint_for = hints.targets.first().map(|node| node.0);
    let envelope = match object {
        StoredKey::Found(envelope) | StoredKey::Unknown(Some(envelope)) => Some(envelope),
        StoredKey::Missing | StoredKey::Unknown(None) => match hints.stored {
            StoredKey::Found(envelope) | StoredKey::Unknown(Some(envelope)) => Some(envelope),
            StoredKey::Missing | StoredKey::Unknown(None) => None,
        },
    };

    Some(KeyCopy { envelope, hint_for, is_damaged })
}

impl Overview<'_> {
    /// Reads what this node's disk holds of a key. `None` if the disk is too slow.
    pub async fn own_copy(&self, key: Key) -> Option<KeyCopy> {
        vital(read_copy(&self.driver.local, key)).await
    }

    /// The copies of a key on the members that respond within a second. All members are asked, because any of them may
    /// keep a hint. For a copy above `bytes_max`, only its size is returned.
    ///
    /// Returns `None` if too many such requests are in progress.
    pub async fn copies(&self, view: &View, key: &Key, bytes_max: usize) -> Option<BTreeMap<NodeId, BoundedCopy>> {
        let acquiring = tokio::time::timeout(INSPECTION_WAIT_MAX, self.reporter.inspections.acquire());
        let _permit = acquiring.await.ok()?.ok()?;

        let reading_own = async { Some(self.own_copy(key.clone()).await?.bounded(bytes_max)) };
        let (mut copies, own_copy) = tokio::join!(self.ask_for_copies(view, key, bytes_max), reading_own);
        copies.insert(view.this(), own_copy);

        // A member whose disk was too slow is left out.
        Some(copies.into_iter().filter_map(|(node, copy)| Some((node, copy?))).collect())
    }

    /// Asks the other members for their copies, with the request that all members of this cluster version know.
    async fn ask_for_copies(&self, view: &View, key: &Key, bytes_max: usize) -> BTreeMap<NodeId, Option<BoundedCopy>> {
        let row = key.row().clone();
        // From this cluster version on, the member itself applies `bytes_max`. Below it, the whole copy is sent.
        if view.cluster_version() >= ClusterVersion::BOUNDED_COPIES {
            return self.ask(view, others(view), &ReportRequest::BoundedCopy(row, bytes_max)).await;
        }

        let copies = self.ask::<Option<KeyCopy>>(view, others(view), &ReportRequest::Copy(row)).await;
        copies.into_iter().map(|(node, copy)| (node, copy.map(|copy| copy.bounded(bytes_max)))).collect()
    }
}
