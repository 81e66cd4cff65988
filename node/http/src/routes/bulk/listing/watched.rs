//! A listing with `watch=true`, which returns an id from which the client can watch the bucket afterwards.
//!
//! A client that keeps a copy of a bucket in this way is called a *follower*. It must get every write from either the
//! listing or the watch. So the node subscribes to the bucket's writes before it reads the first page, and the pages
//! must show all writes from before that moment. If they may not, the id makes the watch begin with a `gap` event,
//! which tells the client to list again.
//!
//! In a bucket with a change feed, a subscription is *provisional* if it cannot use the feed at present, and reports
//! writes that may not be on a majority. A watch from its id always begins with a gap.

use rondo_coordinator::{ConsistencyLevel, ListVotes};
use rondo_ring::KeyGroup;
use rondo_server::{Subscription, WatchPosition};

use super::ListingRequest;
use crate::problem::Problem;
use crate::request::params::RondoHeaders;
use crate::request::query::Query;
use crate::routes::bulk::watch;
use crate::state::HttpState;

/// No log of writes reaches back to this id, so a watch that resumes after it begins with a gap.
const ID_OF_A_GAP: u64 = 1;

impl ListingRequest {
    /// Subscribes to the bucket's writes, and chooses the listing's quorum and watch id. From now on the replicas
    /// record the writes, and keep them for a while after each page.
    pub(super) async fn prepare_watch(
        &mut self,
        state: &HttpState,
        query: &Query<'_>,
        headers: &RondoHeaders<'_>,
    ) -> Result<Subscription, Problem> {
        // If all listed keys are in one group, this is its token on the ring, and the subscription need only cover it.
        let group = self.scope.selection.group(&self.bucket).map(KeyGroup::token);
        let subscription = watch::subscribe(state, &self.bucket, group).await?;

        if self.needs_follower_quorum(&subscription, query, headers) {
            // If the bucket has a change feed, this asks for a strict majority, and makes reads wait for their repairs.
            self.options = self.options.for_follower(&state.service().bucket(&self.bucket));
        }

        // A listing that continues from a cursor keeps the id of its first page.
        if self.scope.watch_id.is_none() {
            self.scope.watch_id = Some(subscription.id);
        }
        Ok(subscription)
    }

    /// Whether the pages must be read as a follower of a change feed needs them: from a strict majority.
    fn needs_follower_quorum(
        &self,
        subscription: &Subscription,
        query: &Query<'_>,
        headers: &RondoHeaders<'_>,
    ) -> bool {
        // The watch will begin without a gap, so the client would never learn of a write that the listing misses.
        if !subscription.is_provisional() {
            return true;
        }

        // The same holds if the client continues from a cursor whose watch id came from the change feed.
        if self.scope.watch_id.is_some_and(|id| WatchPosition::of_id(id).is_from_feed()) {
            return true;
        }

        // This listing's id leads to a gap, but the client may watch from an older id that does not. So the listing
        // still needs a majority, unless the client has chosen the quorum itself.
        let has_quorum_header = headers.r.is_some() || headers.quorum.is_some();
        let asks_for_quorum = has_quorum_header || query.has("r") || query.has("quorum");
        !asks_for_quorum
    }

    /// Replaces the watch id with one that leads to a gap, if the first page may lack an earlier write. No watch from
    /// now on would report that write.
    ///
    /// `preferred_r` is the R that the first page tried to reach, and `votes` tells which replicas it has reached.
    pub(super) fn force_gap_if_incomplete(
        &mut self,
        state: &HttpState,
        preferred_r: Option<ConsistencyLevel>,
        votes: Option<ListVotes>,
    ) {
        let bucket = state.service().bucket(&self.bucket);

        // Only the listing of a group has votes. Any other has read a majority.
        let Some(votes) = votes else { return };

        // With a change feed, the id of an incomplete page is provisional, and leads to a gap anyway.
        if bucket.keep_changes.is_some() {
            return;
        }

        // `options.r` is the R that the first page has used. A page without the preferred majority is still complete if
        // it overlaps the replicas of every write: for example, one replica is enough with N = 3 and W = 3.
        let lacks_majority = preferred_r.is_some_and(|r| r != self.options.r);
        let overlaps_every_write = bucket.w.count(bucket.n).is_some_and(|w| votes.acks + w > votes.n);
        if votes.sloppy || (lacks_majority && !overlaps_every_write) {
            self.scope.watch_id = Some(ID_OF_A_GAP);
        }
    }
}
