//! Plans the restore of one bucket, from its saved properties and from its state in the cluster.
//!
//! It chooses the bucket's properties, the policy that decides which keys are written, and the W of the writes. If the
//! bucket cannot safely take the saved keys, the reason goes into `BucketPlan::conflict`, and the restore leaves the
//! bucket out. That field is unrelated to the bucket property `conflict`, which says how concurrent writes are
//! resolved.
//!
//! *Saved* means in the backup. The type `Bucket` holds a bucket's properties, and the plan has three sets of them. For
//! example, if a bucket with a rate limit is restored into a new cluster:
//!
//! - `before` is the cluster's defaults.
//! - `during` is the saved properties without the limit, which would slow the restore down.
//! - `after` is the saved properties.
//!
//! A plain restore overwrites every key. A *requested policy* (`Policy::requested`) restores only some keys, while
//! clients keep writing: `--missing` those that have no value, and `--undo-from` those that were changed in a window of
//! time.

use std::num::NonZeroU64;

use http::StatusCode;
use jiff::{SignedDuration, Timestamp};
use rondo_api::Cluster;
use rondo_client::{Request, encoded};
use rondo_coordinator::{Bucket, ConsistencyLevel, LevelUse, RequestedLevel};
use rondo_ring::ClusterVersion;
use rondo_storage::versions::Conflict;
use serde_json::{Map, Value};

use super::current::{CurrentKey, date_header};
use super::plan::{BucketPlan, SavedStats, WriteMode};
use super::policy::Policy;
use super::properties::{self, Properties};
use crate::bulk::backup::arguments::RestoreArgs;
use crate::bulk::nodes::BulkClient;
use crate::catalogue::buckets::Buckets;
use crate::terminal::failure::Failure;
use crate::terminal::output::say;

/// The key that is read to find out whether the nodes report when a key was last written. It need not exist, and its
/// name is valid in every kind of bucket.
const PROBE_KEY: &str = "rondo/restore";

/// How far a response's `Date` may be behind the node's clock. It is rounded down to a second, and a server may cache
/// it for another second.
const DATE_LAG_MAX: SignedDuration = SignedDuration::from_secs(2);

/// What planning knows of the cluster.
pub(super) struct BucketPlanner<'a> {
    args: &'a RestoreArgs,
    nodes: &'a BulkClient<'a>,
    cluster_buckets: Buckets,

    /// The properties of a bucket that has not been configured.
    defaults: Bucket,

    member_count: usize,
    pub(super) cluster_id: String,

    /// The value of `--w`.
    requested_w: Option<RequestedLevel>,
}

/// A bucket in the cluster, before the restore.
struct CurrentBucket {
    properties: Bucket,
    holds_keys: bool,
}

impl<'a> BucketPlanner<'a> {
    pub(super) async fn new(
        args: &'a RestoreArgs,
        cluster_buckets: Buckets,
        nodes: &'a BulkClient<'a>,
    ) -> Result<Self, Failure> {
        let requested_w = args.write.w.as_deref().map(str::parse).transpose();
        let requested_w = requested_w.map_err(|why| Failure::Failed(format!("--w: {why}")))?;

        let response = nodes.send(&Request::get("/v1/cluster")).await?.successful()?;
        let node_time = date_header(&response, "Date").unwrap_or_else(Timestamp::now);
        check_window_has_ended(args, node_time)?;

        // From release 0.5.0 on, a value that `--missing` or `--undo-from` restores loses against a concurrent write.
        let cluster: Cluster = response.json()?;
        let version = cluster.upgrade.as_ref().map(|upgrade| upgrade.cluster_version);
        let protects_clients = version.is_some_and(|version| version >= ClusterVersion::RESTORED_VERSIONS.0);
        if !protects_clients && Policy::requested(args).is_some() {
            say("warning: the upgrade is not finished, so a restored value can hide a concurrent write");
        }

        let defaults = properties::parse(&cluster_buckets.defaults, &Bucket::default())?;
        Ok(Self {
            args,
            nodes,
            cluster_buckets,
            defaults,
            member_count: cluster.members.len(),
            cluster_id: cluster.cluster_id,
            requested_w,
        })
    }

    /// Completes the plan of a bucket.
    ///
    /// The caller has set only its `name`, the statistics of its `saved` keys, and `is_original`: whether this is the
    /// very bucket that was backed up, with the same name in the same cluster.
    pub(super) async fn plan(
        &self,
        bucket: &mut BucketPlan,
        saved_properties: &Map<String, Value>,
    ) -> Result<(), Failure> {
        let current = self.read_bucket(&bucket.name).await?;

        // With `--ttl`, the bucket keeps its current TTL. The saved one may be the mistake that made the keys expire.
        let mut saved_properties = properties::parse(saved_properties, &self.defaults)?;
        if self.args.ttl.is_some() {
            saved_properties.ttl = current.properties.ttl;
        }

        bucket.holds_keys = current.holds_keys;
        // A bucket that has not been configured here gets the saved properties. Any other keeps its own, unless it must
        // become linearizable.
        bucket.properties = Properties::choose(saved_properties, current.properties, &self.defaults);

        // True if the restore would make the bucket linearizable, or make it hold documents. That works only while it
        // is empty, which `find_conflict` checks.
        let needs_mode_change = !bucket.properties.before.stores_like(&bucket.properties.after);
        self.adjust_properties(bucket, needs_mode_change);
        bucket.conflict = find_conflict(bucket, needs_mode_change);

        // A bucket is `lost` if `rondo recover` has closed it to clients, because it has lost keys.
        bucket.is_lost = self.cluster_buckets.buckets.iter().any(|listed| listed.name == bucket.name && listed.lost);
        // The policy is the requested one, if any. Otherwise a lost bucket, or a restore from `--disks`, compares each
        // key with the cluster's first, and any other restore overwrites.
        bucket.policy = Policy::for_bucket(self.args, bucket.is_lost, &bucket.properties.after);
        bucket.write_mode = self.write_mode(&bucket.properties.after, &bucket.policy);
        self.warn_if_w_is_lowered(bucket);

        if Policy::requested(self.args).is_some() && bucket.saved.keys > 0 {
            self.check_requested_policy(bucket).await?;
        }
        Ok(())
    }

    /// Revises the chosen properties: a bucket that is in use keeps its own, and limits that would hinder the restore
    /// are lifted.
    fn adjust_properties(&self, bucket: &mut BucketPlan, needs_mode_change: bool) {
        // `--missing` and `--undo-from` are meant for buckets that clients go on using. So assume clients if the bucket
        // holds keys. Assume them in an empty bucket too, if it is the very one that was backed up (`is_original`) and
        // its mode still fits.
        let is_in_use = bucket.holds_keys || (bucket.is_original && !needs_mode_change);
        let has_clients = Policy::requested(self.args).is_some() && is_in_use;

        if bucket.holds_keys && self.args.key.is_some() {
            // Restoring a single key changes no properties.
            bucket.properties.keep_unchanged();
        } else if has_clients {
            // Such a restore keeps what was written after the backup, so it keeps later changes of the properties too.
            // The exception is limits that an earlier, interrupted restore has lifted. Those are put back.
            bucket.properties.keep_with_limits_restored();
        }

        // Limits are lifted only in a bucket without clients. In one with clients, they may be holding a faulty client
        // back.
        if !has_clients && limits_hinder(&bucket.saved, &bucket.properties.after) {
            bucket.properties.lift_limits();
        }
    }

    /// Checks that `--missing` or `--undo-from` can be applied to a bucket.
    ///
    /// A linearizable bucket that the operator has not asked for explicitly is left out, by setting `bucket.conflict`.
    /// An error means that the read has failed, or that the nodes or the token do not support these policies. The
    /// caller then leaves the bucket out as failed, and goes on with the others.
    async fn check_requested_policy(&self, bucket: &mut BucketPlan) -> Result<(), Failure> {
        let allows_registers = self.args.bucket.is_some() || self.args.key.is_some() || self.args.overwrite_registers;
        if bucket.properties.after.is_linearizable() && !allows_registers {
            let why = "it is linearizable, so released locks could return and counters could go backwards; to \
                 restore it, name it with --bucket";
            bucket.conflict.get_or_insert(why.into());
            return Ok(());
        }

        // These policies need to know when each key was last written. Nodes report that from release 0.5.0 on, to a
        // client with the admin scope. One read shows whether they do.
        let read = CurrentKey::read(self.nodes, &bucket.name, PROBE_KEY, bucket.properties.r_before()).await?;
        let probe = read.map_err(Failure::Failed)?;
        bucket.policy.check_node_support(&probe).map_err(Failure::Failed)
    }

    /// Chooses how the keys are written. In a linearizable bucket, `CreateRegisters` writes only keys that have no
    /// value, and `OverwriteRegisters` may replace one. An eventual bucket needs a W.
    fn write_mode(&self, properties: &Bucket, policy: &Policy) -> WriteMode {
        if properties.is_linearizable() {
            // Any policy but a plain overwrite is *conditional*: it reads each key first, and replaces it only if it is
            // still unchanged. So it cannot undo a client's concurrent write.
            let may_overwrite = self.args.overwrite_registers || policy.is_conditional();
            return if may_overwrite { WriteMode::OverwriteRegisters } else { WriteMode::CreateRegisters };
        }

        let w = match self.requested_w {
            Some(RequestedLevel::Exact(w)) => w,
            Some(RequestedLevel::Strong) => properties.strong_level(LevelUse::Write),
            None => properties.w,
        };

        // This cluster may be smaller than the one that was backed up. A W that it cannot reach becomes `all`.
        let replicas = self.member_count.min(properties.n.get().into());
        match w {
            ConsistencyLevel::Count(count) if usize::from(count) > replicas => {
                WriteMode::Eventual(ConsistencyLevel::All)
            }
            w => WriteMode::Eventual(w),
        }
    }

    fn warn_if_w_is_lowered(&self, bucket: &BucketPlan) {
        if let Some(RequestedLevel::Exact(asked)) = self.requested_w
            && let WriteMode::Eventual(w) = bucket.write_mode
            && asked != w
        {
            say(&format!("warning: bucket {} has fewer than {asked} replicas, so --w {w} is used", bucket.name));
        }
    }

    async fn read_bucket(&self, name: &str) -> Result<CurrentBucket, Failure> {
        let request = Request::get(format!("/v1/buckets/{}", encoded(name)));
        let response = self.nodes.send(&request).await?;

        // A token without the scope `read` has only the list of buckets, whose counts can be some seconds old.
        if response.status == StatusCode::FORBIDDEN {
            let properties = properties::parse(self.cluster_buckets.properties(name), &self.defaults)?;
            let holds_keys = self.cluster_buckets.buckets.iter().any(|listed| listed.name == name && listed.keys > 0);
            return Ok(CurrentBucket { properties, holds_keys });
        }

        let properties = properties::parse(&response.successful()?.json()?, &self.defaults)?;
        let holds_keys = self.lists_any_key(name, &properties).await?;
        Ok(CurrentBucket { properties, holds_keys })
    }

    async fn lists_any_key(&self, name: &str, properties: &Bucket) -> Result<bool, Failure> {
        // With R=1, the listing needs no more replicas than a restore with a small W.
        let r = if properties.is_linearizable() { "" } else { "&r=1" };
        let first_path = format!("/v1/kv/{}?limit=1{r}", encoded(name));

        let mut path = first_path.clone();
        loop {
            let page: Value = self.nodes.send(&Request::get(path)).await?.successful()?.json()?;
            if page["items"].get(0).is_some() {
                return Ok(true);
            }

            // A page can be empty although more pages follow.
            let Some(cursor) = page["next"].as_str() else { return Ok(false) };
            path = format!("{first_path}&cursor={}", encoded(cursor));
        }
    }
}

/// Whether the bucket's limits would reject a saved key, or would make the restore take more than a second.
fn limits_hinder(saved: &SavedStats, properties: &Bucket) -> bool {
    let exceeds = |amount: u64, per_second: Option<NonZeroU64>| per_second.is_some_and(|rate| amount > rate.get());

    exceeds(saved.keys, properties.limits.requests_per_second)
        || exceeds(saved.bytes, properties.limits.bytes_per_second)
        || !saved.fits(properties)
}

/// Returns why the bucket in the cluster cannot take the saved keys, if there is a reason.
fn find_conflict(bucket: &BucketPlan, needs_mode_change: bool) -> Option<String> {
    let after = &bucket.properties.after;

    if needs_mode_change && bucket.holds_keys {
        let was = if after.holds_documents() {
            "had conflict=merge, but does not"
        } else {
            "was linearizable, but is eventual"
        };
        return Some(format!("it {was} here, and it is not empty; drop it, or use --as"));
    }

    let keeps_siblings = !after.is_linearizable() && after.conflict == Conflict::Siblings;
    if bucket.saved.versions_max > 1 && !keeps_siblings {
        let why = "its keys have siblings, which the bucket in this cluster would not keep; reset it, or use --as";
        return Some(why.into());
    }

    None
}

/// Rejects an `--undo-until` that is in the future by the nodes' clock. The restore would then also undo what clients
/// write while it runs.
fn check_window_has_ended(args: &RestoreArgs, now: Timestamp) -> Result<(), Failure> {
    if let Some(until) = args.undo_until
        && until.duration_since(now) > DATE_LAG_MAX
    {
        return Err(Failure::Usage(format!("--undo-until: {until} is in the future; the nodes' clock shows {now}")));
    }

    Ok(())
}
