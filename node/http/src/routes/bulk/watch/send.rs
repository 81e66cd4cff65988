//! Sends events and comments to the client of a watch. Both live and missed events pass through here.
//!
//! A `Watcher` serves one client, and `pieces` is the channel to the body of its response. Each event takes three
//! steps:
//!
//! 1. It is dropped if the client has not asked for its key or its kind. A *gap*, which has an empty key and says that
//!    writes may be missing, is never dropped.
//! 2. `reader` reads its key, if the client wants values, or if the event is an expiry or an entry of a change feed.
//!    Those come from one replica, which may have missed a later write.
//! 3. It is sent, unless it would tell the client nothing new.
//!
//! A client resumes from its *position*. Usually that is just the *id* of its last event, a time up to which it has all
//! changes. Say replica C has been down since 100, and the client has got the others' changes up to 200. The id stays
//! at 100, because C may have changes after that. The position then also has a cursor, which records the progress to
//! 200.
//!
//! Reading a key can find later writes than its event:
//!
//! 1. A key is written twice, with v1 and v2.
//! 2. The read for the first event already finds v2, and the client gets that. `reader.sent_ahead` notes it.
//! 3. The second event arrives, and is skipped (`was_sent`).

use std::sync::Arc;

use bytes::Bytes;
use rondo_server::{WatchEvent, WatchPosition};

use super::reads::{KeyReader, ReadResults};
use super::text::{self, ExtraFields};
use super::{Stopped, Watcher};

impl Watcher {
    /// Sends events in order. Each comes with the position that the client has after it.
    pub(super) async fn send_events(
        &mut self,
        mut events: Vec<(Arc<WatchEvent>, WatchPosition)>,
    ) -> Result<(), Stopped> {
        // A bucket with a change feed always reports expiries.
        let has_change_feed = self.has_change_feed();
        let with_expiries = self.with_expiries || has_change_feed;
        events.retain(|(event, _)| {
            let is_gap = event.key.is_empty();
            let is_wanted_kind = with_expiries || event.expired_us.is_none();
            is_gap || (is_wanted_kind && event.key.starts_with(&self.prefix))
        });

        let (events, positions): (Vec<_>, Vec<_>) = events.into_iter().unzip();
        let mut remaining = &events[..];
        let mut positions = positions.into_iter();

        while !remaining.is_empty() {
            // `read_first_keys` takes as many events as it can handle at once, `count`, and reads those of their keys
            // that need it. That can wait a long time for the rate limits of the bucket or token, so notice a
            // disconnect meanwhile.
            let (count, reads) = tokio::select! {
                biased;
                read = self.reader.read_first_keys(remaining) => read,
                () = self.pieces.closed() => return Err(Stopped::Ended),
            };
            let (ready, later) = remaining.split_at(count);

            for (event, position) in ready.iter().zip(&mut positions) {
                // If the watch follows a change feed, a failed read ends the response. The client resumes from an
                // earlier id, and gets the key once it can be read.
                //
                // Any other watch sends the event with the error. That includes the rare *provisional* watch, which
                // does without its bucket's feed because most replicas of its keys are down.
                let follows_feed = has_change_feed && !self.reader.is_provisional;
                if follows_feed && reads.get(&event.key).is_some_and(Result::is_err) {
                    return Err(Stopped::Ended);
                }
                self.send_event(event, position, &reads).await?;
            }

            // `sent_ahead` has the keys for which a read has given the client a later write than its event. This
            // forgets those whose later events were among `ready`, so that nothing is left to skip.
            self.reader.note_passed(ready);
            remaining = later;
        }
        Ok(())
    }

    /// Moves the client to `position`, and sends the event unless it would tell the client nothing new.
    async fn send_event(
        &mut self,
        event: &Arc<WatchEvent>,
        position: WatchPosition,
        reads: &ReadResults,
    ) -> Result<(), Stopped> {
        // This returns at once for live events. But only a few watchers may catch up on missed events at a time, so
        // those take *turns*. During a turn, this waits until the client can take more, and fails if the turn ends
        // first. The position moves only afterwards, so that the next turn begins with this event.
        self.wait_for_client_in_turn().await?;
        self.position = position;

        // After a gap, writes may be lost and a key may return to an older state. The event for that must not be
        // skipped as one that the client has already got.
        let is_gap = event.key.is_empty();
        if is_gap {
            self.reader.sent_ahead.clear();
        }

        // `None` means that the event is skipped. `reader.text` builds the text from the key as it was read, and notes
        // that state as sent. It returns `None` too if the client would learn nothing new.
        let text = if self.reader.needs_read(event) {
            self.reader.text(event, reads).await
        } else if self.reader.was_sent(event) {
            None
        } else {
            Some(self.shared_text(event))
        };

        if let Some(text) = text {
            self.send(text).await?;
        }
        Ok(())
    }

    /// The text of an event that needs no read. It is the same for all watchers, so only the first one renders it.
    fn shared_text(&self, event: &WatchEvent) -> Bytes {
        let is_gap = event.key.is_empty();
        if is_gap {
            return text::gap(event.id);
        }

        let KeyReader { state, bucket, .. } = &self.reader;
        event.text.get_or_init(|| text::change(state, bucket, event, &event.object, &ExtraFields::Nothing)).clone()
    }

    /// Sends a comment with the current id, from which the client can resume although nothing was written.
    pub(super) async fn send_comment(&self, comment: &str) -> Result<(), Stopped> {
        self.send(format!("id: {}\n: {comment}\n\n", self.position.id).into()).await
    }

    /// Sends the text of an event or a comment. It must have the id of the current position, and end in a blank line.
    pub(super) async fn send(&self, mut piece: Bytes) -> Result<(), Stopped> {
        // Rare: the position has a cursor, because a replica is down. The id alone would lose that progress, so add the
        // whole position as a `resume` field, before the blank line.
        if self.position.is_beyond_id() {
            let without_blank_line = &piece[..piece.len() - 1];
            let resume = format!("resume: {}\n\n", self.position);
            piece = [without_blank_line, resume.as_bytes()].concat().into();
        }

        // Nothing is sent once the access token is revoked or has expired.
        self.reader.client.confirm(&self.reader.state).map_err(|_| Stopped::Ended)?;

        // End the watch if the bucket is closed for a conversion to another mode, or has been converted since the watch
        // began. A conversion rewrites every key, and those writes should not become events. The client resumes
        // afterwards, and gets a gap.
        let bucket = self.reader.state.service().bucket(&self.reader.bucket);
        if bucket.state.is_closed() || bucket.state.converted_us != self.converted_us {
            return Err(Stopped::Ended);
        }

        self.pieces.send(piece).await.map_err(|_| Stopped::Ended)
    }
}
