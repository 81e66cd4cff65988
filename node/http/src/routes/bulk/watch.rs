//! `GET /v1/watch/{bucket}`: every write of a bucket, as server-sent events.

mod catch_up;
mod reads;
mod text;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, Response};
use rondo_lines::Spelling;
use rondo_ring::{KeyGroup, Token};
use rondo_server::panics::contained;
use rondo_server::{Subscription, WatchEvent, WatchPosition, WatchRefused};
use tokio::sync::broadcast::error::{RecvError, TryRecvError};
use tokio::time::{Instant, interval_at};

use crate::admission::Reason;
use crate::auth::access::Client;
use crate::problem::{Kind, Problem};
use crate::request::conditions::prefers;
use crate::request::params::RondoHeaders;
use crate::request::path;
use crate::request::query::{Query, SupportedParams};
use crate::router::Body;
use crate::routes::Call;
use crate::routes::bulk::listing::check_upgraded;
use crate::routes::bulk::stream::{self, BodySender};
use crate::state::HttpState;
use catch_up::{Remembered, Running};
use reads::Reader;
use text::Extra;

const PARAMS: SupportedParams = SupportedParams { values: &["prefix", "after"], flags: &["values", "expiry", "once"] };
const LAST_EVENT_ID: &str = "Last-Event-ID";
/// Longest pause in a response.
const COMMENT_INTERVAL: Duration = Duration::from_secs(15);
/// Maximum number of live events that are taken at once, so that their keys are read together.
const EVENTS_AT_ONCE: usize = 256;

/// A client that watches a bucket.
struct Watcher {
    reader: Reader,
    prefix: String,
    /// The token of the group that has all keys with the prefix, if there is one.
    group: Option<Token>,
    with_expiries: bool,
    pieces: BodySender,
    /// Everything up to this place was sent.
    place: WatchPosition,
    /// Set while it catches up.
    running: Option<Running>,
    remembered: Option<Remembered>,
    /// Set while the id must stand still, because a replica was away when the client caught up with kept changes. Once the
    /// ids of the subscription have passed this one, it catches up again.
    held_until: Option<u64>,
    /// When the bucket's last conversion ended, as of the beginning of this watch.
    converted_us: Option<u64>,
}

/// Why a watcher stops sending.
enum Stopped {
    /// The client is gone, its access token is not valid any more, or the kept changes cannot be read at present.
    Ended,
    /// Its turn to catch up is over.
    TurnIsOver,
}

/// `GET /v1/watch/{bucket}`
pub(crate) async fn watch(Call { state, parts, rest, id, .. }: Call<'_>) -> Result<Response<Body>, Problem> {
    let query = Query::parse(parts.uri.query(), &PARAMS)?;
    let bucket = path::bucket(rest)?;
    let first = query.get("after").map(|text| event_id("after", text)).transpose()?;
    // A browser repeats the address when it comes back.
    let after = last_event_id(&parts.headers)?.or(first);
    check_upgraded(&*state.view()?, &query, "expiry")?;
    state.admit_to(&bucket, &Client::of(&parts.extensions))?;
    let properties = state.service().bucket(&bucket);
    let options = RondoHeaders::read(&HeaderMap::new())?.request_options(&query, &properties, state.limits())?;
    let prefix = query.get("prefix").unwrap_or_default().to_owned();
    let group = KeyGroup::of_prefix(&bucket, &prefix).map(KeyGroup::token);
    let events = subscribe(state, &bucket, group).await?;
    let (pieces, response) = stream::events();
    let spelling = spelling(&parts.headers);
    let (client, request_id) = (Client::of(&parts.extensions), id.to_owned());
    let watcher = Watcher {
        reader: Reader {
            state: state.clone(),
            client,
            bucket,
            options,
            request_id,
            values: query.has("values").then_some(spelling),
            ahead: HashMap::new(),
            is_of_group: group.is_some(),
            is_provisional: events.is_provisional(),
        },
        prefix,
        group,
        with_expiries: query.has("expiry"),
        pieces,
        place: after.unwrap_or(WatchPosition::of_id(events.id)),
        running: None,
        remembered: None,
        held_until: None,
        converted_us: properties.state.converted_us,
    };
    // It ends with the client.
    let is_once = query.has("once");
    rondo_host::spawn(contained("a watch", async move {
        let mut watcher = watcher;
        if watcher.begin(&events, after).await.is_ok() {
            drop(if is_once { watcher.send(text::end(watcher.place.id)).await } else { watcher.follow(events).await });
        }
    }));
    Ok(response)
}

/// Released libraries state no preference, and promise their callers the stored bytes.
fn spelling(headers: &HeaderMap) -> Spelling {
    match (prefers(headers, "exact"), prefers(headers, "readable")) {
        (true, _) => Spelling::Exact,
        (false, true) => Spelling::Readable,
        (false, false) => Spelling::Both,
    }
}

/// Lets the members note the writes of a bucket, or at least those of the group with this token.
pub(crate) async fn subscribe(state: &HttpState, bucket: &str, group: Option<Token>) -> Result<Subscription, Problem> {
    let watches = state.service().watches();
    let subscribed = match group {
        Some(group) => watches.subscribe_to_group(bucket, group).await,
        None => watches.subscribe(bucket).await,
    };
    subscribed.map_err(|refused| match refused {
        WatchRefused::Full => {
            Problem::new(Kind::Refused(Reason::Watches), "too many buckets are being watched on this node")
        }
        WatchRefused::Unreachable => Problem::new(
            Kind::NotReady,
            "a majority of members are not reporting writes to this node; try another node",
        ),
    })
}

/// The id of the last event that the client got. An empty header counts as absent.
fn last_event_id(headers: &HeaderMap) -> Result<Option<WatchPosition>, Problem> {
    let value = headers.get(LAST_EVENT_ID).filter(|value| !value.is_empty());
    value.map(|value| event_id(LAST_EVENT_ID, value.to_str().unwrap_or_default())).transpose()
}

fn event_id(name: &str, text: &str) -> Result<WatchPosition, Problem> {
    text.parse()
        .map_err(|()| Problem::parameter(name, text, "the id of an earlier event, or the watch_id of a listing"))
}

impl Watcher {
    async fn begin(&mut self, events: &Subscription, after: Option<WatchPosition>) -> Result<(), Stopped> {
        // The first bytes tell the client that every later write will follow.
        self.send_comment("watching").await?;
        let Some(after) = after else { return Ok(()) };

        // A conversion has given every key another ETag. Kept changes have begun a new period for that, which is a gap too.
        let keeps_changes = self.reader.state.service().bucket(&self.reader.bucket).keep_changes.is_some();
        if !keeps_changes && self.converted_us.is_some_and(|converted_us| after.id < converted_us) {
            self.place = WatchPosition::of_id(events.id);
            return self.send(text::gap(events.id)).await;
        }
        self.send_missed(events).await
    }

    async fn follow(mut self, mut events: Subscription) -> Result<(), Stopped> {
        let state = self.reader.state.clone();
        let mut drained = std::pin::pin!(state.service().drained());
        let mut comments = interval_at(Instant::now() + COMMENT_INTERVAL, COMMENT_INTERVAL);
        loop {
            tokio::select! {
                event = events.next() => match event {
                    Ok(event) => self.send_live(event, &mut events).await?,
                    // The client reads too slowly. It goes on with the logs.
                    Err(RecvError::Lagged(_)) => self.send_missed(&events).await?,
                    Err(RecvError::Closed) => return Ok(()),
                },
                _ = comments.tick() => {
                    self.change_subscription(&mut events).await?;
                    if events.is_cut_off() {
                        return Ok(());
                    }
                    self.remembered.take_if(|it| it.is_outdated());
                    self.release(&events).await?;
                    self.advance(events.received_upto());
                    self.send_comment("").await?;
                }
                () = self.pieces.closed() => return Err(Stopped::Ended),
                () = &mut drained => {
                    // The client goes on from here at another node.
                    self.advance(events.received_upto());
                    return self.send_comment("").await;
                }
            }
        }
    }

    /// Lets the watch of a group go on with a better subscription, if members have gone or come back.
    async fn change_subscription(&mut self, events: &mut Subscription) -> Result<(), Stopped> {
        let (Some(group), state) = (self.group, self.reader.state.clone()) else { return Ok(()) };
        let Some(better) = state.service().watches().better_for_group(events, group).await else { return Ok(()) };
        self.advance(events.received_upto());
        self.reader.is_provisional = better.is_provisional();
        *events = better;
        self.send_missed(events).await
    }

    fn advance(&mut self, id: Option<u64>) {
        self.place = id.filter(|_| self.held_until.is_none()).map_or(self.place, |id| self.place.with_id(id));
    }

    /// Catches up again if the id stands still, and the replicas are back.
    async fn release(&mut self, events: &Subscription) -> Result<(), Stopped> {
        let is_due = |until| events.feed_id().is_none_or(|id| id > until);
        if self.held_until.is_some_and(is_due) { self.send_missed(events).await } else { Ok(()) }
    }

    /// Sends an event, and those that wait behind it.
    async fn send_live(&mut self, first: Arc<WatchEvent>, later: &mut Subscription) -> Result<(), Stopped> {
        let (mut events, mut has_missed) = (vec![first], false);
        while events.len() < EVENTS_AT_ONCE && !has_missed {
            match later.try_next() {
                Ok(event) => events.push(event),
                Err(TryRecvError::Lagged(_)) => has_missed = true,
                Err(TryRecvError::Empty | TryRecvError::Closed) => break,
            }
        }
        let last_id = events.last().map(|last| last.id);
        if self.held_until.is_some() {
            events = events.iter().map(|event| Arc::new(event.with_id(self.place.id))).collect();
        }
        self.remembered.take_if(|it| it.is_outdated());
        if let Some(remembered) = &self.remembered {
            events = events.into_iter().filter_map(|event| remembered.news(event)).collect();
        }
        let events = events.into_iter().map(|event| (event.clone(), self.place.with_id(event.id))).collect();
        self.send_events(events).await?;
        self.advance(last_id);
        if has_missed { self.send_missed(later).await } else { self.release(later).await }
    }

    /// Sends events, each with the place after it.
    async fn send_events(&mut self, mut events: Vec<(Arc<WatchEvent>, WatchPosition)>) -> Result<(), Stopped> {
        let Reader { state, bucket, .. } = &self.reader;
        let keeps_changes = state.service().bucket(bucket).keep_changes.is_some();
        let with_expiries = self.with_expiries || keeps_changes;
        let is_wanted = |event: &WatchEvent| with_expiries || event.expired_us.is_none();
        events.retain(|(event, _)| event.key.is_empty() || event.key.starts_with(&self.prefix) && is_wanted(event));
        let (events, places): (Vec<_>, Vec<_>) = events.into_iter().unzip();
        let (mut left, mut places) = (&events[..], places.into_iter());
        while !left.is_empty() {
            // A read can wait long for the limits of its bucket or token.
            let (count, objects) = tokio::select! {
                biased;
                read = self.reader.read(left) => read,
                () = self.pieces.closed() => return Err(Stopped::Ended),
            };
            for (event, place) in left[..count].iter().zip(&mut places) {
                // The client goes on from an earlier id, and gets the key once it can be read.
                if keeps_changes && !self.reader.is_provisional && objects.get(&event.key).is_some_and(Result::is_err) {
                    return Err(Stopped::Ended);
                }
                self.until_room().await?;
                self.place = place;
                if event.key.is_empty() {
                    self.reader.ahead.clear();
                }
                let text = match self.reader.needs(event) {
                    true => self.reader.text(event, &objects).await,
                    false => (!self.reader.was_sent(event)).then(|| self.text(event)),
                };
                if let Some(text) = text {
                    self.send(text).await?;
                }
            }
            self.reader.note_passed(&left[..count]);
            left = &left[count..];
        }
        Ok(())
    }

    /// The text of an event without values. All watchers send the same one.
    fn text(&self, event: &WatchEvent) -> Bytes {
        if event.key.is_empty() {
            return text::gap(event.id);
        }
        let Reader { state, bucket, .. } = &self.reader;
        event.text.get_or_init(|| text::change(state, bucket, event, &event.object, &Extra::Nothing)).clone()
    }

    /// Sends a comment with an id, from which the client can go on although nothing was written.
    async fn send_comment(&self, comment: &str) -> Result<(), Stopped> {
        self.send(format!("id: {}\n: {comment}\n\n", self.place.id).into()).await
    }

    /// Sends the text of an event or a comment that has the id of the present place.
    async fn send(&self, mut piece: Bytes) -> Result<(), Stopped> {
        if self.place.is_beyond_id() {
            // The field goes before the blank line.
            piece = [&piece[..piece.len() - 1], format!("resume: {}\n\n", self.place).as_bytes()].concat().into();
        }
        self.reader.client.confirm(&self.reader.state).map_err(|_| Stopped::Ended)?;

        // The writes of a conversion are no news. The client comes back when the bucket is open, and gets a gap.
        let bucket = self.reader.state.service().bucket(&self.reader.bucket);
        if bucket.state.is_closed() || bucket.state.converted_us != self.converted_us {
            return Err(Stopped::Ended);
        }

        self.pieces.send(piece).await.map_err(|_| Stopped::Ended)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use http::HeaderValue;

    #[test]
    fn an_id_is_a_number() {
        let read = |value: &'static str| {
            let headers = HeaderMap::from_iter([("last-event-id".parse().unwrap(), HeaderValue::from_static(value))]);
            last_event_id(&headers).map_err(|problem| problem.kind())
        };
        assert_eq!((read("17"), read("")), (Ok(Some(WatchPosition::of_id(17))), Ok(None)));
        for bad in ["x", "-1", "+1", "1.5", "99999999999999999999"] {
            assert_eq!(read(bad), Err(Kind::BadParameter), "{bad}");
        }
    }
}
