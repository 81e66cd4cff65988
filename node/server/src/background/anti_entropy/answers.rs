//! Responds to the anti-entropy requests of other nodes.
//!
//! Nodes send such requests for three purposes:
//!
//! - In an *exchange*, two nodes compare their Merkle trees and repair the differences. Some names in the code call it
//!   a *round*.
//! - In a *transfer*, a node copies a partition of which it becomes a replica.
//! - Before tombstones are reaped, a node collects proof that every replica has seen the deletes.
//!
//! `service/peer.rs` passes each [`AntiEntropyRequest`] to [`AntiEntropy::answer`]. The library function
//! [`reply_installed`] reads the disk and returns a [`Reply`]. That is either the finished [`AntiEntropyResponse`], or
//! a job that needs writes or the network, which this file carries out. For example, a request that brings rows yields
//! `Reply::Merge(rows)`. This file stores them, and only then responds that they are merged.
//!
//! A typical exchange that n2 opens with this node:
//!
//! ```text
//! request from n2                       response
//! Compare: one hash of all its trees    Same, which ends the exchange, or Roots: the root of each tree
//! requests for hashes and rows          read from the disk
//! Merge: rows that this node lacks      Changed or Merged, once they are stored
//! ```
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
    /// Responds to an encoded request from the network. `respond_to` takes a decoded one, and `reply` does the work of
    /// both.
    ///
    /// `head` has the first bytes of the response. This appends the pause in milliseconds that this node wants before
    /// the next page, and then the encoded [`AntiEntropyResponse`].
    pub(crate) async fn answer(self: &Arc<Self>, from: NodeId, body: &[u8], mut head: Vec<u8>) -> Vec<u8> {
        self.totals.bytes_received.fetch_add(body.len() as u64, Ordering::Relaxed);

        let request = AntiEntropyRequest::decode(body);
        let carries_values = request.as_ref().is_some_and(LargeRepairs::carries_values);
        let is_first_page = request.as_ref().is_some_and(AntiEntropyRequest::is_first_page);
        let precedes_first_page = request.as_ref().is_some_and(AntiEntropyRequest::precedes_first_page);

        let answer = match request {
            // `ManyRows` asks for an extra large page, which would delay clients. It is refused unless this node is
            // free of client requests (`is_free`), and the other node then asks for a normal page.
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

        if is_first_page {
            self.pace.note_first_page(&answer);
        }

        let pause = if precedes_first_page { self.pace.first_page_pause() } else { self.pace.pause() };
        let pause_ms = u16::try_from(pause.as_millis()).unwrap_or(u16::MAX);
        head.extend(pause_ms.to_le_bytes());
        let response = answer.encode_after(head);

        self.totals.bytes_sent.fetch_add(response.len() as u64, Ordering::Relaxed);
        if carries_values {
            // Large pages of rows show that a big repair is under way, for which other exchanges with this peer wait.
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
        // `Compare` opens an exchange, so this is `Some` once for each. It also says whether the previous exchange
        // ended with equal trees, which only the node that opened it knows. This node needs that for its status.
        let was_in_sync = match request {
            AntiEntropyRequest::Compare { in_sync, .. } => Some(in_sync),
            _ => None,
        };

        // Rare: `Keep` hands over rows that the sender is about to remove, and the sender is a *stranger*, neither a
        // member nor a recent former one.
        //
        // Normally (`Any`), the leader of a linearizable key decides which version to keep, by asking the nodes that
        // have one. It cannot ask a stranger. So with `Forgotten`, the rows are stored as they are.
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
                // Tell the schedule that this peer is sending rows that this node has missed. Exchanges with far peers,
                // which would bring the same rows, then wait.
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

            // The remaining three jobs are the steps by which a node proves that every replica has seen a delete, so
            // that its tombstone can be reaped. `stability/member.rs` carries them out.
            //
            // Step 1: report this node's write counters, and the writes that it has seen in the partitions.
            Reply::Standing(partitions) => {
                AntiEntropyResponse::Standing(Box::new(self.member_report(view, from, partitions).await))
            }
            Reply::CompleteRound(..) if mutant("skips rounds") => AntiEntropyResponse::Merged,
            // Step 2: fetch everything that `peer` has in the partitions, so that this node lacks none of its writes.
            Reply::CompleteRound(peer, partitions) => {
                merged_or_refused(self.complete_round(from, peer, partitions).await)
            }
            // Step 3: record the writes that every replica is now known to have seen.
            Reply::JoinStable(contexts, replication) => {
                merged_or_refused(self.join_stable(contexts, replication).await)
            }
        };

        // Record the exchange that the peer has opened. The two nodes count as in sync if their trees are equal now
        // (`Same`), or were at the end of the previous exchange.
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
