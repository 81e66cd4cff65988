//! What a node tells all other members because of a client's request. A member that is down or slow misses it.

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

/// The message. Append new variants, because their place is their number.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Notice {
    /// The writes of this bucket go to one replica of each key.
    Serial { bucket: String },
    /// An event about a delete of many keys. Only from cluster version 10 on.
    Deleted { node: String, detail: String, by: String },
}

/// Sends and takes notices.
pub(crate) struct Notices {
    peers: Arc<PeerControl>,
    history: EventLog,
    pub(crate) serial: SerialBuckets,
    /// When this node last told the others of each serial bucket. It is locked while they are told.
    announced: tokio::sync::Mutex<BTreeMap<String, Now>>,
}

impl Notices {
    pub(crate) fn new(peers: Arc<PeerControl>, history: EventLog) -> Self {
        Self { peers, history, serial: SerialBuckets::default(), announced: Default::default() }
    }

    /// Acts on a notice of this node or of another one.
    pub(crate) fn take(&self, notice: &Notice, now: Now) {
        match notice {
            Notice::Serial { bucket } => drop(self.serial.extend(bucket, now)),
            Notice::Deleted { node, detail, by } => self.history.note_deletes(node, detail, by),
        }
    }

    /// Tells the other members, and waits for those that answer.
    pub(crate) async fn tell(&self, view: &View, notice: &Notice) {
        let members = view.topology().members().iter().map(|member| member.id);
        let others = members.filter(|node| *node != view.this() && view.liveness(*node) != Liveness::Down);
        let told = self.peers.ask_each(others, |peers, node| {
            let notice = notice.clone();
            async move { peers.send::<NoticeMessage>(node, &notice).await }
        });
        told.join_all().await;
    }
}

impl Service {
    /// Waits until all writes of an eventual bucket go to the replicas that judge conditions. For the next seconds, a condition
    /// then also holds against writes that have none. That is exact while all members answer and agree on who is up.
    pub async fn serialize_writes(&self, bucket: &str) {
        let (notices, Some(view)) = (&self.shared.notices, self.view()) else { return };
        let mut announced = notices.announced.lock().await;
        let now = self.now();
        let since = notices.serial.extend(bucket, now);
        announced.retain(|_, at| now < *at + RENEWAL_INTERVAL);
        if !announced.contains_key(bucket) {
            notices.tell(&view, &Notice::Serial { bucket: bucket.into() }).await;
            announced.insert(bucket.into(), self.now());
        }
        drop(announced);
        if view.topology().members().len() > 1 && self.now() < since + SETTLING_TIME {
            tokio::time::sleep_until(self.shared.clock.instant(since + SETTLING_TIME)).await;
        }
    }
}
