//! Responds to the anti-entropy requests of other nodes, which they send for rounds, transfers and reaping.
//!
//! `service/peer.rs` passes each request, a [`AntiEntropyRequest`], to [`AntiEntropy::answer`]. [`reply_installed`] reads the
//! disk and returns a [`Reply`], which is either the finished [`AntiEntropyResponse`] or a job that has to be done first, such as
//! storing rows. This file carries out those jobs.
//!
//! A *page* is one of the messages in which rows are moved. `pace` is the throttle that pauses between pages to protect
//! clients. An *exchange* is a round, in which two nodes compare their Merkle trees and repair the differences.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use rondo_antientropy::responder::{Reply, reply_installed};
use rondo_antientropy::schedule::CatchUpMethod;
use rondo_antientropy::{AntiEntropyRequest, AntiEntropyResponse, ReplicaPair};
use rondo_ring::{ClusterVersion, Epoch, NodeId, View};
use rondo_simulation::mutant;

use super::AntiEntropy;
use super::large_repairs::LargeRepairs;
use crate::background::merge::SenderRole;

impl AntiEntropy {
    /// Responds to an encoded request. Returns `head`, followed by the pause in milliseconds that this node wants
    /// before the next page, and then the encoded [`AntiEntropyResponse`].
    pub(crate) async fn answer(self: &Arc<Self>, from: NodeId, body: &[u8], mut head: Vec<u8>) -> Vec<u8> {
        self.totals.bytes_received.fetch_add(body.len() as u64, Ordering::Relaxed);

        let request = AntiEntropyRequest::decode(body);
        let carries_values = request.as_ref().is_some_and(LargeRepairs::carries_values);

        let answer = match request {
            // `ManyRows` asks for an extra large page, and `is_free` means that there are no clients, which would
            // notice it. After the refusal, the other node asks for a normal one.
            Some(AntiEntropyRequest::ManyRows { .. }) if !self.pace.is_free(Duration::ZERO) => {
                AntiEntropyResponse::Refused
            }
            Some(request) => {
                // The throttle has to know when a partition is being transferred.
                self.note_if_transfer(&request);
                self.respond_to(from, request).await
            }
            None => AntiEntropyResponse::Refused,
        };

        let pause_ms = u16::try_from(self.pace.pause().as_millis()).unwrap_or(u16::MAX);
        head.extend(pause_ms.to_le_bytes());
        let response = answer.encode_after(head);

        self.totals.bytes_sent.fetch_add(response.len() as u64, Ordering::Relaxed);
        if carries_values {
            self.large_repairs.note_page(from, body.len() + response.len(), self.clock.now());
        }

        response
    }

    /// Responds to a request from another node, or from this one. Refuses it until this node serves requests.
    pub(crate) async fn respond_to(self: &Arc<Self>, from: NodeId, request: AntiEntropyRequest) -> AntiEntropyResponse {
        let published = self.membership.now().clone();
        match &published.view {
            Some(view) => self.reply(from, request, view, published.installed).await,
            None => AntiEntropyResponse::Refused,
        }
    }

    /// Builds the response. `installed` is the epoch of the topology that the store enforces. `view` may be newer.
    async fn reply(
        self: &Arc<Self>,
        from: NodeId,
        request: AntiEntropyRequest,
        view: &Arc<View>,
        installed: Epoch,
    ) -> AntiEntropyResponse {
        // Only the request that opens an exchange says whether the two nodes were in sync after the last one.
        let was_in_sync = match request {
            AntiEntropyRequest::Compare { in_sync, .. } => Some(in_sync),
            _ => None,
        };

        // `Keep` hands over rows that the sender will remove. A stranger is neither a member nor a recent former one.
        // No leader can ask it for its registers, so they are stored as they are.
        let is_from_forgotten_member =
            matches!(request, AntiEntropyRequest::Keep(_)) && view.topology().is_stranger(from);
        let sender = if is_from_forgotten_member { SenderRole::Forgotten } else { SenderRole::Any };

        // `Merge` carries the rows of an ordinary repair. From `CHANGED_ROWS` on, the response says how many were new.
        let is_repair = matches!(request, AntiEntropyRequest::Merge(_));
        let reports_changed_rows = is_repair && view.cluster_version() >= ClusterVersion::CHANGED_ROWS;

        // The blocking thread holds the permit, because it keeps reading even if this future is dropped.
        let permit = self.job_limits.disk_reads.take(from).await;
        let read = move |pair: &ReplicaPair<'_>| {
            let reply = reply_installed(pair, installed, request);
            drop(permit);
            reply
        };

        let answer = match self.on_disk(view, from, read).await {
            // `on_disk` runs `read` on a blocking thread, with a `ReplicaPair`: the store, and the keys that it shares with
            // `from`.
            Reply::Answer(AntiEntropyResponse::StableContexts(all)) if mutant("tells nothing") => {
                AntiEntropyResponse::StableContexts(vec![Default::default(); all.len()])
            }
            // The trees differ, but the schedule wants this exchange to wait, for example because hints go first.
            Reply::Answer(AntiEntropyResponse::Roots { .. })
                if self.schedule.lock().puts_off(from, self.clock.now()) =>
            {
                AntiEntropyResponse::Refused
            }
            Reply::Answer(answer) => answer,
            Reply::Merge(rows) => {
                // Tell the schedule that rows which this node has missed are arriving from this peer.
                self.on_rows(CatchUpMethod::Round(from));
                match self.merge_offered(rows, sender).await {
                    Some(changed) if reports_changed_rows => AntiEntropyResponse::Changed(changed),
                    Some(_) => AntiEntropyResponse::Merged,
                    None => AntiEntropyResponse::Refused,
                }
            }
            Reply::StartExchange => {
                self.schedule.lock().expedite(from, self.clock.now());
                self.schedule_changed.notify_one();
                AntiEntropyResponse::Starting
            }

            // The remaining jobs are the steps before reaping, which `stability/member.rs` carries out. `Standing`
            // reports this node's write counters and what it has seen of the partitions. `CompleteRound` fetches
            // everything that `peer` has in them. `JoinStable` adds to the stable contexts: the writes that every
            // replica is known to have seen.
            Reply::Standing(partitions) => {
                AntiEntropyResponse::Standing(Box::new(self.member_report(view, from, partitions).await))
            }
            Reply::CompleteRound(..) if mutant("skips rounds") => AntiEntropyResponse::Merged,
            Reply::CompleteRound(peer, partitions) => {
                merged_or_refused(self.complete_round(from, peer, partitions).await)
            }
            Reply::JoinStable(contexts, replication) => {
                merged_or_refused(self.join_stable(contexts, replication).await)
            }
        };

        if let Some(was_in_sync) = was_in_sync {
            let in_sync = was_in_sync || answer == AntiEntropyResponse::Same;
            self.totals.exchanges.fetch_add(1, Ordering::Relaxed);
            self.schedule.lock().on_peer_exchange(from, in_sync, self.clock.now());
        }

        answer
    }
}

/// The response to a request that only has to report success or failure.
fn merged_or_refused(succeeded: bool) -> AntiEntropyResponse {
    if succeeded { AntiEntropyResponse::Merged } else { AntiEntropyResponse::Refused }
}
