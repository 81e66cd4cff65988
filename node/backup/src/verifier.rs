//! Finds out which backups are intact, and removes old ones only if others are (B4). It needs no private key.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures_util::{StreamExt, stream};
use jiff::Timestamp;

use crate::catalogue::{Catalogue, State};
use crate::error::Error;
use crate::ledger::{self, Due, Ledger};
use crate::manifest::{self, Manifest};
use crate::name::BackupName;
use crate::reader::Damage;
use crate::target::Target;

/// Maximum number of files that are read at the same time.
const FILES_MAX: usize = 4;

/// How closely files are checked.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Depth {
    /// They exist and have their sizes.
    Sizes,
    /// They are read, unless an earlier run has found them intact not long ago, and they seem unchanged.
    Recent,
    /// They are read, and compared with their checksums.
    #[default]
    Content,
}

/// Checks the backups of a target. It reads each one once, however many build on it.
pub struct Verifier {
    pub(crate) target: Arc<Target>,
    /// What is wrong with the files of each backup itself.
    checked: BTreeMap<(BackupName, Depth), Vec<String>>,
    /// Empty unless [`catalogue`](Self::catalogue) was called.
    pub(crate) ledger: Ledger,
    files: u64,
    on_progress: Box<dyn FnMut(u64)>,
}

/// The result of [`Verifier::prune`].
#[derive(Debug, Default)]
pub struct Pruned {
    /// The number of backups that were removed.
    pub removed: usize,
    /// Why more backups are kept than were asked for.
    pub warnings: Vec<String>,
}

impl Verifier {
    /// `on_progress` gets the number of files that were read so far.
    pub fn new(target: Arc<Target>, on_progress: impl FnMut(u64) + 'static) -> Self {
        Self {
            target,
            checked: BTreeMap::new(),
            ledger: Ledger::default(),
            files: 0,
            on_progress: Box::new(on_progress),
        }
    }

    /// The number of files that were read so far.
    pub fn files(&self) -> u64 {
        self.files
    }

    /// Returns the backups that the target has now, with the help of what earlier runs have read.
    pub async fn catalogue(&mut self) -> Result<Catalogue, Error> {
        let mut listing = self.target.list().await?;
        if self.ledger.is_empty() && !listing.backups.is_empty() {
            self.ledger = Ledger::read(&self.target).await?;
        }
        let stamps = self.target.stamps(&listing).await?;
        // Some stores go on listing the folders of removed backups, each of which would cost requests.
        listing.backups.retain(|name| stamps.contains_key(name));
        self.ledger.keep_unchanged(&stamps);
        let catalogue = Catalogue::recall(self.target.clone(), listing, &self.ledger).await?;
        self.ledger.learn(&catalogue, &stamps);
        Ok(catalogue)
    }

    /// Stores what was read, for later runs.
    pub async fn remember(&self) -> Result<(), Error> {
        self.target.write(ledger::FILE, manifest::seal(&self.ledger)).await
    }

    /// Makes the next run read everything, after damage that it may not know of. A reader without the right to write cannot.
    pub(crate) async fn distrust(&self) {
        self.target.discard(ledger::FILE).await;
    }

    /// A message for each damaged or missing file of a backup, and of those that it builds on.
    pub async fn damage(
        &mut self,
        catalogue: &Catalogue,
        name: &BackupName,
        depth: Depth,
    ) -> Result<Vec<String>, Error> {
        let mut damage = Damage::default();
        for manifest in damage.note(catalogue.chain(name))?.unwrap_or_default() {
            let key = (manifest.name.clone(), depth);
            if !self.checked.contains_key(&key) {
                let found = match depth {
                    Depth::Sizes => self.check_sizes(&manifest).await?,
                    Depth::Recent | Depth::Content => self.check_content(&manifest, depth).await?,
                };
                self.checked.insert(key.clone(), found.files);
            }
            damage.files.extend_from_slice(&self.checked[&key]);
        }
        if depth == Depth::Content && !damage.files.is_empty() {
            self.distrust().await;
        }
        Ok(damage.files)
    }

    async fn check_sizes(&self, Manifest { name, files, .. }: &Manifest) -> Result<Damage, Error> {
        let (sizes, mut damage) = (self.target.files(name).await?, Damage::default());
        for (file, info) in files {
            damage.note(info.check_size(&self.target.shown(&format!("{name}/{file}")), sizes.get(file).copied()))?;
        }
        Ok(damage)
    }

    async fn check_content(&mut self, manifest: &Manifest, depth: Depth) -> Result<Damage, Error> {
        let (Manifest { name, files, .. }, slice_bytes) = (manifest, ledger::share_bytes(manifest));
        let (target, mut damage, now) = (&self.target, Damage::default(), Timestamp::now());
        let due =
            |at| if depth == Depth::Content { vec![Due::File] } else { self.ledger.due(name, at, slice_bytes, now) };
        let is_manifest_due = !due(files.len()).is_empty();
        let checks =
            files.iter().enumerate().flat_map(|(at, file)| due(at).into_iter().map(move |due| (at, file, due)));
        let checks = Vec::from_iter(checks).into_iter().map(|(at, (file, info), due)| async move {
            let path = format!("{name}/{file}");
            let checked = match due.clone() {
                Due::File => target.check_in_slices(&path, *info, slice_bytes).await,
                Due::Slice { bytes, checksum, .. } => {
                    target.check_slice(&path, bytes, checksum).await.map(|()| Vec::new())
                }
            };
            (at, due, checked)
        });
        let mut checks = stream::iter(checks).buffered(FILES_MAX);
        while let Some((at, due, checked)) = checks.next().await {
            match (damage.note(checked)?, due) {
                (Some(checksums), Due::File) => self.ledger.note_file(name, at, &checksums, now),
                (Some(_), Due::Slice { number, .. }) => self.ledger.note_slice(name, at, number, Some(now)),
                (None, _) => {}
            }
            self.files += 1;
            (self.on_progress)(self.files);
        }
        if is_manifest_due {
            match damage.note(check_manifest(target, name).await)? {
                // A manifest is one slice, and carries its own checksum.
                Some(()) => self.ledger.note_file(name, files.len(), &[0], now),
                None => self.ledger.forget(name),
            }
        }
        Ok(damage)
    }

    /// Removes the backups before the last `keep` intact ones, except those that others build on. If there is something to
    /// remove, damage to the newest backup is an error.
    pub async fn prune(&mut self, catalogue: &Catalogue, mut keep: usize) -> Result<Pruned, Error> {
        let (mut warnings, now) = (Vec::new(), Timestamp::now());
        for (name, state) in catalogue.backups() {
            if let State::Unreadable(error) = state {
                warnings
                    .push(format!("{name} and older backups are kept, because some of them may be needed: {error}"));
            }
        }
        let mut checked = BTreeSet::new();
        while !catalogue.expendable(keep, now).is_empty()
            && let Some(name) = catalogue.kept(keep).into_iter().map(|it| &it.name).find(|name| checked.insert(*name))
        {
            let Some(why) = self.damage(catalogue, name, Depth::Recent).await?.pop() else { continue };
            if checked.len() == 1 {
                return Err(Error::damaged(format!("the backup {name}"), format!("{why}; nothing was removed")));
            }
            warnings.push(format!("{name} does not count among the kept backups: {why}"));
            keep += 1;
        }
        warnings.extend(kept_as_well(catalogue, keep));
        let expendable = catalogue.expendable(keep, now);
        // The latest one is removed first, so that none is left that builds on a removed one.
        for name in expendable.iter().rev() {
            self.target.remove(name).await?;
            self.ledger.forget(name);
        }
        Ok(Pruned { removed: expendable.len(), warnings })
    }
}

/// Says why backups stay that are not among the last `keep`.
fn kept_as_well(catalogue: &Catalogue, keep: usize) -> Vec<String> {
    let mut periods = catalogue.kept_by_period(keep).into_iter();
    let (latest, before) = (periods.next().unwrap_or_default(), Vec::from_iter(periods.flatten()));
    let has_gaps = latest.iter().take(keep).any(|it| !it.gaps.is_empty());
    let flaw = if has_gaps { "are missing buckets or writes" } else { "may contain half of a transaction" };
    let for_gaps = |it: &&Manifest| format!("{} is kept as well, because later backups {flaw}", it.name);
    let for_recovery = before.get(keep.saturating_sub(latest.len())).map(|it| {
        format!(
            "{} and earlier backups are kept as well, because keys or writes were lost in a later recovery. Once \
             you have restored what you need, run the backup once with --drop-before-recovery",
            it.name
        )
    });
    latest.iter().skip(keep).map(for_gaps).chain(for_recovery).collect()
}

/// Reads both files with a backup's manifest. The catalogue may have taken it from the ledger.
async fn check_manifest(target: &Target, name: &BackupName) -> Result<(), Error> {
    for file in [manifest::FILE, manifest::COPY] {
        let path = format!("{name}/{file}");
        match target.read(&path, manifest::BYTES_MAX).await {
            // Release 0.1.0 writes none.
            Err(Error::Missing { .. }) if file == manifest::COPY => {}
            read => drop(Manifest::decode(&target.shown(&path), &read?)?),
        }
    }
    Ok(())
}
