//! A listing with `watch=true`, which returns an id from which the client can watch the bucket afterwards.
//!
//! A *follower* is a client that keeps a copy of a bucket in this way. It must get every write from either the listing
//! or the watch:
//!
//! 1. Ann writes `a`.
//! 2. The node subscribes to the bucket's writes, at id 40 (`prepare_watch`).
//! 3. Bob writes `b`, which gets id 41.
//! 4. The node returns the pages of the listing, with the watch id 40.
//! 5. The follower watches from 40, and gets `b`.
//!
//! The watch never reports `a`, so the pages must show it. They therefore normally read a majority of the replicas.
//!
//! During an outage, a listing may succeed with fewer. It then returns an id that *leads to a gap*: a watch from it
//! begins with a `gap` event, which tells the follower to list again. That happens in two cases:
//!
//! - *The bucket has a change feed*, and too few replicas are up to read the feed. The subscription is then
//!   *provisional*: it does without the feed, and its id leads to a gap by itself. The listing still fails without a
//!   majority, unless the client has chosen the quorum itself (`needs_follower_quorum`).
//! - *The bucket has no change feed*, and the listing is of one group. Such a listing must be as available as a GET, so
//!   it tries a majority, and then settles for the request's own R. `force_gap_if_incomplete` then replaces the id.
//!
//! The caller first sets the quorum to a majority, then calls `prepare_watch`, reads the first page, and calls
//! `force_gap_if_incomplete`.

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
    /// Subscribes to the bucket's writes, and chooses the listing's quorum and watch id. Called before the request
    /// reads its first page.
    ///
    /// The subscription makes the replicas record the writes. They keep them for a while after each page, for the
    /// client's watch.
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
            // With a change feed, a follower reads each change once and keeps the result. No later event would correct
            // a stale page, or a value that is lost with its only replica. So `for_follower` insists on a majority
            // without fallbacks, and makes reads wait for their repairs. In a bucket without a feed, it changes
            // nothing.
            self.options = self.options.for_follower(&state.service().bucket(&self.bucket));
        }

        // `scope.watch_id` is already set if this request continues a listing from a cursor. The id of the first page
        // must stay, so that the watch covers the writes made between the pages.
        if self.scope.watch_id.is_none() {
            self.scope.watch_id = Some(subscription.id);
        }
        Ok(subscription)
    }

    /// Whether the pages need a strict majority, in case the bucket has a change feed. Usually they do.
    ///
    /// The one exception lets a client list during an outage, and needs all of these: the subscription is provisional
    /// (too few replicas are up to read the feed), no earlier page has returned an id from the feed, and the client has
    /// chosen a quorum itself.
    fn needs_follower_quorum(
        &self,
        subscription: &Subscription,
        query: &Query<'_>,
        headers: &RondoHeaders<'_>,
    ) -> bool {
        // The usual case. The watch will begin without a gap, so the client would never learn of a write that the
        // listing misses.
        if !subscription.is_provisional() {
            return true;
        }

        // An earlier page has returned an id from the change feed. The client will watch from that id, also without a
        // gap.
        if self.scope.watch_id.is_some_and(|id| WatchPosition::of_id(id).is_from_feed()) {
            return true;
        }

        // This listing's id leads to a gap, so a watch from it is safe. But the client may ignore that id, and watch
        // from an older one without a gap. So the listing still needs a majority, unless the client has chosen the
        // quorum.
        let has_quorum_header = headers.r.is_some() || headers.quorum.is_some();
        let asks_for_quorum = has_quorum_header || query.has("r") || query.has("quorum");
        !asks_for_quorum
    }

    /// Replaces the watch id with one that leads to a gap, if the first page may lack an earlier write. No watch from
    /// now on would report that write.
    ///
    /// `preferred_r` is the majority that the first page has tried first, or `None` if the listing accepts no less.
    /// `votes` is the quorum that the page got: `acks` of `n` replicas, and `sloppy` if a fallback was among them.
    pub(super) fn force_gap_if_incomplete(
        &mut self,
        state: &HttpState,
        preferred_r: Option<ConsistencyLevel>,
        votes: Option<ListVotes>,
    ) {
        let bucket = state.service().bucket(&self.bucket);

        // Only the listing of a group has votes. Any other listing fails without a majority.
        let Some(votes) = votes else { return };

        // With a change feed, either the page has read a strict majority, or the subscription is provisional and its id
        // leads to a gap anyway.
        if bucket.keep_changes.is_some() {
            return;
        }

        // `options.r` is the R that the first page has used in the end. If it differs, the page has missed the
        // majority.
        let lacks_majority = preferred_r.is_some_and(|r| r != self.options.r);
        // Such a page is still complete if R + W > N: one replica is enough with N = 3 and W = 3. `count` is `None` for
        // a W that is not a fixed number, such as `local-quorum`.
        let overlaps_every_write = bucket.w.count(bucket.n).is_some_and(|w| votes.acks + w > votes.n);
        // A fallback has only its hints, so a page that has counted one may lack writes whatever R was.
        if votes.sloppy || (lacks_majority && !overlaps_every_write) {
            self.scope.watch_id = Some(ID_OF_A_GAP);
        }
    }
}
