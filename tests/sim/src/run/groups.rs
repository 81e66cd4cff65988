//! Three of seven nodes go away. Buckets of many kinds have a group for each number of replicas that this takes, and every request
//! within a group is compared with GETs of its keys.

use std::time::Duration;

use rondo_model::{HttpRequest, HttpResponse};
use rondo_storage::Key;
use rondo_storage::engine::memory::CrashLoss;
use serde_json::{Value, json};

use super::{Report, SETTLING, run_with};
use crate::clients::followers::header;
use crate::plan::faults::FaultPlan;
use crate::plan::kinds::fixed;
use crate::plan::setup::Setup;
use crate::world::World;
use crate::world::http::request;

/// Name of the invariant.
pub const NAME: &str = "a request within a group works whenever GETs of its keys do, and shows the same";

const NODES: usize = 7;
const ABSENT: usize = 3;
/// By then the others have declared them down.
const NOTICING: Duration = Duration::from_secs(15);
/// More dumps at once would be refused.
const AT_ONCE: usize = 8;
/// The parameters of each form of a listing. `ROOM` stands for the group, and `QUORUM` for the bucket's kind of quorum.
const FORMS: [&str; 7] = [
    "prefix=ROOM/",
    "prefix=ROOM/&reverse=true&values=true",
    "prefix=ROOM/&count=true",
    "after=ROOM/0&end=ROOM/9",
    "index=by&group=ROOM&eq=ann",
    "index=by&group=ROOM&eq=ann&values=true",
    "prefix=ROOM/&values=true&watch=true&quorum=QUORUM",
];

fn kinds() -> [Value; 11] {
    [
        json!({"n": 1}),
        json!({"n": 2, "r": "one", "w": "one"}),
        json!({"n": 2, "r": "one", "w": "all", "keep_changes": 3_600}),
        json!({"n": 2, "r": "one", "w": "one", "conflict": "merge"}),
        json!({"keep_changes": 3_600}),
        json!({"r": "one", "w": "one", "conflict": "lww", "keep_changes": 3_600}),
        json!({"quorum": "sloppy"}),
        json!({"quorum": "sloppy", "conflict": "merge", "keep_changes": 3_600}),
        json!({"quorum": "sloppy", "r": "all", "conflict": "lww"}),
        json!({"quorum": "sloppy", "r": "one"}),
        json!({"mode": "linearizable"}),
    ]
}

#[derive(Clone)]
struct Room {
    bucket: String,
    name: String,
    properties: Value,
    absent_replicas: usize,
}

/// What GETs show of a room.
struct Shown {
    keys: Vec<String>,
    /// The header `Rondo-Quorum`.
    quorum: String,
}

impl Room {
    fn object(&self, method: &'static str, key: &str) -> HttpRequest {
        let body = if method == "PUT" { r#"{"by":"ann"}"# } else { "" };
        request(method, format!("/v1/kv/{}/{}/{key}", self.bucket, self.name), body)
    }

    fn many(&self, method: &'static str, form: &str) -> HttpRequest {
        let quorum = self.properties["quorum"].as_str().unwrap_or("strict");
        // A linearizable bucket refuses the option.
        let option =
            if self.properties["mode"] == "linearizable" { String::new() } else { format!("&quorum={quorum}") };
        let form = form.replace("ROOM", &self.name).replace("&quorum=QUORUM", &option);
        request(method, format!("/v1/kv/{}?{form}", self.bucket), "")
    }

    fn lacks_majority(&self) -> bool {
        2 * self.absent_replicas as u64 >= self.properties["n"].as_u64().unwrap_or(3)
    }

    fn watch(&self, after: &str) -> HttpRequest {
        request(
            "GET",
            format!("/v1/watch/{}?prefix={}/&once=true&values=true&after={after}", self.bucket, self.name),
            "",
        )
    }

    fn has_event(&self, events: &HttpResponse, key: &str) -> bool {
        let key = format!(r#""key":"{}/{key}""#, self.name);
        events.body.lines().any(|line| line.contains(&key) && line.contains(r#""value":{"by":"ann"}"#))
    }
}

fn has(events: &HttpResponse, kind: &str) -> bool {
    events.body.lines().any(|line| line.strip_prefix("event: ") == Some(kind))
}

fn watch_id(listing: &HttpResponse) -> String {
    header(listing, "rondo-watch-id").unwrap_or("0").to_owned()
}

/// Whether a page, a count or a stream is complete, and has exactly these keys.
fn lists(response: &HttpResponse, keys: &[String]) -> bool {
    let lines = Vec::from_iter(response.body.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok()));
    let Some((last, values)) = lines.split_last().filter(|_| response.status == 200) else { return false };
    let items = last["items"].as_array().map_or(values, Vec::as_slice);
    let mut listed = Vec::from_iter(items.iter().filter_map(|item| item["key"].as_str()));
    listed.sort_unstable();
    match (last.get("end"), last.get("count")) {
        (Some(_), _) => listed == keys && values.iter().all(|line| line["value"]["by"] == "ann"),
        (None, Some(count)) => *count == keys.len(),
        (None, None) => listed == keys && last.get("items").is_some(),
    }
}

/// With even seeds the nodes die, and with odd ones they fall silent. The seed also chooses them, and the node that is asked.
#[must_use]
pub fn lose_replicas(seed: u64) -> Report {
    let quiet = Setup { buckets: Vec::new(), clients: 0, plan: FaultPlan::default(), ..fixed(seed) };
    let setup = Setup { kind: "scene", nodes: NODES, n: 3, zones: 1, clock_error: Duration::from_millis(10), ..quiet };
    run_with(setup, World::live_without_replicas)
}

impl World {
    async fn live_without_replicas(&mut self) {
        self.bootstrap().await;
        let mut absent = Vec::from_iter(0..NODES);
        let node = absent.swap_remove(self.random.index(NODES));
        while absent.len() > ABSENT {
            absent.swap_remove(self.random.index(absent.len()));
        }
        let rooms = &self.make_rooms(node, &absent).await;
        let first_ids = self.ask_each(node, rooms, |room, _| room.many("GET", "prefix=ROOM/&watch=true")).await;
        self.take_away(&absent);
        self.compare_forms(node, rooms, &FORMS[1..2]).await;
        self.run_for(NOTICING).await;

        let puts = self.ask_each(node, rooms, |room, _| room.object("PUT", "3")).await;
        self.ask_each(node, rooms, |room, _| room.object("DELETE", "2")).await;
        let shown = self.compare_forms(node, rooms, &FORMS).await;
        self.judge_plain_follower_listings(node, rooms).await;
        let ids = self.ask_each(node, rooms, |room, _| room.many("GET", "prefix=ROOM/&watch=true&quorum=QUORUM")).await;
        self.compare_watches(node, rooms, &shown, [&first_ids, &ids]).await;
        let is_written = |at: &usize| shown[*at].is_some() && puts[*at].status == 204;
        self.compare_deletes(node, &Vec::from_iter((0..rooms.len()).filter(is_written).map(|at| rooms[at].clone())))
            .await;

        self.rejoin();
        absent.retain(|node| self.nodes[*node].process.is_none());
        absent.into_iter().for_each(|node| self.start_later(node, Duration::ZERO));
        self.run_for(NOTICING).await;
        self.judge_ids(node, rooms, [&first_ids, &ids]).await;
    }

    /// Gives each room the keys 1 and 2.
    async fn make_rooms(&mut self, node: usize, absent: &[usize]) -> Vec<Room> {
        let mut rooms = Vec::new();
        for (number, mut properties) in kinds().into_iter().enumerate() {
            let bucket = format!("kind{number}~grouped");
            properties["indexes"] = json!({"by": ["group", "/by"]});
            self.set_bucket_everywhere(&bucket, properties.clone()).await;
            assert!(self.run_until(3 * SETTLING, Self::is_at_rest).await, "{bucket} does not get its owners");
            for absent_replicas in 0..=ABSENT {
                let fits = |name: &String| {
                    let replicas = self.replicas(&Key::new(&bucket, name).expect("a valid key"));
                    replicas.iter().filter(|replica| absent.contains(replica)).count() == absent_replicas
                };
                let name = (0..100).map(|number| format!("room{number}")).find(fits);
                let (bucket, properties) = (bucket.clone(), properties.clone());
                rooms.extend(name.map(|name| Room { bucket, name, properties, absent_replicas }));
            }
        }
        for key in ["1", "2"] {
            let puts = self.ask_each(node, &rooms, |room, _| room.object("PUT", key)).await;
            assert!(puts.iter().all(|put| put.status == 204), "{puts:?}");
        }
        // All replicas get the keys, and build the index.
        self.run_for(Duration::from_secs(3)).await;
        rooms
    }

    fn take_away(&mut self, absent: &[usize]) {
        for &node in absent {
            if self.setup.seed.is_multiple_of(2) {
                self.after(Duration::ZERO, move |world| world.crash(node, CrashLoss::Process));
            } else {
                self.cuts.extend((0..NODES).flat_map(|other| [(node, other), (other, node)]));
            }
        }
    }

    async fn ask_each(
        &mut self,
        node: usize,
        rooms: &[Room],
        request: impl Fn(&Room, usize) -> HttpRequest,
    ) -> Vec<HttpResponse> {
        let mut responses = Vec::new();
        for part in rooms.chunks(AT_ONCE) {
            let requests = part.iter().zip(responses.len()..).map(|(room, at)| request(room, at));
            responses.extend(self.call_all(node, requests).await.into_iter().map(|it| it.expect("the node runs")));
        }
        responses
    }

    /// `None` for a room in which a GET fails. The key 5 is never written.
    async fn get_all(&mut self, node: usize, rooms: &[Room]) -> Vec<Option<Shown>> {
        let mut all = Vec::from_iter(rooms.iter().map(|_| Some(Shown { keys: Vec::new(), quorum: String::new() })));
        for key in ["1", "2", "3", "4", "5"] {
            let gets = self.ask_each(node, rooms, |room, _| room.object("GET", key)).await;
            for ((room, shown), get) in rooms.iter().zip(&mut all).zip(gets) {
                shown.take_if(|_| ![200, 404].contains(&get.status));
                if let Some(Shown { keys, quorum }) = shown {
                    keys.extend((get.status == 200).then(|| format!("{}/{key}", room.name)));
                    *quorum = header(&get, "rondo-quorum").unwrap_or_default().to_owned();
                }
            }
        }
        all
    }

    fn judge_room(&mut self, holds: bool, room: &Room, what: &str, response: &HttpResponse) {
        let Room { properties, absent_replicas, .. } = room;
        self.violated(NAME, (!holds).then(|| format!("{what}, {properties} without {absent_replicas}: {response:?}")));
    }

    /// The first form is asked before the GETs, and so while the absent nodes may still count as up.
    async fn compare_forms(&mut self, node: usize, rooms: &[Room], forms: &[&str]) -> Vec<Option<Shown>> {
        let mut all: Vec<Option<Shown>> = Vec::new();
        for form in forms {
            let listings = self.ask_each(node, rooms, |room, _| room.many("GET", form)).await;
            if all.is_empty() {
                all = self.get_all(node, rooms).await;
            }
            for ((room, shown), listing) in rooms.iter().zip(&all).zip(listings) {
                let Some(Shown { keys, quorum }) = shown else {
                    self.history.count("groups without a quorum");
                    self.judge_room(listing.status >= 500, room, form, &listing);
                    continue;
                };
                let is_marked = header(&listing, "rondo-quorum") == Some(quorum);
                self.history.add("sloppy listings", usize::from(quorum == "sloppy"));
                self.judge_room(lists(&listing, keys) && is_marked, room, form, &listing);
            }
        }
        all
    }

    /// A watch from any id ends, and has a later write or a gap.
    async fn compare_watches(
        &mut self,
        node: usize,
        rooms: &[Room],
        shown: &[Option<Shown>],
        ids: [&[HttpResponse]; 2],
    ) {
        let puts = self.ask_each(node, rooms, |room, _| room.object("PUT", "4")).await;
        for ids in ids {
            let watches = self.ask_each(node, rooms, |room, at| room.watch(&watch_id(&ids[at]))).await;
            for (at, events) in watches.iter().enumerate().filter(|(at, _)| shown[*at].is_some()) {
                let (room, is_written) = (&rooms[at], puts[at].status == 204);
                let is_told = !is_written || room.has_event(events, "4") || has(events, "gap");
                let has_needless_gap = has(events, "gap") && room.absent_replicas == 0;
                let has_error = events.body.contains(r#""error""#);
                self.judge_room(
                    has(events, "end") && is_told && !has_needless_gap && !has_error,
                    room,
                    "a watch",
                    events,
                );
            }
        }
    }

    async fn compare_deletes(&mut self, node: usize, rooms: &[Room]) {
        let before = self.get_all(node, rooms).await;
        let deletes = self.ask_each(node, rooms, |room, _| room.many("DELETE", "prefix=ROOM/")).await;
        let after = self.get_all(node, rooms).await;
        for (at, delete) in deletes.iter().enumerate() {
            let last: Value = delete.body.lines().last().and_then(|it| it.parse().ok()).unwrap_or_default();
            let is_counted =
                before[at].as_ref().is_some_and(|it| last["end"] == true && last["deleted"] == it.keys.len());
            let is_empty = after[at].as_ref().is_some_and(|it| it.keys.is_empty());
            let is_marked = before[at].as_ref().is_some_and(|it| it.quorum == "strict" || last["quorum"] == "sloppy");
            self.judge_room(is_counted && is_empty && is_marked, &rooms[at], "a delete", delete);
        }
    }

    /// Without options, the listing for a change feed has a majority or fails.
    async fn judge_plain_follower_listings(&mut self, node: usize, rooms: &[Room]) {
        let listings = self.ask_each(node, rooms, |room, _| room.many("GET", "prefix=ROOM/&watch=true")).await;
        for (room, listing) in rooms.iter().zip(&listings) {
            if room.properties.get("keep_changes").is_some() {
                self.judge_room((listing.status == 200) != room.lacks_majority(), room, "a plain listing", listing);
            }
        }
    }

    /// With all replicas back, an id of kept changes from before has no gap. Any id that was given without a majority has one.
    async fn judge_ids(&mut self, node: usize, rooms: &[Room], [before, meanwhile]: [&[HttpResponse]; 2]) {
        let exact = self.ask_each(node, rooms, |room, at| room.watch(&watch_id(&before[at]))).await;
        let later = self.ask_each(node, rooms, |room, at| room.watch(&watch_id(&meanwhile[at]))).await;
        for (at, room) in rooms.iter().enumerate() {
            let lacked_majority = room.lacks_majority();
            if room.properties.get("keep_changes").is_some() {
                self.judge_room(has(&exact[at], "end") && !has(&exact[at], "gap"), room, "an earlier id", &exact[at]);
                self.judge_room(has(&later[at], "gap") == lacked_majority, room, "an id of the outage", &later[at]);
            } else if lacked_majority && meanwhile[at].status == 200 {
                self.judge_room(has(&later[at], "gap"), room, "an id of the outage", &later[at]);
            }
        }
    }
}
