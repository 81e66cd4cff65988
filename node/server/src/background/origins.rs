//! Asks the source of a copy when its rows last changed, so that they keep their places among the kept changes
//! (docs/decisions/0092-changes-that-are-kept.md).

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

/// The maximum number of keys in one question.
const KEYS_MAX: usize = 4_096;
/// How often a question is asked. Without an answer, followers may get the keys again.
const ATTEMPTS_MAX: usize = 3;

/// Finds the origins of the rows of buckets that keep their changes. Costs nothing if there are none.
pub(super) async fn of(
    rows: &[(Bytes, Bytes)],
    source: NodeId,
    view: &View,
    buckets: &Buckets,
    peers: &PeerControl,
) -> Origins {
    let (mut origins, mut moved) = (Origins::new(), Vec::new());
    for key in rows.iter().filter_map(|(row, _)| Key::from_row(row.clone()).ok()) {
        let bucket = buckets.get(key.bucket());
        let replicas = || view.replicas(key.token(), view.replication(key.bucket(), bucket.first_n()));
        match bucket.keep_changes {
            None => {}
            // A replica that stays gets only what it had missed, and a follower may have missed that with it.
            Some(_) if replicas().contains(&view.this()) => _ = origins.insert(key.row().clone(), Origin::NEW),
            Some(_) => moved.push(key.row().clone()),
        }
    }
    if view.cluster_version() >= ClusterVersion::ORIGINS && !mutant("moves rows without their origins") {
        for some in moved.chunks(KEYS_MAX) {
            let answer = ask(peers, source, some).await;
            origins.extend(some.iter().zip(answer).filter_map(|(row, origin)| Some((row.clone(), origin?))));
        }
    }
    origins
}

async fn ask(peers: &PeerControl, source: NodeId, rows: &[Bytes]) -> Vec<Option<Origin>> {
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

/// Answers the question of a receiver. `None` if it is not understood. Waits for the disk.
pub(crate) fn answer(store: &Store, question: &[u8]) -> Option<Vec<Option<Origin>>> {
    let rows = postcard::from_bytes::<Vec<Bytes>>(question).ok().filter(|rows| rows.len() <= KEYS_MAX)?;
    let keys = rows.into_iter().map(Key::from_row).collect::<Result<Vec<_>, _>>().ok()?;
    Some(store.change_feed().origins(&keys))
}
