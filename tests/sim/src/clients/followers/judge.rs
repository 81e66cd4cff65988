//! What a follower can rely on: it ends with exactly the bucket, and gets a gap only if something that it needs is lost.

use std::collections::BTreeSet;
use std::time::Duration;

use super::{Follower, Received, SPREADING, Values, dumped, header, listing_of};
use crate::exclusions::{self, Extent, Loss};
use crate::history::{At, WriteRecord};
use crate::plan::faults::{Fault, FaultPlan};
use crate::plan::groups::watched_prefix;
use crate::plan::setup::BucketPlan;
use crate::world::World;
use crate::world::http::request;

/// Name of the invariant.
pub const NAME: &str = "a follower of kept changes ends with exactly the bucket";
/// Name of the invariant about gaps.
pub const NO_NEEDLESS_GAP: &str = "a follower gets a gap only after a loss in its bucket";
/// Name of the invariant about planned moves.
pub const NO_REPLAY: &str = "a follower gets no key because it has moved";
/// Name of the invariant about cuts between regions.
pub const GETS_THROUGH: &str = "a follower needs only the region that has its bucket";

/// By then every replica has noted a value that has expired, whatever its clock.
const NOTING: Duration = Duration::from_secs(4);

/// The longest catch-up within a region. A question to a member that is cut off takes longer.
const AT_HOME_MAX: Duration = Duration::from_millis(2_500);

/// What was known when a request began.
pub(super) struct Asked {
    pub(super) at: At,
    pub(super) taken: u64,
    /// Whether it asks for changes. Otherwise it is a listing.
    pub(super) has_copy: bool,
    /// The acknowledged writes that a majority has.
    writes: Vec<WriteRecord>,
    /// Whether all replicas of the bucket are in the node's region, and nothing fails there.
    is_at_home: bool,
}

impl Asked {
    /// The same for a follower that does not read up to the end.
    pub(super) fn without_end(self) -> Self {
        Self { is_at_home: false, ..self }
    }
}

impl World {
    fn plan_of(&self, follower: &Follower) -> Option<&BucketPlan> {
        self.setup.buckets.iter().find(|plan| plan.name == follower.bucket)
    }

    pub(super) fn asked(&self, index: usize, node: usize) -> Asked {
        let (follower, setup) = (&self.followers[index], &self.setup);
        let keys = self.plan_of(follower).into_iter().flat_map(|plan| &plan.keys);
        let keys = keys.filter(|key| key.key().starts_with(watched_prefix(&follower.bucket)));
        let acknowledged = keys.filter_map(|key| self.history.keys.get(key)).flat_map(|it| &it.acknowledged);
        let writes = acknowledged.map(|it| &it.write).filter(|write| !write.sloppy && 2 * write.w > write.n);
        let has_only_cuts = matches!(setup.plan.faults[..], [(Fault::SiteCut, _)])
            && FaultPlan { faults: Vec::new(), ..setup.plan.clone() }.is_calm()
            && !setup.is_moving();
        let has_one_region =
            setup.geography.is_some_and(|it| it.has_regions) && setup.n >= 6 && self.plan_of(follower).is_some();
        Asked {
            at: self.now,
            taken: follower.taken,
            has_copy: follower.copy.is_some(),
            writes: writes.cloned().collect(),
            is_at_home: has_only_cuts && has_one_region && self.nodes[node].site == 0,
        }
    }

    pub(super) fn judge_response(&mut self, index: usize, asked: &Asked, received: &Received) {
        let follower = &self.followers[index];
        let is_told =
            |write: &WriteRecord| follower.told.get(write.key.key()).is_some_and(|(_, at)| *at >= write.began);
        let missed = asked.writes.iter().filter(|write| received.has_end && !is_told(write));
        let missed = missed.filter(|write| follower.gap < Some(write.began) && !self.history.may_be_lost(write));
        let missed = Vec::from_iter(missed.map(|write| format!("no event for {write:?}")));
        let knew_all = self.setup.writes_until.is_some_and(|end| follower.caught_up >= Some(end + SPREADING));
        let replays = knew_all && self.setup.is_calm() && self.plan_of(follower).is_some() && received.events > 0;
        let has_needless_gap = received.has_gap
            && !self.may_have_gap(follower)
            && !exclusions::PROVISIONAL_GAP.applies_if(follower.has_weak_reads && received.is_provisional);
        // A change of the properties may have reached only some of the replicas.
        let is_prompt = received.has_end && self.now < asked.at + AT_HOME_MAX;
        let is_stuck = asked.is_at_home && !is_prompt && !follower.has_other_conflict;
        let bucket = follower.bucket.clone();
        self.violated(NAME, missed);
        self.violated(NO_REPLAY, replays.then(|| format!("{bucket} has {} events", received.events)));
        self.violated(NO_NEEDLESS_GAP, has_needless_gap.then(|| format!("{bucket} has a gap")));
        self.violated(GETS_THROUGH, is_stuck.then(|| format!("the follower of {bucket} waits for others")));
        self.history.add("catch-ups during a cut", (asked.is_at_home && !self.cuts.is_empty()).into());
    }

    fn may_have_gap(&self, follower: &Follower) -> bool {
        let is_in_bucket =
            |loss: &Loss| loss.keys.as_ref().is_none_or(|keys| keys.iter().any(|it| it.bucket() == follower.bucket));
        let losses = |extent| self.history.losses.iter().filter(move |loss| loss.extent == extent);
        let plan = self.plan_of(follower);
        let has_one_replica = plan.map_or(self.setup.n == 1, |it| it.n == 1 || it.resizes.iter().any(|(_, n)| *n == 1));
        // The model's buckets have replicas in each region, and local quorums.
        let has_lost_quorum = losses(Extent::AllCopies).any(is_in_bucket)
            || has_one_replica && losses(Extent::OneDisk).next().is_some()
            || plan.is_none() && self.lost_region.is_some();
        follower.has_other_conflict
            || exclusions::FEED_GAP.applies_if(has_lost_quorum)
            || exclusions::WRONG_CLOCKS.applies_if(self.clocks_are_wrong_from.is_some())
    }

    /// Compares each copy with its bucket, once the replicas are equal.
    pub(crate) async fn judge_followers(&mut self) {
        for index in 0..self.followers.len() {
            let bucket = self.followers[index].bucket.clone();
            let before = self.dump(&bucket).await;
            if self.plan_of(&self.followers[index]).is_none() {
                self.run_for(NOTING).await;
            }
            let has_caught_up = self.catch_up(index).await;
            let Some((before, after)) = before.zip(self.dump(&bucket).await).filter(|_| has_caught_up) else {
                let is_excused = exclusions::ABSENT_MEMBER.applies_if(!self.are_all_members_here());
                self.violated(NAME, (!is_excused).then(|| format!("the follower of {bucket} does not catch up")));
                continue;
            };
            self.compare_copy(index, &before, &after);
            self.compare_etags(index).await;
        }
    }

    async fn dump(&mut self, bucket: &str) -> Option<Values> {
        let node = self.any_answering()?;
        dumped(&self.call(node, listing_of(bucket)).await?)
    }

    /// A key that has expired between the two dumps may be in the copy or not.
    fn compare_copy(&mut self, index: usize, before: &Values, after: &Values) {
        let Follower { bucket, copy, .. } = &self.followers[index];
        let copy = copy.as_ref().expect("a follower that has caught up has a copy");
        let keys =
            BTreeSet::from_iter(copy.keys().chain(after.keys()).filter(|key| before.get(*key) == after.get(*key)));
        let has_ttls = self.plan_of(&self.followers[index]).is_none();
        let is_excused = || exclusions::WRONG_CLOCKS.applies_if(has_ttls && self.clocks_are_wrong_from.is_some());
        let wrong = keys.iter().filter(|key| copy.get(**key) != after.get(**key) && !is_excused());
        let wrong =
            wrong.map(|key| format!("{bucket}/{key} is {:?}, but the copy has {:?}", after.get(*key), copy.get(*key)));
        let (wrong, compared) = (Vec::from_iter(wrong), keys.len());
        self.violated(NAME, wrong);
        self.history.add("keys of followers compared", compared);
    }

    /// A follower without values has only the ETags. Planned buckets have no TTLs, so these stay as they are.
    async fn compare_etags(&mut self, index: usize) {
        let (Some(plan), Some(node)) = (self.plan_of(&self.followers[index]).cloned(), self.any_answering()) else {
            return;
        };
        let gets = plan.keys.iter().map(|key| request("HEAD", format!("/v1/kv/{}/{}", plan.name, key.key()), ""));
        for (key, answer) in plan.keys.iter().zip(self.call_all(node, gets).await) {
            let Some(answer) = answer.filter(|answer| [200, 404, 409].contains(&answer.status)) else { continue };
            let etag = header(&answer, "etag").map(|etag| etag.trim_matches('"')).filter(|_| answer.status != 404);
            let told = self.followers[index].told.get(key.key()).map(|(told, _)| told.as_deref());
            let wrong = told
                .filter(|told| *told != etag)
                .map(|told| format!("{key:?} has {etag:?}, but its last event had {told:?}"));
            self.violated(NAME, wrong);
        }
    }
}
