//! Gives a client that resumes a watch the events that it has missed, in a bucket with a change feed.
//!
//! Each replica records its changes under *stamps*, which are close to its wall clock. `read_feed` repeats these steps
//! until it reaches the end of the feed:
//!
//! 1. A [`FeedReader`] fetches the next page of changes from each member. That is one *round*.
//! 2. A [`Backlog`] merges the replicas' reports of each write into one event.
//! 3. The events go to the client, each with the position from which it can resume afterwards.
//!
//! A client cannot always resume exactly after its last event, because each replica gives a write its own stamp:
//!
//! 1. n1 stores a write under the stamp 100, and goes down. n2 stores it under 105, and the write is acknowledged.
//! 2. The client gets the events up to 102 from n2 and n3, and disconnects.
//! 3. It resumes after 102 while n1 is back and n2 is down. It never sees the write.
//!
//! So the position that the client gets ([`WatchPosition`]) has two parts:
//!
//! - The *cursor* has the exact *point* ([`ChangePosition`]) that the client has reached, here 102, and a hash of the
//!   members that were responding. It saves the client from getting events twice, but is valid only if the same members
//!   respond again.
//! - The *id* is a point, encoded as a number, that is safe whichever members respond later. While a replica is down,
//!   it stays behind, here perhaps at 90. With n1 back, the client resumes after 90, and gets the write.
//!
//! Normally all replicas are up. The id is then the exact point, and there is no cursor.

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

            // The backlog is created here in the first round. `reader.start()` is the point after which the client
            // wants changes.
            //
            // With `LatestState`, all pending writes of a key get one event, and the key is read when that is sent. The
            // read must show the write, so the backlog holds the event back until enough replicas have reported the
            // write. The visibility check says how many are enough.
            let mut pending = backlog.take().unwrap_or_else(|| Backlog::new(Reporting::LatestState, reader.start()));
            pending.add(&changes, &self.visibility_check(&scope));
            drop(changes);

            // `events` also releases a held event once `now_us` is a few seconds past its stamp. These changes are in
            // the past, so `now_us` is not the real time:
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
            // it goes back by `lag`: with the point 102 and a lag of 12, it lies after all changes with the stamp 90.
            let id_point = if has_exact_positions && lag == 0 {
                point
            } else {
                ChangePosition::after(point.stamp.saturating_sub(lag).max(first_stamp))
            };
            let id = id_point.id(began_us);

            // If the id falls short of the point, a cursor records the rest. Encoding can round a point down, so the
            // test uses the decoded id (`of_id`) instead of `id_point`.
            let is_beyond_id = has_exact_positions && ChangePosition::of_id(id, began_us) < Some(point);
            let cursor = if is_beyond_id { Some(Cursor { point, members }) } else { None };
            WatchPosition { id, cursor }
        }
    }
}
