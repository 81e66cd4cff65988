//! Notices: messages that a node broadcasts to all other members because of a client's request.
//!
//! Delivery is best effort, so a member that is down or slow misses a notice. There are two kinds. One adds a delete of
//! many keys to the event history (`deletes.rs`). The other makes a bucket *serial* for a few seconds.
//!
//! In an eventual bucket, one replica of each key evaluates its conditional writes, but any replica may coordinate an
//! unconditional write. So a condition can pass although an unconditional write has just changed the key on another
//! replica, and the conditional write can then hide that write. A restore uses conditional writes, and must not hide a
//! client's write. So it makes the bucket serial: every node sends all writes of a key to the replica that evaluates
//! its conditions.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use rondo_coordinator::Now;
use rondo_peers::PeerError;
use rondo_ring::{Liveness, NodeId, View};
use serde::{Deserialize, Serialize};

use crate::base::events::EventLog;
use crate::base::serial_buckets::SerialBuckets;
use crate::control::{ControlMessage, MalformedResponse, PeerControl};
use crate::service::Service;

/// How often the members are told that a bucket stays serial.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(2);
/// The time for the writes that began before a bucket became serial to reach the other replicas.
const SETTLING_TIME: Duration = Duration::from_secs(1);

/// The control message that carries a notice. Its response only confirms that the receiver has acted on the notice.
pub(crate) struct NoticeMessage;

impl ControlMessage for NoticeMessage {
    const TAG: u8 = 22;
    const ON_MALFORMED: MalformedResponse = MalformedResponse::Empty;
    type Request = Notice;
    type Response = ();

    fn on_send_error(node: NodeId, error: &PeerError) {
        tracing::debug!(%node, %error, "a member has missed a notice");
    }
}

/// A notice on the wire. New variants go at the end, because a variant is encoded by its position.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Notice {
    /// Makes this bucket serial, or keeps it so for a few more seconds.
    Serial { bucket: String },
    /// An event about a delete of many keys. Only from cluster version 10 on.
    Deleted { node: String, detail: String, by: String },
}

/// Sends notices, and acts on those that arrive.
pub(crate) struct Notices {
    peers: Arc<PeerControl>,
    history: EventLog,
    /// The buckets that are serial on this node.
    pub(crate) serial: SerialBuckets,
    /// When this node last announced each serial bucket. The lock is held during an announcement, so that a concurrent
    /// caller waits for it too.
    announced: tokio::sync::Mutex<BTreeMap<String, Now>>,
}

impl Notices {
    pub(crate) fn new(peers: Arc<PeerControl>, history: EventLog) -> Self {
        Self { peers, history, serial: SerialBuckets::default(), announced: Default::default() }
    }

    /// Applies a notice on this node, whichever node it comes from.
    pub(crate) fn take(&self, notice: &Notice, now: Now) {
        match notice {
            Notice::Serial { bucket } => {
                self.serial.extend(bucket, now);
            }
            Notice::Deleted { node, detail, by } => self.history.note_deletes(node, detail, by),
        }
    }

    /// Sends a notice to the other members that are not down, and waits until each has responded or failed.
    pub(crate) async fn broadcast(&self, view: &View, notice: &Notice) {
        let members = view.topology().members().iter().map(|member| member.id);
        let others = members.filter(|node| *node != view.this() && view.liveness(*node) != Liveness::Down);

        let responses = self.peers.ask_each(others, |peers, node| {
            let notice = notice.clone();
            async move { peers.send::<NoticeMessage>(node, &notice).await }
        });
        responses.join_all().await;
    }
}

impl Service {
    /// Makes an eventual bucket serial on all members, and waits until that has taken effect.
    ///
    /// For the next few seconds, a conditional write then also sees concurrent unconditional writes. This holds as long
    /// as all members respond, and agree on which of them are up.
    pub async fn serialize_writes(&self, bucket: &str) {
        let notices = &self.shared.notices;
        let Some(view) = self.view() else { return };

        let mut announced = notices.announced.lock().await;
        let now = self.now();
        // This makes the bucket serial on this node for a few more seconds, and returns since when it has been so.
        let serial_since = notices.serial.extend(bucket, now);

        announced.retain(|_, announced_at| now < *announced_at + RENEWAL_INTERVAL);
        if !announced.contains_key(bucket) {
            notices.broadcast(&view, &Notice::Serial { bucket: bucket.into() }).await;
            announced.insert(bucket.into(), self.now());
        }
        drop(announced);

        let has_other_members = view.topology().members().len() > 1;
        let settled_at = serial_since + SETTLING_TIME;
        if has_other_members && self.now() < settled_at {
            tokio::time::sleep_until(self.shared.clock.instant(settled_at)).await;
        }
    }
}
