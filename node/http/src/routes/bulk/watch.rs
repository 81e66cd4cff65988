//! `GET /v1/watch/{bucket}`: every write of a bucket, as server-sent events.

mod reads;
mod text;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, Response};
use rondo_server::panics::contained;
use rondo_server::{KeyStates, Missed, Subscription, WatchEvent, WatchRefused};
use tokio::sync::broadcast::error::{RecvError, TryRecvError};
use tokio::time::{Instant, interval_at};

use crate::admission::Reason;
use crate::auth::access::Client;
use crate::problem::{Kind, Problem};
use crate::request::params::RondoHeaders;
use crate::request::path;
use crate::request::query::{Query, SupportedParams};
use crate::router::Body;
use crate::routes::Call;
use crate::routes::bulk::listing::check_upgraded;
use crate::routes::bulk::stream::{self, BodySender};
use crate::state::HttpState;
use reads::Reader;
use text::Extra;

const PARAMS: SupportedParams = SupportedParams { values: &["prefix", "after"], flags: &["values", "expiry", "once"] };
const LAST_EVENT_ID: &str = "Last-Event-ID";
/// Longest pause in a response.
const COMMENT_INTERVAL: Duration = Duration::from_secs(15);
/// How long after an event that a client had missed the same one can still come live.
const SENT_KEPT: Duration = Duration::from_secs(60);
/// Maximum number of live events that are taken at once, so that their keys are read together.
const EVENTS_AT_ONCE: usize = 256;

/// A client that watches a bucket.
struct Watcher {
    reader: Reader,
    prefix: String,
    with_expiries: bool,
    pieces: BodySender,
    /// Everything up to this id was sent.
    id: u64,
    /// What was sent of missed events, and when. Live events may be among them.
    sent: Option<(Instant, KeyStates)>,
    /// Set while `id` must stand still, because an owner was away when the client caught up with kept changes. Once the
    /// ids of the subscription have passed this one, it catches up again.
    held_until: Option<u64>,
}

/// The client is gone, its access token is not valid any more, or the kept changes cannot be read at present.
struct Ended;

/// `GET /v1/watch/{bucket}`
pub(crate) async fn watch(Call { state, parts, rest, id, .. }: Call<'_>) -> Result<Response<Body>, Problem> {
    let query = Query::parse(parts.uri.query(), &PARAMS)?;
    let bucket = path::bucket(rest)?;
    let first = query.get("after").map(|text| event_id("after", text)).transpose()?;
    // A browser repeats the address when it comes back.
    let after = last_event_id(&parts.headers)?.or(first);
    check_upgraded(&*state.view()?, &query, "expiry")?;
    state.admit_to(&bucket)?;
    let properties = state.service().bucket(&bucket);
    let mut options = RondoHeaders::read(&HeaderMap::new())?.request_options(&query, &properties, state.limits())?;
    options.r = options.r.at_least_quorum(properties.n, properties.w);
    let events = subscribe(state, &bucket).await?;
    let (pieces, response) = stream::events();
    let (client, request_id, with_values) = (Client::of(&parts.extensions), id.to_owned(), query.has("values"));
    let watcher = Watcher {
        reader: Reader {
            state: state.clone(),
            client,
            bucket,
            options,
            request_id,
            with_values,
            ahead: HashMap::new(),
        },
        prefix: query.get("prefix").unwrap_or_default().to_owned(),
        with_expiries: query.has("expiry"),
        pieces,
        id: after.unwrap_or(events.id),
        sent: None,
        held_until: None,
    };
    // It ends with the client.
    let is_once = query.has("once");
    rondo_host::spawn(contained("a watch", async move {
        let mut watcher = watcher;
        if watcher.begin(&events, after).await.is_ok() {
            drop(if is_once { watcher.send(text::end(watcher.id)).await } else { watcher.follow(events).await });
        }
    }));
    Ok(response)
}

/// Lets the members note the writes of a bucket.
pub(crate) async fn subscribe(state: &HttpState, bucket: &str) -> Result<Subscription, Problem> {
    state.service().watches().subscribe(bucket).await.map_err(|refused| match refused {
        WatchRefused::Full => Problem::new(Kind::Refused(Reason::Watches), "too many buckets are watched at this node"),
        WatchRefused::Unreachable => {
            Problem::new(Kind::NotReady, "most members do not report writes to this node; try another one")
        }
    })
}

/// The id of the last event that the client got. An empty header counts as absent.
fn last_event_id(headers: &HeaderMap) -> Result<Option<u64>, Problem> {
    let value = headers.get(LAST_EVENT_ID).filter(|value| !value.is_empty());
    value.map(|value| event_id(LAST_EVENT_ID, value.to_str().unwrap_or_default())).transpose()
}

fn event_id(name: &str, text: &str) -> Result<u64, Problem> {
    let id = text.parse().ok().filter(|_| text.bytes().all(|byte| byte.is_ascii_digit()));
    id.ok_or_else(|| Problem::parameter(name, text, "the id of an earlier event, or the watch_id of a listing"))
}

impl Watcher {
    async fn begin(&mut self, events: &Subscription, after: Option<u64>) -> Result<(), Ended> {
        // The first bytes tell the client that every later write will follow.
        self.send_comment("watching").await?;
        if after.is_some() { self.send_missed(events).await } else { Ok(()) }
    }

    async fn follow(mut self, mut events: Subscription) -> Result<(), Ended> {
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
                    if events.is_cut_off() {
                        return Ok(());
                    }
                    self.sent.take_if(|(at, _)| at.elapsed() > SENT_KEPT);
                    self.release(&events).await?;
                    self.advance(events.received_upto());
                    self.send_comment("").await?;
                }
                () = self.pieces.closed() => return Err(Ended),
                () = &mut drained => {
                    // The client goes on from here at another node.
                    self.advance(events.received_upto());
                    return self.send_comment("").await;
                }
            }
        }
    }

    fn advance(&mut self, id: Option<u64>) {
        self.id = id.filter(|_| self.held_until.is_none()).unwrap_or(self.id);
    }

    /// Catches up again if the id stands still, and the owners are back.
    async fn release(&mut self, events: &Subscription) -> Result<(), Ended> {
        let is_due = |until| events.kept_id().is_none_or(|id| id > until);
        if self.held_until.is_some_and(is_due) { self.send_missed(events).await } else { Ok(()) }
    }

    /// Sends an event, and those that wait behind it.
    async fn send_live(&mut self, first: Arc<WatchEvent>, later: &mut Subscription) -> Result<(), Ended> {
        let (mut events, mut has_missed) = (vec![first], false);
        while events.len() < EVENTS_AT_ONCE && !has_missed {
            match later.try_next() {
                Ok(event) => events.push(event),
                Err(TryRecvError::Lagged(_)) => has_missed = true,
                Err(TryRecvError::Empty | TryRecvError::Closed) => break,
            }
        }
        self.advance(events.last().map(|last| last.id));
        if self.held_until.is_some() {
            events = events.iter().map(|event| Arc::new(event.with_id(self.id))).collect();
        }
        self.sent.take_if(|(at, _)| at.elapsed() > SENT_KEPT);
        if let Some((_, sent)) = &self.sent {
            events = events.into_iter().filter_map(|event| sent.after_these(event)).collect();
        }
        self.send_events(events).await?;
        if has_missed { self.send_missed(later).await } else { self.release(later).await }
    }

    async fn send_missed(&mut self, live: &Subscription) -> Result<(), Ended> {
        let live_id = live.kept_id();
        let mut missed = self.reader.state.service().watches().missed(&self.reader.bucket, self.id);
        loop {
            match missed.recv().await.ok_or(Ended)? {
                Missed::Gap(oldest) => self.send(text::gap(oldest)).await?,
                Missed::Events(events) => {
                    // With a prefix, days of kept changes may have nothing else to send.
                    if let Some(first) = events.first().filter(|first| first.is_kept && first.id > self.id) {
                        self.id = first.id;
                        self.send_comment("").await?;
                    }
                    self.send_events(events).await?;
                }
                Missed::End(upto, keys) => break (self.id, self.sent) = (upto, Some((Instant::now(), keys))),
            }
        }
        self.held_until = live_id.filter(|live_id| *live_id > self.id);
        // A client that saves its place need not wait for the next comment.
        if live_id.is_some() { self.send_comment("").await } else { Ok(()) }
    }

    async fn send_events(&mut self, mut events: Vec<Arc<WatchEvent>>) -> Result<(), Ended> {
        let Reader { state, bucket, .. } = &self.reader;
        let with_expiries = self.with_expiries || state.service().bucket(bucket).keep_changes.is_some();
        let is_wanted = |event: &WatchEvent| with_expiries || event.expired_us.is_none();
        events.retain(|event| event.key.is_empty() || event.key.starts_with(&self.prefix) && is_wanted(event));
        let mut left = &events[..];
        while !left.is_empty() {
            // A read can wait long for the limits of its bucket or token.
            let (count, objects) = tokio::select! {
                biased;
                read = self.reader.read(left) => read,
                () = self.pieces.closed() => return Err(Ended),
            };
            for event in &left[..count] {
                // The client goes on from an earlier id, and gets the key once it can be read.
                if event.is_kept && objects.get(&event.key).is_some_and(Result::is_err) {
                    return Err(Ended);
                }
                let text = match self.reader.needs(event) {
                    true => self.reader.text(event, &objects),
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
    async fn send_comment(&self, comment: &str) -> Result<(), Ended> {
        self.send(format!("id: {}\n: {comment}\n\n", self.id).into()).await
    }

    async fn send(&self, piece: Bytes) -> Result<(), Ended> {
        self.reader.client.confirm(&self.reader.state).map_err(|_| Ended)?;
        self.pieces.send(piece).await.map_err(|_| Ended)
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
        assert_eq!((read("17"), read("")), (Ok(Some(17)), Ok(None)));
        for bad in ["x", "-1", "+1", "1.5", "99999999999999999999"] {
            assert_eq!(read(bad), Err(Kind::BadParameter), "{bad}");
        }
    }
}
