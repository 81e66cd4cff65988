//! Lists the backups in a target (a directory or an S3 prefix), and finds those that a restore or a new backup needs.
//!
//! A backup is complete once it has its *manifest*, the file that lists all others. An incremental backup *builds on*
//! an earlier one. Following these links gives its *chain*, which ends with a full backup. `retention.rs` decides which
//! backups may be removed. This list is unrelated to the cluster's catalogue of buckets and access tokens.

mod retention;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream;
use jiff::{SignedDuration, Timestamp};

use crate::error::Error;
use crate::ledger::Ledger;
use crate::manifest::{self, Manifest};
use crate::name::BackupName;
use crate::plan::{self, Plan, PlanFile};
use crate::target::{Target, TargetListing};

/// Maximum number of manifests that are read at the same time.
const CONCURRENT_READS_MAX: usize = 8;

/// An interrupted backup that began longer ago is not continued, because much of its data would be stale.
const CONTINUED_AGE_MAX: SignedDuration = SignedDuration::from_hours(24);

/// The state of a backup.
#[derive(Debug)]
pub enum State {
    /// The backup has a manifest. Only a [`Verifier`](crate::Verifier) can tell whether it is intact.
    Complete(Box<Manifest>),

    /// The backup has no manifest: it is running, or was interrupted. Its *plan* is the file in which it recorded its
    /// options when it began. `None` if that file cannot be read.
    Interrupted(Option<Plan>),

    /// The manifest is damaged or lost, or a later release has written it.
    Unreadable(Error),
}

/// The backups of a target, by name.
#[derive(Debug)]
pub struct StoredBackups {
    target: Arc<Target>,
    backups: BTreeMap<BackupName, State>,

    /// The names of the files and directories in the target that are not backups.
    others: Vec<String>,
}

impl StoredBackups {
    /// Reads the manifests of a target.
    pub async fn read(target: Arc<Target>) -> Result<Self, Error> {
        let listing = target.list().await?;
        Self::read_with_ledger(target, listing, &Ledger::default()).await
    }

    /// Like `read`, but skips reading the manifests that are cached in the *ledger*, a file beside the backups.
    pub(crate) async fn read_with_ledger(
        target: Arc<Target>,
        listing: TargetListing,
        ledger: &Ledger,
    ) -> Result<Self, Error> {
        let reads = stream::iter(listing.backups).map(|name| look_up(target.clone(), name, ledger));
        let results: Vec<_> = reads.buffered(CONCURRENT_READS_MAX).collect().await;

        let mut backups = BTreeMap::new();
        for result in results {
            if let Some((name, state)) = result? {
                backups.insert(name, state);
            }
        }
        Ok(Self { target, backups, others: listing.others })
    }

    /// All backups, the oldest first.
    pub fn backups(&self) -> &BTreeMap<BackupName, State> {
        &self.backups
    }

    /// The last complete backup.
    pub fn latest(&self) -> Option<&Manifest> {
        self.complete().next_back()
    }

    /// The complete backups, the oldest first.
    pub(crate) fn complete(&self) -> impl DoubleEndedIterator<Item = &Manifest> {
        self.backups.values().filter_map(|state| match state {
            State::Complete(manifest) => Some(&**manifest),
            State::Interrupted(_) | State::Unreadable(_) => None,
        })
    }

    /// The last backup before this one that lacks no bucket and no region's writes.
    pub fn last_without_gaps(&self, before: &BackupName) -> Option<&BackupName> {
        let found = self.complete().rev().find(|manifest| manifest.name < *before && manifest.gaps.is_empty())?;
        Some(&found.name)
    }

    /// The last complete backup before this one that cannot have half of a transaction.
    pub fn last_with_whole_transactions(&self, before: &BackupName) -> Option<&BackupName> {
        self.complete()
            .filter(|manifest| manifest.name < *before && !manifest.may_split_transactions())
            .map(|manifest| &manifest.name)
            .max()
    }

    /// Refuses a target that is used for something other than backups.
    pub(crate) fn check_is_for_backups(&self) -> Result<(), Error> {
        if self.backups.is_empty()
            && let Some(other) = self.others.first()
        {
            let why = format!("it contains other files ({other}) and no backups; choose an empty location");
            return Err(Error::Target { target: self.target.to_string(), why });
        }
        Ok(())
    }

    /// The backups that are needed to restore this one, itself first.
    pub fn chain(&self, name: &BackupName) -> Result<Vec<Manifest>, Error> {
        let mut chain: Vec<Manifest> = Vec::new();
        let mut next = Some(name.clone());

        while let Some(name) = next {
            let manifest = self.manifest(&name)?;

            // Each link must lead to an older backup, or the chain could be a cycle.
            next = manifest.builds_on.clone();
            if next.as_ref().is_some_and(|base| *base >= name) {
                return Err(Error::damaged(self.manifest_path(&name), "it builds on a later backup"));
            }

            chain.push(manifest.clone());
        }
        Ok(chain)
    }

    /// Returns the manifest of a complete backup. In any other state, it counts as missing or damaged.
    fn manifest(&self, name: &BackupName) -> Result<&Manifest, Error> {
        match self.backups.get(name) {
            Some(State::Complete(manifest)) => Ok(manifest),
            None | Some(State::Interrupted(_) | State::Unreadable(Error::Missing { .. })) => {
                Err(Error::Missing { file: self.manifest_path(name) })
            }
            Some(State::Unreadable(Error::Damaged { file, what })) => Err(Error::damaged(file, what)),
            Some(State::Unreadable(error)) => Err(Error::damaged(self.manifest_path(name), error.to_string())),
        }
    }

    /// The name of a backup's manifest in errors.
    fn manifest_path(&self, name: &BackupName) -> String {
        self.target.full_path(&format!("{name}/{}", manifest::FILE))
    }

    /// Returns as much of a damaged [`chain`](Self::chain) as can be read.
    ///
    /// Each backup stores a copy of its manifest, which replaces a damaged one. The chain ends where both are lost.
    pub async fn readable_chain(&self, name: &BackupName) -> Vec<Manifest> {
        let mut chain = Vec::new();
        let mut next = Some(name.clone());

        while let Some(name) = next {
            let manifest = match self.backups.get(&name) {
                Some(State::Complete(manifest)) => Manifest::clone(manifest),
                _ => match read_manifest_copy(&self.target, &name).await {
                    Ok(Some(copy)) => copy,
                    Ok(None) | Err(_) => break,
                },
            };

            next = manifest.builds_on.clone().filter(|base| *base < name);
            chain.push(manifest);
        }
        chain
    }

    /// Returns the interrupted backup that a new one with the options `wanted` can continue, and the number of
    /// partitions into which that backup divides its files.
    ///
    /// It must be the last of all backups, be recent, and have begun with the same options.
    pub fn to_continue(&self, wanted: &Plan, now: Timestamp) -> Option<(&BackupName, u16)> {
        let (name, state) = self.backups.last_key_value()?;
        let State::Interrupted(Some(plan)) = state else { return None };
        if !is_recent(name, now) {
            return None;
        }

        // A full backup chooses its number of partitions by the size of the data, which may have changed since the
        // interruption. So that number is left out of the comparison, and the interrupted backup keeps its own. An
        // incremental backup takes the number from the backup that it builds on, so there it must match.
        let partitions = if wanted.builds_on.is_some() { wanted.partitions } else { plan.partitions };
        let is_same_plan = *plan == Plan { partitions, ..wanted.clone() };
        is_same_plan.then_some((name, partitions))
    }
}

/// Whether a backup began recently enough to be continued.
fn is_recent(name: &BackupName, now: Timestamp) -> bool {
    now.duration_since(name.started()) <= CONTINUED_AGE_MAX
}

/// Returns a listed backup with its state, or `None` if it has been removed.
async fn look_up(target: Arc<Target>, name: BackupName, ledger: &Ledger) -> Result<Option<(BackupName, State)>, Error> {
    let state = match ledger.manifest(&name) {
        Some(manifest) => State::Complete(Box::new(manifest.clone())),
        None => read_state(&target, &name).await?,
    };

    // An S3 bucket with versioning can still list the directory of a backup that was removed.
    if matches!(state, State::Interrupted(None)) && target.files(&name).await?.is_empty() {
        return Ok(None);
    }
    Ok(Some((name, state)))
}

/// Finds out a backup's state from its files. A backup writes its plan first, and finally its manifest and then a copy
/// of the manifest. So it is interrupted only if both of those are missing.
async fn read_state(target: &Target, name: &BackupName) -> Result<State, Error> {
    let path = format!("{name}/{}", manifest::FILE);
    let mut read = target.read(&path, manifest::BYTES_MAX).await;

    if matches!(read, Err(Error::Missing { .. })) {
        if read_manifest_copy(target, name).await?.is_none() {
            return Ok(State::Interrupted(read_plan(target, name).await?));
        }

        // The copy exists, so the manifest was written too. Either it is lost, or the backup has finished between the
        // two reads. Reading it again tells which.
        read = target.read(&path, manifest::BYTES_MAX).await;
    }

    let bytes = match read {
        Ok(bytes) => bytes,
        Err(error) if error.is_damage() => return Ok(State::Unreadable(error)),
        Err(error) => return Err(error),
    };
    let manifest = match Manifest::decode(&target.full_path(&path), &bytes) {
        Ok(manifest) => manifest,
        Err(error) => return Ok(State::Unreadable(error)),
    };

    if manifest.name != *name {
        let what = format!("it belongs to the backup {}; rename the directory back", manifest.name);
        return Ok(State::Unreadable(Error::damaged(target.full_path(&path), what)));
    }
    Ok(State::Complete(Box::new(manifest)))
}

/// Reads the copy of a backup's manifest. Returns `None` if it is missing or damaged.
async fn read_manifest_copy(target: &Target, name: &BackupName) -> Result<Option<Manifest>, Error> {
    let path = format!("{name}/{}", manifest::COPY);
    let Some(bytes) = read_unless_lost(target, &path, manifest::BYTES_MAX).await? else { return Ok(None) };

    let copy = Manifest::decode(manifest::COPY, &bytes).ok();
    Ok(copy.filter(|manifest| manifest.name == *name))
}

/// Reads the plan that a backup writes at its start. Returns `None` if it is missing or damaged.
async fn read_plan(target: &Target, name: &BackupName) -> Result<Option<Plan>, Error> {
    let path = format!("{name}/{}", plan::FILE);
    let Some(bytes) = read_unless_lost(target, &path, plan::BYTES_MAX).await? else { return Ok(None) };
    Ok(PlanFile::decode(&bytes).map(|file| file.plan))
}

/// Reads a file, or returns `None` if it is missing or damaged. A failure of the target stays an error: it could
/// otherwise make a backup look interrupted, and pruning would remove it.
async fn read_unless_lost(target: &Target, path: &str, bytes_max: u64) -> Result<Option<Bytes>, Error> {
    match target.read(path, bytes_max).await {
        Ok(bytes) => Ok(Some(bytes)),
        Err(error) if error.is_damage() => Ok(None),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::manifest::tests::manifest;

    fn name(hour: usize) -> BackupName {
        format!("2026-12-22T{hour:02}-00-00Z").parse().unwrap()
    }

    fn plan() -> Plan {
        Plan { cluster: "c".into(), partitions: 16, builds_on: None, encrypted_to: None, lacks: Vec::new() }
    }

    /// A complete backup for each hour, which builds on that of another hour, and interrupted ones.
    fn catalogue(whole: &[(usize, Option<usize>)], interrupted: &[usize]) -> StoredBackups {
        let whole = whole.iter().map(|&(hour, on)| {
            let on = on.map(|on| name(on).to_string());
            (name(hour), State::Complete(Box::new(manifest(&name(hour).to_string(), on.as_deref()))))
        });
        let interrupted = interrupted.iter().map(|&hour| (name(hour), State::Interrupted(Some(plan()))));
        let target = Arc::new(Target::open(".").unwrap());
        StoredBackups { target, backups: whole.chain(interrupted).collect(), others: Vec::new() }
    }

    #[test]
    fn what_a_kept_backup_builds_on_is_kept() {
        let all = catalogue(&[(1, None), (2, Some(1)), (4, None), (5, Some(4)), (6, Some(5))], &[0, 3, 7]);
        let (soon, later) = (name(9).started(), name(9).started() + SignedDuration::from_hours(24));
        let expendable = |keep| all.expendable(keep, later);
        assert_eq!(expendable(9), [0, 3].map(name));
        assert_eq!(expendable(3), [0, 1, 2, 3].map(name));
        assert_eq!(expendable(1), [0, 1, 2, 3].map(name));
        assert_eq!(
            all.chain(&name(6)).unwrap().iter().map(|m| m.name.clone()).collect::<Vec<_>>(),
            [6, 5, 4].map(name)
        );
        assert_eq!(catalogue(&[], &[1]).expendable(1, later), []);
        assert_eq!(all.expendable(1, soon), [1, 2].map(name), "interrupted ones may still be continued");
    }

    #[test]
    fn what_an_open_or_an_unreadable_backup_may_build_on_is_kept() {
        let mut all = catalogue(&[(1, None), (2, Some(1)), (3, None), (4, None), (5, None)], &[]);
        let (soon, later) = (name(9).started(), name(9).started() + SignedDuration::from_hours(24));
        let running = Plan { builds_on: Some(name(2)), ..plan() };
        all.backups.insert(name(6), State::Interrupted(Some(running)));
        assert_eq!(all.expendable(1, later), [3, 4].map(name), "the last backup of all");
        all.backups.extend(catalogue(&[(7, None)], &[]).backups);
        assert_eq!(all.expendable(1, soon), [3, 4, 5].map(name));
        assert_eq!(all.expendable(1, later), [1, 2, 3, 4, 5, 6].map(name));
        all.backups.insert(name(4), State::Unreadable(Error::damaged("f", "x")));
        assert_eq!(all.expendable(1, later), [5, 6].map(name));
    }

    #[test]
    fn a_backup_with_gaps_pushes_out_only_its_like() {
        let mut all = catalogue(&[1, 2, 3, 4, 5, 6].map(|hour| (hour, None)), &[]);
        for hour in 4..=6 {
            let Some(State::Complete(manifest)) = all.backups.get_mut(&name(hour)) else { panic!("it is complete") };
            manifest.gaps.latest_writes_of.push("us".into());
        }
        assert_eq!(all.expendable(2, name(9).started()), [1, 4].map(name));
        assert_eq!(all.last_without_gaps(&name(6)), Some(&name(3)));
        all.backups.extend(catalogue(&[(7, None), (8, None)], &[]).backups);
        assert_eq!(all.expendable(2, name(9).started()), [1, 2, 3, 4, 5, 6].map(name));
    }

    #[test]
    fn b7_a_backup_pushes_out_none_from_before_a_recovery() {
        let mut all = catalogue(&[1, 2, 3, 4, 5, 6, 7, 8].map(|hour| (hour, None)), &[]);
        // The third lacks the buckets of a dead region. The last is of another cluster, which has taken the place over.
        for (hour, recoveries) in (1..).zip([0, 0, 0, 1, 1, 3, 3, 0]) {
            let Some(State::Complete(manifest)) = all.backups.get_mut(&name(hour)) else { panic!("it is complete") };
            (manifest.recoveries, manifest.gaps.unknown_buckets) = (recoveries, hour == 3);
        }
        assert_eq!(all.expendable(1, name(9).started()), [1, 4, 6, 7].map(name));
        let before = [3, 4, 7].map(|hour| all.last_before_recovery(&name(hour)).cloned());
        assert_eq!(before, [None, Some(name(2)), Some(name(5))]);
        all.ignore_recoveries();
        assert_eq!(all.expendable(1, name(9).started()), [1, 2, 3, 4, 5, 6, 7].map(name));
    }

    #[test]
    fn a_chain_needs_all_of_its_parts_and_has_an_end() {
        let all = catalogue(&[(2, Some(1)), (3, Some(3))], &[4]);
        assert!(matches!(all.chain(&name(2)), Err(Error::Missing { file }) if file.contains("T01-")));
        assert!(matches!(all.chain(&name(3)), Err(Error::Damaged { .. })));
        assert!(matches!(all.chain(&name(4)), Err(Error::Missing { .. })));
        let long: Vec<_> = (0..24_usize).map(|hour| (hour, hour.checked_sub(1))).collect();
        assert_eq!(catalogue(&long, &[]).chain(&name(23)).unwrap().len(), 24);
    }

    #[test]
    fn only_the_last_backup_is_continued_by_the_same_plan_on_the_same_day() {
        let now = name(9).started();
        let all = catalogue(&[(1, None)], &[2]);
        assert_eq!(all.to_continue(&Plan { partitions: 32, ..plan() }, now), Some((&name(2), 16)));
        let other = Plan { builds_on: Some(name(1)), ..plan() };
        assert_eq!(all.to_continue(&other, now), None);
        assert_eq!(all.to_continue(&plan(), now + SignedDuration::from_hours(24)), None);
        assert_eq!(catalogue(&[(3, None)], &[2]).to_continue(&plan(), now), None);
    }

    /// An interrupted backup is removed after a day.
    #[tokio::test]
    async fn a_backup_does_not_count_as_interrupted_because_the_target_fails() {
        for file in [manifest::COPY, plan::FILE] {
            let dir = tempfile::tempdir().unwrap();
            let (folder, target) = (dir.path().join(name(1).to_string()), dir.path().to_str().unwrap());
            let target = Target::open(target).unwrap();
            std::fs::create_dir(&folder).unwrap();
            assert!(matches!(read_state(&target, &name(1)).await, Ok(State::Interrupted(None))));
            // A link to itself cannot be opened.
            std::os::unix::fs::symlink(file, folder.join(file)).unwrap();
            assert!(matches!(read_state(&target, &name(1)).await, Err(Error::Storage { .. })));
        }
    }

    #[test]
    fn a_place_is_for_backups_only() {
        assert!(catalogue(&[(1, None)], &[]).check_is_for_backups().is_ok());
        let photos = StoredBackups { others: vec!["photos".into()], ..catalogue(&[], &[]) };
        assert!(photos.check_is_for_backups().unwrap_err().to_string().contains("other files (photos)"));
    }
}
