//! The plan of a restore: what it is going to do with each bucket, and with the access tokens.
//!
//! Planning changes nothing. `Plan::make` takes these steps:
//!
//! 1. It reads all selected keys once, to count them and to find damaged files.
//! 2. It plans the access tokens.
//! 3. For each bucket, `BucketPlanner` looks at the bucket in the cluster, and fills in how to write it.
//! 4. It compares the saved keys with the cluster's, for a dry run and where registers may be in use.
//!
//! A bucket that cannot be restored is *left out*, and the others are still restored.
//!
//! *Saved* means in the backup, or on the disks of removed members (`--disks`). A *register* is a key of a linearizable
//! bucket, such as a lock or a counter. Setting one back can break its clients: a counter would hand out the same
//! numbers again. So a bucket whose registers would change is left out, unless the operator allows the change.

use std::collections::BTreeMap;

use jiff::Timestamp;
use rondo_api::backup::Transactions;
use rondo_backup::{BackupName, BackupReader, Damage, Manifest};
use rondo_coordinator::{Bucket, ConsistencyLevel};
use rondo_storage::store::siblings_bytes_max;
use rondo_text::counted;

use super::compare::{self, Comparison};
use super::earlier;
use super::open::damage_failure;
use super::planner::BucketPlanner;
use super::policy::Policy;
use super::properties::Properties;
use super::selection::{SavedKey, Selection};
use super::tokens::TokenPlan;
use crate::bulk::backup::arguments::RestoreArgs;
use crate::bulk::nodes::BulkClient;
use crate::catalogue::buckets::Buckets;
use crate::terminal::failure::Failure;
use crate::terminal::output::say;
use crate::terminal::progress::Progress;

pub(super) struct Plan {
    /// The backup to restore, or `None` if the keys come from old disks.
    pub(super) backup: Option<BackupName>,

    /// Where the keys come from, for messages: "the backup NAME" or "the old data".
    pub(super) origin: String,

    /// The selected buckets, by their names in the backup.
    pub(super) buckets: BTreeMap<String, BucketPlan>,

    pub(super) tokens: TokenPlan,

    /// The damaged files that planning has found. With any, the restore runs only with `--skip-damaged`.
    pub(super) damage: Damage,

    /// Whether all of another cluster's backup is restored, as after the loss of that cluster.
    pub(super) replaces_other_cluster: bool,

    /// Whether the restored keys will contain each transaction in full. `None` if transactions do not concern them. It
    /// is filled in after `make`.
    pub(super) transactions: Option<Transactions>,

    /// With `--undo-from`, which undoes the writes of a period: the number of keys that were written in that period,
    /// and that the backup lacks.
    pub(super) unsaved_keys: u64,
}

#[derive(Debug, Default)]
pub(super) struct BucketPlan {
    /// The bucket's name in the cluster. With `--as`, it differs from the name in the backup.
    pub(super) name: String,

    pub(super) saved: SavedStats,

    /// The bucket's properties `before`, `during` and `after` the restore.
    pub(super) properties: Properties,

    /// Whether the bucket in the cluster has any key.
    pub(super) holds_keys: bool,

    /// Whether this is the bucket that was backed up: it has the same name, in the same cluster.
    pub(super) is_original: bool,

    /// How the saved keys differ from the cluster's. `None` if they were not compared.
    pub(super) comparison: Option<Comparison>,

    pub(super) write_mode: WriteMode,

    /// Which of the saved keys are written: all, or only those whose state in the cluster calls for it.
    pub(super) policy: Policy,

    /// Whether `rondo recover` has closed the bucket to its clients, because it has lost keys.
    pub(super) is_lost: bool,

    /// Why the bucket is left out, if restoring it over the one in the cluster would be unsafe.
    pub(super) conflict: Option<String>,

    /// Why the bucket is left out, if something has failed.
    pub(super) failure: Option<String>,
}

/// Statistics of a bucket's selected keys in the backup or on the old disks.
#[derive(Debug, Default)]
pub(super) struct SavedStats {
    pub(super) keys: u64,

    /// How many of the keys have expired, by the clock of this machine.
    pub(super) expired: u64,

    /// The size of all values.
    pub(super) bytes: u64,

    /// An upper bound for the keys that cannot be read because of damage. It is 0 unless the whole bucket is selected.
    pub(super) lost: u64,

    /// The highest number of versions that one key has.
    pub(super) versions_max: usize,

    /// The size of the largest value.
    value_bytes_max: u64,

    /// The largest size that the versions of one key have together.
    key_bytes_max: u64,
}

/// How the keys of a bucket are written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum WriteMode {
    /// The cluster already has all saved keys.
    #[default]
    NothingToWrite,

    /// The bucket is eventual, and is written with this W.
    Eventual(ConsistencyLevel),

    /// The bucket is linearizable. A key is written only if it has no value, so a client that writes it first wins.
    CreateRegisters,

    /// The bucket is linearizable, and its values may be replaced.
    OverwriteRegisters,
}

impl Plan {
    /// Plans the restore of `selection`, the buckets and keys that the flags ask for.
    pub(super) async fn make(
        args: &RestoreArgs,
        selection: &Selection,
        cluster_buckets: Buckets,
        nodes: &BulkClient<'_>,
    ) -> Result<Self, Failure> {
        let planner = BucketPlanner::new(args, cluster_buckets, nodes).await?;
        let mut plan = Self::from_saved_keys(args, selection).await?;

        let is_other_cluster = selection.backup().is_some_and(|backup| backup.manifest().cluster != planner.cluster_id);
        plan.replaces_other_cluster = is_other_cluster && args.bucket.is_none() && selection.has_whole_buckets();

        let endpoints = &args.target.endpoint;
        // Tokens are restored only with `--tokens`. When a whole cluster is replaced without that flag, `leave_out`
        // lists the saved tokens that this cluster lacks, for a warning.
        plan.tokens = match selection.backup() {
            Some(backup) if args.tokens => TokenPlan::make(backup, endpoints, &mut plan.damage).await?,
            Some(backup) if plan.replaces_other_cluster => TokenPlan::leave_out(backup, endpoints).await,
            _ => TokenPlan::default(),
        };

        if plan.has_damage() && !args.skip_damaged {
            let mut messages = plan.damage.files.clone();
            messages.extend(plan.loss_messages());
            return Err(damage_failure(&messages));
        }

        if plan.keys() == 0 && plan.damage.partitions.is_empty() {
            plan.report_no_keys(args).await?;
        }

        for (saved_name, bucket) in &mut plan.buckets {
            bucket.is_original = bucket.name == *saved_name && !is_other_cluster;

            let saved_properties = &selection.buckets[saved_name].properties;
            if let Err(failure) = planner.plan(bucket, saved_properties).await {
                bucket.failure = Some(failure.message().into());
            }
        }

        let needs_comparison = |bucket: &BucketPlan| args.dry_run || bucket.has_live_registers();
        compare::compare_buckets(args, selection, &mut plan, nodes, needs_comparison).await?;

        for bucket in plan.buckets.values_mut() {
            if bucket.has_live_registers() {
                bucket.protect_live_registers(args);
            }
        }

        Ok(plan)
    }

    /// Says that the backup has none of the selected keys, and names an earlier backup that has some.
    async fn report_no_keys(&self, args: &RestoreArgs) -> Result<(), Failure> {
        let origin = &self.origin;
        let advice = earlier::advice(args, self.backup.as_ref()).await;

        if let Some(key) = &args.key {
            return Err(Failure::NotFound(format!("{origin} has no value for {key:?}{advice}")));
        }

        // `--missing` or `--undo-from` is set.
        if Policy::requested(args).is_some() {
            return Err(Failure::NotFound(format!("{origin} has no matching keys{advice}")));
        }

        // Any other restore continues, because a bucket without keys still gets its properties.
        say(&format!("warning: {origin} has no matching keys{advice}"));
        Ok(())
    }

    /// Reads all selected keys, and starts a plan with their statistics and the damage that was found.
    async fn from_saved_keys(args: &RestoreArgs, selection: &Selection) -> Result<Self, Failure> {
        let manifest = selection.backup().map(BackupReader::manifest);
        let mut plan = Self {
            backup: manifest.map(|manifest| manifest.name.clone()),
            origin: selection.origin.to_string(),
            buckets: BTreeMap::new(),
            tokens: TokenPlan::default(),
            damage: Damage::default(),
            replaces_other_cluster: false,
            transactions: None,
            unsaved_keys: 0,
        };

        for (saved_name, saved_bucket) in &selection.buckets {
            // `args.other` is `--as`.
            let name = args.other.as_ref().unwrap_or(saved_name).clone();

            // `lost` counts down. It starts at the number of keys in the backup's manifest, and falls by one for each
            // key that is read. If the manifest says 1,000 and only 990 can be read, up to 10 are lost.
            let saved = SavedStats { lost: saved_bucket.live.keys, ..SavedStats::default() };
            plan.buckets.insert(saved_name.clone(), BucketPlan { name, saved, ..BucketPlan::default() });
        }

        let mut keys = selection.keys()?;
        let now = Timestamp::now();
        let backup_finished = manifest.map_or(now, Manifest::finished_at);

        let mut progress = Progress::new(None, "keys checked");
        let mut checked = 0;
        while let Some(saved) = keys.next().await? {
            plan.bucket_of_mut(&saved).saved.add(&saved, now, backup_finished);

            checked += 1;
            progress.set(checked, None);
        }

        plan.damage = keys.into_damage();
        plan.damage.files.extend_from_slice(&selection.damage.files);

        // Keys also go unread if flags such as `--prefix` skip them. So the rest of the countdown means a loss only if
        // a partition is damaged and whole buckets were selected. Otherwise, clear it.
        if plan.damage.partitions.is_empty() || !selection.has_whole_buckets() {
            for bucket in plan.buckets.values_mut() {
                bucket.saved.lost = 0;
            }
        }

        Ok(plan)
    }

    pub(super) fn bucket_of(&self, saved: &SavedKey) -> &BucketPlan {
        &self.buckets[saved.key.bucket()]
    }

    pub(super) fn bucket_of_mut(&mut self, saved: &SavedKey) -> &mut BucketPlan {
        self.buckets.get_mut(saved.key.bucket()).expect("invariant: the bucket is selected")
    }

    /// The buckets that are not left out.
    pub(super) fn included_buckets(&self) -> impl Iterator<Item = &BucketPlan> {
        self.buckets.values().filter(|bucket| bucket.is_included())
    }

    /// The number of selected keys in the included buckets. Expired keys count too, because the nodes decide on expiry.
    pub(super) fn keys(&self) -> u64 {
        self.included_buckets().map(|bucket| bucket.saved.keys).sum()
    }

    pub(super) fn has_damage(&self) -> bool {
        self.damage != Damage::default()
    }

    pub(super) fn has_failed_bucket(&self) -> bool {
        self.buckets.values().any(|bucket| bucket.failure.is_some())
    }

    /// Says what cannot be restored because of the damage.
    pub(super) fn loss_messages(&self) -> Vec<String> {
        let mut messages = Vec::new();

        let partitions = &self.damage.partitions;
        if !partitions.is_empty() {
            messages.push(format!("the backup is missing rows from the partitions {partitions:?}"));
        }

        for bucket in self.buckets.values().filter(|bucket| bucket.saved.lost > 0) {
            let keys = counted(bucket.saved.lost, "key", "keys");
            messages.push(format!("bucket {} is missing up to {keys}", bucket.name));
        }

        if self.tokens.is_damaged {
            messages.push("the backup is missing its tokens".into());
        }

        messages
    }
}

impl BucketPlan {
    pub(super) fn why_left_out(&self) -> Option<&String> {
        self.conflict.as_ref().or(self.failure.as_ref())
    }

    /// Whether the bucket is restored, rather than left out.
    pub(super) fn is_included(&self) -> bool {
        self.why_left_out().is_none()
    }

    /// Whether the restore would write registers that clients may be using, without permission to overwrite them.
    fn has_live_registers(&self) -> bool {
        if self.write_mode != WriteMode::CreateRegisters || !self.is_included() {
            return false;
        }

        // The original bucket may have clients even if it is empty, because a released lock leaves no key.
        let is_original_in_use = self.is_original && self.properties.before.is_linearizable();
        self.holds_keys || is_original_in_use
    }

    /// Leaves the bucket out if the restore would change registers that clients may be using. If the cluster already
    /// has all saved values, sets the mode to `NothingToWrite` instead.
    fn protect_live_registers(&mut self, args: &RestoreArgs) {
        // `new` keys have no value in the cluster, and `replaced` keys have another one.
        let Comparison { new, replaced, .. } = self.comparison.expect("invariant: live registers were compared");

        if new + replaced == 0 {
            self.write_mode = WriteMode::NothingToWrite;
            return;
        }

        // A register may be added if the operator has named it with `--key`. Otherwise even adding one is unsafe,
        // because it may be a lock that has been released since the backup.
        if replaced == 0 && args.key.is_some() {
            return;
        }

        self.conflict = Some(format!(
            "it has live registers: {replaced} would be rolled back, and {new} more would appear. Fencing \
             numbers could repeat, and locks could return to former holders. Stop its clients and add \
             --overwrite-registers, or use --as"
        ));
    }
}

impl SavedStats {
    fn add(&mut self, saved: &SavedKey, now: Timestamp, backup_finished: Timestamp) {
        self.keys += 1;
        self.bytes += saved.bytes();

        if !saved.is_live(now) {
            self.expired += 1;
        }

        // Count down `lost`, but only for a key that had not expired when the backup ended. Only such a key is certain
        // to be included in the manifest's count.
        if saved.is_live(backup_finished) {
            self.lost = self.lost.saturating_sub(1);
        }

        self.versions_max = self.versions_max.max(saved.versions.len());
        self.value_bytes_max = saved.version_sizes().fold(self.value_bytes_max, u64::max);
        self.key_bytes_max = self.key_bytes_max.max(saved.bytes());
    }

    /// Whether a bucket with these properties accepts all keys.
    pub(super) fn fits(&self, bucket: &Bucket) -> bool {
        let sibling_count_fits = self.versions_max <= bucket.max_siblings.into();
        let sibling_bytes_fit = self.key_bytes_max <= siblings_bytes_max(bucket.max_siblings) as u64;
        let values_fit = bucket.limits.value_bytes.is_none_or(|max| self.value_bytes_max <= max.get());

        sibling_count_fits && sibling_bytes_fit && values_fit
    }
}
