//! Gives a client that resumes a watch the events that it has missed, in a bucket with a change feed.
//!
//! A [`FeedReader`] reads the members' disks from the client's position on, one round of pages at a time. A [`Backlog`]
//! turns their changes into events. Each event comes with a *point* ([`ChangePosition`]): the exact place in the order
//! of changes at which the client would resume.
//!
//! Changes are ordered by their *stamps*, which are close to the wall clock of the disk that recorded them. A client's
//! position has two parts. Its *id* is a point that is safe whichever members respond later. While a replica is away,
//! the id stays behind the events that were sent, because that replica may have earlier changes. A *cursor* then
//! records the exact point, which is valid only while the same members respond.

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
        // The start of the feed's present run, within which ids are valid. `None` if the bucket has no feed any more.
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
            // present.
            //
            // `LatestState` gives all pending writes of a key one event, because the key is read when its event is
            // sent.
            let FeedRound::Changes { changes, has_more } = round else {
                backlog = Some(Backlog::new(Reporting::LatestState, reader.start()));
                parts.send(MissedChanges::Gap(reader.progress().id)).await?;
                continue;
            };

            let mut pending = backlog.take().unwrap_or_else(|| Backlog::new(Reporting::LatestState, reader.start()));
            pending.add(&changes, &self.visibility_check(&scope));
            drop(changes);

            // The backlog holds an event back until reads show its write, or until `now_us` is well past its stamp. At
            // the end of the feed, `u64::MAX` releases all events. If reads do not show a write yet, further replicas
            // will record it later, which causes another event.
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
            // `lag` is 0 unless a replica is away. Each id then stays that many µs behind its point.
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
