//! Responds to the anti-entropy requests of other nodes.
//!
//! Nodes send such requests for three purposes:
//!
//! - In an *exchange*, or round, two nodes compare their Merkle trees and repair the differences.
//! - In a *transfer*, a node copies a partition of which it becomes a replica.
//! - Before tombstones are reaped, a node collects proof that every replica has seen the deletes.
//!
//! `service/peer.rs` passes each [`AntiEntropyRequest`] to [`AntiEntropy::answer`]. The library function
//! [`reply_installed`] reads the disk and returns a [`Reply`]. That is either the finished [`AntiEntropyResponse`], or
//! a job that needs writes or the network, which this file carries out. For example, a request that brings rows yields
//! `Reply::Merge(rows)`. This file stores them, and only then responds that they are merged.
//!
//! Rows move in batches called *pages*. The throttle (`self.pace`) asks for pauses between pages to protect clients,
//! and `self.schedule` decides when this node has its next exchange with each peer.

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
    /// Responds to an encoded request. `head` is the beginning of the response frame, its tag. This appends the pause
    /// in milliseconds that this node wants before the next page, and then the encoded [`AntiEntropyResponse`].
    pub(crate) async fn answer(self: &Arc<Self>, from: NodeId, body: &[u8], mut head: Vec<u8>) -> Vec<u8> {
        self.totals.bytes_received.fetch_add(body.len() as u64, Ordering::Relaxed);

        let request = AntiEntropyRequest::decode(body);
        let carries_values = request.as_ref().is_some_and(LargeRepairs::carries_values);

        let answer = match request {
            // `ManyRows` asks for an extra large page, which would delay clients. It is refused if this node is serving
            // clients, and the other node then asks for a normal page.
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
            // Large pages show that a big repair is under way, for which other rounds with this peer wait.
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

    /// Builds the response. `installed` is the epoch of the topology that the store has put into effect. `view` may
    /// already have a newer one.
    async fn reply(
        self: &Arc<Self>,
        from: NodeId,
        request: AntiEntropyRequest,
        view: &Arc<View>,
        installed: Epoch,
    ) -> AntiEntropyResponse {
        // `Compare` opens an exchange, and says whether the two nodes were in sync after the last one. So this is
        // `Some` once for each exchange.
        let was_in_sync = match request {
            AntiEntropyRequest::Compare { in_sync, .. } => Some(in_sync),
            _ => None,
        };

        // `Keep` hands over rows that the sender will remove. For a linearizable key, its leader normally decides which
        // version to keep, by asking the nodes that have one. It cannot ask a *stranger*, a node that is neither a
        // member nor a recent former one. So `Forgotten` has a stranger's rows stored as they are, while `Any` selects
        // the ordinary rules.
        let is_from_forgotten_member =
            matches!(request, AntiEntropyRequest::Keep(_)) && view.topology().is_stranger(from);
        let sender = if is_from_forgotten_member { SenderRole::Forgotten } else { SenderRole::Any };

        // `Merge` carries the rows of an ordinary repair. The response says how many were new, unless the cluster may
        // have older nodes that do not understand that.
        let is_repair = matches!(request, AntiEntropyRequest::Merge(_));
        let reports_changed_rows = is_repair && view.cluster_version() >= ClusterVersion::CHANGED_ROWS;

        // The permit limits the number of concurrent disk reads. It moves to the blocking thread, because that keeps
        // reading even if this future is dropped.
        let permit = self.job_limits.disk_reads.take(from).await;
        let read = move |pair: &ReplicaPair<'_>| {
            let reply = reply_installed(pair, installed, request);
            drop(permit);
            reply
        };

        // `on_disk` runs `read` on a blocking thread, with a `ReplicaPair`: the store, and the keys that it shares with
        // `from`.
        let answer = match self.on_disk(view, from, read).await {
            Reply::Answer(AntiEntropyResponse::StableContexts(all)) if mutant("tells nothing") => {
                AntiEntropyResponse::StableContexts(vec![Default::default(); all.len()])
            }
            // `Roots` means that the trees differ. The exchange is refused if the schedule wants it to wait, for
            // example because hints that are being delivered carry the same rows.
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
            // The peer asks this node to start an exchange with it now.
            Reply::StartExchange => {
                self.schedule.lock().expedite(from, self.clock.now());
                self.schedule_changed.notify_one();
                AntiEntropyResponse::Starting
            }

            // The remaining jobs prove that every replica has seen a delete, so that its tombstone can be reaped.
            // `stability/member.rs` carries them out.
            //
            // Report this node's write counters, and the writes that it has seen in the partitions.
            Reply::Standing(partitions) => {
                AntiEntropyResponse::Standing(Box::new(self.member_report(view, from, partitions).await))
            }
            Reply::CompleteRound(..) if mutant("skips rounds") => AntiEntropyResponse::Merged,
            // Fetch everything that `peer` has in the partitions.
            Reply::CompleteRound(peer, partitions) => {
                merged_or_refused(self.complete_round(from, peer, partitions).await)
            }
            // Record the writes that every replica is now known to have seen.
            Reply::JoinStable(contexts, replication) => {
                merged_or_refused(self.join_stable(contexts, replication).await)
            }
        };

        // Record the exchange that the peer has opened. `Same` means that the trees are equal now.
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
