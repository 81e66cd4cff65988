//! Sends a watcher's client the events that it has missed, from the members' logs or from the bucket's change feed.
//!
//! Catching up holds pages of changes in memory, so the node lets only a few watchers do it at a time. They take
//! [*turns*](crate::admission::catch_ups), and a turn ends after a while if others are waiting. The watcher then queues
//! for another turn, and continues from its *position*, the point up to which the client has everything.
//!
//! Meanwhile the live subscription collects events too, some of which the catch-up also finds. The watcher therefore
//! remembers for a while [what it has sent](RecentlySent).
//!
//! A position includes the *id* that every event carries, from which the client can resume. A *comment* is a message
//! that has the current id but no event. `pieces` is the channel to the client, and holds one chunk of the response.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use rondo_server::{MissedChanges, SentEvents, Subscription, WatchEvent, WatchPosition};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, sleep, timeout};

use super::{COMMENT_INTERVAL, Stopped, Watcher, text};
use crate::admission::catch_ups::CatchUpTurn;

/// How long after a missed event was sent the same event can still arrive live.
const SENT_KEPT: Duration = Duration::from_secs(60);
/// How often a watcher whose client is not reading checks whether its turn is over.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The turn in which a watcher is catching up.
pub(super) struct ActiveTurn {
    turn: CatchUpTurn,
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

    /// The event to send for a live event. `None` if it would tell the client nothing new.
    pub(super) fn unless_sent(&self, event: Arc<WatchEvent>) -> Option<Arc<WatchEvent>> {
        self.sent.keys.after_these(event)
    }
}

impl Watcher {
    /// Sends everything between the client's position and the live subscription, in as many turns as that takes.
    pub(super) async fn send_missed(&mut self, live: &Subscription) -> Result<(), Stopped> {
        // The id of the next live event. It is `None` unless the subscription follows the change feed.
        let feed_id = live.feed_id();
        self.recently_sent = None;

        loop {
            let turn = self.next_turn().await?;
            self.active_turn = Some(ActiveTurn { turn, began_at: self.position });
            let result = self.send_in_turn(live).await;
            self.active_turn = None;

            match result {
                Ok(()) => break,
                // This send blocks until the client reads, so a stalled client does not queue for another turn.
                Err(Stopped::TurnIsOver) => self.send_comment("").await?,
                Err(Stopped::Ended) => return Err(Stopped::Ended),
            }
        }

        // If the client's id has not reached the subscription's, a replica was down, and the client may lack changes
        // that only this replica has. Live events must then not advance the id, or a client that resumes from it would
        // skip those changes.
        self.id_held_until = feed_id.filter(|feed_id| *feed_id > self.position.id);

        // A client that saves its position in the change feed need not wait for the next regular comment.
        if feed_id.is_some() {
            self.send_comment("").await?;
        }
        Ok(())
    }

    /// Waits for a turn. Meanwhile, comments tell the client that the node is alive.
    async fn next_turn(&self) -> Result<CatchUpTurn, Stopped> {
        let state = &self.reader.state;
        let mut turn = pin!(state.shared.catch_ups.clone().turn());
        let mut drained = pin!(state.service().drained());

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
                MissedChanges::Gap(oldest) => {
                    self.position = WatchPosition::of_id(oldest);

                    // `sent_ahead` suppresses events whose writes the client has already got. After a gap, writes may
                    // be lost and a key may return to an older state, and the client needs that event.
                    self.reader.sent_ahead.clear();
                    self.send(text::gap(oldest)).await?;
                }
                // With a prefix, days of the change feed may have no event to send. A comment reports the progress.
                MissedChanges::Passed(position) => {
                    self.wait_for_client_in_turn().await?;
                    self.position = position;
                    self.send_comment("").await?;
                }
                MissedChanges::End(position, mut sent) => {
                    // This may forget a part of `sent` to fit the limit. The client can then get those events twice.
                    let room = state.shared.catch_ups.make_room(&mut sent);
                    self.position = position;
                    self.recently_sent = Some(RecentlySent { sent, at: Instant::now(), _room: room });
                    return Ok(());
                }
            }
        }
    }

    /// During a turn, waits until the client can take another piece of the response, or fails with
    /// [`Stopped::TurnIsOver`]. Outside a turn, returns at once.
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
