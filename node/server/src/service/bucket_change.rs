//! Changes the properties of a bucket (docs/decisions/0060-the-catalogue.md).
//!
//! Most changes are one edit of the catalogue. Another mode, and another N without a resize, need an empty bucket. It is
//! fenced first, so that it stays empty until the change is decided. `rules.rs` has the edits, without I/O.

mod request;
pub(super) mod rules;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use rondo_coordinator::{Bucket, ConsistencyLevel, Indexes, ListAnswer, ListRequest, QuorumKind};
use rondo_ring::topology::Role;
use rondo_ring::{ClusterVersion, KeyGroup, NodeId, View};
use rondo_simulation::{mutant, reached};
use serde_json::{Map, Value};

use crate::base::workers::Worker;
use crate::catalogue::error::BucketError;
use crate::membership::Membership;
use crate::observe::forecast::{Proposal, Resize, SpaceCheck};
use crate::request::drive::Driver;
use crate::service::{Service, SharedServices};
pub use request::{BucketRequest, ChangedBucket};
use rules::{Change, Content, Finding, Need, Step};

/// How often a bucket is examined if other clients change it meanwhile.
const ATTEMPTS_MAX: usize = 4;
/// The time for one listing that finds out whether a bucket is empty.
const LISTING_MAX: Duration = Duration::from_secs(5);
/// After this time, every node lifts a fence. The one that has set it may have failed.
const FENCE_MAX: Duration = Duration::from_secs(12);
/// Interval at which a node looks for such fences.
const FENCE_INTERVAL: Duration = Duration::from_secs(1);
/// The time in which gossip takes an entry of the registry to every node that is up.
const SPREADING: Duration = Duration::from_secs(1);

impl Service {
    /// Changes these properties of a bucket, or resets all. Returns all properties after the change. A majority of the voters
    /// has them then, and they are in force on the members that answer.
    pub async fn set_bucket(&self, name: &str, fields: Option<Map<String, Value>>) -> Result<Bucket, BucketError> {
        Ok(self.change_bucket(name, fields.into(), SpaceCheck::Enforce).await?.after)
    }

    /// Like [`set_bucket`](Self::set_bucket), for any change.
    pub async fn change_bucket(
        &self,
        name: &str,
        request: BucketRequest,
        space: SpaceCheck,
    ) -> Result<ChangedBucket, BucketError> {
        let view = self.view().ok_or(BucketError::NotServing)?;
        if KeyGroup::applies_to(name) && view.cluster_version() < ClusterVersion::GROUPS {
            return Err(BucketError::NoGroupsYet);
        }
        let (defaults, resized) = (self.buckets().chosen(), view.topology().resized(name));
        let (now_us, last_loss) = (self.wall_us(), view.topology().losses().iter().max().copied().unwrap_or(0));
        let change = Arc::new(Change { name: name.into(), request, defaults, resized, now_us, last_loss });
        check_known_to_all(&change, &self.bucket(name), view.cluster_version())?;
        if space == SpaceCheck::Enforce {
            self.check_space_for(&change).await?;
        }

        let changing =
            Changing { membership: self.shared.membership.clone(), driver: self.driver.clone(), view, change };
        // In a task of its own, so that a client that disconnects leaves no fence.
        rondo_host::spawn(changing.run()).await.map_err(|_| BucketError::Storage("shutting down".into()))?
    }

    /// Whether a majority of the replicas shows a key in the bucket. False if they do not answer in time.
    pub async fn shows_keys(&self, name: &str) -> bool {
        let Some(view) = self.view() else { return false };
        let (driver, view) = (&self.driver, &view);
        let listing = listing(driver, name, &self.bucket(name), ConsistencyLevel::Quorum);

        let page_after = |after| {
            let request = ListRequest { after, ..listing.clone() };
            async move { driver.list(request, view, None, None).await.ok() }
        };
        matches!(first_key(page_after).await, Content::Key(_))
    }

    /// Refuses a higher N whose replicas would not fit on the disks.
    async fn check_space_for(&self, change: &Change) -> Result<(), BucketError> {
        let current = self.bucket(&change.name);
        // The edit refuses an invalid change, by the latest properties.
        let Ok(wanted) = change.wanted(&current, &change.defaults) else { return Ok(()) };
        if wanted.n <= current.n {
            return Ok(());
        }

        let resize = Some(Resize::Bucket(change.name.clone(), wanted.n));
        self.admin().check_space(Proposal { changes: Vec::new(), resize }).await.map_err(BucketError::NoSpace)
    }
}

/// Refuses the properties that members of an earlier release would ignore.
fn check_known_to_all(change: &Change, current: &Bucket, version: ClusterVersion) -> Result<(), BucketError> {
    // Only the edit knows which other indexes the bucket has, so a single one is judged by itself.
    let current = &Bucket { indexes: Indexes::new(), ..current.clone() };
    let (Ok(Some(fields)), Ok(wanted)) = (change.request.fields(current), change.wanted(current, &change.defaults))
    else {
        return Ok(());
    };

    let errors = wanted.refused_in(version, &fields);
    if errors.is_empty() { Ok(()) } else { Err(BucketError::Refused(errors)) }
}

struct Changing {
    membership: Membership,
    driver: Arc<Driver>,
    view: Arc<View>,
    change: Arc<Change>,
}

impl Changing {
    async fn run(self) -> Result<ChangedBucket, BucketError> {
        let mut before = Bucket::clone(&self.driver.buckets.get(&self.change.name));
        for _ in 0..ATTEMPTS_MAX {
            let (finding, change) = (self.examine(before).await?, self.change.clone());
            let finishing = self.membership.edit(move |entries, writes| {
                change.finish(&finding, entries, writes).map(|step| (step, change.current(entries)))
            });
            let ((step, replaced), _) = finishing.await?;
            match step {
                Step::Done(after) => return Ok(ChangedBucket { before: replaced, after }),
                Step::Spreading(after) => {
                    tokio::time::sleep(SPREADING).await;
                    return Ok(ChangedBucket { before: replaced, after });
                }
                Step::Examine(current) => before = current,
            }
        }
        Err(BucketError::Contended)
    }

    /// Finds out what the change must know of the bucket. One with data is never fenced, so its clients notice nothing.
    async fn examine(&self, of: Bucket) -> Result<Finding, BucketError> {
        let need = match self.change.need(&of, &self.change.defaults) {
            // This node may not have heard of the last change of the indexes. The edit will tell.
            Err(BucketError::IndexExists { .. } | BucketError::NoSuchIndex(_)) => Need::Nothing,
            need => need?,
        };
        let content = self.content(need, &of, None).await;
        if content != Content::Empty {
            return Ok(Finding { of, fence: None, content });
        }
        let (change, id, before) = (self.change.clone(), rondo_host::random(), of.clone());
        let (fence, fenced) =
            self.membership.edit(move |entries, writes| change.fence(&before, id, entries, writes)).await?;
        let trusts_first_look = fence.is_none() || mutant("looks only before the fence");
        let content = if trusts_first_look { content } else { self.content(need, &of, Some(&fenced)).await };
        Ok(Finding { of, fence, content })
    }

    /// `fenced`: the members whose answers count, because they take no more writes.
    async fn content(&self, need: Need, bucket: &Bucket, fenced: Option<&BTreeSet<NodeId>>) -> Content {
        let view = self.newest_view();
        let mut members = view.topology().members().iter().filter(|member| member.role != Role::Lost);
        let are_all_fenced = fenced.is_some_and(|fenced| members.all(|member| fenced.contains(&member.id)));
        match need {
            Need::Nothing => Content::Unknown,
            // A member that lacks the fence would go on writing to the old replicas.
            Need::NothingToMove(_) if fenced.is_some() && !are_all_fenced => Content::Unknown,
            // Followers need the rows of deleted keys, which no listing shows.
            Need::NothingToMove(_) if bucket.keep_changes.is_some() => Content::Unknown,
            // Any replica may have the only copy, or have missed a delete. A future one may have rows of an earlier time.
            Need::NothingToMove(n) => {
                let widest = n.max(bucket.n).max(view.topology().n()).into();
                let listing = ListRequest { n: widest, ..self.listing(bucket, ConsistencyLevel::All) };
                let page = self.page(listing, fenced).await;
                let is_empty = page.is_some_and(|page| !page.has_met_values && page.next.is_none());
                if is_empty { Content::Empty } else { Content::Unknown }
            }
            Need::NoKey => {
                let search = |r| self.search(self.listing(bucket, r), fenced);
                let of_all = if are_all_fenced { search(ConsistencyLevel::All).await } else { Content::Unknown };
                if of_all == Content::Unknown { search(ConsistencyLevel::Quorum).await } else { of_all }
            }
        }
    }

    async fn search(&self, listing: ListRequest, among: Option<&BTreeSet<NodeId>>) -> Content {
        first_key(|after| self.page(ListRequest { after, ..listing.clone() }, among)).await
    }

    async fn page(&self, listing: ListRequest, among: Option<&BTreeSet<NodeId>>) -> Option<ListAnswer> {
        if self.driver.clock.now() >= listing.deadline {
            return None;
        }
        self.driver.list(listing, &self.newest_view(), among, None).await.ok()
    }

    fn newest_view(&self) -> Arc<View> {
        (self.driver.newest_view)().unwrap_or_else(|| self.view.clone())
    }

    fn listing(&self, bucket: &Bucket, r: ConsistencyLevel) -> ListRequest {
        listing(&self.driver, &self.change.name, bucket, r)
    }
}

/// The request for the first key of a bucket.
fn listing(driver: &Driver, name: &str, bucket: &Bucket, r: ConsistencyLevel) -> ListRequest {
    ListRequest {
        bucket: name.into(),
        selection: Default::default(),
        only_siblings: false,
        progress: None,
        after: None,
        limit: 1,
        n: bucket.first_n(),
        r,
        quorum: QuorumKind::Strict,
        conflict: bucket.conflict,
        now_us: driver.local.store().clock().now_us(),
        deadline: driver.clock.now() + LISTING_MAX,
    }
}

/// Asks for pages until one has a key, or an intent. A page can be empty although keys follow.
async fn first_key<F: Future<Output = Option<ListAnswer>>>(page_after: impl Fn(Option<String>) -> F) -> Content {
    let mut after = None;
    while let Some(mut page) = page_after(after).await {
        match (page.items.pop().map(|item| item.key).or(page.locked), page.next) {
            (Some(key), _) => return Content::Key(key),
            (None, None) => return Content::Empty,
            (None, next) => after = next,
        }
    }
    Content::Unknown
}

/// Lifts the fences that no change follows, for as long as the process lives.
pub(crate) async fn lift_abandoned_fences(shared: Arc<SharedServices>, worker: Worker) {
    let mut seen = BTreeMap::new();
    while !mutant("keeps abandoned fences") {
        tokio::time::sleep(FENCE_INTERVAL).await;
        let now = shared.clock.now();
        let since = |fence| seen.remove_entry(&fence).unwrap_or((fence, now));
        seen = shared.buckets.fences().into_iter().map(since).collect();
        for ((name, id), _) in seen.iter().filter(|(_, since)| now >= **since + FENCE_MAX) {
            reached("abandoned fences");
            let _job = worker.job();
            let change = Change {
                name: name.clone(),
                request: BucketRequest::Reset,
                defaults: shared.buckets.chosen(),
                resized: None,
                now_us: 0,
                last_loss: 0,
            };
            let id = Some(*id);
            if let Err(error) =
                shared.membership.edit(move |entries, writes| Ok(change.lift(id, entries, writes))).await
            {
                worker.failed("could not lift the write fence of a bucket");
                tracing::warn!(bucket = name, %error, "a change to the bucket was interrupted, so it does not accept \
                    writes yet");
            }
        }
    }
}

#[cfg(test)]
mod tests;
