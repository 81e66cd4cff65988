//! Passes each request that arrives on the peer port to the part of the node that answers it.
//!
//! The transport (`rondo_peers`) calls [`Handler`] with two kinds of request. A *replica request* is a coordinator's
//! read or write, and goes to `request/replica.rs`. A *control message* is anything else, such as gossip, anti-entropy
//! or a status report. Its first byte, the tag, says which [`ControlMessage`] it is.
//!
//! A *frame* is the tag followed by a payload. `answer::<M>` decodes a frame as the request of message `M`, passes it
//! to a closure, and encodes the closure's result as the response. Some messages have a `RawPayload`: bytes that the
//! answering part decodes and encodes itself. The `.into()` in their closures wraps the encoded response.

#[cfg(test)]
mod releases;

use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rondo_antientropy::schedule::CatchUpMethod;
use rondo_coordinator::{ReplicaRequest, ReplyTo};
use rondo_gossip::Message;
use rondo_host::spawn_blocking;
use rondo_peers::{Arrival, PeerHandler};
use rondo_ring::{NodeId, Token};
use rondo_storage::store::feed::{FeedPage, FeedRequest, Origin};
use rondo_storage::store::{DiskRecord, Store};

use crate::background::anti_entropy::AntiEntropy;
use crate::background::backup::{BackupMessage, Backups};
use crate::background::usage::quotas::SizesMessage;
use crate::background::usage::{UsageCounter, UsageMessage};
use crate::background::{handoff, origins};
use crate::base::events::EventLog;
use crate::control::messages::{
    ChangeFeedMessage, DiskRecordMessage, EchoMessage, EventsMessage, HintsMessage, MembershipMessage, OriginsMessage,
    OverviewMessage, RepairMessage, TransfersMessage,
};
use crate::control::{ControlMessage, RawPayload, answer};
use crate::membership::Membership;
use crate::membership::transfer_table::TransferTable;
use crate::observe::overview::Reporter;
use crate::request::drive::Driver;
use crate::request::replica;
use crate::request::watch::{ChangeLog, WatchMessage};
use crate::service::conversion::members::{self, ConversionMessage};
use crate::service::notices::{NoticeMessage, Notices};

/// The maximum size of the rows in one page of a [`DiskRecord`]. One object may exceed it.
const ROWS_BYTES_MAX: usize = 512 << 10;
/// The maximum number of events in one response.
const PAGE_EVENTS: usize = 100;

/// Handles the requests that arrive on the peer port of one worker.
#[derive(Clone)]
pub(crate) struct Handler {
    /// Carries out replica operations.
    pub(crate) driver: Arc<Driver>,
    /// Answers membership messages.
    pub(crate) membership: Membership,
    /// Answers the requests of anti-entropy.
    pub(crate) anti_entropy: Arc<AntiEntropy>,
    /// Tells other nodes the progress of this node's transfers.
    pub(crate) transfers: Arc<TransferTable>,
    /// Tells other nodes what the buckets hold in this node's partitions.
    pub(crate) usage: Arc<UsageCounter>,
    /// Sends other nodes what they need for a backup.
    pub(crate) backups: Arc<Backups>,
    /// Tells a new member what happened before it joined.
    pub(crate) history: EventLog,
    /// Acts on the notices that other members send to all.
    pub(crate) notices: Arc<Notices>,
    /// The last writes of watched buckets.
    pub(crate) changes: Arc<ChangeLog>,
    /// Reports this node's state to other nodes.
    pub(crate) reporter: Arc<Reporter>,
    /// The transport. It keeps track of the *disk reports* that travel with membership messages.
    pub(crate) network: Arc<rondo_peers::Network>,
}

impl PeerHandler for Handler {
    fn replica(&self, from: NodeId, request: ReplicaRequest, arrival: Arrival, reply: ReplyTo) {
        // `Deliver` carries a hint. Tell anti-entropy that missed writes are arriving as hints, so that it can postpone
        // repairs that would fetch the same rows.
        if let ReplicaRequest::Deliver { .. } = &request {
            self.anti_entropy.on_rows(CatchUpMethod::Hints);
        }

        replica::receive(&self.driver, self.membership.now().view.clone(), from, request, arrival, reply);
    }

    fn control(
        &self,
        from: NodeId,
        _from_addr: SocketAddr,
        body: Bytes,
    ) -> Pin<Box<dyn Future<Output = Bytes> + Send>> {
        let handler = self.clone();
        Box::pin(async move { handler.answer_control(from, &body).await })
    }

    fn is_at_work(&self, message: &[u8], waited: Duration) -> bool {
        // The transport asks this about a message whose response is slow. True tells the sender to keep waiting, which
        // only a backup request needs.
        let Some(payload) = message.strip_prefix(&[BackupMessage::TAG]) else { return false };
        self.backups.is_at_work_on(payload, waited)
    }
}

impl Handler {
    /// Returns the response to a control message. If a closure returns `None`, the response has no payload.
    async fn answer_control(&self, from: NodeId, frame: &Bytes) -> Bytes {
        let Some(&tag) = frame.first() else { return Bytes::new() };

        match tag {
            MembershipMessage::TAG => {
                answer::<MembershipMessage>(frame, async |request| Some(self.answer_membership(from, request).await))
                    .await
            }
            RepairMessage::TAG => {
                answer::<RepairMessage>(frame, async |request| {
                    // Anti-entropy appends its response to the tag, so that a large frame needs no copy.
                    let head = vec![RepairMessage::TAG];
                    Some(self.anti_entropy.answer(from, &request, head).await.into())
                })
                .await
            }
            DiskRecordMessage::TAG => {
                answer::<DiskRecordMessage>(frame, async |start| self.disk_record(from, start).await).await
            }
            // The age of this node's oldest hint. Only earlier releases ask for it.
            HintsMessage::TAG => {
                answer::<HintsMessage>(frame, async |request| Some(handoff::oldest(self.store(), request))).await
            }
            TransfersMessage::TAG => {
                answer::<TransfersMessage>(frame, async |()| Some(self.transfers.progress())).await
            }
            UsageMessage::TAG => answer::<UsageMessage>(frame, async |()| self.usage.usage().await).await,
            BackupMessage::TAG => {
                answer::<BackupMessage>(frame, async |request| Some(self.backups.answer(request).await.into())).await
            }
            WatchMessage::TAG => {
                answer::<WatchMessage>(frame, async |request| Some(self.changes.answer_peer(request).await.into()))
                    .await
            }
            // This node's status, or another report on it.
            OverviewMessage::TAG => {
                answer::<OverviewMessage>(frame, async |request| {
                    Some(self.reporter.answer(&self.driver.local, request).await.into())
                })
                .await
            }
            EventsMessage::TAG => {
                answer::<EventsMessage>(frame, async |before| Some(self.history.newest(before, PAGE_EVENTS))).await
            }
            ChangeFeedMessage::TAG => {
                answer::<ChangeFeedMessage>(frame, async |request| Some(self.feed_page(request).await)).await
            }
            OriginsMessage::TAG => answer::<OriginsMessage>(frame, async |rows| self.origins(rows).await).await,
            NoticeMessage::TAG => {
                answer::<NoticeMessage>(frame, async |notice| {
                    // `take` acts on the notice. The response is only an acknowledgement.
                    self.notices.take(&notice, self.driver.clock.now());
                    Some(())
                })
                .await
            }
            // The sizes of the buckets that have a quota.
            SizesMessage::TAG => {
                let view = self.membership.now().view.clone();
                answer::<SizesMessage>(frame, async |request| self.usage.quotas().answer(view.as_deref()?, request))
                    .await
            }
            // The padding is sent back, which shows whether packets of full size get through.
            EchoMessage::TAG => answer::<EchoMessage>(frame, async |padding| Some(padding)).await,
            ConversionMessage::TAG => {
                answer::<ConversionMessage>(frame, async |request| Some(members::answer(&self.driver, request).await))
                    .await
            }
            // The tag is unknown. The sender treats an empty frame like no response.
            _ => Bytes::new(),
        }
    }

    /// Passes a message to the membership protocol. A message that cannot be decoded is declined, with the reason.
    ///
    /// The request and the response each begin with a *disk report*, in which the sender describes its own disk.
    /// `decode_with_report` passes the peer's report to the transport, and `encode_with_report` adds this node's.
    async fn answer_membership(&self, from: NodeId, request: RawPayload) -> RawPayload {
        let response = match MembershipMessage::decode_with_report(&self.network, from, &request) {
            Ok(message) => self.membership.handle(from, message).await,
            Err(error) => Message::Declined(error.to_string()),
        };
        MembershipMessage::encode_with_report(&self.network, Some(from), &response)
    }

    /// Reads one page of what this node remembers of another node's disk: its last reported state, and the writes that
    /// it has not reported as durable, from the ring position `start` on. That node asks when it starts, to find out
    /// whether its disk is an old copy. Returns `None` if the read fails.
    async fn disk_record(&self, node: NodeId, start: Token) -> Option<DiskRecord> {
        let store = self.store().clone();
        let reading = spawn_blocking(move || store.peer_disks().record_of(node, start, ROWS_BYTES_MAX).ok());
        reading.await.ok().flatten()
    }

    /// Reads one page of the change feed, limited to the keys with a prefix. Returns `None` if the read fails.
    async fn feed_page(&self, (request, prefix): (FeedRequest, String)) -> Option<FeedPage> {
        self.changes.feed_page(self.store().clone(), request, &prefix).await
    }

    /// Reads the *origins* of the rows with these encoded keys: when each last changed here. A node that copies the
    /// rows asks for this, so that its change feed does not report them as new changes. Returns `None` if the request
    /// is malformed.
    async fn origins(&self, rows: RawPayload) -> Option<Vec<Option<Origin>>> {
        let store = self.store().clone();
        let reading = spawn_blocking(move || origins::answer(&store, &rows));
        reading.await.ok().flatten()
    }

    fn store(&self) -> &Arc<Store> {
        self.driver.local.store()
    }
}
