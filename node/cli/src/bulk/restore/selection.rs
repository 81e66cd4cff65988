//! Reads the keys that a restore's flags select, from a backup or from the disks of removed members.
//!
//! The keys are not held in memory. Each stage of the restore calls [`Selection::keys`], and reads them again.

use std::collections::BTreeMap;
use std::fmt;

use jiff::Timestamp;
use rondo_backup::{BackupBucket, BackupReader, Damage, Objects};
use rondo_storage::Key;
use rondo_storage::key::check_bucket;
use rondo_storage::store::{DirectoryError, OldDisks, OldObjects};
use rondo_storage::versions::{CausalContext, Conflict, Object, Sibling};

use super::current::micros;
use super::earlier;
use super::open::open_backup;
use super::policy::Policy;
use crate::bulk::backup::arguments::RestoreArgs;
use crate::bulk::ttl::NewTtl;
use crate::catalogue::buckets::Buckets;
use crate::terminal::failure::Failure;

/// A time, in µs since 1970, at which no version has expired.
const BEFORE_ANY_EXPIRY_US: u64 = 0;

/// Where the keys of a restore come from, and which of them are wanted.
pub(super) struct Selection {
    pub(super) origin: Origin,

    /// The damage to the backup's manifests, which describe its files.
    pub(super) damage: Damage,

    /// The selected buckets, with their saved properties.
    pub(super) buckets: BTreeMap<String, BackupBucket>,

    prefix: String,

    /// The only key to restore, from `--key`.
    key: Option<Key>,

    /// `--written-after`, in µs since 1970.
    written_after_us: Option<u64>,

    /// The TTL that replaces the saved expiry times, from `--ttl`.
    ttl: Option<NewTtl>,

    /// Whether `--missing` or `--undo-from` narrows the selection further, by each key's state in the cluster.
    depends_on_cluster: bool,
}

/// Where the keys come from.
pub(super) enum Origin {
    Backup(Box<BackupReader>),
    Disks(OldDisks),
}

/// Reads all objects of an [`Origin`].
enum ObjectReader<'a> {
    Backup(Box<Objects<'a>>),
    Disks(&'a OldDisks, OldObjects<'a>),
}

/// A key in the backup or on the old disks.
pub(super) struct SavedKey {
    pub(super) key: Key,

    /// The versions that a read would have returned, including expired ones. There is at least one.
    pub(super) versions: Vec<Sibling>,

    /// Covers these versions, and all that they have replaced.
    pub(super) context: CausalContext,
}

/// Reads the selected keys, in the order of the backup.
pub(super) struct SavedKeys<'a> {
    selection: &'a Selection,
    reader: ObjectReader<'a>,
}

impl Selection {
    pub(super) async fn open(args: &RestoreArgs) -> Result<Self, Failure> {
        // Invalid flags are rejected before anything is opened. `args.other` is `--as`.
        if let Some(name) = &args.other {
            check_bucket(name).map_err(|why| Failure::Usage(format!("--as: {why}")))?;
        }
        parse_key(args)?;

        let Some(folder) = &args.folder else { return Self::of_disks(args).await };

        let (backup, damage) = open_backup(args, folder).await?;
        let name = backup.manifest().name.clone();
        match Self::of_backup(args, backup, damage) {
            // The backup lacks the bucket, but an earlier backup may have it.
            Err(Failure::NotFound(why)) => {
                let advice = earlier::advice(args, Some(&name)).await;
                Err(Failure::NotFound(why + &advice))
            }
            selection => selection,
        }
    }

    async fn of_disks(args: &RestoreArgs) -> Result<Self, Failure> {
        let disks = OldDisks::open(&args.disks, args.skip_damaged).map_err(disk_failure)?;
        let cluster_buckets = Buckets::read(&args.target.endpoint).await?;
        let buckets = buckets_on_disks(&disks, &cluster_buckets)?;

        Self::new(args, Origin::Disks(disks), buckets, Damage::default())
    }

    pub(super) fn of_backup(args: &RestoreArgs, backup: BackupReader, damage: Damage) -> Result<Self, Failure> {
        let buckets = backup.manifest().buckets.clone();
        Self::new(args, Origin::Backup(Box::new(backup)), buckets, damage)
    }

    /// `buckets` are all buckets of the origin.
    fn new(
        args: &RestoreArgs,
        origin: Origin,
        mut buckets: BTreeMap<String, BackupBucket>,
        damage: Damage,
    ) -> Result<Self, Failure> {
        let key = parse_key(args)?;

        let only_bucket = key.as_ref().map(Key::bucket).or(args.bucket.as_deref());
        if let Some(wanted) = only_bucket {
            if !buckets.contains_key(wanted) {
                let all = Vec::from_iter(buckets.into_keys()).join(", ");
                return Err(Failure::NotFound(format!("{origin} has no bucket {wanted}; it has: {all}")));
            }
            buckets.retain(|name, _| name == wanted);
        }

        Ok(Self {
            origin,
            damage,
            buckets,
            prefix: args.prefix.clone(),
            key,
            written_after_us: args.written_after.map(micros),
            ttl: args.ttl,
            depends_on_cluster: Policy::requested(args).is_some(),
        })
    }

    pub(super) fn backup(&self) -> Option<&BackupReader> {
        match &self.origin {
            Origin::Backup(backup) => Some(backup),
            Origin::Disks(_) => None,
        }
    }

    /// Whether every key of the selected buckets is selected.
    pub(super) fn has_whole_buckets(&self) -> bool {
        self.key.is_none() && self.prefix.is_empty() && self.written_after_us.is_none() && !self.depends_on_cluster
    }

    /// Starts to read the selected keys from the beginning.
    pub(super) fn keys(&self) -> Result<SavedKeys<'_>, Failure> {
        let reader = match &self.origin {
            Origin::Backup(backup) => {
                let partitions = match &self.key {
                    Some(key) => {
                        let partition = backup.partition_of(key);
                        partition..partition + 1
                    }
                    None => 0..backup.manifest().partitions,
                };
                ObjectReader::Backup(Box::new(backup.objects(partitions)))
            }
            Origin::Disks(disks) => ObjectReader::Disks(disks, disks.objects().map_err(disk_failure)?),
        };

        Ok(SavedKeys { selection: self, reader })
    }

    /// Turns an object into a key to restore. Returns `None` if it is not selected, or has no value.
    fn select(&self, key: Key, mut object: Object) -> Option<SavedKey> {
        if !key.key().starts_with(&self.prefix) {
            return None;
        }
        if self.key.as_ref().is_some_and(|only| *only != key) {
            return None;
        }
        let bucket = self.buckets.get(key.bucket())?;

        // A document is stored as a CRDT, but is restored from its JSON, into which `render` converts it.
        object.render();

        // `shown` returns the versions that a read at the given time would get. Expired versions are kept, because this
        // machine's clock may be wrong. The nodes drop them by their own clocks.
        let is_lww = bucket.properties.get("conflict").is_some_and(|conflict| conflict == "lww");
        let conflict = if is_lww { Conflict::Lww } else { Conflict::Siblings };
        let mut versions: Vec<_> = object.shown(BEFORE_ANY_EXPIRY_US, conflict).cloned().collect();

        if let Some(expires_us) = self.ttl.map(NewTtl::expires_us) {
            for version in &mut versions {
                version.metadata.expires_us = expires_us;
            }
        }

        // Apply `--written-after`. A deleted key has no versions, so it is skipped even without that flag.
        let is_recent =
            |version: &Sibling| self.written_after_us.is_none_or(|time| version.metadata.modified_us > time);
        if !versions.iter().any(is_recent) {
            return None;
        }

        Some(SavedKey { key, versions, context: object.context })
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Backup(backup) => write!(f, "the backup {}", backup.manifest().name),
            Self::Disks(_) => f.write_str("the old data"),
        }
    }
}

impl ObjectReader<'_> {
    async fn next(&mut self) -> Result<Option<(Key, Object)>, Failure> {
        match self {
            Self::Backup(objects) => Ok(objects.next().await?),
            Self::Disks(_, objects) => objects.next_object().map_err(disk_failure),
        }
    }
}

impl SavedKeys<'_> {
    pub(super) async fn next(&mut self) -> Result<Option<SavedKey>, Failure> {
        while let Some((key, object)) = self.reader.next().await? {
            if let Some(saved) = self.selection.select(key, object) {
                return Ok(Some(saved));
            }
        }

        Ok(None)
    }

    /// Returns the damage in the files that were read.
    pub(super) fn into_damage(self) -> Damage {
        match self.reader {
            ObjectReader::Backup(objects) => objects.damage,
            ObjectReader::Disks(disks, _) => {
                let files = disks.skipped().map(|error| error.to_string()).collect();
                Damage { files, ..Damage::default() }
            }
        }
    }
}

impl SavedKey {
    /// The size of each version's value in bytes.
    pub(super) fn version_sizes(&self) -> impl Iterator<Item = u64> {
        self.versions.iter().map(|version| version.value.as_deref().unwrap_or_default().len() as u64)
    }

    /// The size of all its values.
    pub(super) fn bytes(&self) -> u64 {
        self.version_sizes().sum()
    }

    /// Whether it has a version that has not expired at this time.
    pub(super) fn is_live(&self, at: Timestamp) -> bool {
        self.versions.iter().any(|version| version.is_live(micros(at)))
    }

    /// When the last of its versions was written, in µs since 1970.
    pub(super) fn written_us(&self) -> u64 {
        self.versions.iter().map(|version| version.metadata.modified_us).max().unwrap_or_default()
    }
}

fn disk_failure(error: DirectoryError) -> Failure {
    let advice = match error {
        DirectoryError::Damaged { .. } => "; --skip-damaged reads the others",
        _ => "",
    };
    Failure::Failed(format!("{error}{advice}"))
}

/// Finds the buckets that have rows on the disks. Their properties are taken from the cluster, whose catalogue has
/// survived the loss of those members.
fn buckets_on_disks(disks: &OldDisks, cluster_buckets: &Buckets) -> Result<BTreeMap<String, BackupBucket>, Failure> {
    let mut objects = disks.objects().map_err(disk_failure)?;
    let mut buckets = BTreeMap::new();

    while let Some((key, _)) = objects.next_object().map_err(disk_failure)? {
        if !buckets.contains_key(key.bucket()) {
            let properties = cluster_buckets.properties(key.bucket()).clone();
            buckets.insert(key.bucket().to_owned(), BackupBucket { properties, ..BackupBucket::default() });
        }
    }

    Ok(buckets)
}

/// Parses `--key`, which is `BUCKET/KEY` unless `--bucket` is given too.
fn parse_key(args: &RestoreArgs) -> Result<Option<Key>, Failure> {
    let Some(text) = args.key.as_deref() else { return Ok(None) };

    let (bucket, key) = match args.bucket.as_deref() {
        Some(bucket) => (bucket, text),
        None => text.split_once('/').ok_or_else(|| Failure::Usage("--key needs BUCKET/KEY, or --bucket".into()))?,
    };

    let key = Key::new(bucket, key).map_err(|why| Failure::Usage(format!("--key: {why}")))?;
    Ok(Some(key))
}
