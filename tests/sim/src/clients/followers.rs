//! Clients that follow the kept changes of a bucket. Like a job of cron, each asks any node now and then, and remembers only
//! its id and what it was told of each key.

use std::collections::BTreeMap;
use std::time::Duration;

use rondo_model::HttpResponse;
use rondo_storage::Key;
use serde_json::Value;

use crate::exclusions::{self, Extent};
use crate::history::{At, WriteRecord};
use crate::world::World;
use crate::world::http::request;

/// Name of the invariant.
pub const NAME: &str = "a follower of kept changes learns the latest state of each key";

/// How often a cluster at rest is asked until the follower must have caught up.
const ATTEMPTS_MAX: usize = 10;

pub(crate) struct Follower {
    /// The index of its bucket in the setup.
    bucket: usize,
    id: Option<String>,
    /// The number of responses that it has taken. One to an earlier request is dropped.
    taken: u64,
    /// When it was last told that writes may be missing.
    gap: Option<At>,
    /// The ETag in the last event of each key since then, and when that came.
    told: BTreeMap<Key, (Option<String>, At)>,
}

/// What was known when a request began.
struct Asked {
    taken: u64,
    /// The acknowledged writes that a majority has.
    writes: Vec<WriteRecord>,
}

impl World {
    /// Gives each bucket that keeps its changes a follower, before anything is written.
    pub(crate) async fn begin_followers(&mut self) {
        for (bucket, plan) in self.setup.buckets.clone().into_iter().enumerate() {
            if plan.followed_every.is_some() {
                self.followers.push(Follower { bucket, id: None, taken: 0, gap: None, told: BTreeMap::new() });
                assert!(self.catch_up(self.followers.len() - 1).await, "{plan:?} gives no id");
            }
        }
    }

    pub(crate) fn start_following(&mut self) {
        let pauses = Vec::from_iter(self.setup.buckets.iter().filter_map(|plan| plan.followed_every));
        for (index, pause) in pauses.into_iter().enumerate() {
            self.after(pause, move |world| world.ask_for_changes(index, pause));
        }
    }

    fn ask_for_changes(&mut self, index: usize, pause: Duration) {
        if self.clients_are_stopped() {
            return;
        }
        let next = self.random.around(pause);
        self.after(next, move |world| world.ask_for_changes(index, pause));
        if let Some(node) = self.any_answering() {
            let (asked, target) = self.question_of(index);
            self.send_http(node, request("GET", target, ""), move |world, response| {
                world.take_changes(index, &asked, &response);
            });
        }
    }

    async fn catch_up(&mut self, index: usize) -> bool {
        for _ in 0..ATTEMPTS_MAX {
            let ((asked, target), Some(node)) = (self.question_of(index), self.any_answering()) else { break };
            let response = self.call(node, request("GET", target, "")).await;
            if response.is_some_and(|response| self.take_changes(index, &asked, &response)) {
                return true;
            }
            self.run_for(Duration::from_secs(1)).await;
        }
        false
    }

    fn question_of(&self, index: usize) -> (Asked, String) {
        let follower = &self.followers[index];
        let plan = &self.setup.buckets[follower.bucket];
        let acknowledged =
            plan.keys.iter().filter_map(|key| self.history.keys.get(key)).flat_map(|it| &it.acknowledged);
        let writes = acknowledged.map(|it| &it.write).filter(|write| !write.sloppy && 2 * write.w > write.n);
        let after = follower.id.as_ref().map(|id| format!("&after={id}")).unwrap_or_default();
        (
            Asked { taken: follower.taken, writes: writes.cloned().collect() },
            format!("/v1/watch/{}?once=true{after}", plan.name),
        )
    }

    /// Returns whether the follower has caught up. Then it must have had an event for each earlier write.
    fn take_changes(&mut self, index: usize, asked: &Asked, response: &HttpResponse) -> bool {
        let (now, follower) = (self.now, &mut self.followers[index]);
        if follower.taken != asked.taken {
            return false;
        }
        let (bucket, mut kind, mut has_gap) = (self.setup.buckets[follower.bucket].name, "", false);
        follower.taken += u64::from(response.status == 200);
        for (field, text) in response.body.lines().filter_map(|line| line.split_once(": ")) {
            match (field, kind) {
                ("id", _) => follower.id = Some(text.into()),
                ("event", _) => kind = text,
                ("data", "gap") => (has_gap, follower.gap, follower.told) = (true, Some(now), BTreeMap::new()),
                ("data", "put" | "delete" | "conflict" | "expire") => {
                    let data: Value = serde_json::from_str(text).expect("an event has JSON");
                    let key = Key::new(bucket, data["key"].as_str().expect("a key")).expect("a valid key");
                    follower.told.insert(key, (data["etag"].as_str().map(str::to_owned), now));
                    self.history.count("kept changes");
                }
                _ => {}
            }
        }
        self.trace.event(now, 0, "follows", response.status.into(), || format!("{bucket}: {:?}", response.body));
        let follower = &self.followers[index];
        let is_told = |write: &&WriteRecord| follower.told.get(&write.key).is_some_and(|(_, at)| *at >= write.began);
        let missed =
            asked.writes.iter().filter(|write| kind == "end" && !is_told(write) && follower.gap < Some(write.began));
        let missed = missed.filter(|write| !self.history.may_be_lost(write));
        let mut found = Vec::from_iter(missed.map(|write| format!("no event for {write:?}")));
        found.extend((has_gap && !self.may_have_gap(follower.bucket)).then(|| format!("{bucket} has a gap")));
        self.violated(NAME, found);
        kind == "end"
    }

    fn may_have_gap(&self, bucket: usize) -> bool {
        let losses = |extent| self.history.losses.iter().filter(|loss| loss.extent == extent).count();
        let plan = &self.setup.buckets[bucket];
        let has_one_owner = plan.n == 1 || plan.resizes.iter().any(|(_, n)| *n == 1);
        exclusions::KEPT_GAP.applies_if(losses(Extent::AllCopies) > 0 || has_one_owner && losses(Extent::OneDisk) > 0)
            || exclusions::WRONG_CLOCKS.applies_if(self.clocks_are_wrong_from.is_some())
    }

    /// Compares what the followers were told with what a GET returns, once the replicas are equal.
    pub(crate) async fn judge_followers(&mut self) {
        for index in 0..self.followers.len() {
            let plan = self.setup.buckets[self.followers[index].bucket].clone();
            let Some(node) = self.any_answering() else { return };
            let gets = plan.keys.iter().map(|key| request("HEAD", format!("/v1/kv/{}/{}", plan.name, key.key()), ""));
            let answers = self.call_all(node, gets).await;
            if !self.catch_up(index).await {
                let is_excused = exclusions::ABSENT_MEMBER.applies_if(!self.are_all_members_here());
                self.violated(NAME, (!is_excused).then(|| format!("the follower of {} does not catch up", plan.name)));
                continue;
            }
            for (key, answer) in plan.keys.iter().zip(answers) {
                let Some(answer) = answer.filter(|answer| [200, 300, 404].contains(&answer.status)) else { continue };
                let etag = answer.headers.iter().find(|(name, _)| name.eq_ignore_ascii_case("etag"));
                let etag = etag.map(|(_, etag)| etag.trim_matches('"')).filter(|_| answer.status != 404);
                let (follower, has_losses) = (&self.followers[index], !self.history.losses.is_empty());
                let told = follower.told.get(key).map(|(etag, _)| etag.as_deref());
                let differs = told.or(follower.gap.is_none().then_some(None)).is_some_and(|told| told != etag);
                let has_vanished =
                    || told.flatten().is_some() && has_losses && !self.was_acknowledged_last(key, follower);
                if differs && !exclusions::VANISHED_WRITE.applies_if(has_vanished()) {
                    self.violated(NAME, [format!("{key:?} has {etag:?}, but its last event had {told:?}")]);
                }
                self.history.count("keys of followers compared");
            }
        }
    }

    /// Whether a write of the key that no fault can have destroyed began after the follower's last event of it.
    fn was_acknowledged_last(&self, key: &Key, follower: &Follower) -> bool {
        let writes = self.history.keys.get(key).into_iter().flat_map(|it| &it.acknowledged).map(|it| &it.write);
        let told_at = follower.told.get(key).map(|(_, at)| *at);
        writes.filter(|write| Some(write.began) > told_at).any(|write| !self.history.may_be_lost(write))
    }
}
