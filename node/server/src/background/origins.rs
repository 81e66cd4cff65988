//! Lets rows keep their positions in the change feed when their partition moves to another node.
//!
//! A row's *origin* says when it last changed on the node that it is copied from. Without it, the receiver would record
//! the row as a new change, and clients that follow the feed would get the key again. So for each page of a transfer,
//! the receiver calls [`fetch`], and the source responds with [`answer`]
//! (docs/internals/watches.md#the-change-feed).

use bytes::Bytes;
use rondo_ring::{ClusterVersion, NodeId, View};
use rondo_simulation::{mutant, reached};
use rondo_storage::Key;
use rondo_storage::store::Store;
use rondo_storage::store::feed::Origin;

use super::merge::Origins;
use crate::catalogue::buckets::Buckets;
use crate::control::messages::OriginsMessage;
use crate::control::{PeerControl, RawPayload, encode};

/// The maximum number of keys in one request.
const KEYS_MAX: usize = 4_096;
/// How often a request is tried. If all attempts fail, the feed's followers may get the keys again.
const ATTEMPTS_MAX: usize = 3;

/// Finds the origins of the rows whose buckets have a change feed. Sends nothing if there are no such rows.
pub(super) async fn fetch(
    rows: &[(Bytes, Bytes)],
    source: NodeId,
    view: &View,
    buckets: &Buckets,
    peers: &PeerControl,
) -> Origins {
    let mut origins = Origins::new();
    let mut moved_rows = Vec::new();

    for (row, _) in rows {
        let Ok(key) = Key::from_row(row.clone()) else { continue };
        let bucket = buckets.get(key.bucket());
        // `keep_changes` is the property that turns on a bucket's change feed.
        if bucket.keep_changes.is_none() {
            continue;
        }

        // The bucket's present N, which the view derives from the N with which the bucket began.
        let n = view.replication(key.bucket(), bucket.first_n());
        if view.replicas(key.token(), n).contains(&view.this()) {
            // A node that is already a replica of the key receives only a write that it had missed. A follower of its
            // feed may have missed that write too, so the row counts as a new change.
            origins.insert(key.row().clone(), Origin::NEW);
        } else {
            moved_rows.push(key.row().clone());
        }
    }

    // Members can be asked for origins only from this cluster version on.
    if view.cluster_version() < ClusterVersion::ORIGINS {
        return origins;
    }
    if mutant("moves rows without their origins") {
        return origins;
    }

    for chunk in moved_rows.chunks(KEYS_MAX) {
        let response = request_origins(peers, source, chunk).await;
        for (row, origin) in chunk.iter().zip(response) {
            if let Some(origin) = origin {
                origins.insert(row.clone(), origin);
            }
        }
    }

    origins
}

/// Returns one entry for each row, in the same order, or no entries if the source does not respond.
async fn request_origins(peers: &PeerControl, source: NodeId, rows: &[Bytes]) -> Vec<Option<Origin>> {
    let request = RawPayload::from(encode(&rows));

    for _ in 0..ATTEMPTS_MAX {
        if let Some(origins) = peers.send::<OriginsMessage>(source, &request).await
            && origins.len() == rows.len()
        {
            reached("origins of moved rows");
            return origins;
        }
    }

    Vec::new()
}

/// Responds to a receiver's request. Returns `None` if the request is malformed. Waits for the disk.
pub(crate) fn answer(store: &Store, request: &[u8]) -> Option<Vec<Option<Origin>>> {
    let rows = postcard::from_bytes::<Vec<Bytes>>(request).ok()?;
    if rows.len() > KEYS_MAX {
        return None;
    }

    let keys = rows.into_iter().map(Key::from_row).collect::<Result<Vec<_>, _>>().ok()?;
    Some(store.change_feed().origins(&keys))
}
