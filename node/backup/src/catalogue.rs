//! The backups of a target, and how they build on each other.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream;
use jiff::{SignedDuration, Timestamp};
use rondo_api::backup::{Gaps, Transactions};

use crate::error::Error;
use crate::ledger::Ledger;
use crate::manifest::{self, Manifest};
use crate::name::BackupName;
use crate::plan::{self, Begun, Plan};
use crate::target::{Listing, Target};

/// Maximum number of manifests that are read at the same time.
const READS_MAX: usize = 8;
/// A backup that began longer ago is not continued. It would say little about the present.
const CONTINUED_AGE_MAX: SignedDuration = SignedDuration::from_hours(24);

/// The state of a backup.
#[derive(Debug)]
pub enum State {
    /// The backup has a manifest. Only a [`Verifier`](crate::Verifier) can tell whether it is intact.
    Complete(Box<Manifest>),
    /// The backup has no manifest. It is running, or was interrupted. `None`: its plan cannot be read.
    Interrupted(Option<Plan>),
    /// The manifest cannot be used.
    Unreadable(Error),
}

/// The backups of a target, by name.
#[derive(Debug)]
pub struct Catalogue {
    target: Arc<Target>,
    backups: BTreeMap<BackupName, State>,
    others: Vec<String>,
}

impl Catalogue {
    /// Reads the manifests of a target.
    pub async fn read(target: Arc<Target>) -> Result<Self, Error> {
        let listing = target.list().await?;
        Self::recall(target, listing, &Ledger::default()).await
    }

    /// Reads the manifests that the ledger lacks.
    pub(crate) async fn recall(target: Arc<Target>, listing: Listing, ledger: &Ledger) -> Result<Self, Error> {
        let read = stream::iter(listing.backups).map(|name| {
            let target = target.clone();
            async move {
                let state = match ledger.manifest(&name) {
                    Some(manifest) => State::Complete(Box::new(manifest.clone())),
                    None => state(&target, &name).await?,
                };
                // A store with versions can still list the folder of a backup that was removed.
                let is_gone = matches!(state, State::Interrupted(None)) && target.files(&name).await?.is_empty();
                Ok((!is_gone).then_some((name, state)))
            }
        });
        let read: Vec<_> = read.buffered(READS_MAX).collect().await;
        let backups = read.into_iter().filter_map(Result::transpose).collect::<Result<_, Error>>()?;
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

    pub(crate) fn complete(&self) -> impl DoubleEndedIterator<Item = &Manifest> {
        self.backups.values().filter_map(|state| match state {
            State::Complete(manifest) => Some(&**manifest),
            State::Interrupted(_) | State::Unreadable(_) => None,
        })
    }

    /// The last backup before this one that lacks nothing.
    pub fn last_without_gaps(&self, before: &BackupName) -> Option<&BackupName> {
        self.complete().rev().find(|it| it.name < *before && it.gaps.is_empty()).map(|it| &it.name)
    }

    /// The last backup from before the last recovery that precedes this backup. One that lacks no bucket is preferred.
    pub fn last_before_recovery(&self, name: &BackupName) -> Option<&BackupName> {
        let mut periods = self.periods().into_iter().skip_while(|period| period.iter().all(|it| it.name != *name));
        let before = periods.nth(1)?;
        before.iter().find(|it| !it.gaps.lacks_buckets()).or(before.first()).copied().map(|it| &it.name)
    }

    /// Lets later backups push out those from before a recovery.
    pub fn ignore_recoveries(&mut self) {
        for state in self.backups.values_mut() {
            if let State::Complete(manifest) = state {
                manifest.recoveries = 0;
            }
        }
    }

    /// The complete backups, divided at each recovery. The newest comes first.
    ///
    /// No cluster can tell which keys a recovery has given up, or whether they are back. So any recovery counts.
    fn periods(&self) -> Vec<Vec<&Manifest>> {
        let all = Vec::from_iter(self.complete().rev());
        all.chunk_by(|later, earlier| later.recoveries <= earlier.recoveries).map(<[_]>::to_vec).collect()
    }

    /// The backups that stay of each period between two recoveries (B7). The newest comes first.
    pub(crate) fn kept_by_period(&self, keep: usize) -> Vec<Vec<&Manifest>> {
        self.periods().iter().map(|period| kept_of(period, keep)).collect()
    }

    /// All backups that stay. The newest comes first.
    pub(crate) fn kept(&self, keep: usize) -> Vec<&Manifest> {
        self.kept_by_period(keep).concat()
    }

    /// Refuses a target that is used for something else than backups.
    pub(crate) fn check_place(&self) -> Result<(), Error> {
        let refused = |why| Err(Error::Target { target: self.target.to_string(), why });
        match self.others.first().filter(|_| self.backups.is_empty()) {
            Some(other) => {
                refused(format!("it contains other files ({other}) and no backups; choose an empty location"))
            }
            None => Ok(()),
        }
    }

    /// The backups that are needed to restore this one, itself first.
    pub fn chain(&self, name: &BackupName) -> Result<Vec<Manifest>, Error> {
        let file = |name: &BackupName| self.target.shown(&format!("{name}/{}", manifest::FILE));
        let mut chain: Vec<Manifest> = Vec::new();
        let mut next = Some(name.clone());
        while let Some(name) = next {
            let manifest = match self.backups.get(&name) {
                Some(State::Complete(manifest)) => manifest,
                Some(State::Interrupted(_)) | None => return Err(Error::Missing { file: file(&name) }),
                Some(State::Unreadable(Error::Missing { .. })) => return Err(Error::Missing { file: file(&name) }),
                Some(State::Unreadable(Error::Damaged { file, what })) => return Err(Error::damaged(file, what)),
                Some(State::Unreadable(error)) => return Err(Error::damaged(file(&name), error.to_string())),
            };
            // An older name each time, so that there is no circle.
            next = manifest.builds_on.clone();
            if next.as_ref().is_some_and(|next| *next >= name) {
                return Err(Error::damaged(file(&name), "it builds on a later backup"));
            }
            chain.push(Manifest::clone(manifest));
        }
        Ok(chain)
    }

    /// What is left of a [`chain`](Self::chain). Copies stand in for damaged manifests, and it ends where both are lost.
    pub async fn remains(&self, name: &BackupName) -> Vec<Manifest> {
        let (mut chain, mut next) = (Vec::new(), Some(name.clone()));
        while let Some(name) = next {
            let manifest = match self.backups.get(&name) {
                Some(State::Complete(manifest)) => Some(Manifest::clone(manifest)),
                _ => copy(&self.target, &name).await.ok().flatten(),
            };
            next = manifest.as_ref().and_then(|manifest| manifest.builds_on.clone()).filter(|next| *next < name);
            chain.extend(manifest);
        }
        chain
    }

    /// The last complete backup before this one that cannot have half of a transaction.
    pub fn last_with_whole_transactions(&self, before: &BackupName) -> Option<&BackupName> {
        let fits = |manifest: &&Manifest| manifest.name < *before && !manifest.may_split_transactions();
        self.complete().filter(fits).map(|manifest| &manifest.name).max()
    }

    /// The interrupted backup that another run with this plan continues, and the number of partitions that it began with. It must
    /// be the last of all backups.
    pub fn to_continue(&self, wanted: &Plan, now: Timestamp) -> Option<(&BackupName, u16)> {
        let (name, state) = self.backups.last_key_value()?;
        let State::Interrupted(Some(plan)) = state else { return None };
        let is_recent = now.duration_since(name.started()) <= CONTINUED_AGE_MAX;
        // Without a base, the number follows the data, which may have grown since.
        let partitions = if wanted.builds_on.is_some() { wanted.partitions } else { plan.partitions };
        (*plan == Plan { partitions, ..wanted.clone() } && is_recent).then_some((name, partitions))
    }

    /// The backups to remove if those are [`kept`](Self::kept), with those that they build on. Interrupted ones
    /// are among them if a complete one followed, and if they are too old to be continued.
    pub(crate) fn expendable(&self, keep: usize, now: Timestamp) -> Vec<BackupName> {
        let Some(latest) = self.latest() else { return Vec::new() };
        let is_open =
            |name: &BackupName| *name > latest.name || now.duration_since(name.started()) <= CONTINUED_AGE_MAX;
        let (mut needed, mut unclear) = (self.kept(keep).into_iter().map(|kept| &kept.name).collect::<Vec<_>>(), None);
        for (name, state) in &self.backups {
            match state {
                State::Interrupted(Some(plan)) if is_open(name) => needed.extend(&plan.builds_on),
                State::Interrupted(None) if is_open(name) => unclear = Some(name),
                State::Unreadable(_) => unclear = Some(name),
                State::Complete(_) | State::Interrupted(_) => {}
            }
        }
        let mut kept = BTreeSet::new();
        while let Some(name) = needed.pop() {
            if let Some(State::Complete(manifest)) = self.backups.get(name).filter(|_| kept.insert(name)) {
                needed.extend(&manifest.builds_on);
            }
        }
        let is_expendable = |(name, state): &(&BackupName, &State)| match state {
            // An unreadable backup may build on any earlier one. It may be of a later release.
            _ if unclear.is_some_and(|unclear| *name <= unclear) => false,
            State::Complete(_) => !kept.contains(name),
            State::Interrupted(_) => !is_open(name),
            State::Unreadable(_) => false,
        };
        self.backups.iter().filter(is_expendable).map(|(name, _)| name.clone()).collect()
    }
}

/// The last `keep` backups, the last `keep` that lack no bucket, and the last `keep` that lack nothing (B6). Also the last one that
/// has each transaction whole. The newest comes first in both lists.
fn kept_of<'a>(backups: &[&'a Manifest], keep: usize) -> Vec<&'a Manifest> {
    let last = |counts: fn(&Gaps) -> bool| backups.iter().copied().filter(move |it| counts(&it.gaps)).take(keep);
    let unsplit = backups.iter().copied().find(|manifest| manifest.transactions == Some(Transactions::Whole));
    let kept = last(|_| true).chain(last(|gaps| !gaps.lacks_buckets())).chain(last(Gaps::is_empty)).chain(unsplit);
    BTreeMap::from_iter(kept.map(|manifest| (&manifest.name, manifest))).into_values().rev().collect()
}

/// Reads a file. `None` if it is missing or damaged. A target that fails says nothing about the file.
async fn unless_lost(target: &Target, path: &str, bytes_max: u64) -> Result<Option<Bytes>, Error> {
    match target.read(path, bytes_max).await {
        Err(error) if error.is_damage() => Ok(None),
        read => read.map(Some),
    }
}

/// The copy of a backup's manifest, unless it is missing or damaged.
async fn copy(target: &Target, name: &BackupName) -> Result<Option<Manifest>, Error> {
    let bytes = unless_lost(target, &format!("{name}/{}", manifest::COPY), manifest::BYTES_MAX).await?;
    Ok(bytes.and_then(|bytes| Manifest::decode(manifest::COPY, &bytes).ok()).filter(|manifest| manifest.name == *name))
}

async fn state(target: &Target, name: &BackupName) -> Result<State, Error> {
    let path = format!("{name}/{}", manifest::FILE);
    let manifest = match target.read(&path, manifest::BYTES_MAX).await {
        Ok(bytes) => Manifest::decode(&target.shown(&path), &bytes),
        // The copy is written after the manifest, which may have appeared just now.
        Err(Error::Missing { .. }) if copy(target, name).await?.is_some() => {
            match target.read(&path, manifest::BYTES_MAX).await {
                Err(error) if !error.is_damage() => return Err(error),
                read => read.and_then(|bytes| Manifest::decode(&target.shown(&path), &bytes)),
            }
        }
        Err(Error::Missing { .. }) => {
            let begun = unless_lost(target, &format!("{name}/{}", plan::FILE), plan::BYTES_MAX).await?;
            let begun: Option<Begun> = begun.and_then(|bytes| serde_json::from_slice(&bytes).ok());
            return Ok(State::Interrupted(begun.map(|begun| begun.plan)));
        }
        Err(error @ Error::Damaged { .. }) => Err(error),
        Err(error) => return Err(error),
    };
    Ok(match manifest {
        Ok(manifest) if manifest.name == *name => State::Complete(Box::new(manifest)),
        Ok(manifest) => {
            let what = format!("it belongs to the backup {}; rename the directory back", manifest.name);
            State::Unreadable(Error::damaged(target.shown(&path), what))
        }
        Err(error) => State::Unreadable(error),
    })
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
    fn catalogue(whole: &[(usize, Option<usize>)], interrupted: &[usize]) -> Catalogue {
        let whole = whole.iter().map(|&(hour, on)| {
            let on = on.map(|on| name(on).to_string());
            (name(hour), State::Complete(Box::new(manifest(&name(hour).to_string(), on.as_deref()))))
        });
        let interrupted = interrupted.iter().map(|&hour| (name(hour), State::Interrupted(Some(plan()))));
        let target = Arc::new(Target::open(".").unwrap());
        Catalogue { target, backups: whole.chain(interrupted).collect(), others: Vec::new() }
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
            assert!(matches!(state(&target, &name(1)).await, Ok(State::Interrupted(None))));
            // A link to itself cannot be opened.
            std::os::unix::fs::symlink(file, folder.join(file)).unwrap();
            assert!(matches!(state(&target, &name(1)).await, Err(Error::Storage { .. })));
        }
    }

    #[test]
    fn a_place_is_for_backups_only() {
        assert!(catalogue(&[(1, None)], &[]).check_place().is_ok());
        let photos = Catalogue { others: vec!["photos".into()], ..catalogue(&[], &[]) };
        assert!(photos.check_place().unwrap_err().to_string().contains("other files (photos)"));
    }
}
