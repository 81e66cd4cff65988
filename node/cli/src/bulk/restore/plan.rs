//! What a restore is going to do. Planning reads the backup and the cluster, and changes nothing.

use std::collections::BTreeMap;

use http::StatusCode;
use jiff::{SignedDuration, Timestamp};
use rondo_api::Cluster;
use rondo_api::backup::Transactions;
use rondo_backup::{BackupName, BackupReader, Damage, Manifest};
use rondo_client::{Request, encoded};
use rondo_coordinator::{Bucket, ConsistencyLevel, LevelUse, RequestedLevel};
use rondo_ring::ClusterVersion;
use rondo_storage::versions::Conflict;
use rondo_text::counted;
use serde_json::{Map, Value};

use super::compare::{self, Comparison};
use super::earlier;
use super::policy::Policy;
use super::present::{self, Present};
use super::properties::{self, Properties};
use super::selection::{Selection, refuse};
use super::tokens::Tokens;
use crate::bulk::backup::arguments::RestoreArgs;
use crate::bulk::nodes::Nodes;
use crate::catalogue::buckets::Buckets;
use crate::terminal::failure::Failure;
use crate::terminal::output::say;
use crate::terminal::progress::Progress;

/// The key that is read to find out what a node tells about keys. It is valid in every kind of bucket.
const PROBE_KEY: &str = "rondo/restore";

pub(super) struct Plan {
    /// `None` for old disks.
    pub(super) backup: Option<BackupName>,
    /// Where the keys come from, in words.
    pub(super) origin: String,
    /// By their names in the backup.
    pub(super) buckets: BTreeMap<String, BucketPlan>,
    pub(super) tokens: Tokens,
    pub(super) damage: Damage,
    /// Whether all of another cluster's backup is restored, as after the loss of that cluster.
    pub(super) is_succession: bool,
    /// What the restored keys will have of transactions. `None` if neither they nor the cluster have seen one.
    pub(super) transactions: Option<Transactions>,
    /// The number of keys that were written in the window of `--undo-from`, and that the backup lacks.
    pub(super) unsaved: u64,
}

#[derive(Debug, Default)]
pub(super) struct BucketPlan {
    /// The name in the cluster.
    pub(super) name: String,
    pub(super) content: Content,
    pub(super) properties: Properties,
    /// Whether the bucket in the cluster has any key.
    pub(super) holds_keys: bool,
    /// Whether it is the very bucket that was saved. Its clients may be running, even if all locks are free.
    pub(super) is_original: bool,
    /// `None` if the keys were not compared with the cluster's.
    pub(super) comparison: Option<Comparison>,
    pub(super) writing: Writing,
    pub(super) policy: Policy,
    /// Whether the bucket refuses its clients, because it has lost keys.
    pub(super) is_lost: bool,
    /// Why the bucket must not be restored over what is there.
    pub(super) conflict: Option<String>,
    /// Why it cannot be restored.
    pub(super) failure: Option<String>,
}

/// The selected keys of a bucket.
#[derive(Debug, Default)]
pub(super) struct Content {
    pub(super) keys: u64,
    /// How many of them have expired, by the clock of this machine.
    pub(super) expired: u64,
    pub(super) bytes: u64,
    /// At most this many further keys are lost to damage. Only known of whole buckets.
    pub(super) lost: u64,
    value_bytes_max: u64,
    versions_max: usize,
    versions_bytes_max: u64,
}

/// How the keys of a bucket are written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Writing {
    /// The cluster has all of them already.
    #[default]
    Needless,
    /// Over what is there, with this W.
    Eventual(ConsistencyLevel),
    /// Only where no client was faster.
    NewRegisters,
    OverRegisters,
}

/// What planning knows of the cluster.
struct Planner<'a> {
    args: &'a RestoreArgs,
    nodes: &'a Nodes<'a>,
    listed: Buckets,
    defaults: Bucket,
    members: usize,
    cluster_id: String,
    w: Option<RequestedLevel>,
}

impl Plan {
    pub(super) async fn make(
        args: &RestoreArgs,
        selection: &Selection,
        listed: Buckets,
        nodes: &Nodes<'_>,
    ) -> Result<Self, Failure> {
        let planner = Planner::new(args, listed, nodes).await?;
        let mut plan = Self::survey(args, selection).await?;
        let is_foreign = selection.backup().is_some_and(|backup| backup.manifest().cluster != planner.cluster_id);
        plan.is_succession = args.bucket.is_none() && selection.has_whole_buckets() && is_foreign;
        plan.tokens = match selection.backup() {
            Some(backup) if args.tokens => Tokens::plan(backup, &args.target.endpoint, &mut plan.damage).await?,
            Some(backup) if plan.is_succession => Tokens::left_out(backup, &args.target.endpoint).await,
            _ => Tokens::default(),
        };
        if plan.damage != Damage::default() && !args.skip_damaged {
            return Err(refuse(&[&plan.damage.files[..], &plan.losses()].concat()));
        }
        if plan.keys() == 0 && plan.damage.partitions.is_empty() {
            plan.explain_emptiness(args).await?;
        }
        for (name, bucket) in &mut plan.buckets {
            bucket.is_original = bucket.name == *name && !is_foreign;
            let planned = planner.bucket(bucket, &selection.buckets[name].properties).await;
            bucket.failure = planned.err().map(|failure| failure.message().into());
        }
        let is_compared = |bucket: &BucketPlan| args.dry_run || bucket.has_live_registers();
        compare::all(args, selection, &mut plan.buckets, nodes, is_compared).await?;
        plan.buckets
            .values_mut()
            .filter(|bucket| bucket.has_live_registers())
            .for_each(|bucket| bucket.guard_registers(args));
        Ok(plan)
    }

    /// Says that the backup has none of the selected keys, and which one has. A plain restore continues, because a bucket
    /// without keys still gets its properties.
    async fn explain_emptiness(&self, args: &RestoreArgs) -> Result<(), Failure> {
        let (origin, advice) = (&self.origin, earlier::advice(args, self.backup.as_ref()).await);
        if let Some(key) = &args.key {
            return Err(Failure::NotFound(format!("{origin} has no value for {key:?}{advice}")));
        }
        if Policy::chosen(args).is_some() {
            return Err(Failure::NotFound(format!("{origin} has no matching keys{advice}")));
        }
        say(&format!("warning: {origin} has no matching keys{advice}"));
        Ok(())
    }

    /// Reads and counts the selected keys.
    async fn survey(args: &RestoreArgs, selection: &Selection) -> Result<Self, Failure> {
        let (manifest, mut buckets) = (selection.backup().map(BackupReader::manifest), BTreeMap::new());
        for (saved_as, saved) in &selection.buckets {
            let name = args.other.as_ref().unwrap_or(saved_as).clone();
            let content = Content { lost: saved.live.keys, ..Content::default() };
            buckets.insert(saved_as.clone(), BucketPlan { name, content, ..BucketPlan::default() });
        }
        let (mut entries, now) = (selection.entries()?, Timestamp::now());
        let finished = manifest.map_or(now, Manifest::finished_at);
        let (mut progress, mut keys) = (Progress::new(None, "keys checked"), 0);
        while let Some(entry) = entries.next().await? {
            let content = &mut buckets.get_mut(entry.key.bucket()).expect("invariant: the bucket is selected").content;
            content.keys += 1;
            content.expired += u64::from(!entry.is_live(now));
            content.bytes += entry.sizes().sum::<u64>();
            content.lost = content.lost.saturating_sub(entry.is_live(finished).into());
            content.value_bytes_max = entry.sizes().fold(content.value_bytes_max, u64::max);
            content.versions_max = content.versions_max.max(entry.versions.len());
            content.versions_bytes_max = content.versions_bytes_max.max(entry.sizes().sum());
            keys += 1;
            progress.set(keys, None);
        }
        let mut damage = entries.damage();
        damage.files.extend_from_slice(&selection.damage.files);
        if damage.partitions.is_empty() || !selection.has_whole_buckets() {
            buckets.values_mut().for_each(|bucket| bucket.content.lost = 0);
        }
        let (backup, origin) = (manifest.map(|manifest| manifest.name.clone()), selection.origin.to_string());
        Ok(Self {
            backup,
            origin,
            buckets,
            tokens: Tokens::default(),
            damage,
            is_succession: false,
            transactions: None,
            unsaved: 0,
        })
    }

    /// The number of keys to send to the nodes, which leave out those that have expired.
    pub(super) fn keys(&self) -> u64 {
        self.contents().map(|content| content.keys).sum()
    }

    /// What the backup has of the buckets that are restored.
    pub(super) fn contents(&self) -> impl Iterator<Item = &Content> {
        self.buckets.values().filter(|bucket| bucket.obstacle().is_none()).map(|bucket| &bucket.content)
    }

    /// Says what the damage costs.
    pub(super) fn losses(&self) -> Vec<String> {
        let partitions = &self.damage.partitions;
        let rows =
            (!partitions.is_empty()).then(|| format!("the backup is missing rows from the partitions {partitions:?}"));
        let buckets = self.buckets.values().filter(|bucket| bucket.content.lost > 0);
        let keys = buckets.map(|bucket| {
            format!("bucket {} is missing up to {}", bucket.name, counted(bucket.content.lost, "key", "keys"))
        });
        rows.into_iter()
            .chain(keys)
            .chain(self.tokens.are_lost.then(|| "the backup is missing its tokens".into()))
            .collect()
    }
}

impl<'a> Planner<'a> {
    async fn new(args: &'a RestoreArgs, listed: Buckets, nodes: &'a Nodes<'a>) -> Result<Self, Failure> {
        let w = args
            .write
            .w
            .as_deref()
            .map(str::parse)
            .transpose()
            .map_err(|why| Failure::Failed(format!("--w: {why}")))?;
        let answer = nodes.send(&Request::get("/v1/cluster")).await?.successful()?;
        check_window(args, present::date(&answer, "Date").unwrap_or_else(Timestamp::now))?;
        let cluster: Cluster = answer.json()?;
        let is_upgrading =
            cluster.upgrade.as_ref().is_none_or(|it| it.cluster_version < ClusterVersion::RESTORED_VERSIONS.0);
        if is_upgrading && Policy::chosen(args).is_some() {
            say("warning: the upgrade is not finished, so a restored value can hide a concurrent write");
        }
        let defaults = properties::parse(&listed.defaults, &Bucket::default())?;
        Ok(Self { args, nodes, listed, defaults, members: cluster.members.len(), cluster_id: cluster.cluster_id, w })
    }

    async fn bucket(&self, plan: &mut BucketPlan, saved: &Map<String, Value>) -> Result<(), Failure> {
        let (before, holds_keys) = self.examine(&plan.name).await?;
        let mut saved = properties::parse(saved, &self.defaults)?;
        if self.args.ttl.is_some() {
            // The saved TTL may be the very mistake.
            saved.ttl = before.ttl;
        }
        let mut properties = Properties::choose(saved, before, &self.defaults);
        let needs_mode = !properties.before.stores_like(&properties.after);
        // A change of the properties is a later write too, and the limits may be what holds a bad client back.
        let has_clients = Policy::chosen(self.args).is_some() && (holds_keys || plan.is_original && !needs_mode);
        if holds_keys && self.args.key.is_some() {
            properties.keep();
        } else if has_clients {
            properties.keep_own();
        }
        let limits = properties.after.limits;
        let needs = [(plan.content.keys, limits.requests_per_second), (plan.content.bytes, limits.bytes_per_second)];
        let would_crawl = needs.iter().any(|(amount, rate)| rate.is_some_and(|rate| *amount > rate.get()));
        let is_hindered = would_crawl || !plan.content.fits(&properties.after);
        if is_hindered && !has_clients {
            properties.lift_limits();
        }
        let after = &properties.after;
        if needs_mode && holds_keys {
            let was = if after.holds_documents() {
                "had conflict=merge, but does not"
            } else {
                "was linearizable, but is eventual"
            };
            plan.conflict = Some(format!("it {was} here, and it is not empty; drop it, or use --as"));
        } else if plan.content.versions_max > 1 && (after.is_linearizable() || after.conflict != Conflict::Siblings) {
            plan.conflict = Some(
                "its keys have siblings, which the bucket in this cluster would not keep; reset it, or use --as".into(),
            );
        }
        plan.is_lost = self.listed.buckets.iter().any(|bucket| bucket.name == plan.name && bucket.lost);
        plan.policy = Policy::of_bucket(self.args, plan.is_lost, after.is_linearizable());
        (plan.writing, plan.holds_keys, plan.properties) = (self.writing(after, &plan.policy), holds_keys, properties);
        if let (Some(RequestedLevel::Exact(asked)), Writing::Eventual(w)) = (self.w, plan.writing)
            && asked != w
        {
            say(&format!("warning: bucket {} has fewer than {asked} replicas, so --w {w} is used", plan.name));
        }
        if Policy::chosen(self.args).is_some() && plan.content.keys > 0 {
            self.check_policy(plan).await
        } else {
            Ok(())
        }
    }

    /// Checks that `--missing` or `--undo-from` can be applied to a bucket.
    async fn check_policy(&self, plan: &mut BucketPlan) -> Result<(), Failure> {
        let is_named = self.args.bucket.is_some() || self.args.key.is_some() || self.args.overwrite_registers;
        if plan.properties.after.is_linearizable() && !is_named {
            let why = "it is linearizable, so released locks could return and counters could go backwards; to \
                 restore it, name it with --bucket";
            plan.conflict.get_or_insert(why.into());
            return Ok(());
        }
        let present = Present::read(self.nodes, (&plan.name, PROBE_KEY), plan.properties.before_r()).await?;
        present.and_then(|present| plan.policy.check(&present)).map_err(Failure::Failed)
    }

    fn writing(&self, bucket: &Bucket, policy: &Policy) -> Writing {
        let replicas = self.members.min(bucket.n.get().into());
        let w = match self.w {
            Some(RequestedLevel::Exact(w)) => w,
            Some(RequestedLevel::Strong) => bucket.strong_level(LevelUse::Write),
            None => bucket.w,
        };

        match w {
            _ if bucket.is_linearizable() && (self.args.overwrite_registers || policy.is_conditional()) => {
                Writing::OverRegisters
            }
            _ if bucket.is_linearizable() => Writing::NewRegisters,
            ConsistencyLevel::Count(count) if usize::from(count) > replicas => Writing::Eventual(ConsistencyLevel::All),
            w => Writing::Eventual(w),
        }
    }

    /// The properties of a bucket in the cluster, and whether it holds keys.
    async fn examine(&self, name: &str) -> Result<(Bucket, bool), Failure> {
        let answer = self.nodes.send(&Request::get(format!("/v1/buckets/{}", encoded(name)))).await?;
        if answer.status == StatusCode::FORBIDDEN {
            // Without the scope `read`, there are only the counts, which can be some seconds old.
            let holds_keys = self.listed.buckets.iter().any(|bucket| bucket.name == name && bucket.keys > 0);
            return Ok((properties::parse(self.listed.properties(name), &self.defaults)?, holds_keys));
        }
        let bucket = properties::parse(&answer.successful()?.json()?, &self.defaults)?;
        // A restore with a small W must not need more replicas than that.
        let first = format!("/v1/kv/{}?limit=1{}", encoded(name), if bucket.is_linearizable() { "" } else { "&r=1" });
        let mut path = first.clone();
        loop {
            let page: Value = self.nodes.send(&Request::get(path)).await?.successful()?.json()?;
            match (page["items"].get(0), page["next"].as_str()) {
                (None, Some(cursor)) => path = format!("{first}&cursor={}", encoded(cursor)),
                (key, _) => return Ok((bucket, key.is_some())),
            }
        }
    }
}

/// Refuses a window that has not ended by the time of the nodes. It would take in what clients write during the restore.
fn check_window(args: &RestoreArgs, now: Timestamp) -> Result<(), Failure> {
    // The date of a response is rounded down to a second, and a server may keep it for another one.
    match args.undo_until.filter(|until| until.duration_since(now) > SignedDuration::from_secs(2)) {
        Some(until) => {
            Err(Failure::Usage(format!("--undo-until: {until} is in the future; the nodes' clock shows {now}")))
        }
        None => Ok(()),
    }
}

impl BucketPlan {
    /// Why the bucket is left out.
    pub(super) fn obstacle(&self) -> Option<&String> {
        self.conflict.as_ref().or(self.failure.as_ref())
    }

    fn has_live_registers(&self) -> bool {
        let is_in_use = self.holds_keys || self.is_original && self.properties.before.is_linearizable();
        self.writing == Writing::NewRegisters && is_in_use && self.obstacle().is_none()
    }

    /// A register that the cluster lacks counts too, unless the operator names it: it may be a lock that was released.
    fn guard_registers(&mut self, args: &RestoreArgs) {
        let Comparison { new, replaced, .. } = self.comparison.expect("invariant: live registers were compared");
        if new + replaced == 0 {
            self.writing = Writing::Needless;
        } else if replaced > 0 || args.key.is_none() {
            self.conflict = Some(format!(
                "it has live registers: {replaced} would be rolled back, and {new} more would appear. Fencing \
                 numbers could repeat, and locks could return to former holders. Stop its clients and add \
                 --overwrite-registers, or use --as"
            ));
        }
    }
}

impl Content {
    /// Whether a bucket with these properties takes all keys.
    pub(super) fn fits(&self, bucket: &Bucket) -> bool {
        self.versions_max <= bucket.max_siblings.into()
            && self.versions_bytes_max <= rondo_storage::store::siblings_bytes_max(bucket.max_siblings) as u64
            && bucket.limits.value_bytes.is_none_or(|max| self.value_bytes_max <= max.get())
    }
}
