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
//! The response is a stream of server-sent events. Between events, the watcher sends *comments* (`send_comment`):
//! messages that carry only the current position. They show that the node is alive, and let the client save its
//! progress.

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

/// The turn in which a watcher is catching up. Dropping it lets the next watcher in the queue begin.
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
                // Sending a comment blocks while the client is not reading. A stalled client therefore waits here,
                // outside the queue, and does not take another turn that it could not use.
                Err(Stopped::TurnIsOver) => self.send_comment("").await?,
                Err(Stopped::Ended) => return Err(Stopped::Ended),
            }
        }

        // Usually the catch-up has reached `feed_id`, and this sets `None`. It stops short only if a replica is down:
        //
        // 1. The subscription is at 200, but the catch-up gets only to 100, because the replica that is down may have
        //    later changes that the others lack. `id_held_until` becomes 200.
        // 2. Live events are sent, but all with the id 100, so that a client that resumes does not skip those changes.
        // 3. The replica returns, and the subscription passes 200. The watcher then calls this function again.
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

            // `pieces`, the channel to the client, holds one chunk. Send only if it has room, because a turn could be
            // granted and go unused while the send blocks.
            if self.pieces.capacity() > 0 {
                self.send_comment("").await?;
            }
        }
    }

    /// Sends missed events until there are no more, or the turn is over.
    async fn send_in_turn(&mut self, live: &Subscription) -> Result<(), Stopped> {
        let state = self.reader.state.clone();
        // A channel with the changes after `self.position`, to the keys with the watched prefix.
        let mut missed = state.service().watches().missed(live, &self.prefix, self.position);

        loop {
            match missed.recv().await.ok_or(Stopped::Ended)? {
                // The usual case. `send_events` advances `self.position`, and can fail with `TurnIsOver`.
                MissedChanges::Events(events) => self.send_events(events).await?,
                // Rare: writes up to the id `oldest` may be missing. The client gets a *gap* event that says so, and
                // continues from there.
                MissedChanges::Gap(oldest) => {
                    self.position = WatchPosition::of_id(oldest);

                    // When the watcher reads a key for event 50, it may find the write of event 60 too. `sent_ahead`
                    // remembers that for each key, so that event 60 is dropped. But after a gap, a key may have lost
                    // writes and returned to an older state, and the event that shows this must not be dropped.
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
            // `is_over`: the turn has had its minimum time, and another watcher is waiting. Even then it ends only once
            // it has moved the position, or the next turn would begin with the same events.
            if turn.is_over() && self.position != *began_at {
                return Err(Stopped::TurnIsOver);
            }

            // `reserve` waits for room in the channel to the client. The room is not used here, but by the caller's
            // next send.
            match timeout(CHECK_INTERVAL, self.pieces.reserve()).await {
                Ok(Ok(_free_slot)) => return Ok(()),
                Ok(Err(_client_is_gone)) => return Err(Stopped::Ended),
                Err(_elapsed) => {}
            }
        }
    }
}
