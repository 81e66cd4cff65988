//! `GET /v1/watch/{bucket}`: every write of a bucket, as server-sent events.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, Response};
use rondo_server::panics::contained;
use rondo_server::{KeyStates, Missed, Subscription, WatchEvent, WatchRefused};
use rondo_storage::Key;
use serde::Serialize;
use tokio::sync::broadcast::error::RecvError;
use tokio::time::{Instant, interval_at};

use crate::admission::Reason;
use crate::auth::access::Client;
use crate::problem::{Kind, Problem};
use crate::request::path;
use crate::request::query::{Query, SupportedParams};
use crate::router::{Body, json_text};
use crate::routes::Call;
use crate::routes::bulk::stream::{self, BodySender};
use crate::routes::kv::siblings::rfc3339;
use crate::state::HttpState;

const PARAMS: SupportedParams = SupportedParams { values: &["prefix"], flags: &[] };
const LAST_EVENT_ID: &str = "Last-Event-ID";
/// Longest pause in a response.
const COMMENT_INTERVAL: Duration = Duration::from_secs(15);
/// How long after an event that a client had missed the same one can still come live.
const SENT_KEPT: Duration = Duration::from_secs(60);

/// The data of an event.
#[derive(Serialize)]
struct Changed<'a> {
    key: &'a str,
    /// `null` after a delete.
    etag: Option<&'a str>,
    context: &'a str,
    modified: String,
}

#[derive(Serialize)]
struct Lost {
    oldest_kept: String,
}

/// A client that watches a bucket.
struct Watcher {
    state: Arc<HttpState>,
    bucket: String,
    prefix: String,
    client: Client,
    pieces: BodySender,
    /// Everything up to this id was sent.
    id: u64,
    /// What was sent of missed events, and when. Live events may be among them.
    sent: Option<(Instant, KeyStates)>,
}

/// The client is gone, or its access token is not valid any more.
struct Ended;

/// `GET /v1/watch/{bucket}`
pub(crate) async fn watch(Call { state, parts, rest, .. }: Call<'_>) -> Result<Response<Body>, Problem> {
    let query = Query::parse(parts.uri.query(), &PARAMS)?;
    let bucket = path::bucket(rest)?;
    let after = last_event_id(&parts.headers)?;
    state.view()?;
    state.admit_to(&bucket)?;
    let prefix = query.get("prefix").unwrap_or_default().to_owned();
    let events = state.service().watches().subscribe(&bucket).await.map_err(|refused| match refused {
        WatchRefused::Full => Problem::new(Kind::Refused(Reason::Watches), "too many buckets are watched at this node"),
        WatchRefused::Unreachable => {
            Problem::new(Kind::NotReady, "most members do not report writes to this node; try another one")
        }
    })?;
    let (pieces, response) = stream::events();
    let (client, id) = (Client::of(&parts.extensions), after.unwrap_or(events.id));
    let watcher = Watcher { state: state.clone(), bucket, prefix, client, pieces, id, sent: None };
    // It ends with the client.
    tokio::spawn(contained("a watch", async move { drop(watcher.run(events, after.is_some()).await) }));
    Ok(response)
}

/// The id of the last event that the client got. An empty header counts as absent.
fn last_event_id(headers: &HeaderMap) -> Result<Option<u64>, Problem> {
    let Some(value) = headers.get(LAST_EVENT_ID).filter(|value| !value.is_empty()) else { return Ok(None) };
    let text = value.to_str().unwrap_or_default();
    let id = text.parse().ok().filter(|_| text.bytes().all(|byte| byte.is_ascii_digit()));
    id.map(Some).ok_or_else(|| Problem::parameter(LAST_EVENT_ID, text, "the id of an earlier event"))
}

impl Watcher {
    async fn run(mut self, mut events: Subscription, has_missed: bool) -> Result<(), Ended> {
        // The first bytes tell the client that every later write will follow.
        self.send_comment("watching").await?;
        if has_missed {
            self.send_missed().await?;
        }
        let state = self.state.clone();
        let mut drained = std::pin::pin!(state.service().drained());
        let mut comments = interval_at(Instant::now() + COMMENT_INTERVAL, COMMENT_INTERVAL);
        loop {
            tokio::select! {
                event = events.next() => match event {
                    Ok(event) => self.send_live(&event).await?,
                    // The client reads too slowly. It goes on with the logs.
                    Err(RecvError::Lagged(_)) => self.send_missed().await?,
                    Err(RecvError::Closed) => return Ok(()),
                },
                _ = comments.tick() => {
                    if events.is_cut_off() {
                        return Ok(());
                    }
                    self.sent.take_if(|(at, _)| at.elapsed() > SENT_KEPT);
                    self.id = events.received_upto().unwrap_or(self.id);
                    self.send_comment("").await?;
                }
                () = self.pieces.closed() => return Err(Ended),
                () = &mut drained => {
                    // The client goes on from here at another node.
                    self.id = events.received_upto().unwrap_or(self.id);
                    return self.send_comment("").await;
                }
            }
        }
    }

    async fn send_live(&mut self, event: &Arc<WatchEvent>) -> Result<(), Ended> {
        self.id = event.id;
        self.sent.take_if(|(at, _)| at.elapsed() > SENT_KEPT);
        let newer = match &self.sent {
            Some((_, sent)) if !event.key.is_empty() => match sent.news(&event.key, event.object.clone()) {
                Some(object) => Some(event.with(object)),
                None => return Ok(()),
            },
            _ => None,
        };
        self.send_event(newer.as_ref().unwrap_or(event)).await
    }

    async fn send_missed(&mut self) -> Result<(), Ended> {
        let mut missed = self.state.service().watches().missed(&self.bucket, self.id);
        while let Some(part) = missed.recv().await {
            match part {
                Missed::Gap(oldest) => self.send(gap(oldest)).await?,
                Missed::Events(events) => {
                    for event in events {
                        self.send_event(&event).await?;
                    }
                }
                Missed::End(upto, keys) => (self.id, self.sent) = (upto, Some((Instant::now(), keys))),
            }
        }
        Ok(())
    }

    async fn send_event(&self, event: &WatchEvent) -> Result<(), Ended> {
        if event.key.is_empty() {
            return self.send(gap(event.id)).await;
        }
        if !event.key.starts_with(&self.prefix) {
            return Ok(());
        }
        self.send(event.text.get_or_init(|| self.text(event)).clone()).await
    }

    /// Sends a comment with an id, from which the client can go on although nothing was written.
    async fn send_comment(&self, comment: &str) -> Result<(), Ended> {
        self.send(format!("id: {}\n: {comment}\n\n", self.id).into()).await
    }

    async fn send(&self, piece: Bytes) -> Result<(), Ended> {
        self.client.confirm(&self.state).map_err(|_| Ended)?;
        self.pieces.send(piece).await.map_err(|_| Ended)
    }

    /// All watchers send the same text.
    fn text(&self, event: &WatchEvent) -> Bytes {
        let (service, now_us) = (self.state.service(), self.state.service().wall_us());
        let conflict = service.bucket(&self.bucket).conflict;
        let (key, tokens) = (Key::new(&self.bucket, &event.key), service.tokens());
        let context = key.ok().zip(tokens).map(|(key, tokens)| tokens.seal(&key, &event.object.seen()));
        let kind = match event.object.shown(now_us, conflict).count() {
            0 => "delete",
            1 => "put",
            _ => "conflict",
        };
        let etag = event.object.etag(now_us, conflict);
        let modified = event.object.siblings.iter().map(|sibling| sibling.metadata.modified_us).max();
        let changed = Changed {
            key: &event.key,
            etag: etag.as_ref().map(|etag| etag.as_str()),
            context: context.as_deref().unwrap_or_default(),
            modified: rfc3339(modified.unwrap_or(now_us)),
        };
        format!("id: {}\nevent: {kind}\ndata: {}\n\n", event.id, json_text(&changed)).into()
    }
}

/// Tells the client that it may have missed writes before this id.
fn gap(oldest: u64) -> Bytes {
    let data = json_text(&Lost { oldest_kept: oldest.to_string() });
    format!("id: {oldest}\nevent: gap\ndata: {data}\n\n").into()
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
