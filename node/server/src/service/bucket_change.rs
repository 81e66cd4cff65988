//! Changes the properties of a bucket (docs/internals/catalogue.md).
//!
//! Most changes are one edit of the catalogue. But some depend on whether the bucket is empty. A change of the mode, or
//! a switch to or from documents, is refused if the bucket has a key. A change of N takes effect at once in an empty
//! bucket, and otherwise needs a resize, which moves data. Such a change takes four steps:
//!
//! 1. List the bucket. If it does not seem empty, skip to step 4, so that its clients notice nothing.
//! 2. Fence the bucket with an edit of the catalogue. A member that has the fence accepts no writes to the bucket.
//! 3. List the bucket again, counting only the members that have confirmed the fence.
//! 4. Make or refuse the change, and lift the fence, in one edit.
//!
//! `examine` takes steps 1 to 3, and returns the bucket's `Content`. `Change::finish` in `rules.rs` is step 4:
//!
//! ```text
//! content                              a change of the mode   a change of N
//! Empty                                is made                takes effect at once
//! Key                                  is refused             (does not occur)
//! Unknown: not proved to be empty      fails                  needs a resize
//! ```
//!
//! If another client changes the bucket meanwhile, the steps start again. If this node fails after step 2, the other
//! nodes lift the fence after a timeout.
//!
//! Below cluster version 7, the properties are in the gossiped registry, which has no fences. A change of the mode then
//! skips steps 2 and 3, and waits for gossip to spread it.

mod request;
pub(super) mod rules;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use rondo_coordinator::{Bucket, ConsistencyLevel, Indexes, ListAnswer, ListRequest, QuorumKind};
use rondo_ring::topology::Role;
use rondo_ring::{ClusterVersion, KeyGroup, NodeId, ReplicationFactor, View};
use rondo_simulation::{mutant, reached};
use serde_json::{Map, Value};

use crate::base::workers::Worker;
use crate::catalogue::error::BucketError;
use crate::membership::Membership;
use crate::observe::forecast::{ProposedMove, Resize, SpaceCheck};
use crate::request::drive::Driver;
use crate::service::{Service, SharedServices};
pub use request::{BucketRequest, ChangedBucket};
use rules::{Change, ChangeStep, Content, Examination, Precondition};

/// How many times the steps are attempted if other clients change the bucket meanwhile.
const ATTEMPTS_MAX: usize = 4;
/// The time for one listing that finds out whether a bucket is empty.
const LISTING_MAX: Duration = Duration::from_secs(5);
/// A fence that lasts this long is abandoned: the node that set it may have failed, so any node lifts it.
const FENCE_MAX: Duration = Duration::from_secs(12);
/// Interval at which a node looks for abandoned fences.
const FENCE_INTERVAL: Duration = Duration::from_secs(1);
/// The time in which gossip takes an entry of the registry to every node that is up.
const REGISTRY_SPREAD_TIME: Duration = Duration::from_secs(1);

impl Service {
    /// Changes these properties of a bucket, or with `None` resets all of them. Returns all properties after the
    /// change. By then a majority of the voters has stored them, and they are in force on the members that respond.
    pub async fn set_bucket(&self, name: &str, fields: Option<Map<String, Value>>) -> Result<Bucket, BucketError> {
        let changed = self.change_bucket(name, fields.into(), SpaceCheck::Enforce).await?;
        Ok(changed.after)
    }

    /// Like [`set_bucket`](Self::set_bucket), for any change.
    pub async fn change_bucket(
        &self,
        name: &str,
        request: BucketRequest,
        space: SpaceCheck,
    ) -> Result<ChangedBucket, BucketError> {
        let view = self.view().ok_or(BucketError::NotServing)?;
        // The suffix of a bucket's name makes it a grouped bucket. Members below this cluster version would treat its
        // rows as damaged.
        if KeyGroup::applies_to(name) && view.cluster_version() < ClusterVersion::GROUPS {
            return Err(BucketError::NoGroupsYet);
        }

        // This has the request, and all else that is needed to compute the new properties.
        let change = Arc::new(Change {
            name: name.into(),
            request,
            // The cluster's default properties.
            defaults: self.buckets().current_defaults(),
            // The bucket's N in the topology, if it was ever resized.
            resized: view.topology().own_resize_entry(name),
            now_us: self.wall_us(),
            // The number of the last recovery from lost members that gave up most replicas of some keys.
            last_loss: view.topology().losses().iter().max().copied().unwrap_or(0),
        });

        check_known_to_all(&change, &self.bucket(name), view.cluster_version())?;
        if space == SpaceCheck::Enforce {
            self.check_space_for(&change).await?;
        }

        // The change runs in a task of its own, so that a client that disconnects leaves no fence behind.
        let task = ChangeTask { membership: self.shared.membership.clone(), driver: self.driver.clone(), view, change };
        rondo_host::spawn(task.run()).await.map_err(|_| BucketError::Storage("shutting down".into()))?
    }

    /// Whether a majority of the replicas shows a key in the bucket. False if they do not respond in time.
    pub async fn shows_keys(&self, name: &str) -> bool {
        let Some(view) = self.view() else { return false };
        let view = &view;
        let driver = &self.driver;
        let listing = first_key_listing(driver, name, &self.bucket(name), ConsistencyLevel::Quorum);

        let page_after = |after| {
            let request = ListRequest { after, ..listing.clone() };
            async move { driver.list(request, view, None, None).await.ok() }
        };
        matches!(first_key(page_after).await, Content::Key(_))
    }

    /// Refuses a higher N whose replicas would not fit on the disks.
    async fn check_space_for(&self, change: &Change) -> Result<(), BucketError> {
        let current = self.bucket(&change.name);

        // An invalid change is left for the edit to refuse, because only the edit sees the latest properties.
        let Ok(wanted) = change.wanted(&current, &change.defaults) else { return Ok(()) };
        if wanted.n <= current.n {
            return Ok(());
        }

        let resize = Some(Resize::Bucket(change.name.clone(), wanted.n));
        let proposal = ProposedMove { changes: Vec::new(), resize };
        self.admin().check_space(proposal).await.map_err(BucketError::NoSpace)
    }
}

/// Refuses a change that needs a later cluster version, because members of an earlier release would ignore it.
fn check_known_to_all(change: &Change, current: &Bucket, version: ClusterVersion) -> Result<(), BucketError> {
    // This node's copy of the bucket's indexes may be outdated, and could make a request to add an index look like a
    // conflict. So the check assumes that there are none yet.
    let current = &Bucket { indexes: Indexes::new(), ..current.clone() };

    // `fields` has the properties that the request sets, and `wanted` all properties after the change. A reset sets
    // none, and an invalid change is left for the edit to refuse.
    let Ok(Some(fields)) = change.request.fields(current) else { return Ok(()) };
    let Ok(wanted) = change.wanted(current, &change.defaults) else { return Ok(()) };

    let errors = wanted.refused_in(version, &fields);
    if errors.is_empty() { Ok(()) } else { Err(BucketError::Refused(errors)) }
}

/// Carries out one change, in the steps that the top of this file lists.
struct ChangeTask {
    membership: Membership,
    driver: Arc<Driver>,
    /// The view at the time of the request. It is only used if the node has no current one.
    view: Arc<View>,
    change: Arc<Change>,
}

impl ChangeTask {
    async fn run(self) -> Result<ChangedBucket, BucketError> {
        let mut bucket = Bucket::clone(&self.driver.buckets.get(&self.change.name));

        for _ in 0..ATTEMPTS_MAX {
            let examination = self.examine(bucket).await?;

            let change = self.change.clone();
            // The closure reads the catalogue's `entries` and appends to `writes`, on which the voters then decide.
            // `edit` returns the closure's result, and the members that have confirmed the edit.
            let finishing = self.membership.edit(move |entries, writes| {
                let step = change.finish(&examination, entries, writes)?;
                Ok((step, change.current(entries)))
            });
            let ((step, before), _) = finishing.await?;

            match step {
                ChangeStep::Done(after) => return Ok(ChangedBucket { before, after }),
                // Below cluster version 7, no fence stops writes in the old mode. The client must wait for gossip.
                ChangeStep::AwaitGossip(after) => {
                    tokio::time::sleep(REGISTRY_SPREAD_TIME).await;
                    return Ok(ChangedBucket { before, after });
                }
                // The examination is outdated, and nothing was changed. `current` has the latest properties.
                ChangeStep::ExamineAgain(current) => bucket = current,
            }
        }

        Err(BucketError::Contended)
    }

    /// Finds out whether the bucket is empty, if the change depends on that. Only a bucket that seems empty is fenced.
    async fn examine(&self, bucket: Bucket) -> Result<Examination, BucketError> {
        // The *precondition* says what the change needs to know of the content: `NoKey` for a change of the mode,
        // `NothingToMove` for a change of N, and `Nothing` for any other.
        let precondition = match self.change.precondition(&bucket, &self.change.defaults) {
            Ok(precondition) => precondition,
            // This node may not have heard of the last change of the indexes, so the edit decides on these errors.
            Err(BucketError::IndexExists { .. } | BucketError::NoSuchIndex(_)) => Precondition::Nothing,
            Err(error) => return Err(error),
        };

        let content = self.content(precondition, &bucket, None).await;
        if content != Content::Empty {
            return Ok(Examination { bucket, fence: None, content });
        }

        let change = self.change.clone();
        let fence_id = rondo_host::random();
        let examined = bucket.clone();
        let fencing = self.membership.edit(move |entries, writes| change.fence(&examined, fence_id, entries, writes));
        let (fence, fenced_members) = fencing.await?;

        // No fence was set: the registry has no fences, or another client has changed the bucket meanwhile. Step 4
        // deals with both.
        if fence.is_none() {
            return Ok(Examination { bucket, fence, content });
        }
        if mutant("looks only before the fence") {
            return Ok(Examination { bucket, fence, content });
        }

        // A client may have written a key between the first listing and the fence.
        let content = self.content(precondition, &bucket, Some(&fenced_members)).await;
        Ok(Examination { bucket, fence, content })
    }

    /// Lists the bucket, as thoroughly as the precondition demands.
    ///
    /// `fenced` is `None` before the fence. Afterwards it has the members that have confirmed the fence. Only their
    /// responses count, because the others may still accept writes.
    async fn content(&self, precondition: Precondition, bucket: &Bucket, fenced: Option<&BTreeSet<NodeId>>) -> Content {
        let view = self.newest_view();
        let mut members = view.topology().members().iter().filter(|member| member.role != Role::Lost);
        let are_all_fenced = fenced.is_some_and(|fenced| members.all(|member| fenced.contains(&member.id)));

        match precondition {
            // The change does not depend on the content, so nothing is listed.
            Precondition::Nothing => Content::Unknown,
            // The N changes. That needs a resize, unless every replica is empty. So `Unknown` is always a safe result.
            Precondition::NothingToMove(new_n) => {
                // A member that lacks the fence would go on writing to the old replicas.
                if fenced.is_some() && !are_all_fenced {
                    return Content::Unknown;
                }

                // Followers of the change feed need the rows of deleted keys, which no listing shows.
                if bucket.keep_changes.is_some() {
                    return Content::Unknown;
                }

                // Ask every node that can have rows of the bucket. `topology().n()` is the length of the full replica
                // lists.
                let widest_n = new_n.max(bucket.n).max(view.topology().n());
                if self.are_all_replicas_empty(bucket, widest_n, fenced).await {
                    Content::Empty
                } else {
                    Content::Unknown
                }
            }
            // The mode changes, or whether the values are documents. That is refused if the bucket has a key.
            Precondition::NoKey => {
                // Ask all replicas if that can succeed. Otherwise a majority has to do, so that the mode can still be
                // changed while a node is down.
                if are_all_fenced {
                    let content = self.find_key(bucket, ConsistencyLevel::All, fenced).await;
                    if content != Content::Unknown {
                        return content;
                    }
                }
                self.find_key(bucket, ConsistencyLevel::Quorum, fenced).await
            }
        }
    }

    /// Whether none of the first `n` replicas of any partition has a value of the bucket. False if one does not
    /// respond.
    ///
    /// Every replica is asked, because any of them may have the only copy of a value, or may have missed a delete. Even
    /// a node that is not a replica under the present N may have rows from an earlier time.
    async fn are_all_replicas_empty(
        &self,
        bucket: &Bucket,
        n: ReplicationFactor,
        among: Option<&BTreeSet<NodeId>>,
    ) -> bool {
        let listing = ListRequest { n: n.into(), ..self.listing(bucket, ConsistencyLevel::All) };
        let Some(page) = self.page(listing, among).await else { return false };
        // `has_met_values` is true even for a value that another replica's tombstone hides.
        !page.has_met_values && page.next.is_none()
    }

    /// Looks for any key of the bucket, at `r` replicas of each partition.
    async fn find_key(&self, bucket: &Bucket, r: ConsistencyLevel, among: Option<&BTreeSet<NodeId>>) -> Content {
        let listing = self.listing(bucket, r);
        first_key(|after| self.page(ListRequest { after, ..listing.clone() }, among)).await
    }

    /// Fetches one page, from the members in `among` if that is set. `None` if it fails, or the deadline has passed.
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
        first_key_listing(&self.driver, &self.change.name, bucket, r)
    }
}

/// The request for the first key of a bucket.
fn first_key_listing(driver: &Driver, name: &str, bucket: &Bucket, r: ConsistencyLevel) -> ListRequest {
    ListRequest {
        bucket: name.into(),
        selection: Default::default(),
        only_siblings: false,
        progress: None,
        after: None,
        limit: 1,
        // Requests carry the N with which the bucket began. The topology derives the N in force from it.
        n: bucket.first_n(),
        r,
        quorum: QuorumKind::Strict,
        conflict: bucket.conflict,
        now_us: driver.local.store().clock().now_us(),
        deadline: driver.clock.now() + LISTING_MAX,
    }
}

/// Fetches pages until one has a key. A key that a transaction has locked counts too.
async fn first_key<F: Future<Output = Option<ListAnswer>>>(page_after: impl Fn(Option<String>) -> F) -> Content {
    let mut after = None;
    loop {
        let Some(mut page) = page_after(after).await else { return Content::Unknown };

        let listed_key = page.items.pop().map(|item| item.key);
        if let Some(key) = listed_key.or(page.locked) {
            return Content::Key(key);
        }

        // A page can be empty although keys follow, so only the last page shows that the bucket is empty.
        if page.next.is_none() {
            return Content::Empty;
        }
        after = page.next;
    }
}

/// A background task on every node, which lifts each fence that it has seen for [`FENCE_MAX`].
pub(crate) async fn lift_abandoned_fences(shared: Arc<SharedServices>, worker: Worker) {
    // When this node first saw each fence that is in force, by bucket and fence id.
    let mut first_seen = BTreeMap::new();

    loop {
        if mutant("keeps abandoned fences") {
            return;
        }

        tokio::time::sleep(FENCE_INTERVAL).await;
        let now = shared.clock.now();

        let fences = shared.buckets.fences();
        first_seen.retain(|fence, _| fences.contains(fence));
        for fence in fences {
            first_seen.entry(fence).or_insert(now);
        }

        for ((name, fence_id), since) in &first_seen {
            if now >= *since + FENCE_MAX {
                lift_abandoned_fence(&shared, &worker, name, *fence_id).await;
            }
        }
    }
}

async fn lift_abandoned_fence(shared: &SharedServices, worker: &Worker, name: &str, fence_id: u64) {
    reached("abandoned fences");
    // The health checks see this background task as busy until the guard is dropped.
    let _job = worker.job();

    // Lifting a fence uses only the name and the defaults. The request is never applied.
    let change = Change {
        name: name.into(),
        request: BucketRequest::Reset,
        defaults: shared.buckets.current_defaults(),
        resized: None,
        now_us: 0,
        last_loss: 0,
    };

    let lifting = shared.membership.edit(move |entries, writes| Ok(change.lift(Some(fence_id), entries, writes)));
    if let Err(error) = lifting.await {
        worker.failed("could not lift the write fence of a bucket");
        tracing::warn!(bucket = name, %error, "a change to the bucket was interrupted, so it does not accept \
            writes yet");
    }
}

#[cfg(test)]
mod tests;
