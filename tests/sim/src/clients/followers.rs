//! Clients that keep a copy of a bucket by its kept changes. Like a job of cron, each asks any node now and then. It applies each
//! event, and lists the bucket again after a gap (docs/app/watches.md).

mod breaks;
mod judge;

use std::collections::BTreeMap;
use std::time::Duration;

use rondo_model::{HttpRequest, HttpResponse};
use rondo_server::WatchPosition;
use serde_json::{Map, Value, json};

use crate::history::At;
use crate::operator::catalogue::set_bucket;
use crate::plan::groups::watched_prefix;
use crate::world::World;
use crate::world::http::request;
use breaks::Breaks;
pub use breaks::PROGRESS;
use judge::Asked;
pub use judge::{GETS_THROUGH, NAME, NO_NEEDLESS_GAP, NO_REPLAY};

/// How often a cluster at rest is asked until the follower must have caught up.
const ATTEMPTS_MAX: usize = 10;
/// In this time a write reaches all replicas, and the ids pass its stamps, unless something fails.
const SPREADING: Duration = Duration::from_secs(6);

/// The values of each key, with their content types, metadata and TTLs.
type Values = BTreeMap<String, Map<String, Value>>;

#[derive(Default)]
pub(crate) struct Follower {
    bucket: String,
    /// The mean time between two requests. `None` if it asks once after the last write, and then only in the end.
    pause: Option<Duration>,
    /// An id, or the `resume` of an event.
    id: Option<String>,
    breaks: Breaks,
    /// `None` until the bucket was listed.
    copy: Option<Values>,
    /// The number of responses that it has taken. One to an earlier request is dropped.
    taken: u64,
    /// When it was last told that writes may be missing.
    gap: Option<At>,
    /// The ETag in the last event of each key since then, and when that came.
    told: BTreeMap<String, (Option<String>, At)>,
    /// When the last request began that has ended with `end`.
    caught_up: Option<At>,
    /// Whether its bucket may have got another `conflict`.
    has_other_conflict: bool,
    /// Whether its bucket has groups, and its reads may need no majority, from the beginning or after a change.
    has_weak_reads: bool,
}

/// What a response of a watch has had.
#[derive(Default)]
struct Received {
    events: usize,
    has_gap: bool,
    has_end: bool,
    /// Whether the id before it or after it is none of kept changes.
    is_provisional: bool,
}

/// The parameter that limits a follower to a group.
fn prefix_of(bucket: &str) -> String {
    match watched_prefix(bucket) {
        "" => String::new(),
        prefix => format!("&prefix={prefix}"),
    }
}

fn listing_of(bucket: &str) -> HttpRequest {
    let mut listing = request("GET", format!("/v1/kv/{bucket}?values=true&watch=true{}", prefix_of(bucket)), "");
    listing.headers.push(("Accept", "application/x-ndjson".into()));
    listing
}

/// Takes an event, or the line of a dump, apart into its key and what a copy keeps.
fn entry(mut fields: Map<String, Value>) -> Option<(String, Map<String, Value>)> {
    let key = fields.remove("key")?.as_str()?.to_owned();
    fields.retain(|name, _| !["op", "bucket", "etag", "context", "modified"].contains(&&**name));
    Some((key, fields))
}

/// `None` unless the dump is complete.
fn dumped(response: &HttpResponse) -> Option<Values> {
    let lines = Vec::from_iter(response.body.lines().filter_map(|line| serde_json::from_str::<Map<_, _>>(line).ok()));
    let is_complete = response.status == 200 && lines.last()?.contains_key("end");
    is_complete.then(|| lines.into_iter().filter_map(entry).collect())
}

pub(crate) fn header<'a>(response: &'a HttpResponse, wanted: &str) -> Option<&'a str> {
    response.headers.iter().find(|(name, _)| name.eq_ignore_ascii_case(wanted)).map(|(_, value)| &**value)
}

impl Follower {
    fn request(&self) -> HttpRequest {
        match self.id.as_ref().filter(|_| self.copy.is_some()) {
            Some(id) => {
                let (bucket, prefix) = (&self.bucket, prefix_of(&self.bucket));
                request("GET", format!("/v1/watch/{bucket}?once=true&values=true&after={id}{prefix}"), "")
            }
            None => listing_of(&self.bucket),
        }
    }

    /// After a gap, the watch goes on from its own id.
    fn take_listing(&mut self, response: &HttpResponse) {
        self.copy = dumped(response);
        self.id = self.id.take().or(header(response, "rondo-watch-id").map(str::to_owned));
    }

    fn take_events(&mut self, response: &HttpResponse, now: At) -> Received {
        let (mut kind, mut received) = ("", Received { is_provisional: self.is_provisional(), ..Received::default() });
        for (field, text) in response.body.lines().filter_map(|line| line.split_once(": ")) {
            match (field, kind) {
                ("id" | "resume", _) => self.id = Some(text.into()),
                ("event", _) => kind = text,
                ("data", "end") => received.has_end = true,
                ("data", "gap") => {
                    (received.has_gap, self.gap, self.copy, self.told) = (true, Some(now), None, BTreeMap::new());
                }
                ("data", _) => {
                    self.apply(kind, serde_json::from_str(text).expect("an event has JSON"), now);
                    received.events += 1;
                }
                _ => {}
            }
        }
        Received { is_provisional: received.is_provisional || self.is_provisional(), ..received }
    }

    fn is_provisional(&self) -> bool {
        self.id.as_ref().and_then(|id| id.parse::<WatchPosition>().ok()).is_some_and(|place| !place.is_from_feed())
    }

    /// Goes by the kind of the event alone, like the script of the manual.
    fn apply(&mut self, kind: &str, data: Map<String, Value>, now: At) {
        let etag = data["etag"].as_str().map(str::to_owned);
        let (key, value) = entry(data).expect("an event has a key");
        self.told.insert(key.clone(), (etag, now));
        match (kind, &mut self.copy) {
            (_, None) => {}
            ("put" | "conflict", Some(copy)) => _ = copy.insert(key, value),
            (_, Some(copy)) => _ = copy.remove(&key),
        }
    }
}

impl World {
    /// Gives each bucket that keeps its changes a follower, before anything is written.
    pub(crate) async fn begin_followers(&mut self) {
        let planned =
            self.setup.buckets.iter().filter_map(|plan| Some((plan.name.to_owned(), Some(plan.followed_every?))));
        let mut followed = Vec::from_iter(planned);
        if self.setup.writes_until.is_some() {
            followed.extend(followed.clone().into_iter().map(|(bucket, _)| (bucket, None)));
        }
        for bucket in Vec::from_iter(self.contract_buckets().filter(|_| self.setup.follows_all.is_some())) {
            self.set_everywhere(bucket, json!({ "keep_changes": 86_400 })).await;
            followed.push((bucket.name(), self.setup.follows_all));
        }
        if let Some(pause) = self.setup.transactions.and_then(|plan| plan.followed_every) {
            followed.extend(rondo_model::transactions::BUCKETS.map(|name| (name.to_owned(), Some(pause))));
        }
        for (bucket, pause) in followed {
            let is_sloppy = self.contract_buckets().any(|it| it.is_sloppy && it.name() == bucket);
            let has_weak_reads = is_sloppy && !watched_prefix(&bucket).is_empty();
            self.followers.push(Follower { bucket: bucket.clone(), pause, has_weak_reads, ..Follower::default() });
            assert!(self.catch_up(self.followers.len() - 1).await, "{bucket} gives no id");
        }
    }

    pub(crate) fn start_following(&mut self) {
        for index in 0..self.followers.len() {
            let first = self.followers[index].pause.or(self.setup.writes_until.map(|end| end + SPREADING));
            self.after(first.unwrap_or_default(), move |world| world.ask_for_changes(index));
        }
        if self.setup.follows_all.is_some() {
            self.change_followed_buckets();
        }
    }

    fn ask_for_changes(&mut self, index: usize) {
        if self.clients_are_stopped() {
            return;
        }
        if let Some(pause) = self.followers[index].pause {
            let next = self.random.around(pause);
            self.after(next, move |world| world.ask_for_changes(index));
        }
        self.ask_until_unbroken(index);
    }

    fn ask_until_unbroken(&mut self, index: usize) {
        if let Some(node) = self.any_answering().filter(|_| !self.clients_are_stopped()) {
            let asked = self.asked(index, node);
            self.send_http(node, self.followers[index].request(), move |world, response| {
                let breaks = world.followers[index].breaks.count;
                world.take_or_break(index, asked, response);
                if world.followers[index].breaks.count > breaks {
                    world.ask_until_unbroken(index);
                }
            });
        }
    }

    async fn catch_up(&mut self, index: usize) -> bool {
        let mut attempts = 0;
        while attempts < ATTEMPTS_MAX {
            let Some(node) = self.any_answering() else { break };
            let (asked, taken) = (self.asked(index, node), self.followers[index].taken);
            let breaks = self.followers[index].breaks.count;
            let (has_copy, response) = (asked.has_copy, self.call(node, self.followers[index].request()).await);
            if response.is_some_and(|response| self.take_or_break(index, asked, response)) {
                return true;
            }
            if self.followers[index].breaks.count > breaks {
                continue;
            }
            attempts += 1;
            let has_listed = self.followers[index].taken > taken && !has_copy;
            self.run_for(Duration::from_secs((!has_listed).into())).await;
        }
        false
    }

    /// Returns whether the follower has caught up.
    fn take_response(&mut self, index: usize, asked: &Asked, response: &HttpResponse) -> bool {
        let (now, follower) = (self.now, &mut self.followers[index]);
        if follower.taken != asked.taken {
            return false;
        }
        follower.taken += u64::from(response.status == 200);
        self.trace
            .event(now, 0, "follows", response.status.into(), || format!("{}: {:?}", follower.bucket, response.body));
        if !asked.has_copy {
            follower.take_listing(response);
            return false;
        }
        let received = follower.take_events(response, now);
        self.history.add("kept changes", received.events);
        self.judge_response(index, asked, &received);
        if received.has_end {
            self.followers[index].caught_up = Some(asked.at);
        }
        received.has_end && !received.has_gap
    }

    /// Changes properties of a followed bucket now and then. The clients of a planned bucket set their own R and W, and see siblings.
    fn change_followed_buckets(&mut self) {
        if self.is_healed() {
            return;
        }
        let pause = self.random.around(Duration::from_secs(5));
        self.after(pause, Self::change_followed_buckets);
        let bucket = self.random.pick(&self.followers).map(|follower| follower.bucket.clone());
        let Some((node, bucket)) = self.any_answering().zip(bucket) else { return };
        let is_free = self.setup.buckets.iter().any(|plan| plan.name == bucket && !plan.is_linearizable);
        let level = |world: &mut Self, levels: &[&'static str]| levels[world.random.index(levels.len())];
        let fields = match self.random.below(if is_free { 8 } else { 1 }) {
            0 => json!({ "keep_changes": 3_600 * (1 + self.random.below(48)) }),
            1 => json!({ "conflict": level(self, &["siblings", "lww"]) }),
            2 | 3 => json!({ "quorum": level(self, &["strict", "sloppy"]) }),
            _ => json!({ "r": level(self, &["one", "quorum", "all"]), "w": level(self, &["one", "quorum"]) }),
        };
        if fields.get("conflict").is_some() {
            self.note_other_conflict(&bucket);
        }
        if (fields["r"] == "one" || fields["quorum"] == "sloppy") && !watched_prefix(&bucket).is_empty() {
            self.followers.iter_mut().filter(|it| it.bucket == bucket).for_each(|it| it.has_weak_reads = true);
        }
        self.trace.event(self.now, node, "sets", 0, || format!("{bucket} {fields}"));
        self.ask(
            node,
            move |service| async move { set_bucket(&service, &bucket, fields).await },
            |world, is_set| world.history.add("changes of followed buckets", is_set.into()),
        );
    }

    pub(crate) fn note_other_conflict(&mut self, bucket: &str) {
        self.followers.iter_mut().filter(|it| it.bucket == bucket).for_each(|it| it.has_other_conflict = true);
    }
}
