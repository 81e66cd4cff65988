//! Gives a client that resumes a watch the events that it has missed, in a bucket with a change feed.
//!
//! Each replica records its changes under *stamps*, which are close to its wall clock. A [`FeedReader`] reads them from
//! all members, from the client's position on. In one *round*, it fetches one page from each member. A [`Backlog`]
//! merges the replicas' reports of each write into one event. With each event it gives a *point* ([`ChangePosition`]):
//! the exact place in the order of changes up to which the client then has everything.
//!
//! The client cannot always resume from that point:
//!
//! 1. n1 stores a write under the stamp 100, and goes down. n2 stores it under 105, and the write is acknowledged.
//! 2. The client gets the events up to 102 from n2 and n3, and disconnects.
//! 3. It resumes after 102 while n1 is back and n2 is down. It never sees the write.
//!
//! So the client's position ([`WatchPosition`]) has two parts. The *id* is safe whichever members respond later: while
//! a replica is down, it stays far enough behind the point. The *cursor* has the exact point, which saves the client
//! from getting events twice, but is valid only if the same members respond again.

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
        // When the feed was last started. Earlier ids are invalid. `None` if the bucket has no feed any more.
        let Some(began_us) = self.period_of(&scope) else { return Ok(()) };
        let mut reader = FeedReader::new(self.clone(), scope.clone(), began_us).of_prefix(prefix);

        // There is no backlog until the first round has succeeded.
        let mut backlog = None;
        let mut failures = 0;

        while failures < FAILURES_MAX && !parts.is_closed() {
            let round = if backlog.is_some() { reader.next().await } else { reader.begin_after(after).await };
            let Some(round) = round else {
                failures += 1;
                sleep(FAILED_PAUSE).await;
                continue;
            };
            failures = 0;

            // A round that is not `Changes` is a gap: writes may be missing, and the reader has moved on to the
            // present. The backlog then starts afresh.
            let FeedRound::Changes { changes, has_more } = round else {
                backlog = Some(Backlog::new(Reporting::LatestState, reader.start()));
                parts.send(MissedChanges::Gap(reader.progress().id)).await?;
                continue;
            };

            // `LatestState` gives all pending writes of a key one event, because the key is read when its event is
            // sent. The visibility check tells whether so many replicas have reported a write that reads show it.
            let mut pending = backlog.take().unwrap_or_else(|| Backlog::new(Reporting::LatestState, reader.start()));
            pending.add(&changes, &self.visibility_check(&scope));
            drop(changes);

            // The backlog holds an event back until reads show its write, or until `now_us` is seconds past its stamp.
            // While there are more pages, that time is `read_upto`, the stamp up to which all members have been read.
            // At the end of the feed, `u64::MAX` releases all events. If reads do not show a write yet, further
            // replicas will record it later, which causes another event.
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
        let members = reader.responders_hash();
        // The stamp at which the client resumed, or that of the last gap. No id goes back before it.
        let first_stamp = reader.first_stamp();
        let lag = reader.lag();

        move |point| {
            // The id is the point itself only if no replica is down (`lag` is 0), and ids can be that exact. Otherwise
            // it is a whole stamp, `lag` µs behind the point.
            let id_point = if has_exact_positions && lag == 0 {
                point
            } else {
                ChangePosition::after(point.stamp.saturating_sub(lag).max(first_stamp))
            };
            let id = id_point.id(began_us);

            // If the id falls short of the point, a cursor records the rest.
            let is_beyond_id = has_exact_positions && ChangePosition::of_id(id, began_us) < Some(point);
            let cursor = if is_beyond_id { Some(Cursor { point, members }) } else { None };
            WatchPosition { id, cursor }
        }
    }
}
