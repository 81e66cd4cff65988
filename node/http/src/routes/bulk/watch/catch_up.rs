//! Sends a watch's client the events that it has missed, before it gets live events.
//!
//! A `Watcher` serves one client. Suppose that the client resumes from event id 40, and the watcher's *live*
//! subscription to new writes begins at 100:
//!
//! 1. The watcher queues for a [*turn*](crate::admission::catch_ups). Catching up holds pages of changes in memory, so
//!    the node lets only a few watchers do it at a time.
//! 2. It sends the events from 41 on. They come from the bucket's change feed or, without a feed, from the members'
//!    logs of recent writes. Each event advances `self.position`, the point up to which the client has everything. The
//!    position's `id` is what the client resumes from.
//! 3. At 70 the turn is over, because other watchers are waiting. The watcher queues again, and continues from 70.
//! 4. The catch-up ends at 103, because writes went on meanwhile. The subscription has collected 101 to 103 too, so the
//!    watcher remembers [what it has sent](RecentlySent) for a while, and drops those repeats.
//!
//! The response is a stream of server-sent events. `send_comment("")` sends a message with the current id and no event.
//! `self.pieces` is the channel to the client. It holds one chunk, so a send waits while the client is not reading.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use rondo_server::{MissedChanges, SentEvents, Subscription, WatchEvent, WatchPosition};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, sleep, timeout};

use super::{COMMENT_INTERVAL, Stopped, Watcher, text};
use crate::admission::catch_ups::CatchUpTurn;

/// How long `RecentlySent` is kept: the time in which an event of the catch-up can still arrive again as a live event.
const SENT_KEPT: Duration = Duration::from_secs(60);
/// How often a watcher whose client is not reading checks whether its turn is over.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The turn in which a watcher is catching up.
pub(super) struct ActiveTurn {
    turn: CatchUpTurn,
    /// The watcher's position when the turn began.
    began_at: WatchPosition,
}

/// What the last catch-up has sent, and when it ended.
pub(super) struct RecentlySent {
    sent: Box<SentEvents>,
    at: Instant,
    /// Counts `sent` towards the node's limit on such memory.
    _room: OwnedSemaphorePermit,
}

impl RecentlySent {
    pub(super) fn is_outdated(&self) -> bool {
        self.at.elapsed() > SENT_KEPT
    }

    /// Filters a live event. Returns `None` if the catch-up has already sent its writes. Otherwise merges it with the
    /// state that the catch-up has sent for its key, so that the client never goes back to an older state.
    pub(super) fn unless_sent(&self, event: Arc<WatchEvent>) -> Option<Arc<WatchEvent>> {
        self.sent.keys.adapt_live_event(event)
    }
}

impl Watcher {
    /// Sends everything between the client's position and the live subscription, in as many turns as that takes.
    pub(super) async fn send_missed(&mut self, live: &Subscription) -> Result<(), Stopped> {
        // The id that the subscription has reached in the change feed, and so the id that the catch-up should reach.
        // `None` if the subscription uses no feed.
        let feed_id = live.feed_id();
        self.recently_sent = None;

        loop {
            let turn = self.next_turn().await?;
            self.active_turn = Some(ActiveTurn { turn, began_at: self.position });
            let result = self.send_in_turn(live).await;
            self.active_turn = None;

            match result {
                Ok(()) => break,
                // The comment waits until the client reads. A stalled client therefore waits here, and does not take
                // another turn that it could not use.
                Err(Stopped::TurnIsOver) => self.send_comment("").await?,
                Err(Stopped::Ended) => return Err(Stopped::Ended),
            }
        }

        // If the catch-up has stopped short of `feed_id`, a replica was down, and the client may lack changes that only
        // this replica has. A client that resumed from a later id would skip them. So while `id_held_until` is set,
        // live events do not advance the client's id. Once the subscription has passed that id, the watcher catches up
        // again.
        self.id_held_until = feed_id.filter(|feed_id| *feed_id > self.position.id);

        // Send the id that the catch-up has reached, so that the client can save it at once.
        if feed_id.is_some() {
            self.send_comment("").await?;
        }
        Ok(())
    }

    /// Waits for a turn. Meanwhile, comments tell the client that the node is alive.
    async fn next_turn(&self) -> Result<CatchUpTurn, Stopped> {
        let state = &self.reader.state;
        let mut turn = pin!(state.shared.catch_ups.clone().turn());
        // Completes when this node shuts down.
        let mut drained = pin!(state.service().until_shutdown());

        loop {
            tokio::select! {
                biased;
                turn = &mut turn => return Ok(turn),
                () = self.pieces.closed() => return Err(Stopped::Ended),
                () = &mut drained => return Err(Stopped::Ended),
                () = sleep(COMMENT_INTERVAL) => {}
            }

            // Send only if the channel has room. While a send blocks, a turn could be granted and go unused.
            if self.pieces.capacity() > 0 {
                self.send_comment("").await?;
            }
        }
    }

    /// Sends missed events until there are no more, or the turn is over.
    async fn send_in_turn(&mut self, live: &Subscription) -> Result<(), Stopped> {
        let state = self.reader.state.clone();
        let mut missed = state.service().watches().missed(live, &self.prefix, self.position);

        loop {
            match missed.recv().await.ok_or(Stopped::Ended)? {
                MissedChanges::Events(events) => self.send_events(events).await?,
                // Writes up to the id `oldest` may be missing. The client is told so, and continues from there.
                MissedChanges::Gap(oldest) => {
                    self.position = WatchPosition::of_id(oldest);

                    // A key that is read for an event can show later writes too. `sent_ahead` lists those, so that
                    // their own events are dropped. But after a gap a key may have lost writes and returned to an older
                    // state, and the client needs that event.
                    self.reader.sent_ahead.clear();
                    self.send(text::gap(oldest)).await?;
                }
                // There is no event up to `position`. With a prefix, that can be true of days of the change feed, so a
                // comment reports the progress.
                MissedChanges::Passed(position) => {
                    self.wait_for_client_in_turn().await?;
                    self.position = position;
                    self.send_comment("").await?;
                }
                // The client has caught up. `sent` describes the last events that it got.
                MissedChanges::End(position, mut sent) => {
                    // `make_room` shrinks `sent` until it fits the node's memory limit. The client can get the
                    // forgotten events twice.
                    let room = state.shared.catch_ups.make_room(&mut sent);
                    self.position = position;
                    self.recently_sent = Some(RecentlySent { sent, at: Instant::now(), _room: room });
                    return Ok(());
                }
            }
        }
    }

    /// Waits until the client can take another chunk, but fails with [`Stopped::TurnIsOver`] if the turn ends first.
    /// This keeps a slow client from holding its turn in a blocked send. Outside a turn, returns at once.
    pub(super) async fn wait_for_client_in_turn(&self) -> Result<(), Stopped> {
        let Some(ActiveTurn { turn, began_at }) = &self.active_turn else { return Ok(()) };

        loop {
            // A turn ends only after it has moved the position, or the next one would begin with the same events.
            if turn.is_over() && self.position != *began_at {
                return Err(Stopped::TurnIsOver);
            }

            match timeout(CHECK_INTERVAL, self.pieces.reserve()).await {
                Ok(Ok(_free_slot)) => return Ok(()),
                Ok(Err(_client_is_gone)) => return Err(Stopped::Ended),
                Err(_elapsed) => {}
            }
        }
    }
}
