//! `GET /v1/watch/{bucket}`: reports every write to a bucket, as server-sent events.
//!
//! This file checks the request and starts a [`Watcher`], which sends the events to one client. Each event carries an
//! *id*, a time in µs up to which the client has all events. The client can resume from it at any node. For example:
//!
//! 1. A client asks for the events after the id 100.
//! 2. The node [subscribes](subscribe) to the bucket, so that the members report their writes to it. The subscription
//!    begins at the id 200, and delivers every later write.
//! 3. The watcher *catches up* (`catch_up`): it fetches the events from 100 to 200 from the bucket's change feed, or
//!    else from the members' logs of recent writes. With `once=true`, the response ends here.
//! 4. It sends the subscription's *live* events as they happen (`live`). If the client reads too slowly, it catches up
//!    again.
//!
//! If writes may have been lost, the client gets a `gap` event, and has to list the bucket.
//!
//! All events go out through `send`, which reads their keys if necessary (`reads`) and renders them (`text`).

mod catch_up;
mod live;
mod reads;
mod send;
mod text;

use std::collections::HashMap;
use std::time::Duration;

use http::{HeaderMap, Response};
use rondo_lines::JsonSpelling;
use rondo_ring::{KeyGroup, Token};
use rondo_server::panics::contained;
use rondo_server::{Subscription, WatchPosition, WatchRefused};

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
use catch_up::{ActiveTurn, RecentlySent};
use reads::KeyReader;

const PARAMS: SupportedParams = SupportedParams { values: &["prefix", "after"], flags: &["values", "expiry", "once"] };
const LAST_EVENT_ID: &str = "Last-Event-ID";
/// How often a *comment* is sent: a message without an event, which keeps the connection alive and tells the client the
/// latest id.
const COMMENT_INTERVAL: Duration = Duration::from_secs(15);

/// Sends the events of a bucket to one client.
struct Watcher {
    /// Reads the keys of events where necessary. It also holds the bucket, the client and the server's state.
    reader: KeyReader,
    prefix: String,
    /// If the bucket is grouped and the prefix lies within one partition key: the ring token of that group.
    group: Option<Token>,
    /// Whether the client has asked for an event when a value expires.
    with_expiries: bool,
    /// Takes the chunks of the response body.
    pieces: BodySender,
    /// Everything up to this position has been sent. A position is usually just an id.
    ///
    /// While a replica is down, the id stays behind, because that replica may have changes that the others lack. The
    /// position then also has a cursor, which says how far the other replicas' feeds have been sent.
    position: WatchPosition,
    /// Set while the watcher has a *turn* to catch up. That takes memory, so only a few watchers may do it at a time.
    active_turn: Option<ActiveTurn>,
    /// What the last catch-up has sent, so that the same events are not sent again when they arrive live.
    recently_sent: Option<RecentlySent>,
    /// Rare: set if a replica was down when the client caught up from the change feed.
    ///
    /// 1. The node's live events are at the id 200, and stay there while the replica is down. The catch-up gets only to
    ///    150, because that replica may have later changes that the others lack. This field becomes 200.
    /// 2. Live events go to the client with the id 150, so that it does not skip those changes if it resumes.
    /// 3. The replica returns, and the live events pass 200. The watcher catches up again, from 150.
    id_held_until: Option<u64>,
    /// When the bucket was last converted between eventual and linearizable, as of the beginning of this watch. Another
    /// conversion ends the watch.
    converted_us: Option<u64>,
}

/// Why a watcher stops sending.
enum Stopped {
    /// The response ends, for example because the client is gone, its access token is no longer valid, or the change
    /// feed cannot be read at present.
    Ended,
    /// Its turn to catch up is over, and it has to wait for another.
    TurnIsOver,
}

/// Checks the request and subscribes to the bucket. The events are sent by a task of their own.
///
/// `rest` is the path after `/v1/watch/`, and `id` is the request's id, not an event's.
pub(crate) async fn watch(Call { state, parts, rest, id, .. }: Call<'_>) -> Result<Response<Body>, Problem> {
    let query = Query::parse(parts.uri.query(), &PARAMS)?;
    let bucket = path::bucket(rest)?;
    let after = resume_position(&query, &parts.headers)?;
    // Refuses `expiry` while the cluster may have members that are too old to report expiries.
    check_upgraded(&*state.view()?, &query, "expiry")?;
    // Checks that the bucket can serve requests, and counts this one towards its rate limits.
    state.admit_to(&bucket, &Client::of(&parts.extensions))?;

    // A watch takes no options from headers, so its reads get the defaults.
    let properties = state.service().bucket(&bucket);
    let options = RondoHeaders::read(&HeaderMap::new())?.request_options(&query, &properties, state.limits())?;

    let prefix = query.get("prefix").unwrap_or_default().to_owned();
    // In a grouped bucket, a prefix such as `ann/` selects one group. Its keys share their replicas, so the watch
    // depends only on those.
    let group = KeyGroup::of_prefix(&bucket, &prefix).map(KeyGroup::token);
    let subscription = subscribe(state, &bucket, group).await?;

    let (pieces, response) = stream::events();
    let reader = KeyReader {
        state: state.clone(),
        client: Client::of(&parts.extensions),
        bucket,
        options,
        request_id: id.to_owned(),
        values: if query.has("values") { Some(spelling(&parts.headers)) } else { None },
        sent_ahead: HashMap::new(),
        is_of_group: group.is_some(),
        // Rare: if most replicas of a group are down, its subscription does without the bucket's change feed.
        is_provisional: subscription.is_provisional(),
    };
    let watcher = Watcher {
        reader,
        prefix,
        group,
        with_expiries: query.has("expiry"),
        pieces,
        position: after.unwrap_or(WatchPosition::of_id(subscription.id)),
        active_turn: None,
        recently_sent: None,
        id_held_until: None,
        converted_us: properties.state.converted_us,
    };

    // The task needs no handle, because it ends when the client disconnects.
    let is_once = query.has("once");
    rondo_host::spawn(contained("a watch", async move {
        let mut watcher = watcher;
        watcher.begin(&subscription, after).await?;
        // `follow` sends live events until the watch ends.
        if is_once { watcher.send(text::end(watcher.position.id)).await } else { watcher.follow(subscription).await }
    }));
    Ok(response)
}

/// How a JSON value is written in an event: byte for byte, for easy reading, or in both forms. The `Prefer` header
/// chooses.
///
/// Released client libraries state no preference, and promise their callers the stored bytes. So the default is both.
fn spelling(headers: &HeaderMap) -> JsonSpelling {
    if prefers(headers, "exact") {
        JsonSpelling::Exact
    } else if prefers(headers, "readable") {
        JsonSpelling::Readable
    } else {
        JsonSpelling::Both
    }
}

/// Makes the members report the writes of a bucket to this node, or at least those of the group with this ring token.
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

/// The position after which the client wants to resume, if any.
fn resume_position(query: &Query<'_>, headers: &HeaderMap) -> Result<Option<WatchPosition>, Problem> {
    let from_query = query.get("after").map(|text| parse_position("after", text)).transpose()?;
    let from_header = last_event_id(headers)?;

    // The header wins. A browser that reconnects repeats the original URL, and sends its latest id in the header.
    Ok(from_header.or(from_query))
}

/// The id of the last event that the client got. An empty header counts as absent.
fn last_event_id(headers: &HeaderMap) -> Result<Option<WatchPosition>, Problem> {
    match headers.get(LAST_EVENT_ID) {
        Some(value) if !value.is_empty() => parse_position(LAST_EVENT_ID, value.to_str().unwrap_or_default()).map(Some),
        _ => Ok(None),
    }
}

/// Parses a position. `name` is the parameter or header that it came in.
fn parse_position(name: &str, text: &str) -> Result<WatchPosition, Problem> {
    let allowed = "the id of an earlier event, or the watch_id of a listing";
    text.parse().map_err(|()| Problem::parameter(name, text, allowed))
}

impl Watcher {
    /// Opens the response, and sends a resuming client what it has missed since `after`.
    async fn begin(&mut self, subscription: &Subscription, after: Option<WatchPosition>) -> Result<(), Stopped> {
        // The subscription is already running, so this first message tells the client that every later write will be
        // reported.
        self.send_comment("watching").await?;
        let Some(after) = after else { return Ok(()) };

        // Converting a bucket to another mode changes every ETag, so a client that resumes from before the conversion
        // gets a gap. With a change feed, the catch-up (`send_missed`) finds that gap by itself.
        let has_change_feed = self.has_change_feed();
        // An id is a time in microseconds, so it can be compared with the end of the conversion.
        let has_missed_conversion = self.converted_us.is_some_and(|converted_us| after.id < converted_us);
        if has_missed_conversion && !has_change_feed {
            self.position = WatchPosition::of_id(subscription.id);
            return self.send(text::gap(subscription.id)).await;
        }

        self.send_missed(subscription).await
    }

    fn has_change_feed(&self) -> bool {
        self.reader.state.service().bucket(&self.reader.bucket).keep_changes.is_some()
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
