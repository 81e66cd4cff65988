//! Passes each request on the peer port to the part of the node that answers it.

#[cfg(test)]
mod releases;

use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rondo_antientropy::schedule::Supply;
use rondo_coordinator::{ReplicaRequest, ReplyTo};
use rondo_gossip::Message;
use rondo_host::spawn_blocking;
use rondo_peers::{Arrival, PeerHandler};
use rondo_ring::NodeId;

use crate::background::anti_entropy::AntiEntropy;
use crate::background::backup::Backups;
use crate::background::usage::UsageCounter;
use crate::background::{handoff, origins};
use crate::base::events::EventLog;
use crate::control::{
    BACKUP, CHANGE_FEED, CONVERSION, DISK_RECORD, ECHO, EVENTS, HINTS, MEMBERSHIP, NOTICE, ORIGINS, OVERVIEW, REPAIR,
    SIZES, TRANSFERS, USAGE, WATCH, decode_with_report, encode, encode_with_report, framed,
};
use crate::membership::Membership;
use crate::membership::transfer_table::TransferTable;
use crate::observe::overview::Reporter;
use crate::request::drive::Driver;
use crate::request::replica;
use crate::request::watch::ChangeLog;
use crate::service::conversion;
use crate::service::notices::Notices;

/// Maximum size of an answer about a node's disk. One object may exceed it.
const ROWS_BYTES_MAX: usize = 512 << 10;
/// The number of events in one answer.
const PAGE_EVENTS: usize = 100;

/// Handles the requests that arrive on the peer port of one worker.
#[derive(Clone)]
pub(crate) struct Handler {
    /// Carries out replica operations.
    pub(crate) driver: Arc<Driver>,
    /// Answers membership messages.
    pub(crate) membership: Membership,
    /// Answers the questions of anti-entropy.
    pub(crate) anti_entropy: Arc<AntiEntropy>,
    /// Tells other nodes the progress of this node's transfers.
    pub(crate) transfers: Arc<TransferTable>,
    /// Tells other nodes what the buckets hold in this node's partitions.
    pub(crate) usage: Arc<UsageCounter>,
    /// Sends other nodes what they need for a backup.
    pub(crate) backups: Arc<Backups>,
    /// Tells a new member what happened before it joined.
    pub(crate) history: EventLog,
    /// Takes what other members tell all.
    pub(crate) notices: Arc<Notices>,
    /// The last writes of watched buckets.
    pub(crate) changes: Arc<ChangeLog>,
    /// Tells other nodes how this one is.
    pub(crate) reporter: Arc<Reporter>,
    /// Provides and processes the disk report of each message.
    pub(crate) network: Arc<rondo_peers::Network>,
}

impl PeerHandler for Handler {
    fn replica(&self, from: NodeId, request: ReplicaRequest, arrival: Arrival, reply: ReplyTo) {
        if let ReplicaRequest::Deliver { .. } = &request {
            self.anti_entropy.on_rows(Supply::Hints);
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
        Box::pin(async move { handler.answer(from, &body).await })
    }

    fn is_at_work(&self, message: &[u8], waited: Duration) -> bool {
        message.strip_prefix(&[BACKUP]).is_some_and(|question| self.backups.is_at_work_on(question, waited))
    }
}

impl Handler {
    /// Answers a control message.
    async fn answer(self, from: NodeId, body: &Bytes) -> Bytes {
        let Self { driver, membership, anti_entropy, transfers, usage, backups, changes, reporter, network, .. } = self;
        let store = driver.local.store().clone();
        match body.first() {
            Some(&MEMBERSHIP) => {
                let answer = match decode_with_report(&network, from, &body[1..]) {
                    Ok(message) => membership.handle(from, message).await,
                    Err(error) => Message::Declined(error.to_string()),
                };
                encode_with_report(&network, Some(from), &answer)
            }
            Some(&DISK_RECORD) => {
                let record = match postcard::from_bytes(&body[1..]) {
                    Ok(token) => {
                        spawn_blocking(move || store.peer_disks().record_of(from, token, ROWS_BYTES_MAX).ok()).await
                    }
                    Err(_) => Ok(None),
                };
                framed(DISK_RECORD, &record.ok().flatten().map(|all| encode(&all)).unwrap_or_default())
            }
            Some(&HINTS) => {
                let age = postcard::from_bytes(&body[1..]).ok().map(|asked| handoff::oldest(&store, asked));
                framed(HINTS, &age.map(|age| encode(&age)).unwrap_or_default())
            }
            Some(&ECHO) => body.clone(),
            Some(&TRANSFERS) => framed(TRANSFERS, &encode(&transfers.progress())),
            // An empty answer says that there is no count, like that of an older release, which does not know the
            // question.
            Some(&USAGE) => framed(USAGE, &usage.usage().await.map(|usage| usage.encode()).unwrap_or_default()),
            Some(&SIZES) => {
                let view = membership.now().view.clone();
                framed(SIZES, &usage.quotas().answer_peer(view.as_deref(), &body[1..]))
            }
            // Some of these answers are large, and are not copied.
            Some(&REPAIR) => anti_entropy.answer(from, &body[1..], vec![REPAIR]).await.into(),
            Some(&BACKUP) => framed(BACKUP, &backups.answer(&body[1..]).await),
            Some(&CONVERSION) => match postcard::from_bytes(&body[1..]) {
                Ok(question) => framed(CONVERSION, &encode(&conversion::members::answer(&driver, question).await)),
                Err(_) => Bytes::new(),
            },
            Some(&WATCH) => framed(WATCH, &changes.answer_peer(&body[1..]).await),
            Some(&CHANGE_FEED) => match postcard::take_from_bytes(&body[1..]) {
                Ok((question, prefix)) => {
                    let page = changes.feed_page(store, question, str::from_utf8(prefix).unwrap_or_default()).await;
                    framed(CHANGE_FEED, &encode(&page))
                }
                Err(_) => Bytes::new(),
            },
            Some(&ORIGINS) => {
                let question = body.slice(1..);
                let answer = spawn_blocking(move || origins::answer(&store, &question)).await.ok().flatten();
                framed(ORIGINS, &answer.map(|origins| encode(&origins)).unwrap_or_default())
            }
            Some(&OVERVIEW) => framed(OVERVIEW, &reporter.answer(&driver.local, &body[1..]).await),
            Some(&EVENTS) => {
                let page = postcard::from_bytes(&body[1..]).map(|before| self.history.newest(before, PAGE_EVENTS));
                framed(EVENTS, &page.map(|page| encode(&page)).unwrap_or_default())
            }
            Some(&NOTICE) => postcard::from_bytes(&body[1..]).map_or(Bytes::new(), |notice| {
                self.notices.take(&notice, driver.clock.now());
                framed(NOTICE, &[])
            }),
            _ => Bytes::new(),
        }
    }
}
