//! The backup to restore, and which of its keys.

use std::collections::BTreeMap;

use jiff::Timestamp;
use rondo_backup::{BackupBucket, BackupName, BackupReader, Catalogue, Damage, Identities, Objects, State};
use rondo_storage::Key;
use rondo_storage::key::check_bucket;
use rondo_storage::versions::{Conflict, Sibling};

use crate::bulk::backup::arguments::RestoreArgs;
use crate::bulk::backup::{check_name, none_complete, open};
use crate::terminal::failure::Failure;
use crate::terminal::output::say;

pub(super) struct Selection {
    pub(super) backup: BackupReader,
    /// What is wrong with its manifests.
    pub(super) damage: Damage,
    pub(super) buckets: BTreeMap<String, BackupBucket>,
    prefix: String,
    key: Option<Key>,
}

/// A key of the backup, and the versions that a read would have returned. There is at least one.
pub(super) struct Entry {
    pub(super) key: Key,
    pub(super) versions: Vec<Sibling>,
}

/// The selected keys, in the order of the backup.
pub(super) struct Entries<'a> {
    selection: &'a Selection,
    pub(super) objects: Objects<'a>,
}

impl Selection {
    pub(super) async fn open(args: &RestoreArgs) -> Result<Self, Failure> {
        args.other
            .iter()
            .try_for_each(|name| check_bucket(name))
            .map_err(|why| Failure::Usage(format!("--as: {why}")))?;
        let key = args.key.as_ref().map(|text| key(args.bucket.as_deref(), text)).transpose()?;
        let (backup, damage) = open_backup(args).await?;
        let (name, mut buckets) = (&backup.manifest().name, backup.manifest().buckets.clone());
        if let Some(wanted) = key.as_ref().map(Key::bucket).or(args.bucket.as_deref()) {
            let Some(found) = buckets.remove_entry(wanted) else {
                let all = Vec::from_iter(buckets.into_keys()).join(", ");
                return Err(Failure::NotFound(format!("the backup {name} has no bucket {wanted}; it has: {all}")));
            };
            buckets = [found].into();
        }
        Ok(Self { backup, damage, buckets, prefix: args.prefix.clone(), key })
    }

    pub(super) fn has_whole_buckets(&self) -> bool {
        self.key.is_none() && self.prefix.is_empty()
    }

    pub(super) fn entries(&self) -> Entries<'_> {
        let only = self.key.as_ref().map(|key| self.backup.partition_of(key));
        let partitions = only.map_or(0..self.backup.manifest().partitions, |only| only..only + 1);
        Entries { selection: self, objects: self.backup.objects(partitions) }
    }
}

impl Entries<'_> {
    pub(super) async fn next(&mut self) -> Result<Option<Entry>, Failure> {
        let Selection { buckets, prefix, key: only, .. } = self.selection;
        while let Some((key, mut object)) = self.objects.next().await? {
            let is_selected = key.key().starts_with(prefix) && only.as_ref().is_none_or(|only| *only == key);
            let Some(bucket) = buckets.get(key.bucket()).filter(|_| is_selected) else { continue };
            object.render();
            let is_lww = bucket.properties.get("conflict").is_some_and(|conflict| conflict == "lww");
            // The nodes leave out what has expired by their clocks. That of this machine may be wrong.
            let versions: Vec<_> =
                object.shown(0, if is_lww { Conflict::Lww } else { Conflict::Siblings }).cloned().collect();
            if !versions.is_empty() {
                return Ok(Some(Entry { key, versions }));
            }
        }
        Ok(None)
    }
}

impl Entry {
    /// The size of each version in bytes.
    pub(super) fn sizes(&self) -> impl Iterator<Item = u64> {
        self.versions.iter().map(|version| version.value.as_deref().unwrap_or_default().len() as u64)
    }

    pub(super) fn is_live(&self, at: Timestamp) -> bool {
        self.versions.iter().any(|version| version.is_live(at.as_microsecond().try_into().unwrap_or_default()))
    }
}

/// The error for damage that the operator has not accepted.
pub(super) fn refuse(lines: &[String]) -> Failure {
    let advice = "--skip-damaged restores what is intact; or name another backup of `rondo backup ls`";
    Failure::Failed(format!("{}\nnothing was written: {advice}", lines.join("\n")))
}

fn key(bucket: Option<&str>, text: &str) -> Result<Key, Failure> {
    let parts = bucket.map(|bucket| (bucket, text)).or_else(|| text.split_once('/'));
    let (bucket, key) = parts.ok_or_else(|| Failure::Usage("--key needs BUCKET/KEY, or --bucket".into()))?;
    Key::new(bucket, key).map_err(|why| Failure::Usage(format!("--key: {why}")))
}

async fn open_backup(args: &RestoreArgs) -> Result<(BackupReader, Damage), Failure> {
    let identities = args.identity.as_deref().map(Identities::read).transpose();
    let identities = identities.map_err(|why| Failure::Usage(format!("--identity: {why}")))?;
    let (target, catalogue) = open(&args.folder).await?;
    let name = args.name.as_ref().map_or_else(|| last(&catalogue, args), Ok)?;
    check_name(&catalogue, &args.folder, name)?;
    let (chain, mut damage) = (catalogue.remains(name).await, Damage::default());
    match catalogue.chain(name) {
        Err(error) if chain.is_empty() => return Err(error.into()),
        Err(error) if !args.skip_damaged => return Err(refuse(&[error.to_string()])),
        checked => damage.note(checked)?,
    };
    Ok((BackupReader::new(target, chain).unlock(identities.unwrap_or_default())?, damage))
}

/// The last backup that was complete at the wanted time. It may be damaged: only the operator chooses an older one.
fn last<'a>(catalogue: &'a Catalogue, args: &RestoreArgs) -> Result<&'a BackupName, Failure> {
    let (folder, at) = (&args.folder, args.at.unwrap_or(Timestamp::MAX));
    for (name, state) in catalogue.backups().iter().rev().filter(|(name, _)| name.started() <= at) {
        match state {
            State::Interrupted(_) => say(&format!("the backup {name} is passed over: it has no manifest")),
            State::Complete(manifest) if manifest.finished_at() > at => {
                say(&format!("the backup {name} is passed over: it can have writes until {}", manifest.finished));
            }
            State::Complete(_) | State::Unreadable(_) => return Ok(name),
        }
    }
    let too_early = |at| Failure::NotFound(format!("{folder}: no backup was complete at {at}"));
    Err(args.at.map_or_else(|| none_complete(folder), too_early))
}
