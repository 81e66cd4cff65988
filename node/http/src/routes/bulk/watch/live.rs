//! The main loop of a watcher that has caught up: it sends the events of its subscription as they arrive.
//!
//! The *subscription* receives the writes that the members report to this node. Each event has an *id*, from which a
//! client can resume, and the client's *position* says how far it has got. To *catch up* (`send_missed`) is to send
//! everything between that position and the subscription, from the members' logs or from the change feed.
//!
//! Every 15 s the loop also sends a comment with the latest id, so that a client of a quiet bucket resumes from a
//! recent point. At the same interval it checks whether the subscription still reaches enough members.
//!
//! In a bucket with a change feed, the client's id can be *held*:
//!
//! 1. The client catches up while replica C is down. The subscription is at 200, but the client's id gets only to 100,
//!    because C may have later changes that the others lack. `id_held_until` becomes 200.
//! 2. Live events are sent, but all with the id 100, so that a client that resumes does not skip C's changes.
//! 3. C returns, and the subscription's id passes 200. The watcher catches up again from 100, and the id moves on.

use std::pin::pin;
use std::sync::Arc;

use rondo_server::{Subscription, WatchEvent};
use tokio::sync::broadcast::error::{RecvError, TryRecvError};
use tokio::time::{Instant, interval_at};

use super::{COMMENT_INTERVAL, Stopped, Watcher};

/// The maximum number of live events that are taken at once, so that their keys are read together.
const EVENTS_AT_ONCE: usize = 256;

impl Watcher {
    /// Sends live events until the client disconnects, the node is drained, or the subscription fails.
    pub(super) async fn follow(mut self, mut subscription: Subscription) -> Result<(), Stopped> {
        let state = self.reader.state.clone();
        let mut drained = pin!(state.service().until_shutdown());
        let mut comments = interval_at(Instant::now() + COMMENT_INTERVAL, COMMENT_INTERVAL);

        loop {
            tokio::select! {
                event = subscription.next() => match event {
                    Ok(event) => self.send_live(event, &mut subscription).await?,
                    // The client reads too slowly, so the subscription has dropped events. The logs still have them.
                    Err(RecvError::Lagged(_)) => self.send_missed(&subscription).await?,
                    Err(RecvError::Closed) => return Ok(()),
                },
                _ = comments.tick() => {
                    self.improve_subscription(&mut subscription).await?;

                    // Too many members are out of reach. The client learns more if it resumes at another node.
                    if subscription.is_cut_off() {
                        return Ok(());
                    }

                    self.forget_outdated_sent();
                    self.release_held_id(&subscription).await?;
                    self.advance_id(subscription.received_upto());
                    self.send_comment("").await?;
                }
                () = self.pieces.closed() => return Err(Stopped::Ended),
                () = &mut drained => {
                    // Tell the client the latest id, from which it resumes at another node.
                    self.advance_id(subscription.received_upto());
                    return self.send_comment("").await;
                }
            }
        }
    }

    /// Switches the watch of a group to a better subscription, if there is one because members have gone or come back.
    /// Does nothing for the watch of a whole bucket.
    async fn improve_subscription(&mut self, subscription: &mut Subscription) -> Result<(), Stopped> {
        let Some(group) = self.group else { return Ok(()) };
        let state = self.reader.state.clone();
        let Some(better) = state.service().watches().better_for_group(subscription, group).await else { return Ok(()) };

        self.advance_id(subscription.received_upto());
        // A provisional subscription has to do without its bucket's change feed.
        self.reader.is_provisional = better.is_provisional();
        *subscription = better;

        // Catching up covers the writes between the two subscriptions.
        self.send_missed(subscription).await
    }

    /// Moves the client's position to this id, unless its id is held. `None` changes nothing: a subscription's
    /// `received_upto` returns that while events are still queued for the client.
    fn advance_id(&mut self, id: Option<u64>) {
        if let Some(id) = id
            && self.id_held_until.is_none()
        {
            self.position = self.position.with_id(id);
        }
    }

    /// If the client's id is held and the replicas are back, catches up again, so that the id can advance.
    async fn release_held_id(&mut self, subscription: &Subscription) -> Result<(), Stopped> {
        let Some(held_until) = self.id_held_until else { return Ok(()) };

        // `feed_id` is the subscription's id in the change feed, and `held_until` its value at the last catch-up. The
        // id does not advance while a replica is down, so a higher one shows that the replicas are back.
        let is_still_held = subscription.feed_id().is_some_and(|id| id <= held_until);
        if is_still_held {
            return Ok(());
        }
        self.send_missed(subscription).await
    }

    /// Forgets what the last catch-up has sent, once those events can no longer arrive live.
    fn forget_outdated_sent(&mut self) {
        self.recently_sent.take_if(|sent| sent.is_outdated());
    }

    /// Sends a live event, together with those that are already waiting behind it.
    async fn send_live(&mut self, first: Arc<WatchEvent>, subscription: &mut Subscription) -> Result<(), Stopped> {
        let mut events = vec![first];
        let mut has_lagged = false;
        while events.len() < EVENTS_AT_ONCE && !has_lagged {
            match subscription.try_next() {
                Ok(event) => events.push(event),
                Err(TryRecvError::Lagged(_)) => has_lagged = true,
                Err(TryRecvError::Empty | TryRecvError::Closed) => break,
            }
        }
        let last_id = events.last().map(|last| last.id);

        if self.id_held_until.is_some() {
            events = events.iter().map(|event| Arc::new(event.with_id(self.position.id))).collect();
        }

        self.forget_outdated_sent();
        // The subscription has kept receiving during the last catch-up, so the two overlap. Drop what was already sent.
        if let Some(sent) = &self.recently_sent {
            events = events.into_iter().filter_map(|event| sent.unless_sent(event)).collect();
        }

        let with_positions = events.into_iter().map(|event| (event.clone(), self.position.with_id(event.id))).collect();
        self.send_events(with_positions).await?;

        // The last event may have been filtered out. The client has no need of it, so its id counts all the same.
        self.advance_id(last_id);

        // If the subscription has dropped events because the client is too slow, catch up on them.
        if has_lagged { self.send_missed(subscription).await } else { self.release_held_id(subscription).await }
    }
}
