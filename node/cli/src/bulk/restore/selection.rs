//! The backup or the old disks to restore, and which of their keys.

use std::collections::BTreeMap;
use std::fmt;

use jiff::Timestamp;
use rondo_backup::{BackupBucket, BackupName, BackupReader, Catalogue, Damage, Identities, Manifest, Objects, State};
use rondo_storage::Key;
use rondo_storage::key::check_bucket;
use rondo_storage::store::{DirectoryError, OldDisks, OldObjects};
use rondo_storage::versions::{CausalContext, Conflict, Object, Sibling};

use super::earlier;
use super::policy::Policy;
use super::present::micros;
use crate::bulk::backup::arguments::RestoreArgs;
use crate::bulk::backup::{check_name, none_complete, open};
use crate::bulk::ttl::NewTtl;
use crate::catalogue::buckets::Buckets;
use crate::terminal::failure::Failure;
use crate::terminal::output::say;

pub(super) struct Selection {
    pub(super) origin: Origin,
    /// What is wrong with its manifests.
    pub(super) damage: Damage,
    pub(super) buckets: BTreeMap<String, BackupBucket>,
    prefix: String,
    key: Option<Key>,
    /// In µs since 1970.
    written_after_us: Option<u64>,
    ttl: Option<NewTtl>,
    /// Whether the state of the cluster selects among the keys too.
    depends_on_cluster: bool,
}

/// Where the keys come from.
pub(super) enum Origin {
    Backup(Box<BackupReader>),
    Disks(OldDisks),
}

/// The objects of an [`Origin`].
enum Reading<'a> {
    Backup(Box<Objects<'a>>),
    Disks(&'a OldDisks, OldObjects<'a>),
}

/// A key of the backup, and the versions that a read would have returned. There is at least one.
pub(super) struct Entry {
    pub(super) key: Key,
    pub(super) versions: Vec<Sibling>,
    /// These versions, and all that they have replaced.
    pub(super) context: CausalContext,
}

/// The selected keys, in the order of the backup.
pub(super) struct Entries<'a> {
    selection: &'a Selection,
    reading: Reading<'a>,
}

impl Selection {
    pub(super) async fn open(args: &RestoreArgs) -> Result<Self, Failure> {
        args.other
            .iter()
            .try_for_each(|name| check_bucket(name))
            .map_err(|why| Failure::Usage(format!("--as: {why}")))?;
        selected_key(args)?;
        let Some(folder) = &args.folder else {
            let disks = OldDisks::open(&args.disks, args.skip_damaged).map_err(unreadable)?;
            let buckets = buckets_on(&disks, &Buckets::read(&args.target.endpoint).await?)?;
            return Self::new(args, Origin::Disks(disks), buckets, Damage::default());
        };
        let (backup, damage) = open_backup(args, folder).await?;
        let name = backup.manifest().name.clone();
        match Self::of_backup(args, backup, damage) {
            Err(Failure::NotFound(why)) => Err(Failure::NotFound(why + &earlier::advice(args, Some(&name)).await)),
            selection => selection,
        }
    }

    pub(super) fn of_backup(args: &RestoreArgs, backup: BackupReader, damage: Damage) -> Result<Self, Failure> {
        let buckets = backup.manifest().buckets.clone();
        Self::new(args, Origin::Backup(Box::new(backup)), buckets, damage)
    }

    fn new(
        args: &RestoreArgs,
        origin: Origin,
        mut buckets: BTreeMap<String, BackupBucket>,
        damage: Damage,
    ) -> Result<Self, Failure> {
        let key = selected_key(args)?;
        if let Some(wanted) = key.as_ref().map(Key::bucket).or(args.bucket.as_deref()) {
            let Some(found) = buckets.remove_entry(wanted) else {
                let all = Vec::from_iter(buckets.into_keys()).join(", ");
                return Err(Failure::NotFound(format!("{origin} has no bucket {wanted}; it has: {all}")));
            };
            buckets = [found].into();
        }
        let written_after_us = args.written_after.map(micros);
        let (prefix, depends_on_cluster) = (args.prefix.clone(), Policy::chosen(args).is_some());
        Ok(Self { origin, damage, buckets, prefix, key, written_after_us, ttl: args.ttl, depends_on_cluster })
    }

    pub(super) fn backup(&self) -> Option<&BackupReader> {
        if let Origin::Backup(backup) = &self.origin { Some(backup) } else { None }
    }

    pub(super) fn has_whole_buckets(&self) -> bool {
        self.key.is_none() && self.prefix.is_empty() && self.written_after_us.is_none() && !self.depends_on_cluster
    }

    pub(super) fn entries(&self) -> Result<Entries<'_>, Failure> {
        let reading = match &self.origin {
            Origin::Backup(backup) => {
                let only = self.key.as_ref().map(|key| backup.partition_of(key));
                let partitions = only.map_or(0..backup.manifest().partitions, |only| only..only + 1);
                Reading::Backup(Box::new(backup.objects(partitions)))
            }
            Origin::Disks(disks) => Reading::Disks(disks, disks.objects().map_err(unreadable)?),
        };
        Ok(Entries { selection: self, reading })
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

impl Reading<'_> {
    async fn next(&mut self) -> Result<Option<(Key, Object)>, Failure> {
        match self {
            Self::Backup(objects) => Ok(objects.next().await?),
            Self::Disks(_, objects) => objects.next_object().map_err(unreadable),
        }
    }
}

impl Entries<'_> {
    pub(super) async fn next(&mut self) -> Result<Option<Entry>, Failure> {
        let Selection { buckets, prefix, key: only, written_after_us, ttl, .. } = self.selection;
        while let Some((key, mut object)) = self.reading.next().await? {
            let is_selected = key.key().starts_with(prefix) && only.as_ref().is_none_or(|only| *only == key);
            let Some(bucket) = buckets.get(key.bucket()).filter(|_| is_selected) else { continue };
            object.render();
            let is_lww = bucket.properties.get("conflict").is_some_and(|conflict| conflict == "lww");
            // The nodes leave out what has expired by their clocks. That of this machine may be wrong.
            let mut versions: Vec<_> =
                object.shown(0, if is_lww { Conflict::Lww } else { Conflict::Siblings }).cloned().collect();
            if let Some(expires_us) = ttl.map(NewTtl::expires_us) {
                versions.iter_mut().for_each(|version| version.metadata.expires_us = expires_us);
            }
            let is_recent = |it: &Sibling| written_after_us.is_none_or(|time| it.metadata.modified_us > time);
            if versions.iter().any(is_recent) {
                return Ok(Some(Entry { key, versions, context: object.context }));
            }
        }
        Ok(None)
    }

    /// What was wrong with the files that were read.
    pub(super) fn damage(self) -> Damage {
        match self.reading {
            Reading::Backup(objects) => objects.damage,
            Reading::Disks(disks, _) => {
                Damage { files: disks.skipped().map(|error| error.to_string()).collect(), ..Damage::default() }
            }
        }
    }
}

impl Entry {
    /// The size of each version in bytes.
    pub(super) fn sizes(&self) -> impl Iterator<Item = u64> {
        self.versions.iter().map(|version| version.value.as_deref().unwrap_or_default().len() as u64)
    }

    pub(super) fn is_live(&self, at: Timestamp) -> bool {
        self.versions.iter().any(|version| version.is_live(micros(at)))
    }

    /// When the last of its versions was written, in µs since 1970.
    pub(super) fn written_us(&self) -> u64 {
        self.versions.iter().map(|version| version.metadata.modified_us).max().unwrap_or_default()
    }
}

/// The error for damage that the operator has not accepted.
pub(super) fn refuse(lines: &[String]) -> Failure {
    let advice = "use --skip-damaged to restore what is intact, or choose another backup from `rondo backup ls`";
    Failure::Failed(format!("{}\nnothing was written: {advice}", lines.join("\n")))
}

fn unreadable(error: DirectoryError) -> Failure {
    let advice = if matches!(error, DirectoryError::Damaged { .. }) { "; --skip-damaged reads the others" } else { "" };
    Failure::Failed(format!("{error}{advice}"))
}

/// The buckets that have rows on the disks. The catalogue has outlived those, so the properties are the cluster's.
fn buckets_on(disks: &OldDisks, listed: &Buckets) -> Result<BTreeMap<String, BackupBucket>, Failure> {
    let (mut objects, mut buckets) = (disks.objects().map_err(unreadable)?, BTreeMap::new());
    while let Some((key, _)) = objects.next_object().map_err(unreadable)? {
        if !buckets.contains_key(key.bucket()) {
            let properties = listed.properties(key.bucket()).clone();
            buckets.insert(key.bucket().to_owned(), BackupBucket { properties, ..BackupBucket::default() });
        }
    }
    Ok(buckets)
}

fn selected_key(args: &RestoreArgs) -> Result<Option<Key>, Failure> {
    let Some(text) = args.key.as_deref() else { return Ok(None) };
    let parts = args.bucket.as_deref().map(|bucket| (bucket, text)).or_else(|| text.split_once('/'));
    let (bucket, key) = parts.ok_or_else(|| Failure::Usage("--key needs BUCKET/KEY, or --bucket".into()))?;
    Key::new(bucket, key).map(Some).map_err(|why| Failure::Usage(format!("--key: {why}")))
}

pub(super) fn identities(args: &RestoreArgs) -> Result<Identities, Failure> {
    let identities = args.identity.as_deref().map(Identities::read).transpose();
    Ok(identities.map_err(|why| Failure::Usage(format!("--identity: {why}")))?.unwrap_or_default())
}

async fn open_backup(args: &RestoreArgs, folder: &str) -> Result<(BackupReader, Damage), Failure> {
    let identities = identities(args)?;
    let (target, catalogue) = open(folder).await?;
    let name = args.name.as_ref().map_or_else(|| last(&catalogue, folder, args), Ok)?;
    check_name(&catalogue, folder, name)?;
    let (chain, mut damage) = (catalogue.remains(name).await, Damage::default());
    match catalogue.chain(name) {
        Err(error) if chain.is_empty() => return Err(error.into()),
        Err(error) if !args.skip_damaged => return Err(refuse(&[error.to_string()])),
        checked => damage.note(checked)?,
    };
    if let Some(warning) = chain.first().and_then(Manifest::warning) {
        let other = catalogue
            .last_without_gaps(name)
            .map(|other| format!("; the latest backup with nothing missing is {other}"));
        say(&format!("warning: {warning}{}", other.unwrap_or_default()));
    }
    if chain.first().zip(args.undo_from).is_some_and(|(manifest, from)| manifest.finished_at() > from) {
        say(&format!(
            "warning: the backup {name} ended after --undo-from, so it may be missing keys that were deleted in the \
             window"
        ));
    }
    if let Some(before) = catalogue.last_before_recovery(name) {
        say(&format!(
            "warning: the backup {name} may be missing data that was lost in a recovery; restore that data \
             from {before}"
        ));
    }
    if let Some(manifest) = chain.first()
        && let Some(sentence) = manifest.of_transactions()
    {
        let other = catalogue.last_with_whole_transactions(name).filter(|_| manifest.may_split_transactions());
        let other = other.map(|other| format!("; the latest backup without this risk is {other}"));
        say(&format!("{sentence}{}", other.unwrap_or_default()));
    }
    Ok((BackupReader::new(target, chain).unlock(identities)?, damage))
}

/// The last backup that was complete at the wanted time. It may be damaged: only the operator chooses an older one.
fn last<'a>(catalogue: &'a Catalogue, folder: &str, args: &RestoreArgs) -> Result<&'a BackupName, Failure> {
    let wanted = args.at.or(args.undo_from);
    let at = wanted.unwrap_or(Timestamp::MAX);
    for (name, state) in catalogue.backups().iter().rev().filter(|(name, _)| name.started() <= at) {
        match state {
            State::Interrupted(_) => say(&format!("the backup {name} is skipped: it has no manifest")),
            State::Complete(manifest) if manifest.finished_at() > at => {
                say(&format!("the backup {name} is skipped: it may contain writes up to {}", manifest.finished));
            }
            State::Complete(_) | State::Unreadable(_) => return Ok(name),
        }
    }
    let too_early = |at| Failure::NotFound(format!("{folder}: no backup was complete at {at}"));
    Err(wanted.map_or_else(|| none_complete(folder), too_early))
}
