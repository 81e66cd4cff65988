//! Sends a watcher what it has missed, in as many turns as that takes.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use rondo_server::{Missed, Sent, Subscription, WatchEvent, WatchPosition};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, sleep, timeout};

use super::{COMMENT_INTERVAL, Stopped, Watcher, text};
use crate::admission::catch_ups::CatchUpTurn;

/// How long after an event that a client had missed the same one can still come live.
const SENT_KEPT: Duration = Duration::from_secs(60);
/// How often a watcher whose client does not read looks whether its turn is over.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// A turn, and the place at which it began.
pub(super) struct Running {
    turn: CatchUpTurn,
    first: WatchPosition,
}

/// What was sent of missed events, and when. Live events may be among them.
pub(super) struct Remembered {
    sent: Box<Sent>,
    at: Instant,
    _room: OwnedSemaphorePermit,
}

impl Remembered {
    pub(super) fn is_outdated(&self) -> bool {
        self.at.elapsed() > SENT_KEPT
    }

    /// `None` if a live event tells the client nothing.
    pub(super) fn news(&self, event: Arc<WatchEvent>) -> Option<Arc<WatchEvent>> {
        self.sent.keys.after_these(event)
    }
}

impl Watcher {
    pub(super) async fn send_missed(&mut self, live: &Subscription) -> Result<(), Stopped> {
        let live_id = live.feed_id();
        self.remembered = None;
        loop {
            self.running = Some(Running { turn: self.next_turn().await?, first: self.place });
            let sent = self.send_in_turn(live).await;
            self.running = None;
            match sent {
                // This waits for the client, so it asks for no turn while it does not read.
                Err(Stopped::TurnIsOver) => self.send_comment("").await?,
                sent => break sent?,
            }
        }
        self.held_until = live_id.filter(|live_id| *live_id > self.place.id);
        // A client that saves its place need not wait for the next comment.
        if live_id.is_some() { self.send_comment("").await } else { Ok(()) }
    }

    /// Waits for a turn. Comments tell the client meanwhile that the node is alive.
    async fn next_turn(&self) -> Result<CatchUpTurn, Stopped> {
        let state = &self.reader.state;
        let (mut turn, mut drained) = (pin!(state.shared.catch_ups.clone().turn()), pin!(state.service().drained()));
        loop {
            tokio::select! {
                biased;
                turn = &mut turn => return Ok(turn),
                () = self.pieces.closed() => return Err(Stopped::Ended),
                () = &mut drained => return Err(Stopped::Ended),
                () = sleep(COMMENT_INTERVAL) => {}
            }
            // A comment that has to wait for the client would leave the turn unused.
            if self.pieces.capacity() > 0 {
                self.send_comment("").await?;
            }
        }
    }

    async fn send_in_turn(&mut self, live: &Subscription) -> Result<(), Stopped> {
        let state = self.reader.state.clone();
        let mut missed = state.service().watches().missed(live, &self.prefix, self.place);
        loop {
            match missed.recv().await.ok_or(Stopped::Ended)? {
                Missed::Events(events) => self.send_events(events).await?,
                Missed::Gap(oldest) => {
                    self.place = WatchPosition::of_id(oldest);
                    // Writes may be lost, so a key can go back to what the client has got before.
                    self.reader.ahead.clear();
                    self.send(text::gap(oldest)).await?;
                }
                // With a prefix, days of kept changes may have nothing else to send.
                Missed::Passed(place) => {
                    self.until_room().await?;
                    self.place = place;
                    self.send_comment("").await?;
                }
                Missed::End(place, mut sent) => {
                    let room = state.shared.catch_ups.make_room(&mut sent);
                    (self.place, self.remembered) = (place, Some(Remembered { sent, at: Instant::now(), _room: room }));
                    return Ok(());
                }
            }
        }
    }

    /// While the watcher has a turn, waits until the client takes another piece. A turn ends only after it has moved the
    /// place, or the next one would begin with the same events.
    pub(super) async fn until_room(&self) -> Result<(), Stopped> {
        let Some(Running { turn, first }) = &self.running else { return Ok(()) };
        while !turn.is_over() || self.place == *first {
            if let Ok(room) = timeout(CHECK_INTERVAL, self.pieces.reserve()).await {
                return room.map(drop).map_err(|_| Stopped::Ended);
            }
        }
        Err(Stopped::TurnIsOver)
    }
}
