//! Gives a client that resumes a watch the events that it has missed, in a bucket with a change feed.
//!
//! Each replica records its changes under *stamps*, which are close to its wall clock. `read_feed` repeats these steps
//! until it reaches the end of the feed:
//!
//! 1. A [`FeedReader`] fetches the next page of changes from each member. That is one *round*.
//! 2. A [`Backlog`] merges the replicas' reports of each write into one event.
//! 3. The events go to the client, each with the position from which it can resume afterwards.
//!
//! With each event, the backlog gives a *point* ([`ChangePosition`]): the exact place in the order of changes up to
//! which the client has everything that the responding members have.
//!
//! The client cannot always resume from that point, because each replica gives a write its own stamp:
//!
//! 1. n1 stores a write under the stamp 100, and goes down. n2 stores it under 105, and the write is acknowledged.
//! 2. The client gets the events up to 102 from n2 and n3, and disconnects.
//! 3. It resumes after 102 while n1 is back and n2 is down. It never sees the write.
//!
//! So the client's position ([`WatchPosition`]) has two parts. The *id* is safe whichever members respond later: while
//! a replica is down, it stays far enough behind the point. The *cursor* has the exact point, which saves the client
//! from getting events twice, but is valid only if the same members respond again.
//!
//! In the example, the point is 102, and the id might be 90. With n1 back, the client resumes after 90, and gets the
//! write.

use std::sync::Arc;

use rondo_ring::ClusterVersion;
use tokio::sync::mpsc::{self, error::SendError};
use tokio::time::sleep;

use super::super::backlog::{Backlog, Reporting};
use super::super::position::{ChangePosition, Cursor, WatchPosition};
use super::super::{FAILED_PAUSE, MissedChanges, WatchEvent, WatchScope, Watches};
use super::reading::{FeedReader, FeedRound};

/// How many rounds in a row may fail for lack of replicas before the client is sent away. A few are retried because a
/// node may learn late that a partition has moved.
const FAILURES_MAX: usize = 10;

impl Watches {
    /// Sends to `parts` what a client has missed of the keys with this prefix. If too few replicas respond, it ends
    /// without sending [`MissedChanges::End`].
    pub(in super::super) async fn read_feed(
        self: Arc<Self>,
        scope: WatchScope,
        prefix: String,
        after: WatchPosition,
        parts: mpsc::Sender<MissedChanges>,
    ) -> Result<(), SendError<MissedChanges>> {
        // `began_us` is when the bucket's feed was last turned on. Ids encode it, so that those of an earlier feed are
        // recognised as invalid. `None` if the bucket has no feed any more.
        let Some(began_us) = self.period_of(&scope) else { return Ok(()) };
        let mut reader = FeedReader::new(self.clone(), scope.clone(), began_us).of_prefix(prefix);

        // There is no backlog until the first round has succeeded.
        let mut backlog = None;
        let mut failures = 0;

        while failures < FAILURES_MAX && !parts.is_closed() {
            // `None` if too few replicas have responded.
            let round = if backlog.is_some() { reader.next().await } else { reader.begin_after(after).await };
            let Some(round) = round else {
                failures += 1;
                sleep(FAILED_PAUSE).await;
                continue;
            };
            failures = 0;

            // Rare: a round that is not `Changes` is a gap. Writes may be missing, and the reader has moved on to the
            // present. The client is told so, and the backlog starts afresh at the reader's new starting point.
            let FeedRound::Changes { changes, has_more } = round else {
                backlog = Some(Backlog::new(Reporting::LatestState, reader.start()));
                parts.send(MissedChanges::Gap(reader.progress().id)).await?;
                continue;
            };

            // `LatestState` gives all pending writes of a key one event, because the key is read when its event is
            // sent. That read must show the write. So the backlog holds an event back until enough replicas have
            // reported the write, which the visibility check decides.
            let mut pending = backlog.take().unwrap_or_else(|| Backlog::new(Reporting::LatestState, reader.start()));
            pending.add(&changes, &self.visibility_check(&scope));
            drop(changes);

            // The backlog also releases a held event once `now_us` is a few seconds past its stamp. `now_us` is not the
            // real time here:
            //
            // - While there are more pages, it is `read_upto`, the stamp up to which all members have been read.
            // - At the end of the feed, it is `u64::MAX`, which releases all events. If reads do not show a write yet,
            //   further replicas will record it later, which causes another event.
            let read_upto = reader.read_upto();
            let now_us = if has_more { read_upto } else { u64::MAX };
            let position_at = self.resume_positions(&reader);
            let events = Vec::from_iter(pending.events(now_us, read_upto).into_iter().map(|(event, point)| {
                let position = position_at(point);
                (Arc::new(WatchEvent { id: position.id, is_from_feed: true, ..event }), position)
            }));

            let position = position_at(pending.point(read_upto));
            // `Passed` moves the client's position forward without any event.
            let part = if events.is_empty() && has_more {
                MissedChanges::Passed(position)
            } else {
                MissedChanges::Events(events)
            };
            parts.send(part).await?;

            // The live watch takes over. It gets the last events that were sent, so that it does not repeat them.
            if !has_more {
                return parts.send(MissedChanges::End(position, Box::new(pending.into_sent()))).await;
            }
            backlog = Some(pending);
        }

        Ok(())
    }

    /// Returns a function that converts a point into the position that the client is given. The function is valid until
    /// the reader's next round.
    fn resume_positions(&self, reader: &FeedReader) -> impl Fn(ChangePosition) -> WatchPosition + use<> {
        let view = self.membership.now().view.clone();
        // From this cluster version on, a client can resume between two changes with the same stamp.
        let has_exact_positions = view.is_some_and(|view| view.cluster_version() >= ClusterVersion::EXACT_PLACES);

        let began_us = reader.progress().began_us;
        // A cursor has this hash, so that the next reader can tell whether the same members respond.
        let members = reader.responders_hash();
        // The stamp at which the client resumed, or that of the last gap. No id goes back before it.
        let first_stamp = reader.first_stamp();
        // How far the id must stay behind the point, in µs. While a replica is down, that is up to the time that a
        // write can take to reach its replicas. Otherwise it is 0.
        let lag = reader.lag();

        move |point| {
            // Normally the id is the point itself. If a replica is down, or the cluster version has no exact positions,
            // it is the end of the stamp that lies `lag` before the point.
            let id_point = if has_exact_positions && lag == 0 {
                point
            } else {
                ChangePosition::after(point.stamp.saturating_sub(lag).max(first_stamp))
            };
            let id = id_point.id(began_us);

            // If the id falls short of the point, a cursor records the rest. `of_id` decodes the id to find out.
            let is_beyond_id = has_exact_positions && ChangePosition::of_id(id, began_us) < Some(point);
            let cursor = if is_beyond_id { Some(Cursor { point, members }) } else { None };
            WatchPosition { id, cursor }
        }
    }
}
