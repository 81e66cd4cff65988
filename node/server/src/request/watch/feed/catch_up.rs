//! What a client has missed in a bucket that keeps its changes.

use std::sync::Arc;

use rondo_ring::ClusterVersion;
use tokio::sync::mpsc::{self, error::SendError};
use tokio::time::sleep;

use super::super::backlog::{Backlog, Reporting};
use super::super::place::{Cursor, Point, WatchPosition};
use super::super::{FAILED_PAUSE, Missed, Scope, WatchEvent, Watches};
use super::reading::{Reading, Round};

/// How often in a row too few replicas may answer before a client is sent away. A node's view of a move can lag.
const FAILURES_MAX: usize = 10;

impl Watches {
    /// Reads what a client has missed of the keys with this prefix.
    pub(in super::super) async fn read_feed(
        self: Arc<Self>,
        scope: Scope,
        prefix: String,
        after: WatchPosition,
        parts: mpsc::Sender<Missed>,
    ) -> Result<(), SendError<Missed>> {
        let Some(began_us) = self.period_of(&scope) else { return Ok(()) };
        let mut reading = Reading::new(self.clone(), scope.clone(), began_us).of_prefix(prefix);
        let (mut backlog, mut failures) = (None, 0);
        while failures < FAILURES_MAX && !parts.is_closed() {
            let round = if backlog.is_some() { reading.next().await } else { reading.begin_after(after).await };
            failures = if round.is_some() { 0 } else { failures + 1 };
            let begin = || Backlog::new(Reporting::LatestState, reading.start());
            match round {
                None => sleep(FAILED_PAUSE).await,
                Some(Round::Gap) => {
                    backlog = Some(begin());
                    parts.send(Missed::Gap(reading.progress().id)).await?;
                }
                Some(Round::Changes { changes, has_more }) => {
                    let mut rest = backlog.take().unwrap_or_else(begin);
                    rest.add(&changes, &self.evaluate(&scope));
                    drop(changes);
                    let (read_upto, place_of) = (reading.read_upto(), self.places(&reading));
                    // At the end all events are due. If reads do not show a write yet, further replicas will get entries for it.
                    let due = rest.events(if has_more { read_upto } else { u64::MAX }, read_upto);
                    let events = Vec::from_iter(due.into_iter().map(|(event, point)| {
                        let place = place_of(point);
                        (Arc::new(WatchEvent { id: place.id, is_from_feed: true, ..event }), place)
                    }));
                    let place = place_of(rest.point(read_upto));
                    let is_silent = events.is_empty() && has_more;
                    parts.send(if is_silent { Missed::Passed(place) } else { Missed::Events(events) }).await?;
                    if !has_more {
                        return parts.send(Missed::End(place, Box::new(rest.into_sent()))).await;
                    }
                    backlog = Some(rest);
                }
            }
        }
        Ok(())
    }

    /// Gives the place of a client that has the events before a point, after the last round of this reading.
    fn places(&self, reading: &Reading) -> impl Fn(Point) -> WatchPosition + use<> {
        let view = self.membership.now().view.clone();
        let has_exact_places = view.is_some_and(|view| view.cluster_version() >= ClusterVersion::EXACT_PLACES);
        let (began_us, members) = (reading.progress().began_us, reading.answered());
        let (first_stamp, lag) = (reading.first_stamp(), reading.lag());
        move |point| {
            // While a replica is away, each id stays as far behind its point as the reading does.
            let whole = Point::after(point.stamp.saturating_sub(lag).max(first_stamp));
            let id = if has_exact_places && lag == 0 { point } else { whole }.id(began_us);
            let is_beyond_id = has_exact_places && Point::of_id(id, began_us) < Some(point);
            WatchPosition { id, cursor: is_beyond_id.then_some(Cursor { point, members }) }
        }
    }
}
