//! Finds out which backups are whole, and removes old ones only if others are (B4). It needs no private key.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::{StreamExt, stream};
use jiff::Timestamp;

use crate::catalogue::{Catalogue, State};
use crate::error::Error;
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
    /// They are read, and compared with their checksums.
    #[default]
    Content,
}

/// Checks the backups of a target. It reads each one once, however many build on it.
pub struct Verifier {
    pub(crate) target: Arc<Target>,
    /// What is wrong with the files of each backup itself.
    checked: BTreeMap<(BackupName, Depth), Vec<String>>,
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
        Self { target, checked: BTreeMap::new(), files: 0, on_progress: Box::new(on_progress) }
    }

    /// The number of files that were read so far.
    pub fn files(&self) -> u64 {
        self.files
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
                    Depth::Content => self.check_content(&manifest).await?,
                };
                self.checked.insert(key.clone(), found.files);
            }
            damage.files.extend_from_slice(&self.checked[&key]);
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

    async fn check_content(&mut self, Manifest { name, files, .. }: &Manifest) -> Result<Damage, Error> {
        let (target, mut damage) = (&self.target, Damage::default());
        let checks =
            files.iter().map(|(file, info)| async move { target.check(&format!("{name}/{file}"), *info).await });
        let mut checks = stream::iter(checks).buffered(FILES_MAX);
        while let Some(checked) = checks.next().await {
            damage.note(checked)?;
            self.files += 1;
            (self.on_progress)(self.files);
        }
        let copy = format!("{name}/{}", manifest::COPY);
        match target.read(&copy, manifest::BYTES_MAX).await {
            // Release 0.1.0 writes none.
            Err(Error::Missing { .. }) => {}
            read => drop(damage.note(read.and_then(|bytes| Manifest::decode(&target.shown(&copy), &bytes)))?),
        }
        Ok(damage)
    }

    /// Removes the backups before the last `keep` whole ones, except those that others build on. If there is something to
    /// remove, damage to the newest backup is an error.
    pub async fn prune(&mut self, mut keep: usize) -> Result<Pruned, Error> {
        let (catalogue, now) = (Catalogue::read(self.target.clone()).await?, Timestamp::now());
        let mut warnings = Vec::new();
        for (name, state) in catalogue.backups() {
            if let State::Unreadable(error) = state {
                warnings.push(format!("{name} and what is older are kept, because some of it may be needed: {error}"));
            }
        }
        for (newer, Manifest { name, .. }) in catalogue.complete().rev().enumerate() {
            if newer == keep || catalogue.expendable(keep, now).is_empty() {
                break;
            }
            let Some(why) = self.damage(&catalogue, name, Depth::Content).await?.pop() else { continue };
            if newer == 0 {
                return Err(Error::damaged(format!("the backup {name}"), format!("{why}; nothing was removed")));
            }
            warnings.push(format!("{name} does not count among the kept backups: {why}"));
            keep += 1;
        }
        let expendable = catalogue.expendable(keep, now);
        // The latest one is removed first, so that none is left that builds on a removed one.
        for name in expendable.iter().rev() {
            self.target.remove(name).await?;
        }
        Ok(Pruned { removed: expendable.len(), warnings })
    }
}
